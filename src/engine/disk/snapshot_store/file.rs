//! One undo snapshot's file: appending, syncing, reading, and recovery after a crash.
//!
//! Invariants: every later [`StoreFile::open`] finds all data confirmed by [`StoreFile::sync`], or fails and leaves the
//! file unchanged. Data that is read matches the checksum that it was saved with.
//!
//! The durable length is written after each sync, and becomes durable itself with the next one. So after a power
//! failure, `open` may mistake damage in the very last batch for a torn tail. A seal syncs immediately to avoid this.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use shimai_model::destruction::Permit;
use shimai_model::units::{BLOCK_SECTORS, SECTOR_BYTES};
use shimai_replica::snapshot::{DiskMark, FoundSnapshot};

use super::error::StoreError;
use super::format::{
    BLOCK_BYTES, DURABLE_OFFSET, HEAD_BYTES, HEADER_BYTES, RecordHeader, RecordKind, SnapshotHeader, decode_head,
    decode_header, decode_marks, encode_blocks, encode_durable, encode_header, encode_marks, is_block_intact,
    peek_head, zeroes,
};

/// The location in the file of a run of saved blocks.
#[derive(Clone, Copy, Debug)]
struct BlockRun {
    blocks: u64,
    /// The file offset of the blocks' record, or `None` if the blocks are all zero.
    offset: Option<u64>,
}

/// An open undo snapshot file, with its in-memory index.
#[derive(Debug)]
pub(super) struct StoreFile {
    path: PathBuf,
    file: File,
    header: SnapshotHeader,
    /// The file offset for the next record.
    end: u64,
    /// The length of the file's durable prefix.
    durable: u64,
    index: BTreeMap<u64, BlockRun>,
    marks: Vec<DiskMark>,
    is_sealed: bool,
}

