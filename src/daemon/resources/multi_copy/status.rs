//! Reports the state of a resource's copies: to `status` and `why`, and to other members.

use std::time::Duration;

use crate::control::copies::CopyStatus;
use crate::control::status::ResourceStatus;
use crate::daemon::host::error::RequestError;
use crate::daemon::host::member_calls;
use crate::daemon::monitoring::cluster_advice;
use crate::daemon::node::Node;
use crate::daemon::resources::running::RunningResource;
use crate::daemon::storage::volumes;
use crate::manager::Manager;
use crate::model::copies::CopySet;
use crate::replica::why::{self, Explanation};
use crate::watch::{Warning, copies};

pub(in crate::daemon) const TOPIC: &str = "copy-status";
/// The timeout for another member's reply.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a member for its status of a resource's copies. `None` if it does not run that resource with multi-copy rules.
pub(in crate::daemon) async fn copy_status_on(
    manager: &Manager,
    node: &str,
    resource: &str,
) -> Result<Option<CopyStatus>, member_calls::AskError> {
    member_calls::ask(manager, node, TOPIC, &resource, CALL_TIMEOUT).await
}

/// This node's reply to [`copy_status_on`].
pub(in crate::daemon) async fn local_copy_status(node: &Node, name: &str) -> Result<Option<CopyStatus>, RequestError> {
    match node.find(name) {
        Some(running) => running.copy_status().await,
        None => Ok(None),
    }
}

/// The lines that `status` prints about the copies of multi-copy resources.
pub(in crate::daemon) async fn status_lines(node: &Node, statuses: &[ResourceStatus]) -> Vec<String> {
    let mut lines = Vec::new();
    for running in statuses.iter().filter_map(|status| node.find(&status.name)) {
        if let Ok(Some(status)) = running.copy_status().await {
            lines.extend(copies::status_lines(running.name(), &status));
        }
    }
    lines
}

/// Explains what is wrong with a running resource of either kind: its copies, its configuration file, and its `status`.
pub(in crate::daemon) async fn explain(
    node: &Node,
    running: &RunningResource,
    status: &ResourceStatus,
) -> Vec<Explanation> {
    let (name, of_copies) = (running.name(), running.copy_status().await.ok().flatten());
    let warnings = of_copies.iter().flat_map(|of_copies| copies::warnings(name, of_copies));
    let mut found: Vec<_> =
        warnings.map(|Warning { fact, rule, command, .. }| Explanation { fact, rule, command }).collect();
    found.extend(configuration_mismatch(node, running));
    found.extend(why::explain_with(status, of_copies.as_ref()));
    if found.is_empty() && of_copies.is_some() {
        // A copy does not know the state of the others, or what a verify has found.
        let of_cluster = cluster_advice::warnings(node, Some(name)).await.into_iter().map(|(_, warning)| warning);
        found.extend(of_cluster.filter(|warning| warning.command != Some(format!("shimai why {name}"))));
    }
    found
}

/// Compares a `.res` resource with the copy set in the cluster's log.
fn configuration_mismatch(node: &Node, running: &RunningResource) -> Option<Explanation> {
    let name = running.name();
    let state = node.try_manager().filter(|_| volumes::definition_path(node, name).is_none())?.consensus().latest();
    let recorded = &state.grants.copies(name)?.set;
    if !running.is_multi_copy() {
        return Some(Explanation {
            fact: "the configuration file has two hosts and no quorum, but the cluster has recorded a copy set".into(),
            rule: "a resource does not connect and is not promoted while its rules differ from the cluster's".into(),
            command: Some(format!("shimai primary --force {name}    (to keep this node's data; or restore the file)")),
        });
    }
    let written = node.config_for(name).ok()?.copy_set(name).ok()?;
    (!is_same_layout(&written, recorded)).then(|| Explanation {
        fact: "the hosts, sites or minimum in the configuration file differ from those that the cluster has recorded"
            .into(),
        rule: "the first primary --force records the copy set, and only the volume commands change it".into(),
        command: Some(format!("shimai volume adopt {name}    (after restoring the file)")),
    })
}

/// The site that serves is not compared, because a force changes it.
fn is_same_layout(written: &CopySet, recorded: &CopySet) -> bool {
    written.hosts == recorded.hosts
        && written.hosts.values().all(|host| written.minimum(host.site) == recorded.minimum(host.site))
}
