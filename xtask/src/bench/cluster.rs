//! A cluster of daemons on the loopback interface, and a client that keeps writing to one of its volumes.

#![allow(clippy::disallowed_methods, reason = "the cluster is polled, and the client is rate-limited")]

use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::servers::{Store, cpu_seconds, memory_mib, program};
use crate::steps::output;

pub(super) const HOSTS: [&str; 3] = ["alpha", "bravo", "charlie"];
pub(super) const ARBITER: usize = 2;

/// For anything that the cluster does by itself.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// Each member has its own address, because all copies of a created volume use the same port.
pub(super) fn member_address(subnet: u8, node: u8) -> IpAddr {
    IpAddr::from([127, 0, 17 + subnet, 1 + node])
}

/// The name of a member. The names sort in the order of the numbers.
pub(super) fn host(node: usize) -> String {
    HOSTS.get(node).map_or_else(|| format!("node{node:02}"), |name| (*name).to_owned())
}

/// The members. They are killed on drop.
pub(super) struct Cluster {
    daemons: Vec<Child>,
    has_arbiter: bool,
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
    pub(super) fn new(has_arbiter: bool) -> Result<Self> {
        Ok(Self { daemons: Vec::new(), has_arbiter, directory: Store::Cached.temporary_directory()? })
    }

    /// Starts three members without resources. Clusters that run together need different subnets.
    pub(super) fn of_members(subnet: u8) -> Result<Self> {
        Self::of_size(subnet, HOSTS.len())
    }

    /// Like `of_members`, with any number of members.
    pub(super) fn of_size(subnet: u8, count: usize) -> Result<Self> {
        let address = |node| TcpListener::bind((member_address(subnet, node), 0))?.local_addr();
        let mut cluster = Self::new(false)?;
        fs::write(cluster.path("shimai.conf")?, "")?;
        cluster.form(&(0..).take(count).map(address).collect::<Result<Vec<_>, _>>()?)?;
        cluster.wait_until_online()?;
        Ok(cluster)
    }

    pub(super) fn size(&self) -> usize {
        self.daemons.len()
    }

    pub(super) fn wait_until_online(&self) -> Result<()> {
        let names: Vec<String> = (0..self.size()).map(host).collect();
        self.wait_for(2, "status", &format!("Online: [ {} ]", names.join(" ")))
    }

    /// Starts the daemons with the configuration in `HOST.conf` or else `shimai.conf`, and joins them at these addresses.
    pub(super) fn form(&mut self, addresses: &[SocketAddr]) -> Result<()> {
        for node in 0..addresses.len() {
            self.daemons.push(self.spawn(node, &[])?);
            self.wait_for(node, "check liveness", "")?;
        }
        self.run_cli(0, &format!("cluster init bench --address {}", addresses[0]))?;
        for (node, address) in addresses.iter().enumerate().skip(1) {
            let token = self.path("token")?;
            fs::write(&token, self.run_cli(0, "cluster token")?)?;
            let mut join = self.command("shimai", node)?;
            join.args(["cluster", "join", "--address", &address.to_string()]).stdin(fs::File::open(token)?);
            let joined = join.output()?;
            ensure!(joined.status.success(), "{} cannot join: {joined:?}", host(node));
        }
        Ok(())
    }

    fn spawn(&self, node: usize, arguments: &[&str]) -> Result<Child> {
        let mut daemon = self.command("shimaid", node)?;
        daemon.args(arguments).arg("--state-dir").arg(self.path(&format!("{}-state", host(node)))?);
        daemon.env("SHIMAI_LOG", "warn,openraft=off").args(self.is_arbiter(node).then_some("--arbiter"));
        // The members share their pools, which may be on tmpfs.
        daemon.env("SHIMAI_ALLOW_UNSAFE_POOLS", "true");
        Ok(daemon.stdin(Stdio::null()).spawn()?)
    }

