//! Volumes with `--mount`, on machines that have their own mount tables.

use crate::doc_cluster::{commands, section};
use crate::harness::tools::{assert_root, find};
use crate::harness::wait::{LONG, until};
use crate::machine::Machine;
use crate::network::Network;
use crate::volume_lab::{ALL_NAMES, NAMES};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const GUIDE: &str = include_str!("../../docs/guide/volumes.md");

/// Three or more machines that form a cluster.
pub(crate) struct Machines {
    machines: Vec<Machine>,
    pub(crate) network: Network,
    /// Whether the last machine only votes.
    has_arbiter: bool,
    dir: TempDir,
}

fn boot(dir: &Path, network: &Network, side: usize) -> Machine {
    let dir = dir.join(ALL_NAMES[side]);
    fs::create_dir_all(dir.join("disks")).unwrap();
    fs::write(dir.join("drbd.conf"), "").unwrap();
    Machine::boot(ALL_NAMES[side], &network.namespaces[side], dir)
}

impl Machines {
    pub(crate) fn new() -> Self {
        Self::with_count(NAMES.len())
    }

    pub(crate) fn with_count(count: usize) -> Self {
        Self::with_networks(count, 1)
    }

    /// Boots `count` machines that are members with an address in each network.
    pub(crate) fn with_networks(count: usize, networks: usize) -> Self {
        Self::build(count, networks, false)
    }

    /// Boots two nodes, and charlie as their arbiter.
    pub(crate) fn with_arbiter() -> Self {
        Self::build(NAMES.len(), 1, true)
    }

    fn build(count: usize, networks: usize, has_arbiter: bool) -> Self {
        assert_root();
        ["nbdfuse", "losetup"].into_iter().for_each(|program| drop(find(program)));
        let network = Network::with_networks(count, networks);
        let dir = tempfile::Builder::new().prefix("shimai-cluster-").tempdir().unwrap();
        let machines = (0..count).map(|side| boot(dir.path(), &network, side)).collect();
        let cluster = Self { machines, network, has_arbiter, dir };
        cluster.sh(0, &format!("shimai cluster init lab {}", cluster.network.address_options(0)));
        cluster.sh(0, "shimai resource op defaults timeout=2min");
        for side in 1..count {
            let token = cluster.sh(0, "shimai cluster token");
            let kind = if has_arbiter && side == count - 1 { "--arbiter" } else { "" };
            let addresses = cluster.network.address_options(side);
            cluster.sh(side, &format!("echo {} | shimai cluster join {addresses} {kind}", token.trim()));
        }
        cluster.wait_for_members();
        cluster
    }

    fn wait_for_members(&self) {
        let names = ALL_NAMES[..self.machines.len() - usize::from(self.has_arbiter)].join(" ");
        (0..self.machines.len()).for_each(|side| self.wait(side, &format!("shimai status | grep 'Online: . {names}'")));
    }

    pub(crate) fn run_dir(&self, side: usize) -> PathBuf {
        self.dir.path().join(ALL_NAMES[side]).join("run")
    }

    pub(crate) fn try_sh(&self, side: usize, script: &str) -> Result<String, String> {
        let result = self.machines[side].run(&format!("set -e\n{script}"), &[]);
        let output = String::from_utf8_lossy(&result.stdout).into_owned();
        if result.status.success() { Ok(output) } else { Err(format!("{}: {script}: {result:?}", ALL_NAMES[side])) }
    }

    pub(crate) fn sh(&self, side: usize, script: &str) -> String {
        self.try_sh(side, script).unwrap_or_else(|error| panic!("{error}"))
    }

    pub(crate) fn wait(&self, side: usize, script: &str) {
        until(script, LONG, || self.try_sh(side, script));
    }

    /// Waits until the volume `data` is ready and mounted on `/srv/data`, and returns the machine that has it.
    pub(crate) fn mounted(&self) -> usize {
        self.wait(2, "shimai volume show data --json | grep '\"state\": *\"ready\"'");
        let is_mounted = |side: &usize| self.try_sh(*side, "findmnt /srv/data && touch /srv/data/probe").is_ok();
        until("the volume is mounted", LONG, || (0..self.machines.len()).find(is_mounted).ok_or("not yet"))
    }