impl StoreFile {
    /// Creates a new file, and fails if it exists. It is durable after the first [`sync`](Self::sync).
    pub(super) fn create(path: &Path, header: SnapshotHeader) -> Result<Self, StoreError> {
        let failed = |error| StoreError::Io { path: path.to_owned(), error };
        let bytes = encode_header(&header)?;
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).mode(0o600).open(path).map_err(failed)?;
        if let Err(error) = file.write_all_at(&bytes, 0) {
            // A partial header would later look like a damaged snapshot.
            let _ = std::fs::remove_file(path);
            return Err(failed(error));
        }
        let end = HEADER_BYTES;
        let index = BTreeMap::new();
        let marks = Vec::new();
        Ok(Self { path: path.to_owned(), file, header, end, durable: HEADER_BYTES, index, marks, is_sealed: false })
    }

    /// Opens an existing file. Truncates any partial record that a crash left after the durable part.
    ///
    /// Returns `Ok(None)` if the snapshot was never sealed, and so is useless.
    pub(super) fn open(path: &Path) -> Result<Option<Self>, StoreError> {
        let failed = |error| StoreError::Io { path: path.to_owned(), error };
        let file = OpenOptions::new().read(true).write(true).open(path).map_err(failed)?;
        let length = file.metadata().map_err(failed)?.len();
        let mut bytes = zeroes(HEADER_BYTES.min(length));
        file.read_exact_at(&mut bytes, 0).map_err(failed)?;
        // Nothing is appended before the header is durable.
        if length <= HEADER_BYTES && bytes.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let (header, durable) = decode_header(&bytes).ok_or_else(|| StoreError::DamagedHeader(path.to_owned()))?;
        let index = BTreeMap::new();
        let marks = Vec::new();
        let path = path.to_owned();
        let end = HEADER_BYTES;
        let mut store = Self { path, file, header, end, durable, index, marks, is_sealed: false };
        store.read_index(length)?;
        if !store.is_sealed {
            return Ok(None);
        }
        store.file.set_len(store.end).map_err(|error| store.io_error(error))?;
        store.sync()?;
        Ok(Some(store))
    }

    fn io_error(&self, error: io::Error) -> StoreError {
        StoreError::Io { path: self.path.clone(), error }
    }

    fn read(&self, offset: u64, bytes: u64) -> Result<Vec<u8>, StoreError> {
        let mut buffer = zeroes(bytes);
        self.file.read_exact_at(&mut buffer, offset).map_err(|error| self.io_error(error))?;
        Ok(buffer)
    }

    /// Builds the index from the records, up to the first incomplete one. Fails if that lies within the durable part.
    fn read_index(&mut self, length: u64) -> Result<(), StoreError> {
        while let Some(head) = self.head_at(self.end, length)?
            && self.index_record(self.end, &head)?
        {
            self.end += head.record_bytes();
        }
        if self.end < self.durable {
            return Err(StoreError::DamagedTail { path: self.path.clone(), end: self.end, durable: self.durable });
        }
        Ok(())
    }

    fn head_at(&self, at: u64, length: u64) -> Result<Option<RecordHeader>, StoreError> {
        if at + HEAD_BYTES as u64 > length {
            return Ok(None);
        }
        let Some(head) = peek_head(&self.read(at, HEAD_BYTES as u64)?) else { return Ok(None) };
        if at + head.record_bytes() > length {
            return Ok(None);
        }
        let bytes = self.read(at, HEAD_BYTES as u64 + head.table_bytes())?;
        Ok(decode_head(&bytes).map(|(head, _)| head))
    }

    /// Adds a record to the index, or returns false if it is incomplete. Blocks in the durable part are verified only
    /// when they are read.
    fn index_record(&mut self, at: u64, head: &RecordHeader) -> Result<bool, StoreError> {
        let is_durable = at + head.record_bytes() <= self.durable;
        let payload_at = at + HEAD_BYTES as u64 + head.table_bytes();
        match head.kind {
            RecordKind::Zeroes => self.index_run(head, None),
            RecordKind::Blocks => {
                if !is_durable && !self.are_blocks_intact(at, head)? {
                    return Ok(false);
                }
                self.index_run(head, Some(at));
            }
            RecordKind::Seal | RecordKind::Mark => {
                let payload = self.read(payload_at, head.payload_bytes())?;
                let Some(marks) = decode_marks(&self.read(at, HEAD_BYTES as u64)?, &payload) else { return Ok(false) };
                self.marks = marks;
                self.is_sealed |= head.kind == RecordKind::Seal;
            }
        }
        Ok(true)
    }

    fn are_blocks_intact(&self, at: u64, head: &RecordHeader) -> Result<bool, StoreError> {
        let bytes = self.read(at, head.record_bytes())?;
        let Some((_, table)) = decode_head(&bytes) else { return Ok(false) };
        let blocks = bytes[HEAD_BYTES + table.len()..].chunks_exact(BLOCK_BYTES as usize);
        Ok(blocks.zip(0..).all(|(block, index)| is_block_intact(table, index, block)))
    }

    fn index_run(&mut self, head: &RecordHeader, offset: Option<u64>) {
        self.index.insert(head.first, BlockRun { blocks: head.count, offset });
    }

    pub(super) fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    /// Describes the snapshot for the replica.
    pub(super) fn describe(&self, number: u64) -> FoundSnapshot {
        let saved = self.index.iter().map(|(first, run)| (*first, run.blocks)).collect();
        FoundSnapshot { number, sectors: self.header.sectors, marks: self.marks.clone(), saved }
    }

    fn append(&mut self, record: &[u8]) -> Result<u64, StoreError> {
        let at = self.end;
        if let Err(error) = self.file.write_all_at(record, at) {
            // Remove the partial record, so that the next one starts at the same offset.
            let _ = self.file.set_len(at);
            return Err(self.io_error(error));
        }
        self.end += record.len() as u64;
        Ok(at)
    }

    /// Appends the old contents of the blocks from `first` on.
    pub(super) fn save(&mut self, first: u64, payload: &[u8]) -> Result<(), StoreError> {
        let mut record = Vec::with_capacity(payload.len() + (BLOCK_BYTES as usize));
        let head = encode_blocks(first, payload, &mut record);
        let at = self.append(&record)?;
        self.index_run(&head, (head.kind == RecordKind::Blocks).then_some(at));
        Ok(())
    }

    /// Marks the snapshot as complete. It syncs here, so that the next sync makes the recorded durable length itself
    /// durable.
    pub(super) fn seal(&mut self, mark: DiskMark) -> Result<(), StoreError> {
        self.is_sealed = true;
        self.write_marks(RecordKind::Seal, &[mark])?;
        self.sync()
    }

    /// Appends a record of the disk's generation and clean flag.
    pub(super) fn mark(&mut self, marks: &[DiskMark]) -> Result<(), StoreError> {
        self.write_marks(RecordKind::Mark, marks)
    }

    fn write_marks(&mut self, kind: RecordKind, marks: &[DiskMark]) -> Result<(), StoreError> {
        let mut record = Vec::new();
        encode_marks(kind, marks, &mut record);
        self.marks = marks.to_vec();
        self.append(&record).map(|_| ())
    }

    /// Makes all earlier records durable, and then writes the new durable length to the header.
    pub(super) fn sync(&mut self) -> Result<(), StoreError> {
        self.file.sync_data().map_err(|error| self.io_error(error))?;
        self.durable = self.end;
        self.file.write_all_at(&encode_durable(self.end), DURABLE_OFFSET).map_err(|error| self.io_error(error))
    }

    /// Reads `bytes` bytes of saved data from sector `start`, and verifies their checksums.
    pub(super) fn read_sectors(&self, start: u64, bytes: u64) -> Result<Vec<u8>, StoreError> {
        let end = start + bytes / SECTOR_BYTES;
        let mut out = Vec::with_capacity(bytes as usize);
        let mut sector = start;
        while sector < end {
            let block = sector / BLOCK_SECTORS;
            let found = self.index.range(..=block).next_back();
            let (first, run) = found
                .filter(|(first, run)| block < *first + run.blocks)
                .ok_or_else(|| StoreError::NeverSaved { path: self.path.clone(), block })?;
            let stop = (first + run.blocks).min(end.div_ceil(BLOCK_SECTORS));
            let blocks = self.read_blocks(*first, run, block..stop)?;
            let from = ((sector - block * BLOCK_SECTORS) * SECTOR_BYTES) as usize;
            let to = ((end.min(stop * BLOCK_SECTORS) - block * BLOCK_SECTORS) * SECTOR_BYTES) as usize;
            out.extend_from_slice(&blocks[from..to]);
            sector = stop * BLOCK_SECTORS;
        }
        Ok(out)
    }

    fn read_blocks(&self, first: u64, run: &BlockRun, range: std::ops::Range<u64>) -> Result<Vec<u8>, StoreError> {
        let skipped = range.start - first;
        let count = range.end - range.start;
        let Some(at) = run.offset else { return Ok(zeroes(count * BLOCK_BYTES)) };
        let head_bytes = self.read(at, HEAD_BYTES as u64 + 4 * run.blocks)?;
        let (_, table) =
            decode_head(&head_bytes).ok_or_else(|| StoreError::DamagedRecord { path: self.path.clone(), at })?;
        let data = at + head_bytes.len() as u64 + skipped * BLOCK_BYTES;
        let bytes = self.read(data, count * BLOCK_BYTES)?;
        for (block, index) in bytes.chunks_exact(BLOCK_BYTES as usize).zip(skipped..) {
            if !is_block_intact(table, index, block) {
                return Err(StoreError::DamagedBlock { path: self.path.clone(), block: first + index });
            }
        }
        Ok(bytes)
    }

    /// Deletes the file.
    pub(super) fn remove(permit: &Permit<&Self>) {
        let Self { path, file, .. } = permit.target();
        if let Err(error) = std::fs::remove_file(path) {
            // Truncate the file, or the next start would treat it as a complete snapshot.
            let _ = file.set_len(0).and_then(|()| file.sync_data());
            tracing::warn!(%error, path = %path.display(), "cannot remove an expired snapshot");
        }
    }
}
