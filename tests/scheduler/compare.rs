//! Runs one random cluster through several rounds, and compares both schedulers in each.

use std::path::Path;
use std::time::SystemTime;

use shimai::cluster;
use shimai::cluster::cib::{Cib, Element};
use shimai::cluster::status::Moment;

use crate::facts::Facts;
use crate::forms;
use crate::generator::{SCHEMA, World};
use crate::known::{self, Case};
use crate::oracle;
use crate::scribe::Scribe;
use crate::shrink;

/// The number of rounds per cluster.
const ROUNDS: usize = 5;

/// Clusters up to this seed are also compared in the forms of `forms.rs` (`SHIMAI_SCHEDULER_FORMS`).
const FORMS_SEED_MAX: u64 = 300;

/// The results of all rounds of one cluster.
#[derive(Debug, Default)]
pub(crate) struct Life {
    /// The number of rounds in which the plans were equal.
    pub(crate) equal: usize,
    /// The name of the known difference in each round that had one.
    pub(crate) known: Vec<&'static str>,
    /// True if Pacemaker declared its own plan invalid, which ended the comparison.
    pub(crate) is_cut_short: bool,
    pub(crate) difference: Option<String>,
}

/// The result of comparing two plans.
#[derive(Debug)]
pub(crate) enum Verdict {
    Equal,
    /// The plans show the known difference with this name.
    Known(&'static str),
    /// The unexplained differences, one per line.
    Differs(String),
}

/// Runs the rounds of cluster `seed`, stopping at the first unknown difference.
pub(crate) fn live(seed: u64) -> Life {
    let folder = crate::folder(seed);
    let mut life = Life::default();
    let mut world = World::new(seed);
    let mut scribe = Scribe::default();
    let mut status = String::from("<status/>");
    for round in 0..ROUNDS {
        match live_round(&mut world, &mut scribe, &status, &folder, (seed, round), &mut life) {
            Ok(Some(next)) => status = next,
            Ok(None) => {
                life.is_cut_short = true;
                break;
            }
            Err(difference) => {
                life.difference = Some(format!("round {round}, {}: {difference}", folder.display()));
                return life;
            }
        }
    }
    let _ = std::fs::remove_dir_all(&folder);
    life
}

/// Runs one round and returns the resulting CIB status, or `None` if Pacemaker's own plan is invalid.
fn live_round(
    world: &mut World,
    scribe: &mut Scribe,
    status: &str,
    folder: &Path,
    (seed, round): (u64, usize),
    life: &mut Life,
) -> Result<Option<String>, String> {
    let file = |name: &str| folder.join(format!("{round}-{name}.xml"));
    let (plain, input, output) = (file("plain"), file("input"), file("output"));
    let events = if round == 0 { world.begin() } else { world.change() };
    write(&plain, &world.cib(status, round == 0))?;
    oracle::inject(&plain, &events, &input)?;
    // Skip further schema validation, which takes longer than scheduling.
    let known = scribe.correct(world, status, &read(&input)?).replacen(SCHEMA, "none", 1);
    write(&input, &known)?;
    let Some((theirs, verdict)) = compare(&known, &input, &output)? else { return Ok(None) };
    match verdict {
        Verdict::Equal => life.equal += 1,
        Verdict::Known(name) => life.known.push(name),
        Verdict::Differs(difference) => {
            if std::env::var_os("SHIMAI_SCHEDULER_SHRINK").is_some() {
                shrink::shrink(&known, &file("small"))?;
            }
            return Err(format!("{events:?}\n{difference}"));
        }
    }
    if matches!(round, 2 | 4) && seed <= crate::number("SHIMAI_SCHEDULER_FORMS", FORMS_SEED_MAX) {
        compare_forms(&known, seed * 8 + round as u64, &file("forms"))?;
    }
    let actual = match world.failing(&theirs) {
        Some(failing) => oracle::decide(&input, Some(&failing), &output)?,
        None => Some(theirs),
    };
    let Some(actual) = actual else { return Ok(None) };
    world.learn(&actual);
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
        Some((_, Verdict::Differs(difference))) if difference.starts_with("  after") => {
            Err(format!("{}\n{difference}", input.display()))
        }
        _ => Ok(()),
    }
}

/// Schedules the CIB `text`, also stored in `input`, with both schedulers. Returns Pacemaker's result and the verdict,
/// or `None` if its plan is invalid.
pub(crate) fn compare(text: &str, input: &Path, output: &Path) -> Result<Option<(Facts, Verdict)>, String> {
    let Some(theirs) = oracle::decide(input, None, output)? else { return Ok(None) };
    let ours = decide(text)?;
    let difference = ours.difference(&theirs);
    if difference.is_empty() {
        return Ok(Some((theirs, Verdict::Equal)));
    }
    let cib = Element::parse(text).map_err(|error| error.to_string())?;
    let name = known::name(&Case { cib: &cib, ours: &ours, theirs: &theirs });
    Ok(Some((theirs, name.map_or(Verdict::Differs(difference), Verdict::Known))))
}

fn read(path: &Path) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
}

pub(crate) fn write(path: &Path, text: &str) -> Result<(), String> {
    std::fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()))
}

fn decide(text: &str) -> Result<Facts, String> {
    let now = Moment(now());
    let cib = Cib::read(text, now).map_err(|error| format!("the import refuses it: {error}"))?.cib;
    let now = cib.taken.unwrap_or(now);
    Ok(Facts::of(&cluster::schedule(&cib.configuration, &cib.status, now)))
}

/// Returns the real Unix time. `crm_simulate` stamps results with it, so the other inputs must use it too.
#[expect(clippy::disallowed_methods, reason = "the oracle stamps with the date, and nothing waits for it")]
pub(crate) fn now() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("it is later than 1970").as_secs()
}
