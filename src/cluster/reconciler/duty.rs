//! The kinds of work that a node does for a volume.

use crate::catalog::{RestoreStage, SnapshotState, holder};
use crate::state::ClusterState;

/// A kind of work on one volume. Different duties run at the same time, so a long transfer delays no operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Duty {
    /// Gives the NBD server the rules for its clients.
    ClientRules,
    /// Updates the definition, and runs the [due steps](crate::catalog::due_steps).
    Steps,
    /// Creates, watches and removes the block device of an attachment.
    Attachment,
    /// As the Primary, takes the requested snapshots.
    Capture,
    /// Exports the ready parts of snapshots.
    SnapshotExports,
    /// Checks that the parts of snapshots exist, and fetches the missing ones.
    SnapshotParts,
    /// As the Primary, undoes a restore that has lost its writer.
    Restore,
    /// Stores the description of each disk in its pool.
    Descriptions,
}

impl Duty {
    pub(super) const ALL: [Self; 8] = [
        Self::ClientRules,
        Self::Steps,
        Self::Attachment,
        Self::Capture,
        Self::SnapshotExports,
        Self::SnapshotParts,
        Self::Restore,
        Self::Descriptions,
    ];

    /// Whether the record of the volume `name` gives a node this duty.
    #[must_use]
    pub fn applies(self, state: &ClusterState, node: &str, name: &str) -> bool {
        let Some(volume) = state.catalog.volumes.get(name) else { return false };
        let has_copy = volume.copies.contains_key(node);
        let is_holder = holder(state, name) == Some(node);
        let mut snapshots = volume.snapshots.values();
        match self {
            Self::ClientRules => true,
            Self::Steps => {
                volume.host(node).is_some() || volume.operation.as_ref().is_some_and(|it| it.nodes.contains_key(node))
            }
            Self::Attachment => volume.attachment.as_ref().is_some_and(|it| it.node == node && it.forwarding.is_none()),
            Self::Capture => is_holder && snapshots.any(|it| it.state == SnapshotState::Requested),
            Self::SnapshotExports => snapshots.any(|it| it.parts.get(node).is_some_and(|part| part.is_ready)),
            Self::SnapshotParts => snapshots.any(|it| has_copy || it.disks().any(|(other, _)| other == node)),
            Self::Restore => {
                is_holder && volume.restore.as_ref().is_some_and(|it| it.stage != RestoreStage::Incomplete)
            }
            Self::Descriptions => has_copy || snapshots.any(|it| it.parts.contains_key(node)),
        }
    }

    /// Whether the duty runs once more when it has ceased to apply. The others run until then, and notice it themselves.
    pub(super) const fn cleans_up(self) -> bool {
        !matches!(self, Self::Attachment | Self::Capture | Self::Restore)
    }

    /// Whether the duty may start. `has_started` means that the log has this daemon's start, and `is_current` quorum too.
    pub(super) const fn may_start(self, has_started: bool, is_current: bool) -> bool {
        match self {
            Self::ClientRules | Self::SnapshotExports => true,
            // An older log may list a disk as a copy that has become a snapshot.
            Self::Descriptions => has_started,
            Self::Steps | Self::Attachment | Self::Capture | Self::SnapshotParts | Self::Restore => is_current,
        }
    }
}
