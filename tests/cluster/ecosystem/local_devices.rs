//! Local block devices on the kernel's ublk and NBD drivers, with both daemons in one emulated machine.
//!
//! The steps are functions of `tests/tools/kernel/devices`. ublk runs on Linux 6.12, and NBD on Debian's default kernel.
//! Those for LVM thin pools are in `tests/tools/kernel/thin`.

use super::image::Image;
use super::machine::{Hardware, Machine, Place};
use super::{PREFIX, repo_path};
use crate::doc_cluster::{after_first_block, commands, section};
use crate::harness::disks::make_sparse;
use crate::harness::network::inside;
use crate::harness::tools::run;
use crate::network::Network;
use std::time::Duration;
use tempfile::TempDir;

/// Two processors, so that the drivers and the daemons run at the same time.
const PARALLEL: Hardware = Hardware {
    arguments: &["-accel", "tcg,thread=multi", "-cpu", "max", "-smp", "2", "-m", "640"],
    command_timeout: Duration::from_secs(600),
};

/// A machine whose clock advances by 2 ns for each instruction while it is busy. On a loaded host, the members of a cluster would
/// otherwise miss their heartbeats, lose quorum and stop their services.
const COUNTED_TIME: Hardware = Hardware {
    arguments: &["-accel", "tcg", "-icount", "shift=1", "-cpu", "Westmere", "-m", "640"],
    command_timeout: Duration::from_secs(1800),
};

/// Like [`COUNTED_TIME`] with 1 ns for each instruction, and with memory for a RAM disk.
const FAST_COUNTED_TIME: Hardware = Hardware {
    arguments: &["-accel", "tcg", "-icount", "shift=0", "-cpu", "Westmere", "-m", "1024"],
    command_timeout: Duration::from_secs(1800),
};

fn kills() -> u32 {
    std::env::var("SHIMAI_DEVICE_KILLS").map_or(2, |text| text.parse().expect("it is a number"))
}

/// A machine in which a script has set up its daemons.
struct Guest {
    machine: Machine,
    /// The script and its arguments before the step.
    script: String,
    _network: Network,
    _dir: TempDir,
}

impl Guest {
    fn boot(front_end: &'static str) -> Self {
        Self::boot_on(PARALLEL, front_end)
    }

    fn boot_on(hardware: Hardware, front_end: &'static str) -> Self {
        let image = if front_end == "ublk" { Image::with_ublk(&[]) } else { Image::build() };
        Self::boot_image(hardware, &image, format!("devices {front_end}"))
    }

    fn boot_image(hardware: Hardware, image: &Image, script: String) -> Self {
        let (network, dir) = (Network::new(0), TempDir::with_prefix(PREFIX).unwrap());
        run(inside(&network.hub, "ip").args(["tuntap", "add", "tap0", "mode", "tap"]));
        ["vda.img", "vdb.img"].iter().for_each(|name| make_sparse(&dir.path().join(name), 64 << 20));
        let place = Place { namespace: network.hub.clone(), interface: "tap0".into(), address: "10.77.0.4/24".into() };
        let machine = Machine::power_on_with(hardware, "delta", image, dir.path(), place);
        machine.wait_until_ready();
        for name in ["devices", "thin"] {
            machine.put(&format!("/sbin/{name}"), &std::fs::read(repo_path("tests/tools/kernel").join(name)).unwrap());
        }
        let guest = Self { machine, script, _network: network, _dir: dir };
        guest.step("set_up");
        guest
    }

    /// Runs a function of the script. It is killed before the machine's own timeout, so that the logs can be shown.
    fn step(&self, step: &str) {
        let command = format!("timeout -s KILL 500 {} {step} >/step.log 2>&1", self.script);
        if self.machine.try_sh(&command).exit != 0 {
            let logs = self.machine.sh("for log in /*.log; do echo \"--- $log\"; tail -n 25 $log; done");
            panic!("`{} {step}` has failed:\n{logs}\n{}", self.script, self.machine.log_tail());
        }
    }

    fn serves_grows_and_fails(&self, grown_mib: u32) {
        self.step("requests");
        self.step("failures");
        self.step("crash_loop");
        self.step(&format!("growth {grown_mib}"));
    }

    fn survives_kills_and_an_upgrade(&self) {
        self.step("begin_load");
        (0..kills()).for_each(|_| self.step("kill_and_restart"));
        self.step("upgrade");
        self.step("check_load");
        self.step("peer_promoted");
    }
}

#[test]
fn ublk_device_serves_requests_and_fails_them_when_no_daemon_follows() {
    let guest = Guest::boot("ublk");
    let release = guest.machine.sh("uname -r");
    let version: Vec<u32> = release.split('.').take(2).map(|number| number.parse().unwrap()).collect();
    guest.serves_grows_and_fails(if version >= vec![6, 16] { 56 } else { 48 });
}

#[test]
fn nbd_device_serves_requests_and_fails_them_when_no_daemon_follows() {
    Guest::boot("nbd").serves_grows_and_fails(56);
}

#[test]
fn ext4_on_ublk_survives_kills_and_an_upgrade_but_not_a_promotion_of_the_peer() {
    Guest::boot("ublk").survives_kills_and_an_upgrade();
}

