//! The commands `schedule create` and `schedule delete`.

use shimai_api::action::{DeleteSchedule, SetSchedule};
use shimai_api::view::Job;
use shimai_api::{ErrorKind, Note, Warning, build};
use shimai_api_conversion::stored_job;
use shimai_backup::Location;
use shimai_backup::encryption::check_recipients;
use shimai_cluster::catalog::{self, CatalogError, Edit, Goal, Schedule, ScheduleId, ScheduleSettings};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_io::date;
use shimai_manager::SupportedLevel;

use super::context::Context;
use super::snapshot_costs::Forecast;
use super::warnings::of_snapshot_cost;
use crate::storage::schedules::trial;

/// Creates a schedule or changes the given settings. With `if-not-exists`, an existing one stays as it is.
pub(super) async fn set(context: &Context, state: &ClusterState, request: &SetSchedule) -> Result<(), CatalogError> {
    let SetSchedule {
        volume, every_seconds, at, keep, directory, with, recipients, stall_seconds, from_snapshot, ..
    } = request.clone();
    // These checks keep passwords and secret keys out of the cluster log.
    let location = directory.map(|it| Location::parse(it.as_ref())).transpose();
    let directory = location.map_err(|error| CatalogError::usage(error.to_string()))?.map(|it| it.to_string());
    check_recipients(&recipients).map_err(|error| CatalogError::usage(error.to_string()))?;
    let mut settings =
        build!(ScheduleSettings { every_seconds, at, keep, directory, with, recipients, stall_seconds, from_snapshot });
    settings.check_every_seconds = request.check_every_seconds;
    let id = id(request.job, request.name.as_deref());
    let plan = |edit: &mut Edit<'_>| match edit.catalog.volume(&volume)?.schedule(&id).cloned() {
        Some(existing) if context.options.if_not_exists => Ok((true, existing)),
        old => catalog::change_schedule(edit, &volume, &id, &settings)
            .and_then(|new| check_caller(context, old.as_ref(), &new).map(|()| (old.is_some(), new))),
    };
    // Bad input is refused before any node is asked.
    let (exists, planned) = plan(&mut Edit::new(state, Timestamp::default(), 0))?;
    let needs_trial =
        state.catalog().volume(&volume)?.schedule(&id).is_some_and(|old| trial::must_be_repeated(old, &planned));
    if let Some(directory) = settings.directory.as_ref().or(planned.directory.as_ref().filter(|_| needs_trial)) {
        let manager = context.manager().await?;
        // A member before 0.3.0 would take a URL for a path.
        if !directory.starts_with('/') {
            manager.check_safety_level().await?;
        }
        if context.options.dry_run {
            trial::check_volume_mounts(state.catalog(), &volume, directory)?;
            context.warn(Warning::BackupTrialSkipped { location: directory.clone() });
        } else {
            let warnings = trial::run_on_copies(&manager, &volume, directory, &planned).await?;
            warnings.into_iter().for_each(|warning| context.warn(warning));
        }
    }
    let mut level = SupportedLevel::default();
    if request.job == Job::Snapshot && !(exists && settings.with.is_empty()) {
        level = forecast_snapshots(context, state, std::iter::once(&volume).chain(&planned.with)).await?;
    }
    let plan = |edit: &mut Edit<'_>| {
        level.require(edit);
        plan(edit)
    };
    let (existed, schedule) = context.commit(Goal::Saved, plan).await?;
    let job = id.to_string();
    context.note(match (existed, context.has_changed()) {
        (false, _) => Note::ScheduleCreated { volume, job, first_run: date::date(catalog::next_start(&schedule).0) },
        (true, true) => Note::ScheduleChanged { volume, job },
        (true, false) => Note::ScheduleUnchanged { volume, job },
    });
    Ok(())
}

/// Says what the snapshots of a schedule will store, and returns the catalog level that this needs.
async fn forecast_snapshots(
    context: &Context,
    state: &ClusterState,
    volumes: impl Iterator<Item = &String> + Send,
) -> Result<SupportedLevel, CatalogError> {
    let manager = context.manager().await?;
    let forecast = Forecast::of(&manager, volumes).await;
    forecast.tell(context);
    let Forecast { level, copying, pools, .. } = forecast;
    for (name, nodes) in copying {
        let mut volume = state.catalog().volume(&name)?.clone();
        volume.copies.retain(|node, _| nodes.contains(node));
        of_snapshot_cost(&name, &volume, &pools).into_iter().for_each(|it| context.warn(it));
    }
    Ok(level)
}

/// A network caller can delete a volume, so it must not be able to delete the backups too.
fn check_caller(context: &Context, old: Option<&Schedule>, new: &Schedule) -> Result<(), CatalogError> {
    let is_restricted = context.submission.received_by.is_some() && new.directory.is_some();
    if is_restricted && old.is_some_and(|old| catalog::shortens_retention(old, new)) {
        return Err(CatalogError::of(
            ErrorKind::Denied,
            "this change could delete backups sooner; over HTTP, only raise keep or multiply the interval, or else run the command on a node",
        ));
    }
    Ok(())
}

pub(super) async fn delete(context: &Context, request: &DeleteSchedule) -> Result<(), CatalogError> {
    let (volume, id) = (request.volume.clone(), id(request.job, request.name.as_deref()));
    context.commit(Goal::Saved, |edit| catalog::remove_schedule(edit, &volume, &id)).await?;
    context.note(Note::ScheduleDeleted { volume, job: id.to_string() });
    Ok(())
}

pub(super) fn id(job: Job, name: Option<&str>) -> ScheduleId {
    ScheduleId::new(stored_job(job), name)
}
