//! The invariants R1 to R5 of `docs/dev/multi-copy.md`. They compare the simulated disks with the write ledger, the
//! committed in-sync set and the replicas' marks.

use std::ops::Range;

use shimai_model::copies::{CopyReport, CopySet, CopyState, DiskFitness, DiskMatch};
use shimai_model::state::{DiskState, Role};
use shimai_replica::action::LogLevel;

use super::ledger::{Stamp, stamp_in};
use super::profile::EXTENT_BLOCKS;
use super::replica::{Replica, describe_report};
use super::simulation::{HostId, NAMES, Simulation, host_of};
use crate::activity_log::may_be_logged_ahead;
use crate::contents::{BLOCK, SECTOR};
use crate::disk::Span;

pub(super) const LEFT_DISKS: &str = "Primaries that continue without their disk";
pub(super) const RETURNED_SOURCES: &str = "sources that return on another path";
pub(super) const RESYNCED_DISKS: &str = "Primaries that resync their own copy";

/// The faults that a host has had, and for which its copy may fall short of an invariant.
#[derive(Debug, Default)]
pub(super) struct Excuses {
    /// The last stamp, and the daemon's incarnation, when the host last lost its volatile cache.
    lost_cache: Option<(Stamp, u64)>,
    /// The run of the replica, if it was running whenever that cache was lost, and so has seen the flush fail.
    knowing_run: Option<u32>,
    /// The last run of the replica that a Primary has reported as synchronized.
    synchronized_run: Option<u32>,
    /// The incarnation after which the disks were swapped for blank or old ones, or written alone, until they are resynced.
    pub(super) swapped_after: Option<u64>,
    /// True from a forced grant until the host is Primary. Its disks may be Inconsistent meanwhile.
    pub(super) is_forced: bool,
    /// True once a disk has failed, or was detached, swapped or invalidated.
    pub(super) has_lost_disk: bool,
}

impl Excuses {
    /// Ends the excuses from before `incarnation`, which has joined the in-sync set.
    pub(super) fn on_counted(&mut self, incarnation: u64) {
        self.lost_cache.take_if(|(_, at)| *at < incarnation);
        self.swapped_after.take_if(|at| *at < incarnation);
        self.is_forced = false;
    }

    /// True if the host's disks hold the data that its place in the in-sync set promises.
    pub(super) fn has_data(&self) -> bool {
        self.swapped_after.is_none() && !self.is_forced
    }
}

impl Simulation {
    pub(super) fn on_cache_lost(&mut self, host: HostId) {
        self.hosts[host].excuses.lost_cache = Some((self.ledger.last_stamp, self.hosts[host].starts));
        self.hosts[host].excuses.knowing_run = None;
    }

    /// Like `on_cache_lost`, for a failed flush of this run of the replica.
    pub(super) fn on_flush_failed(&mut self, host: HostId, run: u32) {
        let state = &self.hosts[host];
        // A replica knows nothing of the writes that an earlier one has left in the cache.
        let has_all_writes = state.replica.as_ref().is_some_and(|it| it.run == run && it.resource.is_multi_copy())
            && state.excuses.synchronized_run == Some(run);
        let is_known = has_all_writes && (state.excuses.lost_cache.is_none() || state.excuses.knowing_run == Some(run));
        self.on_cache_lost(host);
        self.hosts[host].excuses.knowing_run = is_known.then_some(run);
    }

    pub(super) fn on_disk_lost(&mut self, host: HostId) {
        self.hosts[host].excuses.has_lost_disk = true;
        self.ledger.may_resync_extents = true;
    }

    /// Gives up every write that a forcibly promoted copy lacks.
    pub(super) fn on_forced(&mut self, host: HostId) {
        self.count("forced promotions");
        let state = &mut self.hosts[host];
        (state.excuses.swapped_after, state.excuses.is_forced) = (None, true);
        let is_consistent = |volume| state.replica.as_ref().is_some_and(|it| it.disk(volume) >= DiskState::Outdated);
        self.ledger.may_resync_all |= !(0..self.profile.volumes).all(is_consistent);
        for (volume, cells) in self.ledger.cells.iter_mut().enumerate() {
            let size = state.replica.as_ref().map(|it| it.resource.device_sectors(volume)).filter(|size| *size > 0);
            for (cell, known) in cells.iter_mut().enumerate() {
                if size.is_some_and(|size| self.profile.sector_of(cell) >= size) {
                    // The volume is cut back to this copy, so the cell is no longer part of it.
                    (known.answered, known.flushed) = (0, 0);
                }
                let stable = stamp_in(state.storage.devices[volume].stable.sector(self.profile.sector_of(cell)));
                known.answered = known.answered.min(known.latest_for(state.storage.stamps[volume][cell]));
                known.flushed = known.flushed.min(known.latest_for(stable)).min(known.answered);
            }
        }
        self.keep_writes_made_alone(host);
    }

