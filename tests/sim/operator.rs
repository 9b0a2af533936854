//! The simulated operator of the two nodes, which attaches, connects, promotes, fails over and resolves split brains.
//!
//! A *careful* operator promotes without the peer only if nothing can be lost, and a reckless one does so at any time.
//! Both notify the oracle whenever they discard a node's data.

mod advised;

use std::collections::{BTreeMap, BTreeSet};

use shimai_model::ids::CommandId;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_replica::event::{Command, DeviceFacts};
use shimai_replica::settings::Settings;

use self::advised::Steps;
use crate::contents::BLOCK;
use crate::host::Node;
use crate::inspect::VolumeState;
use crate::profile::{Fault, MILLISECOND, Profile, SECOND, draw_resync_settings, name};
use crate::simulation::{ScheduledEvent, Simulation};

/// The maximum growth of a disk, in bytes.
pub(crate) const GROWTH_MAX: u64 = 8 << 20;

/// Sectors that one verify compares.
const VERIFIED_SECTORS: u64 = 2000;

/// An action that the operator takes as soon as possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// Demote the Primary and promote the other one.
    Switch,
    /// Promote a random node without checking its state.
    PromoteAnyone,
    /// Invalidate one copy.
    Invalidate,
}

/// The simulated operator's intentions and pending commands.
pub(crate) struct Operator {
    /// The node whose disk fails now and then.
    pub(crate) faulty_node: Option<usize>,
    /// True if a node's data has been discarded. Connections may then be refused without a split brain.
    pub(crate) has_discarded_data: bool,
    /// The node whose disks are from an image, and not invalidated yet.
    pub(crate) restored: Option<usize>,
    /// By node, the pending forced promotions that were issued at random.
    forcing: [Vec<CommandId>; 2],
    /// True to disable all automatic operator actions, as scripted scenarios do.
    pub(crate) idle: bool,
    plan: Option<Plan>,
    wanted_primary: usize,
    /// By node, the time before which the operator does not connect it.
    disconnected_until: [u64; 2],
    /// By node, true if its last disconnect was requested.
    disconnected: [bool; 2],
    attach_first: bool,
    first_promotion: bool,
    last_promotion: u64,
    stuck_since: Option<u64>,
    /// When to ask for the next verify, and how many were asked for.
    verify_at: u64,
    verifies: usize,
    /// When the disks grow next.
    pub(crate) grow_at: u64,
    /// The volumes that must still grow to the size of their disks. `growing` is the pending resize command.
    pub(crate) to_grow: BTreeSet<usize>,
    growing: Option<(CommandId, usize)>,
    /// The time of the next graceful shutdown. `going_down` marks the nodes that are shutting down.
    down_at: u64,
    going_down: [bool; 2],
    /// By node, true if `resume-io` failed and must be retried.
    to_resume: [bool; 2],
    /// The node whose data is discarded in the split-brain resolution in progress.
    loser: Option<usize>,
    /// `why` has advised discarding one side's data. Otherwise the loser is only demoted and connected.
    is_discard_advised: bool,
    /// The operator's progress in following advice. See `advised`.
    pub(crate) steps: Steps,
    /// By node, true if its last `connect` used `--discard-my-data` without a known split brain.
    pub(crate) used_discard: [bool; 2],
    /// By node, the attaches since it was last in sync. Many mean that its data conflicts with the peer's.
    attaches: [u32; 2],
    waiting: BTreeMap<CommandId, (usize, Command)>,
}

impl Operator {
    pub(crate) fn new(profile: &Profile) -> Self {
        let faulty =
            (profile.has_disk_errors() || profile.has(Fault::DiskDeath)).then_some((profile.seed & 1) as usize);
        Self {
            faulty_node: faulty,
            has_discarded_data: false,
            restored: None,
            forcing: Default::default(),
            idle: false,
            plan: None,
            wanted_primary: (profile.seed >> 1 & 1) as usize,
            disconnected_until: [0; 2],
            disconnected: [false; 2],
            attach_first: profile.seed >> 2 & 3 != 0,
            first_promotion: true,
            last_promotion: 0,
            stuck_since: None,
            verify_at: 0,
            verifies: 0,
            grow_at: 0,
            to_grow: BTreeSet::new(),
            growing: None,
            down_at: 0,
            going_down: [false; 2],
            to_resume: [false; 2],
            loser: None,
            is_discard_advised: false,
            steps: Steps::new(),
            attaches: [0; 2],
            used_discard: [false; 2],
            waiting: BTreeMap::new(),
        }
    }

