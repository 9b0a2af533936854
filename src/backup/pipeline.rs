//! Keeps several requests in flight on one NBD connection, and returns the replies in request order.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use bytes::{Bytes, BytesMut};
use shimai_client::nbd::Connection;
use shimai_nbd::client::{Client, ClientEvent, extents};

use super::qcow2::CLUSTER_BYTES;
use super::{Output, activity};

/// The size of one read. `READS_IN_FLIGHT_MAX` of them are in flight, so that the daemon reads while this process writes.
const READ_BYTES: u64 = 16 * CLUSTER_BYTES;
const READS_IN_FLIGHT_MAX: usize = 4;
/// The range that one block status request covers.
const QUERY_BYTES: u64 = 1 << 31;
/// The reply timeout. It is longer than a failover delays requests.
const REPLY_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct Pipeline<'a> {
    pub(crate) connection: Connection,
    /// The cookies of the requests whose replies have not been taken yet.
    pending: Range<u64>,
    replies: BTreeMap<u64, Bytes>,
    pub(crate) report: &'a dyn Fn(Output),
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
                activity::record();
                return Ok(reply);
            }
            let events = self.connection.exchange(REPLY_TIMEOUT)?;
            ensure!(!events.is_empty(), "no reply within {} s", REPLY_TIMEOUT.as_secs());
            self.store_replies(events)?;
        }
    }

    /// Waits until the socket has taken all submitted requests, so that their payloads do not accumulate in this process.
    pub(crate) fn send_all(&mut self) -> Result<()> {
        let events = self.connection.send_all(REPLY_TIMEOUT)?;
        self.store_replies(events)
    }

    fn store_replies(&mut self, events: Vec<ClientEvent>) -> Result<()> {
        for event in events {
            if let ClientEvent::Reply { cookie, result } = event {
                self.replies.insert(cookie, result.map_err(|(errno, words)| anyhow!("{words} (error {errno})"))?);
            }
        }
        Ok(())
    }

    /// Takes and discards replies until at most `left` requests are outstanding.
    pub(crate) fn drain(&mut self, left: u64) -> Result<()> {
        (left..self.pending.end - self.pending.start).try_for_each(|_| self.next_reply().map(drop))
    }

    /// Reads the dirty extents, or else those that are not known to be zero, in whole clusters. Passes each piece to `visit` after
    /// its offset, and returns the number of bytes.
    pub(crate) fn read_extents(
        &mut self,
        only_dirty: bool,
        visit: &mut dyn FnMut(u64, &[u8]) -> Result<()>,
    ) -> Result<u64> {
        let mut at = 0;
        let mut copied = 0;
        while at < self.connection.bytes {
            let ranges = self.next_extents(only_dirty, &mut at)?;
            copied += self.read_ranges(&ranges, visit)?;
        }
        Ok(copied)
    }

    /// Returns some of the ranges of [`Self::read_extents`] from `at` on, in order, and advances `at` beyond them.
    pub(crate) fn next_extents(&mut self, only_dirty: bool, at: &mut u64) -> Result<Vec<Range<u64>>> {
        let is_wanted = |flags: u32| if only_dirty { flags & 1 != 0 } else { flags & 2 == 0 };
        let size = self.connection.bytes;
        let first = *at;
        let mut covered = 0;
        let mut ranges = Vec::new();
        self.submit(|client, cookie, out| {
            client.block_status(cookie, first, QUERY_BYTES.min(size - first) as u32, out)
        });
        for extent in extents(self.next_reply()?) {
            let start = (*at - *at % CLUSTER_BYTES).max(covered);
            *at += extent.bytes;
            if is_wanted(extent.flags) {
                covered = at.next_multiple_of(CLUSTER_BYTES).min(size);
                ranges.push(start..covered);
            }
        }
        ensure!(*at > first, "the server returned no block status for byte {at}");
        *at = covered.max(*at);
        Ok(ranges)
    }

    /// Passes the data of `ranges` to `visit` in pieces, and returns the number of bytes.
    pub(crate) fn read_ranges(
        &mut self,
        ranges: &[Range<u64>],
        visit: &mut dyn FnMut(u64, &[u8]) -> Result<()>,
    ) -> Result<u64> {
        let reads = ranges.iter().flat_map(|range| {
            range.clone().step_by(READ_BYTES as usize).map(|from| from..range.end.min(from + READ_BYTES))
        });
        let mut unrequested = reads.clone();
        let mut copied = 0;
        for (turn, read) in reads.enumerate() {
            for next in unrequested.by_ref().take(if turn == 0 { READS_IN_FLIGHT_MAX } else { 1 }) {
                self.submit(|client, cookie, out| client.read(cookie, next.start, (next.end - next.start) as u32, out));
            }
            visit(read.start, &self.next_reply()?)?;
            copied += read.end - read.start;
            self.show_progress(read.end);
        }
        Ok(copied)
    }

    /// Reports the progress up to byte `at`, at most once a second.
    pub(crate) fn show_progress(&mut self, at: u64) {
        if self.progress_shown_at.elapsed() > Duration::from_secs(1) {
            self.progress_shown_at = Instant::now();
            (self.report)(Output::Percent(at as f64 * 100.0 / self.connection.bytes as f64));
        }
    }
}
