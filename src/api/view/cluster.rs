//! Members, operations and health.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::AttachmentView;
use crate::{ApiError, Id};

/// The members and the attachments, as one daemon knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ClusterView {
    /// The node whose daemon replies.
    pub node: String,
    /// Whether that node has cluster state. The fields below are empty without it, or if it cannot be read.
    pub is_member: bool,
    /// The cluster's name.
    pub name: String,
    /// The fingerprint of the cluster's authority, which distinguishes it from another cluster of the same name.
    pub identity: String,
    /// Whether the node has quorum. Otherwise the view may be out of date.
    pub has_quorum: bool,
    /// Whether the node is the Raft leader, and has quorum.
    pub is_leader: bool,
    /// The members, in the order of their names.
    pub members: Vec<MemberView>,
    /// The attachments by volume.
    pub attachments: BTreeMap<String, AttachmentView>,
    /// The attachments whose devices have failed.
    pub lost_attachments: Vec<LostAttachmentView>,
    /// A digest of the other fields, from which a watch on this node can continue.
    pub version: u64,
}

/// An attachment that has ended while its device may have been in use. The device can no longer write.
///
/// It is listed until the volume is detached from that node or attached there again, or until the node leaves the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct LostAttachmentView {
    /// The volume's name.
    pub volume: String,
    /// The attachment as it was.
    pub attachment: AttachmentView,
    /// Why it has ended, for people.
    pub reason: String,
}

/// A node or an arbiter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct MemberView {
    /// The member's name.
    pub name: String,
    /// Whether the member only votes, and has no disks.
    pub is_arbiter: bool,
    /// Whether the member takes part in the cluster.
    pub is_online: bool,
    /// The version of its daemon. Only a list of nodes asks for it, and only of the members that are online.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// What the cluster does with the member's storage. An arbiter has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage: Option<NodeState>,
    /// Whether the member is the Raft leader.
    pub is_leader: bool,
    /// Whether the member has a vote.
    pub is_voter: bool,
    /// The addresses at which the other members reach it.
    pub addresses: Vec<String>,
    /// The configured node attributes, such as `standby`.
    pub attributes: BTreeMap<String, String>,
    /// The volumes that have a copy or a diskless host on it.
    pub volumes: Vec<String>,
    /// Whether the cluster is waiting for the member's next daemon, after an announced replacement.
    pub is_being_replaced: bool,
    /// The volumes that would fall below their minimum if the member stopped now.
    pub needed_by: Vec<String>,
    /// Whether the cluster would lose its quorum if the member stopped now.
    pub is_needed_for_quorum: bool,
    /// The volumes whose copy on the member should be in sync, and is not.
    pub out_of_sync: Vec<String>,
}

/// What the cluster does with the storage of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum NodeState {
    /// The node gets new copies.
    Storing,
    /// The node keeps its copies, and gets no new ones. It can attach volumes.
    AttachOnly,
    /// The node's copies are not rebuilt. The state ends when the node has returned.
    Restarting,
    /// The node gets no copies or attachments, and its copies move away one by one.
    Leaving,
    /// The node is offline and does not return, so all its copies are rebuilt at once.
    Gone,
}

/// A change that a caller has asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct OperationView {
    /// The operation's id.
    pub id: Id,
    /// The command, such as `volume create`.
    pub command: String,
    /// The volume that it concerns.
    pub volume: Option<String>,
    /// The pool, node, snapshot or job that it concerns.
    pub object: Option<String>,
    /// The user who asked for it.
    pub caller: String,
    /// The idempotency key of the request.
    pub key: Option<String>,
    /// Whether it has ended, and how.
    pub state: OperationState,
    /// When it began.
    pub started: u64,
    /// When its end was recorded.
    pub ended: Option<u64>,
    /// What it waits for while it is running, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub activity: Option<String>,
    /// What delays a running evacuation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// Why it has failed.
    pub error: Option<ApiError>,
}

/// Whether an operation has ended, and how.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum OperationState {
    /// The nodes are working on it.
    #[default]
    Running,
    /// The change is complete.
    Succeeded,
    /// The change was undone, cancelled or given up.
    Failed,
}

impl OperationState {
    /// The word in JSON and in the output of commands.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
        }
    }
}

impl fmt::Display for OperationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The health of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct HealthView {
    /// The verdict.
    pub status: HealthStatus,
    /// The problems. Each cause is followed by its consequences.
    pub warnings: Vec<HealthProblem>,
    /// The age of the last good backup of each volume that has one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub backup_age_seconds: BTreeMap<String, u64>,
}

/// The verdict on the cluster's health.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum HealthStatus {
    /// There is no warning.
    Ok,
    /// There is a warning.
    Degraded,
    /// The member that replies has no quorum.
    #[default]
    NoQuorum,
}

/// A reference to a problem.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ProblemId {
    /// The problem's code.
    pub code: String,
    /// The problem's subject.
    pub subject: String,
}

/// One problem of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct HealthProblem {
    /// The kind of problem, such as `node-unreachable`. Later releases add codes.
    pub code: String,
    /// `error`, `warning` or `notice`.
    pub severity: String,
    /// The earlier problem of the same list that explains this one.
    pub follows: Option<ProblemId>,
    /// A volume, a service, a member or the cluster.
    pub subject: String,
    /// A description of the problem.
    pub fact: String,
    /// Why it matters, or what causes it.
    pub rule: String,
    /// The command to run next.
    pub command: String,
}
