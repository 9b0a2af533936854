//! The warnings about scheduled jobs that fail, hang or do not start.

use super::{Code, Finding};
use crate::catalog::{JobKind, Schedule, Volume, claimed_by, format_age, holder, last_good_backup, next_start};
use crate::state::ClusterState;
use crate::status::Timestamp;

/// A run may take one interval, and at least this long, before it is overdue.
const RUN_SECONDS_MIN: u64 = 60;

/// Warnings about the schedules of all volumes. A volume without a Primary runs no jobs, and has none unless that
/// holds up its backups or the snapshots of other volumes.
#[must_use]
pub fn of_schedules(state: &ClusterState, now: Timestamp) -> Vec<Finding> {
    let mut found = Vec::new();
    for (name, volume) in &state.catalog.volumes {
        let mut lacks_backups = false;
        for (id, schedule) in volume.all_schedules() {
            let job = id.to_string();
            let is_served = |volume: &str| holder(state, volume).is_some();
            let is_stopped = |volume: &str| state.catalog.volumes.contains_key(volume) && !is_served(volume);
            let own =
                || of_schedule(name, &job, schedule, claimed_by(state, schedule), now).filter(|_| is_served(name));
            let is_waiting = id.job == JobKind::Backup && !is_served(name) && !volume.has_only_snapshots;
            let missed = || of_stopped_volume(name, &job, schedule, now).filter(|_| is_waiting);
            let warning = of_group(name, &job, schedule, &is_stopped, now).or_else(own).or_else(missed);
            lacks_backups |= id.job == JobKind::Backup && warning.is_some();
            found.extend(warning);
        }
        found.extend(lacks_backups.then(|| of_backup_age(name, volume, now)));
    }
    found
}

fn of_backup_age(name: &str, volume: &Volume, now: Timestamp) -> Finding {
    let fact = match last_good_backup(volume).map(|at| format_age(now.0.saturating_sub(at.0))) {
        Some(age) => format!("the last good backup is {age} old"),
        None => "the cluster knows no good backup".to_owned(),
    };
    let rule = "a restore returns only the writes that a backup has";
    Code::Schedule.finding(name, fact, rule, format!("shimai schedule list {name}"))
}

/// The warning about a due snapshot of several volumes, of which only some have a Primary.
fn of_group(
    owner: &str,
    job: &str,
    schedule: &Schedule,
    is_stopped: &dyn Fn(&str) -> bool,
    now: Timestamp,
) -> Option<Finding> {
    let volumes = || std::iter::once(owner).chain(schedule.with.iter().map(String::as_str));
    let stopped = volumes().find(|it| is_stopped(it))?;
    let served = volumes().find(|it| !is_stopped(it))?;
    (next_start(schedule) < now).then(|| {
        Code::Schedule.finding(
            served,
            format!("the scheduled {job} of {owner} waits for {stopped}, which has no Primary"),
            "a schedule with --with takes the snapshots of all its volumes or of none",
            format!("shimai why {stopped}"),
        )
    })
}

fn of_schedule(volume: &str, job: &str, schedule: &Schedule, runner: Option<&str>, now: Timestamp) -> Option<Finding> {
    let since_start = seconds_since_start(schedule, now);
    let run_seconds = schedule.every_seconds.max(RUN_SECONDS_MIN);
    let (fact, rule) = match (runner, &schedule.last_error) {
        (Some(node), _) if since_start > run_seconds => (
            format!("the scheduled {job} has been running on {node} for longer than its interval"),
            "the next run waits for this one, which may hang",
        ),
        (_, Some(error)) => {
            (format!("the last scheduled {job} failed: {error}"), "a failed job runs again at its next interval")
        }
        (None, None) if is_overdue(schedule, now) => (
            format!("the scheduled {job} is overdue"),
            "a job waits for other jobs and changes of its volume, and a verify needs two copies in sync",
        ),
        _ => return None,
    };
    Some(Code::Schedule.finding(volume, fact, rule, format!("shimai schedule list {volume}")))
}

