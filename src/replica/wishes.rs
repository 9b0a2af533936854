//! What the peer wants to read of our disk: a diskless node's applications, the target of a resync, the source of a verify.
//!
//! A wish is a few bytes, its answer up to a megabyte. So only so many are begun that their answers fit in bounded memory; the
//! others wait here, in their order, and the stream behind them is read on. (If it were not, two nodes that read from each
//! other could both wait for the other to take its answers.)
//!
//! The target of a resync sees what applications write and paces itself by it, but not what they read of our disk. So while
//! they use that and the resync is faster than our `c-min-rate`, one of its wishes is granted every tenth of a second.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Resource;
use super::rate::TICK;
use crate::model::state::{ConnectionState, Role};
use crate::model::time::Instant;
use crate::wire::packet::BlockRequest;

/// Bytes that are being read for a peer, or wait to be sent to it, or for its confirmation.
pub(super) const SERVING_BYTES_MAX: u64 = 128 << 20;

/// A read that has not begun.
#[derive(Debug)]
pub(super) enum Wish {
    /// For the peer's applications.
    Data(BlockRequest),
    /// For its copy.
    Resync {
        request: BlockRequest,
        /// Of what it has.
        digest: Option<Bytes>,
        /// "All zero" is a good answer.
        thin: bool,
    },
    /// For a verify: its digest is enough.
    Digest(BlockRequest),
}

impl Wish {
    pub(super) fn is_for_resync(&self) -> bool {
        matches!(self, Self::Resync { .. })
    }

    pub(super) fn is_for_verify(&self) -> bool {
        matches!(self, Self::Digest(_))
    }
}

/// A resync that lets applications pass.
#[derive(Debug, Default)]
pub(super) struct Sparing {
    /// When it was looked whether that is needed, and what was found.
    looked: Option<(Instant, bool)>,
    /// Its wishes that wait for it.
    pub(super) held: VecDeque<Wish>,
}

impl Resource {
    pub(super) fn on_wish(&mut self, volume: usize, peer: usize, wish: Wish) {
        self.peers[peer].wishes.push_back((volume, wish));
        self.grant_wishes(peer);
        self.regulate(peer);
    }

    /// Begins what there is room for.
    pub(super) fn grant_wishes(&mut self, peer: usize) {
        for volume in 0..self.volumes.len() {
            while !self.peers[peer].volumes[volume].sparing.held.is_empty()
                && self.may_serve(peer)
                && !self.spares_applications(volume, peer)
                && let Some(wish) = self.peers[peer].volumes[volume].sparing.held.pop_front()
            {
                self.grant(volume, peer, wish);
            }
        }
        while !self.peers[peer].wishes.is_empty()
            && self.may_serve(peer)
            && let Some((volume, wish)) = self.peers[peer].wishes.pop_front()
        {
            let is_behind = !self.peers[peer].volumes[volume].sparing.held.is_empty();
            if wish.is_for_resync() && (is_behind || self.spares_applications(volume, peer)) {
                self.peers[peer].volumes[volume].sparing.held.push_back(wish);
            } else {
                self.grant(volume, peer, wish);
            }
        }
    }

    fn grant(&mut self, volume: usize, peer: usize, wish: Wish) {
        match wish {
            Wish::Data(request) => self.on_data_request(volume, peer, request),
            Wish::Digest(request) => self.on_verify_request(volume, peer, request),
            Wish::Resync { request, digest, thin } => self.on_resync_request(volume, peer, request, digest, thin),
        }
    }

    /// Whether the next wish of a resync has to wait for applications. Once a tick that is looked at, and one may pass.
    fn spares_applications(&mut self, volume: usize, peer: usize) -> bool {
        let now = self.now;
        if let Some((at, is_needed)) = self.peers[peer].volumes[volume].sparing.looked
            && now < at + TICK
        {
            return is_needed;
        }
        let view = self.view(volume, peer);
        // A Primary there has to wait for the answer before it writes to what it has asked for.
        let is_source = view.conn == ConnectionState::SyncSource && view.peer != Role::Primary;
        let is_needed = is_source && self.is_busy_with_applications(volume, peer);
        self.peers[peer].volumes[volume].sparing.looked = Some((now, is_needed));
        false
    }

    /// When the next wish that was held may pass.
    pub(super) fn sparing_deadline(&self, volume: usize, peer: usize) -> Option<Instant> {
        let Sparing { looked, held } = &self.peers[peer].volumes[volume].sparing;
        looked.filter(|_| !held.is_empty()).map(|(at, _)| at + TICK)
    }

    /// What a resync wishes and has not got.
    pub(super) fn resync_wishes(&self, volume: usize, peer: usize) -> u64 {
        let queued = self.peers[peer].wishes.iter().filter(|(of, wish)| *of == volume && wish.is_for_resync());
        (queued.count() + self.peers[peer].volumes[volume].sparing.held.len()) as u64
    }

    /// The resync is over, or its connection, or our disk.
    pub(super) fn forget_resync_wishes(&mut self, volume: usize, peer: usize) {
        self.peers[peer].wishes.retain(|(of, wish)| *of != volume || !wish.is_for_resync());
        self.peers[peer].volumes[volume].sparing = Sparing::default();
    }

    fn may_serve(&self, peer: usize) -> bool {
        let peer = &self.peers[peer];
        peer.link().is_some_and(|link| peer.serving_bytes + link.reply_bytes < SERVING_BYTES_MAX)
    }
}
