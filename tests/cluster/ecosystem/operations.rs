//! Runs the procedures of `docs/guide/operations.md` and checks that the data survives them.
//!
//! The disks are files, so `lvextend` is a stand-in. So is `resize2fs`: growing a mounted file system needs
//! `CAP_SYS_RESOURCE`, which containers often lack. `package.rs` tests the upgrade, and `pages.rs` the rebuild.

use super::pages::{CERTIFICATES, VOLUME};
use super::room::{CHARLIE, NAMES, Room};
use super::{OPERATIONS, TUTORIAL};
use crate::harness::disks::first_difference;
use crate::site::{further, section};
use std::fs::File;
use std::os::unix::fs::FileExt;

const ALPHA: usize = 0;
const BRAVO: usize = 1;
const DISK_MIB: u64 = 32;

/// The part of the volume that the tests fill and compare.
const FILLED_BYTES: u64 = 8 << 20;

const LVEXTEND: &str = "#!/bin/sh\ntruncate --size +16M \"$3\"\n";
const RESIZE2FS: &str = "#!/bin/sh\nblockdev --getsize64 \"$1\" >/resized\n";

/// The text between a section's first block of commands and its end.
fn second_block(title: &str) -> &'static str {
    further(section(OPERATIONS, title))
}

/// The tutorial's cluster, with a pattern on the volume.
fn filled_cluster() -> Room {
    let room = Room::of(3, DISK_MIB).clustered();
    room.sh(room.serving(), &format!("qemu-io -f raw {VOLUME} -c 'write -P 7 0 {FILLED_BYTES}'"));
    room
}

#[track_caller]
fn assert_both_copies_intact(room: &Room) {
    room.sh(room.serving(), &format!("qemu-io -f raw {VOLUME} -c 'read -P 7 0 {FILLED_BYTES}'"));
    assert_eq!(first_difference(&room.disk(ALPHA), &room.disk(BRAVO), FILLED_BYTES), None);
}

#[test]
fn mounted_volume_keeps_its_files_through_standby_move_and_growth() {
    let room = Room::of(3, DISK_MIB).clustered();
    room.follow(TUTORIAL, "Run PostgreSQL");
    room.sh(room.serving(), "echo kept >/srv/database/file");
    let read_file = "grep kept /srv/database/file";

    room.follow(OPERATIONS, "Take a node out of service");
    room.wait(BRAVO, read_file);
    room.follow(second_block("Take a node out of service"), "");

    room.sh(ALPHA, "shimai resource move data-clone alpha --promoted");
    room.wait(ALPHA, read_file);
    room.serving();
    room.follow(OPERATIONS, "Move the Primary");
    room.wait(BRAVO, read_file);
    room.serving();

    room.put("/usr/sbin/lvextend", LVEXTEND);
    room.put("/usr/sbin/resize2fs", RESIZE2FS);
    // A restart of the mount would kill this process.
    room.sh(BRAVO, "systemd-run --unit user --working-directory /srv/database sleep infinity");
    room.follow_all(OPERATIONS, "Grow a volume");
    room.sh(BRAVO, "systemctl is-active user");
    let bytes: u64 = room.sh(room.serving(), &format!("{read_file} >&2 && cat /resized")).parse().unwrap();
    assert_eq!(bytes >> 20, DISK_MIB + 16 - 1, "all but the metadata");
}

#[test]
fn replaced_disk_and_replaced_node_receive_the_data() {
    let mut room = filled_cluster();
    room.follow(OPERATIONS, "Replace a disk");
    room.sh(BRAVO, &format!("fallocate --punch-hole --length {DISK_MIB}M /dev/vg/data"));
    room.follow(second_block("Replace a disk"), "");
    assert_both_copies_intact(&room);

    room.replace(BRAVO);
    room.follow_all(OPERATIONS, "Replace a node");
    assert_both_copies_intact(&room);
    room.pull_plug(ALPHA);
    room.wait(BRAVO, &format!("qemu-io -f raw {VOLUME} -c 'read -P 7 0 {FILLED_BYTES}'"));
}

#[test]
fn verify_finds_a_corrupt_block_and_repair_restores_it() {
    let room = filled_cluster();
    room.both(r#"sed -i 's/shared-secret "/verify-alg sha256; &new/' /etc/drbd.d/data.res"#);
    room.follow(OPERATIONS, "Change replication settings");
    let disk = File::options().write(true).open(room.disk(BRAVO)).unwrap();
    disk.write_all_at(&[9; 4096], 1 << 20).and_then(|()| disk.sync_all()).unwrap();

    let listing = room.follow(OPERATIONS, "Verify and repair");
    assert!(listing.contains("4 KiB differ") && listing.contains("09 09"), "{listing}");
    room.follow(second_block("Verify and repair"), "");
    room.wait(ALPHA, "shimai status data --statistics | grep 'out-of-sync:0 '");
    assert_both_copies_intact(&room);
}

#[test]
fn adding_and_removing_a_volume_and_a_member_leaves_other_data_alone() {
    let room = filled_cluster();
    room.both("install -m 660 -g disk /dev/null /dev/vg/logs && truncate --size 16M /dev/vg/logs");
    room.follow(OPERATIONS, "Add a volume");
    room.wait(ALPHA, "qemu-io -f raw 'nbd+unix:///logs?socket=/run/shimai/logs.nbd' -c 'write -P 5 0 4k'");

    room.follow(OPERATIONS, "Remove a volume");
    room.both("qemu-io -f raw /dev/vg/logs -c 'read -P 5 0 4k'");
    room.wait(ALPHA, "shimai top -1");
    assert_both_copies_intact(&room);

    room.follow(OPERATIONS, "Remove a member");
    room.wait(ALPHA, "shimai quorum status | grep '2 of 2' && shimai check health");
    room.sh(CHARLIE, "! shimai quorum status");
}

#[test]
fn reload_serves_the_new_certificate_without_a_restart() {
    let room = Room::of(2, DISK_MIB);
    room.follow(TUTORIAL, "Replicate a disk");
    let options = "SHIMAI_NBD_LISTEN=0.0.0.0:10809\\nSHIMAI_NBD_TLS_CERTIFICATES=/etc/pki/shimai\\n";
    room.both(&format!("{CERTIFICATES}; chown -R shimai .; printf '{options}' >>/etc/default/shimai"));
    room.both("systemctl restart shimaid");
    room.wait(ALPHA, "shimai primary data");

    // Only the new certificate is valid for this name.
    room.both(
        "echo 127.0.0.1 new.example.org >>/etc/hosts && openssl req -x509 -noenc -newkey ec \
         -pkeyopt ec_paramgen_curve:P-256 -CA /etc/pki/shimai/ca-cert.pem -CAkey /etc/pki/shimai/ca-key.pem -subj /CN=new \
         -addext subjectAltName=DNS:new.example.org -addext basicConstraints=CA:FALSE \
         -keyout server-key.pem -out server-cert.pem",
    );
    let connect = |host: &str| format!("nbdinfo 'nbds://{host}.example.org/data?tls-certificates=/etc/pki/libnbd'");
    room.sh(ALPHA, &format!("{} && ! {}", connect(NAMES[ALPHA]), connect("new")));
    let process = || room.sh(ALPHA, "systemctl show -P MainPID shimaid");
    let before = process();

    let log = room.follow(OPERATIONS, "Rotate certificates");
    assert_eq!(log.matches("reloaded the certificates").count(), 2, "{log}");
    room.sh(ALPHA, &connect("new"));
    assert_eq!(process(), before);
}
