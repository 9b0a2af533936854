//! Real daemons on disks that lose what was not flushed (`cargo xtask torture`).
//!
//! ```text
//! client, promises ─ NBD ─▶ shimaid ─ io_uring ─▶ FUSE: disk ─▶ platter, in memory
//! random: a cluster, one fault after the other          exhaustive: a pair, three requests, power lost at each flush
//! ```
//!
//! Killing a daemon leaves all that it has written in the kernel, so no other test of real processes would miss a flush.

mod client;
mod disk;
mod exhaustive;
mod platter;
mod promises;
mod random;

/// Bytes that a disk writes whole or not at all.
const SECTOR: usize = 512;
