//! Units as resources under real systemd, which also stops, restarts and shuts down the daemon.

use super::INSTALL;
use super::testbed::{CHARLIE, NAMES, Testbed, poll_slowly};

const UNIT: &str = "[Service]\nExecStart=/bin/sleep infinity\n";

#[test]
fn unit_moves_when_the_daemon_is_stopped_restarted_or_shut_down_and_a_failed_unit_is_not_running() {
    let mut testbed = Testbed::new(3, 32);
    testbed.run_section(super::RES_FILES, "Replicate a disk");
    testbed.run_section(INSTALL, "Privileges");
    testbed.run_section(super::RES_FILES, "Create the cluster");
    testbed.write_file("/etc/systemd/system/web.service", UNIT);
    testbed.sh_on_both("systemctl daemon-reload");
    let first = testbed.wait_until_serving();
    let second = 1 - first;

    // An old failure on the other node must not count as a second instance.
    testbed.sh(second, "systemctl start web && systemctl kill --signal KILL web");
    testbed.wait(second, "systemctl is-failed web");
    testbed.sh(first, "systemctl start web");
    let process = testbed.sh(first, "systemctl show -P MainPID web");
    testbed.sh(first, "shimai resource create web systemd:web op stop timeout=10min --with data");
    wait_started(&testbed, first);
    assert_eq!(testbed.sh(first, "systemctl show -P MainPID web"), process);
    testbed.sh(second, "systemctl is-failed web");

    // From here on the cluster starts the unit, so it is ordered before the daemon.
    testbed.sh(first, "systemctl restart shimaid");
    for (side, command) in [(second, "systemctl restart shimaid"), (first, "systemctl stop shimaid")] {
        wait_started(&testbed, side);
        testbed.wait_until_serving();
        testbed.sh(side, "systemctl show -P Before web | grep shimaid.service");
        testbed.sh(side, command);
        testbed.sh(
            side,
            "! systemctl is-active web && [ ! -e /run/systemd/system/web.service.d ] && systemctl start shimaid",
        );
    }

    wait_started(&testbed, second);
    testbed.wait_until_serving();
    // The machine may be gone before the command has returned.
    let _ = testbed.try_sh(second, "systemctl --no-block start poweroff.target");
    wait_started(&testbed, first);
    poll_slowly("the machine is off", || if testbed.has_power(second) { Err("it runs".into()) } else { Ok(()) });
    let timeline = testbed.sh(CHARLIE, "shimai timeline -1");
    assert!(!timeline.contains("web failed") && !timeline.contains(" is lost"), "{timeline}");
}

fn wait_started(testbed: &Testbed, side: usize) {
    testbed.wait(CHARLIE, &format!("shimai status | grep 'web.*Started {}'", NAMES[side]));
    testbed.wait(side, "systemctl is-active web");
}
