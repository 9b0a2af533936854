//! Checkpoints: changed-block tracking since a few points in time, for incremental backups.
//!
//! A checkpoint stands for an *image*: the contents of one disk once all operations issued until then had completed.
//! Each node marks every range that it writes, for any reason. A node that lacks a checkpoint, because the peer created
//! it or after a crash, fetches it:
//!
//! ```text
//!   both UpToDate and Connected ─▶ Has ─▶ mark from now on ─▶ Wants ⇄ Page ─▶ End ─▶ whole
//!                                                └ no longer the case: restart when it is again
//! ```
//!
//! Two such disks differ only where a write is in flight or an out-of-sync bit is set, and both nodes mark those ranges
//! too.
//!
//! Invariants: the disk differs from the image of a complete checkpoint only in marked ranges. A disk that had an I/O
//! error or was not closed cleanly has no checkpoints.
//!
//! `engine` preserves the image itself while a backup reads it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};

pub use crate::bitmap::changes::{Changes, GRANULE_BYTES};
use crate::control::refusal::StateRefusal;
use crate::model::ids::CheckpointId;
use crate::model::mutants::Mutant;
use crate::model::state::{ConnectionState, DiskState};
use crate::model::units::{SECTOR_BYTES, Sector, SectorRange};
use crate::replica::Resource;
use crate::replica::action::{Area, DiskOperation, LogLevel};
use crate::replica::admin::refusal::Refusal;
use crate::replica::disk::attached::Disk;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::random::Random;
use crate::replica::receiver::read_queue::SERVING_BYTES_MAX;
use crate::replica::request::Local;
use crate::wire::framing::{Features, Stream};
use crate::wire::packet::{CheckpointWord, Packet, Says};

/// The most checkpoints per volume; one more deletes the oldest. A backup chain needs one, and each costs every write a
/// lookup.
pub const CHECKPOINTS_MAX: usize = 16;

/// The most checkpoint IDs remembered as deleted, or as held by the peer. A dropped ID may come back from the peer, and
/// that checkpoint is still valid.
const NAMES_MAX: usize = 256;

/// The magic number of the checkpoint data that is saved while a disk is closed.
const MAGIC: u64 = u64::from_be_bytes(*b"shimaiC1");

/// The upper bytes of the random device UUID that a disk gets when it is closed with checkpoints.
const SEAL: u64 = 0x73_68_6d << 40;
const SEAL_MASK: u64 = u64::MAX << 40;

/// The checkpoints of one volume.
#[derive(Debug, Default)]
pub(in crate::replica) struct Checkpoints {
    whole: BTreeMap<CheckpointId, Changes>,
    fetching: Option<(CheckpointId, Changes)>,
    round: u32,
    /// IDs of deleted checkpoints, most recently deleted last.
    forgotten: VecDeque<CheckpointId>,
    theirs: BTreeSet<CheckpointId>,
    /// True if both disks were UpToDate and Connected at the last check.
    was_in_step: bool,
    /// True if the peer may have a checkpoint to fetch.
    has_news: bool,
    /// The encoded checkpoints, held from the close of the disk until its next attach.
    pub(in crate::replica) kept: Option<Bytes>,
}

impl Checkpoints {
    fn all(&mut self) -> impl Iterator<Item = &mut Changes> {
        self.whole.values_mut().chain(self.fetching.as_mut().map(|(_, changes)| changes))
    }

    pub(super) fn mark(&mut self, bytes: &Range<u64>) {
        self.all().for_each(|changes| changes.mark(bytes.clone()));
    }

    /// Limits all checkpoints to the volume's new size.
    pub(in crate::replica) fn limit(&mut self, sectors: u64) {
        self.all().for_each(|changes| changes.limit(sectors * SECTOR_BYTES));
    }

    /// Drops all checkpoints, because the disk's contents are no longer known.
    pub(in crate::replica) fn lose(&mut self) {
        (self.whole, self.fetching, self.has_news) = (BTreeMap::new(), None, true);
    }

    fn forget(&mut self, id: CheckpointId) {
        self.whole.remove(&id);
        self.theirs.remove(&id);
        self.has_news |= self.fetching.take_if(|(fetched, _)| *fetched == id).is_some();
        if !self.forgotten.contains(&id) {
            self.forgotten.push_back(id);
            self.forgotten.drain(..self.forgotten.len().saturating_sub(NAMES_MAX));
        }
    }

