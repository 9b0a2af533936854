//! Tells the cluster manager what this node's `.res` files say about a resource.

use super::node::Node;
use crate::cluster::volume_definitions::Definition;
use crate::config::{ResolveError, Resource};
use crate::manager::DEFINITION_QUESTION;

/// The resource that the body of a member's call asks about, if it is such a question.
pub(super) fn asked(body: &[u8]) -> Option<String> {
    str::from_utf8(body).ok()?.strip_prefix(DEFINITION_QUESTION).map(str::to_owned)
}

/// The reply to that question.
pub(super) fn reply(node: &Node, name: &str) -> Vec<u8> {
    serde_json::to_vec(&definition(node, name)).expect("a definition has no maps")
}

fn definition(node: &Node, name: &str) -> Definition {
    let here = |resource: Resource| Definition::Here {
        volumes: resource.volumes.iter().map(|volume| volume.number.0).collect(),
        peers: resource.peers.into_iter().map(|peer| peer.name).collect(),
    };
    // A resource that is up stays in service when it is removed from the files.
    if let Some(running) = node.find(name) {
        return here(running.resource());
    }
    match node.config(None).map(|config| config.resolve(name, node.name())) {
        Ok(Ok(resource)) => here(resource),
        Ok(Err(ResolveError::UnknownResource { defined, .. })) => Definition::Missing(defined),
        Ok(Err(ResolveError::NotForThisNode { hosts, .. })) => Definition::Elsewhere(hosts),
        Ok(Err(error)) => Definition::Invalid(error.to_string()),
        Err(problem) => Definition::Invalid(problem.to_string()),
    }
}
