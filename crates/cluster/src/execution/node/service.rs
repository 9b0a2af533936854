//! The queued, running and recurring operations of one service on this node.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::super::inquiry::InFlight;
use super::super::{Care, Key, Terms, Ticket};
use super::activity::Activity;
use super::{Action, Host, key, may};
use crate::agent::answer::is_expected;
use crate::agent::{Answer, Call};
use crate::digest;
use crate::history::Report;
use crate::status::{Record, Told, code};
use shimai_model::time::Instant;

/// How long to wait for a call beyond its timeout. The agent runner kills it at the timeout, which takes a moment.
const GRACE: Duration = Duration::from_secs(5);

/// How long to wait for the log before a result is proposed again.
const REPORT_AGAIN: Duration = Duration::from_secs(5);

/// A queued one-off operation.
#[derive(Clone, Debug)]
pub(super) struct Once {
    pub(super) number: i64,
    pub(super) ticket: Ticket,
    pub(super) call: Call,
    pub(super) terms: Terms,
    /// When the operation was requested.
    pub(super) since: Instant,
}

/// A recurring operation, usually a monitor.
#[derive(Clone, Debug)]
pub(super) struct Watch {
    /// The request that waits for the first result.
    ticket: Option<Ticket>,
    call: Call,
    terms: Terms,
    /// When the next run is due.
    due: Instant,
    /// The last reported result. Only a different exit code is reported again.
    said: Option<Answer>,
    /// The number of the running call, if any.
    run: Option<i64>,
}

#[derive(Clone, Debug)]
enum Cause {
    Once(Ticket),
    Watch,
}

/// A call that has not ended.
#[derive(Clone, Debug)]
struct Running {
    number: i64,
    cause: Cause,
    call: Call,
    terms: Terms,
    since: Instant,
    /// The deadline: the call's timeout plus `GRACE`.
    until: Instant,
    /// Whether the deadline has passed. The failure is then reported, and the service is stuck.
    is_given_up: bool,
}

/// The executor's state for one service.
#[derive(Clone, Debug, Default)]
pub(super) struct Service {
    running: Option<Running>,
    queue: VecDeque<Once>,
    watches: BTreeMap<Key, Watch>,
    /// Reports that are not in the log yet. Only the first is being proposed.
    unrecorded: VecDeque<Report>,
    /// When the first one was proposed.
    proposed: Option<Instant>,
    /// The agent and parameters of the start. The stop uses them too, even if the configuration has changed.
    started: Option<(String, BTreeMap<String, String>)>,
    activity: Activity,
}

/// The operation name under which a result is recorded. A successful reload counts as a start with the new parameters.
fn recorded_as<'a>(call: &'a Call, answer: &Answer) -> &'a str {
    match (call.operation.as_str(), answer.code) {
        ("reload-agent", Some(code::OK)) => "start",
        ("reload-agent", _) => "monitor",
        (other, _) => other,
    }
}

impl Watch {
    pub(super) const fn new(ticket: Ticket, call: Call, terms: Terms, due: Instant) -> Self {
        Self { ticket: Some(ticket), call, terms, due, said: None, run: None }
    }
}

impl Service {
    /// What is known about the start, without the calls and reports.
    pub(super) fn successor(&self) -> Self {
        Self { started: self.started.clone(), activity: self.activity, ..Self::default() }
    }

    pub(super) fn forget_start(&mut self) {
        (self.started, self.activity) = (None, Activity::Unknown);
    }

    /// Starts the next due call, fails an overdue one, and proposes the next unrecorded result.
    pub(super) fn go_on(&mut self, host: &mut Host<'_>, actions: &mut Vec<Action>) {
        self.give_up(host);
        if self.running.is_none() {
            match self.queue.pop_front() {
                Some(once) => self.begin_once(host, once, actions),
                None => self.begin_watch(host, actions),
            }
        }
        let is_due = self.proposed.is_none_or(|proposed| proposed + REPORT_AGAIN <= host.now);
        if let Some(report) = self.unrecorded.front().filter(|_| is_due) {
            actions.push(Action::Report(report.clone()));
            self.proposed = Some(host.now);
        }
    }

    fn begin_once(&mut self, host: &Host<'_>, once: Once, actions: &mut Vec<Action>) {
        let Once { number, ticket, mut call, terms, .. } = once;
        match (call.operation.as_str(), &self.started) {
            ("start" | "migrate_from", _) => {
                self.started = Some((call.agent.clone(), call.parameters.clone()));
                self.activity = Activity::Unconfirmed;
            }
            ("stop" | "demote", Some((agent, parameters))) => {
                call.agent.clone_from(agent);
                call.parameters.clone_from(parameters);
            }
            _ => {}
        }
        self.begin(host, number, Cause::Once(ticket), call, terms, actions);
    }

