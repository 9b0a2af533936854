//! Schedules: when a volume's snapshots, backups and verify runs are due, and which node runs them.
//!
//! Runs are due at whole intervals after the schedule's creation, so they do not drift, and missed runs collapse into
//! one. A node claims a run in a transaction, so only one node starts it. The claim of a daemon that has stopped is
//! void, and its run is due again.

use super::{CatalogError, Edit, JobKind, Schedule, SnapshotState, Volume, copy_set, holder, is_online};
use crate::state::ClusterState;
use crate::state::timeline::StorageKind;
use crate::status::Timestamp;
use shimai_model::error_kind::ErrorKind;
use shimai_model::member::Incarnation;
use shimai_model::text::single_line;

/// The longest interval: a leap year.
const INTERVAL_SECONDS_MAX: u64 = 366 * 24 * 3600;
/// The number of scheduled snapshots that are kept without `--keep`.
const SNAPSHOTS_KEPT_DEFAULT: u32 = 24;
/// The largest `--keep` for snapshots. A volume can have 64, and the oldest is deleted after the new one is taken.
const SNAPSHOTS_KEPT_MAX: u32 = 63;
/// The largest `--keep` for backups. A restore opens every file of a chain.
const BACKUPS_KEPT_MAX: u32 = 1000;
/// The number of characters of an error that are stored in the log.
const ERROR_CHARACTERS_MAX: usize = 500;

/// The name of a job on the command line.
#[must_use]
pub fn job_name(job: JobKind) -> &'static str {
    match job {
        JobKind::Snapshot => "snapshot",
        JobKind::Backup => "backup",
        JobKind::Verify => "verify",
    }
}

/// Checks the arguments of `schedule create`, and returns the schedule with its defaults filled in.
///
/// # Errors
/// An argument is out of range, missing, or does not apply to the job.
pub fn new_schedule(
    job: JobKind,
    every_seconds: u64,
    keep: Option<u32>,
    directory: Option<String>,
) -> Result<Schedule, CatalogError> {
    let refuse = |message: &str| Err(CatalogError::usage(message));
    if !(1..=INTERVAL_SECONDS_MAX).contains(&every_seconds) {
        return refuse("--every must be between 1 second and 366 days");
    }
    let keep_max = if job == JobKind::Snapshot { SNAPSHOTS_KEPT_MAX } else { BACKUPS_KEPT_MAX };
    match (job, keep, &directory) {
        (JobKind::Verify, Some(_), _) => refuse("--keep applies only to snapshots and backups"),
        (_, Some(keep), _) if !(1..=keep_max).contains(&keep) => {
            refuse(&format!("--keep must be between 1 and {keep_max}"))
        }
        (JobKind::Snapshot | JobKind::Verify, _, Some(_)) => refuse("--to applies only to backups"),
        (JobKind::Backup, _, None) => refuse("a backup schedule needs --to DIRECTORY"),
        (_, _, Some(path)) if !path.starts_with('/') || path.contains(char::is_control) || path.len() > 1024 => {
            refuse("--to needs an absolute path of at most 1024 bytes, without control characters")
        }
        _ => {
            let keep = keep.or((job == JobKind::Snapshot).then_some(SNAPSHOTS_KEPT_DEFAULT));
            Ok(Schedule { every_seconds, keep, directory, ..Schedule::default() })
        }
    }
}

/// Like [`new_schedule`], but a setting that is not given keeps the value that the volume's schedule has.
///
/// # Errors
/// An argument is out of range, missing, or does not apply to the job.
pub fn changed_schedule(
    volume: &Volume,
    job: JobKind,
    every_seconds: Option<u64>,
    keep: Option<u32>,
    directory: Option<String>,
) -> Result<Schedule, CatalogError> {
    let old = volume.schedules.get(&job);
    let Some(every_seconds) = every_seconds.or(old.map(|old| old.every_seconds)) else {
        return Err(CatalogError::usage("a new schedule needs --every INTERVAL"));
    };
    new_schedule(job, every_seconds, keep.or_else(|| old?.keep), directory.or_else(|| old?.directory.clone()))
}

/// Adds a schedule to a volume. If the job has one, only its settings are replaced, and the result is true.
///
/// # Errors
/// There is no such volume.
pub fn set_schedule(edit: &mut Edit<'_>, volume: &str, job: JobKind, new: &Schedule) -> Result<bool, CatalogError> {
    let created = edit.now;
    let schedules = &mut edit.volume(volume)?.schedules;
    let existed = schedules.contains_key(&job);
    let schedule = schedules.entry(job).or_insert_with(|| Schedule { created, ..Schedule::default() });
    (schedule.every_seconds, schedule.keep) = (new.every_seconds, new.keep);
    schedule.directory.clone_from(&new.directory);
    Ok(existed)
}

/// Removes a schedule. Its snapshots and backups stay.
///
/// # Errors
/// There is no such volume or schedule.
pub fn delete_schedule(edit: &mut Edit<'_>, volume: &str, job: JobKind) -> Result<(), CatalogError> {
    let missing = || {
        CatalogError::of(ErrorKind::NotFound, format!("{volume} has no {} schedule", job_name(job)))
            .next("schedule list")
    };
    edit.volume(volume)?.schedules.remove(&job).map(drop).ok_or_else(missing)
}

