//! Runs with a fixed sequence of faults, for situations that random faults reach too rarely. The seed varies the rest.

use std::time::Duration;

use super::profile::{EXTENT_BLOCKS, Fault, Features, Origin, Profile, Step};
use super::runner::run;
use crate::profile::{MILLISECOND, SECOND};
use crate::rng::Rng;
use crate::runner::sample;

/// One line of a script: the time in ms, the fault, its hosts, its duration in ms, and the requests that follow it.
pub(super) type Line = (u64, Fault, [usize; 2], u64, u64);

/// A run with only these faults, on three copies with a minimum of 1. Host 0 is Primary, or else the diskless host 3. With
/// two sites, host 2 is the remote copy. The seed stretches the script by up to a half.
pub(super) fn scripted(seed: u64, features: Features, lines: &[Line]) -> Profile {
    let fits = |it: &Profile| {
        let local = it.set.copies().filter(|(_, host)| host.site == 0).count();
        let is_simple = it.origin == Origin::Seeded && !it.has_majority;
        is_simple && it.set.copies().count() == 3 && local == 3 - usize::from(features.sites)
    };
    let mut profile = (seed << 16..).map(|seed| Profile::draw(seed, features)).find(fits).expect("some profile fits");
    let unit = Rng::new(seed).within(MILLISECOND, 3 * MILLISECOND / 2);
    let step = |&(at, fault, hosts, duration, requests): &Line| Step {
        at: at * unit,
        fault,
        hosts,
        duration: duration * unit,
        requests,
    };
    let script: Vec<Step> = lines.iter().map(step).collect();
    profile.peer.congestion.fill_sectors = 0;
    profile.peer.ping_timeout = Duration::from_secs(5);
    Profile {
        horizon: script.last().map_or(0, |step| step.at) + MILLISECOND,
        script,
        timed_faults: 0,
        triggered_faults: 0,
        has_delays: false,
        has_handlers: false,
        has_automatic_timeouts: false,
        blocks: (EXTENT_BLOCKS + 2..EXTENT_BLOCKS + 30).collect(),
        disk_latency: vec![MILLISECOND; profile.hosts],
        link_latency: MILLISECOND / 2,
        gap: SECOND,
        burst_max: 6,
        ..profile
    }
}

pub(super) const DISKLESS: Features = Features { changes: false, sites: false, diskless: true };

/// The volume grows, and host 2 is forced with an image from before that, which cuts host 1 back. Host 0 still has data in
/// the added space, and is forced next. Each time the holder is the whole in-sync set, and has lost its lease.
pub(super) fn smaller_and_then_larger_disk_forced(seed: u64) -> Profile {
    let lines = [
        (0, Fault::BreakLink, [0, 1], 1200, 0),
        (3000, Fault::Grow, [0, 1], 0, 0),
        (4000, Fault::Lag, [3, 0], 1, 12),
        (4500, Fault::BreakLink, [0, 1], 13_000, 0),
        (4500, Fault::BreakLink, [0, 2], 16_000, 0),
        (4510, Fault::OldImage, [2, 0], 20, 0),
        (7000, Fault::Exclude, [0, 1], 4000, 0),
        (9000, Fault::Force, [2, 0], 0, 0),
        (14_000, Fault::BreakLink, [2, 1], 6000, 0),
        (16_000, Fault::Exclude, [2, 1], 4000, 0),
        (18_000, Fault::Force, [0, 2], 0, 0),
    ];
    let mut profile = scripted(seed, Features { changes: true, ..Features::default() }, &lines);
    let end = profile.data_bytes / 4096;
    profile.blocks = (end - 4..end + 16).collect();
    Profile { grows_without_absent_copies: false, ..profile }
}

/// Host 2 is forced with an image from before a grow, and grows again while host 0 is away with data in the added space.
pub(super) fn regrown_without_the_larger_disk(seed: u64) -> Profile {
    let mut profile = smaller_and_then_larger_disk_forced(seed);
    let force = profile.script.iter().position(|step| step.fault == Fault::Force).expect("the script has one");
    profile.script.truncate(force + 1);
    Profile { grows_without_absent_copies: true, ..profile }
}

/// The Primary's daemon is killed just as host 1 fails a flush, so no `Drop` commits. The operator prefers host 1, and a diskless
/// Primary would read it.
pub(super) fn failed_flush_and_then_no_primary(seed: u64) -> Profile {
    let (features, primary) = if seed.is_multiple_of(4) { (DISKLESS, 3) } else { (Features::default(), 0) };
    let copy = if features.diskless { 0 } else { 1 };
    let lines = [
        (0, Fault::Lag, [2, 0], 1, 12),
        (500, Fault::Exclude, [primary, 2], 200, 0),
        (501, Fault::FlushError, [copy, primary], 0, 4),
        (530, Fault::Kill, [primary, 2], if features.diskless { 300 } else { 6000 }, 0),
        (540, Fault::Move, [if features.diskless { primary } else { copy }, 2], 0, 0),
    ];
    let mut profile = scripted(seed, features, &lines);
    profile.peer.barrier_delay = Duration::from_millis(10);
    profile
}

#[test]
fn copy_that_failed_a_flush_does_not_take_over_from_a_complete_one() {
    for seed in sample(2..42) {
        let failure = run(failed_flush_and_then_no_primary(seed), false).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}

#[test]
fn copy_that_missed_a_force_and_a_grow_loses_its_data_in_the_added_space() {
    for seed in sample(1..11) {
        let failure = run(regrown_without_the_larger_disk(seed), false).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}

#[test]
fn copy_that_was_cut_back_gets_the_data_of_a_larger_forced_disk() {
    let mut runs = 0;
    let mut complete_runs = 0;
    for seed in sample(1..11) {
        let outcome = run(smaller_and_then_larger_disk_forced(seed), false);
        assert!(outcome.failure.is_none(), "seed {seed}: {:?}", outcome.failure);
        runs += 1;
        complete_runs += u32::from(outcome.counts.get("forced promotions") == Some(&2));
    }
    // The script's times are fixed, so with some seeds the cluster is in another state and forces no promotion.
    assert!(2 * complete_runs > runs, "only {complete_runs} of {runs} runs have both forced promotions");
}

/// Host 0 becomes Primary while its last `Status` from host 1 shows a generation older than the record allows.
#[test]
fn status_from_before_a_failover_causes_no_full_resync() {
    let lines = [
        (0, Fault::CutLink, [0, 1], 2500, 0),
        (1, Fault::BreakLink, [3, 2], 2000, 2),
        (1300, Fault::Move, [0, 3], 0, 0),
    ];
    for seed in sample(1..11) {
        let failure = run(scripted(seed, DISKLESS, &lines), false).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}

/// R4 checks that the resync is no full one, and A1 that no request waits for a generation.
#[test]
fn copy_that_misses_many_generations_returns_by_its_bitmap_and_clients_never_pause() {
    for seed in sample(1..4) {
        let profile =
            scripted(seed, Features { sites: true, ..Features::default() }, &[(0, Fault::CutSites, [0, 2], 45_000, 4)]);
        let outcome = run(Profile { latency_limit: Some(100 * MILLISECOND), ..profile }, true);
        assert!(outcome.failure.is_none(), "seed {seed}: {:?}", outcome.failure);
        let advances = outcome.timeline.iter().filter(|line| line.contains("LOG") && line.contains("advance")).count();
        assert!((3..10).contains(&advances), "seed {seed}: {advances} generations");
    }
}
