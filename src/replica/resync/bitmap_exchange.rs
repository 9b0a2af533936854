//! Bitmap exchange: before a bitmap-based resync, both nodes get the union of their bitmaps.
//!
//! The source sends its bitmap as soon as the direction is decided, and the target replies with its own. A bitmap is
//! sent in pieces as the socket drains. For kernel DRBD it is queued at once, because the kernel accepts no other
//! packet, for any volume, between the pieces.
//!
//! The target keeps the source's bits separate from its own until the resync has its UUID. If the connection or the
//! process ends earlier, the nodes choose the source again. If they choose by the number of changes, the target must
//! not count blocks that it never wrote.

use crate::bitmap::Bitmap;
use crate::model::mutants::Mutant;
use crate::model::state::ConnectionState;
use crate::model::units::{BlockIndex, SectorRange};
use crate::replica::Resource;
use crate::replica::admin::handler::Handler;
use crate::replica::disk::metadata_writer::Then;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::state::View;
use crate::wire::bitmap_rle::BitSource;
use crate::wire::bitmap_transfer::{BitSink, BitmapReceiver, BitmapSender, WordSource};
use crate::wire::framing::{Features, Stream};
use crate::wire::packet::Packet;

/// The most bytes queued on the socket before sending of bitmap packets pauses.
const QUEUED_BYTES_MAX: u64 = 1 << 20;

/// A bitmap exchange in progress.
#[derive(Debug)]
pub(in crate::replica) struct Exchange {
    sender: Option<BitmapSender>,
    receiver: Option<BitmapReceiver>,
    /// True if the source's bitmap has arrived and this volume needs no further undo snapshot work, so the local bitmap
    /// may be sent.
    may_answer: bool,
}

/// A bitmap slot as the source of an outgoing bitmap.
struct Slot<'a> {
    bitmap: &'a Bitmap,
    slot: usize,
}

impl BitSource for Slot<'_> {
    fn bits(&self) -> u64 {
        self.bitmap.blocks()
    }

    fn next_set(&self, from: u64) -> Option<u64> {
        self.bitmap.next_set(self.slot, BlockIndex(from)).map(|block| block.0)
    }

    fn next_clear(&self, from: u64) -> Option<u64> {
        self.bitmap.next_clear(self.slot, BlockIndex(from)).map(|block| block.0)
    }
}

impl WordSource for Slot<'_> {
    fn word(&self, index: u64) -> u64 {
        self.bitmap.word(self.slot, index as usize)
    }
}

/// A bitmap slot into which received bits are merged.
struct Merge<'a> {
    bitmap: &'a mut Bitmap,
    slot: usize,
}

impl BitSink for Merge<'_> {
    fn set(&mut self, first: u64, end: u64) {
        if !Mutant::BitmapsNotMerged.active() {
            self.bitmap.set_range(self.slot, BlockIndex(first), BlockIndex(end));
        }
    }

    fn merge_words(&mut self, first_word: u64, words: &[u8]) {
        if !Mutant::BitmapsNotMerged.active() {
            self.bitmap.merge_bytes(self.slot, first_word as usize, words);
        }
    }
}

impl Resource {
    /// Starts the bitmap exchange on entering `WfBitMapS` or `WfBitMapT`.
    pub(in crate::replica) fn begin_exchange(&mut self, volume: VolumeIndex, peer: PeerIndex, old: ConnectionState) {
        let conn = self.view(volume, peer).conn;
        if conn >= ConnectionState::Connected
            && !matches!(conn, ConnectionState::WfBitMapT | ConnectionState::WfSyncUuid)
        {
            self.take_their_bits(volume, peer);
        }
        if conn == old || !matches!(conn, ConnectionState::WfBitMapS | ConnectionState::WfBitMapT) {
            return;
        }
        let Some(disk) = self.volumes[volume].disk.as_ref() else { return };
        let (bits, version) = (disk.bitmap.blocks(), self.version(peer));
        if conn == ConnectionState::WfBitMapT {
            let is_full = self.bits_left(volume, peer) == bits;
            self.peers[peer].volumes[volume].resync.source_bitmap = (!is_full).then(|| Box::new(Bitmap::new(bits, 1)));
        }
        let receiver = Some(BitmapReceiver::new(bits, version));
        self.peers[peer].volumes[volume].resync.exchange = Some(Exchange { sender: None, receiver, may_answer: false });
        if conn == ConnectionState::WfBitMapS {
            self.send_bitmap(volume, peer);
        } else if !Mutant::TargetNotInconsistentFirst.active() {
            // The source may send writes before Inconsistent is durable here.
            self.hold_peer_writes(volume, peer);
        }
    }

