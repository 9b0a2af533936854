//! Bitmap exchange: before a bitmap-based resync, both nodes get the union of their bitmaps.
//!
//! The source sends its bitmap as soon as the direction is decided, and the target replies with its own. A bitmap is
//! sent in pieces as the socket drains. For kernel DRBD it is queued at once, because the kernel accepts no other
//! packet, for any volume, between the pieces.
//!
//! The target keeps the source's bits separate from its own until the resync has its UUID. If the connection or the
//! process ends earlier, the nodes choose the source again. If they choose by the number of changes, the target must
//! not count blocks that it never wrote.

use shimai_bitmap::Bitmap;
use shimai_model::mutants::Mutant;
use shimai_model::state::ConnectionState;
use shimai_model::time::Instant;
use shimai_model::units::{BlockIndex, SectorRange};
use shimai_wire::bitmap_rle::BitSource;
use shimai_wire::bitmap_transfer::{BitSink, BitmapReceiver, BitmapSender, WordSource};
use shimai_wire::packet::Packet;

use super::Syncer;
use super::context::{Context, Outcome};
use super::state::PeerVolumeResync;
use crate::connection::reason::DisconnectReason;
use crate::disk::metadata_writer::Then;

/// The most bytes queued on the socket before sending of bitmap packets pauses.
pub(crate) const QUEUED_BYTES_MAX: u64 = 1 << 20;

/// A bitmap exchange in progress.
#[derive(Debug)]
pub(super) struct Exchange {
    sender: Option<BitmapSender>,
    receiver: Option<BitmapReceiver>,
    /// True if the source's bitmap has arrived and this volume needs no further undo snapshot work, so the local bitmap
    /// may be sent.
    may_reply: bool,
}

/// A bitmap slot as the source of an outgoing bitmap.
pub(crate) struct Slot<'a> {
    pub(crate) bitmap: &'a Bitmap,
    pub(crate) slot: usize,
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
pub(crate) struct Merge<'a> {
    pub(crate) bitmap: &'a mut Bitmap,
    pub(crate) slot: usize,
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

impl PeerVolumeResync {
    pub(crate) fn is_exchanging_bitmaps(&self) -> bool {
        self.exchange.is_some()
    }

    pub(crate) fn is_sending_bitmap(&self) -> bool {
        self.exchange.as_ref().is_some_and(|exchange| exchange.sender.is_some())
    }

    /// The bits received from the source of the next resync, in slot 0, while they are kept separate.
    pub(crate) fn source_bitmap(&self) -> Option<&Bitmap> {
        self.source_bitmap.as_deref()
    }

    /// When the start of a resync last made progress.
    pub(crate) fn exchange_progress(&self) -> Instant {
        self.exchange_progress
    }

    pub(crate) fn note_exchange_progress(&mut self, now: Instant) {
        self.exchange_progress = now;
    }

    /// Allows the target's bitmap reply, because its undo snapshot is complete or not needed.
    pub(crate) fn allow_bitmap_reply(&mut self) {
        if let Some(exchange) = &mut self.exchange {
            exchange.may_reply = true;
        }
    }
}

