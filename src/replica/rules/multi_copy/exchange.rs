//! Sends and receives one bitmap slot on a multi-copy connection, in the packets that pairs use.
//!
//! The sender works on a snapshot of the slot, and the receiver collects the bits apart from its own. A transfer therefore
//! takes effect at one instant, and no change of the slots or of the size can disturb it.

use super::messages::Unexpected;
use crate::bitmap::Bitmap;
use crate::model::ids::NodeId;
use crate::replica::Resource;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::resync::bitmap_exchange::{Merge, QUEUED_BYTES_MAX, Slot};
use crate::wire::bitmap_transfer::{BitmapReceiver, BitmapSender};
use crate::wire::framing::Stream;
use crate::wire::packet::Packet;

/// The bitmap transfers of one volume with one peer. Each bitmap has one slot.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    outgoing: Option<Box<(BitmapSender, Bitmap)>>,
    incoming: Option<Box<(BitmapReceiver, Bitmap, Incoming)>>,
}

/// The bitmap that is being received.
#[derive(Clone, Copy, Debug)]
pub(super) enum Incoming {
    /// On the Primary: the copy's slot for the source.
    CopySlot,
    /// On a diskless Primary: the source's slot for this copy.
    SourceSlotFor(NodeId),
    /// On a copy: the Primary's slot for it.
    PrimarySlot,
}

impl Transfers {
    pub(super) fn is_sending(&self) -> bool {
        self.outgoing.is_some()
    }

    pub(super) fn is_receiving(&self) -> bool {
        self.incoming.is_some()
    }
}

impl Resource {
    /// The number of blocks of a volume.
    pub(super) fn blocks(&self, volume: VolumeIndex) -> u64 {
        self.volumes[volume].device_sectors.div_ceil(crate::model::units::BLOCK_SECTORS)
    }

    /// Starts sending the first `blocks` bits of the slot for `node`, which must exist.
    pub(super) fn begin_sending_slot(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        node: NodeId,
        blocks: u64,
    ) -> Result<(), Unexpected> {
        let (bitmap, slot) = self.volumes[volume].slot(node).ok_or(Unexpected)?;
        let mut snapshot = Bitmap::new(blocks, 1);
        snapshot.merge(0, bitmap, slot);
        let sender = BitmapSender::new(blocks, self.version(peer), self.peers[peer].settings.use_rle);
        self.copies.peers[peer].volumes[volume].transfers.outgoing = Some(Box::new((sender, snapshot)));
        self.note_copy_change();
        Ok(())
    }

    /// Sends bitmap packets until the bitmap ends or the socket's queue is full.
    pub(super) fn send_bitmap_pieces(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let Some(mut outgoing) = self.copies.peers[peer].volumes[volume].transfers.outgoing.take() else { return };
        let (sender, bitmap) = &mut *outgoing;
        while self.backlog(peer) < QUEUED_BYTES_MAX
            && let Some(packet) = sender.next(&Slot { bitmap, slot: 0 })
        {
            self.send(peer, Stream::Data, volume, &packet);
        }
        if sender.is_done() {
            return self.on_slot_sent(volume, peer);
        }
        self.copies.peers[peer].volumes[volume].transfers.outgoing = Some(outgoing);
        self.copies.schedule.poll();
    }

    /// Expects the peer to send a bitmap of the volume's size.
    pub(super) fn expect_bitmap(&mut self, volume: VolumeIndex, peer: PeerIndex, incoming: Incoming) {
        let blocks = self.blocks(volume);
        let transfer = (BitmapReceiver::new(blocks, self.version(peer)), Bitmap::new(blocks, 1), incoming);
        self.copies.peers[peer].volumes[volume].transfers.incoming = Some(Box::new(transfer));
    }

    pub(super) fn on_bitmap_piece(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        packet: &Packet,
    ) -> Result<(), Unexpected> {
        let transfers = &mut self.copies.peers[peer].volumes[volume].transfers;
        let mut transfer = transfers.incoming.take().ok_or(Unexpected)?;
        let (receiver, bitmap, incoming) = &mut *transfer;
        if !receiver.receive(packet, &mut Merge { bitmap, slot: 0 }).map_err(|_| Unexpected)? {
            transfers.incoming = Some(transfer);
            return Ok(());
        }
        self.note_copy_change();
        match *incoming {
            Incoming::CopySlot => return self.on_bitmap_of_copy(volume, peer, bitmap),
            Incoming::SourceSlotFor(node) => self.on_bitmap_of_source(volume, node, bitmap),
            Incoming::PrimarySlot => self.on_bitmap_of_primary(volume, bitmap),
        }
        Ok(())
    }

    /// Sets the bits of a received bitmap in the slot for `node`, if it still has one.
    pub(super) fn merge_into_slot(&mut self, volume: VolumeIndex, node: NodeId, received: &Bitmap) {
        if let Some((bitmap, slot)) = self.local_disk(volume).slot_mut(node) {
            bitmap.merge(slot, received, 0);
        }
    }
}
