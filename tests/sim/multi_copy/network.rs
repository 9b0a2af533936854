//! The replication network: byte streams between any two hosts, each pair with its own latency and faults.
//!
//! The bytes of an end wait in its queue until the window has room, and then arrive in order. A blocked direction
//! delays them. Nothing arrives at an end before its replica has the socket, or after it has closed it.

use std::collections::VecDeque;

use bytes::Bytes;
use shimai_model::ids::SocketId;
use shimai_replica::action::Closing;
use shimai_replica::event::Event;

use super::simulation::{HostId, NAMES, Scheduled, Simulation};
use crate::profile::{MILLISECOND, SECOND};
use crate::rng::mix;

/// Pieces that are sent together are merged up to this size, so that one read returns several packets.
const SEGMENT_BYTES: usize = 20 << 10;

/// The largest piece that passes a link with a wrong MTU.
const SMALL_PIECE_BYTES: usize = 1400;

/// The index of an end in `Network::ends`, which is also its socket id. The other end is `end ^ 1`.
type EndId = usize;

#[derive(Clone, Copy, Debug)]
pub(super) enum NetworkEvent {
    /// A connection attempt reaches the other host.
    Dial {
        host: HostId,
        run: u32,
        peer: usize,
        to: HostId,
    },
    Opened {
        end: EndId,
        peer: Option<usize>,
    },
    Arrival(EndId),
    Sent(EndId),
    /// A lingering socket closes.
    Finish(EndId),
    /// An end learns that its connection is broken.
    Reset(EndId),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum EndState {
    #[default]
    Opening,
    Open,
    Gone,
}

#[derive(Debug, Default)]
struct End {
    host: HostId,
    run: u32,
    state: EndState,
    /// The bytes that the replica has sent and the transport has not taken.
    queue: VecDeque<Bytes>,
    taken: u64,
    /// The pieces in transit to the other end, each with its arrival time. An empty piece is the end of the stream.
    wire: VecDeque<(u64, Bytes)>,
    wire_bytes: u64,
    /// True if the end of the stream follows the queue.
    is_finishing: bool,
    /// True if nothing that this end sends arrives any more.
    is_cut: bool,
    is_throttled: bool,
    has_arrival_event: bool,
    has_sent_event: bool,
}

#[derive(Default)]
pub(super) struct Network {
    ends: Vec<End>,
    /// The ends that have sent during the current call of a replica.
    unflushed: Vec<EndId>,
    /// By sender and receiver: the time until which nothing arrives.
    blocked_until: [[u64; NAMES.len()]; NAMES.len()],
    /// The same for large pieces, and so for all that follows one in its stream.
    large_blocked_until: [[u64; NAMES.len()]; NAMES.len()],
    /// By sender and receiver: an added latency, and when it ends.
    delays: [[(u64, u64); NAMES.len()]; NAMES.len()],
}

impl Network {
    pub(super) fn swap_connections(&mut self, other: &mut Self) {
        std::mem::swap(&mut self.ends, &mut other.ends);
        std::mem::swap(&mut self.unflushed, &mut other.unflushed);
    }
}

impl Simulation {
    fn network_event(&mut self, delay: u64, event: NetworkEvent) {
        self.after(delay, Scheduled::Network(event));
    }

    pub(super) fn on_network_event(&mut self, event: NetworkEvent) {
        match event {
            NetworkEvent::Dial { host, run, peer, to } => self.on_dial(host, run, peer, to),
            NetworkEvent::Opened { end, peer } => self.on_opened(end, peer),
            NetworkEvent::Arrival(end) => self.on_arrival(end),
            NetworkEvent::Sent(end) => {
                let state = &mut self.network.ends[end];
                state.has_sent_event = false;
                let event = Event::Sent { socket: SocketId(end as u64), total: state.taken };
                self.notify_end(end, event);
            }
            NetworkEvent::Finish(end) => self.finish(end),
            NetworkEvent::Reset(end) => self.notify_closed(end, "connection reset"),
        }
    }

    fn latency(&mut self, from: HostId, to: HostId) -> u64 {
        let site = |host: HostId| self.hosts[host].definition.site_of(NAMES[host]);
        let longest = if site(from) == site(to) { self.profile.link_latency } else { self.profile.site_latency };
        let (delay, until) = self.network.delays[from][to];
        self.rng.within(longest / 3, longest) + if self.now < until { delay } else { 0 }
    }