    pub(crate) fn plan(&mut self, plan: Plan) {
        self.plan = Some(plan);
    }

    pub(crate) fn record_command(&mut self, id: CommandId, node: usize, command: &Command) {
        self.going_down[node] |= matches!(command, Command::Down);
        self.waiting.insert(id, (node, command.clone()));
    }

    pub(crate) fn record_result(&mut self, id: CommandId, is_ok: bool) -> Result<(), String> {
        if id == CommandId::OF_THE_MACHINE {
            return Ok(());
        }
        let (node, command) =
            self.waiting.remove(&id).ok_or_else(|| format!("command {} completed but was not outstanding", id.0))?;
        self.attaches[node] += u32::from(matches!(command, Command::Attach { .. }));
        self.going_down[node] &= is_ok || !matches!(command, Command::Down);
        self.to_resume[node] |= !is_ok && matches!(command, Command::ResumeIo);
        if let Some((_, volume)) = self.growing.take_if(|(command, _)| *command == id)
            && is_ok
        {
            self.to_grow.remove(&volume);
        }
        Ok(())
    }

    /// True while a forced promotion is pending.
    pub(crate) fn is_forcing(&self) -> bool {
        self.waiting.values().any(|(_, command)| matches!(command, Command::Primary { force: true }))
    }

    pub(crate) fn is_forcing_at_random(&self, node: usize) -> bool {
        !self.forcing[node].is_empty()
    }

    /// False while the node goes down, or waits to be invalidated after a restore.
    pub(crate) fn may_touch(&self, node: usize) -> bool {
        !self.going_down[node] && self.restored != Some(node)
    }

    pub(crate) fn waits_for(&self, node: usize) -> bool {
        self.waiting.values().any(|(on, _)| *on == node)
    }

    /// Forgets the pending commands of a node whose process has restarted.
    pub(crate) fn started(&mut self, node: usize) {
        self.waiting.retain(|_, (on, _)| *on != node);
        self.growing = self.growing.filter(|(command, _)| self.waiting.contains_key(command));
        self.disconnected[node] = false;
        self.going_down[node] = false;
    }

    pub(crate) fn disconnected(&mut self, node: usize, until: u64) {
        self.disconnected_until[node] = until;
        self.disconnected[node] = true;
    }

    pub(crate) fn was_disconnected(&self, node: usize) -> bool {
        self.disconnected[node]
    }

    pub(crate) fn heal(&mut self, node: usize) {
        self.disconnected_until[node] = 0;
        self.plan = None;
    }

    pub(crate) fn has_no_pending_command(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn pending_commands(&self) -> Vec<String> {
        self.waiting.values().map(|(node, command)| format!("{}: {command:?}", name(*node))).collect()
    }
}

/// Only two Inconsistent disks need `--force`. Any other disk must come back by itself once both are attached and connected.
fn has_no_good_copy(pair: &[VolumeState; 2]) -> bool {
    // A node may not have heard yet that its peer has refused it.
    let is_disconnected = pair.iter().any(|it| !it.is_connected());
    pair.iter().all(|it| it.disk == DiskState::Inconsistent && (is_disconnected || it.peer_disk < DiskState::UpToDate))
}

impl Simulation {
    pub(crate) fn on_manage(&mut self) {
        if self.operator.idle {
            return;
        }
        let next = self.rng.operator.spread(10 * MILLISECOND, 300 * MILLISECOND);
        self.after(next, ScheduledEvent::Operator);
        let is_advised = self.profile.follows_advice && !self.is_recovering;
        for node in 0..2 {
            self.inform_if_idle(node);
            if self.operator.going_down[node] {
                self.finish_shutdown(node);
            } else if !self.invalidate_restored(node) && !is_advised {
                self.bring_up(node);
            }
        }
        let waiting = &self.operator.waiting;
        self.operator.forcing.iter_mut().for_each(|ids| ids.retain(|id| waiting.contains_key(id)));
        self.resolve_split_brain();
        self.execute_plan();
        if is_advised {
            self.follow_advice();
        }
        if !is_advised || self.operator.first_promotion && !self.profile.starts_in_sync {
            self.ensure_primary();
        }
        self.promote_the_second();
        self.maybe_verify();
        self.maybe_repair();
        self.maybe_grow();
        self.maybe_shut_down();
        if self.is_recovering {
            self.recover_from_double_fault();
        }
    }