    /// Returns the size of the file system on `/srv/data`, in MiB.
    pub(crate) fn file_system_mib(&self) -> u64 {
        self.sh(self.mounted(), "df -m --output=size /srv/data | tail -1").trim().parse().unwrap()
    }

    /// Starts a daemon that has exited, so that it dies at the point in `RUN/crash-at`.
    pub(crate) fn start_daemon(&self, side: usize) {
        self.spawn_daemon(side);
        self.wait_for_members();
    }

    /// Like `start_daemon`, without waiting for the members.
    pub(crate) fn spawn_daemon(&self, side: usize) {
        let dir = self.dir.path().join(NAMES[side]).display().to_string();
        self.wait(side, "! pgrep -r R,S,D -x shimaid");
        self.sh(
            side,
            &format!("SHIMAI_CRASH_POINT=trace setsid shimaid --nbd-listen 0.0.0.0:10809 --state-dir {dir}/state >>{dir}/shimaid.log 2>&1 &"),
        );
    }

    /// Runs a command on charlie, and kills the first of alpha and bravo that reaches the crash point.
    pub(crate) fn kill_at(&self, point: &str, command: &str) {
        let triggers = [0, 1].map(|side: usize| self.dir.path().join(NAMES[side]).join("run/crash-at"));
        triggers.iter().for_each(|trigger| fs::write(trigger, point).unwrap());
        std::thread::scope(|scope| {
            scope.spawn(|| println!("{point}: {:?}", self.try_sh(2, command)));
            let dead = until(point, LONG, || triggers.iter().position(|it| !it.exists()).ok_or("it was not reached"));
            // The other node reaches the point only after a failover, which takes more than a lease.
            let _ = fs::remove_file(&triggers[1 - dead]);
            self.start_daemon(dead);
        });
    }

    /// Cuts the power of a machine, and removes it from the list.
    pub(crate) fn power_off(&mut self, side: usize) {
        self.network.unplug(side);
        drop(self.machines.remove(side));
    }

    /// Boots a machine again after [`Self::power_off`], with its state directory.
    pub(crate) fn power_on(&mut self, side: usize) {
        let dir = self.dir.path().join(ALL_NAMES[side]);
        ["bin", "run"].into_iter().for_each(|name| fs::remove_dir_all(dir.join(name)).unwrap());
        fs::remove_file(dir.join("process")).unwrap();
        self.network.heal();
        self.machines.insert(side, boot(self.dir.path(), &self.network, side));
        self.wait_for_members();
    }

    /// Cuts the power of machines, and boots blank ones in their place. Returns the directory with the old ones' files.
    pub(crate) fn replace(&mut self, sides: Range<usize>) -> PathBuf {
        let lost = self.dir.path().join("lost");
        fs::create_dir(&lost).unwrap();
        sides.clone().rev().for_each(|side| self.network.unplug(side));
        self.machines.drain(sides.clone());
        for side in sides {
            fs::rename(self.dir.path().join(ALL_NAMES[side]), lost.join(ALL_NAMES[side])).unwrap();
            self.machines.insert(side, boot(self.dir.path(), &self.network, side));
        }
        self.network.heal();
        lost
    }

    pub(crate) fn with_crash_points(self) -> Self {
        for side in 0..2 {
            self.sh(side, "shimai shutdown");
            self.start_daemon(side);
        }
        self
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "{}",
                self.try_sh(self.machines.len() - 1, "shimai status; shimai volume list").unwrap_or_else(|error| error)
            );
            self.machines.iter().for_each(|machine| eprintln!("--- {}\n{}", machine.name, machine.log_tail()));
        }
    }
}

#[test]
fn commands_of_the_guide_create_change_and_delete_a_mounted_volume() {
    let cluster = Machines::new();
    let run_section = |title| {
        for line in commands(section(GUIDE, title)) {
            cluster.sh(0, &line.replace("10G", "32M").replace("20G", "64M"));
        }
    };
    run_section("Create a volume");
    let first = (0..3).find(|side| cluster.try_sh(*side, "findmnt /srv/data").is_ok()).expect("create waits for it");
    cluster.sh(first, "echo kept >/srv/data/file");
    cluster.sh(0, &format!("shimai node standby {} --wait && shimai node unstandby {0}", NAMES[first]));
    assert_ne!(cluster.mounted(), first);
    cluster.sh(cluster.mounted(), "grep kept /srv/data/file");
    run_section("Change options");
    run_section("Delete a volume");
    for side in 0..3 {
        cluster.sh(side, "! findmnt /srv/data");
    }
}

