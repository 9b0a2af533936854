//! What tortures have in common: disks that lose what was not flushed, a client that knows what it was promised, and the faults.
//!
//! ```text
//! client, promises ─ NBD ─▶ shimaid, or a kernel's DRBD ─▶ FUSE: disk ─▶ platter, in memory
//! ```
//!
//! Killing a daemon leaves all that it has written in the kernel, so no other test of real processes would miss a flush.

pub(crate) mod client;
pub(crate) mod disk;
pub(crate) mod faketime;
pub(crate) mod faults;
mod platter;
mod promises;

/// Bytes that a disk writes whole or not at all.
const SECTOR: usize = 512;

/// Lets others run for a moment. Clients rest between requests, and faults last; no test waits for anything by this.
#[expect(clippy::disallowed_methods, reason = "a client that rests is what is wanted here")]
pub(crate) fn pause(time: std::time::Duration) {
    std::thread::sleep(time);
}

/// A number from the environment.
pub(crate) fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text:?} is no number")))
}
