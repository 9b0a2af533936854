//! The health names what a failover or an evacuation lacks.

use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_file_systems::Machines;
use crate::volume_lab::{NAMES, VolumeLab};
use nix::sys::signal::Signal;

#[test]
fn standby_node_without_a_program_or_a_mount_point_is_a_warning_while_that_lasts() {
    let cluster = Machines::new();
    let script = "case $1 in start) touch /run/web;; stop) rm -f /run/web;; *) test -e /run/web || exit 3;; esac";
    let install = format!("printf '#!/bin/sh\\n{script}' >/etc/init.d/web; chmod +x /etc/init.d/web");
    (0..3).for_each(|side| drop(cluster.sh(side, &install)));
    cluster.sh(2, "shimai volume create data --size 16M --nodes alpha,bravo --mount /srv/data");
    cluster.sh(2, "shimai resource create web lsb:web --with data-mount --wait");
    let standby = 1 - cluster.mounted();
    cluster.wait(standby, "lsattr -d /srv/data | cut -d ' ' -f 1 | grep i");
    // The node without a copy needs neither.
    for side in [standby, 2] {
        cluster
            .sh(side, "test ! -d /srv/data || chattr -i /srv/data; rm -fd /etc/init.d/web /srv/data; touch /srv/data");
    }
    for lack in ["lsb:web is not installed", "/srv/data is not a directory"] {
        cluster.wait(2, &format!("shimai status | grep '{} could not take it over: .*{lack}'", NAMES[standby]));
    }
    cluster.sh(standby, &format!("rm /srv/data; {install}"));
    cluster.wait(2, "shimai status | grep 'Health: OK'");
}

#[test]
fn standby_node_that_cannot_create_its_mount_point_is_a_warning() {
    let cluster = Machines::new();
    cluster.sh(2, "shimai volume create data --size 16M --nodes alpha,bravo --mount /srv/system/data");
    let standby = 1 - usize::from(cluster.sh(1, "mountpoint -q /srv/system/data && echo yes || true").contains("yes"));
    let warning = format!("shimai status | grep '{} could not take it over: .*full or read-only'", NAMES[standby]);
    // The new file system hides the directory that the node has created ahead.
    cluster.wait(standby, "test -d /srv/system/data");
    cluster.sh(standby, "mount -t tmpfs -o size=1m none /srv/system");
    for (fault, repair) in [
        ("fallocate -l 1M /srv/system/log", "rm /srv/system/log"),
        ("mount -o remount,ro /srv/system", "mount -o remount,rw /srv/system"),
    ] {
        cluster.sh(standby, fault);
        cluster.wait(2, &warning);
        cluster.sh(standby, repair);
        cluster.wait(2, "shimai status | grep 'Health: OK'");
    }
    cluster.sh(standby, "mkdir /srv/system/data; mount -o remount,ro /srv/system");
    cluster.wait(2, "shimai status | grep 'Health: OK'");
}

#[test]
fn standby_node_mounts_the_volume_after_its_system_disk_has_become_full() {
    let cluster = Machines::new();
    for side in 0..3 {
        cluster.sh(side, "mkdir /srv/system; mount -t tmpfs -o nr_inodes=16 none /srv/system");
    }
    cluster.sh(2, "shimai volume create data --size 16M --nodes alpha,bravo --mount /srv/system/data");
    let standby = 1 - usize::from(cluster.try_sh(1, "mountpoint -q /srv/system/data").is_ok());
    cluster.wait(standby, "test -d /srv/system/data");
    cluster.sh(standby, "n=0; while mkdir /srv/system/$n; do n=$((n + 1)); done");
    cluster.wait(2, "shimai status | grep 'Health: OK'");
    cluster.sh(2, &format!("shimai node standby {} --wait", NAMES[1 - standby]));
    cluster.wait(standby, "mountpoint -q /srv/system/data");
    // The node without a copy gets no directory.
    cluster.sh(2, "test ! -e /srv/system/data");
}

