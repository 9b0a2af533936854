//! Tests of the settings of schedules, and of when and where they run.

use std::collections::BTreeMap;

use super::*;
use crate::catalog::{GrantChange, Operation};
use crate::grants::{GrantEntry, Grantee};
use crate::state::{Entry, LeaderId, Member, MemberKind};

const CREATED: u64 = 1000;

fn change(state: &mut ClusterState, now: u64, change: impl FnOnce(&mut Edit<'_>)) {
    let mut edit = Edit::new(state, Timestamp(now), now);
    change(&mut edit);
    if let Some(entry) = edit.into_entry(state.catalog().version + 1, "a") {
        state.apply(LeaderId::default(), &entry).unwrap();
    }
}

/// A volume `data` that is Primary on `a` and in sync on `b`, with each job due every 100 seconds.
fn cluster(jobs: &[JobKind]) -> ClusterState {
    let (mut state, incarnation) = (ClusterState::default(), Incarnation { counter: 1, random: 1 });
    for (number, node) in (1..).zip(["a", "b", "c"]) {
        let (kind, addresses, fingerprint) = (MemberKind::Node, Vec::new(), String::new());
        let member = Member { number, kind, addresses, fingerprint, incarnation: Some(incarnation) };
        state.members.insert(node.into(), member);
        state.status.nodes.entry(node.into()).or_default().is_member = true;
    }
    change(&mut state, CREATED, |edit| {
        edit.catalog.volumes.insert("data".into(), Volume::default());
        edit.change_grant("data", GrantChange::Seed { nodes: ["a".into(), "b".into()].into(), generation: 0x100 });
        for job in jobs {
            set_schedule(edit, "data", *job, &Schedule { every_seconds: 100, ..Schedule::default() }).unwrap();
        }
    });
    let (grantee, after) = (Grantee { node: "a".into(), incarnation }, state.grants.record("data").unwrap().epoch);
    let entry = GrantEntry::Grant { grantee, after, generations: BTreeMap::from([(0, 0x200)]), judged: None };
    state.apply(LeaderId::default(), &Entry::Grant { resource: "data".into(), entry }).unwrap();
    state
}

fn next(state: &ClusterState, node: &str, now: u64) -> Option<(u64, JobKind)> {
    next_job(state, "data", node, Timestamp(now)).map(|(due, job)| (due.0, job))
}

fn schedule(state: &ClusterState, job: JobKind) -> &Schedule {
    &state.catalog().volumes["data"].schedules[&job]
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
    change(&mut state, 1460, |edit| finish_job(edit, "data", JobKind::Backup, "b", &Ok("done".into())));
    assert_eq!(schedule(&state, JobKind::Backup).last_success, Some(Timestamp(1460)));
    assert_eq!(next(&state, "b", 1460), Some((1500, JobKind::Backup)));
}

#[test]
fn run_of_a_restarted_daemon_moves_to_the_primary_and_its_late_result_is_ignored() {
    let mut state = cluster(&[JobKind::Backup]);
    claim_on_all(&mut state, 1100);
    state.members.get_mut("b").unwrap().incarnation = Some(Incarnation { counter: 2, random: 1 });
    claim_on_all(&mut state, 1110);
    change(&mut state, 1120, |edit| finish_job(edit, "data", JobKind::Backup, "b", &Ok("late".into())));
    assert_eq!(claimed_by(&state, schedule(&state, JobKind::Backup)), Some("a"));
    change(&mut state, 1130, |edit| finish_job(edit, "data", JobKind::Backup, "a", &Err("é\n".repeat(900))));
    let Schedule { last_success, last_error, .. } = schedule(&state, JobKind::Backup).clone();
    assert_eq!((last_success, last_error.unwrap().chars().count()), (None, ERROR_CHARACTERS_MAX));
}

#[test]
fn jobs_wait_for_operations_for_each_other_and_for_a_peer() {
    let mut state = cluster(&[JobKind::Snapshot, JobKind::Backup, JobKind::Verify]);
    change(&mut state, 1050, |edit| edit.volume("data").unwrap().operation = Some(Operation::default()));
    assert_eq!(next(&state, "b", 1100), None);
    change(&mut state, 1050, |edit| edit.volume("data").unwrap().operation = None);
    claim_on_all(&mut state, 1100);
    assert_eq!(next(&state, "b", 1100), Some((1100, JobKind::Verify)));
    change(&mut state, 1300, |edit| finish_job(edit, "data", JobKind::Snapshot, "b", &Ok(String::new())));
    assert_eq!(next(&state, "b", 1300), Some((1100, JobKind::Backup)));

    let mut state = cluster(&[JobKind::Verify]);
    state.status.nodes.get_mut("b").unwrap().is_member = false;
    assert_eq!((job_runner(&state, "data"), next(&state, "a", 1100)), (Some("a"), None));
}

#[test]
fn start_recorded_by_a_wrong_clock_does_not_suspend_the_schedule() {
    let due = |last| {
        let (created, last_start) = (Timestamp(CREATED), Some(Timestamp(last)));
        due_time(&Schedule { every_seconds: 100, created, last_start, ..Schedule::default() }, Timestamp(1205)).0
    };
    assert_eq!([due(1200), due(1210), due(900_000), due(950)], [1300, 1300, 1205, 1000]);
}

#[test]
fn schedule_created_while_the_clock_was_ahead_runs_after_the_correction() {
    let mut state = cluster(&[JobKind::Snapshot]);
    assert_eq!(next(&state, "b", 50), Some((50, JobKind::Snapshot)));
    claim_on_all(&mut state, 50);
    change(&mut state, 51, |edit| finish_job(edit, "data", JobKind::Snapshot, "b", &Ok(String::new())));
    assert_eq!(next(&state, "b", 51), Some((100, JobKind::Snapshot)));
}

#[test]
fn changing_one_setting_keeps_the_others() {
    let backup = |every, keep, to: &str| new_schedule(JobKind::Backup, every, Some(keep), Some(to.into()));
    let volume = Volume { schedules: [(JobKind::Backup, backup(60, 7, "/a").unwrap())].into(), ..Volume::default() };
    let changed = |every, keep, to| changed_schedule(&volume, JobKind::Backup, every, keep, to);
    assert_eq!(changed(Some(5), None, None), backup(5, 7, "/a"));
    assert_eq!(changed(None, Some(9), None), backup(60, 9, "/a"));
    assert_eq!(changed(None, None, Some("/b".into())), backup(60, 7, "/b"));
    assert!(changed_schedule(&volume, JobKind::Snapshot, None, Some(9), None).unwrap_err().is_usage);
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
        assert!(error.is_usage && error.message.contains(flag), "{error}");
    }
    assert_eq!(new_schedule(JobKind::Snapshot, 60, None, None).unwrap().keep, Some(24));
}