    pub(in crate::replica) fn send_bitmap(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let Some(disk) = self.volumes[volume].disk.as_ref() else { return };
        let use_rle = self.peers[peer].settings.use_rle;
        let sender = BitmapSender::new(disk.bitmap.blocks(), self.version(peer), use_rle);
        if let Some(exchange) = self.peers[peer].volumes[volume].resync.exchange.as_mut() {
            exchange.sender = Some(sender);
        }
        self.pump_bitmap(volume, peer);
    }

    /// Sends bitmap packets until the bitmap ends or the socket's queue is full.
    pub(in crate::replica) fn pump_bitmap(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let node = self.peers[peer].settings.node_id.index();
        let most = if self.has_feature(peer, Features::WORDS) { QUEUED_BYTES_MAX } else { u64::MAX };
        while self.backlog(peer) < most {
            let Some(exchange) = self.peers[peer].volumes[volume].resync.exchange.as_mut() else { return };
            let Some(sender) = exchange.sender.as_mut() else { return };
            let Some(disk) = self.volumes[volume].disk.as_ref() else { return };
            let slot = Slot { bitmap: &disk.bitmap, slot: disk.slot(node) };
            match sender.next(&slot) {
                Some(packet) => {
                    self.peers[peer].volumes[volume].resync.exchange_progress = self.out.now;
                    self.send(peer, Stream::Data, volume, &packet);
                }
                None => {
                    exchange.sender = None;
                    return self.on_bitmap_sent(volume, peer);
                }
            }
        }
    }

    pub(in crate::replica) fn is_sending_bitmap(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        self.peers[peer].volumes[volume].resync.exchange.as_ref().is_some_and(|exchange| exchange.sender.is_some())
    }

    /// Moves a target to `WfSyncUuid` after its whole bitmap is queued.
    fn on_bitmap_sent(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let view = self.view(volume, peer);
        if view.conn == ConnectionState::WfBitMapT {
            self.peers[peer].volumes[volume].resync.exchange = None;
            self.change_fact(volume, peer, View { conn: ConnectionState::WfSyncUuid, ..view });
        }
    }

    /// Merges one packet of the peer's bitmap.
    pub(in crate::replica) fn on_bitmap(&mut self, volume: VolumeIndex, peer: PeerIndex, packet: &Packet) {
        let node = self.peers[peer].settings.node_id.index();
        self.peers[peer].volumes[volume].resync.exchange_progress = self.out.now;
        let at = &self.peers[peer].volumes[volume];
        // A peer whose attach has no reply yet decided from an older state packet, and would not send the bitmap again.
        let is_late =
            (at.resync.was_aborted && at.handshake.deferred_state.is_none()) || !self.volumes[volume].has_disk();
        let super::state::PeerVolumeResync { exchange, source_bitmap: their_bits, .. } =
            &mut self.peers[peer].volumes[volume].resync;
        let Some(exchange) = exchange.as_mut() else {
            if is_late {
                // The packet was in flight when the local disk was lost.
                return;
            }
            return self.lose_connection(peer, ConnectionState::ProtocolError, "unexpected bitmap packet");
        };
        let (Some(receiver), Some(disk)) = (exchange.receiver.as_mut(), self.volumes[volume].disk.as_mut()) else {
            return self.lose_connection(
                peer,
                ConnectionState::ProtocolError,
                "bitmap data after the end of the bitmap",
            );
        };
        let mut merge = match their_bits.as_mut() {
            Some(bitmap) => Merge { bitmap, slot: 0 },
            None => Merge { slot: disk.slot(node), bitmap: &mut disk.bitmap },
        };
        match receiver.receive(packet, &mut merge) {
            Ok(false) => {}
            Ok(true) => {
                exchange.receiver = None;
                self.on_bitmap_received(volume, peer);
            }
            Err(error) => self.lose_connection(peer, ConnectionState::ProtocolError, &error.to_string()),
        }
    }

