//! Tests which scheduled snapshots a run deletes.

use super::*;
use crate::catalog::{Attachment, Disk, Forwarding, JobKind, Schedule, SnapshotPart, SnapshotState, VolumeCopy};
use crate::state::ClusterState;
use crate::status::Timestamp;

const MIB: u64 = 1 << 20;

fn disk() -> Disk {
    Disk { pool: Some("files".into()), ..Disk::default() }
}

fn snapshot(at: u64, sequence: u64, is_scheduled: bool) -> Snapshot {
    let parts = [("a".to_owned(), SnapshotPart { disk: disk(), is_ready: true, ..SnapshotPart::default() })].into();
    let at = Timestamp(at);
    let state = SnapshotState::Taken;
    Snapshot { at, sequence, state, is_scheduled, parts, size: 100 * MIB, ..Snapshot::default() }
}

/// A volume of 100 MiB with the manual snapshot `mine` and the scheduled ones `s1` to `sOLD`, which were taken while
/// the clock was ahead. The returned run has added `new`.
fn after_run(state: &ClusterState, old: u64, keep: u32) -> (Edit<'_>, SnapshotRetention) {
    let mut volume = Volume { size: 100 * MIB, ..Volume::default() };
    volume.copies.insert("a".into(), VolumeCopy { disk: disk(), ..VolumeCopy::default() });
    volume.schedules.insert(JobKind::Snapshot, Schedule { keep: Some(keep), ..Schedule::default() });
    volume.snapshots.insert("mine".into(), snapshot(0, 0, false));
    volume.snapshots.extend((1..=old).map(|number| (format!("s{number}"), snapshot(9000 + number, 0, true))));
    let retention = SnapshotRetention::new("data", &volume, SnapshotSeries::default(), "new");
    volume.snapshots.insert("new".into(), snapshot(100, 0, true));
    let mut edit = Edit::new(state, Timestamp(100), 1);
    edit.catalog.volumes.insert("data".into(), volume);
    (edit, retention)
}

fn names(edit: &Edit<'_>) -> String {
    edit.catalog.volumes["data"].snapshots.keys().map(String::as_str).collect::<Vec<_>>().join(" ")
}

fn change(before: PoolUsage, after: PoolUsage) -> [PoolChange; 1] {
    [PoolChange { node: "a".into(), pool: "files".into(), before, after, is_merge_blocked: false }]
}

fn usage(total_mib: u64, free_mib: u64) -> PoolUsage {
    PoolUsage { total: total_mib * MIB, free: free_mib * MIB, ..PoolUsage::default() }
}

#[test]
fn snapshots_expire_by_sequence_and_unnumbered_ones_first() {
    let all =
        [("auto-mine", 1, 0, false), ("z", 20, 0, true), ("y", 30, 0, true), ("x", 9, 1, true), ("w", 2, 2, true)];
    let snapshots = all.map(|(name, at, sequence, is_scheduled)| (name.into(), snapshot(at, sequence, is_scheduled)));
    let volume = Volume { snapshots: snapshots.into(), ..Volume::default() };
    assert_eq!(beyond(&volume, &SnapshotSeries::default(), 1, None), ["z", "y", "x"]);
    assert_eq!(beyond(&volume, &SnapshotSeries::default(), 5, None), [""; 0]);
}

#[test]
fn new_snapshot_survives_a_clock_correction_in_an_upgraded_cluster() {
    let state = ClusterState::default();
    let (mut edit, retention) = after_run(&state, 2, 2);
    retention.delete_expired(&mut edit);
    assert_eq!(names(&edit), "mine new s2");
}

#[test]
fn unfinished_snapshot_replaces_none_and_can_be_cancelled() {
    let state = ClusterState::default();
    let (mut edit, retention) = after_run(&state, 1, 1);
    assert!(!cancel_scheduled_snapshot(&mut edit, "data"));
    for name in ["mine", "new"] {
        edit.volume("data").unwrap().snapshots.get_mut(name).unwrap().parts.get_mut("a").unwrap().is_ready = false;
    }
    retention.delete_expired(&mut edit);
    assert_eq!(retention.make_room(&mut edit, &change(usage(1000, 150), usage(1000, 50))), None);
    assert!(cancel_scheduled_snapshot(&mut edit, "data"));
    assert_eq!(names(&edit), "mine s1");
}

#[test]
fn run_deletes_nothing_of_a_new_volume_with_the_same_name() {
    let state = ClusterState::default();
    let (mut edit, retention) = after_run(&state, 2, 1);
    edit.volume("data").unwrap().id += 1;
    retention.delete_expired(&mut edit);
    assert_eq!(names(&edit), "mine new s1 s2");
}

