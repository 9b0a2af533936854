//! Runs the documented commands that no other test covers.
//!
//! Stand-ins: an editor, `ssh`, power strips. BMCs are OpenIPMI's, and the shared disk is a loop device.

use super::pacemaker::start_cluster;
use super::room::{CHARLIE, NAMES, Room, soon};
use super::{INSTALL, LoopDevice, OPERATIONS, TUTORIAL, own};
use crate::harness::disks::make_sparse;
use crate::harness::network::inside;
use crate::harness::tools::run;
use crate::ipmi::bmc;
use crate::operations::Beside;
use crate::site::{ADDRESSES, block, commands, further, section};
use std::fs;

/// Pages, and the start of a section title in each, whose commands work on the tutorial's cluster.
const SECTIONS: [(&str, &str); 15] = [
    ("guide/operations.md", "Check health"),
    ("guide/cluster.md", "Quorum"),
    ("guide/cluster.md", "Configuration history"),
    ("guide/services.md", "Create a service"),
    ("guide/troubleshooting.md", "First steps"),
    ("guide/troubleshooting.md", "A service does not start"),
    ("guide/backup.md", "# "),
    ("reference/nbd.md", "Block status"),
    ("guide/migration.md", "Import a configuration"),
    ("guide/monitoring.md", "Alert programs"),
    ("guide/monitoring.md", "Timeline"),
    ("guide/monitoring.md", "SNMP traps"),
    ("guide/operations.md", "Change replication settings"),
    ("guide/services.md", "Templates"),
    ("guide/cluster.md", "Weighted votes"),
];

const BOTH: &str = "alpha, bravo";
pub(super) const VOLUME: &str = "'nbd+unix:///data?socket=/run/shimai/data.nbd'";

fn read(page: &str) -> String {
    fs::read_to_string(own("docs").join(page)).unwrap()
}

#[test]
fn documented_commands_succeed() {
    let room = Room::of(3, 32).clustered();
    speaks_japanese(&room);
    room.put("/keepalived.conf", &include_str!("../../golden/data/guides/keepalived.conf").replace("eth0", "wire0"));
    room.wait(0, "shimai check health && shimai top -1 && mkdir /mnt/backups");
    for (page, title) in SECTIONS {
        room.follow(&read(page), title);
    }
    room.wait(0, "shimai config show | grep 192.168.1.100 && shimai check primary");
}

#[test]
fn destroyed_cluster_is_rebuilt_without_a_resync() {
    let room = Room::of(3, 32).clustered();
    room.sh(room.serving(), &format!("qemu-io -f raw {VOLUME} -c 'write -P 9 0 4k'"));
    let resyncs = || room.sh(1, "journalctl -u shimaid | grep -o 'will sync [1-9][0-9]* KiB'");
    let before = resyncs();
    room.sh(0, "! shimai cluster destroy --force --confirm other");
    room.follow(OPERATIONS, "Rebuild the cluster");
    room.sh(room.serving(), &format!("qemu-io -f raw {VOLUME} -c 'read -P 9 0 4k'"));
    assert_eq!(resyncs(), before);
}

fn speaks_japanese(room: &Room) {
    let said = room.follow(INSTALL, "Language");
    for line in include_str!("../../golden/data/status.ja.txt").split(['\n', '…']) {
        assert!(said.contains(line), "{line} is not in:\n{said}");
    }
    let japanese = |words: &str| room.sh(0, &format!("LC_ALL=ja_JP.UTF-8 shimai {words} 2>&1; echo $?"));
    for words in [
        "up --help",
        "resource --help",
        "quorum explain",
        "top -1",
        "why data-clone",
        "wipe-md data",
        "node standby delta",
    ] {
        assert!(japanese(words).contains(|it| ('ぁ'..='ん').contains(&it)), "{words}: {}", japanese(words));
    }
    room.sh(0, "shimai node attribute alpha note='data: all is well'");
    for words in
        ["config show", "config save", "node attribute", "dump data", "role data", "status data", "timeline -1 --json"]
    {
        assert!(japanese(words).is_ascii(), "{words}: {}", japanese(words));
    }
    assert!(room.sh(0, "ln -s /usr/bin/shimai /drbdadm; ! LC_ALL=ja_JP.UTF-8 /drbdadm up other 2>&1").is_ascii());
    assert!(!room.sh(0, "zgrep -A1 NAME /usr/share/man/ja/man8/shimai-up.8.gz").is_ascii());
}