    /// Records a range that the source writes without replicating it to this node.
    pub(in crate::replica) fn note_their_change(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        match self.peers[peer].volumes[volume].resync.source_bitmap.as_mut() {
            Some(bitmap) => {
                let (first, end) = range.blocks_touched();
                bitmap.set_range(0, first, end);
            }
            None => self.set_bits(volume, peer, range),
        }
    }

    /// Merges the source's bits, held separately so far, into the local bitmap. They need not be durable before this
    /// node becomes the target: the source has them on disk and resends them on every connect.
    pub(in crate::replica) fn take_their_bits(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let node = self.peers[peer].settings.node_id.index();
        let theirs = self.peers[peer].volumes[volume].resync.source_bitmap.take();
        if let (Some(theirs), Some(disk)) = (theirs, self.volumes[volume].disk.as_mut()) {
            let slot = disk.slot(node);
            disk.bitmap.merge(slot, &theirs, 0);
        }
    }

    /// Handles the source's complete bitmap: runs `before-resync-target`, takes the undo snapshot if required, then
    /// replies. Until the reply the source only marks its writes and overwrites nothing here, so these steps may take
    /// long.
    pub(in crate::replica) fn answer_bitmap(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if !self.lets_resync_begin(volume, peer, Handler::BeforeResyncTarget) {
            return;
        }
        match self.peers[peer].volumes[volume].split_brain.needs_snapshot {
            true => self.begin_snapshot(volume, peer),
            false => self.has_kept(volume, peer),
        }
    }

    /// Allows the bitmap reply for a volume whose undo snapshot is complete or not needed.
    pub(in crate::replica) fn has_kept(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.note_differences_kept(volume);
        let at = &mut self.peers[peer].volumes[volume];
        at.split_brain.needs_snapshot = false;
        at.resync.exchange.iter_mut().for_each(|exchange| exchange.may_answer = true);
        self.answer_bitmaps(peer);
    }

    /// Sends the bitmap replies once every volume has its undo snapshot. Otherwise, if one snapshot ran out of space,
    /// the other volumes would be overwritten and belong to a different history.
    pub(in crate::replica) fn answer_bitmaps(&mut self, peer: PeerIndex) {
        let keeps = |volume: VolumeIndex| {
            self.peers[peer].volumes[volume].split_brain.needs_snapshot
                && self.view(volume, peer).conn == ConnectionState::WfBitMapT
        };
        if self.volumes.indices().any(keeps) {
            return;
        }
        for volume in self.volumes.indices() {
            let exchange = self.peers[peer].volumes[volume].resync.exchange.as_mut();
            if exchange.is_some_and(|exchange| std::mem::take(&mut exchange.may_answer)) {
                self.send_bitmap(volume, peer);
            }
        }
    }

    fn on_bitmap_received(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        match self.view(volume, peer).conn {
            ConnectionState::WfBitMapT => self.answer_bitmap(volume, peer),
            ConnectionState::WfBitMapS => {
                self.peers[peer].volumes[volume].resync.exchange = None;
                if let Some(disk) = self.volumes[volume].disk.as_mut() {
                    disk.after_pages(Then::SourcePages(peer));
                }
            }
            _ => self.peers[peer].volumes[volume].resync.exchange = None,
        }
    }
}
