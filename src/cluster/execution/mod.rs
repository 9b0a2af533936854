//! Runs a plan, with one state machine on the leader (`Transition`) and one on every node (`Executor`).
//!
//! ```text
//! leader   InFlightQuery ─ operations in flight ─▶ schedule ─▶ Transition ─▶ NodeRequest
//!                                                                  ▲              ▼
//! log                                                           Report ◀───── Executor ─▶ one call per service at a time
//! ```
//!
//! Results reach the leader only through the cluster log, so it never knows more than its successor will. Requests and
//! results may be sent twice; the request's ticket and the call's number identify duplicates.
//!
//! `schedule` computes the plan. `manager` runs agents and carries messages.

mod copy_starts;
pub(crate) mod deferral;
pub mod in_flight;
pub mod node;
mod requests;
pub(crate) mod start_retry;
pub mod transition;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::configuration::{Configuration, Meta, Service, ServiceKind};
use super::status::{ParameterDigests, Status};
use crate::agents::AgentCall;
pub use crate::state::history::OperationId;

pub use in_flight::InFlightQuery;
pub use node::Executor;
pub use start_retry::{failed_addresses, retry_after_link_return};
pub use transition::Transition;

/// A request from the leader to a node, for one step of a transition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRequest {
    /// The id of the request.
    pub ticket: OperationId,
    /// The configuration revision that the plan was computed from.
    pub revision: u64,
    /// The operation that the leader asks the node to run.
    #[serde(rename = "wish")]
    pub operation: NodeOperation,
}

/// An operation that the leader can request of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeOperation {
    /// Call an agent, once or at a recurring interval.
    Call {
        /// The agent call.
        call: AgentCall,
        /// The data to record with the result.
        terms: ResultContext,
        /// The delay before the first run.
        delay: Duration,
    },
    /// Cancel a recurring operation.
    Cancel(OperationKey),
}

/// The data that is recorded with an operation's result, for the scheduler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultContext {
    /// The expected exit code.
    pub expected: u8,
    /// The digest of the call's parameters, used to detect configuration changes.
    pub told: Option<ParameterDigests>,
    /// For a live migration, the other node.
    pub peer: Option<String>,
    /// The node's join count when this was planned. A result from before its latest join is ignored.
    #[serde(default)]
    pub joins: Option<u64>,
}

impl ResultContext {
    /// Creates terms with only an expected exit code.
    #[must_use]
    pub const fn of(expected: u8) -> Self {
        Self { expected, told: None, peer: None, joins: None }
    }
}

/// Identifies an operation by service, name and interval.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OperationKey {
    /// The service's name.
    pub service: String,
    /// `start`, `stop`, `monitor` and so on.
    pub operation: String,
    /// The interval of a recurring operation, or zero for a one-off operation.
    pub interval: Duration,
}

/// The extent to which the manager may act on a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ManagementMode {
    /// The service is managed.
    #[default]
    Full,
    /// The service is unmanaged: it is monitored, but not started or stopped.
    Watched,
    /// The service is in maintenance: only probes are allowed.
    None,
}

/// The primitives that are unmanaged or in maintenance on `node`, for its [`Executor`]. All others are managed.
#[must_use]
pub fn management_modes(
    configuration: &Configuration,
    status: &Status,
    node: &str,
) -> BTreeMap<String, ManagementMode> {
    let is_true = |value: &String| matches!(value.to_ascii_lowercase().as_str(), "true" | "on" | "yes" | "y" | "1");
    let transient = status.nodes.get(node).and_then(|node| node.attributes.get("maintenance"));
    let known = configuration.nodes.iter().find(|known| known.name == node);
    let permanent = known.and_then(|node| node.attributes.get("maintenance"));
    let is_node_maintained = transient.or(permanent).is_some_and(is_true);
    let is_unmanaged = configuration.options.is_maintained || is_node_maintained;
    let mut modes = BTreeMap::new();
    for primitive in primitives(configuration) {
        let meta = primitive.meta(configuration);
        let mode = match (is_unmanaged || meta.is_maintained == Some(true), meta.is_managed) {
            (true, _) => ManagementMode::None,
            (false, Some(false)) => ManagementMode::Watched,
            (false, _) => continue,
        };
        modes.insert(primitive.service.id.clone(), mode);
    }
    modes
}

/// A primitive with its enclosing groups and clones, outermost first.
#[derive(Clone, Debug)]
struct NestedPrimitive<'a> {
    service: &'a Service,
    outer: Vec<&'a Service>,
}

impl<'a> NestedPrimitive<'a> {
    /// The effective meta attributes, including inherited ones and defaults.
    fn meta(&self, configuration: &Configuration) -> Meta {
        let outer = self.outer.iter().fold(configuration.defaults.clone(), |meta, outer| outer.meta.or(&meta));
        configuration.meta_of(self.service).or(&outer)
    }

    /// The clone that contains the primitive, if any.
    fn enclosing_clone(&self) -> Option<&'a Service> {
        self.outer.iter().find(|outer| matches!(outer.kind, ServiceKind::Clone(_))).copied()
    }
}

/// All primitives of a configuration, including nested ones.
fn primitives(configuration: &Configuration) -> Vec<NestedPrimitive<'_>> {
    let mut found = Vec::new();
    configuration.services.iter().for_each(|service| collect(service, &[], &mut found));
    found
}

fn collect<'a>(service: &'a Service, outer: &[&'a Service], found: &mut Vec<NestedPrimitive<'a>>) {
    let within = || [outer, &[service]].concat();
    match &service.kind {
        ServiceKind::Primitive(_) => found.push(NestedPrimitive { service, outer: outer.to_vec() }),
        ServiceKind::Group(members) => members.iter().for_each(|member| collect(member, &within(), found)),
        ServiceKind::Clone(inner) => collect(inner, &within(), found),
    }
}

#[cfg(test)]
mod tests;
