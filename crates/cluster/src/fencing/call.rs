//! Fence agent calls: their input, the meaning of their results, and the per-device concurrency limit.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::device::{Device, Verb};
use super::hosts::Listing;
use super::parameters::Parameters;
use shimai_model::time::Instant;

/// How long to wait for a result beyond the call's timeout. An agent that hangs in the kernel cannot be killed.
const LATE: Duration = Duration::from_secs(5);

/// The maximum number of characters kept from an agent's error message.
const WORDS_MAX: usize = 200;

/// A request to run a fence agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The id of the call, which is returned with the result.
    pub ticket: u64,
    /// The device's name.
    pub device: String,
    /// The device's agent.
    pub agent: String,
    /// The action to perform.
    pub verb: Verb,
    /// The target node, if the action has one.
    pub target: Option<String>,
    /// The agent's standard input. A value may name a file that contains a secret.
    pub input: Parameters,
    /// The call's timeout.
    pub timeout: Duration,
}

/// The result of a fence agent call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The agent exited by itself.
    Ended {
        /// Its exit code.
        code: i32,
        /// The agent's standard output.
        output: String,
        /// The agent's standard error.
        errors: String,
    },
    /// The agent timed out.
    TimedOut,
    /// The agent could not be started or did not finish, for this reason.
    Failed(String),
}

/// A node's power state, as reported by a fence agent's `status` action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    /// The node is on.
    On,
    /// The node is off.
    Off,
}

impl Answer {
    /// Whether the agent exited with 0.
    #[must_use]
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Ended { code: 0, .. })
    }

    /// Interprets the result of a `status` action; `None` if it failed.
    #[must_use]
    pub fn power(&self) -> Option<Power> {
        match self {
            Self::Ended { code: 0, .. } => Some(Power::On),
            Self::Ended { code: 2, .. } => Some(Power::Off),
            _ => None,
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ended { code: 0, .. } => f.write_str("done"),
            Self::Ended { code, output, errors } => {
                write!(f, "exit code {code}")?;
                // The last line of output usually has the final error.
                let last = |text: &str| text.lines().map(str::trim).rfind(|line| !line.is_empty()).map(str::to_owned);
                match last(errors).or_else(|| last(output)) {
                    Some(words) => write!(f, ": {}", words.chars().take(WORDS_MAX).collect::<String>()),
                    None => Ok(()),
                }
            }
            Self::TimedOut => f.write_str("timed out"),
            Self::Failed(why) => f.write_str(why),
        }
    }
}

/// Why a call was made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// To list the nodes that the device can fence.
    List,
    /// To check whether the device can fence this node.
    Ask(String),
    /// As a step in fencing this node.
    Step(String),
}

/// A queued or running call.
#[derive(Clone, Debug)]
pub(super) struct Open {
    pub(super) call: Call,
    pub(super) purpose: Purpose,
    calls_max: Option<usize>,
    /// When the agent was started; `None` while the call is queued.
    begun: Option<Instant>,
}

/// All queued and running fence agent calls.
#[derive(Clone, Debug, Default)]
pub(super) struct Calls {
    last_ticket: u64,
    running: BTreeMap<u64, Open>,
    waiting: VecDeque<Open>,
}

impl Calls {
    /// Queues a call until the device is below its concurrency limit, and returns its ticket.
    pub(super) fn add(
        &mut self,
        device: &Device,
        verb: Verb,
        target: Option<&str>,
        listing: Option<&Listing>,
        timeout: Duration,
        purpose: Purpose,
    ) -> u64 {
        self.last_ticket += 1;
        let call = Call {
            ticket: self.last_ticket,
            device: device.name.clone(),
            agent: device.agent.clone(),
            verb,
            target: target.map(str::to_owned),
            input: device.input(verb, target, listing),
            timeout,
        };
        let open = Open { call, purpose, calls_max: device.calls_max, begun: None };
        match open.purpose {
            // Fencing steps take priority over queries.
            Purpose::Step(_) => self.waiting.push_front(open),
            _ => self.waiting.push_back(open),
        }
        self.last_ticket
    }

    /// Marks the queued calls that fit within their device's limit as running, and returns them.
    pub(super) fn due(&mut self, now: Instant) -> Vec<Call> {
        let mut due = Vec::new();
        for mut open in std::mem::take(&mut self.waiting) {
            let count = self.running.values().filter(|other| other.call.device == open.call.device).count();
            if open.calls_max.is_some_and(|limit| count >= limit) {
                self.waiting.push_back(open);
                continue;
            }
            open.begun = Some(now);
            due.push(open.call.clone());
            self.running.insert(open.call.ticket, open);
        }
        due
    }

    /// Removes a finished call, and returns it with its duration. `None` if the ticket is not running.
    pub(super) fn end(&mut self, now: Instant, ticket: u64) -> Option<(Open, Duration)> {
        let open = self.running.remove(&ticket)?;
        let took = now.since(open.begun.unwrap_or(now));
        Some((open, took))
    }

    /// Drops the queued calls for `target`.
    pub(super) fn forget(&mut self, target: &str) {
        self.waiting
            .retain(|open| !matches!(&open.purpose, Purpose::Step(node) | Purpose::Ask(node) if node == target));
    }

    /// The tickets of the running calls that are past their deadline.
    pub(super) fn overdue(&self, now: Instant) -> Vec<u64> {
        let is_overdue = |open: &&Open| open.deadline().is_some_and(|deadline| deadline <= now);
        self.running.values().filter(is_overdue).map(|open| open.call.ticket).collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.running.values().filter_map(Open::deadline).min()
    }

    /// Whether the call is still queued or running.
    pub(super) fn is_open(&self, ticket: u64) -> bool {
        self.running.contains_key(&ticket) || self.waiting.iter().any(|open| open.call.ticket == ticket)
    }

    /// Asserts that no device exceeds its concurrency limit.
    pub(super) fn check(&self) {
        for open in self.running.values() {
            let count = self.running.values().filter(|other| other.call.device == open.call.device).count();
            assert!(open.calls_max.is_none_or(|limit| count <= limit), "{} is asked {count} things", open.call.device);
        }
    }
}

impl Open {
    fn deadline(&self) -> Option<Instant> {
        Some(self.begun? + self.call.timeout + LATE)
    }
}
