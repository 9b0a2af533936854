//! The `bench` command: loads a volume as an NBD client, and measures throughput and latency.
//!
//! Each connection has a thread and keeps `depth` requests in flight, replacing each completed one immediately. Flushes
//! are sent between the writes and measured separately. Latency is the time from request to reply.
//!
//! A rate is the completed requests divided by the time from the first request (sent once all connections are open) to
//! the last reply. Slow requests therefore do not count as if they had completed in time.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use shimai_control::private_request::Preview;
use shimai_io::descriptor_limit;
use shimai_io::random::random_u64;
use shimai_model::Error;
use shimai_nbd::client::ClientEvent;
use shimai_nbd::terms::UNPROTECTED;

use super::arguments::{Bench, Common, Target};
use super::histogram::Histogram;
use super::language::translated;
use super::nbd::{Connection, ExportAddress, ServerAddress};

/// How long to wait for replies before checking the clock.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// The timeout for outstanding replies after the measurement ends.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The alignment of request offsets.
const ALIGNMENT: u64 = 4096;

/// The type of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RequestType {
    Read,
    Write,
    Flush,
}

impl RequestType {
    const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Flush];

    const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Flush => "flush",
        }
    }
}

/// The measurements for one type of request.
#[derive(Clone, Debug, Default)]
struct RequestStats {
    latencies: Histogram,
    bytes: u64,
    errors: u64,
}

/// The measurements, by request type.
#[derive(Clone, Debug, Default)]
struct StatsByType(BTreeMap<RequestType, RequestStats>);

impl StatsByType {
    fn merge(&mut self, other: &Self) {
        for (kind, stats) in &other.0 {
            let own = self.0.entry(*kind).or_default();
            own.latencies.merge(&stats.latencies);
            own.bytes += stats.bytes;
            own.errors += stats.errors;
        }
    }
}

/// An xorshift generator for request offsets, where speed matters more than quality.
#[derive(Debug)]
pub(super) struct Random(u64);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(seed | 1)
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    /// Returns a random number below `bound`, which must not be 0.
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }
}

/// Runs `bench`, which measures a volume's I/O performance.
pub(super) fn bench(common: &Common, options: &Bench) -> anyhow::Result<u8> {
    let mut address = address(common, &options.volume)?;
    check(options)?;
    if reads_percent(options) < 100
        && let Some(refusal) = write_refusal(common, &address)?
    {
        if !options.force {
            remark!("shimai: {}", translated(&refusal.message));
            refusal.advice.iter().for_each(|advice| remark!("next: {advice}"));
            return Ok(refusal.kind.exit_code());
        }
        // A daemon of release 0.5.0 lacks this name, and accepts writes under the plain one.
        let unprotected = ExportAddress { export: format!("{}{UNPROTECTED}", address.export), ..address.clone() };
        if Connection::open(&unprotected).is_ok() {
            address = unprotected;
        }
    }
    let seed = random_u64().context("cannot get random bytes")?;
    let connections = connections(&address, options.connections)?;
    let started = Instant::now();
    let begin = |(number, connection): (u64, Connection)| {
        let options = options.clone();
        std::thread::spawn(move || worker(connection, &options, number, seed.wrapping_add(number << 32)))
    };
    let workers: Vec<_> = (0..).zip(connections).map(begin).collect();
    let mut all = StatsByType::default();
    let mut ended = started;
    for worker in workers {
        let (stats_by_type, last_reply) =
            worker.join().map_err(|_| anyhow::anyhow!("a connection's thread panicked"))??;
        all.merge(&stats_by_type);
        ended = ended.max(last_reply);
    }
    let seconds = (ended - started).as_secs_f64();
    if options.json {
        print_json(&all, seconds)
    } else {
        print_text(&all, seconds)
    }
    Ok(u8::from(all.0.values().any(|stats| stats.errors > 0)))
}

/// Resolves `volume`, an NBD URI or a resource on this node, to an NBD address.
fn address(common: &Common, volume: &str) -> anyhow::Result<ExportAddress> {
    if volume.contains("://") {
        return volume.parse();
    }
    let target: Target = volume.parse().map_err(|error: String| anyhow::anyhow!(error))?;
    let name = target.resource.context("name one resource")?;
    let endpoint = ServerAddress::Unix(common.run_dir.join(format!("{name}.nbd")));
    Ok(ExportAddress { server: endpoint, export: volume.to_owned() })
}

