//! The target side of an online verify: it sends digests of local blocks and records the source's results.
//!
//! The first request defines where the verify starts. It ends with the result for the volume's last block or, from
//! protocol version 97, when the source reports Connected. Results may then still be on the meta stream, so a ping
//! drains it first.

use super::{Side, Verdict, Verify};
use crate::model::state::{ConnectionState, DiskState, StateWord};
use crate::model::units::SectorRange;
use crate::replica::Resource;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::framing::Stream;
use crate::wire::packet::{BlockAck, BlockId, BlockRequest, Packet, REQUEST_BYTES_MAX};

/// The verify state that only the target needs.
#[derive(Debug, Default)]
pub(in crate::replica) struct Target {
    /// The first request has come.
    has_begun: bool,
    /// The ping sent when the source finished. Its ack shows that no more results will come.
    ending: Option<u64>,
}

impl Resource {
    /// Sets up the target's state after this node has agreed to a verify.
    pub(in crate::replica) fn become_verify_target(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let blocks = self.blocks_of_volume(volume);
        let side = Side::Target(Target::default());
        self.peers[peer].volumes[volume].verify.running = Some(Verify::new(self.out.now, 0..blocks, side));
    }

    fn verify_target(&mut self, volume: VolumeIndex, peer: PeerIndex) -> Option<&mut Target> {
        self.peers[peer].volumes[volume].verify.running.as_mut().and_then(Verify::target)
    }

    /// Whether this node is the target of a verify whose first request has arrived.
    pub(in crate::replica) fn is_answering_verify(&mut self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        self.verify_target(volume, peer).is_some_and(|target| target.has_begun)
    }

    /// Handles the source's request for a digest.
    pub(in crate::replica) fn on_verify_request(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        request: BlockRequest,
    ) {
        let range = SectorRange::from_bytes(request.sector, u64::from(request.bytes));
        if range.end().0 > self.volumes[volume].device_sectors
            || request.bytes > REQUEST_BYTES_MAX
            || range.sectors == 0
        {
            let reason = format!("a verify request for {range}, beyond the device or above 1 MiB");
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        let is_current = self.volumes[volume].disk_state == DiskState::UpToDate;
        let Some(target) = self.verify_target(volume, peer).filter(|_| is_current) else {
            let ack = self.block_ack(volume, peer, range, request.block_id);
            return self.send(peer, Stream::Meta, volume, &Packet::NegResyncDataReply(ack));
        };
        if !std::mem::replace(&mut target.has_begun, true) && self.version(peer) >= 90 {
            let (blocks, now) = (self.blocks_of_volume(volume), self.out.now);
            let side = Side::Target(Target { has_begun: true, ending: None });
            let verify = Verify::new(now, range.start.block().0..blocks, side);
            self.peers[peer].volumes[volume].verify.running = Some(verify);
        }
        self.begin_answer(volume, peer, range);
    }

    /// Handles the source's result for a compared range.
    pub(in crate::replica) fn on_verify_result(&mut self, volume: VolumeIndex, peer: PeerIndex, ack: &BlockAck) {
        let range = SectorRange::from_bytes(ack.sector, u64::from(ack.bytes));
        let verdict = match ack.block_id {
            BlockId::IN_SYNC => Verdict::Same,
            BlockId::OUT_OF_SYNC => Verdict::Differs,
            other => {
                let reason = format!("invalid verify result {:#x}", other.to_u64());
                return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
            }
        };
        if range.end().0 > self.volumes[volume].device_sectors || ack.bytes > REQUEST_BYTES_MAX {
            let reason = format!("a verify result for {range}, beyond the device or above 1 MiB");
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        if self.verify_target(volume, peer).is_none() {
            // This node has already left the verify, but the result is still valid.
            if verdict == Verdict::Differs {
                self.set_bits(volume, peer, range);
                self.doubt_backups(volume, Some(range));
                self.note_difference(volume);
            }
            return;
        }
        self.judge(volume, peer, range, verdict);
        if self.peers[peer].volumes[volume].verify.running.as_ref().is_some_and(|verify| verify.left() == 0) {
            self.finish_verify(volume, peer);
        }
    }

    /// Starts ending the verify if the source's P_STATE says Connected, after which it requests nothing more.
    pub(in crate::replica) fn consider_end_of_verify(&mut self, volume: VolumeIndex, peer: PeerIndex, word: StateWord) {
        let is_over = word.conn() == ConnectionState::Connected.number() && self.may_stop_early(peer);
        // A state sent before the source got the agreement must not end a verify that has not begun.
        let is_waited_for = |target: &mut Target| target.has_begun && target.ending.is_none();
        if is_over && self.verify_target(volume, peer).is_some_and(is_waited_for) {
            let ping = self.numbered_ping(peer);
            if let Some(target) = self.verify_target(volume, peer) {
                target.ending = Some(ping);
            }
        }
    }

    /// Finishes a verify whose final ping is acknowledged, so that no results are in flight.
    pub(in crate::replica) fn on_ping_ack_for_verify(&mut self, peer: PeerIndex) {
        for volume in self.volumes.indices() {
            let ending = self.verify_target(volume, peer).and_then(|target| target.ending);
            if ending.is_some_and(|ping| self.is_answered(peer, ping)) {
                self.finish_verify(volume, peer);
            }
        }
    }
}
