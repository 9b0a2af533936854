//! Renews the marker of a running restore, so that the marker of a killed one can expire soon.
//!
//! Each renewal writes a new name, because a write-once bucket replaces no object. The previous marker stays until the next
//! renewal, because a listing may miss both a file that is added and one that is removed while it runs.

use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use super::names::RestoreMarker;
use super::store::{MarkerStore, RESTORE_MARKER_SECONDS};

/// Several renewals in a row may fail. Their requests count as progress, so this must exceed the default stall timeout.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(RESTORE_MARKER_SECONDS / 6);

/// Keeps `--keep` from deleting a backup until this value is dropped.
pub(super) struct RestoreLease {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl RestoreLease {
    /// Writes the first marker, and starts a thread that renews it at each `interval`.
    pub(super) fn acquire(store: Box<dyn MarkerStore>, first: RestoreMarker, interval: Duration) -> io::Result<Self> {
        let mut markers = Markers { store, next: first, written: VecDeque::new() };
        markers.write_next()?;
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::Builder::new().name("restore-lease".into()).spawn(move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                // The last marker is valid for several intervals.
                let _ = markers.write_next();
            }
        })?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for RestoreLease {
    fn drop(&mut self) {
        // The thread removes its markers as it ends, also after a panic.
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// The markers of one restore.
struct Markers {
    store: Box<dyn MarkerStore>,
    next: RestoreMarker,
    /// The oldest comes first.
    written: VecDeque<RestoreMarker>,
}

impl Markers {
    fn write_next(&mut self) -> io::Result<()> {
        let marker = self.next;
        self.next.random = marker.random.wrapping_add(1);
        self.store.mark_restoring(marker)?;
        self.written.push_back(marker);
        self.keep_newest(2);
        Ok(())
    }

    fn keep_newest(&mut self, count: usize) {
        let surplus = self.written.len().saturating_sub(count);
        for marker in self.written.drain(..surplus) {
            // A marker that stays expires.
            let _ = self.store.unmark_restoring(marker);
        }
    }
}

impl Drop for Markers {
    fn drop(&mut self) {
        self.keep_newest(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::BackupId;

    /// Sends the number of each written marker, and the negated number of each removed one. The second write fails.
    struct RecordingStore(Sender<i64>);

    impl MarkerStore for RecordingStore {
        fn mark_restoring(&self, marker: RestoreMarker) -> io::Result<()> {
            if marker.random == 2 {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.0.send(marker.random.into()).map_err(io::Error::other)
        }

        fn unmark_restoring(&self, marker: RestoreMarker) -> io::Result<()> {
            self.0.send(-i64::from(marker.random)).map_err(io::Error::other)
        }
    }

    #[test]
    fn lease_is_renewed_without_a_gap_after_a_failed_write_and_leaves_no_marker() {
        let (sender, changes) = mpsc::channel();
        let first = RestoreMarker { backup: BackupId::untagged(1), random: 1 };
        let lease = RestoreLease::acquire(Box::new(RecordingStore(sender)), first, Duration::ZERO).unwrap();
        let start = Vec::from_iter(changes.iter().take(6));
        drop(lease);
        assert_eq!(start, [1, 3, 4, -1, 5, -3]);
        assert_eq!(start.into_iter().chain(changes.try_iter()).sum::<i64>(), 0);
    }
}
