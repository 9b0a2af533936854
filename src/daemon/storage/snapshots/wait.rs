//! Waits for the nodes to take a snapshot, and to export it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shimai_api::ErrorKind;
use shimai_cluster::catalog::{self, ScheduleId, Snapshot, SnapshotState};
use shimai_cluster::state::ClusterState;
use shimai_control::Response;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;
use shimai_model::Error;
use tokio::time::{Instant, timeout_at};

use super::{CATCH_UP_TIMEOUT, Question, SnapshotError, TOPIC};
use crate::host::crash_point::crash_point;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::host::{member_calls, membership};
use crate::storage::node::Node;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// How long the command waits without quorum. It covers a few elections.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(30);

/// Takes a snapshot for a schedule.
pub(crate) async fn create_scheduled(
    node: &Node,
    volume: &str,
    with: &[String],
    name: &str,
    schedule: &ScheduleId,
) -> Result<(), RequestError> {
    let ids = membership::manager(node)
        .await?
        .update_catalog(|edit| catalog::request_snapshots(edit, volume, with, name, Some(schedule)))
        .await?;
    for (volume, id) in ids {
        wait_until_finished(node, (&volume, name, id), &ReplySink::discarding()).await?;
    }
    Ok(())
}

/// Waits until a node's exports match the catalog, and returns their URIs. A node that fails catches up by itself.
pub(crate) async fn update_exports(manager: &Manager, host: &str, volume: &str) -> BTreeMap<String, String> {
    let question = Question::Export { volume: volume.into(), version: manager.consensus().latest().catalog.version };
    member_calls::ask_on_topic(manager, host, TOPIC, &question, 2 * CATCH_UP_TIMEOUT).await.unwrap_or_default()
}

/// Waits for a snapshot that has just been requested.
pub(crate) async fn wait_until_finished(
    node: &Node,
    (volume, name, id): (&str, &str, u64),
    out: &ReplySink,
) -> Result<(Arc<ClusterState>, Snapshot), Error> {
    crash_point("command:planned");
    let mut states = membership::manager(node).await?.consensus().state();
    let mut progress_at = Instant::now() + PROGRESS_INTERVAL;
    let mut quorum_at = Instant::now();
    out.set_waiting_for(format!("the snapshot {volume}@{name}"));
    loop {
        let state = states.current_and_update();
        let record = state.catalog.volume(volume)?;
        let Some(snapshot) = record.snapshots.get(name).filter(|snapshot| snapshot.id == id).cloned() else {
            let failure = record.failure.as_ref().filter(|it| it.operation == id);
            let kind = failure.and_then(|it| it.kind).unwrap_or(ErrorKind::Failed);
            let deleted = || format!("the snapshot {volume}@{name} was removed before it was finished");
            return Err(Error::of(kind, failure.map_or_else(deleted, |it| it.reason.clone()))
                .next(format!("volume show {volume}")));
        };
        if snapshot.state == SnapshotState::Taken && snapshot.parts.values().all(|part| part.is_ready) {
            return Ok((state, snapshot));
        }
        if let Ok(changed) = timeout_at(progress_at, states.changed()).await {
            changed.map_err(|_| Error::from(&SnapshotError::ManagerStopped))?;
            continue;
        }
        let manager = membership::manager(node).await?;
        if manager.current_state().is_some() {
            quorum_at = Instant::now();
        } else if quorum_at.elapsed() > QUORUM_TIMEOUT {
            let message =
                format!("this node has lost quorum, so the outcome of the snapshot {volume}@{name} is unknown");
            return Err(Error::of(ErrorKind::OutcomeUnknown, message).next("quorum status"));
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
                member_calls::ask_on_topic(manager, host, TOPIC, &question, PROGRESS_INTERVAL).await.ok()?;
            least = least.min(copied?);
        }
    }
    Some(100.0 * least as f64 / snapshot.size.max(1) as f64)
}
