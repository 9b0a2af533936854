//! The state of one fencing operation: its requesters, its attempts and its progress.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::machine::Request;
use super::report::{End, Record, Try};
use super::steps::{Step, Wish};
use shimai_model::time::Instant;

/// The maximum number of attempts that are remembered for one operation.
const TRIES_MAX: usize = 50;

/// The fencing or unfencing of one node, while it is in progress.
#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) request: Request,
    /// The names of the requesters.
    by: Vec<String>,
    /// When the first request arrived.
    pub(super) begun: Instant,
    pub(super) round: u32,
    tries: Vec<Try>,
    /// The index in `tries` at which the current pass through the levels starts.
    round_start: usize,
    /// Whether a fence action was issued. From then on the node's state is unknown.
    pub(super) has_shot: bool,
    /// Whether the request was withdrawn, which makes the current pass the last.
    pub(super) is_withdrawn: bool,
    /// The devices that may have switched the node off and must switch it on again.
    pub(super) cut: Vec<String>,
    /// The outcome, once it is decided and only the power-on remains.
    pub(super) end: Option<End>,
    pub(super) stage: Stage,
}

/// The current stage of a fencing operation.
#[derive(Clone, Debug)]
pub(super) enum Stage {
    /// Devices are being asked whether they can fence the node. `open` has the pending calls, and `known` the devices
    /// that can.
    Asking { open: BTreeSet<u64>, known: BTreeSet<String> },
    /// A fencing level is being tried.
    Level(Progress),
    /// The node is confirmed off, or fencing is no longer needed, and devices are switching it on again.
    Returning { rest: VecDeque<String>, ticket: Option<u64> },
    /// All levels have failed, and are retried at `until`.
    Resting { until: Instant },
}

/// The progress within a fencing level.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub(super) levels: Vec<Vec<String>>,
    /// The index of the current level.
    pub(super) index: usize,
    /// The remaining steps. The first is the current one.
    pub(super) steps: VecDeque<Step>,
    pub(super) doing: Doing,
    pub(super) tries_left: u32,
    pub(super) time_left: Duration,
    /// Whether a power fence device has verified that the node is off.
    pub(super) ends_the_run: bool,
}

/// The state of the current step.
#[derive(Clone, Copy, Debug)]
pub(super) enum Doing {
    /// The step is delayed until this time.
    Waiting { until: Instant },
    /// The agent call is queued or running.
    Running { ticket: u64 },
}

impl Case {
    pub(super) fn new(now: Instant, request: Request) -> Self {
        Self {
            by: vec![request.by.clone()],
            request,
            begun: now,
            round: 0,
            tries: Vec::new(),
            round_start: 0,
            has_shot: false,
            is_withdrawn: false,
            cut: Vec::new(),
            end: None,
            stage: Stage::Resting { until: now },
        }
    }

    /// Merges another request for the same node into this operation.
    pub(super) fn join(&mut self, request: Request) {
        if !self.by.contains(&request.by) {
            self.by.push(request.by);
        }
        self.request.is_persistent |= request.is_persistent;
        self.is_withdrawn = false;
        if request.wish == Wish::Off {
            // `Off` wins: it also gives a requester of a reboot all the safety that it needs.
            self.request.wish = Wish::Off;
        }
    }

    /// Whether the outcome is decided and only the power-on remains.
    pub(super) const fn is_confirmed(&self) -> bool {
        self.end.is_some()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Resting { until } | Stage::Level(Progress { doing: Doing::Waiting { until }, .. }) => Some(*until),
            _ => None,
        }
    }

    /// The tickets of the calls that the operation is waiting for.
    pub(super) fn tickets(&self) -> impl Iterator<Item = u64> {
        let (one, many) = match &self.stage {
            Stage::Asking { open, .. } => (None, Some(open)),
            Stage::Level(Progress { doing: Doing::Running { ticket }, .. }) => (Some(*ticket), None),
            Stage::Returning { ticket, .. } => (*ticket, None),
            _ => (None, None),
        };
        one.into_iter().chain(many.into_iter().flatten().copied())
    }

    /// Converts the operation into a history record; `None` if it was replaced before it had an outcome.
    pub(super) fn into_record(self, now: Instant, end: Option<End>) -> Option<Record> {
        let Request { node, incarnation, wish, .. } = self.request;
        let end = self.end.or(end)?;
        let took = now.since(self.begun);
        Some(Record {
            node,
            incarnation,
            verb: wish.verb(),
            by: self.by,
            begun: self.begun,
            took,
            end,
            tries: self.tries,
        })
    }

    /// Describes the operation's progress for the status display.
    pub(super) fn words(&self, now: Instant) -> String {
        let place = match &self.stage {
            Stage::Asking { .. } => "checking which devices can fence it".to_owned(),
            Stage::Returning { .. } => "it is off and is being powered on again".to_owned(),
            Stage::Resting { until } => format!("retrying in {} s", until.since(now).as_secs()),
            Stage::Level(progress) => {
                let step = progress.steps.front().map(|step| format!("{} {}", step.device, step.task.verb()));
                let wait = match progress.doing {
                    Doing::Waiting { until } => format!(" in {} s", until.since(now).as_secs()),
                    Doing::Running { .. } => String::new(),
                };
                format!("level {}: {}{wait}", progress.index + 1, step.unwrap_or_default())
            }
        };
        let (verb, by) = (self.request.wish.verb(), self.by.join(", "));
        format!("{verb} for {} s, requested by {by}; attempt {}, {place}", now.since(self.begun).as_secs(), self.round)
    }

    /// All remembered attempts.
    pub(super) fn tries(&self) -> &[Try] {
        &self.tries
    }

    /// Starts a new pass through all levels.
    pub(super) fn begin_round(&mut self) {
        self.round += 1;
        self.round_start = self.tries.len();
    }

    /// The attempts of the current pass.
    pub(super) fn tries_of_round(&self) -> Vec<Try> {
        self.tries[self.round_start..].to_vec()
    }

    pub(super) fn note(&mut self, tried: Try) {
        self.tries.push(tried);
        if self.tries.len() > TRIES_MAX {
            self.tries.remove(0);
            self.round_start = self.round_start.saturating_sub(1);
        }
    }
}
