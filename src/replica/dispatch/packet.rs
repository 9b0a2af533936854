//! Dispatches each packet from the peer to its handler.

use shimai_model::ids::VolumeNumber;
use shimai_model::state::ConnectionState;
use shimai_wire::extension::EXTENSION;
use shimai_wire::framing::Stream;
use shimai_wire::packet::Packet;

use super::healing::take_plain_reply;
use crate::Resource;
use crate::action::LogLevel;
use crate::admin::changes::is_routine_packet;
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::Peer;
use crate::volume::Volumes;

impl Resource {
    pub(crate) fn on_packet(&mut self, peer: PeerIndex, stream: Stream, number: VolumeNumber, packet: Packet) {
        self.out.may_have_changed |= !is_routine_packet(&packet);
        if matches!(packet, Packet::InitialData | Packet::InitialMeta) {
            return;
        }
        match stream {
            Stream::Meta => self.on_meta_packet(peer, number, packet),
            Stream::Data => {
                let up = self.peers[peer].link().is_some_and(|link| link.is_up());
                if up { self.on_data_packet(peer, number, packet) } else { self.on_handshake_packet(peer, packet) }
            }
        }
    }

    fn on_data_packet(&mut self, peer: PeerIndex, number: VolumeNumber, packet: Packet) {
        match packet {
            Packet::Barrier(barrier) => return self.on_barrier(peer, barrier),
            Packet::Ignored(EXTENSION) => return self.on_extension(peer, number),
            Packet::UnplugRemote | Packet::DelayProbe | Packet::Ignored(_) => return,
            Packet::ProtocolUpdate(theirs) => return self.peers[peer].connection.on_protocol_update(theirs),
            Packet::Introduction(theirs) => {
                self.on_cluster_handshake(peer, Some(&theirs));
                return;
            }
            Packet::ConnectionStateChangeRequest(_) if !self.rules.negotiate_changes() => {
                return self.refuse_packet(peer, &packet);
            }
            Packet::ConnectionStateChangeRequest(change) => return self.on_connection_change_request(peer, change),
            _ => {}
        }
        let Some(volume) = self.volumes.volume_of(number) else {
            return self.on_unknown_volume(peer, number, &packet);
        };
        if !take_plain_reply(self, volume, peer, &packet) {
            self.on_volume_data_packet(volume, peer, packet);
        }
    }

    fn on_unknown_volume(&mut self, peer: PeerIndex, number: VolumeNumber, packet: &Packet) {
        let name = self.peers[peer].packet_name(packet);
        let message = format!("{name} packet received for volume {number}, which is not configured locally");
        let harmless = matches!(
            packet,
            Packet::SyncParam(_) | Packet::Sizes(_) | Packet::Uuids(_) | Packet::Divergence(_) | Packet::State(_)
        );
        if harmless {
            self.out.log(LogLevel::Warn, message);
        } else {
            self.lose_connection(peer, ConnectionState::ProtocolError, message);
        }
    }

    fn on_meta_packet(&mut self, peer: PeerIndex, number: VolumeNumber, packet: Packet) {
        match packet {
            Packet::Ping => return self.peers[peer].send_connection(&mut self.out, Stream::Meta, &Packet::PingAck),
            Packet::PingAck => return self.on_ping_ack(peer),
            Packet::BarrierAck { barrier, writes } => return self.on_barrier_ack(peer, barrier, writes),
            Packet::ConnectionStateChangeReply(_) if !self.rules.negotiate_changes() => {
                return self.refuse_packet(peer, &packet);
            }
            Packet::ConnectionStateChangeReply(code) => return self.on_change_reply(peer, code),
            Packet::DelayProbe | Packet::Ignored(_) => return,
            _ => {}
        }
        let Some(volume) = self.volumes.volume_of(number) else {
            return self.on_unknown_volume(peer, number, &packet);
        };
        if !take_plain_reply(self, volume, peer, &packet) {
            self.on_volume_meta_packet(volume, peer, packet);
        }
    }

    /// Handles the packet that only shimai nodes exchange.
    fn on_extension(&mut self, peer: PeerIndex, number: VolumeNumber) {
        let volume = self.volumes.volume_of(number);
        let Some(link) = self.peers[peer].link_mut() else { return };
        // Only a message about the connection is returned for an unknown volume.
        let index = volume.unwrap_or(VolumeIndex::FIRST);
        match link.take_extension(volume.is_some()).map(|message| Some((index, message?))) {
            Ok(None) => {}
            Ok(Some((volume, message))) => self.on_extension_message(volume, peer, message),
            Err(failure) => self.fail_link(peer, failure),
        }
    }

    /// Closes the connection because of a packet that the rules do not allow now.
    pub(crate) fn refuse_packet(&mut self, peer: PeerIndex, packet: &Packet) {
        self.refuse_named_packet(peer, &self.peers[peer].packet_name(packet));
    }

    pub(crate) fn refuse_named_packet(&mut self, peer: PeerIndex, name: &str) {
        self.lose_connection(
            peer,
            ConnectionState::ProtocolError,
            format!("received an unexpected or invalid {name} packet"),
        );
    }

    fn on_ping_ack(&mut self, peer: PeerIndex) {
        if let Some(link) = self.peers[peer].link_mut() {
            link.on_ping_ack(self.out.now);
        }
        self.on_ping_ack_for_resync(peer);
        self.on_ping_ack_for_verify(peer);
        self.commands.retry_promotion();
    }
}

impl Peer {
    pub(crate) fn packet_name(&self, packet: &Packet) -> String {
        packet.command(self.version()).map_or_else(|| "unknown".to_owned(), |command| command.to_string())
    }
}

impl Volumes {
    fn volume_of(&self, number: VolumeNumber) -> Option<VolumeIndex> {
        self.position(|volume| volume.settings.number == number)
    }
}
