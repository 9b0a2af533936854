//! Runs in which the catalog creates, changes and deletes the volume. The run begins without one, and each new volume has
//! the name of the last, so that it meets whatever that one has left behind.
//!
//! ```text
//! runner        profiles, phases and tests
//! commands      the operators' commands, and their replies
//! proposals     a daemon's transactions, and the leader's passes
//! steps         a node's steps, starts and reports
//! snapshots     a node's parts of snapshots
//! pool          a node's disks
//! invariants    O1 to O4 of `docs/dev/testing.md`
//! ```
//!
//! Every decision is that of `shimai_cluster::catalog`. These files stand in for the tasks of the daemon that call it.

mod commands;
mod invariants;
mod pool;
mod proposals;
mod runner;
mod snapshots;
mod steps;

use std::collections::VecDeque;
use std::sync::Arc;

use shimai_cluster::catalog::Volume;
use shimai_cluster::state::ClusterState;
use shimai_model::ids::Ticket;

pub(super) use self::commands::Command;
pub(super) use self::invariants::History;
pub(super) use self::pool::Pool;
use super::simulation::{HostId, NAMES, RESOURCE, Scheduled, Simulation};
use crate::profile::MILLISECOND;

/// What the storage tasks of one daemon have in memory.
#[derive(Default)]
pub(super) struct Tasks {
    /// The changes of the catalog that wait for their turn. Only the first is proposed.
    proposals: VecDeque<proposals::Proposal>,
    waiting: Vec<commands::WaitingCommand>,
    /// A start order that the catalog does not allow yet, and when it fails.
    start: Option<(Option<Ticket>, u64)>,
    has_refused_start: bool,
    /// True from when a host is unprepared until the replica has been told to connect again.
    awaits_host: bool,
    /// The time before which the node sends no further report.
    next_report: u64,
    /// The state on which the leader's passes have last run.
    passed: Option<Arc<ClusterState>>,
}

fn volume_in(state: &ClusterState) -> Option<&Volume> {
    state.catalog().volumes.get(RESOURCE)
}

impl Simulation {
    /// The state of a daemon that has quorum and has applied its own start, like `Manager::current_state`.
    fn current_state(&self, host: HostId) -> Option<Arc<ClusterState>> {
        let daemon = self.hosts[host].daemon.as_ref().filter(|it| it.has_quorum && !self.is_paused(host))?;
        (daemon.state.start_of(NAMES[host]) == Some(daemon.incarnation)).then(|| Arc::clone(&daemon.state))
    }

    /// Lets the tasks of a daemon work. They see only some of the states, as in the daemon.
    pub(super) fn run_tasks(&mut self, host: HostId) {
        let gap = self.rng.spread(5 * MILLISECOND, 150 * MILLISECOND) + self.random_delay(50, 500 * MILLISECOND);
        self.after(gap, Scheduled::Tasks(host));
        let Some(daemon) = self.hosts[host].daemon.as_ref().filter(|_| !self.is_paused(host)) else { return };
        let state = Arc::clone(&daemon.state);
        self.settle_proposal(host, &state);
        self.send_replies(host, &state);
        self.continue_gated_start(host);
        if self.current_state(host).is_some() {
            self.adjust_replica(host, &state);
            self.report_condition(host, &state);
            if self.hosts[host].tasks.proposals.is_empty() {
                self.run_leader_passes(host, &state);
                self.run_due_step(host, &state);
                self.continue_snapshots(host, &state);
            }
            self.propose_next(host, &state);
        }
    }
}
