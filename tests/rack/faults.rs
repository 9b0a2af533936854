//! The faults of the torture tests, with their order and duration.

use super::disk::Health;
use super::faketime;
use crate::harness::Node;
use crate::harness::load::Dice;
use crate::harness::tools::{output, tool};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The longest duration of a fault, enough for a failover. Most faults are shorter.
const TROUBLE_MS: u64 = 4000;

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

/// Calls `suffer` with the faults in `first`, then with random ones until `length` has passed. Returns a summary of
/// counts and time.
pub(crate) fn inflict(first: &[Fault], seed: u64, length: Duration, mut suffer: impl FnMut(Fault)) -> String {
    let (mut dice, begun) = (Dice::new(seed << 32), Instant::now());
    let more = std::iter::repeat_with(|| FAULTS[dice.below(FAULTS.len() as u64) as usize]);
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for fault in first.iter().copied().chain(more.take_while(|_| begun.elapsed() < length)) {
        suffer(fault);
        *counts.entry(format!("{fault:?}")).or_default() += 1;
    }
    format!("{} s, {} faults {counts:?}", begun.elapsed().as_secs(), counts.values().sum::<u64>())
}

pub(crate) fn draw_length(dice: &mut Dice) -> Duration {
    Duration::from_millis(dice.below(TROUBLE_MS) >> dice.below(3))
}

fn calendar(node: &Node) -> PathBuf {
    node.folder.join("calendar")
}

/// Sets a node up with an adjustable wall clock. Call it before the daemon starts.
pub(crate) fn give_calendar(node: &mut Node) {
    set_calendar(node, 0);
    node.environment.extend([
        ("LD_PRELOAD", faketime::library().trim().to_owned()),
        ("FAKETIME_TIMESTAMP_FILE", calendar(node).display().to_string()),
        ("FAKETIME_CACHE_DURATION", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]);
}

pub(crate) fn shift_calendar(node: &Node, dice: &mut Dice) {
    set_calendar(node, dice.below(49) as i64 - 24);
}

fn set_calendar(node: &Node, hours: i64) {
    shimai::io::files::replace(&calendar(node), format!("{hours:+}h\n").as_bytes()).expect("the folder is ours");
}

/// Limits the daemon's address space to `bytes`, a number or `unlimited`.
pub(crate) fn limit_memory(node: &Node, bytes: &str) {
    let process = node.process().to_string();
    let is_set = output(tool("prlimit").args(["--pid", &process, &format!("--as={bytes}:")])).status.success();
    assert!(is_set || bytes == "unlimited", "only a daemon that has died of it keeps its limit");
}
