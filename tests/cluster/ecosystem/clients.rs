//! Checks that remote clients see only a pause during a move or a failover.

use super::image::Image;
use super::machine::{Machine, Place};
use super::testbed::{CHARLIE, NAMES, Testbed, poll_slowly};
use super::{CLIENTS, Server, doc_file};
use crate::doc_cluster::{commands, section};
use crate::harness::disks::make_sparse;
use crate::harness::network::inside;
use crate::harness::tools::{run, spawn};
use std::fs;
use std::path::PathBuf;

pub(super) const PACEMAKER: &str = include_str!("../../../docs/guide/drbd/pacemaker.md");

/// A script that loops in one qemu-io, verifying the previous round's write before the next. It exits with its parent.
const VERIFY_LOOP: &str = r#"exec qemu-io --image-opts "$0" < <(n=1; echo "write -P 1 0 64k"
    while echo "read -P $n 0 64k" && n=$((n % 250 + 1)) && echo "write -P $n 0 64k" && echo "sleep 20"; do :; done)"#;

/// A qemu-io client that writes and verifies, with the documented settings, in the switch's namespace.
pub(super) struct Verifier {
    _process: Server,
    log: PathBuf,
}

impl Verifier {
    pub(super) fn start(testbed: &Testbed, host: &str) -> Self {
        Self::at(&testbed.network.hub, testbed.dir.path().join("qemu-io.log"), host)
    }

    fn at(namespace: &str, log: PathBuf, host: &str) -> Self {
        let lines = commands(section(CLIENTS, "QEMU"));
        run(inside(namespace, "sh").args(["-c", &lines[0]]));
        let image = lines[1].split(' ').find(|arg| arg.starts_with("driver=")).unwrap().replace("10.77.0.100", host);
        let image = image.replace("/client=$(hostname)-$$", "/client=verifier");
        let verifier =
            Self { _process: Server(spawn(inside(namespace, "bash").args(["-c", VERIFY_LOOP, &image]), &log)), log };
        verifier.assert_progress();
        verifier
    }

    /// Waits for three more writes, and asserts that no I/O error or data mismatch has occurred.
    pub(super) fn assert_progress(&self) {
        wait_for_increase("qemu-io writes", || {
            let log = fs::read_to_string(&self.log).unwrap();
            assert_eq!(log.lines().find(|line| line.contains("failed") || line.contains("qemu-io:")), None);
            log.matches("wrote").count()
        });
    }
}

pub(super) fn wait_for_increase(what: &str, mut count: impl FnMut() -> usize) {
    let goal = count() + 3;
    poll_slowly(what, || if count() >= goal { Ok(()) } else { Err("no progress".into()) });
}

/// The client connects to the node's own address, like a load balancer, so it would receive any error reply.
#[test]
fn node_that_loses_its_lease_disconnects_clients_without_an_error_reply() {
    let lab = crate::lab::Lab::new();
    let client = Verifier::at(&lab.network.hub, lab.scratch().join("qemu-io.log"), "10.77.0.1");
    (1..3).for_each(|other| lab.network.partition(0, other));
    lab.wait_served_by(1);
    lab.network.heal();
    lab.wait_in_sync();
    lab.run(0, "resource move data-clone alpha --promoted");
    client.assert_progress();
}

/// The volume size. Each client has its own part: `map` the first 16 MiB, then PostgreSQL, libnbd at 176, and
/// `nbd-client` from 177.
const VOLUME_MIB: u64 = 192;

/// A script that starts PostgreSQL and commits rows on one connection until the first error.
const DATABASE: &str = r#"set -e; export PATH=$PATH:/usr/lib/postgresql/15/bin PGUSER=postgres
    mkfs.ext4 -qF -E nodiscard,offset=16777216 /run/data 160M; mount -o loop,offset=16M /run/data /mnt; chown postgres /mnt
    runuser -u postgres -- sh -ec 'initdb --no-sync -k -D /mnt/main; pg_ctl -D /mnt/main -l /tmp/log -t 200 start'
    psql -c 'CREATE TABLE book (number serial)'
    yes 'INSERT INTO book DEFAULT VALUES; SELECT pg_sleep(0.1);' 2>&- | psql -v ON_ERROR_STOP=1 >/committed 2>&1 &"#;

/// A write-and-verify loop that is appended to the documented Python program.
const BLOCKS: &str = r#"
for number in range(10**9):
    assert volume.ask(lambda it: it.pread(4096, 176 << 20)) == number.to_bytes(8, "big") * 512
    volume.ask(lambda it: it.pwrite((number + 1).to_bytes(8, "big") * 512, 176 << 20))
    print("wrote", flush=True)
    time.sleep(0.02)
