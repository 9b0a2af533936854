//! What a leader starts while one call of a node hangs.

use super::*;
use crate::controller::{Contact, Event, MembershipView, POLL_INTERVAL};
use crate::execution::NodeOperation;
use crate::grants::LeaseTiming;
use crate::sample::{INCARNATION, Sample};
use crate::state::LeaderId;
use crate::status::{OperationRecord, Timestamp, code};

const DATABASE: &str = "resource create db Dummy --with data";

/// An arbiter that leads the nodes of [`Sample`]. They complete each call at once, except the one that hangs.
struct Cluster {
    leader: Controller,
    sample: Sample,
    now: Instant,
    /// The call that never ends, in the form of `calls`.
    hanging: &'static str,
    in_flight: Vec<(String, OperationKey)>,
    /// The one-off calls that the nodes have received, such as `start db on a`. A probe is a `monitor`.
    calls: Vec<String>,
    last_call: i64,
}

impl Cluster {
    fn new(mut sample: Sample, hanging: &'static str) -> Self {
        sample.add_arbiter();
        let leader = Controller::new("z".into(), INCARNATION, LeaseTiming::ORDINARY, true);
        let now = Instant::default();
        let mut cluster =
            Self { leader, sample, now, hanging, in_flight: Vec::new(), calls: Vec::new(), last_call: 100 };
        cluster.handle(Event::Leadership(Some(LeaderTerm { number: 1, id: LeaderId::default(), since: now })));
        cluster
    }

    /// Runs for less time than the leader waits before it repeats a request.
    fn run(&mut self) {
        for _ in 0..30 {
            self.now = self.now + POLL_INTERVAL;
            let contact = |name: &String| (name.clone(), Contact { received_at: self.now, start: Some(INCARNATION) });
            let contacts = self.sample.state.members.keys().map(contact).collect();
            self.handle(Event::Poll(MembershipView { has_quorum: true, contacts, ..MembershipView::default() }));
        }
    }

    fn handle(&mut self, event: Event<'_>) {
        let mut actions = Vec::new();
        self.leader.handle((self.now, Timestamp(0)), &Arc::new(self.sample.state.clone()), event, &mut actions);
        for action in actions {
            match action {
                Action::Request { node, request } => self.on_request(node, request),
                Action::ProposeUntilCommitted(entry) => self.commit(&entry),
                Action::Inquire(node, asked) => {
                    let own = self.in_flight.iter().filter(|(other, _)| *other == node);
                    let in_flight = own.map(|(_, key)| InFlight { key: key.clone(), age: Duration::ZERO }).collect();
                    self.handle(Event::InFlight { asked, node, in_flight });
                }
                _ => {}
            }
        }
    }

    fn commit(&mut self, entry: &Entry) {
        self.sample.state.apply(LeaderId::default(), entry).unwrap();
        self.handle(Event::Followed { entry, is_news: true });
        self.handle(Event::Written(entry));
    }

    fn on_request(&mut self, node: String, request: NodeRequest) {
        let NodeOperation::Call { call, terms, .. } = request.operation else { panic!("no role changes: {request:?}") };
        let service = call.service;
        let operation = call.operation;
        let interval = call.interval;
        if interval.is_zero() {
            let description = format!("{operation} {service} on {node}");
            self.calls.push(description.clone());
            if description == self.hanging {
                return self.in_flight.push((node, OperationKey { service, operation, interval }));
            }
        }
        self.last_call += 1;
        let record = OperationRecord {
            call: self.last_call,
            operation,
            interval,
            is_answered: true,
            code: terms.expected,
            expected: terms.expected,
            told: terms.told,
            peer: None,
            at: None,
        };
        self.commit(&Entry::Report(Report::Operation {
            node,
            service,
            incarnation: INCARNATION,
            joins: terms.joins,
            ticket: Some(request.ticket),
            record,
            reason: String::new(),
            took: Duration::ZERO,
        }));
    }

    /// Returns the calls that follow a report.
    fn calls_after(&mut self, report: Report) -> Vec<String> {
        self.calls.clear();
        self.commit(&Entry::Report(report));
        self.run();
        self.calls.clone()
    }
}

/// A cluster in which `db` has run on `a` if `has_run`, and now has one call that hangs.
fn with_hanging_call(commands: &str, has_run: bool, hanging: &'static str) -> Cluster {
    let mut sample = Sample::new(&format!("{DATABASE}\n{commands}"));
    if has_run {
        sample.result("db", "a", "start", code::OK);
    }
    let mut cluster = Cluster::new(sample, hanging);
    cluster.run();
    assert_eq!(cluster.in_flight.len(), 1, "{hanging} is not among {:?}", cluster.calls);
    cluster
}

fn restart_of_b() -> Report {
    Report::Joined { node: "b".into(), daemon: Some(INCARNATION), at: None }
}

#[test]
fn returning_copy_starts_while_any_call_of_its_service_hangs() {
    for limit in ["", "property set batch-limit=1", "property set placement-strategy=balanced"] {
        for (change, has_run, hanging) in [
            ("", false, "start db on a"),
            ("", false, "monitor db on a"),
            ("resource disable db", true, "stop db on a"),
        ] {
            let mut cluster = with_hanging_call(&format!("{change}\n{limit}"), has_run, hanging);
            assert_eq!(
                cluster.calls_after(restart_of_b()),
                ["monitor data on b", "start data on b"],
                "{hanging} {limit}"
            );
        }
    }
}

#[test]
fn returning_copy_starts_while_the_probe_of_a_service_hangs_in_the_same_transition() {
    let mut sample = Sample::new(DATABASE);
    sample.result("db", "a", "start", code::OK);
    sample.report(restart_of_b());
    let mut cluster = Cluster::new(sample, "monitor db on b");
    cluster.run();
    cluster.calls.sort();
    assert_eq!(cluster.calls, ["monitor data on b", "monitor db on b", "start data on b"]);
}

#[test]
fn failed_secondary_restarts_while_the_start_of_a_service_hangs() {
    let mut cluster = with_hanging_call("", false, "start db on a");
    let mut failure = Sample::new("").result("data", "b", "monitor", code::FAILED);
    if let Report::Operation { record, .. } = &mut failure {
        cluster.last_call += 1;
        (record.call, record.interval) = (cluster.last_call, Duration::from_secs(10));
    }
    assert_eq!(cluster.calls_after(failure), ["stop data on b", "start data on b"]);
}

#[test]
fn copy_that_is_ordered_after_a_service_waits_for_it() {
    let mut sample = Sample::new(
        "resource create crypt Dummy clone\nresource meta data-clone interleave=true\n\
         constraint order start crypt-clone then start data-clone",
    );
    sample.result("crypt", "a", "start", code::OK);
    sample.report(restart_of_b());
    let mut cluster = Cluster::new(sample, "start crypt on b");
    cluster.run();
    cluster.calls.sort();
    assert_eq!(cluster.calls, ["monitor crypt on b", "monitor data on b", "start crypt on b"]);
}
