//! Answers `Request::Cluster`: the members and the attachments, as soon as they differ from what the caller has.

use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use std::time::Duration;

use shimai_api::view::ClusterView;
use shimai_io::task::spawn_blocking;
use shimai_io::watched::Watched;
use shimai_manager::Manager;
use shimai_manager::joining::{StoppedMember, cluster_identity};
use shimai_watch::cluster_view::{self, MemberFacts};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::host::membership::{self, directory, is_member};
use crate::node::Node;

/// The pause after a change of the state, so that a burst of log entries costs one view.
const BATCH_DELAY: Duration = Duration::from_millis(50);

/// The longest time between two views. The loss of an arbiter and the timeout of a replacement cause no log entry.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// How often a node without a manager looks for one.
const MANAGER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the view when its version is not `after`, or at the latest after `limit`.
pub(super) async fn next_view(node: &Arc<Node>, after: Option<u64>, limit: Duration) -> ClusterView {
    let deadline = Instant::now() + limit;
    let is_due = |view: &ClusterView| Some(view.version) != after || Instant::now() >= deadline;
    loop {
        let Ok(manager) = membership::manager(node).await else {
            let view = with_local_fields(node, stored_view(node).await.unwrap_or_default());
            if is_due(&view) {
                return view;
            }
            let _ = timeout_at(deadline, until_membership_changes(node, view.is_member)).await;
            continue;
        };
        let consensus = manager.consensus();
        let mut states = consensus.state();
        let mut quorum = consensus.has_quorum();
        let mut leadership = consensus.leadership();
        states.mark_unchanged();
        quorum.mark_unchanged();
        leadership.mark_unchanged();
        let view = with_local_fields(node, current_view(&manager).await);
        if is_due(&view) {
            return view;
        }
        // A manager that stops must be able to release its store.
        drop(manager);
        let changed = async {
            tokio::select! {
                _ = states.changed() => {}
                _ = quorum.changed() => {}
                _ = leadership.changed() => {}
            }
        };
        let _ = timeout(REFRESH_INTERVAL.min(deadline.saturating_duration_since(Instant::now())), changed).await;
        sleep(BATCH_DELAY).await;
    }
}

pub(super) async fn member_facts(manager: &Manager) -> MemberFacts {
    let replaced = manager.awaited_nodes().await;
    let leader = manager.consensus().leadership().current().leader;
    let votes = manager.consensus().members().into_iter().map(|(name, member)| (name, member.votes)).collect();
    MemberFacts { leader, votes, missing: manager.missing(), replaced }
}

async fn current_view(manager: &Manager) -> ClusterView {
    let facts = member_facts(manager).await;
    let has_quorum = manager.current_state().is_some();
    let mut view = cluster_view::of(&manager.consensus().latest(), &facts);
    view.has_quorum = has_quorum;
    view.is_leader = has_quorum && manager.consensus().leadership().current().is_ours();
    view
}

/// The view from the log of a member whose manager does not run, for example because its address has changed.
async fn stored_view(node: &Arc<Node>) -> Option<ClusterView> {
    let node = Arc::clone(node);
    let read = move || {
        // Reading locks the store, which would make a command or a start of the manager fail.
        let _turn = node.recovery.commands.try_lock().ok()?;
        let manager = node.manager.try_read().ok()?;
        let member = (manager.is_none() && is_member(&node)).then(|| StoppedMember::open(&directory(&node)))?.ok()?;
        Some(cluster_view::of(member.state(), &MemberFacts::default()))
    };
    spawn_blocking(read).await.ok()?
}

async fn until_membership_changes(node: &Node, was_member: bool) {
    while node.try_manager().is_none() && is_member(node) == was_member {
        sleep(MANAGER_POLL_INTERVAL).await;
    }
}

fn with_local_fields(node: &Node, mut view: ClusterView) -> ClusterView {
    (view.node, view.is_member) = (node.name().to_owned(), !view.name.is_empty() || is_member(node));
    if view.is_member {
        view.identity = cluster_identity(&directory(node)).unwrap_or_default();
    }
    let mut digest = DefaultHasher::new();
    digest.write(&serde_json::to_vec(&view).expect("all keys are text"));
    // Some parsers of JSON keep only 53 bits of a number.
    view.version = digest.finish() >> 11;
    view
}
