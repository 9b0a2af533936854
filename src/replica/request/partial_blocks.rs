//! Checks the blocks that a write changes only in part, before the write goes to any disk.
//!
//! Such a write cannot be read back from a damaged block, and its expected checksum would be lost. So the block is healed
//! first, or the write fails. The check runs between steps 2 and 3. It runs again for a write that has waited for a lost
//! disk: an unreadable block may have caused that loss, and would otherwise cause it after each attach.
//!
//! A Primary that cannot read its own disk reads the block from a peer. It does so even while all copies seem to be in
//! sync, because the only one with an intact block may just have lost its link.

use bytes::Bytes;
use shimai_checksums::{Finding, Request};
use shimai_model::mutants::Mutant;
use shimai_model::units::{BLOCK_SECTORS, BlockIndex, SectorRange};

use super::read::Requester;
use super::{Local, Write};
use crate::Resource;
use crate::action::RequestError;
use crate::disk::error::Attempt;
use crate::disk::io::Pending;
use crate::dispatch::healing::with_healing;
use crate::event::DiskError;
use crate::healing::{Origin, Place, Reader, Usage, is_damaged};
use crate::index::{ReadPieceKey, WriteKey};
use crate::volume::Owner;

/// The progress of a write's check.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PartialCheck {
    /// The number of blocks that have passed.
    passed: u8,
    pub(super) is_reading: bool,
    /// True if healing was requested for the next block.
    has_tried_healing: bool,
}

impl Write {
    /// Omits the check for a retry that must not fail, because its first attempt may be on a disk that stays in use.
    pub(crate) fn skip_partial_check(&mut self) {
        self.partial_check.passed = u8::MAX;
    }
}

/// Starts the next check of a write that has its range lock. Returns false if the write may continue instead.
#[inline]
pub(super) fn begin_read(resource: &mut Resource, write: WriteKey) -> bool {
    let Write { volume, range, .. } = resource.requests.writes[write];
    if (range.start.0 | range.sectors).is_multiple_of(BLOCK_SECTORS) || is_disabled_by_mutant() {
        return false;
    }
    let Some(block) = next_block(resource, write) else { return false };
    if !resource.may_read_locally(volume, range) {
        return begin_remote_read(resource, write, block);
    }
    if resource.volumes[volume].checksums().is_none() {
        return false;
    }
    resource.requests.writes[write].partial_check.is_reading = true;
    let mut disk = resource.volumes[volume].parts(volume, &mut resource.pending, &mut resource.ready).disk;
    disk.request(&mut resource.out, Pending::ReadBeforeWrite(write), Request::ReadBeforeWrite(block));
    true
}

fn next_block(resource: &Resource, write: WriteKey) -> Option<u64> {
    let Write { volume, range, partial_check, .. } = resource.requests.writes[write];
    partial_blocks(range, resource.volumes[volume].device_sectors).nth(partial_check.passed.into())
}

fn begin_remote_read(resource: &mut Resource, write: WriteKey, block: u64) -> bool {
    let volume = resource.requests.writes[write].volume;
    if !resource.volumes[volume].backing.checksums.options().is_enabled {
        return false;
    }
    resource.requests.writes[write].partial_check.is_reading = true;
    // The peer checks the whole block.
    let range = SectorRange { start: BlockIndex(block).sector(), sectors: 1 };
    resource.begin_read(Requester::PartialWrite(write), volume, range);
    true
}

/// Takes the result of the read from a peer, which has healed the block if that was possible.
pub(super) fn on_remote_read(resource: &mut Resource, write: WriteKey, is_damaged: bool) {
    if is_damaged {
        return fail(resource, write);
    }
    let state = &mut resource.requests.writes[write];
    state.partial_check = PartialCheck { passed: state.partial_check.passed + 1, ..PartialCheck::default() };
    // The read can end in the middle of a state change.
    resource.ready.push_back((state.volume, Owner::Write(write)));
    resource.out.needs_another_pass = true;
}

/// Lets the healing job of a read take its lock, if the read is the check of a write.
pub(crate) fn on_healing_begun(resource: &mut Resource, read: ReadPieceKey) {
    if let Requester::PartialWrite(write) = resource.requests.requester(read) {
        wait_for_healing(resource, write);
    }
}

/// This check would hide the mutants of the checksum layer's own check.
fn is_disabled_by_mutant() -> bool {
    let mutants = [Mutant::PartialWriteBeforeHealing, Mutant::PartialWriteUnchecked, Mutant::PartialWriteKeepsCrc];
    mutants.into_iter().any(Mutant::active)
}

