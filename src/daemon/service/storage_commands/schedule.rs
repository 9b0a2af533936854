//! The commands `schedule create` and `schedule delete`.

use super::context::Context;
use crate::api::Note;
use crate::api::action::{DeleteSchedule, SetSchedule};
use crate::cluster::catalog::{self, CatalogError, Edit, Goal};
use crate::cluster::state::ClusterState;
use crate::daemon::storage::schedules::check_directory_on_copies;
use crate::io::{clock, date};
use crate::released::stored_job;

/// Creates a schedule or changes the given settings. With `if-not-exists`, an existing one stays as it is.
pub(super) async fn set(context: &Context, state: &ClusterState, request: &SetSchedule) -> Result<(), CatalogError> {
    let SetSchedule { volume, job, every_seconds, keep, directory, .. } = request.clone();
    let wanted = |state: &ClusterState| {
        let stored = state.catalog().volume(&volume)?;
        match stored.schedules.get(&stored_job(job)).filter(|_| context.options.if_not_exists) {
            Some(existing) => Ok(existing.clone()),
            None => catalog::changed_schedule(stored, stored_job(job), every_seconds, keep, directory.clone()),
        }
    };
    let interval = wanted(state)?.every_seconds;
    if let Some(directory) = &directory {
        check_directory_on_copies(&*context.manager().await?, &volume, directory).await?;
    }
    let plan = |edit: &mut Edit<'_>| {
        let schedule = wanted(edit.state)?;
        catalog::set_schedule(edit, &volume, stored_job(job), &schedule)
    };
    let existed = context.commit(Goal::Saved, plan).await?;
    context.note(match (existed, context.has_changed()) {
        (false, _) => {
            Note::ScheduleCreated { volume, job, first_run: date::date(clock::time_of_day().as_secs() + interval) }
        }
        (true, true) => Note::ScheduleChanged { volume, job },
        (true, false) => Note::ScheduleUnchanged { volume, job },
    });
    Ok(())
}

pub(super) async fn delete(context: &Context, request: &DeleteSchedule) -> Result<(), CatalogError> {
    let DeleteSchedule { volume, job, .. } = request.clone();
    context.commit(Goal::Saved, |edit| catalog::delete_schedule(edit, &volume, stored_job(job))).await?;
    context.note(Note::ScheduleDeleted { volume, job });
    Ok(())
}
