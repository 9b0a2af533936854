//! What became of fencing a node, for machines and in words.

use std::fmt;
use std::time::Duration;

use super::call::Answer;
use super::device::Verb;
use crate::state::Incarnation;
use shimai_model::time::Instant;

/// Something that others should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// A node does nothing any more.
    Confirmed(Confirmation),
    /// Nothing has helped so far, or at all.
    Failed(Failure),
    /// A device says that a node is off, and then that it is on. It cannot be relied on.
    Lied {
        /// Which device.
        device: String,
        /// About which node.
        node: String,
    },
    /// What was asked for has no object any more.
    Void {
        /// Whom it was about.
        node: String,
        /// Why.
        reason: VoidReason,
    },
    /// What was asked for is not done.
    Refused {
        /// Whom it was about.
        node: String,
        /// Why not.
        refusal: Refusal,
    },
}

/// Why fencing a node has no object any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoidReason {
    /// What was to be ended has ended: a later start was heard.
    StartedAgain(Incarnation),
    /// Who asked has thought better of it, before anything was done.
    Withdrawn,
}

/// Why something is not done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The operator has typed another name.
    Name(String),
    /// A later start is being fenced.
    OldStart(Incarnation),
    /// A device has been told to shoot.
    TooLate,
}

/// A node does nothing any more. That is said of one start of it only, and forgotten when a later one is heard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confirmation {
    /// Which node.
    pub node: String,
    /// Which start of it; `None`: it was never seen.
    pub incarnation: Option<Incarnation>,
    /// Whether its run has ended for certain. Only then may the other one of a pair go on alone.
    pub ends_the_run: bool,
    /// Who says so.
    pub proof: Proof,
    /// When the first request for it came.
    pub asked: Instant,
}

/// Who says that a node does nothing any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// These devices.
    Devices(Vec<String>),
    /// An operator, who has typed its name.
    Operator(String),
}

/// Nothing has helped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Which node.
    pub node: String,
    /// Which start of it.
    pub incarnation: Option<Incarnation>,
    /// How often everything was tried.
    pub rounds: u32,
    /// Whether that was the last time.
    pub is_final: bool,
    /// What was tried in this round.
    pub tries: Vec<Try>,
}

/// Something that was tried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Try {
    /// In which level, from 1; 0: after all levels.
    pub level: usize,
    /// With which device.
    pub device: String,
    /// What it was told.
    pub verb: Verb,
    /// What came of it.
    pub outcome: Outcome,
    /// How long it took.
    pub took: Duration,
}

/// What came of a try.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It has worked.
    Done,
    /// It has not.
    Failed(Answer),
    /// The device has said that the node is off, and then that it is on.
    Lied,
    /// There is no such device, or nobody knows how to talk to it.
    Unusable(&'static str),
}

/// What was asked for, and how it went.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Which node.
    pub node: String,
    /// Which start of it.
    pub incarnation: Option<Incarnation>,
    /// `reboot` or `off`.
    pub verb: Verb,
    /// Who has asked.
    pub by: Vec<String>,
    /// When.
    pub begun: Instant,
    /// How long it took.
    pub took: Duration,
    /// How it ended.
    pub end: End,
    /// What was tried, the latest last.
    pub tries: Vec<Try>,
}

/// How fencing a node has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The node does nothing any more.
    Confirmed(Proof),
    /// Nothing has helped.
    Failed,
    /// It has no object any more.
    Void(VoidReason),
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Confirmed(Confirmation { node, ends_the_run, proof, .. }) => {
                write!(f, "{node} is fenced, confirmed by {proof}")?;
                if *ends_the_run {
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

impl fmt::Display for Refusal {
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

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Devices(names) => f.write_str(&names.join(" and ")),
            Self::Operator(name) => write!(f, "operator {name}"),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, rounds, is_final, tries, .. } = self;
        write!(f, "{node} cannot be fenced (attempt {rounds}{})", if *is_final { ", the last one" } else { "" })?;
        for (index, tried) in tries.iter().enumerate() {
            write!(f, "{} {tried}", if index == 0 { ":" } else { ";" })?;
        }
        Ok(())
    }
}

impl fmt::Display for Try {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { level, device, verb, outcome, took } = self;
        match outcome {
            Outcome::Unusable(why) if device.is_empty() => f.write_str(why),
            Outcome::Unusable(why) => write!(f, "level {level}, {device}: {why}"),
            _ => {
                if *level > 0 {
                    write!(f, "level {level}, ")?;
                }
                write!(f, "{device} {verb}: {outcome} ({:.1} s)", took.as_secs_f64())
            }
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Failed(answer) => answer.fmt(f),
            Self::Lied => f.write_str("the device reported that the node is off, but the node is on"),
            Self::Unusable(why) => f.write_str(why),
        }
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Confirmed(proof) => write!(f, "fenced, confirmed by {proof}"),
            Self::Failed => f.write_str("failed"),
            Self::Void(reason) => reason.fmt(f),
        }
    }
}
