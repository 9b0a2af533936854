//! The drill's test clients, which use the cluster continuously and measure how long they wait for a reply.
//!
//! A client has one or more endpoints, `nbd://HOST/EXPORT` or `http://HOST/`, and tries them in turn. On a volume it
//! reads the first block. If it may overwrite the volume, it writes self-identifying blocks instead, so that
//! acknowledged writes can be verified later.

use std::io::{Read, Write};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use parking_lot::Mutex;
use shimai_io::clock::pause;
use shimai_io::random::random_u64;
use shimai_nbd::client::ClientEvent;

use crate::nbd::{Connection, ExportAddress, connect_tcp};

/// The size of one read or write.
const BLOCK_BYTES: usize = 4096;
/// The number of blocks that a writing client overwrites repeatedly.
const BLOCKS: u64 = 64;
/// The number of bytes at the start of the volume that a writing client destroys.
pub(super) const OVERWRITTEN_BYTES: u64 = BLOCKS * BLOCK_BYTES as u64;
/// The timeout after which a client tries its next endpoint. A connection to a machine that lost power would hang
/// forever.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between requests, so that clients stay active without saturating the machine.
const REQUEST_PAUSE: Duration = Duration::from_millis(20);
/// The timeout for reading the written blocks back.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(60);

/// An endpoint that a client uses: an NBD export or an HTTP page.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Endpoint {
    Volume(ExportAddress),
    Page { host: String, port: u16, path: String },
}

/// A test client as given on the command line: one or more endpoints, separated by commas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSpec {
    name: String,
    endpoints: Vec<Endpoint>,
}

impl FromStr for ClientSpec {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let endpoints = text.split(',').map(parse_endpoint).collect::<anyhow::Result<_>>()?;
        Ok(Self { name: text.split(',').next().unwrap_or(text).to_owned(), endpoints })
    }
}

fn parse_endpoint(text: &str) -> anyhow::Result<Endpoint> {
    let Some(rest) = text.strip_prefix("http://") else {
        return text.parse().map(Endpoint::Volume).context("expected nbd://HOST[:PORT]/EXPORT or http://HOST[:PORT]/…");
    };
    let (server, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (host, port) = match server.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => {
            (host, port.parse().with_context(|| format!("invalid port {port:?}"))?)
        }
        _ => (server, 80),
    };
    if host.is_empty() {
        bail!("{text:?} names no host");
    }
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    Ok(Endpoint::Page { host, port, path: format!("/{path}") })
}

/// Tracks the times at which a client received replies.
#[derive(Debug)]
struct ReplyGaps {
    last: Instant,
    /// The longest gap between two replies since the last `reset_gaps`.
    longest: Duration,
}

impl ReplyGaps {
    fn record_reply(&mut self, now: Instant) {
        self.longest = self.longest.max(now.saturating_duration_since(self.last));
        self.last = self.last.max(now);
    }
}

/// The record of acknowledged writes, against which the volume is verified.
#[derive(Debug, Default)]
struct WriteLedger {
    /// Distinguishes this drill's blocks from those of an earlier one.
    seed: u64,
    /// The last sequence number used. A larger number is always a later write.
    last: u64,
    /// For each block, the highest acknowledged sequence number.
    acknowledged: Vec<u64>,
    count: u64,
}

impl WriteLedger {
    fn acknowledge(&mut self, block: u64, number: u64) {
        if let Some(known) = self.acknowledged.get_mut(block as usize) {
            *known = (*known).max(number);
        }
        self.count += 1;
    }
}

/// Generates a block's contents: the seed, block number and sequence number, repeated so that a torn write is detected.
fn block_contents(seed: u64, block: u64, number: u64) -> Vec<u8> {
    let words = [seed, block, number, seed ^ block ^ number].map(u64::to_le_bytes).concat();
    words.repeat(BLOCK_BYTES / words.len())
}

/// Returns the sequence number in a block, or `None` if the block is foreign, misplaced or torn.
fn sequence_number(seed: u64, block: u64, bytes: &[u8]) -> Option<u64> {
    let number = u64::from_le_bytes(bytes.get(16..24)?.try_into().ok()?);
    (bytes == block_contents(seed, block, number)).then_some(number)
}

/// The state shared between a client's thread and the drill.
struct ClientState {
    client: ClientSpec,
    reply_gaps: Mutex<ReplyGaps>,
    /// The write ledger, if this client writes.
    ledger: Option<Mutex<WriteLedger>>,
    should_stop: AtomicBool,
}

impl ClientState {
    fn record_reply(&self) {
        self.reply_gaps.lock().record_reply(Instant::now());
    }

    fn is_stopping(&self) -> bool {
        self.should_stop.load(Ordering::Relaxed)
    }

    /// Runs the client: uses an endpoint for as long as it replies, then moves to the next.
    fn run(&self) {
        while !self.is_stopping() {
            for endpoint in &self.client.endpoints {
                // After any error, continue with the next endpoint.
                let _ = match endpoint {
                    Endpoint::Volume(address) => self.use_volume(address),
                    Endpoint::Page { host, port, path } => self.use_page(host, *port, path),
                };
                pause(REQUEST_PAUSE);
            }
        }
    }

