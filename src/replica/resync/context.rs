//! What a resync borrows from the resource for one call, and what it asks the resource to do afterwards.

use shimai_model::generation_id::GenerationId;
use shimai_model::ids::NodeId;
use shimai_model::units::SectorRange;
use shimai_wire::extension::Extension;
use shimai_wire::framing::Stream;
use shimai_wire::packet::{BlockAck, BlockId, Packet};
use shimai_wire::resync_message::ResyncMessage;

use super::SourceReadKey;
use crate::connection::digests::Digests;
use crate::connection::sender::Sender;
use crate::disk::error::Attempt;
use crate::disk::io::LocalDisk;
use crate::event::DiskError;
use crate::index::PeerIndex;
use crate::output::Output;
use crate::peer::PeerCounters;
use crate::range_locks::RangeLocks;
use crate::receiver::state::{PeerReceiver, ReceiverState};
use crate::settings::{PeerSettings, VolumeSettings};
use crate::state::View;
use crate::state::tracking::PeerVolumeHandshake;
use crate::undo::snapshot::Snapshots;

/// The services and facts for one volume with one peer.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) out: &'a mut Output,
    pub(crate) disk: LocalDisk<'a>,
    pub(crate) locks: RangeLocks<'a>,
    pub(crate) sender: Sender<'a>,
    /// Saves the blocks that the target overwrites.
    pub(crate) snapshots: &'a mut Snapshots,
    /// Limits the bytes that are being read for the peer, which include the source's reads.
    pub(crate) receiver: &'a mut PeerReceiver,
    /// The peer writes in progress, whose ranges the target must not compare by checksum.
    pub(crate) peer_writes: &'a ReceiverState,
    /// Records what the target's packets prove about its generation.
    pub(crate) handshake: &'a mut PeerVolumeHandshake,
    pub(crate) counters: &'a mut PeerCounters,
    pub(crate) peer: PeerIndex,
    pub(crate) peer_settings: &'a PeerSettings,
    pub(crate) digests: &'a Digests,
    pub(crate) facts: Facts,
}

/// A copy of the state that a resync depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    pub(crate) view: View,
    /// The negotiated protocol version.
    pub(crate) version: u32,
    /// True if the peer runs shimai, and false for kernel DRBD.
    pub(crate) peer_is_shimai: bool,
    pub(crate) has_thin_resync: bool,
    pub(crate) has_lz4: bool,
    pub(crate) has_paced_resync: bool,
    pub(crate) max_request_bytes: u32,
    /// The number of pings that the peer has acknowledged. `None` without a link.
    pub(crate) acked_pings: Option<u64>,
    /// True if either node crashed as Primary or, under multi-copy rules, this copy has crashed.
    pub(crate) has_crashed_primary: bool,
    /// True if this node has asked the peer to agree to a detach of the volume.
    pub(crate) is_detaching: bool,
    /// The node whose bitmap slot the resync uses: the peer, or the source copy of a diskless Primary.
    pub(crate) slot_node: NodeId,
    /// False if `csums-alg` has no effect.
    pub(crate) may_compare_checksums: bool,
    /// True if a source releases a range when its data is sent, and not when that is acknowledged.
    pub(crate) unlocks_when_sent: bool,
    /// True if the target is a required copy. Replies wait for it, so the resync does not yield to applications.
    pub(crate) is_catch_up: bool,
    /// True if this node is a diskless Primary, which reads resync data from its source copy.
    pub(crate) reads_remotely: bool,
}

impl Context<'_> {
    /// The number of blocks out of sync with the peer.
    pub(super) fn bits_left(&self) -> u64 {
        self.disk.bits_left(self.facts.slot_node)
    }

    pub(super) fn has_disk(&mut self) -> bool {
        self.disk.usable().is_some()
    }

    pub(super) fn send(&mut self, packet: &Packet) {
        self.sender.send(self.out, Stream::Data, packet);
    }

    pub(super) fn send_message(&mut self, message: ResyncMessage) {
        self.sender.send_extension(self.out, &Extension::Resync(message));
    }

    /// Sends an acknowledgement of the given kind on the meta stream.
    pub(super) fn send_ack(&mut self, kind: fn(BlockAck) -> Packet, range: SectorRange, block_id: BlockId) {
        let ack = self.sender.block_ack(range, block_id);
        self.sender.send(self.out, Stream::Meta, &kind(ack));
    }

    /// Sends a ping and returns its number.
    pub(super) fn send_ping(&mut self) -> u64 {
        self.sender.numbered_ping(self.out)
    }

    /// True if the ping with this number has been acknowledged.
    pub(super) fn is_acked(&self, ping: u64) -> bool {
        self.facts.acked_pings.is_some_and(|acked| acked >= ping)
    }

    /// Whether resync requests are thin, so that zeroed ranges become holes on the target. This is the default between
    /// two shimai nodes. Request sizes, pacing and the sent and received counters are those of an ordinary resync.
    pub(super) fn preserves_holes(&self) -> bool {
        self.disk.settings.discard_granularity == VolumeSettings::AUTOMATIC_DISCARD
            && self.facts.peer_is_shimai
            && self.facts.has_thin_resync
    }
}

/// What the resource must do after a call.
#[derive(Debug)]
#[must_use]
pub(crate) enum Outcome {
    /// The caller has nothing more to do.
    Continue,
    /// Hold back the source's writes: it may send some before Inconsistent is durable here.
    HoldPeerWrites,
    /// The target has the source's whole bitmap: prepare the reply.
    BitmapReceived,
    /// The target has queued its whole bitmap: enter `WfSyncUuid`.
    BitmapSent,
    /// The target has received the resync UUID, and adopts it once its bitmap is written.
    UuidReceived(GenerationId),
    /// The source has processed an acknowledgement: check whether the resync is over.
    Acknowledged,
    /// End the resync on the source. It is clean if the target has every block.
    SourceFinished { is_clean: bool },
    /// Read this range from the source copy, and pass the result to `Syncer::on_read`.
    ReadRemotely(SourceReadKey, SectorRange),
    /// End the resync on the target.
    TargetFinished,
    /// Apply the I/O error policy.
    DiskFailed(DiskError, Attempt),
    /// Drop the connection for this reason.
    ProtocolError(String),
}
