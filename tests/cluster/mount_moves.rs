//! Planned moves of a mounted volume that has containers, dirty pages, or users that cannot be ended.

use crate::harness::tools::find;
use crate::harness::wait::{LONG, until};
use crate::volume_file_systems::Machines;
use crate::volume_lab::NAMES;

/// Prepares `/srv/image` as a container's root. crun refuses a machine that has both versions of cgroups.
const CONTAINER_ROOT: &str = "mount -t cgroup2 cgroup2 /sys/fs/cgroup
    mkdir -p /srv/image/bin; cp /bin/busybox /srv/image/bin; for name in sh sleep; do ln -s busybox /srv/image/bin/$name; done";

const PODMAN: &str =
    "podman --storage-driver vfs --root /run/podman-root --cgroup-manager cgroupfs --events-backend none";

/// Limits all that a machine sends to 1 MB/s, except for the traffic of the cluster manager.
const SLOW_LINK: &str = "tc qdisc add dev wire0 root handle 1: htb default 1
    tc class add dev wire0 parent 1: classid 1:1 htb rate 8mbit
    for end in sport dport; do tc filter add dev wire0 parent 1: protocol ip u32 match ip $end 7780 0xffff flowid 1:0; done";

/// Returns a cluster with a mounted volume whose stop has a timeout of 15 s, and the machine that has the mount.
fn mounted_volume(options: &str) -> (Machines, usize) {
    let cluster = Machines::new();
    cluster.sh(2, &format!("shimai volume create data --size 96M --mount /srv/data --fs ext4 {options}"));
    cluster.sh(2, "shimai resource op add data-mount stop timeout=15s");
    let primary = cluster.mounted();
    (cluster, primary)
}

fn standby(cluster: &Machines, side: usize) -> Result<String, String> {
    cluster.try_sh(side, &format!("shimai node standby {} --wait=600", NAMES[side]))
}

/// Starts `sleep` under another name, through a command such as `unshare`.
fn start_sleeper(cluster: &Machines, side: usize, name: &str, prefix: &str) {
    cluster.sh(side, &format!("cp /bin/sleep /run/{name}; {prefix} /run/{name} 9999 >&- 2>&- &"));
    cluster.wait(side, &format!("pgrep -r S -x {name}"));
}

#[test]
fn move_at_the_limit_of_open_files_waits_and_keeps_cached_files() {
    find("prlimit");
    let (cluster, primary) = mounted_volume("--nodes alpha,bravo");
    let other = 1 - primary;
    let prlimit = "prlimit --pid $(pgrep -o -x shimaid)";
    let limit = cluster.sh(primary, &format!("{prlimit} --nofile --noheadings --output SOFT"));
    cluster.sh(primary, &format!("echo kept >/srv/data/cached; {prlimit} --nofile=3:"));
    // The command may wait for the move.
    let _ = cluster.try_sh(2, &format!("timeout 5 shimai node standby {}", NAMES[primary]));
    let log = cluster.run_dir(primary).with_file_name("shimaid.log");
    cluster.wait(primary, &format!("grep 'a mount or disk waits until' {}", log.display()));
    cluster.sh(primary, &format!("{prlimit} --nofile={}:", limit.trim()));
    cluster.wait(other, "grep kept /srv/data/cached");
    cluster.sh(primary, "! findmnt /srv/data");
}

