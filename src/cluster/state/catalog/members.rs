//! The state of a node, which decides whether it gets copies and whether its copies move away.
//!
//! ```text
//! storing, attach-only ◀── back online ── restarting        gone ── back online ──▶ leaving
//! ```
//!
//! An operator makes every other change. A node is also leaving during `node evacuate` and `cluster leave`. Those need no
//! record, so they work beside members of earlier releases.

use serde::{Deserialize, Serialize};

use super::types::is_default;
use super::{Goal, RequestRecord, is_online};
use crate::state::{ClusterState, Incarnation, MemberKind};
use crate::status::Timestamp;

/// What an operator has declared about a node, and since when it is offline. A node without either has no record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MemberRecord {
    /// The number of the member that `absence` and `offline_since` are about. Another machine can join under its name.
    pub(crate) member: u64,
    /// Whether the node gets no new copies. That outlasts an absence.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_attach_only: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) absence: Option<Absence>,
    /// When a leader found the node offline. It is recorded only while a restart or `rebuild-after` needs it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) offline_since: Option<Timestamp>,
}

impl MemberRecord {
    /// Whether the node may leave at any time, or has done so.
    pub(crate) fn is_temporary(&self) -> bool {
        self.is_attach_only || matches!(self.absence, Some(Absence::Leaving | Absence::Gone))
    }
}

/// Why a node is offline, or will be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Absence {
    /// The node returns. `daemon` is the one that ran before.
    Restarting {
        daemon: Option<Incarnation>,
    },
    Leaving,
    Gone,
}

/// What the cluster does with the storage of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// The node gets new copies.
    Storing,
    /// The node keeps its copies, and gets no new ones. It can be a diskless host.
    AttachOnly,
    /// The node's copies are not rebuilt while it is offline, and another node of its zone is preferred for a new one.
    Restarting,
    /// The node gets no copies or attachments, and its copies move away one by one.
    Leaving,
    /// The node does not return, so all its copies are rebuilt at once.
    Gone,
}

impl MemberState {
    /// The word in commands and in their output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Storing => "storing",
            Self::AttachOnly => "attach-only",
            Self::Restarting => "restarting",
            Self::Leaving => "leaving",
            Self::Gone => "gone",
        }
    }

    /// Whether the node gives up its volumes.
    #[must_use]
    pub const fn is_departing(self) -> bool {
        matches!(self, Self::Leaving | Self::Gone)
    }
}

/// The state of a node. `None` for an arbiter, and for a former member that is not being evacuated.
#[must_use]
pub fn member_state(state: &ClusterState, node: &str) -> Option<MemberState> {
    let record = current_record(state, node);
    Some(match record.absence {
        Some(Absence::Gone) => MemberState::Gone,
        _ if is_being_evacuated(state, node) => MemberState::Leaving,
        _ if state.members.get(node)?.kind == MemberKind::Arbiter => return None,
        _ if state.leaving.contains(node) => MemberState::Leaving,
        Some(_) => MemberState::Restarting,
        None if record.is_attach_only => MemberState::AttachOnly,
        None => MemberState::Storing,
    })
}

/// Whether the leader has to move the node's copies away.
#[must_use]
pub fn is_being_evacuated(state: &ClusterState, node: &str) -> bool {
    matches!(current_record(state, node).absence, Some(Absence::Leaving | Absence::Gone))
        || running_evacuations(state).any(|(evacuated, _)| evacuated == node)
}

/// Whether a member is offline, and another one has its address: an online one, or one that has joined later.
#[must_use]
pub fn has_lost_address(state: &ClusterState, node: &str) -> bool {
    let Some(member) = state.members.get(node).filter(|_| !is_online(state, node)) else { return false };
    let mut sharing =
        state.members.iter().filter(|(_, other)| other.addresses.iter().any(|it| member.addresses.contains(it)));
    sharing.any(|(name, other)| other.number > member.number || is_online(state, name))
}

/// The record of a node, less what its return or its replacement has ended. The leader stores that a moment later.
pub(crate) fn current_record(state: &ClusterState, node: &str) -> MemberRecord {
    let mut record = state.catalog.members.get(node).cloned().unwrap_or_default();
    if let Some(member) = state.members.get(node).filter(|member| member.number != record.member) {
        (record.member, record.absence, record.offline_since) = (member.number, None, None);
    }
    if is_online(state, node) {
        let was_offline = record.offline_since.take().is_some();
        let joined = state.status.nodes[node].daemon;
        record.absence = match record.absence {
            Some(Absence::Restarting { daemon }) if was_offline || daemon != joined => None,
            Some(Absence::Gone) => Some(Absence::Leaving),
            other => other,
        };
    }
    record
}

/// The requests that wait for an evacuation, each after its node.
pub fn running_evacuations(state: &ClusterState) -> impl Iterator<Item = (&str, &RequestRecord)> {
    let running =
        state.catalog.requests.iter().filter(|it| it.ended.is_none() && matches!(it.goal, Goal::Evacuated { .. }));
    running.filter_map(|record| Some((record.object.as_deref()?, record)))
}