    /// Runs `primary --force` on `node`, in any state.
    pub(crate) fn force(&mut self, node: usize) {
        if self.is_up(node) && self.operator.restored != Some(node) {
            self.operator.forcing[node].push(CommandId(self.next_command));
            (self.invariants.forced, self.operator.has_discarded_data) = (true, true);
            self.command(node, Command::Primary { force: true });
        }
    }

    /// Runs a random command that must never lose data, in any state.
    pub(crate) fn run_harmless_command(&mut self, node: usize) {
        let rng = &mut self.rng.operator;
        let volume = rng.below(self.layouts.len() as u64) as usize;
        let place = *rng.pick(&self.profile.load.hot);
        let command = match rng.below(6) {
            0 => Command::Secondary,
            1 => Command::Verify { volume, start: Some(place), stop: Some(place + 200) },
            2 => Command::ForgetSnapshot { volume },
            3 => Command::ResumeSync { volume },
            4 => {
                let Settings { mut peers, mut volumes, handlers, suspend_without_data, .. } =
                    self.profile.settings(node, 0);
                volumes[volume].resync = draw_resync_settings(rng);
                (peers[0].use_rle, peers[0].epoch_writes_max) = (rng.coin(), *rng.pick(&[2048, 20, 3]));
                Command::Adjust { peers, volumes, handlers, suspend_without_data }
            }
            _ => {
                let length = rng.spread(MILLISECOND, 2 * SECOND);
                self.after(length, ScheduledEvent::SuspensionEnds { node });
                Command::SuspendIo
            }
        };
        self.command(node, command);
    }

    /// Periodically starts a verify. On identical disks it must mark nothing, which the final check confirms.
    fn maybe_verify(&mut self) {
        let Some(every) = self.profile.verifies else { return };
        if self.is_recovering {
            return self.end_verifies();
        }
        if self.now < self.operator.verify_at {
            return;
        }
        self.operator.verify_at = self.now + every;
        self.operator.verifies += 1;
        let number = self.operator.verifies;
        let node = number % 2;
        let volume = number / 2 % self.volumes();
        if self.facts(node, volume).is_some_and(|facts| facts.is_in_sync()) {
            self.count("verifies");
            // Verify only around a written area. A full verify would dominate a run with a large volume.
            let hot = &self.profile.load.hot;
            let place = hot.get(number % hot.len().max(1)).copied().unwrap_or(0);
            let start = place.saturating_sub(VERIFIED_SECTORS / 2);
            let stop = Some(start + VERIFIED_SECTORS);
            self.command(node, Command::Verify { volume, start: Some(start), stop });
        }
    }

    /// Periodically grows the disks independently, and runs `resize` on either node in any state. At the end, the
    /// volume uses all the space.
    pub(crate) fn maybe_grow(&mut self) {
        let Some(every) = self.profile.grows else { return };
        if self.profile.acts_in_any_state && !self.is_recovering {
            (0..self.volumes()).for_each(|volume| self.use_added_space(volume));
        }
        if self.now < self.operator.grow_at {
            return;
        }
        let is_first = self.operator.grow_at == 0;
        self.operator.grow_at = self.now + every;
        if is_first {
            return;
        }
        if self.is_recovering {
            return self.grow_to_final_size();
        }
        let volume = self.rng.operator.below(self.volumes() as u64) as usize;
        // Grow by more than the metadata's size, so that it can move.
        let more = self.rng.operator.within(1, 3) << 20;
        let largest = (0..2).map(|node| self.nodes[node].disks[volume].bytes).max().unwrap_or(0);
        let limit = self.profile.device_bytes[volume] + GROWTH_MAX;
        for node in 0..2 {
            let old = self.nodes[node].disks[volume].bytes;
            let new = if self.rng.operator.coin() { largest } else { old + more };
            // The metadata position of a disk that was never attached is not recorded.
            let is_known = self.nodes[node].recorded_sizes[volume].is_some();
            if is_known && new >= old + (1 << 20) && new <= limit {
                self.grow_disk(node, volume, new);
            }
        }
        let node = self.rng.operator.below(2) as usize;
        self.count("resizes");
        let assume_clean = false;
        self.command(
            node,
            Command::Resize { volume, sectors: None, assume_peer_has_space: false, assume_clean, force: false },
        );
    }

