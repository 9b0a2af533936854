//! The life cycle of a connection's sockets: starts an attempt, turns a complete pair into the link, and closes them.

use std::time::Duration;

use bytes::Bytes;
use shimai_model::ids::SocketId;
use shimai_model::time::Instant;
use shimai_wire::packet::ResolutionField;

use super::establish::{Establish, Step, Timeouts, perform};
use super::link::Link;
use super::reason::DisconnectReason;
use super::state::{Connection, Sockets};
use crate::action::{Action, Closing};
use crate::index::{PeerIndex, WriteKey};
use crate::output::Output;
use crate::random::Random;
use crate::settings::PeerSettings;

/// For how long after the loss of a link with automatic timeouts a failed dial is repeated early, and after which pause.
const EARLY_REDIAL_PERIOD: Duration = Duration::from_secs(30);
const EARLY_REDIAL_PAUSE: Duration = Duration::from_secs(1);

/// What the resource needs to know about a link that has been closed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClosedLink {
    /// True if the peer has agreed to outdate its disks.
    pub(crate) peer_is_outdated: bool,
    /// False if the peer only reported being StandAlone after a split brain, which does not count as a connection.
    pub(crate) was_connected: bool,
}

impl Connection {
    /// Starts a connection attempt, with the first dial after `pause` and a random delay.
    pub(crate) fn connect(&mut self, now: Instant, random: &mut Random, settings: &PeerSettings, pause: Duration) {
        let jitter = Duration::from_millis(random.next_u64() % 50);
        let pause = if pause.is_zero() { pause } else { pause + jitter };
        let establish = Establish::begin(now, pause, Timeouts::of(settings), settings.address_is_lower);
        self.sockets = Sockets::Establishing(Box::new(establish));
    }

    /// Runs one call of the connection attempt. Returns false if there is no attempt.
    fn attempt(
        &mut self,
        out: &mut Output,
        peer: PeerIndex,
        call: impl FnOnce(&mut Establish, Instant, &mut Vec<Step>),
    ) -> bool {
        let Sockets::Establishing(establish) = &mut self.sockets else { return false };
        perform(out, peer, |now, steps| call(establish, now, steps));
        true
    }

    /// When the connection attempt must next dial, or drop an unidentified socket.
    pub(crate) fn attempt_deadline(&self) -> Option<Instant> {
        match &self.sockets {
            Sockets::Establishing(establish) => establish.next_deadline(),
            Sockets::Off | Sockets::Linked(_) | Sockets::Parked(_) => None,
        }
    }

    pub(crate) fn on_attempt_timer(&mut self, out: &mut Output, peer: PeerIndex) {
        self.attempt(out, peer, Establish::on_timer);
    }

    /// Takes a dialled socket, or closes it if no attempt is in progress.
    pub(crate) fn on_dialled(&mut self, out: &mut Output, peer: PeerIndex, socket: SocketId) {
        if !self.attempt(out, peer, |establish, now, steps| establish.on_dialled(now, socket, steps)) {
            out.actions.push(Action::Close { socket, how: Closing::AtOnce });
        }
    }

    /// Takes an accepted socket, or closes it if no attempt is in progress.
    pub(crate) fn on_accepted(&mut self, out: &mut Output, peer: PeerIndex, socket: SocketId) {
        if !self.attempt(out, peer, |establish, now, steps| establish.on_accepted(now, socket, steps)) {
            out.actions.push(Action::Close { socket, how: Closing::AtOnce });
        }
    }

    /// Records why the peer cannot be reached, and schedules the next dial.
    pub(crate) fn on_dial_failed(&mut self, now: Instant, random: &mut Random, settings: &PeerSettings, reason: &str) {
        let jitter = random.next_u64();
        let Sockets::Establishing(establish) = &mut self.sockets else { return };
        let before = match (&self.last_refusal, &self.last_loss) {
            (Some(why), _) => format!(" (last incoming connection: {why})"),
            (None, Some(why)) => format!(" (the last connection ended: {why})"),
            (None, None) => String::new(),
        };
        self.reason = Some(format!("cannot reach {}: {reason}{before}", settings.name).into());
        establish.on_dial_failed(now, jitter);
    }

