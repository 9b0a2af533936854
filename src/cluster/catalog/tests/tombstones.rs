//! Tests of the successors of discarded disks, and of taking a replaced disk back.

use super::*;
use shimai_model::destruction::{Objection, permit};

fn commit(cluster: &mut Cluster) {
    while cluster.volume("data").operation.is_some() {
        assert!(cluster.step("data"));
    }
}

/// A volume that a serves, and the disk of b whose replacement is still empty.
fn with_replaced_disk(copies: usize) -> (Cluster, Disk) {
    let mut cluster = Cluster::with_volume(NewVolume { copies: Some(copies), ..NewVolume::default() });
    let old = cluster.volume("data").copies["b"].disk.clone();
    assert!(cluster.grant("data", "a"));
    cluster.drop_copy("b");
    for is_cancelled in [true, false] {
        cluster.edit(|edit, offers| plan_replace(edit, "data", "b", DEFAULT_POOL, offers)).unwrap();
        let node = if is_cancelled { "b" } else { "a" };
        assert_eq!(cluster.edit(|edit, _| Ok(cancel_replacement(edit, "data", node))), Ok(is_cancelled));
    }
    commit(&mut cluster);
    (cluster, old)
}

fn was_forced(cluster: &Cluster, disk: &Disk) -> bool {
    matches!(successor_of(&cluster.state, disk), Some(Successor::Copies { was_forced: true, .. }))
}

#[test]
fn replaced_disk_stays_until_its_successor_is_filled_and_after_a_force() {
    for copies in [2, 3] {
        let (mut cluster, old) = with_replaced_disk(copies);
        assert!(is_removal_deferred(&cluster.state, &old));
        let mut forced = cluster.clone();
        let replica = cluster.grantee("b");
        cluster.as_holder("data", |claim| GrantEntry::AddInSync { claim, replica });
        assert!(!is_removal_deferred(&cluster.state, &old) && !was_forced(&cluster, &old));
        forced.force_grant("b");
        assert!(was_forced(&forced, &old));
    }
}

#[test]
fn copy_that_a_force_has_discarded_is_kept_when_it_is_replaced_before_its_resync() {
    for is_resynced in [false, true] {
        let mut cluster = Cluster::with_volume(NewVolume::default());
        let old = cluster.volume("data").copies["b"].disk.clone();
        cluster.force_grant("a");
        if is_resynced {
            cluster.count("b");
            cluster.drop_copy("b");
        }
        cluster.edit(|edit, offers| plan_replace(edit, "data", "b", DEFAULT_POOL, offers)).unwrap();
        commit(&mut cluster);
        assert_eq!(was_forced(&cluster, &old), !is_resynced);
    }
}

#[test]
fn copy_that_a_force_has_discarded_is_kept_when_it_misses_a_rollback() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let old = cluster.volume("data").copies["b"].disk.clone();
    cluster.add_snapshot("data", "s", &["a", "b"]);
    cluster.lose("b");
    cluster.force_grant("a");
    cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)).unwrap();
    commit(&mut cluster);
    cluster.start("b");
    cluster.record("b", "data", &Step::DiscardOldDisk { disk: old.clone() }, &StepResult::Done);
    assert!(was_forced(&cluster, &old));
}

#[test]
fn disk_is_taken_back_only_without_a_good_copy_and_the_other_disks_stay() {
    for copies in [2, 3] {
        let (mut cluster, old) = with_replaced_disk(copies);
        let newer = cluster.volume("data").copies["a"].disk.clone();
        for node in &["a", "c"][..copies - 1] {
            assert!(cluster.edit(|edit, _| take_back(edit, "data", "b", &old, 0)).is_err());
            cluster.lose(node);
        }
        cluster.commit_edit(|edit| take_back(edit, "data", "b", &old, 0).unwrap());
        cluster.settle("data");
        assert!(cluster.volume("data").copies["b"].disk == old && is_removal_deferred(&cluster.state, &newer));
        cluster.force_grant("b");
        assert!(was_forced(&cluster, &newer) && cluster.volume("data").is_unprepared("a"));
    }
}

