//! Blocks that an online verify found to differ: remembering them, listing them, and waiting for a verify's result.
//!
//! The bitmap marks the blocks. The disk record adds that the marks came from a verify, so that the right version is unknown.
//! A resync that overwrites such blocks therefore saves them in a snapshot first, as after a split brain.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_generation::Tuple;
use shimai_metadata::disk_record::DifferenceState;
use shimai_metadata::flags::DeviceFlags;
use shimai_metadata::superblock::Superblock;
use shimai_model::ids::{CommandId, NodeId};
use shimai_model::shell;
use shimai_model::state::Role;
use shimai_model::units::{BLOCK_BYTES, SECTOR_BYTES, SectorRange};

use super::context::Context;
use super::state::VolumeVerify;
use super::{Verifier, Verify};
use crate::admin::refusal::Refusal;
use crate::disk::io::LocalDisk;
use crate::disk::metadata_writer::Then;
use crate::output::Output;
use crate::state::View;
use crate::volume::Volume;

/// An operator's request about the differences of one volume. It is answered with [`Action::Answer`](crate::action::Action::Answer).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DifferenceRequest {
    /// Waits for the running verify. Fails if that verify, or else the last one, found a difference or did not finish.
    WaitForVerify,
    /// Fetches the peer's marks, and compares both versions of the first ranges for [`Resource::differences`](crate::Resource::differences).
    Inspect,
    /// Overwrites the marked blocks of one copy with those of the other, while both stay in service.
    Repair {
        /// True if the peer has the right version.
        from_peer: bool,
        /// Whether the overwritten blocks are saved in a snapshot first.
        keeps_undo: bool,
    },
    /// Overwrites the findings on all copies of a multi-copy volume. The Primary takes this request.
    RepairCopies {
        /// The copy that has the right version. Without one, the majority decides.
        from: Option<NodeId>,
        /// Whether each copy saves the overwritten blocks in a snapshot first.
        keeps_undo: bool,
    },
    /// Checks this node's disk against its checksums, and heals it. Fails if damaged blocks remain.
    Scrub,
    /// Declares the data of the damaged blocks right, on a volume that has no other copy.
    AcceptBadBlocks,
}

/// The blocks of a volume that are marked as different although both copies are up to date.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
pub struct DifferenceSample {
    /// The byte range that was compared.
    pub compared: Range<u64>,
    /// How many of its bytes differ. 0 if it was overwritten since the verify.
    pub differing_bytes: u64,
    /// The offset of the first differing byte, or else of the range.
    pub offset: u64,
    /// Up to 16 bytes of this node's disk, from `offset` on.
    pub local: Vec<u8>,
    /// Up to 16 bytes of the peer's disk, from `offset` on.
    pub peer: Vec<u8>,
    /// For a multi-copy volume, the same bytes of each copy by node name, in place of `local` and `peer`.
    pub copies: BTreeMap<String, Vec<u8>>,
}

impl DifferenceSample {
    pub(super) fn new(start: u64, local: &[u8], peer: &[u8]) -> Self {
        let sample = Self::compare(start, &[local, peer]);
        Self { local: sample.excerpt(local), peer: sample.excerpt(peer), ..sample }
    }

    pub(crate) fn of_copies(start: u64, copies: &BTreeMap<String, Bytes>) -> Self {
        let sample = Self::compare(start, &copies.values().map(|bytes| &bytes[..]).collect::<Vec<_>>());
        Self { copies: copies.iter().map(|(node, bytes)| (node.clone(), sample.excerpt(bytes))).collect(), ..sample }
    }

    fn compare(start: u64, versions: &[&[u8]]) -> Self {
        let length = versions.iter().map(|bytes| bytes.len()).min().unwrap_or(0);
        let differing = (0..length).filter(|at| versions.iter().any(|bytes| bytes[*at] != versions[0][*at]));
        Self {
            compared: start..start + length as u64,
            offset: start + differing.clone().next().unwrap_or(0) as u64,
            differing_bytes: differing.count() as u64,
            local: Vec::new(),
            peer: Vec::new(),
            copies: BTreeMap::new(),
        }
    }

