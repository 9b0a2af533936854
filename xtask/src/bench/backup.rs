//! Measures `backup` and `restore` of a created volume beside `qemu-img convert`, which uses the same export and directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::cluster::{Cluster, HOSTS};
use super::comparisons::seconds;
use super::created_volume::CreatedVolume;
use super::servers::{Store, program};
use super::{COLUMNS, Measure, heading, rounds, row, setting};
use crate::steps::output;

/// The data in the volume of 1 GiB (SHIMAI_BENCH_MIB). That of 10 GiB has four times as much.
const DATA_MIB: usize = 256;
const CHANGED_MIB: u64 = 16;

/// What one run of a program has cost.
pub(super) struct Cost {
    mib: u64,
    seconds: f64,
    peak_mib: f64,
}

pub(super) const RATE: Measure<Cost> = ("MiB/s", |it| it.mib as f64 / it.seconds);
const TIME: Measure<Cost> = ("s", |it| it.seconds);
pub(super) const MEMORY: Measure<Cost> = ("peak MiB", |it| it.peak_mib);

/// Runs a program that moves `mib` of data, in `directory`.
pub(super) fn measure(directory: &Path, program: PathBuf, arguments: &str, mib: u64) -> Result<Cost> {
    let mut command = Command::new("/usr/bin/time");
    command.args(["-f", "%M", "-o", "peak"]).arg(program).args(arguments.split(' ')).current_dir(directory);
    let seconds = seconds(|| output(&mut command))?;
    let kib: f64 = fs::read_to_string(directory.join("peak"))?.trim().parse()?;
    Ok(Cost { mib, seconds, peak_mib: kib / 1024.0 })
}

/// A thin volume with `mib` of data, and the directory in which the programs run.
struct Subject {
    volume: CreatedVolume,
    mib: u64,
    directory: PathBuf,
}

impl Subject {
    fn new(subnet: u8, gib: u64, mib: u64, directory: PathBuf) -> Result<Self> {
        let cluster = Cluster::of_members(subnet)?;
        fs::create_dir_all(directory.join("backups"))?;
        cluster.run_cli(0, &format!("pool create thin --thin --dir {}", directory.join("pool").display()))?;
        let mut volume = CreatedVolume::new(cluster, 2, gib << 10, "--pool thin")?;
        volume.fill(mib)?;
        Ok(Self { volume, mib, directory })
    }

    fn measure(&self, program: PathBuf, arguments: &str) -> Result<Cost> {
        measure(&self.directory, program, arguments, self.mib)
    }

    fn shimai(&self, arguments: &str) -> Result<Cost> {
        let run_dir = self.volume.cluster.path(HOSTS[self.volume.primary])?;
        self.measure(
            fs::canonicalize(program("shimai").get_program())?,
            &format!("--run-dir {} {arguments}", run_dir.display()),
        )
    }

    /// `-t writeback` makes it flush at the end, as shimai does.
    fn convert(&self, arguments: &str) -> Result<Cost> {
        self.measure(
            "qemu-img".into(),
            &format!("convert -t writeback {}", arguments.replace("EXPORT", &self.volume.uri()?)),
        )
    }

    /// Removes the result of the previous round.
    fn without(&self, name: &str) -> Result<&Self> {
        output(Command::new("rm").arg("-rf").arg(self.directory.join(name))).map(|_| self)
    }
}

pub(crate) fn backup() -> Result<()> {
    const BACKUP: &str = "backup data backups";
    const RESTORE: &str = "restore --yes --no-snapshot data backups";
    let mib = setting("SHIMAI_BENCH_MIB", DATA_MIB)?.min(1024) as u64;
    let scratch = Store::Cached.temporary_directory()?;
    let root = fs::canonicalize(scratch.path())?;
    let mut small = Subject::new(0, 1, mib, root.join("small"))?;
    heading(COLUMNS);
    let [backups, theirs] = rounds(|side| match side {
        0 => small.without("backups/data")?.shimai(BACKUP),
        _ => small.without("image")?.convert("-f raw -O qcow2 EXPORT image"),
    })?;
    println!("{}", row("full backup", RATE, &backups, ("qemu-img convert", &theirs)));
    let [restores, theirs, saving] = rounds(|side| match side {
        0 => small.shimai(RESTORE),
        1 => small.convert("-n -O raw backups/data/000001/volume-0.qcow2 EXPORT"),
        _ => {
            let cost = small.shimai("restore --yes data backups")?;
            small.shimai("snapshot delete data before-restore-1").map(|_| cost)
        }
    })?;
    println!("{}", row("restore --no-snapshot", RATE, &restores, ("qemu-img convert", &theirs)));
    println!("{}", row("restore, with its snapshot", RATE, &saving, ("qemu-img convert", &theirs)));

    let mut large = Subject::new(1, 10, 4 * mib, root.join("large"))?;
    for (job, line, of_small) in [("full backup, 10 GiB", BACKUP, &backups), ("restore, 10 GiB", RESTORE, &restores)] {
        println!("{}", row(job, MEMORY, &[large.shimai(line)?], ("1 GiB", of_small)));
    }
    // The restores have changed every block.
    for subject in [&small, &large] {
        subject.without("backups/data")?.shimai(BACKUP)?;
    }
    let [of_large, of_small] = rounds(|side| {
        let subject = if side == 0 { &mut large } else { &mut small };
        subject.volume.fill(CHANGED_MIB)?;
        subject.shimai(BACKUP)
    })?;
    let job = format!("incremental backup of {CHANGED_MIB} MiB, 10 GiB");
    println!("{}", row(&job, TIME, &of_large, ("1 GiB", &of_small)));
    Ok(())
}
