//! The report as `/report` and `top` get it: with the cluster's warnings, grouped by their causes.

use serde::{Deserialize, Serialize};

use super::{Report, Warning};
use crate::cluster::report::health::{self, Cause, HealthWarning};

/// A [`Report`] with the keys that the released struct has no fields for.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FullReport {
    #[serde(flatten)]
    pub(crate) report: Report,
    /// The report's warnings, grouped. An older daemon sends none.
    #[serde(default)]
    pub(crate) causes: Vec<Cause>,
    /// The resources that `volume create` has made or `volume adopt` has taken over.
    #[serde(default)]
    pub(crate) catalog_volumes: Vec<String>,
}

impl FullReport {
    /// Puts the cluster's `warnings` before those about the local resources, which are details of the same faults.
    pub(crate) fn new(mut report: Report, mut warnings: Vec<HealthWarning>) -> Self {
        for local in std::mem::take(&mut report.warnings) {
            let resource = local.subject.clone();
            warnings.push(local.into_finding().following(&resource));
        }
        let causes = health::causes(&warnings);
        report.warnings = warnings.into_iter().map(Warning::of_finding).collect();
        Self { report, causes, catalog_volumes: Vec::new() }
    }
}