/// Asks the daemon whether a volume on its unix sockets has another writer. Its network listeners apply their own rules.
fn write_refusal(common: &Common, address: &ExportAddress) -> anyhow::Result<Option<Error>> {
    let ServerAddress::Unix(socket) = &address.server else { return Ok(None) };
    let is_own = |directory: &Path| directory.canonicalize().ok() == common.run_dir.canonicalize().ok();
    let resource = socket.file_name().and_then(|name| name.to_str()?.strip_suffix(".nbd"));
    let Some(resource) = resource.filter(|_| socket.parent().is_some_and(is_own)) else { return Ok(None) };
    let volume = address.export.split('@').next().unwrap_or_default();
    let Ok(volume) = volume.split_once('/').map_or("0", |(_, number)| number).parse() else { return Ok(None) };
    super::second_writer::refusal(common, Preview::Bench { resource: resource.into(), volume })
}

fn reads_percent(options: &Bench) -> u8 {
    match options.load.as_str() {
        "read" | "randread" => 100,
        "write" | "randwrite" => 0,
        _ => options.read_percent,
    }
}

fn check(options: &Bench) -> anyhow::Result<()> {
    for &bytes in &options.block_bytes {
        if bytes == 0 || !u64::from(bytes).is_multiple_of(512) || bytes > 32 << 20 {
            bail!("invalid request size {bytes}: expected a multiple of 512, up to 32 MiB");
        }
    }
    Ok(())
}

/// Opens all `count` connections before any of them is used.
fn connections(address: &ExportAddress, count: u32) -> anyhow::Result<Vec<Connection>> {
    // If the limit stays too low, opening a connection reports the error.
    let _ = descriptor_limit::raise();
    let hint = |number| if number > 1 { " (shimaid's limit is set by --nbd-max-clients)" } else { "" };
    let open =
        |number| Connection::open(address).with_context(|| format!("connection {number} of {count}{}", hint(number)));
    (1..=count).map(open).collect()
}

/// A request in flight.
struct InFlight {
    kind: RequestType,
    bytes: u32,
    since: Instant,
}

/// The load generator of one connection.
struct LoadWorker<'a> {
    options: &'a Bench,
    connection: Connection,
    random: Random,
    payload: Vec<u8>,
    range_bytes: u64,
    /// Where the next request of a sequential load goes.
    position: u64,
    writes_since_flush: u32,
    in_flight: BTreeMap<u64, InFlight>,
    next_cookie: u64,
    stats_by_type: StatsByType,
}

/// Runs the load on one connection. Returns its measurements and the time of its last reply.
fn worker(connection: Connection, options: &Bench, number: u64, seed: u64) -> anyhow::Result<(StatsByType, Instant)> {
    let range_bytes = options.range_bytes.unwrap_or(u64::MAX).min(connection.bytes);
    let largest = options.block_bytes.iter().copied().max().unwrap_or(4096);
    if range_bytes < u64::from(largest) {
        bail!("a volume of {range_bytes} bytes is too small for a request of {largest}");
    }
    let mut random = Random::new(seed);
    let payload = (0..largest.div_ceil(8)).flat_map(|_| random.next().to_ne_bytes()).collect();
    let mut worker = LoadWorker {
        options,
        connection,
        random,
        payload,
        range_bytes,
        // With a sequential load, each connection starts at a different offset.
        position: range_bytes / u64::from(options.connections) * number / ALIGNMENT * ALIGNMENT,
        writes_since_flush: 0,
        in_flight: BTreeMap::new(),
        next_cookie: 0,
        stats_by_type: StatsByType::default(),
    };
    worker.run(Instant::now() + Duration::from_secs(options.seconds))?;
    let last_reply = Instant::now();
    worker.connection.close();
    Ok((worker.stats_by_type, last_reply))
}

