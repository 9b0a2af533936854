//! What the sessions show about the other copies, for healing.

use super::copy::CopyStage;
use super::primary::Stage;
use super::state::MultiCopyState;
use crate::healing::context::{Equality, Relation};
use crate::index::{PeerIndex, VolumeIndex};
use crate::node_set::NodeSet;
use crate::volume::Volume;

impl MultiCopyState {
    /// `None` without an accepted session.
    pub(crate) fn relation(
        &self,
        local: &Volume,
        volume: VolumeIndex,
        peer: PeerIndex,
        is_resyncing: bool,
    ) -> Option<Relation> {
        if self.is_copy_of(volume, peer) {
            let equality = match self.copy_stage(volume)? {
                CopyStage::Exchanging => Equality::Unknown,
                CopyStage::Marking | CopyStage::Resyncing => Equality::Unmarked(self.slot_node(volume, peer)),
                _ => Equality::All,
            };
            return Some(Relation {
                is_readable: false,
                is_distant: false,
                is_resyncing,
                equality,
                is_crash_witness: false,
            });
        }
        let session = self.session(volume, peer).filter(|it| it.stage() > Stage::Offered)?;
        let node = self.node_of(peer);
        let equality = match session.stage() {
            Stage::Offered | Stage::ReceivingBitmap => Equality::Unknown,
            Stage::Synchronized if local.bits_left(node) == 0 => Equality::All,
            Stage::SendingBitmap | Stage::Resyncing | Stage::Synchronized => Equality::Unmarked(node),
        };
        // A copy of the in-sync set has every flushed write (R1), and no reply is sent during its catch-up.
        let is_crash_witness =
            session.terms().is_required && self.members.counted.contains(node) && session.stage() < Stage::Synchronized;
        Some(Relation {
            is_readable: true,
            is_distant: !self.is_awaited(peer),
            is_resyncing,
            equality,
            is_crash_witness,
        })
    }

    pub(crate) fn other_copies(&self) -> Option<NodeSet> {
        self.members.is_listed.then_some(self.members.others)
    }

    #[inline]
    pub(crate) fn is_own_copy_behind(&self) -> bool {
        self.own_copy.is_behind()
    }
}
