//! The state of connections, as the resource, its peers and their volumes hold it.

use shimai_model::member::Incarnation;
use shimai_model::time::Instant;
use shimai_wire::packet::Sizes;

use super::establish::Establish;
use super::link::Link;
use super::nbd_port::NbdPort;
use super::reason::DisconnectReason;
use super::rejoin::Rejoin;
use crate::progress::ProgressState;
use crate::progress::probation::Probation;
use crate::settings::ResyncSettings;

/// The connection state that belongs to no single peer.
#[derive(Debug, Default)]
pub(crate) struct SharedConnectionState {
    /// Set after this Primary has disconnected from a peer with the data, and expects to reconnect soon.
    pub(super) rejoin: Option<Rejoin>,
    pub(super) nbd_port: NbdPort,
    pub(crate) progress: ProgressState,
}

/// The sockets to a peer.
#[derive(Debug, Default)]
pub(super) enum Sockets {
    /// Not connected and not trying to connect.
    #[default]
    Off,
    /// Dialling and accepting sockets.
    Establishing(Box<Establish>),
    /// Both sockets are up.
    Linked(Box<Link>),
    /// Both sockets are up, and carry only pings and probes.
    Parked(Box<Link>),
}

/// The connection to a peer, and how the earlier connections and attempts ended.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    pub(super) sockets: Sockets,
    /// Why this node is StandAlone, or why the last connection attempt failed.
    pub(super) reason: Option<DisconnectReason>,
    /// Why the last incoming connection was refused. If it came from the peer, the peer may have stopped trying since.
    pub(super) last_refusal: Option<DisconnectReason>,
    /// Why the last connection ended. It is added to the reason of each failed attempt to connect again.
    pub(super) last_loss: Option<DisconnectReason>,
    /// When data was last received on the previous connection.
    pub(super) last_seen: Option<Instant>,
    /// True if either node has changed an option that the handshake compares, and no handshake has succeeded since.
    pub(super) has_new_options: bool,
    /// True if the last handshake was refused because neither node has the grant.
    pub(crate) awaits_grant: bool,
    /// The peer's daemon on the previous connection.
    pub(crate) last_incarnation: Option<Incarnation>,
    pub(crate) probation: Probation,
    /// A link that ends before this time is moving to another network path, and returns at once.
    pub(crate) changes_path_until: Instant,
}

impl Connection {
    #[inline]
    pub(crate) fn link(&self) -> Option<&Link> {
        match &self.sockets {
            Sockets::Linked(link) => Some(link),
            Sockets::Off | Sockets::Establishing(_) | Sockets::Parked(_) => None,
        }
    }

    #[inline]
    pub(crate) fn link_mut(&mut self) -> Option<&mut Link> {
        match &mut self.sockets {
            Sockets::Linked(link) => Some(link),
            Sockets::Off | Sockets::Establishing(_) | Sockets::Parked(_) => None,
        }
    }

    pub(crate) fn parked(&self) -> Option<&Link> {
        if let Sockets::Parked(link) = &self.sockets { Some(link) } else { None }
    }

    pub(crate) fn parked_mut(&mut self) -> Option<&mut Link> {
        if let Sockets::Parked(link) = &mut self.sockets { Some(link) } else { None }
    }

    /// The link, even if it is parked.
    pub(crate) fn any_link_mut(&mut self) -> Option<&mut Link> {
        if let Sockets::Linked(link) | Sockets::Parked(link) = &mut self.sockets { Some(link) } else { None }
    }

    /// True if the peer is connected, and takes part in the progress checks.
    #[inline]
    pub(crate) fn has_progress_checks(&self) -> bool {
        self.link().is_some_and(Link::has_progress)
    }

    /// True if this node is neither connected nor trying to connect.
    pub(crate) fn is_off(&self) -> bool {
        matches!(self.sockets, Sockets::Off)
    }

    /// True while the sockets are being dialled and accepted.
    pub(crate) fn is_establishing(&self) -> bool {
        matches!(self.sockets, Sockets::Establishing(_))
    }

