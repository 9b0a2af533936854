//! Runs in which the catalog creates, changes and deletes one or two volumes. A run begins without any, and a new volume has
//! the name of an earlier one, so that it meets whatever that one has left behind.
//!
//! ```text
//! runner        profiles, phases and tests
//! coverage      what the runs must count
//! commands      the plan of each command
//! operator      choosing commands, and their replies
//! members       member states, evacuation, cancellation and the removal of a node
//! proposals     a daemon's transactions, and the leader's passes
//! reconciler    when a node's steps run
//! steps         a node's steps, starts and reports
//! removal       deleting the disks that have tombstones
//! in_place      restarting a replica for a conversion
//! attachments   a node's attached device
//! failures      threads that die, and handlers that fail
//! snapshots     a node's parts of snapshots
//! pool          a node's disks
//! invariants    O1 to O4 of `docs/dev/testing.md`
//! ```
//!
//! Every decision is that of `shimai_cluster::catalog`. These files stand in for the tasks of the daemon that call it.

mod attachments;
mod commands;
mod coverage;
mod failures;
mod in_place;
mod invariants;
mod members;
mod operator;
mod pool;
mod proposals;
mod reconciler;
mod removal;
mod runner;
mod snapshots;
mod steps;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use shimai_cluster::catalog::{DiskId, Volume};
use shimai_cluster::state::ClusterState;
use shimai_model::ids::Ticket;

use self::commands::Command;
pub(super) use self::invariants::History;
pub(super) use self::members::first_transaction;
pub(super) use self::pool::Pool;
use super::simulation::{HostId, NAMES, Scheduled, Simulation};
use crate::profile::MILLISECOND;

/// The part of a profile that only runs with operations use.
#[derive(Clone, Debug, Default)]
pub(super) struct Options {
    /// The commands to choose from.
    pub(super) commands: Vec<Command>,
    has_two_volumes: bool,
    /// How many of 1000 handlers fail while faults are injected.
    handler_failures: u64,
    /// The time from the proof that a disk may go to its deletion.
    removal_delay: u64,
}

/// What the storage tasks of one daemon have in memory.
#[derive(Default)]
pub(super) struct Tasks {
    duties: reconciler::Duties,
    /// The changes of the catalog that wait for their turn. Only the first is proposed.
    proposals: VecDeque<proposals::Proposal>,
    waiting: Vec<commands::WaitingCommand>,
    /// The state on which the leader's passes have last run.
    passed: Option<Arc<ClusterState>>,
    /// The time before which the leader moves no copy and removes no member.
    next_members_pass: u64,
    pub(super) volume: VolumeTasks,
}

/// What they have in memory for one volume.
#[derive(Default)]
pub(super) struct VolumeTasks {
    /// A start order that the catalog does not allow yet, and when it fails.
    start: Option<(Option<Ticket>, u64)>,
    has_refused_start: bool,
    /// True from when a host is unprepared until the replica has been told to connect again.
    awaits_host: bool,
    /// The time before which the node sends no further report.
    next_report: u64,
    /// When the thread watch next finds the dead thread, until a plan stops the volume.
    pub(super) dead_thread: Option<u64>,
    has_failed_handler: bool,
    restart: Option<in_place::Restart>,
    device: attachments::Device,
    /// The disks that may go, each with the state of the proof and the time of the deletion.
    permits: BTreeMap<DiskId, (Arc<ClusterState>, u64)>,
    /// The ids of the temporary snapshots from which this daemon has begun a clone.
    cloned: BTreeSet<u64>,
}

impl Simulation {
    fn volume_in<'a>(&self, state: &'a ClusterState) -> Option<&'a Volume> {
        state.catalog.volumes.get(self.resource)
    }

    /// The selected volume in the committed state.
    fn volume(&self) -> Option<&Volume> {
        self.volume_in(self.log.state())
    }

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
        self.reconcile(host);
        self.settle_proposal(host, &state);
        self.send_replies(host, &state);
        self.for_each_resource(|sim| {
            sim.watch_thread(host);
            sim.continue_restart(host, &state);
            sim.continue_gated_start(host);
        });
        if self.current_state(host).is_some() {
            self.for_each_resource(|sim| {
                sim.adjust_replica(host, &state);
                sim.connect_after_failed_handler(host);
                sim.report_condition(host, &state);
            });
            if self.hosts[host].tasks.proposals.is_empty() {
                self.run_leader_passes(host, &state);
                self.run_members_pass(host, &state);
                self.for_each_resource(|sim| {
                    if sim.hosts[host].tasks.duties.stepping.contains(sim.resource) {
                        sim.run_due_step(host, &state);
                    }
                    sim.continue_snapshots(host, &state);
                    sim.continue_attachment(host, &state);
                });
            }
            self.propose_next(host, &state);
        }
    }
}
