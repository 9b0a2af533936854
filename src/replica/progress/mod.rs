//! Finds the copies of a managed resource that are hung or slow, and decides when they return.
//!
//! Each node times its own disks (`meter`), and a Secondary reports that to its Primary. Distance and network queues
//! therefore never look like a slow disk. The Primary compares all copies, its own included (`monitor`). It disconnects a
//! faulty one, and tests it with *probes* until it has recovered (`probation`).
//!
//! Invariant: nothing here is needed for safety. A verdict only ends a connection, and the grant protocol does the rest.
//!
//! Not here: the counters of a link (`connection::traffic`), and acting on a verdict (`dispatch::progress`).

pub(super) mod meter;
pub(super) mod monitor;
pub(super) mod probation;

use std::time::Duration;

use shimai_model::copies::CopyFault;
use shimai_model::time::Instant;

/// How often a node with work in flight reports or judges. An idle resource has no timer.
pub(super) const TICK: Duration = Duration::from_millis(200);
/// The time from which a disk operation counts as slow. A hard disk with a short queue stays well below it.
pub(super) const SLOW_REQUEST: Duration = Duration::from_millis(250);

/// The state of a resource's progress checks.
#[derive(Debug, Default)]
pub(super) struct ProgressState {
    pub(super) next_tick: Option<Instant>,
    pub(super) meter: meter::DiskMeter,
    pub(super) monitor: monitor::Monitor,
    /// The probes of the local disks.
    pub(super) probes: probation::Probes,
    /// The superblock version that the running probe waits for on each volume.
    pub(super) probe_versions: Vec<u64>,
    pub(super) own_fault: Option<CopyFault>,
}

impl ProgressState {
    /// Makes sure that a tick follows.
    #[inline]
    pub(super) fn wake(&mut self, now: Instant) {
        self.next_tick.get_or_insert_with(|| now + TICK);
    }
}
