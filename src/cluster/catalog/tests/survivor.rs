//! Tests of `cluster rebuild` and of the descriptions of disks.

use super::*;
use crate::state::MembershipEpoch;

/// Rebuilds the cluster on a node whose disks are intact, and returns what it has of `data`.
fn rebuild(cluster: &mut Cluster, node: &str) -> SurvivingCopy {
    let disk = SurvivingDisk { generation: 0x500, size: 8 * MIB, is_consistent: true, is_up_to_date: true };
    let disks = cluster.volume("data").copies.get(node).map(|copy| (copy.disk.path.clone(), disk));
    let survivor = Survivor { node: node.into(), disks: disks.into_iter().collect() };
    let state = cluster.state.clone();
    let epoch = MembershipEpoch { number: state.membership_epoch.number + 1, random: 7 };
    let entries = survivor.entries(&state, state.members[node].clone(), epoch, Timestamp(2));
    assert!(entries.unwrap().iter().all(|entry| cluster.apply(entry)));
    assert!(cluster.state.members.keys().eq([node]));
    survivor.copies(&state)["data"]
}

#[test]
fn rebuild_undoes_a_delete_and_neither_uses_nor_deletes_the_disk_of_a_former_member() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let before = cluster.volume("data").copies.clone();
    assert!(cluster.grant("data", "b"));
    cluster.edit(|edit, _| plan_delete(edit, "data", false)).unwrap();
    assert_eq!(rebuild(&mut cluster, "a"), SurvivingCopy::InSync);
    cluster.start("a");
    cluster.admit("b");
    assert_eq!((cluster.in_sync("data"), &cluster.volume("data").copies["a"]), (vec!["a"], &before["a"]));
    assert!(cluster.state.catalog.disks().all(|(_, disk)| disk.id != before["b"].disk.id));
    assert!(cluster.volume("data").operation.is_none() && cluster.grant("data", "a"));
}

#[test]
fn survivor_without_a_copy_keeps_the_disks_and_grants_none() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let before = cluster.volume("data").copies.clone();
    assert_eq!(rebuild(&mut cluster, "c"), SurvivingCopy::Absent);
    cluster.admit("a");
    assert_eq!(cluster.volume("data").copies, before);
    assert!(!cluster.grant("data", "a"));
}

#[test]
fn secondary_under_protocol_a_is_behind_and_its_description_has_no_secret() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let options = [("net.protocol", "A"), ("net.shared-secret", "sesame")].map(|(key, it)| (key.into(), it.into()));
    cluster.edit(|edit, _| edit.volume("data").map(|volume| volume.options.extend(options))).unwrap();
    assert!(cluster.grant("data", "b"));
    let own = volume_descriptions(&cluster.state, "a", "data").remove(0);
    assert!(
        matches!(&own.role, DiskRole::Copy { in_sync, .. } if in_sync.len() == 1 && !in_sync.contains(&own.disk.id))
    );
    assert!(!serde_json::to_string(&own).unwrap().contains("sesame"));
    assert_eq!(rebuild(&mut cluster, "a"), SurvivingCopy::Behind);
}

#[test]
fn kept_disk_that_missed_writes_before_the_delete_is_behind() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    assert!(cluster.grant("data", "a"));
    let descriptions = ["a", "b"].map(|node| volume_descriptions(&cluster.state, node, "data").remove(0));
    cluster.lose("b");
    cluster.drop_copy("b");
    cluster.as_holder("data", |claim| GrantEntry::Release { claim, is_unfit: false });
    cluster.edit(|edit, _| plan_delete(edit, "data", true)).unwrap();
    cluster.settle("data");
    assert!(cluster.state.catalog.volumes.is_empty());
    assert_eq!(descriptions.map(|it| it.is_behind_deleted_volume(&cluster.state)), [false, true]);
}

#[test]
fn history_changes_with_a_rebuild_and_a_force_but_not_with_a_rollback() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    cluster.add_snapshot("data", "s", &["a", "b"]);
    cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)).unwrap();
    cluster.settle("data");
    assert_eq!(history_id(&cluster.state, "data"), 0);
    cluster.force_grant("a");
    let forced = history_id(&cluster.state, "data");
    rebuild(&mut cluster, "a");
    assert!(forced != 0 && ![0, forced].contains(&history_id(&cluster.state, "data")));
}

