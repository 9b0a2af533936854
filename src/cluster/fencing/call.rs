//! Fence agent calls: their input, the meaning of their results, and the per-device concurrency limit.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::device::{FenceDevice, FenceVerb};
use super::hosts::PlugList;
use super::parameters::FenceParameters;
use shimai_model::time::Instant;

/// How long to wait for a result beyond the call's timeout. An agent that hangs in the kernel cannot be killed.
const RESULT_GRACE: Duration = Duration::from_secs(5);

/// The maximum number of characters kept from an agent's error message.
const MESSAGE_LENGTH_MAX: usize = 200;

/// A request to run a fence agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceCall {
    /// The id of the call, which is returned with the result.
    pub ticket: u64,
    /// The device's name.
    pub device: String,
    /// The device's agent.
    pub agent: String,
    /// The action to perform.
    pub verb: FenceVerb,
    /// The target node, if the action has one.
    pub target: Option<String>,
    /// The agent's standard input. A value may name a file that contains a secret.
    pub input: FenceParameters,
    /// The call's timeout.
    pub timeout: Duration,
}

/// The result of a fence agent call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FenceResult {
    /// The agent exited by itself.
    Ended {
        /// The fence agent's exit code.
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
pub enum PowerState {
    /// The node is on.
    On,
    /// The node is off.
    Off,
}

impl FenceResult {
    /// Whether the agent exited with 0.
    #[must_use]
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Ended { code: 0, .. })
    }

    /// Interprets the result of a `status` action; `None` if it failed.
    #[must_use]
    pub fn power(&self) -> Option<PowerState> {
        match self {
            Self::Ended { code: 0, .. } => Some(PowerState::On),
            Self::Ended { code: 2, .. } => Some(PowerState::Off),
            _ => None,
        }
    }
}

impl fmt::Display for FenceResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ended { code: 0, .. } => f.write_str("done"),
            Self::Ended { code, output, errors } => {
                write!(f, "exit code {code}")?;
                // The last line of output usually has the final error.
                let last = |text: &str| text.lines().map(str::trim).rfind(|line| !line.is_empty()).map(str::to_owned);
                match last(errors).or_else(|| last(output)) {
                    Some(message) => write!(f, ": {}", message.chars().take(MESSAGE_LENGTH_MAX).collect::<String>()),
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
pub(super) enum CallPurpose {
    /// To list the nodes that the device can fence.
    List,
    /// To check whether the device can fence this node.
    CheckTarget(String),
    /// As a step in fencing this node.
    Step(String),
}

/// A queued or running call.
#[derive(Clone, Debug)]
pub(super) struct PendingCall {
    pub(super) call: FenceCall,
    pub(super) purpose: CallPurpose,
    calls_max: Option<usize>,
    /// When the agent was started; `None` while the call is queued.
    started_at: Option<Instant>,
}

/// All queued and running fence agent calls.
#[derive(Clone, Debug, Default)]
pub(super) struct CallQueue {
    last_ticket: u64,
    running: BTreeMap<u64, PendingCall>,
    waiting: VecDeque<PendingCall>,
}

impl CallQueue {
    /// Queues a call until the device is below its concurrency limit, and returns its ticket.
    pub(super) fn add(
        &mut self,
        device: &FenceDevice,
        verb: FenceVerb,
        target: Option<&str>,
        listing: Option<&PlugList>,
        timeout: Duration,
        purpose: CallPurpose,
    ) -> u64 {
        self.last_ticket += 1;
        let call = FenceCall {
            ticket: self.last_ticket,
            device: device.name.clone(),
            agent: device.agent.clone(),
            verb,
            target: target.map(str::to_owned),
            input: device.input(verb, target, listing),
            timeout,
        };
        let pending = PendingCall { call, purpose, calls_max: device.calls_max, started_at: None };
        match pending.purpose {
            // Fencing steps take priority over queries.
            CallPurpose::Step(_) => self.waiting.push_front(pending),
            _ => self.waiting.push_back(pending),
        }
        self.last_ticket
    }

    /// Marks the queued calls that fit within their device's limit as running, and returns them.
    pub(super) fn start_due(&mut self, now: Instant) -> Vec<FenceCall> {
        let mut due = Vec::new();
        for mut pending in std::mem::take(&mut self.waiting) {
            let count = self.running.values().filter(|other| other.call.device == pending.call.device).count();
            if pending.calls_max.is_some_and(|limit| count >= limit) {
                self.waiting.push_back(pending);
                continue;
            }
            pending.started_at = Some(now);
            due.push(pending.call.clone());
            self.running.insert(pending.call.ticket, pending);
        }
        due
    }

    /// Removes a finished call, and returns it with its duration. `None` if the ticket is not running.
    pub(super) fn end(&mut self, now: Instant, ticket: u64) -> Option<(PendingCall, Duration)> {
        let pending = self.running.remove(&ticket)?;
        let took = now.since(pending.started_at.unwrap_or(now));
        Some((pending, took))
    }

    /// Drops the queued calls for `target`.
    pub(super) fn cancel_queued(&mut self, target: &str) {
        self.waiting
            .retain(|pending| !matches!(&pending.purpose, CallPurpose::Step(node) | CallPurpose::CheckTarget(node) if node == target));
    }

    /// The tickets of the running calls that are past their deadline.
    pub(super) fn overdue(&self, now: Instant) -> Vec<u64> {
        let is_overdue = |pending: &&PendingCall| pending.deadline().is_some_and(|deadline| deadline <= now);
        self.running.values().filter(is_overdue).map(|pending| pending.call.ticket).collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.running.values().filter_map(PendingCall::deadline).min()
    }

    /// Whether the call is still queued or running.
    pub(super) fn is_pending(&self, ticket: u64) -> bool {
        self.running.contains_key(&ticket) || self.waiting.iter().any(|pending| pending.call.ticket == ticket)
    }

    /// Asserts that no device exceeds its concurrency limit.
    pub(super) fn check(&self) {
        for pending in self.running.values() {
            let count = self.running.values().filter(|other| other.call.device == pending.call.device).count();
            assert!(
                pending.calls_max.is_none_or(|limit| count <= limit),
                "{} has {count} concurrent calls, above its limit",
                pending.call.device
            );
        }
    }
}

impl PendingCall {
    fn deadline(&self) -> Option<Instant> {
        Some(self.started_at? + self.call.timeout + RESULT_GRACE)
    }
}
