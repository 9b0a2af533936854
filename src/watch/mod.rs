//! Monitoring: one `NodeView` of a node's state, and its renderings for load balancers, Prometheus, SNMP managers and
//! operators.
//!
//! All renderings are functions of that one value, so they cannot disagree. They never authorize a write: a report may
//! be slightly stale, and the replica enforces its own rules.
//!
//! [`Report`] is its released part. `daemon` collects the view and serves HTTP.

pub mod activity;
pub mod check;
pub mod checksums;
pub mod cluster_view;
mod conversion;
pub mod copies;
pub mod metrics;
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
use shimai_cluster::report::finding::{Code, Finding};
use shimai_cluster::report::health;
use shimai_cluster::report::overview::Overview;
use shimai_control::causes::warning_code;
use shimai_control::status::{PeerVolumeStatus, ResourceStatus};
use shimai_control::vitals::Vitals;
use shimai_model::state::{ConnectionState, DiskState};

/// One node's monitoring data at one point in time. Timestamps count from 1970.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The node's name.
    pub node: String,
    /// The daemon's version.
    pub version: String,
    /// The time when the report was made.
    pub at_ms: u64,
    /// Whether the daemon is shutting down.
    pub is_ending: bool,
    /// The resources that are up and responding, sorted by name.
    pub resources: Vec<ResourceReport>,
    /// The names of the resources that are configured for this node but not up.
    pub down: Vec<String>,
    /// The names of the resources whose thread is not responding or has died.
    pub silent: Vec<String>,
    /// The cluster overview, or `None` if the node is not in a cluster. While the manager is not running, it shows no
    /// quorum and a failure.
    pub cluster: Option<Overview>,
    /// The latest events of the cluster timeline, oldest first.
    pub timeline: Vec<TimelineEntry>,
    /// The current problems, most urgent first.
    pub warnings: Vec<Warning>,
    /// The times of the last drill and verifies.
    pub proofs: LastChecks,
}

/// The monitoring data of a resource that is up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResourceReport {
    /// The resource's status, as the `status` command reports it.
    pub status: ResourceStatus,
    /// The monitoring data that is not part of the status.
    pub vitals: Vitals,
}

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

/// A [`Finding`] in its released form, without a code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    /// The affected resource, service, node or cluster.
    pub subject: String,
    /// The observed condition.
    pub fact: String,
    /// The rule that explains the condition or its consequence.
    pub rule: String,
    /// The suggested next command.
    pub command: Option<String>,
}

impl Warning {
    fn of_finding(finding: &Finding) -> Self {
        let Finding { subject, fact, rule, .. } = finding.clone();
        Self { subject, fact, rule, command: finding.remedy() }
    }

    fn to_finding(&self) -> Finding {
        let code = serde_json::from_value(warning_code(&self.fact, &self.rule).into()).unwrap_or(Code::Other);
        code.finding(&self.subject, &self.fact, &self.rule, self.command.clone().unwrap_or_default())
    }
}

/// The finding about a resource whose thread does not reply.
pub fn silent_thread(name: &str) -> Finding {
    let rule = "that thread serves the clients and the peer";
    Code::ThreadFailed.finding(name, "its thread is not responding", rule, format!("shimai why {name}"))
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

impl Report {
    /// Whether this node has quorum. Always true if it is not in a cluster.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.has_quorum)
    }

    /// Returns the warnings about resources that are down or not responding, and about the cluster.
    #[must_use]
    pub fn warnings_of_node(&self) -> Vec<Warning> {
        let of_cluster = self.cluster.iter().flat_map(|cluster| health::of_overview(cluster, &self.node));
        self.absent_resources().into_iter().chain(of_cluster).map(|it| Warning::of_finding(&it)).collect()
    }

    /// Returns the findings about resources that are down or not responding.
    pub fn absent_resources(&self) -> Vec<Finding> {
        let (fact, rule) = ("it is not up on this node", "a copy that is down receives no writes and cannot take over");
        let down = self.down.iter().map(|name| Code::NotUp.finding(name, fact, rule, format!("shimai why {name}")));
        self.silent.iter().map(|name| silent_thread(name)).chain(down).collect()
    }
}

impl ResourceReport {
    /// Returns the replication status of every volume with every peer.
    pub fn links(&self) -> impl Iterator<Item = &PeerVolumeStatus> {
        self.status.peers.iter().flat_map(|peer| &peer.volumes)
    }

    /// Returns the number of reachable UpToDate disks of the volume that has the fewest.
    #[must_use]
    pub fn copies(&self) -> usize {
        let counts = self.status.volumes.iter().map(|volume| {
            let peer_volume =
                self.links().filter(|it| it.number == volume.number && it.replication >= ConnectionState::Connected);
            peer_volume.map(|it| it.peer_disk).chain([volume.disk]).filter(|disk| *disk == DiskState::UpToDate).count()
        });
        counts.min().unwrap_or(0)
    }

    /// Returns the worst state among this node's disks.
    #[must_use]
    pub fn disk(&self) -> DiskState {
        self.status.volumes.iter().map(|volume| volume.disk).min().unwrap_or(DiskState::Diskless)
    }

    /// Returns the amount out of sync, summed over all volumes. With several peers, it is the largest such sum.
    #[must_use]
    pub fn out_of_sync_kib(&self) -> u64 {
        let sums = self.status.peers.iter().map(|peer| peer.volumes.iter().map(|link| link.out_of_sync_kib).sum());
        sums.max().unwrap_or(0)
    }

    /// Whether any volume has an unresolved split brain.
    #[must_use]
    pub fn is_split_brain(&self) -> bool {
        self.vitals.volumes.iter().any(|volume| volume.is_split_brain)
    }
}
