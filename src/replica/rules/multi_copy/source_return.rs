//! A diskless Primary waits for its last source while the link to it moves to another network path.
//!
//! ```text
//! Peer ─ the link ends, no other copy is synchronized ─▶ Returning ─┬─ the same daemon accepts a session ─▶ Peer
//!                                                                   └─ timeout ─▶ Lost
//! ```
//!
//! The source has every completed write, at least in its cache, and flushes that before it accepts a session. Every other
//! pending write keeps its range lock, and is submitted again. The other copies then catch up from the source.
//!
//! Invariants: meanwhile the reply gate is closed, and no write is submitted or completed. No bit is set for the source. A copy
//! whose daemon has restarted, or whose disk was attached again, does not return, because it may have lost its cache.

use std::time::Duration;

use shimai_model::member::Incarnation;
use shimai_model::time::Instant;
use shimai_wire::copy_message::SessionTerms;

use super::primary::Readiness;
use super::role::Source;
use super::state::MultiCopyState;
use crate::Resource;
use crate::index::{PeerIndex, WriteKey};
use crate::lease::state::LeaseState;
use crate::request::{Net, Write};

/// How long the Primary waits. With the default lease, the manager ends a tenure without a source after 3 s.
const RETURN_TIMEOUT: Duration = Duration::from_millis(2500);

/// The source for which a diskless Primary waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReturningSource {
    pub(super) peer: PeerIndex,
    incarnation: Incarnation,
    until: Instant,
}

/// On a copy, the writes of an ended session that may be only in the disk's cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnflushedWrites {
    pub(super) epoch: u64,
    /// True if the disk was attached again since.
    pub(super) may_be_lost: bool,
}

impl UnflushedWrites {
    /// True if the Primary that offers this session would miss acknowledged writes on its source.
    pub(super) fn are_missed_by(self, terms: SessionTerms) -> bool {
        self.may_be_lost && self.epoch == terms.epoch
    }
}

impl MultiCopyState {
    #[inline]
    pub(super) fn returning_source(&self) -> Option<ReturningSource> {
        if let Source::Returning(source) = self.period.as_ref()?.source { Some(source) } else { None }
    }

    #[inline]
    pub(crate) fn awaits_source(&self) -> bool {
        self.returning_source().is_some()
    }

    /// True if a link can end and return without ending the tenure or a command. The wait for a last source can time out.
    pub(crate) fn may_reconnect(&self, lease: &LeaseState, peer: PeerIndex) -> bool {
        let keeps_source = self.source_peer() != Some(peer) || self.next_source().is_some();
        let is_idle = self.volumes.iter().all(|it| it.verify.is_idle() && !it.growth.is_resize_running());
        let is_serving = self.is_gate_open(lease) && !self.own_copy.is_behind() && keeps_source && is_idle;
        !self.is_promoting() && (self.period.is_none() || is_serving)
    }
}

impl Resource {
    /// Begins to wait for the source whose link has ended. Returns false if it cannot return.
    pub(super) fn await_source(&mut self, peer: PeerIndex, reason: &str) -> bool {
        let copies = self.rules.copies();
        let is_on_source = |it: &Write| it.epoch[peer].is_none() || !it.is_completed() || it.net[peer] == Net::Written;
        let may_return = copies.members.is_diskless
            && self.out.now < self.peers[peer].connection.changes_path_until
            && !self.lease.gate().is_over()
            && self.requests.writes.iter().all(|(_, write)| is_on_source(write));
        let Some(incarnation) = self.peers[peer].connection.last_incarnation.filter(|_| may_return) else {
            return false;
        };
        let others = copies.members.others.without(copies.node_of(peer));
        let source = ReturningSource { peer, incarnation, until: self.out.now + RETURN_TIMEOUT };
        self.rules.copies_mut().set_source(&mut self.out, Source::Returning(source));
        self.rules.copies().close_gate_if_needed(&mut self.lease);
        for write in self.peers[peer].log.abandon() {
            let state = &mut self.requests.writes[write];
            state.remove_from_epoch(&mut self.peers[peer], peer);
            state.net[peer] = Net::Lost;
            // Another copy may have a write that has not reached the source.
            let volume = state.volume;
            let range = state.range;
            self.local_disk(volume).mark_for(others, range);
        }
        self.close_sessions(reason, |_, _| true);
        true
    }

    /// Offers the returning source its sessions, continues once it has accepted them, or gives it up.
    pub(super) fn settle_returning_source(&mut self) {
        let copies = self.rules.copies_mut();
        let Some(ReturningSource { peer, incarnation, until }) = copies.returning_source() else { return };
        let found = self.peers[peer].link().and_then(|link| link.incarnation());
        if copies.schedule.is_reached(self.out.now, until)
            || self.lease.gate().is_over()
            || found.is_some_and(|found| found != incarnation)
            || copies.source_candidates().all(|candidate| candidate != peer)
        {
            return self.lose_source("the copy that the Primary reads is lost");
        }
        if copies.is_synchronized(peer) {
            copies.read_from(&mut self.out, peer);
            return self.end_source_wait(Self::restart_write);
        }
        let is_ready = |volume| {
            matches!(copies.readiness(&self.volumes[volume], volume, peer), Readiness::Ready { is_full: false, .. })
        };
        if found.is_some() && copies.slowest_stage(peer).is_none() && self.volumes.indices().all(is_ready) {
            self.with_copies(|copies, cx| {
                copies
                    .volumes
                    .indices()
                    .for_each(|volume| copies.begin_session(cx, volume, peer, copies.node_of(peer)));
            });
        }
    }

    /// Passes each write that has waited for the source to `resume`, and starts the waiting reads again.
    pub(super) fn end_source_wait(&mut self, resume: fn(&mut Self, WriteKey)) {
        for volume in self.volumes.indices() {
            let pending = self.rules.copies().volumes[volume].writes.keys();
            let waiting: Vec<_> = pending.filter(|write| !self.requests.writes[*write].is_completed()).collect();
            waiting.into_iter().for_each(|write| resume(self, write));
            self.release_frozen(volume);
        }
    }
}
