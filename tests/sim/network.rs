//! A pure model of the byte streams between the two hosts. The simulator delivers the data that arrives.
//!
//! A link has two ends. An end's bytes wait in its queue until the transport has room to take them (reported by
//! `Sent`). They then travel in pieces of any size, and arrive in order unless the link is cut or the direction is
//! blocked. Each end notices a dead link at its own time, or never.
//!
//! Invariant: nothing arrives at an end before its process has opened it, or after the process has closed it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use shimai_model::ids::SocketId;
use shimai_wire::command::Command;

use crate::rng::Rng;

/// The size above which only one piece in 50 is split, instead of one in five. Such pieces are resync data, which the
/// receiver would have to copy.
const BULK_BYTES: u64 = 32 << 10;

/// One end of a link.
#[derive(Debug)]
pub(crate) struct End {
    pub(crate) node: usize,
    pub(crate) incarnation: u32,
    pub(crate) socket: SocketId,
    pub(crate) state: EndState,
    /// Bytes that the state machine has sent and the transport has not taken yet.
    queue: VecDeque<Bytes>,
    /// Bytes taken since the socket was opened.
    pub(crate) taken: u64,
    /// The pieces in transit to the other end, each with its arrival time.
    pub(crate) wire: VecDeque<(u64, Bytes)>,
    wire_bytes: u64,
    last_arrival: u64,
    /// When the last piece was taken, unless it was cut short.
    segment_began: Option<u64>,
    /// The time of the next scheduled arrival check at this end.
    pub(crate) arrival_check_at: Option<u64>,
    /// True if a `Sent` event for this end is already scheduled.
    pub(crate) is_sent_event_pending: bool,
    pub(crate) throttled: bool,
    /// True while delivery to this end is held back.
    pub(crate) is_delivery_held: bool,
    /// The bytes of injected packets, which the process did not send.
    pub(crate) injected_bytes: u64,
    /// True once this end has closed. The other end sees the close after the remaining bytes.
    finishing: bool,
}

/// The state of an end, as its process sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndState {
    /// The process has not been notified of the socket yet.
    Opening,
    /// This end of the connection is open.
    Open,
    /// The process has closed the socket, been notified of its closure, or died.
    Gone,
}

/// A link; end 0 belongs to the host that dialled.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) ends: [End; 2],
    /// True once the link is permanently cut.
    pub(crate) cut: bool,
    /// The time until which nothing is delivered.
    pub(crate) stalled_until: u64,
    /// True for the meta stream and false for the data stream, once the first packet has identified it.
    is_meta: Option<bool>,
}

/// The latency, bandwidth and buffering of the simulated network.
#[derive(Clone, Debug)]
pub(crate) struct LinkParameters {
    pub(crate) latency_min: u64,
    pub(crate) latency_max: u64,
    /// The bandwidth in bytes per millisecond.
    pub(crate) bandwidth: u64,
    /// The maximum number of bytes in transit.
    pub(crate) window: u64,
    /// The largest piece in which the link delivers data.
    pub(crate) piece_max: u64,
    /// Pieces taken at the same instant are merged up to this size, so that one read returns several packets.
    pub(crate) segment_max: u64,
    /// The delay before a `Sent` event, which also covers all bytes taken in the meantime.
    pub(crate) sent_event_delay: u64,
}

/// The simulated network, with all its links.
pub(crate) struct Network {
    pub(crate) links: BTreeMap<u64, Link>,
    pub(crate) wire: LinkParameters,
    /// `blocked[n]`: nothing that node n sends arrives.
    pub(crate) blocked: [bool; 2],
    by_socket: BTreeMap<SocketId, (u64, usize)>,
    next: u64,
}

/// The result of an arrival check at one end.
pub(crate) enum Arrived {
    Piece(Bytes),
    /// The other end has closed and everything before has arrived.
    End,
    /// Nothing can be delivered yet; check again at this time.
    Wait(u64),
    Nothing,
}

impl Network {
    pub(crate) fn new(wire: LinkParameters) -> Self {
        Self { links: BTreeMap::new(), wire, blocked: [false; 2], by_socket: BTreeMap::new(), next: 1 }
    }

    /// A new link from `initiator`'s process to `acceptor`'s.
    pub(crate) fn connect(&mut self, initiator: (usize, u32), acceptor: (usize, u32)) -> u64 {
        let link = self.next;
        self.next += 1;
        let end = |side: u64, (node, incarnation): (usize, u32)| End {
            node,
            incarnation,
            socket: SocketId(link * 2 + side),
            state: EndState::Opening,
            queue: VecDeque::new(),
            taken: 0,
            wire: VecDeque::new(),
            wire_bytes: 0,
            last_arrival: 0,
            segment_began: None,
            arrival_check_at: None,
            is_sent_event_pending: false,
            throttled: false,
            is_delivery_held: false,
            injected_bytes: 0,
            finishing: false,
        };
        let ends = [end(0, initiator), end(1, acceptor)];
        for (side, end) in ends.iter().enumerate() {
            self.by_socket.insert(end.socket, (link, side));
        }
        self.links.insert(link, Link { ends, cut: false, stalled_until: 0, is_meta: None });
        link
    }

