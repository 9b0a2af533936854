//! Tells the cluster manager what this node's `.res` files say about a resource.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::scheduler::volume_definitions::VolumeDefinition;
use shimai_config::{ResolveError, Resource};
use shimai_io::task::spawn_blocking;
use shimai_pacemaker::foreign::DrbdSetup;
use tokio::time::Instant;

use super::node::Node;
use crate::resources::hand_over;

/// How long a Primary may take to connect, as when a script has just brought it up. The member that asks waits for 5 s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Exists while the kernel's DRBD module is loaded.
const KERNEL_STATUS: &str = "/proc/drbd";

/// The reply to another member's question about a resource.
pub(crate) fn reply(node: &Node, name: &str) -> Vec<u8> {
    serde_json::to_vec(&definition(node, name)).expect("a definition has no maps")
}

fn definition(node: &Node, name: &str) -> VolumeDefinition {
    let here = |resource: Resource| VolumeDefinition::Here {
        volumes: resource.volumes.iter().map(|volume| volume.number.0).collect(),
        peers: resource.peers.into_iter().map(|peer| peer.name).collect(),
    };
    // A resource that is up stays in service when it is removed from the files.
    if let Some(running) = node.find(name) {
        return here(running.resource());
    }
    match node.config_for(name).map(|config| config.resolve(name, node.name())) {
        Ok(Ok(resource)) => here(resource),
        Ok(Err(ResolveError::UnknownResource { defined, .. })) => VolumeDefinition::Missing(defined),
        Ok(Err(ResolveError::NotForThisNode { hosts, .. })) => VolumeDefinition::Elsewhere(hosts),
        Ok(Err(error)) => VolumeDefinition::Invalid(error.to_string()),
        Err(problem) => VolumeDefinition::Invalid(problem.to_string()),
    }
}

/// The reply to another member's question about the devices of this node's `.res` files, and about what runs them.
pub(crate) async fn drbd_setup(node: Arc<Node>) -> DrbdSetup {
    let reader = Arc::clone(&node);
    let resources = spawn_blocking(move || defined_resources(&reader)).await.unwrap_or_default();
    let mut setup = DrbdSetup::default();
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    setup.has_kernel_module = shimai_io::files::may_exist(Path::new(KERNEL_STATUS));
    for resource in resources {
        let name = &resource.name;
        for volume in &resource.volumes {
            let device = volume.device_name.clone().unwrap_or_else(|| format!("drbd{}", volume.minor));
            setup.devices.insert(format!("/dev/{device}"), format!("{name}/{}", volume.number));
        }
        setup.multi_copy.extend(resource.is_multi_copy().then(|| name.clone()));
        let mut status = None;
        if let Some(running) = node.find(name) {
            setup.running.insert(name.clone());
            if node.has_grants(name).is_none() {
                status = hand_over::status_once_connected(&running, deadline).await.ok();
            }
        }
        if let Some(obstacle) = hand_over::obstacle(&node, &resource, status.as_ref()) {
            setup.obstacles.insert(name.clone(), (node.name().to_owned(), obstacle.to_string()));
        }
    }
    setup
}

/// The resources that this node's files define for it. The check of each volume reports files that are invalid.
fn defined_resources(node: &Node) -> Vec<Resource> {
    let Ok(config) = node.config(None) else { return Vec::new() };
    config.resources().iter().filter_map(|it| config.resolve(&it.name, node.name()).ok()).collect()
}