    /// Starts using the space that both nodes have added: the invariants cover it, and the load writes to it,
    /// especially where the metadata was.
    fn use_added_space(&mut self, volume: usize) {
        let size = |node| self.facts(node, volume).filter(VolumeState::is_in_sync).filter(|it| it.dirty == Some(0));
        let [one, other] = [0, 1].map(|node| size(node).map_or(0, |facts| facts.device_sectors));
        let old = self.layouts[volume].usable_sectors;
        let has_no_snapshot = |node: &Node| node.process.iter().all(|it| it.resource.snapshot(volume).is_none());
        if one == other
            && one > old
            && self.nodes.iter().all(|it| it.is_idle(&self.profile, volume) && has_no_snapshot(it))
        {
            self.count("added areas taken into use");
            let [here, there] = [0, 1].map(|node| &self.nodes[node].disks[volume].view);
            if let Some(block) =
                here.differing_blocks(there, one).into_iter().find(|block| *block >= old.div_ceil(BLOCK))
            {
                return self.fail("D5", format!("block {block} was added to volume {volume}, and differs"));
            }
            if self.profile.checksums.is_some() && !crate::contents::is_zero(&here.read(old, one - old)) {
                // Erasing the space would be damage.
                return;
            }
            // The oracle expects unwritten sectors to be zeroes, not old metadata.
            self.nodes.iter_mut().for_each(|node| node.disks[volume].erase((old, one)));
            self.checkpoints.blank(volume, (old, one));
            self.layouts[volume].usable_sectors = one;
            self.profile.load.hot.extend([old, old + self.rng.operator.below(80), one - 1]);
        }
    }

    /// Periodically shuts a node down gracefully. Applications must close its volumes, and may reopen them at any time.
    fn maybe_shut_down(&mut self) {
        let Some(every) = self.profile.downs.filter(|_| !self.is_recovering) else { return };
        if self.now < self.operator.down_at {
            return;
        }
        let is_first = self.operator.down_at == 0;
        self.operator.down_at = self.now + every;
        let node = self.rng.operator.below(2) as usize;
        if !is_first && !self.operator.going_down[node] {
            self.count("downs");
            self.operator.disconnected(node, self.now);
            self.step_down(node, Command::Down);
        }
    }

    /// Ends the process once `down` has completed, so that a new one starts.
    fn finish_shutdown(&mut self, node: usize) {
        if self.operator.waiting.values().any(|(on, command)| *on == node && matches!(command, Command::Down)) {
            return self.resume_io_without_data(node);
        }
        if self.is_up(node) {
            self.count("graceful shutdowns");
            self.kill(node, None);
        }
    }

    /// Resizes each volume once to the final size of its disks.
    fn grow_to_final_size(&mut self) {
        self.operator.grow_at = self.now + SECOND;
        let Some(&volume) = self.operator.to_grow.first() else { return };
        let node = self.rng.operator.below(2) as usize;
        let is_in_sync = self.facts(node, volume).is_some_and(|facts| facts.is_in_sync());
        if self.operator.growing.is_none() && is_in_sync {
            let resize = Command::Resize {
                volume,
                sectors: None,
                assume_peer_has_space: false,
                assume_clean: false,
                force: false,
            };
            self.operator.growing = Some((CommandId(self.next_command), volume));
            self.command(node, resize);
        }
    }

    fn end_verifies(&mut self) {
        for node in 0..2 {
            for volume in 0..self.volumes() {
                if self.facts(node, volume).is_some_and(|facts| facts.connection == ConnectionState::VerifyS) {
                    self.command(node, Command::Verify { volume, start: None, stop: Some(0) });
                }
            }
        }
    }