    /// Checks a replica's new report, and counts what it shows.
    pub(super) fn on_report(&mut self, host: HostId, report: &CopyReport) {
        let Some(replica) = &mut self.hosts[host].replica else { return };
        let before = std::mem::replace(&mut replica.report, report.clone());
        let had_source = replica.has_had_source && before.primary_epoch == report.primary_epoch;
        replica.has_had_source = had_source || report.has_source;
        let held = replica.view.as_ref().filter(|it| it.holder.as_deref() == Some(NAMES[host])).map(|it| it.epoch);
        if report.primary_epoch.is_some() {
            replica.behind_in = report.primary_epoch.filter(|_| report.is_own_copy_behind);
        } else if held.is_some()
            && held == replica.behind_in
            && (before.disk, report.disk) == (DiskFitness::Missing, DiskFitness::Usable)
        {
            self.fail("B6", format_args!("{} offers a copy that fell behind under its grant", NAMES[host]));
        }
        let is_holder = report.primary_epoch == Some(self.log.record().epoch);
        if is_holder && report.has_source {
            if had_source && !before.has_source {
                self.count(RETURNED_SOURCES);
            } else if before.primary_epoch.is_none() || !before.has_source {
                self.on_first_source(host);
            }
            match (before.is_own_copy_behind, report.is_own_copy_behind) {
                (false, true) => self.count(LEFT_DISKS),
                (true, false) => self.count(RESYNCED_DISKS),
                _ => {}
            }
            for (node, peer) in &report.peers {
                let was = before.peers.get(node).map(|peer| peer.state);
                if peer.state == CopyState::Synchronized && was != Some(peer.state) {
                    let copy = &mut self.hosts[host_of(node)];
                    let is_same_daemon = peer.incarnation.is_some_and(|it| it.counter == copy.starts);
                    copy.excuses.synchronized_run = copy.replica.as_ref().filter(|_| is_same_daemon).map(|it| it.run);
                    let is_member = self.log.members.contains(&host_of(node));
                    self.count(if is_member { "catch-ups" } else { "resyncs outside the in-sync set" });
                    if !is_member && !self.ledger.may_resync_all {
                        self.count("returns by bitmap");
                    }
                }
                if was != Some(peer.state) && peer.state != CopyState::Unusable {
                    self.maybe_send_burst();
                }
            }
        }
        self.check_consistency(host);
        self.maybe_trigger_fault(if is_holder { 100 } else { 20 });
    }

    /// Gives up the unflushed writes that a new Primary's source copy has lost with its cache.
    fn on_first_source(&mut self, host: HostId) {
        let status = self.running(host).and_then(|replica| replica.resource.copy_status(self.clock(host)));
        let source = status.and_then(|status| status.source).map_or(host, |node| host_of(&node));
        self.hosts[host].excuses.is_forced = false;
        if source != host {
            self.count("diskless Primaries");
        }
        if !self.log.members.contains(&source) || self.hosts[source].excuses.swapped_after.is_some() {
            return self.fail("R1", format_args!("{} serves from a copy outside the in-sync set", NAMES[host]));
        }
        if self.profile.checksums.is_some() && self.hosts[source].starts > 1 && self.faults.injected > 1 {
            self.allow_rollback_to_hints();
        }
        self.give_up_lost_writes(source);
    }

