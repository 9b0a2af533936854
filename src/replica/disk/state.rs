//! The state of a volume's backing device that outlives the attached disk.

use std::collections::BTreeSet;

use shimai_control::causes::DetachCause;
use shimai_model::state::DiskState;
use shimai_model::time::{Instant, earlier};
use shimai_model::units::ExtentIndex;

use super::attach::Attach;
use super::checksums::VolumeChecksums;
use super::log_tuning::LogTuning;
use super::resize::ResizeState;
use super::stall::StallClock;
use crate::event::DeviceFacts;

/// The attach and resize state of a volume's backing device.
#[derive(Debug)]
pub(crate) struct Backing {
    /// The attach in progress.
    pub(super) attach: Option<Attach>,
    pub(super) resize: ResizeState,
    pub(crate) checksums: VolumeChecksums,
    /// The device sizes and capabilities that the engine found when it opened the disk.
    pub(super) measured: Option<DeviceFacts>,
    pub(super) metadata_disk_state: DiskState,
    pub(super) write_back_at: Option<Instant>,
    pub(crate) log_tuning: LogTuning,
    /// The number of attaches that have read their metadata.
    pub(super) incarnations: u64,
    /// The next attach may take over a disk that carries the peer's node id (`node_ids`).
    pub(super) may_swap_node_ids: bool,
    pub(super) detach_reason: Option<(DetachCause, String)>,
    pub(crate) stall: StallClock,
    /// The operations that are still in flight on a disk that the volume has given up.
    pub(super) abandoned: usize,
    /// The extents in which such a read has failed. The next attach marks them out of sync.
    pub(super) unreadable_extents: BTreeSet<ExtentIndex>,
    /// True from the detach of a hung or slow disk until the engine has scheduled its attach.
    pub(super) may_return: bool,
    /// True if the last disk had unflushed writes when it was released.
    pub(crate) may_have_lost_writes: bool,
}

impl Backing {
    /// Creates the state of a diskless volume with this `size` option.
    pub(crate) fn new(size_limit: u64) -> Self {
        Self {
            attach: None,
            resize: ResizeState::new(size_limit),
            checksums: VolumeChecksums::default(),
            measured: None,
            metadata_disk_state: DiskState::Diskless,
            write_back_at: None,
            log_tuning: LogTuning::default(),
            incarnations: 0,
            may_swap_node_ids: false,
            detach_reason: None,
            stall: StallClock::default(),
            abandoned: 0,
            unreadable_extents: BTreeSet::new(),
            may_return: false,
            may_have_lost_writes: false,
        }
    }

    pub(crate) fn is_attaching(&self) -> bool {
        self.attach.is_some()
    }

    /// The disk state that the metadata had at attach. It stands in for the disk state while that is Negotiating.
    pub(crate) fn metadata_disk_state(&self) -> DiskState {
        self.metadata_disk_state
    }

    /// The time of the next periodic write of dirty bitmap pages, tick of the activity log, or check for a stall.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        earlier(earlier(self.write_back_at, self.log_tuning.next_deadline()), self.stall.next_check())
    }

    /// Why the state machine itself dropped the last disk. The engine knows only of I/O errors and commands.
    pub(crate) fn detach_reason(&self) -> Option<&(DetachCause, String)> {
        self.detach_reason.as_ref()
    }

    /// Records, for status output, why the disk is about to be dropped.
    pub(crate) fn set_detach_reason(&mut self, cause: DetachCause, reason: String) {
        self.detach_reason = Some((cause, reason));
    }
}
