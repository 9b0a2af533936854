//! Runs seeds on all processors, reports statistics and shrinks failures.
//!
//! `SHIMAI_SIM_SEEDS=N` sets the number of seeds, `SHIMAI_SIM_SECONDS=S` a time limit and `SHIMAI_SIM_BASE=B` the first
//! seed. `SHIMAI_SIM_SEED=X` runs one seed and prints its timeline.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, Once, PoisonError};
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use shimai_io::clock;

use crate::checksums::driver::{HEALED, REFUSED, TABLES};
use crate::checksums::pair::ROUNDS;
use crate::known_failures::{KNOWN_FAILURES, is_known_failure};
use crate::profile::{
    FIRST_ANY_STATE, FIRST_HIGH_FAULT, FIRST_WITH_EXTENSIONS, FIRST_WITH_SPLIT_BRAINS, FIRST_WITH_TWO_PRIMARIES,
    HOST_NAMES, MILLISECOND, Profile, SECOND, name,
};
use crate::rng::mix;
use crate::simulation::{Failure, KINDS, ScheduledEvent, Simulation};

/// The time limit for recovery after the last fault.
const RECOVERY_TIMEOUT: u64 = 300 * SECOND;
/// The event limit per seed. More events indicate a livelock.
const EVENTS_MAX: u64 = 1_000_000;
/// Lines of the timeline that a failure prints.
const TAIL: usize = 120;
/// The number of failures after which a test stops.
pub(crate) const FAILURES_MAX: usize = 300;

/// The result of one simulation run.
pub(crate) struct Outcome {
    pub(crate) failure: Option<Failure>,
    pub(crate) hash: u64,
    pub(crate) events: u64,
    pub(crate) virtual_time: u64,
    pub(crate) counts: BTreeMap<String, u64>,
    pub(crate) timeline: Vec<String>,
}

std::thread_local! {
    /// The source location of this thread's last panic.
    static PANICKED_AT: RefCell<String> = const { RefCell::new(String::new()) };
    /// True while this thread runs a simulation under `catch_panic`.
    static IS_CATCHING_PANICS: Cell<bool> = const { Cell::new(false) };
}

/// Installs a panic hook that only records the location of panics inside a simulation, because they are reported as
/// failures.
fn install_panic_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let default_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let place = info.location().map(ToString::to_string).unwrap_or_default();
            PANICKED_AT.with(|last| last.replace(place));
            if !IS_CATCHING_PANICS.get() {
                default_hook(info);
            }
        }));
    });
}

/// Runs one simulation: the fault phase, then recovery.
pub(crate) fn run(profile: Profile, verbose: bool) -> Outcome {
    let mut sim = Simulation::new(profile, verbose);
    let panic = catch_panic(|| {
        run_fault_phase(&mut sim);
        run_recovery_phase(&mut sim);
    });
    Outcome::of(sim, panic)
}

/// Runs `work`, and converts a panic into a `Failure`.
pub(crate) fn catch_panic(work: impl FnOnce()) -> Option<Failure> {
    install_panic_hook();
    IS_CATCHING_PANICS.set(true);
    let panic = catch_unwind(AssertUnwindSafe(work));
    IS_CATCHING_PANICS.set(false);
    let panic = panic.err()?;
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    Some(Failure {
        invariant: "PANIC",
        what: format!("{} ({})", text.unwrap_or("of unknown kind"), PANICKED_AT.take()),
    })
}

impl Outcome {
    pub(crate) fn of(sim: Simulation, panic: Option<Failure>) -> Self {
        let Simulation { failure, hash, events, now, mut counts, timeline, kinds, invariants: watch, .. } = sim;
        counts.insert("runs in which incomplete data was force-promoted".into(), watch.has_no_good_copy.into());
        counts.extend(KINDS.iter().zip(kinds).map(|(kind, count)| (format!("events: {kind}"), count)));
        Self { failure: failure.or(panic), hash, events, virtual_time: now, counts, timeline: timeline.into() }
    }
}

/// The phase with faults.
fn run_fault_phase(sim: &mut Simulation) {
    begin_with(sim, Simulation::begin_faults);
    let horizon = sim.profile.horizon;
    if let Some(checksums) = sim.profile.checksums {
        return checksums.run_faults(sim, horizon, ROUNDS);
    }
    while sim.step(horizon) && is_within_event_limit(sim) {}
}

/// Schedules the start of the nodes, operator, applications and checks, and calls `faults` to schedule the faults.
pub(crate) fn begin_with(sim: &mut Simulation, faults: fn(&mut Simulation)) {
    for node in 0..2 {
        let delay = sim.rng.operator.spread(1, 100 * MILLISECOND);
        sim.after(delay, ScheduledEvent::Restart { node });
    }
    sim.after(MILLISECOND, ScheduledEvent::Operator);
    sim.begin_load();
    faults(sim);
    sim.begin_checks();
}

