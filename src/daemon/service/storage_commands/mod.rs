//! Handles the commands on pools, volumes, snapshots and schedules.
//!
//! ```text
//!   check the request ──► probe the nodes ──► commit an operation ──► wait
//! ```
//!
//! Bad input is refused before anything is committed. After that, the command only waits, so the client or this daemon may die without
//! affecting the operation.
//!
//! Not here: the decisions (`cluster::catalog`), and the work on the nodes (`volumes`, `pools`, `snapshots`).

pub(in crate::daemon) mod adopt;
mod copies;
pub(in crate::daemon) mod probe;
mod rebuild;
pub(in crate::daemon) mod show;
pub(in crate::daemon) mod users;
mod volume;
mod wait;
mod warnings;

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::cluster;
use crate::cluster::catalog::{self, CatalogError, Edit, StorageCommand};
use crate::cluster::state::ClusterState;
use crate::control::Response;
use crate::daemon::host::error::RequestError;
use crate::daemon::host::reply_sink::ReplySink;
use crate::daemon::node::Node;
use crate::daemon::storage::{pools, schedules, snapshots};
use crate::manager::Manager;

/// The pause before the leader tries again to commit or undo operations.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs a [`StorageCommand`] that is given in JSON.
pub(in crate::daemon) async fn perform(node: &Arc<Node>, json: &str, out: &Arc<ReplySink>) -> Result<(), RequestError> {
    let command = serde_json::from_str(json)
        .map_err(|error| CatalogError::usage(format!("cannot decode the request: {error}")))?;
    if let StorageCommand::Snapshot(_) | StorageCommand::Schedule(_) = command {
        cluster::manager(node).await?.writable_state().await?;
    }
    match command {
        StorageCommand::Pool(command) => pools::perform(node, command, out).await,
        StorageCommand::Volume(command) => volume::perform(node, command, false, out).await,
        StorageCommand::Forced(command) => volume::perform(node, command, true, out).await,
        StorageCommand::Users { volume } => {
            show::send_json(&users::find(node, &volume).await, out).await;
            Ok(())
        }
        StorageCommand::PrepareRestore { resource, is_forced, begins } => {
            for warning in users::prepare_restore(node, &resource, is_forced, begins).await? {
                out.send(Response::Text(warning)).await;
            }
            Ok(())
        }
        StorageCommand::Snapshot(command) => snapshots::perform(node, command, out).await,
        StorageCommand::Schedule(command) => schedules::perform(node, command, out).await,
        StorageCommand::ResyncSnapshot { volume, has_finished } => {
            snapshots::perform_resync_handler(node, volume, has_finished).await
        }
        StorageCommand::Show { with_usage } => {
            show::send(&cluster::manager(node).await?, with_usage, out).await;
            Ok(())
        }
        _ => Err(unsupported()),
    }
}

/// Refuses an unforced `cluster leave` of a node that has the only in-sync copy of a volume, or the only part of a snapshot.
/// Otherwise returns a note for each loss.
pub(in crate::daemon) fn check_departure(
    state: &ClusterState,
    node: &str,
    is_forced: bool,
) -> Result<Vec<String>, CatalogError> {
    let mut notes = Vec::new();
    for (name, volume) in state.catalog().volumes.iter().filter(|(_, volume)| volume.copies.contains_key(node)) {
        if !is_forced && !volume.copies.keys().any(|other| other != node && catalog::is_in_sync(state, name, other)) {
            let message = format!(
                "{node} has the only copy of {name} that is in sync; let the other copy resync, or add --force"
            );
            return Err(CatalogError::new(message).next(format!("why {name}")));
        }
        notes.push(match volume.is_multi_copy {
            true => format!(
                "{name} has lost a copy; give it a new one with `shimai volume replace-copy {name} {node} NODE`"
            ),
            false => format!("{name} has lost a copy; give it a new one with `shimai volume replace-disk {name} NODE`"),
        });
    }
    let snapshots = catalog::snapshots_only_on(state, node);
    if !is_forced && !snapshots.is_empty() {
        let snapshots = snapshots.join(", ");
        let message = format!("only {node} has the snapshots {snapshots}; move or delete them first, or add --force");
        return Err(CatalogError::new(message).next(format!("node evacuate {node}")));
    }
    notes.extend(snapshots.iter().map(|snapshot| format!("WARNING: the snapshot {snapshot} is lost with {node}")));
    for (name, _) in state.catalog().volumes.iter().filter(|(_, volume)| volume.diskless_hosts.contains_key(node)) {
        notes
            .push(format!("{name} has lost a diskless host; remove it with `shimai volume remove-copy {name} {node}`"));
    }
    Ok(notes)
}

/// Refuses `invalidate` on the only in-sync copy of a two-copy volume. The replica of a multi-copy volume checks that itself.
pub(in crate::daemon) fn check_invalidate(node: &Node, name: &str) -> Result<(), CatalogError> {
    let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) else { return Ok(()) };
    let Some(volume) = state.catalog().volumes.get(name).filter(|volume| !volume.is_multi_copy) else { return Ok(()) };
    let own = node.name();
    if volume.copies.keys().map(String::as_str).filter(|it| catalog::is_in_sync(&state, name, it)).ne([own]) {
        return Ok(());
    }
    Err(CatalogError::new(format!(
        "cannot invalidate {name}: {own} has the only copy that is in sync; to keep the other copy's older data instead, run \
         `shimai primary --force {name}` on its node"
    )))
}

fn unsupported() -> RequestError {
    CatalogError::usage("this version does not support the request").into()
}

/// While this member is the leader, commits or undoes the operations that a change of the cluster has made due, such as the loss of a
/// node, and rebuilds lost copies. Runs until the manager ends.
pub(in crate::daemon) async fn advance_operations(manager: Weak<Manager>) {
    tokio::join!(commit_due_changes(&manager), rebuild::run(&manager));
}

async fn commit_due_changes(manager: &Weak<Manager>) {
    let Some(consensus) = manager.upgrade().map(|manager| manager.consensus().clone()) else { return };
    let (mut states, mut leadership) = (consensus.state(), consensus.leadership());
    drop(consensus);
    loop {
        let (state, is_leader) =
            (Arc::clone(&states.borrow_and_update()), leadership.borrow_and_update().reign.is_some());
        let catalog = state.catalog();
        let has_work = catalog.volumes.values().any(|volume| volume.operation.is_some())
            || catalog.tombstones.values().any(|tombstone| !state.members.contains_key(&tombstone.node));
        let has_copy_changes = is_leader && catalog::has_due_copy_changes(&state);
        if is_leader && has_work || has_copy_changes {
            let Some(manager) = manager.upgrade() else { return };
            let advance = |edit: &mut Edit<'_>| {
                catalog::advance(edit);
                Ok(())
            };
            let advance_copies = |edit: &mut Edit<'_>| {
                catalog::advance_copies(edit);
                Ok(())
            };
            if manager.update_catalog(advance).await.is_err()
                || has_copy_changes && manager.update_catalog(advance_copies).await.is_err()
            {
                drop(manager);
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        }
        tokio::select! {
            result = states.changed() => if result.is_err() { return },
            result = leadership.changed() => if result.is_err() { return },
        }
    }
}
