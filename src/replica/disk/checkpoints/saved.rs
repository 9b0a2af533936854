//! Saves the checkpoints of a cleanly closed disk, and restores them if the same disk is attached unchanged.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use shimai_model::ids::CheckpointId;

use super::{CHECKPOINTS_MAX, Changes, Checkpoints};
use crate::disk::attached::Disk;
use crate::random::Random;

/// The magic number of the checkpoint data that is saved while a disk is closed.
const MAGIC: u64 = u64::from_be_bytes(*b"shimaiC2");

/// The magic number up to release 0.5.0, whose data does not name the disk record.
const MAGIC_WITHOUT_RECORD: u64 = u64::from_be_bytes(*b"shimaiC1");

/// The upper bytes of the random device UUID that a disk gets when it is closed with checkpoints.
const SEAL: u64 = 0x73_68_6d << 40;
const SEAL_MASK: u64 = u64::MAX << 40;

impl Checkpoints {
    /// The encoded checkpoints of the closed disk, for the engine to store.
    pub(crate) fn saved(&self) -> Option<Bytes> {
        self.saved.clone()
    }

    /// Takes the encoded checkpoints that the engine has stored, for the next attach.
    pub(crate) fn load_saved(&mut self, saved: Option<Bytes>) {
        self.saved = saved;
    }

    /// Sets a new random device UUID before the final superblock write, so that the saved checkpoints match no earlier
    /// or later state of this disk.
    pub(in crate::disk) fn seal(&self, disk: &mut Disk, random: &mut Random) {
        if !self.complete.is_empty() {
            disk.superblock.device_uuid = SEAL | random.next_u64() & !SEAL_MASK;
        }
    }

    /// Encodes the checkpoints into `saved` after a clean close of a disk whose record has the id `record`.
    pub(in crate::disk) fn save(&mut self, disk: &Disk, record: u64) {
        let has_checkpoints = is_sealed(disk) && !self.complete.is_empty();
        self.saved = has_checkpoints.then(|| encode(identity(disk), record, &self.complete));
    }

    /// Restores the saved checkpoints if they match the attaching disk. Must run before any write to it.
    ///
    /// `record` is the id of the disk record that the attach has found. Kernel DRBD can write data without changing the device
    /// UUID or the generations, but it erases that record.
    pub(in crate::disk) fn restore(&mut self, disk: &mut Disk, record: Option<u64>) {
        let saved = self.saved.take().and_then(|bytes| decode(&bytes));
        let saved = saved.filter(|(stamp, _)| stamp.matches(identity(disk), record));
        self.complete = saved.map(|(_, complete)| complete).unwrap_or_default();
        self.complete.retain(|id, _| !self.deleted.contains(id));
        if is_sealed(disk) {
            disk.superblock.device_uuid = 0;
        }
    }
}

fn is_sealed(disk: &Disk) -> bool {
    disk.superblock.device_uuid & SEAL_MASK == SEAL
}

/// Distinguishes a disk from other disks, and from itself after it was used elsewhere.
type DiskIdentity = [u64; 3];

/// The disk to which saved checkpoints belong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    identity: DiskIdentity,
    /// The id of the disk record. `None` in the data of releases up to 0.5.0, of which 0.1.0 wrote no record.
    record: Option<u64>,
}

impl Stamp {
    fn matches(&self, identity: DiskIdentity, record: Option<u64>) -> bool {
        self.identity == identity && (self.record.is_none() || self.record == record)
    }
}

fn identity(Disk { superblock, .. }: &Disk) -> DiskIdentity {
    [superblock.device_uuid, superblock.generations.current.masked(), superblock.generations.history[0].masked()]
}

/// Encodes checkpoints: magic and stamp; per checkpoint its ID, known bytes, page count and numbered pages; then a
/// CRC-32C of all that.
fn encode(identity: DiskIdentity, record: u64, complete: &BTreeMap<CheckpointId, Changes>) -> Bytes {
    let mut out: Vec<u8> = [MAGIC].into_iter().chain(identity).chain([record]).flat_map(u64::to_be_bytes).collect();
    for (id, changes) in complete {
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
    let magic = rest.try_get_u64().ok().filter(|magic| [MAGIC, MAGIC_WITHOUT_RECORD].contains(magic))?;
    let identity = three(&mut rest)?;
    let record = if magic == MAGIC { Some(rest.try_get_u64().ok()?) } else { None };
    let mut complete = BTreeMap::new();
    while !rest.is_empty() && complete.len() < CHECKPOINTS_MAX {
        let [id, known_bytes, pages] = three(&mut rest)?;
        let mut changes = Changes::new(known_bytes);
        for _ in 0..pages {
            let number = rest.try_get_u64().ok()?;
            let page = rest.first_chunk()?;
            changes.merge(number, page);
            rest.advance(page.len());
        }
        complete.insert(CheckpointId(id), changes);
    }
    Some((Stamp { identity, record }, complete))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_round_trip_and_damaged_data_is_rejected() {
        let mut changes = Changes::new(1 << 40);
        [0..1, 5 << 30..7 << 30].into_iter().for_each(|bytes| changes.mark(bytes));
        let complete = BTreeMap::from([(CheckpointId(1), changes), (CheckpointId(2), Changes::new(512))]);
        let mut bytes = encode([1, 2, 3], 4, &complete).to_vec();
        assert_eq!(decode(&bytes), Some((Stamp { identity: [1, 2, 3], record: Some(4) }, complete)));
        assert_eq!(decode(&bytes[..bytes.len() - 24]), None);
        bytes[72] ^= 1;
        assert_eq!(decode(&bytes), None);
    }

    #[test]
    fn stored_checkpoints_need_their_disk_record_unless_they_name_none() {
        let stored: &[u8] = include_bytes!("../../../../tests/compat/fixtures/checkpoints-with-record.bin");
        let (stamp, complete) = decode(stored).unwrap();
        assert_eq!(&encode([1, 2, 3], 4, &complete)[..], stored);
        let records = [Some(4), Some(5), None];
        assert_eq!(records.map(|record| stamp.matches([1, 2, 3], record)), [true, false, false]);
        let released = Stamp { record: None, ..stamp };
        assert_eq!(records.map(|record| released.matches([1, 2, 3], record)), [true; 3]);
        assert!(!released.matches([9, 2, 3], None));
    }
}
