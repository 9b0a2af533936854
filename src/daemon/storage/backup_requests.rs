//! Handles the requests of a backup that is starting, whether an operator or a schedule runs it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shimai_backup::mount_table::MountTable;
use shimai_control::Response;
use shimai_control::backup::{BackupRequest, FlushedCheckpoint};
use shimai_io::files;
use shimai_io::task::spawn_blocking;
use shimai_model::ids::CheckpointId;
use tokio::time::{sleep, timeout};

use super::node::Node;
use super::snapshots::BackupFreeze;
use super::turns::Turns;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::resources::checkpoints;

/// The file in the state directory that lists the mount points of backup directories, one per line, oldest first.
const MOUNT_POINTS_FILE: &str = "backup-mount-points";
/// A script may mount its target at a new path each time.
const MOUNT_POINTS_MAX: usize = 512;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What orders the requests of concurrent backups.
#[derive(Debug, Default)]
pub(super) struct BackupRequests {
    /// Held while a backup waits for the images of a resource, which has one set of them.
    image_turns: Turns,
    mount_points_file: Mutex<()>,
}

/// Replies in JSON.
pub(crate) async fn perform(node: &Arc<Node>, request: BackupRequest, out: &ReplySink) -> Result<(), RequestError> {
    let invalid = |error: serde_json::Error| RequestError::Unknown { message: error.to_string() };
    let reply = match request {
        BackupRequest::Checkpoint { resource, since, waits } => {
            let since = since.as_deref().and_then(CheckpointId::parse);
            let mut work = Box::pin(create_checkpoint(node, &resource, since, waits));
            loop {
                let sentence = "backup".into();
                out.send(Response::Progress { sentence, percent: None, rate_bytes_per_s: None, seconds_left: None })
                    .await;
                if let Ok(result) = timeout(PROGRESS_INTERVAL, &mut work).await {
                    break serde_json::to_string(&result?);
                }
            }
        }
        BackupRequest::MountPoints { current } => {
            let node = Arc::clone(node);
            let known = spawn_blocking(move || expected_mount_points(&node, &current)).await;
            match known.map_err(|_| RequestError::Interrupted)? {
                Ok(known) => serde_json::to_string(&known),
                Err(error) => serde_json::to_string(&error.to_string()),
            }
        }
    };
    out.send(Response::Text(reply.map_err(invalid)?)).await;
    Ok(())
}

/// Creates the checkpoint even if the mount cannot be flushed: a volume in trouble needs its backup most.
async fn create_checkpoint(
    node: &Node,
    name: &str,
    since: Option<CheckpointId>,
    waits: bool,
) -> Result<FlushedCheckpoint, RequestError> {
    let _turn = if waits { Some(node.backup_requests.image_turns.take(name).await) } else { None };
    let running = node.require(name)?;
    while waits && running.checkpoints().await?.iter().any(|it| !it.images.is_empty()) {
        sleep(POLL_INTERVAL).await;
    }
    let freeze = BackupFreeze::begin(node, name).await;
    let created = checkpoints::create(&running, since).await;
    let flush_error = match freeze {
        Ok(Some(freeze)) => {
            freeze.end().await;
            None
        }
        Ok(None) => None,
        Err(error) => Some(error.to_string()),
    };
    Ok(FlushedCheckpoint { created: created?, flush_error })
}

/// The reply to [`BackupRequest::MountPoints`]. It blocks.
fn expected_mount_points(node: &Node, current: &str) -> Result<Vec<String>, files::ReadError> {
    let mut known = record_mount_point(node, current)?;
    let sandbox = MountTable::read()?.self_bound;
    // Release 0.3.0 wrote no final slash, and also recorded the mounts of the daemon's sandbox.
    known.retain(|it| it.ends_with('/') || !sandbox.contains(&it.into()));
    if let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) {
        known.extend(state.catalog.volumes.values().filter_map(|it| Some(it.mount.as_ref()?.directory.clone())));
    }
    Ok(known)
}

/// Records the mount point of a backup directory, and returns all recorded ones. It blocks.
fn record_mount_point(node: &Node, current: &str) -> Result<Vec<String>, files::ReadError> {
    let _turn = node.backup_requests.mount_points_file.lock();
    let path = node.state_dir().join(MOUNT_POINTS_FILE);
    let mut known: Vec<String> =
        files::read_optional_text(&path)?.unwrap_or_default().lines().map(str::to_owned).collect();
    if current != "/" && !current.contains(char::is_control) && !known.iter().any(|it| it == current) {
        known.push(current.to_owned());
        known.drain(..known.len().saturating_sub(MOUNT_POINTS_MAX));
        if let Err(error) = files::replace(&path, (known.join("\n") + "\n").as_bytes()) {
            tracing::warn!("{}: {error}", path.display());
        }
    }
    Ok(known)
}
