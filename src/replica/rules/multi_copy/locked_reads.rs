//! The reads of a verify, a repair and the resync of the Primary's copy. Each locks its range first, so that it has a fixed place among the writes.
//!
//! Invariant: a read is not removed while the disk, a peer or the ready queue has its id. One whose verify or repair has
//! ended runs on, and its result is dropped.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use shimai_model::ids::{NodeId, SocketId};
use shimai_model::units::{BlockIndex, SectorRange};

use super::remote_reads::Reader;
use crate::Resource;
use crate::disk::error::Attempt;
use crate::disk::io::Pending;
use crate::dispatch::healing::with_healing;
use crate::event::DiskError;
use crate::index::{PeerIndex, VolumeIndex};
use crate::range_locks::ReadyQueue;
use crate::request::conflicts::{Held, Kind};
use crate::volume::{Owner, Volume};

/// The locked reads of all volumes, by id.
#[derive(Debug, Default)]
pub(super) struct LockedReads {
    reads: BTreeMap<u64, LockedRead>,
    started: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct LockedRead {
    pub(super) volume: VolumeIndex,
    pub(super) range: SectorRange,
    pub(super) held: Held,
    pub(super) purpose: Purpose,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The Primary compares the range.
    Compare,
    /// The Primary heals a range that has differed, and then compares it again.
    HealAndCompare,
    /// The Primary reads its source, and then writes its own disk under the same lock.
    OwnResync,
    /// A copy replies to the `DigestRequest` with this id, which arrived on this data socket.
    Serve { peer: PeerIndex, socket: SocketId, request: u64 },
    /// The Primary reads the majority's data, and then writes it under the same lock.
    Repair,
    /// The Primary reads this copy, to show its contents.
    Sample(NodeId),
}

impl LockedReads {
    pub(super) fn get(&self, id: u64) -> LockedRead {
        self.reads[&id]
    }

    pub(super) fn len(&self) -> usize {
        self.reads.len()
    }

    /// Requests the lock for a read of these blocks, and returns the read's id. It continues from the ready queue.
    pub(super) fn begin(
        &mut self,
        ready: &mut ReadyQueue,
        local: &mut Volume,
        volume: VolumeIndex,
        blocks: &Range<u64>,
        purpose: Purpose,
    ) -> u64 {
        let start = BlockIndex(blocks.start).sector();
        let range =
            SectorRange { start, sectors: BlockIndex(blocks.end).sector().0.min(local.device_sectors) - start.0 };
        self.started += 1;
        let id = self.started;
        let kind = if purpose == Purpose::Repair { Kind::LocalWrite } else { Kind::ResyncRead };
        let (held, is_granted) = local.conflicts.hold(range, kind, Owner::LockedRead(id));
        self.reads.insert(id, LockedRead { volume, range, held, purpose });
        if is_granted {
            ready.push_back((volume, Owner::LockedRead(id)));
        }
        id
    }
}

impl Resource {
    pub(crate) fn on_read_locked(&mut self, id: u64) {
        let read = self.rules.copies().locked_reads.reads[&id];
        match read.purpose {
            Purpose::Compare => self.request_digests(id, read),
            Purpose::HealAndCompare => {
                with_healing(self, read.volume, |healing, cx| healing.resolve_for_verify(cx, id, read.range))
            }
            Purpose::OwnResync => match self.rules.source_peer() {
                Some(source) => self.read_from_copy(read.volume, source, read.range, Reader::Repair(id)),
                None => self.end_locked_read(id, None),
            },
            Purpose::Serve { .. } => self.read_locked_range(id, read),
            Purpose::Repair => {
                let source = self.rules.copies().volumes[read.volume].verify.repair_source(id, self.settings.node_id);
                self.read_copy_of(source, id, read);
            }
            Purpose::Sample(node) => self.read_copy_of(Some(node), id, read),
        }
    }

    /// Reads the range from a node's copy, or ends the read if that is not synchronized.
    fn read_copy_of(&mut self, node: Option<NodeId>, id: u64, read: LockedRead) {
        let copies = self.rules.copies();
        match node.and_then(|node| copies.peer_of(node)).filter(|peer| copies.is_synchronized(*peer)) {
            Some(peer) => self.read_from_copy(read.volume, peer, read.range, Reader::Repair(id)),
            None if node == Some(copies.node_id) => self.read_locked_range(id, read),
            None => self.end_locked_read(id, None),
        }
    }

    /// Reads the range from the local disk, or ends the read if there is none.
    pub(super) fn read_locked_range(&mut self, id: u64, LockedRead { volume, range, .. }: LockedRead) {
        if !self.volumes[volume].has_disk() || self.rules.copies().own_copy.is_behind() {
            return self.end_locked_read(id, None);
        }
        let mut disk = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready).disk;
        disk.read(&mut self.out, Pending::LockedRead(volume, id), range);
    }

    pub(crate) fn on_locked_local_read(&mut self, volume: VolumeIndex, id: u64, result: Result<Bytes, DiskError>) {
        self.end_locked_read(id, result.as_ref().ok().cloned());
        if let Err(error) = result {
            self.on_data_error(volume, &error, Attempt::Read);
        }
    }

    /// Removes a read and passes on its data, which is `None` if it failed or was not needed.
    pub(super) fn end_locked_read(&mut self, id: u64, data: Option<Bytes>) {
        let read = self.rules.copies_mut().locked_reads.reads.remove(&id).expect("a locked read ends once");
        match read.purpose {
            Purpose::Repair => return self.on_repair_data(id, read, data),
            Purpose::Sample(node) => {
                let offset = read.range.start.byte();
                self.with_copy_verify(read.volume, |verify, cx| verify.on_sample_read(cx, offset, node, data));
            }
            Purpose::OwnResync => return self.with_copies(|copies, cx| copies.on_run_read(cx, id, read, data)),
            Purpose::Compare | Purpose::HealAndCompare => self.on_own_blocks_read(read.volume, id, data.as_deref()),
            Purpose::Serve { peer, socket, request } => {
                self.send_digests(read.volume, (peer, socket), request, data.as_deref())
            }
        }
        self.release_range_lock(read.volume, read.held);
    }
}