    /// Attaches a node's disks and connects it, where needed.
    pub(crate) fn bring_up(&mut self, node: usize) {
        let attach_first = self.operator.attach_first;
        for volume in 0..self.volumes() {
            if attach_first {
                self.attach(node, volume);
            }
        }
        self.connect(node);
        if !attach_first {
            for volume in 0..self.volumes() {
                self.attach(node, volume);
            }
        }
    }

    pub(crate) fn attach(&mut self, node: usize, volume: usize) {
        let host = &self.nodes[node];
        // The dead process's I/O keeps the devices locked until it completes.
        let free = (host.is_idle(&self.profile, volume) || Mutant::DiskLockIgnoresPendingIo.active())
            && !host.disks.iter().any(|disk| disk.dead);
        let data_bytes = host.disks[volume].bytes;
        let metadata_bytes = host.metadata(&self.profile, volume).bytes;
        let remembered = host.recorded_sizes[volume];
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let bare = crate::inspect::facts(&process.resource, volume).disk == DiskState::Diskless;
        if free && bare && !process.holds[volume] {
            process.holds[volume] = true;
            let facts = DeviceFacts {
                data_bytes,
                metadata_bytes,
                max_io_bytes: 1 << 20,
                discard_zeroes: self.profile.seed.is_multiple_of(2),
                remembered,
            };
            self.restore_checkpoints(node, volume);
            self.inform_if_idle(node);
            self.command(node, Command::Attach { volume, facts });
        }
    }

    pub(crate) fn connect(&mut self, node: usize) {
        let apart = self.operator.disconnected_until[node] > self.now
            || [self.operator.loser, self.operator.restored].contains(&Some(node));
        // A paused node's state is stale.
        let Some(facts) = self.facts(node, 0).filter(|_| !self.is_paused(node)) else { return };
        let refused = self.nodes[node].process.as_ref().is_some_and(|process| process.refused);
        if facts.connection == ConnectionState::StandAlone && !apart && !refused {
            self.operator.disconnected[node] = false;
            // Two nodes that both use `--discard-my-data` refuse each other.
            let may_discard =
                self.profile.discards_blindly && !self.is_recovering && !self.operator.used_discard[1 - node];
            let discard_my_data = may_discard && self.rng.operator.coin();
            self.operator.used_discard[node] = discard_my_data;
            self.command(node, Command::Connect { discard_my_data, without_undo: false });
        }
    }

    /// Resolves a split brain by discarding one node's data.
    fn resolve_split_brain(&mut self) {
        let refused = |sim: &Self, node: usize| sim.nodes[node].process.as_ref().is_some_and(|process| process.refused);
        if self.operator.loser.is_none() && (refused(self, 0) || refused(self, 1)) && self.is_up(0) && self.is_up(1) {
            let timeout = if self.is_recovering { 500 } else { 100 };
            if self.rng.operator.chance(timeout) {
                let loser = self.choose_loser();
                self.note(|| format!("operator: {} loses its data", name(loser)));
                self.count("split brains cleaned up");
                let is_unrelated = |node| self.advice(node).iter().any(|it| it.starts_with("shimai create-md"));
                if (0..2).any(is_unrelated) && self.may_be_unrelated() {
                    return self.recreate_metadata(loser);
                }
                let discards = |node| self.advice(node).iter().any(|it| it.contains("--discard-my-data"));
                self.operator.is_discard_advised = (0..2).any(discards);
                self.operator.loser = Some(loser);
            }
        }
        if let Some(loser) = self.operator.loser {
            self.demote_and_discard(loser);
        }
    }

    /// True if the profile has an operator action that can make the disks unrelated. No other fault can.
    fn may_be_unrelated(&self) -> bool {
        [Fault::Force, Fault::Restore, Fault::Replace].iter().any(|&fault| self.profile.has(fault))
    }

    fn recreate_metadata(&mut self, loser: usize) {
        self.operator.has_discarded_data = true;
        self.create_metadata(loser);
        self.nodes.iter_mut().filter_map(|node| node.process.as_mut()).for_each(|process| process.refused = false);
    }

