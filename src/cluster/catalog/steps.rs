//! The work that the catalog asks of one node, and the recording of its results.
//!
//! Every step can be repeated. A result is recorded only while its step is still due, so a late or repeated report has no effect.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::absent_hosts::{backlog_step, defer_missed_resize, record_backlog_step};
use super::advance::{advance, undo};
use super::returning_disks::{ReturningDisk, record_return};
use super::{
    Catalog, Disk, Edit, Failure, Identity, MountState, Operation, OperationKind, Progress, Source, Stage, StoppedDisk,
    Volume, change, holder, is_node, resources,
};
use crate::state::ClusterState;
use shimai_model::Error;

/// A piece of work on one node for one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Deletes a disk that has a tombstone.
    RemoveDisk {
        /// The disk to remove, which may be missing or partial.
        disk: Disk,
    },
    /// Allocates a disk, fills it and writes its metadata.
    BuildDisk {
        /// The id of the operation.
        operation: u64,
        /// The new disk.
        disk: Disk,
        /// Where the new disk's initial contents come from.
        source: Source,
        /// The size of the volume.
        size: u64,
        /// The current UUID, unless the source is the peer.
        generation: u64,
    },
    /// Makes a disk large enough for a new size.
    ExtendDisk {
        /// The id of the operation.
        operation: u64,
        /// The disk of the node's copy.
        disk: Disk,
        /// The new size of the volume.
        size: u64,
    },
    /// Confirms that the volume is down on the node. The scheduler stops it.
    ConfirmStopped {
        /// The id of the operation.
        operation: u64,
    },
    /// Like [`Step::ConfirmStopped`], and then reads the metadata of the node's copy.
    InspectStoppedDisk {
        /// The id of the operation.
        operation: u64,
    },
    /// Checks whether a node that has joined again still has its disk, and whether that is newer than the log.
    CheckDisk {
        /// The disk of the node's copy.
        disk: Disk,
    },
    /// Makes the replicas use the extended disks. Only the Primary does this.
    Resize {
        /// The size of the volume.
        size: u64,
    },
    /// Creates the file system, after [`begin_format`]. Only the Primary does this.
    Format {
        /// The file system type.
        fs: String,
    },
    /// Grows the mounted file system. Only the Primary does this.
    GrowFileSystem {
        /// The size of the volume.
        size: u64,
    },
    /// Confirms that the volume is down on a host that has missed an operation, and builds or extends its disk.
    PrepareHost {
        /// The disk of the node's copy. `None` on a diskless host.
        disk: Option<Disk>,
        /// The size of the volume.
        size: u64,
    },
    /// Confirms that a disk with the data from before a rollback is unused, and may get a tombstone.
    DiscardOldDisk {
        /// The disk of the node's copy.
        disk: Disk,
    },
    /// Begins the full resync of a copy that has missed the change to the multi-copy rules, unless it is filled.
    InvalidateCopy {
        /// The disk of the node's copy.
        disk: Disk,
    },
}

/// The result of a [`Step`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepResult {
    /// The step has succeeded.
    Done,
    /// [`Step::BuildDisk`] has succeeded, or [`Step::PrepareHost`] has built a disk.
    Built {
        /// The path of the finished disk.
        path: String,
    },
    /// [`Step::InspectStoppedDisk`] has succeeded.
    Inspected {
        /// What the metadata says.
        disk: StoppedDisk,
    },
    /// [`Step::CheckDisk`] has found no disk.
    DiskMissing,
    /// The step has failed. After a step of an operation, such as [`Step::BuildDisk`], that undoes
    /// the operation, unless the peer can provide the data. Any other step stays due.
    Failed {
        /// The message for the operator.
        reason: String,
    },
    /// [`Step::CheckDisk`] has read the node's pool.
    Found {
        /// The disk of the node's copy, if it exists.
        listed: Option<Box<ReturningDisk>>,
        /// The consistent copies of the same volume that the catalog does not have.
        unlisted: Vec<ReturningDisk>,
    },
}

/// The steps that are due on a node for one volume, most urgent first.
#[must_use]
pub fn due_steps(state: &ClusterState, node: &str, volume: &str) -> Vec<Step> {
    steps_in(state, &state.catalog, node, volume)
}

