//! The queued, running and recurring operations of one service on this node.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::super::{ManagementMode, OperationId, OperationKey, ResultContext};
use super::activity::Activity;
use super::recovery::{PendingFailure, Timeouts, failure_outlasts_stop};
use super::{Action, CallProgress, NodeContext, Pause, is_allowed, key};
use crate::agents::result::is_expected;
use crate::agents::{AgentCall, AgentResult};
use crate::configuration::digest;
use crate::execution::in_flight::InFlight;
use crate::scheduler::volume_users::is_mount_or_disk;
use crate::state::history::Report;
use crate::status::{OperationRecord, ParameterDigests, code};
use shimai_model::time::Instant;

/// How long to wait for a call beyond its timeout. The agent runner kills it at the timeout, which takes a moment.
const GRACE: Duration = Duration::from_secs(5);

/// How long to wait for the log before a result is proposed again.
const REPORT_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A queued one-off operation.
#[derive(Clone, Debug)]
pub(super) struct QueuedOperation {
    pub(super) number: i64,
    pub(super) operation_id: OperationId,
    pub(super) call: AgentCall,
    pub(super) result_context: ResultContext,
    /// When the operation was requested.
    pub(super) since: Instant,
}

/// A recurring operation, usually a monitor.
#[derive(Clone, Debug)]
pub(super) struct RecurringOperation {
    /// The request that waits for the first result.
    operation_id: Option<OperationId>,
    call: AgentCall,
    result_context: ResultContext,
    /// When the next run is due.
    due: Instant,
    /// The last reported result. Only a different exit code is reported again.
    last_result: Option<AgentResult>,
    /// The number of the running call, if any.
    run: Option<i64>,
    timeouts: Timeouts,
}

#[derive(Clone, Debug)]
enum Cause {
    Queued(OperationId),
    Recurring,
}

/// A call that has not ended.
#[derive(Clone, Debug)]
struct RunningCall {
    number: i64,
    cause: Cause,
    call: AgentCall,
    result_context: ResultContext,
    since: Instant,
    /// The deadline: the call's timeout plus `GRACE`.
    deadline: Instant,
    /// Whether the deadline has passed. The failure is then reported, and the service is stuck.
    has_timed_out: bool,
}

/// The executor's state for one service.
#[derive(Clone, Debug, Default)]
pub(super) struct ServiceOperations {
    running: Option<RunningCall>,
    queue: VecDeque<QueuedOperation>,
    recurring: BTreeMap<OperationKey, RecurringOperation>,
    /// Reports that are not in the log yet. Only the first is being proposed.
    unrecorded: VecDeque<Report>,
    /// When the first one was proposed.
    proposed_at: Option<Instant>,
    /// The agent and parameters of the start. The stop uses them too, even if the configuration has changed.
    started: Option<(String, BTreeMap<String, String>)>,
    /// The node's join count when the last reported call was planned.
    joins: Option<u64>,
    activity: Activity,
    /// Whether the last start or monitor has failed. The next stop is then a recovery, which the agent cannot refuse.
    has_failed: bool,
    failure: PendingFailure,
    /// Whether the log may still show the service in the role that a self-stop has ended.
    pub(super) awaits_probe: bool,
    /// The number of the last probe that was repeated with the parameters of the start.
    repeated_probe: Option<i64>,
    pause: Option<Pause>,
}

/// The operation name under which a result is recorded. A successful reload counts as a start with the new parameters.
fn recorded_operation<'a>(call: &'a AgentCall, reply: &AgentResult) -> &'a str {
    match (call.operation.as_str(), reply.code) {
        ("reload-agent", Some(code::OK)) => "start",
        ("reload-agent", _) => "monitor",
        (other, _) => other,
    }
}

/// Whether a monitor's exit code says that the service runs.
fn is_up(exit: u8) -> bool {
    is_expected(exit, code::OK) || is_expected(exit, code::PROMOTED)
}

impl RecurringOperation {
    pub(super) fn new(operation_id: OperationId, call: AgentCall, result_context: ResultContext, due: Instant) -> Self {
        Self {
            operation_id: Some(operation_id),
            call,
            result_context,
            due,
            last_result: None,
            run: None,
            timeouts: Timeouts::default(),
        }
    }

    fn is_failing(&self) -> bool {
        let expected = self.result_context.expected;
        self.last_result.as_ref().is_some_and(|last| !last.code.is_some_and(|exit| is_expected(exit, expected)))
    }

