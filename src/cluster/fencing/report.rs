//! The results of fencing operations, and their messages.

use std::fmt;
use std::time::Duration;

use super::call::FenceResult;
use super::device::FenceVerb;
use shimai_model::member::Incarnation;
use shimai_model::time::Instant;

/// A result that the fencing state machine reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceReport {
    /// A node is confirmed as fenced.
    Confirmed(Confirmation),
    /// A pass through all levels has failed. It may be retried.
    Failed(FenceFailure),
    /// A device reported a successful `off`, but its `status` shows the node as on. It is unreliable.
    Lied {
        /// The unreliable device.
        device: String,
        /// The target node.
        node: String,
    },
    /// A fencing operation has become obsolete and was abandoned.
    Void {
        /// The target node.
        node: String,
        /// Why the operation is obsolete.
        reason: VoidReason,
    },
    /// A request, withdrawal or operator confirmation was refused.
    Refused {
        /// The target node.
        node: String,
        /// Why it was refused.
        refusal: FenceRefusal,
    },
}

/// Why a fencing operation has become obsolete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoidReason {
    /// A later incarnation was seen, so the targeted one has already ended.
    StartedAgain(Incarnation),
    /// The requester withdrew it while no device was acting.
    Withdrawn,
}

/// Why the fencing state machine refuses an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceRefusal {
    /// The name that the operator typed is not the node's.
    Name(String),
    /// The request is for an old incarnation, and this later one is being fenced.
    OldStart(Incarnation),
    /// The request cannot be withdrawn, because a device is already fencing the node.
    TooLate,
}

/// The confirmation that a node is fenced. It applies to one incarnation, and is removed when a later one is seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confirmation {
    /// The fenced node.
    pub node: String,
    /// The fenced incarnation; `None` if the node was never seen.
    pub incarnation: Option<Incarnation>,
    /// Whether the node is certainly powered off. Two-node failover requires this.
    pub ends_the_run: bool,
    /// The source of the confirmation.
    pub proof: ConfirmationSource,
    /// When the first fencing request arrived.
    pub asked: Instant,
}

/// The source of a fencing confirmation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfirmationSource {
    /// The devices of the level that succeeded.
    Devices(Vec<String>),
    /// The named operator, who confirmed by typing the node's name.
    Operator(String),
}

/// A failed pass through all fencing levels of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceFailure {
    /// The target node.
    pub node: String,
    /// The target's incarnation.
    pub incarnation: Option<Incarnation>,
    /// The number of passes so far.
    pub rounds: u32,
    /// Whether no retry follows.
    pub is_final: bool,
    /// The attempts of this pass.
    pub tries: Vec<Attempt>,
}

/// One attempt of a fence action on one device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The level, from 1. It is 0 for an attempt outside the levels, such as the power-on.
    pub level: usize,
    /// The device's name.
    pub device: String,
    /// The action that was run.
    pub verb: FenceVerb,
    /// The attempt's outcome.
    pub outcome: AttemptOutcome,
    /// The attempt's duration.
    pub took: Duration,
}

/// The outcome of one attempt of a fence action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The action succeeded.
    Done,
    /// The action failed, with this agent result.
    Failed(FenceResult),
    /// The device reported a successful `off`, but its `status` shows the node as on.
    Lied,
    /// The device does not exist or cannot be used, for this reason.
    Unusable(&'static str),
}

/// A finished fencing operation in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceRecord {
    /// The target node.
    pub node: String,
    /// The target's incarnation.
    pub incarnation: Option<Incarnation>,
    /// The requested fence action: `reboot` or `off`.
    pub verb: FenceVerb,
    /// The names of the requesters.
    pub by: Vec<String>,
    /// When the operation started.
    pub begun: Instant,
    /// The operation's duration.
    pub took: Duration,
    /// The operation's outcome.
    pub end: FenceOutcome,
    /// The attempts, oldest first.
    pub tries: Vec<Attempt>,
}

/// The outcome of a fencing operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceOutcome {
    /// The node is confirmed as fenced.
    Confirmed(ConfirmationSource),
    /// Every fencing level failed, so the node was not fenced.
    Failed,
    /// The operation became obsolete.
    Void(VoidReason),
}

impl fmt::Display for FenceReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Confirmed(Confirmation { node, ends_the_run: is_powered_off, proof: source, .. }) => {
                write!(f, "{node} is fenced, confirmed by {source}")?;
                if *is_powered_off {
                    Ok(())
                } else {
                    f.write_str("; the node may still be running, so this does not allow a two-node failover")
                }
            }
            Self::Failed(failure) => failure.fmt(f),
            Self::Lied { device, node } => {
                write!(f, "device {device} is unreliable: it reported that it powered off {node}, but {node} is on")
            }
            Self::Void { node, reason } => write!(f, "{node} is not fenced: {reason}"),
            Self::Refused { node, refusal } => write!(f, "{node}: {refusal}"),
        }
    }
}

impl fmt::Display for VoidReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StartedAgain(incarnation) => write!(f, "its daemon has restarted ({incarnation})"),
            Self::Withdrawn => f.write_str("the request was cancelled before any device acted"),
        }
    }
}

impl fmt::Display for FenceRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(typed) => write!(f, "type the node's name to confirm that it is off; you typed {typed:?}"),
            Self::OldStart(latest) => {
                write!(f, "its incarnation {latest} is being fenced, which is later than the one in the request")
            }
            Self::TooLate => f.write_str("a device is already fencing it"),
        }
    }
}

impl fmt::Display for ConfirmationSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Devices(names) => f.write_str(&names.join(" and ")),
            Self::Operator(name) => write!(f, "operator {name}"),
        }
    }
}

impl fmt::Display for FenceFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, rounds: passes, is_final, tries: attempts, .. } = self;
        write!(f, "{node} cannot be fenced (attempt {passes}{})", if *is_final { ", the last one" } else { "" })?;
        for (index, attempt) in attempts.iter().enumerate() {
            write!(f, "{} {attempt}", if index == 0 { ":" } else { ";" })?;
        }
        Ok(())
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { level, device, verb, outcome, took } = self;
        match outcome {
            AttemptOutcome::Unusable(why) if device.is_empty() => f.write_str(why),
            AttemptOutcome::Unusable(why) => write!(f, "level {level}, {device}: {why}"),
            _ => {
                if *level > 0 {
                    write!(f, "level {level}, ")?;
                }
                write!(f, "{device} {verb}: {outcome} ({:.1} s)", took.as_secs_f64())
            }
        }
    }
}

impl fmt::Display for AttemptOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Failed(result) => result.fmt(f),
            Self::Lied => f.write_str("the device reported that the node is off, but the node is on"),
            Self::Unusable(why) => f.write_str(why),
        }
    }
}

impl fmt::Display for FenceOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Confirmed(source) => write!(f, "fenced, confirmed by {source}"),
            Self::Failed => f.write_str("failed"),
            Self::Void(reason) => reason.fmt(f),
        }
    }
}
