//! Tests of `cluster timeouts`: pauses under the long timeouts, and changes while a client writes.

use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, WAIT_TIMEOUT};
use crate::pause;
use crate::volume_lab::VolumeLab;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("it is a number"))
}

fn query(lab: &Lab, side: usize, command: &str) -> Value {
    serde_json::from_str(&lab.run(side, &format!("{command} --json"))).expect("the output is JSON")
}

fn leader(lab: &Lab) -> usize {
    until("there is a leader", WAIT_TIMEOUT, || {
        let status = query(lab, ARBITER, "cluster status");
        lab.nodes.iter().position(|node| status["leader"] == node.name).ok_or(status)
    })
}

/// Stops a daemon for `length`, and waits until it is in contact with the others again.
fn pause_member(lab: &mut Lab, side: usize, length: Duration) {
    lab.set_frozen(side, true);
    pause(length);
    lab.set_frozen(side, false);
    (0..3).for_each(|side| lab.wait_for_output(side, "quorum status", "3 of 3"));
}

fn wait_for_unsettled(lab: &Lab, side: usize, expected: &[&str]) {
    until("the other nodes are settled", WAIT_TIMEOUT, || {
        let timeouts = query(lab, side, "cluster timeouts");
        if timeouts["unsettled"] == json!(expected) { Ok(()) } else { Err(timeouts) }
    });
}

/// `SHIMAI_PAUSES` is the number of pauses for each role, and `SHIMAI_PAUSE_SECONDS` their length.
#[test]
fn long_timeouts_ride_out_pauses_of_every_member() {
    let mut lab = Lab::with_automatic_timeouts(&["--timeouts", "long"]);
    assert_eq!(query(&lab, ARBITER, "cluster timeouts")["timeouts"], "long");
    lab.run(0, "resource create ip vip address=10.77.0.100/24 op monitor interval=1s timeout=5s --with data");
    lab.wait_for_output(0, "timeline -1", "ip started on alpha");
    let writer = lab.writer(90);
    let observers = lab.observers();
    let sessions = writer.sessions();
    let timeline = lab.run(0, "timeline -1");
    let length = Duration::from_secs(env_number("SHIMAI_PAUSE_SECONDS", 8));
    let roles: [fn(&Lab) -> usize; 4] = [|_| 0, leader, |_| ARBITER, |_| 1];
    for _ in 0..env_number("SHIMAI_PAUSES", 1) {
        for role in roles {
            let side = role(&lab);
            pause_member(&mut lab, side, length);
            writer.wait_for(200, WAIT_TIMEOUT);
            assert_eq!(lab.run(0, "timeline -1"), timeline, "nothing is lost, fails, moves or is resynced");
            assert_eq!(writer.sessions(), sessions, "the client has seen no error");
        }
    }
    lab.finish(writer, observers);
}

#[test]
fn first_change_of_timeouts_needs_no_reply_from_every_member() {
    let mut lab = VolumeLab::new();
    lab.kill(2);
    lab.wait_for_output(0, "cluster timeouts long", "The timeouts are \"long\"");
}

#[test]
fn timeouts_change_in_both_directions_under_load_and_while_a_node_is_offline() {
    let mut lab = Lab::with_automatic_timeouts(&[]);
    let writer = lab.writer(91);
    let observers = lab.observers();

    let sessions = writer.sessions();
    for value in ["long", "default", "long"] {
        assert!(lab.run(1, &format!("cluster timeouts {value}")).contains(&format!("The timeouts are \"{value}\"")));
        writer.wait_for(200, WAIT_TIMEOUT);
    }
    assert_eq!(writer.sessions(), sessions, "the client has seen no error");

    // The Primary takes a long lease with it, so the successor waits for that one.
    pause(Duration::from_secs(1));
    lab.set_frozen(0, true);
    let stopped = Instant::now();
    lab.wait_for_output(1, "cluster timeouts default", "alpha may still hold a longer lease");
    lab.wait_served_by(1);
    assert!(stopped.elapsed() > Duration::from_secs(18), "bravo serves after {:?}", stopped.elapsed());
    wait_for_unsettled(&lab, 1, &["alpha"]);
    lab.set_frozen(0, false);
    wait_for_unsettled(&lab, 1, &[]);
    lab.wait_in_sync();

    lab.run(0, "cluster timeouts short");
    wait_for_unsettled(&lab, 1, &[]);
    assert_eq!(query(&lab, 0, "cluster timeouts")["lease-ms"], 500);
    writer.wait_for(200, WAIT_TIMEOUT);
    lab.run(0, "cluster timeouts default");
    lab.finish(writer, observers);
}

#[test]
fn timeline_gives_the_length_of_a_stall_that_has_caused_a_failover() {
    let mut lab = Lab::new();
    let stopped = Instant::now();
    lab.set_frozen(0, true);
    lab.wait_served_by(1);
    lab.set_frozen(0, false);
    let ending = " s, too long for the timeouts \"default\"; see `shimai cluster timeouts`";
    let frozen_for = stopped.elapsed().as_secs_f64();
    lab.wait_for_output(1, "timeline -1", ending);
    let timeline = lab.run(1, "timeline -1");
    let seconds = timeline
        .lines()
        .find_map(|line| line.strip_suffix(ending)?.split_once("alpha stalled or was unreachable for "));
    let seconds: f64 = seconds.expect("the event names alpha").1.parse().expect("the length is a number");
    // The last heartbeat was sent before the pause.
    assert!((frozen_for - 1.0..stopped.elapsed().as_secs_f64() + 1.0).contains(&seconds), "{timeline}");
}
