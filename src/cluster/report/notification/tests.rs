//! Sequences of observations of the health, and the messages that they cause.

use super::*;
use crate::catalog::plan_configuration;
use crate::catalog::promises::Consent;
use crate::commands;
use crate::report::overview::Overview;
use crate::sample::Sample;
use crate::scheduler::effective;
use crate::state::LeaderId;
use crate::status::Timestamp;

const POLL_SECONDS: u64 = 5;

/// The sender of a cluster with the members `a` and `b` and one recipient.
struct Sender {
    state: ClusterState,
    notifier: Notifier,
    now: Instant,
    is_receiver_up: bool,
    attempts: usize,
}

impl Sender {
    fn new() -> Self {
        let state = Sample::new("").state;
        let notifier = Notifier::default();
        let mut sender = Self { state, notifier, now: Instant::default(), is_receiver_up: true, attempts: 0 };
        sender.configure("alert create mail=root id=ops");
        sender
    }

    fn commit(state: &mut ClusterState, change: impl FnOnce(&mut Edit<'_>)) {
        let mut edit = Edit::new(state, Timestamp(0), 0);
        change(&mut edit);
        if let Some(entry) = edit.into_entry(state.catalog.version, "a") {
            state.apply(LeaderId::default(), &entry).unwrap();
        }
    }

    fn configure(&mut self, text: &str) {
        let mut change = commands::load(&effective::written(&self.state), text).unwrap();
        Self::commit(&mut self.state, |edit| plan_configuration(edit, &mut change, Consent::Plain, "", "").unwrap());
    }

    fn observe(&mut self, findings: &[Finding]) -> Vec<Notification> {
        let overview = Overview { has_quorum: true, survives_any_loss: true, ..Overview::default() };
        let origin = Origin { cluster: "lab".into(), node: "a".into(), time: "noon".into() };
        self.notifier.observe(
            self.now,
            &self.state,
            &Health::new(&ClusterState::default(), &overview, findings.to_vec()),
            &origin,
        )
    }

    /// Lets the health have these findings for a time, and returns the messages that arrive.
    fn run(&mut self, seconds: u64, findings: &[Finding]) -> Vec<Message> {
        let mut messages = Vec::new();
        for _ in 0..seconds / POLL_SECONDS {
            for due in self.observe(findings) {
                self.attempts += 1;
                if self.is_receiver_up {
                    messages.push(due.message.clone());
                    self.notifier.on_sent(self.now, due);
                } else {
                    self.notifier.on_failed(self.now, &due);
                }
            }
            if self.notifier.has_unrecorded() && findings.iter().all(|it| it.code != Code::NoQuorum) {
                Self::commit(&mut self.state, |edit| self.notifier.record(edit));
                self.notifier.on_recorded();
            }
            self.now = self.now + Duration::from_secs(POLL_SECONDS);
        }
        messages
    }

    #[track_caller]
    fn check(&mut self, seconds: u64, findings: &[Finding], summaries: &[&str]) {
        assert_eq!(Vec::from_iter(self.run(seconds, findings).into_iter().map(|it| it.summary)), summaries);
    }

    fn change_leader(&mut self) {
        self.notifier = Notifier::default();
    }
}

const LOST: &str = "[lab] DEGRADED: b: it is unreachable";
const BACK: &str = "[lab] OK: ended: b: it is unreachable";

fn lost() -> Finding {
    Code::NodeUnreachable.finding("b", "it is unreachable", "its vote is missing", "systemctl start shimaid")
}

fn link_down(volume: &str) -> Finding {
    Code::LinkDown.finding(volume, "the link is down", "one copy", "").on_node("b")
}

fn not_served(volume: &str) -> Finding {
    Code::NotServed.finding(volume, "no node serves it", "clients wait", "").on_node("b")
}

fn filling(node: &str, percent: u8) -> Finding {
    Code::PoolFull.finding("thin", format!("it is {percent}% full on {node}"), "writes fail", "shimai pool list")
}

#[test]
fn message_has_the_problem_its_meaning_its_effects_and_the_command() {
    let mut sender = Sender::new();
    let [message] = &sender.run(600, &[lost(), link_down("data"), link_down("logs")])[..] else { panic!() };
    let expected = "Problem: b: it is unreachable\n  Meaning: its vote is missing\n  Effect: data, logs: the link is down\n  \
                    Next: systemctl start shimaid\n\nHealth: DEGRADED. `shimai status` lists all warnings (1).\n\
                    Reported by a of cluster lab at noon.\n";
    assert_eq!((message.summary.as_str(), message.text.as_str()), (LOST, expected));
    let [end] = &sender.run(600, &[])[..] else { panic!() };
    assert_eq!(end.text, "Ended: b: it is unreachable\n\nHealth: OK\nReported by a of cluster lab at noon.\n");
    assert!(sender.state.catalog.reported.is_empty());
}

#[test]
fn short_problem_and_short_recovery_are_not_sent() {
    let mut sender = Sender::new();
    sender.check(10, &[lost()], &[]);
    sender.check(60, &[], &[]);
    sender.check(5, &[lost(), not_served("data")], &[]);
    sender.check(60, &[lost()], &[LOST]);
    sender.check(10, &[], &[]);
    sender.check(60, &[lost()], &[]);
}

#[test]
fn new_leader_repeats_nothing_and_sends_the_end() {
    let mut sender = Sender::new();
    sender.check(15, &[lost()], &[LOST]);
    sender.change_leader();
    sender.check(600, &[lost()], &[]);
    sender.change_leader();
    sender.check(600, &[], &[BACK]);
}

#[test]
fn storm_is_one_short_message_and_so_is_its_end() {
    let mut sender = Sender::new();
    let failed = |number| Code::NoDisk.finding(&format!("v{number}"), format!("disk {number} has failed"), "", "");
    let storm = Vec::from_iter((0..1000).map(failed));
    for count in [1, 5, 20, 30] {
        sender.check(5, &storm[..count], &[]);
    }
    let [message] = &sender.run(600, &storm)[..] else { panic!() };
    assert!(message.text.lines().count() < 50 && message.text.contains("all warnings (1000)"), "{}", message.text);
    assert_eq!(sender.state.catalog.reported["ops-recipient"].len(), PROBLEMS_PER_CODE_MAX);
    sender.check(15, &[storm, vec![lost()]].concat(), &[LOST]);
    assert_eq!(sender.run(600, &[]).len(), 1);
}

#[test]
fn health_that_keeps_changing_delays_a_message_by_a_minute_at_most() {
    let mut sender = Sender::new();
    let passing = |number: u64| Code::SlowAction.finding(&format!("s{number}"), "slow", "", "");
    (0..12).for_each(|number| sender.check(5, &[lost(), passing(number)], &[]));
    sender.check(5, &[lost(), passing(12)], &[LOST]);
}

#[test]
fn problem_that_comes_and_goes_causes_few_messages_and_delays_no_other_kind() {
    let mut sender = Sender::new();
    let mut cycle = || sender.run(20, &[filling("a", 80)]).len() + sender.run(20, &[]).len();
    let counts = [(); 90].map(|()| cycle());
    // Two messages in five minutes, where each cycle of 40 s would otherwise have two.
    assert!((2..=12).contains(&counts[45..].iter().sum::<usize>()), "{counts:?}");
    assert!(sender.run(15, &[lost()]).iter().any(|message| message.summary.starts_with(LOST)));
}

#[test]
fn changed_number_is_the_same_problem_and_another_node_is_not() {
    let mut sender = Sender::new();
    sender.check(60, &[filling("a", 80)], &["[lab] DEGRADED: thin: it is 80% full on a"]);
    sender.check(60, &[filling("a", 81)], &[]);
    sender.check(60, &[filling("a", 81), filling("b", 90)], &["[lab] DEGRADED: thin: it is 90% full on b"]);
}

#[test]
fn later_consequence_is_sent_only_if_it_affects_clients() {
    let mut sender = Sender::new();
    sender.check(60, &[lost()], &[LOST]);
    sender.check(60, &[lost(), link_down("data")], &[]);
    sender.check(60, &[lost(), not_served("data")], &["[lab] DEGRADED: data: no node serves it"]);
}

#[test]
fn problem_does_not_end_because_its_member_is_lost_or_explains_it() {
    let mut sender = Sender::new();
    assert_eq!(sender.run(60, &[filling("b", 80), link_down("data")]).len(), 1);
    let [message] = &sender.run(600, &[lost(), link_down("data")])[..] else { panic!() };
    assert!(!message.text.contains("Ended"), "{}", message.text);
}

#[test]
fn problem_does_not_end_while_a_consequence_of_another_has_its_place() {
    let pool = Code::PoolUnusable.finding("p", "the pool cannot be checked on b", "no disks", "").on_node("b");
    let no_disk = Code::NoDisk.finding("data", "it has no disk on b", "this copy cannot take over", "");
    let mut failed_start = Code::ServiceFailed.finding("data", "start has failed on b", "failures count", "");
    failed_start.pools = vec![("p".into(), "b".into())];
    let mut sender = Sender::new();
    assert_eq!(sender.run(60, &[pool.clone(), no_disk]).len(), 1);
    sender.check(600, &[pool, failed_start], &[]);
    let [message] = &sender.run(600, &[])[..] else { panic!() };
    assert!(message.text.contains("Ended: data: it has no disk on b"), "{}", message.text);
}

#[test]
fn loss_of_quorum_ends_nothing_and_its_own_end_comes_from_the_next_leader() {
    let mut sender = Sender::new();
    let filling = filling("a", 80);
    assert_eq!(sender.run(60, std::slice::from_ref(&filling)).len(), 1);
    let no_quorum = Code::NoQuorum.finding("a", "it waits for b", "", "");
    sender.check(600, &[no_quorum], &["[lab] DEGRADED: a: it waits for b"]);
    sender.check(5, &[filling.clone(), lost()], &[]);
    sender.change_leader();
    let [message] = &sender.run(600, &[filling, lost()])[..] else { panic!() };
    assert!(message.text.contains("Ended: a: it waits for b\n"), "{}", message.text);
}

#[test]
fn failed_message_is_repeated_with_a_growing_delay_until_it_arrives() {
    let mut sender = Sender::new();
    sender.is_receiver_up = false;
    sender.check(600, &[lost()], &[]);
    assert_eq!(sender.attempts, 6);
    sender.is_receiver_up = true;
    sender.check(600, &[lost()], &[LOST]);
}

#[test]
fn recipient_has_one_message_in_flight() {
    let mut sender = Sender::new();
    sender.check(10, &[lost()], &[]);
    assert_eq!(sender.observe(&[lost()]).len(), 1);
    sender.check(600, &[lost()], &[]);
}

#[test]
fn only_a_new_recipient_gets_the_open_problems_and_a_disabled_one_gets_nothing() {
    let mut sender = Sender::new();
    sender.check(60, &[lost()], &[LOST]);
    sender.configure("alert recipient add ops value=night id=night");
    sender.check(60, &[lost()], &[LOST]);
    sender.configure("alert recipient remove night\nalert recipient add ops value=day id=night");
    sender.check(60, &[lost()], &[LOST]);
    sender.configure("alert update ops meta enabled=false");
    sender.check(60, &[], &[]);
    sender.configure("alert remove ops");
    assert!(sender.state.catalog.reported.is_empty());
}

#[test]
fn sender_is_the_leader_or_else_the_first_reachable_member() {
    let mut state = Sample::new("").state;
    let senders = |state: &ClusterState, leader, missing: &[String]| {
        Vec::from_iter(["a", "b", "removed"].into_iter().filter(|own| is_sender(state, own, leader, missing)))
    };
    assert_eq!(senders(&state, Some("b"), &[]), ["b"]);
    assert_eq!(senders(&state, None, &[]), ["a"]);
    assert_eq!(senders(&state, None, &["a".into()]), ["b"]);
    state.leaving.insert("a".into());
    assert_eq!(senders(&state, None, &[]), ["b"]);
}

#[test]
fn text_of_an_agent_adds_no_line_and_no_mention() {
    let fact = "x\r\nBcc: b\n.\n\u{1b}[2J \"<!channel>\"";
    let [message] = &Sender::new().run(15, &[Code::ServiceFailed.finding("web", fact, "", "")])[..] else { panic!() };
    assert!(!message.summary.contains(char::is_control) && message.text.lines().count() == 6, "{message:?}");
    let json: serde_json::Value = serde_json::from_str(&message.to_json()).unwrap();
    assert_eq!(json["begun"][0]["fact"], fact);
    assert!(json["text"].as_str().unwrap().contains("\"&lt;!channel&gt;\""), "{json}");
    assert_eq!(serde_json::from_str::<Message>(&serde_json::to_string(message).unwrap()).unwrap().text, message.text);
}
