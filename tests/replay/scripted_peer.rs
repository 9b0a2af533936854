//! A scripted peer: it opens connections, sends given bytes, and optionally replies to requests.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use shimai::model::ids::{SocketId, VolumeNumber};
use shimai::model::state::ConnectionState;
use shimai::model::units::Sector;
use shimai::replica::event::RequestKind;
use shimai::wire::auth::Hash;
use shimai::wire::framing::{Features, PacketReader, Stream};
use shimai::wire::packet::{BlockAck, BlockRequest, ConnectionFeatures, Packet, ReadReply};

use crate::host::Host;
use crate::oracle::Oracle;

/// A resource under test, with a scripted peer and a checker for its data.
pub(crate) struct Fixture {
    pub(crate) host: Host,
    pub(crate) oracle: Oracle,
    /// The scripted peer's data and meta sockets.
    pub(crate) ends: [Option<End>; 2],
    /// The negotiated protocol version and features.
    agreed: Option<(u32, Features)>,
    /// If true, the scripted peer replies to the resource's requests.
    pub(crate) sends_replies: bool,
    /// The number of packets decoded from the resource.
    pub(crate) received_packets: usize,
    /// The resource's log messages.
    pub(crate) log: Vec<String>,
    /// True once a real peer has replaced the scripted one.
    is_replaced: bool,
    /// True if the resource had an established connection at the last `process_output`.
    was_connected: bool,
    replies: usize,
    /// The number of writes from the resource since its last barrier.
    writes: u32,
}

/// The scripted peer's end of a socket.
pub(crate) struct End {
    socket: SocketId,
    /// Decodes the scripted peer's output, as the resource does.
    sent_reader: PacketReader,
    /// Decodes the resource's output.
    received_reader: PacketReader,
    /// True if the resource's next packet uses the negotiated header format.
    is_past_features: bool,
    /// True once the scripted peer has sent the initial packet of the meta stream.
    has_sent_initial: bool,
}

impl Fixture {
    pub(crate) fn new(host: Host) -> Self {
        let oracle = Oracle::default();
        let ends = [None, None];
        Self {
            host,
            oracle,
            ends,
            agreed: None,
            sends_replies: false,
            received_packets: 0,
            log: Vec::new(),
            is_replaced: false,
            was_connected: false,
            replies: 0,
            writes: 0,
        }
    }

    pub(crate) fn is_open(&self, stream: Stream) -> bool {
        self.ends[stream as usize].as_ref().is_some_and(|end| self.host.is_open(end.socket))
    }

    /// Opens a new socket for `stream`, closing the previous one.
    pub(crate) fn open(&mut self, stream: Stream) {
        self.close(stream);
        if stream == Stream::Data {
            self.agreed = None;
            self.oracle.new_link();
        }
        let socket = self.host.accept();
        let sent_reader = PacketReader::new(stream);
        let received_reader = PacketReader::new(stream);
        let is_past_features = stream == Stream::Meta;
        self.ends[stream as usize] =
            Some(End { socket, sent_reader, received_reader, is_past_features, has_sent_initial: false });
        self.set_reader_versions();
    }

    /// Submits an application request for `block`.
    pub(crate) fn request(&mut self, block: u64, what: u8) {
        self.host.request(block, what);
        self.process_output();
    }

    /// Simulates a crash and restart of the resource's process.
    pub(crate) fn restart(&mut self) {
        self.ends = [None, None];
        self.host.restart();
        self.process_output();
    }

    /// Closes the scripted peer's sockets, so that a real peer can replace it.
    pub(crate) fn disconnect(&mut self) {
        [Stream::Data, Stream::Meta].into_iter().for_each(|stream| self.close(stream));
        self.is_replaced = true;
    }

    pub(crate) fn close(&mut self, stream: Stream) {
        if let Some(end) = self.ends[stream as usize].take() {
            self.host.close(end.socket);
        }
        self.process_output();
    }

