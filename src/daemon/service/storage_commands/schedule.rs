//! The commands `schedule create` and `schedule delete`.

use shimai_api::action::{DeleteSchedule, SetSchedule};
use shimai_api::view::Job;
use shimai_api::{ErrorKind, Note, Warning};
use shimai_backup::Location;
use shimai_backup::encryption::check_recipients;
use shimai_cluster::catalog::{self, Edit, Goal, Schedule, ScheduleId, ScheduleSettings};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_io::date;
use shimai_model::Error;

use super::context::Context;
use super::conversion::stored_job;
use super::snapshot_costs::Forecast;
use super::warnings::of_snapshot_cost;
use crate::storage::backup_jobs::{listing, locations};
use crate::storage::schedules::trial;

/// Creates a schedule or changes the given settings. With `if-not-exists`, an existing one stays as it is.
pub(super) async fn set(context: &Context, state: &ClusterState, request: &SetSchedule) -> Result<(), Error> {
    let SetSchedule {
        volume, every_seconds, at, keep, directory, with, recipients, stall_seconds, from_snapshot, ..
    } = with_known_location(state, request)?;
    // These checks keep passwords and secret keys out of the cluster log.
    let location = directory.map(|it| Location::parse(it.as_ref())).transpose();
    let directory = location.map_err(|error| Error::usage(error.to_string()))?.map(|it| it.to_string());
    check_recipients(&recipients).map_err(|error| Error::usage(error.to_string()))?;
    let mut settings = ScheduleSettings {
        every_seconds,
        at,
        keep,
        directory,
        with,
        recipients,
        stall_seconds,
        from_snapshot,
        ..ScheduleSettings::default()
    };
    settings.check_every_seconds = request.check_every_seconds;
    let id = id(request.job, request.name.as_deref());
    let has_no_backups = has_no_backups(context, state, request).await?;
    let plan = |edit: &mut Edit<'_>| match edit.catalog.volume(&volume)?.schedule(&id).cloned() {
        Some(existing) if context.options.if_not_exists => Ok((true, existing)),
        old => catalog::change_schedule(edit, &volume, &id, &settings)
            .and_then(|new| check_caller(context, old.as_ref(), &new, has_no_backups).map(|()| (old.is_some(), new))),
    };
    // Bad input is refused before any node is asked.
    let (exists, planned) = plan(&mut Edit::new(state, Timestamp::default(), 0))?;
    let needs_trial =
        state.catalog.volume(&volume)?.schedule(&id).is_some_and(|old| trial::must_be_repeated(old, &planned));
    if let Some(directory) = settings.directory.as_ref().or(planned.directory.as_ref().filter(|_| needs_trial)) {
        let manager = context.manager().await?;
        if context.options.dry_run {
            trial::check_volume_mounts(&state.catalog, &volume, directory)?;
            context.warn(Warning::BackupTrialSkipped { location: directory.clone() });
        } else {
            let warnings = trial::run_on_copies(&manager, &volume, directory, &planned).await?;
            warnings.into_iter().for_each(|warning| context.warn(warning));
        }
    }
    if request.job == Job::Snapshot && !(exists && settings.with.is_empty()) {
        forecast_snapshots(context, state, std::iter::once(&volume).chain(&planned.with)).await?;
    }
    let (existed, schedule) = context.commit(Goal::Saved, plan).await?;
    let job = id.to_string();
    context.note(match (existed, context.has_changed()) {
        (false, _) => Note::ScheduleCreated { volume, job, first_run: date::date(catalog::next_start(&schedule).0) },
        (true, true) => Note::ScheduleChanged { volume, job },
        (true, false) => Note::ScheduleUnchanged { volume, job },
    });
    Ok(())
}

/// Returns the request with the directory and the keys that its `location` stands for.
fn with_known_location(state: &ClusterState, request: &SetSchedule) -> Result<SetSchedule, Error> {
    let mut request = request.clone();
    if let Some(location) = &request.location {
        if request.directory.is_some() || !request.recipients.is_empty() {
            return Err(Error::usage("the field location takes the place of directory and recipients"));
        }
        let known = locations::for_writing(&state.catalog, &request.volume, location)?;
        request.directory = Some(known.location);
        request.recipients = known.recipients;
    }
    Ok(request)
}

/// Whether the request moves a schedule with `keep` to a `location` in which it could delete nothing.
async fn has_no_backups(context: &Context, state: &ClusterState, request: &SetSchedule) -> Result<bool, Error> {
    let old = state.catalog.volume(&request.volume)?.schedule(&id(request.job, request.name.as_deref()));
    let has_keep = request.keep.is_some() || old.is_some_and(|it| it.keep.is_some());
    let is_new = old.is_none_or(|it| it.directory != request.location);
    match request.location.as_deref().filter(|_| has_keep && is_new) {
        Some(location) => listing::has_no_scheduled(&context.manager().await?, state, &request.volume, location).await,
        None => Ok(false),
    }
}

/// Says what the snapshots of a schedule will store.
async fn forecast_snapshots(
    context: &Context,
    state: &ClusterState,
    volumes: impl Iterator<Item = &String> + Send,
) -> Result<(), Error> {
    let manager = context.manager().await?;
    let forecast = Forecast::of(&manager, volumes).await;
    forecast.tell(context);
    let Forecast { copying, pools, .. } = forecast;
    for (name, nodes) in copying {
        let mut volume = state.catalog.volume(&name)?.clone();
        volume.copies.retain(|node, _| nodes.contains(node));
        of_snapshot_cost(&name, &volume, &pools).into_iter().for_each(|it| context.warn(it));
    }
    Ok(())
}

/// A network caller can delete a volume, so it must not be able to delete the backups too.
fn check_caller(context: &Context, old: Option<&Schedule>, new: &Schedule, has_no_backups: bool) -> Result<(), Error> {
    let is_restricted = context.submission.received_by.is_some() && new.directory.is_some();
    let has_new_location = old.is_none_or(|old| old.directory != new.directory);
    if is_restricted && has_new_location && new.keep.is_some() && !has_no_backups {
        return Err(Error::of(
            ErrorKind::Denied,
            "keep could delete earlier backups at this location; over HTTP, it needs all nodes online and a location without backups of the volume, so leave it out, or run the command on a node",
        ));
    }
    if is_restricted && old.is_some_and(|old| catalog::shortens_retention(old, new)) {
        return Err(Error::of(
            ErrorKind::Denied,
            "this change could delete backups sooner; over HTTP, only raise keep or multiply the interval, or else run the command on a node",
        ));
    }
    Ok(())
}

pub(super) async fn delete(context: &Context, request: &DeleteSchedule) -> Result<(), Error> {
    let volume = request.volume.clone();
    let id = id(request.job, request.name.as_deref());
    context.commit(Goal::Saved, |edit| catalog::remove_schedule(edit, &volume, &id)).await?;
    context.note(Note::ScheduleDeleted { volume, job: id.to_string() });
    Ok(())
}

pub(super) fn id(job: Job, name: Option<&str>) -> ScheduleId {
    ScheduleId::new(stored_job(job), name)
}
