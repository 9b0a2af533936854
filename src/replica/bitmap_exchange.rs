//! The two bitmaps become one: the union, on both nodes, before a resync by bitmap begins.
//!
//! The source sends its bitmap as soon as it has decided, and the target answers with its own. A bitmap is long, so it is sent
//! piece by piece as the socket takes it; to a kernel in one go, since that takes nothing else between the pieces, of no volume.
//!
//! The target keeps what the source has changed apart from its own changes until the resync has its name. Should the connection
//! or the process end before, the nodes decide again who is to be the source; where they decide by who has changed more, the
//! target must not count what it has never written.

use super::Resource;
use super::handler::Handler;
use super::metadata_writer::Then;
use super::mutant;
use super::state::View;
use crate::bitmap::Bitmap;
use crate::model::state::ConnectionState;
use crate::model::units::{BlockIndex, SectorRange};
use crate::wire::bitmap_rle::BitSource;
use crate::wire::bitmap_transfer::{BitSink, BitmapReceiver, BitmapSender, WordSource};
use crate::wire::framing::{Features, Stream};
use crate::wire::packet::Packet;

/// Bytes of bitmap packets queued on the socket before we wait for it to take some.
const QUEUED_BYTES_MAX: u64 = 1 << 20;

/// An exchange under way.
#[derive(Debug)]
pub(super) struct Exchange {
    sender: Option<BitmapSender>,
    receiver: Option<BitmapReceiver>,
    /// The source's is here, and of this volume nothing is left to be kept: ours may go.
    may_answer: bool,
}

/// One slot of the bitmap, to be read.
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

/// One slot of the bitmap, to be merged into.
struct Merge<'a> {
    bitmap: &'a mut Bitmap,
    slot: usize,
}

impl BitSink for Merge<'_> {
    fn set(&mut self, first: u64, end: u64) {
        if !mutant(9) {
            self.bitmap.set_range(self.slot, BlockIndex(first), BlockIndex(end));
        }
    }

    fn merge_words(&mut self, first_word: u64, words: &[u8]) {
        if !mutant(9) {
            self.bitmap.merge_bytes(self.slot, first_word as usize, words);
        }
    }
}