    /// Sends bytes to the resource on `stream`, if that socket is open.
    pub(crate) fn send(&mut self, stream: Stream, bytes: Bytes) {
        let Some(end) = &mut self.ends[stream as usize] else { return };
        if !self.host.is_open(end.socket) {
            return;
        }
        end.sent_reader.push(bytes.clone());
        let mut agreed = None;
        let mut packets = Vec::new();
        while let Ok(Some((volume, packet))) = end.sent_reader.next() {
            match &packet {
                Packet::InitialMeta => {
                    end.has_sent_initial = true;
                    if let Some((version, features)) = self.agreed {
                        end.sent_reader.agree(version, features);
                    }
                }
                Packet::ConnectionFeatures(theirs) => {
                    agreed = ConnectionFeatures::OURS.agree(theirs).ok();
                    if let Some((version, features)) = agreed {
                        end.sent_reader.agree(version, features);
                    }
                }
                Packet::Protocol(protocol) | Packet::ProtocolUpdate(protocol) => {
                    end.sent_reader.set_digest_bytes(digest_bytes(&protocol.integrity_alg));
                }
                _ => {}
            }
            packets.push((volume, packet));
        }
        let socket = end.socket;
        if agreed.is_some() {
            self.agreed = agreed;
            self.set_reader_versions();
        }
        packets.iter().for_each(|(volume, packet)| self.oracle.record_peer_packet(usize::from(volume.0), packet));
        self.host.receive(socket, bytes);
        self.process_output();
    }

    /// Passes the negotiated version to the readers that are waiting for it.
    fn set_reader_versions(&mut self) {
        let Some((version, features)) = self.agreed else { return };
        if let Some(meta) = self.ends[Stream::Meta as usize].as_mut().filter(|meta| meta.has_sent_initial) {
            meta.sent_reader.agree(version, features);
        }
        for end in self.ends.iter_mut().flatten().filter(|end| end.is_past_features) {
            end.received_reader.agree(version, features);
        }
    }

    /// Encodes a packet in the negotiated version and sends it.
    pub(crate) fn send_packet(&mut self, stream: Stream, volume: VolumeNumber, packet: &Packet) {
        let Some((version, features)) = self.agreed else { return };
        let mut bytes = BytesMut::new();
        let payload = packet.encode(version, features, volume, &mut bytes);
        bytes.extend_from_slice(payload.as_deref().unwrap_or_default());
        self.send(stream, bytes.freeze());
    }

    /// Advances the clock by `time`, stopping at each of the resource's deadlines.
    pub(crate) fn advance_clock(&mut self, time: Duration) {
        let until = self.host.now + time;
        for _ in 0..1000 {
            let next = self.host.resource.next_deadline().filter(|deadline| *deadline <= until);
            let step = next.map_or(Duration::ZERO, |deadline| deadline.max(self.host.now).since(self.host.now));
            if next.is_none() {
                break;
            }
            self.host.wait(step);
            self.process_output();
        }
        self.host.wait(until.max(self.host.now).since(self.host.now));
        self.process_output();
    }

    /// Processes the resource's output, and checks its replies to application requests.
    pub(crate) fn process_output(&mut self) {
        let log = std::mem::take(&mut self.host.log);
        self.log.extend(log.iter().map(|(_, message)| message.clone()));
        self.host.submitted.drain(..).for_each(|request| self.oracle.record_request(&request));
        self.check_replies();
        if self.is_replaced {
            return;
        }
        for (socket, _) in std::mem::take(&mut self.host.closed) {
            let was_ours = self.ends.iter().flatten().any(|end| end.socket == socket);
            let is_sent = !log.is_empty() || !self.was_connected;
            assert!(!was_ours || is_sent, "a connection was dropped without a message; before: {:?}", self.log.last());
        }
        self.was_connected = self.host.resource.volume_facts(0).connection >= ConnectionState::WfReportParams;
        let mut packets = Vec::new();
        for (socket, bytes) in std::mem::take(&mut self.host.sent) {
            let Some(end) = self.ends.iter_mut().flatten().find(|end| end.socket == socket) else { continue };
            end.received_reader.push(bytes);
            while let Some((volume, packet)) =
                end.received_reader.next().expect("the state machine sends valid packets")
            {
                if let (Packet::ConnectionFeatures(_), agreed) = (&packet, self.agreed) {
                    end.is_past_features = true;
                    if let Some((version, features)) = agreed {
                        end.received_reader.agree(version, features);
                    }
                }
                if let Packet::Protocol(protocol) | Packet::ProtocolUpdate(protocol) = &packet {
                    end.received_reader.set_digest_bytes(digest_bytes(&protocol.integrity_alg));
                }
                packets.push((volume, packet));
            }
        }
        self.received_packets += packets.len();
        if self.sends_replies {
            packets.into_iter().for_each(|(volume, packet)| self.reply_to(volume, packet));
        }
    }

