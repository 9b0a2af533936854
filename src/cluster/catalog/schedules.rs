//! Schedules: when a volume's snapshots, backups and verify runs are due, and which node runs them.
//!
//! Runs are due at whole intervals after the schedule's creation or its time of day, so they do not drift, and missed
//! runs collapse into one.
//!
//! A node claims a run in a transaction, so only one node starts it. The claim of a daemon that has stopped is
//! void, and its run is due again.

use super::create::is_finished;
use super::snapshot_retention::newest_of_series;
use super::{Catalog, Edit, JobKind, Schedule, ScheduleId, Snapshot, copy_set, holder, is_online};
use crate::state::ClusterState;
use crate::state::timeline::EventKind;
use crate::status::Timestamp;
use shimai_model::member::Incarnation;
use shimai_model::text::single_line;

pub(super) const DAY_SECONDS: u64 = 24 * 3600;
/// The number of characters of an error that are stored in the log.
const ERROR_CHARACTERS_MAX: usize = 500;

/// How long a snapshot schedule leaves the next claim to one that has waited longer.
const YIELD_SECONDS: u64 = 2;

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

pub(super) fn is_running(state: &ClusterState, node: &str, incarnation: Incarnation) -> bool {
    is_online(state, node) && state.start_of(node) == Some(incarnation)
}

/// The node whose running daemon has claimed the schedule's current run.
#[must_use]
pub fn claimed_by<'a>(state: &ClusterState, schedule: &'a Schedule) -> Option<&'a str> {
    let (node, incarnation) = schedule.running_on.as_ref()?;
    is_running(state, node, *incarnation).then_some(node.as_str())
}

/// The snapshot schedules that cover a volume, each with the volume that it belongs to.
pub fn snapshot_schedules_of<'a>(
    catalog: &'a Catalog,
    volume: &'a str,
) -> impl Iterator<Item = (&'a str, ScheduleId, &'a Schedule)> {
    let all = catalog
        .volumes
        .iter()
        .flat_map(|(owner, record)| record.all_schedules().map(move |(id, schedule)| (owner.as_str(), id, schedule)));
    all.filter(move |(owner, id, it)| id.job == JobKind::Snapshot && covered(owner, it).any(|name| name == volume))
}

/// The volumes that a schedule of `owner` works on.
pub(super) fn covered<'a>(owner: &'a str, schedule: &'a Schedule) -> impl Iterator<Item = &'a str> {
    std::iter::once(owner).chain(schedule.with.iter().map(String::as_str))
}

/// The snapshot schedule that a backup schedule of `volume` reads from. One of the volume itself comes first.
pub(super) fn source_schedule<'a>(
    catalog: &'a Catalog,
    volume: &'a str,
    backup: &Schedule,
) -> Option<(&'a str, ScheduleId, &'a Schedule)> {
    let wanted = ScheduleId::new(JobKind::Snapshot, Some(backup.from_snapshot.as_deref()?));
    snapshot_schedules_of(catalog, volume).filter(|(_, id, _)| *id == wanted).min_by_key(|(owner, ..)| *owner != volume)
}

fn source_snapshot<'a>(catalog: &'a Catalog, volume: &str, backup: &Schedule) -> Option<&'a Snapshot> {
    let (owner, id, _) = source_schedule(catalog, volume, backup)?;
    newest_of_series(catalog.volumes.get(volume)?, &id.series(owner, volume))
}

/// The first regular time of a schedule after its last start.
#[must_use]
pub fn next_start(schedule: &Schedule) -> Timestamp {
    let after = |time: u64, origin: u64, every: u64| {
        let elapsed = (i128::from(time) - i128::from(origin)).rem_euclid(every.into()) as u64;
        time.saturating_add(every - elapsed)
    };
    let created = schedule.created.0;
    let origin = schedule.at_seconds.map_or(created, |at| after(created, at.into(), DAY_SECONDS));
    Timestamp(after(schedule.last_start.map_or(created, |it| it.0), origin, schedule.every_seconds.max(1)))
}

/// The time at which a schedule's next run is due. It is in the past if a run was missed or interrupted.
fn due_time(schedule: &Schedule, now: Timestamp) -> Timestamp {
    let last = schedule.last_start.unwrap_or(schedule.created).0;
    // A start far in the future was recorded with a wrong clock, and must not suspend the schedule until then.
    if schedule.running_on.is_some() || last > now.0.saturating_add(schedule.every_seconds.max(60)) {
        return Timestamp(last.min(now.0));
    }
    next_start(schedule)
}

/// The job of a volume that `node` has to start next, with its due time. `None` until the state changes if there is none.
#[must_use]
pub fn next_job(state: &ClusterState, volume: &str, node: &str, now: Timestamp) -> Option<(Timestamp, JobKind)> {
    next_run(state, volume, node, now).map(|(due, id)| (due, id.job))
}

