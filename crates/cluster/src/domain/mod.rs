//! Rgmanager's words: failover domains, and how services recover.
//!
//! Who knows clusters from RHEL 6 says where a service may run as a domain (`ordered`, `restricted`, `nofailback`) and what follows
//! from a failure as a policy, and does not think in scores. Both are kept as they were said; [`compile`] says the same in the
//! words that the scheduler knows, and [`state()`] and [`operate`] speak of services as `clustat` and `clusvcadm` do.
//!
//! Not here: the text of commands (`words`).

mod compile;
mod operation;
mod restart;
mod state;
mod tree;
mod window;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::configuration::Configuration;
use super::plan::Plan;
use super::schedule;
use super::status::{Moment, Status};

pub use compile::compile;
pub use operation::{Operation, Refusal, leave, on_new_quorum, on_node_change, operate, settle};
pub use restart::Restart;
pub use state::{State, state};
pub(super) use window::slide;

/// What to do now: [`schedule`] for a configuration with all that is said in rgmanager's words.
#[must_use]
pub fn plan(configuration: &Configuration, status: &Status, now: Moment) -> Plan {
    schedule(&crate::volume_users::with_implied(compile(configuration)), status, now)
}

/// Some nodes, and how services are bound to them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Domain {
    /// Its name.
    pub id: String,
    /// Its nodes, each with its place in the order: 1 is the best, 100 the last.
    pub members: BTreeMap<String, u8>,
    /// Whether the order counts.
    pub is_ordered: bool,
    /// Whether a service may run nowhere else.
    pub is_restricted: bool,
    /// Whether a service goes back when a better node has returned.
    pub fails_back: bool,
}

/// The place in the order of a node that has none.
pub const PRIORITY_DEFAULT: u8 = 1;

/// The last place in an order.
pub const PRIORITY_MAX: u8 = 100;

/// What is said about a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The name of its domain.
    pub domain: Option<String>,
    /// What follows when it fails.
    pub recovery: Option<Recovery>,
    /// Whether it shares its node with no other service.
    pub is_exclusive: bool,
    /// Whether it starts with the cluster. If that was not said, it is as it was.
    pub starts_itself: Option<bool>,
    /// Whether an operator has stopped it until the next change of nodes.
    pub is_paused: bool,
    /// Where it ran when it was frozen: nobody touches it.
    pub frozen_on: Option<Vec<String>>,
    /// What in it depends on what: by the names of members of the group.
    pub branches: BTreeMap<String, Branch>,
}

/// What follows when a service fails. If it does not stop, that is the end in any case: an operator has to look.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recovery {
    /// It is started anew where it was, and elsewhere if that fails, or if it has failed too often.
    Restart(Option<Restarts>),
    /// It is started elsewhere.
    Relocate,
    /// It is started anew where it was, and disabled if that fails.
    RestartDisable,
    /// It is disabled.
    Disable,
}

/// How often a service may be started anew on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarts {
    /// So often.
    pub count_max: u32,
    /// In this time.
    pub per: Duration,
}

/// A member of a service that is a tree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch {
    /// On whom it stands; `None`: on the service itself.
    pub parent: Option<String>,
    /// What its failure means to the rest.
    pub bond: Bond,
}

/// What the failure of a branch means to the rest of its service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Bond {
    /// The whole service recovers.
    #[default]
    Whole,
    /// Only this branch recovers.
    Independent,
    /// This branch recovers, and the service goes on without it if it cannot.
    NonCritical,
}

#[cfg(test)]
mod tests;