    fn choose_loser(&self) -> usize {
        let is_advised_to_discard =
            |node: &usize| self.advice(*node).iter().any(|it| it.contains("&& shimai connect --discard-my-data"));
        if let Some(node) = (0..2).find(is_advised_to_discard) {
            return node;
        }
        let facts = [0, 1].map(|node| self.facts(node, 0));
        let score = |node: usize| {
            let discarded = self.oracle.copies[0][node].is_discarded;
            let primary = facts[node].is_some_and(|facts| facts.role == Role::Primary);
            let good = facts[node].is_some_and(|facts| facts.disk == DiskState::UpToDate);
            (!discarded, good, primary, self.oracle.copies[0][node].exclusive.len())
        };
        usize::from(score(1) <= score(0))
    }

    fn demote_and_discard(&mut self, loser: usize) {
        let Some(facts) = self.facts(loser, 0) else {
            self.operator.loser = None;
            return;
        };
        if facts.is_connected() || !self.is_up(1 - loser) {
            self.operator.loser = None;
        } else if facts.role == Role::Primary {
            self.demote(loser);
        } else if facts.connection != ConnectionState::StandAlone {
            self.operator.disconnected[loser] = true;
            self.command(loser, Command::Disconnect { force: false });
        } else {
            let discard_my_data = self.operator.is_discard_advised;
            for volume in 0..self.volumes() {
                self.oracle.copies[volume][loser].is_discarded |= discard_my_data;
            }
            self.operator.has_discarded_data |= discard_my_data;
            self.operator.loser = None;
            self.nodes.iter_mut().filter_map(|node| node.process.as_mut()).for_each(|process| process.refused = false);
            // If there may be no space for the undo snapshot, eventually do without it.
            let without_undo = self.nodes[loser].stores.capacity_blocks.is_some() && self.rng.operator.chance(300);
            self.command(loser, Command::Connect { discard_my_data, without_undo });
            self.connect(1 - loser);
        }
    }

    pub(crate) fn demote(&mut self, node: usize) {
        self.step_down(node, Command::Secondary);
    }

    fn step_down(&mut self, node: usize, command: Command) {
        for volume in 0..self.volumes() {
            if self.client.open[volume].is_some_and(|(on, _)| on == node) {
                self.close_volume(volume);
            }
        }
        self.command(node, command);
        self.resume_io_without_data(node);
    }

    fn resume_io_without_data(&mut self, node: usize) {
        let lacks_data = |sim: &Self, volume| {
            sim.facts(node, volume).is_some_and(|facts| {
                let served = facts.is_connected() && facts.peer_disk == DiskState::UpToDate;
                facts.disk != DiskState::UpToDate && !served
            })
        };
        if (0..self.volumes()).any(|volume| lacks_data(self, volume)) {
            // I/O suspended for lack of data would block the demotion forever.
            self.command(node, Command::ResumeIo);
        }
    }

    fn execute_plan(&mut self) {
        match self.operator.plan {
            None => {}
            Some(Plan::Switch) => self.switch(),
            Some(Plan::PromoteAnyone) => {
                self.operator.plan = None;
                let node = self.rng.operator.below(2) as usize;
                if self.operator.restored != Some(node) {
                    self.command(node, Command::Primary { force: false });
                }
            }
            Some(Plan::Invalidate) => self.invalidate(),
        }
    }

    /// Pauses the applications and demotes the Primary. `ensure_primary` then promotes the other node.
    fn switch(&mut self) {
        let Some(primary) = self.primary() else {
            self.operator.plan = None;
            self.client.paused = false;
            return;
        };
        self.client.paused = true;
        let waiting = self.client.outstanding.values().any(|request| request.node == primary);
        if !waiting || self.rng.operator.chance(100) {
            self.operator.wanted_primary = 1 - primary;
            self.demote(primary);
            self.operator.plan = None;
            self.client.paused = false;
        }
    }