#[test]
fn shutdown_after_a_failed_stop_unmounts_before_the_volume_moves() {
    let cluster = Machines::new();
    cluster.sh(0, "shimai volume create data --size 32M --nodes alpha,bravo --fs ext4 --mount /srv/data");
    let side = cluster.mounted();
    let agent = "exec 'start=touch /run/app' stop=false 'monitor=test -e /run/app || exit 7'";
    cluster.sh(side, &format!("shimai resource create app {agent} --with data-mount --wait"));
    // The writer outlasts the stop of its service, and writes once more when the mount ends it.
    let writer =
        r#"cd /srv/data; trap "echo last >cached; exit" TERM; touch /run/trapped; while :; do sleep 0.1; done"#;
    cluster.sh(side, &format!("setsid sh -c '{writer}' >/dev/null 2>&1 &"));
    cluster.wait(side, "test -e /run/trapped");
    cluster.sh(side, "setsid shimai shutdown >/dev/null 2>&1 &");
    cluster.wait(1 - side, "shimai role data | grep ^Primary");
    cluster.sh(side, "! findmnt /srv/data");
    cluster.wait(1 - side, "grep -x last /srv/data/cached");
    cluster.sh(1 - side, "test ! -e /run/app");
}

#[test]
fn small_ext4_has_blocks_as_large_as_those_of_the_checksums() {
    let cluster = Machines::new();
    cluster.sh(2, "shimai volume create data --size 16M --nodes alpha,bravo --mount /srv/data --fs ext4");
    assert_eq!(cluster.sh(cluster.mounted(), "stat -f -c %S /srv/data").trim(), "4096");
}

#[test]
fn ext4_grows_by_the_printed_steps_where_it_cannot_grow_while_mounted() {
    let cluster = Machines::new();
    cluster.sh(2, "shimai volume create data --size 32M --nodes alpha,bravo --mount /srv/data --fs ext4");
    let side = cluster.mounted();
    // With CAP_SYS_RESOURCE, the first command does it all.
    if let Err(refusal) = cluster.try_sh(side, "shimai volume grow data --size 64M") {
        assert!(refusal.contains("next: shimai resource disable data-mount --wait"), "{refusal}");
        let steps =
            cluster.sh(side, "shimai resource disable data-mount --wait; shimai volume grow data --size 64M 2>&1");
        assert!(
            steps.contains("`shimai volume attach data`") && !steps.contains("grows when it is mounted"),
            "{steps}"
        );
        cluster.sh(side, "device=$(shimai volume attach data); e2fsck -fp $device; resize2fs $device");
        cluster.sh(side, "shimai volume detach data; shimai resource enable data-mount --wait");
    }
    assert!(cluster.file_system_mib() > 48);
    cluster.wait(side, "shimai volume list | grep ready");
}