/// Runs the recovery phase: stops the faults, waits until the pair is in sync and idle, and runs the final checks.
pub(crate) fn run_recovery_phase(sim: &mut Simulation) {
    if sim.failure.is_some() {
        return;
    }
    sim.repair_all();
    let deadline = sim.now + RECOVERY_TIMEOUT;
    while !sim.is_recovered() {
        if !sim.step(deadline) || !is_within_event_limit(sim) {
            break;
        }
    }
    if sim.failure.is_none() && !sim.is_recovered() {
        let text = describe(sim);
        sim.fail("L1", format!("not recovered {} s after the last fault: {text}", RECOVERY_TIMEOUT / SECOND));
    }
    let calm = sim.now + 6 * SECOND;
    while sim.step(calm) && is_within_event_limit(sim) {}
    match sim.profile.checksums {
        Some(checksums) => checksums.finish(sim),
        None => sim.repair_corruption(),
    }
    sim.finish_background_writes();
    if sim.failure.is_none() {
        sim.check_end();
    }
}

pub(crate) fn is_within_event_limit(sim: &mut Simulation) -> bool {
    if sim.events > EVENTS_MAX {
        let kinds: Vec<_> = KINDS.iter().zip(sim.kinds).collect();
        sim.fail("L2", format!("{EVENTS_MAX} events: {kinds:?}"));
    }
    sim.failure.is_none()
}

pub(crate) fn describe(sim: &Simulation) -> String {
    let mut lines = Vec::new();
    for node in 0..2 {
        for volume in 0..sim.volumes() {
            let text = sim.facts(node, volume).map_or("down".into(), |facts| format!("{} {facts:?}", facts.summary()));
            lines.push(format!("{}/{volume}: {text}", name(node)));
        }
    }
    let requests: Vec<String> =
        sim.client.outstanding.iter().map(|(id, it)| format!("{id} {:?}", it.expectation)).collect();
    lines.push(format!("requests unanswered: {}", requests.join(", ")));
    lines.push(format!("unanswered commands: {:?}", sim.operator.pending_commands()));
    lines.join("; ")
}

impl Simulation {
    /// Timers write metadata for a few seconds after the last request, so the final checks could start in the middle of such a
    /// write. A request that never ends still fails them.
    pub(crate) fn finish_background_writes(&mut self) {
        let deadline = self.now + 5 * SECOND;
        while !self.is_recovered() && self.step(deadline) {}
    }

    /// True if both nodes are connected and in sync, with no pending request, command or I/O.
    pub(crate) fn is_recovered(&self) -> bool {
        self.client.outstanding.is_empty()
            && self.operator.has_no_pending_command()
            && self.operator.to_grow.is_empty()
            && self.have_same_checkpoints()
            && (0..2).all(|node| {
                (0..self.volumes()).all(|volume| {
                    self.nodes[node].is_idle(&self.profile, volume)
                        && self.facts(node, volume).is_some_and(|facts| facts.is_in_sync() && facts.requests == 0)
                })
            })
    }
}

/// The combined results of many seeds.
#[derive(Default)]
pub(crate) struct Totals {
    pub(crate) seeds: u64,
    events: u64,
    virtual_time: u64,
    counts: BTreeMap<String, u64>,
    /// A hash over all runs, which must stay the same across a change that should not affect behaviour.
    trace: u64,
    pub(crate) failures: Vec<(u64, Failure)>,
}

/// True in an unoptimised build, which runs few cases and skips the coverage checks that need many.
pub(crate) const IS_SAMPLED: bool = cfg!(debug_assertions);

/// The cases to run: all, or in an unoptimised build only the first.
pub(crate) fn sample<T>(cases: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    cases.into_iter().take(if IS_SAMPLED { 1 } else { usize::MAX })
}

/// Reads a number from an environment variable.
pub(crate) fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().and_then(|text| text.parse().ok())
}

/// Runs `seeds` seeds from `base` on all processors; stops after a few failures.
pub(crate) fn run_many(base: u64, seeds: u64, generate: fn(u64) -> Profile, failures_max: usize) -> Totals {
    run_each(base, seeds, |seed| run(generate(seed), false), failures_max)
}

