//! Tests of the decisions about snapshots, on a volume with two copies.

use super::*;
use crate::catalog::forwarded_attachments::attract_primary;
use crate::catalog::{Attachment, Forwarding, GrantChange, Volume, VolumeCopy, request_snapshots};
use crate::grants::{GrantEntry, Grantee};
use crate::state::{LeaderId, Member, MemberKind};
use crate::status::{NodeStatus, Timestamp};

const NODES: [&str; 2] = ["alpha", "bravo"];

/// Returns a state in which alpha serves `data` and `log`.
fn served_volume() -> ClusterState {
    let mut state = ClusterState::default();
    let incarnation = Incarnation::default();
    let mut volume = Volume { size: 1 << 20, pool: "default".into(), ..Volume::default() };
    for (node, number) in NODES.into_iter().zip(1..) {
        let kind = MemberKind::Node;
        let addresses = Vec::new();
        let fingerprint = String::new();
        state
            .members
            .insert(node.into(), Member { number, kind, addresses, fingerprint, incarnation: Some(incarnation) });
        state.status.nodes.insert(node.into(), NodeStatus { is_member: true, ..NodeStatus::default() });
        volume.copies.insert(node.into(), VolumeCopy::default());
    }
    for name in ["data", "log"] {
        state.catalog_mut().volumes.insert(name.into(), volume.clone());
        let seed = GrantChange::Seed { nodes: NODES.map(str::to_owned).into(), generation: 0x100 };
        state.grants.change(name, &seed, |_| Some(incarnation));
        let grantee = Grantee { node: "alpha".into(), incarnation };
        let after = state.grants.record(name).unwrap().epoch;
        let grant = GrantEntry::Grant { grantee, after, generations: [(0, 0x200)].into(), expiry_checked_by: None };
        state.grants.apply(LeaderId::default(), name, &grant, state.level, |_| Some(incarnation)).unwrap();
    }
    state
}

