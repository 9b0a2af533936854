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

use shimai_model::state::ConnectionState;
use shimai_model::time::{Instant, earlier};
use shimai_wire::framing::{PROTOCOL_MIN, Stream};
use shimai_wire::packet::Packet;

use super::Failure;
use super::link::Link;
use crate::index::ReadPieceKey;
use crate::output::Output;
use crate::progress::meter::Peak;
use crate::settings::PeerSettings;

/// The automatic `ping-timeout`. It outlasts a deep queue, and delays no write: `progress` watches a link that has work.
const AUTOMATIC_PING_TIMEOUT: Duration = Duration::from_secs(3);

/// The signs of life on a link.
#[derive(Debug)]
pub(super) struct Keepalive {
    opened: Instant,
    pub(super) last_received: Instant,
    /// When the unacknowledged keepalive ping was sent.
    ping_sent: Option<Instant>,
    /// The number of pings sent. Pings carry no number, but are acknowledged in order.
    pings: u64,
    pings_acked: u64,
    /// The timeout of the keepalive ping, if it is automatic.
    automatic_timeout: Option<Duration>,
    /// The number of the ping that measures the round trip, and when it was sent.
    timed_ping: Option<(u64, Instant)>,
    pub(super) round_trip: Peak,
    /// The latest ping that confirms the grant for reads.
    confirmation: Option<ConfirmingPing>,
}

#[derive(Clone, Copy, Debug)]
struct ConfirmingPing {
    round: u64,
    number: u64,
}

impl Keepalive {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            opened: now,
            last_received: now,
            ping_sent: None,
            pings: 0,
            pings_acked: 0,
            automatic_timeout: None,
            timed_ping: None,
            round_trip: Peak::default(),
            confirmation: None,
        }
    }
}

/// Keepalive pings to the peer.
impl Link {
    /// Sends a ping and returns its number. Once it is acknowledged, the peer has read all earlier packets on the meta
    /// stream, and this node has read all that the peer sent there before the ack.
    pub(crate) fn numbered_ping(&mut self, out: &mut Output) -> u64 {
        self.keepalive.pings += 1;
        self.send_connection(out, Stream::Meta, &Packet::Ping);
        self.keepalive.pings
    }

    /// Sends a keepalive ping and starts its timeout.
    pub(crate) fn ping(&mut self, out: &mut Output) {
        let timeout = AUTOMATIC_PING_TIMEOUT + out.timeout_extension + 3 * self.keepalive.round_trip.at(out.now);
        self.keepalive.automatic_timeout = (out.automatic.ping && self.has_progress()).then_some(timeout);
        self.keepalive.ping_sent = Some(out.now);
        let number = self.numbered_ping(out);
        self.keepalive.timed_ping.get_or_insert((number, out.now));
    }

    /// Sends the ping for a round of `lease::read_confirmation`, once. Returns true if the peer has acknowledged it.
    pub(crate) fn confirm_round(&mut self, out: &mut Output, round: u64) -> bool {
        if let Some(ping) = self.keepalive.confirmation.filter(|ping| ping.round == round) {
            return ping.number <= self.keepalive.pings_acked;
        }
        // With a timeout, so that the reads do not wait for `ping-int` if the link has failed.
        self.ping(out);
        self.keepalive.confirmation = Some(ConfirmingPing { round, number: self.keepalive.pings });
        false
    }

    /// Sends a ping that measures the round trip, unless one is on its way.
    pub(super) fn measure_round_trip(&mut self, out: &mut Output) {
        if self.keepalive.timed_ping.is_none() {
            self.keepalive.timed_ping = Some((self.numbered_ping(out), out.now));
        }
    }

    pub(crate) fn on_ping_ack(&mut self, now: Instant) {
        let keepalive = &mut self.keepalive;
        keepalive.ping_sent = None;
        // An unsolicited PingAck does not count.
        keepalive.pings_acked = keepalive.pings.min(keepalive.pings_acked + 1);
        if let Some((_, sent)) = keepalive.timed_ping.take_if(|(number, _)| *number <= keepalive.pings_acked) {
            keepalive.round_trip.add(now, now.since(sent));
        }
    }

    /// The number of the last acknowledged ping.
    pub(crate) fn pings_acked(&self) -> u64 {
        self.keepalive.pings_acked
    }
}

