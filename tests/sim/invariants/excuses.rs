//! Every excuse that the invariants accept for a lost write, old data, an error or a refused connection, with its reason.
//!
//! An excuse hides every bug that looks like it, so the checks in `invariants`, `disk_invariants` and `stale` take
//! theirs from this file. A new one needs a reason here, and an entry in the documented limitations if it costs
//! acknowledged data.
//!
//! Three excuses are part of the oracle's model and have no function below:
//!
//! - A write that failed, or whose process died, may or may not be on a disk. Nothing was promised for it.
//! - A block that a disk changed by itself (`Oracle::is_corrupted`) may hold anything until a verify finds it. V1 checks that.
//! - D3 judges a read against the copy that served it. G7 decides whether that copy may serve at all.
//!
//! These are *not* accepted:
//!
//! - That the newer copy is detached, or out of reach after it was seen. G7 applies.
//! - That no disk is UpToDate. The operator forces a promotion only if both disks are attached and Inconsistent.
//! - That a connection was refused. A copy counts as discarded only if `why` advised discarding it.
//! - That the operator knows which copy is newer, or attaches every disk at once. In `advised` runs the operator knows only `why`.
//! - That only one node has a bad disk. See `Profile::both_disks_fail`.

use shimai_model::state::{DiskState, Role};
use shimai_replica::action::DiskOperation;
use shimai_replica::settings::OnIoError;
use shimai_wire::framing::Features;

use crate::client::{Expectation, Outstanding};
use crate::contents::SECTOR;
use crate::disk::{Disk, Span};
use crate::inspect::VolumeState;
use crate::oracle::decode_sector;
use crate::profile::Fault;
use crate::simulation::Simulation;

/// Excuses for the loss of an acknowledged write.
impl Simulation {
    /// `primary --force` made an Inconsistent disk UpToDate. Its contents are arbitrary, so no data is checked for the rest of the run.
    pub(crate) fn excuse_forced_inconsistent(&self) -> bool {
        self.invariants.has_no_good_copy
    }

    /// `primary --force` is running. It declares a stale disk current on purpose.
    pub(crate) fn excuse_forcing(&self) -> bool {
        self.invariants.forced
    }

    /// The operator or a configured policy has discarded this copy: `--discard-my-data`, `invalidate`, `create-md`, `after-sb-*`, a
    /// replaced or restored disk.
    pub(crate) fn excuse_discarded(&self, volume: usize, node: usize) -> bool {
        self.oracle.copies[volume][node].is_discarded
    }

    /// The copy's metadata says Inconsistent, so it cannot be a resync source. The step that made it so was checked.
    pub(crate) fn excuse_inconsistent(&self, volume: usize, node: usize) -> bool {
        !self.is_stably_consistent(node, volume)
    }

    /// Protocols A and B acknowledge a write before the peer has stored it.
    pub(crate) fn excuse_asynchronous(&self) -> bool {
        self.profile.is_asynchronous()
    }

    /// In those protocols, a write can be acknowledged before the Secondary's disk fails it. If the Primary's disk has failed too, no
    /// usable disk has the write, as after a lost cache. The Primary fails the next flush, and reads return what this disk holds.
    pub(crate) fn allow_data_under_failed_write(&mut self, node: usize, volume: usize, (from, to): Span) {
        let needs_this_disk = |it: VolumeState| it.role == Role::Primary && it.disk < DiskState::UpToDate;
        if !self.excuse_asynchronous() || !self.facts(1 - node, volume).is_some_and(needs_this_disk) {
            return;
        }
        for sector in from..to.min(self.layouts[volume].usable_sectors) {
            let held = decode_sector(sector, self.nodes[node].disks[volume].view.sector(sector));
            self.histories[volume].record_revert(sector, held);
        }
    }

    /// With `disk-flushes no` nothing is stable on a volatile cache.
    pub(crate) fn excuse_no_flushes(&self) -> bool {
        !self.profile.flushes()
    }

    /// Both nodes have crashed, and only the source of the resync has kept an unflushed write. If its stored checksum matches the
    /// target, it cannot tell that write from rot, and takes the older data. This makes such a healing write legal,
    /// unless a client has flushed, or has read the newer data, since the crash.
    pub(crate) fn allow_rollback_to_hint(&mut self, node: usize, volume: usize, operation: &DiskOperation) {
        let DiskOperation::Write { offset, payload, fua: true, .. } = operation else { return };
        let is_source = |it: VolumeState| it.disk == DiskState::UpToDate && !it.is_in_sync();
        if self.profile.checksums.is_none()
            || self.invariants.attaches[node] < 2
            || !self.facts(node, volume).is_some_and(is_source)
        {
            return;
        }
        for (sector, bytes) in (*offset / SECTOR..).zip(payload.chunks(SECTOR as usize)) {
            let before = decode_sector(sector, self.nodes[node].disks[volume].view.sector(sector));
            let after = decode_sector(sector, Some(bytes));
            let was_written_alone = self.oracle.copies[volume][node].exclusive.contains_key(&sector);
            if before != after
                && !was_written_alone
                && self.histories[volume].may_revert(sector, [before, after], self.invariants.attached_at[node])
            {
                self.oracle.regress(volume, node, sector, [before, after], None);
                self.allow_in_pending_reads(node, volume, sector..=sector);
            }
        }
    }

