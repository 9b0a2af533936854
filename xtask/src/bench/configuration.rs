//! What a large cluster configuration costs a volume that has nothing to do with it, and how much memory the arbiter needs.

#![allow(clippy::disallowed_methods, reason = "the cluster is polled, and the client has a pace")]

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use super::comparisons::seconds;
use super::servers::{Store, make_image, program};
use super::{format_number, heading, median};
use crate::steps::output;

const HOSTS: [&str; 3] = ["alpha", "bravo", "charlie"];
const ARBITER: usize = 2;
const ARBITER_MIB_MAX: f64 = 150.0;

/// For anything that the cluster does by itself.
const TIMEOUT: Duration = Duration::from_secs(120);
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// Two nodes with the volume `data`, and an arbiter, on the loopback interface.
struct Cluster {
    daemons: Vec<Child>,
    directory: TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for daemon in &mut self.daemons {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
    }
}

impl Cluster {
    fn start() -> Result<Self> {
        let mut cluster = Self { daemons: Vec::new(), directory: Store::Cached.temporary_directory()? };
        // Hold all ports until all are allocated, so that they differ.
        let ports: Vec<TcpListener> = (0..5).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
        let addresses = ports.into_iter().map(|port| port.local_addr()).collect::<Result<Vec<_>, _>>()?;
        let mut text = "resource data { protocol C;\n".to_owned();
        for (host, address) in HOSTS.iter().zip(&addresses[3..]) {
            let image = cluster.path(&format!("{host}.img"))?;
            make_image(&image, 16 << 20)?;
            text +=
                &format!("on {host} {{ address {address}; device minor 0; disk {image:?}; meta-disk internal; }}\n");
        }
        fs::write(cluster.path("shimai.conf")?, text + "}\n")?;
        for (node, host) in HOSTS.iter().enumerate() {
            let mut daemon = cluster.command("shimaid", node)?;
            daemon
                .arg("--state-dir")
                .arg(cluster.path(&format!("{host}-state"))?)
                .env("SHIMAI_LOG", "warn,openraft=off");
            if node == ARBITER {
                daemon.arg("--arbiter");
            } else {
                cluster.run_cli(node, "create-md --force data")?;
            }
            cluster.daemons.push(daemon.stdin(Stdio::null()).spawn()?);
            cluster.wait_for(node, "check liveness", "")?;
        }
        cluster.run_cli(0, &format!("cluster init bench --address {}", addresses[0]))?;
        for node in [1, ARBITER] {
            let token = cluster.path("token")?;
            fs::write(&token, cluster.run_cli(0, "cluster token")?)?;
            let mut join = cluster.command("shimai", node)?;
            join.args(["cluster", "join", "--address", &addresses[node].to_string()]).stdin(fs::File::open(token)?);
            let joined = join.output()?;
            ensure!(joined.status.success(), "{} cannot join: {joined:?}", HOSTS[node]);
        }
        cluster.run_cli(0, "resource create data volume promotable")?;
        cluster.wait_for(0, "primary --force --yes data", "")?;
        cluster.wait_for(0, "status", "up to date on [ alpha bravo ]")?;
        cluster.wait_for(0, "quorum status", "3 of 3")?;
        Ok(cluster)
    }

    fn path(&self, name: &str) -> Result<PathBuf> {
        Ok(std::path::absolute(self.directory.path().join(name))?)
    }

    fn command(&self, name: &str, node: usize) -> Result<Command> {
        let mut command = program(name);
        if name == "shimai" || node != ARBITER {
            command.arg("--config").arg(self.path("shimai.conf")?);
        }
        command.args(["--node", HOSTS[node], "--run-dir"]).arg(self.path(HOSTS[node])?);
        Ok(command)
    }

    fn run_cli(&self, node: usize, arguments: &str) -> Result<String> {
        output(self.command("shimai", node)?.args(["--timeout", "120"]).args(arguments.split(' ')))
    }

