//! Silent data corruption, and the replacement of disks by operators.
//!
//! A block that has rotted, or that a misdirected write missed or hit, is *corrupted*: its contents are not checked,
//! but all other invariants still apply. Invariant V1: at the end, a verify marks the corrupted blocks that differ, and
//! a resync or `repair` makes them equal.
//!
//! A disk is replaced or restored from an image only while the other disk has all data. The operator invalidates a
//! restored disk before connecting it, as `docs/guide/drbd/split-brain.md` says, since generations cannot distinguish an
//! image from its original.

use bytes::Bytes;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_replica::DifferenceRequest;
use shimai_replica::action::DiskOperation;
use shimai_replica::event::Command;
use shimai_wire::framing::Features;

use crate::contents::{BLOCK, SECTOR};
use crate::disk::{Disk, Span};
use crate::host::Node;
use crate::inspect::is_dirty;
use crate::profile::{SECOND, name};
use crate::simulation::Simulation;

/// The maximum number of corrupted blocks per volume. More would leave too little to check.
const CORRUPTED_MAX: usize = 12;

/// In this many of 1000 visits the operator verifies or repairs a corrupted block.
const REPAIR_PER_MILLE: u64 = 400;

/// The timeout for one step of a repair.
const TIMEOUT: u64 = 60 * SECOND;

impl Simulation {
    fn mark_corrupted(&mut self, volume: usize, (start, end): Span) {
        self.oracle.corrupted[volume].extend(start / BLOCK..end.div_ceil(BLOCK));
    }

    /// Flips one bit in a sector that the load uses.
    pub(crate) fn flip_bit(&mut self, node: usize) {
        let volume = self.rng.fault.below(self.volumes() as u64) as usize;
        let sector = (*self.rng.fault.pick(&self.profile.load.hot)).min(self.layouts[volume].usable_sectors - 1);
        if self.oracle.corrupted[volume].len() >= CORRUPTED_MAX {
            return;
        }
        self.note(|| format!("{}: sector {sector} of disk {volume} is corrupted", name(node)));
        let disk = &mut self.nodes[node].disks[volume];
        let mut bytes = disk.view.read(sector, 1).to_vec();
        bytes[self.rng.fault.below(SECTOR) as usize] ^= 1 << self.rng.fault.below(8);
        disk.prepare(sector * SECTOR, &Bytes::from(bytes));
        self.mark_corrupted(volume, (sector, sector + 1));
    }

    /// If a misdirected write is due, sends this write to another location and leaves its target unchanged.
    pub(crate) fn misdirect(&mut self, node: usize, volume: usize, operation: &mut DiskOperation) {
        let DiskOperation::Write { offset, payload, .. } = operation else { return };
        let start = *offset / SECTOR;
        let sectors = payload.len() as u64 / SECTOR;
        let has_room = self.oracle.corrupted[volume].len() < CORRUPTED_MAX && sectors <= 2 * BLOCK;
        let is_checked = start + sectors <= self.layouts[volume].usable_sectors;
        if !has_room || !is_checked || !std::mem::take(&mut self.nodes[node].misdirects_next) {
            return;
        }
        let wrong = self.rng.fault.below(self.layouts[volume].usable_sectors - sectors);
        self.note(|| format!("{}: the write to sector {start} of disk {volume} lands at {wrong}", name(node)));
        self.count("misdirected writes");
        let disk = &mut self.nodes[node].disks[volume];
        disk.prepare(wrong * SECTOR, payload);
        *payload = disk.view.read(start, sectors);
        self.mark_corrupted(volume, (start, start + sectors));
        self.mark_corrupted(volume, (wrong, wrong + sectors));
    }