#[test]
fn disk_that_has_missed_a_rollback_is_taken_back_only_without_a_good_copy() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let old = cluster.volume("data").copies["b"].disk.clone();
    cluster.add_snapshot("data", "s", &["a", "b"]);
    cluster.lose("b");
    cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)).unwrap();
    commit(&mut cluster);
    let newer = cluster.volume("data").copies["a"].disk.clone();
    cluster.start("b");
    assert!(cluster.edit(|edit, _| take_back(edit, "data", "b", &old, 0)).is_err());
    cluster.lose("a");
    cluster.commit_edit(|edit| take_back(edit, "data", "b", &old, 0).unwrap());
    let copy = cluster.volume("data").copies["b"].clone();
    assert!(copy.disk == old && copy.backlog.old_data.is_none());
    assert!(!cluster.state.catalog.tombstones.contains_key(&old.id) && is_removal_deferred(&cluster.state, &newer));
}

#[test]
fn disks_that_a_rollback_does_not_save_wait_for_its_snapshot() {
    let (mut cluster, old) = with_replaced_disk(3);
    cluster.add_snapshot("data", "s", &["a"]);
    cluster.lose("b");
    cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)).unwrap();
    commit(&mut cluster);
    cluster.start("b");
    let step = due_steps(&cluster.state, "b", "data").pop().unwrap();
    cluster.record("b", "data", &step, &StepResult::Done);
    assert_eq!(spare_disks(&cluster.state.catalog, &cluster.volume("data").snapshots["before-rollback-1"]).len(), 3);
    assert!(matches!(successor_of(&cluster.state, &old), Some(Successor::Snapshots { .. })));
    cluster.edit(|edit, _| delete_snapshot(edit, "data", "before-rollback-1")).unwrap();
    assert!(successor_of(&cluster.state, &old).is_none());
}

#[test]
fn scheduled_snapshot_that_a_forced_copy_has_missed_does_not_expire() {
    let (mut cluster, _) = with_replaced_disk(2);
    cluster.add_snapshot("data", "s", &["a"]);
    cluster
        .edit(|edit, _| edit.volume("data").map(|it| it.snapshots.get_mut("s").unwrap().is_scheduled = true))
        .unwrap();
    for (node, expired) in [("a", 1), ("b", 0)] {
        cluster.edit(|edit, _| Ok(keep_missed_snapshot(edit, "data", node))).unwrap();
        assert_eq!(
            snapshot_retention::beyond(cluster.volume("data"), &SnapshotSeries::default(), 0, None).len(),
            expired
        );
    }
}

#[test]
fn stored_tombstone_keeps_its_successor() {
    let stored = include_str!("../../../../tests/compat/fixtures/catalog-tombstone.json").trim();
    assert_eq!(serde_json::to_string(&serde_json::from_str::<Tombstone>(stored).unwrap()).unwrap(), stored);
}

#[test]
fn removed_copy_goes_only_when_another_was_read_without_damage() {
    let mut cluster = Cluster::with_copies(3);
    let old = cluster.volume("data").copies["c"].disk.clone();
    cluster.remove("c").unwrap();
    cluster.lose("c");
    cluster.drop_copy("c");
    for (has_bad_blocks, reply, expected) in [
        (false, Some(true), ("b", Ok(()))),
        (false, Some(false), ("b", Err(Objection::Unread))),
        (false, None, ("ba", Err(Objection::Unread))),
        (true, None, ("", Err(Objection::Damaged))),
    ] {
        let mut found = RemovalFindings::default();
        let mut asked = String::new();
        let proof = loop {
            match found.next_check(&cluster.state, "c", &old) {
                RemovalCheck::Exists => found.exists = Some(true),
                RemovalCheck::HasBadBlocks { .. } => found.has_bad_blocks = Some(has_bad_blocks),
                RemovalCheck::ReadCopy { node, .. } => {
                    asked += node;
                    found.copies.insert(node.into(), reply);
                }
                RemovalCheck::Done { proof, .. } => break proof,
                check => panic!("{check:?}"),
            }
        };
        assert_eq!((asked.as_str(), permit((), proof).map(drop)), expected);
    }
}
