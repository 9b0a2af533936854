//! One node's packets from a capture, and the settings and disks for a resource that takes its peer's place.

use bytes::{Bytes, BytesMut};
use shimai::metadata::flags::DeviceFlags;
use shimai::metadata::layout::Layout;
use shimai::metadata::superblock::Superblock;
use shimai::model::ids::VolumeNumber;
use shimai::model::state::DiskState;
use shimai::replica::digests::NamedHash;
use shimai::replica::settings::Settings;
use shimai::wire::auth::Hash;
use shimai::wire::command::Command;
use shimai::wire::framing::{Features, PROTOCOL_BEFORE_AGREEMENT, PacketReader, Stream};
use shimai::wire::packet::{AfterSplitBrain, Packet, Protocol, ReplicationProtocol, Uuids};

use crate::capture::{Flow, flows, negotiated_protocol, stream_of};
use crate::disk::Disk;
use crate::host::settings;

/// The disk size of the captured nodes.
const DISK_BYTES: u64 = 64 << 20;

const INITIAL_DATA: u16 = Command::InitialData.number();
const INITIAL_META: u16 = Command::InitialMeta.number();

/// One captured packet.
#[derive(Clone)]
pub(crate) struct CapturedPacket {
    /// The index of the connection that carried it, from 0.
    pub(crate) link: usize,
    pub(crate) stream: Stream,
    /// The packet's command number, as in `Command`.
    pub(crate) command: u16,
    pub(crate) bytes: Bytes,
    frame: usize,
}

/// Returns the initial packet of a stream.
fn initial_packet(stream: Stream, link: usize, frame: usize) -> CapturedPacket {
    let (command, packet) = match stream {
        Stream::Data => (INITIAL_DATA, Packet::InitialData),
        Stream::Meta => (INITIAL_META, Packet::InitialMeta),
    };
    let mut bytes = BytesMut::new();
    packet.encode(PROTOCOL_BEFORE_AGREEMENT, Features::NONE, VolumeNumber(0), &mut bytes);
    CapturedPacket { link, stream, command, bytes: bytes.freeze(), frame }
}

/// All packets that one node sent in a capture.
pub(crate) struct Recording {
    pub(crate) name: String,
    pub(crate) version: u32,
    pub(crate) features: Features,
    pub(crate) packets: Vec<CapturedPacket>,
    /// The initial UUIDs of the other node's volumes. `disks` has their states.
    uuids: Vec<Uuids>,
    disks: Vec<DiskState>,
    /// The protocol settings that both nodes agreed on.
    protocol: Protocol,
}

impl Recording {
    /// Reads the packets of `node` (0 or 1, in order of first appearance). Authentication packets are dropped, because
    /// the challenge differs on every run.
    pub(crate) fn load(file: &str, node: usize) -> Self {
        let flows = flows(file);
        let (version, features) = negotiated_protocol(&flows);
        let sender = if node == 0 { flows[0].from.0 } else { flows[0].to.0 };
        let mut recording = Self {
            name: format!("{file}, node {node}"),
            version,
            features,
            packets: Vec::new(),
            uuids: Vec::new(),
            disks: Vec::new(),
            protocol: Protocol {
                protocol: ReplicationProtocol::C,
                after_sb_0pri: AfterSplitBrain::Disconnect,
                after_sb_1pri: AfterSplitBrain::Disconnect,
                after_sb_2pri: AfterSplitBrain::Disconnect,
                discard_my_data: false,
                dry_run: false,
                word: None,
                allow_two_primaries: false,
                integrity_alg: String::new(),
            },
        };
        let mut links = [[0; 2]; 2];
        for flow in &flows {
            let is_ours = flow.from.0 == sender;
            let stream = stream_of(flow, &flows);
            let link = &mut links[usize::from(is_ours)][usize::from(stream == Stream::Meta)];
            *link += 1;
            let link = *link - 1;
            recording.read(flow, stream, link, is_ours);
        }
        recording.add_silent_streams();
        recording.packets.sort_by_key(|captured| captured.frame);
        recording
    }

