//! Follows the size changes of a connected peer, and replies to its requests to resize.

use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_wire::packet::Sizes;

use super::zeroing::ZEROED;
use super::{measure, min_not_zero};
use crate::action::LogLevel;
use crate::disk::context::{Context, Outcome, PeerFacts};
use crate::disk::state::Backing;
use crate::index::PeerIndex;
use crate::output::Output;

/// A P_SIZES whose size has been applied, and that may still need a reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppliedSizes {
    /// The packet replies to this node's resize command.
    is_reply: bool,
    /// The limit and the size in sectors before the packet, if this node has followed the peer.
    before: Option<(u64, u64)>,
}

impl Backing {
    /// Applies P_SIZES from a connected peer while this node has a disk. The caller has already stored the packet. Unless
    /// the size is refused, it routes the outcome and then calls [`Self::reply_to_sizes`].
    pub(crate) fn apply_sizes(
        &mut self,
        cx: &mut Context<'_>,
        peer: PeerIndex,
        theirs: &Sizes,
    ) -> (Outcome, Option<AppliedSizes>) {
        let is_awaited = self.resize_awaiting(peer).is_some();
        let is_request = theirs.c_size == 0;
        let is_reply = is_awaited && !is_request;
        let limit = self.resize.limit;
        let sectors = cx.disk.sectors;
        let follows = (is_request || is_reply || theirs.c_size != sectors) && theirs.d_size > 0;
        if follows && let Some(reason) = cx.disk.store.contents.reason_to_refuse_peer_size(cx, limit, theirs) {
            return (Outcome::StandAlone(peer, reason), None);
        }
        if theirs.c_size == sectors {
            self.resize.limit_before_shrink = None;
        }
        // If both operators resize at once, the size from the node with the conflict flag wins.
        if follows && !(is_request && is_awaited && cx.facts.peer(peer).resolves_conflicts) {
            self.resize.limit = theirs.u_size;
        }
        let must_zero_first = is_request && theirs.flags & ZEROED != 0;
        if !follows || !cx.facts.has_disk || must_zero_first {
            return (Outcome::Continue, Some(AppliedSizes { is_reply, before: None }));
        }
        let most = if is_request { u64::MAX } else { theirs.c_size };
        (
            self.follow_peer(cx, peer, theirs.flags, most),
            Some(AppliedSizes { is_reply, before: Some((limit, sectors)) }),
        )
    }

    /// Completes the handling of P_SIZES after [`Self::apply_sizes`], whose outcome may have ended the connection.
    pub(crate) fn reply_to_sizes(
        &mut self,
        cx: &mut Context<'_>,
        peer: PeerIndex,
        theirs: &Sizes,
        applied: AppliedSizes,
    ) -> Outcome {
        let PeerFacts { is_linked, confirms_shrink, .. } = cx.facts.peer(peer);
        let is_request = theirs.c_size == 0;
        if let Some((limit, sectors)) = applied.before {
            if is_request && cx.disk.sectors < sectors && confirms_shrink {
                self.resize.limit_before_shrink.get_or_insert(limit);
            }
            if !is_linked {
                self.resize.limit = limit;
                return Outcome::Continue;
            }
        }
        if applied.is_reply {
            // Without this confirmation the peer takes its new limit back when the connection ends.
            if self.is_shrinking() && confirms_shrink && !self.defers_sizes(peer, 0) {
                return Outcome::ConfirmShrink(peer);
            }
            self.finish_resize(cx);
        } else if is_request {
            self.resize.capacity_requests.push((peer, theirs.flags));
            measure(cx);
        } else if theirs.c_size != cx.disk.sectors {
            return self.announce_size(peer, theirs.flags);
        }
        Outcome::Continue
    }

    /// Removes and returns the peers' requests to resize, with their flags, now that the local capacity is known.
    pub(crate) fn take_capacity_requests(&mut self) -> Vec<(PeerIndex, u16)> {
        std::mem::take(&mut self.resize.capacity_requests)
    }

