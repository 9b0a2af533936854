//! Compares default volumes of two and three copies with Ceph RBD images of as many replicas, and with a plain file. All are
//! on one file system, and run the same fio jobs.
//!
//! Ceph makes every write durable before it replies, so all write jobs flush. It has block checksums, and runs here
//! without authentication and encryption.

use std::fs;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

use super::cluster::HOSTS;
use super::created_volume::CreatedVolume;
use super::file_system::{FileSystem, write_zeroes};
use super::network::{PrivateNetwork, isolated};
use super::servers::memory_mib;
use super::{format_median, format_ratio, heading, rounds, setting};
use crate::steps::output;

/// The size of each image and volume (SHIMAI_BENCH_MIB).
const IMAGE_MIB: usize = 256;
/// What an OSD has beside its share of the images.
const OSD_SPARE_MIB: u64 = 1 << 10;
const CLUSTER_ID: &str = "5c1a1000-0000-4000-8000-0000000000ff";
const MONITOR: &str = "v2:127.0.0.1:3300";
/// Debian's interpreter has Ceph's modules, and may not be the first on the path.
const ADMIN: &str = "/usr/bin/python3 /usr/bin/ceph";

/// Each workload, with its fio options.
const JOBS: [(&str, &str); 5] = [
    ("write 4 KiB and flush, depth 1", "--rw=randwrite --bs=4k --iodepth=1 --fsync=1"),
    ("write 4 KiB, depth 32, with flushes", "--rw=randwrite --bs=4k --iodepth=32 --fsync=32"),
    ("write 1 MiB, depth 4, with flushes", "--rw=write --bs=1M --iodepth=4 --fsync=4"),
    ("read 4 KiB, depth 1", "--rw=randread --bs=4k --iodepth=1"),
    ("read 4 KiB, depth 32", "--rw=randread --bs=4k --iodepth=32"),
];

const COLUMNS: &[&str] = &[
    "Workload",
    "Local disk",
    "Two copies",
    "Three copies",
    "Compared with",
    "Its two copies",
    "Its three copies",
    "Ratio, two copies",
    "Ratio, three copies",
];

pub(crate) fn ceph() -> Result<()> {
    isolated(|network| {
        let mib = setting("SHIMAI_BENCH_MIB", IMAGE_MIB)? as u64;
        let seconds = setting("SHIMAI_BENCH_SECONDS", 1)?;
        let disk = FileSystem::journalled(3 * osd_mib(mib) + (1 + 2 + 3) * mib)?;
        let ceph = Ceph::start(network, &disk, mib)?;
        let volumes =
            [CreatedVolume::with_defaults(&disk, 0, 2, mib)?, CreatedVolume::with_defaults(&disk, 1, 3, mib)?];
        let uris = [format!("--uri={}", volumes[0].uri()?), format!("--uri={}", volumes[1].uri()?)];
        let sides: [&[&str]; 5] = [
            &["--ioengine=libaio", "--direct=1", "--filename=local"],
            &["--ioengine=nbd", &uris[0]],
            &["--ioengine=rbd", "--pool=copies2", "--rbdname=data"],
            &["--ioengine=nbd", &uris[1]],
            &["--ioengine=rbd", "--pool=copies3", "--rbdname=data"],
        ];
        for side in sides {
            ceph.fio(side, &format!("--rw=write --bs=1M --iodepth=4 --size={mib}M --refill_buffers"))?;
        }
        print!("{}", ceph.run("ceph-osd --version")?);
        heading(COLUMNS);
        for (job, options) in JOBS {
            let options = format!("{options} --time_based --runtime={seconds} --randrepeat=0");
            let [local, two, its_two, three, its_three] = rounds(|side| {
                // On a file, fsync would also commit the modification time, which a disk does not have.
                ceph.fio(sides[side], &options.replace("fsync", if side == 0 { "fdatasync" } else { "fsync" }))
            })?;
            let ours = [&local, &two, &three].map(|it| format_median(it)).join(" | ");
            let theirs = [&its_two, &its_three].map(|it| format_median(it)).join(" | ");
            let ratios = [format_ratio(&two, &its_two), format_ratio(&three, &its_three)].join(" | ");
            println!("| {job} | {ours} | Ceph RBD | {theirs} | {ratios} |");
        }
        let resident = |process| memory_mib(process, "VmRSS:");
        let ours = (0..HOSTS.len()).map(|node| resident(volumes[1].cluster.process_id(node))).sum::<Result<f64>>()?;
        let theirs = ceph.daemons.iter().map(Child::id).map(resident).sum::<Result<f64>>()?;
        println!(
            "\nThe daemons of three copies have {ours:.0} MiB resident, and Ceph's, with both images, {theirs:.0} MiB."
        );
        Ok(())
    })
}