    /// Adds an initial packet for a meta stream on which this node never sent anything.
    fn add_silent_streams(&mut self) {
        let lines = |stream| self.packets.iter().filter(move |captured| captured.stream == stream);
        let is_silent = |captured: &&CapturedPacket| lines(Stream::Meta).all(|meta| meta.link != captured.link);
        let firsts = lines(Stream::Data).filter(|captured| captured.command == INITIAL_DATA).filter(is_silent);
        let initial_packets: Vec<CapturedPacket> =
            firsts.map(|captured| initial_packet(Stream::Meta, captured.link, captured.frame)).collect();
        self.packets.extend(initial_packets);
    }

    fn read(&mut self, flow: &Flow, stream: Stream, link: usize, is_ours: bool) {
        let mut reader = PacketReader::new(stream);
        reader.push(flow.bytes.clone().into());
        let mut start = 0;
        let mut lines = Vec::new();
        let mut is_agreed = false;
        loop {
            let Some((volume, packet)) = reader.next().expect("captures can be read") else {
                if is_agreed || reader.buffered() == 0 {
                    break;
                }
                is_agreed = true;
                reader.agree(self.version, self.features);
                continue;
            };
            if matches!(packet, Packet::InitialMeta | Packet::ConnectionFeatures(_)) {
                is_agreed = true;
                reader.agree(self.version, self.features);
            }
            if let Packet::Protocol(protocol) = &packet {
                let algorithm = Hash::from_name(&protocol.integrity_alg);
                reader.set_digest_bytes(algorithm.map_or(0, Hash::bytes));
                self.protocol = Protocol { discard_my_data: false, dry_run: false, ..protocol.clone() };
            }
            let end = flow.bytes.len() - reader.buffered();
            let bytes = Bytes::copy_from_slice(&flow.bytes[start..end]);
            let frame = flow.arrivals.iter().find(|(_, bytes)| *bytes >= end).expect("it has arrived").0;
            start = end;
            let command = packet.command(self.version).expect("captures contain only known packets").number();
            if !is_ours {
                self.record_initial_state(volume, &packet);
            } else if !matches!(packet, Packet::AuthChallenge(_) | Packet::AuthResponse(_)) {
                lines.push(CapturedPacket { link, stream, command, bytes, frame });
            }
        }
        let initial_packet = lines.first().map(|captured| initial_packet(stream, captured.link, captured.frame));
        if let Some(initial_packet) = initial_packet
            && lines[0].command != initial_packet.command
        {
            lines.insert(0, initial_packet);
        }
        self.packets.append(&mut lines);
    }

    /// Records the initial UUIDs and disk states of the node that the test replaces.
    fn record_initial_state(&mut self, volume: VolumeNumber, packet: &Packet) {
        let number = usize::from(volume.0);
        match packet {
            Packet::Uuids(uuids) if self.uuids.len() == number => self.uuids.push(*uuids),
            Packet::State(word) if self.disks.len() == number => {
                self.disks.push(DiskState::from_number(word.disk()).unwrap_or(DiskState::Inconsistent));
            }
            _ => {}
        }
    }

    /// Returns settings that are compatible with the captured node.
    pub(crate) fn settings(&self) -> Settings {
        let mut settings = settings(0, self.uuids.len() as u16);
        let peer = &mut settings.peers[0];
        let common = &self.protocol;
        peer.protocol = common.protocol;
        peer.after_split_brain = [common.after_sb_0pri, common.after_sb_1pri, common.after_sb_2pri];
        peer.allow_two_primaries = common.allow_two_primaries;
        peer.digests.integrity = NamedHash::from_name(&common.integrity_alg);
        settings
    }

    /// Returns disks with the UUIDs and states of the replaced node.
    pub(crate) fn disks(&self) -> Vec<Disk> {
        let disk = |(uuids, state): (&Uuids, &DiskState)| {
            Disk::formatted(DISK_BYTES, |superblock: &mut Superblock, layout: &Layout| {
                superblock.generations.current = uuids.current;
                superblock.generations.bitmap[0] = uuids.bitmap;
                superblock.generations.history[..uuids.history.len()].copy_from_slice(&uuids.history);
                superblock.effective_size_sectors = layout.usable_sectors;
                superblock.flags = DeviceFlags::AL_CLEAN;
                superblock.flags.set(DeviceFlags::CONSISTENT, *state >= DiskState::Outdated);
                superblock.flags.set(DeviceFlags::WAS_UP_TO_DATE, *state >= DiskState::Consistent);
            })
        };
        self.uuids.iter().zip(&self.disks).map(disk).collect()
    }
}
