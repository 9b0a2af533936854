//! What a running request waits for. A command shows this as its progress, and `operation show` prints it.

use super::copy_health::has_failed_copy;
use super::forwarding_gate::is_only_snapshot_source;
use super::{
    Goal, HostMove, MountState, Operation, OperationKind, RequestRecord, SnapshotState, Source, Stage, Volume,
    enabled_services, has_reached, holder, is_leaving, is_online, mount_service,
};
use crate::state::ClusterState;

/// Work that has to end before a request can continue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    pub text: String,
    /// The volume that the work is about, if the request is about a node.
    pub volume: Option<String>,
    /// The nodes that do the work.
    pub nodes: Vec<String>,
    /// Whether the time depends on the amount of data, so that it has no limit.
    pub is_unbounded: bool,
    /// Whether the work is the transfer of snapshots, whose progress and problems concern no other command.
    pub is_transfer: bool,
    /// Whether `text` names a failure that keeps the work from continuing.
    pub is_blocked: bool,
}

impl Activity {
    #[must_use]
    pub fn new<'a>(text: String, nodes: impl IntoIterator<Item = &'a String>, is_unbounded: bool) -> Self {
        Self { text, nodes: nodes.into_iter().cloned().collect(), is_unbounded, ..Self::default() }
    }

    /// What a request that has no result yet waits for.
    #[must_use]
    pub fn of_request(state: &ClusterState, record: &RequestRecord) -> Self {
        if matches!(record.goal, Goal::InPool | Goal::Balanced) {
            return Self::of_rearrangement(state, record);
        }
        let object = record.object.as_deref().unwrap_or_default();
        let Some((name, volume)) = record.volume.as_ref().and_then(|it| state.catalog.volumes.get_key_value(it)) else {
            return super::evacuation::activity(state, object, record);
        };
        if let Some(operation) = volume.operation.as_ref().filter(|it| Some(it.id) == record.work) {
            return Self::of_operation(name, operation);
        }
        let node = object;
        let primary = holder(state, name).map(str::to_owned);
        let is_formatting = volume.mount.as_ref().is_some_and(|mount| mount.state == MountState::Unformatted);
        let on_primary = |text| Self::new(text, &primary, is_formatting && primary.is_some());
        match &record.goal {
            Goal::SnapshotReady => Self::of_snapshot(name, volume, object),
            Goal::HostReady { replaces: Some(old) } if is_leaving(state, name, old) => {
                Self::of_removal(state, name, old)
            }
            Goal::HostReady { .. } => Self::of_new_host(state, name, volume, node),
            Goal::HostRemoved => Self::of_removal(state, name, node),
            Goal::SiteServes => Self::new(
                format!("moving {name} to the other site"),
                volume.copies.keys().filter(|it| !super::is_asynchronous(state, name, it)),
                false,
            ),
            // The node of an attachment reports the result itself.
            Goal::Attached | Goal::ForwarderAttached { .. } => on_primary(format!("attaching {name} on {node}")),
            Goal::Detached => {
                let node = volume.attachment.as_ref().map_or(node, |attachment| &attachment.node);
                on_primary(format!("detaching {name} from {node}"))
            }
            Goal::ForwarderDetached { id } => {
                let node = volume.attachments().find(|it| it.id == *id).map_or(node, |attachment| &attachment.node);
                on_primary(format!("detaching {name} from {node}"))
            }
            Goal::NodeServes => on_primary(format!("moving {name} to {node}")),
            Goal::ServicesChanged => on_primary(format!("changing the services of {name}")),
            _ => Self::of_start(state, name, volume, true).unwrap_or_else(|| on_primary(format!("starting {name}"))),
        }
    }

    fn of_rearrangement(state: &ClusterState, record: &RequestRecord) -> Self {
        match super::next_rearrangement(state, record) {
            Some(HostMove::Running(activity)) => {
                Self { volume: record.volume.clone().or_else(|| record.object.clone()), ..activity }
            }
            _ => Self::new(record.obstacle.clone().unwrap_or_else(|| "planning the next move".into()), [], true),
        }
    }

    pub(super) fn of_operation(name: &str, operation: &Operation) -> Self {
        let at = |stage: Stage| operation.nodes.iter().filter(move |(_, it)| it.stage == stage).map(|(node, _)| node);
        if operation.has_reached(Stage::Prepared) {
            let text = match operation.kind {
                OperationKind::Create => format!("starting {name}"),
                OperationKind::Grow => format!("removing the offline copies of {name} from its in-sync set"),
                OperationKind::RemoveCopy => format!("stopping the removed copy of {name}"),
                _ if operation.is_in_place => format!("changing the replication rules of {name}"),
                _ => format!("stopping {name}"),
            };
            return Self::new(text, at(Stage::Prepared), false);
        }
        let mut sources = operation.nodes.values().map(|progress| &progress.source);
        let text = match sources.any(|it| matches!(it, Source::Snapshot { .. } | Source::RemoteSnapshot { .. })) {
            true => format!("copying the snapshot to the new disks of {name}"),
            false => format!("allocating the disks of {name}"),
        };
        Self::new(text, at(Stage::Planned), true)
    }

    fn of_snapshot(volume: &str, record: &Volume, name: &str) -> Self {
        let text = match record.snapshots.get(name).is_some_and(|it| it.state == SnapshotState::Taken) {
            true => format!("copying {volume} to the snapshot {name}"),
            false => format!("taking the snapshot {volume}@{name}"),
        };
        Self::new(text, [], true)
    }

    pub(super) fn of_new_host(state: &ClusterState, name: &str, volume: &Volume, node: &str) -> Self {
        if volume.copies.contains_key(node) && is_online(state, node) && has_failed_copy(state, name, node) {
            let text = format!("the new copy of {name} on {node} has failed");
            return Self { is_blocked: true, ..Self::new(text, [&node.to_owned()], false) };
        }
        let text = match volume.copies.contains_key(node) {
            _ if !is_online(state, node) => format!("waiting for {node}, which is offline"),
            false => format!("connecting {node} to the copies of {name}"),
            true if holder(state, name).is_none() => format!("waiting for a Primary of {name}"),
            true => format!("filling the copy of {name} on {node}"),
        };
        Self::new(text, [&node.to_owned()], false)
    }

    pub(super) fn of_removal(state: &ClusterState, name: &str, node: &str) -> Self {
        match holder(state, name) == Some(node) {
            true => Self::new(format!("moving {name} away from {node}"), [], false),
            false => Self::of_snapshot_transfer(state, name, node)
                .filter(|_| is_only_snapshot_source(state, name, node))
                .unwrap_or_else(|| Self::new(format!("removing {node} from {name}"), [], false)),
        }
    }

    /// The transfer of the snapshots of a leaving or removed host, while the online nodes can make progress with it.
    #[must_use]
    pub fn of_snapshot_transfer(state: &ClusterState, name: &str, old: &str) -> Option<Self> {
        let nodes = Some(super::nodes_moving_snapshots(state, name, old)).filter(|nodes| !nodes.is_empty())?;
        let text = format!("moving the snapshots of {name} away from {old}");
        Some(Self { is_transfer: true, ..Self::new(text, &nodes, false) })
    }

    /// The transfer of snapshots to the copies that lack them, or have them in another pool.
    pub(super) fn of_awaited_snapshots(state: &ClusterState, name: &str) -> Option<Self> {
        let nodes = Some(super::snapshot_parts::nodes_awaiting_snapshots(state, name)).filter(|it| !it.is_empty())?;
        Some(Self { is_transfer: true, ..Self::new(format!("moving the snapshots of {name}"), &nodes, false) })
    }

    /// What an enabled volume lacks of a Primary, its file system, its mount and its address. With `awaits_growth`, a mounted
    /// file system must also have grown.
    #[must_use]
    pub fn of_start(state: &ClusterState, name: &str, volume: &Volume, awaits_growth: bool) -> Option<Self> {
        let services = enabled_services(state, name, volume);
        let (own, others) = services.split_first()?;
        let Some(primary) = holder(state, name).filter(|node| has_reached(state, node, own, "promote")) else {
            return Some(Self::new(format!("starting {name}"), volume.copies.keys(), false));
        };
        let mount_state = volume.mount.as_ref().map(|mount| mount.state);
        let (text, is_unbounded) = if volume.needs_resize {
            // Each copy of a multi-copy volume first zeroes the added range, which on LVM means reading or writing it.
            (format!("resizing {name} on {primary}"), volume.is_multi_copy)
        } else if mount_state == Some(MountState::Unformatted) {
            (format!("creating the file system of {name} on {primary}"), true)
        } else if let Some(service) = others.iter().find(|service| !has_reached(state, primary, service, "start")) {
            (format!("starting {service}"), false)
        } else if awaits_growth && mount_state == Some(MountState::NeedsGrow) && others.contains(&mount_service(name)) {
            (format!("growing the file system of {name} on {primary}"), true)
        } else if awaits_growth && let Some(node) = super::forwarded_attachments::node_with_small_device(state, volume)
        {
            (format!("growing the block device of {name} on {node}"), false)
        } else {
            return None;
        };
        Some(Self::new(text, [&primary.to_owned()], is_unbounded))
    }
}
