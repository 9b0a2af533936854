//! Read-only views of the multi-copy state for the simulator, and the invariants that can be checked locally.

use shimai_model::ids::NodeId;
use shimai_model::state::{DiskState, Role};
use shimai_model::units::{BlockIndex, SectorRange};

use super::copy::CopyStage;
use super::primary::Stage;
use super::state::MultiCopyState;
use crate::Resource;
use crate::index::VolumeIndex;
use crate::lease::state::LeaseState;
use crate::node_set::NodeSet;
use crate::peer::Peers;
use crate::request::state::RequestState;
use crate::volume::Volumes;

impl MultiCopyState {
    pub(super) fn pending_ranges(
        &self,
        requests: &RequestState,
        volume: VolumeIndex,
    ) -> impl Iterator<Item = SectorRange> {
        let state = &self.volumes[volume];
        state.writes.keys().map(|write| requests.writes[write].range).chain(state.received.ranges())
    }

    pub(crate) fn check(&self, role: Role, lease: &LeaseState, volumes: &Volumes, peers: &Peers) {
        let is_primary = role == Role::Primary;
        assert_eq!(self.period.is_some(), is_primary, "a period lasts while this node is Primary");
        assert!(is_primary || !lease.gate().lacks_copies(), "only a Primary waits for copies");
        for (volume, state) in self.volumes.entries() {
            assert!(
                state.session.is_none_or(|it| !is_primary && peers[it.peer()].is_linked()),
                "a copy's session needs its link"
            );
            assert!(state.session.is_none() || volumes[volume].has_disk(), "a copy's session needs its disk");
            let is_accepted = self.copy_stage(volume) >= Some(CopyStage::Exchanging);
            assert!(is_accepted || !self.has_received_writes(volume), "received writes end with their session");
            assert!(state.received.are_pinned(), "a received write pins its extents until it is retired");
            assert!(is_primary || state.writes.keys().len() == 0, "only a Primary has submitted writes");
            assert!(
                !self.own_copy.is_behind() || volumes[volume].disk_state < DiskState::Consistent,
                "a copy that is behind is not read"
            );
            for peer in self.peers.indices() {
                let Some(session) = self.session(volume, peer) else { continue };
                assert!(is_primary && peers[peer].is_linked(), "a Primary's session needs its link");
                assert!(self.slowest_stage(peer).is_some(), "all volumes have a session, or none");
                assert_eq!(
                    session.first_write().is_some(),
                    session.stage() >= Stage::SendingBitmap,
                    "writes follow the exchange"
                );
            }
        }
    }
}

impl Resource {
    /// The node ids for which a block of a multi-copy volume is marked, as a mask. A pending write marks it for all, and a
    /// node without a slot has the union of all slots. `None` without a usable disk.
    #[must_use]
    pub fn block_marks(&self, volume: usize, block: u64) -> Option<u32> {
        let volume = VolumeIndex(volume);
        let block = BlockIndex(block);
        let disk = self.volumes[volume].disk.as_ref().filter(|_| self.volumes[volume].has_disk())?;
        let touches = |range: SectorRange| (range.blocks_touched().0..range.blocks_touched().1).contains(&block);
        if self.is_multi_copy() && self.rules.copies().pending_ranges(&self.requests, volume).any(touches) {
            return Some(u32::MAX);
        }
        if !(0..disk.bitmap.slots()).any(|slot| disk.bitmap.is_set(slot, block)) {
            return Some(0);
        }
        let is_marked = |node: &NodeId| disk.try_slot(node.index()).is_none_or(|slot| disk.bitmap.is_set(slot, block));
        Some(NodeSet(u32::MAX).iter().filter(is_marked).collect::<NodeSet>().0)
    }

    /// The number of a multi-copy volume's pending writes, plus the bits in the slots that have an owner.
    #[must_use]
    pub fn unfinished_blocks(&self, volume: usize) -> u64 {
        let volume = VolumeIndex(volume);
        let bits: u64 =
            self.volumes[volume].slot_owners().iter().map(|node| self.volumes[volume].bits_left(node)).sum();
        bits + if self.is_multi_copy() {
            self.rules.copies().pending_ranges(&self.requests, volume).count() as u64
        } else {
            0
        }
    }
}
