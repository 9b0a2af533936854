//! Warnings for `why` and `status` whose causes the public status value has no fields for.

use std::time::Duration;

use shimai_model::advice::Advice;
use shimai_model::finding::{Code, Finding, why_on};
use shimai_model::state::{ConnectionState, DiskState};
use shimai_model::time::Instant;

use super::why::checksums;
use crate::Resource;
use crate::index::VolumeIndex;
use crate::peer::Peer;
use crate::settings::Settings;
use crate::state::View;
use crate::volume::Volume;

/// The steps before a resync count as stalled after this long without progress.
const STALLED_AFTER: Duration = Duration::from_secs(10);

impl Resource {
    /// The warnings about one volume. Those about the whole resource are given for the first volume.
    pub fn warnings(&self, now: Instant, volume: usize) -> Vec<Finding> {
        let volume = VolumeIndex(volume);
        let of_peer = |peer| {
            [
                self.peers[peer].refused_peer_attach(
                    self.view(volume, peer),
                    &self.settings,
                    &self.volumes[volume],
                    volume,
                ),
                self.peers[peer].stalled_exchange(
                    self.view(volume, peer),
                    &self.settings,
                    &self.volumes[volume],
                    now,
                    volume,
                ),
            ]
        };
        let port = self.nbd_port_warning().filter(|_| volume == VolumeIndex::FIRST);
        let others = self.peers.indices().flat_map(of_peer).chain([port, self.stalled_disk(now, volume)]).flatten();
        let explain = |status| checksums::explain(&self.settings.name, &status);
        self.checksum_status(volume.0).into_iter().flat_map(explain).chain(others).collect()
    }

    fn nbd_port_warning(&self) -> Option<Finding> {
        let fact = self.peers.nbd_port_mismatch(&self.connection)?;
        let advice = Advice::command(&["shutdown"]).at("on one node").note(
            "then copy nbd-ports.json from the other node's state directory and start shimaid again, or use \
             --nbd-shared-listen",
        );
        let rule = "a port that has been served is never reassigned automatically";
        Some(Code::Replica.finding(&self.settings.name, fact, rule, advice))
    }
}

impl Peer {
    fn refused_peer_attach(
        &self,
        view: View,
        settings: &Settings,
        local: &Volume,
        volume: VolumeIndex,
    ) -> Option<Finding> {
        let is_diskless = view.conn >= ConnectionState::Connected && view.pdsk <= DiskState::Failed;
        let reason = self.volumes[volume].handshake.refused_attach.filter(|_| is_diskless)?;
        let name = &settings.name;
        let other = &self.settings.name;
        let number = local.settings.number;
        Some(Code::Replica.finding(
            name,
            format!("{other} tried to attach a disk for volume {number}, and the handshake refused it: {reason}"),
            "a disk that is attached while the nodes are connected is compared with the peer's first",
            why_on(name, other),
        ))
    }

    fn stalled_exchange(
        &self,
        view: View,
        settings: &Settings,
        local: &Volume,
        now: Instant,
        volume: VolumeIndex,
    ) -> Option<Finding> {
        use ConnectionState as C;
        let state = view.conn;
        let at = &self.volumes[volume];
        let is_starting =
            matches!(state, C::StartingSyncS | C::StartingSyncT | C::WfBitMapS | C::WfBitMapT | C::WfSyncUuid);
        if !is_starting || now.since(at.resync.exchange_progress()) < STALLED_AFTER {
            return None;
        }
        let name = &settings.name;
        let other = &self.settings.name;
        let number = local.settings.number;
        let on_disk = local.in_flight;
        let cause = if at.resync.running_handler().is_some() {
            "the before-resync handler on this node is still running".to_owned()
        } else if at.split_brain.needs_snapshot() && state == C::WfBitMapT {
            "this node is still saving the blocks that the resync will overwrite".to_owned()
        } else if on_disk > 0 {
            format!("the local disk has not completed {on_disk} requests")
        } else if self.backlog() > 0 {
            format!("{other} does not receive what this node sends; check the MTU of the network path")
        } else {
            format!("{other} does not reply; check its disk, its before-resync handler and the MTU of the network path")
        };
        Some(Code::Replica.finding(
            name,
            format!("the resync of volume {number} has not begun ({state}): {cause}"),
            "a resync begins when the handlers have ended, and both nodes have exchanged and written their bitmaps",
            why_on(name, other),
        ))
    }
}