#[test]
fn ext4_on_nbd_survives_kills_and_an_upgrade_but_not_a_promotion_of_the_peer() {
    Guest::boot("nbd").survives_kills_and_an_upgrade();
}

#[test]
fn drbdadm_creates_and_removes_ublk_and_nbd_devices() {
    ["ublk", "nbd"].into_iter().for_each(|front_end| Guest::boot(front_end).step("automatic_device"));
}

#[test]
fn udev_hides_a_physical_volume_on_ublk_and_nbd() {
    let tree = super::udev::udev_tree();
    let pack = "cd $0; cp --parents $(ldd bin/udevadm | grep -o '/[^ ]*' | grep -v 'libc.so\\|ld-linux') .; tar -czf all.tgz *";
    run(crate::harness::tools::tool("sh").args(["-ec", pack]).arg(tree.path()));
    for front_end in ["ublk", "nbd"] {
        let guest = Guest::boot(front_end);
        guest.machine.put("/udev.tgz", &std::fs::read(tree.path().join("all.tgz")).unwrap());
        guest.step("udev");
    }
}

#[test]
fn managed_mount_survives_an_upgrade() {
    for front_end in ["ublk", "nbd"] {
        let guest = Guest::boot_on(COUNTED_TIME, front_end);
        for step in ["form_cluster", "begin_managed_load", "upgrade", "check_managed_load", "create_mounted_volume"] {
            guest.step(step);
        }
    }
}

fn three_copies_keep_their_device(front_end: &'static str) {
    let guest = Guest::boot_on(FAST_COUNTED_TIME, front_end);
    guest.step("form_cluster_of_three");
    guest.step("convert_under_load");
    (0..kills()).for_each(|_| guest.step("kill_and_restart_member"));
    for step in ["upgrade_member", "lose_and_regain_disk", "check_volume_load", "diskless_attachment"] {
        guest.step(step);
    }
}

#[test]
fn ext4_on_ublk_survives_a_third_copy_kills_an_upgrade_and_the_loss_of_its_disk() {
    three_copies_keep_their_device("ublk");
}

#[test]
fn ext4_on_nbd_survives_a_third_copy_kills_an_upgrade_and_the_loss_of_its_disk() {
    three_copies_keep_their_device("nbd");
}

#[test]
fn migratable_attachment_survives_a_kill_and_a_replacement_of_its_daemon() {
    for front_end in ["ublk", "nbd"] {
        let script = format!("env WITHOUT_PAIR=1 devices {front_end}");
        Guest::boot_image(FAST_COUNTED_TIME, &Image::with_ublk(&[]), script).step("migratable_attachment");
    }
}

fn attachments_outlive_the_pod(front_end: &'static str) {
    let guest = Guest::boot_on(FAST_COUNTED_TIME, front_end);
    ["attach_in_pod", "restart_pods_under_load", "pod_does_not_return"].iter().for_each(|step| guest.step(step));
}

#[test]
fn attachments_on_ublk_survive_a_pod_restart() {
    attachments_outlive_the_pod("ublk");
}

#[test]
fn attachments_on_nbd_survive_a_pod_restart() {
    attachments_outlive_the_pod("nbd");
}

/// Runs steps on a cluster of three nodes with an LVM thin pool.
fn on_thin_pool(steps: &[&str]) {
    let image = Image::with_modules(&["dm-thin-pool", "dm-snapshot"]).with_program("lvm");
    let guest = Guest::boot_image(FAST_COUNTED_TIME, &image, "thin".into());
    steps.iter().for_each(|step| guest.step(step));
}

#[test]
fn zeroed_ranges_stay_zeroes_on_thin_volumes_that_cannot_discard() {
    on_thin_pool(&["ignored_discards", "skipped_zeroing", "external_origin"]);
}

#[test]
fn damaged_block_is_healed_in_a_thin_snapshot_and_between_two_layers_of_luks() {
    let modules = ["dm-thin-pool", "dm-snapshot", "dm-crypt", "ecb", "xts", "algif_skcipher"];
    let image = Image::with_modules(&modules).with_program("lvm").with_program("cryptsetup");
    let guest = Guest::boot_image(FAST_COUNTED_TIME, &image, "thin".into());
    let below = section(crate::checksums::GUIDE, "Encryption at rest");
    for (file, text) in [("/below", below), ("/above", after_first_block(below))] {
        guest.machine.put(file, commands(text).join("\n").replace("/dev/sdb", "/dev/vda").as_bytes());
    }
    ["damaged_snapshot", "encrypted"].iter().for_each(|step| guest.step(step));
}

/// The tests that `cargo xtask ci` always runs.
mod smoke {
    use super::{Guest, on_thin_pool};

    #[test]
    fn ext4_on_ublk_survives_a_restart_of_the_daemon() {
        let guest = Guest::boot("ublk");
        ["begin_load", "kill_and_restart", "check_load"].iter().for_each(|step| guest.step(step));
    }

    #[test]
    fn thin_volumes_stay_thin_through_grow_resync_restore_and_fstrim() {
        on_thin_pool(&["stays_thin 2", "stays_thin 3"]);
    }
}
