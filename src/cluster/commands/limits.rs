//! Limits on the size of the configuration and of its history.
//!
//! Every member keeps both in memory, and a configuration command sends the whole configuration through the log. A change is checked before it
//! is proposed. Applying a log entry and loading a store check nothing, so a stored configuration always loads.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use thiserror::Error;

use crate::configuration::rule::Rule;
use crate::configuration::{Configuration, ServiceKind, domain, tree};
use crate::state::ClusterState;
use crate::{commands, status};

/// Constraints of all kinds: five for each of the 1,000 resources.
pub(crate) const CONSTRAINTS_MAX: usize = 5000;

/// Conditions in all rules together.
const CONDITIONS_MAX: usize = 10_000;

/// Levels of `and` and `or` in a rule. With more than about 55, a log entry exceeds the default nesting limit of `serde_json`.
const RULE_DEPTH_MAX: usize = 48;

/// The output of `config save`. With its margin it fits into the 1 MiB that `config load` accepts.
const TEXT_KIB_MAX: usize = 900;

/// The configuration as JSON.
const STORED_KIB_MAX: usize = 4096;

/// The largest configuration in KiB after templates and service policies are expanded, as the scheduler sees it.
const EXPANDED_KIB_MAX: usize = 8192;

/// A change that adds less than this may exceed a limit by [`MARGIN_PERCENT`], so that `standby`, `ban` and `move` work at the
/// limit.
const SMALL_CHANGE_BYTES: usize = 1024;
const MARGIN_PERCENT: usize = 5;

/// All revisions together, as JSON. That is 100 revisions of about 50 resources.
const HISTORY_BYTES_MAX: usize = 8 << 20;

/// Revisions that are kept whatever their size, so that the last change can be rolled back.
const REVISIONS_MIN: usize = 2;

/// The length to which a command is cut in the history and the timeline.
const COMMAND_BYTES_MAX: usize = 4096;

/// The stack that a thread needs to run the scheduler, which recurses along chains of constraints. A chain can include 1,000
/// resources, and three for each volume. Only the pages that are used take memory.
pub const STACK_BYTES: usize = 64 << 20;

/// The limit that a change exceeds.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LimitExceeded {
    /// Too many constraints.
    #[error("the configuration would have {0} constraints, and the limit is {CONSTRAINTS_MAX}; use groups or sets")]
    Constraints(usize),
    /// Too many conditions in rules.
    #[error("the rules would have {0} conditions, and the limit is {CONDITIONS_MAX}; use node attributes")]
    Conditions(usize),
    /// A rule is nested too deeply.
    #[error("a rule has {0} levels of `and` and `or`, and the limit is {RULE_DEPTH_MAX}; split the rule")]
    RuleDepth(usize),
    /// The output of `config save` is too long; in KiB.
    #[error(
        "the configuration would take {0} KiB as text, and the limit is {TEXT_KIB_MAX} KiB; keep long values in files"
    )]
    Text(usize),
    /// The stored form is too large; in KiB.
    #[error(
        "the configuration would take {0} KiB in the cluster log, and the limit is {STORED_KIB_MAX} KiB; use templates"
    )]
    Stored(usize),
    /// The expanded form is too large; in KiB.
    #[error(
        "the configuration would take {0} KiB with its templates and policies expanded, and the limit is {EXPANDED_KIB_MAX} KiB; \
         keep long values in files"
    )]
    Expanded(usize),
}

/// A limit, the function that measures against it, and its error. Cheap measures come first.
type Limit = (usize, fn(&Configuration) -> usize, fn(usize) -> LimitExceeded);

const LIMITS: [Limit; 6] = [
    (CONSTRAINTS_MAX, constraint_count, LimitExceeded::Constraints),
    (CONDITIONS_MAX, |it| rules(it).map(conditions).sum(), LimitExceeded::Conditions),
    (STORED_KIB_MAX, |it| stored_bytes(it).div_ceil(1024), LimitExceeded::Stored),
    (EXPANDED_KIB_MAX, |it| inherited_bytes(it).div_ceil(1024), LimitExceeded::Expanded),
    (EXPANDED_KIB_MAX, |it| expanded_bytes(it).div_ceil(1024), LimitExceeded::Expanded),
    (TEXT_KIB_MAX, |it| stored_bytes(&commands::render(it).join("\n")).div_ceil(1024), LimitExceeded::Text),
];

