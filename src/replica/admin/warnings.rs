//! Warnings for `why` and `status` whose causes the public status value has no fields for.

use std::time::Duration;

use super::why::Explanation;
use crate::model::state::{ConnectionState, DiskState};
use crate::model::time::Instant;
use crate::replica::Resource;
use crate::replica::index::{PeerIndex, VolumeIndex};

/// The steps before a resync count as stalled after this long without progress.
const STALLED_AFTER: Duration = Duration::from_secs(10);

impl Resource {
    /// The warnings about one volume. Those about the whole resource are given for the first volume.
    pub(crate) fn warnings(&self, now: Instant, volume: usize) -> Vec<Explanation> {
        let volume = VolumeIndex(volume);
        let of_peer = |peer| [self.refused_peer_attach(volume, peer), self.stalled_exchange(now, volume, peer)];
        let port = self.nbd_port_mismatch().filter(|_| volume == VolumeIndex::FIRST);
        self.peers.indices().flat_map(of_peer).chain([port, self.stalled_disk(now, volume)]).flatten().collect()
    }

    fn refused_peer_attach(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<Explanation> {
        let view = self.view(volume, peer);
        let is_diskless = view.conn >= ConnectionState::Connected && view.pdsk <= DiskState::Failed;
        let reason = self.peers[peer].volumes[volume].handshake.refused_attach.filter(|_| is_diskless)?;
        let (name, other) = (&self.settings.name, &self.peers[peer].settings.name);
        let number = self.volumes[volume].settings.number;
        Some(Explanation {
            fact: format!("{other} tried to attach a disk for volume {number}, and the handshake refused it: {reason}"),
            rule: "a disk that is attached while the nodes are connected is compared with the peer's first".into(),
            command: Some(format!("shimai why {name}    (on {other})")),
        })
    }

    fn stalled_exchange(&self, now: Instant, volume: VolumeIndex, peer: PeerIndex) -> Option<Explanation> {
        use ConnectionState as C;
        let (state, at) = (self.view(volume, peer).conn, &self.peers[peer].volumes[volume]);
        let is_starting =
            matches!(state, C::StartingSyncS | C::StartingSyncT | C::WfBitMapS | C::WfBitMapT | C::WfSyncUuid);
        if !is_starting || now.since(at.resync.exchange_progress()) < STALLED_AFTER {
            return None;
        }
        let (name, other) = (&self.settings.name, &self.peers[peer].settings.name);
        let (number, on_disk) = (self.volumes[volume].settings.number, self.volumes[volume].in_flight);
        let cause = if at.resync.running_handler().is_some() {
            "the before-resync handler on this node is still running".to_owned()
        } else if at.split_brain.needs_snapshot() && state == C::WfBitMapT {
            "this node is still saving the blocks that the resync will overwrite".to_owned()
        } else if on_disk > 0 {
            format!("the local disk has not completed {on_disk} requests")
        } else if self.backlog(peer) > 0 {
            format!("{other} does not receive what this node sends; check the MTU of the network path")
        } else {
            format!("{other} does not reply; check its disk, its before-resync handler and the MTU of the network path")
        };
        Some(Explanation {
            fact: format!("the resync of volume {number} has not begun ({state}): {cause}"),
            rule:
                "a resync begins when the handlers have ended, and both nodes have exchanged and written their bitmaps"
                    .into(),
            command: Some(format!("shimai why {name}    (on {other})")),
        })
    }
}
