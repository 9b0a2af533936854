//! A volume from `volume create`, on its own cluster of three members.

#![allow(clippy::disallowed_methods, reason = "the cluster is polled")]

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::cluster::{Cluster, HOSTS, TIMEOUT};
use super::comparisons::seconds;
use super::file_system::FileSystem;
use super::load::{Load, Sample};
use crate::steps::output;

/// Each poll starts a program, which takes CPU time from the daemons.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct CreatedVolume {
    pub(super) cluster: Cluster,
    pub(super) copies: usize,
    pub(super) mib: u64,
    pub(super) primary: usize,
    /// The byte that the last fill wrote. Each fill changes the data, so a resync cannot skip it as equal.
    pattern: u8,
}

/// Polls until `condition` holds, and returns false if `limit` passes first.
pub(super) fn poll(limit: Duration, mut condition: impl FnMut() -> Result<bool>) -> Result<bool> {
    let deadline = Instant::now() + limit;
    while !condition()? {
        if Instant::now() > deadline {
            return Ok(false);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(true)
}

impl CreatedVolume {
    /// Creates the volume `data` on the first `copies` members. `options` are further arguments of `volume create`.
    pub(super) fn new(cluster: Cluster, copies: usize, mib: u64, options: &str) -> Result<Self> {
        let nodes = HOSTS[..copies].join(",");
        cluster.run_cli(0, format!("volume create data --size {mib}M --nodes {nodes} {options}").trim_end())?;
        let mut volume = Self { cluster, copies, mib, primary: 0, pattern: 0 };
        volume.find_primary()?;
        volume.wait_until_redundant()?;
        Ok(volume)
    }

    /// Creates a volume with default options in a pool on `disk`, on a new cluster in this subnet.
    pub(super) fn with_defaults(disk: &FileSystem, subnet: u8, copies: usize, mib: u64) -> Result<Self> {
        let cluster = Cluster::of_members(subnet)?;
        let pool = disk.path().join(format!("pool{subnet}"));
        cluster.run_cli(0, &format!("pool create bench --dir {}", pool.display()))?;
        Self::new(cluster, copies, mib, "--pool bench")
    }

    /// Waits until a member is Primary, and records which.
    pub(super) fn find_primary(&mut self) -> Result<()> {
        let is_primary =
            |node: &usize| self.cluster.run_cli(*node, "role data").is_ok_and(|it| it.starts_with("Primary"));
        let mut found = None;
        poll(TIMEOUT, || {
            found = (0..self.copies).find(is_primary);
            Ok(found.is_some())
        })?;
        self.primary = found.context("no member becomes Primary")?;
        Ok(())
    }

    /// Moves the Primary role if the Raft leader has it, so that a crash of the Primary causes no election.
    pub(super) fn move_away_from_leader(&mut self) -> Result<()> {
        if self.json("cluster status --json")?["leader"] == HOSTS[self.primary] {
            self.cluster.run_cli(self.primary, &format!("volume move data {}", HOSTS[self.secondary()]))?;
        }
        self.find_primary()
    }

    pub(super) fn secondary(&self) -> usize {
        (self.primary + 1) % self.copies
    }

    pub(super) fn uri(&self) -> Result<String> {
        let socket = self.cluster.path(&format!("{}/data.nbd", HOSTS[self.primary]))?;
        Ok(format!("nbd+unix:///data?socket={}", socket.display()))
    }

    pub(super) fn run(&self, load: Load) -> Result<Sample> {
        let load = Load { range_bytes: load.range_bytes.min(self.mib << 20), ..load };
        load.run_at(&self.uri()?, || self.cluster.cpu_seconds())
    }

    /// Writes and flushes the start of the volume, and returns the MiB/s.
    pub(super) fn fill(&mut self, mib: u64) -> Result<f64> {
        self.pattern += 1;
        write_sequentially(&self.uri()?, mib, self.pattern)
    }

    fn json(&self, command: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.cluster.run_cli(self.primary, command)?)?)
    }

    /// Whether every copy is in the in-sync set.
    pub(super) fn is_redundant(&self) -> Result<bool> {
        let status = self.json("cluster status --json")?;
        Ok(status["volumes"][0]["current_on"].as_array().is_some_and(|nodes| nodes.len() == self.copies))
    }

    pub(super) fn wait_until_redundant(&self) -> Result<()> {
        ensure!(poll(TIMEOUT, || self.is_redundant())?, "the copies are not in sync after {TIMEOUT:?}");
        Ok(())
    }

    /// The most data that a copy lacks.
    pub(super) fn out_of_sync_mib(&self) -> Result<f64> {
        let status = self.json("status data --json")?;
        let peers = status[0]["connections"].as_array().into_iter().flatten();
        let kib = peers.filter_map(|peer| peer["peer_devices"][0]["out-of-sync"].as_u64()).max();
        Ok(kib.with_context(|| format!("no out-of-sync in {status}"))? as f64 / 1024.0)
    }
}

/// Writes 1 MiB at a time at depth 8 to an export, or with O_DIRECT to a file, and flushes. Returns the MiB/s.
pub(super) fn write_sequentially(target: &str, mib: u64, pattern: u8) -> Result<f64> {
    let arguments = format!("bench -w -f raw -t none -d 8 -s 1M -c {mib} --pattern {pattern}");
    Ok(mib as f64 / seconds(|| output(Command::new("qemu-img").args(arguments.split(' ')).arg(target)))?)
}