#[test]
fn evacuation_of_a_pairs_secondary_only_pauses_the_mount_and_the_nbd_clients() {
    let cluster = Machines::new();
    cluster.sh(2, "shimai volume create data --size 16M --nodes alpha,bravo --mount /srv/data --fs ext4");
    let side = cluster.mounted();
    let evacuate = format!("node evacuate {}", NAMES[1 - side]);
    for command in ["volume convert data --multi-copy", "volume add-copy data charlie", &evacuate] {
        let forecast = cluster.sh(2, &format!("shimai {command} --dry-run 2>&1"));
        assert!(!forecast.contains("restart") && !forecast.contains("data-mount"), "{forecast}");
    }
    cluster.sh(side, "shimai snapshot create data first");
    // Each user repeats its step until `/run/stop` exists, and ends at its first error.
    let uri = |export: &str| format!("'nbd+unix:///{export}?socket=/run/shimai/data.nbd'");
    let users = [
        ("writer", "exec 3>/srv/data/log".to_owned(), "echo line >&3; sync /srv/data/log".to_owned()),
        ("newcomer", ":".to_owned(), format!("nbdinfo --size {}", uri("data"))),
        (
            "reader",
            format!(
                "touch /run/image; nbdfuse -r /run/image {} & until test -s /run/image; do sleep 0.1; done",
                uri("data@first")
            ),
            "dd if=/run/image iflag=direct bs=4096 count=1".to_owned(),
        ),
    ];
    for (user, prepare, step) in &users {
        let repeat = format!("until test -e /run/stop; do {step}; touch /run/{user}.began; sleep 0.05; done");
        cluster.sh(
            side,
            &format!("(set -e; {prepare}; {repeat}; touch /run/{user}.ended) >/dev/null 2>/run/{user}.log &"),
        );
        cluster.wait(side, &format!("test -e /run/{user}.began"));
    }
    cluster.sh(2, &format!("shimai {evacuate}"));
    cluster.sh(side, "touch /run/stop");
    for (user, ..) in &users {
        cluster.wait(side, &format!("tail -3 /run/{user}.log; test -e /run/{user}.ended"));
    }
    cluster.wait(side, "umount /run/image");
    assert_eq!(cluster.mounted(), side);
    assert!(!cluster.sh(2, "shimai timeline -1").contains("data-mount stopped"));
}

#[test]
fn restart_of_a_mount_is_refused_or_names_the_programs_that_it_ends() {
    let cluster = Machines::new();
    (0..3).for_each(|side| drop(cluster.sh(side, "mkdir /srv/other")));
    cluster.sh(2, "shimai pool create other --dir /srv/other");
    cluster.sh(2, "shimai volume create data --size 16M --nodes alpha,bravo --mount /srv/data --fs ext4");
    let start_program = || {
        let side = cluster.mounted();
        cluster.sh(side, "cd /srv/data; setsid sleep 600 >/dev/null 2>&1 & echo $! >/run/program");
        side
    };
    let side = start_program();
    for option in ["--dry-run", ""] {
        let refusal = cluster.sh(2, &format!("! shimai volume move-pool data other {option} 2>&1"));
        assert!(refusal.contains("by sleep") && refusal.contains("add --force"), "{refusal}");
    }
    cluster.sh(side, "readlink /proc/$(cat /run/program)/cwd");
    let printed = cluster.sh(2, "shimai volume move-pool data other --force 2>&1");
    assert!(printed.contains("nothing starts it again") && printed.contains("by sleep"), "{printed}");
}

#[test]
fn file_system_is_created_once_after_a_kill_at_any_step() {
    let cluster = Machines::new().with_crash_points();
    for point in ["format:before", "format:begun", "format:after", "format:recorded"] {
        cluster.kill_at(point, "shimai volume create data --size 16M --nodes alpha,bravo --mount /srv/data");
        cluster.sh(cluster.mounted(), "echo kept >/srv/data/file; sync /srv/data/file");
        for side in 0..2 {
            cluster.wait(side, "! grep /devices/disks/ /proc/mounts");
        }
        cluster.sh(cluster.mounted(), "grep kept /srv/data/file");
        cluster.sh(2, "shimai volume delete data --yes");
    }
}

#[test]
fn mounted_file_system_grows_after_a_kill_at_any_step() {
    let cluster = Machines::new().with_crash_points();
    cluster.sh(2, "shimai volume create data --size 300M --nodes alpha,bravo --mount /srv/data --fs xfs");
    cluster.sh(cluster.mounted(), "echo kept >/srv/data/file; sync /srv/data/file");
    let points = [None, Some("grow-file-system:before"), Some("grow-file-system:after")];
    for (size, point) in [316, 332, 348].into_iter().zip(points) {
        let before = cluster.file_system_mib();
        let command = format!("shimai volume grow data --size {size}M");
        match point {
            Some(point) => cluster.kill_at(point, &command),
            None => drop(cluster.sh(2, &command)),
        }
        until("the file system has grown", LONG, || {
            let mib = cluster.file_system_mib();
            if mib >= before + 15 { Ok(()) } else { Err(mib) }
        });
        cluster.sh(cluster.mounted(), "grep kept /srv/data/file");
    }
}
