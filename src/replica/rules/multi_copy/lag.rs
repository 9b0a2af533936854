//! The lag of a copy: the age of the oldest write that it may lack.
//!
//! The Primary measures it and sends it to an asynchronous copy every second. The copy keeps the last value, so that it can
//! say what a forced promotion would lose, and report it to the next Primary. After its restart the lag is unknown.

use std::time::Duration;

use shimai_model::ids::SocketId;
use shimai_model::state::Role;
use shimai_model::time::Instant;

use super::copy::CopyStage;
use super::state::{CopyVolume, MultiCopyState};
use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex};
use crate::lease::state::LeaseState;
use crate::peer::Peer;
use crate::volume::{Volume, Volumes};

/// What a copy knows of its own lag.
#[derive(Debug, Default)]
pub(super) struct OwnLag {
    /// The time up to which this copy has every write.
    current_until: Option<Instant>,
}

impl OwnLag {
    /// Notes that this copy had every write at the time `at`.
    pub(super) fn on_synchronized(&mut self, at: Instant) {
        self.current_until = Some(at);
    }
}

impl MultiCopyState {
    fn is_asynchronous(&self, role: Role, peer: PeerIndex) -> bool {
        if role == Role::Primary {
            return !self.is_awaited(peer) && self.is_synchronized(peer);
        }
        let is_mirrored = |volume: &CopyVolume| {
            let session = volume.session.filter(|it| it.peer() == peer && it.stage() == CopyStage::Synchronized);
            session.is_some_and(|it| !self.is_synchronous(it))
        };
        !self.members.required.contains(self.node_id) && self.volumes.iter().all(is_mirrored)
    }

    /// On the Primary, the lag of a peer's copy.
    pub(super) fn peer_lag(&self, volumes: &Volumes, remote: &Peer, peer: PeerIndex, now: Instant) -> Option<Duration> {
        if self.is_synchronized(peer) {
            return Some(remote.log.oldest().map_or(Duration::ZERO, |oldest| now.since(oldest)));
        }
        let node = self.node_of(peer);
        let is_equal = |(volume, state): (VolumeIndex, &Volume)| {
            self.volumes[volume].comparisons.compared().contains(node) && state.bits_left(node) == 0
        };
        if volumes.entries().all(is_equal) {
            return Some(Duration::ZERO);
        }
        self.peers[peer].current_until.map(|until| now.since(until))
    }

    /// The lag of this node's copy.
    pub(super) fn own_lag(&self, role: Role, lease: &LeaseState, now: Instant) -> Option<Duration> {
        let is_mirrored = |volume: &CopyVolume| {
            volume.session.is_some_and(|it| it.stage() == CopyStage::Synchronized && self.is_synchronous(it))
        };
        if role == Role::Primary {
            return Some(now.since(lease.held_until(now)));
        }
        if self.volumes.iter().all(is_mirrored) {
            return Some(Duration::ZERO);
        }
        self.own_lag.current_until.map(|until| now.since(until))
    }

    /// Takes the lag in a `Status`: this copy's own from its Primary, or the sender's from a node that is not Primary.
    pub(super) fn on_lag_received(&mut self, now: Instant, volume: VolumeIndex, peer: PeerIndex, lag: Duration) {
        let until = now.before(lag);
        if self.is_copy_of(volume, peer) {
            self.own_lag.current_until = Some(until);
        } else if !self.peers[peer].is_primary {
            let known = &mut self.peers[peer].current_until;
            *known = (*known).max(Some(until));
        }
    }
}

impl Resource {
    /// True if no request waits for the packets that are queued on this socket of a peer.
    #[inline]
    pub fn may_delay_sends(&self, peer: usize, socket: SocketId) -> bool {
        self.is_asynchronous_link(peer)
            || self.peers[PeerIndex(peer)].link().is_some_and(|link| link.has_only_deferrable_packets(socket))
    }

    /// True if the link to a peer joins the Primary and an asynchronous copy that needs no resync. Nothing waits for its
    /// packets, so a short delay only adds to the lag.
    pub fn is_asynchronous_link(&self, peer: usize) -> bool {
        self.is_multi_copy() && self.rules.copies().is_asynchronous(self.role, PeerIndex(peer))
    }
}
