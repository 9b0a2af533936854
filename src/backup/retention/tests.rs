//! Tests which backups retention deletes from a directory with foreign, unlabelled and damaged ones.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use shimai_control::identity::{DataIdentity, Description};
use shimai_model::ids::CheckpointId;
use tempfile::TempDir;

use super::*;
use crate::Location;
use crate::inventory::{Inventory, check_latest_is_unambiguous};
use crate::names::{FileKind, PLAIN, RestoreMarker, directory_name};
use crate::origin::Origin;
use crate::qcow2::{CLUSTER_BYTES, ImageLabel, Writer};
use crate::requests::{Registrations, RestoredFrom};

fn file_path(number: u32, volume: u16, ending: &'static str) -> String {
    BackupId::untagged(number).path(FileKind::Volume(volume, ending))
}

/// Backups of two volumes each. The checkpoint of a backup equals its number.
struct Backups {
    dir: BackupDirectory,
    temporary: TempDir,
}

impl Backups {
    /// Writes chains, each given by its length and its origin.
    fn new(chains: &[(u32, Option<Origin>)]) -> Self {
        Self::with_histories(chains, &[])
    }

    /// Like `new`, with the history of each backup.
    fn with_histories(chains: &[(u32, Option<Origin>)], histories: &[Option<&str>]) -> Self {
        Self::with_registered(chains, histories, &[])
    }

    /// Like `with_histories`, with the numbers of the registered backups.
    fn with_registered(chains: &[(u32, Option<Origin>)], histories: &[Option<&str>], registered: &[u32]) -> Self {
        let temporary = TempDir::new().unwrap();
        let dir = BackupDirectory::open(Location::Directory(temporary.path().into())).unwrap();
        let all = chains.iter().flat_map(|(length, origin)| (0..*length).map(move |place| (place, origin)));
        for (number, (place, origin)) in (1_u32..).zip(all) {
            fs::create_dir(temporary.path().join(directory_name(number))).unwrap();
            let checkpoint = u64::from(number);
            let parent = (place > 0).then_some(checkpoint - 1);
            for volume in [0, 1] {
                let file = File::create_new(temporary.path().join(file_path(number, volume, PLAIN))).unwrap();
                let mut writer = Writer::new(file, ImageLabel { bytes: 512, checkpoint, parent, volumes: 2 });
                writer.origin.clone_from(origin);
                let history = histories.get(number as usize - 1).copied().flatten();
                writer.description = history.map(|it| Description {
                    history: Some(it.into()),
                    is_registered: registered.contains(&number),
                    ..Description::default()
                });
                writer.put(0, &[7; 512]).unwrap();
                writer.finish(parent.map(|_| "parent")).unwrap();
            }
        }
        Self { dir, temporary }
    }

    /// Runs the retention, and returns the numbers that are left.
    fn keep(&self, keep: u32, identity: &DataIdentity, checkpoints: &[CheckpointId]) -> Vec<u32> {
        let inventory = Inventory::read(&self.dir).unwrap();
        let own = inventory.by_history(identity, checkpoints).0;
        Retention::new(&self.dir, keep, &|| true).delete_old_backups(&inventory, &own).unwrap();
        self.dir.list_again().unwrap().all().map(|it| it.number).collect()
    }
}

fn identity(cluster: &str, volume_id: Option<u64>, generations: &[u64]) -> DataIdentity {
    DataIdentity {
        cluster: Some(cluster.into()),
        volume_id,
        generations: generations.to_vec(),
        ..DataIdentity::default()
    }
}

#[test]
fn older_series_is_deleted_only_with_proof_that_it_is_of_the_same_resource() {
    let long_name = "x".repeat(999);
    for (earlier, current, is_deleted) in [
        (identity("lab", Some(1), &[10]), identity("lab", Some(1), &[20]), true),
        (identity(&long_name, Some(1), &[]), identity(&long_name, Some(1), &[]), true),
        (identity("lab", Some(1), &[10]), identity("lab", Some(2), &[10]), false),
        (identity("lab", None, &[10]), identity("other", None, &[10]), false),
        (identity("lab", None, &[10]), identity("lab", None, &[20]), false),
        (identity("", None, &[]), identity("", None, &[]), false),
        (identity("", None, &[10]), identity("lab", Some(1), &[20, 10]), true),
    ] {
        let backups = Backups::new(&[(2, Some(Origin::new(1, &earlier))), (1, Some(Origin::new(3, &current)))]);
        let expected = if is_deleted { vec![3] } else { vec![1, 2, 3] };
        assert_eq!(backups.keep(1, &current, &[CheckpointId(3)]), expected, "{earlier:?} {current:?}");
    }
}

