//! Checks that a disk returns what was written to it.

use std::io;
use std::ops::Range;

use crate::error::ChainError;
use crate::store::Disk;

/// The number of bytes written between two flushes. A large backlog would delay the cluster log on the same disk.
const UNFLUSHED_BYTES_MAX: u64 = 16 << 20;

/// A disk whose flush reads the new data again. The writes between two flushes must not overlap.
pub struct ReadBack {
    disk: Box<dyn Disk>,
    /// The range and the checksum of each write since the last flush.
    unverified: Vec<(Range<u64>, u32)>,
    unflushed_bytes: u64,
}

impl ReadBack {
    pub fn new(mut disk: Box<dyn Disk>) -> io::Result<Self> {
        // Readahead would fill the cache for preallocated ranges, which then no longer count as holes.
        disk.avoid_readahead()?;
        Ok(Self { disk, unverified: Vec::new(), unflushed_bytes: 0 })
    }

    pub const fn unflushed_bytes(&self) -> u64 {
        self.unflushed_bytes
    }

    /// Like [`Disk::write`], for a caller that must not wait for a flush.
    pub(crate) fn write_without_flush(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.disk.write(offset, bytes)?;
        self.unverified.push((offset..offset + bytes.len() as u64, crc32c::crc32c(bytes)));
        self.unflushed_bytes += bytes.len() as u64;
        Ok(())
    }

    pub(crate) fn flush_if_due(&mut self) -> io::Result<()> {
        if self.unflushed_bytes >= UNFLUSHED_BYTES_MAX { self.flush() } else { Ok(()) }
    }
}

impl Disk for ReadBack {
    fn size(&mut self) -> io::Result<u64> {
        self.disk.size()
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.disk.read(offset, bytes)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_without_flush(offset, bytes)?;
        self.flush_if_due()
    }

    fn flush(&mut self) -> io::Result<()> {
        self.disk.flush()?;
        self.unflushed_bytes = 0;
        let written = std::mem::take(&mut self.unverified);
        if !written.is_empty() {
            // The kernel keeps a unit of its cache that a range covers only in part.
            let size = self.disk.size()?;
            self.disk.drop_cache(0..size)?;
        }
        for (range, checksum) in written {
            let mut bytes = vec![0; (range.end - range.start) as usize];
            self.disk.read(range.start, &mut bytes)?;
            if crc32c::crc32c(&bytes) != checksum {
                return Err(ChainError::NotStored { offset: range.start }.into());
            }
        }
        Ok(())
    }

    fn zero(&mut self, range: Range<u64>) -> io::Result<()> {
        self.disk.zero(range)
    }

    fn next_data(&mut self, offset: u64) -> u64 {
        self.disk.next_data(offset)
    }
}
