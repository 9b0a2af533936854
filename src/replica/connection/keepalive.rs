//! Peer liveness: pings, timeouts and every other deadline of a connection.
//!
//! A ping goes out on the meta stream when nothing was received for `ping-int`; any received data counts as a sign of
//! life. The connection ends if, for `timeout` × `ko-count`, a write or epoch stays unconfirmed, a read gets no reply,
//! or the socket accepts nothing. The same applies to a resync or verify range that the peer does not finish, but only
//! while a write waits for it; otherwise a slow disk may take longer.
//!
//! A peer confirms an epoch only after its barrier. An epoch that stays open because the local disk is slow is closed
//! early enough that a healthy peer is not dropped for it.

use std::time::Duration;

use super::link::{Connection, Link, Phase};
use crate::model::state::ConnectionState;
use crate::model::time::{Instant, earlier};
use crate::replica::Resource;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::volume::Owner;
use crate::wire::framing::PROTOCOL_MIN;

impl Resource {
    pub(in crate::replica) fn peer_deadline(&self, peer: PeerIndex) -> Option<Instant> {
        match &self.peers[peer].connection {
            Connection::Off => self.peers[peer].split_brain.resolution_deadline(),
            Connection::Establishing(establish) => establish.next_deadline(),
            Connection::Linked(link) => {
                let of_volume = |volume| {
                    let copying = earlier(
                        self.peers[peer].volumes[volume].resync.next_tick(),
                        self.peers[peer].volumes[volume].verify.next_tick(),
                    );
                    earlier(
                        copying,
                        earlier(
                            self.peers[peer].volumes[volume].receiver.throttle_deadline(),
                            self.ahead_deadline(volume, peer),
                        ),
                    )
                };
                let link = [
                    self.handshake_deadline(peer, link),
                    self.volumes_deadline(peer, link),
                    Some(self.ping_deadline(peer, link)),
                    self.epoch_deadline(peer),
                    self.knock_out(peer),
                    self.early_deadline(peer, link),
                ];
                self.volumes.indices().map(of_volume).fold(link.into_iter().fold(None, earlier), earlier)
            }
        }
    }

    /// The deadline for the handshake to finish. It allows for the half second that kernel DRBD waits before it sends.
    fn handshake_deadline(&self, peer: PeerIndex, link: &Link) -> Option<Instant> {
        (!matches!(link.phase, Phase::Up)).then(|| self.patience_ends(peer, link))
    }

    fn patience_ends(&self, peer: PeerIndex, link: &Link) -> Instant {
        link.opened + 4 * self.peers[peer].settings.ping_timeout + Duration::from_secs(2)
    }

    /// The time after which a volume that the peer has not announced counts as not configured there.
    fn volumes_deadline(&self, peer: PeerIndex, link: &Link) -> Option<Instant> {
        let at = self.patience_ends(peer, link);
        let waits = |volume: VolumeIndex| self.peers[peer].volumes[volume].connection.sizes.is_none();
        (at > self.out.now && matches!(link.phase, Phase::Up) && self.volumes.indices().any(waits)).then_some(at)
    }

    /// True if the peer has not announced this volume by the handshake deadline, so it is not configured there.
    pub(in crate::replica) fn is_unknown_to_peer(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        self.peers[peer].link().is_some_and(|link| {
            let silent = self.peers[peer].volumes[volume].connection.sizes.is_none();
            silent && matches!(link.phase, Phase::Up) && self.patience_ends(peer, link) <= self.out.now
        })
    }

    fn ping_deadline(&self, peer: PeerIndex, link: &Link) -> Instant {
        let settings = &self.peers[peer].settings;
        match link.ping_sent {
            Some(sent) => sent + settings.ping_timeout,
            // No pings are sent before the version is negotiated. The handshake has its own deadline.
            None if link.version < PROTOCOL_MIN => link.opened + settings.ping_interval + Duration::from_secs(3600),
            None => link.last_received + settings.ping_interval,
        }
    }

    /// The deadline for the missing meta stream packets that a held-back peer write waits for.
    fn early_deadline(&self, peer: PeerIndex, link: &Link) -> Option<Instant> {
        link.early.as_ref().map(|(since, ..)| *since + self.peers[peer].settings.ping_timeout)
    }

    /// When to close the open epoch, so that a healthy peer can confirm it in time for any `ko-count`.
    fn epoch_deadline(&self, peer: PeerIndex) -> Option<Instant> {
        let towards = &self.peers[peer];
        earlier(towards.log.due(), towards.log.open_since().map(|since| since + towards.settings.timeout / 2))
    }

