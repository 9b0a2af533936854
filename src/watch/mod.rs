//! Monitoring: one `NodeView` of a node's state, and its renderings for load balancers, Prometheus, SNMP managers and
//! operators.
//!
//! All renderings are functions of that one value, so they cannot disagree. They never authorize a write: a report may
//! be slightly stale, and the replica enforces its own rules.
//!
//! `daemon` collects the view and serves HTTP.

pub mod activity;
pub mod check;
pub mod checksums;
pub mod cluster_view;
mod conversion;
pub mod copies;
pub mod metrics;
mod report_json;
pub mod runbook;
pub mod screen;
pub mod snmp;
pub mod space;
pub mod storage_query;
pub mod storage_text;
pub mod storage_view;
pub mod summary;
#[cfg(test)]
mod tests;
pub mod view;
pub mod why;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shimai_model::finding::{Code, Finding};
use shimai_model::shell;

/// A cluster timeline event, rendered as text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineEntry {
    /// The event's number, as in `shimai timeline --causes`.
    pub number: u64,
    /// The number of the event that caused this one.
    pub cause: Option<u64>,
    /// The time of the event, in seconds since 1970.
    pub at_s: u64,
    /// The description of the event.
    pub sentence: String,
}

/// The finding about a resource whose thread does not reply.
pub fn silent_thread(name: &str) -> Finding {
    let rule = "that thread serves the clients and the peer";
    Code::ThreadFailed.finding(
        name,
        "its thread is not responding",
        rule,
        format!("shimai why {name}", name = shell::quote(name)),
    )
}

/// The times of the last successful drill and complete verifies, which persist across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastChecks {
    /// The time when a complete drill run from this node last passed.
    pub drilled_s: Option<u64>,
    /// The time of the last verify that compared all blocks, by `RESOURCE/VOLUME`.
    pub verified_s: BTreeMap<String, u64>,
}