#[test]
fn move_keeps_cached_files_releases_other_namespaces_and_ends_only_real_users() {
    ["podman", "busybox"].into_iter().for_each(|program| drop(find(program)));
    let (cluster, primary) = mounted_volume("--nodes alpha,bravo");
    cluster.sh(primary, CONTAINER_ROOT);
    for (name, script) in [("writer", "exec >/data/log; echo kept; exec sleep 9999"), ("idle", "exec sleep 9999")] {
        let options = "--cgroups disabled --network none --ulimit nofile=1024:1024 --ulimit nproc=1024:1024";
        cluster.sh(
            primary,
            &format!("{PODMAN} run -d --name {name} {options} -v /srv/data:/data --rootfs /srv/image sh -c '{script}'"),
        );
    }
    cluster.wait(primary, "grep kept /srv/data/log");
    cluster
        .sh(primary, "mkdir /srv/bound /srv/lazy; mount --bind /srv/data /srv/bound; mount --bind /srv/data /srv/lazy");
    start_sleeper(&cluster, primary, "detached", "env -C /srv/lazy");
    cluster.sh(primary, "umount --lazy /srv/lazy");
    start_sleeper(&cluster, primary, "bystander", "unshare --mount");
    cluster.sh(primary, "echo kept >/srv/data/file");

    standby(&cluster, primary).unwrap();
    cluster.sh(1 - primary, "grep kept /srv/data/file; grep kept /srv/data/log");
    cluster.sh(primary, "pgrep -r S -x bystander; ! pgrep -r S -x detached");
    cluster.wait(primary, "! pgrep -r R,S,D -x nbdfuse");
    cluster.wait(primary, &format!("[ \"$({PODMAN} ps --format '{{{{.Names}}}}')\" = idle ]"));
    let late_write = cluster.try_sh(primary, "cd /proc/$(pgrep -r S -x sleep)/root; touch data/late");
    assert!(late_write.unwrap_err().contains("Read-only file system"));
}

#[test]
fn monitor_and_move_wait_while_writeback_makes_progress() {
    let (cluster, primary) = mounted_volume("--nodes alpha,bravo");
    cluster.sh(2, "shimai resource op add data-mount monitor interval=1s timeout=15s");
    cluster.sh(primary, SLOW_LINK);
    // Each file takes twice the timeout.
    cluster.sh(primary, "cd /srv/data; head -c 30M /dev/urandom >synced; sync synced");
    cluster.sh(2, "shimai resource op remove data-mount monitor interval=1s");
    let checksums = cluster.sh(primary, "cd /srv/data; head -c 30M /dev/urandom >cached; cksum synced cached");
    standby(&cluster, primary).unwrap();
    assert_eq!(cluster.sh(1 - primary, "cd /srv/data; cksum synced cached"), checksums);
    cluster.sh(2, "! shimai timeline -1 | grep 'data-mount failed'");
}

#[test]
fn service_stays_mounted_and_running_until_its_move_can_finish() {
    let (cluster, primary) = mounted_volume("--copies 3");
    cluster.sh(
        2,
        "shimai resource create app exec start='touch /run/app' stop='rm -f /run/app' monitor='test -e /run/app' \
         --with data-mount --wait",
    );
    // The kernel lets no process unmount what a user namespace has inherited.
    start_sleeper(&cluster, primary, "sandbox", "unshare --user --map-root-user --mount");
    cluster.sh(primary, "echo before >/srv/data/file");
    let refusal = standby(&cluster, primary).unwrap_err();
    assert!(refusal.contains("a mount at /srv/data in the namespace of sandbox"), "{refusal}");
    cluster.sh(primary, "findmnt /srv/data; test -e /run/app; echo after >>/srv/data/file; sync /srv/data/file");

    cluster.sh(primary, "kill $(pgrep -r S -x sandbox); shimai resource cleanup data-mount");
    let has_moved_to = |side: &usize| *side != primary && cluster.try_sh(*side, "test -e /run/app").is_ok();
    let next = until("the service has moved", LONG, || (0..3).find(has_moved_to).ok_or("not yet"));
    assert_eq!(cluster.sh(next, "cat /srv/data/file"), "before\nafter\n");
}

