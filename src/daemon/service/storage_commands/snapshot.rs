//! The commands `snapshot create` and `snapshot delete`.

use shimai_api::Note;
use shimai_api::action::{CreateSnapshot, DeleteSnapshot};
use shimai_cluster::catalog::{self, Edit, Goal};
use shimai_model::Error;

use super::context::Context;
use super::snapshot_costs::{Forecast, note_stored, warn_of_kept_space};
use crate::storage::snapshots::{update_exports, wait_until_finished};

/// Takes a snapshot, and returns when each node that has it exports it.
pub(super) async fn create(context: &Context, request: &CreateSnapshot) -> Result<(), Error> {
    let CreateSnapshot { volume, snapshot: name, labels, with, .. } = request;
    if context.options.dry_run {
        Forecast::of(&context.manager().await?, std::iter::once(volume).chain(with)).await.tell(context);
    }
    let plan = |edit: &mut Edit<'_>| {
        let ids = catalog::request_snapshots(edit, volume, with, name, None)?;
        ids.iter().try_for_each(|(volume, _)| catalog::change_labels(edit, volume, Some(name), labels))?;
        for (volume, _) in ids.iter().filter(|_| request.for_backup) {
            edit.volume(volume)?.snapshots.entry(name.clone()).and_modify(|it| it.is_for_backup = true);
        }
        Ok(ids)
    };
    for (volume, id) in context.commit(Goal::SnapshotReady, plan).await? {
        wait_for_exports(context, &volume, name, id).await?;
    }
    Ok(())
}

async fn wait_for_exports(context: &Context, volume: &str, name: &str, id: u64) -> Result<(), Error> {
    let (state, snapshot) = wait_until_finished(&context.node, (volume, name, id), &context.out).await?;
    let manager = context.manager().await?;
    context.note(Note::SnapshotCreated { volume: volume.into(), snapshot: name.into() });
    for node in state.catalog.volume(volume)?.copies.keys().cloned() {
        if !snapshot.parts.contains_key(&node) && catalog::is_asynchronous(&state, volume, &node) {
            context.note(Note::SnapshotSkipsAsynchronousCopy { node });
        } else if !snapshot.parts.contains_key(&node) {
            context.note(Note::SnapshotSkipsCopy { node });
        } else if let Some(uri) = update_exports(&manager, &node, volume).await.remove(name) {
            context.note(Note::SnapshotExported { node, uri });
        }
    }
    note_stored(context, &manager, volume, &snapshot).await;
    Ok(())
}

/// Deletes a snapshot, and ends its exports. Its nodes free the disks afterwards.
pub(super) async fn delete(context: &Context, request: &DeleteSnapshot) -> Result<(), Error> {
    let manager = context.manager().await?;
    let volume = &request.volume;
    warn_of_kept_space(context, &manager, volume, &request.snapshot).await;
    let snapshot =
        context.commit(Goal::Saved, |edit| catalog::delete_snapshot(edit, volume, &request.snapshot)).await?;
    let state = manager.consensus().latest();
    for host in snapshot.parts.keys() {
        if catalog::is_online(&state, host) {
            update_exports(&manager, host, volume).await;
        }
    }
    Ok(())
}