    pub(super) fn give_up_lost_writes(&mut self, source: HostId) {
        let Some((lost_up_to, _)) = self.hosts[source].excuses.lost_cache else { return };
        let mut has_lost_writes = false;
        for (cells, stamps) in self.ledger.cells.iter_mut().zip(&self.hosts[source].storage.stamps) {
            for (known, found) in cells.iter_mut().zip(stamps) {
                if known.answered <= lost_up_to && known.latest_for(*found) < known.answered {
                    (known.answered, has_lost_writes) = (known.flushed, true);
                }
            }
        }
        if has_lost_writes {
            self.count("promotions that lose unflushed writes");
            self.check_source_had_no_alternative(source);
            // The first forced promotion may choose a remote site with one copy, where no other copy has the writes.
            let site = self.profile.set.site_of(NAMES[source]).filter(|site| *site != self.profile.set.site);
            let is_only_copy = self.profile.set.copies().filter(|(_, it)| Some(it.site) == site).count() == 1;
            if self.faults.injected <= 1 && !is_only_copy {
                self.fail("R1", format_args!("one fault has lost writes: {} lacks them and serves", NAMES[source]));
            }
        }
    }

    /// R1: a copy that has seen its flush fail does not serve while another member's disk has never failed.
    fn check_source_had_no_alternative(&mut self, source: HostId) {
        let state = &self.hosts[source];
        let knows = state.replica.as_ref().is_some_and(|it| state.excuses.knowing_run == Some(it.run));
        let is_intact = |other: &&HostId| {
            let excuses = &self.hosts[**other].excuses;
            **other != source && !excuses.has_lost_disk && excuses.has_data()
        };
        if let Some(&other) = self.log.members.iter().find(is_intact).filter(|_| knows) {
            let names = [source, other].map(|host| NAMES[host]);
            self.fail("R1", format_args!("{} serves after a failed flush, in place of {}", names[0], names[1]));
        }
    }

    /// Gives up the unflushed writes that have survived the source's crash, but not another member's power loss. If the stored
    /// checksum matches that member, the source cannot tell them from rot, and takes the older data.
    fn allow_rollback_to_hints(&mut self) {
        for member in &self.log.members {
            let Some((lost_up_to, _)) = self.hosts[*member].excuses.lost_cache else { continue };
            let stamps = self.hosts[*member].storage.stamps.iter().flatten();
            for (known, found) in self.ledger.cells.iter_mut().flatten().zip(stamps) {
                if known.answered <= lost_up_to && known.latest_for(*found) < known.answered {
                    known.answered = known.flushed;
                }
            }
        }
    }

    pub(super) fn on_log_line(&mut self, host: HostId, level: LogLevel, sentence: &str) {
        self.note(|| format!("{}: [{level:?}] {sentence}", NAMES[host]));
        if sentence.contains("gives up its disk") {
            self.on_disk_lost(host);
        }
        // A failed write of the whole log can leave no valid record, and a failed read of the bitmap loses all marks.
        let has_lost_marks =
            ["activity log is unusable", "bitmap is unreadable"].iter().any(|it| sentence.contains(it));
        self.ledger.may_resync_all |= self.hosts[host].excuses.has_lost_disk && has_lost_marks;
        if sentence.starts_with("volume 0: disk:") && sentence.ends_with("-> Inconsistent") {
            if sentence.contains("Attaching") {
                self.hosts[host].undo.on_attached_inconsistent();
            } else {
                self.check_image_is_kept(host);
            }
        }
        // Every byte on a connection comes from a correct peer.
        let is_invalid = sentence.contains("-> ProtocolError") || sentence.contains("unexpected or invalid");
        let may_be_outdated = sentence.contains("-> ProtocolError") || sentence.contains("BeginSession");
        if is_invalid && !(may_be_outdated && self.is_known_by_former_id(host)) {
            self.fail("protocol", format_args!("{}: {sentence}", NAMES[host]));
        }
    }

    /// Whether a host was removed and added again, and a Primary still has its former node id. The host refuses that session.
    fn is_known_by_former_id(&self, host: HostId) -> bool {
        let id_in = |set: &CopySet| set.hosts.get(NAMES[host]).map(|it| it.node_id);
        let primaries =
            self.hosts.iter().filter_map(|it| it.replica.as_ref()).filter(|it| it.resource.role() == Role::Primary);
        let mut ids = primaries.filter_map(|it| id_in(&it.view.as_ref()?.set));
        self.profile.has_operations() && ids.any(|id| Some(id) != id_in(&self.hosts[host].definition))
    }

    /// Checks R1 and R2 on every member of the in-sync set.
    pub(super) fn check_members(&mut self) {
        for volume in 0..self.profile.volumes {
            self.check_cells(volume, 0..2 * self.profile.blocks.len(), true);
        }
        (0..self.hosts.len()).for_each(|host| self.check_consistency(host));
    }