impl Resource {
    /// A state that exchanges bitmaps has just been entered.
    pub(super) fn begin_exchange(&mut self, volume: usize, peer: usize, old: ConnectionState) {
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
            self.peers[peer].volumes[volume].their_bits = (!is_full).then(|| Box::new(Bitmap::new(bits, 1)));
        }
        let receiver = Some(BitmapReceiver::new(bits, version));
        self.peers[peer].volumes[volume].exchange = Some(Exchange { sender: None, receiver, may_answer: false });
        if conn == ConnectionState::WfBitMapS {
            self.send_bitmap(volume, peer);
        } else if !mutant(12) {
            // The source may begin to send writes before we have made Inconsistent durable.
            self.hold_peer_writes(volume, peer);
        }
    }

    pub(super) fn send_bitmap(&mut self, volume: usize, peer: usize) {
        let Some(disk) = self.volumes[volume].disk.as_ref() else { return };
        let use_rle = self.peers[peer].settings.use_rle;
        let sender = BitmapSender::new(disk.bitmap.blocks(), self.version(peer), use_rle);
        if let Some(exchange) = self.peers[peer].volumes[volume].exchange.as_mut() {
            exchange.sender = Some(sender);
        }
        self.pump_bitmap(volume, peer);
    }

    /// Sends pieces while the socket takes them.
    pub(super) fn pump_bitmap(&mut self, volume: usize, peer: usize) {
        let node = self.peers[peer].settings.node_id.index();
        let most = if self.has_feature(peer, Features::WORDS) { QUEUED_BYTES_MAX } else { u64::MAX };
        while self.backlog(peer) < most {
            let Some(exchange) = self.peers[peer].volumes[volume].exchange.as_mut() else { return };
            let Some(sender) = exchange.sender.as_mut() else { return };
            let Some(disk) = self.volumes[volume].disk.as_ref() else { return };
            let slot = Slot { bitmap: &disk.bitmap, slot: disk.slot(node) };
            match sender.next(&slot) {
                Some(packet) => {
                    self.peers[peer].volumes[volume].exchange_progress = self.now;
                    self.send(peer, Stream::Data, volume, &packet);
                }
                None => {
                    exchange.sender = None;
                    return self.on_bitmap_sent(volume, peer);
                }
            }
        }
    }

    pub(super) fn is_sending_bitmap(&self, volume: usize, peer: usize) -> bool {
        self.peers[peer].volumes[volume].exchange.as_ref().is_some_and(|exchange| exchange.sender.is_some())
    }

    /// Our bitmap is on its way: a target now waits for the resync's id.
    fn on_bitmap_sent(&mut self, volume: usize, peer: usize) {
        let view = self.view(volume, peer);
        if view.conn == ConnectionState::WfBitMapT {
            self.peers[peer].volumes[volume].exchange = None;
            self.change_fact(volume, peer, View { conn: ConnectionState::WfSyncUuid, ..view });
        }
    }

    /// A piece of the peer's bitmap.
    pub(super) fn on_bitmap(&mut self, volume: usize, peer: usize, packet: &Packet) {
        let node = self.peers[peer].settings.node_id.index();
        self.peers[peer].volumes[volume].exchange_progress = self.now;
        let at = &self.peers[peer].volumes[volume];
        // A peer whose attach is not answered yet has decided by an older word, and would not send it again.
        let is_late = (at.gave_up_resync && at.deferred_state.is_none()) || !self.volumes[volume].has_disk();
        let super::link::PeerVolume { exchange, their_bits, .. } = &mut self.peers[peer].volumes[volume];
        let Some(exchange) = exchange.as_mut() else {
            if is_late {
                // It was on its way when our disk went.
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

    /// The source says that it writes a range which we do not get.
    pub(super) fn note_their_change(&mut self, volume: usize, peer: usize, range: SectorRange) {
        match self.peers[peer].volumes[volume].their_bits.as_mut() {
            Some(bitmap) => {
                let (first, end) = range.blocks_touched();
                bitmap.set_range(0, first, end);
            }
            None => self.set_bits(volume, peer, range),
        }
    }

    /// What the source has changed is what we lack from here on. These bits need not be on our disk before we call ourselves its
    /// target: the source has them on its own, and tells them again whenever the two meet.
    pub(super) fn take_their_bits(&mut self, volume: usize, peer: usize) {
        let node = self.peers[peer].settings.node_id.index();
        let theirs = self.peers[peer].volumes[volume].their_bits.take();
        if let (Some(theirs), Some(disk)) = (theirs, self.volumes[volume].disk.as_mut()) {
            let slot = disk.slot(node);
            disk.bitmap.merge(slot, &theirs, 0);
        }
    }

    /// The source's bitmap is here. Until it has ours it only marks what it writes, and nothing is overwritten here: so whoever
    /// wants to keep what there is does it now, and may take his time.
    pub(super) fn answer_bitmap(&mut self, volume: usize, peer: usize) {
        if !self.lets_resync_begin(volume, peer, Handler::BeforeResyncTarget) {
            return;
        }
        match self.peers[peer].volumes[volume].keeps_first {
            true => self.begin_snapshot(volume, peer),
            false => self.has_kept(volume, peer),
        }
    }

    /// What this volume loses is kept, or need not be.
    pub(super) fn has_kept(&mut self, volume: usize, peer: usize) {
        self.note_differences_kept(volume);
        let at = &mut self.peers[peer].volumes[volume];
        at.keeps_first = false;
        at.exchange.iter_mut().for_each(|exchange| exchange.may_answer = true);
        self.answer_bitmaps(peer);
    }

    /// No volume is overwritten before all have kept what they lose: should there be no room for one of them, the others would
    /// be of another history than it.
    pub(super) fn answer_bitmaps(&mut self, peer: usize) {
        let keeps = |volume: usize| {
            self.peers[peer].volumes[volume].keeps_first && self.view(volume, peer).conn == ConnectionState::WfBitMapT
        };
        if (0..self.volumes.len()).any(keeps) {
            return;
        }
        for volume in 0..self.volumes.len() {
            let exchange = self.peers[peer].volumes[volume].exchange.as_mut();
            if exchange.is_some_and(|exchange| std::mem::take(&mut exchange.may_answer)) {
                self.send_bitmap(volume, peer);
            }
        }
    }

    fn on_bitmap_received(&mut self, volume: usize, peer: usize) {
        match self.view(volume, peer).conn {
            ConnectionState::WfBitMapT => self.answer_bitmap(volume, peer),
            ConnectionState::WfBitMapS => {
                self.peers[peer].volumes[volume].exchange = None;
                if let Some(disk) = self.volumes[volume].disk.as_mut() {
                    disk.after_pages(Then::SourcePages(peer));
                }
            }
            _ => self.peers[peer].volumes[volume].exchange = None,
        }
    }
}
