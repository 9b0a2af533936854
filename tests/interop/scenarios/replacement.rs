//! Replaces two kernel nodes with shimai, one at a time, while a file system stays mounted and in use. The steps follow
//! `docs/guide/drbd/migration.md`.
//!
//! ```text
//!           bravo: the mount is here             alpha
//!   0   ext4 ─ dm ─ drbd0  Primary          kernel, Secondary
//!   1   ext4 ─ dm ─ drbd0  Primary          ours,   Secondary          the kernel's disk, with its metadata
//!   2   ext4 ─ dm ─ drbd0, then nbd0        ours,   Primary            the device below is exchanged: alpha's, over TCP
//!   3   ext4 ─ dm ─ nbd0   ours, Secondary  ours,   Primary
//!   4   ext4 ─ dm ─ nbd1   ours, Primary    ours,   Secondary          its own, over a unix socket
//! ```

use crate::harness::configuration::{Files, Options};
use crate::harness::disks::first_difference;
use crate::harness::wait::{LONG, until};
use crate::machine::Machine;
use crate::pair::{KERNEL_ALPHA, Lab, SHIMAI_ALPHA, Side, options};
use std::path::PathBuf;

const PORT: u16 = 10809;
/// A shell expression for the volume's size in sectors: 64 MiB minus the metadata.
const VOLUME: &str = "$(blockdev --getsz /dev/drbd0)";
/// The limit for all resyncs, which cover only writes missed by an absent node. A full resync would be four times as
/// large.
const COPIED_KIB_MAX: u64 = 16 << 10;

fn config_text(two_primaries: bool) -> String {
    let disk = PathBuf::from("/dev/vda");
    let files = [0, 1].map(|_| vec![Files { disk: disk.clone(), metadata: disk.clone() }]);
    let mut options = Options { net: vec!["ping-int 1", "connect-int 1"], ..options() };
    if two_primaries {
        options.net.push("allow-two-primaries yes");
    }
    options.text(&files).replace(SHIMAI_ALPHA, KERNEL_ALPHA)
}

/// Repeats `command` until its output contains all parts of `what`, which are separated by " and ".
fn wait(machine: &Machine, command: &str, what: &str) {
    until(&format!("{}: {what}", machine.name), LONG, || {
        let seen = machine.try_sh(command).out;
        if what.split(" and ").all(|part| seen.contains(part)) { Ok(()) } else { Err(seen) }
    });
}

const KERNEL_STATUS: &str = "cat /proc/drbd";
const SHIMAI_STATUS: &str = "shimai proc";

/// Replaces kernel DRBD with shimai on a VM, using the same configuration file and disk.
fn replace(machine: &Machine, address: &str) {
    machine.sh("drbdadm down data");
    machine.put("/etc/drbd.conf", config_text(true).as_bytes());
    // cpio skips existing files, so libraries in use are not overwritten.
    machine.sh("cd / && { cpio -id < /dev/vdc 2> /dev/null; [ -x /usr/sbin/shimai ]; }");
    machine.sh("modprobe vsock_loopback");
    machine.sh(&format!("shimai daemon --nbd-listen {address}:{PORT} --nbd-vsock {PORT} > /run/shimaid.log 2>&1 &"));
    wait(machine, "shimai version 2>&1; ls /run/shimai", "control.sock");
    machine.sh("shimai up data");
    wait(machine, SHIMAI_STATUS, "cs:Connected and ds:UpToDate/UpToDate and oos:0");
}

/// Switches the device mapper target under the mounted file system to `device`. Writes wait meanwhile.
fn switch_device(machine: &Machine, device: &str) {
    machine.sh(&format!(
        "dmsetup suspend data && dmsetup load data --table \"0 $(cat /run/sectors) linear {device} 0\" && dmsetup resume data"
    ));
}

/// Waits until the writer has written more files.
fn wait_for_writes(machine: &Machine) {
    let written = || machine.sh("wc -l < /run/sums").trim().parse::<u64>().expect("a number");
    let before = written();
    until("the writer goes on", LONG, || {
        let now = written();
        if now > before + 2 { Ok(()) } else { Err(format!("{now} files, {}", machine.log_tail())) }
    });
}

