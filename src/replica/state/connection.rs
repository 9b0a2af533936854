//! The changes of the connection state: connecting, opening a link, and ending it with all work in flight.
//!
//! `connection` owns the sockets and reports failures. This file decides between reconnecting and StandAlone.

use std::time::Duration;

use shimai_model::ids::Ticket;
use shimai_model::state::{ConnectionState, Role};
use shimai_wire::framing::{Features, Stream};

use super::promotion::Promotion;
use crate::Resource;
use crate::action::{Closing, LogLevel};
use crate::connection::reason::DisconnectReason;
use crate::connection::{Failure, RECONNECT_PAUSE};
use crate::disk::io::{Pending, Ticketed};
use crate::index::{KeyedSlab, PeerIndex};
use crate::output::Output;
use crate::peer::{Peer, PeerVolume};
use crate::volume::Volume;

/// Connecting.
impl Resource {
    /// Starts connecting to the peer, with the first dial after `pause`.
    pub(crate) fn start_connecting(&mut self, peer: PeerIndex, pause: Duration) {
        self.peers[peer].stop_listening(&mut self.out, peer);
        let state = &mut self.peers[peer];
        if state.connection.parked().is_some() {
            state.connection.close(&mut self.out, peer, Closing::AtOnce);
        }
        state.connection.connect(self.out.now, &mut self.random, &state.settings, pause);
        self.set_connection(peer, ConnectionState::Unconnected);
        self.set_connection(peer, ConnectionState::WfConnection);
        self.peers[peer].connection.on_attempt_timer(&mut self.out, peer);
        self.link_if_ready(peer);
    }

    /// Starts connecting again after `pause`, or goes StandAlone if the resource is going down.
    pub(crate) fn reconnect(&mut self, peer: PeerIndex, pause: Duration) {
        if self.going_down {
            self.set_connection(peer, ConnectionState::StandAlone);
        } else {
            self.start_connecting(peer, pause);
        }
    }

    /// Opens the link if the connection attempt has both sockets and nothing delays the handshake.
    #[inline]
    pub(crate) fn link_if_ready(&mut self, peer: PeerIndex) {
        if self.peers[peer].connection.has_socket_pair() && self.may_open_link(peer) {
            self.open_link(peer);
        }
    }

    /// True if a handshake may start. The previous connection's writes must be on disk before a new one compares
    /// generations, and nothing that it compares may be changing.
    fn may_open_link(&self, peer: PeerIndex) -> bool {
        // A peer being removed from the in-sync set may reconnect only after that is committed. It then finds a newer
        // generation.
        let may_return =
            !self.lease.awaits_manager() || self.peers[peer].kept.is_some() || self.may_last_copy_return(peer);
        self.receiver.is_drained(&self.peers[peer], peer)
            && self.pending.resync_is_drained(peer)
            && self.volumes.iter().all(Volume::superblock_is_durable)
            && self.commands.promotion.as_ref().is_none_or(Promotion::is_fencing)
            && may_return
            && self.lease.allows_connection(peer)
    }

    fn open_link(&mut self, peer: PeerIndex) {
        let state = &mut self.peers[peer];
        state.connection.open_link(&mut self.out, peer);
        state.receiver.forget_connection();
        state.volumes.iter_mut().for_each(PeerVolume::forget_connection);
        self.set_connection(peer, ConnectionState::WfReportParams);
        let own = self.own_features(peer);
        if let Some(link) = self.peers[peer].link_mut() {
            link.begin_handshake(&mut self.out, own);
        }
        self.read_packets(peer, Stream::Data);
        self.read_packets(peer, Stream::Meta);
    }

    /// True while the handshake compares the nodes' states. No request may change the role or a disk meanwhile.
    pub(crate) fn is_in_handshake(&self, peer: PeerIndex) -> bool {
        self.rules.compare_generations()
            && self.volumes.indices().any(|volume| {
                self.view(volume, peer).conn == ConnectionState::WfReportParams
                    && !self.peers[peer].is_unknown_to_peer(self.out.now, volume)
            })
    }
}