#[test]
fn command_that_takes_the_primary_from_a_program_needs_force_and_standby_does_not() {
    let (cluster, primary) = mounted_volume("--nodes alpha,bravo");
    let own = NAMES[primary];
    let other = NAMES[1 - primary];
    start_sleeper(&cluster, primary, "user", "env -C /srv/data");
    for command in [
        format!("volume move data {other}"),
        format!("resource move data-mount {other}"),
        format!("resource move data-mount {other} --dry-run"),
        format!("resource ban data-clone {own}"),
        format!("volume replace-disk data {own}"),
        format!("volume replace-copy data {own} charlie"),
        format!("node evacuate {own}"),
    ] {
        let refusal = cluster.sh(2, &format!("! shimai {command} 2>&1"));
        assert!(refusal.contains("by user") && refusal.contains("add --force"), "{command}: {refusal}");
    }
    cluster.sh(primary, &format!("shimai volume move data {own}; pgrep -r S -x user"));
    assert!(cluster.sh(2, &format!("shimai volume move data {other} --force")).contains("by user"));
    start_sleeper(&cluster, 1 - primary, "user", "env -C /srv/data");
    assert!(cluster.sh(2, &format!("shimai resource move data-mount {own} --force --wait")).contains("by user"));
    start_sleeper(&cluster, primary, "user", "env -C /srv/data");
    standby(&cluster, primary).unwrap();
}

#[test]
fn evacuation_waits_for_a_program_that_started_after_the_command_until_it_is_forced() {
    let (cluster, primary) = mounted_volume("--nodes alpha,bravo");
    let own = NAMES[primary];
    cluster.sh(2, &format!("shimai node state charlie attach-only; shimai node state {own} leaving --no-wait"));
    start_sleeper(&cluster, primary, "user", "env -C /srv/data");
    cluster.sh(2, "shimai node state charlie storing");
    cluster.wait(2, "shimai operation list | grep 'with --force.* by user'");
    cluster.sh(primary, "pgrep -r S -x user; findmnt /srv/data");
    assert!(cluster.sh(2, &format!("shimai node evacuate {own} --force")).contains("no volume has a copy"));
    cluster.wait(primary, "! findmnt /srv/data");
}

