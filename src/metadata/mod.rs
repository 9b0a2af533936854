//! DRBD's on-disk metadata formats, v08 (DRBD 8.4) and v09 (DRBD 9), without I/O.
//!
//! Besides data, a disk has one *superblock* ([`superblock`]), a ring of *activity records* ([`activity_record`]) and
//! one *bitmap* with a slot per peer ([`bitmap_page`]); [`layout`] gives their positions. [`apply`] applies the
//! activity log to the bitmap after a crash, [`dump`] reads and writes the text of `drbdmeta dump-md`, and [`probe`]
//! detects other data on a device.
//!
//! Superblock and activity log are big-endian, the bitmap is little-endian. In DRBD only activity records have a checksum.
//!
//! Other modules access devices, track hot extents (`activity_log`), count bits (`bitmap`) and interpret generation
//! identifiers (`generation`).

pub mod activity_record;
pub mod apply;
pub mod bitmap_page;
pub mod disk_record;
pub mod dump;
pub mod flags;
pub mod label;
pub mod layout;
pub mod probe;
pub mod scrub_record;
pub mod superblock;

/// Bytes in every unit of metadata: superblock, activity record, bitmap page.
pub const METADATA_BLOCK_BYTES: usize = 4096;
