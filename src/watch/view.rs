//! Everything that the monitoring interfaces know about a node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shimai_api::view::StorageView;
use shimai_cluster::report::finding::Finding;
use shimai_cluster::report::health::{self, Cause};
use shimai_control::causes::Causes;
use shimai_control::checksums::ChecksumStatus;
use shimai_control::copies::CopyStatus;
use shimai_control::status::ResourceStatus;

use super::checksums::SnapshotDamage;
use super::metrics::CertificateExpiry;
use super::{Report, Warning};

/// One node at one point in time. Its JSON is the released [`Report`] with more keys, which an older daemon does not send.
///
/// A load balancer's check must not wait for pools or other members, so the daemon adds those parts only on demand.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeView {
    #[serde(flatten)]
    pub report: Report,
    /// The problems. The report's warnings and `causes` are derived from them.
    #[serde(default)]
    pub findings: Vec<Finding>,
    /// The findings, grouped.
    #[serde(default)]
    pub causes: Vec<Cause>,
    /// The resources that `volume create` has made or `volume adopt` has taken over.
    #[serde(default)]
    pub catalog_volumes: Vec<String>,
    /// The rules of each resource, and why its peers and disks are missing.
    #[serde(default)]
    pub replicas: BTreeMap<String, Causes>,
    /// The copies of each multi-copy resource.
    #[serde(skip)]
    pub copies: BTreeMap<String, CopyStatus>,
    /// The status of each volume that has checksums, by resource.
    #[serde(skip)]
    pub checksums: BTreeMap<String, Vec<ChecksumStatus>>,
    #[serde(skip)]
    pub damaged_snapshots: Vec<SnapshotDamage>,
    /// The volumes of the cluster, and this node's pools.
    #[serde(skip)]
    pub storage: StorageView,
    #[serde(skip)]
    pub certificates: Vec<CertificateExpiry>,
}

impl NodeView {
    /// The view for a caller of the released functions, which has only a report.
    pub(crate) fn of_released(report: &Report) -> Self {
        Self { report: report.clone(), ..Self::default() }.upgraded()
    }

    /// Adds the findings and the causes if the view is from a release without them.
    pub fn upgraded(mut self) -> Self {
        if self.findings.is_empty() {
            self.findings = self.report.warnings.iter().map(Warning::to_finding).collect();
            self.findings.sort_by_key(|finding| !self.causes.iter().any(|cause| cause.fact == finding.fact));
        }
        if self.causes.is_empty() {
            self.causes = health::causes(&self.findings);
        }
        self
    }

    /// The rules and the causes of one of the report's resources.
    pub(crate) fn replica(&self, status: &ResourceStatus) -> Causes {
        self.replicas.get(&status.name).cloned().unwrap_or_else(|| Causes::of_released(status))
    }

    /// Puts the cluster's `warnings` before those about the local resources, which are details of the same faults.
    pub fn with_warnings(mut self, mut warnings: Vec<Finding>) -> Self {
        for local in std::mem::take(&mut self.findings) {
            let resource = local.subject.clone();
            warnings.push(local.following(&resource));
        }
        self.causes = health::causes(&warnings);
        self.findings = health::causes_first(&warnings);
        self.report.warnings = self.findings.iter().map(Warning::of_finding).collect();
        self
    }
}

#[cfg(test)]
mod tests {
    use shimai_control::status::samples::second_volume;

    use super::*;

    #[test]
    fn rules_reach_a_client_although_the_status_looks_like_a_pairs() {
        let (status, mut view) = (second_volume(), NodeView::default());
        view.replicas.insert(status.name.clone(), Causes { is_multi_copy: true, ..Causes::default() });
        let decode = |json: String| serde_json::from_str::<NodeView>(&json).unwrap().replica(&status);
        assert!(decode(serde_json::to_string(&view).unwrap()).is_multi_copy);
        assert!(!decode(serde_json::to_string(&view.report).unwrap()).is_multi_copy, "an older daemon sends only that");
    }
}
