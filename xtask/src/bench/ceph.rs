//! Compares a created volume of three copies with a Ceph RBD image of three replicas, under the same fio jobs.
//!
//! Ceph makes every write durable before it replies, so all write jobs flush. It has block checksums, and runs here
//! without authentication and encryption.

use std::fs;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use serde_json::Value;
use tempfile::TempDir;

use super::cluster::{Cluster, HOSTS};
use super::created_volume::CreatedVolume;
use super::network::{PrivateNetwork, isolated};
use super::servers::{Store, memory_mib};
use super::{COLUMNS, heading, rounds, row, setting};
use crate::steps::output;

const IMAGE_MIB_MAX: usize = 1 << 10;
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

pub(crate) fn ceph() -> Result<()> {
    isolated(|network| {
        let mib = setting("SHIMAI_BENCH_MIB", IMAGE_MIB_MAX)?.min(IMAGE_MIB_MAX) as u64;
        let ceph = Ceph::start(network, mib)?;
        let volume = CreatedVolume::new(Cluster::of_members(0)?, 3, mib, "")?;
        let uri = format!("--uri={}", volume.uri()?);
        let sides = [&["--ioengine=nbd", &uri][..], &["--ioengine=rbd", "--pool=rbd", "--rbdname=data"]];
        for side in sides {
            ceph.fio(side, &format!("--rw=write --bs=1M --iodepth=4 --size={mib}M --refill_buffers"))?;
        }
        print!("{}", ceph.run("ceph-osd --version")?);
        heading(COLUMNS);
        for (job, options) in JOBS {
            let options = format!("{options} --time_based --runtime=2 --randrepeat=0");
            let [ours, theirs] = rounds(|side| ceph.fio(sides[side], &options))?;
            println!("{}", row(job, ("requests/s", |it| *it), &ours, ("Ceph RBD", &theirs)));
        }
        let resident = |process| memory_mib(process, "VmRSS:");
        let ours = (0..HOSTS.len()).map(|node| resident(volume.cluster.process_id(node))).sum::<Result<f64>>()?;
        let theirs = ceph.daemons.iter().map(Child::id).map(resident).sum::<Result<f64>>()?;
        println!("{}", row("resident memory", ("MiB", |it| *it), &[ours], ("Ceph RBD", &[theirs])));
        Ok(())
    })
}

/// A monitor and three OSDs, with the image `rbd/data`. They are killed on drop.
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
    fn start(_: &PrivateNetwork, mib: u64) -> Result<Self> {
        let mut ceph = Self { daemons: Vec::new(), directory: Store::Direct.temporary_directory()? };
        fs::write(ceph.directory.path().join("ceph.conf"), ceph.configuration())?;
        ceph.run(&format!("monmaptool --create --fsid {CLUSTER_ID} --addv a [{MONITOR}] monmap"))
            .context("cannot set up Ceph; `cargo xtask bench packages` installs it")?;
        ceph.run("ceph-mon -i a --mkfs --monmap monmap")?;
        ceph.spawn("ceph-mon", "a")?;
        for id in 0..3 {
            let uuid = CLUSTER_ID.replace("ff", &format!("0{id}"));
            fs::create_dir(ceph.directory.path().join(format!("osd{id}")))?;
            ceph.run(&format!("{ADMIN} osd new {uuid} {id}"))?;
            ceph.run(&format!("ceph-osd -i {id} --mkfs --osd-uuid {uuid}"))?;
            ceph.spawn("ceph-osd", &id.to_string())?;
        }
        ceph.run(&format!("{ADMIN} osd pool create rbd 32"))?;
        ceph.run(&format!("rbd create data --size {mib}M"))?;
        Ok(ceph)
    }

    fn configuration(&self) -> String {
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
# No write completes with fewer than three replicas.
osd pool default min size = 3
bluestore block size = 4G
bluestore block preallocate file = true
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

    /// Runs a job on either side, and returns its requests per second.
    fn fio(&self, side: &[&str], options: &str) -> Result<f64> {
        let text = output(self.client(&format!("fio --name=job --output-format=json {options}")).args(side))?;
        // The NBD engine prints a line before the report.
        let report: Value = serde_json::from_str(text.trim_start_matches(|it| it != '{'))?;
        let rates = ["read", "write"].map(|kind| report["jobs"][0][kind]["iops"].as_f64());
        rates.into_iter().sum::<Option<f64>>().with_context(|| format!("fio reported no rate: {text}"))
    }
}