    /// Sets a new random device UUID before the final superblock write, so that the saved checkpoints match no earlier
    /// or later state of this disk.
    pub(in crate::replica) fn seal(&self, disk: &mut Disk, random: &mut Random) {
        if !self.whole.is_empty() {
            disk.superblock.device_uuid = SEAL | random.next_u64() & !SEAL_MASK;
        }
    }

    /// Encodes the checkpoints into `kept` after a clean close.
    pub(in crate::replica) fn keep(&mut self, disk: &Disk) {
        self.kept = (is_sealed(disk) && !self.whole.is_empty()).then(|| encode(stamp(disk), &self.whole));
    }

    /// Restores the saved checkpoints if they match the attaching disk. Must run before any write to it.
    pub(in crate::replica) fn recall(&mut self, disk: &mut Disk) {
        let kept = self.kept.take().and_then(|bytes| decode(&bytes));
        self.whole = kept.filter(|(of, _)| *of == stamp(disk)).map(|(_, whole)| whole).unwrap_or_default();
        self.whole.retain(|id, _| !self.forgotten.contains(id));
        if is_sealed(disk) {
            disk.superblock.device_uuid = 0;
        }
    }
}

fn is_sealed(disk: &Disk) -> bool {
    disk.superblock.device_uuid & SEAL_MASK == SEAL
}

/// Distinguishes a disk from other disks, and from itself after it was used elsewhere.
type Stamp = [u64; 3];

fn stamp(Disk { superblock, .. }: &Disk) -> Stamp {
    [superblock.device_uuid, superblock.generations.current.masked(), superblock.generations.history[0].masked()]
}

/// Encodes checkpoints: magic and stamp; per checkpoint its ID, known bytes, page count and numbered pages; then a
/// CRC-32C of all that.
fn encode(stamp: Stamp, whole: &BTreeMap<CheckpointId, Changes>) -> Bytes {
    let mut out: Vec<u8> = [MAGIC].into_iter().chain(stamp).flat_map(u64::to_be_bytes).collect();
    for (id, changes) in whole {
        out.extend([id.0, changes.known_bytes(), changes.pages(0).count() as u64].map(u64::to_be_bytes).concat());
        for (number, page) in changes.pages(0) {
            out.put_u64(number);
            out.put_slice(page);
        }
    }
    out.put_u32(crc32c::crc32c(&out));
    out.into()
}

/// Decodes saved checkpoints and the stamp of their disk. `None` if the data is damaged.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<(Stamp, BTreeMap<CheckpointId, Changes>)> {
    let (mut rest, _) = bytes.split_last_chunk().filter(|(rest, sum)| crc32c::crc32c(rest).to_be_bytes() == **sum)?;
    let three = |rest: &mut &[u8]| Some([rest.try_get_u64().ok()?, rest.try_get_u64().ok()?, rest.try_get_u64().ok()?]);
    rest.try_get_u64().ok().filter(|magic| *magic == MAGIC)?;
    let (stamp, mut whole) = (three(&mut rest)?, BTreeMap::new());
    while !rest.is_empty() && whole.len() < CHECKPOINTS_MAX {
        let [id, known_bytes, pages] = three(&mut rest)?;
        let mut changes = Changes::new(known_bytes);
        for _ in 0..pages {
            let (number, page) = (rest.try_get_u64().ok()?, rest.first_chunk()?);
            changes.merge(number, page);
            rest.advance(page.len());
        }
        whole.insert(CheckpointId(id), changes);
    }
    Some((stamp, whole))
}

impl Resource {
    /// The checkpoints of a volume, the oldest first, each with what may have changed since.
    #[must_use]
    pub fn checkpoints(&self, volume: usize) -> &BTreeMap<CheckpointId, Changes> {
        let volume = VolumeIndex(volume);
        &self.volumes[volume].checkpoints.whole
    }

    /// True if the peer has announced that it also has the checkpoint.
    #[must_use]
    pub fn peer_has_checkpoint(&self, volume: usize, id: CheckpointId) -> bool {
        let volume = VolumeIndex(volume);
        let checkpoints = &self.volumes[volume].checkpoints;
        checkpoints.was_in_step && checkpoints.theirs.contains(&id)
    }

    /// The encoded checkpoints to save after `ReleaseDisk` and pass back in `Event::CheckpointsFound`.
    #[must_use]
    pub fn kept_checkpoints(&self, volume: usize) -> Option<Bytes> {
        let volume = VolumeIndex(volume);
        self.volumes[volume].checkpoints.kept.clone()
    }