fn next_run(state: &ClusterState, volume: &str, node: &str, now: Timestamp) -> Option<(Timestamp, ScheduleId)> {
    let record = state
        .catalog
        .volumes
        .get(volume)
        .filter(|it| it.operation.is_none() && it.restore.is_none() && !it.needs_resize)?;
    let runner = job_runner(state, volume)?;
    let is_primary = holder(state, volume) == Some(node);
    let is_verifying =
        || record.all_schedules().any(|(id, it)| id.job == JobKind::Verify && claimed_by(state, it).is_some());
    let may_start = |job: JobKind, schedule: &Schedule| match job {
        JobKind::Verify if is_verifying() => false,
        JobKind::Verify if record.is_multi_copy => {
            is_primary && state.grants.record(volume).is_some_and(|grant| grant.counted.len() > 1)
        }
        // Verify needs a peer, and the Primary of a pair is the runner only if there is none.
        JobKind::Verify => runner == node && !is_primary,
        JobKind::Snapshot => runner == node && !covered(volume, schedule).any(|it| delays_snapshots(state, it)),
        JobKind::Backup => backup_runner(state, volume, schedule, runner, now) == Some(node),
    };
    let ready = record.all_schedules().filter(|(id, it)| claimed_by(state, it).is_none() && may_start(id.job, it));
    ready.map(|(id, it)| (start_time(&state.catalog, volume, id.job, it, now), id)).min()
}

/// The due time, or a little later for a snapshot schedule that has just run while another of its volumes has waited longer.
/// The two can have different runners, and the one that sees the end of a run first would win every claim.
fn start_time(catalog: &Catalog, volume: &str, job: JobKind, schedule: &Schedule, now: Timestamp) -> Timestamp {
    let due = due_time(schedule, now);
    let mut rivals = covered(volume, schedule).flat_map(|it| snapshot_schedules_of(catalog, it));
    match schedule.last_success.filter(|end| job == JobKind::Snapshot && due <= *end && *end <= now) {
        Some(end) if rivals.any(|(.., it)| due_time(it, now) < due) => Timestamp(end.0 + YIELD_SECONDS),
        _ => due,
    }
}

/// Whether a scheduled snapshot has to wait for a volume. One that no longer exists makes the run fail instead.
fn delays_snapshots(state: &ClusterState, volume: &str) -> bool {
    state.catalog.volumes.get(volume).is_some_and(|record| {
        record.operation.is_some()
            || record.restore.is_some()
            || record.needs_resize
            || job_runner(state, volume).is_none()
            || !record.snapshots.values().all(is_finished)
            || snapshot_schedules_of(&state.catalog, volume).any(|(.., it)| claimed_by(state, it).is_some())
    })
}

/// The node that takes a backup, which is `usual` if possible. `None` while the backup waits for a new snapshot.
fn backup_runner<'a>(
    state: &'a ClusterState,
    volume: &str,
    backup: &Schedule,
    usual: &'a str,
    now: Timestamp,
) -> Option<&'a str> {
    let Some((.., source)) = source_schedule(&state.catalog, volume, backup) else { return Some(usual) };
    // With equal times of day, the backup must not take the snapshot of the day before.
    let running_seconds = if source.running_on.is_some() { source.every_seconds } else { 0 };
    let is_awaited = next_start(source).0.saturating_sub(running_seconds) <= due_time(backup, now).0;
    let snapshot = source_snapshot(&state.catalog, volume, backup)?;
    if is_awaited || backup.running_on.is_none() && backup.snapshot_id == Some(snapshot.id) {
        return None;
    }
    let copies = &state.catalog.volumes.get(volume)?.copies;
    let nodes = snapshot.parts.keys().filter(|node| is_online(state, node) && copies.contains_key(*node));
    nodes.map(String::as_str).min_by_key(|node| *node != usual)
}

/// Claims the next job of a volume for `node`, if one is due.
pub fn claim_job(edit: &mut Edit<'_>, volume: &str, node: &str) {
    let state = edit.state;
    let now = edit.now;
    let Some((_, id)) = next_run(state, volume, node, now).filter(|(due, _)| *due <= now) else { return };
    if let Some(schedule) = edit.catalog.volumes.get_mut(volume).and_then(|it| it.schedule_mut(&id)) {
        schedule.last_start = Some(now);
        schedule.running_on = state.start_of(node).map(|incarnation| (node.to_owned(), incarnation));
        schedule.snapshot_id = source_snapshot(&state.catalog, volume, schedule).map(|snapshot| snapshot.id);
    }
}

/// Records the result of a run and releases its claim, unless `node` no longer has the claim.
pub fn finish_run<E: ToString>(
    edit: &mut Edit<'_>,
    volume: &str,
    id: &ScheduleId,
    node: &str,
    result: &Result<String, E>,
) {
    let Some(schedule) = edit.catalog.volumes.get_mut(volume).and_then(|it| it.schedule_mut(id)) else { return };
    if schedule.running_on.take_if(|(runner, _)| runner.as_str() == node).is_none() {
        return;
    }
    let text = result.as_ref().map_or_else(E::to_string, String::clone);
    let detail: String = single_line(&text).chars().take(ERROR_CHARACTERS_MAX).collect();
    schedule.last_error = result.is_err().then(|| detail.clone());
    if result.is_ok() {
        schedule.last_success = Some(edit.now);
    } else {
        schedule.snapshot_id = None;
    }
    // Snapshots and verify runs have timeline events of their own.
    if id.job == JobKind::Backup {
        let kind = if result.is_ok() { EventKind::BackupFinished } else { EventKind::BackupFailed };
        edit.event(kind, volume, node, &detail);
    }
}

#[cfg(test)]
mod tests;
