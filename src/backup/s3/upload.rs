//! Streams one file to S3 as a multipart upload. The first part is sent last, because it has the image's header.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use rusty_s3::S3Action;
use rusty_s3::actions::CreateMultipartUpload;

use super::client::{Client, IF_ABSENT, S3Error, field, unless_missing};
use crate::activity;
use crate::store::{backup_number, volume_number};

const PART_BYTES_MIN: u64 = 8 << 20;
/// S3 allows 10,000 parts. The rest is room for the tables of qcow2 and the tags of `age`.
const PARTS_PLANNED: u64 = 9900;
/// The size of the parts in flight, unless one part is larger.
const IN_FLIGHT_BYTES: usize = 32 << 20;
/// The beginning that distinguishes a file from that of another writer. It has the checkpoint, or the random header of `age`.
const FINGERPRINT_BYTES: usize = 512;

/// An upload, which is aborted if it is dropped before it is complete.
pub(super) struct Upload {
    client: Arc<Client>,
    key: String,
    id: String,
    part_bytes: usize,
    first: Vec<u8>,
    current: Vec<u8>,
    in_flight: VecDeque<JoinHandle<Result<String, S3Error>>>,
    /// The ETags in the order in which the parts were sent.
    tags: Vec<String>,
    bytes: u64,
    fingerprint: Vec<u8>,
    is_complete: bool,
}

impl Upload {
    pub(super) fn start(client: Arc<Client>, key: String, bytes_max: u64) -> Result<Self, S3Error> {
        let reply = client.create_upload(&key)?;
        let created = CreateMultipartUpload::parse_response(reply.text()).map_err(|_| S3Error::InvalidReply)?;
        Ok(Self {
            client,
            key,
            id: created.upload_id().into(),
            part_bytes: bytes_max.div_ceil(PARTS_PLANNED).max(PART_BYTES_MIN) as usize,
            first: Vec::new(),
            current: Vec::new(),
            in_flight: VecDeque::new(),
            tags: Vec::new(),
            bytes: 0,
            fingerprint: Vec::new(),
            is_complete: false,
        })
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

    /// Replaces the first bytes with `head`, and waits until the server has all parts.
    pub(super) fn finish(&mut self, head: &[u8]) -> io::Result<()> {
        if !self.current.is_empty() {
            self.send_current()?;
        }
        let mut first = std::mem::take(&mut self.first);
        first[..head.len()].copy_from_slice(head);
        self.fingerprint = first[..first.len().min(FINGERPRINT_BYTES)].to_vec();
        self.send(1, first)?;
        self.await_parts(0)?;
        self.tags.rotate_right(1);
        Ok(())
    }

    fn send_current(&mut self) -> io::Result<()> {
        let part = std::mem::take(&mut self.current);
        self.send(u16::try_from(2 + self.tags.len() + self.in_flight.len()).map_err(io::Error::other)?, part)
    }

    fn send(&mut self, number: u16, part: Vec<u8>) -> io::Result<()> {
        self.await_parts((IN_FLIGHT_BYTES / self.part_bytes).saturating_sub(1))?;
        let (client, key, id) = (Arc::clone(&self.client), self.key.clone(), self.id.clone());
        self.in_flight.push_back(thread::Builder::new().name("s3-part".into()).spawn(move || {
            let (bucket, credentials) = client.access();
            client
                .send(bucket.upload_part(credentials, &key, number, &id), None, part.into())?
                .header("etag")
                .map(str::to_owned)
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

    /// Creates the object from the parts, unless it exists.
    pub(super) fn complete(&mut self) -> Result<()> {
        let read = || unless_missing(self.client.read(&self.key, 0..FINGERPRINT_BYTES as u64));
        let mut stored = read()?;
        if stored.is_none() {
            let ((bucket, credentials), tags) = (self.client.access(), self.tags.iter().map(String::as_str));
            let action = bucket.complete_multipart_upload(credentials, &self.key, &self.id, tags);
            let completed = self.client.send(action.clone(), Some(IF_ABSENT), action.body().into());
            // A request whose reply was lost fails when it is repeated, so only the object shows the outcome.
            stored = read()?;
            if stored.is_none() {
                bail!(completed.err().unwrap_or(S3Error::InvalidReply));
            }
        }
        self.is_complete =
            stored.is_some_and(|(start, size)| start.starts_with(&self.fingerprint) && size == self.bytes);
        ensure!(self.is_complete, "another backup has taken this number in the meantime; repeat the backup");
        activity::record();
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        // A part that arrived after the abort could stay.
        self.in_flight.drain(..).for_each(|part| drop(part.join()));
        if !self.is_complete {
            // The next backup tries again.
            let _ = abort(&self.client, &self.key, &self.id);
        }
    }
}

fn abort(client: &Client, key: &str, id: &str) -> Result<(), S3Error> {
    let (bucket, credentials) = client.access();
    unless_missing(client.send(bucket.abort_multipart_upload(credentials, key, id), None, Bytes::new())).map(drop)
}

/// Aborts the uploads that killed backups have left below `prefix`. The caller has the lock.
pub(super) fn abort_leftovers(client: &Client, prefix: &str) -> Result<(), S3Error> {
    let ((bucket, credentials), mut markers) = (client.access(), None);
    loop {
        // `rusty_s3` has no action for ListMultipartUploads, which is a GET of the bucket.
        let mut action = bucket.get_object(credentials, "");
        action.query_mut().insert("uploads", "");
        action.query_mut().insert("prefix", prefix);
        if let Some((key, id)) = markers.clone() {
            action.query_mut().insert("key-marker", key);
            action.query_mut().insert("upload-id-marker", id);
        }
        let reply = client.send(action, None, Bytes::new())?;
        let page = reply.text();
        for (key, id) in page.split("<Upload>").skip(1).filter_map(|it| field(it, "Key").zip(field(it, "UploadId"))) {
            let names = key.strip_prefix(prefix).and_then(|path| path.split_once('/'));
            if names.is_some_and(|(directory, file)| backup_number(directory).and(volume_number(file)).is_some()) {
                abort(client, &key, &id)?;
                activity::record();
            }
        }
        let next = field(page, "NextKeyMarker").zip(field(page, "NextUploadIdMarker"));
        if field(page, "IsTruncated").as_deref() != Some("true") || next.is_none() || next == markers {
            return Ok(());
        }
        markers = next;
    }
}