pub(crate) fn under_a_mount(lab: &mut Lab, _: Side) {
    let alpha = lab.second_vm();
    let bravo = lab.kernel();
    for machine in [alpha, bravo] {
        machine.take_resource_down();
        machine.sh(
            "rm -f /run/helper.* /run/stop; /usr/sbin/blkdiscard -f /dev/vda; dmesg -c > /dev/null; modprobe dm-mod",
        );
        machine.put("/etc/drbd.conf", config_text(false).as_bytes());
        machine.sh("drbdadm --force create-md data && drbdadm up data");
    }
    wait(bravo, KERNEL_STATUS, "cs:Connected");
    bravo.sh("drbdadm new-current-uuid --clear-bitmap data/0");
    wait(bravo, KERNEL_STATUS, "ds:UpToDate/UpToDate");
    bravo.sh("drbdadm primary data");
    bravo.sh(&format!("echo {VOLUME} > /run/sectors; dmsetup create data --table \"0 {VOLUME} linear /dev/drbd0 0\""));
    bravo.sh("mkfs.ext4 -q -F /dev/dm-0 && mount -t ext4 /dev/dm-0 /mnt");
    bravo.put("/run/writer", WRITER.as_bytes());
    bravo.sh(": > /run/sums");
    bravo.sh("/run/writer > /run/writer.log 2>&1 &");
    wait_for_writes(bravo);

    // 1: replace the Secondary. Meanwhile, allow two Primaries on the Primary.
    alpha.sh("drbdadm down data");
    bravo.put("/etc/drbd.conf", config_text(true).as_bytes());
    bravo.sh("drbdadm adjust data");
    replace(alpha, KERNEL_ALPHA);
    wait(bravo, KERNEL_STATUS, "cs:Connected and ds:UpToDate/UpToDate");
    wait_for_writes(bravo);

    // 2: move the mount to alpha's volume.
    alpha.sh("shimai primary data");
    bravo.sh(&format!("nbd-client {KERNEL_ALPHA} {PORT} /dev/nbd0 -N data"));
    switch_device(bravo, "/dev/nbd0");
    wait_for_writes(bravo);

    // 3: replace the former Primary.
    replace(bravo, "127.0.0.1");
    wait_for_writes(bravo);

    // 4: move the mount back, leaving one Primary.
    bravo.sh("shimai primary data && nbd-client -unix /run/shimai/data.nbd /dev/nbd1 -N data");
    switch_device(bravo, "/dev/nbd1");
    bravo.sh("nbd-client -d /dev/nbd0");
    alpha.sh("shimai secondary data && shimai disconnect data");
    for machine in [bravo, alpha] {
        machine.put("/etc/drbd.conf", config_text(false).as_bytes());
        machine.sh("shimai adjust data");
    }
    wait(alpha, SHIMAI_STATUS, "cs:Connected ro:Secondary/Primary ds:UpToDate/UpToDate and oos:0");
    wait_for_writes(bravo);

    bravo.sh("touch /run/stop");
    until("the writer ends", LONG, || {
        let log = bravo.sh("cat /run/writer.log");
        if log.trim() == "ended" { Ok(()) } else { Err(log) }
    });
    bravo.sh("echo 3 > /proc/sys/vm/drop_caches; md5sum -c /run/sums > /dev/null");
    bravo.sh("umount /mnt && fsck.ext4 -f -n /dev/dm-0");
    // Test vsock here, because only this kernel is sure to have it. The byte is part of ext4's magic number.
    let over_vsock = format!("driver=nbd,export=data,server.type=vsock,server.cid=1,server.port={PORT}");
    bravo.sh(&format!("qemu-io -r -c 'read -P 0x53 1080 1' --image-opts {over_vsock}"));
    bravo.sh("dmsetup remove data && nbd-client -d /dev/nbd1 && shimai secondary data");
    // Alpha's daemon has taken part in every resync.
    let log = alpha.sh("cat /run/shimaid.log");
    let copied: Vec<u64> = log.lines().filter_map(kib_of_resync).collect();
    assert!(copied.len() > 1 && copied.iter().sum::<u64>() < COPIED_KIB_MAX, "{copied:?} KiB were copied");
    for machine in [alpha, bravo] {
        machine.sh("shimai down data && shimai shutdown; blockdev --flushbufs /dev/vda");
    }
    let bytes = bravo.sh("cat /run/sectors").trim().parse::<u64>().expect("a number") * 512;
    let difference = first_difference(&alpha.disk(0), &bravo.disk(0), bytes);
    assert!(difference.is_none(), "{}", difference.unwrap_or_default());
}

/// Parses the KiB from a resync start message such as `(will sync 12 KB [3 bits set])`.
fn kib_of_resync(line: &str) -> Option<u64> {
    line.split_once("(will sync ")?.1.split(' ').next()?.parse().ok()
}

/// A script that writes and syncs a new file every 0.1 s, then records its checksum outside the volume.
const WRITER: &str = "#!/bin/busybox sh
n=0
while [ ! -e /run/stop ]; do
    n=$((n + 1))
    dd if=/dev/urandom of=/mnt/$n bs=16k count=1 conv=fsync 2> /dev/null || { echo \"file $n failed\"; exit 1; }
    md5sum /mnt/$n >> /run/sums
    usleep 100000
done
echo ended
";