#[test]
fn move_of_a_volume_with_a_service_needs_force_only_for_the_programs_of_logins() {
    let (cluster, primary) = mounted_volume("--nodes alpha,bravo");
    let commands = "start='touch /run/app' stop='rm -f /run/app' monitor='test -e /run/app'";
    cluster.sh(2, &format!("shimai resource create app exec {commands} --with data-mount --wait"));
    let command = format!("shimai volume move data {} --dry-run", NAMES[1 - primary]);
    start_sleeper(&cluster, primary, "worker", "env -C /srv/data");
    cluster.sh(2, &command);
    // A login begins its audit session in the same way.
    start_sleeper(&cluster, primary, "editor", r#"sh -c 'echo 0 >/proc/self/loginuid; cd /srv/data; exec "$@"' sh"#);
    let refusal = cluster.sh(2, &format!("! {command} 2>&1"));
    assert!(refusal.contains("by editor") && !refusal.contains("worker"), "{refusal}");
}

#[test]
fn idle_mount_point_refuses_files_until_the_mount_is_removed() {
    const REFUSES: &str = "test -d /srv/data; touch /srv/data/file 2>&1 | grep 'not permitted'";
    let (cluster, primary) = mounted_volume("--nodes alpha,bravo");
    cluster.wait(1 - primary, "lsattr -d /srv/data | cut -d ' ' -f 1 | grep i");
    cluster
        .sh(1 - primary, &format!("{REFUSES}; shimai volume move data {}; touch /srv/data/kept", NAMES[1 - primary]));
    cluster.sh(primary, &format!("{REFUSES}; shimai volume set data --no-mount"));
    (0..2).for_each(|side| cluster.wait(side, "rmdir /srv/data"));
    cluster.sh(2, "shimai volume set data --mount /srv/data");
    cluster.sh(cluster.mounted(), "rm /srv/data/kept; shimai volume delete data --yes");
    (0..2).for_each(|side| cluster.wait(side, "mkdir -p /srv/data; touch /srv/data/file"));
}

#[test]
fn volume_stays_under_a_group_that_cannot_stop_and_the_commands_say_why() {
    let (cluster, primary) = mounted_volume("--nodes alpha,bravo");
    for (name, with) in [("one", "--with data-mount"), ("two", "")] {
        let actions = format!("start='mkdir /run/{name}' stop='rm -df /run/{name}' monitor='test -e /run/{name}'");
        cluster.sh(primary, &format!("shimai resource create {name} exec {actions} --group app {with} --wait"));
    }
    let move_away = || cluster.try_sh(primary, &format!("shimai volume move data {}", NAMES[1 - primary])).unwrap_err();
    let check = |output: String, remedy: &str| {
        assert!(output.contains(&format!("shimai resource {remedy} two")), "{output}");
        cluster.sh(primary, "test -e /run/one; findmnt /srv/data; echo kept >>/srv/data/file; sync /srv/data/file");
    };
    cluster.sh(primary, "shimai resource unmanage two");
    check(move_away(), "manage");
    check(cluster.sh(primary, &format!("shimai node standby {}", NAMES[primary])), "manage");
    check(standby(&cluster, primary).unwrap_err(), "manage");
    check(cluster.sh(primary, "shimai why data"), "manage");

    cluster.sh(primary, "shimai node unstandby --all --wait; touch /run/two/busy; shimai resource manage two");
    check(move_away(), "cleanup");
    check(standby(&cluster, primary).unwrap_err(), "cleanup");
    cluster.sh(primary, "rm /run/two/busy; shimai resource cleanup two");
    cluster.wait(1 - primary, "test -e /run/two; grep -c kept /srv/data/file | grep -x 6");
}

#[test]
fn stalled_writeback_keeps_the_mount_and_its_users_until_the_node_loses_quorum() {
    let (cluster, primary) = mounted_volume("--nodes alpha,bravo");
    // A monitor that met the stall first would start a recovery, and not a planned move.
    cluster.sh(2, "shimai resource op remove data-mount monitor");
    cluster.sh(2, "shimai resource disable data-mount --wait; shimai resource enable data-mount --wait");
    start_sleeper(&cluster, primary, "user", "env -C /srv/data");
    cluster.sh(primary, "echo kept >/srv/data/file; shimai suspend-io data");
    let refusal = standby(&cluster, primary);
    cluster.sh(primary, "shimai resume-io data");
    assert!(refusal.as_ref().is_err_and(|text| text.contains("cannot be flushed in time")), "{refusal:?}");
    cluster.sh(primary, "pgrep -r S -x user; sync -f /srv/data");

    cluster.sh(primary, "ip link set wire0 down");
    cluster.wait(primary, "! pgrep -r S -x user && ! findmnt /srv/data");
    cluster.wait(1 - primary, "grep kept /srv/data/file");
}

#[test]
fn disk_with_a_stacked_device_names_its_users_and_keeps_its_volume() {
    let cluster = Machines::new();
    cluster.sh(2, "shimai volume create data --size 16M --nodes alpha,bravo");
    cluster.sh(2, "shimai resource create raw disk volume=data op stop timeout=15s --wait");
    let primary = usize::from(cluster.try_sh(0, "test -b /dev/shimai/data").is_err());
    // This loop device goes with its mount, also if the test fails.
    cluster.sh(primary, "mkfs.ext4 -q /dev/shimai/data; mkdir /srv/inner; mount -o loop /dev/shimai/data /srv/inner");
    start_sleeper(&cluster, primary, "reader", "</dev/shimai/data");
    let refusal = standby(&cluster, primary).unwrap_err();
    assert!(refusal.contains("in use by reader (") && refusal.contains("the device /dev/loop"), "{refusal}");
    cluster.sh(primary, "echo kept >/srv/inner/file; umount /srv/inner; kill $(pgrep -r S -x reader)");
    cluster.wait(primary, "! pgrep -r R,S,D -x reader");
    cluster.sh(primary, "shimai resource debug-monitor raw | grep '0 (ok)'; shimai resource cleanup raw");
    cluster.wait(1 - primary, "debugfs -R 'cat /file' /dev/shimai/data | grep kept");
}

#[test]
fn ext4_that_is_marked_as_damaged_is_repaired_or_stays_unmounted() {
    let (cluster, primary) = mounted_volume("--nodes alpha,bravo");
    let superblock = || cluster.sh(cluster.mounted(), "dumpe2fs -h $(findmnt -no SOURCE /srv/data)");
    assert!(superblock().contains("Remount read-only"));
    cluster.sh(primary, "mkdir /srv/data/directory; echo kept >/srv/data/file");
    let change_offline = |command: &str| {
        cluster.sh(2, "shimai resource disable data-mount --wait; shimai resource cleanup data-mount");
        let side = usize::from(cluster.try_sh(0, "shimai role data | grep ^Primary").is_err());
        cluster.sh(side, &format!("shimai attach-device data --device /dev/own; {command}; shimai detach-device data"));
        cluster.try_sh(2, "shimai resource enable data-mount --wait")
    };
    let damage =
        |request: &str| change_offline(&format!("printf '{request}\\nssv state 3\\n' | debugfs -w -f - /dev/own"));
    damage("sif /file links_count 5").unwrap();
    assert!(!superblock().contains("with errors"));
    cluster.sh(cluster.mounted(), "[ $(stat -c %h /srv/data/file) = 1 ]");

    let refusal = damage("unlink /directory").unwrap_err();
    assert!(refusal.contains("the file system of data is damaged"), "{refusal}");
    change_offline("e2fsck -y /dev/own || [ $? = 1 ]").unwrap();
    cluster.sh(cluster.mounted(), "grep kept /srv/data/file");
}

#[test]
fn mount_with_another_file_system_type_names_the_update() {
    let (cluster, _) = mounted_volume("--nodes alpha,bravo");
    cluster.sh(2, "shimai resource disable data-mount --wait; shimai resource update data-mount fstype=xfs");
    let refusal = cluster.try_sh(2, "shimai resource enable data-mount --wait").unwrap_err();
    let advice = "shimai resource update data-mount fstype=ext4 options=";
    assert!(refusal.contains(advice), "{refusal}");
    cluster.sh(2, advice);
    cluster.sh(2, "shimai resource cleanup data-mount; shimai resource enable data-mount --wait");
    cluster.mounted();
}

#[test]
fn mount_monitor_snapshot_and_move_need_no_program_for_their_io() {
    let cluster = Machines::new();
    for side in 0..2 {
        cluster.sh(
            side,
            "for name in dd sync stat head timeout fsfreeze; do mount --bind /bin/false $(command -v $name); done",
        );
    }
    cluster.sh(2, "shimai volume create data --size 16M --nodes alpha,bravo --mount /srv/data");
    let primary = cluster.mounted();
    cluster.sh(primary, "shimai resource debug-monitor data-mount | grep '0 (ok)'; shimai snapshot create data first");
    standby(&cluster, primary).unwrap();
    cluster.sh(1 - primary, "findmnt /srv/data");
}

#[test]
fn mount_point_that_overlaps_another_through_a_symbolic_link_is_refused() {
    let cluster = Machines::new();
    (0..3).for_each(|side| drop(cluster.sh(side, "ln -s . /srv/link")));
    cluster.sh(2, "shimai volume create data --size 16M --nodes alpha,bravo --mount /srv/data");
    for directory in ["/srv/link/data", "/srv/link/data/logs"] {
        cluster.sh(
            2,
            &format!("shimai volume create logs --size 16M --mount {directory} 2>&1 | grep 'overlaps /srv/data'"),
        );
    }
}
