//! Tests of the settings of schedules, and of when and where they run.

use std::collections::BTreeMap;

use super::*;
use crate::catalog::{
    GrantChange, Operation, ScheduleSettings, SnapshotPart, SnapshotRetention, SnapshotState, Volume, VolumeCopy,
    change_schedule, new_schedule, remove_schedule,
};
use crate::grants::{GrantEntry, Grantee};
use crate::state::{Entry, LeaderId, Member, MemberKind};
use shimai_model::Error;

const CREATED: u64 = 1000;

fn change(state: &mut ClusterState, now: u64, change: impl FnOnce(&mut Edit<'_>)) {
    let mut edit = Edit::new(state, Timestamp(now), now);
    change(&mut edit);
    if let Some(entry) = edit.into_entry(state.catalog.version + 1, "a") {
        state.apply(LeaderId::default(), &entry).unwrap();
    }
}

/// A volume `data` that is Primary on `a` and in sync on `b`, with each job due every 100 seconds.
fn cluster(jobs: &[JobKind]) -> ClusterState {
    let mut state = ClusterState::default();
    let incarnation = Incarnation { counter: 1, random: 1 };
    for (number, node) in (1..).zip(["a", "b", "c"]) {
        let kind = MemberKind::Node;
        let addresses = Vec::new();
        let fingerprint = String::new();
        let member = Member { number, kind, addresses, fingerprint, incarnation: Some(incarnation) };
        state.members.insert(node.into(), member);
        state.status.nodes.entry(node.into()).or_default().is_member = true;
    }
    change(&mut state, CREATED, |edit| {
        edit.catalog.volumes.insert("data".into(), Volume::default());
        edit.change_grant("data", GrantChange::Seed { nodes: ["a".into(), "b".into()].into(), generation: 0x100 });
        for job in jobs {
            let schedule = Schedule { every_seconds: 100, created: edit.now, ..Schedule::default() };
            edit.volume("data").unwrap().schedules.insert(*job, schedule);
        }
    });
    let grantee = Grantee { node: "a".into(), incarnation };
    let after = state.grants.record("data").unwrap().epoch;
    let entry =
        GrantEntry::Grant { grantee, after, generations: BTreeMap::from([(0, 0x200)]), expiry_checked_by: None };
    state.apply(LeaderId::default(), &Entry::Grant { resource: "data".into(), entry }).unwrap();
    state
}

fn next(state: &ClusterState, node: &str, now: u64) -> Option<(u64, JobKind)> {
    next_job(state, "data", node, Timestamp(now)).map(|(due, job)| (due.0, job))
}

fn schedule(state: &ClusterState, job: JobKind) -> &Schedule {
    &state.catalog.volumes["data"].schedules[&job]
}

fn claim_on_all(state: &mut ClusterState, now: u64) {
    for node in ["a", "b", "c"] {
        change(state, now, |edit| claim_job(edit, "data", node));
    }
}

#[test]
fn run_is_claimed_once_by_the_secondary_and_missed_runs_collapse() {
    let mut state = cluster(&[JobKind::Backup]);
    claim_on_all(&mut state, 1099);
    assert_eq!((next(&state, "a", 1099), next(&state, "b", 1099)), (None, Some((1100, JobKind::Backup))));
    claim_on_all(&mut state, 1450);
    assert_eq!(claimed_by(&state, schedule(&state, JobKind::Backup)), Some("b"));
    assert_eq!(next(&state, "b", 9999), None);
    change(&mut state, 1460, |edit| {
        finish_run::<String>(edit, "data", &JobKind::Backup.into(), "b", &Ok("done".into()))
    });
    assert_eq!(schedule(&state, JobKind::Backup).last_success, Some(Timestamp(1460)));
    assert_eq!(next(&state, "b", 1460), Some((1500, JobKind::Backup)));
}

#[test]
fn run_of_a_restarted_daemon_moves_to_the_primary_and_its_late_result_is_ignored() {
    let mut state = cluster(&[JobKind::Backup]);
    claim_on_all(&mut state, 1100);
    state.members.get_mut("b").unwrap().incarnation = Some(Incarnation { counter: 2, random: 1 });
    claim_on_all(&mut state, 1110);
    change(&mut state, 1120, |edit| {
        finish_run::<String>(edit, "data", &JobKind::Backup.into(), "b", &Ok("late".into()))
    });
    assert_eq!(claimed_by(&state, schedule(&state, JobKind::Backup)), Some("a"));
    change(&mut state, 1130, |edit| finish_run(edit, "data", &JobKind::Backup.into(), "a", &Err("é\n".repeat(900))));
    let Schedule { last_success, last_error, .. } = schedule(&state, JobKind::Backup).clone();
    assert_eq!((last_success, last_error.unwrap().chars().count()), (None, ERROR_CHARACTERS_MAX));
}

#[test]
fn jobs_wait_for_operations_and_for_a_peer_but_not_for_a_backup() {
    let mut state = cluster(&[JobKind::Snapshot, JobKind::Backup, JobKind::Verify]);
    change(&mut state, 1050, |edit| edit.volume("data").unwrap().operation = Some(Operation::default()));
    assert_eq!(next(&state, "b", 1100), None);
    change(&mut state, 1050, |edit| edit.volume("data").unwrap().operation = None);
    claim_on_all(&mut state, 1100);
    for job in [JobKind::Backup, JobKind::Verify] {
        assert_eq!(next(&state, "b", 1100), Some((1100, job)));
        claim_on_all(&mut state, 1100);
    }
    change(&mut state, 1300, |edit| {
        finish_run::<String>(edit, "data", &JobKind::Snapshot.into(), "b", &Ok(String::new()))
    });
    assert_eq!(next(&state, "b", 1300), Some((1200, JobKind::Snapshot)));

    let mut state = cluster(&[JobKind::Verify]);
    state.status.nodes.get_mut("b").unwrap().is_member = false;
    assert_eq!((job_runner(&state, "data"), next(&state, "a", 1100)), (Some("a"), None));
}

#[test]
fn start_recorded_by_a_wrong_clock_does_not_suspend_the_schedule() {
    let due = |last| {
        let created = Timestamp(CREATED);
        let last_start = Some(Timestamp(last));
        due_time(&Schedule { every_seconds: 100, created, last_start, ..Schedule::default() }, Timestamp(1205)).0
    };
    assert_eq!([due(1200), due(1210), due(900_000), due(950)], [1300, 1300, 1205, 1000]);
}

#[test]
fn schedule_created_while_the_clock_was_ahead_runs_after_the_correction() {
    let mut state = cluster(&[JobKind::Snapshot]);
    assert_eq!(next(&state, "b", 50), Some((50, JobKind::Snapshot)));
    claim_on_all(&mut state, 50);
    change(&mut state, 51, |edit| {
        finish_run::<String>(edit, "data", &JobKind::Snapshot.into(), "b", &Ok(String::new()))
    });
    assert_eq!(next(&state, "b", 51), Some((100, JobKind::Snapshot)));
}

/// Runs `schedule create data JOB --name NAME`. A refused change is not committed.
fn set(
    state: &mut ClusterState,
    job: JobKind,
    name: &str,
    fill: impl FnOnce(&mut ScheduleSettings),
) -> Result<Schedule, Error> {
    let mut settings = ScheduleSettings::default();
    let mut result = None;
    fill(&mut settings);
    change(state, CREATED, |edit| {
        result = Some(change_schedule(edit, "data", &ScheduleId::new(job, Some(name)), &settings))
    });
    result.unwrap()
}

#[test]
fn changing_one_setting_keeps_the_others() {
    let mut state = cluster(&[JobKind::Backup]);
    let mut changed = |every, keep, to: Option<&str>| {
        let given = (every, keep, to.map(str::to_owned));
        let new = set(&mut state, JobKind::Backup, "default", |it| (it.every_seconds, it.keep, it.directory) = given)
            .unwrap();
        (new.every_seconds, new.keep.unwrap(), new.directory.unwrap())
    };
    changed(Some(60), Some(7), Some("/a"));
    assert_eq!(changed(Some(5), None, None), (5, 7, "/a".into()));
    assert_eq!(changed(None, Some(9), None), (5, 9, "/a".into()));
    assert_eq!(changed(None, None, Some("s3://b")), (5, 9, "s3://b".into()));
    assert_eq!(set(&mut state, JobKind::Snapshot, "default", |it| it.keep = Some(9)).unwrap_err().exit_code(), 1);
}

#[test]
fn runs_keep_their_time_of_day_after_a_late_start() {
    const HOUR: u64 = 3600;
    // The schedule is created at 05:00, and runs at 02:00. All values are hours.
    for (every, last, expected) in
        [(24, None, 26), (24, Some(31), 50), (6, None, 8), (168, None, 26), (168, Some(99), 194)]
    {
        let created = Timestamp(5 * HOUR);
        let last_start = last.map(|hours: u64| Timestamp(hours * HOUR));
        let schedule = Schedule {
            every_seconds: every * HOUR,
            at_seconds: Some(7200),
            created,
            last_start,
            ..Schedule::default()
        };
        assert_eq!(next_start(&schedule).0, expected * HOUR, "every {every}, last {last:?}");
    }
}

#[test]
fn snapshot_schedules_that_are_due_together_run_in_turn() {
    let mut state = cluster(&[JobKind::Snapshot]);
    let daily = ScheduleId::new(JobKind::Snapshot, Some("daily"));
    set(&mut state, JobKind::Snapshot, "daily", |it| it.every_seconds = Some(100)).unwrap();
    claim_on_all(&mut state, 1100);
    assert_eq!(next(&state, "b", 1100), None);
    change(&mut state, 1250, |edit| {
        finish_run::<String>(edit, "data", &JobKind::Snapshot.into(), "b", &Ok(String::new()))
    });
    assert_eq!(next_run(&state, "data", "b", Timestamp(1250)), Some((Timestamp(1100), daily.clone())));
    change(&mut state, 1250, |edit| remove_schedule(edit, "data", &daily).unwrap());
    assert!(state.catalog.volumes["data"].named_schedules.is_empty());
}

#[test]
fn schedule_that_conflicts_with_another_or_with_its_job_is_refused() {
    let mut state = cluster(&[JobKind::Snapshot, JobKind::Backup]);
    set(&mut state, JobKind::Snapshot, "default", |it| it.keep = Some(40)).unwrap();
    set(&mut state, JobKind::Backup, "default", |it| it.directory = Some("/a".into())).unwrap();
    let mut check = |job, fill: fn(&mut ScheduleSettings), expected: &str| {
        let error = set(&mut state, job, "daily", |it| {
            it.at = Some("02:00".into());
            fill(it);
        });
        assert!(error.as_ref().is_err_and(|it| it.message.contains(expected)), "{expected}: {error:?}");
    };
    check(JobKind::Snapshot, |_| (), "would keep 64 snapshots");
    check(JobKind::Snapshot, |it| it.with = vec!["data".into()], "named twice");
    check(JobKind::Snapshot, |it| it.with = vec!["log".into()], "no volume");
    check(JobKind::Backup, |it| it.directory = Some("/a/".into()), "already writes to");
    check(JobKind::Backup, |it| (it.directory, it.from_snapshot) = (Some("/b".into()), Some("x".into())), "named x");
    check(JobKind::Verify, |it| it.every_seconds = Some(5 * 3600), "divides a day");
    check(JobKind::Verify, |it| it.stall_seconds = Some(60), "only to backups");
}

#[test]
fn backup_from_a_snapshot_waits_for_a_new_one_runs_on_its_node_and_keeps_it_from_expiring() {
    let mut state = cluster(&[JobKind::Snapshot, JobKind::Backup]);
    set(&mut state, JobKind::Snapshot, "default", |it| it.keep = Some(1)).unwrap();
    set(&mut state, JobKind::Backup, "default", |it| {
        (it.directory, it.from_snapshot) = (Some("/a".into()), Some("default".into()))
    })
    .unwrap();
    let end_snapshot_run = |state: &mut ClusterState, id: u64| {
        change(state, 1100, |edit| {
            let parts = [("a".into(), SnapshotPart { is_ready: true, ..SnapshotPart::default() })].into();
            let volume = edit.volume("data").unwrap();
            let name = format!("s{id}");
            let state = SnapshotState::Taken;
            volume.copies.insert("a".into(), VolumeCopy::default());
            volume.snapshots.insert(
                name.clone(),
                Snapshot { id, sequence: id, state, parts, is_scheduled: true, ..Snapshot::default() },
            );
            SnapshotRetention::new("data", volume, Default::default(), &name).delete_expired(edit);
            finish_run::<String>(edit, "data", &JobKind::Snapshot.into(), "b", &Ok(name));
        });
        state.catalog.volumes["data"].snapshots.values().map(|it| it.id).collect::<Vec<_>>()
    };
    end_snapshot_run(&mut state, 1);
    claim_on_all(&mut state, 1101);
    assert_eq!(next(&state, "a", 1101), None, "the snapshot of the same time comes first");
    assert_eq!(end_snapshot_run(&mut state, 2), [2]);
    claim_on_all(&mut state, 1102);
    assert_eq!(claimed_by(&state, schedule(&state, JobKind::Backup)), Some("a"));
    assert_eq!(end_snapshot_run(&mut state.clone(), 3), [2, 3]);
    change(&mut state, 1103, |edit| {
        finish_run::<String>(edit, "data", &JobKind::Backup.into(), "a", &Ok(String::new()))
    });
    let mut held = state.clone();
    change(&mut held, 1104, |edit| {
        crate::catalog::hold_snapshot(edit, "data", "s2", "a", 7).unwrap();
    });
    assert_eq!(end_snapshot_run(&mut held.clone(), 3), [2, 3]);
    let mut restarted = held.clone();
    change(&mut restarted, 1105, |edit| {
        edit.volume("data").unwrap().snapshots.get_mut("s2").unwrap().holds[0].incarnation.counter += 1;
    });
    assert_eq!(end_snapshot_run(&mut restarted, 3), [3], "the hold of another run of the daemon is void");
    change(&mut held, 1105, |edit| crate::catalog::release_snapshot(edit, "data", "s2", 7));
    assert_eq!(end_snapshot_run(&mut held, 3), [3]);
    claim_on_all(&mut state, 1200);
    change(&mut state, 1201, |edit| {
        finish_run::<String>(edit, "data", &JobKind::Snapshot.into(), "b", &Err("full".into()))
    });
    assert_eq!(next(&state, "a", 1201), None, "a snapshot is backed up once");
}

#[test]
fn invalid_schedule_is_refused_with_the_flag() {
    let cases = [
        (JobKind::Snapshot, 0, None, None, "--every"),
        (JobKind::Snapshot, u64::MAX, None, None, "--every"),
        (JobKind::Snapshot, 60, Some(0), None, "--keep"),
        (JobKind::Snapshot, 60, Some(64), None, "--keep"),
        (JobKind::Verify, 60, Some(1), None, "--keep"),
        (JobKind::Verify, 60, None, Some("/backups"), "--to"),
        (JobKind::Backup, 60, None, None, "--to"),
        (JobKind::Backup, 60, None, Some("backups"), "--to"),
    ];
    for (job, every, keep, directory, flag) in cases {
        let error = new_schedule(job, every, keep, directory.map(str::to_owned)).unwrap_err();
        assert!(error.exit_code() == 1 && error.message.contains(flag), "{error}");
    }
    assert_eq!(new_schedule(JobKind::Snapshot, 60, None, None).unwrap().keep, Some(24));
}

#[test]
fn overrunning_snapshot_schedule_yields_to_a_group_that_has_waited_longer() {
    let mut state = cluster(&[JobKind::Snapshot]);
    claim_on_all(&mut state, 1100);
    change(&mut state, 1250, |edit| {
        finish_run::<String>(edit, "data", &JobKind::Snapshot.into(), "b", &Ok(String::new()))
    });
    assert_eq!(next(&state, "b", 1250), Some((1200, JobKind::Snapshot)));
    change(&mut state, 1250, |edit| {
        let created = Timestamp(CREATED);
        let with = vec!["data".into()];
        let group = Schedule { every_seconds: 100, created, with, ..Schedule::default() };
        edit.catalog.volumes.entry("log".into()).or_default().schedules.insert(JobKind::Snapshot, group);
    });
    assert_eq!(next(&state, "b", 1250), Some((1252, JobKind::Snapshot)));
}

#[test]
fn retention_is_shortened_by_a_lower_keep_and_by_any_new_time() {
    let schedule =
        |keep, every_seconds, at_seconds| Schedule { keep, every_seconds, at_seconds, ..Schedule::default() };
    for (old_keep, new, expected) in [
        (Some(7), schedule(Some(7), 100, None), false),
        (Some(7), schedule(Some(8), 200, None), false),
        (None, schedule(None, 1, Some(5)), false),
        (None, schedule(Some(1000), 100, None), true),
        (Some(7), schedule(Some(6), 200, None), true),
        (Some(7), schedule(Some(7), 50, None), true),
        (Some(7), schedule(Some(7), 101, None), true),
        (Some(7), schedule(Some(7), 100, Some(5)), true),
    ] {
        assert_eq!(crate::catalog::shortens_retention(&schedule(old_keep, 100, None), &new), expected, "{new:?}");
    }
}

#[test]
fn check_is_due_at_its_interval_until_it_passes() {
    use crate::catalog::{is_check_due, record_check};
    let mut state = cluster(&[JobKind::Backup]);
    let id = JobKind::Backup.into();
    let settings =
        ScheduleSettings { directory: Some("/b".into()), check_every_seconds: Some(200), ..Default::default() };
    change(&mut state, CREATED, |edit| drop(change_schedule(edit, "data", &id, &settings).unwrap()));
    for (now, is_due, found) in [
        (1103, true, Some(true)),
        (1200, false, None),
        (1300, true, None),
        (1400, true, Some(false)),
        (1500, true, Some(true)),
        (1600, false, None),
        // The clock was set back.
        (1100, true, None),
    ] {
        claim_on_all(&mut state, now);
        let claimed = schedule(&state, JobKind::Backup).clone();
        assert_eq!(is_check_due(&claimed), is_due, "{now}");
        change(&mut state, now, |edit| {
            found.into_iter().for_each(|is_intact| record_check(edit, "data", &id, &claimed, is_intact));
            finish_run::<String>(edit, "data", &JobKind::Backup.into(), "b", &Ok(String::new()));
        });
        assert_eq!(schedule(&state, JobKind::Backup).has_damaged_chain, found == Some(false));
    }
}

#[test]
fn stored_schedule_with_checks_is_read_and_written_unchanged() {
    let text = include_str!("../../../../tests/compat/fixtures/checked-schedule.json");
    let schedule: Schedule = serde_json::from_str(text).unwrap();
    assert_eq!(serde_json::to_string_pretty(&schedule).unwrap(), text.trim_end());
}
