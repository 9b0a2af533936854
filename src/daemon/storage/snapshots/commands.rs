//! `snapshot create` and `snapshot delete`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{CATCH_UP_TIMEOUT, Question, SnapshotError, TOPIC};
use crate::cluster::catalog::{self, CatalogError, Snapshot, SnapshotCommand, SnapshotState};
use crate::cluster::state::ClusterState;
use crate::control::Response;
use crate::daemon::host::crash_point::crash_point;
use crate::daemon::host::error::RequestError;
use crate::daemon::host::reply_sink::ReplySink;
use crate::daemon::host::{member_calls, membership};
use crate::daemon::storage::node::Node;
use crate::manager::Manager;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// How long the command waits without quorum. It covers a few elections.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(30);

pub(in crate::daemon) async fn perform(
    node: &Arc<Node>,
    command: SnapshotCommand,
    out: &ReplySink,
) -> Result<(), RequestError> {
    match command {
        SnapshotCommand::Create { volume, name } => create(node, &volume, &name, false, out).await,
        SnapshotCommand::Delete { volume, name } => delete(node, &volume, &name).await,
        _ => Err(CatalogError::usage("this version does not support the request").into()),
    }
}

/// Takes a snapshot, and returns when each node that has it exports it.
pub(in crate::daemon) async fn create(
    node: &Arc<Node>,
    volume: &str,
    name: &str,
    is_scheduled: bool,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let manager = membership::manager(node).await?;
    let id = manager.update_catalog(|edit| catalog::request_snapshot(edit, volume, name, is_scheduled)).await?;
    drop(manager);
    crash_point("command:planned");
    let (state, snapshot) = wait_until_finished(node, (volume, name, id), out).await?;
    let manager = membership::manager(node).await?;
    let mut lines = vec![format!("created the snapshot {volume}@{name}")];
    for host in state.catalog().volume(volume)?.copies.keys() {
        if !snapshot.parts.contains_key(host) && catalog::is_asynchronous(&state, volume, host) {
            lines.push(format!("{host} does not have the snapshot, because its copy is asynchronous"));
        } else if !snapshot.parts.contains_key(host) {
            lines.push(format!(
                "{host} does not have the snapshot: it was offline or not in sync, or see `shimai timeline`"
            ));
        } else if let Some(uri) = update_exports(&manager, host, volume).await.remove(name) {
            lines.push(format!("  {host}: {uri}"));
        }
    }
    for line in lines {
        out.send(Response::Text(line)).await;
    }
    Ok(())
}

/// Deletes a snapshot, and ends its exports. Its nodes free the disks afterwards.
pub(in crate::daemon) async fn delete(node: &Arc<Node>, volume: &str, name: &str) -> Result<(), RequestError> {
    let manager = membership::manager(node).await?;
    let snapshot = manager.update_catalog(|edit| catalog::delete_snapshot(edit, volume, name)).await?;
    let state = manager.consensus().latest();
    for host in snapshot.parts.keys() {
        if catalog::is_online(&state, host) {
            update_exports(&manager, host, volume).await;
        }
    }
    Ok(())
}

/// Waits until a node's exports match the catalog, and returns their URIs. A node that fails catches up by itself.
async fn update_exports(manager: &Manager, host: &str, volume: &str) -> BTreeMap<String, String> {
    let question = Question::Export { volume: volume.into(), version: manager.consensus().latest().catalog().version };
    member_calls::ask(manager, host, TOPIC, &question, 2 * CATCH_UP_TIMEOUT).await.unwrap_or_default()
}

async fn wait_until_finished(
    node: &Node,
    (volume, name, id): (&str, &str, u64),
    out: &ReplySink,
) -> Result<(Arc<ClusterState>, Snapshot), RequestError> {
    let mut states = membership::manager(node).await?.consensus().state();
    let (mut progress_at, mut quorum_at) = (Instant::now() + PROGRESS_INTERVAL, Instant::now());
    out.set_waiting_for(format!("the snapshot {volume}@{name}"));
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let record = state.catalog().volume(volume)?;
        let Some(snapshot) = record.snapshots.get(name).filter(|snapshot| snapshot.id == id).cloned() else {
            let reason = record.failure.as_ref().filter(|it| it.operation == id).map(|it| it.reason.clone());
            let deleted = || format!("the snapshot {volume}@{name} was removed before it was finished");
            return Err(CatalogError::new(reason.unwrap_or_else(deleted)).next(format!("volume show {volume}")).into());
        };
        if snapshot.state == SnapshotState::Taken && snapshot.parts.values().all(|part| part.is_ready) {
            return Ok((state, snapshot));
        }
        if let Ok(changed) = timeout_at(progress_at, states.changed()).await {
            changed.map_err(|_| CatalogError::from(&SnapshotError::ManagerStopped))?;
            continue;
        }
        let manager = membership::manager(node).await?;
        if manager.current_state().is_some() {
            quorum_at = Instant::now();
        } else if quorum_at.elapsed() > QUORUM_TIMEOUT {
            let message =
                format!("this node has lost quorum, so the outcome of the snapshot {volume}@{name} is unknown");
            return Err(CatalogError::new(message).next("quorum status").into());
        }
        let (sentence, percent) = match snapshot.state {
            SnapshotState::Taken => {
                (format!("copying {volume} to the snapshot {name}"), percent(&manager, &snapshot).await)
            }
            _ => (format!("taking the snapshot {volume}@{name}"), None),
        };
        out.send(Response::Progress { sentence, percent, rate_bytes_per_s: None, seconds_left: None }).await;
        progress_at = Instant::now() + PROGRESS_INTERVAL;
    }
}

/// The progress of the slowest node.
async fn percent(manager: &Manager, snapshot: &Snapshot) -> Option<f64> {
    let mut least = snapshot.size;
    for (host, part) in &snapshot.parts {
        if !part.is_ready {
            let question = Question::Progress { disk: part.disk.id };
            let copied: Option<u64> =
                member_calls::ask(manager, host, TOPIC, &question, PROGRESS_INTERVAL).await.ok()?;
            least = least.min(copied?);
        }
    }
    Some(100.0 * least as f64 / snapshot.size.max(1) as f64)
}