"#;

const FILES: &str = "mkdir /$d && mkfs.ext4 -q -E nodiscard /dev/$d 14M && mount /dev/$d /$d && touch /$d.written &&
    { (n=0; while [ ! -e /enough ] && echo $n | dd of=/$d/$n conv=fsync 2>&-; do echo $n; n=$((n + 1)); sleep 0.5; done; touch /$d.ended) >/$d.written & }";

const CHECK_FILES: &str =
    "touch /enough; until [ -e /$d.ended ]; do sleep 1; done; umount /$d && echo 3 >/proc/sys/vm/drop_caches &&
    fsck.ext4 -fn /dev/$d && mount /dev/$d /$d && (cd /$d && xargs cat </$d.written | cmp - /$d.written) && umount /$d";

const KILL_MAP: &str = r#"p=$(cat /map.pid) && kill -9 $p && while grep " $p " /proc/locks; do sleep 0.1; done"#;

const DEVICES: [&str; 2] = ["nbd0", "nbd1"];

const WAIT_FOR_MAP: &str =
    "timeout 60 sh -c 'until grep -qsx nbd://10.77.0.100/data /sys/block/nbd0/backend; do sleep 0.1; done'";

fn start_nbdfuse(testbed: &Testbed) {
    testbed.run_section(CLIENTS, "libnbd");
    testbed.wait(CHARLIE, "[ -s /run/data ]");
}

#[test]
fn ext4_and_postgresql_go_on_through_a_move_and_a_failover() {
    let mut testbed = Testbed::new(3, VOLUME_MIB).clustered();
    testbed.sh(0, "shimai resource create address vip address=10.77.0.100/24 --with data");
    let kernel = boot_vm(&testbed, 16);
    testbed.run_section(CLIENTS, "QEMU");
    start_nbdfuse(&testbed);
    testbed.sh(CHARLIE, DATABASE);
    let program = doc_file(CLIENTS, "reconnecting.py") + BLOCKS;
    let log = testbed.dir.path().join("libnbd.log");
    let _libnbd = Server(spawn(inside(&testbed.network.hub, "/usr/bin/python3").args(["-c", &program]), &log));
    let follow = |title| {
        for line in commands(section(CLIENTS, title)) {
            let line = line.replace("--fork", &format!("--fork --offset={}", 177 << 20));
            kernel.sh(&line.replace(" &", " >>/map.log 2>&1 & echo $! >/map.pid"));
            if line.starts_with("shimai map") {
                kernel.sh(WAIT_FOR_MAP);
            }
        }
    };
    kernel.sh("cd / && cpio -idu </dev/vdc");
    ["QEMU", "Kernel block device", "nbd-client"].into_iter().for_each(follow);
    let on_both = |line| DEVICES.iter().for_each(|device| drop(kernel.sh(&format!("d={device}; {line}"))));
    on_both(FILES);
    let rows = |testbed: &Testbed| testbed.sh(CHARLIE, "cat /committed").matches("INSERT").count();
    let all_progress = |testbed: &Testbed| {
        wait_for_increase("PostgreSQL commits", || rows(testbed));
        wait_for_increase("libnbd writes", || {
            let log = fs::read_to_string(&log).unwrap();
            assert!(!log.contains("Traceback"), "{}", log.replace("wrote\n", ""));
            log.lines().count()
        });
        for device in DEVICES {
            wait_for_increase(&format!("{device} takes files"), || {
                kernel.sh(&format!("cat /{device}.written")).lines().count()
            });
        }
    };
    all_progress(&testbed);
    let next = 1 - testbed.wait_until_serving();
    testbed.sh(0, &format!("shimai resource move data-clone {} --promoted", NAMES[next]));
    testbed.wait(next, "shimai check health");
    all_progress(&testbed);
    // A restarted `map`, which did not create the device, must handle the failover.
    kernel.sh(KILL_MAP);
    follow("Kernel block device");
    testbed.power_off(testbed.wait_until_serving());
    all_progress(&testbed);

    // Drop the database's and the kernel's caches, so that reads come from the volume.
    let committed = rows(&testbed);
    let pg_ctl = "runuser -u postgres -- /usr/lib/postgresql/15/bin/pg_ctl -D /mnt/main -l /tmp/log -t 200";
    testbed.sh(CHARLIE, &format!("{pg_ctl} stop"));
    testbed.wait(CHARLIE, "umount /mnt");
    testbed.wait(CHARLIE, "umount /run/data");
    start_nbdfuse(&testbed);
    testbed.sh(
        CHARLIE,
        &format!("e2fsck -fn '/run/data?offset=16777216' && mount -o loop,offset=16M /run/data /mnt && {pg_ctl} start"),
    );
    let found =
        testbed.sh(CHARLIE, &format!("psql -U postgres -Atc 'SELECT count(*) FROM book WHERE number <= {committed}'"));
    assert_eq!(found, committed.to_string());
    on_both(CHECK_FILES);
    kernel.sh("! dmesg | grep -i 'I/O error'");
    kernel.sh("shimai map nbd://10.77.0.100/data /dev/nbd0 2>&1 | grep 'another .shimai map'");
    kernel.sh(KILL_MAP);
    kernel.sh(MAP);
    kernel.sh(DEVICE);
    let gate = PACEMAKER.split('`').find_map(|it| it.strip_prefix("ExecStartPre=")).unwrap();
    kernel.sh(&WATCHDOG.replace("GATE", gate));
}