impl Syncer<'_> {
    /// Starts the bitmap exchange on entering `WfBitMapS` or `WfBitMapT` from the state `old`.
    pub(crate) fn begin_exchange(&mut self, context: &mut Context<'_>, old: ConnectionState) -> Outcome {
        use ConnectionState as C;
        let conn = context.facts.view.conn;
        if conn >= C::Connected && !matches!(conn, C::WfBitMapT | C::WfSyncUuid) {
            self.merge_source_bitmap(context);
        }
        if conn == old || !matches!(conn, C::WfBitMapS | C::WfBitMapT) {
            return Outcome::Continue;
        }
        let Some(bits) = context.disk.attached.as_ref().map(|disk| disk.bitmap.blocks()) else {
            return Outcome::Continue;
        };
        if conn == C::WfBitMapT {
            let is_full = context.bits_left() == bits;
            self.state.source_bitmap = (!is_full).then(|| Box::new(Bitmap::new(bits, 1)));
        }
        let receiver = Some(BitmapReceiver::new(bits, context.facts.version));
        self.state.exchange = Some(Exchange { sender: None, receiver, may_reply: false });
        if conn == C::WfBitMapS {
            self.send_bitmap(context)
        } else if Mutant::TargetNotInconsistentFirst.active() {
            Outcome::Continue
        } else {
            Outcome::HoldPeerWrites
        }
    }

    /// Sends the target's bitmap, if that has been allowed and has not begun.
    pub(crate) fn send_bitmap_reply(&mut self, context: &mut Context<'_>) -> Outcome {
        let may_reply = self.state.exchange.as_mut().is_some_and(|exchange| std::mem::take(&mut exchange.may_reply));
        if may_reply { self.send_bitmap(context) } else { Outcome::Continue }
    }

    fn send_bitmap(&mut self, context: &mut Context<'_>) -> Outcome {
        let (Some(disk), Some(exchange)) = (context.disk.attached.as_ref(), &mut self.state.exchange) else {
            return Outcome::Continue;
        };
        let use_rle = context.peer_settings.use_rle;
        exchange.sender = Some(BitmapSender::new(disk.bitmap.blocks(), context.facts.version, use_rle));
        self.send_bitmap_packets(context)
    }

    /// Sends bitmap packets until the bitmap ends or the socket's queue is full.
    pub(crate) fn send_bitmap_packets(&mut self, context: &mut Context<'_>) -> Outcome {
        let most = if context.facts.peer_is_shimai { QUEUED_BYTES_MAX } else { u64::MAX };
        while context.sender.backlog() < most
            && let Some(exchange) = &mut self.state.exchange
            && let Some(sender) = &mut exchange.sender
            && let Some(disk) = context.disk.attached.as_ref()
        {
            let slot = Slot { bitmap: &disk.bitmap, slot: disk.slot(context.peer_settings.node_id.index()) };
            let Some(packet) = sender.next(&slot) else {
                exchange.sender = None;
                return self.on_bitmap_sent(context);
            };
            self.state.exchange_progress = context.out.now;
            context.send(&packet);
        }
        Outcome::Continue
    }

    fn on_bitmap_sent(&mut self, context: &Context<'_>) -> Outcome {
        if context.facts.view.conn != ConnectionState::WfBitMapT {
            return Outcome::Continue;
        }
        self.state.exchange = None;
        Outcome::BitmapSent
    }

    /// Merges one packet of the peer's bitmap.
    pub(crate) fn on_bitmap(&mut self, context: &mut Context<'_>, packet: &Packet) -> Outcome {
        self.state.exchange_progress = context.out.now;
        let Some(exchange) = &mut self.state.exchange else {
            // A peer whose attach has no reply yet decided from an older state packet, and would not send the bitmap
            // again.
            let is_late = self.state.was_aborted && context.handshake.deferred_state.is_none();
            if is_late || !context.has_disk() {
                // The packet was in flight when the local disk was lost.
                return Outcome::Continue;
            }
            return Outcome::ProtocolError("unexpected bitmap packet".into());
        };
        let (Some(receiver), Some(disk)) = (exchange.receiver.as_mut(), context.disk.attached.as_mut()) else {
            return Outcome::ProtocolError("bitmap data after the end of the bitmap".into());
        };
        let mut merge = match self.state.source_bitmap.as_mut() {
            Some(bitmap) => Merge { bitmap, slot: 0 },
            None => Merge { slot: disk.slot(context.peer_settings.node_id.index()), bitmap: &mut disk.bitmap },
        };
        match receiver.receive(packet, &mut merge) {
            Ok(false) => Outcome::Continue,
            Ok(true) => {
                exchange.receiver = None;
                self.on_bitmap_received(context)
            }
            Err(error) => Outcome::ProtocolError(error.to_string()),
        }
    }

    fn on_bitmap_received(&mut self, context: &mut Context<'_>) -> Outcome {
        let conn = context.facts.view.conn;
        if conn == ConnectionState::WfBitMapT {
            return Outcome::BitmapReceived;
        }
        self.state.exchange = None;
        if conn == ConnectionState::WfBitMapS
            && let Some(disk) = context.disk.attached.as_mut()
        {
            disk.after_pages(Then::SourcePages(context.peer));
        }
        Outcome::Continue
    }

    /// Handles P_OUT_OF_SYNC: the peer wrote a range that it will not replicate. The error is a protocol violation.
    pub(crate) fn on_out_of_sync(
        &mut self,
        context: &mut Context<'_>,
        range: SectorRange,
    ) -> Result<(), DisconnectReason> {
        if range.end().0 > context.disk.sectors {
            return Err(format!("an out-of-sync range {range} beyond the device").into());
        }
        if let Some(target) = self.state.target_mut() {
            target.mark_requests_stale(range);
        }
        match &mut self.state.source_bitmap {
            Some(bitmap) => {
                let (first, end) = range.blocks_touched();
                bitmap.set_range(0, first, end);
            }
            None => context.disk.set_bits(context.peer_settings.node_id, range),
        }
        Ok(())
    }

    /// Merges the source's bits, held separately so far, into the local bitmap. They need not be durable before this
    /// node becomes the target: the source has them on disk and resends them on every connect.
    pub(super) fn merge_source_bitmap(&mut self, context: &mut Context<'_>) {
        if let (Some(theirs), Some(disk)) = (self.state.source_bitmap.take(), context.disk.attached.as_mut()) {
            let slot = disk.slot(context.peer_settings.node_id.index());
            disk.bitmap.merge(slot, &theirs, 0);
        }
    }
}
