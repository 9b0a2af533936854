//! Monitoring data for a resource that does not fit into its DRBD-compatible status.

use serde::{Deserialize, Serialize};

/// The number of equal-sized regions in a volume's out-of-sync map.
pub const MAP_CELLS: u64 = 128;

/// The additional monitoring data of one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vitals {
    /// Whether the cluster manager controls promotion and this node currently has no lease.
    pub lacks_lease: bool,
    /// Whether a `fencing` policy prevents promotion while the peer may be in use.
    pub has_fencing: bool,
    /// The data for each volume, in the same order as in the status.
    pub volumes: Vec<VolumeVitals>,
    /// The read statistics of all NBD clients.
    pub reads: Traffic,
    /// The write statistics of all NBD clients, including flushes, trims and write-zeroes.
    pub writes: Traffic,
}

/// The additional monitoring data of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeVitals {
    /// Whether a split brain was detected and is still unresolved.
    pub is_split_brain: bool,
    /// The seconds since the end of the last verify that compared all blocks in one run. `None` if there was none since
    /// the resource came up.
    pub verified_ago_s: Option<u64>,
    /// The percentage out of sync, rounded up, for each of the [`MAP_CELLS`] regions. Empty if the volume is fully in
    /// sync.
    pub map: Vec<u8>,
}

/// NBD request statistics for reads or for writes, since the resource came up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// The number of completed requests.
    pub requests: u64,
    /// The number of completed requests that failed.
    pub errors: u64,
    /// The bytes requested by reads or carried by writes.
    pub bytes: u64,
    /// The total time that requests have spent in the daemon, including those still in flight.
    pub waited_us: u64,
}
