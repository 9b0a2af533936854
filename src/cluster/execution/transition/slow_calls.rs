//! Decides whether the leader may drop a transition whose last running steps are slow, in order to make a new plan.
//!
//! A node must first confirm that it has the call. A request that is still on its way could otherwise start a service after
//! the next plan has placed it elsewhere.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{StepState, Transition, TransitionStep};
use crate::agents::{AgentCall, AgentClass, Native};
use crate::execution::requests::StepRequest;
use crate::execution::{InFlightQuery, NodeOperation};
use crate::status::plan::Task;
use shimai_model::time::Instant;

/// The age from which a call is slow. Waiting for a faster one costs less than another plan.
const SLOW_CALL_AGE: Duration = Duration::from_millis(500);

impl Transition {
    /// The nodes that run a slow one-off call.
    pub(crate) fn nodes_with_slow_calls(&self, now: Instant) -> impl Iterator<Item = &str> {
        let slow = self.steps.iter().filter(move |step| step.slow_call(now).is_some_and(|it| it.interval.is_zero()));
        slow.map(|step| step.description.action.node.as_str())
    }

    /// Whether a step of this service is running on this node.
    pub(crate) fn runs(&self, node: &str, service: &str) -> bool {
        let mut running = self.steps.iter().filter(|step| step.is_running()).map(|step| &step.description.action);
        running.any(|action| action.node == node && action.service == service)
    }

    /// Whether the start of a volume's copy waits while only the calls of services run. The next plan would not keep it waiting.
    pub(crate) fn delays_a_copy(&self, now: Instant) -> bool {
        let running = || self.steps.iter().filter(|step| step.is_running());
        // A recurring monitor is not tracked, so the next plan would be the same.
        let has_one_off_call = running().any(|step| step.slow_call(now).is_some_and(|it| it.interval.is_zero()));
        if !has_one_off_call || running().any(TransitionStep::is_for_volume) {
            return false;
        }
        let open = |task: Task| {
            let steps = self.steps.iter().filter(move |step| {
                step.state != StepState::Done && step.description.action.task == task && step.is_for_volume()
            });
            steps.map(|step| (&step.description.action.service, &step.description.action.node))
        };
        // A Primary restarts only after its services have stopped.
        let demoted: BTreeSet<_> = open(Task::Demote).map(|(service, _)| service).collect();
        let stopped: BTreeSet<_> = open(Task::Stop).collect();
        open(Task::Start).any(|copy| !stopped.contains(&copy) || !demoted.contains(copy.0))
    }

    /// Whether every running step is a slow monitor, or a slow call that `query` tracks until its end.
    pub(crate) fn may_be_dropped(&self, now: Instant, query: &InFlightQuery) -> bool {
        self.steps.iter().all(|step| {
            let action = &step.description.action;
            let is_notification = step.description.notice.is_some();
            let is_tracked = |call: &AgentCall| {
                query.operations().any(|(node, it)| {
                    node == action.node && it.key.service == call.service && it.key.operation == call.operation
                })
            };
            match step.state {
                StepState::Running { .. } => {
                    step.slow_call(now).is_some_and(|it| !it.interval.is_zero() || is_tracked(it))
                }
                // The next plan might not repeat these steps.
                StepState::Waiting => self.abort.is_some() || !(is_notification || action.task == Task::MigrateFrom),
                StepState::Done => true,
            }
        })
    }
}

impl TransitionStep {
    fn call(&self) -> Option<&AgentCall> {
        let (StepRequest::Node(operation) | StepRequest::RoleChange(operation)) = &self.request else { return None };
        let NodeOperation::Call { call, .. } = operation else { return None };
        Some(call)
    }

    fn is_for_volume(&self) -> bool {
        self.call().is_some_and(|call| call.name().is_ok_and(|name| name.class == AgentClass::Native(Native::Volume)))
    }

    fn slow_call(&self, now: Instant) -> Option<&AgentCall> {
        let StepState::Running { since, .. } = self.state else { return None };
        self.call().filter(|_| now.since(since) >= SLOW_CALL_AGE)
    }
}