#[test]
fn unlabelled_chain_is_deleted_only_if_a_later_backup_has_joined_its_series() {
    let own = identity("lab", Some(1), &[]);
    let released = Backups::new(&[(2, None), (2, None)]);
    let continued = Inventory::read(&released.dir).unwrap().by_history(&own, &[CheckpointId(4)]).0.pop().unwrap();
    let backups = Backups::new(&[(2, None), (2, None), (1, Some(Origin::new(continued.origin.series, &own)))]);
    assert_eq!(backups.keep(1, &own, &[]), [1, 2, 5]);
}

#[test]
fn backups_of_another_volume_do_not_count_and_make_the_latest_ambiguous() {
    let [own, other] = [1, 2].map(|id| identity("lab", Some(id), &[]));
    let own_chain = (1, Some(Origin::new(1, &own)));
    let other_chain = (2, Some(Origin::new(3, &other)));
    let backups = Backups::new(&[own_chain.clone(), own_chain.clone(), other_chain, own_chain]);
    assert_eq!(backups.keep(2, &own, &[]), [2, 3, 4, 5]);
    let error = check_latest_is_unambiguous(&backups.dir).unwrap_err().to_string();
    assert!(error.contains("/000004 of") && error.contains("/000005 of"), "{error}");
}

#[test]
fn damaged_backup_and_those_based_on_it_do_not_count_as_kept() {
    fn overwrite(path: &Path, at: u64) {
        File::options().write(true).open(path).unwrap().write_all_at(&[0], at).unwrap();
    }
    let damages: [fn(&Path); 4] = [
        |path| overwrite(path, 0),
        |path| overwrite(path, 2 * CLUSTER_BYTES),
        |path| fs::remove_file(path).unwrap(),
        |path| _ = fs::copy(path.with_file_name("../000001/volume-1.qcow2"), path).unwrap(),
    ];
    let own = identity("lab", Some(1), &[]);
    for damage in damages {
        let backups = Backups::new(&vec![(2, Some(Origin::new(1, &own))); 3]);
        damage(&backups.temporary.path().join(file_path(5, 1, PLAIN)));
        assert_eq!(backups.keep(1, &own, &[]), [3, 4, 5, 6]);
    }
}

#[test]
fn backup_that_cannot_be_read_is_neither_a_successor_nor_damaged() {
    let own = identity("lab", Some(1), &[]);
    let backups = Backups::new(&vec![(1, Some(Origin::new(1, &own))); 3]);
    let [unreadable, truncated] = [2, 3].map(|number| backups.temporary.path().join(file_path(number, 1, PLAIN)));
    fs::remove_file(&unreadable).unwrap();
    std::os::unix::fs::symlink(&unreadable, &unreadable).unwrap();
    fs::write(truncated, "").unwrap();
    let mut retention = Retention::new(&backups.dir, 1, &|| true);
    let inventory = Inventory::read(&backups.dir).unwrap();
    assert_eq!(retention.delete_old_backups(&inventory, &inventory.by_history(&own, &[]).0).unwrap(), Some(0));
    let failures = [2, 3].map(|number| Failure::of(&retention.failed[&BackupId::untagged(number)]));
    assert_eq!(failures, [Failure::Unreadable, Failure::Damaged]);
}

#[test]
fn backups_from_before_a_rebuild_or_a_force_stay() {
    for (earlier, current, checkpoint, stay, is_ambiguous) in [
        (Some("0"), Some("5"), 2, true, true),
        (Some("5"), Some("5"), 3, false, false),
        (Some("0"), None, 2, true, false),
        (None, Some("0"), 3, false, false),
        (None, Some("5"), 1, true, false),
        (None, Some("5"), 2, false, false),
    ] {
        let mut own = identity("lab", Some(1), &[]);
        own.description.history = current.map(str::to_owned);
        let chains = [(2, Some(Origin::new(1, &own))), (1, Some(Origin::new(3, &own)))];
        let backups = Backups::with_histories(&chains, &[earlier, earlier, current]);
        let left = backups.keep(1, &own, &[CheckpointId(checkpoint)]);
        assert_eq!(left, if stay { vec![1, 2, 3] } else { vec![3] }, "{earlier:?} {current:?} {checkpoint}");
        assert_eq!(check_latest_is_unambiguous(&backups.dir).is_err(), is_ambiguous);
    }
}

