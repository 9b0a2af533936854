//! Tells the cluster manager what this node's `.res` files say about a resource.

use shimai_cluster::volume_definitions::VolumeDefinition;
use shimai_config::{ResolveError, Resource};

use super::node::Node;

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