    /// Whether the operation may run. The first run is never paused, because a transition waits for its result.
    fn may_run(&self, pause: Option<Pause>) -> bool {
        pause.is_none() || self.operation_id.is_some()
    }
}

impl ServiceOperations {
    /// What is known about the start, without the calls and reports.
    pub(super) fn successor(&self) -> Self {
        Self { started: self.started.clone(), activity: self.activity, failure: self.failure, ..Self::default() }
    }

    pub(super) fn hasten_monitors(&mut self, now: Instant, matches: &dyn Fn(&AgentCall) -> bool) {
        self.recurring.values_mut().filter(|monitor| matches(&monitor.call)).for_each(|monitor| monitor.due = now);
    }

    pub(super) fn forget_start(&mut self) {
        (self.started, self.activity, self.awaits_probe) = (None, Activity::Unknown, false);
        self.failure = PendingFailure::default();
    }

    /// Whether the service may run, and has had no result since the join number `joins`, which cleared its history.
    /// `None` means that the node has yet to join again.
    pub(super) fn is_missing_from_log(&self, joins: Option<u64>) -> bool {
        self.started.is_some() && self.joins.is_some_and(|own| joins.is_none_or(|joins| own < joins))
    }

    /// The volume that the service was started on, such as that of a mount.
    pub(super) fn used_volume(&self) -> Option<&str> {
        self.started.as_ref()?.1.get("volume")?.split('/').next()
    }

    /// Reports a probe that has found the service running, unless a call is still to report its own result.
    pub(super) fn report_running(&mut self, context: &mut NodeContext<'_>, name: &str, joins: u64) {
        let is_idle = self.running.is_none() && self.queue.is_empty() && self.pause.is_none();
        let Some((agent, parameters)) = self.started.clone().filter(|_| is_idle) else { return };
        let probe = AgentCall {
            service: name.into(),
            agent,
            operation: "monitor".into(),
            interval: Duration::ZERO,
            timeout: Duration::ZERO,
            parameters,
            meta: BTreeMap::new(),
            check_level: None,
        };
        let result_context = ResultContext { joins: Some(joins), ..ResultContext::of(code::NOT_RUNNING) };
        let number = context.next_call();
        self.report(context, None, number, &probe, &result_context, (AgentResult::of(code::OK), Duration::ZERO));
    }

    pub(super) fn set_pause(&mut self, pause: Option<Pause>) {
        self.pause = pause;
        self.recurring.values_mut().filter(|monitor| !monitor.may_run(pause)).for_each(|monitor| monitor.run = None);
    }

    /// Whether a call may start. The queued calls have their numbers, so a monitor must not overtake them.
    fn may_begin(&self) -> bool {
        self.running.is_none() && (self.queue.is_empty() || self.pause != Some(Pause::Everything))
    }

    /// Starts the next due call, fails an overdue one, and proposes the next unrecorded result.
    pub(super) fn advance(&mut self, context: &mut NodeContext<'_>, actions: &mut Vec<Action>) {
        self.fail_overdue(context);
        if self.may_begin() {
            match self.queue.pop_front() {
                Some(queued) => self.begin_queued(context, queued, actions),
                None => self.begin_recurring(context, actions),
            }
        }
        let is_due = self.proposed_at.is_none_or(|proposed| proposed + REPORT_RETRY_INTERVAL <= context.now);
        if let Some(report) = self.unrecorded.front().filter(|_| is_due) {
            actions.push(Action::Report(report.clone()));
            self.proposed_at = Some(context.now);
        }
    }

    fn begin_queued(&mut self, context: &NodeContext<'_>, queued: QueuedOperation, actions: &mut Vec<Action>) {
        let QueuedOperation { number, operation_id, mut call, result_context, .. } = queued;
        self.failure.mark(&mut call);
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
        self.begin(context, number, Cause::Queued(operation_id), call, result_context, actions);
    }

    fn begin_recurring(&mut self, context: &mut NodeContext<'_>, actions: &mut Vec<Action>) {
        let pause = self.pause;
        let due = self
            .recurring
            .values_mut()
            .filter(|monitor| monitor.may_run(pause) && monitor.due <= context.now)
            .min_by_key(|monitor| monitor.due);
        if let Some(monitor) = due {
            let number = context.next_call();
            monitor.run = Some(number);
            let mut call = monitor.call.clone();
            let result_context = monitor.result_context.clone();
            monitor.timeouts.mark(&mut call);
            self.begin(context, number, Cause::Recurring, call, result_context, actions);
        }
    }

