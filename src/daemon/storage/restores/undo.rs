//! Undoes the restores that have lost their writer. The Primary writes the snapshot back, so that needs no more room.

use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use shimai_backup::restore::Target;
use shimai_cluster::catalog::{self, Edit};
use shimai_cluster::reconciler::{Duty, Outcome};
use shimai_cluster::state::ClusterState;
use shimai_io::task::{spawn, spawn_blocking};
use shimai_manager::Manager;
use shimai_model::state::Role;
use tokio::time::sleep;

use super::has_writer;
use crate::host::crash_point::crash_point;
use crate::host::membership;
use crate::resources::clients;
use crate::storage::node::Node;
use crate::storage::snapshots::update_exports;
use crate::storage::volumes::VolumeTask;

/// A writer is gone after this many checks without its connection. A new one needs a moment to connect.
const CHECKS: u32 = 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// After this many failed attempts, the volume waits for an operator.
const ATTEMPTS: u32 = 3;

/// Watches the restore of a volume that this node serves.
pub(crate) async fn watch_writer(VolumeTask { node, manager, name }: VolumeTask) -> Outcome {
    // Its own task lets an undo outlive the manager.
    let _ = spawn(watch(Arc::downgrade(&node), manager.clone(), name.clone())).await;
    let writer = manager.upgrade().and_then(|it| writer_id(&it.consensus().latest(), &name, node.name()));
    if writer.is_some() { Outcome::Waiting } else { Outcome::Done }
}

/// The id of the writer that a volume should have on `node`.
fn writer_id(state: &ClusterState, name: &str, node: &str) -> Option<u64> {
    let restore = state.catalog.volumes.get(name)?.restore.as_ref()?;
    Duty::Restore.applies(state, node, name).then_some(restore.id)
}

async fn watch(node: Weak<Node>, manager: Weak<Manager>, name: String) {
    let mut missed = 0;
    let mut last_id = None;
    let mut attempts = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let (Some(node), Some(state)) = (node.upgrade(), manager.upgrade().and_then(|it| it.current_state())) else {
            return;
        };
        let Some(id) = writer_id(&state, &name, node.name()) else { return };
        missed = if last_id.replace(id) != Some(id) || has_writer(&node, &name) { 0 } else { missed + 1 };
        if missed >= CHECKS
            && let Some(uri) = served_uri(&node, &name).await
            && let Err(error) = undo(&node, &name, id, uri, attempts < ATTEMPTS).await
        {
            tracing::warn!(resource = name, "cannot undo the interrupted restore: {error:#}");
            (missed, attempts) = (0, attempts + 1);
        }
    }
}

async fn served_uri(node: &Node, name: &str) -> Option<String> {
    let status = node.find(name)?.status().await.ok().filter(|status| status.role == Role::Primary)?;
    status.volumes.first()?.nbd.first().cloned()
}

async fn undo(node: &Node, name: &str, writer: u64, uri: String, may_undo: bool) -> anyhow::Result<()> {
    let manager = membership::manager(node).await?;
    let take_over = |edit: &mut Edit<'_>| Ok(catalog::take_over_restore(edit, name, writer, node.name(), may_undo));
    let Some((id, snapshot)) = manager.update_catalog(take_over).await? else { return Ok(()) };
    crash_point("restore:undoing");
    clients::apply_rules(node, &manager, Some(name));
    let source = update_exports(&manager, node.name(), name).await.remove(&snapshot).context("it is not exported")?;
    // The manager must be able to stop meanwhile. That stops the volume, which ends the copy.
    drop(manager);
    let copy = move || {
        let mut target = Target::open_exclusively(&uri, Some(id), &drop)?;
        target.write_export(&source).map(|()| target.close())
    };
    spawn_blocking(copy).await??;
    Ok(membership::manager(node).await?.update_catalog(|edit| catalog::finish_restore(edit, name, id)).await?)
}
