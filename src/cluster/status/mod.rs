//! The cluster status: the membership of the nodes, and the history of operations on them.

mod node_state;
pub mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::node_state::NodeState;
pub use crate::configuration::date::Timestamp;
use crate::configuration::score::Score;
use shimai_model::member::Incarnation;

/// The status of the cluster, which is the scheduler's input along with the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Whether this partition has quorum.
    pub has_quorum: bool,
    /// Whether this partition had quorum before. Only then may it fence itself for losing it.
    pub had_quorum: bool,
    /// The status of each node, by name. A node without an entry was never seen.
    pub nodes: BTreeMap<String, NodeStatus>,
}

/// The status of one node: membership, transient attributes, failures and operation history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The incarnation of the daemon that joined.
    pub daemon: Option<Incarnation>,
    /// How often the node has joined.
    #[serde(default)]
    pub joins: u64,
    /// The incarnation that shut down gracefully. It is not admitted again.
    #[serde(default)]
    pub ended: Option<Incarnation>,
    /// Whether the node is in the current membership.
    pub is_member: bool,
    /// Whether the node's cluster manager responds.
    pub has_manager: bool,
    /// The join state of the node's cluster manager.
    pub join: JoinState,
    /// Whether the node is expected to be up. False after it has left cleanly.
    pub is_expected: bool,
    /// The transient node attributes, which last until the node leaves.
    pub attributes: BTreeMap<String, String>,
    /// The fail counts of services on the node.
    pub failures: Vec<FailureCount>,
    /// For services with a restart limit, the times of their failures within the window.
    #[serde(default)]
    pub restarts: BTreeMap<String, Vec<Timestamp>>,
    /// The operation history, by service name. A service without an entry has not been probed.
    pub history: BTreeMap<String, Vec<OperationRecord>>,
    /// For a lost node, the services that it may still run. They are not started elsewhere.
    #[serde(default)]
    pub doubtful: BTreeSet<String>,
    /// The agent's exit reason for the last failure of each service.
    pub reasons: BTreeMap<String, String>,
    /// Per service, the incarnation and call number of the last result, used to detect duplicate reports.
    pub calls: BTreeMap<String, (Incarnation, i64)>,
}

/// The join state of a node's cluster manager.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinState {
    /// The manager is not in the cluster.
    #[default]
    Down,
    /// The manager is joining.
    Pending,
    /// The manager has joined.
    Member,
}

/// How often an operation has failed on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureCount {
    /// The service's name.
    pub service: String,
    /// The operation that failed.
    pub operation: String,
    /// The operation's interval.
    pub interval: Duration,
    /// The fail count. A failed stop, or a fatal start failure, makes it `INFINITY`.
    pub count: Score,
    /// When the operation last failed.
    pub last: Option<Timestamp>,
}

/// The result of one operation, as kept in a node's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationRecord {
    /// The call number, which gives the order in which the node started its operations.
    pub call: i64,
    /// `monitor`, `start`, `stop` and so on.
    pub operation: String,
    /// The interval of a recurring operation, or zero for a one-off operation.
    pub interval: Duration,
    /// Whether the agent returned an exit code. False after a timeout, for example.
    pub is_answered: bool,
    /// The agent's exit code.
    pub code: u8,
    /// The expected exit code.
    pub expected: u8,
    /// When the operation first had this result.
    pub at: Option<Timestamp>,
    /// The digests of the call's parameters. If `None`, they are assumed to match the current configuration.
    pub told: Option<ParameterDigests>,
    /// For a live migration, the other node.
    pub peer: Option<String>,
}

/// The digests of the parameters that an agent was called with, used to detect configuration changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParameterDigests {
    /// Digest of all parameters; see [`crate::configuration::digest`].
    pub digest: String,
    /// The names and digest of the parameters whose change needs a restart. The others can be reloaded; `None` means
    /// that none can.
    pub fixed: Option<(BTreeSet<String>, String)>,
}

/// The OCF exit codes of resource agents.
pub mod code {
    /// The operation succeeded, or the service is running.
    pub const OK: u8 = 0;
    /// A generic error.
    pub const FAILED: u8 = 1;
    /// The parameters are invalid on this node.
    pub const BAD_ARGUMENTS: u8 = 2;
    /// The agent does not implement the operation.
    pub const UNIMPLEMENTED: u8 = 3;
    /// The agent has insufficient privileges.
    pub const NO_PERMISSION: u8 = 4;
    /// Required software is not installed on this node.
    pub const NOT_INSTALLED: u8 = 5;
    /// The parameters are invalid on every node.
    pub const NOT_CONFIGURED: u8 = 6;
    /// The service is cleanly stopped.
    pub const NOT_RUNNING: u8 = 7;
    /// The service is running and promoted.
    pub const PROMOTED: u8 = 8;
    /// The service has failed in the Promoted role.
    pub const FAILED_PROMOTED: u8 = 9;
    /// The built-in agent `mount` or `disk` could not stop, and has left the volume usable. OCF has no such code.
    pub const BUSY: u8 = 16;
    /// The service is running but degraded.
    pub const DEGRADED: u8 = 190;
    /// The service is promoted but degraded.
    pub const DEGRADED_PROMOTED: u8 = 191;
}

/// The record that shows a service's role: its last one-off operation. A cleanup can overtake the result of a recurring monitor.
/// That result then takes the place of a probe, because the scheduler probes no service that has a history.
pub(crate) fn last_action(records: &[OperationRecord]) -> Option<&OperationRecord> {
    records.iter().rfind(|record| record.interval.is_zero()).or(records.last())
}

/// Whether the history shows that the service is, or may be, running.
pub(crate) fn is_active(records: &[OperationRecord]) -> bool {
    last_action(records).is_some_and(|record| {
        let has_left = matches!(record.operation.as_str(), "stop" | "migrate_to") && record.code == code::OK;
        record.code != code::NOT_RUNNING && !has_left
    })
}