    fn begin(
        &mut self,
        context: &NodeContext<'_>,
        number: i64,
        cause: Cause,
        call: AgentCall,
        result_context: ResultContext,
        actions: &mut Vec<Action>,
    ) {
        actions.push(Action::Run { number, call: call.clone() });
        let until = context.now + call.timeout + GRACE;
        self.running = Some(RunningCall {
            number,
            cause,
            call,
            result_context,
            since: context.now,
            deadline: until,
            has_timed_out: false,
        });
    }

    /// Fails a call that is past its deadline and cannot be killed, and all operations queued behind it.
    fn fail_overdue(&mut self, context: &NodeContext<'_>) {
        let Some(running) = self.running.as_mut().filter(|running| running.deadline <= context.now) else { return };
        if !running.has_timed_out {
            running.has_timed_out = true;
            let running = running.clone();
            self.report_if_changed(context, &running, AgentResult::none("it timed out and cannot be killed"));
        }
        let stuck = self.running.as_ref().map(|running| running.call.operation.clone()).unwrap_or_default();
        for queued in std::mem::take(&mut self.queue) {
            let reason = format!("the preceding {stuck} cannot be killed");
            let reply = (AgentResult::none(reason), Duration::ZERO);
            self.report(context, Some(queued.operation_id), queued.number, &queued.call, &queued.result_context, reply);
        }
    }

    pub(super) fn on_call_ended(&mut self, context: &mut NodeContext<'_>, reply: AgentResult) {
        let Some(running) = self.running.take() else { return };
        if self.repeat_after_timeout(context.now, &running, &reply) {
            return;
        }
        if reply.code == Some(code::NOT_RUNNING)
            && let Some(probe) = self.probe_as_started(&running)
        {
            self.repeated_probe = Some(probe.number);
            return self.queue.push_front(probe);
        }
        // The earlier agent or parameters may no longer work. The first result stands then.
        let is_absent = self.repeated_probe == Some(running.number) && !reply.code.is_some_and(is_up);
        let reply = if is_absent { AgentResult::of(code::NOT_RUNNING) } else { reply };
        if matches!(running.call.operation.as_str(), "start" | "monitor") {
            self.has_failed = running.has_timed_out || reply.code != Some(code::OK);
        }
        if !running.has_timed_out {
            let reply = self.interpret(&running.call, reply);
            self.update_start_parameters(&running.call, reply.code);
            self.activity = self.activity.after(&running.call, reply.code);
            self.report_if_changed(context, &running, reply);
        }
        // The interval counts from the end.
        if let Some(monitor) = self.recurring.values_mut().find(|monitor| monitor.run == Some(running.number)) {
            (monitor.run, monitor.due) = (None, context.now + monitor.call.interval);
        }
    }

    /// Makes a monitor that has timed out due again if it has a retry left, and returns whether it did. Queued operations
    /// still come first. A monitor that could not be killed has been reported already.
    fn repeat_after_timeout(&mut self, now: Instant, running: &RunningCall, reply: &AgentResult) -> bool {
        let monitor = self.recurring.values_mut().find(|monitor| monitor.run == Some(running.number));
        let Some(monitor) = monitor.filter(|_| !running.has_timed_out) else { return false };
        let is_repeated = monitor.timeouts.record(&running.call, reply, now.since(running.since));
        if is_repeated {
            (monitor.run, monitor.due) = (None, now);
        }
        is_repeated
    }

    /// The same probe with the parameters of the start, if they have changed. With the new ones, the agent does not find an
    /// earlier address or directory, which would then never be stopped.
    fn probe_as_started(&self, running: &RunningCall) -> Option<QueuedOperation> {
        let Cause::Queued(operation_id) = running.cause else { return None };
        let is_probe = running.call.operation == "monitor" && !running.has_timed_out;
        let (agent, parameters) = self.started.clone().filter(|(_, it)| is_probe && *it != running.call.parameters)?;
        let mut result_context = running.result_context.clone();
        // This digest makes the scheduler restart the service.
        result_context.told.as_mut()?.digest = digest::of(&parameters, None);
        let call = AgentCall { agent, parameters, ..running.call.clone() };
        Some(QueuedOperation { number: running.number, operation_id, call, result_context, since: running.since })
    }

