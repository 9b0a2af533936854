//! Encodes packets, queues them on a link's sockets, and counts the queued bytes.

use std::collections::VecDeque;

use bytes::Bytes;
use shimai_model::ids::{SocketId, VolumeNumber};
use shimai_model::time::Instant;
use shimai_model::units::SectorRange;
use shimai_wire::extension::Extension;
use shimai_wire::framing::Stream;
use shimai_wire::packet::{BlockAck, BlockId, Packet};

use super::link::Link;
use super::state::PeerVolumeConnection;
use crate::action::Action;
use crate::index::WriteKey;
use crate::output::Output;

/// The size of the "initial data" packet: one header in the oldest format.
pub(super) const INITIAL_PACKET_BYTES: u64 = 8;

/// The bytes queued on a link's sockets, and how many of them the sockets have accepted.
#[derive(Debug)]
pub(super) struct SendQueue {
    /// Total bytes queued on the data socket. `data_sent` counts those that it has accepted.
    pub(super) data_queued: u64,
    data_sent: u64,
    /// The bytes at the end of the data stream that no request waits for.
    deferrable_bytes: u64,
    /// Total bytes queued on the meta socket. `meta_sent` counts those that it has accepted.
    meta_queued: u64,
    meta_sent: u64,
    /// When the data socket last accepted bytes, or got new ones while it was idle.
    data_progress: Instant,
    /// Replies that the socket has not accepted yet: the end offset in the stream and the size of each. `reply_bytes`
    /// is their sum.
    replies: VecDeque<(u64, u64)>,
    reply_bytes: u64,
    /// For protocol A: the value of `data_sent` at which each write counts as handed to the socket.
    unsent_writes: VecDeque<(u64, WriteKey)>,
}

impl SendQueue {
    pub(super) fn new(now: Instant, is_data_accepted: bool) -> Self {
        Self {
            // On a dialled socket, the initial packet was sent before counting began.
            data_queued: if is_data_accepted { 0 } else { INITIAL_PACKET_BYTES },
            data_sent: 0,
            deferrable_bytes: 0,
            meta_queued: 0,
            meta_sent: 0,
            data_progress: now,
            replies: VecDeque::new(),
            reply_bytes: 0,
            unsent_writes: VecDeque::new(),
        }
    }

    #[inline]
    fn push(&mut self, now: Instant, stream: Stream, head_bytes: usize, payload_bytes: usize, is_reply: bool) {
        if stream == Stream::Meta {
            return self.meta_queued += head_bytes as u64;
        }
        if self.data_queued == self.data_sent {
            self.data_progress = now;
        }
        let bytes = (head_bytes + payload_bytes) as u64;
        self.data_queued += bytes;
        self.deferrable_bytes = 0;
        if is_reply {
            self.replies.push_back((self.data_queued, bytes));
            self.reply_bytes += bytes;
        }
    }

    /// Accounts for `total` bytes accepted by the data socket, and returns the protocol A writes that this completes.
    fn on_data_sent(&mut self, now: Instant, total: u64) -> Vec<WriteKey> {
        if total > self.data_sent {
            (self.data_sent, self.data_progress) = (total, now);
        }
        while let Some((_, bytes)) = self.replies.front().copied().filter(|(end, _)| *end <= total) {
            self.replies.pop_front();
            self.reply_bytes -= bytes;
        }
        let mut sent = Vec::new();
        while let Some((_, write)) = self.unsent_writes.front().copied().filter(|(end, _)| *end <= total) {
            self.unsent_writes.pop_front();
            sent.push(write);
        }
        sent
    }

    /// Since when the data socket has accepted nothing although bytes are queued.
    pub(super) fn stalled_since(&self) -> Option<Instant> {
        (self.data_queued > self.data_sent).then_some(self.data_progress)
    }

    /// Bytes queued on the meta stream that the socket has not accepted yet.
    pub(super) fn meta_backlog(&self) -> u64 {
        self.meta_queued.saturating_sub(self.meta_sent)
    }
}

impl Link {
    /// Bytes queued on the data stream that the socket has not accepted yet.
    pub(crate) fn backlog(&self) -> u64 {
        self.queue.data_queued - self.queue.data_sent
    }

    /// The part of the backlog that consists of replies to the peer's requests.
    pub(crate) fn reply_bytes(&self) -> u64 {
        self.queue.reply_bytes
    }

    /// Makes `on_sent` report this write once the socket has accepted everything queued so far (protocol A).
    pub(crate) fn track_until_sent(&mut self, write: WriteKey) {
        self.queue.unsent_writes.push_back((self.queue.data_queued, write));
    }

    /// Records that a socket has accepted `total` bytes. For the data socket, returns the tracked writes that are now
    /// sent; for any other, `None`.
    pub(crate) fn on_sent(&mut self, now: Instant, socket: SocketId, total: u64) -> Option<Vec<WriteKey>> {
        if socket == self.meta {
            self.queue.meta_sent = total;
            return None;
        }
        (socket == self.data).then(|| self.queue.on_data_sent(now, total))
    }

