//! Establishes the two sockets of a connection: the data stream and the meta stream.
//!
//! Both nodes listen and both dial. The node that dialled data also dials meta. The node that accepted data waits
//! briefly for meta and then dials it itself, as kernel DRBD expects after dialling data. When both dial data at once,
//! the node with the lower address keeps its socket. The node that *accepted* meta gets the resolve-conflicts flag.
//!
//! ```text
//! Idle ─ begin ─▶ dialling ─ dialled ─▶ data is ours ─ dial meta ─▶ both ─▶ Pair
//!                    │ accepted, "initial data" ─▶ data is theirs ─ accepted meta, or dial it ─▶ both ─▶ Pair
//!                    └ failed ─▶ wait connect-int (and accept meanwhile) ─▶ dialling
//! ```
//!
//! Limits: at most [`UNIDENTIFIED_MAX`] accepted sockets may be unidentified, and each has 4 ping timeouts to name its
//! stream.
//!
//! `handshake` takes over once both sockets exist.

use std::time::Duration;

use bytes::Bytes;
use shimai_model::ids::{SocketId, VolumeNumber};
use shimai_model::time::Instant;
use shimai_wire::framing::{Features, PROTOCOL_BEFORE_AGREEMENT, PacketReader, Stream};
use shimai_wire::packet::Packet;

use crate::action::{Action, Closing};
use crate::index::PeerIndex;
use crate::output::Output;
use crate::settings::PeerSettings;

/// Accepted sockets that may wait for identification: a peer needs two, one more for each of a few crossed attempts.
const UNIDENTIFIED_MAX: usize = 8;
/// How long the node that accepted data waits for the peer to dial meta before it dials meta itself.
const META_DIAL_DELAY: Duration = Duration::from_millis(150);

/// The configured timeouts for establishing a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    connect_interval: Duration,
    first_packet: Duration,
}

impl Timeouts {
    pub(crate) fn of(settings: &PeerSettings) -> Self {
        Self { connect_interval: settings.connect_interval, first_packet: 4 * settings.ping_timeout }
    }
}

/// One socket of the connection being established.
#[derive(Debug)]
struct StreamSocket {
    socket: SocketId,
    reader: PacketReader,
    accepted: bool,
}

/// The two established sockets of a connection, with their packet readers.
#[derive(Debug)]
pub(crate) struct Pair {
    pub(crate) data: SocketId,
    pub(crate) meta: SocketId,
    pub(crate) data_reader: PacketReader,
    pub(crate) meta_reader: PacketReader,
    /// The peer dialled the data stream.
    pub(crate) data_accepted: bool,
    /// The resolve-conflicts flag: true if this node accepted meta. Ties are decided against this node.
    pub(crate) resolves_conflicts: bool,
}

/// A socket action that `Establish` asks its caller to perform.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Dial,
    /// Send "initial data" or "initial meta".
    SendInitial(SocketId, Stream),
    Close(SocketId),
}

/// An accepted socket that has not named its stream yet.
#[derive(Debug)]
struct Unidentified {
    socket: SocketId,
    bytes: Vec<Bytes>,
    deadline: Instant,
}

/// The state machine that establishes the two sockets to one peer.
#[derive(Debug)]
pub(crate) struct Establish {
    times: Timeouts,
    address_is_lower: bool,
    data: Option<StreamSocket>,
    meta: Option<StreamSocket>,
    unidentified: Vec<Unidentified>,
    dialling: bool,
    /// When to dial (again).
    dial_at: Option<Instant>,
    /// No dial before this time, because the peer has just closed a socket.
    hold_off: Option<Instant>,
    /// True if this node never dials, so the peer must open both streams.
    only_accepts: bool,
}

impl Establish {
    /// Starts establishing a connection, with the first dial after `pause`.
    pub(crate) fn begin(now: Instant, pause: Duration, times: Timeouts, address_is_lower: bool) -> Self {
        Self {
            times,
            address_is_lower,
            data: None,
            meta: None,
            unidentified: Vec::new(),
            dialling: false,
            dial_at: Some(now + pause),
            hold_off: None,
            only_accepts: false,
        }
    }