/// Like `run_many`, with any function that runs a seed.
pub(crate) fn run_each(base: u64, seeds: u64, run: impl Fn(u64) -> Outcome + Sync, failures_max: usize) -> Totals {
    let next = AtomicU64::new(base);
    let totals = Mutex::new(Totals::default());
    let end = env_number("SHIMAI_SIM_SECONDS").map(|seconds| clock::now() + Duration::from_secs(seconds));
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            let enough = totals.lock().unwrap_or_else(PoisonError::into_inner).failures.len() >= failures_max;
            if seed - base >= seeds || enough || end.is_some_and(|end| clock::now() >= end) {
                break;
            }
            let outcome = run(seed);
            let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
            totals.seeds += 1;
            totals.events += outcome.events;
            totals.virtual_time += outcome.virtual_time;
            totals.trace ^= mix(seed ^ mix(outcome.hash ^ outcome.events));
            for (what, count) in outcome.counts {
                *totals.counts.entry(what).or_default() += count;
            }
            if let Some(failure) = outcome.failure {
                totals.failures.push((seed, failure));
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let mut totals = totals.into_inner().unwrap_or_else(PoisonError::into_inner);
    totals.failures.sort_by_key(|(seed, _)| *seed);
    totals
}

/// Seconds of processor time this process has used.
pub(crate) fn cpu_seconds() -> f64 {
    clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID)
        .map_or(0.0, |time| time.tv_sec() as f64 + time.tv_nsec() as f64 / 1e9)
}

impl Totals {
    pub(crate) fn count(&self, what: &str) -> u64 {
        self.counts.get(what).copied().unwrap_or_default()
    }

    pub(crate) fn report(&self, cpu: f64) {
        let rate = |count: u64| count as f64 / cpu.max(0.001);
        println!(
            "{} seeds (trace {:016x}), {:.1} seeds/CPU-s, {:.0} events/CPU-s, {:.0} virtual s/CPU-s, {:.1} CPU-s",
            self.seeds,
            self.trace,
            rate(self.seeds),
            rate(self.events),
            rate(self.virtual_time / SECOND),
            cpu
        );
        for (what, count) in &self.counts {
            println!("  {count:>9}  {what}");
        }
        // Failures are alike if they begin with the same words, apart from numbers and host names.
        let mut kinds: BTreeMap<(&str, String), (Vec<u64>, &str)> = BTreeMap::new();
        for (seed, Failure { invariant, what }) in &self.failures {
            let words =
                what.split(|it: char| !it.is_alphabetic()).filter(|it| !it.is_empty() && !HOST_NAMES.contains(it));
            kinds.entry((invariant, words.take(9).collect())).or_insert((Vec::new(), what)).0.push(*seed);
        }
        for ((invariant, _), (seeds, what)) in kinds {
            println!("FAILED {invariant} in {} seeds {seeds:?}: {what:.1000}", seeds.len());
        }
    }
}

/// Runs one seed and prints its timeline, or only the end of it. On a failure, also prints a shrunk run, and
/// returns the failure.
pub(crate) fn explain(profile: Profile, whole_timeline: bool) -> Option<Failure> {
    let seed = profile.seed;
    println!("{profile:?}");
    let outcome = run(profile.clone(), true);
    let lines = if whole_timeline { usize::MAX } else { TAIL };
    print_end(&outcome.timeline, lines);
    match outcome.failure.clone() {
        None => println!("seed {seed}: ok, {} events", outcome.events),
        Some(failure) => {
            println!("seed {seed}: {}: {}", failure.invariant, failure.what);
            println!("again: SHIMAI_SIM_SEED={seed} cargo test --release --test sim one_seed -- --nocapture");
            let (small, failure) = shrink(profile, failure);
            let kept: Vec<String> = small.faults.keys().map(|fault| fault.name()).collect();
            let invariant = failure.invariant;
            let horizon = small.horizon / MILLISECOND;
            println!("still fails ({invariant}) within {horizon} ms with these faults only: {kept:?}");
            print_end(&run(small, true).timeline, lines);
        }
    }
    outcome.failure
}

fn print_end(timeline: &[String], lines: usize) {
    timeline[timeline.len().saturating_sub(lines)..].iter().for_each(|line| println!("{line}"));
}

/// Shrinks a failing profile: disables faults one by one, then shortens the horizon, as long as the run still fails.
fn shrink(mut profile: Profile, mut failure: Failure) -> (Profile, Failure) {
    for fault in profile.faults.clone().into_keys() {
        let mut smaller = profile.clone();
        if smaller.faults.remove(&fault).is_some()
            && let Some(found) = run(smaller.clone(), false).failure
        {
            (profile, failure) = (smaller, found);
        }
    }
    for _ in 0..6 {
        let mut smaller = profile.clone();
        smaller.horizon = smaller.horizon * 2 / 3;
        match run(smaller.clone(), false).failure {
            Some(found) => (profile, failure) = (smaller, found),
            None => break,
        }
    }
    (profile, failure)
}

