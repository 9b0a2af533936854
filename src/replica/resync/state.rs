//! The state of resync, as the resource, its volumes and its peers hold it.

use std::collections::{BTreeMap, VecDeque};

use slab::Slab;

use crate::bitmap::Bitmap;
use crate::model::generation_id::GenerationId;
use crate::model::state::StateWord;
use crate::model::time::Instant;
use crate::replica::connection::link::BeforeResync;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::resync::Resync;
use crate::replica::resync::bitmap_exchange::Exchange;
use crate::replica::resync::pending_acks::Unheard;

/// The resync I/O of all volumes.
#[derive(Debug, Default)]
pub(in crate::replica) struct ResyncState {
    pub(in crate::replica) source_reads: Slab<crate::replica::resync::source::SourceRead>,
    pub(in crate::replica) target_writes: Slab<crate::replica::resync::target::TargetWrite>,
    /// The number of resyncs started so far.
    pub(in crate::replica) started: u64,
    /// Deferred peer states from aborted resyncs, still to be applied: volume, peer, state.
    pub(in crate::replica) deferred_states: VecDeque<(VolumeIndex, PeerIndex, StateWord)>,
}

/// The resync of one volume with one peer, and the steps before and after it.
#[derive(Debug, Default)]
pub(in crate::replica) struct PeerVolumeResync {
    pub(in crate::replica) running: Option<Resync>,
    /// The bits from the source of the next resync, kept separate until that resync has its UUID.
    pub(in crate::replica) source_bitmap: Option<Box<Bitmap>>,
    /// True if a resync was aborted on this link, so its late packets may still arrive on either stream.
    pub(in crate::replica) was_aborted: bool,
    /// The ping whose ack must arrive before the resync UUID is sent, so that no old packet is mistaken for a reply.
    pub(in crate::replica) start_after_ping: Option<u64>,
    /// The bitmap exchange in progress, if any.
    pub(in crate::replica) exchange: Option<Exchange>,
    pub(in crate::replica) before_handler: BeforeResync,
    /// True if the device has grown and the added space awaits its resync. That starts from Connected without a bitmap
    /// exchange, so writes stay mirrored. Until it has its UUID, the target is as good as the source.
    pub(in crate::replica) sync_added: bool,
    /// The UUID of the resync that is about to begin here.
    pub(in crate::replica) uuid: Option<GenerationId>,
    /// Ranges sent to the target and not confirmed, by first sector.
    pub(in crate::replica) serving: BTreeMap<u64, usize>,
    /// True if the source went Ahead after it sent its resync UUID, so adopting that UUID starts no resync.
    pub(in crate::replica) uuid_is_obsolete: bool,
    pub(in crate::replica) pending_acks: Unheard,
    /// When the replication state last changed, or a piece of the bitmap was sent or received.
    pub(in crate::replica) exchange_progress: Instant,
}

impl PeerVolumeResync {
    /// Records the number of blocks left, if a resync is running.
    pub(in crate::replica) fn note_progress(&mut self, now: Instant, left: u64) {
        if let Some(resync) = &mut self.running {
            resync.marks.note(now, left);
        }
    }

    /// Resets the state that belongs to one connection.
    pub(in crate::replica) fn forget_connection(&mut self) {
        self.source_bitmap = None;
        self.was_aborted = false;
        self.start_after_ping = None;
        self.exchange = None;
        self.before_handler = BeforeResync::Unasked;
        self.sync_added = false;
        self.uuid_is_obsolete = false;
        self.pending_acks = Unheard::default();
    }
}
