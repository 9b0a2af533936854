//! Replies to each [`DaemonRequest`] of a backup or a restore.

use std::sync::{Arc, Weak};

use serde::Serialize;
use shimai_backup::former_names::FormerNames;
use shimai_backup::requests::{
    DaemonRequest, Registrations, RestoreCommand, RestoreProgress, RestoredFrom, ThinDirectory,
};
use shimai_cluster::catalog::{self, Edit, PoolKind, RestoreStage, SourceBackup};
use shimai_control::Response;
use shimai_io::random::random_u64;
use shimai_io::retry::{Importance, Retry};
use shimai_io::task::{spawn, spawn_blocking};
use shimai_model::Error;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::freshness::CATCH_UP_TIMEOUT;
use super::{imports, manager_of, remote};
use crate::host::error::RequestError;
use crate::host::membership;
use crate::host::reply_sink::ReplySink;
use crate::storage::node::Node;
use crate::storage::{pools, probe};

pub(super) async fn perform(
    node: &Arc<Node>,
    name: &str,
    request: DaemonRequest,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let reply = match request {
        DaemonRequest::RestoreProgress => encode(&restore_progress(node, name).await),
        DaemonRequest::EndRestore => encode(&end_restore(node, name).await?),
        DaemonRequest::AbandonRestore => encode(&super::abandon(node, name).await?),
        DaemonRequest::Registrations => encode(&registrations(node, name)),
        DaemonRequest::RegisterInSeries { series, checkpoint } => {
            encode(&super::register_backup(node, name, Some(series), checkpoint).await?)
        }
        DaemonRequest::ThinDirectories => encode(&thin_directories(node)),
        DaemonRequest::Allowance { pool } => encode(&allowance(node, pool).await?),
        DaemonRequest::HoldSnapshot { snapshot } => return hold_snapshot(node, name, snapshot, out).await,
        DaemonRequest::RecordSource(source) => encode(&record_source(node, name, source).await?),
        DaemonRequest::Source => encode(&source(node, name)),
        DaemonRequest::AdoptBackups => encode(&adopt_backups(node, name).await?),
        DaemonRequest::FormerNames => encode(&former_names(node, name).unwrap_or_default()),
        DaemonRequest::OpenRelay => return remote::open_relay(node, name, out).await,
        DaemonRequest::OnPrimary { node: primary, request } => {
            return remote::forward(node, name, &primary, request, out).await;
        }
        DaemonRequest::CheckFormat { fs } => encode(&probe::check_can_format(node, fs).await?),
        DaemonRequest::OpenImport(request) => return imports::open(node, name, request, out).await,
        DaemonRequest::FinishImport { id } => encode(&imports::finish(node, name, id).await?),
        DaemonRequest::Step(step) => return super::perform_step(node, name, step, out).await,
    };
    out.send(reply).await;
    Ok(())
}

pub(super) fn encode(reply: &impl Serialize) -> Response {
    Response::Text(serde_json::to_string(reply).expect("all keys are text or numbers"))
}

async fn restore_progress(node: &Node, name: &str) -> RestoreProgress {
    let mut progress = RestoreProgress { node: node.name().to_owned(), ..RestoreProgress::default() };
    let Some(manager) = manager_of(node, name) else { return progress };
    // An old state is safe, because the catalog checks each step that the client takes next.
    let is_current = manager.current_state().is_some()
        && matches!(timeout(CATCH_UP_TIMEOUT, manager.caught_up_state()).await, Ok(Ok(_)));
    let state = manager.consensus().latest();
    let Some(volume) = state.catalog.volumes.get(name) else { return progress };
    progress.volume_id = Some(volume.id);
    if let Some(restore) = &volume.restore {
        let has_primary = catalog::holder(&state, name).is_some_and(|primary| catalog::is_online(&state, primary));
        let is_being_undone = restore.stage == RestoreStage::Undoing && has_primary;
        progress.is_busy = is_current && (is_being_undone || restore.is_new_volume && volume.operation.is_some());
        progress.is_unfinished = true;
        progress.is_abandoned = restore.stage == RestoreStage::Incomplete || restore.node == node.name();
    }
    progress.command = catalog::restore_intent(volume).cloned().map(|intent| RestoreCommand {
        node: intent.node,
        backup: intent.backup,
        is_new_volume: intent.is_new_volume,
        mount: intent.mount,
        fs: intent.fs,
        size: intent.size,
        is_raw: intent.import.as_ref().is_some_and(|it| it.is_raw),
        source_node: intent.import.map(|it| it.node),
    });
    progress
}

async fn end_restore(node: &Node, name: &str) -> Result<(), Error> {
    let end = |edit: &mut Edit<'_>| {
        catalog::end_restore_intent(edit, name);
        Ok(())
    };
    membership::manager(node).await?.update_catalog(end).await
}

