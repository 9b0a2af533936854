//! The requests that a stopped resource has left on a hung disk.
//!
//! They cannot be cancelled, so the resource's thread stays behind with their buffers. Their descriptors keep the disk
//! locked, so no attach, in this process or another, precedes their completion.

use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shimai_io::clock;
use shimai_io::ring::Ring;

/// The time for the cancelled socket operations to end, which frees the resource's ports.
const CANCEL_TIME: Duration = Duration::from_millis(250);
const WAIT_TIME: Duration = Duration::from_secs(60);

static BUSY_DISKS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

fn busy_disks() -> MutexGuard<'static, Vec<PathBuf>> {
    BUSY_DISKS.lock()
}

/// True if a stopped resource still has requests on this disk. A caller can then avoid waiting for its lock.
pub fn has_abandoned_requests(disk: &Path) -> bool {
    busy_disks().iter().any(|busy| busy == disk)
}

/// The ring of a stopped resource, and the disks on which it has requests.
pub(crate) struct AbandonedRequests {
    ring: Ring,
    disks: Vec<PathBuf>,
}

impl AbandonedRequests {
    pub(crate) fn new(mut ring: Ring, disks: Vec<PathBuf>) -> Self {
        busy_disks().extend(disks.iter().cloned());
        ring.shut_down(CANCEL_TIME);
        Self { ring, disks }
    }

    /// Blocks until the disks have completed the requests.
    pub(crate) fn wait(mut self) {
        while !self.ring.shut_down(WAIT_TIME) {
            // A ring that has failed returns at once.
            clock::pause(CANCEL_TIME);
        }
        drop(self.ring);
        busy_disks().retain(|busy| !self.disks.contains(busy));
    }
}
