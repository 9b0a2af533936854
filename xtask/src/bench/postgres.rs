//! Runs pgbench on new default volumes, with and without network delay, and on the file system that holds their pools.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::created_volume::CreatedVolume;
use super::file_system::FileSystem;
use super::network::{PrivateNetwork, isolated};
use super::{format_median, format_ratio, heading, rounds, setting};
use crate::steps::output;

const PROGRAMS: &str = "/usr/lib/postgresql/15/bin";
/// pgbench's scale (SHIMAI_BENCH_SCALE). Clients beyond that number would wait for each other's row locks.
const SCALE: usize = 8;
const CLIENTS: [(u32, &str); 2] = [(1, "1 client"), (8, "8 clients")];
/// The delay in each direction, which adds 1 ms to a round trip.
const DELAY: Duration = Duration::from_micros(500);
const COLUMNS: &[&str] = &[
    "Workload",
    "Two copies",
    "Three copies",
    "Compared with",
    "Its result",
    "Ratio, two copies",
    "Ratio, three copies",
];

pub(crate) fn pgbench() -> Result<()> {
    let scale = setting("SHIMAI_BENCH_SCALE", SCALE)?;
    let seconds = setting("SHIMAI_BENCH_SECONDS", 2)?;
    heading(COLUMNS);
    [false, true].into_iter().try_for_each(|has_delay| isolated(|network| measure(network, has_delay, scale, seconds)))
}

fn measure(network: &PrivateNetwork, has_delay: bool, scale: usize, seconds: usize) -> Result<()> {
    // The tables and their log take 30 MiB for each unit of the scale. The rest is for the log of the turns.
    let mib = (256 + 32 * scale + 64 * seconds) as u64;
    let disk = FileSystem::journalled((1 + 2 + 3) * mib)?;
    let attach = |subnet, copies: u8| {
        let link = has_delay.then(|| network.delay(subnet, copies, DELAY)).transpose()?;
        let volume = CreatedVolume::with_defaults(&disk, subnet, copies.into(), mib)?;
        ensure!(link.is_none_or(|it| it.connections.load(Relaxed) > 0), "the volume does not use the delayed links");
        Device::attach(volume)
    };
    let devices = [attach(0, 2)?, attach(1, 3)?];
    let mounts = [FileSystem::ext4_on(&devices[0].path)?, FileSystem::ext4_on(&devices[1].path)?];
    let databases = [&mounts[0], &mounts[1], &disk].into_iter().map(|place| Database::start(place.path(), scale));
    let databases = databases.collect::<Result<Vec<_>>>()?;
    for (clients, name) in CLIENTS {
        let [two, three, local] = rounds(|side| databases[side].transactions_per_second(clients, seconds))?;
        for device in &devices {
            ensure!(device.volume.is_redundant()?, "a copy has left the in-sync set; repeat this on an idle machine");
        }
        let delay = if has_delay { ", 1 ms of delay" } else { "" };
        let rates = [&two, &three].map(|it| format_median(it)).join(" | ");
        let ratios = [&two, &three].map(|it| format_ratio(it, &local)).join(" | ");
        println!("| {name}{delay} | {rates} | local disk | {} | {ratios} |", format_median(&local));
    }
    Ok(())
}

/// The block device of a volume. It is removed on drop, because it would outlive the daemons.
struct Device {
    volume: CreatedVolume,
    path: PathBuf,
}

impl Device {
    fn attach(volume: CreatedVolume) -> Result<Self> {
        let path = volume.cluster.path("device")?;
        volume.cluster.run_cli(volume.primary, &format!("attach-device data --device {}", path.display()))?;
        Ok(Self { volume, path })
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        if let Err(error) = self.volume.cluster.run_cli(self.volume.primary, "detach-device data") {
            eprintln!("cannot remove the block device: {error:#}");
        }
    }
}

/// A server with PostgreSQL's default settings and pgbench's tables, on a unix socket. It is stopped on drop.
struct Database {
    directory: PathBuf,
}

impl Database {
    fn start(parent: &Path, scale: usize) -> Result<Self> {
        let directory = parent.join("postgres");
        fs::create_dir(&directory)?;
        output(Command::new("chown").arg("postgres").arg(&directory))?;
        let database = Self { directory };
        database.run("initdb", &["--no-sync", "--no-locale"])?;
        database
            .run("pg_ctl", &["start", "--log=log", "-o", &format!("-h '' -k '{}'", database.directory.display())])?;
        database.run("pgbench", &["--initialize", "--quiet", &format!("--scale={scale}")])?;
        // Otherwise the kernel would write the tables during the turn of another side.
        output(Command::new("sync").arg("--file-system").arg(parent))?;
        Ok(database)
    }

    fn run(&self, program: &str, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new("/usr/bin/setpriv");
        command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]).arg(Path::new(PROGRAMS).join(program));
        // The caller's variables could name another server.
        command.env_clear().env("PGDATA", &self.directory).env("PGHOST", &self.directory);
        output(command.args(arguments).current_dir(&self.directory))
    }

    fn transactions_per_second(&self, clients: u32, seconds: usize) -> Result<f64> {
        let report =
            self.run("pgbench", &["--no-vacuum", &format!("--client={clients}"), &format!("--time={seconds}")])?;
        let rate = report.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
        rate.with_context(|| format!("pgbench reported no rate: {report}"))
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // It may not have started.
        let _ = self.run("pg_ctl", &["stop", "--mode=immediate"]);
    }
}