/// A script that checks that `map` refuses a device in use, fails requests after their timeout, and exits when its
/// device is disconnected.
const MAP: &str = r#"set -ex
    for d in nbd1 nbd0; do shimai map nbd://10.77.0.100/data/0 /dev/$d 2>&1 | grep 'in use by another program'; done
    shimai map nbd://10.77.0.100/other /dev/nbd2 2>&1 | grep 'refused the export'
    shimai map --open-timeout 10 nbd://10.77.0.100/other /dev/nbd2 2>&1 | grep -c 'refused the export' | grep -x 2
    nbd-client -d /dev/nbd1
    shimai map --writeback --io-timeout 2 --reconnect-delay 2 nbd://10.77.0.100/data /dev/nbd2 &
    reads() { dd if=/dev/nbd2 bs=4096 count=1 iflag=direct | wc -c | grep 4096; }
    until grep -x nbd://10.77.0.100/data /sys/block/nbd2/backend && reads; do sleep 1; done
    ip link set eth0 down; reads && exit 1
    ip link set eth0 up; until reads; do sleep 1; done
    nbd-client -d /dev/nbd2; wait $!"#;

/// A script that checks that Pacemaker's `ExecStartPre` waits until a real watchdog driver is armed. It needs the VM,
/// which may be reset.
const WATCHDOG: &str = r#"set -ex; modprobe softdog; GATE & gate=$!
    shimai daemon >/log 2>&1 &
    until shimai check liveness; do sleep 1; done; shimai cluster init own; sleep 2; kill -0 $gate
    shimai stonith create dog watchdog timeout=60 pcmk_host_list=delta whole-node=true
    wait $gate; grep -x 60 /sys/class/watchdog/watchdog0/timeout
    shimai shutdown; wait $!; grep -x inactive /sys/class/watchdog/watchdog0/state"#;

/// A script that checks that `attach-device` takes a free NBD device, and that `detach-device` refuses one in use. It
/// needs the VM's NBD driver.
const DEVICE: &str = r#"set -ex
    echo 'resource own { device /dev/drbd7; disk /dev/vda; meta-disk internal;
        on delta { address 127.0.0.1:1; } on echo { address 127.0.0.1:2; } }' >/etc/drbd.conf
    shimai create-md own; shimai daemon >/log 2>&1 &
    until shimai up own; do sleep 1; done; shimai primary --force own
    shimai attach-device own; shimai attach-device own; [ $(readlink /dev/drbd7) = /dev/nbd1 ]
    mkfs.ext4 -q /dev/drbd7; mount /dev/drbd7 /mnt; shimai --timeout 1 detach-device own 2>&1 | grep 'still in use'; umount /mnt
    shimai detach-device own; shimai secondary own; shimai primary own; shimai attach-device own
    kill -9 $!; wait $! || :; shimai --timeout 2 check-device own && exit 1
    shimai detach-device own; [ ! -L /dev/drbd7 ]; [ -e /sys/block/nbd0/pid ]"#;

/// Boots a VM on the switch, with two disks of `disk_mib` MiB.
pub(super) fn boot_vm(testbed: &Testbed, disk_mib: u64) -> Machine {
    Machine::boot("delta", &Image::build(), testbed.dir.path(), prepare_vm(testbed, disk_mib))
}

/// Creates the disks and the network interface of a VM.
pub(super) fn prepare_vm(testbed: &Testbed, disk_mib: u64) -> Place {
    let namespace = testbed.network.hub.clone();
    let dir = testbed.dir.path();
    run(inside(&namespace, "sh").args(["-c", "ip tuntap add tap0 mode tap && ip link set tap0 master switch up"]));
    ["vda.img", "vdb.img"].iter().for_each(|name| make_sparse(&dir.join(name), disk_mib << 20));
    Place { namespace, interface: "tap0".into(), address: "10.77.0.4/24".into() }
}
