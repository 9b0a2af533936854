//! Calls of agents: what is asked, what an answer means, and how many a device can take at the same time.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::device::{Device, Verb};
use super::hosts::Listing;
use super::parameters::Parameters;
use shimai_model::time::Instant;

/// How much later than promised an answer may come. An agent that hangs in the kernel cannot even be killed.
const LATE: Duration = Duration::from_secs(5);

/// How much of what an agent says is kept.
const WORDS_MAX: usize = 200;

/// An agent is to be run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// Goes back with the answer.
    pub ticket: u64,
    /// The device.
    pub device: String,
    /// Its agent.
    pub agent: String,
    /// What for.
    pub verb: Verb,
    /// About which node.
    pub target: Option<String>,
    /// What the agent reads. Values may name files that have the secret.
    pub input: Parameters,
    /// How long it may take.
    pub timeout: Duration,
}

/// What became of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The agent has ended by itself.
    Ended {
        /// Its exit code.
        code: i32,
        /// What it printed.
        output: String,
        /// What it complained of.
        errors: String,
    },
    /// Its time was up.
    TimedOut,
    /// It did not run, or not to its end.
    Failed(String),
}

/// Whether a node is on, as an agent's `status` says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    /// It is.
    On,
    /// It is not.
    Off,
}

impl Answer {
    /// Whether the agent has done what it was told.
    #[must_use]
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Ended { code: 0, .. })
    }

    /// What an answer to `status` says.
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
                // The last thing that it says is what it ends with.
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
    /// To know whom the device can fence.
    List,
    /// To know whether it can fence this node.
    Ask(String),
    /// It is a step in fencing this node.
    Step(String),
}

/// A call that has no answer yet.
#[derive(Clone, Debug)]
pub(super) struct Open {
    pub(super) call: Call,
    pub(super) purpose: Purpose,
    calls_max: Option<usize>,
    /// When the agent was run, if it was.
    begun: Option<Instant>,
}

/// All calls that have no answer yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Calls {
    last_ticket: u64,
    running: BTreeMap<u64, Open>,
    waiting: VecDeque<Open>,
}

impl Calls {
    /// Asks a device, as soon as it has a hand free.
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
            // A node that is to be fenced comes before what is good to know.
            Purpose::Step(_) => self.waiting.push_front(open),
            _ => self.waiting.push_back(open),
        }
        self.last_ticket
    }

    /// Calls that can be made now.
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

    /// An answer has come; also says how long that took. `None`: nobody waits for it.
    pub(super) fn end(&mut self, now: Instant, ticket: u64) -> Option<(Open, Duration)> {
        let open = self.running.remove(&ticket)?;
        let took = now.since(open.begun.unwrap_or(now));
        Some((open, took))
    }

    /// What has not begun for this node does not begin.
    pub(super) fn forget(&mut self, target: &str) {
        self.waiting
            .retain(|open| !matches!(&open.purpose, Purpose::Step(node) | Purpose::Ask(node) if node == target));
    }

    /// Calls whose answers will not come any more.
    pub(super) fn overdue(&self, now: Instant) -> Vec<u64> {
        let is_overdue = |open: &&Open| open.deadline().is_some_and(|deadline| deadline <= now);
        self.running.values().filter(is_overdue).map(|open| open.call.ticket).collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.running.values().filter_map(Open::deadline).min()
    }

    /// Whether there will be an answer.
    pub(super) fn is_open(&self, ticket: u64) -> bool {
        self.running.contains_key(&ticket) || self.waiting.iter().any(|open| open.call.ticket == ticket)
    }

    /// No device does more than it can.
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
