//! Calls the checkpoints of `disk`, which have their own context, and routes their outcomes.

use std::collections::BTreeMap;

use bytes::Bytes;
use shimai_control::refusal::StateRefusal;
use shimai_model::ids::CheckpointId;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, DiskState};
use shimai_wire::framing::Features;
use shimai_wire::packet::CheckpointMessage;

use crate::Resource;
use crate::admin::refusal::Refusal;
use crate::disk::checkpoints::exchange::{Context, Outcome};
use crate::disk::checkpoints::{Changes, Checkpoints};
use crate::index::{PeerIndex, VolumeIndex};
use crate::request::Local;

impl Resource {
    /// The checkpoints of a volume, the oldest first, each with what may have changed since.
    #[must_use]
    pub fn checkpoints(&self, volume: usize) -> &BTreeMap<CheckpointId, Changes> {
        self.volumes[VolumeIndex(volume)].checkpoints.complete()
    }

    /// True if the peer has announced that it also has the checkpoint.
    #[must_use]
    pub fn peer_has_checkpoint(&self, volume: usize, id: CheckpointId) -> bool {
        self.volumes[VolumeIndex(volume)].checkpoints.is_on_peer(id)
    }

    /// The encoded checkpoints to save after `ReleaseDisk` and pass back in `Event::CheckpointsFound`.
    #[must_use]
    pub fn kept_checkpoints(&self, volume: usize) -> Option<Bytes> {
        self.volumes[VolumeIndex(volume)].checkpoints.saved()
    }

    fn with_checkpoints<T>(
        &mut self,
        volume: VolumeIndex,
        peer: Option<PeerIndex>,
        call: impl FnOnce(&mut Checkpoints, &mut Context<'_>) -> T,
    ) -> T {
        let peer_in_sync =
            peer.filter(|peer| self.shares_checkpoints(volume, *peer)).map(|peer| self.peers[peer].settings.node_id);
        let reply_bytes = peer.and_then(|peer| self.peers[peer].link()).map_or(0, |link| link.reply_bytes());
        let throttled = peer.map(|peer| (peer, self.must_throttle(peer)));
        let writes_in_flight = || {
            // A write that is already on this disk may be refused by another Primary and resent later.
            let own = self.requests.writes.iter().map(|(_, write)| write);
            let own = own.filter(|it| it.volume == volume && (it.local == Local::Running || !it.is_completed()));
            own.map(|it| it.range).chain(self.receiver.write_ranges(volume)).collect()
        };
        let state = &mut self.volumes[volume];
        let peers = &mut self.peers;
        let mut context = Context {
            out: &mut self.out,
            peer,
            sender: throttled.map(|(peer, throttle)| peers[peer].parts(volume, state.settings.number, throttle).sender),
            peer_in_sync,
            reply_bytes,
            disk: state.disk.as_ref(),
            sectors: state.device_sectors,
            writes_in_flight: &writes_in_flight,
        };
        call(&mut state.checkpoints, &mut context)
    }

    fn run_checkpoints(
        &mut self,
        volume: VolumeIndex,
        peer: Option<PeerIndex>,
        call: impl FnOnce(&mut Checkpoints, &mut Context<'_>) -> Outcome,
    ) {
        match self.with_checkpoints(volume, peer, call) {
            Outcome::Continue => {}
            Outcome::Evict(oldest) => self.delete_checkpoint(oldest),
            Outcome::ProtocolError(reason) => {
                if let Some(peer) = peer {
                    self.lose_connection(peer, ConnectionState::ProtocolError, reason);
                }
            }
        }
    }

    /// Creates a checkpoint on all volumes, which must be UpToDate.
    pub(crate) fn create_checkpoint(&mut self, id: CheckpointId) -> Result<(), Refusal> {
        if let Some(state) = self.volumes.iter().find(|state| state.disk_state != DiskState::UpToDate) {
            let message = format!("the disk of volume {} is {} here", state.settings.number, state.disk_state);
            let next = format!("wait-sync {}    (or use the other node)", shell::quote(&self.settings.name));
            return Err(Refusal::state(StateRefusal::NoUpToDateDisk, message).next(next));
        }
        for volume in self.volumes.indices() {
            self.run_checkpoints(volume, self.sole_peer(), |checkpoints, cx| checkpoints.create(cx, id));
        }
        Ok(())
    }

    pub(crate) fn delete_checkpoint(&mut self, id: CheckpointId) {
        for volume in self.volumes.indices() {
            self.with_checkpoints(volume, self.sole_peer(), |checkpoints, cx| checkpoints.delete(cx, id));
        }
    }

    #[inline]
    pub(crate) fn settle_checkpoints(&mut self, volume: VolumeIndex) {
        for peer in self.peers.indices() {
            if self.volumes[volume].checkpoints.has_work(peer, || self.shares_checkpoints(volume, peer)) {
                self.with_checkpoints(volume, Some(peer), |checkpoints, cx| checkpoints.settle(cx, peer));
            }
        }
    }

    pub(crate) fn on_checkpoint_message(&mut self, volume: VolumeIndex, peer: PeerIndex, message: CheckpointMessage) {
        if self.peers[peer].has_feature(Features::WORDS) {
            // The previous packet may have changed a state.
            self.settle_checkpoints(volume);
            self.run_checkpoints(volume, Some(peer), |checkpoints, cx| checkpoints.on_message(cx, peer, message));
        }
    }
}
