//! Units as resources under real systemd, which also stops, restarts and shuts down the daemon.

use super::INSTALL;
use super::room::{CHARLIE, NAMES, Room, soon};

const UNIT: &str = "[Service]\nExecStart=/bin/sleep infinity\n";

#[test]
fn unit_moves_when_the_daemon_is_stopped_restarted_or_shut_down_and_a_failed_unit_is_not_running() {
    let mut room = Room::of(3, 32);
    room.follow(super::TUTORIAL, "Replicate a disk");
    room.follow(INSTALL, "Privileges");
    room.follow(super::TUTORIAL, "Create the cluster");
    room.put("/etc/systemd/system/web.service", UNIT);
    room.both("systemctl daemon-reload");
    let first = room.serving();
    let second = 1 - first;

    // An old failure on the other node must not count as a second instance.
    room.sh(second, "systemctl start web && systemctl kill --signal KILL web");
    room.wait(second, "systemctl is-failed web");
    room.sh(first, "systemctl start web");
    let process = room.sh(first, "systemctl show -P MainPID web");
    room.sh(first, "shimai resource create web systemd:web op stop timeout=10min --with data");
    wait_started(&room, first);
    assert_eq!(room.sh(first, "systemctl show -P MainPID web"), process);
    room.sh(second, "systemctl is-failed web");

    // From here on the cluster starts the unit, so it is ordered before the daemon.
    room.sh(first, "systemctl restart shimaid");
    for (side, command) in [(second, "systemctl restart shimaid"), (first, "systemctl stop shimaid")] {
        wait_started(&room, side);
        room.serving();
        room.sh(side, "systemctl show -P Before web | grep shimaid.service");
        room.sh(side, command);
        room.sh(
            side,
            "! systemctl is-active web && [ ! -e /run/systemd/system/web.service.d ] && systemctl start shimaid",
        );
    }

    wait_started(&room, second);
    room.serving();
    // The machine may be gone before the command has returned.
    let _ = room.try_sh(second, "systemctl --no-block start poweroff.target");
    wait_started(&room, first);
    soon("the machine is off", || if room.has_power(second) { Err("it runs".into()) } else { Ok(()) });
    let timeline = room.sh(CHARLIE, "shimai timeline -1");
    assert!(!timeline.contains("web failed") && !timeline.contains(" is lost"), "{timeline}");
}

fn wait_started(room: &Room, side: usize) {
    room.wait(CHARLIE, &format!("shimai status | grep 'web.*Started {}'", NAMES[side]));
    room.wait(side, "systemctl is-active web");
}