/// Disconnecting.
impl Resource {
    /// Ends the link for a failure that `connection` has found.
    pub(crate) fn fail_link(&mut self, peer: PeerIndex, failure: Failure) {
        match failure {
            Failure::Transient(state, reason) => self.lose_connection(peer, state, reason),
            Failure::Refused(reason) => self.refuse_remote(peer, reason),
            // Each host applies a new copy set at its own time, and no operator reconnects afterwards.
            Failure::OptionMismatch(reason) if self.rules.follow_view() => self.disconnect_and_retry(peer, reason),
            Failure::OptionMismatch(reason) => self.refuse_options(peer, reason),
            Failure::Fatal(reason) => self.stand_alone(peer, reason),
        }
    }

    /// Ends the connection after a failure that may be transient, and starts reconnecting.
    pub(crate) fn lose_connection(
        &mut self,
        peer: PeerIndex,
        state: ConnectionState,
        reason: impl Into<DisconnectReason>,
    ) {
        if self.peers[peer].link().is_none() {
            return;
        }
        let name = &self.peers[peer].settings.name;
        let reason = reason.into();
        let level = match state {
            ConnectionState::TearDown => LogLevel::Info,
            // A peer whose disk hangs fails every handshake.
            _ if self.peers[peer].connection.probation.fault().is_some() => LogLevel::Debug,
            _ => LogLevel::Warn,
        };
        self.out.log(level, format!("connection to {name}: {reason}"));
        self.end_link(peer, state);
        self.peers[peer].connection.record_loss(reason);
        self.reconnect(peer, RECONNECT_PAUSE);
    }

    /// Goes StandAlone until an operator reconnects. The sockets linger so that the peer can reach the same result from
    /// the packets already sent: kernel DRBD treats a closed meta stream as a network failure and ignores the rest of
    /// the data stream.
    pub(crate) fn stand_alone(&mut self, peer: PeerIndex, reason: impl Into<DisconnectReason>) {
        let name = &self.peers[peer].settings.name;
        let reason = reason.into();
        self.out.log(LogLevel::Error, format!("connection to {name}: {reason}"));
        self.close_link(peer, ConnectionState::Disconnecting, Closing::Lingering);
        self.peers[peer].connection.forget_loss();
        self.peers[peer].connection.record_loss(reason);
    }

    /// Goes StandAlone, but accepts resolution connections so that an operator on either node can resolve the split
    /// brain.
    pub(crate) fn stand_alone_and_listen(&mut self, peer: PeerIndex, reason: impl Into<DisconnectReason>) {
        let supports_resolution = self.peers[peer].has_feature(Features::WORDS);
        self.stand_alone(peer, reason);
        if supports_resolution && !self.going_down {
            self.peers[peer].split_brain.listen();
        }
    }

    /// Like `stand_alone`, but keeps reconnecting if the remote end has not authenticated yet, so that an unknown host
    /// cannot make this node StandAlone.
    fn refuse_remote(&mut self, peer: PeerIndex, reason: DisconnectReason) {
        let state = &self.peers[peer];
        let is_unauthenticated = state.link().is_some_and(|link| link.awaits_authentication(&state.settings.digests));
        self.stand_alone(peer, reason.clone());
        if is_unauthenticated && !self.going_down {
            self.peers[peer].connection.record_refusal(reason);
            self.start_connecting(peer, self.peers[peer].settings.connect_interval);
        }
    }

    /// Disconnects because options that must match on both nodes differ. Retries if they changed recently, since the
    /// other node is probably about to be adjusted.
    fn refuse_options(&mut self, peer: PeerIndex, reason: DisconnectReason) {
        self.stand_alone(peer, reason);
        if !self.peers[peer].connection.has_new_options() || self.going_down {
            return;
        }
        let pause = self.peers[peer].settings.connect_interval;
        let name = self.peers[peer].settings.name.clone();
        let message =
            format!("connection to {name}: reconnecting, because the options changed and the peer may change them too");
        self.out.log(LogLevel::Info, message);
        self.start_connecting(peer, pause);
    }

