//! Checks and stores the settings of schedules.
//!
//! Not here: whether a backup location or a recipient is usable, which the daemon checks first.

use super::schedules::{DAY_SECONDS, covered, snapshot_schedules_of, source_schedule};
use super::snapshot_groups::check_group;
use super::{Catalog, Edit, JobKind, Schedule, ScheduleId, check_name, parse_time_of_day};
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// The longest interval: a leap year.
const INTERVAL_SECONDS_MAX: u64 = 366 * 24 * 3600;
/// The number of scheduled snapshots that are kept without `--keep`.
const SNAPSHOTS_KEPT_DEFAULT: u32 = 24;
/// The largest `--keep` for snapshots. A volume can have 64, and the oldest is deleted after the new one is taken.
const SNAPSHOTS_KEPT_MAX: u32 = 63;
/// The largest `--keep` for backups. A restore opens every file of a chain.
const BACKUPS_KEPT_MAX: u32 = 1000;
/// The most schedules of one job and volume. Each backup schedule holds up to two of the volume's 16 checkpoints.
const SCHEDULES_MAX: usize = 6;
/// The longest name of a schedule. It is a part of the names of its snapshots.
const NAME_BYTES_MAX: usize = 32;
/// The shortest `--stall-timeout`. A backup reports its progress once a second.
const STALL_SECONDS_MIN: u64 = 3;

/// The arguments of `schedule create`. One that is not given keeps the value that the schedule has.
#[derive(Clone, Debug, Default)]
pub struct ScheduleSettings {
    /// The interval between two starts.
    pub every_seconds: Option<u64>,
    /// The time of day in UTC, such as `02:30`.
    pub at: Option<String>,
    /// How many snapshots or backups to keep.
    pub keep: Option<u32>,
    /// The location for backups.
    pub directory: Option<String>,
    /// The other volumes that each snapshot covers.
    pub with: Vec<String>,
    /// The public keys for which backups are encrypted.
    pub recipients: Vec<String>,
    /// How long a backup may make no progress.
    pub stall_seconds: Option<u64>,
    /// The snapshot schedule whose newest snapshot a backup reads.
    pub from_snapshot: Option<String>,
    /// The interval at which a run also checks its backup.
    pub check_every_seconds: Option<u64>,
}

impl ScheduleSettings {
    /// Returns `schedule` with these settings. A new schedule has the interval 0.
    fn applied_to(self, job: JobKind, mut schedule: Schedule) -> Result<Schedule, Error> {
        if let Some(text) = &self.at {
            let invalid = || Error::usage("--at needs a time of day in UTC, such as 02:30");
            schedule.at_seconds = Some(parse_time_of_day(text).ok_or_else(invalid)?);
        }
        let every = self.every_seconds.or(Some(schedule.every_seconds).filter(|old| *old > 0));
        let Some(every) = every.or(schedule.at_seconds.map(|_| DAY_SECONDS)) else {
            return Err(Error::usage("a new schedule needs --every INTERVAL"));
        };
        if self.directory.is_some() && self.directory != schedule.directory {
            (schedule.last_check, schedule.has_damaged_chain) = (None, false);
        }
        let Schedule { every_seconds, keep, directory, .. } =
            new_schedule(job, every, self.keep.or(schedule.keep), self.directory.or(schedule.directory))?;
        Ok(Schedule {
            every_seconds,
            keep,
            directory,
            with: if self.with.is_empty() { schedule.with } else { self.with },
            recipients: if self.recipients.is_empty() { schedule.recipients } else { self.recipients },
            stall_seconds: self.stall_seconds.or(schedule.stall_seconds),
            from_snapshot: self.from_snapshot.or(schedule.from_snapshot),
            check_every_seconds: self.check_every_seconds.or(schedule.check_every_seconds),
            ..schedule
        })
    }
}

/// Creates a schedule, or changes the given settings of one. Returns the schedule.
///
/// # Errors
/// There is no such volume, a setting is invalid, or the schedule conflicts with another one.
pub fn change_schedule(
    edit: &mut Edit<'_>,
    volume: &str,
    id: &ScheduleId,
    settings: &ScheduleSettings,
) -> Result<Schedule, Error> {
    let old = edit.catalog.volume(volume)?.schedule(id).cloned();
    let old = old.unwrap_or_else(|| Schedule { created: edit.now, ..Schedule::default() });
    let new = settings.clone().applied_to(id.job, old)?;
    check_settings(id, &new)?;
    check_beside_others(&edit.catalog, volume, id, &new)?;
    edit.volume(volume)?.insert_schedule(id, new.clone());
    Ok(new)
}

/// Whether a change of a backup schedule could delete a backup sooner. Each extra run does that, and a new time of day or a
/// longer interval can make a run due at once. So the new times must be among the old ones.
#[must_use]
pub fn shortens_retention(old: &Schedule, new: &Schedule) -> bool {
    let adds_times = new.at_seconds != old.at_seconds || !new.every_seconds.is_multiple_of(old.every_seconds);
    new.keep.is_some_and(|keep| adds_times || old.keep.is_none_or(|old| keep < old))
}