fn steps_in(state: &ClusterState, catalog: &Catalog, node: &str, name: &str) -> Vec<Step> {
    if !is_node(state, node) {
        return Vec::new();
    }
    let tombstones = catalog.tombstones.values().filter(|it| it.node == node && it.disk.volume == name);
    let mut steps: Vec<Step> = tombstones.map(|it| Step::RemoveDisk { disk: it.disk.clone() }).collect();
    if let Some(volume) = catalog.volumes.get(name) {
        steps.extend(match &volume.operation {
            Some(operation) => operation_step(volume, operation, node),
            None => idle_step(state, name, volume, node),
        });
    }
    steps
}

fn operation_step(volume: &Volume, operation: &Operation, node: &str) -> Option<Step> {
    let progress = operation.nodes.get(node)?;
    let id = operation.id;
    let size = operation.size;
    match progress.stage {
        Stage::Planned if operation.kind == OperationKind::Grow => {
            Some(Step::ExtendDisk { operation: id, disk: volume.copies.get(node)?.disk.clone(), size })
        }
        Stage::Planned => {
            let disk = progress.new_disk.clone()?;
            let source = progress.source.clone();
            Some(Step::BuildDisk { operation: id, disk, source, size, generation: operation.generation })
        }
        Stage::Prepared if operation.stops_on(node) => {
            let changes_rules = operation.kind.adds_host() || operation.kind == OperationKind::Convert;
            Some(match changes_rules && volume.copies.contains_key(node) {
                true => Step::InspectStoppedDisk { operation: id },
                false => Step::ConfirmStopped { operation: id },
            })
        }
        Stage::Prepared | Stage::Stopped => None,
    }
}

fn idle_step(state: &ClusterState, name: &str, volume: &Volume, node: &str) -> Option<Step> {
    if let Some(copy) = volume.copies.get(node).filter(|copy| copy.identity(state, node) == Identity::Rejoined) {
        return Some(Step::CheckDisk { disk: copy.disk.clone() });
    }
    if let Some(step) = backlog_step(volume, node) {
        return Some(step);
    }
    if holder(state, name) != Some(node) {
        return None;
    }
    if volume.needs_resize {
        return Some(Step::Resize { size: volume.size });
    }
    let mount = volume.mount.as_ref()?;
    match mount.state {
        MountState::Unformatted => Some(Step::Format { fs: mount.fs.clone() }),
        MountState::NeedsGrow => Some(Step::GrowFileSystem { size: volume.size }),
        MountState::Ready => None,
    }
}

/// The volumes for which a node is a host, or has a part in an operation or a disk to delete.
#[must_use]
pub fn volumes_of(state: &ClusterState, node: &str) -> BTreeSet<String> {
    let catalog = &state.catalog;
    let is_involved = |volume: &Volume| {
        volume.host(node).is_some() || volume.operation.as_ref().is_some_and(|it| it.nodes.contains_key(node))
    };
    let own = catalog.volumes.iter().filter(|(_, volume)| is_involved(volume)).map(|(name, _)| name);
    own.chain(catalog.tombstones.values().filter(|it| it.node == node).map(|it| &it.disk.volume)).cloned().collect()
}

/// Records the result of a step unless the step is no longer due, and then calls [`advance`].
pub fn record_step(edit: &mut Edit<'_>, node: &str, volume: &str, step: &Step, result: &StepResult) {
    if steps_in(edit.state, &edit.catalog, node, volume).contains(step) {
        match (step, result) {
            (Step::RemoveDisk { disk }, StepResult::Done) => _ = edit.catalog.tombstones.remove(&disk.id),
            (
                Step::BuildDisk { .. }
                | Step::ExtendDisk { .. }
                | Step::ConfirmStopped { .. }
                | Step::InspectStoppedDisk { .. },
                StepResult::Failed { reason },
            ) => {
                record_failure(edit, node, volume, reason);
            }
            (Step::CheckDisk { .. }, StepResult::DiskMissing) => change::refill_missing_disk(edit, volume, node),
            (Step::CheckDisk { .. }, StepResult::Found { listed, unlisted }) => {
                record_return(edit, volume, node, listed.as_deref(), unlisted);
            }
            (Step::PrepareHost { .. } | Step::DiscardOldDisk { .. } | Step::InvalidateCopy { .. }, _) => {
                record_backlog_step(edit, node, volume, step, result);
            }
            (Step::Format { .. }, StepResult::Done) => record_format(edit, node, volume),
            _ => _ = record_success(edit, node, volume, step, result),
        }
    }
    advance(edit);
}

