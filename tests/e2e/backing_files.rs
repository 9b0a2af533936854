//! Other programs truncate, remove or use a backing file.

use std::fs::{self, File};
use std::path::Path;

use shimai::model::state::DiskState;

use crate::harness::cluster::wait_disk;
use crate::harness::configuration::{MetaDisk, RESOURCE};
use crate::harness::disks::LoopDevice;
use crate::harness::nbd::Nbd;
use crate::harness::tools::{run, tool};
use crate::harness::wait::{SHORT, until};
use crate::harness::{Cluster, Options};

const MIB: u64 = 1 << 20;

fn set_length(path: &Path, bytes: u64) {
    File::options().write(true).open(path).and_then(|file| file.set_len(bytes)).expect("the disk file is accessible");
}

/// A pair with disks of 17 MiB, and a client of alpha that has filled 16 MiB with ones.
fn filled_pair(meta_disk: MetaDisk, disk: Vec<&'static str>) -> (Cluster, Nbd) {
    let cluster = Cluster::with_primary(Options { disk_mib: 17, meta_disk, disk, ..Options::default() });
    let mut client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("alpha is Primary");
    (0..16).try_for_each(|at| client.write(at * MIB, &[1; MIB as usize])).expect("the disk is good");
    client.flush().expect("the disk is good");
    (cluster, client)
}

fn assert_ones(client: &mut Nbd, offset: u64) {
    assert!(client.read(offset, 4096).expect("the peer has the data").iter().all(|byte| *byte == 1));
}

#[test]
fn a_truncated_file_that_a_write_extends_never_serves_zeroes() {
    for policy in ["on-io-error detach", "on-io-error pass_on"] {
        let (cluster, mut client) = filled_pair(MetaDisk::Internal, vec![policy]);
        set_length(&cluster.a.disks[0], 8 * MIB);
        client.write(15 * MIB, &[1; 4096]).expect("the peer takes it");
        assert_ones(&mut client, 10 * MIB);
        wait_disk(&cluster.a, DiskState::Diskless);
        let why = cluster.a.ok(&["why", RESOURCE]);
        assert!(why.contains("was truncated while in use"), "{why}");
    }
}

#[test]
fn an_idle_file_that_is_truncated_and_extended_again_fails() {
    let (cluster, _client) = filled_pair(MetaDisk::Internal, Vec::new());
    cluster.wait_in_sync();
    set_length(&cluster.b.disks[0], 0);
    set_length(&cluster.b.disks[0], 17 * MIB);
    wait_disk(&cluster.b, DiskState::Diskless);
}

#[test]
fn a_truncated_data_file_with_external_metadata_is_resynced_in_full() {
    let (cluster, mut client) = filled_pair(MetaDisk::Flexible, Vec::new());
    // The extent is made hot first, so that only the write at the very end can restore the size.
    client.write(17 * MIB - 4096, &[1; 4096]).expect("the disk is good");
    set_length(&cluster.a.disks[0], 8 * MIB);
    client.write(17 * MIB - 4096, &[1; 4096]).expect("the peer takes it");
    assert_ones(&mut client, 10 * MIB);
    wait_disk(&cluster.a, DiskState::Diskless);
    set_length(&cluster.a.disks[0], 17 * MIB);
    cluster.a.ok(&["attach", RESOURCE]);
    cluster.assert_in_sync_and_identical();
    assert_ones(&mut client, 10 * MIB);
}

#[test]
fn a_loop_device_whose_file_is_truncated_fails() {
    let cluster = Cluster::new(Options { disk_mib: 16, ..Options::default() });
    let device = LoopDevice::attach(&cluster.b.disks[0], 512);
    cluster.b.edit_config(&cluster.b.disks[0].display().to_string(), device.path());
    let cluster = cluster.into_ready();
    set_length(&cluster.b.disks[0], 8 * MIB);
    wait_disk(&cluster.b, DiskState::Diskless);
    drop(cluster);
}

