//! Passes socket events and timers to the connections, and gives them the load and the waits of the other folders.

use bytes::Bytes;
use shimai_model::ids::SocketId;
use shimai_model::time::{Instant, earlier};
use shimai_wire::framing::{Features, PROTOCOL_MAX, Stream};

use crate::Resource;
use crate::connection::link::Link;
use crate::connection::reader::ReceiveLoad;
use crate::index::{PeerIndex, VolumeIndex};
use crate::output::Output;
use crate::peer::Peer;
use crate::receiver::state::ReceiverState;
use crate::volume::Owner;

/// Socket events.
impl Resource {
    pub(crate) fn on_dialled(&mut self, peer: PeerIndex, socket: SocketId) {
        self.peers[peer].connection.on_dialled(&mut self.out, peer, socket);
        self.link_if_ready(peer);
    }

    pub(crate) fn on_dial_failed(&mut self, peer: PeerIndex, reason: &str) {
        let state = &mut self.peers[peer];
        state.connection.on_dial_failed(self.out.now, &mut self.random, &state.settings, reason);
        if self.out.automatic.ping {
            state.connection.redial_early(self.out.now);
        }
        self.link_if_ready(peer);
    }

    pub(crate) fn on_accepted(&mut self, peer: PeerIndex, socket: SocketId) {
        let state = &mut self.peers[peer];
        if state.split_brain.is_listening() {
            return state.split_brain.on_accepted(&mut self.out, peer, &state.settings, socket);
        }
        state.connection.on_accepted(&mut self.out, peer, socket);
        self.link_if_ready(peer);
    }

    pub(crate) fn on_received(&mut self, socket: SocketId, bytes: Bytes) {
        for peer in self.peers.indices() {
            let connection = &mut self.peers[peer].connection;
            if let Some(link) = connection.link_mut() {
                let Some(stream) = link.stream_of(socket) else { continue };
                link.on_received(self.out.now, stream, bytes);
                return self.read_packets(peer, stream);
            }
            if connection.is_off() {
                self.on_resolution_received(peer, socket, &bytes);
            } else if connection.parked().is_some() {
                self.on_parked_received(peer, socket, &bytes);
            } else {
                connection.on_attempt_received(&mut self.out, peer, socket, bytes.clone());
                self.link_if_ready(peer);
            }
        }
        self.out.may_have_changed = true;
    }

    /// Processes all complete packets buffered for a stream. This may end the link.
    pub(crate) fn read_packets(&mut self, peer: PeerIndex, stream: Stream) {
        loop {
            let load =
                if stream == Stream::Data { self.peers[peer].receive_load(&self.receiver).check() } else { Ok(()) };
            let Some(link) = self.peers[peer].link_mut() else { return };
            if let Err(failure) = load {
                return self.fail_link(peer, failure);
            }
            match link.next_packet(stream) {
                Ok(Some((volume, packet))) if stream == Stream::Data => self.process_in_sequence(peer, volume, packet),
                Ok(Some((volume, packet))) => {
                    self.on_packet(peer, stream, volume, packet);
                    self.resume_deferred_write(peer);
                }
                Ok(None) => return,
                Err(failure) => return self.fail_link(peer, failure),
            }
        }
    }

    pub(crate) fn on_sent(&mut self, socket: SocketId, total: u64) {
        let now = self.out.now;
        let mut peers = self.peers.indices();
        let sent = |peer: PeerIndex| Some((peer, self.peers[peer].connection.on_sent(now, socket, total)?));
        let Some((peer, writes)) = peers.find_map(sent) else { return };
        for write in writes {
            if self.requests.writes.contains(write) {
                self.on_write_sent(write, peer);
            }
        }
        self.update_throttle(peer);
        // Resume any bitmap transfer that waited for the socket.
        for volume in self.volumes.indices() {
            self.send_bitmap_packets(volume, peer);
        }
    }