    /// Starts establishing a connection from accepted sockets only, without dialling.
    pub(crate) fn begin_accepting(now: Instant, times: Timeouts) -> Self {
        Self { dial_at: None, only_accepts: true, ..Self::begin(now, Duration::ZERO, times, false) }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let unidentified = self.unidentified.iter().map(|candidate| candidate.deadline).min();
        // A dial in progress must finish before the next one is due.
        let dial_at = self.dial_at.filter(|_| !self.dialling && !self.only_accepts);
        [dial_at, unidentified].into_iter().flatten().min()
    }

    pub(crate) fn on_timer(&mut self, now: Instant, steps: &mut Vec<Step>) {
        if self.dial_at.is_some_and(|at| at <= now) && !self.dialling && !self.only_accepts {
            self.dial(steps);
        }
        self.unidentified.retain(|candidate| {
            let keep = candidate.deadline > now;
            if !keep {
                steps.push(Step::Close(candidate.socket));
            }
            keep
        });
    }

    fn dial(&mut self, steps: &mut Vec<Step>) {
        self.dial_at = None;
        self.dialling = true;
        steps.push(Step::Dial);
    }

    pub(crate) fn on_dialled(&mut self, now: Instant, socket: SocketId, steps: &mut Vec<Step>) {
        self.dialling = false;
        let end = |stream| Some(StreamSocket { socket, reader: PacketReader::new(stream), accepted: false });
        if let Some(until) = self.hold_off.filter(|until| *until > now && self.data.is_none()) {
            steps.push(Step::Close(socket));
            self.dial_at = Some(until);
        } else if self.data.is_none() {
            self.data = end(Stream::Data);
            steps.push(Step::SendInitial(socket, Stream::Data));
            self.dial(steps);
        } else if self.meta.is_none() && (self.is_data_socket_outgoing() || self.dial_at.is_none()) {
            self.meta = end(Stream::Meta);
            steps.push(Step::SendInitial(socket, Stream::Meta));
        } else {
            steps.push(Step::Close(socket));
            if self.meta.is_none() {
                self.dial_at = Some(now + META_DIAL_DELAY);
            }
        }
    }

    pub(crate) fn on_dial_failed(&mut self, now: Instant, jitter: u64) {
        self.dialling = false;
        // Vary the interval by up to a seventh, so that two nodes do not retry in lockstep.
        let seventh = self.times.connect_interval.as_millis() as u64 / 7;
        let wait = self.times.connect_interval.as_millis() as u64 - seventh + jitter % (2 * seventh + 1);
        self.dial_at = Some(now + Duration::from_millis(wait));
    }

    /// Moves the next dial forward to `at`.
    pub(super) fn dial_by(&mut self, at: Instant) {
        self.dial_at = self.dial_at.map(|planned| planned.min(at));
    }

    pub(crate) fn on_accepted(&mut self, now: Instant, socket: SocketId, steps: &mut Vec<Step>) {
        if self.unidentified.len() == UNIDENTIFIED_MAX {
            steps.push(Step::Close(socket));
            return;
        }
        let deadline = now + self.times.first_packet;
        self.unidentified.push(Unidentified { socket, bytes: Vec::new(), deadline });
    }

    /// Buffers bytes received on a socket, and identifies an accepted socket by its first packet.
    pub(crate) fn on_received(&mut self, now: Instant, socket: SocketId, bytes: Bytes, steps: &mut Vec<Step>) {
        if let Some(end) = [&mut self.data, &mut self.meta].into_iter().flatten().find(|end| end.socket == socket) {
            end.reader.push(bytes);
            return;
        }
        let Some(index) = self.unidentified.iter().position(|candidate| candidate.socket == socket) else { return };
        self.unidentified[index].bytes.push(bytes);
        match identify(&self.unidentified[index].bytes) {
            Identity::Unknown => {}
            Identity::Wrong => {
                self.unidentified.remove(index);
                steps.push(Step::Close(socket));
            }
            Identity::Stream(reader, stream) => {
                self.unidentified.remove(index);
                self.adopt(now, StreamSocket { socket, reader: *reader, accepted: true }, stream, steps);
            }
        }
    }

