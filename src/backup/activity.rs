//! Counts the pieces of I/O that the backups of this process have completed, so that a hang can be detected.

use std::sync::atomic::{AtomicU64, Ordering};

static COUNT: AtomicU64 = AtomicU64::new(0);

/// A number that rises for as long as a backup makes progress.
pub(crate) fn count() -> u64 {
    COUNT.load(Ordering::Relaxed)
}

pub(super) fn record() {
    COUNT.fetch_add(1, Ordering::Relaxed);
}
