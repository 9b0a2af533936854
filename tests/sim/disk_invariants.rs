//! Invariants over both whole disks: every difference must be tracked, now and after any power loss.
//!
//! - D4: each differing block is dirty on some node.
//! - D5: connected, UpToDate and idle copies are identical.
//! - G1, G4: promoting the other node must not silently lose exclusive writes.
//! - G2: no false split brain.
//! - G5: "no resync" implies identical disks.
//! - M1: the metadata survives.
//! - W1: `why` suggests a remedy.
//!
//! A *fork* is a copy of both disks with a simulated power loss. It does not affect the run.

use shimai_model::state::{ConnectionState, DiskState};
use shimai_replica::why::explain;

use crate::contents::{BLOCK, Contents};
use crate::crash_image::{CrashImage, ResyncDecision, decide_resync_if_promoted, decode, locate_metadata, verdict};
use crate::inspect::{VolumeState, is_dirty};
use crate::profile::name;
use crate::rng::Rng;
use crate::simulation::{Failure, ScheduledEvent, Simulation};

/// The number of checks of the live copies in the fault phase.
const CHECKS: u64 = 24;
/// The transient disk states, which end without an operator.
const TRANSIENT: [DiskState; 3] = [DiskState::Attaching, DiskState::Negotiating, DiskState::Failed];
/// Forks per seed.
const FORKS: u64 = 16;

fn violation<T>(invariant: &'static str, what: String) -> Result<T, Failure> {
    Err(Failure { invariant, what })
}

impl Simulation {
    pub(crate) fn begin_checks(&mut self) {
        let horizon = self.profile.horizon;
        for _ in 0..CHECKS {
            let at = self.rng.fork.below(horizon);
            self.after(at, ScheduledEvent::Check);
        }
        for _ in 0..FORKS {
            let at = self.rng.fork.below(horizon);
            self.after(at, ScheduledEvent::Fork);
        }
    }

    pub(crate) fn on_check(&mut self) {
        self.check_snapshots();
        (0..2).for_each(|node| self.check_why(node));
        (0..self.volumes()).for_each(|volume| self.check_copies(volume));
    }

    /// Checks D4 and D5 on connected nodes.
    pub(crate) fn check_copies(&mut self, volume: usize) {
        if !self.profile.is_managed && (0..2).any(|node| self.has_faulty_disk(node) && self.is_paused(node)) {
            // The paused node has not processed its disk's completions yet.
            return;
        }
        let [Some(a), Some(b)] = [0, 1].map(|node| self.facts(node, volume)) else { return };
        if a.is_in_sync() && b.is_in_sync() {
            self.check_same(volume, "while connected");
        } else if a.is_connected() && b.is_connected() {
            self.check_marked(volume);
        }
    }

    /// Returns the commands that `why` suggests on a node.
    pub(crate) fn advice(&self, node: usize) -> Vec<String> {
        let Some(process) = &self.nodes[node].process else { return Vec::new() };
        let status = process.resource.status(self.nodes[node].clock.read(self.now));
        explain(&status, None).iter().filter_map(|finding| finding.remedy()).collect()
    }

    /// W1: checks that `why` suggests a command in every unhealthy state that does not resolve itself.
    fn check_why(&mut self, node: usize) {
        let is_stuck = |facts: VolumeState| {
            let is_good = facts.disk == DiskState::UpToDate && facts.peer_disk == DiskState::UpToDate;
            let passes = [facts.disk, facts.peer_disk].iter().any(|disk| TRANSIENT.contains(disk));
            let is_idle = matches!(facts.connection, ConnectionState::Connected | ConnectionState::WfConnection);
            facts.connection == ConnectionState::StandAlone || is_idle && !is_good && !passes
        };
        let Some(facts) = (0..self.volumes()).filter_map(|volume| self.facts(node, volume)).find(|it| is_stuck(*it))
        else {
            return;
        };
        self.count("checks: advice exists");
        if self.advice(node).is_empty() {
            self.fail("W1", format!("{} is {}, and `why` names no command", name(node), facts.summary()));
        }
    }

    /// W1: checks that `why` on some node suggests the command that the operator needs, which contains one of `keywords`.
    pub(crate) fn check_advice(&mut self, keywords: &[&str]) {
        self.count("checks: advice matches the remedy");
        let advice = [0, 1].map(|node| self.advice(node)).concat();
        if !advice.iter().any(|command| keywords.iter().any(|keyword| command.contains(keyword))) {
            let states = [0, 1].map(|node| self.facts(node, 0).map(|facts| facts.summary()));
            self.fail("W1", format!("the remedy for {states:?} is `{}`, but `why` says {advice:?}", keywords[0]));
        }
    }

    /// Returns the blocks that differ and have no write in flight.
    fn differing(&self, volume: usize) -> Vec<u64> {
        let usable = self.layouts[volume].usable_sectors;
        let [a, b] = [0, 1].map(|node| &self.nodes[node].disks[volume].view);
        a.differing_blocks(b, usable).into_iter().filter(|&block| !self.is_busy(volume, block)).collect()
    }

