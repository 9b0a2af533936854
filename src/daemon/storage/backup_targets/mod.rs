//! Performs the tasks on backup targets. The called node lists and deletes; a node with the data uploads and restores.
//!
//! The cluster log has no record of a transfer. The snapshot or the empty volume keeps what a new attempt needs, and each
//! repetition of the request starts one unless a node has one. Two attempts at once waste work, but do no harm.

mod settings;
mod transfers;

use std::time::Duration;

use shimai_api::action::SnapshotName;
use shimai_api::backup_target::{StoredBackup, TargetRequest, TargetTask, Transfer};
use shimai_api::{ErrorKind, Reply, build};
use shimai_backup::Job;
use shimai_backup::listing::Entry;
use shimai_backup::named::Task;
use shimai_cluster::catalog;
use shimai_cluster::state::ClusterState;
use shimai_manager::Manager;
use shimai_model::Error;
use shimai_model::lookup::Object;

use self::settings::Target;
use self::transfers::Subject;
pub(crate) use self::transfers::{Question, Transfers, serve};
use super::backups;
use super::node::Node;
use crate::host::member_calls::{self, AskError};
use crate::host::membership;
use crate::host::reply_sink::ReplySink;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between a failed attempt and the next.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// How long a listing or a deletion may make no progress. The CSI driver waits 100 seconds.
const STALL_SECONDS: u64 = 60;

pub(crate) async fn perform(node: &Node, request: TargetRequest) -> Result<Reply, Error> {
    let (task, backup) = match &request.task {
        TargetTask::List => (Task::List, None),
        TargetTask::Find(backup) => (Task::Find, Some(backup)),
        TargetTask::Delete(backup) => (Task::Delete, Some(backup)),
        _ => return transfer(node, request).await.map(Reply::Transfer),
    };
    let job = Job { stall_seconds: Some(STALL_SECONDS), ..Target::load(&request.target).await?.job(task, backup)? };
    let finished = backups::take(node, &job, &ReplySink::discarding()).await;
    let found = finished.map_err(|error| Error::of(ErrorKind::Failed, error.to_string()))?.found;
    Ok(Reply::Backups(found.into_iter().map(stored_backup).collect()))
}

fn stored_backup(Entry { location, at, size, description, problem, .. }: Entry) -> StoredBackup {
    let described = description.unwrap_or_default();
    let source = build!(SnapshotName { volume: described.name, snapshot: described.snapshot.unwrap_or_default() });
    build!(StoredBackup { source, location, at: at.unwrap_or(0), size, labels: described.labels, problem })
}

async fn transfer(node: &Node, request: TargetRequest) -> Result<Transfer, Error> {
    let manager = membership::manager(node).await?;
    let state = manager.caught_up_state().await?;
    let Some((subject, mut nodes)) = plan(&state, request)? else {
        return Ok(build!(Transfer { is_complete: true, percent: 100 }));
    };
    nodes.retain(|it| catalog::is_online(&state, it));
    advance(&manager, &subject, nodes).await
}

/// What to transfer, and the nodes that can do it. `None` for a volume that has been restored.
fn plan(state: &ClusterState, request: TargetRequest) -> Result<Option<(Subject, Vec<String>)>, Error> {
    let TargetRequest { target, task, .. } = request;
    match task {
        TargetTask::Upload(backup) => {
            let snapshots = &state.catalog.volume(&backup.volume)?.snapshots;
            let found = snapshots.get(&backup.snapshot).filter(|it| it.is_for_backup);
            let snapshot =
                found.ok_or_else(|| Object::Snapshot(&backup.volume).unknown(&backup.snapshot, snapshots.keys()))?;
            let nodes = snapshot.parts.iter().filter(|(_, it)| it.is_ready).map(|(node, _)| node.clone()).collect();
            Ok(Some((
                Subject { target, volume: backup.volume.clone(), backup, id: snapshot.id, is_restore: false },
                nodes,
            )))
        }
        TargetTask::Restore { backup, into } => {
            let found = state.catalog.volumes.iter().find(|(_, it)| it.id == into.0);
            let missing =
                || Error::of(ErrorKind::NotFound, "the volume for the restore was deleted").next("volume list");
            let (name, volume) = found.ok_or_else(missing)?;
            let subject = Subject { target, backup, volume: name.clone(), id: volume.id, is_restore: true };
            let primary = Vec::from_iter(catalog::holder(state, name).map(str::to_owned));
            Ok(volume.restore.as_ref().is_some_and(|it| it.is_new_volume).then_some((subject, primary)))
        }
        _ => Err(Error::of(ErrorKind::Unsupported, member_calls::UNSUPPORTED)),
    }
}

/// Returns the state of the running attempt, or starts one. After a failure, the next node has its turn.
async fn advance(manager: &Manager, subject: &Subject, nodes: Vec<String>) -> Result<Transfer, Error> {
    let mut idle = Vec::new();
    let mut next = 0;
    let mut failure = None;
    for node in nodes {
        match ask(manager, &node, subject, None).await {
            Ok(Some(transfer)) => return Ok(transfer),
            Ok(None) => {}
            Err(AskError::Refused(why)) => (next, failure) = (idle.len() + 1, Some(failed_on(&node, &why))),
            Err(_) => continue,
        }
        idle.push(node);
    }
    let Some(node) = idle.get(next).or(idle.first()) else {
        let name = &subject.volume;
        let message = format!("no node that can transfer the backup of {name} is reachable");
        return Err(Error::of(ErrorKind::Unavailable, message).next(format!("why {name}")));
    };
    let delay = if failure.is_some() { RETRY_DELAY } else { Duration::ZERO };
    let started = ask(manager, node, subject, Some(delay)).await.map_err(|why| failed_on(node, &why));
    failure.map_or(started.map(Option::unwrap_or_default), Err)
}

fn failed_on(node: &str, why: &dyn std::fmt::Display) -> Error {
    Error::of(
        ErrorKind::Failed,
        format!("the transfer of the backup has failed on {node}, and will be repeated: {why}"),
    )
}

async fn ask(
    manager: &Manager,
    node: &str,
    subject: &Subject,
    start_after: Option<Duration>,
) -> Result<Option<Transfer>, AskError> {
    member_calls::ask(manager, node, &Question { subject: subject.clone(), start_after }, CALL_TIMEOUT).await
}
