//! Local block devices on the kernel's ublk and NBD drivers, with both daemons in one emulated machine.
//!
//! The steps are functions of `tests/tools/kernel/devices`. Each front end runs on all [`KERNELS`] that have it.
//! Those for LVM thin pools are in `tests/tools/kernel/thin`.

use super::image::{Image, Kernel};
use super::machine::{Hardware, Machine, Place};
use super::{PREFIX, repo_path};
use crate::doc_cluster::{after_first_block, commands, section};
use crate::harness::disks::make_sparse;
use crate::harness::network::inside;
use crate::harness::tools::{run, tool};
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

/// The kernels, with their names for `SHIMAI_DEVICE_KERNELS`.
const KERNELS: [(&str, Kernel); 3] =
    [("6.1", Kernel::Debian12), ("6.12", Kernel::Debian13), ("newest", Kernel::Newest)];

/// The selected kernels that have a front end. Each is printed when its turn comes, so that a failure names it.
fn kernels_with(front_end: &str) -> impl Iterator<Item = Kernel> {
    let names = std::env::var("SHIMAI_DEVICE_KERNELS").unwrap_or_else(|_| KERNELS.map(|(name, _)| name).join(","));
    let find = |name| KERNELS.iter().find(|(known, _)| *known == name).expect("the kernels are 6.1, 6.12 and newest").1;
    let selected: Vec<Kernel> = names.split(',').map(find).collect();
    let usable = selected.into_iter().filter(move |kernel| front_end != "ublk" || *kernel != Kernel::Debian12);
    usable.inspect(move |kernel| println!("{front_end} on the kernel {kernel:?}"))
}

/// Boots one machine after another, for each kernel that has the front end.
fn guests(hardware: Hardware, front_end: &'static str) -> impl Iterator<Item = Guest> {
    kernels_with(front_end).map(move |kernel| Guest::boot(hardware, kernel, front_end))
}

/// An image with the programs and modules of the front ends `fuse` and `nbd-client`.
fn image_with_all_front_ends(kernel: Kernel) -> Image {
    let image = Image::with_kernel(kernel, &["fuse", "loop"]);
    ["nbdfuse", "losetup", "env", "dash", "setpriv"].into_iter().fold(image, Image::with_program)
}

/// A machine in which a script has set up its daemons.
pub(super) struct Guest {
    machine: Machine,
    /// The script and its arguments before the step.
    script: String,
    _network: Network,
    _dir: TempDir,
}

impl Guest {
    pub(super) fn boot(hardware: Hardware, kernel: Kernel, front_end: &str) -> Self {
        Self::boot_image(hardware, &Image::with_kernel(kernel, &[]), format!("devices {front_end}"))
    }