    pub(super) fn check_cells(&mut self, volume: usize, cells: Range<usize>, checks_durability: bool) {
        (0..self.hosts.len()).for_each(|host| self.check_member(host, volume, cells.clone(), checks_durability));
    }

    /// R1: a member of the in-sync set has every flushed write durably, and every acknowledged one unless it has lost
    /// its cache since.
    pub(super) fn check_member(&mut self, host: HostId, volume: usize, cells: Range<usize>, checks_durability: bool) {
        let state = &self.hosts[host];
        if !self.log.members.contains(&host) || state.excuses.swapped_after.is_some() {
            return;
        }
        let lost_up_to = state.excuses.lost_cache.map_or(0, |(stamp, _)| stamp);
        for cell in cells {
            let known = self.ledger.cells[volume][cell];
            let sector = self.profile.sector_of(cell);
            let found = state.storage.stamps[volume][cell];
            let name = NAMES[host];
            let needed = if known.answered <= lost_up_to { known.flushed } else { known.answered };
            if known.latest_for(found) < needed {
                let what = format_args!("{name} is in sync but has {found} in sector {sector} of {volume}: {known:?}");
                return self.fail("R1", what);
            }
            if checks_durability && known.flushed > 0 {
                let stable = stamp_in(state.storage.devices[volume].stable.sector(sector));
                if known.latest_for(stable) < known.flushed {
                    let what =
                        format_args!("{name} has only {stable} durable in sector {sector} of {volume}: {known:?}");
                    return self.fail("R1", what);
                }
            }
        }
    }

    /// R2: no member of the in-sync set is Inconsistent.
    fn check_consistency(&mut self, host: HostId) {
        let state = &self.hosts[host];
        let Some(replica) = state.replica.as_ref().filter(|_| state.excuses.has_data()) else { return };
        let is_inconsistent = (0..self.profile.volumes).any(|volume| replica.disk(volume) == DiskState::Inconsistent);
        if is_inconsistent && self.log.members.contains(&host) {
            self.fail("R2", format_args!("{} is in the in-sync set but Inconsistent", NAMES[host]));
        }
    }

    /// Checks R2 and R3 for each block in which `host` differs from another host.
    pub(super) fn check_marks(&mut self, host: HostId) {
        for volume in 0..self.profile.volumes {
            for (other, other_name) in NAMES.into_iter().enumerate().take(self.hosts.len()) {
                let [ours, theirs] = [host, other].map(|host| &self.hosts[host].storage.stamps[volume]);
                if ours != theirs
                    && let Err((invariant, block)) = self.compare_copies(volume, [host, other])
                {
                    let names = [NAMES[host], other_name];
                    let what = format_args!("{names:?} differ in sector {} of {volume} unmarked", block * BLOCK);
                    return self.fail(invariant, what);
                }
            }
        }
    }

    /// R3: a block that neither copy has marked for the other is equal on both. R2: while the reply gate is open, the
    /// members of the in-sync set differ from the Primary only in pending writes.
    fn compare_copies(&self, volume: usize, pair: [HostId; 2]) -> Result<(), (&'static str, u64)> {
        let [Some(first), Some(second)] = pair.map(|host| self.marking_copy(host, volume)) else { return Ok(()) };
        let [ours, theirs] = pair.map(|host| &self.hosts[host].storage.stamps[volume]);
        let is_serving = |replica: &Replica, other: HostId| {
            replica.report.is_gate_open
                && !replica.report.is_own_copy_behind
                && replica.report.primary_epoch == Some(self.log.record().epoch)
                && self.log.members.contains(&other)
        };
        let are_served = is_serving(first.replica, pair[1]) || is_serving(second.replica, pair[0]);
        for (index, block) in self.profile.blocks.iter().copied().enumerate() {
            let cells = 2 * index..2 * index + 2;
            if ours[cells.clone()] == theirs[cells.clone()] {
                continue;
            }
            // A copy zeroes the space beyond its size before it uses it.
            let [one, other] = [(&first, ours), (&second, theirs)]
                .map(|(copy, stamps)| copy.contains(volume, block).then(|| &stamps[cells.clone()]));
            if one.unwrap_or(&[0; 2]) == other.unwrap_or(&[0; 2]) {
                continue;
            }
            // While a merge is due, the larger disk is about to be cut back, or the smaller one marks the space that it gains.
            if one.is_some() != other.is_some() && (first.must_merge || second.must_merge) {
                continue;
            }
            let marks = [&first, &second].map(|copy| copy.marks(volume, block));
            if marks[0] & second.node_bit == 0 && marks[1] & first.node_bit == 0 {
                return Err(("R3", block));
            }
            let primary = usize::from(second.replica.resource.role() == Role::Primary);
            let is_pending = marks[primary] & [&second, &first][primary].node_bit != 0;
            if are_served && !is_pending {
                return Err(("R2", block));
            }
        }
        Ok(())
    }