pub(super) const CERTIFICATES: &str = r#"set -e; echo 127.0.0.1 alpha.example.org >>/etc/hosts; mkdir -p /etc/pki/shimai; cd /etc/pki/shimai; ln -s shimai ../libnbd
    new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc'
    $new -subj /CN=ca -keyout ca-key.pem -out ca-cert.pem
    for it in server:alpha.example.org client:db.example.org; do
        $new -CA ca-cert.pem -CAkey ca-key.pem -subj /CN=${it#*:} -addext subjectAltName=DNS:${it#*:} -addext basicConstraints=CA:FALSE \
            -keyout ${it%:*}-key.pem -out ${it%:*}-cert.pem
    done"#;

#[test]
fn a_pair_without_a_manager_is_made_backed_up_split_and_encrypted_as_the_pages_say() {
    let (room, readme) = (Room::of(2, 32), read("../README.md"));
    let tour = section(&readme, "Example");
    let write = |side, pattern: u8| room.sh(side, &format!("qemu-io -f raw {VOLUME} -c 'write -P {pattern} 0 4k'"));
    let end = "shimai shutdown && while pgrep -x shimaid; do sleep 0.1; done";
    room.both("dpkg --unpack shimai.deb");
    room.put("/etc/drbd.conf", &block(tour, "").unwrap().replace(ADDRESSES[0], ADDRESSES[1]));
    room.follow_on(BOTH, &read("reference/commands.md"), "Setting up a pair by hand");
    room.sh(0, "shimai wait-connect data");
    room.both(&format!("{end} && fallocate --punch-hole --length 32M /dev/vg/data"));
    assert!(room.follow(tour, "").contains("data role:Primary"));
    room.primary();
    room.follow(&read("reference/commands.md"), "Running as drbdadm");
    assert_eq!(room.sh(0, "/usr/local/sbin/drbdadm role data"), "Primary/Secondary");

    // OLD and NEW are placeholders for checkpoint names, which are known only after creation.
    let name =
        |end: &str| format!(r#"$(shimai checkpoint list data --json | grep -Po '"name": ?"\K[^"]*' | {end} -n 1)"#);
    let old = room.sh(0, &format!("shimai checkpoint create data >&2 && echo {}", name("head")));
    room.sh(0, &format!("shimai checkpoint release data {old}"));
    write(0, 1);
    let page = read("guide/backup.md").replace("OLD", &old).replace("NEW?", "'NEW'?").replace("NEW", &name("tail"));
    assert!(room.follow(&page, "Other backup programs").contains("1  dirty"));

    room.sh(1, "shimai disconnect data && shimai primary data");
    (0..2).for_each(|side| drop(write(side, 2 + side as u8)));
    room.sh(1, "shimai secondary data");
    room.both("shimai connect data; :");
    room.wait(0, "shimai why data | grep -i 'split.brain'");
    room.follow(&read("guide/split-brain.md"), "# ");
    room.primary();
    room.follow(&read("guide/split-brain.md"), "Recover discarded data");
    room.sh(1, "qemu-io -f raw before.img -c 'read -P 3 0 4k'");

    room.sh(0, &format!("{end}; {CERTIFICATES}"));
    assert!(room.follow(&read("reference/nbd.md"), "TLS").contains("with TLS"));
}

/// The chassis control script for the simulated BMC. `$1` is the machine's cgroup.
const CHASSIS: &str = r#"#!/bin/sh
case "$2 $3 $4" in
    "get power ") if grep -qs 'populated 1' "$1/cgroup.events"; then echo power:1; else echo power:0; fi ;;
    "set power 0") echo 1 >"$1/cgroup.kill" ;;
esac
"#;

/// The hardware that the documentation assumes: a BMC each for alpha and bravo, and a shared disk.
struct Hardware {
    _bmcs: [Beside; 2],
    disk: LoopDevice,
}

impl Hardware {
    fn of(room: &Room) -> Self {
        let bmcs = [0, 1].map(|side| {
            let address = format!("192.0.2.{}", 11 + side);
            let folder = room.folder.path().join(&address);
            fs::create_dir(&folder).unwrap();
            run(inside(&room.network.hub, "ip").args(["address", "add", &address, "dev", "switch"]));
            bmc(&room.network.hub, &address, &folder, CHASSIS, room.power(side).display())
        });
        let file = room.folder.path().join("shared");
        make_sparse(&file, 16 << 20);
        let it = Self { _bmcs: bmcs, disk: LoopDevice::of(&file) };
        for side in 0..2 {
            room.sh(side, "ip route add 192.0.2.0/24 dev wire0 && mkdir -p /dev/disk/by-id");
            room.sh(side, &format!("ln -s {} /dev/disk/by-id/scsi-SHARED", it.disk.0));
        }
        room.put("/usr/sbin/editor", "#!/bin/sh\numask 077; echo sesame >$1\n");
        it
    }

    /// Reads a page and adds `cipher=3`, because the BMC simulator does not advertise its cipher suites.
    fn page(name: &str) -> String {
        read(name).replace("lanplus=1", "lanplus=1 cipher=3")
    }
}