    /// Ends the connection or connection attempt. `state` gives the cause; Disconnecting ends in StandAlone.
    pub(crate) fn end_link(&mut self, peer: PeerIndex, state: ConnectionState) {
        // The node that asked to disconnect closes the sockets. If this node closed right after its reply, kernel DRBD
        // might see the close first, treat it as a failure, and fence this node.
        let how = if state == ConnectionState::TearDown { Closing::Lingering } else { Closing::Drained };
        self.close_link(peer, state, how);
    }

    pub(crate) fn close_link(&mut self, peer: PeerIndex, state: ConnectionState, how: Closing) {
        self.peers[peer].stop_listening(&mut self.out, peer);
        if self.peers[peer].link().is_some_and(|link| link.is_up()) {
            let is_dual_primary = self.peers[peer].may_write_concurrently(&self.lease);
            for (at, volume) in self.peers[peer].volumes.iter_mut().zip(self.volumes.iter()) {
                // A connection too short to learn the peer's role changes nothing for writes still awaiting
                // retransmission.
                at.requests.peer_was_primary =
                    is_dual_primary || at.requests.peer_was_primary && !volume.requests.to_retransmit.is_empty();
            }
        }
        self.wait_for_last_copy(peer);
        let incarnation = self.peers[peer].link().and_then(|link| self.in_sync_incarnation(peer, link));
        if let Some(closed) = self.peers[peer].connection.close(&mut self.out, peer, how) {
            self.set_connection_with(peer, state, closed.peer_is_outdated);
            self.on_link_ended(peer, closed.was_connected, incarnation);
        }
        if state == ConnectionState::Disconnecting {
            self.set_connection(peer, ConnectionState::StandAlone);
        }
    }

    /// Changes the states as if the link that the caller has taken had failed in its handshake.
    pub(crate) fn abandon_handshake(&mut self, peer: PeerIndex) {
        self.set_connection(peer, ConnectionState::NetworkFailure);
        self.on_link_ended(peer, true, None);
        self.set_connection(peer, ConnectionState::Unconnected);
        self.set_connection(peer, ConnectionState::WfConnection);
    }

    /// Forces a reconnect, for example because the disk lost cached peer writes. On a Primary, I/O waits for it.
    pub(crate) fn force_reconnect(&mut self, peer: PeerIndex, reason: &str) {
        if self.role == Role::Primary {
            self.connection.begin_rejoin(self.out.now, self.peers[peer].may_write_concurrently(&self.lease));
        }
        self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
    }

    /// Applies `on-no-data-accessible` to waiting I/O if the peer has not reconnected in time.
    pub(crate) fn settle_rejoin(&mut self) {
        if !self.connection.expire_rejoin(self.out.now) {
            return;
        }
        if self.suspended_no_data && !self.settings.suspend_without_data {
            self.suspended_no_data = false;
            self.out.log(LogLevel::Error, "the disk has failed, and the peer has not come back: I/O fails");
            self.volumes.indices().for_each(|volume| self.release_frozen(volume));
        }
    }
}

impl Peer {
    /// Accepts no more resolution connections from the peer.
    pub(crate) fn stop_listening(&mut self, out: &mut Output, peer: PeerIndex) {
        self.split_brain.stop_listening(out, peer);
    }
}

impl KeyedSlab<Ticket, Ticketed> {
    /// True if no flush or checksum from the previous connection's resync is in flight. Its completion would be
    /// attributed to the next resync.
    fn resync_is_drained(&self, peer: PeerIndex) -> bool {
        !self.iter().any(|(_, ticketed)| match &ticketed.pending {
            Pending::TargetFlush(_, of, _) => *of == peer,
            Pending::TargetChecksum(..) => true,
            _ => false,
        })
    }
}