    fn use_volume(&self, address: &ExportAddress) -> anyhow::Result<()> {
        let mut connection = Connection::open_with_timeout(address, ENDPOINT_TIMEOUT)?;
        while !self.is_stopping() {
            match &self.ledger {
                None => drop(read_block(&mut connection, 0, ENDPOINT_TIMEOUT)?),
                Some(ledger) => {
                    let (seed, number) = {
                        let mut ledger = ledger.lock();
                        ledger.last += 1;
                        (ledger.seed, ledger.last)
                    };
                    let block = number % BLOCKS;
                    let (client, out) = connection.requests();
                    client.write(block, block * BLOCK_BYTES as u64, &block_contents(seed, block, number), false, out);
                    wait_for_reply(&mut connection, block, ENDPOINT_TIMEOUT)?;
                    ledger.lock().acknowledge(block, number);
                }
            }
            self.record_reply();
            pause(REQUEST_PAUSE);
        }
        connection.close();
        Ok(())
    }

    fn use_page(&self, host: &str, port: u16, path: &str) -> anyhow::Result<()> {
        while !self.is_stopping() {
            fetch(host, port, path)?;
            self.record_reply();
            pause(REQUEST_PAUSE);
        }
        Ok(())
    }

    /// Returns the number of blocks that lack an acknowledged write.
    fn count_lost_blocks(&self) -> anyhow::Result<u64> {
        let Some(ledger) = &self.ledger else { return Ok(0) };
        let started = Instant::now();
        loop {
            for endpoint in &self.client.endpoints {
                let Endpoint::Volume(address) = endpoint else { continue };
                match read_back(address, ledger) {
                    Ok(lost_blocks) => return Ok(lost_blocks),
                    Err(error) if started.elapsed() > READ_BACK_TIMEOUT => {
                        return Err(error.context("cannot read back the written data"));
                    }
                    Err(_) => pause(REQUEST_PAUSE),
                }
            }
        }
    }
}

/// Reads the written blocks back while the client keeps writing, and counts those that lack an acknowledged write.
fn read_back(address: &ExportAddress, ledger: &Mutex<WriteLedger>) -> anyhow::Result<u64> {
    let mut connection = Connection::open_with_timeout(address, ENDPOINT_TIMEOUT)?;
    let mut lost_blocks = 0;
    for block in 0..BLOCKS {
        // A read that starts now must see every write acknowledged so far.
        let (seed, known) = {
            let ledger = ledger.lock();
            (ledger.seed, ledger.acknowledged.get(block as usize).copied().unwrap_or_default())
        };
        if known > 0 {
            let bytes = read_block(&mut connection, block, ENDPOINT_TIMEOUT)?;
            lost_blocks += u64::from(sequence_number(seed, block, &bytes).is_none_or(|number| number < known));
        }
    }
    connection.close();
    Ok(lost_blocks)
}

fn read_block(connection: &mut Connection, block: u64, timeout: Duration) -> anyhow::Result<Vec<u8>> {
    let (client, out) = connection.requests();
    client.read(block, block * BLOCK_BYTES as u64, BLOCK_BYTES as u32, out);
    wait_for_reply(connection, block, timeout)
}

/// Waits for the answer to the only request in flight.
fn wait_for_reply(connection: &mut Connection, cookie: u64, timeout: Duration) -> anyhow::Result<Vec<u8>> {
    let deadline = Instant::now() + timeout;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            bail!("no reply within {timeout:?}");
        }
        for event in connection.exchange(left)? {
            if let ClientEvent::Reply { cookie: reply_cookie, result } = event
                && reply_cookie == cookie
            {
                return match result {
                    Ok(bytes) => Ok(bytes.to_vec()),
                    Err((code, words)) => bail!("the server replied with error {code}: {words}"),
                };
            }
        }
    }
}