#[test]
fn run_frees_the_room_of_a_rollback_but_only_as_much_as_it_took() {
    // The old snapshots and the MiB that each frees; the pool's size, and its free MiB before and after the snapshot.
    for (what, (old, each), (total, before, mut free), left) in [
        ("enough room", (3, 100), (1000, 250, 150), "mine new s1 s2 s3"),
        ("full copies", (3, 100), (1000, 150, 50), "mine new s2 s3"),
        ("the old ones are smaller", (3, 30), (1000, 150, 50), "mine new s3"),
        ("other data fills the pool", (3, 10), (1000, 30, 20), "mine new s2 s3"),
        ("no rollback can ever fit", (3, 10), (180, 30, 20), "mine new s1 s2 s3"),
        ("the first one takes the room", (0, 100), (1000, 150, 50), "mine"),
        ("the last one stays", (1, 10), (1000, 150, 50), "mine new"),
    ] {
        let state = ClusterState::default();
        let (mut edit, retention) = after_run(&state, old, 24);
        while retention.make_room(&mut edit, &change(usage(total, before), usage(total, free))).is_some() {
            free += each;
        }
        assert_eq!(names(&edit), left, "{what}");
    }
}

#[test]
fn run_deletes_its_own_snapshot_if_that_took_the_room_and_a_merge_has_none() {
    for (before, left) in [(150, "mine s1 s2"), (60, "mine new s1 s2")] {
        let state = ClusterState::default();
        let (mut edit, retention) = after_run(&state, 2, 24);
        let mut pools = change(usage(1000, before), usage(1000, 50));
        pools[0].is_merge_blocked = true;
        while retention.make_room(&mut edit, &pools).is_some() {}
        assert_eq!(names(&edit), left);
    }
}

#[test]
fn small_layer_that_takes_the_room_of_a_rollback_deletes_the_oldest_snapshot() {
    let state = ClusterState::default();
    let (mut edit, retention) = after_run(&state, 3, 3);
    retention.delete_expired(&mut edit);
    let with_free = |free| PoolUsage { free, ..usage(1000, 0) };
    let needed = room_for_disk(edit.catalog.volumes["data"].stored_bytes(100 * MIB));
    assert!(retention.make_room(&mut edit, &change(with_free(needed), with_free(needed - 4096))).is_some());
    assert_eq!(names(&edit), "mine new s3");
}

#[test]
fn number_of_snapshots_stops_growing_and_then_falls_as_a_thin_pool_fills() {
    for (used_percent, left) in [(79, "mine new s1 s2 s3"), (80, "mine new s2 s3"), (90, "mine new s3")] {
        let state = ClusterState::default();
        let (mut edit, retention) = after_run(&state, 3, 24);
        let usage = PoolUsage { is_thin: true, used_percent, ..PoolUsage::default() };
        while retention.make_room(&mut edit, &change(usage.clone(), usage.clone())).is_some() {}
        assert_eq!(names(&edit), left);
    }
}

#[test]
fn schedule_leaves_the_last_of_the_64_snapshots_to_a_rollback() {
    let state = ClusterState::default();
    let (mut edit, retention) = after_run(&state, 62, 63);
    assert!(retention.make_room(&mut edit, &[]).unwrap().message.starts_with("deleted data@s1 early"));
    assert_eq!(retention.make_room(&mut edit, &[]), None);
}

#[test]
fn lost_snapshot_does_not_count_as_kept() {
    let lost = Snapshot { parts: [].into(), missing: [("a".into(), disk())].into(), ..snapshot(2, 2, true) };
    let snapshots = [("good".into(), snapshot(1, 1, true)), ("lost".into(), lost)].into();
    assert_eq!(beyond(&Volume { snapshots, ..Volume::default() }, &SnapshotSeries::default(), 1, None), [""; 0]);
}

#[test]
fn spared_snapshot_survives_keep_and_a_full_pool() {
    let state = ClusterState::default();
    let (mut edit, mut retention) = after_run(&state, 3, 2);
    retention.spare(&["s1".into()]);
    retention.delete_expired(&mut edit);
    assert_eq!(names(&edit), "mine new s1 s3");
    while retention.make_room(&mut edit, &change(usage(600, 110), usage(600, 10))).is_some() {}
    assert_eq!(names(&edit), "mine new s1");
}

#[test]
fn run_makes_room_with_the_next_snapshot_if_the_oldest_is_attached() {
    let full_pool = change(usage(1000, 150), usage(1000, 50));
    for (old, pools) in [(62, &full_pool[..0]), (3, &full_pool[..])] {
        let state = ClusterState::default();
        let (mut edit, retention) = after_run(&state, old, 63);
        let forwarding = Some(Forwarding { snapshot: Some("s1".into()), ..Forwarding::default() });
        edit.volume("data").unwrap().readers.push(Attachment { forwarding, ..Attachment::default() });
        assert!(retention.make_room(&mut edit, pools).unwrap().message.starts_with("deleted data@s2 early"));
    }
}
