//! Encodes packets, queues them on a link's sockets, and counts the queued bytes.

use bytes::Bytes;

use super::link::Link;
use super::state::PeerVolumeConnection;
use crate::model::ids::VolumeNumber;
use crate::model::units::SectorRange;
use crate::replica::action::Action;
use crate::replica::output::Output;
use crate::wire::extension::Extension;
use crate::wire::framing::Stream;
use crate::wire::packet::{BlockAck, BlockId, Packet};

impl Link {
    /// Queues a packet for a volume. The caller then updates the receive throttle.
    #[inline]
    pub(in crate::replica) fn send(&mut self, out: &mut Output, stream: Stream, number: VolumeNumber, packet: &Packet) {
        let number = if self.version < 100 { VolumeNumber(0) } else { number };
        let payload = packet.encode(self.version, self.features, number, &mut out.heads);
        let is_reply = matches!(
            packet,
            Packet::DataReply(_)
                | Packet::ResyncDataReply(_)
                | Packet::PackedResyncDataReply(_)
                | Packet::Checkpoint(_)
        );
        self.queue(out, stream, payload, is_reply);
    }

    /// Queues a packet that belongs to the connection rather than to a volume.
    pub(in crate::replica) fn send_connection(&mut self, out: &mut Output, stream: Stream, packet: &Packet) {
        packet.encode(self.version, self.features, VolumeNumber(0), &mut out.heads);
        self.queue(out, stream, None, false);
    }

    /// Queues a packet that only shimai nodes understand, on the data stream.
    pub(in crate::replica) fn send_extension(&mut self, out: &mut Output, number: VolumeNumber, message: &Extension) {
        let payload = message.encode(self.version, number, &mut out.heads);
        self.queue(out, Stream::Data, payload, matches!(message, Extension::Repair(..)));
    }

    /// Sends a ping and returns its number. Once it is acknowledged, the peer has read all earlier packets on the meta
    /// stream, and this node has read all that the peer sent there before the ack.
    pub(in crate::replica) fn numbered_ping(&mut self, out: &mut Output) -> u64 {
        self.pings += 1;
        self.send_connection(out, Stream::Meta, &Packet::Ping);
        self.pings
    }

    /// Stops or resumes reading the data stream.
    pub(in crate::replica) fn set_throttled(&mut self, out: &mut Output, stop: bool) {
        if stop != self.throttled {
            self.throttled = stop;
            out.actions.push(Action::Throttle { socket: self.data, stop });
        }
    }

    /// Queues the header that was just encoded into `out.heads`, with its payload.
    #[inline]
    fn queue(&mut self, out: &mut Output, stream: Stream, payload: Option<Bytes>, is_reply: bool) {
        let head = out.heads.split().freeze();
        let socket = if stream == Stream::Data { self.data } else { self.meta };
        if stream == Stream::Data {
            if self.data_queued == self.data_sent {
                self.data_progress = out.now;
            }
            let bytes = (head.len() + payload.as_ref().map_or(0, Bytes::len)) as u64;
            self.data_queued += bytes;
            if is_reply {
                self.replies.push_back((self.data_queued, bytes));
                self.reply_bytes += bytes;
            }
        } else {
            self.meta_queued += head.len() as u64;
        }
        out.actions.push(Action::Send { socket, head, payload });
    }
}

impl PeerVolumeConnection {
    /// Builds an acknowledgement with the next sequence number.
    pub(in crate::replica) fn block_ack(&mut self, range: SectorRange, block_id: BlockId) -> BlockAck {
        self.sequence = self.sequence.wrapping_add(1);
        BlockAck { sector: range.start, block_id, bytes: range.bytes() as u32, sequence: self.sequence }
    }
}

/// The service that sends one volume's packets to one peer. Without a link, it drops them.
#[derive(Debug)]
pub(in crate::replica) struct Sender<'a> {
    pub(in crate::replica) link: Option<&'a mut Link>,
    pub(in crate::replica) number: VolumeNumber,
    pub(in crate::replica) connection: &'a mut PeerVolumeConnection,
    /// Whether the data stream must be throttled, which `send` applies after each packet. It was computed when the
    /// service was borrowed, so code that changes the amount of waiting peer I/O before it sends must update it.
    pub(in crate::replica) must_throttle: bool,
}

impl Sender<'_> {
    /// Queues a packet for the volume.
    pub(in crate::replica) fn send(&mut self, out: &mut Output, stream: Stream, packet: &Packet) {
        if let Some(link) = &mut self.link {
            link.send(out, stream, self.number, packet);
            link.set_throttled(out, self.must_throttle);
        }
    }

    /// Stops or resumes reading the data stream, as `send` does after each packet.
    #[inline]
    pub(in crate::replica) fn apply_throttle(&mut self, out: &mut Output) {
        if let Some(link) = &mut self.link {
            link.set_throttled(out, self.must_throttle);
        }
    }

    /// Bytes queued on the data stream that the socket has not accepted yet.
    pub(in crate::replica) fn backlog(&self) -> u64 {
        self.link.as_ref().map_or(0, |link| link.data_queued - link.data_sent)
    }

    /// Queues a packet that only shimai nodes understand.
    pub(in crate::replica) fn send_extension(&mut self, out: &mut Output, message: &Extension) {
        if let Some(link) = &mut self.link {
            link.send_extension(out, self.number, message);
        }
    }

    /// Builds an acknowledgement with the next sequence number.
    pub(in crate::replica) fn block_ack(&mut self, range: SectorRange, block_id: BlockId) -> BlockAck {
        self.connection.block_ack(range, block_id)
    }

    /// See [`Link::numbered_ping`]. Returns 0 without a link.
    pub(in crate::replica) fn numbered_ping(&mut self, out: &mut Output) -> u64 {
        self.link.as_mut().map_or(0, |link| link.numbered_ping(out))
    }
}