fn change<T>(state: &mut ClusterState, decide: impl FnOnce(&mut Edit<'_>) -> T) -> T {
    let seed = state.catalog.disk_ids().len() as u64;
    let mut edit = Edit::new(state, Timestamp::default(), seed);
    let result = decide(&mut edit);
    let catalog = edit.catalog;
    *state.catalog_mut() = catalog;
    result
}

/// Requests and begins the snapshot `one`. Returns it, and a capture without failures.
fn begin(state: &mut ClusterState) -> (Snapshot, Capture) {
    let id = change(state, |edit| request_snapshot(edit, "data", "one", false)).unwrap();
    assert!(change(state, |edit| begin_snapshot(edit, "data", id, "bravo")).is_err(), "only the holder begins");
    let (snapshot, epoch) = change(state, |edit| begin_snapshot(edit, "data", id, "alpha")).unwrap();
    (snapshot, Capture { epoch, ..Capture::default() })
}

fn finish(state: &mut ClusterState, snapshot: &Snapshot, node: &str) {
    change(state, |edit| record_part(edit, "data", snapshot.parts[node].disk.id, &Ok("/path".into())));
}

/// The nodes with a ready part, or `None` without the snapshot; and the nodes with a tombstone.
fn outcome(state: &ClusterState) -> (Option<Vec<&str>>, Vec<&str>) {
    let snapshot = state.catalog.volumes["data"].snapshots.get("one");
    let ready =
        snapshot.map(|it| it.parts.iter().filter(|(_, part)| part.is_ready).map(|(node, _)| node.as_str()).collect());
    let mut discarded: Vec<&str> = state.catalog.tombstones.values().map(|it| it.node.as_str()).collect();
    discarded.sort_unstable();
    (ready, discarded)
}

fn set_offline(state: &mut ClusterState, node: &str) {
    state.status.nodes.get_mut(node).unwrap().is_member = false;
}

#[test]
fn parts_become_ready_only_after_the_capture_and_get_tombstones_on_deletion() {
    let mut state = served_volume();
    let (snapshot, capture) = begin(&mut state);
    finish(&mut state, &snapshot, "alpha");
    assert_eq!(outcome(&state), (Some(vec![]), vec![]));
    change(&mut state, |edit| record_capture(edit, "data", snapshot.id, "alpha", &Ok(capture)));
    for node in NODES {
        finish(&mut state, &snapshot, node);
    }
    set_offline(&mut state, "bravo");
    assert!(!has_stalled_snapshots(&state), "a ready part outlives its daemon");
    assert_eq!(outcome(&state), (Some(NODES.into()), vec![]));
    change(&mut state, |edit| delete_snapshot(edit, "data", "one")).unwrap();
    assert_eq!(outcome(&state), (None, NODES.into()));
}

#[test]
fn part_that_is_not_of_the_instant_is_discarded_even_if_its_node_finishes_it() {
    let mut state = served_volume();
    let (snapshot, mut capture) = begin(&mut state);
    capture.failures.insert("bravo".into(), "disconnected".into());
    change(&mut state, |edit| record_capture(edit, "data", snapshot.id, "alpha", &Ok(capture)));
    for node in NODES {
        finish(&mut state, &snapshot, node);
    }
    assert_eq!(outcome(&state), (Some(vec!["alpha"]), vec!["bravo"]));
}

#[test]
fn capture_under_another_grant_is_void() {
    let mut state = served_volume();
    let (snapshot, mut capture) = begin(&mut state);
    capture.epoch -= 1;
    change(&mut state, |edit| record_capture(edit, "data", snapshot.id, "alpha", &Ok(capture)));
    assert_eq!(outcome(&state), (None, NODES.into()));
    assert_eq!(state.catalog.volumes["data"].failure.as_ref().map(|it| it.operation), Some(snapshot.id));
}

#[test]
fn lost_coordinator_voids_the_snapshot_before_the_capture_and_only_its_part_after_it() {
    for (is_captured, expected) in [(false, (None, NODES.into())), (true, (Some(vec!["bravo"]), vec!["alpha"]))] {
        let mut state = served_volume();
        let (snapshot, capture) = begin(&mut state);
        if is_captured {
            change(&mut state, |edit| record_capture(edit, "data", snapshot.id, "alpha", &Ok(capture)));
        }
        assert!(!has_stalled_snapshots(&state));
        set_offline(&mut state, "alpha");
        change(&mut state, advance_snapshots);
        finish(&mut state, &snapshot, "bravo");
        assert_eq!((outcome(&state), has_stalled_snapshots(&state)), (expected, false));
    }
}

fn attach_migratable(state: &mut ClusterState) {
    let attachment =
        Attachment { id: 7, node: "bravo".into(), forwarding: Some(Forwarding::default()), ..Attachment::default() };
    state.catalog_mut().volumes.get_mut("data").unwrap().attachment = Some(attachment);
}

#[test]
fn request_waits_for_the_next_primary_only_with_a_migratable_attachment() {
    let mut state = served_volume();
    attach_migratable(&mut state);
    // Without its incarnation, alpha no longer holds the grants.
    state.members.get_mut("alpha").unwrap().incarnation = None;
    for (volume, is_transient) in [("data", true), ("log", false)] {
        let error = change(&mut state, |edit| request_snapshot(edit, volume, "one", false)).unwrap_err();
        assert_eq!((error.is_transient, error.kind), (is_transient, ErrorKind::Refused), "{error}");
    }
}

#[test]
fn primary_follows_an_attachment_only_after_the_capture_of_a_snapshot() {
    let attracts = |state: &mut ClusterState| {
        change(state, |edit| attract_primary(edit, "data", 7));
        state.catalog.volumes["data"].attachment.clone().unwrap().forwarding.unwrap().attracts_primary
    };
    let mut state = served_volume();
    attach_migratable(&mut state);
    let (snapshot, capture) = begin(&mut state);
    assert_eq!(attracts(&mut state), None);
    change(&mut state, |edit| record_capture(edit, "data", snapshot.id, "alpha", &Ok(capture)));
    assert_eq!(attracts(&mut state), Some(true));
}

#[test]
fn refused_request_changes_nothing() {
    let check = |mut state: ClusterState, volume: &str, name: &str, expected: &str| {
        let before = state.clone();
        let error = change(&mut state, |edit| request_snapshot(edit, volume, name, false)).unwrap_err();
        assert!(error.message.contains(expected) && state == before, "{error}");
    };
    let mut state = served_volume();
    check(state.clone(), "data", "7", "starting with a letter");
    check(state.clone(), "date", "one", "did you mean data");
    let mut offline = state.clone();
    let mut full = state.clone();
    set_offline(&mut offline, "alpha");
    check(offline, "data", "one", "needs a Primary");
    let taken = Snapshot { state: SnapshotState::Taken, ..Snapshot::default() };
    let snapshots = (0..SNAPSHOTS_MAX).map(|number| (format!("s{number}"), taken.clone()));
    full.catalog_mut().volumes.get_mut("data").unwrap().snapshots.extend(snapshots);
    check(full, "data", "one", "which is the limit");
    begin(&mut state);
    check(state.clone(), "data", "one", "already exists");
    check(state, "data", "two", "busy with `shimai snapshot create`");
}

#[test]
fn failure_or_deletion_of_an_unfinished_snapshot_removes_its_whole_group() {
    for is_deleted in [false, true] {
        let mut state = served_volume();
        let ids = change(&mut state, |edit| request_snapshots(edit, "data", &["log".into()], "one", None)).unwrap();
        change(&mut state, |edit| {
            begin_snapshot(edit, "log", ids[1].1, "alpha").unwrap();
            match is_deleted {
                true => drop(delete_snapshot(edit, "log", "one").unwrap()),
                false => record_capture(edit, "log", ids[1].1, "alpha", &Err("too slow".into())),
            }
        });
        assert_eq!(outcome(&state), (None, vec!["alpha", "alpha", "bravo", "bravo"]));
        let failure = state.catalog.volumes["data"].failure.as_ref().unwrap();
        assert!(failure.operation == ids[0].1 && failure.reason.contains("log"), "{failure:?}");
    }
}
