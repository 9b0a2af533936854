//! The order of stops that the scheduler does not know.
//!
//! A deleted resource has lost its constraints and its place in a group, so a plan stops it at the same time as what it
//! runs on. These stops are ordered here, by the last revision that had the resource.

use std::collections::{BTreeMap, BTreeSet};

use crate::configuration::dependencies::{Dependencies, ResourceIndex};
use crate::scheduler::{effective, volume_users};
use crate::state::ClusterState;
use crate::status::plan::{Plan, Task};

/// Pairs of lists of indexes into the plan's actions: each of the first list must end before any of the second begins.
pub(super) fn stop_order(plan: &Plan, state: &ClusterState) -> Vec<(Vec<usize>, Vec<usize>)> {
    let mut stops: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, action) in plan.actions.iter().enumerate() {
        if matches!(action.task, Task::Stop | Task::Demote) {
            stops.entry(&action.service).or_default().push(index);
        }
    }
    let Some(current) = state.configuration().filter(|_| stops.len() > 1) else { return Vec::new() };
    let mut pairs = Vec::new();
    let mut order = |dependent: &str, needed: &str| {
        let found = stops.get(dependent).zip(stops.get(needed)).filter(|_| dependent != needed);
        pairs.extend(found.map(|(first, then)| (first.clone(), then.clone())));
    };
    let resources = ResourceIndex::of(current);
    // A volume that is taken out of its promotable clone is demoted, and no constraint refers to that any more.
    let providers = volume_users::providers(current);
    for it in volume_users::uses(current) {
        let is_plain = |id: &&&str| resources.root(id).is_some_and(|root| root.meta.is_promotable != Some(true));
        providers.get(&it.resource).filter(is_plain).into_iter().for_each(|volume| order(&it.user, volume));
    }
    let mut deleted: BTreeSet<&str> = stops.keys().copied().filter(|id| resources.root(id).is_none()).collect();
    for revision in state.revisions.iter().rev().skip(1) {
        if deleted.is_empty() {
            break;
        }
        let known = ResourceIndex::of(&revision.configuration);
        let last_defined: BTreeSet<&str> = deleted.iter().copied().filter(|id| known.root(id).is_some()).collect();
        if last_defined.is_empty() {
            continue;
        }
        let former = effective::compiled(&revision.configuration);
        let dependencies = Dependencies::of_orders(&former, &ResourceIndex::of(&former));
        for id in stops.keys() {
            let needed = dependencies.needed_by(&[id]).into_iter();
            needed.filter(|it| last_defined.contains(id) || last_defined.contains(it)).for_each(|it| order(id, it));
        }
        deleted.retain(|id| !last_defined.contains(id));
    }
    pairs
}
