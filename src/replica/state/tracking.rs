//! The state of generation tracking and state changes, as the resource, its volumes and its peers hold it.

use shimai_control::status::Parting;
use shimai_generation::{LastDisk, RefuseReason};
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::HandlerId;
use shimai_model::mutants::Mutant;
use shimai_model::state::StateWord;
use shimai_model::time::Instant;
use shimai_wire::packet::Uuids;

use crate::rules::pair::last_disks::LastDisks;
use crate::rules::pair::restore_mark::MarkExchange;
use crate::state::disk_record::RecordExchange;

/// What is known about a volume's data generations, apart from the superblock.
#[derive(Debug)]
pub(crate) struct VolumeGenerations {
    /// After losing the local disk: the deadline until which replies wait for the peer to report its new generation.
    pub(crate) peer_uuid_deadline: Option<Instant>,
    /// The superblock version that records the Primary role. No request starts until it is durable.
    pub(super) promotion_gate: Option<u64>,
    /// The generation that a diskless Primary shows to its applications.
    pub(crate) exposed: GenerationId,
    pub(crate) last_disks: LastDisks,
    /// The UUID for the next generation, if the cluster manager has supplied one.
    pub(crate) next_uuid: Option<GenerationId>,
    /// The start times of local generations in seconds since 1970, newest last. For display.
    pub(crate) start_times: Vec<(GenerationId, u64)>,
    /// True if writes reached only the peer while the local disk was absent or failing. That disk is outdated until a
    /// handshake compares it.
    pub(crate) disk_missed_writes: bool,
    /// The generation at a Secondary's attach, unless the disk had begun it alone, or has had an error or a client's flush
    /// since. A peer that has it has every flushed write to the blocks whose checksums are still hints.
    pub(crate) shared_at_attach: Option<GenerationId>,
}

impl VolumeGenerations {
    pub(crate) fn new() -> Self {
        Self {
            peer_uuid_deadline: None,
            promotion_gate: None,
            exposed: GenerationId::NONE,
            last_disks: LastDisks::default(),
            next_uuid: None,
            start_times: Vec::new(),
            disk_missed_writes: false,
            shared_at_attach: None,
        }
    }

    /// Keeps healing from undoing the writes that only this disk has kept through a crash. A flush covers them too.
    #[inline]
    pub(crate) fn keep_unflushed_writes(&mut self) {
        self.shared_at_attach.take_if(|_| !Mutant::HintHealsAfterFlush.active());
    }
}

/// The state change request and the fencing in progress for one peer.
#[derive(Debug, Default)]
pub(crate) struct PeerChanges {
    /// The state change request sent to the peer that awaits its reply.
    pub(crate) request: Option<crate::rules::pair::peer_request::PeerRequest>,
    /// True if the reply to a state change request is still to come on the other stream, but the change has already
    /// begun.
    pub(crate) ignores_next_reply: bool,
    /// The `fence-peer` run whose result is awaited.
    pub(crate) fence: Option<HandlerId>,
    /// How the last `fence-peer` run ended, for display.
    pub(crate) fence_result: Option<String>,
}

/// What the comparison of a volume's generations with a peer depends on.
#[derive(Debug, Default)]
pub(crate) struct PeerVolumeHandshake {
    /// How this node last went down, from the metadata at attach. Reset on connect.
    pub(crate) last_shutdown: Parting,
    /// The peer's generations as it last sent them.
    pub(crate) uuids: Option<Uuids>,
    /// The record of its disk, while it has none attached.
    pub(crate) detached_disk: LastDisk,
    pub(crate) records: RecordExchange,
    pub(crate) restore_marks: MarkExchange,
    /// The number of out-of-sync blocks last reported to the peer.
    pub(crate) sent_changed_blocks: Option<u64>,
    /// True if a new generation is deferred because replies are frozen. It starts if they thaw without the peer.
    pub(crate) generation_due: bool,
    /// True if both disks were Inconsistent and the peer was forced UpToDate, so its next P_STATE must trigger a
    /// comparison.
    pub(crate) must_compare_again: bool,
    /// True if a resync between equal generations has its UUID, but the target has not shown that it received it.
    pub(crate) equal_start_unconfirmed: bool,
    /// True if this node was source of a resync that may have finished on the target, and has not started a generation
    /// since.
    pub(crate) target_may_be_done: bool,
    /// True if the peer was Primary without a good disk when the connection ended. It may return with applications that
    /// have read from this disk, and must then be able to see whether another node was Primary meanwhile. The
    /// superblock does not record this, so it is assumed for a disk attached while disconnected, unless a cluster
    /// manager rules out such a Primary.
    pub(crate) peer_may_have_read: bool,
    /// The peer's last known generation, from any connection.
    pub(crate) last_generation: Option<GenerationId>,
    /// True if this node has agreed to the peer's detach, so states that still show that disk are stale.
    pub(crate) detach_agreed: bool,
    /// True if this node has skipped the initial sync, and the peer has sent no state that reflects it yet.
    pub(crate) declared_equal: bool,
    /// The P_STATE of an attaching peer, deferred until the local disk can be compared, for example during a forced
    /// promotion.
    pub(crate) deferred_state: Option<StateWord>,
    /// True if this node is Ahead, or was when it lost its disk. The peer lacks writes, whatever it reports about an
    /// earlier resync.
    pub(crate) went_ahead: bool,
    /// Why the handshake refused the last disk that the peer attached on this connection.
    pub(crate) refused_attach: Option<RefuseReason>,
    /// True until the end of a resync from this node to a consistent disk of the generation `shared_at_attach`.
    pub(crate) is_crash_witness: bool,
}

impl PeerVolumeHandshake {
    /// The peer's current generation or, if it has not sent one, its last known one.
    pub(crate) fn known_generation(&self) -> Option<GenerationId> {
        self.uuids.as_ref().map(|uuids| uuids.current).or(self.last_generation)
    }

    /// Clears the peer's UUIDs, so that nothing is compared until it sends them again.
    pub(super) fn forget_uuids(&mut self) {
        self.last_generation = self.known_generation();
        self.uuids = None;
    }

    /// Resets the state that belongs to one connection.
    pub(crate) fn forget_connection(&mut self) {
        self.forget_uuids();
        self.detached_disk = LastDisk::Unknown;
        self.records = RecordExchange::default();
        self.restore_marks = MarkExchange::default();
        self.sent_changed_blocks = None;
        self.must_compare_again = false;
        self.detach_agreed = false;
        self.declared_equal = false;
        self.deferred_state = None;
        self.refused_attach = None;
        self.is_crash_witness = false;
    }
}
