//! A scripted peer: it opens connections, sends given bytes, and optionally replies to requests.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use shimai::model::ids::{SocketId, VolumeNumber};
use shimai::model::state::ConnectionState;
use shimai::model::units::Sector;
use shimai::replica::event::RequestKind;
use shimai::wire::auth::DigestAlgorithm;
use shimai::wire::framing::{Features, PacketReader, Stream};
use shimai::wire::packet::{BlockAck, BlockRequest, ConnectionFeatures, Packet, ReadReply};

use crate::host::Host;
use crate::witness::Witness;

/// A resource under test, with a scripted peer and a checker for its data.
pub(crate) struct Scene {
    pub(crate) host: Host,
    pub(crate) witness: Witness,
    /// The scripted peer's data and meta sockets.
    pub(crate) ends: [Option<End>; 2],
    /// The negotiated protocol version and features.
    agreed: Option<(u32, Features)>,
    /// If true, the scripted peer replies to the resource's requests.
    pub(crate) is_polite: bool,
    /// The number of packets decoded from the resource.
    pub(crate) heard: usize,
    /// The resource's log messages.
    pub(crate) log: Vec<String>,
    /// True once a real peer has replaced the scripted one.
    has_left: bool,
    /// True if the resource had an established connection at the last `look`.
    was_linked: bool,
    replies: usize,
    /// The number of writes from the resource since its last barrier.
    writes: u32,
}

/// The scripted peer's end of a socket.
pub(crate) struct End {
    socket: SocketId,
    /// Decodes the scripted peer's output, as the resource does.
    mouth: PacketReader,
    /// Decodes the resource's output.
    ear: PacketReader,
    /// True if the resource's next packet uses the negotiated header format.
    is_past_features: bool,
    /// True once the scripted peer has sent the initial packet of the meta stream.
    is_named: bool,
}

impl Scene {
    pub(crate) fn new(host: Host) -> Self {
        let (witness, ends) = (Witness::default(), [None, None]);
        Self {
            host,
            witness,
            ends,
            agreed: None,
            is_polite: false,
            heard: 0,
            log: Vec::new(),
            has_left: false,
            was_linked: false,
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
            self.witness.new_link();
        }
        let socket = self.host.accept();
        let (mouth, ear) = (PacketReader::new(stream), PacketReader::new(stream));
        let is_past_features = stream == Stream::Meta;
        self.ends[stream as usize] = Some(End { socket, mouth, ear, is_past_features, is_named: false });
        self.tune();
    }

    /// Submits an application request for `block`.
    pub(crate) fn request(&mut self, block: u64, what: u8) {
        self.host.request(block, what);
        self.look();
    }

    /// Simulates a crash and restart of the resource's process.
    pub(crate) fn restart(&mut self) {
        self.ends = [None, None];
        self.host.restart();
        self.look();
    }

    /// Closes the scripted peer's sockets, so that a real peer can replace it.
    pub(crate) fn leave(&mut self) {
        [Stream::Data, Stream::Meta].into_iter().for_each(|stream| self.close(stream));
        self.has_left = true;
    }

    pub(crate) fn close(&mut self, stream: Stream) {
        if let Some(end) = self.ends[stream as usize].take() {
            self.host.close(end.socket);
        }
        self.look();
    }

    /// Sends bytes to the resource on `stream`, if that socket is open.
    pub(crate) fn say(&mut self, stream: Stream, bytes: Bytes) {
        let Some(end) = &mut self.ends[stream as usize] else { return };
        if !self.host.is_open(end.socket) {
            return;
        }
        end.mouth.push(bytes.clone());
        let (mut agreed, mut words) = (None, Vec::new());
        while let Ok(Some((volume, packet))) = end.mouth.next() {
            match &packet {
                Packet::InitialMeta => {
                    end.is_named = true;
                    if let Some((version, features)) = self.agreed {
                        end.mouth.agree(version, features);
                    }
                }
                Packet::ConnectionFeatures(theirs) => {
                    agreed = ConnectionFeatures::OURS.agree(theirs).ok();
                    if let Some((version, features)) = agreed {
                        end.mouth.agree(version, features);
                    }
                }
                Packet::Protocol(protocol) | Packet::ProtocolUpdate(protocol) => {
                    end.mouth.set_digest_bytes(digest_bytes(&protocol.integrity_alg));
                }
                _ => {}
            }
            words.push((volume, packet));
        }
        let socket = end.socket;
        if agreed.is_some() {
            self.agreed = agreed;
            self.tune();
        }
        words.iter().for_each(|(volume, packet)| self.witness.hears(usize::from(volume.0), packet));
        self.host.receive(socket, bytes);
        self.look();
    }