/// Checks a new configuration against the limits. One that exceeds a limit already may be changed in ways that do not add to it.
///
/// # Errors
/// The first limit that is exceeded.
pub fn check_change(before: Option<&Configuration>, after: &Configuration) -> Result<(), LimitExceeded> {
    let depth = |configuration: &Configuration| rules(configuration).map(depth).max().unwrap_or(0);
    if depth(after) > RULE_DEPTH_MAX && depth(after) > before.map_or(0, depth) {
        return Err(LimitExceeded::RuleDepth(depth(after)));
    }
    for (limit, measure, error) in LIMITS {
        let size = measure(after);
        if size <= limit {
            continue;
        }
        let is_small = || stored_bytes(after) < before.map_or(0, stored_bytes) + SMALL_CHANGE_BYTES;
        let is_in_margin = size <= limit * (100 + MARGIN_PERCENT) / 100 && is_small();
        if !is_in_margin && size > before.map_or(0, measure) {
            return Err(error(size));
        }
    }
    Ok(())
}

/// The number of top-level resources and constraints: a cheap estimate of a configuration's size.
#[must_use]
pub fn element_count(configuration: &Configuration) -> usize {
    configuration.services.len() + constraint_count(configuration)
}

/// Cuts a command to the length that the history keeps.
#[must_use]
pub fn truncate_command(mut command: String) -> String {
    if command.len() > COMMAND_BYTES_MAX {
        let end = (0..=COMMAND_BYTES_MAX).rev().find(|end| command.is_char_boundary(*end));
        command.truncate(end.unwrap_or(0));
        command.push_str("...");
    }
    command
}

/// The numbers of the revisions that do not fit into the history. `sizes` caches the size of each revision between calls.
///
/// A resource that was deleted while it ran is stopped with its last definition. A revision that holds such a definition is kept,
/// up to twice the limit.
pub fn surplus_revisions(state: &ClusterState, sizes: &mut BTreeMap<u64, usize>) -> BTreeSet<u64> {
    let histories = state.status.nodes.values().flat_map(|node| &node.history);
    let mut undefined: BTreeSet<&str> =
        histories.filter(|(_, records)| status::is_active(records)).map(|(service, _)| service.as_str()).collect();
    let mut surplus = BTreeSet::new();
    let mut bytes = 0;
    let mut is_full = false;
    for (age, revision) in state.revisions.iter().rev().enumerate() {
        let before = undefined.len();
        if before > 0 {
            tree::all(&revision.configuration.services).iter().for_each(|it| _ = undefined.remove(it.id.as_str()));
        }
        let is_needed = undefined.len() < before;
        if is_needed || !is_full {
            let size = *sizes.entry(revision.number).or_insert_with(|| stored_bytes(&**revision));
            is_full |= age >= REVISIONS_MIN && bytes + size > HISTORY_BYTES_MAX;
            if !is_full || (is_needed && bytes + size <= 2 * HISTORY_BYTES_MAX) {
                bytes += size;
                continue;
            }
        }
        surplus.insert(revision.number);
    }
    sizes.retain(|number, _| state.revisions.iter().any(|revision| revision.number == *number));
    surplus
}

pub(crate) fn constraint_count(it: &Configuration) -> usize {
    let simple = it.locations.len() + it.colocations.len() + it.orders.len();
    simple + it.location_rules.len() + it.colocation_sets.len() + it.order_sets.len()
}

fn stored_bytes(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |json| json.len())
}

/// The size with templates and policies expanded. It is 0 without them, because the lower limit of the stored form then applies.
fn expanded_bytes(configuration: &Configuration) -> usize {
    let is_plain = configuration.templates.is_empty() && configuration.policies.is_empty();
    if is_plain { 0 } else { stored_bytes(&domain::compile(configuration)) }
}

/// What resources inherit from templates. It is computed without expanding them, which could take gigabytes.
fn inherited_bytes(configuration: &Configuration) -> usize {
    let sizes: BTreeMap<&String, usize> = configuration.templates.iter().map(|it| (&it.id, stored_bytes(it))).collect();
    let inherited = tree::all(&configuration.services).into_iter().filter_map(|service| match &service.kind {
        ServiceKind::Primitive(primitive) => sizes.get(primitive.template.as_ref()?),
        ServiceKind::Group(_) | ServiceKind::Clone(_) => None,
    });
    inherited.sum()
}

fn rules(configuration: &Configuration) -> impl Iterator<Item = &Rule> {
    let locations = configuration.location_rules.iter().map(|it| &it.rule);
    let metas = configuration.meta_rules.iter().map(|it| &it.rule);
    locations.chain(metas).chain(configuration.parameter_rules.iter().map(|it| &it.rule))
}

fn conditions(rule: &Rule) -> usize {
    match rule {
        Rule::All(parts) | Rule::Any(parts) => parts.iter().map(conditions).sum::<usize>().max(1),
        _ => 1,
    }
}

fn depth(rule: &Rule) -> usize {
    match rule {
        Rule::All(parts) | Rule::Any(parts) => 1 + parts.iter().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests;
