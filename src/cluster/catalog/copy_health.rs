//! What the cluster state says about the disk of one copy, beyond its place in the in-sync set.
//!
//! Not here: what follows from that for the volume (`holding`).

use super::{Identity, Volume, has_reached, holder, is_asynchronous, is_in_sync, is_online, volume_service};
use crate::state::ClusterState;
use crate::state::storage::{StorageProblem, StorageReport};
use shimai_model::Error;
use shimai_model::advice::StorageAction;
use shimai_model::state::DiskState;

/// Whether the disk on a node is known not to be UpToDate, or may be missing because the node has joined again.
pub(super) fn has_disk_problem(state: &ClusterState, name: &str, volume: &Volume, node: &str) -> bool {
    use StorageProblem::{NoDisk, NotUpToDate, Resync};
    let problems = StorageReport::stored(&state.status, node, name).map(|it| it.condition.problems).unwrap_or_default();
    let unfit_since = state.grants.record(name).and_then(|record| record.unfit.get(node).copied());
    problems.iter().any(|problem| matches!(problem, NoDisk { .. } | NotUpToDate { .. } | Resync { .. }))
        || unfit_since.is_some() && unfit_since == state.start_of(node)
        || !is_checked(state, volume, node)
}

/// Whether a node reports that its disk is Inconsistent, and that no resync fills it.
pub(super) fn is_inconsistent(state: &ClusterState, name: &str, node: &str) -> bool {
    let problems = StorageReport::stored(&state.status, node, name).map(|it| it.condition.problems).unwrap_or_default();
    let inconsistent = DiskState::Inconsistent.name();
    problems.iter().any(|problem| matches!(problem, StorageProblem::NotUpToDate { disk, .. } if disk == inconsistent))
}

/// Whether a node reports that it runs the volume without its disk, and its copy has left the in-sync set.
#[must_use]
pub fn has_lost_disk(state: &ClusterState, name: &str, node: &str) -> bool {
    let problems =
        || StorageReport::stored(&state.status, node, name).map(|it| it.condition.problems).unwrap_or_default();
    !is_in_sync(state, name, node) && problems().iter().any(|problem| matches!(problem, StorageProblem::NoDisk { .. }))
}

/// Whether a copy is in the in-sync set, and does not report that its link to the Primary is down. A Primary removes such a copy
/// from the set only after its promotion, or at its next write.
#[must_use]
pub fn is_replicating(state: &ClusterState, name: &str, node: &str) -> bool {
    let is_disconnected =
        StorageReport::stored(&state.status, node, name).is_some_and(|StorageReport { condition, .. }| {
            condition.problems.contains(&StorageProblem::Disconnected)
                && condition.peer.as_deref() == holder(state, name)
        });
    is_in_sync(state, name, node) && !is_disconnected
}

/// Whether the open file of an online copy was removed. Such a copy can still fill a new disk.
pub(super) fn has_lost_file(state: &ClusterState, name: &str, node: &str) -> bool {
    let problems = StorageReport::stored(&state.status, node, name).map(|it| it.condition.problems).unwrap_or_default();
    is_online(state, node) && problems.iter().any(|problem| matches!(problem, StorageProblem::FileLost { .. }))
}

impl Volume {
    /// A copy besides the Primary's whose open file in a pool was removed: its node and that pool.
    #[must_use]
    pub fn secondary_without_file<'a>(&'a self, state: &ClusterState, name: &str) -> Option<(&'a str, &'a str)> {
        let primary = holder(state, name)?;
        let mut lost = self.copies.iter().filter(|(node, _)| *node != primary && has_lost_file(state, name, node));
        lost.find_map(|(node, copy)| Some((node.as_str(), copy.disk.pool.as_deref()?)))
    }

    /// Whether no operation runs and no new disk is being filled, so that one more disk may be replaced.
    #[must_use]
    pub fn may_lose_a_copy(&self, state: &ClusterState, name: &str) -> bool {
        let is_filling = |node: &String| {
            is_online(state, node)
                && !is_asynchronous(state, name, node)
                && !is_in_sync(state, name, node)
                && !has_failed_copy(state, name, node)
        };
        self.operation.is_none() && !self.copies.keys().any(is_filling)
    }
}

/// Refuses an operation that stops or relies on a copy whose open file was removed.
pub(super) fn check_file_exists(state: &ClusterState, name: &str, node: &str) -> Result<(), Error> {
    if has_lost_file(state, name, node) { Err(lost_file_error(state, name, node)) } else { Ok(()) }
}

pub(super) fn lost_file_error(state: &ClusterState, name: &str, node: &str) -> Error {
    let message =
        format!("the disk file of {name} on {node} was removed or replaced; move it back, or replace that disk first");
    Error::new(message).advise(match state.catalog.volumes.get(name) {
        Some(volume) if volume.copies.len() == 1 => {
            StorageAction::AddCopy { volume: name.into(), node: "NODE".into(), is_asynchronous: false }
        }
        _ => StorageAction::ReplaceDisk { volume: name.into(), node: node.into() },
    })
}

/// Whether an online node's copy has left the in-sync set, and has lost its disk or cannot start.
pub(super) fn has_failed_copy(state: &ClusterState, name: &str, node: &str) -> bool {
    let failures = state.status.nodes.get(node).into_iter().flat_map(|status| &status.failures);
    let cannot_start = failures.filter(|it| it.operation == "start").any(|it| {
        state.configuration().and_then(|configuration| volume_service(configuration, name)).as_ref()
            == Some(&it.service)
            && !has_reached(state, node, &it.service, "start")
    });
    has_lost_disk(state, name, node) || cannot_start && !is_in_sync(state, name, node)
}

/// Whether the node is the same member as when its disk was last seen.
pub(super) fn is_checked(state: &ClusterState, volume: &Volume, node: &str) -> bool {
    volume.copies.get(node).is_some_and(|copy| copy.identity(state, node) == Identity::Same)
}
