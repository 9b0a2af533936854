//! Many worlds, and what is said about one that fails.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::faults::{self, Profile};
use crate::laws;
use crate::world::{SECOND, Timeline, World};

/// As many as fit into half a minute without optimisation.
const SEEDS: u64 = 300;

pub(crate) fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// What has happened in a world, or in many.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    answered: u64,
    granted: u64,
    /// How often a pair's survivor went on alone.
    rewritten: u64,
}

/// One world from its beginning to peace.
fn live(profile: Profile, timeline: Option<Timeline>) -> Totals {
    let (horizon, peace) = (profile.horizon, profile.peace);
    let mut world = World::new(profile, timeline);
    world.run(horizon);
    faults::end_all(&mut world);
    world.run(horizon + peace - 2 * SECOND);
    world.profile.is_over = true;
    world.run(horizon + peace);
    laws::check_peace(&world);
    Totals {
        answered: world.clients.iter().map(|client| client.answered).sum(),
        granted: world.laws.record().map_or(0, |record| record.epoch),
        rewritten: world.laws.state.charter.number - 1,
    }
}

/// What broke, if something did.
fn try_seed(profile: &Profile, timeline: Option<Timeline>) -> Result<Totals, String> {
    let run = AssertUnwindSafe(|| live(profile.clone(), timeline));
    catch_unwind(run).map_err(|panic| match panic.downcast::<String>() {
        Ok(words) => *words,
        Err(panic) => panic.downcast_ref::<&str>().map_or("it panics".into(), |words| (*words).to_owned()),
    })
}

/// Runs a world once more and prints what happened before its end.
fn explain(profile: &Profile) {
    let timeline = Timeline::default();
    let result = try_seed(profile, Some(timeline.clone()));
    for line in timeline.borrow().iter() {
        println!("{line}");
    }
    println!("{profile:?}\n{result:?}");
}

/// As drawn, or with the faults that the environment names.
fn adjusted(profile: Profile) -> Profile {
    match std::env::var("SHIMAI_GRANTS_FAULTS") {
        Ok(words) => profile.with_faults(&words),
        Err(_) => profile,
    }
}

/// Tries seeds in order, on all processors; the first that fails, and what has happened in the others.
pub(crate) fn try_many(seeds: u64, draw: impl Fn(u64) -> Profile + Sync) -> (Option<(u64, String)>, Totals) {
    let (next, all, failures) = (AtomicU64::new(1), Mutex::new(Totals::default()), Mutex::new(BTreeMap::new()));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let seed = next.fetch_add(1, Ordering::Relaxed)
                    && seed <= seeds
                    && failures.lock().expect("nobody panics with it").is_empty()
                {
                    match try_seed(&adjusted(draw(seed)), None) {
                        Ok(one) => {
                            let mut all = all.lock().expect("nobody panics with it");
                            all.answered += one.answered;
                            all.granted += one.granted;
                            all.rewritten += one.rewritten;
                        }
                        Err(what) => _ = failures.lock().expect("nobody panics with it").insert(seed, what),
                    }
                }
            });
        }
    });
    (
        failures.into_inner().expect("nobody panics with it").pop_first(),
        all.into_inner().expect("nobody panics with it"),
    )
}

#[test]
fn no_law_is_broken_with_an_arbiter() {
    run("with_an_arbiter", SEEDS, Profile::draw, |totals| totals.granted);
}

#[test]
fn no_law_is_broken_by_a_pair_with_fencing() {
    run("by_a_pair", SEEDS / 3, Profile::pair, |totals| totals.rewritten * 10);
}

#[test]
fn no_law_is_broken_with_a_quorum_disk() {
    run("quorum_disk", SEEDS / 3, Profile::with_disk, |totals| totals.rewritten * 10);
}

#[test]
fn no_law_is_broken_when_an_operator_gives_data_up() {
    run("gives_data_up", SEEDS / 6, Profile::forced, |totals| totals.granted);
}

/// As many worlds as the environment says, or `seeds`. Of what matters there, `count` finds at least one for each.
fn run(test: &str, seeds: u64, draw: fn(u64) -> Profile, count: fn(&Totals) -> u64) {
    if let Some(seed) = setting("SHIMAI_GRANTS_SEED") {
        return explain(&adjusted(draw(seed)));
    }
    let seeds = setting("SHIMAI_GRANTS_SEEDS").unwrap_or(seeds);
    let (failure, totals) = try_many(seeds, draw);
    if let Some((seed, what)) = failure {
        explain(&adjusted(draw(seed)));
        panic!(
            "seed {seed}: {what}\nto see it again: SHIMAI_GRANTS_SEED={seed} cargo test --test grants {test} -- --nocapture"
        );
    }
    println!("{seeds} worlds: {totals:?}");
    // A few worlds may be quiet ones.
    let is_busy = totals.answered > seeds * 50 && count(&totals) >= seeds;
    assert!(seeds < 50 || is_busy, "nothing happens in {seeds} worlds: {totals:?}");
}