    /// Simulates a socket that lags behind.
    #[cfg(test)]
    pub(crate) fn add_backlog(&mut self, bytes: u64) {
        self.queue.data_queued += bytes;
    }

    /// Queues a packet for a volume. The caller then updates the receive throttle.
    #[inline]
    pub(crate) fn send(&mut self, out: &mut Output, stream: Stream, number: VolumeNumber, packet: &Packet) {
        let number = if self.version < 100 { VolumeNumber(0) } else { number };
        let payload = packet.encode(self.version, self.features, number, &mut out.header_buffer);
        let is_reply = matches!(
            packet,
            Packet::DataReply(_)
                | Packet::ResyncDataReply(_)
                | Packet::PackedResyncDataReply(_)
                | Packet::Checkpoint(_)
        );
        self.enqueue(out, stream, payload, is_reply);
    }

    /// Queues a packet that belongs to the connection rather than to a volume.
    pub(crate) fn send_connection(&mut self, out: &mut Output, stream: Stream, packet: &Packet) {
        packet.encode(self.version, self.features, VolumeNumber(0), &mut out.header_buffer);
        self.enqueue(out, stream, None, false);
    }

    /// Queues a packet that only shimai nodes understand, on the data stream.
    pub(crate) fn send_extension(&mut self, out: &mut Output, number: VolumeNumber, message: &Extension) {
        let payload = message.encode(self.version, number, &mut out.header_buffer);
        self.enqueue(out, Stream::Data, payload, matches!(message, Extension::Repair(..) | Extension::Healing(_)));
    }

    /// As `send_extension`, for a packet that the engine may hold briefly to send it with the next one.
    pub(crate) fn send_deferrable(&mut self, out: &mut Output, number: VolumeNumber, message: &Extension) {
        let start = self.queue.data_queued - self.queue.deferrable_bytes;
        self.send_extension(out, number, message);
        self.queue.deferrable_bytes = self.queue.data_queued - start;
    }

    /// True if this is the data socket, and it has accepted everything except packets of `send_deferrable`.
    #[inline]
    pub(crate) fn has_only_deferrable_packets(&self, socket: SocketId) -> bool {
        socket == self.data && (1..=self.queue.deferrable_bytes).contains(&self.backlog())
    }

    /// Queues the header that was just encoded into `out.heads`, with its payload.
    #[inline]
    fn enqueue(&mut self, out: &mut Output, stream: Stream, payload: Option<Bytes>, is_reply: bool) {
        let head = out.header_buffer.split().freeze();
        let socket = if stream == Stream::Data { self.data } else { self.meta };
        self.queue.push(out.now, stream, head.len(), payload.as_ref().map_or(0, Bytes::len), is_reply);
        out.actions.push(Action::Send { socket, head, payload });
    }
}

impl PeerVolumeConnection {
    /// Builds an acknowledgement with the next sequence number.
    pub(crate) fn block_ack(&mut self, range: SectorRange, block_id: BlockId) -> BlockAck {
        BlockAck { sector: range.start, block_id, bytes: range.bytes() as u32, sequence: self.next_sequence() }
    }
}

/// The service that sends one volume's packets to one peer. Without a link, it drops them.
#[derive(Debug)]
pub(crate) struct Sender<'a> {
    pub(crate) link: Option<&'a mut Link>,
    pub(crate) number: VolumeNumber,
    pub(crate) connection: &'a mut PeerVolumeConnection,
    /// Whether the data stream must be throttled, which `send` applies after each packet. It was computed when the
    /// service was borrowed, so code that changes the amount of waiting peer I/O before it sends must update it.
    pub(crate) must_throttle: bool,
}

impl Sender<'_> {
    /// Queues a packet for the volume.
    pub(crate) fn send(&mut self, out: &mut Output, stream: Stream, packet: &Packet) {
        if let Some(link) = &mut self.link {
            link.send(out, stream, self.number, packet);
            link.set_throttled(out, self.must_throttle);
        }
    }

    /// Stops or resumes reading the data stream, as `send` does after each packet.
    #[inline]
    pub(crate) fn apply_throttle(&mut self, out: &mut Output) {
        if let Some(link) = &mut self.link {
            link.set_throttled(out, self.must_throttle);
        }
    }

    /// Bytes queued on the data stream that the socket has not accepted yet.
    pub(crate) fn backlog(&self) -> u64 {
        self.link.as_ref().map_or(0, |link| link.backlog())
    }

    /// Queues a packet that only shimai nodes understand.
    pub(crate) fn send_extension(&mut self, out: &mut Output, message: &Extension) {
        if let Some(link) = &mut self.link {
            link.send_extension(out, self.number, message);
        }
    }

    /// Builds an acknowledgement with the next sequence number.
    pub(crate) fn block_ack(&mut self, range: SectorRange, block_id: BlockId) -> BlockAck {
        self.connection.block_ack(range, block_id)
    }

    /// See [`Link::numbered_ping`]. Returns 0 without a link.
    pub(crate) fn numbered_ping(&mut self, out: &mut Output) -> u64 {
        self.link.as_mut().map_or(0, |link| link.numbered_ping(out))
    }
}
