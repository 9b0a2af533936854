//! Asks the nodes about many volumes, with one call for each node and batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_io::task::boxed;
use shimai_manager::Manager;
use shimai_watch::space::VolumeSpace;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::node::Node;
use crate::host::member_calls;
use crate::storage::probe::{VolumeProbe, local_status};
use crate::storage::space::LocalSpace;

/// The volumes in one call. A usual reply then has about 50 KiB.
const BATCH_MAX: usize = 100;

/// The wait for the threads of a batch. It ends before the call does, so that a hung volume hides no other one.
const THREAD_TIMEOUT: Duration = Duration::from_millis(1500);
const CALL_TIMEOUT: Duration = Duration::from_millis(2500);

/// The replies of one node, by volume.
type Probes = BTreeMap<String, VolumeProbe>;

/// Asks a node for the states of the named volumes there.
#[derive(Serialize, Deserialize)]
pub(crate) struct ProbesCall(pub(crate) Vec<String>);

impl member_calls::Call for ProbesCall {
    const TOPIC: &'static str = "volume-statuses";
    type Reply = Probes;
}

/// Asks each node about its volumes. The result is by volume and node, and lacks those that have not replied.
pub(crate) async fn ask(
    manager: &Arc<Manager>,
    volumes_by_node: BTreeMap<String, Vec<String>>,
) -> BTreeMap<(String, String), VolumeProbe> {
    let mut calls = JoinSet::new();
    for (node, volumes) in volumes_by_node {
        for batch in volumes.chunks(BATCH_MAX) {
            let manager = Arc::clone(manager);
            let node = node.clone();
            let batch = batch.to_vec();
            calls.spawn(boxed(async move { (ask_node(&manager, &node, batch).await, node) }));
        }
    }
    let mut found = BTreeMap::new();
    for (probes, node) in calls.join_all().await {
        found.extend(probes.into_iter().map(|(volume, probe)| ((volume, node.clone()), probe)));
    }
    found
}

async fn ask_node(manager: &Manager, node: &str, volumes: Vec<String>) -> Probes {
    member_calls::ask(manager, node, &ProbesCall(volumes), CALL_TIMEOUT).await.unwrap_or_default()
}

/// This node's reply to [`ProbesCall`].
pub(crate) async fn local_reply(node: &Arc<Node>, mut volumes: Vec<String>) -> Probes {
    volumes.truncate(BATCH_MAX);
    let calls = JoinSet::from_iter(volumes.iter().cloned().map(|volume| {
        let node = Arc::clone(node);
        boxed(async move { timeout(THREAD_TIMEOUT, local_status(&node, &volume)).await.ok().map(|it| (volume, it)) })
    }));
    let spaces = local_spaces(node, volumes).await;
    let mut probes: Probes = calls.join_all().await.into_iter().flatten().collect();
    for (volume, space) in spaces {
        probes.entry(volume).or_default().space = Some(space);
    }
    probes
}

async fn local_spaces(node: &Node, volumes: Vec<String>) -> Vec<(String, VolumeSpace)> {
    let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) else { return Vec::new() };
    let measured = LocalSpace::measure(node, &state.catalog).await;
    let of_volume = |name: String| {
        let space = measured.of_volume(node.name(), &name, state.catalog.volumes.get(&name)?);
        Some((name, space))
    };
    volumes.into_iter().filter_map(of_volume).collect()
}
