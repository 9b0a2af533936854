//! Which copies are current and in sync, under either set of rules.

use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_wire::framing::Features;
use shimai_wire::packet::ReplicationProtocol;

use super::Rules;
use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex, WriteKey};
use crate::request::write::Net;

impl Resource {
    pub(crate) fn up_to_date_peer(&self, volume: VolumeIndex) -> Option<PeerIndex> {
        match self.rules {
            Rules::Pair(_) => self.peers.indices().find(|peer| {
                let view = self.view(volume, *peer);
                view.conn >= ConnectionState::Connected && view.pdsk == DiskState::UpToDate
            }),
            Rules::MultiCopy(ref copies) => copies.source_peer(),
        }
    }

    /// True if an up-to-date replica has the write. A resync target does not count, because it cannot serve reads.
    /// Neither does an unreachable peer, whose data the local disk may overwrite on reconnect. The write need not
    /// be durable yet.
    pub(crate) fn is_on_current_replica(&self, write: WriteKey) -> bool {
        let state = &self.requests.writes[write];
        match self.rules {
            Rules::Pair(_) => {
                let on_peer = |peer: PeerIndex| {
                    state.net[peer] == Net::Written
                        && self.peers[peer].is_peer_up_to_date(self.view(state.volume, peer), state.volume)
                };
                self.requests.writes[write].is_on_current_disk(&self.volumes)
                    || (!state.lacked_replica && self.peers.indices().any(on_peer))
            }
            Rules::MultiCopy(ref copies) => copies.is_on_source(state.local),
        }
    }

    pub(crate) fn is_peer_in_sync(&self, peer: PeerIndex) -> bool {
        match self.rules {
            Rules::Pair(_) => {
                self.lease.gate().counts(peer)
                    && !self.lease.is_peer_loss_reported(peer)
                    && self
                        .volumes
                        .indices()
                        .all(|volume| self.peers[peer].is_peer_up_to_date(self.view(volume, peer), volume))
            }
            Rules::MultiCopy(ref copies) => copies.is_synchronized_member(peer),
        }
    }

    /// True if the volume is known to be unable to serve without the local copy.
    pub fn is_own_copy_needed(&self) -> bool {
        match self.rules {
            Rules::Pair(_) => {
                let has_other = self.sole_peer().is_some_and(|peer| match self.role {
                    Role::Primary => self.lease.gate().counts(peer) && !self.lease.is_peer_loss_reported(peer),
                    _ => self.lease.are_both_in_sync(peer),
                });
                self.own_membership() == Some(true) && !has_other
            }
            Rules::MultiCopy(ref copies) => copies.do_other_copies_lack_minimum(),
        }
    }

    /// True if the local copy is needed, or too few others have a disk. Copies that fail together stay in the in-sync set.
    pub fn lacks_other_disks(&self, volume: usize) -> bool {
        let may_serve = |peer: &PeerIndex| {
            let is_copy = match self.rules {
                Rules::Pair(_) => true,
                Rules::MultiCopy(ref copies) => copies.is_awaited_copy(*peer),
            };
            is_copy && self.view(VolumeIndex(volume), *peer).pdsk > DiskState::Failed
        };
        self.is_own_copy_needed()
            || self.own_membership().is_some()
                && self.peers.indices().filter(may_serve).count() < self.rules.minimum_copies()
    }

    /// True if a connected copy of the in-sync set has an UpToDate disk, and so has every acknowledged write. Always false for a
    /// pair, which serves from that disk alone.
    pub fn has_complete_peer(&self, volume: usize) -> bool {
        let Rules::MultiCopy(ref copies) = self.rules else { return false };
        self.peers.indices().any(|peer| {
            let view = self.view(VolumeIndex(volume), peer);
            copies.is_counted_copy(peer) && view.conn.is_connected() && view.pdsk == DiskState::UpToDate
        })
    }

    /// True if the local copy has left the in-sync set, and a connected peer has an UpToDate disk. Its own disk then serves
    /// nothing before a resync.
    pub fn is_behind_peer(&self, volume: usize) -> bool {
        let is_source = |peer: PeerIndex| {
            let view = self.view(VolumeIndex(volume), peer);
            view.conn.is_connected() && view.pdsk == DiskState::UpToDate
        };
        self.own_membership() == Some(false) && self.peers.indices().any(is_source)
    }

    /// Whether the local copy is in the in-sync set. `None` until the cluster manager has reported that.
    pub(crate) fn own_membership(&self) -> Option<bool> {
        let gate = self.lease.gate();
        match self.rules {
            Rules::MultiCopy(ref copies) => copies.is_listed_in_sync(),
            Rules::Pair(_) if self.role == Role::Primary => gate.tenure().map(|_| gate.counts_own()),
            Rules::Pair(_) => self.lease.is_in_sync_set(),
        }
    }

    /// True if the peer is connected, and writes on this node would wait for its disk.
    pub(crate) fn is_synchronous_copy(&self, peer: PeerIndex) -> bool {
        let state = &self.peers[peer];
        let is_synchronous = match self.rules {
            Rules::MultiCopy(ref copies) => copies.is_awaited_copy(peer),
            Rules::Pair(_) => state.settings.protocol == ReplicationProtocol::C && state.role == Role::Secondary,
        };
        is_synchronous && state.link().is_some_and(|link| link.is_up())
    }

    /// True if the peer supports checkpoints, and its data equals this node's except for writes in flight.
    pub(crate) fn shares_checkpoints(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        match self.rules {
            Rules::Pair(_) => {
                let view = self.view(volume, peer);
                let are_good = [view.disk, view.pdsk] == [DiskState::UpToDate; 2];
                view.conn == ConnectionState::Connected && are_good && self.peers[peer].has_feature(Features::WORDS)
            }
            Rules::MultiCopy(ref copies) => {
                copies.has_equal_data(volume, peer) && self.peers[peer].has_multi_copy_link()
            }
        }
    }

    /// True if `wait-sync` has nothing left to wait for.
    pub(crate) fn is_sync_over(&self, volume: VolumeIndex) -> bool {
        match self.rules {
            Rules::Pair(_) => self.peers.indices().all(|peer| {
                self.volumes[volume].is_in_sync(self.view(volume, peer), &self.peers[peer].volumes[volume], peer)
            }),
            Rules::MultiCopy(ref copies) => copies.are_copies_synchronized(self.role, volume),
        }
    }
}