    fn check_replies(&mut self) {
        let replies = &self.host.replies[self.replies..];
        for (request, result) in replies {
            match (&request.kind, result) {
                (RequestKind::Read(range), Ok(pieces)) => {
                    let verdict = self.oracle.check(request.volume, range.start.0, &pieces.concat());
                    verdict.unwrap_or_else(|fault| panic!("a read: {fault}"));
                }
                (_, Ok(_)) => self.oracle.acknowledged(request, &self.host.waiting),
                _ => {}
            }
        }
        self.replies = self.host.replies.len();
    }

    /// Replies to a packet like a cooperative peer with a disk.
    fn reply_to(&mut self, volume: VolumeNumber, packet: Packet) {
        let ack = |sector: Sector, block_id, bytes: usize, sequence| BlockAck {
            sector,
            block_id,
            bytes: bytes as u32,
            sequence,
        };
        let reply = |request: &BlockRequest| ReadReply {
            sector: request.sector,
            block_id: request.block_id,
            digest: Bytes::new(),
            payload: Bytes::from(vec![0x5a; request.bytes as usize]),
        };
        self.writes += u32::from(matches!(packet, Packet::Data(_) | Packet::Trim(_) | Packet::Zeroes(_)));
        let (stream, packet) = match packet {
            Packet::Data(data) => {
                (Stream::Meta, Packet::WriteAck(ack(data.sector, data.block_id, data.payload.len(), data.sequence)))
            }
            Packet::Trim(trim) | Packet::Zeroes(trim) => {
                (Stream::Meta, Packet::WriteAck(ack(trim.sector, trim.block_id, trim.bytes as usize, trim.sequence)))
            }
            Packet::Barrier(barrier) => {
                let writes = std::mem::take(&mut self.writes);
                (Stream::Meta, Packet::BarrierAck { barrier, writes })
            }
            Packet::DataRequest(request) => (Stream::Data, Packet::DataReply(reply(&request))),
            Packet::ResyncDataRequest(request)
            | Packet::ThinResyncRequest(request)
            | Packet::ChecksumResyncRequest { request, .. } => (Stream::Data, Packet::ResyncDataReply(reply(&request))),
            Packet::ResyncDataReply(reply) => {
                (Stream::Meta, Packet::ResyncWriteAck(ack(reply.sector, reply.block_id, reply.payload.len(), 0)))
            }
            Packet::OnlineVerifyRequest(request) => {
                (Stream::Data, Packet::OnlineVerifyReply { request, digest: Bytes::from_static(&[7; 20]) })
            }
            Packet::StateChangeRequest(_) => (Stream::Meta, Packet::StateChangeReply(1)),
            Packet::ConnectionStateChangeRequest(_) => (Stream::Meta, Packet::ConnectionStateChangeReply(1)),
            Packet::Ping => (Stream::Meta, Packet::PingAck),
            _ => return,
        };
        self.send_packet(stream, volume, &packet);
    }
}

fn digest_bytes(algorithm: &str) -> usize {
    Hash::from_name(algorithm).map_or(0, Hash::bytes)
}
