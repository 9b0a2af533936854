//! Passes requests about verify's differences to the machine, and reports when their size changes.

use shimai_control::copies::CopyStatus;
use shimai_model::ids::CommandId;
use shimai_replica::{DifferenceRequest, Differences};

use super::ResourceLoop;
use super::shutdown::stopping_refusal;
use crate::handle::{DifferenceWatcher, ReplyCallback};

/// The receiver of updates on the size of the differences, and the last size that it was sent.
pub(super) struct DifferenceReporter {
    notify: DifferenceWatcher,
    last_sent: Option<u64>,
}

impl DifferenceReporter {
    pub(super) fn new(notify: DifferenceWatcher) -> Self {
        Self { notify, last_sent: None }
    }
}

impl ResourceLoop {
    pub(super) fn on_difference_request(
        &mut self,
        id: CommandId,
        volume: usize,
        request: DifferenceRequest,
        callback: ReplyCallback,
    ) {
        if !self.shutdown.is_running() {
            return callback(Err(stopping_refusal()));
        }
        // The request must not overtake earlier commands.
        self.handle_events();
        self.callbacks.insert(id, callback);
        let mut actions = Vec::new();
        self.resource.handle_difference_request(self.now, id, volume, request, &mut actions);
        self.store_resume_record();
        actions.into_iter().for_each(|action| self.perform(action));
    }

    pub(super) fn differences(&mut self, ranges_max: usize) -> Vec<Option<Differences>> {
        self.handle_events();
        (0..self.spec.settings.volumes.len()).map(|volume| self.resource.differences(volume, ranges_max)).collect()
    }

    /// Called after each pass of the loop.
    pub(super) fn report_differences(&mut self) {
        if self.multi_copy.is_none()
            && let Some(bytes) = self.resource.settled_difference_bytes()
        {
            self.report_difference_bytes(bytes);
        }
    }

    /// Reports the findings of a multi-copy resource, unless a verify is running.
    pub(super) fn report_findings(&mut self, status: &CopyStatus) {
        if !status.verify.iter().any(|verify| verify.is_running || verify.is_rechecking) {
            self.report_difference_bytes(status.verify.iter().map(|verify| verify.differing_kib() * 1024).sum());
        }
    }

    fn report_difference_bytes(&mut self, bytes: u64) {
        if let Some(watcher) = &mut self.difference_watcher
            && watcher.last_sent.replace(bytes) != Some(bytes)
        {
            (watcher.notify)(bytes);
        }
    }
}
