//! Everything that the monitoring interfaces know about a node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shimai_api::view::StorageView;
use shimai_cluster::report::health::{self, Cause};
use shimai_cluster::report::overview::Overview;
use shimai_control::copies::CopyStatus;
use shimai_control::status::ResourceStatus;
use shimai_model::finding::{Code, Finding};
use shimai_model::shell;

use super::checksums::SnapshotDamage;
use super::metrics::CertificateExpiry;
use super::{LastChecks, TimelineEntry, report_json, silent_thread};

/// One node at one point in time. Its JSON is the report of `/report` and `top --json`. Timestamps count from 1970.
///
/// A load balancer's check must not wait for pools or other members, so the daemon adds those parts only on demand.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeView {
    /// The node's name.
    pub node: String,
    /// The daemon's version.
    pub version: String,
    /// The time when the view was collected.
    pub at_ms: u64,
    /// Whether the daemon is shutting down.
    pub is_ending: bool,
    /// The detailed status of each resource that is up and responding, sorted by name.
    #[serde(flatten, with = "report_json::resources")]
    pub resources: Vec<ResourceStatus>,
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
    #[serde(flatten, with = "report_json::findings")]
    pub findings: Vec<Finding>,
    /// The times of the last drill and verifies.
    #[serde(rename = "proofs")]
    pub last_checks: LastChecks,
    /// The findings, grouped.
    #[serde(default)]
    pub causes: Vec<Cause>,
    /// The resources that `volume create` has made or `volume adopt` has taken over.
    #[serde(default)]
    pub catalog_volumes: Vec<String>,
    #[serde(skip)]
    pub damaged_snapshots: Vec<SnapshotDamage>,
    /// The volumes of the cluster, and this node's pools.
    #[serde(skip)]
    pub storage: StorageView,
    #[serde(skip)]
    pub certificates: Vec<CertificateExpiry>,
}

impl NodeView {
    /// The status of a resource that is up and responding.
    #[must_use]
    pub fn resource(&self, name: &str) -> Option<&ResourceStatus> {
        self.resources.iter().find(|status| status.name == name)
    }

    /// The copies of each multi-copy resource, by its name.
    #[must_use]
    pub fn copies(&self) -> BTreeMap<&str, &CopyStatus> {
        self.resources.iter().filter_map(|status| Some((status.name.as_str(), status.copies.as_ref()?))).collect()
    }

    /// Whether this node has quorum. Always true if it is not in a cluster.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.has_quorum)
    }

    /// Returns the findings about resources that are down or not responding.
    pub fn absent_resources(&self) -> Vec<Finding> {
        let fact = "it is not up on this node";
        let rule = "a copy that is down receives no writes and cannot take over";
        let down = self
            .down
            .iter()
            .map(|name| Code::NotUp.finding(name, fact, rule, format!("shimai why {name}", name = shell::quote(name))));
        self.silent.iter().map(|name| silent_thread(name)).chain(down).collect()
    }

    /// Puts the cluster's `warnings` before those about the local resources, which are details of the same faults.
    pub fn with_warnings(mut self, mut warnings: Vec<Finding>) -> Self {
        for local in std::mem::take(&mut self.findings) {
            let resource = local.subject.clone();
            warnings.push(local.following(&resource));
        }
        self.causes = health::causes(&warnings);
        self.findings = health::causes_first(&warnings);
        self
    }
}
