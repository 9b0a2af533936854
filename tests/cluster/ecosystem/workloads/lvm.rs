//! Pools on real LVM and dm-thin, with udev, set up with the commands of `docs/guide/pools.md`.
//!
//! The guest has `CAP_SYS_RESOURCE` even if the host lacks it, so a mounted ext4 is also grown here.
//!
//! All three members run in one guest. alpha is the packaged service, and bravo shares its volume group.

use super::super::repo_path;
use super::guest::{Guest, Template};
use super::{boot_testbed, install};
use crate::doc_cluster::{commands, section};
use serde_json::Value;

const MODULES: &[&str] = &["dm-thin-pool", "dm-snapshot"];
const RUN_DIRS: [&str; 2] = ["/run/shimai", "/run/bravo"];

/// Creates the volume group `vg0` in memory, with a thin pool and two logical volumes that are not shimai's. The extents
/// behind those hold old data.
const SET_UP_LVM: &str = "modprobe brd rd_nr=1 rd_size=262144 && vgcreate vg0 /dev/ram0 && \
    lvcreate --size 64M --chunksize 64k --thinpool thin vg0 && lvcreate --virtualsize 64M --name foreign --thin vg0/thin && \
    lvcreate --size 4M --name shimai-plain-0000000000000001 vg0 && lvcreate --size 32M --name old vg0 && \
    tr '\\0' x </dev/zero | dd of=/dev/vg0/old bs=1M count=32 iflag=fullblock conv=fsync && lvremove --yes vg0/old";

struct Cluster {
    guest: Guest,
    page: String,
}

impl Cluster {
    fn start(guest: Guest) -> Self {
        // The guest's clock runs while it waits for the host's disk. So the logs are in memory, and programs are read early.
        guest.sh("cat /usr/bin/shimai /usr/sbin/shimaid $(command -v lvm) >/dev/null");
        guest.sh("mkdir -p /etc/drbd.d /var/lib/shimai");
        // The nodes also share the guest's volume groups.
        guest.sh("systemctl set-environment SHIMAI_ALLOW_UNSAFE_POOLS=true");
        guest.sh("mount -t tmpfs state /var/lib/shimai && systemctl start shimaid && shimai cluster init lab --address 10.77.0.1");
        for (name, number, option) in [("bravo", 2, ""), ("charlie", 3, "--arbiter")] {
            let address = format!("10.77.0.{number}");
            let options = format!("--node {name} --run-dir /run/{name}");
            guest.sh(&format!("ip address add {address}/24 dev eth0"));
            guest.sh(&format!("systemd-run -u {name} -p Type=notify shimaid {options} --state-dir /run/{name}-state"));
            guest.sh(&format!("shimai cluster token | shimai {options} cluster join --address {address} {option}"));
        }
        guest.wait("shimai status | grep -F 'Online: [ alpha bravo ]'");
        Self { guest, page: std::fs::read_to_string(repo_path("docs/guide/pools.md")).unwrap() }
    }

    fn sh(&self, line: &str) -> String {
        self.guest.sh(line)
    }

    fn run_section(&self, title: &str) {
        commands(section(&self.page, title)).iter().for_each(|line| println!("{}", self.sh(line)));
    }

    fn assert_refused(&self, arguments: &str, cause: &str) {
        let error = self.sh(&format!("! shimai {arguments} 2>&1"));
        assert!(error.contains(cause), "{arguments}: {error}");
    }

    /// Waits until a volume is served with both copies in sync, and returns its record.
    fn wait_until_ready(&self, volume: &str) -> Value {
        self.guest.wait(&format!("shimai dstate {volume} | grep UpToDate/UpToDate"));
        let show = format!("shimai volume show {volume} --json");
        serde_json::from_str(&self.guest.wait(&format!("{show} | grep -q '\"ready\"' && {show}"))).unwrap()
    }

    /// Runs a `qemu-io` command on a volume's Primary.
    fn io(&self, volume: &str, command: &str) {
        let run_dir = RUN_DIRS[usize::from(self.wait_until_ready(volume)["primary"] == "bravo")];
        self.sh(&format!("qemu-io -f raw 'nbd+unix:///{volume}?socket={run_dir}/{volume}.nbd' -c '{command}'"));
    }

    /// Asserts that both nodes export the snapshot `first` of a volume, and that it begins with `byte`.
    fn assert_snapshot_has(&self, volume: &str, byte: u8) {
        for run_dir in RUN_DIRS {
            let uri = format!("nbd+unix:///{volume}@first?socket={run_dir}/{volume}.nbd");
            self.guest.wait(&format!("qemu-io -r -f raw '{uri}' -c 'read -P {byte} 0 64k'"));
        }
    }

    fn assert_copies_equal(&self, volume: &str, bytes: u64) {
        let record = self.wait_until_ready(volume);
        println!("{record}");
        let [one, other] = [0, 1].map(|copy| record["copies"][copy]["path"].as_str().unwrap());
        self.sh(&format!("cmp --bytes {bytes} {one} {other}"));
    }