#[test]
fn registered_backup_that_neither_the_log_nor_the_node_knows_begins_a_new_history() {
    let mut own = identity("lab", Some(1), &[]);
    own.description.history = Some("0".into());
    let backups = Backups::with_registered(&[(2, Some(Origin::new(1, &own)))], &[Some("0"); 2], &[1, 2]);
    let inventory = Inventory::read(&backups.dir).unwrap();
    for (recorded, tracked, expected) in
        [(Some(1), 1, "0+2"), (Some(0), 9, "0+2"), (Some(1), 2, "0"), (Some(2), 1, "0"), (None, 1, "0")]
    {
        own.registered_backup = recorded;
        let known = [CheckpointId(tracked)];
        let history = inventory.next_history(&own, None, &known);
        assert_eq!(history.as_deref(), Some(expected), "{recorded:?} {tracked}");
        assert_eq!(inventory.split_by_history(&own, &known, history.as_deref()).0.is_empty(), expected != "0");
    }
}

#[test]
fn later_registration_of_another_series_does_not_hide_a_revert() {
    let mut own = identity("lab", Some(1), &[]);
    own.description.history = Some("0".into());
    own.registered_backup = Some(9);
    let backups = Backups::with_registered(&[(2, Some(Origin::new(1, &own)))], &[Some("0"); 2], &[1, 2]);
    let inventory = Inventory::read(&backups.dir).unwrap();
    for (of_unknown_series, by_series, expected) in [
        (0, vec![(1, 1), (7, 9)], "0+2"),
        (1, vec![(7, 9)], "0+2"),
        (0, vec![(1, 2), (7, 9)], "0"),
        (2, vec![(1, 1), (7, 9)], "0"),
    ] {
        let registrations = Registrations { of_unknown_series, by_series: by_series.into_iter().collect() };
        let history = inventory.next_history(&own, Some(&registrations), &[]);
        assert_eq!(history.as_deref(), Some(expected), "{registrations:?}");
    }
}

#[test]
fn unregistered_backup_neither_begins_a_new_history_nor_hides_a_revert() {
    let mut own = identity("lab", Some(1), &[]);
    own.description.history = Some("0".into());
    for (registered, highest, expected) in [(&[][..], 0, "0"), (&[1][..], 1, "0"), (&[1][..], 0, "0+1")] {
        let backups = Backups::with_registered(&[(2, Some(Origin::new(1, &own)))], &[Some("0"); 2], registered);
        own.registered_backup = Some(highest);
        assert_eq!(Inventory::read(&backups.dir).unwrap().next_history(&own, None, &[]).as_deref(), Some(expected));
    }
}

#[test]
fn backups_from_before_a_revert_stay_while_the_later_ones_expire() {
    let mut own = identity("lab", Some(1), &[]);
    (own.description.history, own.registered_backup) = (Some("0".into()), Some(1));
    let chains = [(2, 1), (1, 3), (1, 3)].map(|(length, series)| (length, Some(Origin::new(series, &own))));
    let backups = Backups::with_registered(&chains, &[Some("0"), Some("0"), Some("0+2"), Some("0+2")], &[1, 2]);
    assert_eq!(Inventory::read(&backups.dir).unwrap().next_history(&own, None, &[]).as_deref(), Some("0+2"));
    assert_eq!(backups.keep(1, &own, &[]), [1, 2, 4]);
    assert!(check_latest_is_unambiguous(&backups.dir).is_err());
}

#[test]
fn series_stays_outside_a_cluster_if_the_disk_never_had_its_last_generation() {
    let taken_at = |series, generation| (1, Some(Origin::new(series, &identity("", None, &[generation]))));
    for (generations, checkpoint, stays) in [([30, 10], 1, true), ([30, 20], 1, false), ([30, 10], 2, false)] {
        let backups = Backups::new(&[taken_at(1, 10), taken_at(1, 20), taken_at(3, 30)]);
        let left = backups.keep(1, &identity("", None, &generations), &[CheckpointId(checkpoint)]);
        assert_eq!(left, if stays { vec![1, 2, 3] } else { vec![3] }, "{generations:?} {checkpoint}");
    }
}

