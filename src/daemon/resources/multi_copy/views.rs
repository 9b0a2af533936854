//! Forwards the cluster manager's grant views to a running resource.
//!
//! One task per resource is the only sender, so the views arrive in order. It starts with the current view, which can be
//! older than the resource's thread.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_engine::CopyRequest;
use shimai_io::task::spawn;
use shimai_io::watched::Watched;
use shimai_model::copies::GrantView;
use tokio::sync::watch;

use crate::resources::node::Node;
use crate::resources::running::RunningResource;

/// The delay before a view is sent again to a full mailbox.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Starts the task for a resource that the manager has just started. It ends with the resource or the manager.
pub(crate) fn forward_views(node: &Node, running: &Arc<RunningResource>, alive: watch::Receiver<()>) {
    let is_managed = running.is_multi_copy() && node.has_grants(running.name()).is_some();
    if let Some(manager) = node.copy_manager.get().upgrade().filter(|_| is_managed) {
        let changes = manager.grant_view_changes(running.name());
        spawn(forward(manager.grant_views(), changes, Arc::downgrade(running), node.name().to_owned(), alive));
    }
}

/// `alive` closes when the resource's thread ends.
async fn forward(
    views: watch::Receiver<BTreeMap<String, GrantView>>,
    mut changes: watch::Receiver<()>,
    resource: Weak<RunningResource>,
    own: String,
    mut alive: watch::Receiver<()>,
) {
    let mut sent = None;
    let mut lacked_quorum = false;
    while let Some(running) = resource.upgrade().filter(|running| !running.is_finished()) {
        changes.mark_unchanged();
        let view = views.with_current(|all| all.get(running.name()).filter(|view| sent != Some(view.number)).cloned());
        if let Some(view) = view {
            let number = view.number;
            let lacks_quorum = view.lacks_quorum && view.holder.as_ref() == Some(&own);
            if running.request_copies(CopyRequest::View(Box::new(view))).is_err() {
                drop(running);
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            sent = Some(number);
            if !std::mem::replace(&mut lacked_quorum, lacks_quorum) && lacks_quorum {
                on_quorum_lost(&running);
            }
        }
        drop(running);
        let changed = tokio::select! {
            changed = changes.changed() => changed,
            changed = alive.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

fn on_quorum_lost(running: &RunningResource) {
    tracing::warn!(resource = running.name(), "too few copies are reachable, so no write is acknowledged");
    if let Some(command) = running.resource().handlers.remove("quorum-lost") {
        // A resource that has ended runs no handlers.
        let _ = running.request_copies(CopyRequest::QuorumLost(command));
    }
}
