//! Runs one random cluster through several rounds, and compares both schedulers in each.

use std::path::Path;
use std::time::SystemTime;

use shimai::cluster;
use shimai::cluster::cib::Cib;
use shimai::cluster::status::Timestamp;
use shimai::cluster::xml::Element;

use crate::facts::PlanFacts;
use crate::forms;
use crate::generator::{RandomCluster, SCHEMA};
use crate::history_builder::HistoryBuilder;
use crate::known_differences;
use crate::known_differences::Case;
use crate::oracle;
use crate::shrink;

/// The number of rounds per cluster.
const ROUNDS: usize = 5;

/// Clusters up to this seed are also compared in the forms of `forms.rs` (`SHIMAI_SCHEDULER_FORMS`).
const FORMS_SEED_MAX: u64 = 300;

/// The results of all rounds of one cluster.
#[derive(Debug, Default)]
pub(crate) struct ClusterResult {
    /// The number of rounds in which the plans were equal.
    pub(crate) equal: usize,
    /// The name of the known difference in each round that had one.
    pub(crate) known: Vec<&'static str>,
    /// True if Pacemaker declared its own plan invalid, which ended the comparison.
    pub(crate) ended_early: bool,
    pub(crate) difference: Option<String>,
}

/// The result of comparing two plans.
#[derive(Debug)]
pub(crate) enum Comparison {
    Equal,
    /// The plans show the known difference with this name.
    Known(&'static str),
    /// The unexplained differences, one per line.
    Differs(String),
}

/// Runs the rounds of cluster `seed`, stopping at the first unknown difference.
pub(crate) fn run_cluster(seed: u64) -> ClusterResult {
    let dir = crate::case_directory(seed);
    let mut result = ClusterResult::default();
    let mut cluster = RandomCluster::new(seed);
    let mut history = HistoryBuilder::default();
    let mut status = String::from("<status/>");
    for round in 0..ROUNDS {
        match run_round(&mut cluster, &mut history, &status, &dir, (seed, round), &mut result) {
            Ok(Some(next)) => status = next,
            Ok(None) => {
                result.ended_early = true;
                break;
            }
            Err(difference) => {
                result.difference = Some(format!("round {round}, {}: {difference}", dir.display()));
                return result;
            }
        }
    }
    let _ = std::fs::remove_dir_all(&dir);
    result
}

/// Runs one round and returns the resulting CIB status, or `None` if Pacemaker's own plan is invalid.
fn run_round(
    cluster: &mut RandomCluster,
    history: &mut HistoryBuilder,
    status: &str,
    dir: &Path,
    (seed, round): (u64, usize),
    result: &mut ClusterResult,
) -> Result<Option<String>, String> {
    let file = |name: &str| dir.join(format!("{round}-{name}.xml"));
    let plain = file("plain");
    let input = file("input");
    let output = file("output");
    let events = if round == 0 { cluster.initial_events() } else { cluster.apply_random_changes() };
    write(&plain, &cluster.cib(status, round == 0))?;
    oracle::inject(&plain, &events, &input)?;
    // Skip further schema validation, which takes longer than scheduling.
    let known = history.correct(cluster, status, &read(&input)?).replacen(SCHEMA, "none", 1);
    write(&input, &known)?;
    let Some((theirs, comparison)) = compare(&known, &input, &output)? else { return Ok(None) };
    match comparison {
        Comparison::Equal => result.equal += 1,
        Comparison::Known(name) => result.known.push(name),
        Comparison::Differs(difference) => {
            if std::env::var_os("SHIMAI_SCHEDULER_SHRINK").is_some() {
                shrink::shrink(&known, &file("small"))?;
            }
            return Err(format!("{events:?}\n{difference}"));
        }
    }
    if matches!(round, 2 | 4) && seed <= crate::number("SHIMAI_SCHEDULER_FORMS", FORMS_SEED_MAX) {
        compare_forms(&known, seed * 8 + round as u64, &file("forms"))?;
    }
    let actual = match cluster.pick_failing_action(&theirs) {
        Some(failing) => oracle::schedule(&input, Some(&failing), &output)?,
        None => Some(theirs),
    };
    let Some(actual) = actual else { return Ok(None) };
    cluster.record_placement(&actual);
    let after = read(&output)?;
    let begin = after.find("<status").ok_or("there is no status")?;
    let end = after.find("</cib>").ok_or("there is no end")?;
    Ok(Some(after[begin..end].to_owned()))
}

/// Rewrites a CIB in the forms of real clusters, and requires the placement that Pacemaker computes for the result.
fn compare_forms(text: &str, seed: u64, input: &Path) -> Result<(), String> {
    let text = forms::rewrite(text, seed)?;
    write(input, &text)?;
    match compare(&text, input, &input.with_extension("out"))? {
        Some((_, Comparison::Differs(difference))) if difference.starts_with("  after") => {
            Err(format!("{}\n{difference}", input.display()))
        }
        _ => Ok(()),
    }
}

/// Schedules the CIB `text`, also stored in `input`, with both schedulers. Returns Pacemaker's result and the verdict,
/// or `None` if its plan is invalid.
pub(crate) fn compare(text: &str, input: &Path, output: &Path) -> Result<Option<(PlanFacts, Comparison)>, String> {
    let Some(theirs) = oracle::schedule(input, None, output)? else { return Ok(None) };
    let ours = schedule(text)?;
    let difference = ours.difference(&theirs);
    if difference.is_empty() {
        return Ok(Some((theirs, Comparison::Equal)));
    }
    let cib = Element::parse(text).map_err(|error| error.to_string())?;
    let name = known_differences::name(&Case { cib: &cib, ours: &ours, theirs: &theirs });
    Ok(Some((theirs, name.map_or(Comparison::Differs(difference), Comparison::Known))))
}

fn read(path: &Path) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
}

pub(crate) fn write(path: &Path, text: &str) -> Result<(), String> {
    std::fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()))
}

fn schedule(text: &str) -> Result<PlanFacts, String> {
    let now = Timestamp(now());
    let cib = Cib::read(text, now).map_err(|error| format!("the import refuses it: {error}"))?.cib;
    let now = cib.taken.unwrap_or(now);
    Ok(PlanFacts::of(&cluster::scheduler::schedule(&cib.configuration, &cib.status, now)))
}

/// Returns the real Unix time. `crm_simulate` stamps results with it, so the other inputs must use it too.
#[expect(clippy::disallowed_methods, reason = "the oracle needs the wall-clock time, and nothing waits on it")]
pub(crate) fn now() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("it is later than 1970").as_secs()
}