    pub(in crate::replica) fn make_checkpoint(&mut self, id: CheckpointId) -> Result<(), Refusal> {
        if let Some(state) = self.volumes.iter().find(|state| state.disk_state != DiskState::UpToDate) {
            let sentence = format!("the disk of volume {} is {} here", state.settings.number, state.disk_state);
            let next = format!("wait-sync {}    (or use the other node)", self.settings.name);
            return Err(Refusal::state(StateRefusal::NoUpToDateDisk, sentence).next(next));
        }
        for volume in self.volumes.indices() {
            self.add_checkpoint(volume, id, Changes::new(self.volumes[volume].device_sectors * SECTOR_BYTES));
        }
        Ok(())
    }

    pub(in crate::replica) fn forget_checkpoint(&mut self, id: CheckpointId) {
        for volume in self.volumes.indices() {
            self.volumes[volume].checkpoints.forget(id);
            self.say_of_checkpoint(volume, id, 0, Says::Forgot);
        }
    }

    fn add_checkpoint(&mut self, volume: VolumeIndex, id: CheckpointId, changes: Changes) {
        let whole = &mut self.volumes[volume].checkpoints.whole;
        whole.insert(id, changes);
        let oldest = whole.keys().next().copied().filter(|_| whole.len() > CHECKPOINTS_MAX);
        self.say_of_checkpoint(volume, id, 0, Says::Has);
        if let Some(oldest) = oldest {
            self.log(LogLevel::Warn, format!("deleted checkpoint {oldest}: only {CHECKPOINTS_MAX} are kept"));
            self.forget_checkpoint(oldest);
        }
    }

    /// The peer whose disk equals the local one except for writes in flight, if it supports checkpoints.
    fn peer_in_step(&self, volume: VolumeIndex) -> Option<PeerIndex> {
        self.peers.indices().find(|peer| {
            let view = self.view(volume, *peer);
            let are_good = [view.disk, view.pdsk] == [DiskState::UpToDate; 2];
            view.conn == ConnectionState::Connected && are_good && self.has_feature(*peer, Features::WORDS)
        })
    }

    /// Sends a checkpoint message if the peer is in sync. Otherwise `settle_checkpoints` announces the checkpoints once
    /// it is.
    fn say_of_checkpoint(&mut self, volume: VolumeIndex, id: CheckpointId, round: u32, says: Says) {
        if let Some(peer) = self.peer_in_step(volume) {
            self.send(peer, Stream::Data, volume, &Packet::Checkpoint(CheckpointWord { id, round, says }));
        }
    }

    /// Announces checkpoints when the peer comes in sync, and starts fetching a missing one. Called after each event.
    pub(in crate::replica) fn settle_checkpoints(&mut self, volume: VolumeIndex) {
        let Checkpoints { whole, theirs, forgotten, was_in_step, .. } = &self.volumes[volume].checkpoints;
        if whole.is_empty() && theirs.is_empty() && forgotten.is_empty() && !was_in_step {
            return;
        }
        let is_in_step = self.peer_in_step(volume).is_some();
        let own = &mut self.volumes[volume].checkpoints;
        if std::mem::replace(&mut own.was_in_step, is_in_step) != is_in_step {
            (own.fetching, own.has_news) = (None, true);
            let forgotten = own.forgotten.iter().map(|id| (*id, Says::Forgot));
            for (id, says) in forgotten.chain(own.whole.keys().map(|id| (*id, Says::Has))).collect::<Vec<_>>() {
                self.say_of_checkpoint(volume, id, 0, says);
            }
        }
        let state = &mut self.volumes[volume];
        let own = &mut state.checkpoints;
        if is_in_step
            && own.fetching.is_none()
            && std::mem::take(&mut own.has_news)
            && let Some(&id) = own.theirs.iter().rfind(|id| !own.whole.contains_key(id))
        {
            let round = own.round.wrapping_add(1);
            (own.round, own.fetching) = (round, Some((id, Changes::new(state.device_sectors * SECTOR_BYTES))));
            self.mark_differences(volume);
            self.say_of_checkpoint(volume, id, round, Says::Wants(0));
        }
    }

