//! Exchanges what each node changed while disconnected, so that both can show both sides of a split brain.
//!
//! The node that detects a split brain disconnects and reads nothing more, and either may be first. So a node with
//! changes sends them in advance: in the handshake, after its generations and before the state that triggers the
//! comparison. Without a split brain they are discarded.
//!
//! The data affects no decision, and kernel DRBD neither sends nor receives it.
//!
//! `generation` detects the split brain, and `engine` records when a generation began.

use crate::generation::Tuple;
use crate::model::state::ConnectionState;
use crate::replica::Resource;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::framing::{Features, Stream};
use crate::wire::packet::{Divergence, Packet};

/// The peer's side of a split brain, as it reported it in the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitBrain {
    /// The peer's generations and number of changed blocks.
    pub theirs: Tuple,
    /// Since when and where the peer's data changed. `None` if the peer is kernel DRBD.
    pub divergence: Option<Divergence>,
}

impl Resource {
    pub(in crate::replica) fn send_divergence(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let Some(own) = self.own_tuple(volume, peer).filter(|_| self.has_feature(peer, Features::WORDS)) else {
            return;
        };
        if own.bitmap.is_none() && own.changed_blocks == 0 {
            return;
        }
        let since = self.generation_began(volume.0);
        let node = self.peers[peer].settings.node_id.index();
        let Some(disk) = self.volumes[volume].disk.as_ref() else { return };
        let (ranges, ranges_left) = disk.bitmap.ranges(disk.slot(node), Divergence::RANGES_MAX);
        let divergence = Divergence { since, ranges, ranges_left };
        self.send(peer, Stream::Data, volume, &Packet::Divergence(divergence));
    }

    /// Stores the peer's divergence report. Ignored after the handshake, when its generations have already been
    /// compared.
    pub(in crate::replica) fn on_divergence(&mut self, volume: VolumeIndex, peer: PeerIndex, theirs: Divergence) {
        let is_compared = self.view(volume, peer).conn >= ConnectionState::Connected;
        if !is_compared && self.has_feature(peer, Features::WORDS) {
            self.peers[peer].volumes[volume].split_brain.divergence = Some(theirs);
        }
    }

    /// When the current data generation began, in seconds since 1970, if that was recorded.
    #[must_use]
    pub fn generation_began(&self, volume: usize) -> Option<u64> {
        let volume = VolumeIndex(volume);
        let state = &self.volumes[volume];
        let current = state.disk.as_ref()?.superblock.generations.current;
        let mut youngest_first = state.generations.start_times.iter().rev();
        youngest_first.find(|(generation, _)| generation.same_as(current)).map(|(_, seconds)| *seconds)
    }

    /// The peer's side of the volume's unresolved split brain, if there is one.
    #[must_use]
    pub fn split_brain(&self, volume: usize) -> Option<&SplitBrain> {
        let volume = VolumeIndex(volume);
        self.peers.iter().find_map(|peer| peer.volumes[volume].split_brain.unresolved.as_ref())
    }
}
