//! Silent data corruption, and the replacement of disks by operators.
//!
//! A block that has rotted, or that a misdirected write missed or hit, is *spoiled*: its contents are not checked, but
//! all other invariants still apply. Invariant V1: at the end, a verify marks the spoiled blocks that differ, and a
//! resync or `repair` makes them equal.
//!
//! A disk is replaced or restored from an image only while the other disk has all data. The operator invalidates a
//! restored disk before connecting it, as `docs/guide/split-brain.md` says, because generations cannot distinguish an
//! image from its original.

use bytes::Bytes;
use shimai::model::state::{ConnectionState, DiskState, Role};
use shimai::replica::DifferenceRequest;
use shimai::replica::action::DiskOperation;
use shimai::replica::event::Command;
use shimai::wire::framing::Features;

use crate::contents::{BLOCK, SECTOR};
use crate::disk::{Disk, Span};
use crate::host::Node;
use crate::machine::is_dirty;
use crate::profile::{SECOND, name};
use crate::world::World;

/// The maximum number of spoiled blocks per volume. More would leave too little to check.
const SPOILED_MAX: usize = 12;

/// In this many of 1000 visits the operator verifies or repairs a spoiled block.
const REPAIR_EAGERNESS: u64 = 400;

/// The timeout for one step of a repair.
const PATIENCE: u64 = 60 * SECOND;

impl World {
    fn spoil(&mut self, volume: usize, (start, end): Span) {
        self.oracle.spoiled[volume].extend(start / BLOCK..end.div_ceil(BLOCK));
    }

    /// Flips one bit in a sector that the load uses.
    pub(crate) fn rot(&mut self, node: usize) {
        let volume = self.rng.fault.below(self.volumes() as u64) as usize;
        let sector = (*self.rng.fault.pick(&self.profile.load.hot)).min(self.layouts[volume].usable_sectors - 1);
        if self.oracle.spoiled[volume].len() >= SPOILED_MAX {
            return;
        }
        self.note(|| format!("{}: sector {sector} of disk {volume} rots", name(node)));
        let disk = &mut self.nodes[node].disks[volume];
        let mut bytes = disk.view.read(sector, 1).to_vec();
        bytes[self.rng.fault.below(SECTOR) as usize] ^= 1 << self.rng.fault.below(8);
        disk.prepare(sector * SECTOR, &Bytes::from(bytes));
        self.spoil(volume, (sector, sector + 1));
    }

    /// If a misdirected write is due, sends this write to another location and leaves its target unchanged.
    pub(crate) fn misdirect(&mut self, node: usize, volume: usize, operation: &mut DiskOperation) {
        let DiskOperation::Write { offset, payload, .. } = operation else { return };
        let (start, sectors) = (*offset / SECTOR, payload.len() as u64 / SECTOR);
        let has_room = self.oracle.spoiled[volume].len() < SPOILED_MAX && sectors <= 2 * BLOCK;
        let is_judged = start + sectors <= self.layouts[volume].usable_sectors;
        if !has_room || !is_judged || !std::mem::take(&mut self.nodes[node].strays) {
            return;
        }
        let wrong = self.rng.fault.below(self.layouts[volume].usable_sectors - sectors);
        self.note(|| format!("{}: the write to sector {start} of disk {volume} lands at {wrong}", name(node)));
        self.count("writes that landed elsewhere");
        let disk = &mut self.nodes[node].disks[volume];
        disk.prepare(wrong * SECTOR, payload);
        *payload = disk.view.read(start, sectors);
        self.spoil(volume, (start, start + sectors));
        self.spoil(volume, (wrong, wrong + sectors));
    }

    /// Verifies and repairs the spoiled blocks, and checks V1. Call it after the pair has recovered and faults have
    /// ended.
    pub(crate) fn repair_decay(&mut self) {
        let spoiled = self.oracle.spoiled.iter().enumerate();
        let spoiled: Vec<(usize, u64)> =
            spoiled.flat_map(|(volume, blocks)| blocks.iter().map(move |block| (volume, *block))).collect();
        if spoiled.is_empty() || self.watch.void || !self.wait("a Primary", |world| world.primary().is_some()) {
            return;
        }
        self.operator.idle = true;
        for &(volume, block) in &spoiled {
            self.verify_block(volume, block);
        }
        let Some(primary) = self.primary() else { return };
        if self.facts(1 - primary, 0).is_some_and(|facts| facts.role == Role::Primary) {
            // Two Primaries that disconnect cannot reconnect.
            self.demote(1 - primary);
            self.wait("the demotion", |world| world.operator.is_answered());
        }
        if self.can_repair_online() && self.rng.operator.coin() {
            let knows_of_it = |world: &Self| world.facts(primary, 0).is_some_and(|it| it.peer_role != Role::Primary);
            self.wait("the demotion at the peer", |world| world.is_whole() && knows_of_it(world));
            for volume in 0..self.volumes() {
                self.request_repair(volume);
                self.wait("the online repair", Self::is_whole);
            }
        } else {
            (0..2).for_each(|node| self.operator.disconnected(node, self.now));
            self.command(primary, Command::Disconnect { force: false });
            self.wait("the parting", |world| world.operator.is_answered());
            (0..2).for_each(|node| self.connect(node));
        }
        self.wait("the repair", Self::is_whole);
        if let Some((volume, block)) = spoiled.into_iter().find(|&(volume, block)| self.differs_in(volume, block)) {
            self.fail("V1", format!("block {block} of volume {volume} was marked, and differs after the resync"));
        }
        let calm = self.now + 6 * SECOND;
        while self.step(calm) {}
    }

