//! Tests of other backing stores: block devices, and file systems with missing features.

use std::fs;
use std::os::unix::fs::OpenOptionsExt;

use crate::harness::clients::nbdinfo;
use crate::harness::cluster::is_connected;
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::{LoopDevice, Ramfs, make_sparse};
use crate::harness::nbd::Nbd;
use crate::harness::{Cluster, Options};

/// The open(2) flag for exclusive access to a block device.
const O_EXCL: i32 = 0o200;

/// Brings a pair up on `disks` instead of the default files, with alpha as Primary.
fn bring_up_on(cluster: &mut Cluster, disks: [&str; 2]) {
    for (usual, disk) in [cluster.a.disks[0].clone(), cluster.b.disks[0].clone()].iter().zip(disks) {
        for node in cluster.nodes() {
            node.edit_config(&usual.display().to_string(), disk);
        }
    }
    cluster.create_md();
    cluster.start();
    cluster.up();
    cluster.wait_both("connected", is_connected);
    cluster.a.ok(&["new-current-uuid", "--clear-bitmap", &format!("{RESOURCE}/0")]);
    cluster.wait_in_sync();
    cluster.a.ok(&["primary", RESOURCE]);
}

/// Returns a pair on loop devices with the given sector size. The devices must be dropped after the daemons.
fn on_loop_devices(sector_bytes: u32) -> (Cluster, [LoopDevice; 2]) {
    let mut cluster = Cluster::new(Options::default());
    let devices = [&cluster.a, &cluster.b].map(|node| LoopDevice::attach(&node.disks[0], sector_bytes));
    bring_up_on(&mut cluster, [devices[0].path(), devices[1].path()]);
    (cluster, devices)
}

#[test]
fn single_sectors_are_trimmed_and_zeroed_on_a_device_with_larger_ones() {
    let (cluster, _devices) = on_loop_devices(4096);
    let mut client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("alpha is Primary");
    let mut expected = vec![7; 1 << 20];
    client.write(0, &expected).expect("the disk is good");
    for (offset, bytes) in [(512, 512), (4096 - 512, 1024), (8192, 4096), (65_536 + 512, 131_072)] {
        client.trim(offset, bytes).expect("a trim of whole sectors is legal");
        client.zeroes(offset + (512 << 10), bytes).expect("zeroes of whole sectors are legal");
        for start in [offset as usize, offset as usize + (512 << 10)] {
            expected[start..start + bytes as usize].fill(0);
        }
    }
    assert!(client.read(0, 1 << 20).expect("the disk is good") == expected);
    client.flush().expect("the disk is good");
    drop(client);
    cluster.assert_in_sync_and_identical();
    drop(cluster);
}

#[test]
fn a_device_that_can_unmap_offers_trim() {
    let (cluster, _devices) = on_loop_devices(512);
    assert_eq!(nbdinfo(&cluster.a.nbd_uri(0))["can_trim"], true);
    drop(cluster);
}

#[test]
fn a_store_that_cannot_unmap_offers_no_trim_and_writes_zeroes() {
    let mut cluster = Cluster::new(Options::default());
    let dir = Ramfs::mount(&cluster.scratch().join("ram"));
    let disk = dir.path().join("disk");
    make_sparse(&disk, 16 << 20);
    let other = cluster.b.disks[0].display().to_string();
    bring_up_on(&mut cluster, [&disk.display().to_string(), &other]);
    let info = nbdinfo(&cluster.a.nbd_uri(0));
    assert_eq!((&info["can_trim"], &info["can_zero"]), (&false.into(), &true.into()), "{info}");
    let mut client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("alpha is Primary");
    client.write(0, &[7; 65_536]).expect("the disk is good");
    client.zeroes(512, 32_768).expect("zeroes are written");
    let read = client.read(0, 65_536).expect("the disk is good");
    assert!(read.iter().enumerate().all(|(at, byte)| (*byte == 0) == (512..512 + 32_768).contains(&at)));
    let refused = client.trim(0, 4096).expect_err("it was not offered");
    assert!(refused.contains("TRIM"), "{refused}");
    drop(client);
    assert_eq!([cluster.a.stop(), cluster.b.stop()], [Some(0); 2]);
    // Unmount first, so that the cluster's directory can be removed.
    drop(dir);
    drop(cluster);
}

/// A metadata device shared by two volumes is held exclusively against other programs, like any other device.
#[test]
fn shared_metadata_device_is_held_exclusively_and_refused_when_in_use() {
    let mut cluster = Cluster::new(Options { volumes: 2, ..Options::default() });
    let image = cluster.scratch().join("meta.img");
    make_sparse(&image, 2 * (128 << 20));
    let device = LoopDevice::attach(&image, 512);
    for (volume, disk) in cluster.a.disks.iter().enumerate() {
        let line = |meta: &str| format!("disk {};\n            meta-disk {meta};", disk.display());
        cluster.a.edit_config(&line("internal"), &line(&format!("{}[{volume}]", device.path())));
    }
    // Open exclusively, as mount, mkfs, LVM and md do.
    let taken = || fs::File::options().read(true).custom_flags(O_EXCL).open(device.path());

    let other = taken().expect("no other process holds the device");
    let message = cluster.a.refused(&["create-md", "--force", RESOURCE], 20);
    assert!(message.contains("in use"), "{message}");
    drop(other);

    cluster.create_md();
    cluster.start();
    cluster.up();
    cluster.wait_both("connected", is_connected);
    assert!(taken().is_err(), "both volumes hold the device");
    cluster.a.ok(&["detach", &format!("{RESOURCE}/0")]);
    assert!(taken().is_err(), "the second volume still holds the device");
    // Offline commands work on a free slot while the daemon holds another.
    cluster.a.ok(&["create-md", "--force", &format!("{RESOURCE}/0")]);
    cluster.a.ok(&["attach", &format!("{RESOURCE}/0")]);
    cluster.a.ok(&["down", RESOURCE]);
    taken().expect("the device has been released");
    drop(cluster);
}

#[test]
fn a_volume_rotates_if_its_disk_does() {
    let (cluster, devices) = on_loop_devices(512);
    let flag = format!("{}/queue/rotational", devices[0].path().replace("/dev", "/sys/block"));
    let rotates = fs::read_to_string(flag).expect("every device has this attribute").trim() == "1";
    assert_eq!(nbdinfo(&cluster.a.nbd_uri(0))["is_rotational"], rotates);
}
