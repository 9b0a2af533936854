//! The reads that the Primary sends to a copy for a resync or a repair. They use the packets of application reads.
//!
//! Invariant: each read ends exactly once, with its data, a refusal or the end of its connection, because its range stays
//! locked until then.

use std::collections::BTreeMap;

use bytes::Bytes;
use shimai_model::time::Instant;
use shimai_model::units::SectorRange;
use shimai_wire::framing::Stream;
use shimai_wire::packet::{BlockId, BlockRequest, Packet, ReadReply};

use super::messages::{Unexpected, expect_that};
use crate::Resource;
use crate::event::DiskError;
use crate::index::{PeerIndex, ReadPieceKey, VolumeIndex};
use crate::peer::Peers;
use crate::resync::SourceReadKey;

/// The bit that distinguishes the block ids of these reads from those of applications.
const REMOTE_READ: u64 = 1 << 62;

pub(super) fn is_remote_read(block_id: BlockId) -> bool {
    block_id.to_u64() & REMOTE_READ != 0
}

/// The reads in flight, by block id.
#[derive(Debug, Default)]
pub(super) struct RemoteReads {
    reads: BTreeMap<u64, RemoteRead>,
    /// The reads that healing has taken. The end of their connection does not end them.
    resolving: BTreeMap<u64, RemoteRead>,
    started: u64,
}

impl RemoteReads {
    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty() && self.resolving.is_empty()
    }

    pub(super) fn begin_resolving(
        &mut self,
        peers: &mut Peers,
        volume: VolumeIndex,
        peer: PeerIndex,
        id: u64,
    ) -> Option<(Reader, SectorRange)> {
        let read = *self.reads.get(&id).filter(|read| (read.volume, read.peer) == (volume, peer))?;
        peers[peer].link_mut()?.end_read(read.since, ReadPieceKey(id as usize));
        self.resolving.extend(self.reads.remove_entry(&id));
        Some((read.reader, read.range))
    }

    pub(super) fn end_resolving(&mut self, id: u64) -> (Reader, SectorRange) {
        let read = self.resolving.remove(&id).expect("healing ends a read once");
        (read.reader, read.range)
    }
}

pub(super) fn source_is_lost(range: SectorRange) -> DiskError {
    let reason = "the copy that the Primary reads is lost".into();
    DiskError { operation: "read", offset: range.start.byte(), bytes: range.bytes(), reason }
}

#[derive(Clone, Copy, Debug)]
struct RemoteRead {
    volume: VolumeIndex,
    peer: PeerIndex,
    range: SectorRange,
    since: Instant,
    reader: Reader,
}

/// The work that waits for a remote read.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reader {
    Resync(SourceReadKey),
    /// The locked read with this id.
    Repair(u64),
}

impl Resource {
    /// Reads resync data from the source copy.
    pub(crate) fn read_for_resync(&mut self, volume: VolumeIndex, key: SourceReadKey, range: SectorRange) {
        let source = self.rules.copies().source_peer().expect("only a Primary with a source peer reads remotely");
        self.read_from_copy(volume, source, range, Reader::Resync(key));
    }

    pub(super) fn read_from_copy(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange, reader: Reader) {
        let since = self.out.now;
        let remote = &mut self.rules.copies_mut().remote_reads;
        remote.started += 1;
        let id = REMOTE_READ | remote.started;
        remote.reads.insert(id, RemoteRead { volume, peer, range, since, reader });
        let Some(link) = self.peers[peer].link_mut() else { return self.end_remote_read_by_id(id, None) };
        link.begin_read(since, ReadPieceKey(id as usize));
        let request =
            BlockRequest { sector: range.start, block_id: BlockId::from_u64(id), bytes: range.bytes() as u32 };
        self.send(peer, Stream::Data, volume, &Packet::DataRequest(request));
    }

    pub(super) fn on_remote_data(&mut self, peer: PeerIndex, reply: &ReadReply) -> Result<(), Unexpected> {
        let id = reply.block_id.to_u64();
        let read = self.rules.copies().remote_reads.reads.get(&id).ok_or(Unexpected)?;
        expect_that(
            (read.peer, read.range.start, read.range.bytes()) == (peer, reply.sector, reply.payload.len() as u64),
        )?;
        expect_that(self.peers[peer].is_digest_valid(&reply.digest, &reply.payload))?;
        self.end_remote_read_by_id(id, Some(reply.payload.clone()));
        Ok(())
    }

    pub(super) fn on_remote_refusal(&mut self, peer: PeerIndex, block_id: BlockId) {
        if self.rules.copies().remote_reads.reads.get(&block_id.to_u64()).is_some_and(|read| read.peer == peer) {
            self.end_remote_read_by_id(block_id.to_u64(), None);
        }
    }

    /// Ends the reads on a link that has ended.
    pub(super) fn fail_remote_reads(&mut self, peer: PeerIndex) {
        let lost = self.rules.copies().remote_reads.reads.iter().filter(|(_, read)| read.peer == peer);
        for id in lost.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.end_remote_read_by_id(id, None);
        }
    }

    fn end_remote_read_by_id(&mut self, id: u64, data: Option<Bytes>) {
        let Some(RemoteRead { peer, range, since, reader, .. }) =
            self.rules.copies_mut().remote_reads.reads.remove(&id)
        else {
            return;
        };
        if let Some(link) = self.peers[peer].link_mut() {
            link.end_read(since, ReadPieceKey(id as usize));
        }

        match reader {
            Reader::Resync(key) => self.on_source_read(key, data.ok_or_else(|| source_is_lost(range))),
            Reader::Repair(id) => self.end_locked_read(id, data),
        }
    }
}
