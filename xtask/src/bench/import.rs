//! Measures `volume create --from` beside `qemu-img convert`, which writes the same image to a new volume in the same pool.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::backup::{Cost, MEMORY, RATE, measure};
use super::cluster::{Cluster, HOSTS};
use super::created_volume::CreatedVolume;
use super::servers::{Store, program};
use super::{COLUMNS, heading, rounds, row, setting};
use crate::steps::output;

/// The size of the large image (SHIMAI_BENCH_MIB). The small one has about a tenth.
const LARGE_MIB: usize = 2048;

/// A cluster, and the directory with the images.
struct Subject {
    cluster: Option<Cluster>,
    directory: PathBuf,
}

impl Subject {
    /// The time includes creating the volume and verifying it.
    fn import(&self, image: &str, mib: u64) -> Result<Cost> {
        let cluster = self.cluster.as_ref().expect("only `convert` takes it");
        let run_dir = cluster.path(HOSTS[0])?;
        let nodes = HOSTS[..2].join(",");
        let format = if image.ends_with(".raw") { "--raw" } else { "--qcow2" };
        let line = format!(
            "--run-dir {} volume create data --from {image} {format} --nodes {nodes} --pool bench",
            run_dir.display()
        );
        let cost = measure(&self.directory, fs::canonicalize(program("shimai").get_program())?, &line, mib)?;
        cluster.run_cli(0, "volume delete data --yes").map(|_| cost)
    }

    /// The time is only that of the copy. `-t writeback` makes it flush at the end, as shimai does.
    fn convert(&mut self, image: &str, mib: u64) -> Result<Cost> {
        let volume = CreatedVolume::new(self.cluster.take().expect("it was put back"), 2, mib, "--pool bench")?;
        let line = format!("convert -t writeback -n -O raw {image} {}", volume.uri()?);
        let cost = measure(&self.directory, "qemu-img".into(), &line, mib)?;
        self.cluster.insert(volume.cluster).run_cli(0, "volume delete data --yes --force").map(|_| cost)
    }
}

/// Writes `NAME.raw`, whose text compresses to about three quarters.
fn write_image(directory: &Path, name: &str, mib: u64) -> Result<()> {
    let script = format!("base64 /dev/urandom | head -c {mib}M >{name}.raw && sync {name}.raw");
    output(Command::new("sh").args(["-c", &script]).current_dir(directory)).map(drop)
}

pub(crate) fn import() -> Result<()> {
    let large_mib = setting("SHIMAI_BENCH_MIB", LARGE_MIB)? as u64;
    let small_mib = (large_mib * 200).div_ceil(LARGE_MIB as u64);
    let scratch = Store::Cached.temporary_directory()?;
    let directory = fs::canonicalize(scratch.path())?;
    write_image(&directory, "large", large_mib)?;
    write_image(&directory, "small", small_mib)?;
    let compress = "convert -c -W -f raw -O qcow2 large.raw large.qcow2";
    output(Command::new("qemu-img").args(compress.split(' ')).current_dir(&directory))?;
    let cluster = Cluster::of_members(0)?;
    cluster.run_cli(0, &format!("pool create bench --dir {}", directory.join("pool").display()))?;
    let mut subject = Subject { cluster: Some(cluster), directory };

    heading(COLUMNS);
    let [large, theirs, small] = rounds(|side| match side {
        0 => subject.import("large.raw", large_mib),
        1 => subject.convert("large.raw", large_mib),
        _ => subject.import("small.raw", small_mib),
    })?;
    let job = format!("import of {large_mib} MiB, raw");
    println!("{}", row(&job, RATE, &large, ("qemu-img convert", &theirs)));
    println!("{}", row(&job, MEMORY, &large, (&format!("{small_mib} MiB"), &small)));
    let [ours, theirs] = rounds(|side| match side {
        0 => subject.import("large.qcow2", large_mib),
        _ => subject.convert("large.qcow2", large_mib),
    })?;
    let job = format!("import of {large_mib} MiB, compressed qcow2");
    println!("{}", row(&job, RATE, &ours, ("qemu-img convert", &theirs)));
    Ok(())
}