impl LoadWorker<'_> {
    fn run(&mut self, end: Instant) -> anyhow::Result<()> {
        loop {
            let now = Instant::now();
            while now < end && self.in_flight.len() < self.options.depth as usize {
                self.submit(now);
            }
            if self.in_flight.is_empty() {
                return Ok(());
            }
            if now > end + DRAIN_TIMEOUT {
                bail!("{} requests got no reply within {} s", self.in_flight.len(), DRAIN_TIMEOUT.as_secs());
            }
            for event in self.connection.exchange(POLL_TIMEOUT)? {
                if let ClientEvent::Reply { cookie, result } = event {
                    self.record_reply(cookie, result.is_ok());
                }
            }
        }
    }

    fn submit(&mut self, now: Instant) {
        let cookie = self.next_cookie;
        self.next_cookie += 1;
        let (kind, bytes) = self.choose_request();
        let offset = self.next_offset(bytes);
        let fua = self.random.below(100) < u64::from(self.options.fua_percent);
        let (client, out) = self.connection.requests();
        match kind {
            RequestType::Read => client.read(cookie, offset, bytes, out),
            RequestType::Write => {
                client.write(cookie, offset, self.payload.get(..bytes as usize).unwrap_or_default(), fua, out);
            }
            RequestType::Flush => client.flush(cookie, out),
        }
        self.in_flight.insert(cookie, InFlight { kind, bytes, since: now });
    }

    fn choose_request(&mut self) -> (RequestType, u32) {
        let sizes = &self.options.block_bytes;
        let size = sizes.get(self.random.below(sizes.len() as u64) as usize).copied().unwrap_or(4096);
        if self.random.below(100) < u64::from(reads_percent(self.options)) {
            return (RequestType::Read, size);
        }
        if self.options.flush_every > 0 && self.writes_since_flush >= self.options.flush_every {
            self.writes_since_flush = 0;
            return (RequestType::Flush, 0);
        }
        self.writes_since_flush += 1;
        (RequestType::Write, size)
    }

    fn next_offset(&mut self, bytes: u32) -> u64 {
        let bytes = u64::from(bytes);
        let last = (self.range_bytes - bytes) / ALIGNMENT;
        if self.options.load.starts_with("rand") {
            return self.random.below(last + 1) * ALIGNMENT;
        }
        if self.position + bytes > self.range_bytes {
            self.position = 0;
        }
        let position = self.position;
        self.position += bytes;
        position
    }

    fn record_reply(&mut self, cookie: u64, succeeded: bool) {
        let Some(InFlight { kind, bytes, since }) = self.in_flight.remove(&cookie) else { return };
        let stats = self.stats_by_type.0.entry(kind).or_default();
        if succeeded {
            stats.latencies.add(since.elapsed());
            stats.bytes += u64::from(bytes);
        } else {
            stats.errors += 1;
        }
    }
}

fn print_text(stats_by_type: &StatsByType, seconds: f64) {
    tell!(
        "{:<6} {:>10} {:>10} {:>9} {:>9} {:>9} {:>9} {:>9} {:>7}",
        "",
        "requests/s",
        "MiB/s",
        "p50",
        "p90",
        "p99",
        "p99.9",
        "max",
        "errors"
    );
    for kind in RequestType::ALL {
        let Some(stats) = stats_by_type.0.get(&kind) else { continue };
        let latencies = &stats.latencies;
        let percentile = |percent| format_latency(latencies.percentile(percent));
        tell!(
            "{:<6} {:>10.0} {:>10.1} {:>9} {:>9} {:>9} {:>9} {:>9} {:>7}",
            kind.name(),
            latencies.total() as f64 / seconds,
            stats.bytes as f64 / seconds / f64::from(1 << 20),
            percentile(50.0),
            percentile(90.0),
            percentile(99.0),
            percentile(99.9),
            format_latency(latencies.max()),
            stats.errors
        );
    }
}

fn print_json(stats_by_type: &StatsByType, seconds: f64) {
    let mut kinds = serde_json::Map::new();
    for (kind, stats) in &stats_by_type.0 {
        let latencies = &stats.latencies;
        let micros = |percent| latencies.percentile(percent).as_secs_f64() * 1e6;
        let row = serde_json::json!({
            "requests": latencies.total(),
            "requests_per_s": latencies.total() as f64 / seconds,
            "bytes_per_s": stats.bytes as f64 / seconds,
            "errors": stats.errors,
            "latency_us": {
                "p50": micros(50.0), "p90": micros(90.0), "p99": micros(99.0), "p99.9": micros(99.9),
                "max": latencies.max().as_secs_f64() * 1e6,
            },
        });
        kinds.insert(kind.name().to_owned(), row);
    }
    emit!("{}", serde_json::json!({ "seconds": seconds, "kinds": kinds }));
}

/// Formats a latency with its unit, such as `87 µs` or `1.5 ms`.
fn format_latency(latency: Duration) -> String {
    let micros = latency.as_secs_f64() * 1e6;
    match micros {
        micros if micros < 1000.0 => format!("{micros:.0} µs"),
        micros if micros < 1e6 => format!("{:.1} ms", micros / 1e3),
        micros => format!("{:.2} s", micros / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_are_shown_with_their_unit() {
        assert_eq!(format_latency(Duration::from_micros(87)), "87 µs");
        assert_eq!(format_latency(Duration::from_micros(1_540)), "1.5 ms");
        assert_eq!(format_latency(Duration::from_millis(2_500)), "2.50 s");
    }

    #[test]
    fn random_numbers_are_spread_and_below_the_bound() {
        let mut random = Random::new(7);
        let mut seen = [0; 10];
        (0..1000).for_each(|_| seen[random.below(10) as usize] += 1);
        assert!(seen.iter().all(|&count| count > 50), "{seen:?}");
    }
}
