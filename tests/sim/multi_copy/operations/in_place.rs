//! Restarts a replica for a change of its rules, like `daemon::storage::volumes::in_place`.

use shimai_cluster::catalog;
use shimai_cluster::controller::RestartStep;
use shimai_cluster::state::ClusterState;
use shimai_replica::event::Command;

use crate::multi_copy::replica::AfterReply;
use crate::multi_copy::simulation::{HostId, NAMES, Simulation};
use crate::profile::SECOND;

/// How long a replica may take to stop, and how long its clients wait for the commit.
const STOP_TIMEOUT: u64 = 5 * SECOND;
const COMMIT_TIMEOUT: u64 = 12 * SECOND;

#[derive(Clone, Copy)]
pub(super) struct Restart {
    operation: u64,
    since: u64,
    /// The start of the replica that has yet to stop.
    stopping: Option<u32>,
}

impl Simulation {
    /// Stops the replica. If the run's clients cannot wait, it asks the scheduler for that instead.
    pub(super) fn stop_for_conversion(&mut self, host: HostId, state: &ClusterState, operation: u64) {
        let name = self.resource;
        let node = NAMES[host];
        let can_clients_wait = match catalog::holder(state, name) == Some(node) {
            true => {
                self.profile.converts_in_place
                    && self.running(host).is_some_and(|it| it.resource.check_resumable().is_ok())
            }
            false => self.profile.converts_in_place || catalog::attachment(state, name).is_some(),
        };
        if self.hosts[host].tasks.volume.restart.is_some() {
            return;
        }
        if !can_clients_wait {
            self.update_catalog(host, move |edit| catalog::stop_services_for(edit, name, operation, node));
        } else if catalog::may_stop_in_place(state, name, node)
            && let stopping @ Some(_) = self.running(host).filter(|it| it.is_up()).map(|it| it.run)
            && self.restart_step(host, RestartStep::Begin)
        {
            self.count("replicas restarted in place");
            self.hosts[host].tasks.volume.restart = Some(Restart { operation, since: self.now, stopping });
            self.hosts[host].tasks.volume.device.waits_until = self.now + COMMIT_TIMEOUT;
            self.hosts[host].replica.iter_mut().for_each(|replica| replica.resource.pause_promotion());
            self.command(host, Command::StepDown, AfterReply::Nothing);
        }
    }

    pub(super) fn continue_restart(&mut self, host: HostId, state: &ClusterState) {
        let Some(restart @ Restart { operation, since, stopping }) = self.hosts[host].tasks.volume.restart else {
            return;
        };
        if let Some(replica) = self.running(host).filter(|it| Some(it.run) == stopping) {
            if self.now >= since + STOP_TIMEOUT {
                self.ledger.may_resync_extents = true;
                self.end_thread(host);
            } else if replica.commands.is_empty() {
                self.stop_replica(host, None);
            }
        } else if stopping.is_some() {
            let has_every_write = self.hosts[host].device.resumable_grant().is_some();
            self.restart_step(host, RestartStep::Stopped { has_every_write });
            let tasks = &mut self.hosts[host].tasks.volume;
            (tasks.restart, tasks.dead_thread) = (Some(Restart { stopping: None, ..restart }), None);
        } else if self.volume_in(state).and_then(|it| it.operation.as_ref()).is_none_or(|it| it.id != operation) {
            self.hosts[host].tasks.volume.restart = None;
            self.restart_step(host, RestartStep::Start);
        } else if self.now >= since + COMMIT_TIMEOUT && self.hosts[host].tasks.proposals.is_empty() {
            self.update_volume(host, move |edit, name| {
                catalog::undo_in_place(edit, name, operation, NAMES[host], "too late")
            });
        }
    }

    fn restart_step(&mut self, host: HostId, step: RestartStep) -> bool {
        self.hosts[host].daemon.iter_mut().for_each(|daemon| daemon.needs_look = true);
        self.take_restart_step(host, step)
    }
}
