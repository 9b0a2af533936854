//! What `daemon::storage::volumes` does on a node: the due steps, the checks before a start, and the adjustment of a
//! running replica. Also the node's storage report.

use shimai_cluster::catalog::{self, Source, Step, StepResult, Volume};
use shimai_cluster::state::history::Report;
use shimai_cluster::state::storage::{self, StorageCondition, StorageProblem, StorageReport};
use shimai_cluster::state::{ClusterState, Entry};
use shimai_model::copies::{CopyHost, CopySet};
use shimai_model::ids::Ticket;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_replica::event::Command;
use shimai_replica::settings::Settings;

use super::pool::NewDisk;
use crate::contents::SECTOR;
use crate::multi_copy::simulation::{HostId, NAMES, Simulation, host_of};
use crate::profile::{MILLISECOND, SECOND};

/// How long a start waits for a state that allows it.
const CATCH_UP_TIMEOUT: u64 = 5 * SECOND;
const REPORT_INTERVAL: u64 = 100 * MILLISECOND;

impl Simulation {
    /// Performs the first due step that can finish, and records its result.
    pub(super) fn run_due_step(&mut self, host: HostId, state: &ClusterState) {
        for step in catalog::due_steps(state, NAMES[host], self.resource) {
            let Some(result) = self.perform_step(host, state, &step) else { continue };
            self.note(|| format!("{}: STEP {step:x?}: {result:x?}", NAMES[host]));
            self.maybe_trigger_fault(100);
            return self
                .update_volume(host, move |edit, name| catalog::record_step(edit, NAMES[host], name, &step, &result));
        }
    }

    /// Whether the pool fails now, as if it were full.
    pub(super) fn does_pool_fail(&mut self) -> bool {
        let fails = self.faults.is_active && self.rng.chance(30);
        if fails {
            self.count("failures of a pool");
        }
        fails
    }

    /// Returns `None` while the step has to wait.
    fn perform_step(&mut self, host: HostId, state: &ClusterState, step: &Step) -> Option<StepResult> {
        let is_stopped = !self.is_running(host) && self.hosts[host].storage.is_idle(0);
        let is_multi_copy = self.volume_in(state).is_some_and(Volume::will_be_multi_copy);
        let failed = |reason: &str| Some(StepResult::Failed { reason: reason.into() });
        match *step {
            Step::BuildDisk { .. } | Step::ExtendDisk { .. } if self.does_pool_fail() => {
                return failed("the pool is full");
            }
            Step::BuildDisk { ref disk, ref source, size, generation, .. } => {
                let stamps = match source {
                    Source::Snapshot { disk, .. } | Source::RemoteSnapshot { disk, .. } => {
                        self.read_part(host, disk.id)
                    }
                    _ => Some(Vec::new()),
                };
                let Some(stamps) = stamps else { return failed("the snapshot cannot be read") };
                let new = NewDisk {
                    size,
                    generation: (*source != Source::Peer).then_some(generation),
                    stamps,
                    is_multi_copy,
                };
                return Some(StepResult::Built { path: self.build_disk(host, disk.id, &new) });
            }
            Step::ExtendDisk { ref disk, size, .. } => self.extend_disk(host, disk.id, size),
            Step::InspectStoppedDisk { operation } if !is_stopped => {
                self.stop_for_conversion(host, state, operation);
                return None;
            }
            Step::InspectStoppedDisk { .. } => {
                return self
                    .inspect_disk(host)
                    .map_or_else(|why| failed(&why), |disk| Some(StepResult::Inspected { disk }));
            }
            Step::ConfirmStopped { .. } | Step::PrepareHost { .. } | Step::DiscardOldDisk { .. } if !is_stopped => {
                return None;
            }
            Step::ConfirmStopped { .. } => {}
            Step::PrepareHost { disk: Some(ref disk), size } => {
                self.count("hosts that have missed an operation");
                if disk.is_unbuilt() {
                    let new = NewDisk { size, is_multi_copy, ..NewDisk::default() };
                    return Some(StepResult::Built { path: self.build_disk(host, disk.id, &new) });
                }
                self.extend_disk(host, disk.id, size);
            }
            Step::InvalidateCopy { .. } if catalog::is_filled(state, self.resource, NAMES[host]) => {}
            Step::DiscardOldDisk { .. } | Step::InvalidateCopy { .. } if !self.does_primary_reply(host, state) => {
                return None;
            }
            Step::DiscardOldDisk { .. } => {}
            Step::InvalidateCopy { .. } if self.running(host)?.disk(0) == DiskState::Inconsistent => {}
            Step::InvalidateCopy { .. } => {
                self.command_if_idle(host, Command::Invalidate { volume: 0 });
                return None;
            }
            Step::RemoveDisk { ref disk } => self.continue_removal(host, disk)?,
            Step::PrepareHost { disk: None, .. } => {}
            Step::Resize { size } => self.resize(host, state, size)?,
            _ => unreachable!("no run has a file system or a replaced member: {step:?}"),
        }
        Some(StepResult::Done)
    }

