//! The state of the backing device, as the resource, its volumes and its peers hold it.

use crate::model::state::DiskState;
use crate::model::time::Instant;
use crate::replica::disk::attach::Attach;
use crate::replica::disk::resize::{Resize, SizeChange};
use crate::replica::event::DeviceFacts;
use crate::replica::index::PeerIndex;

/// The attach and resize state of a volume's backing device. It outlives the attached disk.
#[derive(Debug)]
pub(in crate::replica) struct Backing {
    /// The size limit in sectors, from the configuration, a resize or the peer. 0 means no limit.
    pub(in crate::replica) user_sectors: u64,
    /// A smaller size that this node requested as Secondary, and whose reply was lost. The peer may have applied it.
    pub(in crate::replica) unanswered_shrink: Option<u64>,
    /// This node has shrunk at the peer's request, and the peer has not confirmed its own shrink: the limit that held before.
    pub(in crate::replica) limit_before_shrink: Option<u64>,
    /// A size change that is not durable yet.
    pub(in crate::replica) size_change: Option<SizeChange>,
    /// The operator's resize command in progress.
    pub(in crate::replica) resize: Option<Resize>,
    /// The peers waiting for the local capacity while it is measured, each with the flags of its request.
    pub(in crate::replica) capacity_requests: Vec<(PeerIndex, u16)>,
    pub(in crate::replica) attach: Option<Attach>,
    /// The device sizes and capabilities that the engine found when it opened the disk.
    pub(in crate::replica) measured: Option<DeviceFacts>,
    /// The disk state from the metadata at attach, kept while the disk is Negotiating.
    pub(in crate::replica) metadata_disk_state: DiskState,
    pub(in crate::replica) write_back_at: Option<Instant>,
    pub(in crate::replica) incarnations: u64,
    /// The next attach may take over a disk that carries the peer's node id (`node_ids`).
    pub(in crate::replica) may_swap_node_ids: bool,
    /// Why the machine itself gave the last disk up. The engine knows only of I/O errors and commands.
    pub(in crate::replica) detach_reason: Option<String>,
}

impl Backing {
    pub(in crate::replica) fn new(user_sectors: u64) -> Self {
        Self {
            user_sectors,
            unanswered_shrink: None,
            limit_before_shrink: None,
            size_change: None,
            resize: None,
            capacity_requests: Vec::new(),
            attach: None,
            measured: None,
            metadata_disk_state: DiskState::Diskless,
            write_back_at: None,
            incarnations: 0,
            may_swap_node_ids: false,
            detach_reason: None,
        }
    }
}
