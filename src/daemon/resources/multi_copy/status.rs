//! Reports the state of a resource's copies: to `status` and `why`, and to other members.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_control::copies::CopyStatus;
use shimai_control::status::ResourceStatus;
use shimai_manager::Manager;
use shimai_watch::copies;

use crate::host::error::RequestError;
use crate::host::member_calls;
use crate::resources::node::Node;

/// The timeout for another member's reply.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a node for the status of its copy of the named resource.
#[derive(Serialize, Deserialize)]
pub(crate) struct CopyStatusCall(pub(crate) String);

impl member_calls::Call for CopyStatusCall {
    const TOPIC: &'static str = "copy-status";
    type Reply = Option<CopyStatus>;
}

/// Asks a member for its status of a resource's copies. `None` if it does not run that resource with multi-copy rules.
pub(crate) async fn copy_status_on(
    manager: &Manager,
    node: &str,
    resource: &str,
) -> Result<Option<CopyStatus>, member_calls::AskError> {
    member_calls::ask(manager, node, &CopyStatusCall(resource.into()), CALL_TIMEOUT).await
}

/// This node's reply to [`copy_status_on`].
pub(crate) async fn local_copy_status(node: &Node, name: &str) -> Result<Option<CopyStatus>, RequestError> {
    match node.find(name) {
        Some(running) => running.copy_status().await,
        None => Ok(None),
    }
}

/// The lines that `status` prints about the copies of multi-copy resources.
pub(crate) async fn status_lines(node: &Node, statuses: &[ResourceStatus]) -> Vec<String> {
    let mut lines = Vec::new();
    for running in statuses.iter().filter_map(|status| node.find(&status.name)) {
        if let Ok(Some(status)) = running.copy_status().await {
            lines.extend(copies::status_lines(running.name(), &status));
        }
    }
    lines
}