    pub(crate) fn on_closed(&mut self, socket: SocketId, reason: &str) {
        for peer in self.peers.indices() {
            let state = &mut self.peers[peer];
            if let Some(failure) = state.link().and_then(|link| link.on_closed(socket, reason)) {
                return self.fail_link(peer, failure);
            }
            if state.connection.parked().is_some_and(|link| link.on_closed(socket, reason).is_some()) {
                return self.unpark(peer);
            }
            state.split_brain.on_closed(&mut self.out, peer, socket);
            state.connection.on_attempt_closed(&mut self.out, peer, socket);
            self.link_if_ready(peer);
        }
    }
}

/// Flow control.
impl Resource {
    /// Pauses or resumes reading the data stream; see [`Link::must_throttle`].
    pub(crate) fn update_throttle(&mut self, peer: PeerIndex) {
        let stop = self.must_throttle(peer);
        if let Some(link) = self.peers[peer].link_mut() {
            link.set_throttled(&mut self.out, stop);
        }
    }

    /// True if the data stream must not be read now.
    pub(crate) fn must_throttle(&self, peer: PeerIndex) -> bool {
        let Some(link) = self.peers[peer].link() else { return false };
        let load = self.peers[peer].receive_load(&self.receiver);
        let buffers_max = self.peers[peer].settings.buffers_max;
        let is_too_much =
            |load| link.must_throttle(load, buffers_max, || self.receiver.has_open_conflict(self.role, peer));
        if !is_too_much(load) {
            return false;
        }
        // Do not throttle while a source's writes wait for the resync UUID: that packet is behind them in the stream,
        // and writes for other volumes may be in a later epoch.
        let awaits_uuid = self
            .volumes
            .iter()
            .zip(self.peers[peer].volumes.iter())
            .any(|(volume, at)| volume.receiver.has_writes_awaiting_uuid() && at.resync.uuid().is_none());
        !awaits_uuid || is_too_much(ReceiveLoad { bytes: 0, writes: 0, ..load })
    }
}

/// Timers.
impl Resource {
    pub(crate) fn peer_deadline(&self, peer: PeerIndex) -> Option<Instant> {
        let state = &self.peers[peer];
        if state.connection.is_off() {
            return state.split_brain.resolution_deadline();
        }
        if let Some(link) = state.connection.parked() {
            return Some(link.ping_deadline(&state.settings));
        }
        let Some(link) = state.link() else { return state.connection.attempt_deadline() };
        let of_volume = |volume: VolumeIndex| {
            let at = &state.volumes[volume];
            let tick = earlier(at.resync.next_tick(), at.verify.next_tick());
            earlier(
                tick,
                earlier(
                    at.receiver.throttle_deadline(),
                    self.peers[peer].volumes[volume].ahead_deadline(self.view(volume, peer)),
                ),
            )
        };
        let lacks_volume = state.volumes.iter().any(|at| at.connection.sizes().is_none());
        let of_link = link.next_deadline(self.out.now, &state.settings, self.oldest_wait(peer), lacks_volume);
        self.volumes.indices().map(of_volume).fold(earlier(of_link, self.peers[peer].epoch_deadline()), earlier)
    }

    /// The start of the oldest wait of an application write for the peer, if `ko-count` limits it.
    pub(super) fn oldest_wait(&self, peer: PeerIndex) -> Option<Instant> {
        if self.peers[peer].settings.ko_count == 0 {
            return None;
        }
        self.volumes
            .indices()
            .map(|volume| self.awaited_since(volume, peer))
            .fold(self.peers[peer].log.oldest(), earlier)
    }

