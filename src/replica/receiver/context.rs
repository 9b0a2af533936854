//! What the receiving side borrows from the resource for one call, and what it asks the resource to do afterwards.

use super::state::{PeerReceiver, VolumeReceiver};
use crate::model::ids::SocketId;
use crate::model::units::SectorRange;
use crate::replica::connection::digests::Digests;
use crate::replica::connection::sender::Sender;
use crate::replica::disk::io::LocalDisk;
use crate::replica::index::PeerIndex;
use crate::replica::output::Output;
use crate::replica::peer::PeerCounters;
use crate::replica::range_locks::RangeLocks;
use crate::replica::undo::snapshot::Snapshots;
use crate::wire::framing::Stream;
use crate::wire::packet::{BlockAck, BlockId, Packet};

/// The services for a step that may reply to the peer.
#[derive(Debug)]
pub(in crate::replica) struct Context<'a> {
    pub(in crate::replica) out: &'a mut Output,
    pub(in crate::replica) disk: LocalDisk<'a>,
    pub(in crate::replica) locks: RangeLocks<'a>,
    pub(in crate::replica) sender: Sender<'a>,
    pub(in crate::replica) counters: &'a mut PeerCounters,
    pub(in crate::replica) digests: &'a Digests,
    pub(in crate::replica) peer: PeerIndex,
    pub(in crate::replica) of_peer: &'a mut PeerReceiver,
    /// The negotiated protocol version.
    pub(in crate::replica) version: u32,
    /// The data socket of the current connection.
    pub(in crate::replica) socket: Option<SocketId>,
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
pub(in crate::replica) struct SubmitContext<'a> {
    pub(in crate::replica) out: &'a mut Output,
    pub(in crate::replica) disk: LocalDisk<'a>,
    pub(in crate::replica) locks: RangeLocks<'a>,
    /// Saves the blocks that the write overwrites.
    pub(in crate::replica) snapshots: &'a mut Snapshots,
    pub(in crate::replica) of_volume: &'a mut VolumeReceiver,
    /// True if the write extends beyond the durable size while a resize is being written.
    pub(in crate::replica) is_beyond_durable_end: bool,
}

/// What the resource must do for a peer write after a call with a [`SubmitContext`].
#[derive(Clone, Copy, Debug)]
#[must_use]
pub(in crate::replica) enum Outcome {
    /// Nothing: the write is on the disk, or waits.
    Continue,
    /// The write waits for its range lock: let it pass local writes that are not submitted yet.
    Blocked,
    /// Pin the write's activity log extents, then submit it.
    NeedsExtents,
    /// Fail the write, because the disk cannot accept it for this reason.
    Refused(&'static str),
}