/// Removes a schedule. Its snapshots and backups stay.
///
/// # Errors
/// There is no such volume or schedule.
pub fn remove_schedule(edit: &mut Edit<'_>, volume: &str, id: &ScheduleId) -> Result<(), Error> {
    let missing = || {
        Error::of(ErrorKind::NotFound, format!("{volume} has no {} schedule", id.to_string().escape_debug()))
            .next("schedule list")
    };
    edit.volume(volume)?.remove_schedule(id).map(drop).ok_or_else(missing)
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
) -> Result<Schedule, Error> {
    let refuse = |message: &str| Err(Error::usage(message));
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
        (_, _, Some(path))
            if !(path.starts_with('/') || is_url(path)) || path.contains(char::is_control) || path.len() > 1024 =>
        {
            refuse("--to needs an absolute path of at most 1024 bytes, without control characters")
        }
        _ => {
            let keep = keep.or((job == JobKind::Snapshot).then_some(SNAPSHOTS_KEPT_DEFAULT));
            Ok(Schedule { every_seconds, keep, directory, ..Schedule::default() })
        }
    }
}

fn is_url(location: &str) -> bool {
    location.starts_with("s3://")
}

pub(super) fn components(location: &str) -> impl Iterator<Item = &str> {
    location.split('/').filter(|it| !["", "."].contains(it))
}

fn has_backup_options(schedule: &Schedule) -> bool {
    !schedule.recipients.is_empty() || schedule.stall_seconds.is_some() || schedule.from_snapshot.is_some()
}

/// Checks the settings that [`new_schedule`] does not know.
fn check_settings(id: &ScheduleId, schedule: &Schedule) -> Result<(), Error> {
    id.name.iter().chain(&schedule.from_snapshot).try_for_each(|name| check_name("schedule", name))?;
    let refuse = |message: &str| Err(Error::usage(message));
    let every = schedule.every_seconds;
    if id.name.as_ref().is_some_and(|name| name.len() > NAME_BYTES_MAX) {
        refuse(&format!("a name may have at most {NAME_BYTES_MAX} bytes"))
    } else if schedule.at_seconds.is_some() && !every.is_multiple_of(DAY_SECONDS) && !DAY_SECONDS.is_multiple_of(every)
    {
        refuse("--at needs an interval of whole days, or one that divides a day, such as 6h")
    } else if id.job != JobKind::Snapshot && !schedule.with.is_empty() {
        refuse("--with applies only to snapshots; back up each volume with --from-snapshot")
    } else if id.job != JobKind::Backup && has_backup_options(schedule) {
        refuse("--encrypt-to, --from-snapshot and --stall-timeout apply only to backups")
    } else if schedule
        .check_every_seconds
        .is_some_and(|it| id.job != JobKind::Backup || !(1..=INTERVAL_SECONDS_MAX).contains(&it))
    {
        refuse("--check-every applies only to backups, and must be between 1 second and 366 days")
    } else if schedule.stall_seconds.is_some_and(|it| it < STALL_SECONDS_MIN) {
        refuse(&format!("--stall-timeout must be at least {STALL_SECONDS_MIN} seconds"))
    } else {
        Ok(())
    }
}

fn check_beside_others(catalog: &Catalog, volume: &str, id: &ScheduleId, new: &Schedule) -> Result<(), Error> {
    let refuse = |kind, message: String| Err(Error::of(kind, message).next("schedule list"));
    let others: Vec<_> =
        catalog.volume(volume)?.all_schedules().filter(|(it, _)| it.job == id.job && it != id).collect();
    if others.len() >= SCHEDULES_MAX {
        return refuse(
            ErrorKind::NoSpace,
            format!("{volume} has {SCHEDULES_MAX} schedules for this job, which is the limit; delete one"),
        );
    }
    if let Some(location) = &new.directory
        && let Some((other, _)) = others
            .iter()
            .find(|(_, it)| it.directory.as_deref().is_some_and(|it| components(it).eq(components(location))))
    {
        return refuse(
            ErrorKind::Conflict,
            format!(
                "the schedule {other} of {volume} already writes to {location}, and one schedule would delete the backups of the other; give each its own subdirectory"
            ),
        );
    }
    if let Some(name) = new.from_snapshot.as_ref().filter(|_| source_schedule(catalog, volume, new).is_none()) {
        return refuse(
            ErrorKind::NotFound,
            format!("no snapshot schedule named {name} covers {volume}; create that first"),
        );
    }
    check_group(catalog, volume, &new.with)?;
    for name in covered(volume, new).filter(|_| id.job == JobKind::Snapshot) {
        let others = snapshot_schedules_of(catalog, name).filter(|(owner, other, _)| *owner != volume || other != id);
        let kept: u32 = others.filter_map(|(.., it)| it.keep).chain(new.keep).sum();
        if kept > SNAPSHOTS_KEPT_MAX {
            return refuse(
                ErrorKind::NoSpace,
                format!(
                    "the schedules would keep {kept} snapshots of {name}, and the limit is {SNAPSHOTS_KEPT_MAX}; lower a --keep"
                ),
            );
        }
    }
    Ok(())
}
