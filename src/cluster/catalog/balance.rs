//! Evens out the number of copies on the nodes, with one `volume replace-copy` at a time.
//!
//! A copy moves only to a node that has at least two fewer, so the moves end. The old copy stays until the new one has all data.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::change_copies::{check_site_is_known, will_leave};
use super::node_choice::best_for_balance;
use super::placement::demands;
use super::pool_moves::incomplete_copy;
use super::{
    Activity, Edit, HostMove, MemberState, NewCopy, NodeOffers, RequestRecord, Volume, holder, host_move, is_online,
    member_state, plan_add_copy,
};
use crate::state::ClusterState;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// The number of copies on each online node that takes new ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Balance(pub BTreeMap<String, usize>);

impl Balance {
    #[must_use]
    pub fn of(state: &ClusterState) -> Self {
        let stores = |node: &&String| member_state(state, node) == Some(MemberState::Storing) && is_online(state, node);
        let count = |node: &String| {
            let volumes = state.catalog.volumes.iter();
            volumes.filter(|(name, it)| it.copies.contains_key(node) && !will_leave(state, name, node)).count()
        };
        Self(state.members.keys().filter(stores).map(|node| (node.clone(), count(node))).collect())
    }

    /// The nodes to which the copy of a volume on `old` could move for a better balance, each with its number of copies.
    fn targets(&self, volume: &Volume, old: &str) -> BTreeMap<&str, usize> {
        let own = self.0.get(old).copied().unwrap_or(0);
        let fewer = self.0.iter().filter(|(node, count)| **count + 2 <= own && !volume.copies.contains_key(*node));
        fewer.map(|(node, count)| (node.as_str(), *count)).collect()
    }

    /// The copies whose move would improve the balance, as volume and node. Those of the fullest node come first, and among
    /// them the Secondaries and then the small volumes.
    #[must_use]
    pub fn surplus_copies<'a>(&self, state: &'a ClusterState) -> Vec<(&'a str, &'a str)> {
        let volumes = state.catalog.volumes.iter();
        let copies = volumes.flat_map(|(name, volume)| volume.copies.keys().map(move |node| (name, volume, node)));
        let mut surplus = Vec::from_iter(copies.filter(|(_, volume, node)| !self.targets(volume, node).is_empty()));
        surplus.sort_by_key(|(name, volume, node)| {
            (Reverse(self.0.get(*node).copied()), holder(state, name) == Some(node.as_str()), volume.size)
        });
        surplus.into_iter().map(|(name, _, node)| (name.as_str(), node.as_str())).collect()
    }

    /// Plans the move of a [surplus copy](Self::surplus_copies), counts it, and returns the new copy.
    ///
    /// # Errors
    /// The copy must stay, or no node with fewer copies can take it.
    pub fn plan_move(
        &mut self,
        edit: &mut Edit<'_>,
        (name, old): (&str, &str),
        offers: &NodeOffers,
    ) -> Result<NewCopy, Error> {
        let volume = edit.state.catalog.volume(name)?;
        check_may_move(edit, name, volume, old)?;
        let node = best_for_balance(edit, (name, volume), old, &self.targets(volume, old), offers)?;
        let request = NewCopy { node, replaces: Some(old.into()), ..NewCopy::default() };
        plan_add_copy(edit, name, &request, offers)?;
        self.0.entry(old.into()).and_modify(|count| *count -= 1);
        self.0.entry(request.node.clone()).and_modify(|count| *count += 1);
        Ok(request)
    }
}

/// Refuses the moves that would undo a choice of the operator, or leave the volume with fewer copies meanwhile.
fn check_may_move(edit: &Edit<'_>, name: &str, volume: &Volume, old: &str) -> Result<(), Error> {
    let state = edit.state;
    check_site_is_known(state, name, old)?;
    if let Some(node) = incomplete_copy(state, name, volume) {
        let message =
            format!("the copy of {name} on {node} is not in sync; try again when it is connected and has resynced");
        return Err(Error::new(message).next(format!("why {name}")));
    }
    let demands = demands(state, name, edit.now);
    let message = if holder(state, name).is_none() {
        format!("{name} has no Primary, and its new disks are filled only while it is served")
    } else if volume.copies.get(old).is_some_and(|copy| copy.disk.pool.is_none()) {
        format!("the disk of {name} on {old} is adopted")
    } else if demands.preferred.contains(old) {
        format!("a location constraint prefers {old} for {name}")
    } else if let Some(other) = demands.colocated.first() {
        format!("{name} must stay on the same nodes as the colocated volume {other}")
    } else {
        return Ok(());
    };
    Err(Error::of(ErrorKind::Refused, message).next(format!("volume show {name}")))
}

/// How far the last move of a request for a balance is. Its object is that move's volume. `None` if the next one is due.
pub(super) fn balancing_move(state: &ClusterState, record: &RequestRecord) -> Option<HostMove> {
    let (name, volume) = state.catalog.volumes.get_key_value(record.object.as_ref()?)?;
    if let Some(operation) = &volume.operation {
        return Some(HostMove::Running(Activity::of_operation(name, operation)));
    }
    match volume.copies.keys().find(|node| will_leave(state, name, node)) {
        Some(old) => host_move(state, name, old),
        None => Activity::of_awaited_snapshots(state, name).map(HostMove::Running),
    }
}
