//! The packaged udev rule, with Debian's udev. `local_devices` tests it on the kernel's NBD and ublk devices.

use super::repo_path;
use crate::doc_cluster::DocCluster;
use crate::harness::tools::{run, tool};
use crate::mounts::{PAGE, STANDALONE_PRIMARY};
use std::fs;
use tempfile::TempDir;

/// Makes a tree with `bin/udevadm`, the rules in `etc/udev/rules.d`, and the first sectors of a physical volume in `pv`.
pub(super) fn udev_tree() -> TempDir {
    let dir = TempDir::new().unwrap();
    // Debian 12 does not probe ublk devices, as later versions of udev do.
    let script = r#"cd "$0"; dpkg-deb -x "$1" all; mkdir -p bin etc/udev/rules.d; cp "$2" etc/udev/rules.d
        cp $(find all -path '*bin/udevadm' -type f) bin
        sed 's/|nbd\*|/&ublkb*|/' $(find all -name 60-persistent-storage.rules) >etc/udev/rules.d/60-persistent-storage.rules
        rm -r all"#;
    let inputs = ["target/udev.deb", "packaging/udev/61-shimai.rules"].map(repo_path);
    run(tool("sh").args(["-ec", script]).arg(dir.path()).args(inputs));
    fs::write(dir.path().join("pv"), physical_volume()).unwrap();
    dir
}

/// An empty sector, and an LVM label with its checksum.
fn physical_volume() -> Vec<u8> {
    let mut body = [&32_u32.to_le_bytes()[..], b"LVM2 001", &[b'a'; 32]].concat();
    body.resize(492, 0);
    let add =
        |sum: u32, byte: &u8| (0..8).fold(sum ^ u32::from(*byte), |sum, _| (sum >> 1) ^ ((sum & 1) * 0xedb8_8320));
    let checksum = body.iter().fold(0xf597_a6cf, add);
    [&[0_u8; 512][..], b"LABELONE", &1_u64.to_le_bytes(), &checksum.to_le_bytes(), &body].concat()
}

#[test]
fn udev_hides_a_physical_volume_only_inside_a_volume_and_still_reports_a_file_system() {
    let cluster = DocCluster::build(PAGE, "Node", &["alpha"]);
    let tree = udev_tree();
    let tree = tree.path().display();
    cluster.script(STANDALONE_PRIMARY);
    cluster.script(&format!(
        "cp -r {tree}/etc/udev /etc; shimai attach-device data; dd if={tree}/pv of=/dev/drbd0 conv=fsync
        cp {tree}/pv /run/shimai/other; truncate -s 8M /run/shimai/other
        ln -s $(losetup --find --show /run/shimai/other) /dev/other"
    ));
    let type_of = |link: &str| {
        cluster
            .script(&format!("{tree}/bin/udevadm test /sys/block/$(basename $(readlink {link})) | grep ^ID_FS_TYPE="))
    };
    assert_eq!(type_of("/dev/other"), "ID_FS_TYPE=LVM2_member\n");
    assert_eq!(type_of("/dev/drbd0"), "ID_FS_TYPE=shimai_volume\n");
    // The tests have no device mapper, so a rule stands in for that of LVM.
    for (name, expected) in [
        ("shimai-data-00c0ffee00c0ffee", "shimai_volume"),
        ("shimai-my-data-00c0ffee00c0ffee-partial", "shimai_volume"),
        ("shimai-my-pool", "LVM2_member"),
    ] {
        cluster.script(&format!(r#"echo 'ENV{{DM_LV_NAME}}="{name}"' >/etc/udev/rules.d/56-lvm.rules"#));
        assert_eq!(type_of("/dev/other"), format!("ID_FS_TYPE={expected}\n"), "{name}");
    }
    cluster.script("mkfs.ext4 -q -F /dev/drbd0");
    assert_eq!(type_of("/dev/drbd0"), "ID_FS_TYPE=ext4\n");
}