#[test]
fn documented_two_node_setups_work_without_an_arbiter() {
    let mut room = Room::of(2, 32);
    room.follow(TUTORIAL, "Replicate a disk");
    room.follow(INSTALL, "Privileges");
    room.follow(
        &TUTORIAL.split_inclusive('\n').filter(|it| !it.contains("charlie")).collect::<String>(),
        "Create the cluster",
    );
    let (_hardware, cluster) = (Hardware::of(&room), Hardware::page("guide/cluster.md"));
    room.wait(0, "shimai status | grep -F 'up to date on [ alpha bravo ]'");
    room.both("editor /etc/shimai/bmc");
    room.follow(&cluster, "Two nodes with power fencing");
    room.wait(0, "shimai quorum explain | grep 'the other node fences it and continues alone'");
    room.follow(&cluster, "Quorum disk");
    room.wait(0, "shimai quorum explain | grep 'the other node claims the vote of the quorum disk'");
    room.follow(&cluster, "Connectivity checks");
    room.wait(1, "shimai status | grep am-i-fit");
    room.put("/usr/local/bin/am-i-fit", "#!/bin/sh\n");
    room.sh(1, "shimai property set stonith-enabled=false quorum-disk=");
    room.pull_plug(0);
    // The command is refused while alpha's last heartbeat is recent.
    room.wait(1, &commands(further(section(&cluster, "Two nodes with power fencing")))[0]);
    room.wait(1, "shimai check primary");
}

/// Installs an `ssh` stub that talks to a shell listening on the other machine.
const SSH: &str = r#"printf '#!/bin/sh\nhost=${3#root@}; echo "$4 && echo done; exit" | busybox nc ${host%%-admin} 22 | grep -q done\n' >/usr/sbin/ssh"#;

#[test]
fn three_members_are_drilled_and_fence_for_pacemaker_as_the_pages_say() {
    let mut room = Room::of(3, 32);
    let ports = "echo 'OPTIONS=--nbd-listen 0.0.0.0:10809 --http-listen 0.0.0.0:80' >/etc/default/shimai";
    room.both(&format!("dpkg -i shimai.deb && {ports} && systemd-run busybox nc -ll -p 22 -e /bin/sh"));
    room.sh(CHARLIE, "dpkg -i shimai.deb");
    room.put("/etc/drbd.d/data.res", &block(&read("../README.md"), "").unwrap().replace(ADDRESSES[0], ADDRESSES[1]));
    room.follow(INSTALL, "Privileges");
    room.follow(&read("guide/cluster.md"), "Create a cluster");
    room.serving();

    // Run only the drill steps of one fault.
    let drill = read("guide/cluster.md").replace("--confirm lab", "--confirm lab --only still");
    fs::write(room.path(CHARLIE, "/hands"), block(section(&drill, "Fault injector"), "sh").unwrap()).unwrap();
    room.sh(CHARLIE, &format!("{SSH} && chmod +x hands /usr/sbin/ssh"));
    room.follow_on(NAMES[CHARLIE], &drill.replace("/health\n", "/health; [ $? = 1 ]\n"), "Drill your cluster");
    room.sh(CHARLIE, "grep 'stands still' drill.xml");
    room.serving();

    let (_hardware, fencing) = (Hardware::of(&room), Hardware::page("guide/fencing.md"));
    let said = room.follow(&fencing, "Two nodes with BMCs");
    assert!(block(section(&fencing, "Two nodes"), "text").unwrap().lines().all(|line| said.contains(line)), "{said}");
    start_cluster(&room);
    room.sh(0, read("guide/pacemaker.md").split('`').find(|it| it.starts_with("pcs stonith create shimai")).unwrap());
    room.wait(0, "crm_mon -1 | grep 'fence_shimai.*Started'");
    room.sh(0, "pcs stonith fence bravo --off");
    soon("it is off", || if room.has_power(1) { Err("it runs".into()) } else { Ok(()) });
    room.wait(0, "shimai timeline -1 | grep 'Fencing of bravo succeeded, as bmc2 says' && shimai check primary");

    room.sh(0, "for it in left right; do shimai stonith create pdu-$it fence_dummy pcmk_host_list=bravo || exit; done");
    for title in ["Manual confirmation", "Levels", "Poison pill", "Watchdog"] {
        room.follow(&fencing, title);
    }
    room.sh(0, "shimai stonith level list | grep pdu-right && shimai stonith delete pill && shimai stonith delete dog");

    // Unlike in the guide, alpha is the surviving node here.
    room.pull_plug(CHARLIE);
    room.wait(0, "shimai quorum status | grep '1 of 3' && ! shimai check quorum && ! shimai check primary");
    room.follow(
        &read("guide/troubleshooting.md").replace("alpha charlie     # bravo", "bravo charlie # alpha"),
        "Quorum cannot be restored",
    );
    room.sh(0, &format!("qemu-io -f raw {VOLUME} -c 'write 0 4k'"));
}
