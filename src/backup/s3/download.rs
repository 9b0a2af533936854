//! Reads an object like a file, with ranged requests that grow while the reads are sequential.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, Read, Seek, SeekFrom};
use std::rc::Rc;
use std::sync::Arc;

use super::client::Client;
use super::error::S3Error;
use super::http::REPLY_BYTES_MAX;
use super::spool::Spool;

/// The size of the first request, which covers the header of an image.
const HEADER_BYTES: u64 = 16 << 10;
/// The size of the first request after a seek: an L2 table and its checksums, each with the 16 bytes that `age` adds.
const SEEK_BYTES: usize = 2 * ((64 << 10) + 16);

/// The reply to the last request. All objects of a store share it, so that a long chain needs no more memory than a short one.
#[derive(Default)]
pub(super) struct Window {
    key: String,
    start: u64,
    bytes: Vec<u8>,
    pub(super) spool: Option<Spool>,
}

pub(super) struct Download {
    client: Arc<Client>,
    window: Rc<RefCell<Window>>,
    key: String,
    size: u64,
    position: u64,
    /// Where earlier requests began. A table is read before the data in front of it, so the read-ahead ends there.
    starts: BTreeSet<u64>,
}

impl Download {
    pub(super) fn open(client: Arc<Client>, window: Rc<RefCell<Window>>, key: String) -> Result<Self, S3Error> {
        let (bytes, size) = client.read(&key, 0..HEADER_BYTES)?;
        window.replace_with(|old| Window { key: key.clone(), start: 0, bytes, spool: old.spool.take() });
        Ok(Self { client, window, key, size, position: 0, starts: BTreeSet::new() })
    }

    /// Returns the start and the bytes of a piece that has the current position.
    fn fetch(&mut self, length: usize, spool: &mut Option<Spool>) -> Result<(u64, Vec<u8>), S3Error> {
        let start = self.position;
        if let Some(piece) = spool.as_ref().and_then(|it| it.get(&self.key, start)) {
            return Ok(piece);
        }
        let limit = self.starts.range(start + 1..).next().map_or(self.size, |next| *next);
        let (bytes, size) = self.client.read(&self.key, start..limit.min(start.saturating_add(length as u64)))?;
        if size != self.size {
            return Err(S3Error::InvalidReply);
        }
        self.starts.insert(start);
        // A full disk only costs a second download.
        spool.take_if(|it| it.put(&self.key, start, &bytes).is_err());
        Ok((start, bytes))
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let start = self.position;
        let shared = Rc::clone(&self.window);
        let window = &mut *shared.borrow_mut();
        if start >= self.size {
            return Ok(0);
        }
        let held = if window.key == self.key { window.start..window.start + window.bytes.len() as u64 } else { 0..0 };
        if !held.contains(&start) {
            let grown = if start == held.end && !held.is_empty() { 4 * window.bytes.len() } else { 0 };
            (window.start, window.bytes) = self.fetch(grown.clamp(SEEK_BYTES, REPLY_BYTES_MAX), &mut window.spool)?;
            window.key.clone_from(&self.key);
        }
        let count = (&window.bytes[(start - window.start) as usize..]).read(buffer)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for Download {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        let position = match target {
            SeekFrom::Start(at) => Some(at),
            SeekFrom::End(offset) => self.size.checked_add_signed(offset),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