async fn record_source(node: &Node, name: &str, source: RestoredFrom) -> Result<(), Error> {
    let Some(manager) = manager_of(node, name) else { return Ok(()) };
    let RestoredFrom { volume_id, checkpoint, history } = source;
    let record = |edit: &mut Edit<'_>| {
        catalog::record_source_backup(edit, name, SourceBackup { volume_id, checkpoint, history: history.clone() });
        Ok(())
    };
    manager.update_catalog(record).await
}

async fn adopt_backups(node: &Node, name: &str) -> Result<(), Error> {
    membership::manager(node).await?.update_catalog(|edit: &mut Edit<'_>| catalog::adopt_backups(edit, name)).await
}

fn source(node: &Node, name: &str) -> Option<RestoredFrom> {
    let state = node.try_manager()?.consensus().latest();
    let found = catalog::source_backup(&state.catalog, state.catalog.volumes.get(name)?)?;
    Some(RestoredFrom { volume_id: found.volume_id, checkpoint: found.checkpoint, history: found.history.clone() })
}

fn former_names(node: &Node, name: &str) -> Option<FormerNames> {
    let state = node.try_manager()?.consensus().latest();
    let volume = state.catalog.volumes.get(name)?;
    Some(FormerNames { volume_id: volume.id, names: volume.former_names.clone() })
}

fn registrations(node: &Node, name: &str) -> Option<Registrations> {
    let state = node.try_manager()?.consensus().latest();
    let series = catalog::backup_series(state.catalog.volumes.get(name)?);
    Some(Registrations { of_unknown_series: series.of_unknown_series, by_series: series.highest.into_iter().collect() })
}

fn thin_directories(node: &Node) -> Vec<ThinDirectory> {
    let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) else { return Vec::new() };
    let local = state.catalog.pools.iter().filter(|(name, _)| state.catalog.has_pool_on(name, node.name()));
    let thin = local.filter_map(|(name, pool)| match &pool.kind {
        PoolKind::ThinDirectory { path } => Some(ThinDirectory { pool: name.clone(), path: path.into() }),
        _ => None,
    });
    thin.collect()
}

async fn allowance(node: &Arc<Node>, pool: String) -> Result<u64, RequestError> {
    let node = Arc::clone(node);
    let measured = spawn_blocking(move || pools::measure(&node, &pool)).await.map_err(|_| RequestError::Interrupted)?;
    let usage = measured.map_err(Error::from)?;
    Ok(usage.bulk_room().map_or(u64::MAX, |room| room.min(usage.bulk_step())))
}

/// Holds a scheduled snapshot. It does not return then: the server drops this future when the client has disconnected.
async fn hold_snapshot(node: &Arc<Node>, volume: &str, snapshot: String, out: &ReplySink) -> Result<(), RequestError> {
    let state = node.try_manager().map(|manager| manager.consensus().latest());
    let record = state.as_ref().and_then(|state| state.catalog.volumes.get(volume)?.snapshots.get(&snapshot));
    if !record.is_some_and(|it| it.is_scheduled) {
        return Ok(());
    }
    drop(state);
    let id = random_u64().map_err(|source| RequestError::System { action: "get random bytes".into(), source })?;
    let hold = Hold { node: Arc::downgrade(node), volume: volume.to_owned(), snapshot, id };
    let (sender, taken) = oneshot::channel();
    let (_connected, disconnected) = oneshot::channel::<()>();
    // A task of its own releases the hold even if the client disconnects during the commit.
    spawn(async move {
        // Both channels fail only if the client has disconnected.
        let _ = sender.send(hold.take().await);
        let _ = disconnected.await;
        hold.release().await;
    });
    let obstacle = taken.await.map_err(|_| RequestError::Interrupted)?.err();
    out.send(encode(&obstacle.map(|error| error.to_string()))).await;
    std::future::pending().await
}

/// The hold of one backup on a snapshot.
struct Hold {
    node: Weak<Node>,
    volume: String,
    snapshot: String,
    id: u64,
}

impl Hold {
    async fn take(&self) -> Result<(), Error> {
        let node = self.node.upgrade().ok_or(RequestError::Interrupted)?;
        let manager = membership::manager(&node).await?;
        let hold =
            |edit: &mut Edit<'_>| catalog::hold_snapshot(edit, &self.volume, &self.snapshot, node.name(), self.id);
        manager.update_catalog(hold).await
    }

    /// Repeats the release until it is committed. It follows a failed [`Self::take`] too, whose outcome may be unknown.
    async fn release(&self) {
        let mut retry = Retry::new(Importance::Optional);
        while let Some(node) = self.node.upgrade() {
            let release = |edit: &mut Edit<'_>| {
                catalog::release_snapshot(edit, &self.volume, &self.snapshot, self.id);
                Ok(())
            };
            if let Some(manager) = node.try_manager()
                && manager.update_catalog(release).await.is_ok()
            {
                return;
            }
            drop(node);
            retry.pause().await;
        }
    }
}
