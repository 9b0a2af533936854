//! Decides when to unfence this node: after each join, when the devices change, and again after a failure.

use std::time::Duration;

use super::{MemberTask, TaskEvent};
use crate::fencing::unfencing::{UnfenceError, unfence_all};
use shimai_cluster::fencing::device::FenceDevice;
use shimai_cluster::fencing::unfencing::{self, NOT_UNFENCED};
use shimai_io::clock;
use shimai_io::task::spawn;
use shimai_model::time::Instant;

/// The delay before a failed unfencing is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The file that lists the devices that have unfenced this node since boot.
const UNFENCED_FILE: &str = "unfenced";

/// The unfencing state of this node.
#[derive(Debug, Default)]
pub(super) struct Unfencing {
    /// The configured devices that require unfencing.
    devices: Vec<FenceDevice>,
    is_running: bool,
    last: Option<UnfenceAttempt>,
    /// The node's join count when it was last found to be unfenced.
    unfenced_at_join: Option<u64>,
}

/// One attempt to unfence this node.
#[derive(Debug)]
pub(super) struct UnfenceAttempt {
    /// The node's join count when the attempt began.
    joins: u64,
    devices: Vec<FenceDevice>,
    ended: Instant,
    result: Result<(), UnfenceError>,
}

impl MemberTask {
    pub(super) fn find_unfencing_devices(&mut self) {
        let devices = self.state.configuration().map(|it| unfencing::devices(it, &self.node));
        self.unfencing.devices = devices.unwrap_or_default();
    }

    pub(super) fn settle_unfencing(&mut self) {
        // Wait for quorum, because a replayed log shows obsolete joins.
        let Some(joins) = self.joins().filter(|_| self.has_quorum) else { return };
        let Unfencing { devices, is_running, last, .. } = &self.unfencing;
        let current = last.as_ref().filter(|last| last.joins == joins && last.devices == *devices);
        let is_due = current.is_none_or(|last| last.result.is_err() && clock::now().since(last.ended) >= RETRY_DELAY);
        let why = current.map(|last| last.result.clone().err().map(|why| error_message(&why)));
        if is_due && !is_running {
            self.start_unfencing(joins);
        }
        if let Some(why) = why {
            self.announce(NOT_UNFENCED, why);
        }
    }

    fn start_unfencing(&mut self, joins: u64) {
        self.unfencing.is_running = true;
        let limit = self.state.configuration().map(|it| it.pace.clone()).unwrap_or_default().fencing;
        let agents = self.fencing.agents().clone();
        let devices = self.unfencing.devices.clone();
        let record_path = self.host.run.join(UNFENCED_FILE);
        let events = self.events.clone();
        let was_away = self.unfencing.unfenced_at_join != Some(joins);
        spawn(async move {
            let result = unfence_all(&agents, devices.clone(), (&record_path, was_away), limit).await;
            let _ =
                events.send(TaskEvent::UnfenceFinished(UnfenceAttempt { joins, devices, ended: clock::now(), result }));
        });
    }

    pub(super) fn on_unfence_finished(&mut self, attempt: UnfenceAttempt) {
        let has_changed = self.unfencing.last.as_ref().is_none_or(|last| last.result != attempt.result);
        match &attempt.result {
            Err(UnfenceError::Fenced) => self.fence_self("it was fenced, and is unfenced only after a reboot"),
            Err(UnfenceError::Failed(why)) if has_changed => {
                tracing::warn!("this node is not unfenced, so it runs no services: {why}")
            }
            Ok(()) if !attempt.devices.is_empty() => tracing::info!("this node was unfenced by its fencing devices"),
            _ => {}
        }
        if attempt.result.is_ok() {
            self.unfencing.unfenced_at_join = Some(attempt.joins);
        }
        (self.unfencing.is_running, self.unfencing.last) = (false, Some(attempt));
    }
}

fn error_message(error: &UnfenceError) -> String {
    match error {
        UnfenceError::Failed(why) => why.clone(),
        UnfenceError::Fenced => "it was fenced and must reboot".into(),
    }
}