/// The node that runs a volume's jobs: an in-sync Secondary if there is one, else the Primary. `None` while the volume
/// has no Primary. A multi-copy volume prefers its Primary, where a verify must run, if that has a current copy.
#[must_use]
pub fn job_runner<'a>(state: &'a ClusterState, volume: &str) -> Option<&'a str> {
    let primary = holder(state, volume).filter(|node| is_online(state, node))?;
    if copy_set(state, volume).is_some() && super::is_in_sync(state, volume, primary) {
        return Some(primary);
    }
    let mut in_sync = state.grants.record(volume)?.counted.iter();
    let secondary = in_sync.find(|(node, incarnation)| *node != primary && is_running(state, node, **incarnation));
    Some(secondary.map_or(primary, |(node, _)| node.as_str()))
}

fn is_running(state: &ClusterState, node: &str, incarnation: Incarnation) -> bool {
    is_online(state, node) && state.start_of(node) == Some(incarnation)
}

/// The node whose running daemon has claimed the schedule's current run.
#[must_use]
pub fn claimed_by<'a>(state: &ClusterState, schedule: &'a Schedule) -> Option<&'a str> {
    let (node, incarnation) = schedule.running_on.as_ref()?;
    is_running(state, node, *incarnation).then_some(node.as_str())
}

/// The time at which a schedule's next run is due. It is in the past if a run was missed or interrupted.
fn due_time(schedule: &Schedule, now: Timestamp) -> Timestamp {
    let (every, created) = (schedule.every_seconds.max(1), schedule.created.0);
    let last = schedule.last_start.unwrap_or(schedule.created).0;
    // A start far in the future was recorded with a wrong clock, and must not suspend the schedule until then.
    if schedule.running_on.is_some() || last > now.0.saturating_add(every.max(60)) {
        return Timestamp(last.min(now.0));
    }
    let elapsed = (i128::from(last) - i128::from(created)).rem_euclid(every.into()) as u64;
    Timestamp(last.saturating_add(every - elapsed))
}

/// The job of a volume that `node` has to start next, with its due time. `None` until the state changes if there is none.
#[must_use]
pub fn next_job(state: &ClusterState, volume: &str, node: &str, now: Timestamp) -> Option<(Timestamp, JobKind)> {
    let record = state.catalog().volumes.get(volume).filter(|it| it.operation.is_none() && !it.needs_resize)?;
    let (is_runner, is_primary) = (job_runner(state, volume)? == node, holder(state, volume) == Some(node));
    let is_claimed = |job| record.schedules.get(&job).is_some_and(|it| claimed_by(state, it).is_some());
    let may_start = |job: &JobKind| match job {
        JobKind::Verify if is_claimed(JobKind::Verify) => false,
        JobKind::Verify if record.is_multi_copy => {
            is_primary && state.grants.record(volume).is_some_and(|grant| grant.counted.len() > 1)
        }
        // Verify needs a peer, and the Primary of a pair is the runner only if there is none.
        JobKind::Verify => is_runner && !is_primary,
        // Both can need the checkpoint image, of which a volume has one.
        JobKind::Snapshot | JobKind::Backup => {
            is_runner
                && !is_claimed(JobKind::Snapshot)
                && !is_claimed(JobKind::Backup)
                && !has_unfinished_snapshot(record)
        }
    };
    record.schedules.iter().filter(|(job, _)| may_start(job)).map(|(job, it)| (due_time(it, now), *job)).min()
}

fn has_unfinished_snapshot(volume: &Volume) -> bool {
    volume.snapshots.values().any(|it| it.state != SnapshotState::Taken || it.parts.values().any(|part| !part.is_ready))
}

/// Claims the next job of a volume for `node`, if one is due.
pub fn claim_job(edit: &mut Edit<'_>, volume: &str, node: &str) {
    let now = edit.now;
    let Some((_, job)) = next_job(edit.state, volume, node, now).filter(|(due, _)| *due <= now) else { return };
    let incarnation = edit.state.start_of(node);
    if let Some(schedule) = edit.catalog.volumes.get_mut(volume).and_then(|it| it.schedules.get_mut(&job)) {
        schedule.last_start = Some(now);
        schedule.running_on = incarnation.map(|incarnation| (node.to_owned(), incarnation));
    }
}

/// Records the result of a run and releases its claim, unless `node` no longer has the claim.
pub fn finish_job(edit: &mut Edit<'_>, volume: &str, job: JobKind, node: &str, result: &Result<String, String>) {
    let Some(schedule) = edit.catalog.volumes.get_mut(volume).and_then(|it| it.schedules.get_mut(&job)) else { return };
    if schedule.running_on.take_if(|(runner, _)| runner.as_str() == node).is_none() {
        return;
    }
    let (Ok(text) | Err(text)) = result;
    let detail: String = single_line(text).chars().take(ERROR_CHARACTERS_MAX).collect();
    schedule.last_error = result.is_err().then(|| detail.clone());
    if result.is_ok() {
        schedule.last_success = Some(edit.now);
    }
    // Snapshots and verify runs have timeline events of their own.
    if job == JobKind::Backup {
        let kind = if result.is_ok() { StorageKind::BackupFinished } else { StorageKind::BackupFailed };
        edit.event(kind, volume, node, &detail);
    }
}

#[cfg(test)]
mod tests;
