//! The requests that start a backup or a restore. They check what they can, and then hand the work to a node.

use shimai_api::action::{StartBackup, StartRestore};
use shimai_api::view::{BackupJobView, ListedBackup, OperationState};
use shimai_api::{ErrorKind, Note, build};
use shimai_backup::listing::ON_DEMAND;
use shimai_cluster::catalog::{self, Edit, Goal};
use shimai_cluster::state::ClusterState;
use shimai_cluster::state::timeline::EventKind;
use shimai_model::Error;

use super::context::Context;
use crate::storage::backup_jobs::{self, Start, listing, locations};
use crate::storage::schedules::trial;
use crate::storage::{restores, users};

pub(super) async fn start_backup(context: &Context, state: &ClusterState, request: &StartBackup) -> Result<(), Error> {
    let name = &request.volume;
    state.catalog.volume(name)?;
    let known = locations::for_writing(&state.catalog, name, &request.location)?;
    trial::check_volume_mounts(&state.catalog, name, &known.location)?;
    let runner = catalog::job_runner(state, name).ok_or_else(|| {
        Error::of(ErrorKind::Unavailable, format!("cannot back up {name} while it has no Primary"))
            .next(format!("why {name}"))
    })?;
    let path = [known.location.trim_end_matches('/'), ON_DEMAND].join("/");
    let job = build!(BackupJobView { volume: name.clone(), path, node: runner.into() });
    start(context, state, Start { job, recipients: known.recipients }).await
}

pub(super) async fn start_restore(
    context: &Context,
    state: &ClusterState,
    request: &StartRestore,
) -> Result<(), Error> {
    let StartRestore { volume, new_volume, node, .. } = request.clone();
    let backup = listing::find(&context.manager().await?, state, request).await?;
    if backup.is_encrypted {
        return Err(Error::of(
            ErrorKind::Denied,
            "the backup is encrypted, and the daemon has no secret key; restore it on a node, with --identity",
        ));
    }
    match &new_volume {
        Some(name) => check_new_volume(state, name)?,
        None => check_overwrite(context, state, &volume, &backup).await?,
    }
    let job = build!(BackupJobView { is_restore: true, volume, new_volume, path: backup.path, node });
    start(context, state, Start { job, recipients: Vec::new() }).await
}

fn check_new_volume(state: &ClusterState, name: &str) -> Result<(), Error> {
    catalog::check_name("volume", name)?;
    match state.catalog.volumes.get(name) {
        // A repetition continues an interrupted restore.
        Some(volume) if !volume.restore.as_ref().is_some_and(|it| it.is_new_volume) => {
            Err(Error::of(ErrorKind::Exists, format!("the volume {name} exists already; choose another name")))
        }
        _ => Ok(()),
    }
}

async fn check_overwrite(
    context: &Context,
    state: &ClusterState,
    name: &str,
    backup: &ListedBackup,
) -> Result<(), Error> {
    state.catalog.volume(name)?;
    // A network caller can fill a volume of its own and back that up. Such data must not reach a mount, whose programs a node may run.
    if !backup.is_own {
        return Err(Error::of(
            ErrorKind::Denied,
            format!(
                "the backup was not taken from the present volume {name}; restore it as a new volume, or run `shimai restore` on a node"
            ),
        ));
    }
    // The job would refuse this only after it has stopped the services.
    if let Some(why) = restores::snapshot_obstacle(&context.manager().await?, state, name).await {
        return Err(Error::of(
            ErrorKind::NoSpace,
            format!(
                "cannot keep the present data of {name} in a snapshot: {why}; make room, or run `shimai restore --no-snapshot` on a node to lose that data"
            ),
        ));
    }
    // The job stops the cluster's services as a rollback does, so only the other users are an obstacle.
    users::check(&context.node, name, users::Action::Rollback, false).await.map(drop)
}

/// Commits the request, and starts the job. A job that ends at once gives the request its result.
async fn start(context: &Context, state: &ClusterState, mut start: Start) -> Result<(), Error> {
    let manager = context.manager().await?;
    let record = &context.submission.record;
    start.job.caller.clone_from(&record.caller);
    backup_jobs::check_is_idle(
        &backup_jobs::of_volume(&manager, state, backup_jobs::subject(&start.job)).await,
        &start.job,
    )?;
    context.set_changed(true);
    context.commit(Goal::Saved, |_| Ok(())).await?;
    // A request that changes nothing in the catalog has a record and an event only if it has a key.
    if context.record().is_none() {
        let detail = format!("{} ({})", record.caller, record.command);
        let add_event = |edit: &mut Edit<'_>| {
            edit.event(EventKind::ChangeRequested, &start.job.volume, context.node.name(), &detail);
            Ok(())
        };
        manager.update_catalog(add_event).await?;
    }
    let job = backup_jobs::start_on_its_node(&manager, start).await?;
    match job.state {
        OperationState::Failed => return Err(Error::of(ErrorKind::Failed, job.messages.join("\n"))),
        OperationState::Running => context.note(Note::JobStarted { node: job.node }),
        _ => job.messages.into_iter().for_each(|line| context.note(Note::BackupOutput { line })),
    }
    Ok(())
}