    /// The result to report for an agent's reply.
    fn interpret(&self, call: &AgentCall, reply: AgentResult) -> AgentResult {
        match reply.code == Some(code::BUSY) && is_mount_or_disk(&call.agent) {
            true if self.has_failed => self.activity.interpret(call, AgentResult { code: Some(code::FAILED), ..reply }),
            true => reply,
            false => self.activity.interpret(call, reply),
        }
    }

    /// Restarts the timeout of the running call, if it has this number and `may_extend` accepts it.
    pub(super) fn extend(&mut self, now: Instant, number: i64, may_extend: &dyn Fn(&AgentCall) -> bool) -> bool {
        let running =
            self.running.as_mut().filter(|it| it.number == number && !it.has_timed_out && may_extend(&it.call));
        let Some(running) = running else { return false };
        running.deadline = now + running.call.timeout + GRACE;
        true
    }

    /// Updates the remembered start parameters from a call's result.
    fn update_start_parameters(&mut self, call: &AgentCall, found: Option<u8>) {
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
    fn report_if_changed(&mut self, context: &NodeContext<'_>, running: &RunningCall, reply: AgentResult) {
        let operation_id = match running.cause {
            Cause::Queued(operation_id) => Some(operation_id),
            Cause::Recurring => {
                // Drop the result of a monitor that was cancelled meanwhile.
                let monitor =
                    self.recurring.get_mut(&key(&running.call)).filter(|monitor| monitor.run == Some(running.number));
                let Some(monitor) = monitor else { return };
                let is_changed = monitor.last_result.as_ref().is_none_or(|last| last.code != reply.code);
                if !is_changed && monitor.operation_id.is_none() {
                    return;
                }
                monitor.last_result = Some(reply.clone());
                monitor.operation_id.take()
            }
        };
        let took = context.now.since(running.since);
        self.report(context, operation_id, running.number, &running.call, &running.result_context, (reply, took));
    }

    fn report(
        &mut self,
        context: &NodeContext<'_>,
        operation_id: Option<OperationId>,
        number: i64,
        call: &AgentCall,
        result_context: &ResultContext,
        (reply, took): (AgentResult, Duration),
    ) {
        let fixed = reply.fixed.clone().map(|names| {
            let mut parameters = call.parameters.clone();
            parameters.retain(|name, _| names.contains(name));
            (names, digest::of(&parameters, None))
        });
        let record = OperationRecord {
            call: number,
            operation: recorded_operation(call, &reply).into(),
            interval: call.interval,
            is_answered: reply.code.is_some(),
            code: reply.code.unwrap_or(code::FAILED),
            expected: result_context.expected,
            told: result_context.told.clone().map(|digests| ParameterDigests { fixed, ..digests }),
            peer: result_context.peer.clone(),
            at: Some(context.date),
        };
        self.failure.record(call, &record, self.recurring.values().any(RecurringOperation::is_failing));
        let node = context.node.to_owned();
        let service = call.service.clone();
        let incarnation = context.incarnation;
        let reason = reply.reason;
        let joins = result_context.joins;
        self.joins = self.joins.max(joins);
        self.unrecorded.push_back(Report::Operation {
            node,
            service,
            incarnation,
            joins,
            ticket: operation_id,
            record,
            reason,
            took,
        });
    }

    pub(super) fn on_recorded(&mut self, report: &Report) {
        if self.unrecorded.front() == Some(report) {
            self.unrecorded.pop_front();
            // If this result follows the cleanup in the log, the service has a history again, and no plan probes it.
            self.awaits_probe &= !matches!(report, Report::Operation { .. });
            self.proposed_at = None;
        }
    }

    pub(super) const fn report_again(&mut self) {
        self.proposed_at = None;
    }

    /// Queues a one-off operation. A role change cancels the monitors, which expect the old role; the plan starts new
    /// ones.
    pub(super) fn queue(&mut self, node: &str, queued: QueuedOperation) {
        if matches!(queued.call.operation.as_str(), "start" | "stop" | "promote" | "demote") {
            // A reported cancellation removes the monitor's result, from which the scheduler derives the effect of `on-fail`.
            self.recurring.retain(|_, monitor| !(monitor.is_failing() && failure_outlasts_stop(&monitor.call)));
            self.cancel_all(node);
        }
        self.awaits_probe = false;
        self.queue.push_back(queued);
    }

    /// Starts a recurring operation. If it already exists, the log has lost its result, so it reports again
    /// immediately.
    pub(super) fn add_recurring(&mut self, monitor: RecurringOperation) {
        match self.recurring.get_mut(&key(&monitor.call)) {
            // One that has not reported yet keeps its due time, or frequent plans would postpone it forever.
            Some(known) if known.call == monitor.call && known.last_result.is_none() => {
                known.operation_id = monitor.operation_id
            }
            _ => {
                self.recurring.insert(key(&monitor.call), monitor);
            }
        }
    }

    pub(super) fn cancel(&mut self, node: &str, key: &OperationKey) {
        self.recurring.remove(key);
        let OperationKey { service, operation, interval } = key.clone();
        self.unrecorded.push_back(Report::Cancelled { node: node.into(), service, operation, interval });
    }

    pub(super) fn cancel_all(&mut self, node: &str) {
        for key in self.recurring.keys().cloned().collect::<Vec<_>>() {
            self.cancel(node, &key);
        }
    }

    /// Drops the operations that `mode` forbids, and returns the ids of the dropped requests.
    pub(super) fn apply_mode(&mut self, node: &str, mode: ManagementMode) -> Vec<OperationId> {
        if mode == ManagementMode::None {
            self.cancel_all(node);
        }
        let dropped = self
            .queue
            .iter()
            .filter(|queued| !is_allowed(mode, &queued.call))
            .map(|queued| queued.operation_id)
            .collect();
        self.queue.retain(|queued| is_allowed(mode, &queued.call));
        dropped
    }

    pub(super) fn runs(&self, number: i64) -> bool {
        self.running.as_ref().is_some_and(|running| running.number == number)
    }

    pub(super) fn is_empty(&self) -> bool {
        let is_idle = self.running.is_none() && self.queue.is_empty() && self.recurring.is_empty();
        let is_unknown = self.started.is_none() && self.activity == Activity::Unknown && !self.awaits_probe;
        is_idle && self.unrecorded.is_empty() && is_unknown
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let running = self.running.as_ref();
        let end = running.filter(|running| !running.has_timed_out).map(|running| running.deadline);
        let monitors = self.recurring.values().filter(|monitor| monitor.may_run(self.pause));
        let monitor = monitors.map(|monitor| monitor.due).min().filter(|_| self.may_begin());
        let report = self.proposed_at.map(|proposed| proposed + REPORT_RETRY_INTERVAL);
        [end, monitor, report].into_iter().flatten().min()
    }

    pub(super) fn progress(&self, now: Instant) -> Option<CallProgress<'_>> {
        let RunningCall { number, call, since, deadline, .. } = self.running.as_ref()?;
        let limit = deadline.since(*since).saturating_sub(GRACE);
        Some(CallProgress { number: *number, call, age: now.since(*since), limit })
    }

