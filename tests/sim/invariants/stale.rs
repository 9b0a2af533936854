//! Invariants about a copy that lacks acknowledged writes.
//!
//! G7: a Secondary's disk is not UpToDate, and no node is promoted on it, while the other copy has acknowledged writes that it lacks
//! and the node has had the chance to learn that. G8: a Primary without a disk accepts a peer that has every write and has not
//! been Primary.
//!
//! A node has had that chance when it has completed a handshake after those writes, or has received all that its peer has sent since.
//! If the peer has no disk and has lost its state directory, G7 applies when the disk and the connection come together.

use shimai_metadata::layout::Format;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_replica::KnownGenerations;

use crate::inspect::VolumeState;
use crate::profile::name;
use crate::rng::mix;
use crate::simulation::Simulation;

/// One restart in this many finds the state directory empty.
const RESTARTS_PER_LOST_RECORD: u64 = 8;

/// What each node could know. The vectors are by volume, the arrays by node.
pub(crate) struct Knowledge {
    is_informed: Vec<[bool; 2]>,
    /// What the node will know when its handshake completes.
    after_handshake: Vec<[bool; 2]>,
    /// The node has lost its state directory and has not attached its disk since.
    has_lost_state: Vec<[bool; 2]>,
    /// The node has lost its state directory and has not begun an attach since, which can read the generations and then
    /// fail.
    has_no_record: Vec<[bool; 2]>,
    /// The peer had no record when this node began its handshake. A paused node can still read the packets of a process that had one.
    meets_no_record: Vec<[bool; 2]>,
    /// What the state directory holds.
    pub(crate) stored: Vec<[KnownGenerations; 2]>,
    /// The node has been Primary since it was last in sync as Secondary.
    was_primary: [bool; 2],
    /// The node is Primary, and has been connected to an UpToDate disk since its promotion.
    pub(crate) has_used_peer: Vec<[bool; 2]>,
}

impl Knowledge {
    pub(crate) fn new(volumes: usize) -> Self {
        Self {
            is_informed: vec![[false; 2]; volumes],
            after_handshake: vec![[false; 2]; volumes],
            has_lost_state: vec![[false; 2]; volumes],
            has_no_record: vec![[false; 2]; volumes],
            meets_no_record: vec![[false; 2]; volumes],
            stored: vec![Default::default(); volumes],
            was_primary: [false; 2],
            has_used_peer: vec![[false; 2]; volumes],
        }
    }

    /// Empties the state directory of a node that is down.
    pub(crate) fn lose_state_directory(&mut self, node: usize) {
        for volume in 0..self.stored.len() {
            self.stored[volume][node] = KnownGenerations::default();
            self.has_lost_state[volume][node] = true;
            self.has_no_record[volume][node] = true;
            self.is_informed[volume][node] = false;
            self.after_handshake[volume][1 - node] = false;
        }
    }

    pub(crate) fn is_informed(&self, volume: usize, node: usize) -> bool {
        self.is_informed[volume][node]
    }
}

impl Simulation {
    /// The node's process is about to end.
    pub(crate) fn store_known_generations(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let incarnation = u64::from(self.nodes[node].incarnation);
        let is_lost =
            mix(self.profile.seed ^ mix(incarnation << 1 | node as u64)).is_multiple_of(RESTARTS_PER_LOST_RECORD);
        for (volume, stored) in self.knowledge.stored.iter_mut().enumerate() {
            stored[node] = process.resource.known_generations(volume);
        }
        if is_lost && !self.operator.idle {
            self.knowledge.lose_state_directory(node);
        }
    }

    /// The node's process has just started.
    pub(crate) fn restore_known_generations(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        for (volume, stored) in self.knowledge.stored.iter().enumerate() {
            process.resource.restore_known_generations(volume, stored[node]);
        }
    }

    /// An acknowledged write that only the other copy has: sector and id.
    pub(crate) fn missing_write(&self, volume: usize, node: usize) -> Option<(u64, u64)> {
        let views = [0, 1].map(|on| &self.nodes[on].disks[volume].view);
        self.oracle.exclusive(volume, 1 - node, views).first().copied()
    }

    fn peer_knows_stale(&self, volume: usize, node: usize) -> bool {
        !self.knowledge.has_lost_state[volume][1 - node] && self.missing_write(volume, node).is_some()
    }

    /// A connected node without a disk knows what its peer knows, once nothing is on its way to it.
    pub(crate) fn inform_if_idle(&mut self, node: usize) {
        if self.is_paused(node) || !self.network.has_delivered_all_to(node) {
            return;
        }
        for volume in 0..self.volumes() {
            let [Some(own), Some(other)] = [node, 1 - node].map(|on| self.facts(on, volume)) else { return };
            if own.is_connected() && other.is_connected() && own.disk < DiskState::Negotiating {
                self.knowledge.is_informed[volume][node] |= self.peer_knows_stale(volume, node);
            }
        }
    }