    /// Why this node is StandAlone, or why the last connection attempt failed.
    pub(crate) fn reason(&self) -> Option<&DisconnectReason> {
        self.reason.as_ref()
    }

    /// Sets or clears the reason that the status shows.
    pub(crate) fn set_reason(&mut self, reason: Option<DisconnectReason>) {
        self.reason = reason;
    }

    /// Records why the connection ended.
    pub(crate) fn record_loss(&mut self, reason: DisconnectReason) {
        // The handshakes that fail during a probation are only a consequence of its fault.
        let reason = self.probation.fault().map_or(reason, DisconnectReason::peer_left_behind);
        (self.reason, self.last_loss) = (Some(reason.clone()), Some(reason));
    }

    /// Forgets why the last connection ended, because the operator connects again.
    pub(crate) fn forget_loss(&mut self) {
        (self.reason, self.last_loss) = (None, None);
        self.probation = Probation::default();
    }

    /// Records why a remote end was refused before it had authenticated.
    pub(crate) fn record_refusal(&mut self, reason: DisconnectReason) {
        self.last_refusal = Some(reason);
    }

    /// When data was last received from a peer that is now disconnected.
    pub(crate) fn away_since(&self) -> Option<Instant> {
        self.last_seen.filter(|_| self.link().is_none())
    }

    /// True if either node has changed an option that the handshake compares, and no handshake has succeeded since.
    pub(crate) fn has_new_options(&self) -> bool {
        self.has_new_options
    }

    /// Records a change of such an option (`true`), or a successful handshake (`false`).
    pub(crate) fn set_new_options(&mut self, has_new_options: bool) {
        self.has_new_options = has_new_options;
    }
}

/// The parameters and sequence numbers exchanged with a peer for one volume.
#[derive(Debug)]
pub(crate) struct PeerVolumeConnection {
    pub(super) sizes: Option<Sizes>,
    /// The resync controller parameters that the peer last sent.
    pub(super) peer_resync_settings: Option<ResyncSettings>,
    /// The local disk's capacity in sectors, as last reported to the peer. 0 without a disk.
    pub(super) sent_capacity: u64,
    /// The counter for the sequence numbers of outgoing packets.
    pub(super) sequence: u32,
    /// The highest sequence number received from the peer.
    pub(super) peer_sequence: u32,
    /// Largest request to send, bytes.
    pub(super) max_request_bytes: u32,
}

impl PeerVolumeConnection {
    pub(crate) fn new() -> Self {
        Self {
            sizes: None,
            peer_resync_settings: None,
            sent_capacity: 0,
            sequence: 0,
            peer_sequence: 0,
            max_request_bytes: 4096,
        }
    }

    /// Resets the state that belongs to one connection.
    pub(crate) fn forget_connection(&mut self) {
        self.sizes = None;
        self.sent_capacity = 0;
        self.sequence = 0;
        self.peer_sequence = 0;
        self.max_request_bytes = 4096;
    }

    /// The sequence number for the next outgoing write or acknowledgement.
    #[inline]
    pub(crate) fn next_sequence(&mut self) -> u32 {
        self.sequence = self.sequence.wrapping_add(1);
        self.sequence
    }

    /// Records the highest sequence number received from the peer.
    #[inline]
    pub(crate) fn note_peer_sequence(&mut self, sequence: u32) {
        if is_after(sequence, self.peer_sequence) {
            self.peer_sequence = sequence;
        }
    }

    /// True if the packet with this sequence number has overtaken an earlier one on the other stream.
    #[inline]
    pub(crate) fn has_overtaken(&self, sequence: u32) -> bool {
        is_after(sequence.wrapping_sub(1), self.peer_sequence)
    }
}

/// True if sequence number `number` is later than `other`, allowing for wraparound.
const fn is_after(number: u32, other: u32) -> bool {
    (number.wrapping_sub(other) as i32) > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_number_comparison_handles_wraparound() {
        assert!(is_after(1, 0) && !is_after(0, 0) && !is_after(0, 1));
        assert!(is_after(3, u32::MAX - 3) && !is_after(u32::MAX - 3, 3));
    }
}
