//! The cluster's timeouts setting, and the nodes that may still hold leases of an earlier, longer one.
//!
//! ```text
//! longer:   the change is committed ─▶ a node applies it ─▶ its next lease is longer
//! shorter:  the change is committed ─▶ a node applies it ─▶ its last long lease ends ─▶ it is settled ─▶ the wait for it is shorter
//! ```
//!
//! Invariant: no node holds a lease that is longer than [`TimeoutSetting::longest_on`] that node. An offline node therefore
//! delays only its own failover, and the change needs no leader that remembers anything.
//!
//! Not here: the durations (`grants::LeaseTiming`), and when a node reports that it is settled (`controller::timeouts`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ClusterState, MemberKind, Refusal};

/// How long the cluster waits for a silent member. The variants are ordered by that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Timeouts {
    /// For machines and networks that never stall.
    Short,
    /// The timeouts of a cluster that has chosen no others.
    Default,
    /// A member may pause for 10 s.
    Long,
}

impl Timeouts {
    /// All values, shortest first.
    pub const ALL: [Self; 3] = [Self::Short, Self::Default, Self::Long];

    /// The name in commands and in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Short => "short",
            Self::Default => "default",
            Self::Long => "long",
        }
    }
}

/// The timeouts that an operator has set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeoutSetting {
    /// The timeouts of all new leases.
    pub value: Timeouts,
    /// The number of changes so far.
    pub(crate) number: u64,
    /// The nodes that may still hold a longer lease, each with the timeouts of that lease.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unsettled: BTreeMap<String, Timeouts>,
}

impl TimeoutSetting {
    /// The timeouts of the longest lease that `node` may hold.
    #[must_use]
    pub fn longest_on(&self, node: &str) -> Timeouts {
        self.unsettled.get(node).copied().unwrap_or(self.value)
    }
}

impl ClusterState {
    /// The timeouts setting. `None` while the cluster has the timeouts with which it was created, which the log does not record.
    #[must_use]
    pub fn timeouts(&self) -> Option<&TimeoutSetting> {
        self.catalog.timeouts.as_ref()
    }

    pub(super) fn change_timeouts(&mut self, value: Timeouts) {
        // No cluster is created with longer timeouts than the default.
        let initial = || TimeoutSetting { value: Timeouts::Default, number: 0, unsettled: BTreeMap::new() };
        let before = self.timeouts().cloned().unwrap_or_else(initial);
        let nodes = self.members.iter().filter(|(_, member)| member.kind == MemberKind::Node).map(|(name, _)| name);
        // A node that was removed by force may still hold a grant.
        let unsettled = nodes
            .chain(before.unsettled.keys())
            .map(|node| (node.clone(), before.longest_on(node)))
            .filter(|(_, longest)| *longest > value)
            .collect();
        self.catalog_mut().timeouts = Some(TimeoutSetting { value, number: before.number + 1, unsettled });
    }

    /// Records that `node` holds no lease from before the change with this number. The report is void after another change.
    pub(super) fn settle_timeouts(&mut self, node: &str, number: u64) -> Result<(), Refusal> {
        if !self.timeouts().is_some_and(|setting| setting.number == number && setting.unsettled.contains_key(node)) {
            return Err(Refusal::Known);
        }
        if let Some(setting) = &mut self.catalog_mut().timeouts {
            setting.unsettled.remove(node);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Timeouts::{Long, Short};
    use super::*;
    use crate::state::Member;

    fn cluster() -> ClusterState {
        let member =
            |kind| Member { number: 1, kind, addresses: Vec::new(), fingerprint: String::new(), incarnation: None };
        let members = [("a", MemberKind::Node), ("b", MemberKind::Node), ("c", MemberKind::Arbiter)];
        ClusterState {
            members: members.map(|(name, kind)| (name.into(), member(kind))).into(),
            ..ClusterState::default()
        }
    }

    fn longest(state: &ClusterState) -> [Timeouts; 3] {
        ["a", "b", "c"].map(|node| state.timeouts().unwrap().longest_on(node))
    }

    #[test]
    fn longer_timeouts_count_at_once_and_shorter_ones_for_each_node_that_is_settled() {
        let mut state = cluster();
        state.change_timeouts(Short);
        assert_eq!(longest(&state), [Timeouts::Default, Timeouts::Default, Short]);
        state.change_timeouts(Long);
        assert_eq!(longest(&state), [Long; 3]);
        state.change_timeouts(Timeouts::Default);
        assert_eq!(state.settle_timeouts("a", 3), Ok(()));
        state.change_timeouts(Short);
        assert_eq!(longest(&state), [Timeouts::Default, Long, Short]);
    }

    #[test]
    fn report_about_an_earlier_change_settles_nothing() {
        let mut state = cluster();
        [Short, Long, Short].into_iter().for_each(|value| state.change_timeouts(value));
        assert_eq!(state.settle_timeouts("a", 1), Err(Refusal::Known));
        assert_eq!(longest(&state), [Long, Long, Short]);
    }
}