/// The blocks, at most two, of which a range covers only some sectors. The volume's last block may be short.
fn partial_blocks(range: SectorRange, volume_sectors: u64) -> impl Iterator<Item = u64> {
    let is_inside = |sector: &u64| !sector.is_multiple_of(BLOCK_SECTORS) && *sector != volume_sectors;
    let [first, last] = [range.start.0, range.end().0].map(|edge| is_inside(&edge).then_some(edge / BLOCK_SECTORS));
    first.into_iter().chain(last.filter(|_| last != first))
}

pub(crate) fn on_read(resource: &mut Resource, write: WriteKey, result: Result<(), DiskError>, findings: Vec<Finding>) {
    let Write { volume, range, partial_check, .. } = resource.requests.writes[write];
    if let Err(error) = &result {
        resource.on_data_error(volume, error, Attempt::Read);
    }
    let is_intact = result.is_ok() && !findings.iter().any(is_damaged);
    if is_intact || !resource.may_read_locally(volume, range) {
        resource.requests.writes[write].partial_check =
            PartialCheck { passed: partial_check.passed + u8::from(is_intact), ..PartialCheck::default() };
        resource.on_write_locked(write);
    } else if result.is_ok() && !partial_check.has_tried_healing {
        resource.requests.writes[write].partial_check =
            PartialCheck { is_reading: false, has_tried_healing: true, ..partial_check };
        heal_first(resource, write, findings);
    } else if result.is_ok() || !check_on_peer(resource, write) {
        fail(resource, write);
    }
}

/// Repeats a check that has failed on a disk that stays attached. Returns false if no peer could serve it.
fn check_on_peer(resource: &mut Resource, write: WriteKey) -> bool {
    let has_peer = resource.up_to_date_peer(resource.requests.writes[write].volume).is_some();
    has_peer && next_block(resource, write).is_some_and(|block| begin_remote_read(resource, write, block))
}

fn heal_first(resource: &mut Resource, write: WriteKey, findings: Vec<Finding>) {
    let volume = resource.requests.writes[write].volume;
    let range = SectorRange { start: BlockIndex(findings[0].block).sector(), sectors: BLOCK_SECTORS };
    let origin = Origin::PartialWrite;
    let usage = Usage::Client;
    let place = Place::Local;
    let reader = Reader { origin, usage, place, range, data: Bytes::new(), findings };
    with_healing(resource, volume, |healing, cx| healing.resolve_read(cx, reader));
    wait_for_healing(resource, write);
}

/// Moves the write behind the lock of a healing job. All waiting writes move with it, so that overlapping ones keep their
/// order.
fn wait_for_healing(resource: &mut Resource, write: WriteKey) {
    let volume = resource.requests.writes[write].volume;
    let Resource { requests, volumes, .. } = &*resource;
    let waits = |it: &Write| it.volume == volume && it.local == Local::Waiting && !it.has_range_lock(volumes);
    let mut moved: Vec<WriteKey> =
        requests.writes.iter().filter(|(key, it)| *key == write || waits(it)).map(|(key, _)| key).collect();
    moved.sort_unstable_by_key(|key| requests.writes[*key].held.map(|held| held.arrival()));
    resource.requeue_local_writes(volume, &moved);
    // A job that has ended at once holds no lock whose release would continue the write.
    resource.ready.push_back((volume, Owner::Write(write)));
}

/// Fails a write that is on no up-to-date disk.
fn fail(resource: &mut Resource, write: WriteKey) {
    resource.requests.writes[write].unpin(&mut resource.volumes);
    let Write { volume, parent, held, .. } = resource.requests.writes.remove(write);
    resource.release_range_lock(volume, held.expect("a write that is not completed holds its interval"));
    resource.finish_piece(parent, Some(RequestError::Disk));
    resource.reply_to_deferred_reads(write, Some(RequestError::Disk));
}

#[cfg(test)]
mod tests {
    use shimai_model::units::Sector;

    use super::*;

    #[test]
    fn only_blocks_that_keep_some_of_their_sectors_are_partial() {
        let of = |start, sectors| partial_blocks(SectorRange { start: Sector(start), sectors }, 35).collect::<Vec<_>>();
        assert_eq!([of(9, 1), of(7, 18), of(0, 9), of(33, 2)], [vec![1], vec![0, 3], vec![1], vec![4]]);
        assert!(of(8, 16).is_empty() && of(32, 3).is_empty());
    }
}
