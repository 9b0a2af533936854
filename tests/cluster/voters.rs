//! Tests of distant voters, of members without a vote, and of a member whose state disk hangs.

use crate::harness::network::{address, inside};
use crate::harness::tools::run;
use crate::harness::wait::until;
use crate::lab::{WAIT_TIMEOUT, run_with_input};
use crate::member_faults::{DistantLink, StateDisk};
use crate::volume_lab::{ALL_NAMES, VolumeLab};
use nix::sys::signal::Signal;
use std::path::Path;
use std::time::Duration;

fn assert_prints(lab: &VolumeLab, side: usize, line: &str, expected: &str) {
    let text = lab.ok(side, line);
    assert!(text.contains(expected), "`{line}` does not print {expected:?}:\n{text}");
}

/// Waits until a node serves `data` with this first byte, and accepts a write.
fn wait_until_served(lab: &VolumeLab, side: usize, byte: u8) {
    until(&format!("{} serves the volume", ALL_NAMES[side]), WAIT_TIMEOUT, || {
        let mut client = lab.open(side, "data");
        let data = client.read(0, 4096)?;
        assert_eq!(data[0], byte);
        client.write(0, &data)
    });
}

#[test]
fn distant_voter_gives_up_the_leadership_and_decides_a_failover() {
    let mut lab = VolumeLab::new();
    lab.ok(1, "volume create data --size 8M --nodes bravo,charlie");
    lab.fill("data", 7);
    let _link = DistantLink::new(&lab.network, 0, Duration::from_millis(200));
    for side in [1, 2] {
        lab.wait_for_output(side, "quorum status", "alpha has a round trip of 2");
    }
    until("a near member leads", WAIT_TIMEOUT, || {
        let status: serde_json::Value = serde_json::from_str(&lab.ok(1, "cluster status --json")).expect("it is JSON");
        if status["leader"] == "bravo" || status["leader"] == "charlie" { Ok(()) } else { Err(status) }
    });
    lab.wait_until_idle();
    let primary = lab.primary("data");
    lab.kill(primary);
    wait_until_served(&lab, 3 - primary, 7);
}

#[test]
fn voter_that_is_too_far_away_is_reported() {
    let lab = VolumeLab::new();
    let _link = DistantLink::new(&lab.network, 2, Duration::from_millis(400));
    lab.wait_for_output(0, "quorum status", "WARNING: charlie: its round trip to the other voters exceeds");
}

#[test]
fn member_without_a_vote_serves_a_volume() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    lab.fill("data", 7);
    assert_prints(&lab, 0, "quorum votes alpha 0", "Members without a vote: alpha");
    assert_prints(&lab, 2, "quorum votes bravo 0", "Votes: 1 of 1");
    assert!(lab.refused(2, "quorum votes charlie 0").contains("no member would have a vote"));
    lab.wait_until_idle();
    let primary = lab.primary("data");
    lab.kill(primary);
    wait_until_served(&lab, 1 - primary, 7);
    assert_prints(&lab, 2, &format!("quorum votes {} auto", ALL_NAMES[1 - primary]), " of 2 are present");
}

#[test]
fn cluster_keeps_three_voters_when_one_is_lost() {
    let mut lab = VolumeLab::with_nodes(4);
    assert_prints(&lab, 3, "quorum voters 3", "Members without a vote: delta");
    lab.kill(0);
    lab.wait_for_output(3, "quorum status", "Members without a vote: alpha");
    assert_prints(&lab, 3, "quorum voters 3", " of 3 are present");
    lab.kill(1);
    lab.ok(3, "node attribute delta rack=1");
}

#[test]
fn volume_of_learners_outlasts_the_loss_of_every_voter() {
    let mut lab = VolumeLab::with_nodes(6);
    assert_prints(&lab, 5, "quorum voters 3", "The cluster keeps 3 voters");
    (3..6).for_each(|side| _ = lab.ok(0, &format!("quorum votes {} 0", ALL_NAMES[side])));
    until("two learners close their connections", WAIT_TIMEOUT, || {
        let open =
            run(inside(&lab.network.namespaces[5], "ss").args(["-Htn", "state", "established", "dst", &address(4)]));
        if open.is_empty() { Ok(()) } else { Err(open) }
    });
    assert!(lab.refused(5, "stonith confirm echo").contains("echo is alive"));
    lab.ok(5, "volume create data --size 8M --nodes delta,echo,foxtrot");
    lab.fill("data", 7);
    let mut client = lab.open(lab.primary("data"), "data");
    for (voter, name) in ALL_NAMES.into_iter().enumerate().take(3) {
        lab.kill(voter);
        lab.wait_for_output(5, "quorum status", &format!("{name}: MISSING"));
        lab.wait_for_output(5, &format!("quorum votes {} auto", ALL_NAMES[voter + 3]), "Votes: 3 of 3");
        client.write(0, &[7; 4096]).expect("the session continues");
    }
    assert_prints(&lab, 5, "quorum status", "Members without a vote: alpha, bravo, charlie");
}