    /// When the oldest outstanding request to the peer exceeds `timeout` × `ko-count`.
    fn knock_out(&self, peer: PeerIndex) -> Option<Instant> {
        let settings = &self.peers[peer].settings;
        if settings.ko_count == 0 {
            return None;
        }
        let patience = settings.timeout * settings.ko_count;
        let link = self.peers[peer].link();
        let write = self.peers[peer].log.oldest();
        let read = link.and_then(|link| link.reads_asked.first()).map(|(since, _)| *since);
        let stuck = link.filter(|_| self.backlog(peer) > 0).map(|link| link.data_progress);
        let awaited = self.volumes.indices().map(|volume| self.awaited_since(volume, peer));
        awaited.fold(earlier(write, earlier(read, stuck)), earlier).map(|since| since + patience)
    }

    /// Since when an application write has waited for a resync, verify or repair range that the peer has not finished.
    fn awaited_since(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<Instant> {
        let since = |owner| match owner {
            Owner::ResyncRead(read) => self.resync.unconfirmed_since(read, peer),
            Owner::ResyncPending(first) => self.peers[peer].volumes[volume].resync.requested_since(first),
            Owner::Comparison(key) => self.verify.digest_awaited_since(key, peer),
            Owner::Repair(key) => self.verify.run_awaited_since(key, peer),
            Owner::Write(_) | Owner::PeerWrite(_) | Owner::PeerRead(_) | Owner::ResyncWrite(_) => None,
        };
        let awaited = self.volumes[volume].conflicts.awaited();
        awaited.filter_map(|(owner, waited)| Some(since(owner)?.max(waited))).min()
    }

    pub(in crate::replica) fn on_peer_timer(&mut self, peer: PeerIndex) {
        match &self.peers[peer].connection {
            Connection::Off => {
                let state = &mut self.peers[peer];
                state.split_brain.on_timer(&mut self.out, peer, &state.settings.name);
            }
            Connection::Establishing(_) => self.on_establish_timer(peer),
            Connection::Linked(_) => self.on_link_timer(peer),
        }
    }

    fn on_link_timer(&mut self, peer: PeerIndex) {
        let now = self.out.now;
        let link = self.peers[peer].link().expect("the caller has seen it");
        if self.handshake_deadline(peer, link).is_some_and(|at| at <= now) {
            return self.lose_connection(peer, ConnectionState::Timeout, "the handshake timed out");
        }
        if self.knock_out(peer).is_some_and(|at| at <= now) {
            let settings = &self.peers[peer].settings;
            let reason = format!(
                "Remote failed to finish a request within ko-count ({}) * timeout ({} * 0.1s)",
                settings.ko_count,
                settings.timeout.as_millis() / 100
            );
            return self.lose_connection(peer, ConnectionState::Timeout, &reason);
        }
        if self.early_deadline(peer, link).is_some_and(|at| at <= now) {
            let reason = "Timed out waiting for missing ack packets; disconnecting";
            return self.lose_connection(peer, ConnectionState::Timeout, reason);
        }
        if self.ping_deadline(peer, link) <= now {
            match link.ping_sent {
                Some(sent) if link.last_received < sent => {
                    let reason = "PingAck did not arrive in time.";
                    return self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
                }
                Some(_) => self.peers[peer].link_mut().expect("still there").ping_sent = None,
                None => self.ping(peer),
            }
        }
        if self.epoch_deadline(peer).is_some_and(|at| at <= now) {
            self.close_epoch(peer);
        }
        for volume in self.volumes.indices() {
            self.on_resync_tick(volume, peer);
            self.on_verify_tick(volume, peer);
        }
    }

    /// Sends a keepalive ping and starts its timeout.
    pub(in crate::replica) fn ping(&mut self, peer: PeerIndex) {
        let now = self.out.now;
        if let Some(link) = self.peers[peer].link_mut() {
            link.ping_sent = Some(now);
            self.numbered_ping(peer);
        }
    }

    /// True if the ping with this number has been acknowledged.
    pub(in crate::replica) fn is_answered(&self, peer: PeerIndex, ping: u64) -> bool {
        self.peers[peer].link().is_some_and(|link| link.pings_answered >= ping)
    }

    pub(in crate::replica) fn on_ping_ack(&mut self, peer: PeerIndex) {
        if let Some(link) = self.peers[peer].link_mut() {
            link.ping_sent = None;
            // An unsolicited PingAck does not count.
            link.pings_answered = link.pings.min(link.pings_answered + 1);
        }
        self.on_ping_ack_for_resync(peer);
        self.on_ping_ack_for_verify(peer);
        self.retry_promotion();
    }
}
