//! The part of the cluster state on which a node's duties for one volume depend.

use std::collections::BTreeSet;

use super::Duty;
use crate::catalog::{Step, Tombstone, Volume, VolumeMounts, due_steps};
use crate::state::ClusterState;
use crate::state::catalog::transaction::grant_version;

/// The inputs of one volume. A name of which the cluster knows nothing has the default value.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct VolumeInputs {
    pub(super) duties: BTreeSet<Duty>,
    pub(super) steps: Vec<Step>,
    record: Option<Box<Volume>>,
    tombstones: Vec<Tombstone>,
    grant_version: u64,
    /// Whether the cluster has recorded a failure of the volume's service on this node.
    has_failed: bool,
    /// The mounted volume numbers. A resource outside the catalog has only these.
    mounted: Vec<u16>,
}

impl VolumeInputs {
    pub(super) fn read(state: &ClusterState, mounts: &VolumeMounts, node: &str, name: &str) -> Self {
        let record = state.catalog.volumes.get(name).cloned().map(Box::new);
        let tombstones: Vec<_> =
            state.catalog.tombstones.values().filter(|it| it.disk.volume == name).cloned().collect();
        let steps = due_steps(state, node, name);
        let mounted = mounts.protected_volumes(state, name);
        let mut duties: BTreeSet<_> = Duty::ALL.into_iter().filter(|duty| duty.applies(state, node, name)).collect();
        duties.extend((!steps.is_empty()).then_some(Duty::Steps));
        duties.extend((!mounted.is_empty()).then_some(Duty::ClientRules));
        if record.is_none() && tombstones.is_empty() {
            return Self { duties, mounted, ..Self::default() };
        }
        let has_failed =
            state.status.nodes.get(node).is_some_and(|status| status.failures.iter().any(|it| it.service == name));
        Self { duties, steps, record, tombstones, grant_version: grant_version(state, name), has_failed, mounted }
    }
}
