//! The speed of a created volume with nothing tuned: writes, resyncs and recovery.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::cluster::TIMEOUT;
use super::comparisons::seconds;
use super::created_volume::{CreatedVolume, poll, write_sequentially};
use super::file_system::FileSystem;
use super::load::{Load, RATE};
use super::network::{PrivateNetwork, isolated};
use super::servers::make_image;
use super::{COLUMNS, format_number, heading, rounds, row, setting};
use crate::steps::output;

/// The size of the volume (SHIMAI_BENCH_MIB).
const VOLUME_MIB: usize = 2 << 10;
/// The data that a copy misses before a resync.
const MISSED_MIB: u64 = 1 << 10;
/// A resync is measured for at most this long.
const RESYNC_TIME_MAX: Duration = Duration::from_secs(10);
/// The time from the last write to the crash (SHIMAI_BENCH_IDLE_SECONDS).
const IDLE_SECONDS: usize = 25;
/// The delay in each direction, which makes a round trip of 50 ms.
const DELAY: Duration = Duration::from_millis(25);
/// The data that one region of the checksum table covers.
const REGION_MIB: u64 = 224;

const QUEUED: Load = Load { range_bytes: 256 << 20, ..Load::WRITE };
const COMMITS: Load = Load { depth: 1, flush_every: 1, ..QUEUED };
const RANDOM_WRITES: [(&str, Load); 2] = [("random write 4 KiB, depth 32", QUEUED), ("commits", COMMITS)];

/// Measures a full volume with two copies, and one with three.
pub(crate) fn defaults() -> Result<()> {
    let mib = setting("SHIMAI_BENCH_MIB", VOLUME_MIB)? as u64;
    heading(COLUMNS);
    [2, 3].into_iter().try_for_each(|copies| isolated(|network| measure(network, copies, mib)))
}

fn measure(network: &PrivateNetwork, copies: usize, mib: u64) -> Result<()> {
    let print = |job: &str, unit, ours: f64, (peer, theirs): (&str, f64)| {
        println!("{}", row(&format!("{copies} copies: {job}"), (unit, |it| *it), &[ours], (peer, &[theirs])));
    };
    let file_system = FileSystem::journalled(copies as u64 * mib)?;
    let disk = disk_rate(&file_system, mib.min(1 << 10))?;
    let mut volume = CreatedVolume::with_defaults(&file_system, 0, copies, mib)?;
    let fill = ("first fill", volume.fill(mib)?);
    print(fill.0, "MiB/s", fill.1, ("its share of the disk", disk / copies as f64));
    compare_ranges(&volume, &format!("{copies} copies"), mib)?;

    begin_resync(&mut volume)?;
    let idle = resync_rate(&volume)?;
    print("resync, idle", "MiB/s", idle, fill);
    volume.wait_until_redundant()?;

    let alone = volume.run(Load { seconds: 2, ..COMMITS })?.per_second;
    begin_resync(&mut volume)?;
    let (resync, commits) = resync_beside_commits(&volume)?;
    print("resync beside commits", "MiB/s", resync, fill);
    print("commits beside a resync", RATE.0, commits, ("no resync", alone));
    volume.wait_until_redundant()?;

    for (state, idle) in [("idle", idle_time()?), ("busy", Duration::ZERO)] {
        print_seconds(
            &format!("{copies} copies: redundant after a crash, {state}"),
            recovery_seconds(&mut volume, idle)?,
        );
    }
    if copies == 2 {
        let link = network.delay(0, 2, DELAY)?;
        begin_resync(&mut volume)?;
        ensure!(link.connections.load(Relaxed) > 0, "the resync does not use the delayed link");
        print("resync, 50 ms round trip", "MiB/s", resync_rate(&volume)?, ("no delay", idle));
    }
    Ok(())
}

/// Measures a volume of 1 TiB that is nearly unwritten, within and beyond what its activity log can cover.
pub(crate) fn sparse() -> Result<()> {
    heading(COLUMNS);
    with_sparse_volume("unwritten", |_, _| Ok(()))?;
    with_sparse_volume("after these writes", |volume, disk| {
        let file = disk.path().join("local");
        make_image(&file, volume.mib << 20)?;
        touch_regions(&file.display().to_string(), volume.mib)?;
        let regions = volume.mib.div_ceil(REGION_MIB) as f64;
        let uri = volume.uri()?;
        let before = volume.cluster.cpu_seconds()?;
        touch_regions(&uri, volume.mib)?;
        let cpu_us = (volume.cluster.cpu_seconds()? - before) / regions * 1e6;
        println!("| 1 TiB: first write to a region | CPU µs | {} |  |  |  |", format_number(cpu_us));
        compare_with_file(volume, &file, "first 128 GiB", 128 << 10)?;
        compare_with_file(volume, &file, "1 TiB", volume.mib)?;
        print_seconds("1 TiB: redundant after a crash, idle", recovery_seconds(volume, idle_time()?)?);
        Ok(())
    })
}

/// Runs `work` on a new pair of 1 TiB, and then measures the start of a full resync.
fn with_sparse_volume(state: &str, work: fn(&mut CreatedVolume, &FileSystem) -> Result<()>) -> Result<()> {
    isolated(|_| {
        let xfs = FileSystem::sparse_xfs()?;
        let mut volume = CreatedVolume::with_defaults(&xfs, 0, 2, 1 << 20)?;
        work(&mut volume, &xfs)?;
        volume.cluster.run_cli(volume.secondary(), "invalidate data")?;
        ensure!(poll(TIMEOUT, || Ok(volume.out_of_sync_mib()? > 0.0))?, "the resync does not start");
        println!("| 1 TiB: full resync, {state} | MiB/s | {} |  |  |  |", format_number(resync_rate(&volume)?));
        Ok(())
    })
}

