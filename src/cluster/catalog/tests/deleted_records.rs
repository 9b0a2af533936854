//! The removal of the grant records of deleted volumes.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::grants::{Holder, HolderAction as Action, HolderEvent as Event, HolderSettings as Settings};
use shimai_model::time::Instant;

impl Cluster {
    fn serve_new(&mut self, name: &str) {
        self.plan(&request(name), Origin::Blank { size: MIB }).unwrap();
        self.settle(name);
        assert!(self.grant(name, "a"));
    }

    fn delete_now(&mut self, name: &str) {
        self.edit(|edit, _| plan_delete(edit, name, false)).unwrap();
        self.settle(name);
    }
}

#[test]
fn removal_bounds_the_records_and_never_repeats_an_epoch_or_a_version() {
    let mut cluster = Cluster::new();
    let mut seen = BTreeMap::new();
    let mut version = 0;
    let mut check = |state: &ClusterState, name: &'static str| {
        let record = state.grants.record(name).unwrap();
        let before = seen.insert(name, (record.epoch, record.version)).unwrap_or_default();
        assert!(before.0 < record.epoch && before.1 < record.version, "R1: {name} repeats {record:?}");
        assert!(std::mem::replace(&mut version, state.grants.version()) < state.grants.version());
    };
    for name in ["one", "two", "three", "one", "one", "three"] {
        cluster.serve_new(name);
        check(&cluster.state, name);
        cluster.delete_now(name);
        assert_eq!(cluster.state.grants.records().count(), 0);
    }
    // The name now belongs to a resource of the `.res` files.
    let grantee = cluster.grantee("a");
    let lost = BTreeSet::new();
    let found = [(0, 4)].into();
    let generations = [(0, 8)].into();
    let entry = GrantEntry::Force { grantee, lost, version: 0, found, generations, expiry_checked_by: None };
    assert!(cluster.apply(&Entry::Grant { resource: "two".into(), entry }));
    check(&cluster.state, "two");
}

#[test]
fn removal_ends_the_tenure_of_a_node_that_has_missed_the_delete() {
    let mut cluster = Cluster::new();
    let mut actions = Vec::new();
    let mut holder = Holder::new("a".into(), cluster.grantee("a").incarnation, Settings::default());
    cluster.serve_new("one");
    holder.handle(Instant::default(), &cluster.state, Event::Tick, &mut actions);
    cluster.delete_now("one");
    for name in ["two", "three"] {
        cluster.serve_new(name);
        cluster.delete_now(name);
        holder.handle(Instant::default(), &cluster.state, Event::Stopped { resource: "one".into() }, &mut actions);
        assert!(actions.iter().any(|it| matches!(it, Action::End { .. })), "R2: the tenure continues");
    }
    assert!(!holder.knows("one") && !holder.knows("two"));
}

#[test]
fn delete_removes_the_record_in_its_own_entry() {
    let mut cluster = Cluster::new();
    let mut last_epoch = 0;
    for _ in 0..2 {
        cluster.serve_new("one");
        let epoch = cluster.state.grants.record("one").unwrap().epoch;
        assert!(epoch > last_epoch);
        last_epoch = epoch;
        cluster.delete_now("one");
        assert_eq!(cluster.state.grants.records().count(), 0);
    }
}

#[test]
fn leader_removes_the_empty_records_of_a_stored_catalog() {
    let mut cluster = Cluster::new();
    cluster.commit_edit(|edit| {
        edit.change_grant("old", GrantChange::Seed { nodes: ["a".to_owned()].into(), generation: 8 })
    });
    cluster.commit_edit(|edit| edit.change_grant("old", GrantChange::Clear));
    assert!(needs_leader_pass(&cluster.state));
    cluster.commit_edit(run_leader_pass);
    assert_eq!(cluster.state.grants.records().count(), 0);
}

#[test]
fn call_numbers_go_with_a_deleted_volume_in_a_log_from_level_4_on() {
    for (level, left) in [(SAFETY_LEVEL, 1), (MEMBERS_LEVEL, 0)] {
        let mut cluster = Cluster::served_by_a(2);
        let calls_after_cleanup = |cluster: &mut Cluster| {
            cluster.state.level = level;
            cluster.apply(&Entry::Report(Report::Cleanup { service: Some("data".into()), node: Some("a".into()) }));
            cluster.start("b");
            ["a", "b"].map(|node| cluster.state.status.nodes[node].calls.len())
        };
        assert_eq!(calls_after_cleanup(&mut cluster), [1, 1]);
        cluster.delete_now("data");
        assert_eq!(calls_after_cleanup(&mut cluster), [left; 2]);
    }
}

#[cfg_attr(feature = "mutants", test)]
#[cfg_attr(not(feature = "mutants"), expect(dead_code, reason = "it needs the mutants"))]
fn suite_finds_every_mutant() {
    use shimai_model::mutants::Mutant;
    for (mutant, invariant) in [(Mutant::NewRecordRepeatsEpochs, "R1: "), (Mutant::GrantOutlivesRecord, "R2: ")] {
        let mut test = std::process::Command::new(std::env::current_exe().unwrap());
        test.args(["deleted_records::removal_", "--nocapture"]).env("MUTANT", (mutant as u32).to_string());
        let errors = String::from_utf8(test.output().unwrap().stderr).unwrap();
        assert!(errors.contains(invariant), "{mutant:?} was not found: {errors}");
    }
}
