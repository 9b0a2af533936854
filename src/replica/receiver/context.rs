//! What the receiving side borrows from the resource for one call, and what it asks the resource to do afterwards.

use shimai_model::ids::SocketId;
use shimai_model::units::SectorRange;
use shimai_wire::framing::Stream;
use shimai_wire::packet::{BlockAck, BlockId, Packet};

use super::state::{PeerReceiver, VolumeReceiver};
use crate::connection::digests::Digests;
use crate::connection::sender::Sender;
use crate::disk::io::LocalDisk;
use crate::index::PeerIndex;
use crate::output::Output;
use crate::peer::PeerCounters;
use crate::range_locks::RangeLocks;
use crate::undo::snapshot::Snapshots;

/// The services for a step that may reply to the peer.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) out: &'a mut Output,
    pub(crate) disk: LocalDisk<'a>,
    pub(crate) locks: RangeLocks<'a>,
    pub(crate) sender: Sender<'a>,
    pub(crate) counters: &'a mut PeerCounters,
    pub(crate) digests: &'a Digests,
    pub(crate) peer: PeerIndex,
    pub(crate) of_peer: &'a mut PeerReceiver,
    /// The negotiated protocol version.
    pub(crate) version: u32,
    /// The data socket of the current connection.
    pub(crate) socket: Option<SocketId>,
}

impl Context<'_> {
    /// Sends an acknowledgement of the given kind on the meta stream.
    #[inline]
    pub(super) fn send_ack(&mut self, kind: fn(BlockAck) -> Packet, range: SectorRange, block_id: BlockId) {
        let ack = self.sender.block_ack(range, block_id);
        self.sender.send(self.out, Stream::Meta, &kind(ack));
    }
}

/// The services for a step that takes a peer write towards the disk. Such a step sends nothing.
#[derive(Debug)]
pub(crate) struct SubmitContext<'a> {
    pub(crate) out: &'a mut Output,
    pub(crate) disk: LocalDisk<'a>,
    pub(crate) locks: RangeLocks<'a>,
    /// Saves the blocks that the write overwrites.
    pub(crate) snapshots: &'a mut Snapshots,
    pub(crate) of_volume: &'a mut VolumeReceiver,
    /// True if the write extends beyond the durable size while a resize is being written.
    pub(crate) is_beyond_durable_end: bool,
}

/// What the resource must do for a peer write after a call with a [`SubmitContext`].
#[derive(Clone, Copy, Debug)]
#[must_use]
pub(crate) enum Outcome {
    /// Nothing: the write is on the disk, or waits.
    Continue,
    /// The write waits for its range lock: let it pass local writes that are not submitted yet.
    Blocked,
    /// Pin the write's activity log extents, then submit it.
    NeedsExtents,
    /// Fail the write, because the disk cannot accept it for this reason.
    Refused(&'static str),
}