    fn boot_image(hardware: Hardware, image: &Image, script: String) -> Self {
        let network = Network::new(0);
        let dir = TempDir::with_prefix(PREFIX).unwrap();
        run(inside(&network.hub, "ip").args(["tuntap", "add", "tap0", "mode", "tap"]));
        ["vda.img", "vdb.img"].iter().for_each(|name| make_sparse(&dir.path().join(name), 64 << 20));
        let place = Place { namespace: network.hub.clone(), interface: "tap0".into(), address: "10.77.0.4/24".into() };
        let machine = Machine::power_on_with(hardware, "delta", image, dir.path(), place);
        machine.wait_until_ready();
        for name in ["devices", "thin"] {
            machine.put(&format!("/sbin/{name}"), &std::fs::read(repo_path("tests/tools/kernel").join(name)).unwrap());
        }
        let faults = dir.path().join("faults");
        let source = repo_path("tests/tools/kernel/faults.c");
        run(image.architecture.build_tool("gcc").args(["-O2", "-Wall", "-o"]).arg(&faults).arg(source));
        machine.put("/sbin/faults", &std::fs::read(faults).unwrap());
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

    pub(super) fn steps(&self, steps: &[&str]) {
        steps.iter().for_each(|step| self.step(step));
    }

    /// Chooses the front end of the next steps.
    fn use_front_end(&mut self, front_end: &str) {
        println!("the front end {front_end}");
        self.script = format!("devices {front_end}");
    }

    fn serves_grows_and_fails(&self) {
        self.steps(&["requests", "failures", "crash_loop", "growth"]);
    }

    fn survives_its_writers(&mut self, front_end: &str) {
        self.use_front_end(front_end);
        self.steps(&["reset_schedulers", "begin_load", "signalled_writers", "killed_writers"]);
        if ["nbd", "map"].contains(&front_end) {
            self.steps(&["drop_socket_under_load"; 2]);
        }
        self.steps(&["end_load", "little_memory", "check_file_system"]);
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
    guests(PARALLEL, "ublk").for_each(|guest| guest.serves_grows_and_fails());
}

#[test]
fn nbd_device_serves_requests_and_fails_them_when_no_daemon_follows() {
    guests(PARALLEL, "nbd").for_each(|guest| guest.serves_grows_and_fails());
}

#[test]
fn ext4_on_ublk_survives_kills_and_an_upgrade_but_not_a_promotion_of_the_peer() {
    guests(PARALLEL, "ublk").for_each(|guest| guest.survives_kills_and_an_upgrade());
}

#[test]
fn ext4_on_nbd_survives_kills_and_an_upgrade_but_not_a_promotion_of_the_peer() {
    guests(PARALLEL, "nbd").for_each(|guest| guest.survives_kills_and_an_upgrade());
}

#[test]
fn ext4_on_every_front_end_survives_signals_killed_writers_dropped_sockets_and_little_memory() {
    for kernel in kernels_with("nbd") {
        let mut guest = Guest::boot_image(PARALLEL, &image_with_all_front_ends(kernel), "devices nbd".into());
        guest.step("prepare_fuse");
        guest.survives_its_writers("nbd");
        if kernel != Kernel::Debian12 {
            guest.survives_its_writers("ublk");
        }
        guest.survives_its_writers("fuse");
        guest.step("restart_without_privilege");
        guest.survives_its_writers("nbd-client");
        guest.survives_its_writers("map");
    }
}

#[test]
fn dropped_nbd_socket_is_replaced_unless_the_device_is_disconnected_or_makes_no_progress() {
    guests(PARALLEL, "nbd").for_each(|guest| guest.steps(&["drop_socket_with_a_held_write", "refused_reconnections"]));
}

#[test]
fn program_confined_by_selinux_reads_from_every_front_end_and_lint_warns_if_that_breaks_a_connection() {
    let policy = tempfile::NamedTempFile::new().unwrap();
    let source = repo_path("tests/tools/kernel/confined.cil");
    run(tool("secilc").args(["--mls=false", "--filecontext=/dev/null", "--output"]).arg(policy.path()).arg(source));
    for kernel in kernels_with("nbd") {
        let mut image = image_with_all_front_ends(kernel);
        image.options = "security=selinux";
        let mut guest = Guest::boot_image(PARALLEL, &image, "env WITHOUT_PAIR=1 devices nbd".into());
        guest.machine.put("/policy", &std::fs::read(policy.path()).unwrap());
        guest.step("prepare_fuse");
        guest.step("enforce_selinux");
        for front_end in ["nbd", "fuse"].into_iter().chain((kernel != Kernel::Debian12).then_some("ublk")) {
            guest.use_front_end(front_end);
            guest.step("confined_reader");
        }
    }
}

#[test]
fn drbdadm_creates_and_removes_ublk_and_nbd_devices() {
    guests(PARALLEL, "ublk").chain(guests(PARALLEL, "nbd")).for_each(|guest| guest.step("automatic_device"));
}

#[test]
fn cluster_takes_over_the_mounted_device_of_drbdadm_under_load() {
    for guest in guests(FAST_COUNTED_TIME, "ublk").chain(guests(FAST_COUNTED_TIME, "nbd")) {
        guest.steps(&["hand_over_under_load", "upgrade", "check_handed_over_load"]);
    }
}

#[test]
fn udev_hides_a_physical_volume_on_ublk_and_nbd() {
    let tree = super::udev::udev_tree();
    let pack = "cd $0; cp --parents $(ldd bin/udevadm | grep -o '/[^ ]*' | grep -v 'libc.so\\|ld-linux') .; tar -czf all.tgz *";
    run(tool("sh").args(["-ec", pack]).arg(tree.path()));
    for guest in guests(PARALLEL, "ublk").chain(guests(PARALLEL, "nbd")) {
        guest.machine.put("/udev.tgz", &std::fs::read(tree.path().join("all.tgz")).unwrap());
        guest.step("udev");
    }
}

#[test]
fn managed_mount_survives_an_upgrade() {
    for guest in guests(COUNTED_TIME, "ublk").chain(guests(COUNTED_TIME, "nbd")) {
        guest.steps(&["form_cluster", "begin_managed_load", "upgrade", "check_managed_load", "create_mounted_volume"]);
    }
}

#[test]
fn managed_mount_gets_a_new_nbd_socket_but_a_device_without_a_lease_does_not() {
    for guest in guests(FAST_COUNTED_TIME, "nbd") {
        guest.steps(&["form_cluster", "begin_managed_load", "drop_socket_under_load", "check_managed_load"]);
        guest.step("drop_socket_without_a_lease");
    }
}

fn three_copies_keep_their_device(front_end: &'static str) {
    for guest in guests(FAST_COUNTED_TIME, front_end) {
        guest.steps(&["form_cluster_of_three", "convert_under_load"]);
        (0..kills()).for_each(|_| guest.step("kill_and_restart_member"));
        guest.steps(&["upgrade_member", "lose_and_regain_disk", "check_volume_load", "diskless_attachment"]);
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
        for kernel in kernels_with(front_end) {
            let script = format!("env WITHOUT_PAIR=1 devices {front_end}");
            Guest::boot_image(FAST_COUNTED_TIME, &Image::with_kernel(kernel, &[]), script)
                .step("migratable_attachment");
        }
    }
}

#[test]
fn volume_of_a_container_survives_a_kill_and_a_replacement_of_the_daemon_and_grows() {
    for front_end in ["ublk", "nbd"] {
        for kernel in kernels_with(front_end) {
            let programs = ["curl", "e2fsck", "resize2fs"];
            let image = programs.into_iter().fold(Image::with_kernel(kernel, &[]), Image::with_program);
            let script = format!("env WITHOUT_PAIR=1 devices {front_end}");
            Guest::boot_image(FAST_COUNTED_TIME, &image, script).step("container_volume");
        }
    }
}

fn attachments_outlive_the_pod(front_end: &'static str) {
    for guest in guests(FAST_COUNTED_TIME, front_end) {
        guest.steps(&["attach_in_pod", "restart_pods_under_load", "pod_does_not_return"]);
    }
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
    Guest::boot_image(FAST_COUNTED_TIME, &image, "thin".into()).steps(steps);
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
    use super::{Guest, Kernel, PARALLEL, on_thin_pool};

    #[test]
    fn ext4_on_ublk_survives_a_restart_of_the_daemon() {
        Guest::boot(PARALLEL, Kernel::Debian13, "ublk").steps(&["begin_load", "kill_and_restart", "check_load"]);
    }

    #[test]
    fn ext4_on_nbd_survives_signals_killed_writers_and_a_dropped_socket() {
        let guest = Guest::boot(PARALLEL, Kernel::Debian13, "nbd");
        guest.steps(&["mount_new_file_system", "signalled_writers", "killed_writers"]);
        guest.steps(&["load", "drop_socket_under_load", "check_load"]);
    }

    #[test]
    fn thin_volumes_stay_thin_through_grow_resync_restore_and_fstrim() {
        on_thin_pool(&["stays_thin 2", "stays_thin 3"]);
    }
}
