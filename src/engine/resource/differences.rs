//! Passes requests about verify's differences to the machine, and reports when their size changes.

use super::{ResourceLoop, Stopping, stopped};
use crate::engine::handle::{Answer, DifferenceWatcher};
use crate::model::ids::CommandId;
use crate::replica::{DifferenceRequest, Differences};

/// The receiver of updates on the size of the differences, and the last size that it was sent.
pub(super) struct Watcher {
    notify: DifferenceWatcher,
    told: Option<u64>,
}

impl Watcher {
    pub(super) fn new(notify: DifferenceWatcher) -> Self {
        Self { notify, told: None }
    }
}

impl ResourceLoop {
    pub(super) fn on_difference_request(
        &mut self,
        id: CommandId,
        volume: usize,
        request: DifferenceRequest,
        answer: Answer,
    ) {
        if !matches!(self.stopping, Stopping::No) {
            return answer(Err(stopped()));
        }
        // The request must not overtake earlier commands.
        self.handle_events();
        self.answers.insert(id, answer);
        let mut actions = Vec::new();
        self.resource.handle_difference_request(self.now, id, volume, request, &mut actions);
        actions.into_iter().for_each(|action| self.perform(action));
    }

    pub(super) fn differences(&mut self, ranges_max: usize) -> Vec<Option<Differences>> {
        self.handle_events();
        (0..self.spec.settings.volumes.len()).map(|volume| self.resource.differences(volume, ranges_max)).collect()
    }

    /// Called after each pass of the loop.
    pub(super) fn tell_differences(&mut self) {
        if let Some(watcher) = &mut self.difference_watcher
            && let Some(bytes) = self.resource.settled_difference_bytes()
            && watcher.told.replace(bytes) != Some(bytes)
        {
            (watcher.notify)(bytes);
        }
    }
}
