//! Who shoots first when two nodes have lost each other: never both.
//!
//! Each side can compute what the other one does, from what both knew before. So one of them shoots at once, and the other waits
//! for so long that it is dead by then. What is left to chance is only a help where the two do not know the same.

use std::collections::BTreeMap;
use std::time::Duration;

use super::device::Delays;
use crate::configuration::{Configuration, Meta, Role, Service, ServiceKind};
use crate::plan::Plan;
use crate::score::Score;

/// What makes a side worth keeping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Side<'a> {
    /// Whether it may write to a resource: its data is the latest, and its clients are waiting.
    pub is_holder: bool,
    /// What runs there, by [`priority`].
    pub priority: Score,
    /// The name of the node, of several the first one.
    pub name: &'a str,
}

impl Side<'_> {
    /// Whether it acts at once, and the other side waits. Of two sides that know the same, that holds for exactly one.
    #[must_use]
    pub fn goes_before(self, other: Side<'_>) -> bool {
        let rank = |side: Side<'_>| (side.is_holder, side.priority);
        // Names differ, so nobody is left equal.
        (rank(self), other.name) > (rank(other), self.name)
    }
}

/// The priorities of all that runs on a node, as far as they are above zero; what is promoted counts one more.
#[must_use]
pub fn priority(configuration: &Configuration, plan: &Plan, node: &str) -> Score {
    let mut priorities = BTreeMap::new();
    let mut open: Vec<(&Service, Meta)> =
        configuration.services.iter().map(|service| (service, configuration.defaults.clone())).collect();
    while let Some((service, outer)) = open.pop() {
        let meta = service.meta.or(&outer);
        match &service.kind {
            ServiceKind::Primitive(_) => {
                priorities.insert(service.id.as_str(), meta.priority.unwrap_or_default());
            }
            ServiceKind::Group(members) => open.extend(members.iter().map(|member| (member, meta.clone()))),
            ServiceKind::Clone(inner) => open.push((inner, meta)),
        }
    }
    let here = plan.fates.iter().filter(|fate| fate.before.nodes.iter().any(|name| name == node));
    let worth = here.filter_map(|fate| {
        let priority = priorities.get(fate.service.as_str()).copied().filter(|priority| *priority > Score::ZERO)?;
        Some(if fate.before.role == Role::Promoted { priority + Score::LEAST } else { priority })
    });
    worth.fold(Score::ZERO, |sum, priority| sum + priority)
}

impl Delays {
    /// How long a device waits before it shoots this node. `chance` is a random number.
    #[must_use]
    pub fn before(&self, node: &str, chance: u64) -> Duration {
        // Who is not named in a list of times does not wait.
        let base = self.base_for.get(node).copied().unwrap_or(self.base);
        let room = self.max.saturating_sub(base);
        let room = u64::try_from(room.as_millis()).unwrap_or(u64::MAX);
        let part = if room == 0 { 0 } else { mix(chance) % (room + 1) };
        let total = base + Duration::from_millis(part);
        if self.max.is_zero() { total } else { total.min(self.max) }
    }
}

/// Spreads a number over all bits (splitmix64), so that seeds which follow each other do not give times that do.
pub(super) fn mix(seed: u64) -> u64 {
    let mut value = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::Primitive;
    use crate::plan::{Fate, Place};

    #[test]
    fn of_two_sides_exactly_one_waits() {
        let ranks = [(false, 0), (false, 5), (true, 0), (true, 5)].map(|(holds, value)| (holds, Score::new(value)));
        for (is_holder, priority) in ranks {
            for (other_is_holder, other_priority) in ranks {
                let a = Side { is_holder, priority, name: "a" };
                let b = Side { is_holder: other_is_holder, priority: other_priority, name: "b" };
                assert_ne!(a.goes_before(b), b.goes_before(a), "{a:?} {b:?}");
                if is_holder && !other_is_holder {
                    assert!(a.goes_before(b), "who holds the data shoots first");
                }
            }
        }
    }

    #[test]
    fn what_runs_there_makes_a_node_worth_keeping() {
        let primitive = |id: &str, priority: Option<i64>| Service {
            id: id.into(),
            meta: Meta { priority: priority.map(Score::new), ..Meta::default() },
            kind: ServiceKind::Primitive(Primitive::default()),
        };
        let members = vec![primitive("ip", None), primitive("web", Some(0))];
        let group = Service { kind: ServiceKind::Group(members), ..primitive("all", Some(7)) };
        let disk =
            Service { kind: ServiceKind::Clone(Box::new(primitive("disk", Some(10)))), ..primitive("disks", None) };
        let configuration = Configuration { services: vec![group, disk], ..Configuration::default() };
        let fate = |service: &str, node: &str, role| {
            let before = Place { nodes: vec![node.into()], role };
            Fate { service: service.into(), after: before.clone(), before, reason: None }
        };
        let fates = vec![
            fate("ip", "a", Role::Started),
            fate("web", "a", Role::Started),
            fate("disk", "a", Role::Promoted),
            fate("disk", "b", Role::Unpromoted),
        ];
        let plan = Plan { fates, ..Plan::default() };
        let found = ["a", "b", "c"].map(|node| priority(&configuration, &plan, node));
        assert_eq!(found, [18, 10, 0].map(Score::new));
    }

    #[test]
    fn chance_fills_the_room_between_base_and_max() {
        let seconds = Duration::from_secs;
        let delays = Delays { base: seconds(2), base_for: [("b".to_owned(), seconds(9))].into(), max: seconds(5) };
        let all: Vec<Duration> = (0..200).map(|chance| delays.before("a", chance)).collect();
        assert!(all.iter().all(|delay| (seconds(2)..=seconds(5)).contains(delay)));
        assert!(all.iter().any(|delay| *delay < seconds(3)) && all.iter().any(|delay| *delay > seconds(4)));
        assert_eq!(delays.before("b", 1), seconds(5), "no more than the most");
        let fixed = Delays { base: seconds(3), ..Delays::default() };
        assert_eq!(fixed.before("a", 7), seconds(3));
    }
}
