//! `fence_shimai`, called as Pacemaker calls it.

use super::repo_path;
use crate::harness::node::SHIMAI;
use crate::harness::tools::{output, tool};
use crate::harness::wait::until;
use crate::lab::{Lab, WAIT_TIMEOUT};
use crate::self_fencing::{FakeWatchdog, TIMEOUT};
use std::time::Duration;

/// Runs the agent on bravo with alpha as the target. The timeout is twice what the watchdog needs.
fn call(lab: &Lab, action: &str) -> Result<String, String> {
    let line = r#"printf 'action=%s\nport=alpha\npower_timeout=15\n' "$1" | PATH=${2%/*}:$PATH "$0" 2>&1"#;
    let done = output(
        tool("sh")
            .args(["-c", line])
            .arg(repo_path("ra/fence_shimai"))
            .args([action, SHIMAI])
            .env("SHIMAI_RUN_DIR", lab.nodes[1].run_dir()),
    );
    assert!(matches!(done.status.code(), Some(0 | 1)), "2 would mean off: {done:?}");
    let stdout = String::from_utf8_lossy(&done.stdout).into_owned();
    if done.status.success() { Ok(stdout) } else { Err(stdout) }
}

/// Returns a cluster in which alpha feeds a watchdog and runs no shimai services, like a Pacemaker node.
fn lab_with_watchdog(is_whole_node: bool) -> (Lab, FakeWatchdog) {
    let mut lab = Lab::unstarted();
    let path = lab.scratch().join("dog");
    lab.nodes[0].daemon_arguments.extend(["--watchdog".into(), path.display().to_string()]);
    let mut watchdog = FakeWatchdog::create(&path);
    let lab = lab.started();
    lab.run(1, "node standby alpha");
    lab.wait_served_by(1);
    let seconds = TIMEOUT.as_secs();
    lab.run(
        1,
        &format!("stonith create dog watchdog timeout={seconds} pcmk_host_list=alpha whole-node={is_whole_node}"),
    );
    for _ in 0..4 {
        until("the watchdog is fed", WAIT_TIMEOUT, || {
            watchdog.time_since_fed().filter(|it| *it < Duration::from_millis(5)).ok_or("none")
        });
        crate::pause(Duration::from_millis(20));
    }
    (lab, watchdog)
}

#[test]
fn fence_agent_succeeds_on_watchdog_expiry_but_not_on_lease_expiry() {
    let lab = Lab::new();
    assert_eq!(call(&lab, "list").unwrap(), "alpha,\nbravo,\n");
    until("alpha is on", WAIT_TIMEOUT, || call(&lab, "status"));
    lab.network.unplug(0);
    lab.wait_served_by(1);
    assert!(call(&lab, "reboot").unwrap_err().contains("no fencing device is configured"));
    assert!(call(&lab, "monitor").is_err(), "no fence device is available");
    drop(lab);

    let (lab, mut watchdog) = lab_with_watchdog(true);
    let power = lab.scratch().join("power");
    std::fs::write(&power, "on").unwrap();
    lab.run(
        1,
        &format!("stonith create rest fence_dummy status_file={} pcmk_host_list=bravo,charlie", power.display()),
    );
    lab.run(1, "property set stonith-enabled=true");
    until("the agent's monitor succeeds", WAIT_TIMEOUT, || call(&lab, "monitor"));
    // Disable the cluster's own fencing, so that the agent triggers it.
    lab.run(1, "property set stonith-enabled=false");
    lab.network.unplug(0);
    std::thread::scope(|scope| {
        let agent = scope.spawn(|| until("alpha is fenced", WAIT_TIMEOUT, || call(&lab, "off")));
        let time_since_fed = until("the agent ends", 2 * WAIT_TIMEOUT, || {
            watchdog.time_since_fed().filter(|_| agent.is_finished()).ok_or("the agent is still running")
        });
        assert!(time_since_fed > TIMEOUT, "alpha has fed its watchdog {time_since_fed:?} ago");
    });
    assert!(call(&lab, "status").unwrap_err().contains("may be on or off"));
}

#[test]
fn node_lost_before_whole_node_was_set_is_not_reported_as_reset() {
    let (lab, _watchdog) = lab_with_watchdog(false);
    assert!(call(&lab, "off").unwrap_err().contains("whole-node=true"));
    lab.network.unplug(0);
    lab.wait_for_output(1, "timeline -1", "Node alpha is lost");
    lab.run(1, "stonith update dog whole-node=true");
    assert!(!call(&lab, "off").unwrap_err().contains("whole-node=true"));
}

#[test]
fn graceful_shutdown_disarms_the_watchdog_and_is_not_reported_as_reset() {
    let (mut lab, mut watchdog) = lab_with_watchdog(true);
    lab.stop_daemon(0);
    watchdog.time_since_fed();
    assert!(watchdog.is_disarmed);
    assert!(call(&lab, "off").is_err());
}
