//! Measures the cost of monitoring: write latency under health checks, and a metrics scrape of many volumes.
//!
//! A shared machine's speed varies by far more than 2 % within seconds. So the sides alternate in hundreds of short
//! turns on one connection, and comparing a side with itself shows the remaining noise.

#![allow(clippy::disallowed_methods, reason = "the monitoring clients are rate-limited")]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::affinity::{self, THIS_THREAD};
use super::comparisons::seconds;
use super::servers::{Server, Setup, Store};
use super::{COLUMNS, Measure, heading, many_rounds, rounds, row};

/// The length of a turn. It equals the daemon's cache time for a check result, so each turn pays for one refresh.
const SAMPLE_DURATION: Duration = Duration::from_millis(100);
const SAMPLES_PER_ROUND: usize = 60;
const BLOCK_BYTES: u32 = 4096;
/// The number of blocks that are written in rotation.
const BLOCKS: u64 = 4096;
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// The pause between scrapes, longer than the daemon's cache time.
const SCRAPE_INTERVAL: Duration = Duration::from_millis(300);

/// CPU sets: `data` for the writer and the resource threads, `checks` for the health checker and the control threads.
#[derive(Clone, Copy)]
struct CpuSets {
    data: CpuSet,
    checks: CpuSet,
}

impl CpuSets {
    fn split(all: CpuSet) -> Result<Self> {
        let [checks, data] = affinity::split(all)?;
        Ok(Self { data, checks })
    }

    fn pin_threads(&self, server: &Server) -> Result<()> {
        for process in &server.processes {
            affinity::pin_threads(process.id(), |name| if name == "control" { self.checks } else { self.data })?;
        }
        Ok(sched_setaffinity(THIS_THREAD, &self.data)?)
    }
}

/// The write latencies of one turn in microseconds, in ascending order.
pub(super) type Latencies = Vec<f64>;
pub(super) const MEDIAN: Measure<Latencies> = ("p50 µs", |it| it[it.len() / 2]);
pub(super) const MEAN: Measure<Latencies> = ("mean µs", |it| it.iter().sum::<f64>() / it.len() as f64);
const TAIL: Measure<Latencies> = ("p99 µs", |it| it[it.len() * 99 / 100]);

pub(crate) fn monitoring() -> Result<()> {
    heading(COLUMNS);
    let all = sched_getaffinity(THIS_THREAD)?;
    measure_health_checks("alone", Setup::standalone(Store::Memory), CpuSets { data: all, checks: all })?;
    measure_health_checks("protocol C", Setup::pair(Store::Memory), CpuSets { data: all, checks: all })?;
    measure_health_checks("protocol C, a spare core", Setup::pair(Store::Memory), CpuSets::split(all)?)?;
    sched_setaffinity(THIS_THREAD, &all)?;

    let [many, one] = [100, 1].map(|resources| {
        start_monitored_server(Setup { resources, bytes: 64 << 20, ..Setup::standalone(Store::Memory) })
    });
    let servers = [many?, one?];
    let [many, one] = rounds(|side| {
        std::thread::sleep(SCRAPE_INTERVAL);
        seconds(|| get(&servers[side].1, "/metrics"))
    })?;
    println!("{}", row("scrape, 100 volumes", ("ms", |it| it * 1e3), &many, ("1 volume", &one)));
    Ok(())
}

fn start_monitored_server(setup: Setup<'_>) -> Result<(Server, String)> {
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    Ok((Server::shimai(Setup { arguments_of_first: &["--http-listen", &address], ..setup })?, address))
}

fn measure_health_checks(name: &str, setup: Setup<'_>, cpu_sets: CpuSets) -> Result<()> {
    let (server, address) = start_monitored_server(setup)?;
    let mut volume = open(&server)?;
    sched_setaffinity(THIS_THREAD, &cpu_sets.checks)?;
    let addresses = [address, bare_server()?];
    cpu_sets.pin_threads(&server)?;
    let [with_checks, bare, alone, again] = many_rounds(SAMPLES_PER_ROUND, |side| match addresses.get(side) {
        Some(address) => with_health_checks(address, &cpu_sets.checks, || writes(&mut volume)),
        None => writes(&mut volume),
    })?;
    let job = format!("write 4 KiB, {name}, 1000 checks/s");
    for measure in [MEDIAN, MEAN, TAIL] {
        println!("{}", row(&job, measure, &with_checks, ("no checks", &alone)));
        println!("{}", row(&job, measure, &with_checks, ("checks of a bare socket", &bare)));
    }
    let floor = format!("{job} of a bare socket");
    println!("{}", row(&floor, MEDIAN, &bare, ("no checks", &alone)));
    println!("{}", row(&format!("write 4 KiB, {name}, no checks"), MEDIAN, &again, ("the same", &alone)));
    Ok(())
}

/// Starts a minimal HTTP responder and returns its address. It shows the cost of TCP and of the checker, which shares
/// the CPUs. It runs until this program exits.
fn bare_server() -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 256]).and_then(|_| stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n"));
        }
    });
    Ok(address)
}

/// Connects to the server's default NBD export, by `EXPORT_NAME` and without zeroes (`docs/reference/nbd.md`).
fn open(server: &Server) -> Result<UnixStream> {
    let mut volume = UnixStream::connect(server.path("alpha/r0.nbd"))?;
    volume.write_all(b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\0")?;
    volume.read_exact(&mut [0; 18 + 10])?;
    Ok(volume)
}

/// Writes one block at a time for one `SAMPLE_DURATION`, and returns the latencies.
pub(super) fn writes(volume: &mut UnixStream) -> Result<Latencies> {
    let started_at = Instant::now();
    let mut latencies = Vec::new();
    let mut reply = [0; 16];
    while started_at.elapsed() < SAMPLE_DURATION {
        let offset = (latencies.len() as u64 % BLOCKS * u64::from(BLOCK_BYTES)).to_be_bytes();
        let magic_and_write = &b"\x25\x60\x95\x13\0\0\0\x01"[..];
        let cookie = offset;
        let request =
            [magic_and_write, &cookie, &offset, &BLOCK_BYTES.to_be_bytes(), &[1; BLOCK_BYTES as usize]].concat();
        latencies.push(seconds(|| Ok(volume.write_all(&request).and_then(|()| volume.read_exact(&mut reply))?))? * 1e6);
        ensure!(reply[4..8] == [0; 4], "a write has failed: {reply:?}");
    }
    latencies.sort_by(f64::total_cmp);
    Ok(latencies)
}

fn with_health_checks<T>(address: &str, from: &CpuSet, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let balancer = scope.spawn(|| {
            sched_setaffinity(THIS_THREAD, from)?;
            let mut due = Instant::now();
            while !is_done.load(Relaxed) {
                get(address, "/health")?;
                due += CHECK_INTERVAL;
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
            }
            Ok(())
        });
        let done = work();
        is_done.store(true, Relaxed);
        balancer.join().expect("it does not panic").and(done)
    })
}

/// Sends a GET on a new connection, as HAProxy does, and requires status 200.
fn get(address: &str, path: &str) -> Result<()> {
    let mut stream = TcpStream::connect(address)?;
    let mut reply = String::new();
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
    stream.read_to_string(&mut reply)?;
    ensure!(reply.starts_with("HTTP/1.0 200"), "{path}: {reply}");
    Ok(())
}
