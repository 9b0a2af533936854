//! Shares the memory for checksum tables among the volumes of a daemon.
//!
//! A volume may use all memory that the others leave, and always an equal share. Each volume computes its own limit from
//! time to time, so the sum can exceed the total until the others have done the same.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// By default the caches take up to a sixteenth of the memory. With 32 GiB, that covers 1.75 TiB of data.
const MEMORY_DIVISOR: u64 = 16;
const DEFAULT_BYTES_MIN: u64 = 16 << 20;

static TOTAL_BYTES: LazyLock<AtomicU64> = LazyLock::new(|| {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    default_bytes(&read("/proc/meminfo"), &read("/sys/fs/cgroup/memory.max")).into()
});
static USED_BYTES: AtomicU64 = AtomicU64::new(0);
static VOLUMES: AtomicU64 = AtomicU64::new(0);

/// Sets the memory for the caches of all volumes that have no size of their own.
pub fn set_checksum_cache_bytes(bytes: u64) {
    TOTAL_BYTES.store(bytes, Relaxed);
}

fn default_bytes(meminfo: &str, container_limit: &str) -> u64 {
    let total =
        meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse().ok());
    let limits = [total.map(|kibibytes: u64| kibibytes * 1024), container_limit.trim().parse().ok()];
    (limits.into_iter().flatten().min().unwrap_or(0) / MEMORY_DIVISOR).max(DEFAULT_BYTES_MIN)
}

fn limit(total: u64, used_by_others: u64, volumes: u64) -> u64 {
    total.saturating_sub(used_by_others).max(total / volumes)
}

/// One volume's part of the memory.
#[derive(Debug)]
pub(super) struct CacheShare {
    used: u64,
}

impl CacheShare {
    pub(super) fn join() -> Self {
        VOLUMES.fetch_add(1, Relaxed);
        Self { used: 0 }
    }

    /// Publishes the size of the volume's cache, and returns its limit.
    pub(super) fn update(&mut self, used: u64) -> u64 {
        let before = std::mem::replace(&mut self.used, used);
        let others = USED_BYTES.fetch_add(used.wrapping_sub(before), Relaxed) - before;
        limit(TOTAL_BYTES.load(Relaxed), others, VOLUMES.load(Relaxed))
    }
}

impl Drop for CacheShare {
    fn drop(&mut self) {
        USED_BYTES.fetch_sub(self.used, Relaxed);
        VOLUMES.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_follows_the_smaller_of_machine_and_container() {
        let meminfo = "MemTotal:       33554432 kB\nMemFree: 1 kB\n";
        assert_eq!(default_bytes(meminfo, "max\n"), 2 << 30);
        assert_eq!(default_bytes(meminfo, "1073741824\n"), 64 << 20);
        assert_eq!(default_bytes("", ""), DEFAULT_BYTES_MIN);
    }

    #[test]
    fn a_volume_gets_the_unused_memory_and_at_least_an_equal_share() {
        assert_eq!([0, 30, 100, 120].map(|others| limit(100, others, 4)), [100, 70, 25, 25]);
    }
}
