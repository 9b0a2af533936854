//! The status of the block checksums of one copy.

use serde::{Deserialize, Serialize};

/// What the checksums have found on this node's disk of a volume. A block has 4 KiB.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChecksumStatus {
    /// The volume's number.
    pub volume: u16,
    /// The damaged blocks that were rewritten from another copy since the resource came up.
    pub healed_blocks: u64,
    /// The unverified blocks that were rewritten from another copy. An interrupted write causes that too.
    pub corrected_blocks: u64,
    /// The blocks that were served or resynced although no checksum and no other copy confirmed them.
    pub unverified_blocks: u64,
    /// The blocks whose stored checksums were found damaged since the resource came up. Other copies confirm them again.
    pub lost_checksums: u64,
    /// The blocks that are damaged now, and that no copy could heal. A read of one fails.
    pub bad_blocks: u64,
    /// The byte offsets of the first bad blocks.
    pub bad_offsets: Vec<u64>,
    /// The unverified blocks that differ from a copy that is in sync. `verify` lists them for `repair`.
    pub undecided_blocks: u64,
    /// True from the creation of an empty table until the end of its first scrub.
    pub is_table_new: bool,
    /// True while any scrub or healing is running or queued.
    pub is_busy: bool,
    /// The progress of the running scrub of the whole disk.
    pub scrub_percent: Option<u8>,
    /// When the last scrub of the whole disk ended, in seconds since 1970.
    pub scrubbed_at_s: Option<u64>,
    /// The most bytes of data that a table on a `checksum-disk` covers. Any other table grows with its disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub covered_bytes: Option<u64>,
}