    fn adopt(&mut self, now: Instant, end: StreamSocket, stream: Stream, steps: &mut Vec<Step>) {
        let keeps_outgoing = self.address_is_lower;
        let place = match stream {
            Stream::Data => &mut self.data,
            Stream::Meta => &mut self.meta,
        };
        if let Some(old) = place.take() {
            // Crossed attempts. A newly accepted socket replaces an older accepted one; against a dialled one, the
            // lower address wins.
            if !old.accepted && keeps_outgoing {
                steps.push(Step::Close(end.socket));
                *place = Some(old);
                return;
            }
            steps.push(Step::Close(old.socket));
        }
        *place = Some(end);
        if stream == Stream::Data && self.meta.as_ref().is_some_and(|meta| !meta.accepted) {
            // The dialled meta socket belonged to the dialled data socket.
            let meta = self.meta.take().expect("just seen");
            steps.push(Step::Close(meta.socket));
        }
        if self.meta.is_none() {
            self.dial_at = Some(now + META_DIAL_DELAY);
        }
    }

    /// Handles a closed socket. Returns true if it belonged to this connection attempt.
    pub(crate) fn on_closed(&mut self, now: Instant, socket: SocketId, steps: &mut Vec<Step>) -> bool {
        let unidentified = self.unidentified.len();
        self.unidentified.retain(|candidate| candidate.socket != socket);
        let is = |end: &Option<StreamSocket>| end.as_ref().is_some_and(|end| end.socket == socket);
        if is(&self.data) || is(&self.meta) {
            for end in [self.data.take(), self.meta.take()].into_iter().flatten() {
                if end.socket != socket {
                    steps.push(Step::Close(end.socket));
                }
            }
            let until = now + Duration::from_millis(100) + META_DIAL_DELAY;
            self.hold_off = Some(until);
            if !self.dialling {
                self.dial_at = Some(until);
            }
            return true;
        }
        unidentified != self.unidentified.len()
    }

    fn is_data_socket_outgoing(&self) -> bool {
        self.data.as_ref().is_some_and(|data| !data.accepted)
    }

    /// True once both sockets exist.
    pub(crate) fn is_complete(&self) -> bool {
        self.data.is_some() && self.meta.is_some()
    }

    /// Returns the completed socket pair and closes all unused sockets.
    pub(crate) fn finish(mut self, steps: &mut Vec<Step>) -> Pair {
        let data = self.data.take().expect("asked when complete");
        let meta = self.meta.take().expect("asked when complete");
        steps.extend(self.unidentified.iter().map(|candidate| Step::Close(candidate.socket)));
        Pair {
            data: data.socket,
            meta: meta.socket,
            data_reader: data.reader,
            meta_reader: meta.reader,
            data_accepted: data.accepted,
            resolves_conflicts: meta.accepted,
        }
    }

    /// Closes all sockets of this connection attempt.
    pub(crate) fn abandon(self, steps: &mut Vec<Step>) {
        let ends = [self.data, self.meta].into_iter().flatten().map(|end| end.socket);
        steps.extend(ends.chain(self.unidentified.into_iter().map(|candidate| candidate.socket)).map(Step::Close));
    }
}

/// Runs one call of an [`Establish`] with the current time, and turns its steps into actions.
pub(crate) fn perform<T>(out: &mut Output, peer: PeerIndex, call: impl FnOnce(Instant, &mut Vec<Step>) -> T) -> T {
    let mut steps = Vec::new();
    let result = call(out.now, &mut steps);
    for step in steps {
        let action = match step {
            Step::Dial => Action::Dial { peer: peer.0 },
            Step::Close(socket) => Action::Close { socket, how: Closing::AtOnce },
            Step::SendInitial(socket, stream) => {
                let packet = if stream == Stream::Data { Packet::InitialData } else { Packet::InitialMeta };
                packet.encode(PROTOCOL_BEFORE_AGREEMENT, Features::default(), VolumeNumber(0), &mut out.header_buffer);
                Action::Send { socket, head: out.header_buffer.split().freeze(), payload: None }
            }
        };
        out.actions.push(action);
    }
    result
}

enum Identity {
    Unknown,
    Wrong,
    Stream(Box<PacketReader>, Stream),
}

/// Identifies an accepted socket's stream from its first packet. The returned reader continues with that stream.
fn identify(bytes: &[Bytes]) -> Identity {
    let mut reader = PacketReader::new(Stream::Data);
    bytes.iter().for_each(|bytes| reader.push(bytes.clone()));
    match reader.next() {
        Ok(None) => Identity::Unknown,
        Ok(Some((_, Packet::InitialData))) => Identity::Stream(Box::new(reader), Stream::Data),
        Ok(Some((_, Packet::InitialMeta))) => Identity::Stream(Box::new(reader), Stream::Meta),
        Ok(Some(_)) | Err(_) => Identity::Wrong,
    }
}
