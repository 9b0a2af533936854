//! One node that is being fenced: who wants it, what was tried, and where it stands.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::machine::Request;
use super::report::{End, Record, Try};
use super::steps::{Step, Wish};
use shimai_model::time::Instant;

/// Tries that are remembered of a node that cannot be fenced.
const TRIES_MAX: usize = 50;

/// A node that is being fenced, or let in.
#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) request: Request,
    /// Who has asked.
    by: Vec<String>,
    /// When the first one did.
    pub(super) begun: Instant,
    pub(super) round: u32,
    tries: Vec<Try>,
    /// Where the tries of this round begin.
    round_start: usize,
    /// Whether a device was told to shoot: from then on nobody knows how the node is.
    pub(super) has_shot: bool,
    /// Nobody wants it any more: the round that has begun is the last.
    pub(super) is_withdrawn: bool,
    /// Devices that are to switch on what they may have switched off.
    pub(super) cut: Vec<String>,
    /// How it has ended, if only the way back is left.
    pub(super) end: Option<End>,
    pub(super) stage: Stage,
}

/// Where it stands.
#[derive(Clone, Debug)]
pub(super) enum Stage {
    /// Devices are asked whether they can fence the node. `known`: those that have said so.
    Asking { open: BTreeSet<u64>, known: BTreeSet<String> },
    /// A level does its work.
    Level(Progress),
    /// The node is known to be off, or nobody minds any more; devices switch it on again.
    Returning { rest: VecDeque<String>, ticket: Option<u64> },
    /// Nothing has helped; everything is tried again then.
    Resting { until: Instant },
}

/// How far a level has come.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub(super) levels: Vec<Vec<String>>,
    /// The level that does its work.
    pub(super) index: usize,
    /// What is left to do; the first one is being done.
    pub(super) steps: VecDeque<Step>,
    pub(super) doing: Doing,
    pub(super) tries_left: u32,
    pub(super) time_left: Duration,
    /// Whether a device that ends runs has been asked, and says that the node is off.
    pub(super) ends_the_run: bool,
}

/// How the first step is being done.
#[derive(Clone, Copy, Debug)]
pub(super) enum Doing {
    /// Not yet.
    Waiting { until: Instant },
    /// An agent has been told.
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

    /// Somebody else wants the same.
    pub(super) fn join(&mut self, request: Request) {
        if !self.by.contains(&request.by) {
            self.by.push(request.by);
        }
        self.request.is_persistent |= request.is_persistent;
        self.is_withdrawn = false;
        if request.wish == Wish::Off {
            // It stays off for who wants that, and who wanted a reboot has no more to fear either.
            self.request.wish = Wish::Off;
        }
    }

    /// Whether only the way back is left.
    pub(super) const fn is_confirmed(&self) -> bool {
        self.end.is_some()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Resting { until } | Stage::Level(Progress { doing: Doing::Waiting { until }, .. }) => Some(*until),
            _ => None,
        }
    }

    /// The answers that it waits for.
    pub(super) fn tickets(&self) -> impl Iterator<Item = u64> {
        let (one, many) = match &self.stage {
            Stage::Asking { open, .. } => (None, Some(open)),
            Stage::Level(Progress { doing: Doing::Running { ticket }, .. }) => (Some(*ticket), None),
            Stage::Returning { ticket, .. } => (*ticket, None),
            _ => (None, None),
        };
        one.into_iter().chain(many.into_iter().flatten().copied())
    }

    /// What is left of it; nothing if it was replaced before it had ended.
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

    /// In words, for those who wait.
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

    /// All tries that are remembered.
    pub(super) fn tries(&self) -> &[Try] {
        &self.tries
    }

    /// All levels are tried from now on.
    pub(super) fn begin_round(&mut self) {
        self.round += 1;
        self.round_start = self.tries.len();
    }

    /// What was tried since then.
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
