//! Measures `volume create`, the pause of a snapshot, and the failover of many volumes, on three members on the loopback
//! interface. It needs root, for a loop device.

#![allow(clippy::disallowed_methods, reason = "the cluster is polled")]

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::cluster::{Cluster, TIMEOUT, keep_writing, open, write};
use super::comparisons::seconds;
use super::file_system::FileSystem;
use super::{format_number, heading, median, setting};
use crate::steps::output;

/// The member that runs the commands. It has no copy.
const CLIENT: usize = 2;
const NODES: &str = "--nodes alpha,bravo";

pub(crate) fn volumes() -> Result<()> {
    let count = setting("SHIMAI_BENCH_VOLUMES", 250)?.max(2);
    let rounds = setting("SHIMAI_BENCH_ROUNDS", super::ROUNDS)?.max(1);
    heading(&["measurement", "result"]);
    measure_pools(rounds)?;
    measure_many_volumes(count)
}

pub(super) fn print_row(what: &str, value: f64, unit: &str) {
    println!("| {what} | {}{unit} |", format_number(value));
}

fn measure_pools(rounds: usize) -> Result<()> {
    let xfs = FileSystem::sparse_xfs()?;
    let cluster = Cluster::of_members(0)?;
    cluster.run_cli(CLIENT, &format!("pool create xfs --dir {}", xfs.path().join("pool").display()))?;
    measure_large_create(&cluster, ("xfs", "a directory on XFS"), rounds)?;
    measure_snapshots(&cluster, ("default", "copy"), rounds)?;
    measure_snapshots(&cluster, ("xfs", "reflink"), rounds)?;
    let Ok(thin_pool) = std::env::var("SHIMAI_BENCH_THIN_POOL") else {
        println!("| a thin pool | not measured: set SHIMAI_BENCH_THIN_POOL=VG/POOL |");
        return Ok(());
    };
    cluster.run_cli(CLIENT, &format!("pool create thin --lvm-thin {thin_pool}"))?;
    measure_large_create(&cluster, ("thin", "a thin pool"), rounds)?;
    measure_snapshots(&cluster, ("thin", "thin snapshot"), rounds)
}

fn measure_large_create(cluster: &Cluster, (pool, label): (&str, &str), rounds: usize) -> Result<()> {
    let mut times = Vec::new();
    for _ in 0..rounds {
        times.push(seconds(|| {
            cluster.run_cli(CLIENT, &format!("volume create large --size 1T --pool {pool} {NODES}"))
        })?);
        delete(cluster, "large")?;
    }
    print_row(&format!("`volume create` of 1 TiB in {label}, median"), median(times.into_iter()), " s");
    Ok(())
}

/// Takes snapshots of a full volume of 256 MiB while a client writes.
fn measure_snapshots(cluster: &Cluster, (pool, label): (&str, &str), rounds: usize) -> Result<()> {
    cluster.run_cli(CLIENT, &format!("volume create data --size 256M --pool {pool} {NODES}"))?;
    let volumes = wait_until_ready(cluster)?;
    let socket = cluster.path(&format!("{}/data.nbd", volumes[0]["primary"].as_str().context("no Primary")?))?;
    let uri = format!("nbd+unix:///data?socket={}", socket.display());
    output(Command::new("qemu-io").args(["-f", "raw", "-c", "write -P 1 0 256M", &uri]))?;
    let is_done = AtomicBool::new(false);
    let (taken, writes) = std::thread::scope(|scope| {
        let client = scope.spawn(|| keep_writing(&socket, &is_done));
        let taken = (0..rounds)
            .try_for_each(|round| cluster.run_cli(CLIENT, &format!("snapshot create data s{round}")).map(drop));
        is_done.store(true, Relaxed);
        (taken, client.join().expect("the client does not panic"))
    });
    taken?;
    ensure!(writes.failed == 0, "{} writes have failed", writes.failed);
    let snapshots = wait_until_ready(cluster)?[0]["snapshots"].as_array().cloned().unwrap_or_default();
    let pauses: Vec<f64> = snapshots.iter().filter_map(|it| Some(it["pause-micros"].as_f64()? / 1e3)).collect();
    ensure!(pauses.len() == rounds, "unexpected snapshots: {snapshots:?}");
    let longest = pauses.iter().copied().fold(0.0, f64::max);
    print_row(&format!("snapshot by {label}: pause, median"), median(pauses.into_iter()), " ms");
    print_row(&format!("snapshot by {label}: pause, longest of {rounds}"), longest, " ms");
    print_row(&format!("snapshot by {label}: longest write of a client"), writes.longest.as_secs_f64() * 1e3, " ms");
    delete(cluster, "data")
}

/// Deletes a volume once its clients have gone.
fn delete(cluster: &Cluster, name: &str) -> Result<()> {
    cluster.wait_for(CLIENT, &format!("volume delete {name} --yes"), "")
}

fn measure_many_volumes(count: usize) -> Result<()> {
    let mut cluster = Cluster::of_members(0)?;
    let create = |number| seconds(|| cluster.run_cli(CLIENT, &format!("volume create v{number} --size 8M {NODES}")));
    let times: Vec<f64> = (0..count).map(create).collect::<Result<_>>()?;
    let first = times[0];
    let last = times[count - 1];
    print_row(&format!("first `volume create` of {count}"), first, " s");
    print_row(&format!("last `volume create` of {count}"), last, " s");
    let sample = (count / 2).min(10);
    let [early, late] = [&times[..sample], &times[count - sample..]].map(|times| median(times.iter().copied()));
    print_row(&format!("the median of the last {sample}, divided by that of the first {sample}"), late / early, "");

    // The worst case: the member that fails serves every volume.
    cluster.run_cli(CLIENT, "node standby bravo --wait=120")?;
    cluster.run_cli(CLIENT, "node unstandby bravo")?;
    cluster.wait_for(1, &format!("status v{}", count - 1), "UpToDate")?;
    let served = wait_until_ready(&cluster)?.iter().filter(|volume| volume["primary"] == "alpha").count();
    let began = Instant::now();
    cluster.kill(0)?;
    for number in 0..count {
        let socket = cluster.path(&format!("bravo/v{number}.nbd"))?;
        while let Err(error) = open(&socket).and_then(write) {
            ensure!(began.elapsed() < TIMEOUT, "bravo does not serve v{number}: {error}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    let what = format!("from the kill of the member that serves {served} of {count} volumes to a write on each");
    print_row(&what, began.elapsed().as_secs_f64(), " s");
    Ok(())
}

/// Waits until every volume is served with both copies in sync, and returns the list of volumes.
pub(super) fn wait_until_ready(cluster: &Cluster) -> Result<Vec<Value>> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let volumes: Vec<Value> = serde_json::from_str(&cluster.run_cli(CLIENT, "volume list --json")?)?;
        let Some(waiting) = volumes.iter().find(|volume| volume["state"] != "ready") else { return Ok(volumes) };
        ensure!(Instant::now() < deadline, "a volume does not become ready: {waiting}");
        std::thread::sleep(Duration::from_millis(200));
    }
}
