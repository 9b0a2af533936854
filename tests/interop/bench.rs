//! Compares the write and resync speed of a kernel DRBD pair and a shimai pair on the same two VMs.
//!
//! ```text
//!   bravo: fio ─ /dev/drbd0 ─ kernel ═══ kernel :alpha        disks vda
//!          fio ─ /dev/nbd0 ─ shimaid ═══ shimaid :alpha       disks vdb
//! ```
//!
//! Both pairs stay up and take turns, alternating which goes first. The CPU is emulated, so only the ratio within a
//! round is meaningful, and the median ratio is printed. Emulation makes system calls expensive, so shimaid's CPU time
//! and context switches per write are printed too. Run `cargo test --release --test interop -- --kernel-bench`;
//! `SHIMAI_KERNEL_BENCH_ROUNDS` sets the number of rounds.

use crate::harness::configuration::{Files, Options};
use crate::harness::wait::{LONG, until};
use crate::image::Image;
use crate::machine::Machine;
use crate::pair::{KERNEL_ALPHA, Lab, SHIMAI_ALPHA, options};
use serde_json::Value;
use std::path::PathBuf;
use std::sync::Arc;

const ROUNDS: usize = 5;
/// The duration of each fio run.
const SECONDS: u32 = 4;

/// A workload. `words` holds its fio options.
struct Load {
    name: &'static str,
    fio_args: &'static str,
    /// The target for the ratio of shimai's speed to the kernel's.
    goal: f64,
}

static LOADS: &[Load] = &[
    Load { name: "4 KiB at random, depth 1", fio_args: "--rw=randwrite --bs=4k --iodepth=1", goal: 0.6 },
    Load { name: "4 KiB at random, depth 32", fio_args: "--rw=randwrite --bs=4k --iodepth=32", goal: 1.0 },
    Load { name: "128 KiB in sequence, depth 4", fio_args: "--rw=write --bs=128k --iodepth=4", goal: 1.0 },
];
static RESYNC: Load = Load { name: "full resync", fio_args: "", goal: 1.0 };

/// The device and admin commands of one pair.
struct Pair {
    device: &'static str,
    /// The admin tool. `states` is the command that prints the states.
    program: &'static str,
    states: &'static str,
    /// The command that waits for the end of a resync.
    wait: &'static str,
}

const PAIRS: [Pair; 2] = [
    Pair { device: "/dev/drbd0", program: "drbdadm", states: "cat /proc/drbd", wait: "drbdsetup wait-sync 0" },
    Pair {
        device: "/dev/nbd0",
        program: "shimai --config /etc/shimai.conf",
        states: "shimai --config /etc/shimai.conf proc",
        wait: "shimai --config /etc/shimai.conf wait-sync data",
    },
];

/// The daemon's resource use: user and system time in milliseconds, and context switches.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    user: f64,
    system: f64,
    switches: f64,
}

/// The results of one workload over all rounds.
struct Results {
    load: &'static Load,
    /// The speed of the kernel and of shimai in each round.
    speeds: Vec<[f64; 2]>,
    /// A description of shimai's cost per write in each round.
    costs: Vec<String>,
}

pub(crate) fn run() {
    let rounds = std::env::var("SHIMAI_KERNEL_BENCH_ROUNDS").ok().map_or(ROUNDS, |config_text| {
        config_text.parse().unwrap_or_else(|_| panic!("SHIMAI_KERNEL_BENCH_ROUNDS={config_text:?} is not a number"))
    });
    let lab = Lab::new(&Arc::new(Image::build()), true);
    let machines = [lab.second_vm(), lab.kernel()];
    bring_up(machines);
    let loads = LOADS.iter().chain([&RESYNC]);
    let mut results: Vec<Results> = loads.map(|load| Results { load, speeds: Vec::new(), costs: Vec::new() }).collect();
    for round in 0..rounds {
        for Results { load, speeds, costs } in &mut results {
            let mut speed = [0.0; 2];
            for position in 0..2 {
                let side = (round + position) % 2;
                if load.fio_args.is_empty() {
                    speed[side] = resync(machines, &PAIRS[side]);
                    continue;
                }
                let before = machines.map(usage);
                let (per_second, writes) = fio(machines[1], PAIRS[side].device, load.fio_args);
                speed[side] = per_second;
                if side == 1 {
                    let after = machines.map(usage);
                    costs.push([1, 0].map(|node| cost_per_write(before[node], after[node], writes)).join("; there "));
                }
            }
            eprintln!("round {round}, {}: kernel {:.0}, shimai {:.0}", load.name, speed[0], speed[1]);
            speeds.push(speed);
        }
    }
    print(&results);
}

