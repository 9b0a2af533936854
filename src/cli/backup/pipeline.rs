//! Keeps several requests in flight on one NBD connection, and returns the replies in request order.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use bytes::{Bytes, BytesMut};

use crate::cli::nbd::Connection;
use crate::cli::progress::{Progress, ProgressLine};
use crate::nbd::client::{Client, ClientEvent};

/// The reply timeout. It is longer than a failover delays requests.
const PATIENCE: Duration = Duration::from_secs(300);

pub(super) struct Pipeline {
    pub(super) connection: Connection,
    /// The cookies of the requests whose replies have not been taken yet.
    open: std::ops::Range<u64>,
    answers: BTreeMap<u64, Bytes>,
    line: ProgressLine<std::io::Stderr>,
    shown: Instant,
}

impl Pipeline {
    pub(super) fn new(connection: Connection) -> Self {
        Self {
            connection,
            open: 0..0,
            answers: BTreeMap::new(),
            line: ProgressLine::on_stderr(80),
            shown: Instant::now(),
        }
    }

    pub(super) fn ask(&mut self, encode: impl FnOnce(&mut Client, u64, &mut BytesMut)) {
        let (client, out) = self.connection.requests();
        encode(client, self.open.end, out);
        self.open.end += 1;
    }

    /// Waits for the reply to the oldest request. Fails if any request in flight has failed.
    pub(super) fn take(&mut self) -> Result<Bytes> {
        let oldest = self.open.next().expect("something was asked");
        loop {
            if let Some(answer) = self.answers.remove(&oldest) {
                return Ok(answer);
            }
            let events = self.connection.exchange(PATIENCE)?;
            ensure!(!events.is_empty(), "no reply within {} s", PATIENCE.as_secs());
            for event in events {
                if let ClientEvent::Reply { cookie, result } = event {
                    self.answers.insert(cookie, result.map_err(|(errno, words)| anyhow!("{words} (error {errno})"))?);
                }
            }
        }
    }

    /// Takes and discards replies until at most `left` requests are outstanding.
    pub(super) fn drain(&mut self, left: u64) -> Result<()> {
        (left..self.open.end - self.open.start).try_for_each(|_| self.take().map(drop))
    }

    /// Updates the progress line to byte `at`, at most once a second.
    pub(super) fn show(&mut self, sentence: &str, at: u64) {
        if self.shown.elapsed() > Duration::from_secs(1) {
            self.shown = Instant::now();
            let percent = Some(at as f64 * 100.0 / self.connection.bytes as f64);
            // Progress output is optional, so ignore write errors.
            let _ = self.line.show(&Progress { sentence, percent, rate_bytes_per_s: None, seconds_left: None });
        }
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        let _ = self.line.clear();
    }
}
