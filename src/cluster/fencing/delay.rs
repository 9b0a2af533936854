//! Fencing delays, which prevent two separated nodes from fencing each other.
//!
//! Both sides compute the same ranking from the state that they shared before. One fences immediately, and the other
//! waits long enough to be fenced first. The random delay only helps when their information differs.

use std::collections::BTreeMap;
use std::time::Duration;

use super::device::Delays;
use crate::configuration::score::Score;
use crate::configuration::{Configuration, Meta, Role, Service, ServiceKind};
use crate::status::plan::Plan;

/// One side of a partition, with the properties that rank it in a fence race.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionSide<'a> {
    /// Whether the side holds a grant, so that it has the newest data and waiting clients.
    pub is_holder: bool,
    /// The [`priority`] of the services that run there.
    pub priority: Score,
    /// The node's name; the first one if the side has several nodes.
    pub name: &'a str,
}

impl PartitionSide<'_> {
    /// Whether this side fences immediately while `other` waits. With the same information, this is true for exactly
    /// one side.
    #[must_use]
    pub fn goes_before(self, other: PartitionSide<'_>) -> bool {
        let rank = |side: PartitionSide<'_>| (side.is_holder, side.priority);
        // Node names are unique, so there is no tie.
        (rank(self), other.name) > (rank(other), self.name)
    }
}

/// The sum of the positive priorities of the services on a node. A promoted instance counts one more.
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
    let here = plan.placements.iter().filter(|placement| placement.before.nodes.iter().any(|name| name == node));
    let value = here.filter_map(|placement| {
        let priority =
            priorities.get(placement.service.as_str()).copied().filter(|priority| *priority > Score::ZERO)?;
        Some(if placement.before.role == Role::Promoted { priority + Score::LEAST } else { priority })
    });
    value.fold(Score::ZERO, |sum, priority| sum + priority)
}

impl Delays {
    /// How long the device waits before it fences `node`. `seed` is a random number.
    #[must_use]
    pub fn before(&self, node: &str, seed: u64) -> Duration {
        // With per-node delays, `base` is zero, so an unlisted node has no base delay.
        let base = self.base_for.get(node).copied().unwrap_or(self.base);
        let range = self.max.saturating_sub(base);
        let range = u64::try_from(range.as_millis()).unwrap_or(u64::MAX);
        let part = if range == 0 { 0 } else { mix(seed) % (range + 1) };
        let total = base + Duration::from_millis(part);
        if self.max.is_zero() { total } else { total.min(self.max) }
    }
}

/// Mixes the bits of a seed (splitmix64), so that consecutive seeds do not give similar delays.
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
    use crate::status::plan::{Assignment, Placement};

    #[test]
    fn of_two_sides_exactly_one_waits() {
        let ranks = [(false, 0), (false, 5), (true, 0), (true, 5)].map(|(holds, value)| (holds, Score::new(value)));
        for (is_holder, priority) in ranks {
            for (other_is_holder, other_priority) in ranks {
                let a = PartitionSide { is_holder, priority, name: "a" };
                let b = PartitionSide { is_holder: other_is_holder, priority: other_priority, name: "b" };
                assert_ne!(a.goes_before(b), b.goes_before(a), "{a:?} {b:?}");
                if is_holder && !other_is_holder {
                    assert!(a.goes_before(b), "the node that holds the data fences first");
                }
            }
        }
    }

    #[test]
    fn node_priority_is_the_sum_of_its_services_priorities() {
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
        let placement = |service: &str, node: &str, role| {
            let before = Assignment { nodes: vec![node.into()], role };
            Placement { service: service.into(), after: before.clone(), before, reason: None }
        };
        let placements = vec![
            placement("ip", "a", Role::Started),
            placement("web", "a", Role::Started),
            placement("disk", "a", Role::Promoted),
            placement("disk", "b", Role::Unpromoted),
        ];
        let plan = Plan { placements, ..Plan::default() };
        let found = ["a", "b", "c"].map(|node| priority(&configuration, &plan, node));
        assert_eq!(found, [18, 10, 0].map(Score::new));
    }

    #[test]
    fn random_delay_lies_between_base_and_max() {
        let seconds = Duration::from_secs;
        let delays = Delays { base: seconds(2), base_for: [("b".to_owned(), seconds(9))].into(), max: seconds(5) };
        let all: Vec<Duration> = (0..200).map(|seed| delays.before("a", seed)).collect();
        assert!(all.iter().all(|delay| (seconds(2)..=seconds(5)).contains(delay)));
        assert!(all.iter().any(|delay| *delay < seconds(3)) && all.iter().any(|delay| *delay > seconds(4)));
        assert_eq!(delays.before("b", 1), seconds(5), "the delay is capped at the maximum");
        let fixed = Delays { base: seconds(3), ..Delays::default() };
        assert_eq!(fixed.before("a", 7), seconds(3));
    }
}