    pub(super) fn in_flight(&self, now: Instant) -> Vec<InFlight> {
        let running = self.running.iter().filter(|running| matches!(running.cause, Cause::Queued(_)));
        let running = running.filter(|running| !running.has_timed_out).map(|it| (key(&it.call), now.since(it.since)));
        let queue = self.queue.iter().map(|queued| (key(&queued.call), now.since(queued.since)));
        let ended = self.unrecorded.iter().filter_map(|report| match report {
            Report::Operation { service, record: OperationRecord { operation, interval, .. }, .. } => {
                let service = service.clone();
                let operation = operation.clone();
                Some((OperationKey { service, operation, interval: *interval }, Duration::ZERO))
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
        let running = self.running.iter().filter(|running| !running.has_timed_out).map(|running| running.number);
        ended.chain(running).chain(self.queue.iter().map(|queued| queued.number)).collect()
    }

    pub(super) fn check(&self, name: &str) {
        let runs = self.recurring.values().filter_map(|monitor| monitor.run);
        for run in runs {
            assert!(self.runs(run), "{name}: a monitor waits for a call that does not run");
        }
        let is_busy = !self.may_begin() || self.queue.is_empty();
        assert!(is_busy, "{name}: an operation waits although no call is running");
        assert!(
            self.unrecorded.is_empty() || self.proposed_at.is_some(),
            "{name}: a result was neither recorded nor proposed"
        );
    }
}
