//! When a backup schedule checks its backup, and what the cluster concludes from the result.
//!
//! The check is a part of a run. So it reads the directory of the node that has written the backup, and that schedule deletes
//! nothing meanwhile.

use super::schedule_settings::components;
use super::{Edit, Schedule, ScheduleId, Volume};
use crate::status::Timestamp;
use shimai_model::ids::CheckpointId;

/// Whether the run that was claimed last must check its backup.
#[must_use]
pub fn is_check_due(schedule: &Schedule) -> bool {
    let elapsed = schedule.last_start.zip(schedule.last_check).and_then(|(start, last)| start.0.checked_sub(last.0));
    // A run that began a little late must not postpone the next check by a whole run.
    let is_due = |every| elapsed.is_none_or(|elapsed| elapsed + schedule.every_seconds / 2 >= every);
    schedule.has_damaged_chain || schedule.check_every_seconds.is_some_and(is_due)
}

/// Records what the check of a run has found, unless the schedule has another run or location than `claimed` by now.
pub fn record_check(edit: &mut Edit<'_>, volume: &str, id: &ScheduleId, claimed: &Schedule, is_intact: bool) {
    let schedule = edit.catalog.volumes.get_mut(volume).and_then(|it| it.schedule_mut(id));
    let is_same = |it: &Schedule| (it.last_start, &it.directory) == (claimed.last_start, &claimed.directory);
    if let Some(schedule) = schedule.filter(|it| is_same(it)) {
        schedule.has_damaged_chain = !is_intact;
        schedule.last_check = if is_intact { schedule.last_start } else { schedule.last_check };
    }
}

/// The time of the newest backup's data. If a check has found its chain damaged, the last success of another schedule.
#[must_use]
pub fn last_good_backup(volume: &Volume) -> Option<Timestamp> {
    let schedules = || volume.all_schedules().filter_map(|(_, it)| Some((it.directory.as_ref()?, it)));
    let is_damaged = |location: &str| schedules().any(|(above, it)| it.has_damaged_chain && is_below(location, above));
    match volume.newest_backup.as_ref().filter(|newest| !is_damaged(&newest.location)) {
        Some(newest) => Some(Timestamp(CheckpointId(newest.checkpoint).made())),
        None => schedules().filter(|(_, it)| !it.has_damaged_chain).filter_map(|(_, it)| it.last_success).max(),
    }
}

fn is_below(location: &str, above: &str) -> bool {
    Vec::from_iter(components(location)).starts_with(&Vec::from_iter(components(above)))
}

/// Formats an age in its largest whole unit, such as `3h`. Days begin at two, so that a missed daily backup shows.
#[must_use]
pub fn format_age(seconds: u64) -> String {
    match seconds / 3600 {
        0 => format!("{}m", seconds / 60),
        hours @ 1..48 => format!("{hours}h"),
        hours => format!("{}d", hours / 24),
    }
}
