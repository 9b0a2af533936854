//! Computes the flags of the superblock from the replication state, and encodes the block that is written.
//!
//! Invariant: PRIMARY_IND is cleared only after the bitmap is on disk, because the activity log is replayed only with
//! that flag.

use shimai_checksums::Anchor;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::flags::{DeviceFlags, PeerFlags};
use shimai_metadata::layout::Format;
use shimai_metadata::superblock::SuperblockCopy;
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::attached::Disk;
use super::context::{Context, Facts, PeerFacts};
use super::detach::Closing;
use super::metadata_writer::Then;

/// The progress towards clearing PRIMARY_IND, which must wait until the bits that the activity log covered are on disk.
#[derive(Debug, Default)]
pub(super) struct PrimaryInd {
    clearing: Clearing,
    /// The number of the latest attempt to clear the flag. The continuation of an earlier one is ignored.
    attempt: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Clearing {
    /// Clearing has not been requested since a Primary last wrote here.
    #[default]
    NotRequested,
    WritingBitmap,
    Done,
}

impl Context<'_> {
    /// Updates the superblock's flags from the state and schedules its write. Returns its version, or `None` without a
    /// disk.
    pub(crate) fn superblock_changed(&mut self) -> Option<u64> {
        self.out.needs_another_pass = true;
        let disk = self.disk.attached.as_mut()?;
        let sets_primary_ind = disk.refresh_flags(&self.facts);
        let version = disk.writer.superblock_changed();
        if sets_primary_ind {
            disk.writer.require_primary_ind(version);
        }
        Some(version)
    }

    /// Clears PRIMARY_IND now that the bitmap is written, unless a Primary has written here since this attempt began.
    pub(crate) fn clear_primary_ind(&mut self, attempt: u64) {
        let Some(disk) = self.disk.attached.as_mut() else { return };
        let flag = &mut disk.writer.primary_ind;
        if flag.clearing == Clearing::WritingBitmap && flag.attempt == attempt {
            flag.clearing = Clearing::Done;
            self.superblock_changed();
        }
    }

    /// The superblock as it is written to the disk, with its copy, the owner label and the disk record.
    pub(super) fn encode_superblock(&mut self) -> Option<[u8; METADATA_BLOCK_BYTES]> {
        let mut block = self.disk.attached.as_ref()?.superblock.encode();
        SuperblockCopy::default().encode_into(&mut block);
        self.disk.attached.as_ref()?.checksums.write_anchor(&mut block);
        self.disk.store.write_label(&self.facts, &mut block);
        self.disk.record.record().encode_into(&mut block);
        if let Some(scrub) = self.disk.record.scrub.as_ref().filter(|_| Anchor::decode(&block).is_some()) {
            scrub.encode_into(&mut block);
        }
        Some(block)
    }
}

impl Disk {
    /// Recomputes the superblock's flags from the state (drbd-metadata: "Flags: when set, when cleared").
    ///
    /// Returns true if this newly sets PRIMARY_IND.
    fn refresh_flags(&mut self, facts: &Facts) -> bool {
        if matches!(self.closing, Some(Closing::Writing | Closing::Closed)) {
            // Keep the final flags of a clean close.
            return false;
        }
        let is_diskless_primary =
            |peer: &PeerFacts| peer.view.pdsk < DiskState::Inconsistent && peer.view.peer == Role::Primary;
        let had_primary_ind = self.superblock.flags.contains(DeviceFlags::PRIMARY_IND);
        let logs_peer_writes = facts.expects_writes.unwrap_or_else(|| facts.peers().any(is_diskless_primary));
        let primary_ind = self.next_primary_ind(facts.role == Role::Primary || logs_peer_writes);
        let is_v09 = self.superblock.format == Format::V09;
        let flags = &mut self.superblock.flags;
        if facts.disk_state >= DiskState::Inconsistent {
            flags.set(DeviceFlags::CONSISTENT, facts.disk_state > DiskState::Inconsistent);
            flags.set(DeviceFlags::WAS_UP_TO_DATE, facts.disk_state > DiskState::Outdated);
        }
        flags.set(DeviceFlags::PRIMARY_IND, primary_ind);
        flags.set(DeviceFlags::CRASHED_PRIMARY, self.crashed_primary || (is_v09 && primary_ind));
        // Multi-copy rules use no flags per peer, and v08 has room for only one set.
        for PeerFacts { node_id, view, .. } in facts.peers().filter(|_| !facts.has_slot_map) {
            let index = self.peer_index(node_id.index());
            let is_outdated = (DiskState::Inconsistent..=DiskState::Outdated).contains(&view.pdsk);
            self.superblock.set_peer_flag(index, PeerFlags::CONNECTED, view.conn > ConnectionState::WfReportParams);
            self.superblock.set_peer_flag(index, PeerFlags::OUTDATED, is_outdated);
        }
        primary_ind && !had_primary_ind
    }

    /// The value for PRIMARY_IND: true while this node or a diskless peer may write here as Primary, and afterwards until
    /// the bitmap is on disk.
    fn next_primary_ind(&mut self, has_primary: bool) -> bool {
        let is_set = self.superblock.flags.contains(DeviceFlags::PRIMARY_IND);
        let flag = &mut self.writer.primary_ind;
        match (has_primary, flag.clearing) {
            (true, _) => flag.clearing = Clearing::NotRequested,
            (false, Clearing::NotRequested) if is_set => {
                let attempt = flag.attempt + 1;
                *flag = PrimaryInd { clearing: Clearing::WritingBitmap, attempt };
                self.after_pages(Then::ClearPrimaryInd(attempt));
            }
            (false, _) => {}
        }
        has_primary || (is_set && self.writer.primary_ind.clearing == Clearing::WritingBitmap)
    }
}
