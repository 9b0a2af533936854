//! Keeps several requests in flight on one NBD connection, and returns the replies in request order.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use bytes::{Bytes, BytesMut};

use super::Output;
use crate::client::nbd::Connection;
use crate::nbd::client::{Client, ClientEvent};

/// The reply timeout. It is longer than a failover delays requests.
const REPLY_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct Pipeline<'a> {
    pub(crate) connection: Connection,
    /// The cookies of the requests whose replies have not been taken yet.
    pending: std::ops::Range<u64>,
    replies: BTreeMap<u64, Bytes>,
    report: &'a dyn Fn(Output),
    progress_shown_at: Instant,
}

impl<'a> Pipeline<'a> {
    pub(crate) fn new(connection: Connection, report: &'a dyn Fn(Output)) -> Self {
        Self { connection, pending: 0..0, replies: BTreeMap::new(), report, progress_shown_at: Instant::now() }
    }

    pub(crate) fn submit(&mut self, encode: impl FnOnce(&mut Client, u64, &mut BytesMut)) {
        let (client, out) = self.connection.requests();
        encode(client, self.pending.end, out);
        self.pending.end += 1;
    }

    /// Waits for the reply to the oldest request. Fails if any request in flight has failed.
    pub(crate) fn next_reply(&mut self) -> Result<Bytes> {
        let oldest = self.pending.next().expect("a request is pending");
        loop {
            if let Some(reply) = self.replies.remove(&oldest) {
                return Ok(reply);
            }
            let events = self.connection.exchange(REPLY_TIMEOUT)?;
            ensure!(!events.is_empty(), "no reply within {} s", REPLY_TIMEOUT.as_secs());
            for event in events {
                if let ClientEvent::Reply { cookie, result } = event {
                    self.replies.insert(cookie, result.map_err(|(errno, words)| anyhow!("{words} (error {errno})"))?);
                }
            }
        }
    }

    /// Takes and discards replies until at most `left` requests are outstanding.
    pub(crate) fn drain(&mut self, left: u64) -> Result<()> {
        (left..self.pending.end - self.pending.start).try_for_each(|_| self.next_reply().map(drop))
    }

    /// Reports the progress up to byte `at`, at most once a second.
    pub(crate) fn show_progress(&mut self, at: u64) {
        if self.progress_shown_at.elapsed() > Duration::from_secs(1) {
            self.progress_shown_at = Instant::now();
            (self.report)(Output::Percent(at as f64 * 100.0 / self.connection.bytes as f64));
        }
    }
}
