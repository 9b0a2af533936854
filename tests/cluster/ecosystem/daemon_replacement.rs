//! Tests of `replace-daemon` with the packaged units under systemd.

use super::testbed::{CHARLIE, Testbed};
use super::{INSTALL, RES_FILES};

/// What systemd changes when it restarts the daemon or the resource's unit.
const INVOCATIONS: &str = "systemctl show -p ActiveState -p InvocationID -p NRestarts shimaid shimai@data";
const PRIVILEGES: &str =
    "cd /proc/$(systemctl show -P MainPID shimaid) && grep -E '^(Uid|Groups|Cap|Seccomp:)' status && cat oom_score_adj";

/// Installs the package again and replaces the daemon. Asserts that systemd supervises the new one, and has restarted nothing.
fn upgrade(testbed: &Testbed, side: usize) {
    let main_process = || testbed.sh(side, "systemctl show -P MainPID shimaid");
    let state = || [INVOCATIONS, PRIVILEGES].map(|line| testbed.sh(side, line));
    let old = main_process();
    let before = state();
    testbed.sh(side, "dpkg -i shimai.deb | grep replace-daemon");
    testbed.wait(side, "shimai replace-daemon --dry-run");
    testbed.sh(side, "shimai replace-daemon");
    let new = main_process();
    assert_ne!(new, old);
    assert_eq!(testbed.sh(side, "cat /run/shimai/shimaid.lock"), new);
    assert_eq!(testbed.sh(side, &format!("readlink /proc/{new}/exe")), "/usr/sbin/shimaid");
    assert_eq!(state(), before);
}

#[test]
fn systemd_reloads_watches_and_restarts_the_replacement_of_an_unprivileged_daemon() {
    let testbed = Testbed::new(2, 32);
    testbed.write_file("/run/systemd/system/shimaid.service.d/quick.conf", "[Service]\nWatchdogSec=30\n");
    testbed.run_section(RES_FILES, "Replicate a disk");

    // With this umask, the daemon cannot read the device's state files.
    testbed.sh(0, "umask 077 && shimai attach-device data");
    let refusal = testbed.try_sh(0, "shimai replace-daemon").unwrap_err();
    assert!(refusal.contains("`shimai detach-device data`") && refusal.contains("`shimai run-as-root`"), "{refusal}");
    testbed.sh(0, "shimai check-device data && shimai detach-device data");

    upgrade(&testbed, 0);
    testbed.sh(0, "shimai check primary");
    let fed = testbed.sh(0, "systemctl show -P WatchdogTimestampMonotonic shimaid");
    testbed.wait(0, &format!("[ $(systemctl show -P WatchdogTimestampMonotonic shimaid) -gt {fed} ]"));
    upgrade(&testbed, 0);
    testbed.sh(0, "systemctl reload shimaid");
    testbed.wait(0, "journalctl -u shimaid _PID=$(cat /run/shimai/shimaid.lock) | grep 'SIGHUP: still serving'");

    // Handlers keep the unit's limit of open files, although each daemon raises its own.
    let handler = r#"handlers { before-resync-target "ulimit -Sn >/run/shimai/limit"; }"#;
    testbed.sh(1, &format!("sed -i 's|meta-disk internal;|& {handler}|' /etc/drbd.d/data.res"));
    upgrade(&testbed, 1);
    testbed.wait(1, "shimai check replica");
    testbed.sh(1, "shimai invalidate data");
    assert_eq!(testbed.wait(1, "grep . /run/shimai/limit"), testbed.sh(1, "systemctl show -P LimitNOFILESoft shimaid"));
    testbed.wait(1, "shimai check replica");

    testbed.sh(1, "systemctl kill --kill-who main --signal KILL shimaid");
    testbed.wait(1, "[ $(systemctl show -P NRestarts shimaid) = 1 ] && shimai check replica");
    testbed.sh(0, "process=$(cat /run/shimai/shimaid.lock) && systemctl stop shimaid && [ ! -e /proc/$process ]");
    assert_eq!(testbed.sh(0, "systemctl show -P Result shimaid"), "success");
}

#[test]
fn unit_and_address_of_the_cluster_keep_running_through_a_replacement() {
    let testbed = Testbed::new(3, 32);
    testbed.run_section(RES_FILES, "Replicate a disk");
    testbed.run_section(INSTALL, "Privileges");
    testbed.run_section(RES_FILES, "Create the cluster");
    testbed.write_file("/etc/systemd/system/web.service", "[Service]\nExecStart=/bin/sleep infinity\n");
    testbed.sh_on_both("systemctl daemon-reload");
    let side = testbed.wait_until_serving();
    testbed.sh(side, "shimai resource create address vip address=10.77.0.100/24 --with data");
    testbed.sh(side, "shimai resource create web systemd:web --with data");
    let running = "ip -o address | grep -q 10.77.0.100 && systemctl -q is-active web && systemctl show -P MainPID web";
    let process = testbed.wait(side, running);
    upgrade(&testbed, side);
    testbed.wait(CHARLIE, "shimai status | grep 'web.*Started'");
    assert_eq!((testbed.wait_until_serving(), testbed.sh(side, running)), (side, process));

    // The new daemon hands over the services that it has adopted.
    testbed.sh(side, "systemctl stop shimaid && ! systemctl is-active web");
    testbed.wait(1 - side, running);
}
