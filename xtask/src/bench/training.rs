//! The workload for which `cargo xtask dist` optimizes the program. It needs neither root nor another program.
//!
//! The compiler optimizes for size what this workload never runs, so a new data path needs its part here.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::PROGRAMS_VARIABLE;
use super::cluster::{Cluster, HOSTS, TIMEOUT};
use super::created_volume::{CreatedVolume, poll};
use super::servers::program;
use crate::run::OWN_PROGRAM;
use crate::steps::output;

/// This file, from the root of the workspace.
pub(crate) const SOURCE: &str = file!();

const VOLUME_MIB: u64 = 96;

const QUEUED_WRITES: &str = "--load randwrite --depth 24";
const LONG_WRITES: &str = "--load write --block-bytes 1048576 --depth 4 --flush-every 16";
const MIXED: &str = "--load randrw --block-bytes 512,4096,8192,65536 --depth 8 --connections 2 --fua-percent 10";

/// The arguments of `shimai bench`. Each load runs for one second.
const LOADS: [&str; 10] = [
    LONG_WRITES,
    "--load write --block-bytes 131072 --depth 6",
    "--load randwrite --depth 1",
    "--load randwrite --depth 1 --flush-every 1",
    "--load randwrite --block-bytes 16384 --depth 8 --flush-every 8",
    QUEUED_WRITES,
    MIXED,
    "--load randread --depth 1",
    "--load randread --depth 24",
    "--load read --block-bytes 524288 --depth 4",
];

/// The command that runs the workload on the programs in a directory.
pub(crate) fn command(programs: &Path) -> Command {
    let mut command = Command::new(&*OWN_PROGRAM);
    command.arg("train").env(PROGRAMS_VARIABLE, programs);
    command
}

pub(crate) fn train() -> Result<()> {
    for copies in [2, 3] {
        println!("Training on {copies} copies: requests, resyncs, snapshots and backups");
        let mut volume = CreatedVolume::new(Cluster::of_members(0)?, copies, VOLUME_MIB, "")?;
        // A killed process writes no counts, so the crash comes first.
        crash_primary(&mut volume)?;
        LOADS.iter().try_for_each(|load| run_load(&volume, load))?;
        resync(&mut volume)?;
        take_snapshots(&volume)?;
        back_up(&volume)?;
        if copies == 2 {
            run_without_io_uring(&mut volume)?;
        }
        (0..HOSTS.len()).try_for_each(|node| volume.cluster.stop(node))?;
    }
    Ok(())
}

fn run_load(volume: &CreatedVolume, load: &str) -> Result<()> {
    output(program("shimai").args(["bench", &volume.uri()?, "--seconds", "1"]).args(load.split(' '))).map(drop)
}

fn run_on_primary(volume: &CreatedVolume, command: &str) -> Result<()> {
    volume.cluster.run_cli(volume.primary, command).map(drop)
}

/// The copies then compare the extents of the activity log.
fn crash_primary(volume: &mut CreatedVolume) -> Result<()> {
    run_load(volume, QUEUED_WRITES)?;
    let crashed = volume.primary;
    volume.cluster.kill(crashed)?;
    volume.find_primary()?;
    ensure!(poll(TIMEOUT, || Ok(!volume.is_redundant()?))?, "the crashed copy stays in the in-sync set");
    volume.cluster.restart(crashed)?;
    volume.wait_until_redundant()?;
    volume.find_primary()
}

/// Has a Secondary miss writes and catch up beside a client, and then verifies all copies.
fn resync(volume: &mut CreatedVolume) -> Result<()> {
    let away = volume.secondary();
    volume.cluster.stop(away)?;
    run_load(volume, LONG_WRITES)?;
    volume.cluster.restart(away)?;
    run_load(volume, MIXED)?;
    volume.wait_until_redundant()?;
    run_on_primary(volume, "verify data --wait")
}

/// Takes a copy and two layers, the second beside a client, and merges them.
fn take_snapshots(volume: &CreatedVolume) -> Result<()> {
    run_on_primary(volume, "snapshot create data first")?;
    run_load(volume, QUEUED_WRITES)?;
    run_on_primary(volume, "snapshot create data second")?;
    run_load(volume, MIXED)?;
    std::thread::scope(|scope| {
        let client = scope.spawn(|| run_load(volume, MIXED));
        run_on_primary(volume, "snapshot create data third").and(client.join().expect("the client does not panic"))
    })?;
    ["second", "first"].iter().try_for_each(|name| run_on_primary(volume, &format!("snapshot delete data {name}")))
}

/// Takes a full and an incremental backup, and restores the last one.
fn back_up(volume: &CreatedVolume) -> Result<()> {
    let backups = volume.cluster.path("backups")?;
    std::fs::create_dir_all(&backups)?;
    let run = |verb: &str| {
        let mut command = volume.cluster.command("shimai", volume.primary)?;
        output(command.args(verb.split(' ')).arg(&backups)).map(drop)
    };
    run("backup data")?;
    run_load(volume, QUEUED_WRITES)?;
    run("backup data")?;
    run("restore --yes --no-snapshot data")
}

/// Containers often forbid io_uring.
fn run_without_io_uring(volume: &mut CreatedVolume) -> Result<()> {
    for node in [volume.secondary(), volume.primary] {
        volume.cluster.stop(node)?;
        volume.cluster.restart_with(node, &["--io-backend", "threads"])?;
        volume.cluster.wait_for(node, "ready", "")?;
    }
    volume.find_primary()?;
    [QUEUED_WRITES, MIXED].iter().try_for_each(|load| run_load(volume, load))
}
