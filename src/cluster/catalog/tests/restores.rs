//! Tests of the record of a restore, and of the newest backup.

use super::*;

/// A cluster whose volume is being overwritten by `a`, with the id of that writer.
fn writing() -> (Cluster, u64) {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    cluster.grant("data", "a");
    cluster.add_snapshot("data", "old", &["a"]);
    let begin = |edit: &mut Edit<'_>, _: &NodeOffers| {
        let id = begin_restore(edit, "data", "a", "/backups")?;
        edit.volume("data")?.restore.as_mut().unwrap().snapshot = Some(0);
        begin_restore_writes(edit, "data", id).map(|()| id)
    };
    let id = cluster.edit(begin).unwrap();
    (cluster, id)
}

#[test]
fn replaced_writer_cannot_finish_and_the_undo_keeps_the_contents_id() {
    let (mut cluster, writer) = writing();
    assert!(cluster.edit(|edit, _| delete_snapshot(edit, "data", "old")).is_err());
    assert!(cluster.edit(|edit, _| request_snapshot(edit, "data", "half", false)).is_err());
    let mut take_over = |node| cluster.edit(|edit, _| Ok(take_over_restore(edit, "data", writer, node, true))).unwrap();
    assert_eq!(take_over("b"), None);
    let (undo, snapshot) = take_over("a").unwrap();
    assert_eq!((snapshot.as_str(), take_over("a")), ("old", None));
    assert!(cluster.edit(|edit, _| finish_restore(edit, "data", writer)).is_err());
    cluster.edit(|edit, _| finish_restore(edit, "data", undo)).unwrap();
    assert_eq!((&cluster.volume("data").restore, cluster.volume("data").contents_id), (&None, None));
}

#[test]
fn repeated_restore_keeps_the_first_snapshot_and_holds_back_a_mount() {
    let (mut cluster, _) = writing();
    cluster.configure("resource create files mount volume=data directory=/srv/a fstype=ext4");
    let is_banned = |cluster: &Cluster| cluster.bans().iter().any(|ban| ban.starts_with("files-awaits"));
    let id = cluster.edit(|edit, _| begin_restore(edit, "data", "a", "/other")).unwrap();
    assert_eq!(cluster.edit(|edit, _| request_restore_snapshot(edit, "data", id)).unwrap(), None);
    assert!(restore_snapshot(cluster.volume("data")).is_some() && is_banned(&cluster));
    cluster.edit(|edit, _| finish_restore(edit, "data", id)).unwrap();
    assert!(cluster.volume("data").contents_id.is_some() && !is_banned(&cluster));
}

#[test]
fn snapshot_for_a_restore_needs_the_whole_size_in_a_thin_pool_too() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let obstacle = |it: &Cluster| restore_snapshot_obstacle(&it.state.catalog, it.volume("data"), &it.offers);
    assert_eq!(obstacle(&cluster), None);
    cluster.offers.values_mut().for_each(|offer| (offer.usage.is_thin, offer.usage.free) = (true, 4096));
    assert!(obstacle(&cluster).is_some());
}

#[test]
fn newest_backup_ignores_an_older_one_and_forgets_one_from_the_future() {
    let cluster = Cluster::with_volume(NewVolume::default());
    let mut edit = Edit::new(&cluster.state, Timestamp(100), 0);
    for seconds in [9999, 90, 80] {
        record_backup(&mut edit, cluster.volume("data").id, seconds << 32, "a", "/backups");
    }
    assert_eq!(
        [80, 90].map(|seconds| newer_backup(&edit.catalog, None, "data", seconds << 32).is_some()),
        [true, false]
    );
}

#[test]
fn registered_checkpoint_never_decreases_and_is_not_the_newest_backup() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    for checkpoint in [9, 8] {
        cluster.edit(|edit, _| register_backup(edit, "data", checkpoint)).unwrap();
    }
    let volume = cluster.volume("data");
    assert_eq!(volume.registered_backup, 9);
    assert!(volume.newest_backup.is_none());
    assert_eq!(serde_json::to_value(volume).unwrap()["registered_backup"], 9);
}

#[test]
fn stored_records_are_written_as_they_were_read() {
    let stored: serde_json::Value =
        serde_json::from_str(include_str!("../../../../tests/compat/fixtures/restore-records.json")).unwrap();
    let written = serde_json::to_value(serde_json::from_value::<Volume>(stored.clone()).unwrap()).unwrap();
    assert_eq!([&written["restore"], &written["newest_backup"]], [&stored["restore"], &stored["newest_backup"]]);
}

#[test]
fn stored_registration_of_a_backup_is_read() {
    let stored: serde_json::Value =
        serde_json::from_str(include_str!("../../../../tests/compat/fixtures/registered-backup.json")).unwrap();
    assert_eq!(serde_json::from_value::<Volume>(stored["volume"].clone()).unwrap().registered_backup, 9);
}

