//! The owner label: which volume a disk belongs to.
//!
//! DRBD's metadata does not name its resource, so two disks that swap device names look valid in each other's place. The
//! label is in the last 256 bytes of the superblock, which are padding in v08 and v09. All numbers are big-endian.
//!
//! ```text
//! F00 magic "SMLB"   F04 CRC-32C of F08..1000   F08 id (8)   F10 volume number (2)
//! F12 data store: kind (1), hash (4)   F17 metadata store: kind (1), hash (4)   F1C name length (1)   F1D name, zero-padded
//! ```
//!
//! `drbdmeta`, the kernel and older releases ignore these bytes and write them as zeroes, so a disk without a label is valid.
//!
//! Not here: what a label that does not match means for an attach (`replica::disk::owner`).

use std::fmt;
use std::ops::Range;

use bytes::{Buf, BufMut};

use super::METADATA_BLOCK_BYTES;

/// The position of the label in the superblock. It lies within one sector, so a torn write cannot split it.
pub(crate) const LABEL: Range<usize> = 0xF00..METADATA_BLOCK_BYTES;

const MAGIC: &[u8; 4] = b"SMLB";
/// Bytes before those that the checksum covers.
const HEADER_BYTES: usize = 8;
const NAME_BYTES_MAX: usize = METADATA_BLOCK_BYTES - 0xF1D;

/// One volume on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// A random number. It survives a rename, and differs between volumes of the same name on other nodes.
    pub id: u64,
    pub resource: String,
    pub volume: u16,
}

impl Owner {
    /// A name that does not fit into the label is shortened.
    pub fn new(id: u64, resource: &str, volume: u16) -> Self {
        let end = (0..=NAME_BYTES_MAX.min(resource.len())).rfind(|end| resource.is_char_boundary(*end)).unwrap_or(0);
        Self { id, resource: resource[..end].to_owned(), volume }
    }

    /// Whether both have the same resource name and volume number.
    pub fn has_name_of(&self, other: &Self) -> bool {
        (&self.resource, self.volume) == (&other.resource, other.volume)
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.resource, self.volume)
    }
}

/// Identifies a file or block device independently of its path. The default is "unknown".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreId {
    /// Where the identifier came from (inode, WWID, device-mapper UUID and so on); 0 if the store has none.
    kind: u8,
    hash: u32,
}

impl StoreId {
    pub fn new(kind: u8, identifier: &str) -> Self {
        Self { kind, hash: crc32c::crc32c(identifier.as_bytes()) }
    }

    /// Whether these are known to be two stores. Identifiers of different kinds prove nothing: a newer kernel may report
    /// a better one for the same disk.
    pub fn differs_from(self, other: Self) -> bool {
        self.kind != 0 && self.kind == other.kind && self.hash != other.hash
    }
}

/// The contents of the label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    pub owner: Owner,
    /// With external metadata, the data store that it describes. The data store has no room for a label of its own.
    pub data_store: StoreId,
    /// With external metadata, the store that the label was written to.
    pub metadata_store: StoreId,
}

impl Label {
    /// Writes the label into an encoded superblock.
    pub fn encode(&self, superblock: &mut [u8; METADATA_BLOCK_BYTES]) {
        let (header, body) = superblock[LABEL].split_at_mut(HEADER_BYTES);
        body.fill(0);
        let mut out = &mut body[..];
        out.put_u64(self.owner.id);
        out.put_u16(self.owner.volume);
        for store in [self.data_store, self.metadata_store] {
            out.put_u8(store.kind);
            out.put_u32(store.hash);
        }
        out.put_u8(self.owner.resource.len() as u8);
        out.put_slice(self.owner.resource.as_bytes());
        header[..4].copy_from_slice(MAGIC);
        header[4..].copy_from_slice(&crc32c::crc32c(body).to_be_bytes());
    }

    /// Reads the label of a superblock; `None` if it has none or the checksum is wrong.
    pub fn decode(superblock: &[u8]) -> Option<Self> {
        let mut input = superblock.get(LABEL)?.strip_prefix(MAGIC)?;
        if input.get_u32() != crc32c::crc32c(input) {
            return None;
        }
        let id = input.get_u64();
        let volume = input.get_u16();
        let [data_store, metadata_store] = [(); 2].map(|()| StoreId { kind: input.get_u8(), hash: input.get_u32() });
        let length = usize::from(input.get_u8());
        let resource = std::str::from_utf8(input.get(..length)?).ok()?;
        Some(Self { owner: Owner::new(id, resource, volume), data_store, metadata_store })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn version_1_as_the_daemon_wrote_it_is_read() {
        let label =
            Label::decode(include_bytes!("../../tests/golden/data/superblock-with-label-and-record.bin")).unwrap();
        assert_eq!(label.owner, Owner::new(0x9bb1_894b_83ea_1419, "data", 0));
        assert_eq!([label.data_store, label.metadata_store], [StoreId::default(); 2]);
    }

    #[test]
    fn a_label_has_the_documented_bytes() {
        let data_store = StoreId { kind: 1, hash: 0x0A0B_0C0D };
        let label = Label { owner: Owner::new(0x1122, "r0", 3), data_store, metadata_store: StoreId::default() };
        let mut block = [0; METADATA_BLOCK_BYTES];
        label.encode(&mut block);
        assert!(block[..0xF00].iter().all(|byte| *byte == 0));
        assert_eq!(&block[0xF00..0xF04], b"SMLB");
        assert_eq!(&block[0xF08..0xF20], b"\0\0\0\0\0\0\x11\x22\0\x03\x01\x0A\x0B\x0C\x0D\0\0\0\0\0\x02r0\0");
        assert_eq!(Label::decode(&[0; METADATA_BLOCK_BYTES]), None);
    }

    #[test]
    fn only_identifiers_of_one_kind_can_differ() {
        assert!(StoreId::new(1, "a").differs_from(StoreId::new(1, "b")));
        for other in [StoreId::new(1, "a"), StoreId::new(2, "b"), StoreId::default()] {
            assert!(!StoreId::new(1, "a").differs_from(other));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_label_is_read_back_unless_a_bit_has_changed(id: u64, name in ".{0,300}", volume: u16, at in LABEL) {
            let data_store = StoreId::new(1, &name);
            let metadata_store = StoreId::new(2, "metadata");
            let label = Label { owner: Owner::new(id, &name, volume), data_store, metadata_store };
            let mut block = [0xFF; METADATA_BLOCK_BYTES];
            label.encode(&mut block);
            prop_assert_eq!(Label::decode(&block), Some(label));
            block[at] ^= 1;
            prop_assert_eq!(Label::decode(&block), None);
        }

        #[test]
        fn any_bytes_with_a_correct_checksum_can_be_decoded(body in prop::collection::vec(any::<u8>(), 248)) {
            let block = [&[0; 0xF00][..], MAGIC, &crc32c::crc32c(&body).to_be_bytes(), &body].concat();
            let id = Label::decode(&block).map(|label| label.owner.id.to_be_bytes());
            prop_assert!(id.is_none_or(|id| id == body[..8]));
        }
    }
}
