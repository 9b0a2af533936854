//! The state of verify and repair, and the questions that other code may ask about it.

use shimai_control::status::SyncStatus;
use shimai_model::time::Instant;

use super::comparison::Comparison;
use super::differences::{DifferenceSample, VerifyWaiters};
use super::repair::RepairState;
use super::repair_run::Run;
use super::{ComparisonKey, RunKey, Side, Verify};
use crate::index::{KeyedSlab, PeerIndex};
use crate::settings::ResyncSettings;

/// The verify and repair I/O of all volumes.
#[derive(Debug, Default)]
pub(crate) struct VerifyState {
    /// The blocks that an online verify is comparing.
    pub(super) comparisons: KeyedSlab<ComparisonKey, Comparison>,
    /// Blocks on their way through an online repair.
    pub(super) repair_runs: KeyedSlab<RunKey, Run>,
}

/// The repair and the verify results of one volume.
#[derive(Debug, Default)]
pub(crate) struct VolumeVerify {
    pub(super) repair: RepairState,
    pub(super) waiters: VerifyWaiters,
}

impl VolumeVerify {
    /// The peer of the running repair or inspection.
    pub(crate) fn repair_peer(&self) -> Option<PeerIndex> {
        self.repair.peer()
    }

    /// True if a repair waits for its undo snapshot.
    pub(crate) fn awaits_snapshot(&self) -> bool {
        self.repair.is_saving()
    }

    /// What the last inspection found.
    pub(super) fn samples(&self) -> &[DifferenceSample] {
        self.repair.samples()
    }
}

/// The verify of one volume with one peer.
#[derive(Debug, Default)]
pub(crate) struct PeerVolumeVerify {
    pub(super) running: Option<Verify>,
    /// The block at which an interrupted verify resumes. It outlives connections.
    pub(super) resume_at: u64,
    pub(super) completed_at: Option<Instant>,
}

impl PeerVolumeVerify {
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// True if this node is the source of a running verify.
    pub(crate) fn is_source(&self) -> bool {
        matches!(self.running, Some(Verify { side: Side::Source(_), .. }))
    }

    /// When the last verify that compared every block ended.
    pub(crate) fn completed_at(&self) -> Option<Instant> {
        self.completed_at
    }

    /// The progress of the running verify.
    pub(crate) fn status(&self, now: Instant) -> Option<SyncStatus> {
        self.running.as_ref().map(|verify| verify.status(now))
    }

    /// Applies new rate settings to a running verify, if this node is its source.
    pub(crate) fn set_rate(&mut self, settings: ResyncSettings) {
        if let Some(source) = self.running.as_mut().and_then(Verify::source) {
            source.controller.adopt(settings);
        }
    }
}
