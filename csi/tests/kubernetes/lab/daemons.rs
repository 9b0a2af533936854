//! Reads the state of the daemons through their admin sockets, which works without the API server.

use std::time::Duration;

use shimai_api::view::{ClusterView, PoolView, VolumeView};
use shimai_api::{Client, Reply, Request, Selection, Watch};

use super::machines::{ALL_NODES, file_system};
use super::wait_for;

fn call(node: &str, request: Request) -> Option<Reply> {
    let client = Client::connect(&file_system(node)?.join("run/shimai/control.sock")).ok()?;
    client.with_timeout(Some(Duration::from_secs(10))).call(request, &mut |_| {}).ok()
}

/// A member's view of the cluster, if the member has quorum.
pub(crate) fn view_of(node: &str) -> Option<ClusterView> {
    match call(node, Request::Cluster(Watch::default()))? {
        Reply::Cluster(view) if view.has_quorum => Some(*view),
        _ => None,
    }
}

/// The leader's view of the cluster.
#[track_caller]
pub(crate) fn leader() -> ClusterView {
    wait_for("a leader", || {
        super::machines::running_nodes().into_iter().filter_map(view_of).find(|view| view.is_leader)
    })
}

#[track_caller]
pub(crate) fn volumes() -> Vec<VolumeView> {
    wait_for("the catalog", || {
        ALL_NODES.iter().find_map(|node| match call(node, Request::Watch(Watch::default()))? {
            Reply::Storage(view) if !view.is_stale => Some(view.volumes),
            _ => None,
        })
    })
}

#[track_caller]
pub(crate) fn volume(name: &str) -> VolumeView {
    wait_for(name, || volumes().into_iter().find(|volume| volume.name == name))
}

/// The pools of all nodes, as they measure them now.
#[track_caller]
pub(crate) fn pools() -> Vec<PoolView> {
    wait_for("the pools", || match call(&leader().node, Request::Pools(Selection::default()))? {
        Reply::Pools(list) => Some(list.items),
        _ => None,
    })
}
