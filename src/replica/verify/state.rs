//! The state of verify and repair, as the resource, its volumes and its peers hold it.

use slab::Slab;

use crate::model::time::Instant;
use crate::replica::verify::Verify;
use crate::replica::verify::differences::VerifyWaiters;
use crate::replica::verify::repair::RepairState;

/// The verify and repair I/O of all volumes.
#[derive(Debug, Default)]
pub(in crate::replica) struct VerifyState {
    /// The blocks that an online verify is comparing.
    pub(in crate::replica) comparisons: Slab<crate::replica::verify::comparison::Comparison>,
    /// Blocks on their way through an online repair.
    pub(in crate::replica) repair_runs: Slab<crate::replica::verify::repair_run::Run>,
}

/// The repair and the verify results of one volume.
#[derive(Debug, Default)]
pub(in crate::replica) struct VolumeVerify {
    pub(in crate::replica) repair: RepairState,
    pub(in crate::replica) waiters: VerifyWaiters,
}

/// The verify of one volume with one peer.
#[derive(Debug, Default)]
pub(in crate::replica) struct PeerVolumeVerify {
    pub(in crate::replica) running: Option<Verify>,
    /// The block at which an interrupted verify resumes. It outlives connections.
    pub(in crate::replica) resume_at: u64,
    /// When the last verify that compared every block ended.
    pub(in crate::replica) completed_at: Option<Instant>,
}
