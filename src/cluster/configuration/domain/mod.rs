//! rgmanager compatibility: failover domains and recovery policies.
//!
//! Users of RHEL 6 clusters describe placement with a domain (`ordered`, `restricted`, `nofailback`) and failure
//! handling with a policy, instead of scores. Both are stored as written, and [`compile`] translates them for the
//! scheduler.
//!
//! The command syntax is in `commands`, and the operations are in `commands::service_control`.

mod compile;
mod tree;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use compile::compile;

/// An rgmanager-style failover domain: a set of nodes, and how services are bound to them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Domain {
    /// The domain's name.
    pub id: String,
    /// The member nodes with their priorities, from 1 (most preferred) to 100.
    pub members: BTreeMap<String, u8>,
    /// Whether the priorities apply.
    pub is_ordered: bool,
    /// Whether services may run only on the member nodes.
    pub is_restricted: bool,
    /// Whether a service goes back when a better node has returned.
    pub fails_back: bool,
}

/// The priority of a member for which none is given.
pub const PRIORITY_DEFAULT: u8 = 1;

/// The priority of the least preferred members.
pub const PRIORITY_MAX: u8 = 100;

/// The rgmanager-style settings of one service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The name of the service's failover domain.
    pub domain: Option<String>,
    /// The recovery policy for failures.
    pub recovery: Option<RecoveryPolicy>,
    /// Whether the service shares its node with no other service.
    pub is_exclusive: bool,
    /// Whether the service starts with the cluster (`autostart`). If unset, it keeps its previous state.
    pub starts_itself: Option<bool>,
    /// Whether an operator has stopped the service until the next membership change.
    pub is_paused: bool,
    /// If the service is frozen (unmanaged), the nodes where it ran at that time.
    pub frozen_on: Option<Vec<String>>,
    /// The dependency tree of a group, by member name.
    pub branches: BTreeMap<String, Branch>,
}

/// How a failed service is recovered. Under every policy, a failed stop blocks the service until an operator
/// intervenes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryPolicy {
    /// Restart the service in place. Relocate it if the restart fails or the restart limit is exceeded.
    Restart(Option<RestartLimit>),
    /// Start the service on another node.
    Relocate,
    /// Restart the service in place, and disable it if that fails.
    RestartDisable,
    /// Disable the service.
    Disable,
}

/// The limit on restarts of a service on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartLimit {
    /// The maximum number of restarts within `per`.
    pub count_max: u32,
    /// The length of the sliding window.
    pub per: Duration,
}

/// The position of a group member in a service tree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch {
    /// The member that this one depends on; `None` for a top-level member.
    pub parent: Option<String>,
    /// How a failure of this member affects the rest of the service.
    #[serde(rename = "bond")]
    pub failure_policy: FailurePolicy,
}

/// The failure policy of a branch: how its failure affects the rest of the service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailurePolicy {
    /// The whole service recovers.
    #[default]
    Whole,
    /// Only this branch recovers.
    Independent,
    /// This branch recovers, and the service goes on without it if it cannot.
    NonCritical,
}
