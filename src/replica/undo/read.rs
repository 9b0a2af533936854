//! Reads an undo snapshot's image: saved blocks from its store, all others from the disk.
//!
//! An unsaved block may be overwritten during its disk read. It is always saved before that write starts, so a second
//! check after the read shows which source to use.

use std::collections::BTreeMap;

use bytes::Bytes;
use shimai_model::ids::RequestId;
use shimai_model::units::{BLOCK_SECTORS, SECTOR_BYTES, Sector, SectorRange};

use super::context::Context;
use super::snapshot::{Snapshots, StoreOperation};
use super::store::{StoreError, StoreStep};
use crate::action::{Action, Area, DiskOperation, LogLevel, RequestError};
use crate::disk::io::Pending;
use crate::event::DiskError;
use crate::healing::placeholder;
use crate::index::{VolumeIndex, key};
use crate::output::Output;
use crate::undo::state::UndoState;

/// The largest piece of a snapshot read, in sectors.
const PIECE_SECTORS: u64 = 2048;

key! {
    /// A read of an undo snapshot's image.
    UndoReadKey
}

/// A read of an undo snapshot's image in progress.
#[derive(Debug)]
pub(super) struct UndoRead {
    id: RequestId,
    volume: VolumeIndex,
    /// The snapshot's number.
    number: u64,
    /// The data read so far, by first sector.
    parts: BTreeMap<u64, Bytes>,
    /// The number of parts in flight, plus one while they are being submitted.
    parts_left: usize,
    error: Option<RequestError>,
}

impl Snapshots {
    /// Starts a client's read of the undo snapshot: the data that this node had before it was discarded.
    pub(crate) fn read_image(&self, context: &mut Context<'_>, id: RequestId, range: SectorRange) {
        let Some(live) = self.live.as_ref().filter(|live| range.end().0 <= live.sectors) else {
            return context.out.actions.push(Action::Reply { id, result: Err(RequestError::NoData) });
        };
        let volume = context.disk.volume;
        let number = live.number;
        let read = UndoRead { id, volume, number, parts: BTreeMap::new(), parts_left: 1, error: None };
        let read = context.io.undo_reads.insert(read);
        let mut start = range.start.0;
        while start < range.end().0 {
            let sectors = PIECE_SECTORS.min(range.end().0 - start);
            self.read_piece(context, read, SectorRange { start: Sector(start), sectors }, None);
            start += sectors;
        }
        context.io.finish_part(context.out, read);
    }

    /// Reads a range of the image from the store or the disk. `from_disk` is the range's disk data, if it has been read
    /// already.
    fn read_piece(&self, context: &mut Context<'_>, read: UndoReadKey, range: SectorRange, from_disk: Option<&Bytes>) {
        let number = context.io.undo_reads[read].number;
        let mut start = range.start.0;
        while start < range.end().0 {
            let state = &mut context.io.undo_reads[read];
            let Some(live) = self.live.as_ref().filter(|live| live.number == number) else {
                state.error = Some(RequestError::NoData);
                return;
            };
            let block = start / BLOCK_SECTORS;
            let (blocks, is_saved) = live.copies.uniform_run(block, range.end().0.div_ceil(BLOCK_SECTORS));
            let stop = ((block + blocks) * BLOCK_SECTORS).min(range.end().0);
            let bytes = (stop - start) * SECTOR_BYTES;
            match from_disk {
                _ if is_saved => {
                    state.parts_left += 1;
                    let operation = StoreOperation::Read { start: Sector(start), bytes };
                    context.store(number, StoreStep::Read { read, start }, operation);
                }
                Some(data) => {
                    let at = ((start - range.start.0) * SECTOR_BYTES) as usize;
                    state.parts.insert(start, data.slice(at..at + bytes as usize));
                }
                None if context.disk.usable().is_some() => {
                    state.parts_left += 1;
                    let range = SectorRange { start: Sector(start), sectors: stop - start };
                    let operation = DiskOperation::Read { area: Area::Data, offset: range.start.byte(), bytes };
                    context.disk.submit_direct(context.out, Pending::UndoRead(read, range), operation);
                }
                None => state.error = Some(RequestError::NoData),
            }
            start = stop;
        }
    }

    /// Handles the disk read of a part of the image. Blocks that were saved meanwhile are read from the store instead.
    pub(crate) fn on_image_read(
        &self,
        context: &mut Context<'_>,
        read: UndoReadKey,
        range: SectorRange,
        result: Result<Bytes, DiskError>,
    ) {
        match result {
            Ok(bytes) => self.read_piece(context, read, range, Some(&bytes)),
            Err(_) => context.io.undo_reads[read].error = Some(RequestError::Disk),
        }
        context.io.finish_part(context.out, read);
    }
}

impl UndoState {
    /// The volume whose snapshot is being read.
    pub(crate) fn undo_read_volume(&self, read: UndoReadKey) -> VolumeIndex {
        self.undo_reads[read].volume
    }

    pub(super) fn on_store_read(
        &mut self,
        out: &mut Output,
        read: UndoReadKey,
        start: u64,
        result: Result<Bytes, StoreError>,
    ) {
        match result {
            Ok(bytes) => _ = self.undo_reads[read].parts.insert(start, bytes),
            Err(reason) => {
                self.undo_reads[read].error = Some(RequestError::Disk);
                out.log(LogLevel::Error, format!("a snapshot cannot be read: {reason}"));
            }
        }
        self.finish_part(out, read);
    }

    /// Counts one part as done, and replies after the last.
    fn finish_part(&mut self, out: &mut Output, read: UndoReadKey) {
        let state = &mut self.undo_reads[read];
        state.parts_left -= 1;
        if state.parts_left > 0 {
            return;
        }
        let UndoRead { id, parts, error, .. } = self.undo_reads.remove(read);
        let is_damaged = parts.iter().any(|(start, data)| placeholder::is_in(data, Sector(*start)));
        let error = error.or(is_damaged.then_some(RequestError::Disk));
        let result = error.map_or_else(|| Ok(parts.into_values().collect()), Err);
        out.actions.push(Action::Reply { id, result });
    }
}
