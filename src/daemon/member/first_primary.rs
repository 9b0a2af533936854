//! `first-primary=auto`: requests the first grant of a volume for the node that DRBD's own states show to have the data.
//!
//! Otherwise an operator chooses that node with `primary --force`. That is still needed while both disks are Inconsistent, or the
//! nodes cannot connect.

use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::scheduler::volume_definitions::awaits_first_primary;
use shimai_control::status::ResourceStatus;
use shimai_model::state::{DiskState, Role};

use super::node::Node;
use crate::resources::hand_over::is_compared;
use crate::resources::running::RunningResource;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Whether the cluster is to choose the first Primary of a resource, and has not yet.
pub(super) fn is_due(node: &Node, name: &str) -> bool {
    node.try_manager().is_some_and(|manager| awaits_first_primary(&manager.consensus().latest(), name))
}

/// Requests the grant as soon as this node qualifies. Ends when the resource has an in-sync set, or goes down.
pub(super) async fn choose(node: Arc<Node>, running: Arc<RunningResource>, is_handed_over: bool) {
    let name = running.name();
    while let Ok(status) = running.status().await
        && let Some(manager) = node.try_manager().filter(|_| is_due(&node, name) && !running.is_multi_copy())
    {
        // The hand-over has compared the disks before it disconnected them.
        if is_handed_over && status.role == Role::Primary || is_first_of_two_secondaries(&status) {
            match manager.force(name).await {
                Ok(()) => tracing::info!(resource = name, "this node has the current data, and is the first Primary"),
                Err(error) => tracing::warn!(resource = name, "cannot become the first Primary: {error}"),
            }
        }
        drop(manager);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether this node has all data, and its peer will not claim the same. Between equal disks, the lower name decides.
fn is_first_of_two_secondaries(status: &ResourceStatus) -> bool {
    let [peer] = &status.peers[..] else { return false };
    let is_peer_behind = peer.volumes.iter().any(|volume| volume.peer_disk != DiskState::UpToDate);
    is_compared(status)
        && (status.role, peer.role) == (Role::Secondary, Role::Secondary)
        && status.volumes.iter().all(|volume| volume.disk == DiskState::UpToDate)
        && (is_peer_behind || status.node_name < peer.name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_connected_node_with_all_data_is_chosen() {
        for (node, disk, connection, peer_role, peer_disk, is_chosen) in [
            ("a", "UpToDate", "Connected", "Secondary", "UpToDate", true),
            ("c", "UpToDate", "Connected", "Secondary", "UpToDate", false),
            ("c", "UpToDate", "SyncSource", "Secondary", "Inconsistent", true),
            ("a", "Inconsistent", "Connected", "Secondary", "Inconsistent", false),
            ("a", "Outdated", "Connected", "Secondary", "UpToDate", false),
            ("a", "UpToDate", "Connected", "Primary", "UpToDate", false),
            ("a", "UpToDate", "Connected", "Secondary", "Diskless", false),
            ("a", "UpToDate", "StandAlone", "Secondary", "Outdated", false),
        ] {
            let status = json!({
                "name": "data", "node_name": node, "node_id": 0, "role": "Secondary", "write_ordering": "flush",
                "volumes": [{"number": 0, "minor": 0, "device": "/dev/drbd0", "disk": disk, "size_sectors": 8}],
                "peers": [{"name": "b", "node_id": 1, "connection": connection, "role": peer_role, "volumes": [
                    {"number": 0, "replication": connection, "peer_disk": peer_disk}]}]
            });
            let found = is_first_of_two_secondaries(&serde_json::from_value(status.clone()).unwrap());
            assert_eq!(found, is_chosen, "{status}");
        }
    }
}
