//! What the cluster promises to the users of its volumes, and the review of every change against that.
//!
//! ```text
//! command, request, CSI, evacuation ─▶ Edit ─▶ entry ─▶ review(state, entry) ─▶ log
//!                                                            │
//!                                      breaches(state) ◀─────┘   the health reports the same
//! ```
//!
//! A change is judged by the state and the plan that it would produce, and never by its command. The data and the users of a state
//! each have a `Need`. A `Breach` is a need that is not met, a conflict between two users, or a move that the plan does not
//! carry out. [`review_local`] judges the commands that act on one node in the same way.
//!
//! Invariants: only a breach that the change introduces counts, so a damaged cluster can always be repaired. No member reviews
//! an entry that it applies, so old logs replay unchanged. Failovers, fencing and the reports of nodes are not reviewed.
//!
//! Not here: the checks of a command's arguments, of space and of the number of copies, which stay with their commands.

mod breach;
mod conflicts;
mod constraints;
mod departure;
mod effects;
mod local;
mod manual_actions;
mod moves;
mod needs;
mod planned_state;
mod refusals;
mod results;

use std::collections::BTreeSet;
use std::time::Duration;

pub(crate) use self::breach::Breach;
use self::breach::Policy;
pub use self::departure::check_departure;
pub use self::effects::{Effect, effects_of_reports};
pub use self::local::{LocalChange, check_not_reserved, review_local};
use self::needs::Need;
pub use self::needs::{LostData, lost_with};
use self::planned_state::PlannedState;
use crate::commands::{self, ClusterCommand, WaitGoal};
use crate::state::planned_stop::is_cluster_stopped;
use crate::state::{ClusterState, Entry, LeaderId};
use crate::status::Timestamp;
use shimai_model::Error;
use shimai_model::advice::Advice;

/// How long a dry run waits for a [transient](Error::is_transient) obstacle.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(5);

/// The first line of a refusal whose other lines name the users that a change would end or cut off.
pub const USERS_REFUSAL: &str = "nothing was changed; stop these users first, or add --force";

/// How much an operator has agreed to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Consent {
    /// Only to the change itself.
    #[default]
    Plain,
    /// `--force`: also to the breaches that an operator can mean.
    Forced,
    /// To every breach, because the command states that a node is lost, which no refusal could undo.
    Unconditional,
}

/// The parts of a request that concern its review.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReviewOptions {
    /// What the operator has agreed to.
    pub consent: Consent,
    /// Whether the change is only reviewed, and not committed.
    pub is_dry_run: bool,
    /// Whether the verdict lists the [`displaced`](Verdict::displaced) volumes. A change with such a volume is then not committed.
    pub keeps_primaries: bool,
    /// What the command is for, if it is no move. The goal of a move follows from its constraints.
    pub(crate) goal: Option<WaitGoal>,
}

impl ReviewOptions {
    /// The options of a change that is to be committed.
    #[must_use]
    pub fn with(consent: Consent) -> Self {
        Self { consent, ..Self::default() }
    }

    /// Whether this is a dry run that has waited long enough for a [transient](Error::is_transient) obstacle.
    #[must_use]
    pub fn gives_up_after(&self, waited: Duration) -> bool {
        self.is_dry_run && waited >= DRY_RUN_TIMEOUT
    }

    /// The options that follow from a command and its flags.
    #[must_use]
    pub fn of_command(command: &ClusterCommand) -> Self {
        let consent = if command.flags.is_forced { Consent::Forced } else { Consent::Plain };
        Self { is_dry_run: command.flags.is_dry_run, goal: WaitGoal::of_switch(command), ..Self::with(consent) }
    }
}

/// The result of a review that accepts the change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// A sentence for each breach that the operator has agreed to.
    pub warnings: Vec<String>,
    /// Why the plan does not do what the command is for.
    pub unreached_goal: Option<String>,
    /// The resource that `unreached_goal` is about, if the command is to start it.
    pub unstarted_service: Option<String>,
    /// Notes about the constraints that a new configuration implies.
    pub hints: Vec<String>,
    /// In a dry run, what would stop, start or move.
    pub effects: Vec<Effect>,
    /// With [`ReviewOptions::keeps_primaries`], the volumes whose Primary would lose its role. Only its node knows its users.
    pub displaced: Vec<String>,
}

impl Verdict {
    /// What a dry run prints before its warnings.
    #[must_use]
    pub fn dry_run_lines(&self, is_changed: bool) -> Vec<String> {
        let summary = match is_changed {
            true => "the command would be accepted",
            false => "the command would be accepted, and would change nothing",
        };
        [vec![summary.into()], self.effect_lines(), vec!["this was a dry run, so nothing has changed".into()]].concat()
    }

    fn judge_goal(&mut self, options: &ReviewOptions, after: &PlannedState<'_>) {
        let unreached = options.goal.as_ref().and_then(|goal| moves::unreached_goal(goal, after));
        (self.unstarted_service, self.unreached_goal) = unreached.unzip();
        self.unstarted_service.take_if(|_| !matches!(options.goal, Some(WaitGoal::Running(_))));
    }

    /// The effects as a dry run prints them.
    #[must_use]
    pub fn effect_lines(&self) -> Vec<String> {
        if self.effects.is_empty() {
            return vec!["no resource would stop, start or move".into()];
        }
        let effects = self.effects.iter().map(|effect| format!("  * {effect}"));
        std::iter::once("these resources would stop, start or move:".into()).chain(effects).collect()
    }
}