    fn may_invalidate(&self, node: usize) -> bool {
        let Some(own) = self.facts(node, 0) else { return false };
        let is_spare = |volume: usize| {
            let [own, other] = [node, 1 - node].map(|on| &self.oracle.copies[volume][on]);
            let is_good = self.facts(1 - node, volume).is_some_and(|facts| facts.disk == DiskState::UpToDate);
            is_good && !own.has_exclusive_writes() && !other.is_discarded
        };
        own.role == Role::Secondary
            && (own.is_in_sync() || self.profile.acts_in_any_state && (0..self.volumes()).all(is_spare))
    }

    fn invalidate(&mut self) {
        self.operator.plan = None;
        let Some(node) = (0..2).find(|&node| self.may_invalidate(node)) else { return };
        let volume = self.rng.operator.below(self.volumes() as u64) as usize;
        let remotely = self.rng.operator.coin();
        let (on, command) = match remotely {
            true => (1 - node, Command::InvalidateRemote { volume }),
            false => (node, Command::Invalidate { volume }),
        };
        self.oracle.copies[volume][node].is_discarded = true;
        self.invariants.full_sync_was_due[volume] = true;
        self.command(on, command);
    }

    /// Promotes a node if none is Primary and nothing can be lost by it.
    fn ensure_primary(&mut self) {
        let busy = self.operator.loser.is_some() || self.client.paused || self.primary().is_some();
        if busy || self.is_resuming() || self.now < self.operator.last_promotion + 200 * MILLISECOND {
            return;
        }
        if self.operator.first_promotion && !self.profile.starts_in_sync {
            return self.promote_fresh();
        }
        let wanted = self.operator.wanted_primary;
        for node in [wanted, 1 - wanted] {
            if self.may_promote(node) {
                self.operator.last_promotion = self.now;
                self.operator.wanted_primary = node;
                self.command(node, Command::Primary { force: false });
                return;
            }
        }
    }

    /// Promotes the second node while it is connected to a Primary. Every later disconnect then risks a split brain.
    fn promote_the_second(&mut self) {
        let is_wanted = self.profile.promotes_both && !self.is_recovering && self.operator.loser.is_none();
        let Some(second) = self.primary().map(|first| 1 - first).filter(|_| is_wanted) else { return };
        let is_beside = self.facts(second, 0).is_some_and(|it| it.role == Role::Secondary && it.is_connected());
        if is_beside && !self.operator.waits_for(second) && self.may_promote(second) {
            self.command(second, Command::Primary { force: false });
        }
    }

    /// Forces the first promotion on blank disks, which starts the initial full resync.
    fn promote_fresh(&mut self) {
        let node = self.operator.wanted_primary;
        let ready = (0..self.volumes())
            .all(|volume| self.facts(node, volume).is_some_and(|facts| facts.disk == DiskState::Inconsistent));
        if self.invariants.has_no_good_copy {
            // A random forced promotion came first.
            self.operator.first_promotion = false;
        } else if ready {
            self.operator.first_promotion = false;
            self.operator.last_promotion = self.now;
            self.invariants.forced = true;
            self.invariants.full_sync_was_due.fill(true);
            (0..self.volumes()).for_each(|volume| self.oracle.copies[volume][1 - node].is_discarded = true);
            self.command(node, Command::Primary { force: true });
        }
    }

    fn may_promote(&mut self, node: usize) -> bool {
        let Some(facts) = self.facts(node, 0).filter(|_| self.operator.restored != Some(node)) else { return false };
        // The rounds of damage expect no split brain, and a node with a half-open connection may have missed writes.
        let is_half_open = facts.is_connected() && !self.facts(1 - node, 0).is_some_and(|it| it.is_connected());
        if is_half_open && self.profile.checksums.is_some_and(|it| matches!(it.mode, crate::checksums::Mode::Rounds(_)))
        {
            return false;
        }
        if facts.is_connected() {
            return facts.disk == DiskState::UpToDate || facts.peer_disk == DiskState::UpToDate;
        }
        let good = (0..self.volumes())
            .all(|volume| self.facts(node, volume).is_some_and(|facts| facts.disk == DiskState::UpToDate));
        // Writes that only the other node has would cause a split brain.
        let safe = (0..self.volumes()).all(|volume| {
            let other = &self.oracle.copies[volume][1 - node];
            !other.alone && other.exclusive.is_empty()
        });
        let unreplicated = !self.is_up(1 - node) || self.rng.operator.chance(20);
        let reckless = self.profile.has(Fault::Reckless) && !self.is_recovering && self.rng.operator.chance(200);
        good && unreplicated && (safe || reckless)
    }