    /// Repeats a command until it succeeds and prints `expected`.
    fn wait_for(&self, node: usize, arguments: &str, expected: &str) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let reply = self.command("shimai", node)?.args(arguments.split(' ')).output()?;
            if reply.status.success() && String::from_utf8_lossy(&reply.stdout).contains(expected) {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "`shimai {arguments}` does not print {expected:?}: {reply:?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// The most that a daemon has had resident.
    fn peak_mib(&self, node: usize) -> Result<f64> {
        let text = fs::read_to_string(format!("/proc/{}/status", self.daemons[node].id()))?;
        let kib = text.split_once("VmHWM:").and_then(|(_, rest)| rest.split_whitespace().next());
        Ok(kib.context("the daemon has ended")?.parse::<f64>()? / 1024.0)
    }
}

/// What the client has seen.
#[derive(Default)]
struct WriteStatistics {
    done: u64,
    failed: u64,
    longest: Duration,
}

pub(crate) fn configuration() -> Result<()> {
    let setting = |name: &str, default: usize| {
        std::env::var(name).map_or(Ok(default), |text| text.parse()).with_context(|| format!("{name} is not a number"))
    };
    let (services, changes) =
        (setting("SHIMAI_BENCH_SERVICES", 990)?.max(2), setting("SHIMAI_BENCH_CHANGES", 200)?.max(1));
    let constraints = services * 2000 / 990;
    let cluster = Cluster::start()?;
    let (file, socket) = (cluster.path("large")?, cluster.path("alpha/data.nbd")?);
    fs::write(&file, commands(services, constraints))?;

    let is_done = AtomicBool::new(false);
    let (times, writes) = std::thread::scope(|scope| {
        let client = scope.spawn(|| keep_writing(&socket, &is_done));
        let times = reconfigure(&cluster, &file, changes);
        is_done.store(true, Relaxed);
        (times, client.join().expect("the client does not panic"))
    });
    let (load, probes, each_change) = times?;

    let goal = |text: &str, is_met: bool| format!("{text}{}", if is_met { "" } else { " **missed**" });
    let arbiter = cluster.peak_mib(ARBITER)?;
    heading(&[&format!("{services} services, {constraints} constraints, {changes} changes"), "result", "goal"]);
    println!("| `config load` | {} s | |", format_number(load));
    println!("| probes on both nodes | {} s | |", format_number(probes));
    println!("| one change, median | {} ms | |", format_number(median(each_change.into_iter()) * 1e3));
    println!(
        "| failed writes | {} of {} | {} |",
        writes.failed,
        writes.done + writes.failed,
        goal("0", writes.failed == 0)
    );
    println!("| longest write | {} ms | |", format_number(writes.longest.as_secs_f64() * 1e3));
    let limit = goal(&format!("< {ARBITER_MIB_MAX}"), arbiter < ARBITER_MIB_MAX);
    println!("| peak memory of the arbiter | {} MiB | {limit} |", format_number(arbiter));
    println!("| peak memory of the Primary | {} MiB | |", format_number(cluster.peak_mib(0)?));
    Ok(())
}

/// Disabled services, each after and with the one before it. Location constraints make up the number.
fn commands(services: usize, constraints: usize) -> String {
    let create =
        (0..services).map(|it| format!("resource create x{it} exec monitor=false start=true stop=true --disabled\n"));
    let chain = (1..services).flat_map(|it| {
        let before = it - 1;
        [
            format!("constraint colocation add x{it} with x{before}\n"),
            format!("constraint order x{before} then x{it}\n"),
        ]
    });
    let locations = (0..services).map(|it| format!("constraint location add likes{it} x{it} alpha 1\n"));
    create.chain(chain.chain(locations).take(constraints)).collect()
}

/// Loads the file and changes one option again and again. Returns the seconds of the load, the probes and each change.
fn reconfigure(cluster: &Cluster, file: &Path, changes: usize) -> Result<(f64, f64, Vec<f64>)> {
    let load = seconds(|| cluster.run_cli(0, &format!("config load {}", file.display())).map(drop))?;
    let is_idle = || -> Result<bool> {
        let status: serde_json::Value = serde_json::from_str(&cluster.run_cli(1, "cluster status --json")?)?;
        Ok(status["work"]["idle"].is_null() && status["work"]["doing"].as_array().is_some_and(Vec::is_empty))
    };
    let probes = seconds(|| {
        let deadline = Instant::now() + TIMEOUT;
        while !is_idle()? {
            ensure!(Instant::now() < deadline, "the probes have not ended after {TIMEOUT:?}");
            std::thread::sleep(Duration::from_secs(1));
        }
        Ok(())
    })?;
    // An election leaves the outcome of a change unknown. The daemons log it, and the change is repeated.
    let change = |number| seconds(|| cluster.wait_for(0, &format!("resource meta x1 priority={number}"), ""));
    Ok((load, probes, (1..=changes).map(change).collect::<Result<_>>()?))
}

/// Writes 4 KiB at a time, and connects again after a failure.
fn keep_writing(socket: &Path, is_done: &AtomicBool) -> WriteStatistics {
    let (mut writes, mut session) = (WriteStatistics::default(), None);
    while !is_done.load(Relaxed) {
        let started_at = Instant::now();
        session = session.map_or_else(|| open(socket), Ok).and_then(write).ok();
        *(if session.is_some() { &mut writes.done } else { &mut writes.failed }) += 1;
        writes.longest = writes.longest.max(started_at.elapsed());
        std::thread::sleep(WRITE_INTERVAL);
    }
    writes
}

/// Opens the default export with `NBD_OPT_EXPORT_NAME`.
fn open(socket: &Path) -> Result<UnixStream> {
    let mut volume = UnixStream::connect(socket)?;
    volume.set_read_timeout(Some(Duration::from_secs(20)))?;
    volume.write_all(b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\0")?;
    volume.read_exact(&mut [0; 18 + 10])?;
    Ok(volume)
}

fn write(mut volume: UnixStream) -> Result<UnixStream> {
    let (magic_and_write, cookie_and_offset, mut reply) = (&b"\x25\x60\x95\x13\0\0\0\x01"[..], [0; 16], [0; 16]);
    volume.write_all(&[magic_and_write, &cookie_and_offset, &4096_u32.to_be_bytes(), &[1; 4096]].concat())?;
    volume.read_exact(&mut reply)?;
    ensure!(reply[4..8] == [0; 4], "a write has failed: {reply:?}");
    Ok(volume)
}
