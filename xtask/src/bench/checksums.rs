//! The cost of block checksums: a created pair beside one with `checksums=off`.

use anyhow::Result;

use super::cluster::Cluster;
use super::comparisons::seconds;
use super::created_volume::CreatedVolume;
use super::load::{CPU, Load, RATE};
use super::network::isolated;
use super::{COLUMNS, heading, median, rounds, row, setting};

/// The table of this volume has 4.6 MiB (SHIMAI_BENCH_MIB), so 95 % of random requests miss the small cache.
const VOLUME_MIB: usize = 4 << 10;
const SMALL_CACHE: &str = "checksum-cache=256K";
const FAILOVERS: usize = 5;
const OFF: &str = "checksums=off";

const READS: Load = Load { range_bytes: u64::MAX, ..Load::READ };
const WRITES: Load = Load { range_bytes: u64::MAX, ..Load::WRITE };
const COMMITS: Load = Load { depth: 1, flush_every: 1, range_bytes: 256 << 20, ..Load::WRITE };

pub(crate) fn checksums() -> Result<()> {
    heading(COLUMNS);
    isolated(|_| {
        let mib = setting("SHIMAI_BENCH_MIB", VOLUME_MIB)?.min(VOLUME_MIB) as u64;
        let create = |subnet, option: &str| {
            let mut volume = CreatedVolume::new(Cluster::of_members(subnet)?, 2, mib, option)?;
            volume.fill(mib).map(|_| volume)
        };
        let mut volumes = [create(0, "checksums=on")?, create(1, OFF)?];
        compare_requests(&volumes)?;
        let mut times = [Vec::new(), Vec::new()];
        for side in [0, 1].repeat(FAILOVERS) {
            times[side].push(failover_seconds(&mut volumes[side])?);
        }
        let [on, off] = times.map(|times| [median(times.into_iter())]);
        println!("{}", row("failover after a crash", ("s", |it| *it), &on, (OFF, &off)));
        Ok(())
    })
}

fn compare_requests(volumes: &[CreatedVolume; 2]) -> Result<()> {
    let compare = |load: Load, note: &str| {
        let [on, off] = rounds(|side| volumes[side].run(load))?;
        for measure in [RATE, CPU] {
            println!("{}", row(&format!("{load}{note}"), measure, &on, (OFF, &off)));
        }
        anyhow::Ok(())
    };
    compare(READS, "")?;
    compare(WRITES, "")?;
    compare(COMMITS, ", each flushed")?;
    compare(Load::LONG_READ, "")?;
    compare(Load::LONG_WRITE, "")?;

    let [on, off] = volumes.each_ref().map(|volume| volume.cluster.peak_mib(volume.primary));
    println!("{}", row("peak memory of the Primary", ("MiB", |it| *it), &[on?], (OFF, &[off?])));

    volumes[0].cluster.run_cli(0, &format!("volume set data {SMALL_CACHE}"))?;
    compare(READS, &format!(", {SMALL_CACHE}"))?;
    compare(WRITES, &format!(", {SMALL_CACHE}"))?;
    volumes[0].cluster.run_cli(0, "volume set data checksum-cache=0").map(drop)
}

/// The time from the crash of a Primary that has just been written until its successor has flushed a write.
fn failover_seconds(volume: &mut CreatedVolume) -> Result<f64> {
    volume.move_away_from_leader()?;
    volume.run(COMMITS)?;
    let crashed = volume.primary;
    volume.cluster.kill(crashed)?;
    let time = seconds(|| volume.find_primary().and_then(|()| volume.fill(1)))?;
    volume.cluster.restart(crashed)?;
    volume.wait_until_redundant()?;
    volume.find_primary()?;
    Ok(time)
}