    /// Writes to the foreign thin volume, from chunk `start` on, until the pool's 1024 chunks are `percent` full.
    fn fill_thin_pool(&self, start: u32, percent: u32) {
        let used: u32 = self.sh("dmsetup status vg0-thin-tpool | cut -d' ' -f6 | cut -d/ -f1").parse().unwrap();
        let count = 1024 * percent / 100 - used;
        self.sh(&format!("dd if=/dev/zero of=/dev/vg0/foreign bs=64k seek={start} count={count} conv=fsync"));
    }

    /// Takes a volume through a snapshot, growth and a rollback.
    fn exercise(&self, volume: &str, grown_mib: u64) {
        self.io(volume, "write -P 1 0 64k");
        self.sh(&format!("shimai snapshot create {volume} first && shimai volume grow {volume} --size {grown_mib}M"));
        self.io(volume, &format!("read -P 0 8M {}M", grown_mib - 8));
        self.io(volume, "write -P 2 0 64k");
        self.io(volume, &format!("write -P 2 {}M 64k", grown_mib - 1));
        self.assert_snapshot_has(volume, 1);
        self.sh(&format!("shimai snapshot rollback {volume} first --yes"));
        self.io(volume, "read -P 1 0 64k");
        self.assert_copies_equal(volume, 8 << 20);
    }
}

#[test]
fn lvm_and_thin_pools_serve_snapshot_grow_roll_back_and_remove_only_their_own_volumes() {
    let testbed = boot_testbed(1);
    install(&testbed, 0, "udev lvm2 thin-provisioning-tools");
    // The guest takes over this machine's address.
    testbed.network.unplug(0);
    let template = Template::new(&testbed, 0, MODULES);
    let cluster = Cluster::start(template.boot("alpha", 1));
    cluster.sh(SET_UP_LVM);
    let list = "lvs --noheadings --options lv_name vg0 | xargs";
    let foreign = cluster.sh(list);

    cluster.assert_refused("pool create thick --lvm vg0", "shimai run-as-root");
    cluster.sh("shimai run-as-root");
    cluster.guest.wait("shimai status | grep -F 'Online: [ alpha bravo ]'");
    cluster.assert_refused("pool create thick --lvm vg1", "\"vg1\" not found");
    cluster.assert_refused("pool create thin --lvm-thin vg0/foreign", "is not a thin pool");
    cluster.run_section("Create a pool");
    cluster.run_section("Delete a pool");

    // `db` is far larger than the thin pool, which an initial sync would fill.
    cluster.io("db", "read -P 0 9G 64k");
    cluster.sh("shimai volume delete db --yes && shimai volume create tdata --size 8M --pool thin");
    cluster.exercise("tdata", 12);
    cluster.assert_refused("volume create plain --size 1G --pool thick", "free");
    cluster.sh("shimai volume create plain --size 8M --pool thick");
    cluster.io("plain", "read -P 0 0 8M");
    cluster.assert_copies_equal("plain", 8 << 20);
    cluster.exercise("plain", 12);

    // Nothing is active after a boot without autoactivation.
    cluster.sh("shimai node standby alpha --wait && shimai node standby bravo --wait");
    cluster.guest.wait("vgchange --activate n vg0");
    cluster.sh("shimai node unstandby alpha && shimai node unstandby bravo");
    for volume in ["tdata", "plain"] {
        cluster.io(volume, "read -P 1 0 64k");
        cluster.assert_snapshot_has(volume, 1);
    }

    // Both nodes use this volume group, so the import finds two copies at first.
    for volume in ["tdata", "plain"] {
        cluster.guest.wait(&format!("shimai pool scan /dev/vg0 | grep '^{volume} *first *snapshot'"));
    }
    let copies = cluster.wait_until_ready("plain")["copies"].clone();
    let [kept, other] = [0, 1].map(|copy| copies[copy]["path"].as_str().unwrap());
    cluster.sh("shimai volume delete plain --keep-disks --yes");
    cluster.assert_refused("volume import plain", "--disk");
    cluster.guest.wait(&format!("lvremove --yes {other}"));
    cluster.sh("shimai volume import plain --force");
    assert_eq!(cluster.wait_until_ready("plain")["copies"][0]["path"], kept);
    cluster.io("plain", "read -P 1 0 64k");

    cluster.sh("lvchange --activate y vg0/foreign");
    cluster.fill_thin_pool(0, 85);
    cluster.guest.wait("shimai status | grep 'thin.*% full'");
    // The foreign volume has most of the 64 MiB.
    cluster.guest.wait("shimai pool list | grep '^thin .* [345][0-9][0-9.]* MiB  *-$'");
    cluster.guest.wait("shimai volume show tdata | grep '^used .*iB'");
    cluster.fill_thin_pool(900, 96);
    cluster.assert_refused("volume create more --size 8M --pool thin", "% full");
    cluster.assert_refused("snapshot create tdata second", "full");

    cluster.sh("shimai volume delete tdata --yes && shimai volume delete plain --yes");
    cluster.guest.wait(&format!("[ \"$({list})\" = '{foreign}' ] && shimai pool delete thin"));
}

