//! Compares default volumes on ublk and on NBD with kernel DRBD, by what a fixed amount of work costs in one VM.
//!
//! ```text
//!   fio, or pgbench ─ PostgreSQL ─ ext4 ─┬─ local:   RAM disk
//!                                        ├─ kernel:  DRBD ═══ DRBD             protocol C on the loopback
//!                                        ├─ nbd:     shimaid ═══ shimaid       interface; RAM disks, with
//!                                        └─ ublk:    shimaid ═══ shimaid       ext4 for shimai's pool
//! ```
//!
//! Run `cargo xtask bench build kernel-bench [-- WORD...]`. The words select workloads by name.
//! `SHIMAI_KERNEL_BENCH_ROUNDS` sets the number of rounds, and `SHIMAI_KERNEL_BENCH_PERCENT` scales the work in each.

mod guest;
mod table;

use guest::{Cost, DISK_MIB, Guest};
use std::collections::BTreeMap;

const ROUNDS: u32 = 3;

/// A device that a workload runs on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Local,
    Kernel,
    Nbd,
    Ublk,
}

impl Target {
    /// The name in the VM's script.
    fn argument(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Kernel => "kernel",
            Self::Nbd => "nbd",
            Self::Ublk => "ublk",
        }
    }

    /// The name in the table.
    fn label(self) -> &'static str {
        match self {
            Self::Local => "local disk",
            Self::Kernel => "kernel DRBD",
            Self::Nbd => "NBD",
            Self::Ublk => "ublk",
        }
    }
}

/// What a workload does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    /// Writes with fio. `pattern` is the value of its option `rw`.
    Write { pattern: &'static str, kib: u32, depth: u32 },
    /// Full resyncs. They use no front end.
    Resync,
    /// pgbench's default transaction.
    Pgbench,
}

struct Workload {
    name: &'static str,
    work: Work,
    /// The number of writes, resyncs or transactions in one run.
    count: u32,
    /// The targets that shimai is compared with.
    peers: &'static [Target],
}

/// pgbench comes last, because the other workloads would overwrite its file systems.
const WORKLOADS: &[Workload] = &[
    Workload {
        name: "random write 4 KiB, depth 32",
        work: Work::Write { pattern: "randwrite", kib: 4, depth: 32 },
        count: 4000,
        peers: &[Target::Kernel],
    },
    Workload {
        name: "random write 4 KiB, depth 1",
        work: Work::Write { pattern: "randwrite", kib: 4, depth: 1 },
        count: 1000,
        peers: &[Target::Kernel],
    },
    Workload {
        name: "write 128 KiB, depth 4",
        work: Work::Write { pattern: "write", kib: 128, depth: 4 },
        count: 200,
        peers: &[Target::Kernel],
    },
    Workload { name: "full resync, per MiB", work: Work::Resync, count: 1, peers: &[Target::Kernel] },
    Workload { name: "pgbench on ext4", work: Work::Pgbench, count: 200, peers: &[Target::Kernel, Target::Local] },
];

impl Workload {
    fn shimai_targets(&self) -> &'static [Target] {
        if self.work == Work::Resync { &[Target::Nbd] } else { &[Target::Ublk, Target::Nbd] }
    }

    /// Returns the arguments of the VM's script for one run.
    fn arguments(&self, target: Target, count: u32) -> String {
        let target = target.argument();
        match self.work {
            Work::Write { pattern, kib, depth } => format!("write {target} {count} {pattern} {kib} {depth}"),
            Work::Resync => format!("resync {target} {count}"),
            Work::Pgbench => format!("pgbench {target} {count}"),
        }
    }

    /// Returns each target's cost per write, MiB or transaction, by round.
    fn measure(&self, guest: &Guest, rounds: u32, percent: u32) -> BTreeMap<Target, Vec<Cost>> {
        let count = (self.count * percent).div_ceil(100);
        let units = if self.work == Work::Resync { count * DISK_MIB } else { count };
        let mut turns: Vec<Target> = self.peers.iter().chain(self.shimai_targets()).copied().collect();
        for &target in &turns {
            // The first run fills the caches, and makes the emulator translate the code.
            guest.run(&self.arguments(target, count.div_ceil(10)));
        }
        let mut costs: BTreeMap<Target, Vec<Cost>> = BTreeMap::new();
        for round in 1..=rounds {
            for &target in &turns {
                let fixed = guest.run(&self.arguments(target, 0));
                let cost = guest.run(&self.arguments(target, count)).since(fixed).per(units);
                eprintln!("round {round}, {}, {}: {cost}", self.name, target.argument());
                costs.entry(target).or_default().push(cost);
            }
            turns.reverse();
        }
        // A pair that had lost its connection would have done half of the work.
        guest.run("check");
        costs
    }
}

/// Runs the workloads whose names contain one of `words`, or all if there are none, and prints the table.
pub(crate) fn run(words: &[String]) {
    let rounds = setting("SHIMAI_KERNEL_BENCH_ROUNDS", ROUNDS);
    let percent = setting("SHIMAI_KERNEL_BENCH_PERCENT", 100);
    let is_chosen = |it: &&Workload| words.is_empty() || words.iter().any(|word| it.name.contains(word.as_str()));
    let chosen: Vec<&Workload> = WORKLOADS.iter().filter(is_chosen).collect();
    let names: Vec<&str> = WORKLOADS.iter().map(|it| it.name).collect();
    assert!(!chosen.is_empty(), "no workload's name contains one of {words:?}; the names are {names:?}");
    let guest = Guest::boot(chosen.iter().any(|it| it.work == Work::Pgbench));
    let mut rows = Vec::new();
    for workload in chosen {
        if workload.work == Work::Pgbench {
            guest.run("database");
        }
        let costs = workload.measure(&guest, rounds, percent);
        for peer in workload.peers {
            for target in workload.shimai_targets() {
                let name = match workload.work {
                    Work::Resync => workload.name.to_owned(),
                    _ => format!("{}, {}", workload.name, target.label()),
                };
                rows.push(table::row(&name, &costs[target], (peer.label(), &costs[peer])));
            }
        }
    }
    println!("\n{}\n{}\n\n{}", table::HEADING, rows.join("\n"), table::LEGEND);
}

/// Reads a positive number from the environment.
fn setting(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |text| {
        let number = text.parse().ok().filter(|number| (1..=100_000).contains(number));
        number.unwrap_or_else(|| panic!("{name}={text:?} is not a number from 1 to 100000"))
    })
}