    fn is_blocked(&self, from: HostId, to: HostId) -> bool {
        self.now < self.network.blocked_until[from][to]
    }

    pub(super) fn dial(&mut self, host: HostId, run: u32, peer: usize, to: HostId) {
        let delay = self.latency(host, to);
        self.network_event(delay, NetworkEvent::Dial { host, run, peer, to });
    }

    fn on_dial(&mut self, host: HostId, run: u32, peer: usize, to: HostId) {
        let is_reachable = !self.is_blocked(host, to) && !self.is_blocked(to, host);
        let is_open = is_reachable && self.hosts[host].pool.volume == self.hosts[to].pool.volume;
        let listener = self.hosts[to].replica.as_ref().filter(|it| is_open && it.peer_index(host).is_some());
        let Some(their_run) = listener.map(|replica| replica.run) else {
            let delay = if is_reachable { self.latency(to, host) } else { self.rng.spread(10 * MILLISECOND, SECOND) };
            return self.send_event(host, run, delay, Event::DialFailed { peer, reason: "no answer".into() });
        };
        let end = self.network.ends.len();
        self.network.ends.push(End { host, run, ..End::default() });
        self.network.ends.push(End { host: to, run: their_run, ..End::default() });
        for (end, peer) in [(end, Some(peer)), (end + 1, None)] {
            let delay = self.latency(host, to);
            self.network_event(delay, NetworkEvent::Opened { end, peer });
        }
    }

    /// Gives a new socket to its replica. `dialled` is the peer's index at the end that has connected.
    fn on_opened(&mut self, end: EndId, dialled: Option<usize>) {
        let End { host, run, state, is_cut, .. } = &self.network.ends[end];
        let other = self.network.ends[end ^ 1].host;
        let host = *host;
        let is_cut = *is_cut;
        let socket = SocketId(end as u64);
        let replica = self.hosts[host].replica.as_ref().filter(|it| it.run == *run && *state == EndState::Opening);
        let event = replica.and_then(|replica| match dialled {
            Some(peer) => Some(Event::Dialled { peer, socket }),
            None => replica.peer_index(other).map(|peer| Event::Accepted { peer, socket }),
        });
        let Some(event) = event else { return self.close(socket, Closing::AtOnce) };
        self.network.ends[end].state = EndState::Open;
        self.note(|| format!("{}: {event:?} with {}", NAMES[host], NAMES[other]));
        self.notify_end(end, event);
        if is_cut {
            self.network_event(MILLISECOND, NetworkEvent::Reset(end));
        }
        self.schedule_arrival(end);
    }

    fn notify_end(&mut self, end: EndId, event: Event) {
        let End { host, run, state, .. } = self.network.ends[end];
        if state == EndState::Open {
            self.deliver_event(host, run, event);
        }
    }

    fn notify_closed(&mut self, end: EndId, reason: &str) {
        let End { host, run, state, .. } = self.network.ends[end];
        if state == EndState::Open {
            self.note(|| format!("{}: socket {end} ends: {reason}", NAMES[host]));
            self.network.ends[end].state = EndState::Gone;
            let now = self.clock(host);
            let other = self.network.ends[end ^ 1].host;
            if let Some(replica) = self.hosts[host].replica.as_mut().filter(|_| self.profile.changes_paths)
                && let Some(peer) = replica.peer_index(other)
            {
                replica.resource.expect_path_change(now, peer);
            }
            self.deliver_event(host, run, Event::Closed { socket: SocketId(end as u64), reason: reason.into() });
        }
    }

    pub(super) fn send(&mut self, socket: SocketId, head: Bytes, payload: Option<Bytes>) {
        let end = socket.0 as EndId;
        let payload_bytes = payload.as_ref().map_or(0, Bytes::len);
        let [from, to] = [end, end ^ 1].map(|end| NAMES[self.network.ends[end].host]);
        self.hash = mix(self.hash ^ head.len() as u64 ^ (payload_bytes as u64) << 20);
        self.note(|| format!("{from}: sends to {to} on {end}: {} +{payload_bytes}", describe_packet(&head)));
        self.network.ends[end].queue.extend([head].into_iter().chain(payload).filter(|bytes| !bytes.is_empty()));
        if !self.network.unflushed.contains(&end) {
            self.network.unflushed.push(end);
        }
    }

