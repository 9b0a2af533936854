//! The crash rig shared by the torture tests: disks that lose unflushed data, a verifying client, and the faults.
//!
//! ```text
//! client, legal_contents ─ NBD ─▶ shimaid, or a kernel's DRBD ─▶ FUSE: disk ─▶ volatile_media
//! ```
//!
//! A killed daemon's writes survive in the kernel, so no other test with real processes would detect a missing flush.

pub(crate) mod client;
pub(crate) mod disk;
pub(crate) mod faketime;
pub(crate) mod faults;
mod legal_contents;
mod volatile_media;

/// The disk's atomic write size in bytes.
const SECTOR: usize = 512;

/// Sleeps, to pace clients and time faults. Tests do not use it to wait for a condition.
#[expect(clippy::disallowed_methods, reason = "the client is meant to pause here")]
pub(crate) fn pause(time: std::time::Duration) {
    std::thread::sleep(time);
}

/// Returns the number in the environment variable `name`, or `default`.
pub(crate) fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name)
        .map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text:?} is not a number")))
}