    /// The copy on a host, if its marks are valid: it is attached, in the copy set, and has a current generation.
    fn marking_copy(&self, host: HostId, volume: usize) -> Option<MarkingCopy<'_>> {
        let replica = self.running(host).filter(|it| it.resource.is_multi_copy() && !self.ledger.is_corrupted)?;
        let entry = self.log.copies()?.set.hosts.get(NAMES[host])?;
        let generations = self.log.generations.as_ref()?;
        let generation = replica.resource.superblock(volume)?.generations.current;
        let DiskMatch::Current(number) = generations.classify(volume as u16, NAMES[host], generation) else {
            return None;
        };
        replica.resource.block_marks(volume, 0)?;
        Some(MarkingCopy { replica, node_bit: 1 << entry.node_id, must_merge: number < generations.merge_number })
    }

    /// R4: a resync writes only blocks that clients have written, or after a crash their extents, unless a disk has
    /// needed a full resync.
    pub(super) fn check_resync_extent(&mut self, host: HostId, volume: usize, (start, end): Span) {
        let end = end.min(self.profile.data_bytes / SECTOR);
        if self.ledger.may_resync_all || self.ledger.is_corrupted || start >= end || self.runs_deleted_volume(host) {
            return;
        }
        if self.profile.has_operations() && !self.ledger.may_resync_extents && !self.log.members.contains(&host) {
            self.count("writes to a returning copy that R4 has checked");
        }
        let first = start / BLOCK;
        let last = (end - 1) / BLOCK;
        let is_expected = if self.ledger.may_resync_extents {
            let is_written = |extent: u64| {
                let span = (extent * EXTENT_BLOCKS * BLOCK, (extent + 1) * EXTENT_BLOCKS * BLOCK);
                self.ledger.cells[volume][self.profile.cells_in(span)].iter().any(|cell| cell.submitted > 0)
            };
            (first / EXTENT_BLOCKS..=last / EXTENT_BLOCKS)
                .all(|extent| is_written(extent) || may_be_logged_ahead(self.profile.log_scale, extent, is_written))
        } else {
            let blocks = self.ledger.cells[volume][self.profile.cells_in((start, end))].chunks(2);
            blocks.filter(|cells| cells.iter().any(|cell| cell.submitted > 0)).count() as u64 == last + 1 - first
        };
        if !is_expected {
            self.fail("R4", format_args!("{} overwrites sectors {start}..{end} of {volume} needlessly", NAMES[host]));
        }
    }

    /// R5: returns the reason why the resource has not recovered. It has when one node serves, all copies are
    /// synchronized, and the in-sync set is the copies of that node's site.
    pub(super) fn recovery_blocker(&self) -> Option<&'static str> {
        let Some(holder) = self.log.holder() else { return Some("no node holds the grant") };
        let Some(primary) = self.running(holder).filter(|it| it.resource.role() == Role::Primary) else {
            return Some("the holder is not Primary");
        };
        let Some(copies) = self.log.copies() else { return (self.log.members.len() < 2).then_some("a copy is out") };
        let is_primary = |host| self.running(host).is_some_and(|it| it.resource.role() == Role::Primary);
        let is_synchronized = |node: &str| {
            node == NAMES[holder]
                || primary.report.peers.get(node).is_some_and(|it| it.state == CopyState::Synchronized)
        };
        let wanted = copies.set.copies().filter(|(_, it)| it.site == copies.set.site);
        let wanted = wanted.map(|(node, _)| (node, self.log.state().start_of(node)));
        let counted = self.log.record().counted.iter().map(|(node, start)| (node.as_str(), Some(*start)));
        let is_idle = |host: &super::simulation::Host| {
            host.daemon.as_ref().is_some_and(|daemon| daemon.controller.work().doing.is_empty())
        };
        if !primary.report.is_gate_open {
            Some("the reply gate is closed")
        } else if (0..self.hosts.len()).any(|host| host != holder && is_primary(host)) {
            Some("two nodes are Primary")
        } else if !copies.set.copies().all(|(node, _)| is_synchronized(node)) {
            Some("a copy is not synchronized")
        } else if copies.set.site_of(NAMES[holder]) != Some(copies.set.site) {
            Some("the wrong site serves")
        } else if !self.profile.has_operations() && !self.is_operator_done() {
            Some("a change does not end")
        } else if !wanted.eq(counted) {
            Some("the in-sync set is not the copies of the site")
        } else if self.log.voters().len() < self.log.state().members.len() {
            Some("a member has no vote")
        } else if !self.log.state().members.keys().all(|node| is_idle(&self.hosts[host_of(node)])) {
            Some("plans do not end")
        } else {
            None
        }
    }

    /// R5: returns what is still unfinished on a recovered resource whose clients have stopped.
    pub(super) fn unfinished_work(&self) -> Option<&'static str> {
        let mut replicas = self.hosts.iter().filter_map(|host| host.replica.as_ref());
        let has_marks =
            |it: &Replica| (0..self.profile.volumes).any(|volume| it.resource.unfinished_blocks(volume) > 0);
        if !self.clients.is_idle() {
            Some("a request has no reply")
        } else if self.faults.pending_fences > 0 {
            Some("a node is about to be fenced")
        } else if replicas.clone().any(|replica| !replica.commands.is_empty()) {
            Some("a command has no reply")
        } else if replicas.any(|replica| has_marks(replica)) {
            Some("blocks stay marked")
        } else if !self.copies_have_same_checkpoints() {
            Some("the copies have different checkpoints")
        } else {
            None
        }
    }

    /// R5: all copies have the same size and the same bytes.
    pub(super) fn check_copies_are_equal(&mut self) {
        let hosts: Vec<HostId> = match self.log.copies() {
            Some(copies) => copies.set.copies().map(|(node, _)| host_of(node)).collect(),
            None if self.profile.has_operations() && self.failure.is_none() => self.log.members.clone(),
            None => return,
        };
        for (volume, other) in (0..self.profile.volumes).flat_map(|it| hosts[1..].iter().map(move |host| (it, *host))) {
            let pair = [hosts[0], other];
            let names = [NAMES[hosts[0]], NAMES[other]];
            let sizes = pair.map(|host| self.running(host).map_or(0, |it| it.resource.device_sectors(volume)));
            let [ours, theirs] = pair.map(|host| &self.hosts[host].storage.devices[volume].view);
            if sizes[0] != sizes[1] {
                self.fail("R5", format_args!("{names:?} end with different sizes: {sizes:?}"));
            } else if let Some(block) = ours.differing_blocks(theirs, sizes[0]).first() {
                self.fail("R5", format_args!("{names:?} end with different data in sector {}", block * BLOCK));
            }
        }
        self.check_members();
    }

    /// Describes every host, for the message of a failure.
    pub(super) fn describe(&self) -> String {
        let host = |host: HostId| match &self.hosts[host].replica {
            Some(replica) => {
                let marks: Vec<_> =
                    (0..self.profile.volumes).map(|it| replica.resource.unfinished_blocks(it)).collect();
                format!("; {}: {} {marks:?}", NAMES[host], describe_report(&replica.report))
            }
            None => format!("; {}: down", NAMES[host]),
        };
        let hosts: String = (0..self.hosts.len()).map(host).collect();
        format!("holder {:?}, in sync {:?}{hosts}", self.log.holder(), self.log.members)
    }
}

/// An attached copy whose marks R3 applies to.
struct MarkingCopy<'a> {
    replica: &'a Replica,
    /// The copy's own bit in a mask of node ids.
    node_bit: u32,
    /// True if a slot merge is due, so that a mark for any copy counts for all.
    must_merge: bool,
}

impl MarkingCopy<'_> {
    /// True if the block lies within the size that this copy has for the volume.
    fn contains(&self, volume: usize, block: u64) -> bool {
        block * BLOCK < self.replica.resource.device_sectors(volume)
    }

    /// The node ids for which a block is marked.
    fn marks(&self, volume: usize, block: u64) -> u32 {
        let is_inside = self.contains(volume, block);
        let marks = is_inside.then(|| self.replica.resource.block_marks(volume, block)).flatten().unwrap_or(0);
        if self.must_merge && marks != 0 { u32::MAX } else { marks }
    }
}