/// Timeouts. `awaited_since` is the start of the oldest wait for the peer that the link does not track itself.
impl Link {
    /// Starts the `ko-count` timer of a read piece that is requested from the peer.
    pub(crate) fn begin_read(&mut self, since: Instant, piece: ReadPieceKey) {
        self.open_reads.insert((since, piece));
    }

    /// Stops the `ko-count` timer of a read piece that was requested from the peer at `since`.
    pub(crate) fn end_read(&mut self, since: Instant, piece: ReadPieceKey) {
        self.open_reads.remove(&(since, piece));
    }

    /// The time by which the handshake must finish and the peer must have announced its volumes. It allows for the half
    /// second that kernel DRBD waits before it sends.
    pub(super) fn handshake_deadline(&self, settings: &PeerSettings) -> Instant {
        self.keepalive.opened + 4 * settings.ping_timeout + Duration::from_secs(2)
    }

    pub(crate) fn ping_deadline(&self, settings: &PeerSettings) -> Instant {
        let keepalive = &self.keepalive;
        match keepalive.ping_sent {
            Some(sent) => sent + keepalive.automatic_timeout.unwrap_or(settings.ping_timeout),
            // No pings are sent before the version is negotiated. The handshake has its own deadline.
            None if self.version < PROTOCOL_MIN => {
                keepalive.opened + settings.ping_interval + Duration::from_secs(3600)
            }
            None => keepalive.last_received + settings.ping_interval,
        }
    }

    /// The deadline for the missing meta stream packets that a deferred write waits for.
    fn deferred_deadline(&self, settings: &PeerSettings) -> Option<Instant> {
        self.deferred.as_ref().map(|write| write.since + settings.ping_timeout)
    }

    /// When the oldest outstanding request to the peer exceeds `timeout` × `ko-count`.
    fn ko_deadline(&self, settings: &PeerSettings, awaited_since: Option<Instant>) -> Option<Instant> {
        if settings.ko_count == 0 {
            return None;
        }
        let read = self.open_reads.first().map(|(since, _)| *since);
        let oldest = earlier(awaited_since, earlier(read, self.queue.stalled_since()));
        oldest.map(|since| since + settings.timeout * settings.ko_count)
    }

    /// The link's next deadline. `lacks_volume` is true if the peer has not announced every volume.
    pub(crate) fn next_deadline(
        &self,
        now: Instant,
        settings: &PeerSettings,
        awaited_since: Option<Instant>,
        lacks_volume: bool,
    ) -> Option<Instant> {
        let handshake = (!self.is_up() || lacks_volume).then(|| self.handshake_deadline(settings));
        let deadlines = [
            handshake.filter(|at| !self.is_up() || *at > now),
            Some(self.ping_deadline(settings)),
            self.ko_deadline(settings, awaited_since),
            self.deferred_deadline(settings),
        ];
        deadlines.into_iter().fold(None, earlier)
    }

    /// Checks the timeouts, and sends a ping if one is due.
    pub(crate) fn on_timer(
        &mut self,
        out: &mut Output,
        settings: &PeerSettings,
        awaited_since: Option<Instant>,
    ) -> Result<(), Failure> {
        let now = out.now;
        let timeout = |reason: &str| Err(Failure::Transient(ConnectionState::Timeout, reason.into()));
        if !self.is_up() && self.handshake_deadline(settings) <= now {
            return timeout("the handshake timed out");
        }
        if self.ko_deadline(settings, awaited_since).is_some_and(|at| at <= now) {
            return timeout(&format!(
                "Remote failed to finish a request within ko-count ({}) * timeout ({} * 0.1s)",
                settings.ko_count,
                settings.timeout.as_millis() / 100
            ));
        }
        if self.deferred_deadline(settings).is_some_and(|at| at <= now) {
            return timeout("Timed out waiting for missing ack packets; disconnecting");
        }
        self.on_ping_timer(out, settings)
    }

    /// Sends a ping if one is due, and fails if the last one has timed out.
    pub(crate) fn on_ping_timer(&mut self, out: &mut Output, settings: &PeerSettings) -> Result<(), Failure> {
        if self.ping_deadline(settings) <= out.now {
            match self.keepalive.ping_sent {
                Some(sent) if self.keepalive.last_received < sent => {
                    let reason = "PingAck did not arrive in time.";
                    return Err(Failure::Transient(ConnectionState::NetworkFailure, reason.into()));
                }
                Some(_) => self.keepalive.ping_sent = None,
                None => self.ping(out),
            }
        }
        Ok(())
    }
}