    pub(crate) fn find(&self, socket: SocketId) -> Option<(u64, usize)> {
        self.by_socket.get(&socket).copied()
    }

    /// The newest link of a node that is the data stream or the meta stream, and the node's end of it.
    pub(crate) fn link_of(&self, node: usize, is_meta: bool) -> Option<(u64, usize)> {
        let (number, link) = self.links.iter().rev().find(|(_, link)| link.is_meta == Some(is_meta) && !link.cut)?;
        Some((*number, link.ends.iter().position(|end| end.node == node)?))
    }

    /// Whether the node's process has read all that the other node has sent on the links that exist.
    pub(crate) fn has_delivered_all_to(&self, node: usize) -> bool {
        let is_idle = |end: &End| {
            end.state == EndState::Open && (end.node == node || end.queue.is_empty() && end.wire.is_empty())
        };
        self.links.values().all(|link| !link.cut && link.ends.iter().all(is_idle))
    }

    pub(crate) fn send(&mut self, link: u64, side: usize, parts: [Option<Bytes>; 2]) {
        let Some(link) = self.links.get_mut(&link) else { return };
        if link.is_meta.is_none() {
            let initial_packet = Command::InitialMeta.number().to_be_bytes();
            link.is_meta = parts[0].as_ref().map(|head| head.get(4..6) == Some(&initial_packet));
        }
        let end = &mut link.ends[side];
        end.queue.extend(parts.into_iter().flatten().filter(|bytes| !bytes.is_empty()));
    }

    /// Moves as many queued bytes onto the wire as fit. If any moved, returns the arrival time of the first piece on
    /// the wire.
    pub(crate) fn pump(&mut self, number: u64, side: usize, now: u64, rng: &mut Rng) -> Option<u64> {
        let link = self.links.get_mut(&number)?;
        let cut = link.cut;
        let end = &mut link.ends[side];
        let before = end.taken;
        while let Some(bytes) = end.queue.front_mut() {
            let free_bytes = self.wire.window.saturating_sub(end.wire_bytes);
            // Wait for more room, or the pieces would stay small forever.
            let worthwhile = (bytes.len() as u64).min(self.wire.piece_max).min(self.wire.window / 2);
            if free_bytes == 0 || free_bytes < worthwhile {
                break;
            }
            let most = (bytes.len() as u64).min(free_bytes).min(self.wire.piece_max);
            let size = if rng.chance(if most > BULK_BYTES { 20 } else { 200 }) { rng.within(1, most) } else { most };
            let piece = bytes.split_to(size as usize);
            if bytes.is_empty() {
                end.queue.pop_front();
            }
            end.taken += size;
            end.wire_bytes += size;
            let is_open = std::mem::replace(&mut end.segment_began, (size == most).then_some(now)) == Some(now);
            if let Some((_, segment)) = end.wire.back_mut()
                && is_open
                && segment.len() as u64 + size <= self.wire.segment_max
            {
                *segment = [&segment[..], &piece[..]].concat().into();
                continue;
            }
            let travel = rng.within(self.wire.latency_min, self.wire.latency_max);
            end.last_arrival = (now + travel).max(end.last_arrival) + size * 1_000_000 / self.wire.bandwidth;
            if !cut {
                end.wire.push_back((end.last_arrival, piece));
            }
        }
        (end.taken > before).then(|| end.wire.front().map_or(now, |(arrival, _)| *arrival))
    }

    /// Takes the next piece, or the close, that has arrived at an end.
    pub(crate) fn arrive(&mut self, number: u64, side: usize, now: u64) -> Arrived {
        let Some(link) = self.links.get_mut(&number) else { return Arrived::Nothing };
        let sender = link.ends[1 - side].node;
        if link.cut || link.ends[side].state == EndState::Gone {
            return Arrived::Nothing;
        }
        if link.stalled_until > now {
            return Arrived::Wait(link.stalled_until);
        }
        if self.blocked[sender]
            || link.ends[side].state == EndState::Opening
            || link.ends[side].throttled
            || link.ends[side].is_delivery_held
        {
            return Arrived::Wait(now + 5_000_000);
        }
        let end = &mut link.ends[1 - side];
        match end.wire.front() {
            Some((at, _)) if *at > now => Arrived::Wait(*at),
            Some(_) => {
                let piece = end.wire.pop_front().map(|(_, piece)| piece).unwrap_or_default();
                end.wire_bytes -= piece.len() as u64;
                Arrived::Piece(piece)
            }
            None if end.finishing && end.queue.is_empty() => Arrived::End,
            None => Arrived::Nothing,
        }
    }

