//! The kernel's NBD and watchdog drivers, on the emulated machine.

use super::clients::{boot_vm, prepare_vm};
use super::image::Image;
use super::machine::{Hardware, Machine};
use super::testbed::{Testbed, poll_slowly};
use std::fs;
use std::path::Path;
use std::time::Duration;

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

/// A machine with a BMC, and with room for an unoptimized shimai in its root file system.
const WITH_BMC: Hardware = Hardware {
    arguments: &["-cpu", "max", "-m", "1024", "-device", "ipmi-bmc-sim,id=bmc", "-device", "isa-ipmi-kcs,bmc=bmc"],
    command_timeout: Duration::from_secs(180),
};

/// The pretimeout would crash the kernel a second after a feed, and the daemon feeds every four seconds.
const ARM_IPMI: &str = r#"set -ex; cd /; cpio -idu </dev/vdc; modprobe ipmi_si
    modprobe ipmi_watchdog timeout=60 pretimeout=19 preaction=pre_int preop=preop_panic
    until [ -e /dev/watchdog ]; do sleep 1; done; shimai daemon >/log 2>&1 &
    until shimai check liveness; do sleep 1; done; shimai cluster init own
    shimai stonith create dog watchdog timeout=20 pcmk_host_list=delta
    until grep -E 'resets this node|cannot be opened' /log; do sleep 1; done; sleep 5
    grep 'resets this node 20s' /log; grep -x 0 /sys/module/ipmi_watchdog/parameters/pretimeout"#;

/// Kills the daemon, waits until the machine resets, and returns its console output.
fn crash_daemon(testbed: &Testbed, machine: &Machine) -> String {
    let read = |name: &str| fs::read_to_string(testbed.dir.path().join(name)).unwrap();
    let emulator = Path::new("/proc").join(read("qemu.pid").trim()).join("exe");
    machine.sh("kill -9 $(cat /run/shimai/shimaid.lock)");
    // The emulator exits when the machine resets.
    poll_slowly("the machine resets", || if emulator.exists() { Err(read("console")) } else { Ok(()) });
    read("console")
}

#[test]
fn ipmi_watchdog_loses_its_pretimeout_and_resets_the_machine_after_a_crash() {
    let testbed = Testbed::new(1, 1);
    let image = Image::with_modules(&["ipmi_si", "ipmi_watchdog"]);
    let machine = Machine::power_on_with(WITH_BMC, "delta", &image, testbed.dir.path(), prepare_vm(&testbed, 1));
    machine.wait_until_ready();
    machine.sh(ARM_IPMI);
    let console = crash_daemon(&testbed, &machine);
    assert!(console.contains("not stopping watchdog") && !console.contains("Kernel panic"), "{console}");
}

#[test]
fn nbd_device_grows_while_mounted_and_softdog_resets_the_machine_after_a_crash() {
    let testbed = Testbed::new(1, 1);
    let machine = boot_vm(&testbed, 16);
    machine.sh(GROW);
    machine.sh(ARM);
    let console = crash_daemon(&testbed, &machine);
    assert!(console.contains("softdog: Initiating system reboot"), "{console}");
}
