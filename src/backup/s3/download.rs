//! Reads an object like a file, with ranged requests that grow while the reads are sequential.

use std::cell::RefCell;
use std::io::{self, Read, Seek, SeekFrom};
use std::rc::Rc;
use std::sync::Arc;

use super::client::{Client, S3Error};
use super::http::REPLY_BYTES_MAX;
use crate::activity;

/// The size of the first request, which covers the header of an image, and that of the first one after a seek.
const HEADER_BYTES: u64 = 16 << 10;
const SEEK_BYTES: usize = 128 << 10;

/// The reply to the last request. All objects of a store share it, so that a long chain needs no more memory than a short one.
#[derive(Default)]
pub(super) struct Window {
    key: String,
    start: u64,
    bytes: Vec<u8>,
}

pub(super) struct Download {
    client: Arc<Client>,
    window: Rc<RefCell<Window>>,
    key: String,
    size: u64,
    position: u64,
}

impl Download {
    pub(super) fn open(client: Arc<Client>, window: Rc<RefCell<Window>>, key: String) -> Result<Self, S3Error> {
        let (bytes, size) = client.read(&key, 0..HEADER_BYTES)?;
        window.replace(Window { key: key.clone(), start: 0, bytes });
        activity::record();
        Ok(Self { client, window, key, size, position: 0 })
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (start, mut window) = (self.position, self.window.borrow_mut());
        if start >= self.size {
            return Ok(0);
        }
        let held = if window.key == self.key { window.start..window.start + window.bytes.len() as u64 } else { 0..0 };
        if !held.contains(&start) {
            let grown = if start == held.end && !held.is_empty() { 4 * window.bytes.len() } else { 0 };
            let length = (grown.clamp(SEEK_BYTES, REPLY_BYTES_MAX) as u64).min(self.size - start);
            *window =
                Window { key: self.key.clone(), start, bytes: self.client.read(&self.key, start..start + length)?.0 };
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