    /// Whether a call from `host` to the daemon on `other` gets a reply.
    pub(super) fn can_call(&self, host: HostId, other: HostId) -> bool {
        self.hosts[other].daemon.is_some()
            && !self.is_paused(other)
            && self.now >= self.control_cut_until[host][other].max(self.control_cut_until[other][host])
    }

    fn does_primary_reply(&self, host: HostId, state: &ClusterState) -> bool {
        let holder = catalog::holder(state, self.resource).map(host_of).filter(|holder| self.can_call(host, *holder));
        catalog::has_good_copy(state, self.resource)
            && holder.and_then(|it| self.running(it)).is_some_and(|it| it.resource.role() == Role::Primary)
    }

    fn command_if_idle(&mut self, host: HostId, command: Command) {
        if self.running(host).is_some_and(|replica| replica.commands.is_empty()) {
            self.admin_command(host, command);
        }
    }

    /// Returns `None` until the Primary has the new size.
    fn resize(&mut self, host: HostId, state: &ClusterState, size: u64) -> Option<()> {
        let replica = self.running(host).filter(|it| it.resource.role() == Role::Primary && it.commands.is_empty())?;
        if replica.resource.device_sectors(0) * SECTOR >= size {
            return Some(());
        }
        let volume = self.volume_in(state)?;
        let is_left_out = |node: &str| {
            volume.is_unprepared(node)
                || !catalog::is_online(state, node) && !catalog::is_in_sync(state, self.resource, node)
        };
        let peers = replica.resource.status(self.clock(host)).peers;
        let mut disconnected = peers.iter().filter(|peer| peer.connection < ConnectionState::Connected);
        if disconnected.all(|peer| !volume.copies.contains_key(&peer.name) || is_left_out(&peer.name)) {
            let sectors = Some(size / SECTOR);
            let assume_peer_has_space = volume.copies.keys().any(|it| is_left_out(it));
            self.admin_command(
                host,
                Command::Resize { volume: 0, sectors, assume_peer_has_space, assume_clean: false, force: false },
            );
        }
        None
    }

    /// Handles a start order, which waits until the node's state allows it.
    pub(in crate::multi_copy) fn begin_gated_start(&mut self, host: HostId, ticket: Option<Ticket>) {
        self.hosts[host].tasks.volume.start = Some((ticket, self.now + CATCH_UP_TIMEOUT));
        self.continue_gated_start(host);
    }