    fn excerpt(&self, bytes: &[u8]) -> Vec<u8> {
        bytes.iter().skip((self.offset - self.compared.start) as usize).take(16).copied().collect()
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
pub(super) struct VerifyWaiters {
    last: Option<VerifyResult>,
    commands: Vec<CommandId>,
}

impl VerifyWaiters {
    pub(super) fn record_result(&mut self, verify: &Verify) {
        let differing = verify.findings.differing();
        self.last = Some(VerifyResult { differing, unreadable: verify.skipped, left: verify.left() });
    }

    /// The reply to a command that waits for the verify.
    fn reply(&self, context: &Context<'_>) -> Result<(), Refusal> {
        let name = context.resource_name;
        let other = &context.peer_settings.name;
        let number = context.disk.settings.number;
        let kib = |blocks: u64| blocks * BLOCK_BYTES / 1024;
        let (message, next) = match self.last {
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
        Err(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
            .next(format!("{next} {name}", name = shell::quote(name))))
    }
}

impl VolumeVerify {
    /// Replies to this command when no verify is running and its marks are durable.
    pub(crate) fn add_waiter(&mut self, command: CommandId) {
        self.waiters.commands.push(command);
    }

    pub(crate) fn has_waiters(&self) -> bool {
        !self.waiters.commands.is_empty()
    }
}

impl Verifier<'_> {
    /// Replies to the commands that wait for a verify, if it has ended and its marks are durable.
    pub(crate) fn reply_to_waiters(&mut self, context: &mut Context<'_>) {
        if !self.state.is_running() && context.disk.is_record_durable() {
            for id in std::mem::take(&mut self.waiters.commands) {
                let result = self.waiters.reply(context);
                context.out.reply_to_command(id, result);
            }
        }
    }
}

/// The differences between a volume and a peer's current copy, with at most `ranges_max` ranges.
pub(crate) fn list(volume: &Volume, peer: NodeId, ranges_max: usize) -> Differences {
    let in_bytes = |blocks: Range<u64>| {
        blocks.start * BLOCK_BYTES..(blocks.end * BLOCK_BYTES).min(volume.device_sectors * SECTOR_BYTES)
    };
    let marked = volume.disk.iter().flat_map(|disk| disk.marked_ranges(peer, 0));
    Differences {
        bytes: volume.disk.as_ref().map_or(0, |disk| disk.bits_left(peer)) * BLOCK_BYTES,
        ranges: marked.take(ranges_max).map(in_bytes).collect(),
        samples: volume.verify.samples().to_vec(),
        peer_was_primary: volume.record.record().peer_was_primary,
    }
}

/// Marks a range that a verify found to differ.
pub(super) fn mark(context: &mut Context<'_>, range: SectorRange) {
    context.disk.set_bits(context.peer_settings.node_id, range);
    context.disk.mark_in_checkpoints(Some(range));
    record_found(context.out, &mut context.disk);
}

/// Drops the mark of an earlier verify from a range that has since been healed or overwritten.
pub(super) fn unmark(context: &mut Context<'_>, range: SectorRange) {
    if context.disk.record.record().differences != DifferenceState::None && context.facts.are_both_current() {
        let _ = context.disk.clear_bits(context.peer_settings.node_id, range);
    }
}

/// Records that the marks in the bitmap come from a verify.
pub(crate) fn record_found(out: &mut Output, disk: &mut LocalDisk<'_>) {
    disk.update_record(out, |record| record.differences = DifferenceState::Found);
}

/// Records that this disk's version of the marked blocks is in a snapshot, or need not be. No later resync replaces that
/// snapshot.
pub(crate) fn record_kept(out: &mut Output, disk: &mut LocalDisk<'_>) {
    if disk.record.record().differences == DifferenceState::Found {
        disk.update_record(out, |record| record.differences = DifferenceState::Kept);
    }
}

/// Writes the changed bitmap pages, and the record after them.
pub(super) fn save_marks(context: &mut Context<'_>) {
    if let Some(disk) = context.disk.usable() {
        disk.after_pages(Then::BitsBeforeSuperblock);
        context.disk.write_record(context.out);
    }
}

/// Keeps the record of a disk with differences current: which node was Primary last, and whether the marks are repaired
/// or have lost their snapshot.
pub(crate) fn update_record(context: &mut Context<'_>, is_repairing: bool) {
    let View { role, peer: peer_role, .. } = context.facts.view;
    let is_current = context.facts.are_both_current();
    let is_repaired = is_current && context.disk.bits_left(context.peer_settings.node_id) == 0;
    let has_lost_snapshot = is_current && !context.snapshots.has_live() && !is_repairing;
    context.disk.update_record(context.out, |record| {
        record.peer_was_primary =
            !is_repaired && role != Role::Primary && (record.peer_was_primary || peer_role == Role::Primary);
        if is_repaired {
            record.differences = DifferenceState::None;
        } else if has_lost_snapshot {
            record.differences = DifferenceState::Found;
        }
    });
}

/// True if the marks of a disk without a record come from a verify. Such a disk was last used by DRBD or an older
/// shimai, and its marks count if neither a crash nor writes made alone explain them.
pub(crate) fn has_marks_of_verify(own: &Tuple, superblock: &Superblock) -> bool {
    let is_unexplained = own.changed_blocks > 0 && own.bitmap.is_none() && !own.crashed_primary;
    is_unexplained && superblock.flags.contains(DeviceFlags::CONSISTENT)
}

/// Whether a resync onto this disk would overwrite differing blocks that must be saved in a snapshot first.
/// `peer_has_differences` is true if the peer reports some, and this disk is consistent.
pub(crate) fn needs_snapshot(volume: &Volume, peer_has_differences: bool) -> bool {
    let is_at_risk = match volume.record.record().differences {
        // A new snapshot would replace the live one, which may be the only copy of what a split brain discarded. The live
        // one also saves each block before its first change.
        DifferenceState::Found => !volume.snapshots.has_live(),
        DifferenceState::Kept => false,
        // This node may have crashed before it stored the verify's result.
        DifferenceState::None => peer_has_differences && !volume.snapshots.has_live(),
    };
    let is_blank = volume.disk.as_ref().is_none_or(|disk| disk.superblock.generations.current.is_just_created());
    is_at_risk && !is_blank && volume.settings.split_brain_undo
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_starts_at_the_first_differing_byte() {
        let local = vec![1; 4096];
        let mut peer = vec![1; 4096];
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