    /// Since when an application write has waited for a resync, verify or repair range that the peer has not finished.
    fn awaited_since(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<Instant> {
        let since = |owner| match owner {
            Owner::ResyncRead(read) => self.resync.unconfirmed_since(read, peer),
            Owner::ResyncPending(first) => self.peers[peer].volumes[volume].resync.requested_since(first),
            Owner::Comparison(key) => self.rules.pair().verify.digest_awaited_since(key, peer),
            Owner::Repair(key) => self.rules.pair().verify.run_awaited_since(key, peer),
            Owner::Write(_) | Owner::PeerWrite(_) | Owner::PeerRead(_) | Owner::ResyncWrite(_) => None,
            Owner::LockedRead(_) | Owner::Healing => None,
        };
        let awaited = self.volumes[volume].conflicts.awaited();
        awaited.filter_map(|(owner, waited)| Some(since(owner)?.max(waited))).min()
    }

    pub(crate) fn on_peer_timer(&mut self, peer: PeerIndex) {
        let state = &mut self.peers[peer];
        if state.connection.is_off() {
            state.split_brain.on_timer(&mut self.out, peer, &state.settings.name);
        } else if let Some(link) = state.connection.parked_mut() {
            if link.on_ping_timer(&mut self.out, &state.settings).is_err() {
                self.unpark(peer);
            }
        } else if state.connection.is_establishing() {
            state.connection.on_attempt_timer(&mut self.out, peer);
            self.link_if_ready(peer);
        } else {
            self.on_link_timer(peer);
        }
    }

    fn on_link_timer(&mut self, peer: PeerIndex) {
        let now = self.out.now;
        let oldest_wait = self.oldest_wait(peer);
        let state = &mut self.peers[peer];
        let Some(link) = state.connection.link_mut() else { return };
        if let Err(failure) = link.on_timer(&mut self.out, &state.settings, oldest_wait) {
            return self.fail_link(peer, failure);
        }
        if self.peers[peer].epoch_deadline().is_some_and(|at| at <= now) {
            self.peers[peer].close_epoch(&mut self.out);
        }
        for volume in self.volumes.indices() {
            self.on_resync_tick(volume, peer);
            self.on_verify_tick(volume, peer);
        }
    }
}

impl Peer {
    #[inline]
    fn receive_load(&self, receiver: &ReceiverState) -> ReceiveLoad {
        let held: usize = self.volumes.iter().map(|volume| volume.receiver.throttled_reads()).sum();
        ReceiveLoad {
            bytes: self.receiver.received_bytes(),
            writes: (receiver.write_count() + self.receiver.epochs().barriers()) as u64,
            reads: (self.receiver.queued_reads() + held) as u64,
        }
    }

    /// When to close the open epoch, so that a healthy peer can confirm it in time for any `ko-count`.
    fn epoch_deadline(&self) -> Option<Instant> {
        earlier(self.log.due(), self.log.open_since().map(|since| since + self.settings.timeout / 2))
    }

    /// Sends a keepalive ping and starts its timeout.
    pub(crate) fn ping(&mut self, out: &mut Output) {
        if let Some(link) = self.link_mut() {
            link.ping(out);
        }
    }

    /// True if the ping with this number has been acknowledged.
    pub(super) fn is_ping_acked(&self, ping: u64) -> bool {
        self.link().is_some_and(|link| link.pings_acked() >= ping)
    }

    /// Bytes queued on the data stream that the socket has not accepted yet.
    pub(crate) fn backlog(&self) -> u64 {
        self.link().map_or(0, Link::backlog)
    }

    /// The negotiated protocol version, or the highest supported one without a link.
    pub(crate) fn version(&self) -> u32 {
        self.link().map_or(PROTOCOL_MAX, Link::version)
    }

    /// True if the link to the peer has negotiated `feature`.
    pub(crate) fn has_feature(&self, feature: Features) -> bool {
        self.link().is_some_and(|link| link.has_feature(feature))
    }

    /// True if the peer understands the packet that only shimai nodes exchange.
    pub(crate) fn has_extension(&self) -> bool {
        self.link().is_some_and(Link::has_extension)
    }

    /// True if the peer has not announced this volume by the handshake deadline, so it is not configured there.
    pub(crate) fn is_unknown_to_peer(&self, now: Instant, volume: VolumeIndex) -> bool {
        self.link().is_some_and(|link| self.volumes[volume].connection.is_unknown_to_peer(now, link, &self.settings))
    }
}