    pub(crate) fn check_same(&mut self, volume: usize, when: &str) {
        self.count("checks: identical");
        if let Some(&block) = self.differing(volume).first()
            && !self.excuse_forced_inconsistent()
        {
            let text = self.describe_block(volume, block);
            self.fail("D5", format!("both copies claim to be good {when}, and block {block} differs: {text}"));
        }
    }

    fn check_marked(&mut self, volume: usize) {
        self.count("checks: marked");
        let is_marked = |sim: &Self, block: u64| {
            let marks = |node: usize| {
                let process = sim.nodes[node].process.as_ref();
                process.is_some_and(|process| is_dirty(&process.resource, volume, block))
            };
            marks(0) || marks(1)
        };
        let missed = self.differing(volume).into_iter().find(|&block| !is_marked(self, block));
        if let Some(block) = missed {
            // During an attach, the activity log has not been applied yet. A new disk has not been compared yet either.
            let is_new = self.oracle.copies[volume].iter().any(|copy| copy.is_new);
            let is_known = |it: VolumeState| {
                it.disk >= DiskState::Negotiating && !(is_new && it.connection == ConnectionState::Connected)
            };
            let is_attached = |node| self.facts(node, volume).is_some_and(is_known);
            let has_disks = (0..2).all(is_attached);
            if has_disks && !self.excuse_forced_inconsistent() {
                let text = self.describe_block(volume, block);
                self.fail("D4", format!("connected, block {block} differs and is dirty in neither bitmap: {text}"));
            }
        }
    }

    fn describe_block(&self, volume: usize, block: u64) -> String {
        let mut lines = Vec::new();
        for sector in block * BLOCK..block * BLOCK + BLOCK {
            let seen = [0, 1].map(|node| {
                let view = &self.nodes[node].disks[volume].view;
                crate::oracle::decode_sector(sector, view.sector(sector))
            });
            if seen[0] != seen[1] {
                lines.push(format!("sector {sector}: {} {:?}, {} {:?}", name(0), seen[0], name(1), seen[1]));
            }
        }
        lines.join("; ")
    }

    pub(crate) fn on_fork(&mut self) {
        if self.excuse_forced_inconsistent() || self.excuse_from_forks() {
            return;
        }
        for volume in 0..self.volumes() {
            self.count("forks");
            let mut rng = Rng::new(self.rng.fork.below(u64::MAX));
            if let Err(Failure { invariant, what }) = self.fork(volume, &mut rng) {
                self.fail(invariant, what);
            }
        }
    }

    fn fork(&self, volume: usize, rng: &mut Rng) -> Result<(), Failure> {
        let [a, b] = [0, 1].map(|node| {
            let host = &self.nodes[node];
            let disk = host.metadata(&self.profile, volume);
            let (metadata, proves) = disk.fork(0, rng);
            let (layout, bytes) =
                locate_metadata(&metadata, &self.layouts[volume], disk.bytes, host.recorded_sizes[volume]);
            let forked = decode(&metadata, &layout, bytes, node)
                .or_else(|text| violation("M1", format!("after a power loss: {text}")))?;
            let data = if self.profile.external.is_some() { host.disks[volume].fork(proves, rng).0 } else { metadata };
            Ok((forked, data))
        });
        let (a, a_data) = a?;
        let (b, b_data) = b?;
        if a.is_fresh() || b.is_fresh() { Ok(()) } else { self.check_fork(volume, [&a, &b], [&a_data, &b_data]) }
    }

    fn check_fork(&self, volume: usize, images: [&CrashImage; 2], views: [&Contents; 2]) -> Result<(), Failure> {
        let found = verdict(images);
        let description = || format!("volume {volume}, alice: {}; bob: {}", images[0].describe(), images[1].describe());
        let usable = self.layouts[volume].usable_sectors;
        let differing = &views[0].differing_blocks(views[1], usable) - &self.oracle.corrupted[volume];
        let consistent = images.iter().any(|fork| fork.is_consistent());
        match found {
            ResyncDecision::NoSync if consistent => {
                if let Some(block) = differing.first() {
                    let text = format!(
                        "after a power loss of both, no sync is due but block {block} differs; {}",
                        description()
                    );
                    return violation("G5", text);
                }
            }
            ResyncDecision::Bitmap(_) if consistent => {
                let missed = differing.iter().find(|&&block| !images.iter().any(|fork| fork.is_dirty(block)));
                if let Some(block) = missed {
                    let text = format!(
                        "after a power loss of both, block {block} differs and is dirty nowhere; {}",
                        description()
                    );
                    return violation("D4", text);
                }
            }
            ResyncDecision::SplitBrain | ResyncDecision::Unrelated => {
                let real = self.oracle.copies[volume].iter().all(|copy| copy.alone);
                if !real && !self.operator.has_discarded_data {
                    return violation(
                        "G2",
                        format!("after a power loss of both: {found:?}, falsely; {}", description()),
                    );
                }
            }
            _ => {}
        }
        if let ResyncDecision::Bitmap(source) | ResyncDecision::Full(source) = found {
            self.check_direction(volume, 1 - source, images, views, "after a power loss of both")?;
        }
        for promoted_node in 0..2 {
            let promotable = images[promoted_node].is_up_to_date();
            if let ResyncDecision::Bitmap(source) | ResyncDecision::Full(source) =
                decide_resync_if_promoted(images, promoted_node)
                && promotable
                && source == promoted_node
            {
                let when = format!("after a power loss of both and a promotion of {}", name(promoted_node));
                self.check_direction(volume, 1 - promoted_node, images, views, &when)?;
            }
        }
        Ok(())
    }

