//! Tracks resync acks that a kernel DRBD source may not have processed when it goes Ahead.
//!
//! When Ahead, kernel DRBD announces writes only to blocks that it has not marked. A resync block stays marked there
//! until the target's ack arrives, so a write before then is not announced, and the ack then clears the mark. The
//! target therefore marks such blocks again and recopies them. A shimai source locks them until they are confirmed.
//!
//! An ack is known to be processed after two steps: a ping sent behind it is acknowledged, and a request sent after
//! that gets its reply. The kernel serves no request once Ahead, and on the data stream the reply precedes the Ahead
//! state. The ping alone is not enough, since the two streams have no common order.

use crate::model::state::ConnectionState;
use crate::model::time::Instant;
use crate::model::units::SectorRange;
use crate::replica::Resource;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::framing::Features;
use crate::wire::packet::ReplicationProtocol;

/// The acknowledged resync ranges of one volume whose acks the source may not have processed.
#[derive(Debug, Default)]
pub(in crate::replica) struct Unheard {
    /// Ranges acknowledged after the current ping, or while none was outstanding.
    recent: Vec<SectorRange>,
    /// Ranges acknowledged before the current ping.
    pinged: Vec<SectorRange>,
    ping: Option<Ping>,
}

#[derive(Clone, Copy, Debug)]
enum Ping {
    Sent(u64),
    Answered(Instant),
}

impl Resource {
    /// True if the source may rewrite a just-synced block without announcing it: kernel DRBD with protocol A.
    fn may_keep_silent(&self, peer: PeerIndex) -> bool {
        !self.has_feature(peer, Features::WORDS) && self.peers[peer].settings.protocol == ReplicationProtocol::A
    }

    /// Clears the bits of a durable resync range that is about to be acknowledged, unless a kernel source has gone
    /// Ahead.
    pub(in crate::replica) fn clear_synced(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        if !self.may_keep_silent(peer) {
            return self.clear_bits(volume, peer, range);
        }
        if self.view(volume, peer).conn != ConnectionState::Behind {
            self.clear_bits(volume, peer, range);
            self.peers[peer].volumes[volume].resync.pending_acks.recent.push(range);
        }
    }

    /// Sends a ping behind the recent resync acks, unless one is already outstanding.
    pub(in crate::replica) fn ping_for_unheard(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let unheard = &self.peers[peer].volumes[volume].resync.pending_acks;
        if unheard.ping.is_some() || unheard.recent.is_empty() {
            return;
        }
        let ping = self.numbered_ping(peer);
        let unheard = &mut self.peers[peer].volumes[volume].resync.pending_acks;
        unheard.pinged.append(&mut unheard.recent);
        unheard.ping = Some(Ping::Sent(ping));
    }

    pub(in crate::replica) fn on_ping_ack_for_unheard(&mut self, peer: PeerIndex) {
        for volume in self.volumes.indices() {
            if let Some(Ping::Sent(ping)) = self.peers[peer].volumes[volume].resync.pending_acks.ping
                && self.is_answered(peer, ping)
            {
                self.peers[peer].volumes[volume].resync.pending_acks.ping = Some(Ping::Answered(self.out.now));
            }
        }
    }

    /// Handles a data stream reply to a request sent at `asked`. If that was after the ping ack, the source has
    /// processed the pinged acks.
    pub(in crate::replica) fn hear_source(&mut self, volume: VolumeIndex, peer: PeerIndex, asked: Instant) {
        let unheard = &mut self.peers[peer].volumes[volume].resync.pending_acks;
        if matches!(unheard.ping, Some(Ping::Answered(at)) if at < asked) {
            (unheard.pinged, unheard.ping) = (Vec::new(), None);
            self.ping_for_unheard(volume, peer);
        }
    }

    /// Marks all ranges with possibly unprocessed acks out of sync, because the source has gone Ahead and may have
    /// rewritten them.
    pub(in crate::replica) fn mark_unheard(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let Unheard { recent, pinged, .. } = std::mem::take(&mut self.peers[peer].volumes[volume].resync.pending_acks);
        recent.into_iter().chain(pinged).for_each(|range| self.set_bits(volume, peer, range));
    }
}
