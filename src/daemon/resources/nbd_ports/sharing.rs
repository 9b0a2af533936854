//! Copies the served NBD port offsets to every cluster member.
//!
//! A member exchanges them with each other member when its manager starts, when a member joins, and when its own table changes.
//! It retries until that member has replied. A new member therefore learns the offsets from whichever members are up.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use shimai_io::task::boxed;
use shimai_io::watched::Watched;
use shimai_manager::consensus::CallError;
use shimai_manager::{Manager, ROLLOUT};
use tokio::task::JoinSet;

use super::{PortTable, REQUEST_TIMEOUT, TABLE_REQUEST, update};
use crate::resources::node::Node;

/// The pause before a member that has not replied is called again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs until the manager ends.
pub(crate) async fn share(node: Weak<Node>, manager: Weak<Manager>) {
    let Some(mut changed) = node.upgrade().map(|node| node.nbd_ports.changed.subscribe()) else { return };
    let Some(mut state) = manager.upgrade().map(|manager| manager.consensus().state()) else { return };
    let mut delivered = BTreeMap::new();
    loop {
        let members: Vec<String> = state.current().members.keys().cloned().collect();
        delivered.retain(|member, _| members.contains(member));
        let Some(is_complete) = exchange(&node, &manager, &members, &mut delivered).await else { return };
        let members_changed = async { state.wait_for(|state| !state.members.keys().eq(&members)).await.is_ok() };
        let is_running = tokio::select! {
            result = changed.changed() => result.is_ok(),
            is_running = members_changed => is_running,
            () = tokio::time::sleep(RETRY_DELAY), if !is_complete => true,
        };
        if !is_running {
            return;
        }
    }
}

/// Calls each member that lacks this node's served offsets. `delivered` has what each member was last sent. Returns whether all of
/// them replied, or `None` if the manager has ended.
async fn exchange(
    node: &Weak<Node>,
    manager: &Weak<Manager>,
    members: &[String],
    delivered: &mut BTreeMap<String, PortTable>,
) -> Option<bool> {
    let node = node.upgrade()?;
    let consensus = manager.upgrade()?.consensus().clone();
    // The start of a resource reports a damaged file.
    let Ok(own) = update(&node, None, |_| {}).await.map(|table| table.served()) else { return Some(true) };
    let body = [TABLE_REQUEST, &serde_json::to_vec(&own).expect("the keys are text")].concat();
    let mut calls = JoinSet::new();
    for member in members.iter().filter(|member| *member != node.name() && delivered.get(*member) != Some(&own)) {
        let consensus = consensus.clone();
        let member = member.clone();
        let body = body.clone();
        calls.spawn(boxed(async move { (consensus.call(&member, ROLLOUT, body, REQUEST_TIMEOUT).await, member) }));
    }
    let mut is_complete = true;
    while let Some(Ok((reply, member))) = calls.join_next().await {
        match reply.map(|bytes| serde_json::from_slice::<PortTable>(&bytes)) {
            Ok(Ok(theirs)) => {
                if let Err(error) = update(&node, None, |table| table.adopt(&theirs)).await {
                    tracing::error!("{error}");
                }
            }
            // An older release refuses the call. After its upgrade it calls this member itself.
            Ok(Err(_)) | Err(CallError::Failed { .. }) => {}
            Err(_) => {
                is_complete = false;
                continue;
            }
        }
        delivered.insert(member, own.clone());
    }
    Some(is_complete)
}
