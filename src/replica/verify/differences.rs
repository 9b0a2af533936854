//! Blocks that an online verify found to differ: remembering them, listing them, and waiting for a verify's result.
//!
//! The bitmap marks the blocks. The disk record adds that the marks came from a verify, so that nobody knows which version is right.
//! A resync that overwrites such blocks therefore saves them in a snapshot first, as after a split brain.

use std::ops::Range;

use super::{Verify, is_verify};
use crate::control::refusal::{ConfigurationRefusal, StateRefusal};
use crate::generation::Outcome;
use crate::metadata::disk_record::DifferenceState;
use crate::metadata::flags::DeviceFlags;
use crate::model::ids::CommandId;
use crate::model::state::{ConnectionState, DiskState, Role};
use crate::model::time::Instant;
use crate::model::units::{BLOCK_BYTES, BlockIndex, SECTOR_BYTES};
use crate::replica::Resource;
use crate::replica::action::Action;
use crate::replica::admin::refusal::Refusal;
use crate::replica::disk::metadata_writer::Then;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::split_brain::snapshot::Online;

/// An operator's request about the differences of one volume. It is answered with [`Action::Answer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DifferenceRequest {
    /// Waits for the running verify. Fails if that verify, or else the last one, found a difference or did not finish.
    WaitForVerify,
    /// Fetches the peer's marks, and compares both versions of the first ranges for [`Resource::differences`].
    Inspect,
    /// Overwrites the marked blocks of one copy with those of the other, while both stay in service.
    Repair {
        /// True if the peer has the right version.
        from_peer: bool,
        /// Whether the overwritten blocks are saved in a snapshot first.
        keeps_undo: bool,
    },
}

/// The blocks of a volume that are marked as different although both copies are up to date.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Differences {
    /// The size of all marked blocks.
    pub bytes: u64,
    /// The first marked byte ranges, in ascending order.
    pub ranges: Vec<Range<u64>>,
    /// What the last [`DifferenceRequest::Inspect`] found.
    pub samples: Vec<DifferenceSample>,
    /// The peer was the last Primary, so promoting this node changes what applications read.
    pub peer_was_primary: bool,
}

/// Both versions of the start of one marked range.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DifferenceSample {
    /// The byte range that was compared.
    pub compared: Range<u64>,
    /// How many of its bytes differ. 0 if it was overwritten since the verify.
    pub differing_bytes: u64,
    /// The offset of the first differing byte, or else of the range.
    pub offset: u64,
    /// Up to 16 bytes of this node's disk, from `offset` on.
    pub local: Vec<u8>,
    /// The same bytes of the peer's disk.
    pub peer: Vec<u8>,
}

impl DifferenceSample {
    pub(in crate::replica) fn new(start: u64, local: &[u8], peer: &[u8]) -> Self {
        let mut differing =
            local.iter().zip(peer).enumerate().filter(|(_, (a, b))| a != b).map(|(at, _)| at).peekable();
        let first = differing.peek().copied().unwrap_or(0);
        let excerpt = |bytes: &[u8]| bytes.iter().skip(first).take(16).copied().collect();
        Self {
            compared: start..start + local.len() as u64,
            differing_bytes: differing.count() as u64,
            offset: start + first as u64,
            local: excerpt(local),
            peer: excerpt(peer),
        }
    }
}

/// How a verify ended, in blocks.
#[derive(Clone, Copy, Debug)]
struct VerifyResult {
    differing: u64,
    unreadable: u64,
    left: u64,
}

/// The result of a volume's last verify, and the commands that wait for the next.
#[derive(Debug, Default)]
pub(in crate::replica) struct VerifyWaiters {
    last: Option<VerifyResult>,
    commands: Vec<CommandId>,
}

impl Resource {
    /// Takes a request, as [`Resource::handle`] takes an event.
    pub fn handle_difference_request(
        &mut self,
        now: Instant,
        id: CommandId,
        volume: usize,
        request: DifferenceRequest,
        actions: &mut Vec<Action>,
    ) {
        let volume = VolumeIndex(volume);
        self.out.now = now;
        std::mem::swap(&mut self.out.actions, actions);
        match request {
            _ if self.peers.is_empty() => self.answer(id, Err(StateRefusal::NoNetConfig.into())),
            DifferenceRequest::WaitForVerify => self.volumes[volume].verify.waiters.commands.push(id),
            DifferenceRequest::Inspect => self.begin_inspection(id, volume, PeerIndex(0)),
            DifferenceRequest::Repair { from_peer, keeps_undo } => {
                self.begin_repair(id, volume, PeerIndex(0), from_peer, keeps_undo)
            }
        }
        self.settle();
        std::mem::swap(&mut self.out.actions, actions);
    }

