//! The unit in which a snapshot travels between nodes: how it is read, encoded and written. The disk accesses block.
//!
//! ```text
//! | data … | offset: 8 | zeroes: 8 | CRC-32C of all before: 4 |
//! ```
//!
//! Numbers are big-endian. From `offset` on, the snapshot has `zeroes` zero bytes and then `data`.

use std::io::{self, ErrorKind};
use std::path::Path;

use shimai_model::units;
use shimai_model::zeroes::is_zero;
use shimai_snapshot_chain::{Access, Chain, Disk, PlainFile, ReadBack};

/// The most data in a chunk. The thread that sends heartbeats encrypts it, which must take about a millisecond at most.
const DATA_BYTES_MAX: u64 = 1 << 20;

/// The most zeroes that are read for one chunk, so that the reply comes in time from a device that reports no holes.
const SCAN_BYTES_MAX: u64 = 32 << 20;

/// The unit in which unchanged data is left unwritten. It is the smallest chunk size of a thin pool.
const BLOCK_BYTES: usize = 64 << 10;

static ZEROES: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// A range of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Chunk {
    offset: u64,
    zeroes: u64,
    data: Vec<u8>,
}

impl Chunk {
    /// Reads the chunk at `offset` of a snapshot. It ends before a bad sector.
    pub(super) fn read(chain: &Chain, offset: u64) -> io::Result<Self> {
        let size = chain.bytes();
        if offset >= size {
            return Err(ErrorKind::InvalidInput.into());
        }
        let mut start = offset;
        for _ in 0..SCAN_BYTES_MAX / DATA_BYTES_MAX {
            start = chain.next_data(start)?;
            let end = size.min(start + DATA_BYTES_MAX);
            match chain.read(start..end) {
                Ok(data) if start < size && is_zero(&data) => start = end,
                Ok(data) => return Ok(Self { offset, zeroes: start - offset, data }),
                Err(error) => {
                    let chunk = Self { offset, zeroes: start - offset, data: readable_start(chain, start, end) };
                    return if chunk.end() > offset { Ok(chunk) } else { Err(error) };
                }
            }
        }
        Ok(Self { offset, zeroes: start - offset, data: Vec::new() })
    }

    /// Zeroes in place of the rest of the block at `offset`.
    pub(super) fn placeholder(offset: u64, size: u64) -> Self {
        Self { offset, zeroes: block_end(offset).min(size) - offset, data: Vec::new() }
    }

    /// The offset at which the zeroes end.
    pub(super) const fn data_start(&self) -> u64 {
        self.offset.saturating_add(self.zeroes)
    }

    /// The offset of the next chunk.
    pub(super) fn end(&self) -> u64 {
        self.data_start().saturating_add(self.data.len() as u64)
    }

    /// The bytes of a range of the snapshot, if the chunk has all of them.
    pub(super) fn bytes(&self, range: &std::ops::Range<u64>) -> Option<Vec<u8>> {
        if range.start < self.offset || range.end > self.end() {
            return None;
        }
        let [start, end] = [range.start, range.end].map(|at| at.saturating_sub(self.data_start()) as usize);
        let mut bytes = vec![0; (range.end - range.start) as usize - (end - start)];
        bytes.extend_from_slice(&self.data[start..end]);
        Some(bytes)
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = self.data;
        bytes.extend(self.offset.to_be_bytes());
        bytes.extend(self.zeroes.to_be_bytes());
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
        bytes
    }

    /// Returns `None` unless `bytes` are an intact chunk at `offset` of a snapshot that has `size` bytes.
    pub(super) fn decode(bytes: &[u8], offset: u64, size: u64) -> Option<Self> {
        let (checked, checksum) = bytes.split_last_chunk()?;
        let (rest, zeroes) = checked.split_last_chunk()?;
        let (data, found) = rest.split_last_chunk()?;
        let chunk = Self { offset: u64::from_be_bytes(*found), zeroes: u64::from_be_bytes(*zeroes), data: data.into() };
        let is_expected = chunk.offset == offset && offset < chunk.end() && chunk.end() <= size;
        (is_expected && crc32c::crc32c(checked) == u32::from_be_bytes(*checksum)).then_some(chunk)
    }
}

/// What a new disk holds before the chunks are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InitialContents {
    /// Zeroes, which stay unallocated.
    Zeroes,
    /// The data of another snapshot. Equal blocks stay shared with it.
    OtherSnapshot,
    /// Anything, so every block is written.
    Undefined,
}

/// Writes chunks to a new disk, and reads back what it has written.
pub(super) struct ChunkWriter<'a> {
    disk: ReadBack,
    initial: InitialContents,
    /// Called after each flush. An error ends the writing.
    may_continue: &'a dyn Fn() -> io::Result<()>,
}

impl<'a> ChunkWriter<'a> {
    pub(super) fn open(
        path: &Path,
        initial: InitialContents,
        may_continue: &'a dyn Fn() -> io::Result<()>,
    ) -> io::Result<Self> {
        Ok(Self { disk: ReadBack::new(Box::new(PlainFile::open(path, Access::Write)?))?, initial, may_continue })
    }

    pub(super) fn write(&mut self, chunk: &Chunk) -> io::Result<()> {
        let mut offset = chunk.offset;
        let data_start = chunk.data_start();
        while offset < data_start && self.initial != InitialContents::Zeroes {
            offset = self.disk.next_data(offset).min(data_start);
            let length = (BLOCK_BYTES as u64).min(data_start - offset);
            self.write_block(offset, &ZEROES[..length as usize])?;
            offset += length;
        }
        let mut blocks = (data_start..).step_by(BLOCK_BYTES).zip(chunk.data.chunks(BLOCK_BYTES));
        blocks.try_for_each(|(offset, block)| self.write_block(offset, block))
    }