    fn check_direction(
        &self,
        volume: usize,
        target: usize,
        images: [&CrashImage; 2],
        views: [&Contents; 2],
        when: &str,
    ) -> Result<(), Failure> {
        if !images[target].is_consistent() || self.excuse_discarded(volume, target) {
            return Ok(());
        }
        if let Some((sector, id)) = self.oracle.exclusive(volume, target, views).first() {
            let text = format!(
                "{when} {} would be target although it alone holds w{id} in sector {sector}; alice: {}; bob: {}",
                name(target),
                images[0].describe(),
                images[1].describe()
            );
            return violation("G4", text);
        }
        Ok(())
    }

    /// Runs the final checks: both copies are identical and durable, with nothing dirty or pending.
    pub(crate) fn check_end(&mut self) {
        (0..2).for_each(|node| self.check_checkpoints(node));
        self.check_snapshots();
        for volume in 0..self.volumes() {
            self.check_same(volume, "at the end");
            self.check_nothing_lost(volume);
            self.check_history(volume);
            let facts = [0, 1].map(|node| self.facts(node, volume));
            let [Some(a), Some(b)] = facts else { return };
            if a.device_sectors != b.device_sectors {
                let text = format!("{} and {} sectors at the end", a.device_sectors, b.device_sectors);
                self.fail("S1", text);
            }
            if a.device_sectors > self.layouts[volume].usable_sectors {
                self.count("volumes that have grown");
            }
            for (node, mut facts) in [(0, a), (1, b)] {
                if self.invariants.grows[volume] {
                    // Space added in a handshake that finds nothing to resync stays marked.
                    facts.dirty = Some(self.dirty_in_old_part(node, volume));
                }
                // A handshake that finds nothing to resync keeps the bits from a crash or an interrupted invalidation.
                if facts.dirty != Some(0) && self.invariants.resynced[volume] {
                    self.fail("G5", format!("{} has {:?} dirty blocks at the end", name(node), facts.dirty));
                }
                if facts.pinned != 0 || facts.requests != 0 {
                    let pinned = facts.pinned;
                    let requests = facts.requests;
                    let text = format!("{}: {pinned} extents pinned, {requests} requests at the end", name(node));
                    self.fail("L1", text);
                }
            }
            if a.current.map(|id| id.masked()) != b.current.map(|id| id.masked()) {
                self.fail("G5", format!("generations differ at the end: {:?} and {:?}", a.current, b.current));
            }
            self.check_end_on_disk(volume);
        }
        self.on_fork();
    }

    fn dirty_in_old_part(&self, node: usize, volume: usize) -> u64 {
        let Some(process) = &self.nodes[node].process else { return 0 };
        let blocks = 0..self.layouts[volume].usable_sectors / BLOCK;
        blocks.filter(|&block| is_dirty(&process.resource, volume, block)).count() as u64
    }

    /// Checks that every sector of both copies holds a legal value.
    fn check_nothing_lost(&mut self, volume: usize) {
        if self.excuse_forced_inconsistent() {
            return;
        }
        self.count("checks: nothing lost");
        for node in 0..2 {
            let view = &self.nodes[node].disks[volume].view;
            if let Some((sector, seen, ids)) = self.oracle.first_illegal(volume, node, view) {
                let text = format!("at the end sector {sector} of {} holds {seen:?}; legal is {ids:?}", name(node));
                return self.fail("D3", text);
            }
        }
    }

    fn check_end_on_disk(&mut self, volume: usize) {
        let mut ids = Vec::new();
        for node in 0..2 {
            match self.stable_superblock(node, volume) {
                Err(text) => return self.fail("M1", text),
                Ok(superblock) => {
                    let index = if superblock.format == shimai_metadata::layout::Format::V08 { 0 } else { 1 - node };
                    let generations = &superblock.generations;
                    ids.push((generations.current.masked(), generations.bitmap[index].masked()));
                }
            }
        }
        if ids[0] != ids[1] || ids[0].1 != 0 {
            self.fail("G5", format!("current and bitmap generations on disk at the end: {ids:x?}"));
        }
    }
}