    /// Disconnects a node whose disk the handshake keeps refusing, so that it attaches alone and the split brain is
    /// detected.
    fn attach_disconnected(&mut self) {
        for node in 0..2 {
            let Some(facts) = self.facts(node, 0) else { continue };
            if (0..self.volumes()).all(|volume| self.facts(node, volume).is_some_and(|facts| facts.is_in_sync())) {
                self.operator.attaches[node] = 0;
            }
            if self.operator.attaches[node] > 5 && facts.is_connected() {
                self.count("disks attached while disconnected");
                self.operator.attaches[node] = 0;
                self.operator.disconnected(node, self.now + SECOND);
                self.command(node, Command::Disconnect { force: true });
            }
        }
    }

    /// Disconnects after a resync that read errors left Inconsistent, so that the next handshake retries.
    fn disconnect_incomplete_resync(&mut self) {
        for node in 0..2 {
            let half = (0..self.volumes()).filter_map(|volume| self.facts(node, volume)).any(|facts| {
                facts.connection == ConnectionState::Connected
                    && facts.disk == DiskState::Inconsistent
                    && facts.peer_disk == DiskState::UpToDate
            });
            if half && self.rng.operator.chance(50) {
                self.check_advice(&["disconnect"]);
                self.operator.disconnected(node, self.now + SECOND);
                self.command(node, Command::Disconnect { force: true });
            }
        }
    }

    /// Demotes a Primary that has neither a good disk nor a peer. It cannot serve, and may not reattach its old disk.
    fn demote_diskless_primary(&mut self) {
        for node in 0..2 {
            // One such volume keeps all volumes disconnected, because they share the connection.
            let is_refused = self.nodes[node].process.as_ref().is_some_and(|process| process.refused);
            let useless = (0..self.volumes()).filter_map(|volume| self.facts(node, volume)).any(|facts| {
                let is_bad = facts.disk <= DiskState::Inconsistent || (is_refused && facts.disk < DiskState::UpToDate);
                facts.role == Role::Primary && is_bad && !facts.is_connected()
            });
            if useless && self.rng.operator.chance(50) {
                if is_refused {
                    self.check_advice(&["secondary", "as Secondary", "create-md --force"]);
                }
                self.demote(node);
                if let Some(process) = self.nodes[node].process.as_mut() {
                    process.refused = false;
                }
            }
        }
    }

    /// Recovers from double faults. If no good copy is left, the operator forces one.
    fn recover_from_double_fault(&mut self) {
        if self.operator.faulty_node.is_some() || self.profile.has(Fault::Detach) {
            // Without disk faults or detaches, a resync must finish without help.
            self.disconnect_incomplete_resync();
        }
        self.demote_diskless_primary();
        self.attach_disconnected();
        for node in 0..2 {
            let waits = self.client.outstanding.values().any(|request| request.node == node);
            if self.profile.promotes_both && waits && std::mem::take(&mut self.operator.to_resume[node]) {
                self.command(node, Command::ResumeIo);
            }
        }
        let mut pairs = (0..self.volumes()).filter_map(|volume| Some([self.facts(0, volume)?, self.facts(1, volume)?]));
        let Some(facts) = pairs.find(has_no_good_copy) else {
            self.operator.stuck_since = None;
            return;
        };
        let since = *self.operator.stuck_since.get_or_insert(self.now);
        if self.now > since + 5 * SECOND {
            self.operator.stuck_since = None;
            self.check_advice(&["primary --force"]);
            self.invariants.has_no_good_copy = true;
            self.invariants.forced = true;
            let used = |node: &usize| facts[*node].current.is_some_and(|current| !current.is_just_created());
            let wanted = self.operator.wanted_primary;
            let choice = self.primary().or_else(|| [wanted, 1 - wanted].into_iter().find(used));
            let node = choice.unwrap_or(wanted);
            if facts[node].role == Role::Primary {
                return self.demote(node);
            }
            self.count("forced promotions after double faults");
            self.command(node, Command::Primary { force: true });
        }
    }
}
