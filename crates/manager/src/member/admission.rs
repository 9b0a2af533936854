//! Decides when to unfence this node: after each join, when the devices change, and again after a failure.

use std::time::Duration;

use super::{Event, Member};
use crate::fencing::unfencing::{ShutOut, let_in};
use shimai_cluster::fencing::device::Device;
use shimai_cluster::fencing::unfencing::{self, NOT_UNFENCED};
use shimai_io::clock;
use shimai_model::time::Instant;

/// The delay before a failed unfencing is retried.
const AGAIN: Duration = Duration::from_secs(5);

/// The file that lists the devices that have unfenced this node since boot.
const UNFENCED: &str = "unfenced";

/// The unfencing state of this node.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// The configured devices that require unfencing.
    devices: Vec<Device>,
    is_asking: bool,
    last: Option<Attempt>,
    /// The node's join count when it was last found to be unfenced.
    admitted: Option<u64>,
}

/// One attempt to unfence this node.
#[derive(Debug)]
pub(super) struct Attempt {
    /// The node's join count when the attempt began.
    joins: u64,
    devices: Vec<Device>,
    ended: Instant,
    result: Result<(), ShutOut>,
}

impl Member {
    pub(super) fn find_unfencing_devices(&mut self) {
        let devices = self.state.configuration().map(|it| unfencing::devices(it, &self.node));
        self.admission.devices = devices.unwrap_or_default();
    }

    pub(super) fn settle_admission(&mut self) {
        // Wait for quorum, because a replayed log shows obsolete joins.
        let Some(joins) = self.joins().filter(|_| self.has_quorum) else { return };
        let Admission { devices, is_asking, last, .. } = &self.admission;
        let current = last.as_ref().filter(|last| last.joins == joins && last.devices == *devices);
        let is_due = current.is_none_or(|last| last.result.is_err() && clock::now().since(last.ended) >= AGAIN);
        let why = current.map(|last| last.result.clone().err().map(|why| in_words(&why)));
        if is_due && !is_asking {
            self.ask_to_be_let_in(joins);
        }
        if let Some(why) = why {
            self.announce(NOT_UNFENCED, why);
        }
    }

    fn ask_to_be_let_in(&mut self, joins: u64) {
        self.admission.is_asking = true;
        let limit = self.state.configuration().map(|it| it.pace.clone()).unwrap_or_default().fencing;
        let (agents, devices) = (self.fencing.agents().clone(), self.admission.devices.clone());
        let (notes, events) = (self.host.run.join(UNFENCED), self.events.clone());
        let was_away = self.admission.admitted != Some(joins);
        tokio::spawn(async move {
            let result = let_in(&agents, devices.clone(), (&notes, was_away), limit).await;
            let _ = events.send(Event::Admission(Attempt { joins, devices, ended: clock::now(), result }));
        });
    }

    pub(super) fn on_admission(&mut self, attempt: Attempt) {
        let is_news = self.admission.last.as_ref().is_none_or(|last| last.result != attempt.result);
        match &attempt.result {
            Err(ShutOut::Fenced) => self.end_itself("it was fenced, and is unfenced only after a reboot"),
            Err(ShutOut::Failed(why)) if is_news => {
                tracing::warn!("this node is not unfenced, so it runs no services: {why}")
            }
            Ok(()) if !attempt.devices.is_empty() => tracing::info!("this node was unfenced by its fencing devices"),
            _ => {}
        }
        if attempt.result.is_ok() {
            self.admission.admitted = Some(attempt.joins);
        }
        (self.admission.is_asking, self.admission.last) = (false, Some(attempt));
    }
}

fn in_words(shut_out: &ShutOut) -> String {
    match shut_out {
        ShutOut::Failed(why) => why.clone(),
        ShutOut::Fenced => "it was fenced and must reboot".into(),
    }
}