    pub(in crate::replica) fn on_checkpoint_word(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        word: CheckpointWord,
    ) {
        if !self.has_feature(peer, Features::WORDS) {
            return;
        }
        // The previous packet may have changed a state.
        self.settle_checkpoints(volume);
        let CheckpointWord { id, round, says } = word;
        let own = &mut self.volumes[volume].checkpoints;
        own.has_news = true;
        let fetched = own.fetching.as_mut().filter(|(fetched, _)| (*fetched, own.round) == (id, round));
        match (says, fetched) {
            (Says::Has, _) if !own.forgotten.contains(&id) => {
                own.theirs.insert(id);
                if own.theirs.len() > NAMES_MAX {
                    own.theirs.pop_first();
                }
            }
            (Says::Forgot, _) => own.forget(id),
            (Says::Wants(from), _) => self.give_page(volume, peer, (id, round), from),
            (Says::Page(number, page), Some((_, changes))) => {
                changes.merge(number, &page);
                self.say_of_checkpoint(volume, id, round, Says::Wants(number.saturating_add(1)));
            }
            (Says::End(known_bytes), Some((_, changes))) => {
                changes.limit(known_bytes);
                self.mark_differences(volume);
                let (_, changes) = self.volumes[volume].checkpoints.fetching.take().expect("it was there just now");
                self.add_checkpoint(volume, id, changes);
            }
            (Says::Lacks, Some(_)) => {
                own.fetching = None;
                own.theirs.remove(&id);
            }
            (Says::Has | Says::Page(..) | Says::End(_) | Says::Lacks, _) => {}
        }
    }

    fn give_page(&mut self, volume: VolumeIndex, peer: PeerIndex, (id, round): (CheckpointId, u32), from: u64) {
        if self.peers[peer].link().is_some_and(|link| link.reply_bytes > 2 * SERVING_BYTES_MAX) {
            return self.lose_connection(
                peer,
                ConnectionState::ProtocolError,
                "the peer requests checkpoint pages faster than it reads them",
            );
        }
        if from == 0 && self.checkpoints(volume.0).contains_key(&id) {
            self.volumes[volume].checkpoints.theirs.remove(&id);
            self.mark_differences(volume);
        }
        let says = match self.checkpoints(volume.0).get(&id).filter(|_| self.peer_in_step(volume) == Some(peer)) {
            None => Says::Lacks,
            Some(changes) => match changes.pages(from).next() {
                Some((number, page)) => Says::Page(number, Box::new(*page)),
                None => Says::End(changes.known_bytes()),
            },
        };
        self.send(peer, Stream::Data, volume, &Packet::Checkpoint(CheckpointWord { id, round, says }));
    }

    /// Marks, in all checkpoints, the ranges where this disk may differ from the peer's.
    fn mark_differences(&mut self, volume: VolumeIndex) {
        if Mutant::CheckpointOmitsWritesInFlight.active() || self.peer_in_step(volume).is_none() {
            return;
        }
        // A write that is already on this disk may be refused by another Primary and resent later.
        let own = self
            .requests
            .writes
            .iter()
            .filter(|(_, it)| it.volume == volume && (it.local == Local::Running || !it.completed));
        let received = self.receiver.writes.iter().filter(|(_, it)| it.volume == volume);
        let unwritten = own.map(|(_, it)| it.range).chain(received.map(|(_, it)| it.range));
        let ranges: Vec<SectorRange> =
            unwritten.chain(self.out_of_sync_from(volume.0, Sector(0)).into_iter().flatten()).collect();
        ranges
            .iter()
            .for_each(|range| self.volumes[volume].checkpoints.mark(&(range.start.byte()..range.end().byte())));
    }
}

impl DiskOperation {
    /// The byte range of volume data that this operation changes, if any.
    #[must_use]
    pub fn changed_data(&self) -> Option<Range<u64>> {
        match self {
            Self::Write { area: Area::Data, offset, payload, .. } => Some(*offset..offset + payload.len() as u64),
            Self::Zero { area: Area::Data, offset, bytes, .. } => Some(*offset..offset + bytes),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_round_trip_and_damaged_data_is_rejected() {
        let mut changes = Changes::new(1 << 40);
        [0..1, 5 << 30..7 << 30].into_iter().for_each(|bytes| changes.mark(bytes));
        let whole = BTreeMap::from([(CheckpointId(1), changes), (CheckpointId(2), Changes::new(512))]);
        let mut bytes = encode([1, 2, 3], &whole).to_vec();
        assert_eq!(decode(&bytes), Some(([1, 2, 3], whole)));
        assert_eq!(decode(&bytes[..bytes.len() - 24]), None);
        bytes[64] = 0;
        assert_eq!(decode(&bytes), None);
    }
}
