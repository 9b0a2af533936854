//! Injects one or two faults at a time into three copies. After each round, the cluster must serve again with all
//! guaranteed data and identical disks. The test only restarts daemons and reattaches disks.
//!
//! The client writes to more extents than the activity log holds, so the faults meet evictions.
//!
//! The `SHIMAI_TORTURE_CLUSTERS` parallel clusters continue until they have had `SHIMAI_TORTURE_COPY_FAULTS` faults together,
//! and for `SHIMAI_TORTURE_COPY_SECONDS`.

use super::alarms::{assert_no_alarm, assert_scrub_finds_nothing, enable_checksums};
use super::random::{lock_client, run_client};
use crate::copy_lab::{CopyLab, THREE_COPIES};
use crate::crash_rig::client::Client;
use crate::crash_rig::disk::{Disk, Health};
use crate::crash_rig::env_number;
use crate::crash_rig::faults::{self, FAULTS, Fault};
use crate::harness::configuration::{PORT, RESOURCE};
use crate::harness::load::Rng;
use crate::harness::nbd::Nbd;
use crate::harness::network::address;
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::pause;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The faults of the first rounds, so that even a short run has them.
const FIRST_ROUNDS: [&[CopyFault]; 2] =
    [&[CopyFault::Rig(Fault::PowerLoss), CopyFault::Rig(Fault::PowerLoss)], &[CopyFault::Rig(Fault::SitePowerLoss)]];
const DEFAULT_FAULTS: u64 = 4;

