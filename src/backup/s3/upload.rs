//! Streams one file to S3. One that is larger than a part is a multipart upload, whose first part is sent last, because it has
//! the image's header.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use hyper::Method;

use super::client::{Call, Client};
use super::error::{S3Error, unless_missing};
use super::xml::{self, field};
use crate::names::{backup_number, parse_file_name};

const PART_BYTES_MIN: u64 = 8 << 20;
/// S3 allows 10,000 parts. The rest is room for the tables of qcow2 and the tags of `age`.
const PARTS_PLANNED: u64 = 9900;
/// The size of the parts in flight, unless one part is larger.
const IN_FLIGHT_BYTES: usize = 32 << 20;

/// An upload, which is aborted if it is dropped before it is complete.
pub(super) struct Upload {
    client: Arc<Client>,
    key: String,
    is_image: bool,
    /// The id of the multipart upload, from its creation to its completion.
    id: Option<String>,
    part_bytes: usize,
    first: Vec<u8>,
    current: Vec<u8>,
    in_flight: VecDeque<JoinHandle<Result<String, S3Error>>>,
    /// The ETags in the order in which the parts were sent.
    tags: Vec<String>,
    bytes: u64,
}

impl Upload {
    pub(super) fn new(client: Arc<Client>, key: String, is_image: bool, bytes_max: u64) -> Self {
        Self {
            client,
            key,
            is_image,
            id: None,
            part_bytes: bytes_max.div_ceil(PARTS_PLANNED).max(PART_BYTES_MIN) as usize,
            first: Vec::new(),
            current: Vec::new(),
            in_flight: VecDeque::new(),
            tags: Vec::new(),
            bytes: 0,
        }
    }

    /// Takes as many bytes as fit into the current part, and returns their number.
    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.current.len() == self.part_bytes {
            self.send_current()?;
        }
        let part = if self.first.len() < self.part_bytes { &mut self.first } else { &mut self.current };
        let room = self.part_bytes - part.len();
        let count = bytes.len().min(room);
        part.try_reserve_exact(room)?;
        part.extend_from_slice(&bytes[..count]);
        self.bytes += count as u64;
        Ok(count)
    }

    /// Replaces the first bytes with `head`, and creates the object. Returns its size.
    pub(super) fn finish(mut self, head: &[u8]) -> io::Result<u64> {
        if !self.current.is_empty() {
            self.send_current()?;
        }
        let mut first = std::mem::take(&mut self.first);
        first[..head.len()].copy_from_slice(head);
        let uses_parts = self.id.is_some() || self.is_image && self.client.settings.always_uses_parts;
        if uses_parts {
            self.send(1, first)?;
            self.await_parts(0)?;
            self.tags.rotate_right(1);
            self.complete()?;
        } else {
            self.client.put(&self.key, self.is_image, first)?;
        }
        Ok(self.bytes)
    }

    /// Creates the multipart upload, unless it exists.
    fn id(&mut self) -> Result<String, S3Error> {
        if self.id.is_none() {
            let call = self.client.creation(Method::POST, &self.key, self.is_image).query("uploads", "");
            self.id = field(self.client.send(&call)?.text(), "UploadId");
        }
        self.id.clone().ok_or(S3Error::InvalidReply)
    }

    fn send_current(&mut self) -> io::Result<()> {
        let part = std::mem::take(&mut self.current);
        self.send(u16::try_from(2 + self.tags.len() + self.in_flight.len()).map_err(io::Error::other)?, part)
    }

    fn send(&mut self, number: u16, part: Vec<u8>) -> io::Result<()> {
        self.await_parts((IN_FLIGHT_BYTES / self.part_bytes).saturating_sub(1))?;
        let client = Arc::clone(&self.client);
        let key = self.key.clone();
        let id = self.id()?;
        self.in_flight.push_back(thread::Builder::new().name("s3-part".into()).spawn(move || {
            let call = Call::new(Method::PUT, &key).query("partNumber", &number.to_string()).query("uploadId", &id);
            client.send(&call.body(part))?.header("etag").map(str::to_owned).ok_or(S3Error::InvalidReply)
        })?);
        Ok(())
    }

    fn await_parts(&mut self, left: usize) -> Result<(), S3Error> {
        while self.in_flight.len() > left
            && let Some(oldest) = self.in_flight.pop_front()
        {
            self.tags.push(oldest.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok(())
    }

    fn complete(&mut self) -> Result<(), S3Error> {
        let id = self.id()?;
        let call = Call::new(Method::POST, &self.key).query("uploadId", &id).body(xml::completion(&self.tags).into());
        let sent = self.client.send(&call).and_then(|it| field(it.text(), "ETag").ok_or(S3Error::InvalidReply));
        self.client.settle_write(sent.map(drop), &self.key, self.bytes)?;
        self.id = None;
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        // A part that arrived after the abort could stay.
        self.in_flight.drain(..).for_each(|part| drop(part.join()));
        if let Some(id) = &self.id {
            // A later backup tries again.
            let _ = abort(&self.client, &self.key, id);
        }
    }
}

fn abort(client: &Client, key: &str, id: &str) -> Result<(), S3Error> {
    unless_missing(client.send(&Call::new(Method::DELETE, key).query("uploadId", id))).map(drop)
}

/// Aborts the uploads of the file `path` below `prefix`. Without a path, aborts the old uploads of all backups there, of which
/// some servers list none.
pub(super) fn abort_leftovers(client: &Client, prefix: &str, path: Option<&str>) -> Result<(), S3Error> {
    let wanted = format!("{prefix}{}", path.unwrap_or_default());
    let mut markers = None::<(String, String)>;
    loop {
        let mut call = Call::new(Method::GET, "").query("uploads", "").query("prefix", &wanted).optional();
        if let Some((key, id)) = &markers {
            call = call.query("key-marker", key).query("upload-id-marker", id);
        }
        let reply = client.send(&call)?;
        let page = reply.text();
        for upload in xml::elements(page, "Upload") {
            let (key, id) = field(upload, "Key").zip(field(upload, "UploadId")).ok_or(S3Error::InvalidReply)?;
            let names = key.strip_prefix(prefix).and_then(|path| path.split_once('/'));
            let is_ours = names.is_some_and(|(dir, file)| backup_number(dir).and(parse_file_name(file)).is_some());
            if is_ours && (key == wanted || field(upload, "Initiated").is_some_and(|it| it < reply.old_before())) {
                abort(client, &key, &id)?;
            }
        }
        let next = field(page, "NextKeyMarker").zip(field(page, "NextUploadIdMarker"));
        if field(page, "IsTruncated").as_deref() != Some("true") || next.is_none() || next == markers {
            return Ok(());
        }
        markers = next;
    }
}
