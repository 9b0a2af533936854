//! Enters the node ids in a superblock, and swaps them after the ids derived from the addresses have changed places.
//!
//! Without `node-id` in the configuration, a checksum of the two IP addresses decides which host is node 0, as in
//! drbdadm. New addresses can reverse that. The owner permits the swap only for a volume that this node last attached
//! under the other id, so a disk that belongs to the peer is still refused.

use shimai_control::causes::DetachCause;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_metadata::flags::PeerFlags;
use shimai_metadata::layout::Format;
use shimai_metadata::superblock::Superblock;
use shimai_model::ids::NodeId;

use super::context::Context;
use super::state::Backing;
use crate::action::LogLevel;
use crate::admin::refusal::Refusal;

impl Backing {
    /// Lets the next attach take over a disk that carries the peer's node id.
    pub(crate) fn permit_node_id_swap(&mut self) {
        self.may_swap_node_ids = true;
    }

    /// Renumbers a superblock that has just been read, if that is permitted and needed. The attach writes it back.
    pub(super) fn swap_node_ids(&self, cx: &mut Context<'_>, superblock: &mut Superblock) {
        let Some(peer) = cx.resource.sole_peer().filter(|_| !cx.facts.has_slot_map) else { return };
        let own = cx.resource.node_id;
        let other = peer.node_id;
        if !self.may_swap_node_ids || superblock.node_id != Some(other) {
            return;
        }
        superblock.node_id = Some(own);
        superblock.peers.swap(own.index(), other.index());
        superblock.generations.bitmap.swap(own.index(), other.index());
        if (superblock.members >> own.index() ^ superblock.members >> other.index()) & 1 == 1 {
            superblock.members ^= 1 << own.index() | 1 << other.index();
        }
        let number = cx.facts.number;
        cx.out.log(
            LogLevel::Info,
            format!("volume {number}: the new addresses change the node id from {other} to {own}"),
        );
    }
}

/// The peers that need a bitmap slot at attach. A multi-copy volume assigns its slots later (`slots`).
pub(super) fn slot_owners(cx: &Context<'_>) -> Vec<NodeId> {
    cx.resource.peers.iter().filter(|_| !cx.facts.has_slot_map).map(|peer| peer.node_id).collect()
}

/// Enters the node IDs in v09 metadata, which lacks them when new. A peer without a bitmap slot gets a free one;
/// [`Superblock::check_node`] has verified that one exists.
pub(super) fn assign(cx: &Context<'_>, superblock: &mut Superblock) {
    if superblock.format == Format::V08 {
        return;
    }
    superblock.node_id = Some(cx.resource.node_id);
    for peer in slot_owners(cx) {
        let free = superblock.free_slot();
        let entry = &mut superblock.peers[peer.index()];
        entry.flags.insert(PeerFlags::NODE_EXISTS);
        entry.bitmap_index = entry.bitmap_index.or(free);
    }
}

/// The refusal of a disk that carries another node id, with both possible causes.
pub(crate) fn refusal(configured: NodeId, found: NodeId) -> Refusal {
    let message = format!(
        "node id: configured {configured}, found {found}; either this disk belongs to another node, or the addresses or \
         node ids were changed. If it is this node's disk, write `node-id {found};` for this host and `node-id \
         {configured};` for its peer, then run down and up"
    );
    Refusal::configuration(ConfigurationRefusal::NoMetadata, message).caused_by(DetachCause::WrongNodeId)
}
