//! Checked reads of an attached disk, for the thread of an image.
//!
//! The thread reads the data itself, and asks the event loop for the entries. That is exact for the granules that the
//! image has not saved yet, because all writes to them are held. Only healing passes, so the entries are fetched first.

use std::io;
use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use shimai_checksums::{Entry, Outcome, Request, Verdict, block_crc, blocks_of};
use shimai_io::block_file::BlockFile;
use shimai_io::buffer::{AlignedBuffer, BufferPool};
use shimai_model::units::BLOCK_BYTES;
use shimai_replica::checkpoints::GRANULE_BYTES;
use shimai_replica::event::DiskError;

/// How long the thread waits for healing. That needs the block's range lock, which a held write may have, and a write
/// that is held for 5 s ends the image.
const HEALING_TIMEOUT: Duration = Duration::from_secs(3);

/// A request from an image's thread to the event loop.
pub(crate) enum TableCall {
    Query(Request, mpsc::Sender<Result<Outcome, DiskError>>),
    /// Resolves these bytes with the other copies, and then drops the sender.
    Heal(Range<u64>, mpsc::Sender<()>),
    /// Asks whether another copy should be asked about blocks without a checksum.
    CanConfirm(mpsc::Sender<bool>),
}

/// Data with its entries.
pub(super) struct CheckedData {
    pub(super) data: AlignedBuffer,
    /// As from [`CheckedDisk::entries`].
    pub(super) entries: Vec<Entry>,
    /// The byte ranges that are unreadable, contradict their entries, or have lost them.
    suspect: Vec<Range<u64>>,
    first_damaged: Option<u64>,
    /// The error of a read that has given no good block, or that no table could narrow.
    disk_error: Option<io::Error>,
}

pub(crate) struct CheckedDisk {
    pub(super) file: BlockFile,
    pub(super) pool: BufferPool,
    table: Option<Box<dyn Fn(TableCall) + Send>>,
}

impl CheckedDisk {
    pub(crate) fn new(file: BlockFile, pool: BufferPool) -> Self {
        Self { file, pool, table: None }
    }

    pub(crate) fn with_table(self, call: impl Fn(TableCall) + Send + 'static) -> Self {
        Self { table: Some(Box::new(call)), ..self }
    }

    fn query(&self, request: Request) -> io::Result<Outcome> {
        let Some(call) = &self.table else { return Ok(Outcome::Done) };
        let (sender, reply) = mpsc::channel();
        call(TableCall::Query(request, sender));
        reply.recv().map_err(|_| io::Error::other("the resource is going down"))?.map_err(io::Error::other)
    }

    /// The entries of a byte range, or a single one that all its blocks have. Empty if the disk has no table.
    pub(super) fn entries(&self, bytes: &Range<u64>) -> io::Result<Vec<Entry>> {
        let outcome = self.query(Request::Entries(blocks_of(bytes)))?;
        Ok(if let Outcome::Entries(entries) = outcome { entries } else { Vec::new() })
    }

    /// The parts of the file's holes in which the table expects no data.
    pub(super) fn allowed_holes(&self, holes: Vec<Range<u64>>) -> Vec<Range<u64>> {
        match self.query(Request::Holes(holes.clone())) {
            Ok(Outcome::Holes(allowed)) => allowed,
            Ok(_) => holes,
            Err(_) => Vec::new(),
        }
    }

    /// The offset at which the table first expects data in a hole of the file, or else the hole's end.
    fn allowed_end(&self, hole: &Range<u64>) -> u64 {
        let allowed = self.allowed_holes(vec![hole.clone()]);
        allowed.first().filter(|first| first.start == hole.start).map_or(hole.start, |first| first.end)
    }

    pub(super) fn is_hole(&self, bytes: &Range<u64>) -> bool {
        self.file.is_hole(bytes) && self.allowed_end(bytes) == bytes.end
    }

    /// The end of the whole granules of the hole that contains `piece`, up to `most`.
    pub(super) fn hole_end(&self, piece: &Range<u64>, most: u64) -> io::Result<u64> {
        let data = self.file.next_data(piece.end).map_err(io::Error::other)?;
        let end = self.allowed_end(&(piece.end..data.map_or(most, |data| data.start).clamp(piece.end, most)));
        Ok(piece.end.max(end - end % GRANULE_BYTES))
    }

    /// Reads whole granules, and checks each block whose offset `is_stable`.
    fn read(&self, bytes: &Range<u64>, is_stable: impl Fn(u64) -> bool) -> io::Result<CheckedData> {
        let mut entries = self.entries(bytes)?;
        let length = (bytes.end - bytes.start) as usize;
        // The volume may end within a block of its store or of its table.
        let unit = if entries.is_empty() { self.file.offset_alignment() as usize } else { BLOCK_BYTES as usize };
        let mut data = self.pool.take(length.next_multiple_of(unit));
        let mut disk_error = None;
        if let Err(error) = self.file.read_at(&mut data, bytes.start) {
            entries = self.read_each_block(&mut data, bytes.start, &entries);
            disk_error = entries.iter().all(|entry| entry.is_bad()).then(|| io::Error::other(error));
        }
        let skips_unknown = entries.contains(&Entry::Unknown) && !self.can_confirm();
        let is_checked = |at: u64, entry: Entry| is_stable(at) && !(skips_unknown && entry == Entry::Unknown);
        let mut suspect = Vec::<Range<u64>>::new();
        let mut first_damaged = None;
        let blocks = bytes.clone().step_by(unit).zip(data.chunks(unit)).zip(entries.iter().cycle());
        for ((at, block), entry) in blocks.filter(|((at, _), entry)| is_checked(*at, **entry)) {
            let verdict = entry.verdict(block_crc(block));
            let end = bytes.end.min(at + BLOCK_BYTES);
            match suspect.last_mut() {
                _ if verdict == Verdict::Good => {}
                Some(last) if last.end == at => last.end = end,
                _ => suspect.push(at..end),
            }
            first_damaged = first_damaged.or((verdict == Verdict::Damaged).then_some(at));
        }
        data.resize(length);
        Ok(CheckedData { data, entries, suspect, first_damaged, disk_error })
    }