    /// Starts a daemon again after `kill` or `stop`.
    pub(super) fn restart(&mut self, node: usize) -> Result<()> {
        self.restart_with(node, &[])
    }

    pub(super) fn restart_with(&mut self, node: usize, arguments: &[&str]) -> Result<()> {
        self.daemons[node].wait()?;
        self.daemons[node] = self.spawn(node, arguments)?;
        Ok(())
    }

    /// Sends SIGTERM to a daemon, and waits until it has exited.
    pub(super) fn stop(&mut self, node: usize) -> Result<()> {
        kill(Pid::from_raw(self.process_id(node).try_into()?), Signal::SIGTERM)?;
        let status = self.daemons[node].wait()?;
        ensure!(status.success(), "the daemon of {} ended with {status}", host(node));
        Ok(())
    }

    fn is_arbiter(&self, node: usize) -> bool {
        self.has_arbiter && node == ARBITER
    }

    /// Sends SIGKILL to a daemon.
    pub(super) fn kill(&mut self, node: usize) -> Result<()> {
        Ok(self.daemons[node].kill()?)
    }

    pub(super) fn path(&self, name: &str) -> Result<PathBuf> {
        Ok(std::path::absolute(self.directory.path().join(name))?)
    }

    pub(super) fn command(&self, name: &str, node: usize) -> Result<Command> {
        let mut command = program(name);
        if name == "shimai" || !self.is_arbiter(node) {
            let own = self.path(&format!("{}.conf", host(node)))?;
            command.arg("--config").arg(if own.exists() { own } else { self.path("shimai.conf")? });
        }
        command.args(["--node", &host(node), "--run-dir"]).arg(self.path(&host(node))?);
        Ok(command)
    }

    pub(super) fn run_cli(&self, node: usize, arguments: &str) -> Result<String> {
        output(self.command("shimai", node)?.args(["--timeout", "120"]).args(arguments.split(' ')))
    }

    /// Repeats a command until it succeeds and prints `expected`.
    pub(super) fn wait_for(&self, node: usize, arguments: &str, expected: &str) -> Result<()> {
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

    pub(super) fn process_id(&self, node: usize) -> u32 {
        self.daemons[node].id()
    }

    /// The CPU time of all daemons so far.
    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        self.daemons.iter().map(cpu_seconds).sum()
    }

    pub(super) fn cpu_seconds_of(&self, node: usize) -> Result<f64> {
        cpu_seconds(&self.daemons[node])
    }

    /// The most that a daemon has had resident.
    pub(super) fn peak_mib(&self, node: usize) -> Result<f64> {
        memory_mib(self.process_id(node), "VmHWM:")
    }
}

/// What the client has seen.
#[derive(Default)]
pub(super) struct WriteStatistics {
    pub(super) done: u64,
    pub(super) failed: u64,
    pub(super) longest: Duration,
}

/// Writes 4 KiB at a time, and connects again after a failure.
pub(super) fn keep_writing(socket: &Path, is_done: &AtomicBool) -> WriteStatistics {
    let mut writes = WriteStatistics::default();
    let mut session = None;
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
pub(super) fn open(socket: &Path) -> Result<UnixStream> {
    let mut volume = UnixStream::connect(socket)?;
    volume.set_read_timeout(Some(Duration::from_secs(20)))?;
    volume.write_all(b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\0")?;
    volume.read_exact(&mut [0; 18 + 10])?;
    Ok(volume)
}

pub(super) fn write(mut volume: UnixStream) -> Result<UnixStream> {
    let magic_and_write = &b"\x25\x60\x95\x13\0\0\0\x01"[..];
    let cookie_and_offset = [0; 16];
    let mut reply = [0; 16];
    volume.write_all(&[magic_and_write, &cookie_and_offset, &4096_u32.to_be_bytes(), &[1; 4096]].concat())?;
    volume.read_exact(&mut reply)?;
    ensure!(reply[4..8] == [0; 4], "a write has failed: {reply:?}");
    Ok(volume)
}