#[test]
fn invariants_hold_for_all_seeds() {
    let base = env_number("SHIMAI_SIM_BASE").unwrap_or(1);
    let default = if cfg!(debug_assertions) { 10 } else { 2000 };
    let seeds = env_number("SHIMAI_SIM_SEEDS").unwrap_or(default);
    let before = cpu_seconds();
    let totals = run_many(base, seeds, Profile::any, FAILURES_MAX + KNOWN_FAILURES.len());
    totals.report(cpu_seconds() - before);
    let (open, new): (Vec<_>, Vec<_>) =
        totals.failures.iter().partition(|(seed, failure)| is_known_failure(*seed, failure.invariant));
    println!("{} seeds violate an invariant in a known way (tests/sim/known_failures.rs)", open.len());
    let range = base..base + totals.seeds;
    let holds = |seed: &u64| !open.iter().any(|(failed, _)| failed == seed);
    let settled: Vec<u64> =
        KNOWN_FAILURES.iter().map(|(seed, _)| *seed).filter(|seed| range.contains(seed) && holds(seed)).collect();
    assert!(!new.is_empty() || settled.is_empty(), "these seeds pass now; remove them from the list: {settled:?}");
    if let Some((seed, failure)) = new.first() {
        explain(Profile::any(*seed), false);
        panic!("seed {seed} violates {}: {}", failure.invariant, failure.what);
    }
    for counter in [HEALED, REFUSED, TABLES]
        .into_iter()
        .filter(|_| totals.seeds >= 2000 && env_number("SHIMAI_SIM_CHECKSUMS").is_none())
    {
        assert!(totals.count(counter) * 50 > totals.seeds, "only {} {counter}", totals.count(counter));
    }
}

/// Runs the first seeds of a range. The counter `required_counter` must exceed `percent` per hundred runs.
fn run_seed_range(first: u64, required_counter: &str, percent: u64) {
    let seeds = if cfg!(debug_assertions) { 3 } else { 400 };
    let totals = run_many(first, seeds, Profile::any, 1);
    if let Some((seed, failure)) = totals.failures.first() {
        explain(Profile::any(*seed), false);
        panic!("seed {seed} violates {}: {}", failure.invariant, failure.what);
    }
    let count = totals.count(required_counter);
    assert!(IS_SAMPLED || count * 100 > seeds * percent, "only {count} {required_counter} in {seeds} runs");
}

#[test]
fn invariants_hold_with_two_primaries() {
    run_seed_range(FIRST_WITH_TWO_PRIMARIES, "promotions beside a Primary", 100);
}

#[test]
fn invariants_hold_with_split_brain_policies() {
    run_seed_range(FIRST_WITH_SPLIT_BRAINS, "split brains resolved in advance", 25);
}

#[test]
fn runs_in_which_the_operator_follows_why_hold_every_invariant() {
    run_seed_range(FIRST_HIGH_FAULT, "advice followed", 100);
}

#[test]
fn invariants_hold_with_resizes_reconnects_and_invalidations() {
    run_seed_range(FIRST_ANY_STATE, "added areas taken into use", 10);
}

#[test]
fn invariants_hold_with_checkpoints_and_delayed_barriers() {
    run_seed_range(FIRST_WITH_EXTENSIONS, "checks: the peer's checkpoint", 100);
}

#[test]
fn standard_seeds_run_with_and_without_unordered_writes() {
    let unordered = (1..=1000).map(Profile::from_seed).filter(Profile::has_unordered_writes).count();
    assert!((150..500).contains(&unordered), "{unordered} of 1000 seeds have unordered writes");
    let with = |seed: u64| (seed << 16..).map(Profile::from_seed).find(Profile::has_unordered_writes).expect("a seed");
    let seeds = if IS_SAMPLED { 8 } else { 30 };
    assert!(run_many(1, seeds, with, 1).count("peer writes during a flush") > 0);
    assert!(run_many(1, seeds, Profile::from_seed, 1).count("checks: write order") > 0);
}

/// An invariant whose exemptions always apply could never fail.
#[test]
fn invariants_with_many_exemptions_are_still_checked_often() {
    let totals = run_many(1, if IS_SAMPLED { 12 } else { 200 }, Profile::from_seed, 1);
    for (checked, of, percent) in
        [("checks: no excess resync", "resyncs", 4), ("sectors read and linearized", "sectors read", 25)]
    {
        let count = totals.count(checked);
        let all = totals.count(of);
        assert!(count * 100 > all * percent, "only {count} {checked} of {all} {of}");
    }
}

#[test]
fn one_seed() {
    let Some(seed) = env_number("SHIMAI_SIM_SEED") else { return };
    if let Some(failure) = explain(Profile::any(seed), true) {
        panic!("seed {seed} violates {}: {}", failure.invariant, failure.what);
    }
}

#[test]
fn simulation_of_a_seed_is_deterministic() {
    let seeds = if cfg!(debug_assertions) { 3 } else { 200 };
    for seed in 1..=seeds {
        let [first, second] = [0, 1].map(|_| run(Profile::any(seed), false));
        assert_eq!((first.hash, first.events), (second.hash, second.events), "seed {seed}");
    }
}