/// What a node would read from the disk with this id.
fn returning(cluster: &Cluster, id: DiskId, size: u64) -> ReturningDisk {
    let description = volume_descriptions(&cluster.state, "b", "data").into_iter().find(|it| it.disk.id == id);
    ReturningDisk { id, path: format!("/pool/{id}"), size: Some(size), description }
}

fn join_b(cluster: &mut Cluster, listed: Option<ReturningDisk>, unlisted: Vec<ReturningDisk>) {
    cluster.admit("b");
    assert_eq!(volume_descriptions(&cluster.state, "b", "data"), []);
    let step = due_steps(&cluster.state, "b", "data").remove(0);
    cluster.record("b", "data", &step, &StepResult::Found { listed: listed.map(Box::new), unlisted });
}

#[test]
fn larger_disk_grows_a_rebuilt_volume_or_is_set_aside_after_a_force() {
    for is_forced in [false, true] {
        let mut cluster = Cluster::with_volume(NewVolume::default());
        let disk = returning(&cluster, cluster.volume("data").copies["b"].disk.id, 16 * MIB);
        rebuild(&mut cluster, "c");
        if is_forced {
            cluster.admit("a");
            cluster.force_grant("a");
        }
        join_b(&mut cluster, Some(disk.clone()), Vec::new());
        let volume = cluster.volume("data");
        let is_listed = cluster.state.catalog.disks().any(|(_, it)| it.id == disk.id);
        assert_eq!((volume.size, is_listed), if is_forced { (8 * MIB, false) } else { (16 * MIB, true) });
        assert_eq!((volume.is_unprepared("a"), volume.failure.is_some()), (!is_forced, is_forced));
    }
}

#[test]
fn disks_of_a_rollback_that_the_log_has_missed_are_set_aside() {
    for has_old_disk in [false, true] {
        let mut cluster = Cluster::with_volume(NewVolume::default());
        cluster.add_snapshot("data", "s", &["a", "b"]);
        let mut later = cluster.clone();
        later.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)).unwrap();
        later.settle("data");
        let [old, new] = [&cluster, &later].map(|it| returning(&later, it.volume("data").copies["b"].disk.id, 8 * MIB));
        rebuild(&mut cluster, "c");
        join_b(&mut cluster, has_old_disk.then(|| old.clone()), vec![new.clone()]);
        assert!(cluster.state.catalog.disks().all(|(_, it)| ![old.id, new.id].contains(&it.id)));
        assert!(cluster.volume("data").failure.as_ref().unwrap().reason.contains(&format!("--disk {}", new.id)));
        let import = Some(format!("volume import NAME --disk {}    (on b)", new.id));
        assert_eq!(newer_disk_command(&cluster.state, "data", "b").unwrap().to_next(), import);
        assert_eq!(empty_copies_command(&cluster.state, "data").unwrap().to_next(), import);

        cluster.admit("a");
        assert_eq!(newer_disk_command(&cluster.state, "data", "a"), None);
        assert_eq!(empty_copies_command(&cluster.state, "data"), None, "the copy on a can be forced");
        cluster.force_grant("a");
        assert_eq!(newer_disk_command(&cluster.state, "data", "b"), None, "a resync fills the copy on b");
        rebuild(&mut cluster, "c");
        assert_eq!(newer_disk_command(&cluster.state, "data", "b"), None);
    }
}

#[test]
fn rollback_deletes_no_disk_while_none_is_known_to_be_in_sync() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    cluster.add_snapshot("data", "s", &["a", "b"]);
    rebuild(&mut cluster, "c");
    ["a", "b"].into_iter().for_each(|node| cluster.admit(node));
    cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)).unwrap();
    while cluster.volume("data").operation.is_some() {
        assert!(cluster.step("data"));
    }
    assert!(cluster.state.catalog.tombstones.is_empty() && cluster.in_sync("data") == ["a", "b"]);
}
