//! The kernel's NBD and softdog drivers, on the emulated machine.

use super::clients::boot_vm;
use super::testbed::{Testbed, poll_slowly};
use std::fs;
use std::path::Path;

/// `/dev/vda` has 16 MiB, and the volume starts with half of that.
const GROW: &str = r#"set -ex; cd /; cpio -idu </dev/vdc
    echo 'resource own { device /dev/drbd7; disk /dev/vda; meta-disk internal;
        on delta { address 127.0.0.1:1; } on echo { address 127.0.0.1:2; } }' >/etc/drbd.conf
    shimai create-md own; shimai daemon >/log 2>&1 &
    until shimai up own; do sleep 1; done; shimai primary --force own; shimai resize own --size 8M
    shimai attach-device own; [ $(readlink /dev/drbd7) = /dev/nbd0 ]
    mkfs.ext4 -q /dev/drbd7; mount /dev/drbd7 /mnt
    shimai resize own --assume-peer-has-space --size 12M; [ $(blockdev --getsize64 /dev/drbd7) = 12582912 ]
    head -c 4096 /dev/urandom >/block; dd if=/block of=/dev/drbd7 bs=4096 seek=3071 conv=fsync
    dd if=/dev/vda bs=4096 skip=3071 count=1 iflag=direct | cmp - /block
    umount /mnt; shimai detach-device own; shimai shutdown; wait $!"#;

/// softdog stops after a graceful shutdown, unless it has `nowayout`.
const ARM: &str = r#"set -ex; state=/sys/class/watchdog/watchdog0/state; modprobe softdog
    shimai daemon >/log 2>&1 &
    until shimai check liveness; do sleep 1; done; shimai cluster init own
    shimai stonith create dog watchdog timeout=20 pcmk_host_list=delta
    until grep -x active $state; do sleep 1; done
    shimai shutdown; wait $!; grep -x inactive $state; grep nowayout /log && exit 1
    rmmod softdog; modprobe softdog nowayout=1
    shimai daemon >/log 2>&1 &
    until grep 'cannot be stopped (nowayout)' /log; do sleep 1; done; grep -x active $state"#;

#[test]
fn nbd_device_grows_while_mounted_and_softdog_resets_the_machine_after_a_crash() {
    let testbed = Testbed::new(1, 1);
    let machine = boot_vm(&testbed, 16);
    machine.sh(GROW);
    machine.sh(ARM);
    let read = |name: &str| fs::read_to_string(testbed.dir.path().join(name)).unwrap();
    let emulator = Path::new("/proc").join(read("qemu.pid").trim()).join("exe");
    machine.sh("kill -9 $(cat /run/shimai/shimaid.lock)");
    // The emulator exits when the machine resets.
    poll_slowly("the machine resets", || if emulator.exists() { Err(read("console")) } else { Ok(()) });
    assert!(read("console").contains("softdog: Initiating system reboot"), "{}", read("console"));
}
