//! The state of one fencing operation: its requesters, its attempts and its progress.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::machine::FenceRequest;
use super::report::{Attempt, FenceOutcome, FenceRecord};
use super::steps::{FenceAction, FenceStep};
use shimai_model::time::Instant;

/// The maximum number of attempts that are remembered for one operation.
const ATTEMPTS_MAX: usize = 50;

/// The fencing or unfencing of one node, while it is in progress.
#[derive(Clone, Debug)]
pub(super) struct FenceOperation {
    pub(super) request: FenceRequest,
    /// The names of the requesters.
    requesters: Vec<String>,
    /// When the first request arrived.
    pub(super) started_at: Instant,
    pub(super) pass: u32,
    attempts: Vec<Attempt>,
    /// The index in `attempts` at which the current pass through the levels starts.
    pass_start: usize,
    /// Whether a fence action was issued. From then on the node's state is unknown.
    pub(super) has_issued_action: bool,
    /// Whether the request was withdrawn, which makes the current pass the last.
    pub(super) is_withdrawn: bool,
    /// The devices that may have switched the node off and must switch it on again.
    pub(super) switched_off: Vec<String>,
    /// The outcome, once it is decided and only the power-on remains.
    pub(super) end: Option<FenceOutcome>,
    pub(super) stage: OperationStage,
}

/// The current stage of a fencing operation.
#[derive(Clone, Debug)]
pub(super) enum OperationStage {
    /// Devices are being asked whether they can fence the node. `pending` has the pending calls, and `known` the devices
    /// that can.
    Querying { pending: BTreeSet<u64>, known: BTreeSet<String> },
    /// A fencing level is being tried.
    Level(LevelProgress),
    /// The node is confirmed off, or fencing is no longer needed, and devices are switching it on again.
    PoweringOn { remaining: VecDeque<String>, ticket: Option<u64> },
    /// All levels have failed, and are retried at `until`.
    Backoff { until: Instant },
}

/// The progress within a fencing level.
#[derive(Clone, Debug)]
pub(super) struct LevelProgress {
    pub(super) levels: Vec<Vec<String>>,
    /// The index of the current level.
    pub(super) index: usize,
    /// The remaining steps. The first is the current one.
    pub(super) steps: VecDeque<FenceStep>,
    pub(super) step_state: FenceStepState,
    pub(super) attempts_left: u32,
    pub(super) time_left: Duration,
    /// The longest wait for the target's own fencing, before the level's first fence action.
    pub(super) race_delay: Duration,
    /// Whether a power fence device has verified that the node is off.
    pub(super) is_powered_off: bool,
}

/// The state of the current step.
#[derive(Clone, Copy, Debug)]
pub(super) enum FenceStepState {
    /// The step is delayed until this time.
    Waiting { until: Instant },
    /// The agent call is queued or running.
    Running { ticket: u64 },
}

impl FenceOperation {
    pub(super) fn new(now: Instant, request: FenceRequest) -> Self {
        Self {
            requesters: vec![request.by.clone()],
            request,
            started_at: now,
            pass: 0,
            attempts: Vec::new(),
            pass_start: 0,
            has_issued_action: false,
            is_withdrawn: false,
            switched_off: Vec::new(),
            end: None,
            stage: OperationStage::Backoff { until: now },
        }
    }

    /// Merges another request for the same node into this operation.
    pub(super) fn merge(&mut self, request: FenceRequest) {
        if !self.requesters.contains(&request.by) {
            self.requesters.push(request.by);
        }
        self.request.is_persistent |= request.is_persistent;
        self.is_withdrawn = false;
        if request.action == FenceAction::Off {
            // `Off` wins: it also gives a requester of a reboot all the safety that it needs.
            self.request.action = FenceAction::Off;
        }
    }

    /// Whether the outcome is decided and only the power-on remains.
    pub(super) const fn is_confirmed(&self) -> bool {
        self.end.is_some()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        match &self.stage {
            OperationStage::Backoff { until }
            | OperationStage::Level(LevelProgress { step_state: FenceStepState::Waiting { until }, .. }) => {
                Some(*until)
            }
            _ => None,
        }
    }

    /// The tickets of the calls that the operation is waiting for.
    pub(super) fn tickets(&self) -> impl Iterator<Item = u64> {
        let (one, many) = match &self.stage {
            OperationStage::Querying { pending, .. } => (None, Some(pending)),
            OperationStage::Level(LevelProgress { step_state: FenceStepState::Running { ticket }, .. }) => {
                (Some(*ticket), None)
            }
            OperationStage::PoweringOn { ticket, .. } => (*ticket, None),
            _ => (None, None),
        };
        one.into_iter().chain(many.into_iter().flatten().copied())
    }

    /// Converts the operation into a history record; `None` if it was replaced before it had an outcome.
    pub(super) fn into_record(self, now: Instant, end: Option<FenceOutcome>) -> Option<FenceRecord> {
        let FenceRequest { node, incarnation, action, .. } = self.request;
        let end = self.end.or(end)?;
        let took = now.since(self.started_at);
        Some(FenceRecord {
            node,
            incarnation,
            verb: action.verb(),
            by: self.requesters,
            begun: self.started_at,
            took,
            end,
            tries: self.attempts,
        })
    }

    /// Describes the operation's progress for the status display.
    pub(super) fn describe(&self, now: Instant) -> String {
        let place = match &self.stage {
            OperationStage::Querying { .. } => "checking which devices can fence it".to_owned(),
            OperationStage::PoweringOn { .. } => "it is off and is being powered on again".to_owned(),
            OperationStage::Backoff { until } => format!("retrying in {} s", until.since(now).as_secs()),
            OperationStage::Level(progress) => {
                let step = progress.steps.front().map(|step| format!("{} {}", step.device, step.task.verb()));
                let wait = match progress.step_state {
                    FenceStepState::Waiting { until } => format!(" in {} s", until.since(now).as_secs()),
                    FenceStepState::Running { .. } => String::new(),
                };
                format!("level {}: {}{wait}", progress.index + 1, step.unwrap_or_default())
            }
        };
        let verb = self.request.action.verb();
        let requesters = self.requesters.join(", ");
        format!(
            "{verb} for {} s, requested by {requesters}; attempt {}, {place}",
            now.since(self.started_at).as_secs(),
            self.pass
        )
    }

    /// All remembered attempts.
    pub(super) fn attempts(&self) -> &[Attempt] {
        &self.attempts
    }

    /// Starts a new pass through all levels.
    pub(super) fn begin_pass(&mut self) {
        self.pass += 1;
        self.pass_start = self.attempts.len();
    }

    /// The attempts of the current pass.
    pub(super) fn attempts_of_pass(&self) -> Vec<Attempt> {
        self.attempts[self.pass_start..].to_vec()
    }

    pub(super) fn record_attempt(&mut self, attempt: Attempt) {
        self.attempts.push(attempt);
        if self.attempts.len() > ATTEMPTS_MAX {
            self.attempts.remove(0);
            self.pass_start = self.pass_start.saturating_sub(1);
        }
    }
}
