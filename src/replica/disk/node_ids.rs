//! Swaps the two node ids in a superblock after the ids derived from the addresses have changed places.
//!
//! Without `node-id` in the configuration, a checksum of the two IP addresses decides which host is node 0, as in
//! drbdadm. New addresses can reverse that. The owner permits the swap only for a volume that this node last attached
//! under the other id, so a disk that belongs to the peer is still refused.

use crate::control::refusal::ConfigurationRefusal;
use crate::metadata::superblock::Superblock;
use crate::model::ids::NodeId;
use crate::replica::Resource;
use crate::replica::action::LogLevel;
use crate::replica::admin::refusal::Refusal;
use crate::replica::index::VolumeIndex;

impl Resource {
    /// Lets the next attach of this volume take over a disk that carries the peer's node id.
    pub(crate) fn permit_node_id_swap(&mut self, volume: usize) {
        let volume = VolumeIndex(volume);
        self.volumes[volume].backing.may_swap_node_ids = true;
    }

    /// Renumbers a superblock that has just been read, if that is permitted and needed. The attach writes it back.
    pub(in crate::replica) fn swap_node_ids(&mut self, volume: VolumeIndex, superblock: &mut Superblock) {
        let own = self.settings.node_id;
        let [peer] = &self.settings.peers[..] else { return };
        let other = peer.node_id;
        if !self.volumes[volume].backing.may_swap_node_ids || superblock.node_id != Some(other) {
            return;
        }
        superblock.node_id = Some(own);
        superblock.peers.swap(own.index(), other.index());
        superblock.generations.bitmap.swap(own.index(), other.index());
        if (superblock.members >> own.index() ^ superblock.members >> other.index()) & 1 == 1 {
            superblock.members ^= 1 << own.index() | 1 << other.index();
        }
        let number = self.volumes[volume].settings.number;
        self.log(
            LogLevel::Info,
            format!("volume {number}: the new addresses change the node id from {other} to {own}"),
        );
    }
}

/// The refusal of a disk that carries another node id, with both possible causes.
pub(in crate::replica) fn refusal(configured: NodeId, found: NodeId) -> Refusal {
    let sentence = format!(
        "node id: configured {configured}, found {found}; either this disk belongs to another node, or the addresses or \
         node ids were changed. If it is this node's disk, write `node-id {found};` for this host and `node-id \
         {configured};` for its peer, then run down and up"
    );
    Refusal::configuration(ConfigurationRefusal::NoMetadata, sentence)
}
