//! Disks that appear under another volume's path, and the legitimate ways for a disk to change its path or name.

use std::fs;
use std::path::Path;

use shimai::model::state::DiskState;

use crate::harness::cluster::{is_stand_alone, wait_disk};
use crate::harness::configuration::{MetaDisk, RESOURCE};
use crate::harness::nbd::Nbd;
use crate::harness::wait::{SHORT, until};
use crate::harness::{Cluster, Format, Node, Options};

/// A pair in sync and without a Primary, whose volumes begin with bytes of their number plus one.
fn written_pair(options: Options) -> Cluster {
    let cluster = Cluster::with_primary(options);
    for volume in 0..cluster.options.volumes {
        let mut client = Nbd::open(&cluster.a.nbd_socket(), &format!("{RESOURCE}/{volume}")).expect("alpha is Primary");
        client.write(0, &[volume as u8 + 1; 4096]).and_then(|()| client.flush()).expect("the disk is good");
    }
    cluster.a.ok(&["secondary", RESOURCE]);
    cluster.wait_in_sync();
    for node in cluster.nodes() {
        let record = node.dir.join(format!("state/drbd-minor-{}.label", cluster.options.volumes - 1));
        until("the owner is recorded", SHORT, || fs::metadata(&record));
    }
    cluster
}

fn two_volumes(meta_disk: MetaDisk) -> Cluster {
    written_pair(Options { volumes: 2, disk_mib: 8, meta_disk, ..Options::default() })
}

fn swap(one: &Path, other: &Path) {
    let spare = one.with_extension("spare");
    for (from, to) in [(one, &*spare), (other, one), (&*spare, other)] {
        fs::rename(from, to).expect("the directory is writable");
    }
}

/// Replaces a file by a copy of itself.
fn replace_by_copy(path: &Path) {
    let copy = path.with_extension("copy");
    fs::copy(path, &copy).and_then(|_| fs::rename(&copy, path)).expect("there is room");
}

fn first_byte(node: &Node, resource: &str) -> u8 {
    node.ok(&["primary", resource]);
    let mut client = Nbd::open(&node.run_dir().join(format!("{resource}.nbd")), resource).expect("it is Primary");
    client.read(0, 512).expect("the disk is good")[0]
}

#[test]
fn swapped_disks_are_refused_untouched_and_work_when_swapped_back() {
    let mut cluster = two_volumes(MetaDisk::Internal);
    cluster.b.kill9();
    cluster.b.wait_for_disk_release();
    // An offline command rewrites the superblock, and keeps the label.
    cluster.b.ok(&["apply-al", RESOURCE]);
    swap(&cluster.b.disks[0], &cluster.b.disks[1]);
    let before = fs::read(&cluster.b.disks[0]).expect("the disk file is accessible");
    cluster.b.start();
    let refusal = cluster.b.refused(&["up", RESOURCE], 10);
    assert!(refusal.contains("belongs to data/1, not to data/0"), "{refusal}");
    assert!(refusal.contains("next: shimai attach --force data/0"), "{refusal}");
    assert_ne!(cluster.b.shimai(&["primary", RESOURCE]).exit, Some(0));
    assert!(fs::read(&cluster.b.disks[0]).expect("the disk file is accessible") == before, "nothing was written to it");
    swap(&cluster.b.disks[0], &cluster.b.disks[1]);
    cluster.b.up();
    cluster.assert_in_sync_and_identical();
    assert_eq!(first_byte(&cluster.b, RESOURCE), 1);
}

#[test]
fn swapped_data_disks_with_external_metadata_are_refused() {
    let cluster = two_volumes(MetaDisk::Flexible);
    cluster.b.ok(&["down", RESOURCE]);
    swap(&cluster.b.disks[0], &cluster.b.disks[1]);
    let refusal = cluster.b.refused(&["up", RESOURCE], 10);
    assert!(refusal.contains("is not the disk that the external metadata of data/0 was written for"), "{refusal}");
    swap(&cluster.b.disks[0], &cluster.b.disks[1]);
    cluster.b.up();
    cluster.assert_in_sync_and_identical();
}

#[test]
fn a_copied_data_disk_needs_force_once_unless_its_external_metadata_was_copied_too() {
    let cluster = two_volumes(MetaDisk::Flexible);
    cluster.b.ok(&["down", RESOURCE]);
    for file in [&cluster.b.disks[0], &cluster.b.metadata[0].file, &cluster.b.disks[1]] {
        replace_by_copy(file);
    }
    let refusal = cluster.b.refused(&["up", RESOURCE], 10);
    assert!(refusal.contains("next: shimai attach --force data/1"), "{refusal}");
    cluster.b.ok(&["attach", "--force", "data/1"]);
    cluster.b.ok(&["down", RESOURCE]);
    cluster.b.up();
    cluster.assert_in_sync_and_identical();
}

#[test]
fn swapped_disks_without_labels_are_not_promoted_once_the_peer_is_unrelated() {
    let mut cluster = two_volumes(MetaDisk::Internal);
    cluster.a.ok(&["primary", RESOURCE]);
    cluster.b.ok(&["down", RESOURCE]);
    for location in &cluster.b.metadata {
        // drbdmeta rewrites the superblock without the label, as the kernel and older releases do.
        location.set_generations(location.generations().trim());
    }
    swap(&cluster.b.disks[0], &cluster.b.disks[1]);
    cluster.b.up();
    cluster.b.wait("the data is unrelated", SHORT, is_stand_alone);
    cluster.a.kill9();
    let refusal = cluster.b.refused(&["primary", RESOURCE], 17);
    assert!(refusal.contains("unrelated to the peer's"), "{refusal}");
    cluster.b.ok(&["down", RESOURCE]);
    swap(&cluster.b.disks[0], &cluster.b.disks[1]);
    // The disks were not labelled while they were swapped, so they are accepted again.
    cluster.a.start();
    cluster.up();
    cluster.assert_in_sync_and_identical();
    assert_eq!(first_byte(&cluster.b, RESOURCE), 1);
}

#[test]
fn a_disk_of_another_pair_with_the_same_resource_name_is_outdated() {
    let options = || Options { disk_mib: 8, formats: Format::BOTH_V08, ..Options::default() };
    let cluster = written_pair(options());
    let other = written_pair(options());
    for node in [&cluster.a, &cluster.b, &other.b] {
        node.ok(&["down", RESOURCE]);
    }
    fs::copy(&other.b.disks[0], &cluster.b.disks[0]).expect("there is room");
    cluster.b.up();
    wait_disk(&cluster.b, DiskState::Outdated);
    cluster.b.refused(&["primary", RESOURCE], 17);
    // A copy of the peer's disk is current as soon as the two have been compared.
    cluster.b.ok(&["down", RESOURCE]);
    fs::copy(&cluster.a.disks[0], &cluster.b.disks[0]).expect("there is room");
    cluster.up();
    cluster.assert_in_sync_and_identical();
}

#[test]
fn a_renamed_resource_keeps_its_copied_disk() {
    let cluster = written_pair(Options { disk_mib: 8, ..Options::default() });
    cluster.b.ok(&["down", RESOURCE]);
    replace_by_copy(&cluster.b.disks[0]);
    cluster.b.edit_config("resource data", "resource renamed");
    cluster.b.ok(&["up", "renamed"]);
    cluster.b.ok(&["wait-connect", "renamed"]);
    assert_eq!(first_byte(&cluster.b, "renamed"), 1);
}