    /// The differences of a volume, with at most `ranges_max` ranges. `None` unless both copies are connected and up to date: the
    /// bitmap then also marks ordinary writes that the peer lacks.
    #[must_use]
    pub fn differences(&self, volume: usize, ranges_max: usize) -> Option<Differences> {
        let volume = VolumeIndex(volume);
        let peer = self.peers.indices().find(|peer| self.are_both_current(volume, *peer))?;
        let state = &self.volumes[volume];
        let in_bytes = |blocks: Range<u64>| {
            blocks.start * BLOCK_BYTES..(blocks.end * BLOCK_BYTES).min(state.device_sectors * SECTOR_BYTES)
        };
        Some(Differences {
            bytes: self.bits_left(volume, peer) * BLOCK_BYTES,
            ranges: self.marked_ranges(volume, peer, 0).take(ranges_max).map(in_bytes).collect(),
            samples: state.verify.repair.samples().to_vec(),
            peer_was_primary: state.record.record().peer_was_primary,
        })
    }

    /// The size of the differences of all volumes. `None` while it is changing or cannot be told: during a verify, a repair or a
    /// resync, or without the peer.
    pub(crate) fn settled_difference_bytes(&self) -> Option<u64> {
        let marked = self.volumes.indices().filter(|volume| self.difference_state(*volume) != DifferenceState::None);
        marked
            .map(|volume| {
                let is_verifying = self.peers.iter().any(|peer| peer.volumes[volume].verify.running.is_some());
                let is_settled = !is_verifying && !self.volumes[volume].verify.repair.is_running();
                self.differences(volume.0, 0).filter(|_| is_settled).map(|differences| differences.bytes)
            })
            .sum()
    }

    /// Whether both disks are UpToDate and no resync is due. A verify may be running.
    pub(in crate::replica) fn are_both_current(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let view = self.view(volume, peer);
        (view.conn == ConnectionState::Connected || is_verify(view.conn))
            && (view.disk, view.pdsk) == (DiskState::UpToDate, DiskState::UpToDate)
            && self.volumes[volume].backing.size_change.is_none()
            && !self.is_to_sync_added(volume, peer)
    }

    /// The runs of marked blocks from block `from` on.
    pub(in crate::replica) fn marked_ranges(
        &self,
        volume: VolumeIndex,
        peer: PeerIndex,
        mut from: u64,
    ) -> impl Iterator<Item = Range<u64>> {
        let node = self.peers[peer].settings.node_id.index();
        std::iter::from_fn(move || {
            let disk = self.volumes[volume].disk.as_ref().filter(|disk| from < disk.bitmap.blocks())?;
            let first = disk.bitmap.next_set(disk.slot(node), BlockIndex(from))?;
            from = disk.bitmap.next_clear(disk.slot(node), first).map_or(disk.bitmap.blocks(), |end| end.0);
            Some(first.0..from)
        })
    }

    pub(in crate::replica) fn difference_state(&self, volume: VolumeIndex) -> DifferenceState {
        self.volumes[volume].record.record().differences
    }

    /// A verify has marked a block.
    pub(in crate::replica) fn note_difference(&mut self, volume: VolumeIndex) {
        self.update_disk_record(volume, |record| record.differences = DifferenceState::Found);
    }

    /// This disk's version of the marked blocks is in a snapshot, or need not be. No later resync replaces that snapshot.
    pub(in crate::replica) fn note_differences_kept(&mut self, volume: VolumeIndex) {
        if self.difference_state(volume) == DifferenceState::Found {
            self.update_disk_record(volume, |record| record.differences = DifferenceState::Kept);
        }
    }

    /// A disk without a record was last used by DRBD or an older shimai. Marks that neither a crash nor writes made alone explain
    /// come from a verify.
    pub(in crate::replica) fn infer_differences(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let is_current = |flags: DeviceFlags| flags.contains(DeviceFlags::CONSISTENT);
        let is_unexplained = self
            .own_tuple(volume, peer)
            .is_some_and(|own| own.changed_blocks > 0 && own.bitmap.is_none() && !own.crashed_primary);
        if is_unexplained && self.superblock(volume.0).is_some_and(|superblock| is_current(superblock.flags)) {
            self.note_difference(volume);
        }
    }

    /// Whether a resync onto this disk has to make a snapshot first.
    fn must_keep_differences(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let state = &self.volumes[volume];
        let is_at_risk = match self.difference_state(volume) {
            // A new snapshot would replace the live one, which may be the only copy of what a split brain discarded. The live
            // one also saves each block before its first change.
            DifferenceState::Found => state.snapshots.live.is_none(),
            DifferenceState::Kept => false,
            // This node may have crashed before it stored the verify's result.
            DifferenceState::None => {
                self.peers[peer].volumes[volume].handshake.records.peer_has_differences()
                    && self.view(volume, peer).conn < ConnectionState::Connected
                    && state.disk_state > DiskState::Inconsistent
                    && state.snapshots.live.is_none()
            }
        };
        let is_blank =
            self.superblock(volume.0).is_none_or(|superblock| superblock.generations.current.is_just_created());
        is_at_risk && !is_blank && state.settings.split_brain_undo && !self.peers[peer].split_brain.without_undo
    }

