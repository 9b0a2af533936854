//! Restarts a replica under the same grant, unseen by the scheduler, so that it can change its rules while its services run.
//!
//! ```text
//! Begin ─▶ the daemon pauses the clients and stops the replica ─▶ Stopped ─▶ Start ─▶ up ─▶ the steps `Disk` and `Serve`
//! ```
//!
//! The holder renews its lease throughout, so no other node can write, and the tenure continues. Monitors get the results from
//! before the restart. An expired lease, a demotion and a stop take effect as at any other time.

use super::ResourceState;
use crate::controller::orders::OrderPurpose;
use crate::controller::volumes::Order;
use crate::controller::{Controller, LogLevel};
use crate::grants::HolderEvent;
use shimai_model::mutants::Mutant;

/// A step of the daemon in the restart of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartStep {
    /// The replica is about to be stopped.
    Begin,
    /// The replica has stopped.
    Stopped {
        /// Whether it was Primary, and its disks have every write that it has acknowledged.
        has_every_write: bool,
    },
    /// Start the replica again.
    Start,
}

/// A restart in progress.
#[derive(Debug)]
pub(super) struct Restart {
    stage: Stage,
    /// The epoch of the grant under which the replica served, while it is to serve again.
    served_epoch: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Stopping,
    Stopped,
    StartDue,
    Starting,
    Promoting,
}

impl ResourceState {
    /// True while a restart explains why the replica has no disk or no role.
    pub(super) fn is_restarting(&self) -> bool {
        self.restart.as_ref().is_some_and(|restart| restart.stage != Stage::Promoting)
    }

    /// Whether the resource runs, as far as agent calls are concerned.
    pub(super) fn is_running(&self) -> bool {
        self.is_up || self.restart.is_some() && !Mutant::MonitorSeesRestart.active()
    }

    /// True if the replica counts as serving although it may not be Primary yet.
    pub(super) fn will_serve_again(&self) -> bool {
        self.restart.as_ref().is_some_and(|restart| restart.served_epoch.is_some())
    }

    /// Notes that the clients' sessions have ended.
    pub(super) fn stop_serving_through_restart(&mut self) {
        self.restart.iter_mut().for_each(|restart| restart.served_epoch = None);
    }
}

impl Controller {
    /// Takes a step, whose work follows at the next [`Event::Poll`](crate::controller::Event::Poll). Returns false if it is not due:
    /// the resource is not up or is restarting already, or a plan has stopped it since `Begin`.
    pub fn take_restart_step(&mut self, resource: &str, step: RestartStep) -> bool {
        self.poll_scope.touch(resource);
        let Some(state) = self.resource_states.get_mut(resource) else { return false };
        match (step, &mut state.restart) {
            (RestartStep::Begin, None) if state.is_up => {
                let served_epoch = self.holder.epoch(resource).filter(|_| state.is_serving);
                state.restart = Some(Restart { stage: Stage::Stopping, served_epoch });
            }
            (RestartStep::Stopped { has_every_write }, Some(Restart { stage: stage @ Stage::Stopping, .. })) => {
                *stage = Stage::Stopped;
                self.forget_replica(resource, has_every_write);
            }
            (RestartStep::Start, Some(Restart { stage: stage @ Stage::Stopped, .. })) => *stage = Stage::StartDue,
            _ => return false,
        }
        true
    }

    fn forget_replica(&mut self, resource: &str, has_every_write: bool) {
        let Some(state) = self.resource_states.get_mut(resource) else { return };
        (state.is_up, state.advancing, state.connected_peer) = (false, None, None);
        self.replicas.remove(resource);
        self.stop_multi_copy(resource);
        self.holder.on_replica_stopped(resource, has_every_write);
    }

    pub(super) fn settle_restart(&mut self, resource: &str) {
        let Some(state) = self.resource_states.get_mut(resource) else { return };
        let Some(restart) = &mut state.restart else { return };
        restart.served_epoch.take_if(|epoch| self.holder.epoch(resource) != Some(*epoch));
        let is_primary = self.replicas.get(resource).is_some_and(|status| status.is_serving);
        match restart.stage {
            Stage::StartDue => {
                restart.stage = Stage::Starting;
                // The last events of the old replica may have arrived after `Stopped`.
                self.forget_replica(resource, true);
                self.resource_states.entry(resource.to_owned()).or_default().multi_copy.on_start();
                self.drive_holder(HolderEvent::Tick);
                self.send_tracked_order(OrderPurpose::Restart, resource.to_owned(), Order::Start { has_grants: true });
            }
            Stage::Promoting if is_primary || restart.served_epoch.is_none() => state.restart = None,
            _ => {}
        }
    }

    /// Handles the result of the start. After a failure, the next monitor reports that the resource has stopped.
    pub(in crate::controller) fn on_restarted(&mut self, resource: &str, failure: Option<String>) {
        let Some(state) = self.resource_states.get_mut(resource) else { return };
        let Some(restart) = state.restart.as_mut().filter(|restart| restart.stage == Stage::Starting) else { return };
        if let Some(why) = failure {
            state.restart = None;
            self.log(LogLevel::Error, format!("{resource}: cannot start the resource again: {why}"));
            return self.release_diskless(resource);
        }
        restart.stage = Stage::Promoting;
        state.pending_disk_step.iter_mut().for_each(|(_, since)| *since = self.now);
        if self.state.grants.copies(resource).is_none() {
            // The last report of the old replica can arrive during the start, and a two-copy replica never replaces it.
            state.multi_copy.forget_report();
        }
        self.on_resource_up(resource);
    }
}