/// Judges the state that `entry` would produce from `state`.
///
/// # Errors
/// The change introduces a breach to which the operator has not agreed. The error names the command that removes its cause.
pub fn review(state: &ClusterState, entry: &Entry, options: &ReviewOptions, now: Timestamp) -> Result<Verdict, Error> {
    let mut changed = state.clone();
    changed.apply(LeaderId::default(), entry).map_err(|refusal| Error::new(refusal.to_string()))?;
    compare(&PlannedState::new(state, now), &PlannedState::new(&changed, now), options)
}

/// Judges a command that changes nothing. It breaks no promise, but may still miss its goal.
#[must_use]
pub fn review_unchanged(state: &ClusterState, options: &ReviewOptions, now: Timestamp) -> Verdict {
    let mut verdict = Verdict::default();
    verdict.judge_goal(options, &PlannedState::new(state, now));
    verdict
}

fn compare(before: &PlannedState<'_>, after: &PlannedState<'_>, options: &ReviewOptions) -> Result<Verdict, Error> {
    let mut verdict = Verdict::default();
    let mut introduced = Vec::new();
    let has_new_configuration = after.state.revision() != before.state.revision();
    let volumes = affected_volumes(before.state, after.state);
    let needs = Need::all(before, &volumes);
    let mut found = judge(after, &needs, &volumes, has_new_configuration);
    found.retain(|breach| !breach.is_part_of_operation(before.state, after.state));
    if !found.is_empty() {
        let known = judge(before, &needs, &volumes, has_new_configuration);
        introduced.extend(found.into_iter().filter(|breach| !known.contains(breach)));
    }
    if has_new_configuration {
        match commands::safety::judge(before.written(), after.written()) {
            Ok(notes) => {
                verdict.hints = notes.hints;
                introduced.extend(notes.separations.into_iter().map(Breach::DependencyLost));
            }
            Err(unsafe_change) => {
                introduced.insert(0, Breach::UnsafeConfiguration(unsafe_change.to_string(), unsafe_change.advice()))
            }
        }
        // The plan of a refused configuration is not needed.
        if introduced.iter().all(|breach| breach.policy(after).is_met_by(options.consent)) {
            introduced.extend(moves::breaches(before, after));
        }
    }
    introduced.extend(moves::locked_operations(before.state, after.state));
    introduced.extend(moves::replacements_without_primary(before, after.state));
    for breach in introduced {
        match breach.policy(after) {
            Policy::Allow => {}
            policy if policy.is_met_by(options.consent) => verdict.warnings.push(breach.warning(before, after)),
            _ => return Err(breach.refusal(before, after)),
        }
    }
    verdict.warnings.dedup();
    if options.keeps_primaries && has_new_configuration {
        verdict.displaced = moves::displaced_primaries(before, after);
    }
    verdict.judge_goal(options, after);
    if options.is_dry_run {
        verdict.effects = effects::between(before.state, after.state, after.now);
    }
    Ok(verdict)
}

/// The volumes on which a change can have an effect. That is all of them if it concerns the nodes or the configuration.
fn affected_volumes<'a>(before: &'a ClusterState, after: &'a ClusterState) -> BTreeSet<&'a str> {
    let old = &before.catalog;
    let new = &after.catalog;
    let concerns_all = after.revision() != before.revision()
        || after.leaving != before.leaving
        || new.members != old.members
        || is_cluster_stopped(after) && !is_cluster_stopped(before);
    let is_changed = |name: &&String| {
        old.volumes.get(*name) != new.volumes.get(*name) || before.grants.record(name) != after.grants.record(name)
    };
    let names = old.volumes.keys().chain(new.volumes.keys());
    names.filter(|name| concerns_all || is_changed(name)).map(String::as_str).collect()
}

/// The breaches of one state, the more serious ones first.
fn judge(planned: &PlannedState<'_>, needs: &[Need], volumes: &BTreeSet<&str>, checks_members: bool) -> Vec<Breach> {
    let mut found: Vec<Breach> = needs.iter().flat_map(|need| need.breaches(planned)).collect();
    found.extend(conflicts::of_volumes(planned, volumes));
    if checks_members {
        found.extend(conflicts::of_member_addresses(planned));
    }
    found.sort();
    found
}

/// A breach of the present state, as the health reports it.
pub(crate) struct BrokenPromise {
    /// The volume, or else the cluster.
    pub(crate) subject: String,
    pub(crate) fact: String,
    /// What repairs it.
    pub(crate) advice: Advice,
}

/// The breaches of a state.
pub(crate) fn breaches(state: &ClusterState, now: Timestamp) -> Vec<BrokenPromise> {
    let planned = PlannedState::new(state, now);
    let volumes = state.catalog.volumes.keys().map(String::as_str).collect();
    let mut found = judge(&planned, &Need::all(&planned, &volumes), &volumes, true);
    if let Err(unsafe_change) = commands::safety::judge_as_new(planned.written()) {
        found.push(Breach::UnsafeConfiguration(unsafe_change.to_string(), unsafe_change.advice()));
    }
    found.retain(|breach| breach.policy(&planned) != Policy::Allow && !breach.is_passing(state));
    let mut broken: Vec<BrokenPromise> = found.iter().map(|breach| breach.broken_promise(&planned)).collect();
    broken.dedup_by(|one, other| one.subject == other.subject && one.advice == other.advice);
    broken
}