#[test]
fn foreign_file_keeps_only_its_own_chain_and_the_index_of_a_file_server_keeps_none() {
    let own = identity("lab", Some(1), &[]);
    let backups = Backups::new(&vec![(2, Some(Origin::new(1, &own))); 3]);
    fs::create_dir(backups.temporary.path().join("000003/@eaDir")).unwrap();
    for file in ["000002/notes", "000003/@eaDir/index", "000004/.DS_Store"] {
        fs::write(backups.temporary.path().join(file), "").unwrap();
    }
    assert_eq!(backups.keep(1, &own, &[]), [1, 2, 5, 6]);
}

#[test]
fn chain_in_a_directory_stays_while_a_restore_has_marked_it() {
    let own = identity("lab", Some(1), &[]);
    let marker = RestoreMarker { backup: BackupId::untagged(2), random: 7 };
    let backups = Backups::new(&vec![(2, Some(Origin::new(1, &own))); 3]);
    backups.dir.store.markers().mark_restoring(marker).unwrap();
    assert_eq!(backups.keep(1, &own, &[]), [1, 2, 5, 6]);
    backups.dir.store.markers().unmark_restoring(marker).unwrap();
    assert_eq!(backups.keep(1, &own, &[]), [5, 6]);
}

#[test]
fn marker_of_a_killed_restore_is_outside_its_backup_and_is_deleted_with_it() {
    let own = identity("lab", Some(1), &[]);
    let backups = Backups::new(&vec![(1, Some(Origin::new(1, &own))); 2]);
    backups.dir.store.markers().mark_restoring(RestoreMarker { backup: BackupId::untagged(1), random: 7 }).unwrap();
    let marker = backups.temporary.path().join("restoring-000001-7");
    let expired = marker.metadata().unwrap().modified().unwrap() - std::time::Duration::from_secs(3601);
    File::open(&marker).unwrap().set_modified(expired).unwrap();
    assert_eq!(backups.keep(1, &own, &[]), [2]);
    assert!(!marker.try_exists().unwrap());
}

#[test]
fn stored_description_of_a_registered_backup_is_read() {
    let stored: serde_json::Value =
        serde_json::from_str(include_str!("../../../tests/compat/fixtures/registered-backup.json")).unwrap();
    let description: Description = serde_json::from_value(stored["description"].clone()).unwrap();
    assert_eq!((description.history.as_deref(), description.is_registered), (Some("1f+9"), true));
}

#[test]
fn forced_backup_of_a_cut_off_copy_makes_the_latest_ambiguous_until_a_later_one() {
    let own = identity("lab", Some(1), &[]);
    let stored = include_str!("../../../tests/compat/fixtures/unconfirmed-backup.json");
    for (number, is_ambiguous) in [(1, false), (2, true)] {
        let backups = Backups::new(&vec![(1, Some(Origin::new(1, &own))); 2]);
        let file = File::create(backups.temporary.path().join(file_path(number, 0, PLAIN))).unwrap();
        let mut writer =
            Writer::new(file, ImageLabel { bytes: 512, checkpoint: number.into(), parent: None, volumes: 2 });
        writer.origin = Some(Origin::new(1, &own));
        writer.description = Some(serde_json::from_str(stored).unwrap());
        writer.finish(None).unwrap();
        assert_eq!(check_latest_is_unambiguous(&backups.dir).is_err(), is_ambiguous);
    }
}

#[test]
fn backups_are_inherited_only_from_the_last_one_of_the_same_cluster_and_history() {
    let earlier = identity("lab", Some(1), &[]);
    for (cluster, volume_id, checkpoint, history, expected) in [
        ("lab", 1, 3, "b", vec![1, 4]),
        // It was restored from another location, with a later backup.
        ("lab", 1, 9, "b", vec![1, 4]),
        ("lab", 1, 2, "b", vec![1, 2, 3, 4]),
        ("lab", 7, 3, "b", vec![1, 2, 3, 4]),
        ("lab", 1, 3, "c", vec![1, 2, 3, 4]),
        ("other", 1, 3, "b", vec![1, 2, 3, 4]),
    ] {
        let mut heir = identity(cluster, Some(2), &[]);
        heir.description.history = Some("b".into());
        let restored_from = Some(RestoredFrom { volume_id, checkpoint, history: Some(history.into()) });
        let own = Origin { restored_from, ..Origin::new(4, &heir) };
        let chains = [(1, Some(Origin::new(1, &earlier))), (2, Some(Origin::new(2, &earlier))), (1, Some(own.clone()))];
        let backups = Backups::with_histories(&chains, &["a", "b", "b", "b"].map(Some));
        assert_eq!(backups.keep(1, &heir, &[]), expected, "{own:?}");
    }
}