    /// Dials before `connect-int` has passed, if the link was lost recently. Short timeouts end links that return soon.
    pub(crate) fn redial_early(&mut self, now: Instant) {
        if let Sockets::Establishing(establish) = &mut self.sockets
            && self.last_seen.is_some_and(|seen| now.since(seen) < EARLY_REDIAL_PERIOD)
        {
            establish.dial_by(now + EARLY_REDIAL_PAUSE);
        }
    }

    /// Ends the pause of an attempt that waits for a grant.
    pub(crate) fn on_grant_record_changed(&mut self, now: Instant) {
        if std::mem::take(&mut self.awaits_grant)
            && let Sockets::Establishing(establish) = &mut self.sockets
        {
            establish.dial_by(now + super::RECONNECT_PAUSE);
        }
    }

    /// Handles bytes that may belong to a socket of the connection attempt.
    pub(crate) fn on_attempt_received(&mut self, out: &mut Output, peer: PeerIndex, socket: SocketId, bytes: Bytes) {
        self.attempt(out, peer, |establish, now, steps| establish.on_received(now, socket, bytes, steps));
    }

    /// Handles a closed socket that may belong to the connection attempt.
    pub(crate) fn on_attempt_closed(&mut self, out: &mut Output, peer: PeerIndex, socket: SocketId) {
        self.attempt(out, peer, |establish, now, steps| _ = establish.on_closed(now, socket, steps));
    }

    /// True if the connection attempt has both sockets.
    #[inline]
    pub(crate) fn has_socket_pair(&self) -> bool {
        matches!(&self.sockets, Sockets::Establishing(establish) if establish.is_complete())
    }

    /// Turns the complete socket pair into the link.
    pub(crate) fn open_link(&mut self, out: &mut Output, peer: PeerIndex) {
        let Sockets::Establishing(establish) = std::mem::take(&mut self.sockets) else { unreachable!("seen above") };
        let pair = perform(out, peer, |_, steps| establish.finish(steps));
        self.sockets = Sockets::Linked(Box::new(Link::new(out.now, pair)));
        let reason = self.probation.fault().map(DisconnectReason::peer_left_behind);
        (self.reason, self.last_refusal, self.last_loss) = (reason, None, None);
    }

    /// Removes the link without closing its sockets, for [`Self::park`].
    pub(crate) fn take_link(&mut self) -> Option<Box<Link>> {
        self.link()?;
        if let Sockets::Linked(link) = std::mem::take(&mut self.sockets) { Some(link) } else { None }
    }

    /// Keeps a link for pings and probes only.
    pub(crate) fn park(&mut self, link: Box<Link>, reason: DisconnectReason) {
        self.sockets = Sockets::Parked(link);
        self.record_loss(reason);
    }

    /// See [`Link::on_sent`]. A parked link only counts the bytes.
    #[inline]
    pub(crate) fn on_sent(&mut self, now: Instant, socket: SocketId, total: u64) -> Option<Vec<WriteKey>> {
        self.any_link_mut()?.on_sent(now, socket, total).filter(|_| self.link().is_some())
    }

    /// Closes the sockets of the link or of the connection attempt. Returns `None` if there was no link.
    pub(crate) fn close(&mut self, out: &mut Output, peer: PeerIndex, how: Closing) -> Option<ClosedLink> {
        match std::mem::take(&mut self.sockets) {
            Sockets::Off => None,
            Sockets::Establishing(establish) => {
                perform(out, peer, |_, steps| establish.abandon(steps));
                None
            }
            Sockets::Parked(link) => {
                out.actions.extend([link.data, link.meta].map(|socket| Action::Close { socket, how: Closing::AtOnce }));
                None
            }
            Sockets::Linked(link) => {
                out.actions.extend([link.data, link.meta].map(|socket| Action::Close { socket, how }));
                self.last_seen = Some(link.keepalive.last_received);
                self.last_incarnation = link.incarnation();
                let is_stand_alone =
                    link.peer_protocol().is_some_and(|theirs| theirs.word == Some(ResolutionField::Undecided));
                Some(ClosedLink { peer_is_outdated: link.peer_is_outdated, was_connected: !is_stand_alone })
            }
        }
    }
}
