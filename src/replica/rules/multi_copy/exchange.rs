//! Sends and receives one bitmap slot on a multi-copy connection, in the packets that pairs use.
//!
//! The sender works on a snapshot of the slot, and the receiver collects the bits apart from its own. A transfer therefore
//! takes effect at one instant, and no change of the slots or of the size can disturb it.

use shimai_bitmap::Bitmap;
use shimai_model::ids::NodeId;
use shimai_wire::bitmap_transfer::{BitmapReceiver, BitmapSender};
use shimai_wire::framing::Stream;
use shimai_wire::packet::Packet;

use super::context::Context;
use super::messages::Unexpected;
use super::state::MultiCopyState;
use crate::Resource;
use crate::disk::io::LocalDisk;
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::Peer;
use crate::resync::bitmap_exchange::{Merge, QUEUED_BYTES_MAX, Slot};
use crate::volume::Volume;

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
    pub(super) fn is_idle(&self) -> bool {
        !self.is_sending() && !self.is_receiving()
    }

    pub(super) fn is_sending(&self) -> bool {
        self.outgoing.is_some()
    }

    pub(super) fn is_receiving(&self) -> bool {
        self.incoming.is_some()
    }

    /// Expects the peer to send a bitmap of the volume's size.
    pub(super) fn expect_bitmap(&mut self, volume: &Volume, peer: &Peer, incoming: Incoming) {
        let blocks = volume.blocks();
        let transfer = (BitmapReceiver::new(blocks, peer.version()), Bitmap::new(blocks, 1), incoming);
        self.incoming = Some(Box::new(transfer));
    }
}

impl Volume {
    /// The number of blocks of a volume.
    pub(super) fn blocks(&self) -> u64 {
        self.device_sectors.div_ceil(shimai_model::units::BLOCK_SECTORS)
    }
}

impl MultiCopyState {
    /// Starts sending the first `blocks` bits of the slot for `node`, which must exist.
    pub(super) fn begin_sending_slot(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        peer: PeerIndex,
        node: NodeId,
        blocks: u64,
    ) -> Result<(), Unexpected> {
        let (bitmap, slot) = cx.volumes[volume].slot(node).ok_or(Unexpected)?;
        let mut snapshot = Bitmap::new(blocks, 1);
        snapshot.merge(0, bitmap, slot);
        let sender = BitmapSender::new(blocks, cx.peers[peer].version(), cx.peers[peer].settings.use_rle);
        self.peers[peer].volumes[volume].transfers.outgoing = Some(Box::new((sender, snapshot)));
        self.note_change(cx.out);
        Ok(())
    }
}

impl LocalDisk<'_> {
    /// Sets the bits of a received bitmap in the slot for `node`, if it still has one.
    pub(super) fn merge_into_slot(&mut self, node: NodeId, received: &Bitmap) {
        if let Some((bitmap, slot)) = self.slot_mut(node) {
            bitmap.merge(slot, received, 0);
        }
    }
}

impl Resource {
    /// Sends bitmap packets until the bitmap ends or the socket's queue is full.
    pub(super) fn send_bitmap_pieces(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let Some(mut outgoing) = self.rules.copies_mut().peers[peer].volumes[volume].transfers.outgoing.take() else {
            return;
        };
        let (sender, bitmap) = &mut *outgoing;
        while self.peers[peer].backlog() < QUEUED_BYTES_MAX
            && let Some(packet) = sender.next(&Slot { bitmap, slot: 0 })
        {
            self.send(peer, Stream::Data, volume, &packet);
        }
        if sender.is_done() {
            return self.on_slot_sent(volume, peer);
        }
        self.rules.copies_mut().peers[peer].volumes[volume].transfers.outgoing = Some(outgoing);
        self.rules.copies_mut().schedule.poll();
    }

    pub(super) fn on_bitmap_piece(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        packet: &Packet,
    ) -> Result<(), Unexpected> {
        let transfers = &mut self.rules.copies_mut().peers[peer].volumes[volume].transfers;
        let mut transfer = transfers.incoming.take().ok_or(Unexpected)?;
        let (receiver, bitmap, incoming) = &mut *transfer;
        if !receiver.receive(packet, &mut Merge { bitmap, slot: 0 }).map_err(|_| Unexpected)? {
            transfers.incoming = Some(transfer);
            return Ok(());
        }
        self.rules.note_change(&mut self.out);
        match *incoming {
            Incoming::CopySlot => {
                return self.with_copies(|copies, cx| copies.on_bitmap_of_copy(cx, volume, peer, bitmap));
            }
            Incoming::SourceSlotFor(node) => {
                self.with_copies(|copies, cx| copies.on_bitmap_of_source(cx, volume, node, bitmap))
            }
            Incoming::PrimarySlot => self.on_bitmap_of_primary(volume, bitmap),
        }
        Ok(())
    }
}
