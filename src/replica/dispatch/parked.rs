//! The connection to a copy that was left behind. It is *parked*: it carries only pings and probes.
//!
//! ```text
//! fault ─▶ closed ─▶ connected and authenticated ─ Park ─▶ parked ─ probes pass ─▶ closed ─▶ ordinary handshake
//! ```
//!
//! Invariant: a parked connection never replicates. To all other code, its handshake has failed and the peer is away.

use std::time::Duration;

use bytes::Bytes;
use shimai_model::ids::SocketId;
use shimai_model::state::{ConnectionState, Role};
use shimai_wire::extension::{EXTENSION, Extension};
use shimai_wire::framing::Stream;
use shimai_wire::packet::Packet;
use shimai_wire::progress::ProgressMessage;

use crate::Resource;
use crate::action::{Closing, LogLevel};
use crate::connection::reason::DisconnectReason;
use crate::connection::{Failure, RECONNECT_PAUSE};
use crate::index::PeerIndex;
use crate::progress::probation::Probation;

/// After this time a probe is repeated on a new connection, because TCP retransmits ever more rarely.
const PROBE_TIMEOUT: Duration = Duration::from_secs(6);

impl Resource {
    /// Parks the link to a peer that has just authenticated, and returns true, if its copy is on probation.
    pub(super) fn park_if_on_probation(&mut self, peer: PeerIndex) -> bool {
        let connection = &mut self.peers[peer].connection;
        let Some(fault) = connection.probation.fault() else { return false };
        let Some(link) = connection.link_mut().filter(|link| link.has_progress() && self.role == Role::Primary) else {
            connection.forget_loss();
            return false;
        };
        link.send_progress(&mut self.out, ProgressMessage::Park(fault));
        self.park(peer, DisconnectReason::peer_left_behind(fault));
        true
    }

    /// Parks the link, and returns true, if this packet of its handshake asks for that.
    pub(super) fn park_if_requested(&mut self, peer: PeerIndex, packet: &Packet) -> bool {
        let is_extension = matches!(packet, Packet::Ignored(EXTENSION));
        let link = self.peers[peer].link_mut().filter(|link| is_extension && link.is_authenticated());
        let Some(Ok(Some(Extension::Progress(ProgressMessage::Park(fault))))) = link.map(|it| it.take_extension(false))
        else {
            return false;
        };
        self.park(peer, DisconnectReason::left_behind(fault));
        true
    }

    fn park(&mut self, peer: PeerIndex, reason: DisconnectReason) {
        let Some(link) = self.peers[peer].connection.take_link() else { return };
        self.abandon_handshake(peer);
        self.peers[peer].connection.park(link, reason);
        self.read_parked(peer);
    }

    /// Ends a parked connection, and connects again.
    pub(super) fn unpark(&mut self, peer: PeerIndex) {
        self.close_link(peer, ConnectionState::NetworkFailure, Closing::AtOnce);
        self.reconnect(peer, RECONNECT_PAUSE);
    }

    pub(super) fn on_parked_received(&mut self, peer: PeerIndex, socket: SocketId, bytes: &Bytes) {
        if let Some(link) = self.peers[peer].connection.parked_mut()
            && let Some(stream) = link.stream_of(socket)
        {
            link.on_received(self.out.now, stream, bytes.clone());
            self.read_parked(peer);
        }
    }

    fn read_parked(&mut self, peer: PeerIndex) {
        if [Stream::Data, Stream::Meta].into_iter().any(|stream| self.read_parked_stream(peer, stream).is_err()) {
            self.unpark(peer);
        }
    }

    fn read_parked_stream(&mut self, peer: PeerIndex, stream: Stream) -> Result<(), Failure> {
        while let Some(link) = self.peers[peer].connection.parked_mut()
            && let Some((_, packet)) = link.next_packet(stream)?
        {
            match packet {
                Packet::Ping => link.send_connection(&mut self.out, Stream::Meta, &Packet::PingAck),
                Packet::PingAck => link.on_ping_ack(self.out.now),
                Packet::Ignored(EXTENSION) => {
                    if let Some(Extension::Progress(message)) = link.take_extension(false)? {
                        if message == ProgressMessage::Probe {
                            self.connection.progress.meter.forget_peak();
                        }
                        self.on_progress_message(peer, message);
                    }
                }
                // The peer has sent its part of the handshake before it learned that the link is parked.
                _ => {}
            }
        }
        Ok(())
    }

    /// Probes a copy that is on probation, and takes it back when it has recovered or is needed. Called at each tick.
    pub(super) fn settle_probation(&mut self, peer: PeerIndex) {
        if self.peers[peer].connection.probation.fault().is_none() {
            return;
        }
        let now = self.out.now;
        let is_needed = self.needs_more_copies();
        let state = &mut self.peers[peer];
        if self.role != Role::Primary || !self.out.automatic.request_timeout || state.connection.is_off() {
            state.connection.probation = Probation::default();
        } else if state.connection.probation.try_end(now, is_needed) {
            self.out.log(LogLevel::Info, format!("the copy on {} may return", state.settings.name));
        }
        let probation = &state.connection.probation;
        let is_over = probation.fault().is_none();
        let wants_probe = probation.wants_probe(now, is_needed);
        self.connection.progress.wake(now);
        if is_over && !state.connection.is_off() {
            state.connection.set_reason(None);
        }
        let Some(link) = state.connection.parked_mut() else { return };
        if is_over || link.probes().running_for(now) >= Some(PROBE_TIMEOUT) {
            self.unpark(peer);
        } else if wants_probe && link.probe(&mut self.out) {
            self.probe_copies();
        }
    }
}