    /// Passes the negotiated version to the readers that are waiting for it.
    fn tune(&mut self) {
        let Some((version, features)) = self.agreed else { return };
        if let Some(meta) = self.ends[Stream::Meta as usize].as_mut().filter(|meta| meta.is_named) {
            meta.mouth.agree(version, features);
        }
        for end in self.ends.iter_mut().flatten().filter(|end| end.is_past_features) {
            end.ear.agree(version, features);
        }
    }

    /// Encodes a packet in the negotiated version and sends it.
    pub(crate) fn say_packet(&mut self, stream: Stream, volume: VolumeNumber, packet: &Packet) {
        let Some((version, features)) = self.agreed else { return };
        let mut bytes = BytesMut::new();
        let payload = packet.encode(version, features, volume, &mut bytes);
        bytes.extend_from_slice(payload.as_deref().unwrap_or_default());
        self.say(stream, bytes.freeze());
    }

    /// Advances the clock by `time`, stopping at each of the resource's deadlines.
    pub(crate) fn pass(&mut self, time: Duration) {
        let until = self.host.now + time;
        for _ in 0..1000 {
            let next = self.host.resource.next_deadline().filter(|deadline| *deadline <= until);
            let step = next.map_or(Duration::ZERO, |deadline| deadline.max(self.host.now).since(self.host.now));
            if next.is_none() {
                break;
            }
            self.host.wait(step);
            self.look();
        }
        self.host.wait(until.max(self.host.now).since(self.host.now));
        self.look();
    }

    /// Processes the resource's output, and checks its replies to application requests.
    pub(crate) fn look(&mut self) {
        let log = std::mem::take(&mut self.host.log);
        self.log.extend(log.iter().map(|(_, sentence)| sentence.clone()));
        self.host.asked.drain(..).for_each(|request| self.witness.asked(&request));
        self.judge_replies();
        if self.has_left {
            return;
        }
        for (socket, _) in std::mem::take(&mut self.host.closed) {
            let was_ours = self.ends.iter().flatten().any(|end| end.socket == socket);
            let is_said = !log.is_empty() || !self.was_linked;
            assert!(!was_ours || is_said, "a connection is given up without a word; before: {:?}", self.log.last());
        }
        self.was_linked = self.host.resource.volume_facts(0).connection >= ConnectionState::WfReportParams;
        let mut words = Vec::new();
        for (socket, bytes) in std::mem::take(&mut self.host.said) {
            let Some(end) = self.ends.iter_mut().flatten().find(|end| end.socket == socket) else { continue };
            end.ear.push(bytes);
            while let Some((volume, packet)) = end.ear.next().expect("the machine says what can be understood") {
                if let (Packet::ConnectionFeatures(_), agreed) = (&packet, self.agreed) {
                    end.is_past_features = true;
                    if let Some((version, features)) = agreed {
                        end.ear.agree(version, features);
                    }
                }
                if let Packet::Protocol(protocol) | Packet::ProtocolUpdate(protocol) = &packet {
                    end.ear.set_digest_bytes(digest_bytes(&protocol.integrity_alg));
                }
                words.push((volume, packet));
            }
        }
        self.heard += words.len();
        if self.is_polite {
            words.into_iter().for_each(|(volume, packet)| self.answer(volume, packet));
        }
    }

    fn judge_replies(&mut self) {
        let replies = &self.host.replies[self.replies..];
        for (request, result) in replies {
            match (&request.kind, result) {
                (RequestKind::Read(range), Ok(pieces)) => {
                    let verdict = self.witness.check(request.volume, range.start.0, &pieces.concat());
                    verdict.unwrap_or_else(|fault| panic!("a read: {fault}"));
                }
                (_, Ok(_)) => self.witness.acknowledged(request, &self.host.waiting),
                _ => {}
            }
        }
        self.replies = self.host.replies.len();
    }

    /// Replies to a packet like a cooperative peer with a disk.
    fn answer(&mut self, volume: VolumeNumber, packet: Packet) {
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
        self.say_packet(stream, volume, &packet);
    }
}

fn digest_bytes(algorithm: &str) -> usize {
    DigestAlgorithm::from_name(algorithm).map_or(0, DigestAlgorithm::bytes)
}
