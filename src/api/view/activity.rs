//! What a volume is doing on each of its hosts, and why.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::HealthProblem;

/// The traffic and the replication of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ActivityView {
    /// The hosts on which the volume is up, and which have replied in time.
    pub hosts: Vec<HostActivity>,
}

/// What one host reports about a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct HostActivity {
    /// The host.
    pub node: String,
    /// The time of the report by the host's clock, in milliseconds since 1970.
    pub at_ms: u64,
    /// The clients' reads.
    pub reads: TrafficView,
    /// The clients' writes, including flushes and trims.
    pub writes: TrafficView,
    /// The replication to each peer.
    pub links: Vec<LinkView>,
    /// The percentage out of sync in each region, from start to end. It is empty if nothing is out of sync.
    pub out_of_sync_map: Vec<u8>,
    /// The problems that this host sees.
    pub problems: Vec<HealthProblem>,
}

/// Counters that begin at zero when the volume comes up on a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct TrafficView {
    /// The completed requests.
    pub requests: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The total time that requests have spent in the daemon.
    pub waited_micros: u64,
}

/// The replication from one host to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct LinkView {
    /// The peer.
    pub peer: String,
    /// The state as `cstate` prints it, such as `Connected` or `SyncSource`.
    pub state: String,
    /// The bytes that are marked for a resync.
    pub out_of_sync: u64,
    /// Whether `pause-sync` is in effect on this host.
    pub is_paused: bool,
    /// The running resync or verify.
    pub progress: Option<SyncProgress>,
}

/// The progress of a resync or a verify.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct SyncProgress {
    /// The bytes of the whole run.
    pub total: u64,
    /// The bytes that remain.
    pub left: u64,
    /// The current rate.
    pub bytes_per_second: u64,
    /// The estimated remaining time.
    pub seconds_left: Option<u64>,
}

/// The cluster's explanation of a volume's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct WhyView {
    /// The problems, each with its rule and the next command.
    pub problems: Vec<HealthProblem>,
    /// Why the volume runs where it does, as text for people.
    pub placement: Option<String>,
}
