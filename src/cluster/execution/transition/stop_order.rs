//! The order of stops that the scheduler does not know.
//!
//! A deleted resource has lost its constraints and its place in a group, so a plan stops it at the same time as what it
//! runs on. These stops are ordered here, by the last revision that had the resource. They also precede the starts of resources
//! that this revision lacks, because such a resource can be the deleted one under a new name.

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
    let Some(current) = state.configuration().filter(|_| !stops.is_empty()) else { return Vec::new() };
    let mut pairs = Vec::new();
    let mut replacements = Vec::new();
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
        let is_new = |id: &str| resources.root(id).is_some() && known.root(id).is_none();
        let starts = plan.actions.iter().enumerate().filter(|(_, it)| it.task == Task::Start && is_new(&it.service));
        let starts: Vec<usize> = starts.map(|(index, _)| index).collect();
        if !starts.is_empty() {
            let firsts: Vec<usize> = last_defined.iter().filter_map(|id| stops.get(id)).flatten().copied().collect();
            replacements.push((firsts, starts));
        }
        deleted.retain(|id| !last_defined.contains(id));
    }
    pairs.extend(replacements);
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Sample;

    #[test]
    fn renamed_service_starts_after_the_stop_under_its_old_name_and_older_services_do_not_wait() {
        let mut sample = Sample::new("resource create db Dummy --with data\nresource create mail Dummy");
        sample.result("db", "a", "start", 0);
        let earlier = sample.state.revisions[0].clone();
        sample.run("resource delete db\nresource create renamed Dummy --with data");
        sample.state.revisions.insert(0, earlier);
        let plan = sample.plan();
        assert!(plan.actions.iter().any(|it| it.task == Task::Start && it.service == "mail"));
        let names = |steps: &[usize]| Vec::from_iter(steps.iter().map(|it| plan.actions[*it].to_string())).join(", ");
        let pairs = stop_order(&plan, &sample.state);
        let pairs = Vec::from_iter(pairs.iter().map(|(firsts, thens)| [names(firsts), names(thens)]));
        assert_eq!(pairs, [["stop db on a", "start renamed on a"]]);
    }
}