    /// A power loss or a failed flush emptied a disk's cache while this request was running. Only flushed writes must survive that.
    pub(crate) fn excuse_lost_cache(&self, request: &Outstanding) -> bool {
        self.invariants.losses > request.losses
    }
}

/// Excuses for a stale copy that is UpToDate (G7).
impl Simulation {
    /// The node has had no chance to learn of the newer data: it was disconnected all the time, or the state directory that had
    /// the record was lost. Promoting it makes a split brain, and `why` says so. Only fencing or a cluster prevents that.
    pub(crate) fn excuse_uninformed(&self, volume: usize, node: usize) -> bool {
        !self.knowledge.is_informed(volume, node)
    }

    /// This copy has begun a generation of its own, so each copy may have writes that the other lacks. G2 and G4 apply.
    pub(crate) fn excuse_diverged(&self, volume: usize, node: usize) -> bool {
        self.has_own_generation(node, volume)
    }

    /// The peer is DRBD's kernel module or an older shimai. Without a disk it says nothing about the one it had.
    pub(crate) fn excuse_peer_without_records(&self) -> bool {
        self.profile.features & Features::LAST_DISK.0 == 0
    }
}

/// Excuses that cost no data.
impl Simulation {
    /// G2: a disk has failed, was detached or was discarded since the copies were last in sync, or one has no usable data. The
    /// nodes may then refuse each other without a split brain, as a Primary with old data must. G8 limits this.
    pub(crate) fn excuse_refusal_after_disk_loss(&self, node: usize) -> bool {
        let lacks_data = |volume| self.facts(node, volume).is_some_and(|it| it.disk <= DiskState::Inconsistent);
        self.invariants.disturbed || self.operator.has_discarded_data || (0..self.volumes()).any(lacks_data)
    }

    /// G8: the Primary has not been connected to the peer's disk since its promotion. It cannot tell a generation that the peer
    /// began for it from one that holds an earlier Primary's writes.
    pub(crate) fn excuse_primary_new_to_peer(&self, volume: usize, node: usize) -> bool {
        !self.knowledge.has_used_peer[volume][node]
    }

    /// G2: a resync target was promoted and disconnected before the resync began. It has begun no generation, and only DRBD's
    /// rule 41 could tell the two copies apart. The peer lacks that rule.
    pub(crate) fn excuse_peer_without_rule_41(&self) -> bool {
        let is_stranded = |it: VolumeState| (it.role, it.disk) == (Role::Primary, DiskState::Outdated);
        self.profile.features & Features::WSAME.0 == 0
            && (0..self.volumes()).any(|volume| (0..2).any(|on| self.facts(on, volume).is_some_and(is_stranded)))
    }

    /// D9: the peer's disk fails too, or the error is the flush that reports a write which was lost earlier.
    pub(crate) fn excuse_error_reply(&self, request: &Outstanding) -> bool {
        let is_report = self.invariants.has_warned[request.node] && matches!(request.expectation, Expectation::Flush);
        is_report || self.has_faulty_disk(1 - request.node)
    }

    /// G6: a resync may copy blocks that nobody wrote. A full one was due; a failed write may have torn the activity log; or a
    /// disk that is kept, or verified, has marked what it failed to read.
    pub(crate) fn excuse_large_resync(&self, volume: usize) -> bool {
        let marks_reads = self.profile.has(Fault::DiskDeath)
            && (self.profile.volume.on_io_error == OnIoError::PassOn || !self.profile.peer.verify_alg.is_empty());
        self.invariants.full_sync_was_due[volume] || self.profile.has_disk_errors() || marks_reads
    }

    /// G6: an attach has logged that it cannot tell which blocks differ, and has a reason. A power loss has torn the activity log,
    /// or a dead disk has failed both reads of the log or the bitmap. If that disk works again for the writes that follow,
    /// it looks like one with a bad sector there.
    pub(crate) fn excuse_lost_marks(&self, node: usize, message: &str) -> bool {
        let is_unreadable =
            ["activity log is unreadable", "bitmap is unreadable"].iter().any(|it| message.contains(it));
        self.invariants.may_have_torn_log[node] && message.contains("activity log is unusable")
            || is_unreadable && self.nodes[node].disks.iter().any(Disk::has_failed_read_twice)
    }

    /// No power loss is simulated on a copy of the disks while one is dead, or restored and not yet invalidated: neither could be attached.
    pub(crate) fn excuse_from_forks(&self) -> bool {
        self.operator.restored.is_some() || self.nodes.iter().any(|node| node.disks.iter().any(|disk| disk.dead))
    }
}