/// The smallest `al-extents` that takes effect.
const LOG_EXTENTS: u64 = 67;
const USED_EXTENTS: u64 = 80;
/// The first extent is unused, and the last has the metadata.
const DISK_BYTES: u64 = (USED_EXTENTS + 2) * (4 << 20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyFault {
    Rig(Fault),
    /// The replication link between two nodes fails, and the cluster's own connections stay.
    ReplicationCut,
}

struct CopyRig {
    disks: Vec<Disk>,
    lab: CopyLab,
    /// The verifying client. It has no request in flight while another thread holds the lock.
    client: Arc<Mutex<Client>>,
    rng: Rng,
    sectors_undone: u64,
}

impl CopyRig {
    fn new(seed: u64) -> Self {
        // Without a quorum, a single copy serves.
        let quorum = if seed % 3 == 2 { "" } else { "options { quorum majority; }" };
        let lab =
            CopyLab::unstarted_with_disks(THREE_COPIES, quorum, DISK_BYTES, &format!("al-extents {LOG_EXTENTS};"));
        enable_checksums(&lab.nodes);
        let disks = lab.sides().map(|side| Disk::over(&lab.nodes[side].disks[0], 3 * seed + side as u64)).collect();
        let client = Arc::new(Mutex::new(Client::with_extents(USED_EXTENTS)));
        let sockets = Vec::from_iter(lab.nodes.iter().map(|node| node.nbd_socket()));
        let worker = Arc::downgrade(&client);
        std::thread::spawn(move || run_client(&worker, &sockets, Rng::new(!seed)));
        Self { disks, lab: lab.started(), client, rng: Rng::new(seed), sectors_undone: 0 }
    }

    /// Draws one fault, or two. The loss of all power comes alone, because it excuses the loss of unflushed writes.
    fn draw_round(&mut self) -> Vec<CopyFault> {
        let of_rig = FAULTS.into_iter().filter(|fault| *fault != Fault::ClockShift).map(CopyFault::Rig);
        let all: Vec<CopyFault> = of_rig.chain([CopyFault::ReplicationCut, CopyFault::Rig(Fault::PowerLoss)]).collect();
        let count = 1 + self.rng.below(3).min(1);
        let round: Vec<CopyFault> = (0..count).map(|_| all[self.rng.below(all.len() as u64) as usize]).collect();
        let site = CopyFault::Rig(Fault::SitePowerLoss);
        if round.contains(&site) { vec![site] } else { round }
    }

    /// Waits until the client has written to every extent, and the Primary still writes activity log records after that.
    fn wait_for_evictions(&self) {
        let cycles = || lock_client(&self.client).cycles();
        let goal = cycles() + 2;
        until("the client has used every extent", WAIT_TIMEOUT, || (cycles() >= goal).then_some(()).ok_or("not yet"));
        let records = || self.lab.nodes[self.lab.serving()].status().volumes[0].al_writes;
        let before = records();
        until("the Primary evicts an extent", WAIT_TIMEOUT, || (records() != before).then_some(()).ok_or("no record"));
    }

    fn run_round(&mut self, seed: u64, round: &[CopyFault]) {
        self.wait_for_evictions();
        let primary = self.lab.serving();
        // Half of the first faults hit the Primary. The second fault hits another node.
        let first = (primary + [0, 0, 1, 2][self.rng.below(4) as usize]) % 3;
        let sides = [first, (first + 1 + self.rng.below(2) as usize) % 3];
        pause(Duration::from_millis(self.rng.below(400)));
        for (fault, side) in round.iter().zip(sides) {
            let length = faults::random_duration(&mut self.rng);
            let [victim, server] = [side, primary].map(|side| self.lab.nodes[side].name);
            println!("seed {seed}: {fault:?} on {victim}, then {length:?}; {server} served");
            self.inject(*fault, side);
            pause(length);
        }
        for (fault, side) in round.iter().zip(sides) {
            match fault {
                CopyFault::Rig(Fault::Stop) => self.lab.set_frozen(side, false),
                CopyFault::Rig(Fault::Disk(_)) => self.disks[side].set(Health::Healthy),
                CopyFault::Rig(Fault::MemoryLimit) => faults::limit_memory(&self.lab.nodes[side], "unlimited"),
                _ => {}
            }
        }
        self.lab.recover(|| lock_client(&self.client).acknowledged);
        let mut client = lock_client(&self.client);
        self.lab.check_copies();
        // If the volume is about to move, the client's next session does this check.
        let nbd = Nbd::open(&self.lab.nodes[self.lab.serving()].nbd_socket(), RESOURCE);
        let _ = nbd.and_then(|mut nbd| client.read_all(&mut nbd));
        assert_no_alarm(&self.lab.nodes);
    }

    fn inject(&mut self, fault: CopyFault, side: usize) {
        let other = (side + 1 + self.rng.below(2) as usize) % 3;
        let CopyFault::Rig(fault) = fault else {
            let which = ["-s", &address(other), "-p", "tcp", "-m", "multiport", "--ports", &PORT.to_string()];
            return self.lab.network.drop_at(side, &which);
        };
        match fault {
            Fault::Kill => self.lab.kill(side),
            Fault::Stop => self.lab.set_frozen(side, true),
            Fault::PowerLoss => self.lose_power(&[side]),
            Fault::SitePowerLoss => {
                self.lose_power(&[0, 1, 2]);
                lock_client(&self.client).legal.allow_unflushed_loss();
            }
            Fault::Cut => self.lab.network.unplug(side),
            Fault::OneWayCut => self.lab.network.drop_packets(side, other),
            Fault::Disk(health) => self.disks[side].set(health),
            Fault::MemoryLimit => faults::limit_memory(&self.lab.nodes[side], "0"),
            Fault::ClockShift => unreachable!("no round has this fault"),
        }
    }

    fn lose_power(&mut self, sides: &[usize]) {
        // Freeze it mid-operation and unplug it, so that peers do not see its sockets close.
        sides.iter().for_each(|side| self.lab.set_frozen(*side, true));
        sides.iter().for_each(|side| self.lab.network.unplug(*side));
        for side in sides {
            self.lab.kill(*side);
            self.sectors_undone += self.disks[*side].lose_power();
        }
    }
}

/// `fault_count` counts the faults of all clusters.
fn torture(seed: u64, fault_count: &AtomicU64) {
    let mut rig = CopyRig::new(seed);
    let started = Instant::now();
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    let mut rounds = 0;
    let goal = env_number("SHIMAI_TORTURE_COPY_FAULTS", DEFAULT_FAULTS);
    let length = Duration::from_secs(env_number("SHIMAI_TORTURE_COPY_SECONDS", 0));
    while fault_count.load(Ordering::Relaxed) < goal || started.elapsed() < length {
        let round =
            FIRST_ROUNDS.get(rounds).filter(|_| seed % 2 == 1).map_or_else(|| rig.draw_round(), |it| it.to_vec());
        fault_count.fetch_add(round.len() as u64, Ordering::Relaxed);
        rig.run_round(seed, &round);
        round.iter().for_each(|fault| *counts.entry(format!("{fault:?}")).or_default() += 1);
        rounds += 1;
    }
    assert_scrub_finds_nothing(&rig.lab.nodes, rig.lab.serving());
    let seconds = started.elapsed().as_secs();
    let faults = counts.values().sum::<u64>();
    let writes = lock_client(&rig.client).acknowledged;
    let undone = rig.sectors_undone;
    println!(
        "TOTAL seed {seed}: {seconds} s, {faults} faults in {rounds} rounds {counts:?}, {writes} writes, {undone} sectors undone"
    );
}

#[test]
fn three_copies_lose_no_guaranteed_data_under_single_and_double_faults() {
    let first = env_number("SHIMAI_CLUSTER_SEED", 1);
    let fault_count = &AtomicU64::new(0);
    std::thread::scope(|scope| {
        for seed in first..first + env_number("SHIMAI_TORTURE_CLUSTERS", 1) {
            let thread = std::thread::Builder::new().name(format!("three-copies-{seed}"));
            thread.spawn_scoped(scope, move || torture(seed, fault_count)).expect("a thread can be spawned");
        }
    });
}
