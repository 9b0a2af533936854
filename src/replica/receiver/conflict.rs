//! The state of a peer write that conflicts with a local write in dual-Primary mode, and is not performed here.
//!
//! `request::concurrent_writes` describes the protocol and makes the decisions.

use shimai_wire::packet::{BlockAck, Packet};

use super::context::Context;
use super::epochs::Step;
use super::peer_write::PeerWrite;
use super::state::{PeerReceiver, ReceiverState};
use crate::action::{Area, DiskOperation};
use crate::disk::io::Pending;
use crate::index::{PeerIndex, PeerWriteKey};
use crate::request::Content;

/// The progress of a peer write that conflicts with a local write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conflict {
    /// The local write has not completed on disk yet.
    Undecided,
    /// The local write covers the peer write and is being flushed. `is_over` is true if the local write has completed
    /// meanwhile.
    Flushing { is_over: bool },
    /// Superseded or RetryWrite has been sent to the peer.
    Rejected,
}

impl PeerWrite {
    /// True if the write's connection has ended.
    pub(crate) fn is_orphaned(&self) -> bool {
        self.orphaned
    }

    /// True if the conflict ended while the local write was being flushed.
    pub(crate) fn is_conflict_over(&self) -> bool {
        self.conflict == Some(Conflict::Flushing { is_over: true })
    }
}

impl ReceiverState {
    /// The peer's writes that conflict with local writes.
    pub(crate) fn conflicting_writes(&self, peer: PeerIndex) -> impl Iterator<Item = PeerWriteKey> {
        let conflicts = move |write: &PeerWrite| write.conflict.is_some() && write.header().peer == peer;
        self.writes.iter().filter(move |(_, write)| conflicts(write)).map(|(key, _)| key)
    }

    /// Marks a write as conflicting, so that it never starts, and frees its payload.
    pub(crate) fn begin_conflict(&mut self, of_peer: &mut PeerReceiver, key: PeerWriteKey) {
        let write = &mut self.writes[key];
        write.conflict = Some(Conflict::Undecided);
        of_peer.epochs.cancel_start(write.epoch, key);
        of_peer.received_bytes = of_peer.received_bytes.saturating_sub(write.content.bytes());
        write.content = Content::Zeroes { unmap: false };
    }

    /// Flushes the local write that covers this one.
    pub(crate) fn flush_covering_write(&mut self, context: &mut Context<'_>, key: PeerWriteKey) {
        self.writes[key].conflict = Some(Conflict::Flushing { is_over: false });
        context.disk.submit_direct(context.out, Pending::ConflictFlush(key), DiskOperation::Flush { area: Area::Data });
    }

    /// Sends Superseded or RetryWrite for a write.
    pub(crate) fn reject_write(&mut self, context: &mut Context<'_>, key: PeerWriteKey, kind: fn(BlockAck) -> Packet) {
        let write = &mut self.writes[key];
        write.conflict = Some(Conflict::Rejected);
        context.send_ack(kind, write.header().range, write.block_id);
        context.counters.unacked = context.counters.unacked.saturating_sub(1);
    }

    /// Ends a conflict. Returns true if the write may be withdrawn now, and false if its flush must complete first.
    pub(crate) fn end_conflict(&mut self, key: PeerWriteKey) -> bool {
        let Some(Conflict::Flushing { is_over }) = &mut self.writes[key].conflict else { return true };
        *is_over = true;
        false
    }

    /// Removes a conflicting write, also from its epoch's count.
    pub(crate) fn withdraw_write(&mut self, of_peer: &mut PeerReceiver, key: PeerWriteKey) -> Vec<Step> {
        let write = self.writes.remove(key);
        of_peer.collect_steps(|epochs, steps| epochs.withdraw(write.epoch, steps))
    }
}