    /// Verifies and repairs the corrupted blocks, and checks V1. Call it after the pair has recovered and faults have
    /// ended.
    pub(crate) fn repair_corruption(&mut self) {
        let corrupted = self.oracle.corrupted.iter().enumerate();
        let corrupted: Vec<(usize, u64)> =
            corrupted.flat_map(|(volume, blocks)| blocks.iter().map(move |block| (volume, *block))).collect();
        if corrupted.is_empty()
            || self.invariants.has_no_good_copy
            || !self.wait("a Primary", |sim| sim.primary().is_some())
        {
            return;
        }
        self.operator.idle = true;
        for &(volume, block) in &corrupted {
            self.verify_block(volume, block);
        }
        let Some(primary) = self.primary() else { return };
        if self.facts(1 - primary, 0).is_some_and(|facts| facts.role == Role::Primary) {
            // Two Primaries that disconnect cannot reconnect.
            self.demote(1 - primary);
            self.wait("the demotion", |sim| sim.operator.has_no_pending_command());
        }
        if self.can_repair_online() && self.rng.operator.coin() {
            let knows_of_it = |sim: &Self| sim.facts(primary, 0).is_some_and(|it| it.peer_role != Role::Primary);
            self.wait("the demotion at the peer", |sim| sim.is_recovered() && knows_of_it(sim));
            for volume in 0..self.volumes() {
                self.request_repair(volume);
                self.wait("the online repair", Self::is_recovered);
            }
        } else {
            (0..2).for_each(|node| self.operator.disconnected(node, self.now));
            self.command(primary, Command::Disconnect { force: false });
            self.wait("the disconnect", |sim| sim.operator.has_no_pending_command());
            (0..2).for_each(|node| self.connect(node));
        }
        self.wait("the repair", Self::is_recovered);
        if let Some((volume, block)) = corrupted.into_iter().find(|&(volume, block)| self.differs_in(volume, block)) {
            self.fail("V1", format!("block {block} of volume {volume} was marked, and differs after the resync"));
        }
        let calm = self.now + 6 * SECOND;
        while self.step(calm) {}
    }

    fn can_repair_online(&self) -> bool {
        self.profile.features & Features::REPAIR.0 != 0 && self.profile.peer.version_max >= 100
    }

    /// While faults happen, the operator verifies corrupted blocks and repairs those that are marked.
    pub(crate) fn maybe_repair(&mut self) {
        let can_repair = self.can_repair_online() && self.profile.checksums.is_none();
        if self.is_recovering || !can_repair || !self.operator.has_no_pending_command() {
            return;
        }
        for volume in 0..self.volumes() {
            let corrupted: Vec<u64> = self.oracle.corrupted[volume].iter().copied().collect();
            let is_ready = |node| !self.is_paused(node) && self.facts(node, volume).is_some_and(|it| it.is_in_sync());
            if corrupted.is_empty() || !(0..2).all(is_ready) || !self.rng.operator.chance(REPAIR_PER_MILLE) {
                continue;
            }
            let block = *self.rng.operator.pick(&corrupted);
            if self.nodes[0].process.as_ref().is_some_and(|process| is_dirty(&process.resource, volume, block)) {
                self.count("repairs during faults");
                self.request_repair(volume);
            } else {
                let start = Some(block * BLOCK);
                let stop = Some((block + 1) * BLOCK);
                self.command((block % 2) as usize, Command::Verify { volume, start, stop });
            }
        }
    }

    /// Runs `repair` on either node, from either copy. Nothing is promised of a corrupted block, so both directions are
    /// safe.
    fn request_repair(&mut self, volume: usize) {
        let rng = &mut self.rng.operator;
        let node = usize::from(rng.coin());
        let from_peer = rng.coin();
        let keeps_undo = rng.coin();
        self.count("repairs");
        self.request_difference(node, volume, DifferenceRequest::Repair { from_peer, keeps_undo });
    }

    fn verify_block(&mut self, volume: usize, block: u64) {
        let is_marked = |sim: &Self, node: usize| {
            sim.nodes[node].process.as_ref().is_some_and(|process| is_dirty(&process.resource, volume, block))
        };
        let before = [0, 1].map(|node| is_marked(self, node));
        let differs = self.differs_in(volume, block);
        let start = Some(block * BLOCK);
        let stop = Some((block + 1) * BLOCK);
        self.command((block % 2) as usize, Command::Verify { volume, start, stop });
        self.wait("the verify", Self::is_recovered);
        self.count(if differs { "differences found by a verify" } else { "corrupted blocks that are equal" });
        let after = [0, 1].map(|node| is_marked(self, node));
        if after != before.map(|was_marked| was_marked || differs) {
            self.fail("V1", format!("block {block} of volume {volume}: differs {differs}, marked {after:?}"));
        }
    }