fn osd_mib(image_mib: u64) -> u64 {
    2 * image_mib + OSD_SPARE_MIB
}

/// A monitor and three OSDs, with the images `copies2/data` and `copies3/data`. They are killed on drop.
struct Ceph {
    daemons: Vec<Child>,
    directory: TempDir,
}

impl Drop for Ceph {
    fn drop(&mut self) {
        for daemon in &mut self.daemons {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
    }
}

impl Ceph {
    fn start(_: &PrivateNetwork, disk: &FileSystem, mib: u64) -> Result<Self> {
        let mut ceph = Self { daemons: Vec::new(), directory: tempfile::tempdir_in(disk.path())? };
        fs::write(ceph.directory.path().join("ceph.conf"), ceph.configuration(osd_mib(mib)))?;
        ceph.run(&format!("monmaptool --create --fsid {CLUSTER_ID} --addv a [{MONITOR}] monmap"))
            .context("cannot set up Ceph; `cargo xtask bench packages` installs it")?;
        ceph.run("ceph-mon -i a --mkfs --monmap monmap")?;
        ceph.spawn("ceph-mon", "a")?;
        for id in 0..3 {
            let uuid = CLUSTER_ID.replace("ff", &format!("0{id}"));
            fs::create_dir(ceph.directory.path().join(format!("osd{id}")))?;
            // An OSD normally has a whole device, and pays no file system for a block's first write.
            write_zeroes(&ceph.directory.path().join(format!("osd{id}/block")), osd_mib(mib))?;
            ceph.run(&format!("{ADMIN} osd new {uuid} {id}"))?;
            ceph.run(&format!("ceph-osd -i {id} --mkfs --osd-uuid {uuid}"))?;
            ceph.spawn("ceph-osd", &id.to_string())?;
        }
        for copies in [2, 3] {
            ceph.run(&format!("{ADMIN} osd pool create copies{copies} 32 --size {copies}"))?;
            let size = ceph.run(&format!("{ADMIN} osd pool get copies{copies} size"))?;
            ensure!(size.trim() == format!("size: {copies}"), "Ceph's pool for {copies} copies has {size}");
            ceph.run(&format!("rbd create copies{copies}/data --size {mib}M"))?;
        }
        Ok(ceph)
    }

    fn configuration(&self, osd_mib: u64) -> String {
        let directory = self.directory.path().display();
        format!(
            "[global]
fsid = {CLUSTER_ID}
mon host = {MONITOR}
public addr = 127.0.0.1
auth cluster required = none
auth service required = none
auth client required = none
run dir = {directory}
log file = {directory}/$name.log
mon cluster log file = {directory}/cluster.log
crash dir = {directory}
mon data = {directory}/mon
mon data avail crit = 1
osd data = {directory}/osd$id
osd crush chooseleaf type = 0
# No write completes with fewer replicas than its pool has.
osd pool default min size = 3
bluestore block size = {osd_mib}M
rbd cache = false
"
        )
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.directory).env("CEPH_CONF", self.directory.path().join("ceph.conf"));
        command
    }

    /// A command with a time limit, because Ceph's clients wait for ever for a daemon that has failed.
    fn client(&self, line: &str) -> Command {
        let mut command = self.command("timeout");
        command.args(["--kill-after=5", "120"]).args(line.split(' '));
        command
    }

    fn run(&self, line: &str) -> Result<String> {
        output(&mut self.client(line))
    }

    fn spawn(&mut self, program: &str, id: &str) -> Result<()> {
        self.daemons.push(self.command(program).args(["-f", "-i", id]).stdin(Stdio::null()).spawn()?);
        Ok(())
    }

    /// Runs a job on any side, and returns its requests per second.
    fn fio(&self, side: &[&str], options: &str) -> Result<f64> {
        let text = output(self.client(&format!("fio --name=job --output-format=json {options}")).args(side))?;
        // The NBD engine prints a line before the report.
        let report: Value = serde_json::from_str(text.trim_start_matches(|it| it != '{'))?;
        let rates = ["read", "write"].map(|kind| report["jobs"][0][kind]["iops"].as_f64());
        rates.into_iter().sum::<Option<f64>>().with_context(|| format!("fio reported no rate: {text}"))
    }
}
