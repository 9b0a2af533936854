//! Tests of members in bad conditions: a cluster store restored from backup, a wrong wall clock, a link failure during
//! a join, and saturated CPUs and links.

use crate::faketime;
use crate::harness::network::inside;
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, WAIT_TIMEOUT, spawn_with_input};
use crate::pause;
use std::fs;
use std::time::{Duration, Instant};

#[test]
fn store_restored_from_backup_is_detected_and_the_member_rejoins() {
    let mut lab = Lab::new();
    let writer = lab.writer(100);
    let observers = lab.observers();
    // If the backup overwrites the same file, only the other members can detect it. The member detects a replaced file
    // itself.
    for (side, is_same_file, number) in [(ARBITER, true, 4), (1, false, 5)] {
        let log = lab.scratch().join(lab.nodes[side].name).join("state/cluster/log");
        lab.kill(side);
        let backup = fs::read(&log).expect("a member has a log file");
        lab.start(side);
        lab.run(side, &format!("node attribute alpha after={number}"));
        lab.kill(side);
        if !is_same_file {
            fs::rename(&log, log.with_extension("old")).expect("the directory is writable");
        }
        fs::write(&log, backup).expect("the directory is writable");
        lab.start(side);
        lab.wait_for_output(side, "cluster status --json", &format!("\"number\": {number}"));
        lab.wait_for_output(side, "quorum status", "3 of 3");
        lab.wait_for_output(side, "node attribute alpha", &format!("after={number}"));
    }
    lab.finish(writer, observers);
}

struct Mounted(std::path::PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = tool("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
fn cluster_init_refuses_a_state_directory_on_a_replicated_volume() {
    let mut lab = Lab::unstarted();
    lab.start(0);
    // Mount as the `mount` agent does: a loop device over a file in the daemon's run directory.
    let disk = lab.nodes[0].run_dir().join("data.0");
    let state = lab.scratch().join("alpha/state");
    run(tool("mkfs.ext4").arg("-q").arg(&disk).arg("8M"));
    run(tool("mount").args(["-o", "loop"]).arg(disk).arg(&state));
    let _mounted = Mounted(state);
    lab.wait_for_output(0, "cluster init lab", "needs a local disk");
}

#[test]
fn failover_works_with_wall_clocks_an_hour_off() {
    let mut lab = Lab::unstarted();
    let library = faketime::library();
    for (side, offset) in [(1, "-1h"), (ARBITER, "+1h")] {
        let variables = [("LD_PRELOAD", library.trim()), ("FAKETIME", offset), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
        lab.nodes[side].environment.extend(variables.map(|(name, value)| (name, value.to_owned())));
    }
    let mut lab = lab.started();
    let hour = |side: usize| {
        fs::read_to_string(lab.nodes[side].log()).expect("the daemon has created its log")[..13].to_owned()
    };
    assert!(hour(1) < hour(ARBITER), "{:?} and {:?}", hour(1), hour(ARBITER));
    let writer = lab.writer(101);
    let observers = lab.observers();
    for side in 0..2 {
        lab.network.unplug(side);
        lab.wait_served_by(1 - side);
        lab.recover(&writer);
    }
    lab.finish(writer, observers);
}

/// The delays range from before the first packet to after the member gets its vote, two leader checks later.
#[test]
fn join_interrupted_at_any_moment_completes_or_can_be_retried() {
    let mut lab = Lab::unstarted();
    (0..2).for_each(|side| lab.start(side));
    lab.network.unplug(0);
    lab.run(0, "cluster init lab");
    for milliseconds in [0, 20, 80, 300, 600] {
        lab.network.heal();
        let token = lab.run(0, "cluster token");
        let join = || spawn_with_input(&lab.nodes[1], &["cluster", "join"], &token);
        let mut first = Some(join());
        pause(Duration::from_millis(milliseconds));
        lab.network.unplug(1);
        pause(Duration::from_millis(1200));
        lab.network.heal();
        until("bravo has joined, or joins on a retry", WAIT_TIMEOUT, || {
            let output = first.take().unwrap_or_else(join).wait_with_output().expect("it is our child");
            if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
        });
        lab.wait_for_output(0, "quorum status", "2 of 2");
        lab.run(0, "cluster leave bravo");
        lab.run(1, "cluster destroy --force --confirm lab");
    }
}

#[test]
fn join_that_fails_after_its_commit_is_unfinished_and_continues_after_a_crash_of_both_daemons() {
    let mut lab = Lab::unstarted();
    (0..2).for_each(|side| lab.start(side));
    lab.run(0, "cluster init lab");
    let token = lab.run(0, "cluster token");
    let obstacle = lab.nodes[1].dir.join("state/cluster/authority.new");
    fs::create_dir_all(&obstacle).unwrap();
    let join = |lab: &Lab| {
        spawn_with_input(&lab.nodes[1], &["cluster", "join", "--json"], &token)
            .wait_with_output()
            .expect("it is our child")
    };
    let output = join(&lab);
    let reply: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(reply["error"]["kind"], "unfinished", "{output:?}");
    (0..2).for_each(|side| lab.kill(side));
    fs::remove_dir(&obstacle).unwrap();
    lab.start(1);
    lab.start(0);
    lab.wait_for_output(0, "quorum status", "2 of 2");
    assert!(join(&lab).status.success(), "the repetition reports the end of the join");
    assert!(!join(&lab).status.success(), "the node is a member already");
}

#[test]
fn member_that_was_removed_while_it_was_off_says_so_when_it_returns() {
    let mut lab = Lab::new();
    lab.wait_for_output(ARBITER, "quorum status", "3 of 3");
    lab.kill(ARBITER);
    lab.wait_for_output(0, "quorum status", "2 of 3");
    lab.run(0, "cluster leave charlie");
    lab.start(ARBITER);
    lab.wait_for_output(ARBITER, "status", "refused by alpha, bravo, because it was removed or replaced");
}

#[test]
fn no_node_is_lost_while_resync_saturates_the_link_and_cpus_are_busy() {
    let lab = Lab::new();
    let writer = lab.writer(102);
    let observers = lab.observers();
    // All traffic shares one queue, which the 32 MiB resync keeps full for several leases.
    let narrow = "qdisc add dev wire0 root tbf rate 40mbit burst 64kb latency 100ms";
    run(inside(&lab.network.namespaces[0], "tc").args(narrow.split(' ')));
    lab.run(0, "invalidate-remote data");
    let end = Instant::now() + Duration::from_secs(5);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| while Instant::now() < end {});
        }
    });
    let timeline = lab.run(1, "timeline -1");
    assert!(!timeline.contains("is lost") && writer.sessions() == 1, "{} sessions:\n{timeline}", writer.sessions());
    run(inside(&lab.network.namespaces[0], "tc").args("qdisc del dev wire0 root".split(' ')));
    lab.finish(writer, observers);
}
