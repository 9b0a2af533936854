//! A QEMU guest on exports: one volume is its virtio disk, and the guest's kernel maps another one with TLS.

use super::super::clients::wait_for_increase;
use super::super::image::Image;
use super::super::machine::{Hardware, Machine, Place};
use super::super::testbed::poll_slowly;
use super::guest::TIMEOUT;
use crate::exports::{CREATE, Printed};
use crate::harness::disks::make_sparse;
use crate::harness::network::inside;
use crate::harness::tools::{run, tool};
use crate::volume_lab::{NAMES, VolumeLab};
use std::fs;

/// Each volume with its device in the guest.
const DISKS: [(&str, &str); 2] = [("data", "vda"), ("mapped", "nbd0")];

/// How long requests wait for a connection. It covers a failover on a busy host, and delays the errors after a revocation.
const RECONNECT_DELAY: &str = "reconnect-delay=30";

/// Writes files on the device `$d` until the first error, and lists each one that is durable.
const WRITE_FILES: &str = "mkdir /$d && mkfs.ext4 -q /dev/$d && mount /dev/$d /$d && touch /$d.written &&
    { (n=0; while echo $n | dd of=/$d/$n conv=fsync; do echo $n; n=$((n + 1)); sleep 0.5; done; touch /$d.ended) >/$d.written 2>/$d.log & }";

/// Boots a guest whose first disk has the printed options.
fn boot(lab: &VolumeLab, disk: &Printed) -> Machine {
    let namespace = lab.network.hub.clone();
    let setup = "ip tuntap add tap0 mode tap && ip link set tap0 master switch up &&
        sysctl -w net.ipv4.tcp_keepalive_time=2 net.ipv4.tcp_keepalive_intvl=2";
    run(inside(&namespace, "sh").args(["-c", setup]));
    ["vda.img", "vdb.img"].iter().for_each(|name| make_sparse(&lab.scratch().join(name), 1 << 20));
    let drive = disk.word("if=virtio,").replace("reconnect-delay=300", RECONNECT_DELAY);
    let line = format!("-accel tcg -cpu Westmere -m 640 -object {} -drive {drive}", disk.word("tls-creds-x509,"));
    let hardware = Hardware { arguments: Vec::from_iter(line.leak().split(' ')).leak(), command_timeout: TIMEOUT };
    let place = Place { namespace, interface: "tap0".into(), address: "10.77.0.4/24".into() };
    let image = Image::build();
    let guest = Machine::power_on_with(hardware, "delta", &image, lab.scratch(), place);
    guest.wait_until_ready();
    guest
}

/// Copies the credentials into the guest, and maps the volume there.
fn map(lab: &VolumeLab, guest: &Machine, export: &Printed) {
    let directory = lab.scratch().join("guest");
    guest.sh(&format!("cd / && cpio -idu </dev/vdd && mkdir -p {}", directory.display()));
    for file in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        guest.sh(&format!("echo '{}' >{}", fs::read_to_string(&file).unwrap(), file.display()));
    }
    let uri = export.word("nbds://");
    guest.sh(&format!(
        "shimai map --io-timeout 10 --{RECONNECT_DELAY} '{uri}' /dev/nbd0 >/map.log 2>&1 &
        until grep 'connected to' /map.log; do kill -0 $! || {{ cat /map.log; exit 1; }}; sleep 1; done"
    ));
}

/// Asserts that a volume has a consistent file system with the listed files.
fn assert_has_files(lab: &VolumeLab, volume: &str, written: &str) {
    let copy = lab.scratch().join(format!("{volume}.copy"));
    run(tool("nbdcopy").arg(lab.uri(lab.primary(volume), volume)).arg(&copy));
    run(tool("fsck.ext4").args(["-p", "-E", "journal_only"]).arg(&copy));
    run(tool("fsck.ext4").arg("-fn").arg(&copy));
    for number in written.lines() {
        assert_eq!(run(tool("debugfs").args(["-R", &format!("cat /{number}")]).arg(&copy)).trim(), number, "{volume}");
    }
}

#[test]
fn guest_writes_through_a_failover_and_loses_its_disks_with_their_exports() {
    let mut lab = VolumeLab::new();
    lab.ok(0, CREATE);
    lab.ok(0, "volume create mapped --size 16M --copies 3 --vip 10.77.0.101/24");
    let guest = boot(&lab, &Printed::export(&lab, "hypervisor", "data"));
    println!("the guest has booted");
    map(&lab, &guest, &Printed::export(&lab, "guest", "mapped"));
    let written = |device: &str| guest.sh(&format!("cat /{device}.written"));
    let assert_progress = || {
        for (_, device) in DISKS {
            wait_for_increase(device, || {
                guest.sh(&format!("[ ! -e /{device}.ended ] || {{ cat /map.log; dmesg | tail -n 30; exit 1; }}"));
                written(device).lines().count()
            });
            println!("{device} accepts files");
        }
    };
    DISKS.iter().for_each(|(_, device)| drop(guest.sh(&format!("d={device}; {WRITE_FILES}"))));
    assert_progress();

    let next = 1 - lab.primary("data");
    DISKS.iter().for_each(|(volume, _)| drop(lab.ok(2, &format!("volume move {volume} {}", NAMES[next]))));
    assert_progress();
    lab.wait_until_idle();
    lab.network.unplug(next);
    lab.kill(next);
    assert_progress();
    guest.sh("! dmesg | grep -i 'I/O error'");

    DISKS.iter().for_each(|(volume, _)| drop(lab.ok(2, &format!("volume unexport {volume}"))));
    let contents = |volume: &str| lab.open(lab.primary(volume), volume).read(0, 16 << 20).unwrap();
    let revoked = DISKS.map(|(volume, _)| contents(volume));
    for ((volume, device), revoked) in DISKS.into_iter().zip(revoked) {
        poll_slowly("the guest's writes fail", || {
            let result = guest.try_sh(&format!("ls /{device}.ended"));
            if result.exit == 0 { Ok(()) } else { Err(result.out) }
        });
        assert!(contents(volume) == revoked, "{volume} has changed after its export was removed");
        assert_has_files(&lab, volume, &written(device));
    }
}