    fn can_repair_online(&self) -> bool {
        self.profile.features & Features::REPAIR.0 != 0 && self.profile.peer.version_max >= 100
    }

    /// While faults happen, the operator verifies spoiled blocks and repairs those that are marked.
    pub(crate) fn repair_now_and_then(&mut self) {
        if self.healing || !self.can_repair_online() || !self.operator.is_answered() {
            return;
        }
        for volume in 0..self.volumes() {
            let spoiled: Vec<u64> = self.oracle.spoiled[volume].iter().copied().collect();
            let is_ready = |node| !self.is_paused(node) && self.facts(node, volume).is_some_and(|it| it.is_in_sync());
            if spoiled.is_empty() || !(0..2).all(is_ready) || !self.rng.operator.chance(REPAIR_EAGERNESS) {
                continue;
            }
            let block = *self.rng.operator.pick(&spoiled);
            if self.nodes[0].process.as_ref().is_some_and(|process| is_dirty(&process.resource, volume, block)) {
                self.count("repairs during faults");
                self.request_repair(volume);
            } else {
                let (start, stop) = (Some(block * BLOCK), Some((block + 1) * BLOCK));
                self.command((block % 2) as usize, Command::Verify { volume, start, stop });
            }
        }
    }

    /// Runs `repair` on either node, from either copy. Nothing is promised of a spoiled block, so both directions are safe.
    fn request_repair(&mut self, volume: usize) {
        let rng = &mut self.rng.operator;
        let (node, from_peer, keeps_undo) = (usize::from(rng.coin()), rng.coin(), rng.coin());
        self.count("repairs");
        self.request_difference(node, volume, DifferenceRequest::Repair { from_peer, keeps_undo });
    }

    fn verify_block(&mut self, volume: usize, block: u64) {
        let is_marked = |world: &Self, node: usize| {
            world.nodes[node].process.as_ref().is_some_and(|process| is_dirty(&process.resource, volume, block))
        };
        let (before, differs) = ([0, 1].map(|node| is_marked(self, node)), self.differs_in(volume, block));
        let (start, stop) = (Some(block * BLOCK), Some((block + 1) * BLOCK));
        self.command((block % 2) as usize, Command::Verify { volume, start, stop });
        self.wait("the verify", Self::is_whole);
        self.count(if differs { "differences found by a verify" } else { "spoiled blocks that are equal" });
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

    fn wait(&mut self, what: &str, is_there: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.now + PATIENCE;
        while !is_there(self) {
            if !self.step(deadline) {
                self.fail("V1", format!("{what} does not come: {}", crate::runner::describe(self)));
                return false;
            }
        }
        true
    }

    fn may_lose_a_disk(&self) -> bool {
        let is_in_sync = |node| (0..self.volumes()).all(|it| self.facts(node, it).is_some_and(|it| it.is_in_sync()));
        (0..2).all(is_in_sync) && !self.oracle.copies.iter().flatten().any(|copy| copy.given_up)
    }

    /// Restarts the host with new disks that have fresh metadata.
    pub(crate) fn replace_disks(&mut self, node: usize) {
        if self.may_lose_a_disk() {
            self.count("disks replaced");
            let blank = Node::disks(&self.profile, node, false);
            self.exchange_disks(node, blank);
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
            self.exchange_disks(node, image);
            (self.operator.restored, self.operator.gave_up_data) = (Some(node), true);
        }
    }

    /// Simulates `down`, `create-md --force` and `up`: the data stays on the disk, but the metadata is new.
    pub(crate) fn create_metadata(&mut self, node: usize) {
        self.count("metadata made anew");
        let mut disks = Node::disks(&self.profile, node, false);
        for (volume, disk) in disks.iter_mut().enumerate().take(self.volumes()) {
            let old = &self.nodes[node].disks[volume].view;
            for block in old.differing_blocks(&disk.view, self.layouts[volume].usable_sectors / BLOCK * BLOCK) {
                disk.prepare(block * BLOCK * SECTOR, &old.read(block * BLOCK, BLOCK));
            }
        }
        self.exchange_disks(node, disks);
    }

    pub(crate) fn exchange_disks(&mut self, node: usize, mut disks: Vec<Disk>) {
        self.lose_power(node, None);
        self.note(|| format!("{}: has other disks", name(node)));
        let host = &mut self.nodes[node];
        disks.iter_mut().zip(&host.disks).for_each(|(new, old)| new.follow(old));
        host.disks = disks;
        host.stores.clear();
        self.watch.disturbed = true;
        self.watch.forget_unflushed();
        self.watch.full_sync_was_due.fill(true);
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