#[test]
fn registration_raises_only_its_series_and_a_dropped_series_raises_all() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    cluster.edit(|edit, _| register_backup(edit, "data", 3)).unwrap();
    let register = |cluster: &mut Cluster, series, checkpoint| {
        cluster.edit(|edit, _| register_backup_in_series(edit, "data", series, checkpoint)).unwrap();
        backup_series(cluster.volume("data"))
    };
    register(&mut cluster, 1, 5);
    register(&mut cluster, 2, 9);
    assert_eq!(register(&mut cluster, 1, 4), BackupSeries { of_unknown_series: 3, highest: vec![(2, 9), (1, 5)] });
    assert_eq!(cluster.volume("data").registered_backup, 9);
    for series in 3..33 {
        assert_eq!(register(&mut cluster, series, 20).of_unknown_series, 3);
    }
    assert_eq!(register(&mut cluster, 33, 20).of_unknown_series, 9);
    cluster.edit(|edit, _| register_backup(edit, "data", 30)).unwrap();
    assert_eq!(register(&mut cluster, 1, 6).of_unknown_series, 30);
}

#[test]
fn intent_of_a_restore_in_place_outlasts_its_undo_and_ends_with_its_repetition() {
    let mut cluster = writing().0;
    let begin = |cluster: &mut Cluster| cluster.edit(|edit, _| begin_restore(edit, "data", "a", "/b")).unwrap();
    let writer = begin(&mut cluster);
    let (undo, _) = cluster.edit(|edit, _| Ok(take_over_restore(edit, "data", writer, "a", true))).unwrap().unwrap();
    cluster.edit(|edit, _| finish_restore(edit, "data", undo)).unwrap();
    assert_eq!(restore_intent(cluster.volume("data")).unwrap().backup, "/b");
    assert!(crate::report::health::of_restores(&cluster.state).is_empty());
    let writer = begin(&mut cluster);
    cluster.edit(|edit, _| finish_restore(edit, "data", writer)).unwrap();
    assert_eq!(restore_intent(cluster.volume("data")), None);
}

#[test]
fn source_backup_counts_only_for_a_volume_without_backups_and_of_one_that_is_gone() {
    let record = |cluster: &mut Cluster, volume_id| {
        let change = |edit: &mut Edit<'_>, _: &_| {
            record_source_backup(edit, "data", SourceBackup { volume_id, ..SourceBackup::default() });
            Ok(())
        };
        cluster.edit(change).unwrap();
        unadopted_source(&cluster.state.catalog, cluster.volume("data"))
    };
    let mut cluster = writing().0;
    let own = cluster.volume("data").id;
    assert_eq!([own, 1].map(|id| record(&mut cluster, id)), [None, Some(1)]);
    assert_eq!(source_backup(&cluster.state.catalog, cluster.volume("data")), None, "it may run in another cluster");
    let mut adopted = writing().0;
    assert!(adopted.edit(|edit, _| adopt_backups(edit, "data")).is_err());
    record(&mut adopted, 1);
    adopted.edit(|edit, _| adopt_backups(edit, "data")).unwrap();
    assert_eq!(source_backup(&adopted.state.catalog, adopted.volume("data")).map(|it| it.volume_id), Some(1));
    let mut with_source = Catalog::clone(&adopted.state.catalog);
    with_source.volumes.insert("source".into(), Volume { id: 1, ..Volume::default() });
    assert_eq!(source_backup(&with_source, cluster.volume("data")), None);
    let back_up = |edit: &mut Edit<'_>, _: &_| {
        record_backup(edit, own, 1, "a", "/b");
        Ok(())
    };
    cluster.edit(back_up).unwrap();
    assert_eq!(record(&mut cluster, 2), Some(1));
}

#[test]
fn stored_gone_volumes_are_read() {
    let stored = include_str!("../../../../tests/compat/fixtures/gone-volumes.json");
    assert_eq!(serde_json::from_str::<Catalog>(stored).unwrap().gone_volumes, [7, u64::MAX]);
}

#[test]
fn stored_intent_series_and_hold_are_written_as_they_were_read() {
    let stored: serde_json::Value =
        serde_json::from_str(include_str!("../../../../tests/compat/fixtures/backup-intents.json")).unwrap();
    let written = serde_json::to_value(serde_json::from_value::<Volume>(stored.clone()).unwrap()).unwrap();
    for key in ["/restore_intent", "/backup_series", "/source_backup", "/snapshots/auto/holds"] {
        assert_eq!(written.pointer(key).unwrap(), stored.pointer(key).unwrap());
    }
}