#[test]
fn voters_pass_their_votes_on_before_they_shut_down() {
    let mut lab = VolumeLab::with_nodes(5);
    lab.ok(4, "quorum voters 3");
    for side in [1, 0, 2] {
        assert_eq!(lab.nodes[side].stop(), Some(0));
    }
    lab.wait_for_output(4, "quorum status", "Votes: 2 of 3");
    lab.ok(4, "node attribute echo rack=1");
}

#[test]
fn copy_that_is_removed_during_a_pause_stops_although_only_hosts_are_probed() {
    let lab = VolumeLab::new();
    lab.ok(0, "quorum voters 3");
    lab.ok(0, "volume create data --size 8M --copies 3");
    lab.ok(0, "volume move data alpha");
    lab.node(2).signal(Signal::SIGSTOP);
    lab.wait_for_output(0, "status", "Online: [ alpha bravo ]");
    lab.ok(0, "volume remove-copy data charlie");
    lab.node(2).signal(Signal::SIGCONT);
    until("charlie deletes its disk", WAIT_TIMEOUT, || {
        let files = lab.pool_files(2);
        if files.is_empty() { Ok(()) } else { Err(files.join(" ")) }
    });
}

#[test]
fn member_follows_a_leader_that_joined_while_it_was_down() {
    let mut lab = VolumeLab::unjoined(3, None);
    lab.ok(0, &format!("cluster init lab --address {}", address(0)));
    lab.join(1, &lab.ok(0, "cluster token"));
    lab.ok(0, "quorum votes bravo 0");
    lab.kill(1);
    lab.join(2, &lab.ok(0, "cluster token"));
    assert_prints(&lab, 2, "quorum votes alpha 0", "Votes: 1 of 1");
    lab.start(1, None);
    lab.wait_for_members();
}

#[test]
fn serving_site_continues_without_an_asynchronous_site_of_the_same_size() {
    let lab = VolumeLab::with_nodes(4);
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    lab.fill("data", 7);
    lab.ok(0, "volume add-copy data charlie --async");
    lab.ok(0, "volume add-copy data delta --site-of charlie");
    (2..4).for_each(|side| lab.network.unplug(side));
    lab.wait_for_output(0, "status", "Online: [ alpha bravo ]");
    lab.wait_for_output(0, "quorum status", "Votes: 2 of 3");
    wait_until_served(&lab, lab.primary("data"), 7);
}

#[test]
fn volume_leaves_a_leader_and_a_follower_whose_state_disk_hangs() {
    let mut lab = VolumeLab::new();
    let disk = StateDisk::new(&mut lab, 1);
    lab.elect(1);
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    lab.fill("data", 7);
    // The first hang costs bravo the leadership.
    for round in 0..2 {
        lab.ok(0, "resource move data-clone bravo --promoted --wait");
        lab.ok(0, "resource clear data-clone");
        disk.hang();
        lab.node(2).shimai(&["--timeout", "1", "node", "attribute", "charlie", &format!("round={round}")]);
        wait_until_served(&lab, 0, 7);
        disk.recover();
        lab.wait_for_members();
        lab.wait_until_idle();
    }
    let log = std::fs::read_to_string(lab.node(1).log()).expect("the daemon has a log");
    assert!(log.contains("this node is offline until"), "{log}");
}

#[test]
fn leader_transfers_the_leadership_before_its_daemon_is_replaced() {
    let mut lab = VolumeLab::new();
    let read_log = |lab: &VolumeLab| std::fs::read_to_string(lab.node(1).log()).expect("the daemon has a log");
    // On a busy machine, an election can take the leadership away first.
    until("bravo transfers the leadership", WAIT_TIMEOUT, || {
        lab.elect(1);
        lab.wait_for_output(1, "replace-daemon --dry-run", "can be replaced");
        let start = read_log(&lab).len();
        lab.nodes[1].replace_daemon();
        let log = read_log(&lab).split_off(start);
        if log.contains("transferring the leadership") { Ok(()) } else { Err(log) }
    });
}