    /// The handshake has decided: the target of a resync saves its differing blocks before it sends its bitmap.
    pub(in crate::replica) fn plan_snapshot_of_differences(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        outcome: Outcome,
    ) {
        let must_keep = matches!(outcome, Outcome::Target { .. }) && self.must_keep_differences(volume, peer);
        let at = &mut self.peers[peer].volumes[volume];
        at.split_brain.snapshot_is_for_differences = must_keep && !at.split_brain.needs_snapshot;
        at.split_brain.needs_snapshot |= must_keep;
    }

    /// For a resync that begins without a bitmap exchange: true if it has to wait for a snapshot.
    pub(in crate::replica) fn awaits_snapshot_of_differences(&mut self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        if self.volumes[volume].snapshots.is_making(Online::Resync) {
            return true;
        }
        let must_keep = self.must_keep_differences(volume, peer);
        if must_keep {
            self.begin_online_snapshot(volume, peer, Online::Resync);
        }
        must_keep
    }

    /// Writes the changed bitmap pages, and the record after them.
    pub(in crate::replica) fn save_marks(&mut self, volume: VolumeIndex) {
        if let Some(disk) = self.volumes[volume].usable_disk() {
            disk.after_pages(Then::ChangesCounted);
            self.write_disk_record(volume);
        }
    }

    pub(in crate::replica) fn note_end_of_verify(&mut self, volume: VolumeIndex, verify: &Verify) {
        let differing = verify.findings.differing();
        self.volumes[volume].verify.waiters.last =
            Some(VerifyResult { differing, unreadable: verify.skipped, left: verify.left() });
        if differing > 0 {
            self.save_marks(volume);
        }
    }

    /// Called after each event.
    pub(in crate::replica) fn settle_differences(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.difference_state(volume) != DifferenceState::None {
            self.follow_differences(volume, peer);
        }
        let is_awaited = !self.volumes[volume].verify.waiters.commands.is_empty();
        if is_awaited
            && self.peers[peer].volumes[volume].verify.running.is_none()
            && self.is_disk_record_durable(volume)
        {
            for id in std::mem::take(&mut self.volumes[volume].verify.waiters.commands) {
                self.answer(id, self.verify_result(volume, peer));
            }
        }
    }

    fn follow_differences(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let (role, peer_role) = (self.role, self.view(volume, peer).peer);
        let is_current = self.are_both_current(volume, peer);
        let is_repaired = is_current && self.bits_left(volume, peer) == 0;
        let state = &self.volumes[volume];
        let has_lost_snapshot = is_current && state.snapshots.live.is_none() && !state.verify.repair.is_running();
        self.update_disk_record(volume, |record| {
            record.peer_was_primary =
                !is_repaired && role != Role::Primary && (record.peer_was_primary || peer_role == Role::Primary);
            if is_repaired {
                record.differences = DifferenceState::None;
            } else if has_lost_snapshot {
                record.differences = DifferenceState::Found;
            }
        });
    }

    fn verify_result(&self, volume: VolumeIndex, peer: PeerIndex) -> Result<(), Refusal> {
        let (name, other) = (&self.settings.name, &self.peers[peer].settings.name);
        let number = self.volumes[volume].settings.number;
        let kib = |blocks: u64| blocks * BLOCK_BYTES / 1024;
        let (sentence, next) = match self.volumes[volume].verify.waiters.last {
            None => (format!("no verify of volume {number} has run"), "verify"),
            Some(VerifyResult { differing: differing @ 1.., .. }) => {
                let size = kib(differing);
                (
                    format!("verify found {size} KiB of volume {number} that differ from the copy on {other}"),
                    "differences",
                )
            }
            Some(VerifyResult { unreadable: unreadable @ 1.., .. }) => {
                let size = kib(unreadable);
                (format!("verify is incomplete: {other} could not read {size} KiB of volume {number}"), "why")
            }
            Some(VerifyResult { left: left @ 1.., .. }) => {
                let size = kib(left);
                (format!("verify was interrupted: {size} KiB of volume {number} were not compared"), "why")
            }
            Some(_) => return Ok(()),
        };
        Err(Refusal::configuration(ConfigurationRefusal::InvalidRequest, sentence).next(format!("{next} {name}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_starts_at_the_first_differing_byte() {
        let (local, mut peer) = (vec![1; 4096], vec![1; 4096]);
        (peer[100], peer[4000]) = (2, 3);
        let sample = DifferenceSample::new(8192, &local, &peer);
        assert_eq!((sample.compared, sample.differing_bytes, sample.offset), (8192..12288, 2, 8292));
        assert_eq!((sample.local, &sample.peer[..2]), (vec![1; 16], &[2, 1][..]));
    }

    #[test]
    fn sample_of_equal_contents_has_no_differing_bytes() {
        let sample = DifferenceSample::new(4096, &[7; 512], &[7; 512]);
        assert_eq!((sample.differing_bytes, sample.offset), (0, 4096));
    }
}