    /// Resizes to the largest size up to `most` that both disks and all limits allow, or ends the connection if that is
    /// not possible now.
    pub(crate) fn follow_peer(&mut self, cx: &mut Context<'_>, index: PeerIndex, flags: u16, most: u64) -> Outcome {
        let peer = cx.facts.peer(index);
        let limit = self.resize.limit;
        let device = cx.disk.sectors;
        let Some(disk) = cx.disk.attached.as_ref().filter(|_| peer.capacity > 0 && device > 0) else {
            return Outcome::Continue;
        };
        let sectors = min_not_zero(disk.capacity().min(peer.capacity), limit).min(most);
        if cx.disk.state >= DiskState::Outdated && sectors < device && sectors != limit {
            // The peer is attaching a smaller disk, which is refused. The device keeps its size.
            return Outcome::Continue;
        }
        if sectors != device && cx.facts.peers().any(|peer| peer.is_exchanging_bitmap) {
            // No node resizes at this point, and a bitmap that changes length midway is meaningless.
            let reason = format!("the size changed ({device} -> {sectors} sectors) during the bitmap exchange");
            return Outcome::Disconnect(index, ConnectionState::ProtocolError, reason);
        }
        if sectors > device && peer.view.conn.is_syncing() {
            // The peer considers the resync finished and waits for one of the added space, which would never start.
            let reason = format!("the size changed ({device} -> {sectors} sectors) during a resync");
            return Outcome::Disconnect(index, ConnectionState::NetworkFailure, reason);
        }
        if sectors > device && !self.is_ready_to_grow(sectors, flags) {
            let reason = "the peer has grown before this node had zeroed the added space".to_owned();
            return Outcome::Disconnect(index, ConnectionState::NetworkFailure, reason);
        }
        self.set_size(cx, sectors, flags & Sizes::NO_RESYNC == 0);
        if sectors > device && peer.view.conn == ConnectionState::Connected {
            return self.plan_resync_of_added_space(cx, &peer, flags);
        }
        if sectors < device && peer.view.conn > ConnectionState::Connected {
            let reason = format!("the size changed ({device} -> {sectors} sectors) during a resync or verify");
            return Outcome::Disconnect(index, ConnectionState::NetworkFailure, reason);
        }
        Outcome::Continue
    }

    /// Has the local size sent to the peer once it is durable.
    pub(crate) fn announce_size(&mut self, peer: PeerIndex, flags: u16) -> Outcome {
        if self.defers_sizes(peer, flags) { Outcome::Continue } else { Outcome::SendSizes(peer, flags) }
    }

    /// Queues P_SIZES until the size is durable. False if it is durable already.
    fn defers_sizes(&mut self, peer: PeerIndex, flags: u16) -> bool {
        let Some(change) = self.resize.change.as_mut() else { return false };
        change.follow_up.notify.push((peer, flags));
        true
    }

    /// Chooses the source for the resync of added space. The target enters WFSyncUUID at once, since the resync UUID
    /// may arrive at any time.
    fn plan_resync_of_added_space(&mut self, cx: &mut Context<'_>, peer: &PeerFacts, flags: u16) -> Outcome {
        let view = peer.view;
        let number = cx.facts.number;
        if flags & ZEROED != 0 {
            return Outcome::Continue;
        }
        if flags & Sizes::NO_RESYNC != 0 {
            cx.out.log(LogLevel::Info, format!("volume {number}: the added space is not resynced (--assume-clean)"));
            return Outcome::Continue;
        }
        let is_source = if view.role == view.peer { peer.resolves_conflicts } else { view.role == Role::Primary };
        let has_contents =
            |disk| (DiskState::Inconsistent..=DiskState::UpToDate).contains(&disk) && disk != DiskState::Unknown;
        if is_source && view.disk == DiskState::UpToDate && has_contents(view.pdsk) {
            if let Some(change) = self.resize.change.as_mut() {
                change.follow_up.resync_target = Some(peer.index);
            }
        } else if !is_source && view.pdsk == DiskState::UpToDate && has_contents(view.disk) {
            if view.disk != DiskState::UpToDate && !peer.is_shimai {
                // Kernel DRBD does not report what it wrote without this node. A shimai peer reconnects instead.
                cx.disk.set_all_bits(peer.node_id);
            }
            return Outcome::AwaitResyncOfAddedSpace(peer.index);
        }
        Outcome::Continue
    }

    /// Aborts resizes after a disconnect, when the peer's outcome is unknown. If the peer has grown, this node follows
    /// at the next handshake. A handshake never shrinks a good disk unasked, so a lowered limit is reverted: it applies
    /// if the peer has it, and otherwise a Primary that has shrunk grows again.
    pub(crate) fn on_disconnected(&mut self, out: &mut Output, role: Role, peer: PeerIndex) {
        self.resize.capacity_requests.retain(|(requester, _)| *requester != peer);
        if let Some(limit) = self.resize.limit_before_shrink.take() {
            // The requester may have missed the reply, and may write beyond the new size before it is back.
            self.resize.limit = limit;
        }
        if let Some(change) = self.resize.change.as_mut() {
            change.follow_up.notify.retain(|(requester, _)| *requester != peer);
            change.follow_up.resync_target.take_if(|target| *target == peer);
        }
        self.abort_resize_command(out, role, peer);
    }
}
