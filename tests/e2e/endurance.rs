//! Runs a database and a verifying writer through a sequence of crashes and outages.
//!
//! The resource has two volumes. The first holds PostgreSQL on ext4 under pgbench. The second is written by fio with
//! verification, or by a ledger writer when the Primary is killed. Each round injects one fault at a random moment: it
//! kills the Primary, kills the Secondary, or drops packets. Afterwards the resync must have moved only what drbdmeta
//! finds marked, the data must be identical, the file system clean, and pgbench's sums consistent.

use crate::harness::cluster::{is_connected, out_of_sync_kib, transferred_kib};
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::read_at;
use crate::harness::filesystem::{Disk, Postgres};
use crate::harness::load::{BLOCK, Ledger, Load, Rng};
use crate::harness::nbd::Nbd;
use crate::harness::tools::{kill, run, spawn};
use crate::harness::wait::until;
use crate::harness::{Cluster, Format, LONG, Node, Options, clients, rounds, seed};
use std::fs;
use std::process::Child;

const VOLUMES: u16 = 2;
/// The volume without a file system.
const RAW: u16 = 1;
const RAW_EXPORT: &str = "data/1";
/// The bytes written by each fio job.
const FIO_BYTES: u64 = 32 << 20;
const FIO_JOBS: u64 = 2;

/// The fault injected in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    PrimaryDies,
    SecondaryDies,
    Outage,
}

/// The running database, with its disk and pgbench.
struct Database {
    disk: Disk,
    postgres: Postgres,
    pgbench: Child,
}

impl Database {
    /// Returns the number of committed transactions.
    fn commits(&self) -> u64 {
        self.postgres.query("SELECT count(*) FROM pgbench_history").parse().expect("a number")
    }

    /// Waits for `more` commits and returns the new total.
    fn wait_for(&self, more: u64) -> u64 {
        let goal = self.commits() + more;
        until(&format!("{more} more transactions"), LONG, || match self.commits() {
            now if now >= goal => Ok(now),
            now => Err(format!("{now} of {goal}")),
        })
    }

    /// Kills PostgreSQL, then unmounts and checks the file system.
    fn stop(mut self) {
        kill(&mut self.pgbench);
        self.postgres.kill();
        self.disk.unmount();
        self.disk.check();
    }

    /// Cleans up after the volume's daemon was killed.
    fn clean_up_after_crash(mut self) {
        kill(&mut self.pgbench);
        self.postgres.kill();
    }
}

struct Scenario {
    cluster: Cluster,
    protocol: char,
    dice: Rng,
    is_alpha_primary: bool,
    /// The number of committed transactions that must survive.
    commits: u64,
}

impl Scenario {
    fn start(protocol: char, formats: [Format; 2]) -> Self {
        let options = Options { protocol, formats, volumes: VOLUMES, disk_mib: 256, ..Options::default() };
        let scenario = Self {
            cluster: Cluster::with_primary(options),
            protocol,
            dice: Rng::new(seed(protocol.into())),
            is_alpha_primary: true,
            commits: 0,
        };
        let disk = Disk::attach(scenario.primary());
        disk.format();
        Postgres::create(disk.mount());
        let postgres = Postgres::start(&mount(scenario.primary()), &scenario.log("create"));
        run(&mut postgres.client("pgbench", &["-i", "-q", "-s", "1"]));
        run(&mut postgres.client("psql", &["-c", "CHECKPOINT"]));
        postgres.kill();
        disk.unmount();
        scenario
    }

    fn primary(&self) -> &Node {
        if self.is_alpha_primary { &self.cluster.a } else { &self.cluster.b }
    }

    fn secondary(&self) -> &Node {
        self.cluster.other(self.primary())
    }

    fn node_mut(&mut self, is_alpha: bool) -> &mut Node {
        if is_alpha { &mut self.cluster.a } else { &mut self.cluster.b }
    }

    fn log(&self, name: &str) -> std::path::PathBuf {
        self.cluster.scratch().join(format!("{name}.log"))
    }

    /// Checks and mounts the Primary's file system, and starts PostgreSQL and pgbench.
    fn open(&self) -> Database {
        let disk = Disk::attach(self.primary());
        disk.check();
        disk.mount();
        let mount = mount(self.primary());
        // Another process may have reused the dead server's PID.
        let _ = fs::remove_file(mount.join("postgres/postmaster.pid"));
        let postgres = Postgres::start(&mount, &self.log("postgres"));
        let mut client = postgres.client("pgbench", &["-c", "4", "-T", "3600", "-n"]);
        let pgbench = spawn(&mut client, &self.log("pgbench"));
        Database { disk, postgres, pgbench }
    }

    /// Like [`Self::open`], and asserts that no committed transaction is lost.
    fn reopen(&self) -> Database {
        let work = self.open();
        let found = work.commits();
        assert!(found >= self.commits, "{found} transactions are there, {} were seen committed", self.commits);
        work.postgres.assert_balanced();
        work
    }

    fn round(&mut self, fault: Fault) {
        println!("protocol {}: {fault:?}, {} is Primary", self.protocol, self.primary().name);
        match fault {
            Fault::PrimaryDies => self.crash_primary(),
            Fault::SecondaryDies => self.crash_secondary(),
            Fault::Outage => self.outage(),
        }
    }

