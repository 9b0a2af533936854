//! A node as those see it who watch it: one [`Report`], and what load balancers, Prometheus, SNMP managers and people make of it.
//!
//! All are functions of that one value, so they cannot disagree. Nothing here lets anybody write: an answer may be a moment old, and
//! the replica refuses by itself what it may not do.
//!
//! Not here: gathering the report, and HTTP (`daemon`).

pub mod check;
pub mod metrics;
pub mod runbook;
pub mod screen;
pub mod snmp;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cluster::health::{self, Finding};
use crate::cluster::overview::Overview;
use crate::control::status::{PeerVolumeStatus, ResourceStatus};
use crate::control::vitals::Vitals;
use crate::model::state::{ConnectionState, DiskState};

/// What one node knows at one time. Times of day are counted from 1970.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Its name.
    pub node: String,
    /// Of its daemon.
    pub version: String,
    /// When it was made.
    pub at_ms: u64,
    /// The daemon has begun to end.
    pub is_ending: bool,
    /// Those that are up and answer, by name.
    pub resources: Vec<ResourceReport>,
    /// Those that are configured here and not up.
    pub down: Vec<String>,
    /// Those whose thread does not answer, or has ended.
    pub silent: Vec<String>,
    /// Absent if the node belongs to no cluster. While its manager does not run there is no quorum, and a failure.
    pub cluster: Option<Overview>,
    /// The cluster's latest happenings, the oldest first.
    pub timeline: Vec<Told>,
    /// What is not well, the most pressing first.
    pub warnings: Vec<Warning>,
    /// When things were last put to the proof.
    pub proofs: Proofs,
}

/// A resource that is up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResourceReport {
    /// As `status` has it.
    pub status: ResourceStatus,
    /// The rest.
    pub vitals: Vitals,
}

/// A happening in words.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Told {
    /// As in `shimai timeline --causes`.
    pub number: u64,
    /// The number of what has led to it.
    pub cause: Option<u64>,
    /// When.
    pub at_s: u64,
    /// What.
    pub sentence: String,
}

/// One thing that is not as it should be, as `shimai why` says it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    /// A resource, a service, a node or the cluster.
    pub subject: String,
    /// What is the case.
    pub fact: String,
    /// Which rule makes of it what it is.
    pub rule: String,
    /// What to type.
    pub command: Option<String>,
}

impl Warning {
    pub(crate) fn of_finding(Finding { subject, fact, rule, command, .. }: Finding) -> Self {
        Self { subject, fact, rule, command: Some(command) }
    }
}

/// What a node remembers across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Proofs {
    /// When a whole drill that was run on this node has last passed.
    pub drilled_s: Option<u64>,
    /// When all blocks were last compared, by `RESOURCE/VOLUME`.
    pub verified_s: BTreeMap<String, u64>,
}

impl Report {
    /// Without a cluster nobody is needed for a decision.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.has_quorum)
    }

    /// What is not well beyond the resources that answer.
    #[must_use]
    pub fn warnings_of_node(&self) -> Vec<Warning> {
        let mut found = Vec::new();
        let mut warn = |subject: &str, fact: &str, rule: &str, command: &str| {
            let command = Some(format!("shimai {}", command.replace("{}", subject)));
            found.push(Warning { subject: subject.into(), fact: fact.into(), rule: rule.into(), command });
        };
        for name in &self.silent {
            warn(name, "its thread is not responding", "that thread serves the clients and the peer", "why {}");
        }
        for name in &self.down {
            warn(
                name,
                "it is not up on this node",
                "a copy that is down receives no writes and cannot take over",
                "why {}",
            );
        }
        let of_cluster = self.cluster.iter().flat_map(|cluster| health::of_overview(cluster, &self.node));
        found.extend(of_cluster.map(Warning::of_finding));
        found
    }
}

impl ResourceReport {
    /// Every volume towards every peer.
    pub fn links(&self) -> impl Iterator<Item = &PeerVolumeStatus> {
        self.status.peers.iter().flat_map(|peer| &peer.volumes)
    }

    /// On how many disks in reach the data is current, of the volume that has the fewest.
    #[must_use]
    pub fn copies(&self) -> usize {
        let counts = self.status.volumes.iter().map(|volume| {
            let there =
                self.links().filter(|it| it.number == volume.number && it.replication >= ConnectionState::Connected);
            there.map(|it| it.peer_disk).chain([volume.disk]).filter(|disk| *disk == DiskState::UpToDate).count()
        });
        counts.min().unwrap_or(0)
    }

    /// The worst of this node's disks.
    #[must_use]
    pub fn disk(&self) -> DiskState {
        self.status.volumes.iter().map(|volume| volume.disk).min().unwrap_or(DiskState::Diskless)
    }

    /// Of all volumes.
    #[must_use]
    pub fn out_of_sync_kib(&self) -> u64 {
        self.links().map(|link| link.out_of_sync_kib).sum()
    }

    /// On any volume.
    #[must_use]
    pub fn is_split_brain(&self) -> bool {
        self.vitals.volumes.iter().any(|volume| volume.is_split_brain)
    }
}