    fn differs_in(&self, volume: usize, block: u64) -> bool {
        let end = ((block + 1) * BLOCK).min(self.layouts[volume].usable_sectors);
        let [a, b] = [0, 1].map(|node| self.nodes[node].disks[volume].view.read(block * BLOCK, end - block * BLOCK));
        a != b
    }

    fn wait(&mut self, what: &str, condition: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.now + TIMEOUT;
        while !condition(self) {
            if !self.step(deadline) {
                self.fail("V1", format!("timed out waiting for {what}: {}", crate::runner::describe(self)));
                return false;
            }
        }
        true
    }

    fn may_lose_a_disk(&self) -> bool {
        let is_in_sync = |node| (0..self.volumes()).all(|it| self.facts(node, it).is_some_and(|it| it.is_in_sync()));
        (0..2).all(is_in_sync) && !self.oracle.copies.iter().flatten().any(|copy| copy.is_discarded)
    }

    /// Restarts the host with new disks that have fresh metadata.
    pub(crate) fn replace_disks(&mut self, node: usize) {
        if self.may_lose_a_disk() {
            self.count("disks replaced");
            let blank = Node::disks(&self.profile, node, false);
            self.install_disks(node, blank);
        }
    }

    /// On the first call, takes an image of the host's disks. On the next, restarts the host from that image.
    pub(crate) fn restore_disks(&mut self, node: usize) {
        if self.nodes[node].image.is_none() {
            return self.nodes[node].take_image(&self.profile, &mut self.rng.fault);
        }
        if self.may_lose_a_disk() {
            self.count("disks restored from an image");
            let image = self.nodes[node].image.take().unwrap_or_default();
            self.install_disks(node, image);
            (self.operator.restored, self.operator.has_discarded_data) = (Some(node), true);
        }
    }

    /// Simulates `down`, `create-md --force` and `up`: the data stays on the disk, but the metadata is new.
    pub(crate) fn create_metadata(&mut self, node: usize) {
        self.count("metadata recreated");
        let mut disks = Node::disks(&self.profile, node, false);
        for (volume, disk) in disks.iter_mut().enumerate().take(self.volumes()) {
            let old = &self.nodes[node].disks[volume].view;
            for block in old.differing_blocks(&disk.view, self.layouts[volume].usable_sectors / BLOCK * BLOCK) {
                disk.prepare(block * BLOCK * SECTOR, &old.read(block * BLOCK, BLOCK));
            }
        }
        self.install_disks(node, disks);
    }

    pub(crate) fn install_disks(&mut self, node: usize, mut disks: Vec<Disk>) {
        self.lose_power(node, None);
        self.note(|| format!("{}: disks are replaced", name(node)));
        let host = &mut self.nodes[node];
        disks.iter_mut().zip(&host.disks).for_each(|(new, old)| new.continue_from(old));
        host.disks = disks;
        host.stores.clear();
        self.invariants.disturbed = true;
        self.invariants.forget_unflushed();
        self.invariants.full_sync_was_due.fill(true);
        self.oracle.copies.iter_mut().for_each(|copies| copies[node].abandon());
    }

    /// Performs one step of invalidating a restored host before it connects. Returns false once it needs no special
    /// handling.
    pub(crate) fn invalidate_restored(&mut self, node: usize) -> bool {
        if self.operator.restored != Some(node) {
            return false;
        }
        let mut is_done = self.is_up(node) && !self.operator.waits_for(node);
        for volume in 0..self.volumes() {
            self.attach(node, volume);
            let Some(facts) = self.facts(node, volume) else { continue };
            let is_invalid = self.is_stably_invalid(node, volume);
            is_done &= is_invalid;
            let is_ready = facts.disk >= DiskState::Inconsistent && facts.connection == ConnectionState::StandAlone;
            if is_ready && !is_invalid && !self.operator.waits_for(node) {
                self.command(node, Command::Invalidate { volume });
            }
        }
        self.operator.restored.take_if(|_| is_done).is_none()
    }
}
