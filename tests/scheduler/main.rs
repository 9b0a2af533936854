//! The manager's decisions beside those of Pacemaker's own scheduler, `crm_simulate`.
//!
//! Seeded random clusters live through a few rounds. In each one something happens, both schedulers are asked, and Pacemaker
//! writes the history on which the next round stands. Compared are: where everything is in the end and in which role, which
//! nodes are fenced, the set of actions, and whether every pair of actions that Pacemaker orders is ordered here too.
//!
//! `SHIMAI_SCHEDULER_CASES` is how many clusters there are, `SHIMAI_SCHEDULER_SEED` the first one's seed. A difference leaves
//! the CIB in cargo's folder for temporary files and names it; with `SHIMAI_SCHEDULER_SHRINK=1` the smallest one, too, that still
//! differs in the same way.

mod compare;
mod differential;
mod export;
mod facts;
mod forms;
mod generator;
mod known;
mod oracle;
mod random;
mod scribe;
mod shrink;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use compare::Verdict;

/// Clusters of a short run.
const CASES_DEFAULT: u64 = 100;

/// How many differences are printed in full.
const SHOWN_MAX: usize = 20;

fn number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} is a number, not {text:?}")),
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
    let (mut equal, mut cut_short, mut differences) = (0, 0, Vec::new());
    thread::scope(|scope| {
        let work = || {
            let mut results = Vec::new();
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= first + cases {
                    return results;
                }
                results.push((seed, compare::live(seed)));
            }
        };
        let threads: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        for result in threads.into_iter().flat_map(|thread| thread.join().expect("a worker reports, it does not panic"))
        {
            let (seed, life) = result;
            equal += life.equal;
            life.known.iter().for_each(|name| known.entry(name).or_default().push(seed));
            cut_short += usize::from(life.is_cut_short);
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
        println!("{rounds} differ as is known, {name:?}: seeds {seeds:?}");
    }
    println!("{cut_short} clusters ended early, since Pacemaker crashed or called its own plan invalid");
    for (seed, difference) in differences.iter().take(SHOWN_MAX) {
        println!("\nseed {seed}: {difference}");
    }
    let seeds: Vec<u64> = differences.iter().map(|(seed, _)| *seed).collect();
    assert!(seeds.is_empty(), "{} of {cases} clusters differ: {seeds:?}", seeds.len());
}

/// Small clusters that have differed once, each about one rule. `SHIMAI_SCHEDULER_CLUSTER` is a word in the names of those to look at.
#[test]
fn clusters_that_once_differed_are_planned_as_pacemaker_does() {
    oracle::ensure_installed();
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden/scheduler");
    let word = std::env::var("SHIMAI_SCHEDULER_CLUSTER").unwrap_or_default();
    let clusters =
        std::fs::read_dir(&folder).expect("the clusters are there").map(|entry| entry.expect("readable").path());
    let mut clusters: Vec<PathBuf> = clusters.filter(|path| path.to_string_lossy().contains(&word)).collect();
    clusters.sort();
    assert!(!clusters.is_empty(), "no cluster is called {word:?}");
    let output = self::folder(0).join("cluster.xml");
    let mut differing = 0;
    for path in &clusters {
        let text = std::fs::read_to_string(path).expect("it can be read");
        let found = match compare::compare(&text, path, &output) {
            Ok(Some((_, Verdict::Equal))) => continue,
            Ok(Some((_, Verdict::Known(name)))) => name.into(),
            Ok(Some((_, Verdict::Differs(difference)))) => difference,
            Ok(None) => "Pacemaker calls its own plan invalid".into(),
            Err(error) => error,
        };
        println!("{}:\n{found}", path.display());
        differing += 1;
    }
    assert_eq!(differing, 0, "of {} clusters", clusters.len());
}

/// Where a case keeps its files.
fn folder(seed: u64) -> PathBuf {
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("scheduler-{seed}"));
    std::fs::create_dir_all(&folder).expect("cargo's folder for temporary files can be written");
    folder
}
