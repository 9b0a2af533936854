//! Keeps a pair without `node-id` working when its addresses change.
//!
//! The ids then follow from the addresses, as in drbdadm, and new addresses can reverse them. The state directory
//! records the id under which each volume was last attached. If the record has the peer's id, the attach may renumber
//! the disk (`replica::disk::node_ids`). A resource that is up keeps its ids until it goes down.

use std::path::{Path, PathBuf};

use shimai_config::{Config, Resource};
use shimai_io::files;
use shimai_model::ids::NodeId;

fn file(state_dir: &Path, minor: u32) -> PathBuf {
    state_dir.join(format!("drbd-minor-{minor}.node-id"))
}

fn recorded(state_dir: &Path, minor: u32) -> Option<NodeId> {
    NodeId::new(std::fs::read_to_string(file(state_dir, minor)).ok()?.trim().parse().ok()?)
}

/// Records the id under which a volume has been attached. It blocks.
pub(crate) fn record(state_dir: &Path, minor: u32, id: NodeId) {
    if recorded(state_dir, minor) != Some(id)
        && let Err(error) = files::replace(&file(state_dir, minor), format!("{id}\n").as_bytes())
    {
        tracing::warn!(%error, minor, "the node id was not recorded; write node-id into the configuration before changing addresses");
    }
}

fn are_derived(config: &Config, name: &str) -> bool {
    config.lookup(name).is_some_and(|resource| resource.hosts.iter().all(|host| host.node_id.is_none()))
}

/// The volumes, by index, that this node last attached under the id that the addresses now give to its peer.
pub(crate) fn swapped(config: &Config, resource: &Resource, state_dir: &Path) -> Vec<usize> {
    let Some(peer) =
        resource.peers.first().filter(|_| !resource.is_multi_copy() && are_derived(config, &resource.name))
    else {
        return Vec::new();
    };
    let is_swapped = |index: &usize| recorded(state_dir, resource.volumes[*index].minor) == Some(peer.node_id);
    (0..resource.volumes.len()).filter(is_swapped).collect()
}

/// Gives `wanted` the derived ids of the running resource, so that `adjust` can change addresses without a restart.
pub(crate) fn keep(config: &Config, running: &Resource, wanted: &mut Resource) {
    if let ([before], [peer]) = (&running.peers[..], &mut wanted.peers[..])
        && are_derived(config, &wanted.name)
        && (running.me.node_id, before.node_id) == (peer.node_id, wanted.me.node_id)
    {
        std::mem::swap(&mut peer.node_id, &mut wanted.me.node_id);
    }
}