fn fetch(host: &str, port: u16, path: &str) -> anyhow::Result<()> {
    let mut stream = connect_tcp(host, port, ENDPOINT_TIMEOUT)?;
    stream.set_read_timeout(Some(ENDPOINT_TIMEOUT))?;
    stream.set_write_timeout(Some(ENDPOINT_TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: shimai\r\nConnection: close\r\n\r\n")?;
    let mut response = Vec::new();
    // Only the start is needed; a longer page still counts as a reply.
    stream.take(BLOCK_BYTES as u64).read_to_end(&mut response)?;
    let head = String::from_utf8_lossy(&response);
    let status = head.strip_prefix("HTTP/1.").and_then(|rest| rest.split(' ').nth(1));
    match status.and_then(|status| status.parse::<u16>().ok()) {
        Some(200..=399) => Ok(()),
        _ => bail!("the status is {}", status.unwrap_or("none")),
    }
}

/// The running test clients. Dropping this stops each of them within its timeout.
pub(super) struct RunningClients(Vec<Arc<ClientState>>);

impl RunningClients {
    /// Starts each client in its own thread, in the calling thread's network namespace.
    pub(super) fn start(clients: &[ClientSpec], may_overwrite: bool) -> anyhow::Result<Self> {
        let mut all = Vec::new();
        for client in clients {
            let writes =
                may_overwrite && client.endpoints.iter().any(|endpoint| matches!(endpoint, Endpoint::Volume(_)));
            let seed = random_u64().context("cannot get random bytes")?;
            let ledger = WriteLedger { seed, acknowledged: vec![0; BLOCKS as usize], ..WriteLedger::default() };
            let shared = Arc::new(ClientState {
                client: client.clone(),
                reply_gaps: Mutex::new(ReplyGaps { last: Instant::now(), longest: Duration::ZERO }),
                ledger: writes.then(|| Mutex::new(ledger)),
                should_stop: AtomicBool::new(false),
            });
            let theirs = Arc::clone(&shared);
            std::thread::spawn(move || theirs.run());
            all.push(shared);
        }
        Ok(Self(all))
    }

    /// Resets the measurement of gaps between replies.
    pub(super) fn reset_gaps(&self) {
        for shared in &self.0 {
            let mut reply_gaps = shared.reply_gaps.lock();
            (reply_gaps.last, reply_gaps.longest) = (Instant::now(), Duration::ZERO);
        }
    }

    /// Returns each client's longest time without a reply since the last `reset_gaps`.
    pub(super) fn gaps(&self) -> Vec<(String, Duration)> {
        let gap = |shared: &Arc<ClientState>| {
            let reply_gaps = shared.reply_gaps.lock();
            (shared.client.name.clone(), reply_gaps.longest.max(reply_gaps.last.elapsed()))
        };
        self.0.iter().map(gap).collect()
    }

    /// Returns the name of a client that has had no reply since `moment`, if any.
    pub(super) fn without_reply_since(&self, moment: Instant) -> Option<&str> {
        let waits = |shared: &&Arc<ClientState>| shared.reply_gaps.lock().last <= moment;
        self.0.iter().find(waits).map(|shared| shared.client.name.as_str())
    }

    /// How many writes were acknowledged so far.
    pub(super) fn acknowledged(&self) -> u64 {
        self.0.iter().filter_map(|shared| shared.ledger.as_ref()).map(|ledger| ledger.lock().count).sum()
    }

    /// How many blocks lack a write that was acknowledged.
    pub(super) fn count_lost_blocks(&self) -> anyhow::Result<u64> {
        self.0.iter().map(|shared| shared.count_lost_blocks()).sum()
    }
}

impl Drop for RunningClients {
    fn drop(&mut self) {
        self.0.iter().for_each(|shared| shared.should_stop.store(true, Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_endpoints_are_parsed_and_invalid_ones_refused() {
        let client: ClientSpec = "http://web.example:8080/health,http://[::1]".parse().unwrap();
        let page = |host: &str, port, path: &str| Endpoint::Page { host: host.into(), port, path: path.into() };
        assert_eq!(client.endpoints, [page("web.example", 8080, "/health"), page("::1", 80, "/")]);
        let volume: ClientSpec = "nbd://10.0.0.1/data".parse().unwrap();
        assert!(matches!(&volume.endpoints[..], [Endpoint::Volume(_)]));
        for bad in ["", "http://", "10.0.0.1", "http://a:b/", "nbd://a/data,"] {
            assert!(bad.parse::<ClientSpec>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn longest_gap_between_replies_is_recorded() {
        let started = Instant::now();
        let after = |milliseconds| started + Duration::from_millis(milliseconds);
        let mut reply_gaps = ReplyGaps { last: started, longest: Duration::ZERO };
        [10, 30, 730, 740].into_iter().for_each(|moment| reply_gaps.record_reply(after(moment)));
        assert_eq!(reply_gaps.longest, Duration::from_millis(700));
    }

    #[test]
    fn stamp_identifies_its_write_and_detects_damage() {
        let mut bytes = block_contents(7, 3, 99);
        assert_eq!((bytes.len(), sequence_number(7, 3, &bytes)), (BLOCK_BYTES, Some(99)));
        assert_eq!(sequence_number(7, 4, &bytes), None, "misplaced");
        assert_eq!(sequence_number(8, 3, &bytes), None, "a block from an earlier drill is rejected");
        bytes[4000] ^= 1;
        assert_eq!(sequence_number(7, 3, &bytes), None, "torn");
        assert_eq!(sequence_number(7, 3, &[]), None);
    }

    #[test]
    fn late_acknowledgement_does_not_lower_the_ledger() {
        let mut ledger = WriteLedger { acknowledged: vec![0; 2], ..WriteLedger::default() };
        ledger.acknowledge(1, 9);
        ledger.acknowledge(1, 7);
        assert_eq!((ledger.acknowledged, ledger.count), (vec![0, 9], 2));
    }
}