    /// Repeats a failed read for each block. An unreadable block gets zeroes, and a bad entry in the result.
    fn read_each_block(&self, data: &mut [u8], start: u64, entries: &[Entry]) -> Vec<Entry> {
        let offsets = (start..).step_by(BLOCK_BYTES as usize);
        let blocks = offsets.zip(data.chunks_mut(BLOCK_BYTES as usize)).zip(entries.iter().cycle());
        let read = |((at, block), entry): ((u64, &mut [u8]), &Entry)| {
            if self.file.read_at(block, at).is_ok() {
                return *entry;
            }
            block.fill(0);
            entry.after_read_error()
        };
        blocks.map(read).collect()
    }

    fn can_confirm(&self) -> bool {
        let Some(call) = &self.table else { return false };
        let (sender, reply) = mpsc::channel();
        call(TableCall::CanConfirm(sender));
        reply.recv().unwrap_or_default()
    }

    /// As `read`, but suspect blocks are first healed if `may_heal`. That becomes false when healing takes too long.
    pub(super) fn read_and_heal(
        &self,
        bytes: &Range<u64>,
        is_stable: impl Fn(u64) -> bool,
        may_heal: &mut bool,
    ) -> io::Result<CheckedData> {
        let first = self.read(bytes, &is_stable)?;
        let Some(call) = self.table.as_ref().filter(|_| *may_heal && !first.suspect.is_empty()) else {
            return first.unless_disk_failed();
        };
        let (sender, done) = mpsc::channel();
        first.suspect.into_iter().for_each(|run| call(TableCall::Heal(run, sender.clone())));
        drop(sender);
        *may_heal = done.recv_timeout(HEALING_TIMEOUT) != Err(RecvTimeoutError::Timeout);
        self.read(bytes, is_stable)?.unless_disk_failed()
    }
}

impl CheckedData {
    fn unless_disk_failed(mut self) -> io::Result<Self> {
        self.disk_error.take().map_or(Ok(self), Err)
    }

    /// The data, unless a checked block is damaged.
    pub(super) fn undamaged(self) -> io::Result<AlignedBuffer> {
        let Some(at) = self.first_damaged else { return Ok(self.data) };
        Err(io::Error::other(format!("the block at byte {at} is damaged and could not be healed; see `shimai why`")))
    }
}

#[cfg(test)]
mod tests {
    use shimai_io::block_file::Mode;

    use super::*;

    const BLOCK: [u8; BLOCK_BYTES as usize] = [1; BLOCK_BYTES as usize];

    /// Reads a range of a file of one block, whose second block is unreadable until healing appends it.
    fn read(blocks: Range<u64>, entry: Entry, mut may_heal: bool) -> (io::Result<CheckedData>, Vec<Range<u64>>) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (sender, healed) = mpsc::channel();
        std::fs::write(&file, BLOCK).unwrap();
        let disk = CheckedDisk::new(BlockFile::open(file.path(), Mode::default()).unwrap(), BufferPool::new());
        let disk = disk.with_table(move |call| match call {
            TableCall::Query(_, reply) => reply.send(Ok(Outcome::Entries(vec![entry]))).unwrap(),
            TableCall::CanConfirm(reply) => reply.send(true).unwrap(),
            TableCall::Heal(bytes, _) => {
                std::fs::write(&file, BLOCK.repeat(2)).unwrap();
                sender.send(blocks_of(&bytes)).unwrap();
            }
        });
        let result =
            disk.read_and_heal(&(blocks.start * BLOCK_BYTES..blocks.end * BLOCK_BYTES), |_| true, &mut may_heal);
        (result, healed.try_iter().collect())
    }

    #[test]
    fn unreadable_block_is_healed_or_reported_as_bad() {
        let crc = block_crc(&BLOCK);
        let (result, healed) = read(0..2, Entry::Sure(crc), true);
        assert_eq!(result.unwrap().undamaged().unwrap()[..], BLOCK.repeat(2));
        assert_eq!((healed.len(), &healed[0]), (1, &(1..2)));
        let unhealed = read(0..2, Entry::Sure(crc), false).0.unwrap();
        assert_eq!(unhealed.entries, [Entry::Sure(crc), Entry::Bad(crc)]);
        assert!(unhealed.undamaged().is_err() && read(1..2, Entry::Sure(crc), false).0.is_err());
    }

    #[test]
    fn block_that_has_lost_its_checksum_is_compared_with_the_other_copies() {
        assert_eq!(read(0..1, Entry::Unknown, true).1.first(), Some(&(0..1)));
    }
}
