//! What is known about a cluster: which nodes are there, and what became of every operation on them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::score::Score;
use super::state::Incarnation;

/// Everything that is known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Whether this partition may decide for all.
    pub has_quorum: bool,
    /// Whether it could do so before: only then may it end itself for having lost that.
    pub had_quorum: bool,
    /// By name. A node that is missing here was never seen.
    pub nodes: BTreeMap<String, NodeStatus>,
}

/// Seconds since 1970, as the nodes' calendars say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Moment(pub u64);

/// What is known about a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The start of its daemon that takes part.
    pub daemon: Option<Incarnation>,
    /// How often it has begun to take part.
    #[serde(default)]
    pub joins: u64,
    /// The start of its daemon that has ended in order: it does not take part again.
    #[serde(default)]
    pub ended: Option<Incarnation>,
    /// Whether it is in the membership.
    pub is_member: bool,
    /// Whether its manager answers.
    pub has_manager: bool,
    /// How far its manager has come in joining.
    pub join: Join,
    /// Whether it is meant to be there; one that left in order is not.
    pub is_expected: bool,
    /// What was said about it until it leaves.
    pub attributes: BTreeMap<String, String>,
    /// Failures that count against services there.
    pub failures: Vec<FailureCount>,
    /// Of services that may be restarted only so often in a time: when they have failed within it.
    #[serde(default)]
    pub restarts: BTreeMap<String, Vec<Moment>>,
    /// By the name of the service. A service that is missing here was never asked for.
    pub history: BTreeMap<String, Vec<Record>>,
    /// Of a lost node: services that it may still run. None of them starts elsewhere.
    #[serde(default)]
    pub doubtful: BTreeSet<String>,
    /// Why the last failure of a service came about, as its agent said.
    pub reasons: BTreeMap<String, String>,
    /// The last call of each service whose result is known, and the daemon that did it: a result may be reported twice.
    pub calls: BTreeMap<String, (Incarnation, i64)>,
}

/// How far a node's manager has come in joining the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Join {
    /// Not there.
    #[default]
    Down,
    /// On its way.
    Pending,
    /// Takes part.
    Member,
}

/// How often an operation has failed on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureCount {
    /// Of which service.
    pub service: String,
    /// Which operation.
    pub operation: String,
    /// Its interval.
    pub interval: Duration,
    /// How often; a failed start counts like infinitely many failures.
    pub count: Score,
    /// When last.
    pub last: Option<Moment>,
}

/// What became of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// In which order a node has begun its operations.
    pub call: i64,
    /// `monitor`, `start`, `stop` and so on.
    pub operation: String,
    /// Zero for what was done once.
    pub interval: Duration,
    /// Whether the agent has answered at all.
    pub is_answered: bool,
    /// What it said.
    pub code: u8,
    /// What was expected.
    pub expected: u8,
    /// When that was first so.
    pub at: Option<Moment>,
    /// What the agent was told; `None` is taken as what the configuration says now.
    pub told: Option<Told>,
    /// Of a service that moves while it runs, the other node.
    pub peer: Option<String>,
}

/// What an agent was told, so that a change can be noticed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Told {
    /// Digest of all parameters; see [`super::digest`].
    pub digest: String,
    /// The parameters that cannot change while it runs, and their digest. With others changed it need not be stopped. `None`: none
    /// can change.
    pub fixed: Option<(BTreeSet<String>, String)>,
}

/// What agents answer.
pub mod code {
    /// It runs, or it is done.
    pub const OK: u8 = 0;
    /// Something went wrong.
    pub const FAILED: u8 = 1;
    /// The parameters make no sense there.
    pub const BAD_ARGUMENTS: u8 = 2;
    /// The agent does not know the operation.
    pub const UNIMPLEMENTED: u8 = 3;
    /// No right to do it.
    pub const NO_PERMISSION: u8 = 4;
    /// What it needs is not installed there.
    pub const NOT_INSTALLED: u8 = 5;
    /// The parameters make no sense anywhere.
    pub const NOT_CONFIGURED: u8 = 6;
    /// It does not run.
    pub const NOT_RUNNING: u8 = 7;
    /// It runs, and is promoted.
    pub const PROMOTED: u8 = 8;
    /// It is promoted, and has failed.
    pub const FAILED_PROMOTED: u8 = 9;
    /// It runs, and worse than it should.
    pub const DEGRADED: u8 = 190;
    /// It is promoted, and runs worse than it should.
    pub const DEGRADED_PROMOTED: u8 = 191;
}