/// The warning about a backup of a volume without a Primary that is overdue.
fn of_stopped_volume(stopped: &str, job: &str, schedule: &Schedule, now: Timestamp) -> Option<Finding> {
    is_overdue(schedule, now).then(|| {
        Code::Schedule.finding(
            stopped,
            format!("the scheduled {job} is overdue"),
            "a volume without a Primary gets no backups, so its last writes may be in none; start it, or delete its schedule",
            format!("shimai why {stopped}"),
        )
    })
}

fn seconds_since_start(schedule: &Schedule, now: Timestamp) -> u64 {
    now.0.saturating_sub(schedule.last_start.unwrap_or(schedule.created).0)
}

/// Whether the next run should have started and ended by now.
fn is_overdue(schedule: &Schedule, now: Timestamp) -> bool {
    let every = schedule.every_seconds;
    seconds_since_start(schedule, now) > every.saturating_add(every.max(RUN_SECONDS_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_is_that_of_the_newest_backup_without_known_damage() {
        let newest =
            crate::catalog::NewestBackup { checkpoint: 0, node: "a".into(), location: "/b/data/000002".into() };
        let mut volume = Volume { newest_backup: Some(newest), ..Volume::default() };
        let now = Timestamp(last_good_backup(&volume).unwrap().0 + 47 * 3600);
        for (name, has_damaged_chain, expected) in [
            ("a", true, "the last good backup is 47h old"),
            ("b", true, "the cluster knows no good backup"),
            ("c", false, "the last good backup is 2m old"),
        ] {
            let directory = Some(format!("/{name}"));
            let last_success = Some(Timestamp(now.0 - 150));
            let schedule = Schedule { directory, last_success, has_damaged_chain, ..Schedule::default() };
            volume.named_schedules.entry(JobKind::Backup).or_default().insert(name.into(), schedule);
            assert_eq!(of_backup_age("data", &volume, now).fact, expected);
        }
    }

    #[test]
    fn due_snapshot_of_a_group_warns_while_only_some_volumes_are_stopped() {
        let schedule = Schedule { every_seconds: 100, with: vec!["log".into()], ..Schedule::default() };
        for (stopped, now, expected) in
            [("log", 101, "data"), ("data", 101, "log"), ("log", 99, ""), ("data log", 101, ""), ("", 101, "")]
        {
            let found = of_group("data", "snapshot", &schedule, &|name| stopped.contains(name), Timestamp(now));
            assert_eq!(found.map(|it| it.subject).unwrap_or_default(), expected);
        }
    }

    #[test]
    fn backup_of_a_stopped_volume_warns_after_a_whole_missed_interval() {
        let schedule = Schedule { every_seconds: 100, last_start: Some(Timestamp(1000)), ..Schedule::default() };
        let warns = |now| of_stopped_volume("data", "backup", &schedule, Timestamp(now)).is_some();
        assert_eq!([1200, 1201].map(warns), [false, true]);
    }

    #[test]
    fn job_warns_when_it_fails_hangs_or_misses_a_whole_interval() {
        for (runner, error, now, expected) in [
            (None, None, 1200, ""),
            (None, None, 0, ""),
            (None, None, 1201, "the scheduled backup is overdue"),
            (Some("b"), None, 1100, ""),
            (Some("b"), None, 1101, "the scheduled backup has been running on b for longer than its interval"),
            (None, Some("no room"), 1001, "the last scheduled backup failed: no room"),
        ] {
            let last_start = Some(Timestamp(1000));
            let last_error = error.map(str::to_owned);
            let schedule = Schedule { every_seconds: 100, last_start, last_error, ..Schedule::default() };
            let found = of_schedule("data", "backup", &schedule, runner, Timestamp(now));
            assert_eq!(found.map(|it| it.fact).unwrap_or_default(), expected);
        }
    }
}
