//! What monitoring wants to know of a resource beyond its status, which has DRBD's shape.

use serde::{Deserialize, Serialize};

/// Into how many equal stretches a volume's map is cut.
pub const MAP_CELLS: u64 = 128;

/// Of one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vitals {
    /// The manager decides who writes, and this node has no lease now.
    pub lacks_lease: bool,
    /// A `fencing` policy keeps a node from being promoted while its peer may be in use.
    pub has_fencing: bool,
    /// In the order of the status.
    pub volumes: Vec<VolumeVitals>,
    /// Of all NBD clients.
    pub reads: Traffic,
    /// Writes, flushes, trims and writes of zeroes.
    pub writes: Traffic,
}

/// Of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeVitals {
    /// A split brain was found that nothing has solved since.
    pub is_split_brain: bool,
    /// Since a verify ended that compared all blocks in one go; absent if none has since the resource came up.
    pub verified_ago_s: Option<u64>,
    /// For each of [`MAP_CELLS`] stretches the percentage that is out of sync, rounded up; empty if nothing is.
    pub map: Vec<u8>,
}

/// Requests of one direction, since the resource came up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// That were answered.
    pub requests: u64,
    /// Of these, with an error.
    pub errors: u64,
    /// Of data that was asked for or brought.
    pub bytes: u64,
    /// The time that all have spent here, those that still wait included.
    pub waited_us: u64,
}
