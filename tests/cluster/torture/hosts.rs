//! Random faults of three hosts with two networks: cut paths, late addresses, and graceful stops in any order.
//!
//! A pair and a volume with three copies are mounted. The test never flushes the files that it writes before a stop, and gives no
//! command to recover. Each kind of round runs once, and then at random for `SHIMAI_TORTURE_SECONDS`.

use crate::crash_rig::env_number;
use crate::harness::load::Rng;
use crate::harness::wait::{LONG, until};
use crate::pause;
use crate::volume_file_systems::Machines;
use std::time::{Duration, Instant};

const NODES: usize = 3;
const NETWORKS: usize = 2;
const VOLUMES: [(&str, usize); 2] = [("pair", 2), ("triple", 3)];

/// A mount point has `lost+found` only while it is mounted, and the shell's directory keeps it mounted.
fn in_mount(volume: &str, script: &str) -> String {
    format!("cd /srv/{volume}; test -d lost+found; {script}")
}

#[derive(Clone, Copy, Debug)]
enum Round {
    CutPath,
    StopSome,
    StopAllInTurn,
    StopAllAtOnce,
}

const ROUNDS: [Round; 4] = [Round::CutPath, Round::StopSome, Round::StopAllInTurn, Round::StopAllAtOnce];

struct Hosts {
    cluster: Machines,
    rng: Rng,
    /// The volume of each closed file. The index is the file's name, and determines its contents.
    files: Vec<&'static str>,
}

impl Hosts {
    fn new(seed: u64) -> Self {
        let cluster = Machines::with_networks(NODES, NETWORKS);
        for (name, copies) in VOLUMES {
            let options = format!("--size 64M --copies {copies} --mount /srv/{name} --fs ext4");
            cluster.sh(0, &format!("shimai volume create {name} {options}"));
        }
        Self { cluster, rng: Rng::new(seed), files: Vec::new() }
    }

    fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.rng.below(limit as u64)).unwrap()
    }

    fn shuffled(&mut self, mut sides: Vec<usize>) -> Vec<usize> {
        (1..sides.len()).for_each(|last| sides.swap(last, self.below(last + 1)));
        sides
    }

    /// Writes a file to each volume that is mounted, and returns their number.
    fn write_files(&mut self, then: &str) -> usize {
        let before = self.files.len();
        for (volume, _) in VOLUMES {
            let script = in_mount(volume, &format!("seq {0} 7 20000 >{0}; {then}", self.files.len()));
            if (0..NODES).any(|side| self.cluster.try_sh(side, &script).is_ok()) {
                self.files.push(volume);
            }
        }
        self.files.len() - before
    }

    fn cut_path(&mut self) {
        let net = self.below(NETWORKS);
        let side = self.below(NODES);
        let keeps_carrier = self.below(2) == 0;
        println!("  cut network {net} at node {side}; it keeps its carrier: {keeps_carrier}");
        match keeps_carrier {
            true => self.cluster.network.cut_path(net, side),
            false => self.cluster.network.unplug_path(net, side),
        }
        assert_eq!(self.write_files("sync -f ."), VOLUMES.len(), "one network is enough for each volume");
        self.cluster.wait(side, "shimai status | grep 'Health: DEGRADED'");
        self.wait_until_ready();
    }

    fn stop(&self, side: usize) {
        println!("  stop node {side}");
        self.cluster.sh(side, "shimai shutdown; ! grep ' /srv/' /proc/mounts");
    }

    /// Starts the daemons in random order. Some get one or both of their addresses only afterwards.
    fn start(&mut self, sides: Vec<usize>) {
        let mut late = Vec::new();
        for side in self.shuffled(sides) {
            let nets: Vec<_> = (0..NETWORKS).filter(|_| self.below(2) == 0).collect();
            println!("  start node {side} without the networks {nets:?}");
            for net in nets {
                self.cluster.network.remove_address(net, side);
                late.push((net, side));
            }
            self.cluster.spawn_daemon(side);
            pause(Duration::from_millis(self.rng.below(2000)));
        }
        late.into_iter().for_each(|(net, side)| self.cluster.network.add_address(net, side));
    }

    fn run(&mut self, round: Round) {
        println!("{round:?}");
        if matches!(round, Round::CutPath) || self.below(3) == 0 {
            self.cut_path();
        }
        let mut sides = self.shuffled((0..NODES).collect());
        sides.truncate(match round {
            Round::CutPath => 0,
            Round::StopSome => 1 + self.below(NODES - 1),
            Round::StopAllInTurn | Round::StopAllAtOnce => NODES,
        });
        assert_eq!(self.write_files("true"), VOLUMES.len());
        for together in sides.chunks(if matches!(round, Round::StopAllAtOnce) { NODES } else { 1 }) {
            let hosts = &*self;
            std::thread::scope(|scope| together.iter().for_each(|side| drop(scope.spawn(move || hosts.stop(*side)))));
            self.write_files("true");
        }
        self.start(sides);
        self.cluster.network.heal();
        self.check();
    }

    fn wait_until_ready(&self) {
        for (name, _) in VOLUMES {
            self.cluster.wait(0, &format!("shimai volume show {name} --json | grep '\"state\": *\"ready\"'"));
        }
    }

    fn check(&self) {
        self.wait_until_ready();
        (0..NODES).for_each(|side| self.cluster.wait(side, "shimai status | grep 'Health: OK'"));
        for (volume, _) in VOLUMES {
            let has_mount = |side: &usize| self.cluster.try_sh(*side, &in_mount(volume, "true")).is_ok();
            let side = until(volume, LONG, || (0..NODES).find(has_mount).ok_or("it is not mounted"));
            let numbers = (0..self.files.len()).filter(|number| self.files[*number] == volume);
            let names: Vec<_> = numbers.map(|number| number.to_string()).collect();
            let script = format!("for name in {}; do seq $name 7 20000 | cmp - $name; done", names.join(" "));
            self.cluster.sh(side, &in_mount(volume, &script));
        }
    }
}

#[test]
fn closed_files_survive_cut_paths_late_addresses_and_graceful_stops() {
    let length = Duration::from_secs(env_number("SHIMAI_TORTURE_SECONDS", 0));
    let mut hosts = Hosts::new(env_number("SHIMAI_CLUSTER_SEED", 1));
    let started = Instant::now();
    hosts.check();
    ROUNDS.into_iter().for_each(|round| hosts.run(round));
    while started.elapsed() < length {
        let round = ROUNDS[hosts.below(ROUNDS.len())];
        hosts.run(round);
    }
    println!("{} closed files have survived", hosts.files.len());
}