/// Writes one block in each region of an export or a file. A volume creates a region's checksum table only once, so a short run
/// would otherwise measure mostly that.
fn touch_regions(target: &str, mib: u64) -> Result<()> {
    let arguments =
        format!("bench -w -f raw -t none -d 8 -s 4k -S {REGION_MIB}M -c {} --pattern 1", mib.div_ceil(REGION_MIB));
    output(Command::new("qemu-img").args(arguments.split(' ')).arg(target)).map(drop)
}

/// Compares random writes to the first `mib` MiB of the volume and of a sparse file, after a warm-up. Nearly every write
/// makes the file system allocate a block, on both sides.
fn compare_with_file(volume: &CreatedVolume, file: &Path, name: &str, mib: u64) -> Result<()> {
    let rate = |side: usize, load: Load| {
        let load = Load { range_bytes: mib << 20, ..load };
        if side == 0 { Ok(volume.run(load)?.per_second) } else { load.rate_on_file(file) }
    };
    (0..2).try_for_each(|side| rate(side, Load { seconds: 3, ..QUEUED }).map(drop))?;
    for (job, load) in RANDOM_WRITES {
        let [ours, theirs] = rounds(|side| rate(side, load))?;
        println!("{}", row(&format!("{name}: {job}"), (RATE.0, |it| *it), &ours, ("local sparse file", &theirs)));
    }
    Ok(())
}

fn print_seconds(job: &str, seconds: f64) {
    println!("| {job} | seconds | {} |  |  |  |", format_number(seconds));
}

/// The MiB/s of filling a preallocated file, on the disk that the copies share.
fn disk_rate(disk: &FileSystem, mib: u64) -> Result<f64> {
    let directory = tempfile::tempdir_in(disk.path())?;
    let file = directory.path().join("image").display().to_string();
    output(Command::new("fallocate").args(["--length", &format!("{mib}M"), &file]))?;
    write_sequentially(&file, mib, 1)
}

/// Compares random writes to the first `mib` MiB with those to the first 256 MiB, after a warm-up.
fn compare_ranges(volume: &CreatedVolume, name: &str, mib: u64) -> Result<()> {
    let wide = |load| Load { range_bytes: mib << 20, ..load };
    volume.run(Load { seconds: 3, ..wide(QUEUED) })?;
    for (job, load) in RANDOM_WRITES {
        let [all, start] = rounds(|side| volume.run([wide(load), load][side]))?;
        println!("{}", row(&format!("{name}: {job}"), RATE, &all, ("first 256 MiB", &start)));
    }
    Ok(())
}

/// Has a Secondary miss writes, and returns when its resync has begun.
fn begin_resync(volume: &mut CreatedVolume) -> Result<()> {
    let away = volume.secondary();
    volume.cluster.kill(away)?;
    volume.fill(MISSED_MIB.min(volume.mib))?;
    let missed = volume.out_of_sync_mib()?;
    volume.cluster.restart(away)?;
    ensure!(poll(TIMEOUT, || Ok(volume.out_of_sync_mib()? < missed))?, "the resync does not start");
    Ok(())
}

/// The MiB/s of a running resync, from now on.
fn resync_rate(volume: &CreatedVolume) -> Result<f64> {
    let before = volume.out_of_sync_mib()?;
    let began = Instant::now();
    ensure!(before > 0.0, "the resync was too short to measure; raise SHIMAI_BENCH_MIB");
    let mut left = before;
    poll(RESYNC_TIME_MAX, || {
        left = volume.out_of_sync_mib()?;
        Ok(left == 0.0)
    })?;
    Ok((before - left) / began.elapsed().as_secs_f64())
}

/// The MiB/s of a running resync beside a client that commits, and that client's writes per second.
fn resync_beside_commits(volume: &CreatedVolume) -> Result<(f64, f64)> {
    let is_done = AtomicBool::new(false);
    let commit = || {
        let mut turns = vec![volume.run(COMMITS)?.per_second];
        while !is_done.load(Relaxed) {
            turns.push(volume.run(COMMITS)?.per_second);
        }
        // The resync ended during the last turn.
        turns.truncate((turns.len() - 1).max(1));
        anyhow::Ok(turns.iter().sum::<f64>() / turns.len() as f64)
    };
    std::thread::scope(|scope| {
        let client = scope.spawn(commit);
        let rate = resync_rate(volume);
        is_done.store(true, Relaxed);
        Ok((rate?, client.join().expect("the client does not panic")?))
    })
}

fn idle_time() -> Result<Duration> {
    Ok(Duration::from_secs(setting("SHIMAI_BENCH_IDLE_SECONDS", IDLE_SECONDS)? as u64))
}

/// Kills the Primary `idle` after random writes, and returns the time from its restart until every copy is in sync.
#[expect(clippy::disallowed_methods, reason = "the idle time is part of the scenario")]
fn recovery_seconds(volume: &mut CreatedVolume, idle: Duration) -> Result<f64> {
    volume.run(Load { range_bytes: u64::MAX, seconds: 2, ..QUEUED })?;
    std::thread::sleep(idle);
    let crashed = volume.primary;
    volume.cluster.kill(crashed)?;
    volume.find_primary()?;
    ensure!(poll(TIMEOUT, || Ok(!volume.is_redundant()?))?, "the crashed copy stays in the in-sync set");
    seconds(|| volume.cluster.restart(crashed).and_then(|()| volume.wait_until_redundant()))
}