    fn write_block(&mut self, offset: u64, block: &[u8]) -> io::Result<()> {
        let is_there = match self.initial {
            InitialContents::Zeroes => is_zero(block),
            InitialContents::OtherSnapshot => self.read_block(offset, block.len())? == block,
            InitialContents::Undefined => false,
        };
        if is_there || block.is_empty() {
            return Ok(());
        }
        self.disk.write(offset, block)?;
        if self.disk.unflushed_bytes() == 0 { (self.may_continue)() } else { Ok(()) }
    }

    fn read_block(&mut self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut block = vec![0; length];
        self.disk.read(offset, &mut block).map(|()| block)
    }

    /// Makes the written blocks durable, and checks that the disk returns them.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.disk.flush()
    }
}

fn block_end(offset: u64) -> u64 {
    (offset + 1).next_multiple_of(units::BLOCK_BYTES)
}

/// Reads from `offset` to `end`, or to the first unreadable block.
fn readable_start(chain: &Chain, mut offset: u64, end: u64) -> Vec<u8> {
    let mut data = Vec::new();
    while offset < end
        && let Ok(block) = chain.read_alone(offset..block_end(offset).min(end))
    {
        data.extend(block);
        offset = block_end(offset);
    }
    data
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::FileExt;

    use tempfile::NamedTempFile;

    use super::*;

    const MIB: u64 = 1 << 20;
    const SIZE: u64 = 6 * MIB + 4096;

    /// A sparse file with one byte at each of `offsets`.
    fn image(size: u64, offsets: &[u64]) -> NamedTempFile {
        let file = NamedTempFile::new().unwrap();
        file.as_file().set_len(size).unwrap();
        offsets.iter().for_each(|offset| file.as_file().write_all_at(&[7], *offset).unwrap());
        file
    }

    fn read(file: &NamedTempFile, offset: u64, size: u64) -> io::Result<Chunk> {
        Chunk::read(&Chain::of_image(file.path(), size)?, offset)
    }

    /// Copies `source` to `target`, and returns the number of blocks written.
    fn transfer(source: &NamedTempFile, target: &NamedTempFile, initial: InitialContents) -> usize {
        let mut writer = ChunkWriter::open(target.path(), initial, &|| Ok(())).unwrap();
        let mut offset = 0;
        while offset < SIZE {
            let chunk = Chunk::decode(&read(source, offset, SIZE).unwrap().encode(), offset, SIZE).unwrap();
            writer.write(&chunk).unwrap();
            offset = chunk.end();
        }
        let written = (writer.disk.unflushed_bytes() as usize).div_ceil(BLOCK_BYTES);
        writer.flush().unwrap();
        assert!(fs::read(source).unwrap() == fs::read(target).unwrap(), "{initial:?}");
        written
    }

    #[test]
    fn transfer_gives_equal_data_and_writes_only_what_the_new_disk_lacks() {
        let source = image(SIZE, &[2 * MIB + 5, SIZE - 1]);
        assert_eq!(transfer(&source, &image(SIZE, &[]), InitialContents::Zeroes), 2);
        assert_eq!(transfer(&source, &image(SIZE, &[0, 2 * MIB + 5, SIZE - 1]), InitialContents::OtherSnapshot), 1);
        let used = image(0, &[]);
        fs::write(&used, vec![9; SIZE as usize]).unwrap();
        assert_eq!(transfer(&source, &used, InitialContents::Undefined), 97);
    }

    #[test]
    fn hole_of_any_length_is_one_chunk_but_a_truncated_source_is_an_error() {
        let size = 1 << 40;
        let source = image(1 << 40, &[]);
        assert_eq!(read(&source, 0, size).unwrap(), Chunk { offset: 0, zeroes: size, data: Vec::new() });
        assert!(read(&source, 0, size + 1).is_err() && read(&source, size, size).is_err());
    }

    #[test]
    fn damaged_misplaced_or_empty_chunk_is_refused() {
        let bytes = Chunk { offset: 1, zeroes: 2, data: vec![3] }.encode();
        assert_eq!(bytes[..17], [3, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2]);
        assert_eq!(
            [(1, 4), (0, 4), (1, 3)].map(|(at, size)| Chunk::decode(&bytes, at, size).is_some()),
            [true, false, false]
        );
        for index in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[index] ^= 1;
            assert_eq!((Chunk::decode(&damaged, 1, 9), Chunk::decode(&bytes[..index], 1, 9)), (None, None));
        }
        assert_eq!(Chunk::decode(&Chunk { offset: 1, zeroes: 0, data: Vec::new() }.encode(), 1, 4), None);
    }

    #[test]
    fn writer_fails_if_the_disk_changes_a_block_or_its_caller_objects() {
        let target = image(32 * MIB, &[]);
        let is_full = || Err(io::Error::from(ErrorKind::StorageFull));
        let mut writer = ChunkWriter::open(target.path(), InitialContents::Zeroes, &is_full).unwrap();
        writer.write(&Chunk { offset: 0, zeroes: 0, data: vec![1; 512] }).unwrap();
        target.as_file().write_all_at(&[2], 9).unwrap();
        assert_eq!(writer.flush().unwrap_err().kind(), ErrorKind::InvalidData);
        let large = Chunk { offset: 0, zeroes: 0, data: vec![1; 16 << 20] };
        assert_eq!(writer.write(&large).unwrap_err().kind(), ErrorKind::StorageFull);
    }
}
