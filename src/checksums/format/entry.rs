//! What the table knows about one block.

use shimai_model::units::BLOCK_BYTES;
use shimai_model::zeroes::is_zero;

/// The checksum of a block of zeroes.
pub const ZERO_CRC: u32 = 0x98F9_4189;

/// The checksum of one block: the CRC-32C of its last 4 bytes and then the others. A short block is padded with zeroes.
///
/// In plain order, all versions of a block that ends with its own CRC-32C, such as an ext4 extent block, would have the
/// same checksum.
#[must_use]
pub fn block_crc(block: &[u8]) -> u32 {
    if is_zero(block) {
        return ZERO_CRC;
    }
    if block.len() < BLOCK_BYTES as usize {
        let mut padded = block.to_vec();
        padded.resize(BLOCK_BYTES as usize, 0);
        return block_crc(&padded);
    }
    let (others, last) = block.split_at(block.len() - 4);
    crc32c::crc32c_append(crc32c::crc32c(last), others)
}

/// The table's entry for one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// The block has no checksum.
    Unknown,
    /// The checksum from before a crash. An interrupted write may have changed the block.
    Hint(u32),
    /// The checksum that the block must have.
    Sure(u32),
    /// The block is damaged. Holds the checksum of the right data, or 0 if that is not known.
    Bad(u32),
}

/// The result of checking a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The block matches its checksum.
    Good,
    /// This disk alone cannot decide whether the block is right.
    Unverified,
    /// The block must not be used.
    Damaged,
}

impl Entry {
    /// The hint of a block whose entry is lost. It only shows that the block is unused since the attach.
    pub const LOST_HINT: Self = Self::Hint(0);

    /// The entry of data with this checksum that a resync has sent unverified. It is a hint that never matches, so releases
    /// that do not know it treat the block as unverified.
    #[must_use]
    pub fn adopted(crc: u32) -> Self {
        Self::Hint(!crc)
    }

    /// The verdict for data with this checksum.
    #[must_use]
    pub fn verdict(self, crc: u32) -> Verdict {
        match self {
            Self::Sure(expected) | Self::Hint(expected) if expected == crc => Verdict::Good,
            Self::Unknown | Self::Hint(_) => Verdict::Unverified,
            Self::Sure(_) | Self::Bad(_) => Verdict::Damaged,
        }
    }

    /// True if a hole at this block may be skipped unread. A lost write can look like a hole.
    #[must_use]
    pub fn allows_hole(self) -> bool {
        matches!(self, Self::Unknown | Self::Sure(ZERO_CRC) | Self::Hint(ZERO_CRC))
    }

    /// True if the block is known to be damaged.
    #[must_use]
    pub fn is_bad(self) -> bool {
        matches!(self, Self::Bad(_))
    }

    /// The entry with which an unreadable block is reported (rule 8). A hint is left out, because a stale copy matches it too.
    #[must_use]
    pub fn after_read_error(self) -> Self {
        match self {
            Self::Sure(expected) | Self::Bad(expected) => Self::Bad(expected),
            Self::Hint(_) | Self::Unknown => Self::Bad(0),
        }
    }

    /// The entry of a block that may have been written since the entry was stored (rule 4).
    pub(crate) fn after_crash(self) -> Self {
        if let Self::Sure(crc) = self { Self::Hint(crc) } else { self }
    }

    /// The entry of a block whose region has lost a table write (rule 5).
    pub(crate) fn after_table_damage(self) -> Self {
        if self.is_bad() { self } else { Self::Unknown }
    }

    /// The entry of block `index` in a region that has no table, and begins with `zero_blocks` blocks of zeroes.
    pub(crate) fn blank(index: u64, zero_blocks: u16) -> Self {
        if index < u64::from(zero_blocks) { Self::Sure(ZERO_CRC) } else { Self::Unknown }
    }
}