    /// Transmits what a replica has sent during one call.
    pub(super) fn flush_sockets(&mut self) {
        while let Some(end) = self.network.unflushed.pop() {
            self.transmit(end);
        }
    }

    /// Moves queued bytes onto the wire while the window has room.
    fn transmit(&mut self, end: EndId) {
        if self.network.ends[end].queue.is_empty() && !self.network.ends[end].is_finishing {
            return;
        }
        let from = self.network.ends[end].host;
        let to = self.network.ends[end ^ 1].host;
        let latency = self.latency(from, to);
        let large_from = self.network.large_blocked_until[from][to];
        let state = &mut self.network.ends[end];
        let mut arrival = state.wire.back().map_or(0, |(at, _)| *at).max(self.now + latency);
        let before = state.taken;
        while state.wire_bytes < self.profile.window
            && let Some(mut piece) = take_segment(&mut state.queue)
        {
            if self.profile.splits > 0 && piece.len() <= SEGMENT_BYTES && self.rng.chance(self.profile.splits) {
                let rest = piece.split_off(self.rng.within(1, piece.len() as u64) as usize);
                if !rest.is_empty() {
                    state.queue.push_front(rest);
                }
            }
            if piece.len() > SMALL_PIECE_BYTES {
                arrival = arrival.max(large_from);
            }
            // One byte takes 2 ns.
            arrival += 2 * piece.len() as u64;
            state.taken += piece.len() as u64;
            state.wire_bytes += piece.len() as u64;
            state.wire.push_back((arrival, piece));
        }
        if state.queue.is_empty() && std::mem::take(&mut state.is_finishing) {
            state.wire.push_back((arrival, Bytes::new()));
        }
        if state.taken > before && !std::mem::replace(&mut state.has_sent_event, true) {
            let delay = self.rng.spread(MILLISECOND / 10, 20 * MILLISECOND);
            self.network_event(delay, NetworkEvent::Sent(end));
        }
        self.schedule_arrival(end ^ 1);
    }

    /// Schedules the arrival of the next piece at `end`, if it can receive.
    fn schedule_arrival(&mut self, end: EndId) {
        let receiver = &self.network.ends[end];
        let sender = &self.network.ends[end ^ 1];
        let Some(&(at, _)) = sender.wire.front() else { return };
        if !receiver.has_arrival_event && receiver.state == EndState::Open && !receiver.is_throttled && !sender.is_cut {
            let at = at.max(self.network.blocked_until[sender.host][receiver.host]);
            self.network.ends[end].has_arrival_event = true;
            self.network_event(at.saturating_sub(self.now), NetworkEvent::Arrival(end));
        }
    }

    fn on_arrival(&mut self, end: EndId) {
        self.network.ends[end].has_arrival_event = false;
        let receiver = &self.network.ends[end];
        let sender = &self.network.ends[end ^ 1];
        let may_arrive = !receiver.is_throttled && !sender.is_cut && !self.is_blocked(sender.host, receiver.host);
        let sender = &mut self.network.ends[end ^ 1];
        if may_arrive && let Some((_, bytes)) = sender.wire.pop_front() {
            sender.wire_bytes -= bytes.len() as u64;
            if bytes.is_empty() {
                return self.notify_closed(end, "closed by the peer");
            }
            self.transmit(end ^ 1);
            self.notify_end(end, Event::Received { socket: SocketId(end as u64), bytes });
        }
        self.schedule_arrival(end);
    }

    pub(super) fn throttle(&mut self, socket: SocketId, stop: bool) {
        self.network.ends[socket.0 as EndId].is_throttled = stop;
        self.schedule_arrival(socket.0 as EndId);
    }

    pub(super) fn close(&mut self, socket: SocketId, how: Closing) {
        let end = socket.0 as EndId;
        self.network.ends[end].state = EndState::Gone;
        match how {
            Closing::Lingering => return self.network_event(SECOND, NetworkEvent::Finish(end)),
            Closing::AtOnce => self.network.ends[end].queue.clear(),
            Closing::Drained => {}
        }
        self.finish(end);
    }

    fn finish(&mut self, end: EndId) {
        self.network.ends[end].is_finishing = true;
        self.transmit(end);
    }

