//! Asks the cluster log whether a backup may read this node's copy.
//!
//! The disk state does not show that: a Secondary stays UpToDate until it notices that its link has failed.

use std::time::Duration;

use shimai_cluster::catalog;
use shimai_control::identity::Freshness;
use shimai_model::state::{DiskState, Role};
use tokio::time::timeout;

use crate::host::error::RequestError;
use crate::storage::node::Node;

/// How long this node may take to catch up with the leader. It covers an election.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) async fn of_copy(node: &Node, name: &str) -> Result<Freshness, RequestError> {
    let Some(manager) = node.try_manager().filter(|_| node.has_grants(name) == Some(true)) else {
        return without_grants(node, name).await;
    };
    let is_confirmed = manager.current_state().is_some()
        && matches!(timeout(CATCH_UP_TIMEOUT, manager.catch_up_with_leader()).await, Ok(Ok(_)));
    // The log does not have a `cluster promote --alone`.
    if !is_confirmed && node.require(name)?.status().await?.role == Role::Primary {
        return Ok(Freshness::Current);
    }
    let state = manager.consensus().latest();
    let has_set = state.grants.record(name).is_some_and(|record| !record.counted.is_empty());
    Ok(match (has_set && !catalog::is_in_sync(&state, name, node.name()), is_confirmed) {
        (true, _) => Freshness::Behind,
        (false, true) => Freshness::Current,
        (false, false) => Freshness::Unconfirmed,
    })
}

/// No log has the in-sync set, and a peer that a Secondary cannot reach may be Primary unless it is known to be outdated.
async fn without_grants(node: &Node, name: &str) -> Result<Freshness, RequestError> {
    let status = node.require(name)?.status().await?;
    let mut unreachable = status.peers.iter().filter(|peer| !peer.is_connected());
    let may_be_ahead = unreachable.any(|peer| peer.volumes.iter().all(|it| it.peer_disk != DiskState::Outdated));
    Ok(if status.role != Role::Primary && may_be_ahead { Freshness::Unconfirmed } else { Freshness::Current })
}
