//! Builds the view of pools and volumes, from the log and from what only the nodes know.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::probe::probe;
use crate::cluster::catalog;
use crate::control::{LINE_BYTES_MAX, Response};
use crate::daemon::host::reply_sink::ReplySink;
use crate::daemon::resources::multi_copy;
use crate::daemon::storage::pools;
use crate::manager::Manager;
use crate::watch::storage_view::{PoolView, StorageView, VolumeView};

/// How long a list waits for the usage of a pool.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// The largest part of the view in one response. Escaping it again at most doubles it.
const PART_BYTES_MAX: usize = LINE_BYTES_MAX / 4;

/// Sends the view as JSON, in several parts if it is large. With `asks_nodes`, it has the usage of pools, the URIs, the lags and
/// the errors of steps that are being retried.
pub(super) async fn send(manager: &Arc<Manager>, asks_nodes: bool, out: &ReplySink) {
    let mut view = from_log(manager);
    if asks_nodes {
        let volumes = view.volumes.drain(..).map(|volume| with_status(Arc::clone(manager), volume));
        let volumes = JoinSet::from_iter(volumes);
        view.pools = measure_pools(manager, view.pools, LIST_TIMEOUT).await;
        view.volumes = volumes.join_all().await;
        view.volumes.sort_by(|a, b| a.name.cmp(&b.name));
    }
    send_json(&view, out).await;
}

/// Sends a value as JSON, in several parts if it is large.
pub(in crate::daemon) async fn send_json(value: &(impl serde::Serialize + Sync), out: &ReplySink) {
    let json = serde_json::to_string(value).expect("all keys are text");
    for part in parts(&json, PART_BYTES_MAX) {
        out.send(Response::Text(part.to_owned())).await;
    }
}

/// Splits text into parts of at most `bytes_max` bytes, which must be at least the size of a character.
fn parts(mut text: &str, bytes_max: usize) -> Vec<&str> {
    let mut parts = Vec::new();
    while let Some(end) = (1..=bytes_max.min(text.len())).rfind(|end| text.is_char_boundary(*end)) {
        parts.push(&text[..end]);
        text = &text[end..];
    }
    parts
}

/// Returns the view without asking any node.
pub(in crate::daemon) fn from_log(manager: &Manager) -> StorageView {
    let mut view = StorageView::of(&manager.consensus().latest());
    if manager.current_state().is_none() {
        view.mark_stale();
    }
    view
}

/// Asks the nodes of `pools` for their usage, all at once. Returns the pools by name and node.
pub(in crate::daemon) async fn measure_pools(
    manager: &Arc<Manager>,
    pools: Vec<PoolView>,
    limit: Duration,
) -> Vec<PoolView> {
    let calls = pools.into_iter().map(|pool| with_usage(Arc::clone(manager), pool, limit));
    let mut pools = JoinSet::from_iter(calls).join_all().await;
    pools.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
    pools
}

async fn with_usage(manager: Arc<Manager>, mut pool: PoolView, limit: Duration) -> PoolView {
    let usage = if catalog::is_online(&manager.consensus().latest(), &pool.node) {
        let reply = timeout(limit, pools::usage_on(&manager, &pool.node, &pool.name)).await;
        reply.unwrap_or_else(|_| Err("the node did not reply in time".to_owned()))
    } else {
        Err("the node is offline".to_owned())
    };
    pool.set_usage(usage);
    pool
}

async fn with_status(manager: Arc<Manager>, mut volume: VolumeView) -> VolumeView {
    for copy in volume.copies.iter().chain(&volume.diskless_hosts).filter(|copy| copy.is_online) {
        let Ok(status) = probe(&manager, &copy.node, &volume.name).await else { continue };
        if status.is_serving {
            volume.uri = status.uris.into_iter().next();
        }
        if let Some(problem) = status.problem.or(status.transfer_problem) {
            volume.problem = Some(format!("{}: {problem}", copy.node));
        }
    }
    if let Some(primary) = volume.primary.clone().filter(|_| volume.minimum.is_some())
        && let Ok(Some(status)) = multi_copy::copy_status_on(&manager, &primary, &volume.name).await
    {
        volume.add_status(&status);
    }
    volume
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_end_at_character_boundaries() {
        assert_eq!(parts("ab日本c", 4), ["ab", "日", "本c"]);
        assert_eq!(parts("ab", 4), ["ab"]);
    }
}