#[test]
fn leader_and_follower_that_remove_themselves_report_that_they_have_left() {
    let lab = VolumeLab::with_nodes(4);
    lab.elect(2);
    for side in [3, 2] {
        assert_prints(&lab, side, &format!("cluster leave {}", ALL_NAMES[side]), "has left");
    }
}

#[test]
fn leave_waits_for_the_self_stop_of_a_lost_node_and_warns_of_a_running_one() {
    let mut lab = VolumeLab::with_nodes(4);
    // The probes find this service on every node, so it must stop everywhere first.
    lab.ok(0, "resource create job exec monitor=true --disabled --wait");
    lab.ok(0, "constraint location job prefers delta=100 charlie=50");
    lab.ok(0, "resource enable job --wait");
    lab.wait_for_output(0, "why job", "Started on delta");
    let lost_at = std::time::Instant::now();
    lab.kill(3);
    lab.wait_for_output(0, "timeline -1", "is lost");
    crate::pause(Duration::from_secs(1));
    assert!(!lab.ok(0, "cluster leave delta").contains("WARNING"));
    assert!(lost_at.elapsed() >= Duration::from_secs(20), "delta had no time to stop the service");
    lab.wait_for_output(0, "why job", "Started on charlie");
    assert_prints(&lab, 0, "cluster leave charlie --force", "check that they stop there: job");
}

#[test]
fn leave_refuses_a_lost_node_with_services_until_it_is_fenced() {
    let mut lab = VolumeLab::with_nodes(4);
    lab.ok(0, "stonith create bmc fence_dummy type=fail pcmk_host_list=alpha,bravo,charlie,delta");
    lab.ok(0, "resource create job exec monitor=true --disabled --wait");
    lab.ok(0, "constraint location job prefers delta=100 charlie=50");
    lab.ok(0, "resource enable job --wait");
    lab.ok(0, "property set stonith-enabled=true");
    lab.wait_for_output(0, "why job", "Started on delta");
    lab.kill(3);
    lab.wait_for_output(0, "status", "UNCLEAN");
    assert!(lab.refused(0, "cluster leave delta").contains("is not fenced yet"));
    until("the node is confirmed off", WAIT_TIMEOUT, || {
        let result = lab.nodes[0].shimai(&["stonith", "confirm", "delta"]);
        if result.exit == Some(0) { Ok(()) } else { Err(result.err) }
    });
    lab.wait_for_output(0, "why job", "Started on charlie");
    assert!(!lab.ok(0, "cluster leave delta").contains("WARNING"));
}

#[test]
fn arbiter_that_cannot_fence_transfers_the_leadership_to_a_node() {
    let mut lab = VolumeLab::unjoined(3, None);
    let agents = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tools").display().to_string();
    // Only the two nodes have the agent.
    for side in 0..2 {
        lab.kill(side);
        lab.nodes[side].environment.push(("SHIMAI_FENCE_AGENTS", agents.clone()));
        lab.start(side, None);
    }
    lab.ok(0, &format!("cluster init lab {}", lab.network.address_options(0)));
    lab.join(1, &lab.ok(0, "cluster token"));
    let join = format!("cluster join --arbiter {}", lab.network.address_options(2));
    run_with_input(lab.node(2), &join.split(' ').collect::<Vec<_>>(), &lab.ok(0, "cluster token"));
    lab.wait_for_output(2, "status", "Online: [ alpha bravo ]");
    let dir = lab.scratch().display().to_string();
    lab.ok(0, &format!("stonith create switch fence_lab switches-power=yes pcmk_host_list=alpha,bravo folder={dir}"));
    lab.ok(0, "property set stonith-enabled=true");
    lab.ok(0, "volume create data --size 8M");
    lab.fill("data", 7);
    lab.elect(2);
    lab.wait_for_output(2, "status", "Health: OK");
    let lost = lab.primary("data");
    lab.kill(lost);
    wait_until_served(&lab, 1 - lost, 7);
    lab.wait_for_output(2, "timeline -1", &format!("Fencing of {} succeeded", ALL_NAMES[lost]));
}
