//! The faults of the torture tests, with their order and duration.

use super::disk::Health;
use super::faketime;
use crate::harness::Node;
use crate::harness::load::Rng;
use crate::harness::tools::{output, tool};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The longest duration of a fault, enough for a failover. Most faults are shorter.
const FAULT_MS_MAX: u64 = 4000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Kill,
    Stop,
    PowerLoss,
    SitePowerLoss,
    Cut,
    OneWayCut,
    Disk(Health),
    /// The daemon cannot allocate more memory.
    MemoryLimit,
    /// The daemon's wall clock jumps by up to a day.
    ClockShift,
}

/// All faults. Those that lose a write cache come first.
pub(crate) const FAULTS: [Fault; 12] = [
    Fault::PowerLoss,
    Fault::SitePowerLoss,
    Fault::Disk(Health::FailsFlush),
    Fault::Disk(Health::Dead),
    Fault::Disk(Health::Full),
    Fault::Disk(Health::Stalled),
    Fault::Kill,
    Fault::Stop,
    Fault::Cut,
    Fault::OneWayCut,
    Fault::MemoryLimit,
    Fault::ClockShift,
];

/// Calls `inject` with the faults in `first`, then with random ones until `length` has passed. Returns a summary of
/// counts and time.
pub(crate) fn inject_faults(first: &[Fault], seed: u64, length: Duration, mut inject: impl FnMut(Fault)) -> String {
    let mut rng = Rng::new(seed << 32);
    let started = Instant::now();
    let more = std::iter::repeat_with(|| FAULTS[rng.below(FAULTS.len() as u64) as usize]);
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for fault in first.iter().copied().chain(more.take_while(|_| started.elapsed() < length)) {
        inject(fault);
        *counts.entry(format!("{fault:?}")).or_default() += 1;
    }
    format!("{} s, {} faults {counts:?}", started.elapsed().as_secs(), counts.values().sum::<u64>())
}

pub(crate) fn random_duration(rng: &mut Rng) -> Duration {
    Duration::from_millis(rng.below(FAULT_MS_MAX) >> rng.below(3))
}

fn clock_file(node: &Node) -> PathBuf {
    node.dir.join("calendar")
}

/// Sets a node up with an adjustable wall clock. Call it before the daemon starts.
pub(crate) fn enable_fake_clock(node: &mut Node) {
    set_clock(node, 0);
    node.environment.extend([
        ("LD_PRELOAD", faketime::library().trim().to_owned()),
        ("FAKETIME_TIMESTAMP_FILE", clock_file(node).display().to_string()),
        ("FAKETIME_CACHE_DURATION", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]);
}

pub(crate) fn shift_clock(node: &Node, rng: &mut Rng) {
    set_clock(node, rng.below(49) as i64 - 24);
}

pub(crate) fn set_clock(node: &Node, hours: i64) {
    shimai::io::files::replace(&clock_file(node), format!("{hours:+}h\n").as_bytes())
        .expect("the directory is writable");
}

/// Limits the daemon's address space to `bytes`, a number or `unlimited`.
pub(crate) fn limit_memory(node: &Node, bytes: &str) {
    let process = node.process().to_string();
    let is_set = output(tool("prlimit").args(["--pid", &process, &format!("--as={bytes}:")])).status.success();
    assert!(is_set || bytes == "unlimited", "the limit can be changed unless the daemon has died");
}