/// A loop device whose file is empty reports size 0 and fails all I/O, as an unplugged disk does.
#[test]
fn unplugged_device_with_external_metadata_returns_with_its_data() {
    let cluster = Cluster::new(Options { disk_mib: 8, meta_disk: MetaDisk::Flexible, ..Options::default() });
    let file = cluster.b.disks[0].clone();
    let saved = cluster.scratch().join("saved");
    let device = LoopDevice::attach(&file, 512);
    cluster.b.edit_config(&file.display().to_string(), device.path());
    let cluster = cluster.into_ready();
    cluster.a.ok(&["down", RESOURCE]);
    fs::copy(&file, &saved).expect("there is room");
    let update_size = || run(tool("losetup").args(["--set-capacity", device.path()]));
    set_length(&file, 0);
    update_size();
    // The watch checks the size before the path, so this warning shows that it has seen size 0.
    let metadata = &cluster.b.metadata[0].file;
    let elsewhere = cluster.scratch().join("elsewhere");
    fs::rename(metadata, &elsewhere).expect("the directory is writable");
    until("the periodic disk check has run", SHORT, || match cluster.b.ok(&["why", RESOURCE]) {
        why if why.contains("was removed or renamed") || why.contains("was truncated") => Ok(()),
        why => Err(why),
    });
    fs::rename(&elsewhere, metadata).expect("the directory is writable");
    cluster.b.ok(&["down", RESOURCE]);
    fs::copy(&saved, &file).expect("there is room");
    update_size();
    cluster.b.up();
    assert!(cluster.b.status().volumes[0].disk > DiskState::Inconsistent, "the disk is not marked as truncated");
    drop(cluster);
}

#[test]
fn a_truncated_metadata_file_fails_the_disk() {
    let (cluster, mut client) = filled_pair(MetaDisk::Flexible, Vec::new());
    set_length(&cluster.a.metadata[0].file, 4096);
    wait_disk(&cluster.a, DiskState::Diskless);
    assert_ones(&mut client, 10 * MIB);
}

#[test]
fn a_removed_or_replaced_file_is_a_warning_until_it_is_back() {
    let cluster = Cluster::with_primary(Options { disk_mib: 8, ..Options::default() });
    let disk = &cluster.b.disks[0];
    let elsewhere = cluster.scratch().join("elsewhere");
    let wait_for = |command: &str, needle: &str| {
        until(needle, SHORT, || match cluster.b.ok(&[command, RESOURCE]) {
            text if text.contains(needle) => Ok(()),
            text => Err(text),
        });
    };
    fs::rename(disk, &elsewhere).expect("the directory is writable");
    wait_for("why", "was removed or renamed while in use");
    fs::copy(&elsewhere, disk).expect("there is room");
    wait_for("status", "was replaced by another file while in use");
    fs::rename(&elsewhere, disk).expect("the directory is writable");
    wait_for("why", "all is well");
}

#[test]
fn a_file_under_a_loop_device_or_open_for_writing_is_refused() {
    let mut cluster = Cluster::new(Options { disk_mib: 8, ..Options::default() });
    cluster.create_md();
    cluster.a.start();
    let link = cluster.scratch().join("link.img");
    fs::hard_link(&cluster.a.disks[0], &link).expect("the directory is writable");
    let device = LoopDevice::attach(&link, 512);
    for (command, exit) in [(&["create-md", "--force", RESOURCE][..], 20), (&["up", RESOURCE], 10)] {
        let refusal = cluster.a.refused(command, exit);
        assert!(refusal.contains(&format!("in use by the loop device {}", device.path())), "{refusal}");
    }
    cluster.a.ok(&["dump-md", RESOURCE]);
    drop(device);
    let writer = File::options().write(true).open(&cluster.a.disks[0]).expect("the disk file is accessible");
    let refusal = cluster.a.refused(&["wipe-md", "--force", RESOURCE], 20);
    assert!(refusal.contains(&format!("in use by process {}", std::process::id())), "{refusal}");
    drop(writer);
    cluster.a.up();
}

#[test]
fn a_loop_device_on_the_same_path_in_another_mount_namespace_is_not_a_user() {
    let cluster = Cluster::new(Options { disk_mib: 8, ..Options::default() });
    // The device is attached in a namespace in which the disk's path leads to another file, and exists while create-md runs here.
    let script = r#"mount -t tmpfs none "${1%/*}" && truncate -s 8M "$1" && device=$(losetup --find --show "$1") || exit
        nsenter --mount="/proc/$2/ns/mnt" "$3" --config "$4" --node alpha create-md data
        status=$?; losetup --detach "$device"; exit $status"#;
    let mut command = tool("unshare");
    command.args(["--mount", "sh", "-c", script, "sh"]).arg(&cluster.a.disks[0]).arg(std::process::id().to_string());
    run(command.arg(env!("CARGO_BIN_EXE_shimai")).arg(cluster.a.config()));
    cluster.a.ok(&["dump-md", RESOURCE]);
}
