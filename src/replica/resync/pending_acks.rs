//! Tracks resync acks that a kernel DRBD source may not have processed when it goes Ahead.
//!
//! When Ahead, kernel DRBD announces writes only to blocks that it has not marked. A resync block stays marked there
//! until the target's ack arrives, so a write before then is not announced, and the ack then clears the mark. The
//! target therefore marks such blocks again and recopies them. A shimai source locks them until they are confirmed.
//!
//! An ack is known to be processed after two steps: a ping sent behind it is acknowledged, and a request sent after
//! that gets its reply. The kernel serves no request once Ahead, and on the data stream the reply precedes the Ahead
//! state. The ping alone is not enough, since the two streams have no common order.

use shimai_model::state::ConnectionState;
use shimai_model::time::Instant;
use shimai_model::units::SectorRange;
use shimai_wire::packet::ReplicationProtocol;

use super::Syncer;
use super::context::Context;

/// The acknowledged resync ranges of one volume whose acks the source may not have processed.
#[derive(Debug, Default)]
pub(super) struct PendingAcks {
    /// Ranges acknowledged after the current ping, or while none was outstanding.
    recent: Vec<SectorRange>,
    /// Ranges acknowledged before the current ping.
    pinged: Vec<SectorRange>,
    ping: Option<Ping>,
}

#[derive(Clone, Copy, Debug)]
enum Ping {
    Sent(u64),
    Acked(Instant),
}

impl PendingAcks {
    /// Sends a ping behind the recent resync acks, unless one is already outstanding.
    pub(super) fn send_ping(&mut self, context: &mut Context<'_>) {
        if self.ping.is_none() && !self.recent.is_empty() {
            self.pinged.append(&mut self.recent);
            self.ping = Some(Ping::Sent(context.send_ping()));
        }
    }

    pub(super) fn on_ping_ack(&mut self, context: &Context<'_>) {
        if matches!(self.ping, Some(Ping::Sent(ping)) if context.is_acked(ping)) {
            self.ping = Some(Ping::Acked(context.out.now));
        }
    }

    /// Handles a data stream reply to a request sent at `sent`. If that was after the ping ack, the source has processed
    /// the pinged acks.
    pub(super) fn on_reply(&mut self, context: &mut Context<'_>, sent: Instant) {
        if matches!(self.ping, Some(Ping::Acked(at)) if at < sent) {
            (self.pinged, self.ping) = (Vec::new(), None);
            self.send_ping(context);
        }
    }

    /// Marks all ranges out of sync, because the source has gone Ahead and may have rewritten them.
    pub(super) fn mark_out_of_sync(&mut self, context: &mut Context<'_>) {
        let Self { recent, pinged, .. } = std::mem::take(self);
        recent.into_iter().chain(pinged).for_each(|range| context.disk.set_bits(context.peer_settings.node_id, range));
    }
}

impl Syncer<'_> {
    /// Clears the bits of a durable resync range that is about to be acknowledged, unless a kernel source has gone
    /// Ahead.
    pub(super) fn clear_synced(&mut self, context: &mut Context<'_>, range: SectorRange) {
        // Only kernel DRBD with protocol A may rewrite a just-synced block without announcing it.
        if context.facts.peer_is_shimai || context.peer_settings.protocol != ReplicationProtocol::A {
            return self.clear_bits(context, range);
        }
        if context.facts.view.conn != ConnectionState::Behind {
            self.clear_bits(context, range);
            self.state.pending_acks.recent.push(range);
        }
    }
}