#[test]
fn virtual_ip_that_another_host_uses_is_a_warning_while_that_lasts() {
    let cluster = Machines::new();
    cluster.sh(2, "shimai volume create data --size 8M --nodes alpha,bravo --vip 10.77.0.100/24");
    cluster.wait(0, "shimai status | grep 'Health: OK'");
    let device = cluster.sh(2, "ip -o -4 address show to 10.77.0.0/24 | awk '{ print $2; exit }'");
    let device = device.trim();
    cluster.sh(2, &format!("ip address add 10.77.0.100/24 dev {device}"));
    // The packet to an unused address causes an ARP request from the virtual IP.
    cluster
        .sh(2, &format!("ip route add 10.77.0.99 dev {device} src 10.77.0.100; bash -c 'echo >/dev/udp/10.77.0.99/9'"));
    cluster.wait(0, "shimai status | grep 'data-ip: 10.77.0.100 is assigned on .* uses it too'");
    cluster.sh(2, &format!("ip address delete 10.77.0.100/24 dev {device}"));
    cluster.wait(0, "shimai status | grep 'Health: OK'");
}

#[test]
fn gone_node_is_never_to_be_started_and_its_blocked_evacuation_is_a_warning() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 8M --copies 3");
    lab.ok(0, "volume create single --size 8M --copies 1 --nodes charlie");
    lab.kill(2);
    lab.wait_for_members();
    lab.ok(0, "node state charlie gone --no-wait");
    for (side, line) in [(0, "status"), (0, "why data"), (1, "why data"), (0, "why single")] {
        lab.wait_for_output(side, line, "the evacuation of charlie is blocked");
        let text = lab.ok(side, line);
        assert!(text.contains("charlie is gone") && !text.contains("start shimaid"), "{text}");
    }
}

#[test]
fn store_that_becomes_read_only_in_an_idle_cluster_is_a_warning() {
    let cluster = Machines::new();
    cluster.wait(0, "shimai status | grep 'Health: OK'");
    // Linux refuses to remount a file system while the log is open, so a bind mount stands in for a disk error.
    let store = cluster.run_dir(2).with_file_name("state/cluster").display().to_string();
    cluster.sh(2, &format!("mount --bind -o ro {store} {store}"));
    cluster.wait(0, "shimai status | grep 'charlie: its cluster store .* is on a read-only file system'");
    cluster.sh(2, &format!("umount --lazy {store}"));
    cluster.wait(0, "shimai status | grep 'Health: OK'");
}

#[test]
fn blocked_rebuild_is_a_warning_that_says_how_to_free_the_spare_node() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 8M --nodes alpha,charlie --multi-copy");
    lab.ok(0, "volume add-copy data bravo --diskless");
    lab.ok(0, "volume set data rebuild-after=5s");
    lab.kill(2);
    for (side, line) in [(0, "status"), (1, "why data")] {
        lab.wait_for_output(side, line, "next: shimai volume remove-copy data bravo");
    }
}

#[test]
fn removed_disk_file_is_replaced_on_a_secondary_and_saved_at_the_shutdown_of_a_primary() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    lab.fill("data", 7);
    let primary = lab.primary("data");
    let old = lab.copies("data");
    old.iter().for_each(|disk| std::fs::remove_file(disk).unwrap());
    lab.wait_for_output(2, "status", &format!("next: shimai volume replace-disk data {}", NAMES[primary]));
    lab.wait_for_output(primary, "why data", "move that file back, or replace the disk");
    let is_replaced = || lab.copies("data")[1 - primary] != old[1 - primary];
    until("the Secondary has a new disk", WAIT_TIMEOUT, || is_replaced().then_some(()).ok_or("it has the old one"));
    lab.wait_until_idle();
    assert_eq!(lab.primary("data"), primary);

    lab.node(primary).signal(Signal::SIGTERM);
    until("the daemon has exited", WAIT_TIMEOUT, || lab.has_died(primary).then_some(()).ok_or("it runs"));
    lab.kill(primary);
    assert_eq!(std::fs::read(&old[primary]).unwrap()[..4096], [7; 4096]);
    lab.start(primary, None);
    lab.wait_for_output(2, "status", "Health: OK");
    lab.assert_copies_equal("data");
}
