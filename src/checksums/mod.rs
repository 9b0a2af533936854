//! Block checksums of one disk: a CRC-32C for every 4 KiB of data, checked on every read.
//!
//! ```text
//!   replica ── Request ──► Layer ── Io ──► | data | region map | table |
//! ```
//!
//! Checksums are written lazily. The region map names the regions whose table may lag behind the data, and after a crash
//! their checksums are only hints. `docs/dev/checksums.md` has the rules, whose numbers the comments use.
//!
//! | Module | Responsible for |
//! |---|---|
//! | `format` | The anchor, the region map and the table as bytes |
//! | `table` | The table of an attached disk: its cache, and the order of its writes |
//! | `layer` | Reads, writes and amendments, each as a job |
//! | `offline` | Reading and writing the table of a disk that is not attached |
//!
//! This module knows no peers or roles. `replica` stores the anchor and heals damaged blocks.

mod format;
mod interface;
mod layer;
mod offline;
mod table;
#[cfg(test)]
mod tests;

pub use format::anchor::{Anchor, OWN_DISK_OFFSET};
pub use format::entry::{Entry, Verdict, ZERO_CRC, block_crc};
pub use format::geometry::{Geometry, usable_bytes_for};
pub use format::map::starts_with_map;
pub use interface::{Amendment, ChecksumOptions, Finding, Notice};
pub use interface::{Io, IoFailed, IoId, Outcome, Request, blocks_of};
pub use layer::Layer;
pub use offline::{TableReader, TableWriter};
pub use table::MoveStage;