    /// When the next piece arrives at an end, or the other one's close.
    pub(crate) fn next_arrival(&self, number: u64, side: usize) -> Option<u64> {
        let sender = &self.links.get(&number)?.ends[1 - side];
        sender.wire.front().map(|(arrival, _)| *arrival).or(sender.finishing.then_some(0))
    }

    /// Stops delivery to this end, without notifying the other end yet.
    pub(crate) fn stop_delivery(&mut self, number: u64, side: usize) {
        if let Some(link) = self.links.get_mut(&number) {
            link.ends[side].state = EndState::Gone;
        }
    }

    /// Closes an end, because its process closed it or died. Unless `graceful`, queued bytes are dropped.
    pub(crate) fn close(&mut self, number: u64, side: usize, graceful: bool) {
        let Some(link) = self.links.get_mut(&number) else { return };
        let end = &mut link.ends[side];
        end.state = EndState::Gone;
        end.finishing = true;
        if !graceful {
            end.queue.clear();
        }
        if link.ends.iter().all(|end| end.state == EndState::Gone) {
            self.forget(number);
        }
    }

    /// Forgets an end without telling the other one.
    pub(crate) fn drop_end(&mut self, number: u64, side: usize) {
        if let Some(link) = self.links.get_mut(&number) {
            link.cut = true;
            link.ends[side].state = EndState::Gone;
        }
    }

    /// Cuts a link permanently, and drops the data in transit.
    pub(crate) fn cut(&mut self, number: u64) {
        if let Some(link) = self.links.get_mut(&number) {
            link.cut = true;
            link.ends.iter_mut().for_each(|end| end.wire.clear());
        }
    }

    pub(crate) fn forget(&mut self, number: u64) {
        if let Some(link) = self.links.remove(&number) {
            for end in link.ends {
                self.by_socket.remove(&end.socket);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(rng: &mut Rng) -> (Network, u64) {
        let wire = LinkParameters {
            latency_min: 10,
            latency_max: 1000,
            bandwidth: rng.within(1000, 100_000),
            window: rng.within(10, 5000),
            piece_max: rng.within(1, 3000),
            segment_max: rng.below(3000),
            sent_event_delay: 0,
        };
        let mut network = Network::new(wire);
        let link = network.connect((0, 1), (1, 1));
        network.links.values_mut().for_each(|link| link.ends.iter_mut().for_each(|end| end.state = EndState::Open));
        (network, link)
    }

    /// Returns all bytes that arrive at side 1, and whether the close was seen.
    fn drain(network: &mut Network, link: u64, rng: &mut Rng) -> (Vec<u8>, bool) {
        let mut bytes = Vec::new();
        let mut now = 0;
        for _ in 0..100_000 {
            now += 500_000;
            network.pump(link, 0, now, rng);
            match network.arrive(link, 1, now + 10_000_000) {
                Arrived::Piece(piece) => bytes.extend_from_slice(&piece),
                Arrived::End => return (bytes, true),
                Arrived::Nothing if bytes.len() >= 20_000 => return (bytes, false),
                Arrived::Wait(_) | Arrived::Nothing => {}
            }
        }
        (bytes, false)
    }

    #[test]
    fn an_orderly_close_delivers_everything_in_order_first() {
        for seed in 0..20 {
            let mut rng = Rng::new(seed);
            let (mut network, link) = network(&mut rng);
            let sent: Vec<u8> = (0..20_000u32).map(|number| number as u8).collect();
            for part in sent.chunks(777) {
                network.send(link, 0, [Some(Bytes::copy_from_slice(part)), None]);
            }
            network.close(link, 0, true);
            assert_eq!(drain(&mut network, link, &mut rng), (sent, true));
        }
    }

    #[test]
    fn nothing_passes_a_cut_or_a_blocked_direction() {
        let mut rng = Rng::new(3);
        let (mut network, link) = network(&mut rng);
        network.send(link, 0, [Some(Bytes::from_static(&[1; 100])), None]);
        network.pump(link, 0, 0, &mut rng);
        network.blocked = [true, false];
        assert!(matches!(network.arrive(link, 1, 1 << 40), Arrived::Wait(_)));
        network.blocked = [false; 2];
        network.cut(link);
        assert!(matches!(network.arrive(link, 1, 1 << 40), Arrived::Nothing));
    }
}
