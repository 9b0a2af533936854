//! How each set of rules relates the other copies to the local one, for healing.

use shimai_model::state::{ConnectionState, DiskState};
use shimai_wire::framing::Features;
use shimai_wire::packet::ReplicationProtocol;

use super::Rules;
use crate::Resource;
use crate::healing::context::{Equality, Relation};
use crate::index::{PeerIndex, VolumeIndex};
use crate::node_set::NodeSet;
use crate::peer::{Peer, Peers};
use crate::state::View;
use crate::volume::Volume;

impl Rules {
    /// `None` unless the volume replicates with the peer.
    pub(crate) fn relation(
        &self,
        (local, volume): (&Volume, VolumeIndex),
        (remote, peer): (&Peer, PeerIndex),
        view: View,
    ) -> Option<Relation> {
        match self {
            Self::Pair(_) => relation_of_pair(local, remote, volume, view),
            Self::MultiCopy(copies) => copies.relation(local, volume, peer, is_resyncing(view)),
        }
    }

    /// The other nodes that have a copy. `None` until the cluster manager has reported them.
    pub(crate) fn other_copies(&self, peers: &Peers) -> Option<NodeSet> {
        match self {
            Self::Pair(_) => Some(peers.iter().map(|peer| peer.settings.node_id).collect()),
            Self::MultiCopy(copies) => copies.other_copies(),
        }
    }

    /// True if this Primary's own disks must not be read.
    #[inline]
    pub(crate) fn is_own_copy_behind(&self) -> bool {
        matches!(self, Self::MultiCopy(copies) if copies.is_own_copy_behind())
    }
}

/// True if the volume has all its data without the local disk.
pub(crate) fn has_other_good_copy(resource: &Resource, volume: VolumeIndex) -> bool {
    let is_good = |peer: PeerIndex| resource.peers[peer].is_peer_up_to_date(resource.view(volume, peer), volume);
    match &resource.rules {
        Rules::Pair(_) => resource.peers.indices().any(is_good),
        Rules::MultiCopy(copies) => copies.has_other_good_copy(resource.role),
    }
}

fn is_resyncing(view: View) -> bool {
    matches!(view.conn, ConnectionState::SyncSource | ConnectionState::SyncTarget)
}

fn relation_of_pair(local: &Volume, remote: &Peer, volume: VolumeIndex, view: View) -> Option<Relation> {
    use ConnectionState as C;
    use DiskState::{Inconsistent, UpToDate};
    let is_merged = match view.conn {
        C::Connected | C::VerifyS | C::VerifyT => (view.disk, view.pdsk) == (UpToDate, UpToDate),
        C::SyncSource | C::PausedSyncS => (view.disk, view.pdsk) == (UpToDate, Inconsistent),
        C::SyncTarget | C::PausedSyncT => (view.disk, view.pdsk) == (Inconsistent, UpToDate),
        _ => false,
    };
    // Only an UpToDate disk serves plain reads, and older protocols limit their size.
    let serves_plain_reads = view.pdsk == UpToDate && remote.version() >= 100;
    (view.conn >= C::Connected).then(|| Relation {
        is_readable: serves_plain_reads
            || view.pdsk >= Inconsistent && remote.has_feature(Features::HEALING) && remote.has_extension(),
        is_distant: view.conn == C::Ahead,
        is_resyncing: is_resyncing(view),
        equality: if is_merged { Equality::Unmarked(remote.settings.node_id) } else { Equality::Unknown },
        is_crash_witness: remote.volumes[volume].handshake.is_crash_witness
            && local.generations.shared_at_attach.is_some()
            && remote.settings.protocol == ReplicationProtocol::C
            && matches!(view.conn, C::WfBitMapS | C::SyncSource | C::PausedSyncS),
    })
}