    fn begin_watch(&mut self, host: &mut Host<'_>, actions: &mut Vec<Action>) {
        let due = self.watches.values_mut().filter(|watch| watch.due <= host.now).min_by_key(|watch| watch.due);
        if let Some(watch) = due {
            let number = host.next_call();
            watch.run = Some(number);
            let (call, terms) = (watch.call.clone(), watch.terms.clone());
            self.begin(host, number, Cause::Watch, call, terms, actions);
        }
    }

    fn begin(
        &mut self,
        host: &Host<'_>,
        number: i64,
        cause: Cause,
        call: Call,
        terms: Terms,
        actions: &mut Vec<Action>,
    ) {
        actions.push(Action::Run { number, call: call.clone() });
        let until = host.now + call.timeout + GRACE;
        self.running = Some(Running { number, cause, call, terms, since: host.now, until, is_given_up: false });
    }

    /// Fails a call that is past its deadline and cannot be killed, and all operations queued behind it.
    fn give_up(&mut self, host: &Host<'_>) {
        let Some(running) = self.running.as_mut().filter(|running| running.until <= host.now) else { return };
        if !running.is_given_up {
            running.is_given_up = true;
            let running = running.clone();
            self.note(host, &running, Answer::none("it timed out and cannot be killed"));
        }
        let stuck = self.running.as_ref().map(|running| running.call.operation.clone()).unwrap_or_default();
        for once in std::mem::take(&mut self.queue) {
            let reason = format!("the preceding {stuck} cannot be killed");
            let answer = (Answer::none(reason), Duration::ZERO);
            self.report(host, Some(once.ticket), once.number, &once.call, &once.terms, answer);
        }
    }

    pub(super) fn on_ended(&mut self, host: &mut Host<'_>, answer: Answer) {
        let Some(running) = self.running.take() else { return };
        if !running.is_given_up {
            let answer = self.activity.interpret(&running.call, answer);
            self.learn(&running.call, answer.code);
            self.activity = self.activity.after(&running.call, answer.code);
            self.note(host, &running, answer);
        }
        // The interval counts from the end.
        if let Some(watch) = self.watches.values_mut().find(|watch| watch.run == Some(running.number)) {
            (watch.run, watch.due) = (None, host.now + watch.call.interval);
        }
    }

    /// Updates the remembered start parameters from a call's result.
    fn learn(&mut self, call: &Call, found: Option<u8>) {
        let is_up = |found: u8| is_expected(found, code::OK) || is_expected(found, code::PROMOTED);
        match (call.operation.as_str(), found) {
            ("stop", Some(code::OK)) => self.started = None,
            ("reload-agent", Some(code::OK)) => self.started = Some((call.agent.clone(), call.parameters.clone())),
            ("monitor", Some(code::NOT_RUNNING)) if call.interval.is_zero() => self.started = None,
            // It was not started by this daemon, or not with the parameters of a start that failed.
            ("monitor", Some(found)) if self.activity != Activity::Confirmed && is_up(found) => {
                self.started = Some((call.agent.clone(), call.parameters.clone()));
            }
            _ => {}
        }
    }

    /// Reports a call's result, unless it is an unchanged result of a recurring operation.
    fn note(&mut self, host: &Host<'_>, running: &Running, answer: Answer) {
        let ticket = match running.cause {
            Cause::Once(ticket) => Some(ticket),
            Cause::Watch => {
                // Drop the result of a monitor that was cancelled meanwhile.
                let watch = self.watches.get_mut(&key(&running.call)).filter(|watch| watch.run == Some(running.number));
                let Some(watch) = watch else { return };
                let is_news = watch.said.as_ref().is_none_or(|said| said.code != answer.code);
                if !is_news && watch.ticket.is_none() {
                    return;
                }
                watch.said = Some(answer.clone());
                watch.ticket.take()
            }
        };
        let took = host.now.since(running.since);
        self.report(host, ticket, running.number, &running.call, &running.terms, (answer, took));
    }

    fn report(
        &mut self,
        host: &Host<'_>,
        ticket: Option<Ticket>,
        number: i64,
        call: &Call,
        terms: &Terms,
        (answer, took): (Answer, Duration),
    ) {
        let fixed = answer.fixed.clone().map(|names| {
            let mut parameters = call.parameters.clone();
            parameters.retain(|name, _| names.contains(name));
            (names, digest::of(&parameters, None))
        });
        let record = Record {
            call: number,
            operation: recorded_as(call, &answer).into(),
            interval: call.interval,
            is_answered: answer.code.is_some(),
            code: answer.code.unwrap_or(code::FAILED),
            expected: terms.expected,
            told: terms.told.clone().map(|told| Told { fixed, ..told }),
            peer: terms.peer.clone(),
            at: Some(host.date),
        };
        let (node, service) = (host.node.to_owned(), call.service.clone());
        let (incarnation, reason, joins) = (host.incarnation, answer.reason, terms.joins);
        self.unrecorded.push_back(Report::Operation {
            node,
            service,
            incarnation,
            joins,
            ticket,
            record,
            reason,
            took,
        });
    }

