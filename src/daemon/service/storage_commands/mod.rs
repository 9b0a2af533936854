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

mod copies;
pub(in crate::daemon) mod show;
mod volume;
mod wait;
mod warnings;

use std::sync::Arc;

use crate::cluster::catalog::{self, CatalogError, StorageCommand};
use crate::cluster::state::ClusterState;
use crate::control::Response;
use crate::daemon::host::error::RequestError;
use crate::daemon::host::reply_sink::ReplySink;
use crate::daemon::host::{membership, reply_sink};
use crate::daemon::node::Node;
use crate::daemon::storage::{pools, schedules, snapshots, users};

/// Runs a [`StorageCommand`] that is given in JSON.
pub(in crate::daemon) async fn perform(node: &Arc<Node>, json: &str, out: &Arc<ReplySink>) -> Result<(), RequestError> {
    let command = serde_json::from_str(json)
        .map_err(|error| CatalogError::usage(format!("cannot decode the request: {error}")))?;
    if let StorageCommand::Snapshot(_) | StorageCommand::Schedule(_) = command {
        membership::manager(node).await?.writable_state().await?;
    }
    match command {
        StorageCommand::Pool(command) => pools::perform(node, command, out).await,
        StorageCommand::Volume(command) => volume::perform(node, command, false, out).await,
        StorageCommand::Forced(command) => volume::perform(node, command, true, out).await,
        StorageCommand::Users { volume } => {
            reply_sink::send_json(&users::find(node, &volume).await, out).await;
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
            show::send(&membership::manager(node).await?, with_usage, out).await;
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

fn unsupported() -> RequestError {
    CatalogError::usage("this version does not support the request").into()
}
