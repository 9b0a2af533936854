//! `fence_shimai`, called as Pacemaker calls it.

use super::own;
use crate::guards::{Dog, TIMEOUT};
use crate::harness::node::SHIMAI;
use crate::harness::tools::{output, tool};
use crate::harness::wait::until;
use crate::lab::{Lab, PATIENCE};
use std::time::Duration;

/// Runs the agent on bravo with alpha as the target. The timeout is twice what the watchdog needs.
fn call(lab: &Lab, action: &str) -> Result<String, String> {
    let line = r#"printf 'action=%s\nport=alpha\npower_timeout=15\n' "$1" | PATH=${2%/*}:$PATH "$0" 2>&1"#;
    let done = output(
        tool("sh")
            .args(["-c", line])
            .arg(own("ra/fence_shimai"))
            .args([action, SHIMAI])
            .env("SHIMAI_RUN_DIR", lab.nodes[1].run_dir()),
    );
    assert!(matches!(done.status.code(), Some(0 | 1)), "2 would mean off: {done:?}");
    let said = String::from_utf8_lossy(&done.stdout).into_owned();
    if done.status.success() { Ok(said) } else { Err(said) }
}

/// Returns a cluster in which alpha feeds a watchdog and runs no shimai services, like a Pacemaker node.
fn guarded(is_whole: bool) -> (Lab, Dog) {
    let mut lab = Lab::apart();
    let path = lab.scratch().join("dog");
    lab.nodes[0].daemon_arguments.extend(["--watchdog".into(), path.display().to_string()]);
    let (mut dog, lab) = (Dog::at(&path), lab.begun());
    lab.types(1, "node standby alpha");
    lab.wait_served_by(1);
    let seconds = TIMEOUT.as_secs();
    lab.types(1, &format!("stonith create dog watchdog timeout={seconds} pcmk_host_list=alpha whole-node={is_whole}"));
    for _ in 0..4 {
        until("a meal", PATIENCE, || dog.hunger().filter(|it| *it < Duration::from_millis(5)).ok_or("none"));
        crate::pause(Duration::from_millis(20));
    }
    (lab, dog)
}

#[test]
fn fence_agent_succeeds_on_watchdog_expiry_but_not_on_lease_expiry() {
    let lab = Lab::new();
    assert_eq!(call(&lab, "list").unwrap(), "alpha,\nbravo,\n");
    until("alpha is on", PATIENCE, || call(&lab, "status"));
    lab.network.unplug(0);
    lab.wait_served_by(1);
    assert!(call(&lab, "reboot").unwrap_err().contains("no fencing device is configured"));
    assert!(call(&lab, "monitor").is_err(), "there is nothing to fence with");
    drop(lab);

    let (lab, mut dog) = guarded(true);
    let power = lab.scratch().join("power");
    std::fs::write(&power, "on").unwrap();
    lab.types(
        1,
        &format!("stonith create rest fence_dummy status_file={} pcmk_host_list=bravo,charlie", power.display()),
    );
    lab.types(1, "property set stonith-enabled=true");
    until("Pacemaker could start it", PATIENCE, || call(&lab, "monitor"));
    // Disable the cluster's own fencing, so that the agent triggers it.
    lab.types(1, "property set stonith-enabled=false");
    lab.network.unplug(0);
    std::thread::scope(|scope| {
        let agent = scope.spawn(|| until("alpha is fenced", PATIENCE, || call(&lab, "off")));
        let hunger =
            until("the agent ends", 2 * PATIENCE, || dog.hunger().filter(|_| agent.is_finished()).ok_or("it waits"));
        assert!(hunger > TIMEOUT, "alpha has fed its watchdog {hunger:?} ago");
    });
    assert!(call(&lab, "status").unwrap_err().contains("may be on or off"));
}

#[test]
fn node_lost_before_whole_node_was_set_is_not_reported_as_reset() {
    let (lab, _dog) = guarded(false);
    assert!(call(&lab, "off").unwrap_err().contains("whole-node=true"));
    lab.network.unplug(0);
    lab.wait_to_read(1, "timeline -1", "Node alpha is lost");
    lab.types(1, "stonith update dog whole-node=true");
    assert!(!call(&lab, "off").unwrap_err().contains("whole-node=true"));
}

#[test]
fn graceful_shutdown_disarms_the_watchdog_and_is_not_reported_as_reset() {
    let (mut lab, mut dog) = guarded(true);
    lab.end_daemon(0);
    dog.hunger();
    assert!(dog.is_dismissed);
    assert!(call(&lab, "off").is_err());
}