/// Returns `None` if the result is not the step's success.
fn record_success(edit: &mut Edit<'_>, node: &str, name: &str, step: &Step, result: &StepResult) -> Option<()> {
    let volume = edit.catalog.volumes.get_mut(name)?;
    let progress = volume.operation.as_mut().and_then(|operation| operation.nodes.get_mut(node));
    match (step, result) {
        (Step::BuildDisk { .. }, StepResult::Built { path }) => {
            let progress = progress?;
            progress.new_disk.as_mut()?.path.clone_from(path);
            progress.stage = Stage::Prepared;
        }
        (Step::ExtendDisk { .. }, StepResult::Done) => progress?.stage = Stage::Prepared,
        (Step::ConfirmStopped { .. }, StepResult::Done) => progress?.stage = Stage::Stopped,
        (Step::InspectStoppedDisk { .. }, StepResult::Inspected { disk }) => {
            let progress = progress?;
            (progress.stage, progress.stopped_disk) = (Stage::Stopped, Some(*disk));
        }
        (Step::CheckDisk { .. }, StepResult::Done) => {
            volume.copies.get_mut(node)?.member = edit.state.members.get(node)?.number
        }
        (Step::Resize { .. }, StepResult::Done) => {
            (volume.needs_resize, volume.size_before_resize) = (false, None);
            defer_missed_resize(edit.state, name, volume, node);
        }
        (Step::GrowFileSystem { .. }, StepResult::Done) => volume.mount.as_mut()?.state = MountState::Ready,
        _ => return None,
    }
    Some(())
}

/// Lets a node that cannot read its part of a snapshot get the data by a resync. The part may have been on a disk that
/// has failed since. Returns `None` if the node reads no snapshot, or no other node does.
fn fall_back_to_peer(edit: &mut Edit<'_>, node: &str, name: &str) -> Option<()> {
    let nodes = &mut edit.catalog.volumes.get_mut(name)?.operation.as_mut()?.nodes;
    let reads_snapshot = |progress: &Progress| matches!(progress.source, Source::Snapshot { .. });
    let has_other = nodes.iter().any(|(other, progress)| other != node && reads_snapshot(progress));
    nodes.get_mut(node).filter(|progress| has_other && reads_snapshot(progress))?.source = Source::Peer;
    Some(())
}

fn record_failure(edit: &mut Edit<'_>, node: &str, name: &str, reason: &str) {
    if fall_back_to_peer(edit, node, name).is_some() {
        return;
    }
    // Without this, a replaced node that has no room would plan the same replacement again and again.
    let is_replace =
        |volume: &&mut Volume| volume.operation.as_ref().is_some_and(|it| it.kind == OperationKind::Replace);
    let copy = edit.catalog.volumes.get_mut(name).filter(is_replace).and_then(|volume| volume.copies.get_mut(node));
    if let Some((copy, member)) = copy.zip(edit.state.members.get(node)) {
        copy.member = member.number;
    }
    undo(edit, name, node, &format!("{node}: {reason}"));
}

/// Creates the mount resource in the transaction that ends [`Step::Format`], so a file system that was mounted is never formatted.
fn record_format(edit: &mut Edit<'_>, node: &str, name: &str) {
    let mount = edit.catalog.volumes.get_mut(name).and_then(|volume| volume.mount.as_mut());
    let Some(mount) = mount.filter(|mount| mount.formatted_by.as_deref() == Some(node)) else { return };
    mount.state = MountState::Ready;
    let command = resources::mount_command(name, mount);
    if let Err(error) = edit.configure(&command, &command)
        && let Ok(volume) = edit.volume(name)
    {
        let reason = format!("the file system was created, but not its mount resource: {error}");
        volume.failure = Some(Failure { operation: volume.id, reason, kind: None });
    }
}

/// Announces that a node is about to create the file system. That voids the result of any earlier attempt.
///
/// # Errors
/// [`Step::Format`] is not due on the node, so the node must not format.
pub fn begin_format(edit: &mut Edit<'_>, node: &str, volume: &str) -> Result<(), Error> {
    let is_due =
        steps_in(edit.state, &edit.catalog, node, volume).iter().any(|step| matches!(step, Step::Format { .. }));
    let mount = edit.volume(volume)?.mount.as_mut().filter(|mount| is_due && mount.check.is_none());
    let mount = mount.ok_or_else(|| Error::new(format!("{volume} no longer needs a file system from {node}")))?;
    mount.format_attempt += 1;
    mount.formatted_by = Some(node.into());
    Ok(())
}