#[test]
fn layers_in_a_volume_group_grow_merge_and_are_activated_after_a_boot() {
    let testbed = boot_testbed(1);
    install(&testbed, 0, "udev lvm2 thin-provisioning-tools");
    // The guest takes over this machine's address.
    testbed.network.unplug(0);
    let template = Template::new(&testbed, 0, MODULES);
    let cluster = Cluster::start(template.boot("alpha", 1));
    cluster.sh(SET_UP_LVM);
    let list = "lvs --noheadings --options lv_name vg0 | xargs";
    let foreign = cluster.sh(list);
    cluster.sh("shimai run-as-root");
    cluster.guest.wait("shimai status | grep -F 'Online: [ alpha bravo ]'");
    cluster.sh("shimai pool create thick --lvm vg0 --nodes alpha");
    cluster.sh("shimai volume create plain --size 12M --pool thick --copies 1 --nodes alpha");
    let io = |export: &str, commands: &str| {
        let flag = if export.contains('@') { "-r" } else { "" };
        cluster
            .guest
            .wait(&format!("qemu-io {flag} -f raw 'nbd+unix:///{export}?socket=/run/shimai/plain.nbd' {commands}"));
    };
    let wait_for_sizes = |expected: &str| {
        let sizes = "lvs --noheadings --units m --options lv_name,lv_size vg0 | grep -v 000000000 | \
            sed -n 's/.*shimai-plain-[0-9a-f]*-* *//p' | tr -s ' ' = | sort | xargs";
        cluster.guest.wait(&format!("{sizes}; [ \"$({sizes})\" = '{expected}' ]"));
    };
    for (name, write) in [("one", "1 0 12M"), ("two", "2 0 6M"), ("three", "3 5M 64k"), ("four", "4 8M 64k")] {
        io("plain", &format!("-c 'write -P {write}'"));
        cluster.sh(&format!("shimai snapshot create plain {name}"));
    }
    wait_for_sizes("16.00m 16.00m layer=4.00m layer=4.00m layer=8.00m");
    cluster.guest.wait("shimai snapshot list plain | grep ' three .* 4 MiB$'");
    let reads = "-c 'read -P 2 0 5M' -c 'read -P 3 5M 64k' -c 'read -P 1 6M 2M' -c 'read -P 4 8M 64k'";

    cluster.sh("shimai node standby alpha --wait --force");
    cluster.guest.wait("vgchange --activate n vg0");
    cluster.sh("shimai snapshot delete plain two");
    wait_for_sizes("16.00m 16.00m layer=4.00m layer=8.00m");
    cluster.guest.wait("vgchange --activate n vg0");
    cluster.sh("shimai node unstandby alpha");
    io("plain@four", reads);
    cluster.sh("shimai snapshot delete plain one");
    wait_for_sizes("16.00m 16.00m layer=4.00m");
    // A merged volume has the description of the one that it has replaced.
    cluster.sh("shimai pool scan /dev/vg0 | grep '^plain *three *snapshot'");
    cluster.sh("shimai volume grow plain --size 20M && shimai snapshot create plain five");
    cluster.sh("shimai snapshot delete plain three && shimai snapshot delete plain four");
    wait_for_sizes("24.00m 24.00m");
    io("plain@five", &format!("{reads} -c 'read -P 0 12M 8M'"));
    io("plain", "-c 'write -P 6 19M 1M'");
    cluster.sh("shimai snapshot create plain six && shimai snapshot rollback plain six --yes");
    io("plain", &format!("{reads} -c 'read -P 0 12M 7M' -c 'read -P 6 19M 1M'"));
    cluster.sh("shimai verify --wait plain | grep 'plain@six on alpha: verify found no damage'");

    cluster.sh("shimai volume delete plain --yes");
    cluster.guest.wait(&format!("[ \"$({list})\" = '{foreign}' ]"));
}

#[test]
fn mounted_ext4_grows_online_and_rolls_back_to_a_snapshot() {
    let testbed = boot_testbed(1);
    install(&testbed, 0, "udev");
    // The guest takes over this machine's address.
    testbed.network.unplug(0);
    let template = Template::new(&testbed, 0, &["fuse", "loop"]);
    let cluster = Cluster::start(template.boot("alpha", 1));
    cluster.sh("shimai run-as-root");
    cluster.guest.wait("shimai status | grep -F 'Online: [ alpha bravo ]'");
    let size_mib = || cluster.sh("df -m --output=size /srv/data | tail -n 1").parse::<u64>().unwrap();

    cluster.sh("shimai volume create data --size 16M --mount /srv/data && echo before >/srv/data/file");
    assert_eq!(cluster.sh("findmnt --noheadings --output FSTYPE /srv/data"), "ext4");
    let before = size_mib();
    cluster.wait_until_ready("data");
    cluster.sh("shimai volume grow data --size 24M");
    let after = size_mib();
    assert!(after >= before + 6, "{before} MiB before, {after} MiB after");

    cluster.wait_until_ready("data");
    cluster.sh("shimai snapshot create data first && echo after >/srv/data/file");
    cluster.sh("shimai snapshot rollback data first --yes");
    assert_eq!(cluster.sh("cat /srv/data/file"), "before");
}
