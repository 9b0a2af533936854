//! Reads an undo snapshot's image: saved blocks from its store, all others from the disk.
//!
//! An unsaved block may be overwritten during its disk read. It is always saved before that write starts, so a second
//! check after the read shows which source to use.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::snapshot::{StoreOperation, StorePending};
use crate::model::ids::RequestId;
use crate::model::units::{BLOCK_SECTORS, SECTOR_BYTES, Sector, SectorRange};
use crate::replica::Resource;
use crate::replica::action::{Action, Area, DiskOperation, RequestError};
use crate::replica::disk::io::Pending;
use crate::replica::event::DiskError;
use crate::replica::index::VolumeIndex;

/// The largest piece of a snapshot read, in sectors.
const PIECE_SECTORS: u64 = 2048;

/// A read of an undo snapshot's image in progress.
#[derive(Debug)]
pub(in crate::replica) struct UndoRead {
    id: RequestId,
    pub(in crate::replica) volume: VolumeIndex,
    number: u64,
    parts: BTreeMap<u64, Bytes>,
    left: usize,
    failed: Option<RequestError>,
}

impl Resource {
    /// Starts a client's read of the undo snapshot: the data that this node had before it was discarded.
    pub(in crate::replica) fn on_undo_request(&mut self, id: RequestId, volume: VolumeIndex, range: SectorRange) {
        let live = self.volumes[volume].snapshots.live.as_ref();
        let Some(live) = live.filter(|live| range.end().0 <= live.sectors) else {
            return self.out.actions.push(Action::Reply { id, result: Err(RequestError::NoData) });
        };
        let number = live.number;
        let read = UndoRead { id, volume, number, parts: BTreeMap::new(), left: 1, failed: None };
        let read = self.split_brain.undo_reads.insert(read);
        let mut start = range.start.0;
        while start < range.end().0 {
            let sectors = PIECE_SECTORS.min(range.end().0 - start);
            self.read_old(read, SectorRange { start: Sector(start), sectors }, None);
            start += sectors;
        }
        self.end_undo_part(read);
    }

    /// Reads a range of the image from the store or the disk. `found` is the range's disk data, if it has been read
    /// already.
    fn read_old(&mut self, read: usize, range: SectorRange, found: Option<&Bytes>) {
        let (volume, number) = (self.split_brain.undo_reads[read].volume, self.split_brain.undo_reads[read].number);
        let mut start = range.start.0;
        while start < range.end().0 {
            let Some(live) = self.volumes[volume].snapshots.live(number) else {
                self.split_brain.undo_reads[read].failed = Some(RequestError::NoData);
                return;
            };
            let block = start / BLOCK_SECTORS;
            let (blocks, is_saved) = live.copies.alike(block, range.end().0.div_ceil(BLOCK_SECTORS));
            let stop = ((block + blocks) * BLOCK_SECTORS).min(range.end().0);
            let bytes = (stop - start) * SECTOR_BYTES;
            match found {
                _ if is_saved => {
                    self.split_brain.undo_reads[read].left += 1;
                    let operation = StoreOperation::Read { start: Sector(start), bytes };
                    self.store(volume, number, StorePending::Undo { read, start }, operation);
                }
                Some(found) => {
                    let at = ((start - range.start.0) * SECTOR_BYTES) as usize;
                    let part = found.slice(at..at + bytes as usize);
                    self.split_brain.undo_reads[read].parts.insert(start, part);
                }
                None if self.volumes[volume].has_disk() => {
                    self.split_brain.undo_reads[read].left += 1;
                    let range = SectorRange { start: Sector(start), sectors: stop - start };
                    let operation = DiskOperation::Read { area: Area::Data, offset: range.start.byte(), bytes };
                    self.disk_operation(volume, Pending::UndoRead(read, range), operation);
                }
                None => self.split_brain.undo_reads[read].failed = Some(RequestError::NoData),
            }
            start = stop;
        }
    }

    pub(in crate::replica) fn on_undo_disk_read(
        &mut self,
        read: usize,
        range: SectorRange,
        result: Result<Bytes, DiskError>,
    ) {
        match result {
            Ok(bytes) => self.read_old(read, range, Some(&bytes)),
            Err(_) => self.split_brain.undo_reads[read].failed = Some(RequestError::Disk),
        }
        self.end_undo_part(read);
    }

    pub(in crate::replica) fn on_undo_stored(&mut self, read: usize, start: u64, result: Result<Bytes, String>) {
        match result {
            Ok(bytes) => _ = self.split_brain.undo_reads[read].parts.insert(start, bytes),
            Err(reason) => {
                self.split_brain.undo_reads[read].failed = Some(RequestError::Disk);
                self.log(crate::replica::action::LogLevel::Error, format!("a snapshot cannot be read: {reason}"));
            }
        }
        self.end_undo_part(read);
    }

    fn end_undo_part(&mut self, read: usize) {
        let state = &mut self.split_brain.undo_reads[read];
        state.left -= 1;
        if state.left > 0 {
            return;
        }
        let UndoRead { id, parts, failed, .. } = self.split_brain.undo_reads.remove(read);
        let result = failed.map_or_else(|| Ok(parts.into_values().collect()), Err);
        self.out.actions.push(Action::Reply { id, result });
    }
}
