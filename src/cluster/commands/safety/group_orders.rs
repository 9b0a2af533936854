//! Checks that no order constraint contradicts the order of a group. The scheduler would follow the group.

use std::collections::{BTreeMap, BTreeSet};

use super::UnsafeChange;
use crate::commands::check::ordered_pairs;
use crate::configuration::{Configuration, OrderedAction, Service, tree};

/// The members of the ordered groups, each with its group and its position there.
pub(super) struct GroupOrders<'a>(BTreeMap<&'a str, (&'a Service, usize)>);

impl<'a> GroupOrders<'a> {
    pub(super) fn of(configuration: &'a Configuration) -> Self {
        let groups = tree::all(&configuration.services).into_iter().filter(|it| it.meta.is_ordered != Some(false));
        let members = |group: &'a Service| {
            tree::children(group).iter().enumerate().map(move |(position, it)| (it.id.as_str(), (group, position)))
        };
        Self(groups.flat_map(members).collect())
    }

    /// The group that starts its member `early` before its member `late`.
    pub(super) fn starting_before(&self, early: &str, late: &str) -> Option<&'a Service> {
        let (group, early) = self.0.get(early)?;
        let (other, late) = self.0.get(late)?;
        (group.id == other.id && early < late).then_some(*group)
    }
}

/// Refuses a constraint against the order of a group, and a change of a group against a constraint.
pub(super) fn refuse_contradiction(before: &Configuration, after: &Configuration) -> Result<(), UnsafeChange> {
    let found = contradictions(after);
    if found.is_empty() {
        return Ok(());
    }
    match found.difference(&contradictions(before)).next() {
        Some(&[group, first, then]) => {
            let members = reordered_members(before, after, [group, first, then]);
            Err(UnsafeChange::AgainstGroupOrder {
                group: group.into(),
                first: first.into(),
                then: then.into(),
                members,
            })
        }
        None => Ok(()),
    }
}

/// The arguments of `resource group add` that start `then` after `first`. They apply to `before`, which may lack the group.
fn reordered_members(before: &Configuration, after: &Configuration, [group, first, then]: [&str; 3]) -> Vec<String> {
    let members_in = |configuration: &Configuration| -> Vec<String> {
        let members = tree::find(&configuration.services, group).map(tree::children).unwrap_or_default();
        members.iter().map(|member| member.id.clone()).collect()
    };
    if members_in(before).iter().any(|member| member == first) {
        return vec![then.into(), "--after".into(), first.into()];
    }
    let mut members = members_in(after);
    members.retain(|member| member != then);
    let position = members.iter().position(|member| member == first).map_or(members.len(), |at| at + 1);
    members.insert(position, then.to_owned());
    members
}

/// Each group with two members that a mandatory constraint starts in the other order, in the order of that constraint.
fn contradictions(configuration: &Configuration) -> BTreeSet<[&str; 3]> {
    use OrderedAction::{Promote, Start, Stop};
    let orders = configuration.orders.iter().filter(|it| it.is_mandatory);
    let pairs = orders.filter_map(|it| match (it.first_action, it.then_action) {
        (Start | Promote, Start) => Some((it.first.as_str(), it.then.as_str())),
        (Stop, Stop) => Some((it.then.as_str(), it.first.as_str())),
        _ => None,
    });
    let sets = configuration.order_sets.iter().filter(|order| order.sets.iter().all(|it| it.action == Start));
    let groups = GroupOrders::of(configuration);
    pairs
        .chain(sets.flat_map(ordered_pairs))
        .filter_map(|(first, then)| Some([groups.starting_before(then, first)?.id.as_str(), first, then]))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::reviewed;
    use crate::commands::load;
    use crate::scheduler::effective::{self, tests::state};

    #[test]
    fn new_contradiction_between_a_group_and_an_order_is_refused() {
        const GROUP: &str = "resource group add g b a";
        const ORDER: &str = "constraint order a then b";
        let unordered = format!("{GROUP}\nresource meta g ordered=false");
        let stored = format!("{GROUP}\n{ORDER}");
        for (services, text, is_refused) in [
            (GROUP, ORDER, true),
            (GROUP, "constraint order stop b then stop a", true),
            (GROUP, "constraint order set a b", true),
            (ORDER, GROUP, true),
            (&unordered, &format!("{ORDER}\nresource meta g ordered=true"), true),
            (GROUP, "constraint order b then a", false),
            (GROUP, "constraint order a then b kind=Optional", false),
            (GROUP, &format!("resource group add g b --after a\n{ORDER}"), false),
            (&unordered, ORDER, false),
            (&stored, "resource create c Dummy", false),
        ] {
            let commands = format!("resource create a Dummy\nresource create b Dummy\n{services}");
            let before = effective::written(&state(&commands));
            let found = reviewed(&before, load(&before, text).unwrap());
            let advice = if services == ORDER { "g a b " } else { "g b --after a " };
            assert_eq!(
                found.contains(&format!("next: shimai resource group add {advice}")),
                is_refused,
                "{text}: {found}"
            );
            assert_eq!(found.starts_with("refused"), is_refused, "{text}: {found}");
        }
    }
}