    pub(super) fn continue_gated_start(&mut self, host: HostId) {
        let Some((ticket, deadline)) = self.hosts[host].tasks.volume.start.take() else { return };
        let state = self.current_state(host);
        match state.as_deref().map(|state| self.volume_in(state)) {
            Some(Some(volume)) if volume.may_run_on(NAMES[host]) => {
                self.hosts[host].tasks.volume.dead_thread = None;
                self.select_disk(host, volume);
                let hosts = volume
                    .hosts()
                    .map(|(node, it)| (node.clone(), CopyHost { node_id: it.node_id, ..CopyHost::default() }));
                let own = &mut self.hosts[host];
                own.definition = CopySet { hosts: hosts.collect(), ..CopySet::default() };
                (own.pool.volume, own.pool.size, own.tasks.volume.has_refused_start) =
                    (Some(volume.id), volume.size, false);
                self.start_replica(host, ticket);
            }
            Some(Some(_)) | None if self.now < deadline => {
                self.hosts[host].tasks.volume.start = Some((ticket, deadline))
            }
            _ => {
                self.hosts[host].tasks.volume.has_refused_start = true;
                self.complete_order(host, ticket, Err("the catalog does not allow the start".into()));
            }
        }
    }

    /// Gives a running replica its disk, peers and size, and connects it again when the last host has been prepared.
    pub(super) fn adjust_replica(&mut self, host: HostId, state: &ClusterState) {
        let pool = &self.hosts[host].pool;
        let is_own = |volume: &&Volume| match volume.copies.get(NAMES[host]) {
            Some(copy) => Some(copy.disk.id) == pool.selected,
            None => pool.volume == Some(volume.id) && volume.diskless_hosts.contains_key(NAMES[host]),
        };
        let replica = self.running(host).filter(|replica| replica.is_up());
        let Some((volume, replica)) = self.volume_in(state).filter(is_own).zip(replica) else { return };
        if volume.is_multi_copy != replica.resource.is_multi_copy() {
            return;
        }
        self.attach_disks(host);
        self.adjust_peers(host);
        if std::mem::replace(&mut self.hosts[host].pool.size, volume.size) != volume.size {
            let Settings { peers, volumes, handlers, suspend_without_data, .. } = self.settings(host);
            let peers = if volume.is_multi_copy { Vec::new() } else { peers };
            self.admin_command(host, Command::Adjust { peers, volumes, handlers, suspend_without_data });
        }
        let awaits_host = volume.hosts().any(|(node, _)| volume.is_unprepared(node));
        if std::mem::replace(&mut self.hosts[host].tasks.volume.awaits_host, awaits_host) && !awaits_host {
            self.admin_command(host, Command::Connect { discard_my_data: false, without_undo: false });
        }
    }

    /// Proposes the state of the node's disk if the log has another, and clears a failed start whose cause is gone.
    pub(super) fn report_condition(&mut self, host: HostId, state: &ClusterState) {
        let node = NAMES[host];
        let has_joined = state.start_of(node).is_some_and(|start| state.joins_of(node, start).is_some());
        if !has_joined || self.now < self.hosts[host].tasks.volume.next_report {
            return;
        }
        self.hosts[host].tasks.volume.next_report = self.now + REPORT_INTERVAL;
        let problems = self.running(host).map(|replica| match replica.disk(0) {
            DiskState::UpToDate => Vec::new(),
            _ if !self.hosts[host].definition.has_copy(node) => Vec::new(),
            disk if disk <= DiskState::Failed => vec![StorageProblem::NoDisk { volume: 0, reason: None }],
            disk => vec![StorageProblem::NotUpToDate { volume: 0, disk: disk.name().into() }],
        });
        let condition = problems.map(|problems| StorageCondition::up(None, problems)).unwrap_or_default();
        if StorageReport::stored(&state.status, node, self.resource).unwrap_or_default().condition != condition {
            let name = storage::attribute(self.resource);
            let value = Some(StorageReport { condition, ..StorageReport::default() }.encode());
            self.propose_through(host, Entry::Report(Report::Attribute { node: node.into(), name, value }));
        }
        let has_failed =
            self.hosts[host].tasks.volume.has_refused_start && !state.status.nodes[node].failures.is_empty();
        if has_failed && self.volume_in(state).is_some_and(|volume| volume.may_run_on(node)) {
            let cleanup = Report::Cleanup { service: Some(self.resource.into()), node: Some(node.into()) };
            self.propose_through(host, Entry::Report(cleanup));
        }
    }
}