    pub(super) fn on_recorded(&mut self, report: &Report) {
        if self.unrecorded.front() == Some(report) {
            self.unrecorded.pop_front();
            self.proposed = None;
        }
    }

    pub(super) const fn report_again(&mut self) {
        self.proposed = None;
    }

    /// Queues a one-off operation. A role change cancels the monitors, which expect the old role; the plan starts new
    /// ones.
    pub(super) fn queue(&mut self, node: &str, once: Once) {
        if matches!(once.call.operation.as_str(), "start" | "stop" | "promote" | "demote") {
            self.cancel_all(node);
        }
        self.queue.push_back(once);
    }

    /// Starts a recurring operation. If it already exists, the log has lost its result, so it reports again
    /// immediately.
    pub(super) fn watch(&mut self, watch: Watch) {
        match self.watches.get_mut(&key(&watch.call)) {
            // One that has not reported yet keeps its due time, or frequent plans would postpone it forever.
            Some(known) if known.call == watch.call && known.said.is_none() => known.ticket = watch.ticket,
            _ => {
                self.watches.insert(key(&watch.call), watch);
            }
        }
    }

    pub(super) fn cancel(&mut self, node: &str, key: &Key) {
        self.watches.remove(key);
        let Key { service, operation, interval } = key.clone();
        self.unrecorded.push_back(Report::Cancelled { node: node.into(), service, operation, interval });
    }

    pub(super) fn cancel_all(&mut self, node: &str) {
        for key in self.watches.keys().cloned().collect::<Vec<_>>() {
            self.cancel(node, &key);
        }
    }

    /// Drops the operations that `care` forbids, and returns the ids of the dropped requests.
    pub(super) fn care(&mut self, node: &str, care: Care) -> Vec<Ticket> {
        if care == Care::None {
            self.cancel_all(node);
        }
        let dropped = self.queue.iter().filter(|once| !may(care, &once.call)).map(|once| once.ticket).collect();
        self.queue.retain(|once| may(care, &once.call));
        dropped
    }

    pub(super) fn runs(&self, number: i64) -> bool {
        self.running.as_ref().is_some_and(|running| running.number == number)
    }

    pub(super) fn is_forgotten(&self) -> bool {
        let is_idle = self.running.is_none() && self.queue.is_empty() && self.watches.is_empty();
        is_idle && self.unrecorded.is_empty() && self.started.is_none() && self.activity == Activity::Unknown
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let running = self.running.as_ref();
        let end = running.filter(|running| !running.is_given_up).map(|running| running.until);
        let watch = self.watches.values().map(|watch| watch.due).min().filter(|_| running.is_none());
        let report = self.proposed.map(|proposed| proposed + REPORT_AGAIN);
        [end, watch, report].into_iter().flatten().min()
    }

    pub(super) fn in_flight(&self, now: Instant) -> Vec<InFlight> {
        let running = self.running.iter().filter(|running| matches!(running.cause, Cause::Once(_)));
        let running = running.filter(|running| !running.is_given_up).map(|it| (key(&it.call), now.since(it.since)));
        let queue = self.queue.iter().map(|once| (key(&once.call), now.since(once.since)));
        let ended = self.unrecorded.iter().filter_map(|report| match report {
            Report::Operation { service, record: Record { operation, interval, .. }, .. } => {
                let (service, operation) = (service.clone(), operation.clone());
                Some((Key { service, operation, interval: *interval }, Duration::ZERO))
            }
            _ => None,
        });
        running.chain(queue).chain(ended).map(|(key, age)| InFlight { key, age }).collect()
    }

    /// The numbers of all calls whose result is not in the log, in the order in which it will have them.
    pub(super) fn numbers(&self) -> Vec<i64> {
        let ended = self.unrecorded.iter().filter_map(|report| match report {
            Report::Operation { record, .. } => Some(record.call),
            _ => None,
        });
        let running = self.running.iter().filter(|running| !running.is_given_up).map(|running| running.number);
        ended.chain(running).chain(self.queue.iter().map(|once| once.number)).collect()
    }

    pub(super) fn check(&self, name: &str) {
        let runs = self.watches.values().filter_map(|watch| watch.run);
        for run in runs {
            assert!(self.runs(run), "{name}: a monitor waits for a call that does not run");
        }
        let is_busy = self.running.is_some() || self.queue.is_empty();
        assert!(is_busy, "{name}: something waits for nothing");
        assert!(self.unrecorded.is_empty() || self.proposed.is_some(), "{name}: a result is kept back");
    }
}
