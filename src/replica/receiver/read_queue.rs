//! Queues the peer's reads of the local disk: for a diskless node's applications, a resync target, or a verify source.
//!
//! A request is a few bytes and its reply up to a megabyte, so only as many start as fit in bounded memory. The others
//! wait here in order, while the stream is still read. Otherwise two nodes that read from each other could deadlock.
//!
//! A resync target paces itself by the application writes that it sees, but it does not see application reads on the
//! source. So while applications keep this disk busy and the resync exceeds the local `c-min-rate`, only one resync
//! request starts per 100 ms.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::model::state::{ConnectionState, Role};
use crate::model::time::Instant;
use crate::replica::Resource;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::resync::rate::TICK;
use crate::wire::packet::BlockRequest;

/// The limit on bytes that are being read for a peer, or wait to be sent or confirmed.
pub(in crate::replica) const SERVING_BYTES_MAX: u64 = 128 << 20;

/// A queued peer read that has not started.
#[derive(Debug)]
pub(in crate::replica) enum Wish {
    /// A read for the peer's applications.
    Data(BlockRequest),
    /// A resync request.
    Resync {
        request: BlockRequest,
        /// The digest of the target's data, in a checksum-based resync.
        digest: Option<Bytes>,
        /// True for a thin request: an all-zero range is reported instead of sent.
        thin: bool,
    },
    /// A verify request, which needs only the digest.
    Digest(BlockRequest),
}

impl Wish {
    pub(in crate::replica) fn is_for_resync(&self) -> bool {
        matches!(self, Self::Resync { .. })
    }

    pub(in crate::replica) fn is_for_verify(&self) -> bool {
        matches!(self, Self::Digest(_))
    }
}

/// The source-side throttle that makes a resync yield to applications.
#[derive(Debug, Default)]
pub(in crate::replica) struct Sparing {
    /// When the need to throttle was last checked, and the result.
    looked: Option<(Instant, bool)>,
    /// The resync requests that the throttle holds back.
    pub(in crate::replica) held: VecDeque<Wish>,
}

impl Resource {
    pub(in crate::replica) fn on_wish(&mut self, volume: VolumeIndex, peer: PeerIndex, wish: Wish) {
        self.peers[peer].receiver.read_queue.push_back((volume, wish));
        self.grant_wishes(peer);
        self.regulate(peer);
    }

    /// Starts queued peer reads as far as the memory limit and the resync throttle allow.
    pub(in crate::replica) fn grant_wishes(&mut self, peer: PeerIndex) {
        for volume in self.volumes.indices() {
            while !self.peers[peer].volumes[volume].receiver.throttle.held.is_empty()
                && self.may_serve(peer)
                && !self.spares_applications(volume, peer)
                && let Some(wish) = self.peers[peer].volumes[volume].receiver.throttle.held.pop_front()
            {
                self.grant(volume, peer, wish);
            }
        }
        while !self.peers[peer].receiver.read_queue.is_empty()
            && self.may_serve(peer)
            && let Some((volume, wish)) = self.peers[peer].receiver.read_queue.pop_front()
        {
            let is_behind = !self.peers[peer].volumes[volume].receiver.throttle.held.is_empty();
            if wish.is_for_resync() && (is_behind || self.spares_applications(volume, peer)) {
                self.peers[peer].volumes[volume].receiver.throttle.held.push_back(wish);
            } else {
                self.grant(volume, peer, wish);
            }
        }
    }

    fn grant(&mut self, volume: VolumeIndex, peer: PeerIndex, wish: Wish) {
        match wish {
            Wish::Data(request) => self.on_data_request(volume, peer, request),
            Wish::Digest(request) => self.on_verify_request(volume, peer, request),
            Wish::Resync { request, digest, thin } => self.on_resync_request(volume, peer, request, digest, thin),
        }
    }

    /// True if the next resync request must wait for applications. The need is checked once per tick, and one request
    /// then passes.
    fn spares_applications(&mut self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let now = self.out.now;
        if let Some((at, is_needed)) = self.peers[peer].volumes[volume].receiver.throttle.looked
            && now < at + TICK
        {
            return is_needed;
        }
        let view = self.view(volume, peer);
        // Do not throttle a Primary target: its writes to a requested range wait for the reply.
        let is_source = view.conn == ConnectionState::SyncSource && view.peer != Role::Primary;
        let is_needed = is_source && self.is_busy_with_applications(volume, peer);
        self.peers[peer].volumes[volume].receiver.throttle.looked = Some((now, is_needed));
        false
    }

    /// When the next held resync request may start.
    pub(in crate::replica) fn sparing_deadline(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<Instant> {
        let Sparing { looked, held } = &self.peers[peer].volumes[volume].receiver.throttle;
        looked.filter(|_| !held.is_empty()).map(|(at, _)| at + TICK)
    }

    /// The number of resync requests that are queued or held.
    pub(in crate::replica) fn resync_wishes(&self, volume: VolumeIndex, peer: PeerIndex) -> u64 {
        let queued =
            self.peers[peer].receiver.read_queue.iter().filter(|(of, wish)| *of == volume && wish.is_for_resync());
        (queued.count() + self.peers[peer].volumes[volume].receiver.throttle.held.len()) as u64
    }

    /// Drops a volume's queued resync requests after the resync, the connection or the disk has ended.
    pub(in crate::replica) fn forget_resync_wishes(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.peers[peer].receiver.read_queue.retain(|(of, wish)| *of != volume || !wish.is_for_resync());
        self.peers[peer].volumes[volume].receiver.throttle = Sparing::default();
    }

    fn may_serve(&self, peer: PeerIndex) -> bool {
        let peer = &self.peers[peer];
        peer.link().is_some_and(|link| peer.receiver.serving_bytes + link.reply_bytes < SERVING_BYTES_MAX)
    }
}