    fn crash_primary(&mut self) {
        let blocks: Vec<u64> = (0..400).map(|_| self.dice.below(40_000)).collect();
        zero(self.primary(), &blocks);
        let work = self.reopen();
        let socket = self.primary().nbd_socket();
        let load = Load::start(&socket, RAW_EXPORT, blocks, self.dice.below(1 << 32), Ledger::default());
        load.wait_for(100 + self.dice.below(2000));
        let commits = work.wait_for(20 + self.dice.below(100));
        let was_alpha = self.is_alpha_primary;
        self.node_mut(was_alpha).kill9();
        let ledger = load.wait_for_failure();
        work.clean_up_after_crash();
        self.secondary().wait("the loss of the Primary is noticed", LONG, |status| !is_connected(status));
        let takes_over = self.dice.below(2) == 0;
        if takes_over {
            self.is_alpha_primary = !was_alpha;
            self.primary().ok(&["primary", RESOURCE]);
            if self.protocol == 'C' {
                self.commits = commits;
                check_raw(self.primary(), &ledger);
            }
            let work = self.reopen();
            self.commits = work.wait_for(20);
            work.stop();
        }
        let survivor = if was_alpha { &self.cluster.b } else { &self.cluster.a };
        let dead = self.cluster.other(survivor);
        let marked = self.cluster.marked_kib(dead) + out_of_sync_kib(survivor);
        self.node_mut(was_alpha).start();
        let dead = if was_alpha { &self.cluster.a } else { &self.cluster.b };
        dead.up();
        self.cluster.assert_in_sync_and_identical();
        let moved = transferred_kib(dead);
        assert!(moved <= marked, "{moved} KiB were resynced, but the metadata marks {marked}");
        if !takes_over {
            self.primary().ok(&["primary", RESOURCE]);
            self.commits = commits;
            check_raw(self.primary(), &ledger);
            self.reopen().stop();
        }
    }

    fn crash_secondary(&mut self) {
        let work = self.reopen();
        let was_alpha = !self.is_alpha_primary;
        let uri = self.primary().nbd_uri(RAW);
        let dir = self.cluster.scratch().to_owned();
        let goal = written_kib(&self.primary().status()) + FIO_BYTES / 1024 / 8 + self.dice.below(FIO_BYTES / 1024);
        std::thread::scope(|scope| {
            let fio = scope.spawn(|| clients::fio_verify(&uri, &dir, FIO_JOBS, FIO_BYTES, None));
            wait_written(self.primary(), goal);
            self.node_mut(was_alpha).kill9();
            fio.join().expect("fio finds what it wrote");
        });
        self.primary().wait("the loss of the Secondary is noticed", LONG, |status| !is_connected(status));
        self.commits = work.wait_for(20);
        work.stop();
        let marked = self.cluster.marked_kib(self.secondary()) + out_of_sync_kib(self.primary());
        self.node_mut(was_alpha).start();
        self.secondary().up();
        self.cluster.assert_in_sync_and_identical();
        let moved = transferred_kib(self.secondary());
        assert!(moved <= marked, "{moved} KiB were resynced, but the metadata marks {marked}");
    }

    fn outage(&mut self) {
        let work = self.reopen();
        let uri = self.primary().nbd_uri(RAW);
        let dir = self.cluster.scratch().to_owned();
        let goal = written_kib(&self.primary().status()) + FIO_BYTES / 1024 / 8 + self.dice.below(FIO_BYTES / 1024);
        std::thread::scope(|scope| {
            let fio = scope.spawn(|| clients::fio_verify(&uri, &dir, FIO_JOBS, FIO_BYTES, None));
            wait_written(self.primary(), goal);
            self.cluster.cut(self.primary());
            work.wait_for(20 + self.dice.below(50));
            self.cluster.network.heal();
            self.primary().wait("the peer has reconnected", LONG, is_connected);
            fio.join().expect("fio finds what it wrote");
        });
        self.commits = work.wait_for(20);
        work.stop();
        self.cluster.assert_in_sync_and_identical();
    }
}

fn mount(node: &Node) -> std::path::PathBuf {
    node.dir.join("mount")
}

/// Zeroes the blocks, so that an empty ledger describes them.
fn zero(node: &Node, blocks: &[u64]) {
    let mut nbd = Nbd::open(&node.nbd_socket(), RAW_EXPORT).expect("a Primary serves");
    for block in blocks {
        nbd.write(block * BLOCK, &[0; BLOCK as usize]).expect("the write is done");
    }
}

fn check_raw(node: &Node, ledger: &Ledger) {
    let disk = &node.disks[usize::from(RAW)];
    ledger.check(&format!("{}'s disk", node.name), |block| read_at(disk, block * BLOCK, BLOCK as usize));
}

/// Returns the KiB written to the raw volume.
fn written_kib(status: &shimai::control::status::ResourceStatus) -> u64 {
    status.volumes[usize::from(RAW)].written_kib
}

/// Waits until `goal` KiB have been written to the raw volume.
fn wait_written(node: &Node, goal: u64) {
    node.wait("fio is writing", LONG, |status| written_kib(status) >= goal);
}

fn run_scenario(protocol: char, formats: [Format; 2]) {
    let mut scenario = Scenario::start(protocol, formats);
    for _ in 0..rounds(1) {
        for fault in [Fault::PrimaryDies, Fault::SecondaryDies, Fault::Outage] {
            scenario.round(fault);
        }
    }
}

#[test]
fn a_database_and_a_verifying_writer_endure_in_protocol_a() {
    run_scenario('A', Format::BOTH_V08);
}

#[test]
fn a_database_and_a_verifying_writer_endure_in_protocol_b() {
    run_scenario('B', Format::BOTH_V09);
}

#[test]
fn a_database_and_a_verifying_writer_endure_in_protocol_c() {
    run_scenario('C', Format::MIXED);
}