fn bring_up(machines: [&Machine; 2]) {
    for machine in machines {
        machine.put("/etc/drbd.conf", config_text("/dev/vda", 0).as_bytes());
        machine.put("/etc/shimai.conf", config_text("/dev/vdb", 1).as_bytes());
        machine.sh("cd / && { cpio -id < /dev/vdc 2> /dev/null; [ -x /usr/sbin/shimai ]; }");
        machine.sh("drbdadm --force create-md data && drbdadm up data");
        let ours = PAIRS[1].program;
        machine.sh(&format!("{ours} create-md --force --format v08 data && mkdir -p /run/shimai"));
        machine.sh("SHIMAI_LOG=warn shimai daemon --config /etc/shimai.conf > /run/shimaid.log 2>&1 & echo $! > /run/shimaid.pid");
        until("our daemon answers", LONG, || {
            let result = machine.try_sh(&format!("{ours} up data 2>&1"));
            if result.exit == 0 { Ok(()) } else { Err(result.out) }
        });
    }
    for pair in &PAIRS {
        wait(machines[1], pair, "cs:Connected");
        machines[1].sh(&format!("{} new-current-uuid --clear-bitmap data/0", pair.program));
        wait(machines[1], pair, "ds:UpToDate/UpToDate");
        machines[1].sh(&format!("{} primary data", pair.program));
    }
    machines[1].sh("nbd-client -unix /run/shimai/data.nbd /dev/nbd0 -N data");
}

fn config_text(disk: &str, minor: u16) -> String {
    let files = [0, 1].map(|_| vec![Files { disk: PathBuf::from(disk), metadata: PathBuf::from(disk) }]);
    let options = Options { disk: vec!["c-max-rate 400M", "c-min-rate 0"], ..options() };
    let config_text = options.text(&files).replace(SHIMAI_ALPHA, KERNEL_ALPHA);
    config_text.replace("drbd0", &format!("drbd{minor}")).replace(":7789", &format!(":{}", 7789 + minor))
}

fn wait(machine: &Machine, pair: &Pair, what: &str) {
    until(what, LONG, || {
        let seen = machine.try_sh(pair.states).out;
        if seen.contains(what) { Ok(()) } else { Err(seen) }
    });
}

/// Runs fio and returns its IOPS and total number of writes.
fn fio(machine: &Machine, device: &str, args: &str) -> (f64, f64) {
    let job =
        format!("--name=load --ioengine=libaio --direct=1 --filename={device} {args} --time_based --runtime={SECONDS}");
    let printed = machine.sh(&format!("cd /run && fio {job} --output-format=json"));
    let report: Option<Value> = printed.find('{').and_then(|begin| serde_json::from_str(&printed[begin..]).ok());
    let report = report.unwrap_or_else(|| panic!("fio printed no JSON: {printed}"));
    let number =
        |name: &str| report["jobs"][0]["write"][name].as_f64().unwrap_or_else(|| panic!("no {name}: {printed}"));
    (number("iops"), number("total_ios"))
}

/// Runs a full resync and returns its speed in MiB/s.
fn resync(machines: [&Machine; 2], pair: &Pair) -> f64 {
    let seconds = "cut -d' ' -f1 /proc/uptime";
    // Reading the states in a VM costs as much as many blocks, so do it only after the wait.
    let is_done = "grep -q 'cs:Connected.*ds:UpToDate/UpToDate'";
    let script = format!(
        "a=$({seconds}); {} invalidate data; {} > /dev/null 2>&1; b=$({seconds}); until {} | {is_done}; do
         b=$({seconds}); done; echo $a $b",
        pair.program, pair.wait, pair.states
    );
    let printed = machines[0].sh(&script);
    let times: Vec<f64> = printed.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    let [begin, end] = times[..] else { panic!("{printed}") };
    64.0 / (end - begin)
}

fn usage(machine: &Machine) -> Usage {
    let config_text =
        machine.sh("p=$(cat /run/shimaid.pid); cat /proc/$p/stat; cat /proc/$p/task/*/status | grep ctxt");
    let (stat, rest) = config_text.split_once('\n').expect("lines");
    let fields: Vec<&str> = stat.rsplit_once(") ").expect("a name in brackets").1.split(' ').collect();
    // proc(5) always reports hundredths of a second.
    let milliseconds = |at: usize| fields[at].parse::<f64>().expect("a number") * 10.0;
    let switches = rest.lines().filter_map(|line| line.split_whitespace().last()?.parse::<f64>().ok()).sum();
    Usage { user: milliseconds(11), system: milliseconds(12), switches }
}

fn cost_per_write(before: Usage, after: Usage, writes: f64) -> String {
    let each = |amount: f64| amount / writes;
    format!(
        "{:.0} us in the daemon, {:.0} us in the kernel for it, {:.1} switches",
        each(after.user - before.user) * 1000.0,
        each(after.system - before.system) * 1000.0,
        each(after.switches - before.switches)
    )
}

fn median(mut numbers: Vec<f64>) -> f64 {
    numbers.sort_by(f64::total_cmp);
    numbers[numbers.len() / 2]
}

fn print(results: &[Results]) {
    println!("\n{:30} {:>10} {:>10} {:>7} {:>6}", "load", "kernel", "shimai", "ratio", "goal");
    for Results { load, speeds, .. } in results {
        let of = |side: usize| median(speeds.iter().map(|speed| speed[side]).collect());
        let ratio = median(speeds.iter().map(|[kernel, ours]| ours / kernel).collect());
        let word = if ratio >= load.goal { "" } else { "  below" };
        println!("{:30} {:10.1} {:10.1} {ratio:7.2} {:6.1}{word}", load.name, of(0), of(1), load.goal);
    }
    println!(
        "requests a second, MiB a second of a resync; ratio: the median of each round's\n\nof ours, for each write:"
    );
    for Results { load, costs, .. } in results {
        if let Some(cost) = costs.last() {
            println!("{:30} here {cost}", load.name);
        }
    }
}