    /// Breaks a connection: its bytes in transit are lost, and each end notices after up to `longest`.
    fn break_connection(&mut self, end: EndId, longest: u64) {
        for end in [end, end ^ 1] {
            self.network.ends[end].is_cut = true;
            let delay = self.rng.spread(MILLISECOND / 10, longest);
            self.network_event(delay, NetworkEvent::Reset(end));
        }
    }

    /// Breaks one open socket of `host`.
    pub(super) fn reset_connection(&mut self, host: HostId) {
        let is_open =
            |end: &EndId| (self.network.ends[*end].host, self.network.ends[*end].state) == (host, EndState::Open);
        let open: Vec<EndId> = (0..self.network.ends.len()).filter(is_open).collect();
        if !open.is_empty() {
            let end = *self.rng.pick(&open);
            self.break_connection(end, 50 * MILLISECOND);
        }
    }

    pub(super) fn reset_links_of_primaries(&mut self) {
        for host in 0..self.hosts.len() {
            if self.hosts[host].replica.as_ref().is_some_and(|it| it.report.primary_epoch.is_some()) {
                (0..self.hosts.len()).for_each(|other| self.reset_link(host, other));
            }
        }
    }

    /// Breaks every connection between two hosts.
    pub(super) fn reset_link(&mut self, one: HostId, other: HostId) {
        for end in 0..self.network.ends.len() {
            let ours = &self.network.ends[end];
            let theirs = &self.network.ends[end ^ 1];
            if (ours.host, theirs.host) == (one, other) && ours.state != EndState::Gone {
                self.break_connection(end, 5 * MILLISECOND);
            }
        }
    }

    /// Closes the sockets of a replica that has ended. After a power loss the peers notice late.
    pub(super) fn drop_sockets(&mut self, host: HostId, is_power_lost: bool) {
        for end in 0..self.network.ends.len() {
            if self.network.ends[end].host != host || self.network.ends[end].state == EndState::Gone {
                continue;
            }
            self.network.ends[end].state = EndState::Gone;
            match is_power_lost {
                true => self.break_connection(end, 4 * SECOND),
                false if self.rng.coin() => self.break_connection(end, MILLISECOND),
                false => self.close(SocketId(end as u64), Closing::AtOnce),
            }
        }
    }

    /// Delays the large pieces between two hosts until `until`.
    pub(super) fn block_large_pieces(&mut self, one: HostId, other: HostId, until: u64) {
        self.network.large_blocked_until[one][other] = until;
        self.network.large_blocked_until[other][one] = until;
    }

    /// Adds a latency to what one host sends to another before `until`.
    pub(super) fn delay_link(&mut self, from: HostId, to: HostId, delay: u64, until: u64) {
        self.network.delays[from][to] = (delay, until);
    }

    /// Delays everything from one host to another until `until`.
    pub(super) fn block(&mut self, from: HostId, to: HostId, until: u64) {
        let blocked_until = &mut self.network.blocked_until[from][to];
        *blocked_until = until.max(*blocked_until);
    }
}

/// Takes the first piece of a queue, merged with the small ones that follow it.
fn take_segment(queue: &mut VecDeque<Bytes>) -> Option<Bytes> {
    let mut total = 0;
    let fitting = queue.iter().take_while(|piece| {
        total += piece.len();
        total <= SEGMENT_BYTES
    });
    let count = fitting.count();
    if count < 2 {
        return queue.pop_front();
    }
    let mut segment = Vec::with_capacity(total.min(SEGMENT_BYTES));
    queue.drain(..count).for_each(|piece| segment.extend_from_slice(&piece));
    Some(segment.into())
}

/// Names a packet by its header, and shows the first bytes of its body.
fn describe_packet(head: &[u8]) -> String {
    // The long header has a magic number with this first byte, and the command behind the volume.
    let (at, header_bytes) = if head.starts_with(&[0x86]) { (6, 16) } else { (4, 8) };
    let number = head.get(at..at + 2).map_or(0, |bytes| u16::from_be_bytes([bytes[0], bytes[1]]));
    let body: String = head.iter().skip(header_bytes).take(28).map(|byte| format!("{byte:02x}")).collect();
    format!("{:?} {body}", shimai_wire::command::Command::from_number(number))
}