    /// Follows a change of a node's state, and checks G7.
    pub(crate) fn check_stale(&mut self, node: usize, volume: usize, old: Option<VolumeState>, new: VolumeState) {
        if self.profile.is_managed {
            // The record decides there: C7 and C8.
            return;
        }
        let is_handshake = |facts: VolumeState| facts.connection == ConnectionState::WfReportParams;
        if is_handshake(new) && !old.is_some_and(is_handshake) {
            self.knowledge.after_handshake[volume][node] = self.peer_knows_stale(volume, node);
            self.knowledge.meets_no_record[volume][node] = self.knowledge.has_no_record[volume][1 - node];
        }
        let knowledge = &mut self.knowledge;
        if new.is_connected() && !old.is_some_and(|old| old.is_connected()) {
            knowledge.is_informed[volume][node] = std::mem::take(&mut knowledge.after_handshake[volume][node]);
        }
        let is_settled = new.is_in_sync() || [new.disk, new.peer_disk].contains(&DiskState::Inconsistent);
        knowledge.has_lost_state[volume][node] &= new.disk < DiskState::Inconsistent;
        knowledge.has_no_record[volume][node] &= new.disk == DiskState::Diskless;
        knowledge.is_informed[volume][node] &= !is_settled;
        knowledge.was_primary[node] |= new.role == Role::Primary;
        let has_used_peer = &mut knowledge.has_used_peer[volume][node];
        let uses_peer = new.is_connected() && new.peer_disk == DiskState::UpToDate;
        *has_used_peer = new.role == Role::Primary && (*has_used_peer || uses_peer);
        if new.role == Role::Secondary && new.peer_role == Role::Primary && new.is_in_sync() {
            knowledge.was_primary[node] = false;
        }
        let was_current = old.is_some_and(|old| old.disk == DiskState::UpToDate);
        if was_current && new.disk == DiskState::Inconsistent && !new.is_target() {
            self.check_nothing_exclusive(node, volume);
        }
        let was_primary = old.is_some_and(|old| old.role == Role::Primary);
        let is_new = old.is_none_or(|old| (old.disk, old.role, old.connection) != (new.disk, new.role, new.connection));
        let arrives = !old.is_some_and(|old| old.is_connected() && old.disk > DiskState::Negotiating);
        let connects_to_unknown_disk = arrives
            && new.is_connected()
            && (new.role, new.peer_disk) == (Role::Secondary, DiskState::Diskless)
            && self.knowledge.meets_no_record[volume][node]
            && self.knowledge.has_no_record[volume][1 - node];
        let could_know = connects_to_unknown_disk || !self.excuse_uninformed(volume, node);
        if could_know && is_new && new.disk == DiskState::UpToDate && !(was_primary && new.role == Role::Primary) {
            self.check_trusted_copy(node, volume, new);
        }
    }

    /// G4 for a disk that has become Inconsistent after an I/O error: the next resync overwrites it.
    fn check_nothing_exclusive(&mut self, node: usize, volume: usize) {
        let is_excused = self.excuse_discarded(volume, node)
            || self.excuse_forced_inconsistent()
            || self.excuse_asynchronous()
            || !self.has_own_generation(node, volume);
        if let Some((sector, id)) = self.missing_write(volume, 1 - node).filter(|_| !is_excused) {
            self.fail("G4", format!("{} becomes Inconsistent but alone holds w{id} in sector {sector}", name(node)));
        }
    }

    fn check_trusted_copy(&mut self, node: usize, volume: usize, facts: VolumeState) {
        let other = 1 - node;
        if self.excuse_peer_without_records()
            || self.excuse_forcing()
            || self.excuse_forced_inconsistent()
            || self.excuse_discarded(volume, other)
            || self.excuse_inconsistent(volume, other)
            || self.excuse_diverged(volume, node)
        {
            return;
        }
        if let Some((sector, id)) = self.missing_write(volume, node) {
            let text = format!("{} is {} but lacks w{id} in sector {sector}", name(node), facts.summary());
            self.fail("G7", format!("{text} of volume {volume}, and could have detected that"));
        }
    }

    /// Whether the disk's stable metadata has a generation that began there without the other disk.
    pub(crate) fn has_own_generation(&self, node: usize, volume: usize) -> bool {
        self.stable_superblock(node, volume).is_ok_and(|superblock| {
            let index = if superblock.format == Format::V08 { 0 } else { 1 - node };
            !superblock.generations.bitmap[index].is_none()
        })
    }

    /// G8. The node has just refused its peer.
    pub(crate) fn check_refusal(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let status = process.resource.status(self.nodes[node].clock.read(self.now));
        let is_for_generation = status.peers[0].reason.as_ref().is_some_and(|it| it.starts_with("Can only connect"));
        let is_usable = |volume: usize| {
            let is_good = self.facts(1 - node, volume).is_some_and(|peer| peer.disk == DiskState::UpToDate);
            is_good
                && self.missing_write(volume, 1 - node).is_none()
                && self.is_descended_in_one_step(1 - node, volume)
                && !self.has_own_generation(node, volume)
                && !self.excuse_primary_new_to_peer(volume, node)
        };
        let is_excused = self.excuse_peer_without_records() || self.operator.has_discarded_data;
        if is_for_generation
            && !is_excused
            && !self.knowledge.was_primary[1 - node]
            && (0..self.volumes()).all(is_usable)
        {
            self.fail("G8", format!("{} refuses a peer that has every write and was not Primary", name(node)));
        }
    }

    /// Whether the disk has begun exactly one generation since the other disk's. A second one would be in its history.
    fn is_descended_in_one_step(&self, node: usize, volume: usize) -> bool {
        let [Ok(own), Ok(other)] = [node, 1 - node].map(|on| self.stable_superblock(on, volume)) else { return false };
        let index = if own.format == Format::V08 { 0 } else { 1 - node };
        own.generations.bitmap[index].same_as(other.generations.current)
            && own.generations.history[0].same_as(other.generations.history[0])
    }
}
