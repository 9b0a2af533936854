//! Compares shimai's scheduler with Pacemaker's, using `crm_simulate`.
//!
//! Seeded random clusters run for a few rounds. In each round an event occurs, both schedulers plan, and Pacemaker
//! writes the history for the next round. The test compares the final placement and roles, the fenced nodes, and the
//! set of actions. Every pair of actions that Pacemaker orders must also be ordered by shimai.
//!
//! `SHIMAI_SCHEDULER_CASES` is the number of clusters, and `SHIMAI_SCHEDULER_SEED` the first seed. On a difference, the
//! CIB is kept in cargo's temporary directory and its path is printed. `SHIMAI_SCHEDULER_SHRINK=1` also writes a
//! minimal CIB with the same difference.

mod compare;
mod differential;
mod export;
mod facts;
mod forms;
mod generator;
mod history_builder;
mod known_differences;
mod oracle;
mod random;
mod shrink;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use compare::Comparison;

/// The default number of clusters.
const CASES_DEFAULT: u64 = 100;

/// How many differences are printed in full.
const SHOWN_MAX: usize = 20;

fn number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")),
        Err(_) => default,
    }
}

#[test]
fn plans_are_those_of_pacemaker() {
    oracle::ensure_installed();
    let first = number("SHIMAI_SCHEDULER_SEED", 1);
    let cases = number("SHIMAI_SCHEDULER_CASES", CASES_DEFAULT);
    let next = AtomicU64::new(first);
    let workers = thread::available_parallelism().map_or(1, usize::from);
    let mut known: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let mut equal = 0;
    let mut ended_early = 0;
    let mut differences = Vec::new();
    thread::scope(|scope| {
        let work = || {
            let mut results = Vec::new();
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= first + cases {
                    return results;
                }
                results.push((seed, compare::run_cluster(seed)));
            }
        };
        let threads: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        for result in threads.into_iter().flat_map(|thread| thread.join().expect("a worker reports, it does not panic"))
        {
            let (seed, life) = result;
            equal += life.equal;
            life.known.iter().for_each(|name| known.entry(name).or_default().push(seed));
            ended_early += usize::from(life.ended_early);
            differences.extend(life.difference.map(|difference| (seed, difference)));
        }
    });
    differences.sort_by_key(|(seed, _)| *seed);
    let rounds = equal + known.values().map(Vec::len).sum::<usize>() + differences.len();
    println!("{cases} clusters, {rounds} rounds: {equal} equal, {} differ for no known reason", differences.len());
    for (name, mut seeds) in known {
        let rounds = seeds.len();
        seeds.sort_unstable();
        seeds.dedup();
        println!("{rounds} differ for a known reason, {name:?}: seeds {seeds:?}");
    }
    println!("{ended_early} clusters ended early, since Pacemaker crashed or called its own plan invalid");
    for (seed, difference) in differences.iter().take(SHOWN_MAX) {
        println!("\nseed {seed}: {difference}");
    }
    let seeds: Vec<u64> = differences.iter().map(|(seed, _)| *seed).collect();
    assert!(seeds.is_empty(), "{} of {cases} clusters differ: {seeds:?}", seeds.len());
}

/// Regression cases: small clusters that each cover one rule. `SHIMAI_SCHEDULER_CLUSTER` selects them by a part of
/// their name.
#[test]
fn clusters_that_once_differed_are_planned_as_pacemaker_does() {
    oracle::ensure_installed();
    let case_directory = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden/scheduler");
    let word = std::env::var("SHIMAI_SCHEDULER_CLUSTER").unwrap_or_default();
    let clusters = std::fs::read_dir(&case_directory)
        .expect("the clusters are there")
        .map(|entry| entry.expect("readable").path());
    let mut clusters: Vec<PathBuf> = clusters.filter(|path| path.to_string_lossy().contains(&word)).collect();
    clusters.sort();
    assert!(!clusters.is_empty(), "no cluster is called {word:?}");
    let output = self::case_directory(0).join("cluster.xml");
    let mut differing = 0;
    for path in &clusters {
        let text = std::fs::read_to_string(path).expect("the file can be read");
        let found = match compare::compare(&text, path, &output) {
            Ok(Some((_, Comparison::Equal))) => continue,
            Ok(Some((_, Comparison::Known(name)))) => name.into(),
            Ok(Some((_, Comparison::Differs(difference)))) => difference,
            Ok(None) => "Pacemaker calls its own plan invalid".into(),
            Err(error) => error,
        };
        println!("{}:\n{found}", path.display());
        differing += 1;
    }
    assert_eq!(differing, 0, "of {} clusters", clusters.len());
}

/// Creates and returns the directory for the files of case `seed`.
fn case_directory(seed: u64) -> PathBuf {
    let case_directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("scheduler-{seed}"));
    std::fs::create_dir_all(&case_directory).expect("cargo's temporary directory is writable");
    case_directory
}
