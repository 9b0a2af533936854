//! Keeps a point-in-time image of a volume: a write is held until a thread has saved the data that it replaces.
//!
//! ```text
//!   a write ── needed and not saved? ──► held ──► thread: ImageStore::save ──► to the disk
//! ```
//!
//! Invariants: the thread does no I/O until the writes from before the image have completed. It runs one job at a time,
//! so an unsaved granule cannot change while it is being read. A long operation, such as a trim, is saved in turns with
//! all other work. A failure or a long delay ends the image, and never fails a write.
//!
//! `checkpoint_image`, `snapshot_copy` and `snapshot_layer` decide where the saved data goes.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

use shimai_io::clock;
use shimai_model::ids::{RequestId, Ticket};
use shimai_model::time::{Instant, earlier};
use shimai_nbd::Reply;
use shimai_nbd::session::CommandKind;
use shimai_replica::action::DiskOperation;
use shimai_replica::checkpoints::{Changes, GRANULE_BYTES};
use shimai_replica::settings::Settings;

use super::copy_position::Pace;

/// The amount that is read from the disk at a time when saving data.
pub(super) const PIECE_BYTES: u64 = 16 * GRANULE_BYTES;

/// The most that a short operation replaces: the largest write, with a partial granule at its edges.
const SHORT_BYTES_MAX: u64 = PIECE_BYTES + GRANULE_BYTES;

/// The longest that a write waits for its old data to be saved.
const SHORT_HOLD_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest that a large trim or write-zeroes waits for its old data to be saved. Linux's NBD client gives up after
/// 30 s.
const LONG_HOLD_TIMEOUT: Duration = Duration::from_secs(20);

/// Where an image's thread puts the old data.
pub(super) trait ImageStore {
    /// Saves up to [`PIECE_BYTES`] of whole granules, unless they are saved already. Returns whether that took any I/O.
    fn save(&mut self, piece: Range<u64>) -> io::Result<bool>;

    /// Runs an NBD command on the image.
    fn execute(&mut self, command: CommandKind) -> io::Result<Reply>;

    /// Whether the store saves the whole volume, through [`Self::save_next`].
    fn saves_everything(&self) -> bool {
        false
    }

    /// Saves a piece that no write has asked for, and reads at most `piece_bytes` for it. Returns false once everything is saved.
    fn save_next(&mut self, _piece_bytes: u64) -> io::Result<bool> {
        Ok(false)
    }
}

/// Whether an operation replaces at most [`SHORT_BYTES_MAX`]. Each class has its own queue, and is saved in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Length {
    Short,
    Long,
}

impl Length {
    fn of(bytes: &Range<u64>) -> Self {
        if bytes.end - bytes.start <= SHORT_BYTES_MAX { Self::Short } else { Self::Long }
    }
}

/// A result from the image's thread.
pub(crate) enum ImageResult {
    /// The old data of the oldest held operation of that length is saved, so the operation can proceed.
    Saved(Length),
    /// The whole volume is saved, and the thread has exited.
    Complete,
    Replied(RequestId, Reply),
    Failed(io::Error),
}

enum ImageJob {
    Begin,
    Save(Range<u64>),
    Command(RequestId, CommandKind),
}

/// The event loop's state for the image of one volume.
pub(crate) struct Image {
    pub(crate) bytes: u64,
    needed: Changes,
    saved: Changes,
    /// The offset below which the thread has saved everything.
    progress: Arc<AtomicU64>,
    /// The disk operations that were in flight when the image began and have not completed.
    in_flight: BTreeSet<Ticket>,
    /// The held operations, indexed by [`Length`].
    held: [VecDeque<(Instant, Ticket, DiskOperation)>; 2],
    pub(crate) pending_requests: BTreeSet<RequestId>,
    jobs: mpsc::Sender<ImageJob>,
}

impl Image {
    /// Creates an image of the `needed` blocks and starts its thread, which exits when the image is dropped.
    pub(super) fn begin<S: ImageStore>(
        (bytes, needed): (u64, Changes),
        open_store: impl FnOnce() -> io::Result<S> + Send + 'static,
        in_flight: BTreeSet<Ticket>,
        report: impl Fn(ImageResult) + Send + 'static,
    ) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel();
        let (held, pending_requests, progress) = Default::default();
        let image =
            Self { bytes, needed, saved: Changes::new(bytes), progress, in_flight, held, pending_requests, jobs };
        std::thread::Builder::new().name("image".into()).spawn(move || {
            // The store is closed before the last report, whose receiver may rename or remove its file.
            match open_store().and_then(|store| run(store, &queue, &report)) {
                Ok(true) => report(ImageResult::Complete),
                Ok(false) => {}
                Err(error) => report(ImageResult::Failed(error)),
            }
        })?;
        if image.in_flight.is_empty() {
            image.send(ImageJob::Begin);
        }
        Ok(image)
    }

    /// Lets the writes below the offset in `progress` pass, which the store advances.
    pub(super) fn with_progress(self, progress: Arc<AtomicU64>) -> Self {
        Self { progress, ..self }
    }

    /// Records the successful completion of an operation on any disk.
    pub(crate) fn on_completed(&mut self, ticket: Ticket) {
        if self.in_flight.remove(&ticket) && self.in_flight.is_empty() {
            self.send(ImageJob::Begin);
        }
    }

    /// Returns the operation if it can go to the disk now. Otherwise holds it until the data that it overwrites is
    /// saved.
    pub(crate) fn admit(&mut self, now: Instant, ticket: Ticket, operation: DiskOperation) -> Option<DiskOperation> {
        let Some(bytes) = operation.changed_data().map(|bytes| whole_granules(bytes, self.bytes)) else {
            return Some(operation);
        };
        if bytes.end <= self.progress.load(Ordering::Acquire)
            || self.needed.within(bytes.clone()).all(|part| self.saved.covers(part))
        {
            return Some(operation);
        }
        self.held[Length::of(&bytes) as usize].push_back((now, ticket, operation));
        self.send(ImageJob::Save(bytes));
        None
    }

    pub(crate) fn on_saved(&mut self, length: Length) -> (Ticket, DiskOperation) {
        let (_, ticket, operation) = self.held[length as usize].pop_front().expect("every saved range was requested");
        self.saved.mark(operation.changed_data().expect("only operations that change data are held"));
        (ticket, operation)
    }

    pub(crate) fn held_tickets(&self) -> impl Iterator<Item = Ticket> {
        self.held.iter().flatten().map(|(_, ticket, _)| *ticket)
    }

    /// Removes the held operations, when the image ends.
    pub(crate) fn take_held(&mut self) -> Vec<(Ticket, DiskOperation)> {
        self.held.iter_mut().flat_map(std::mem::take).map(|(_, ticket, operation)| (ticket, operation)).collect()
    }

    /// When a held operation will have waited too long. `limit` comes from [`hold_limit`].
    pub(crate) fn deadline(&self, limit: Duration) -> Option<Instant> {
        let of = |length: Length, timeout: Duration| {
            self.held[length as usize].front().map(|(since, ..)| *since + timeout.min(limit))
        };
        earlier(of(Length::Short, SHORT_HOLD_TIMEOUT), of(Length::Long, LONG_HOLD_TIMEOUT))
    }

    pub(crate) fn submit_command(&mut self, id: RequestId, command: CommandKind) {
        self.pending_requests.insert(id);
        self.send(ImageJob::Command(id, command));
    }

    fn send(&self, job: ImageJob) {
        // If the thread has exited, it has already reported why.
        let _ = self.jobs.send(job);
    }
}

/// Returns how long the settings let any operation be held: half of each timeout that would drop the disk or the
/// connection.
pub(crate) fn hold_limit(settings: &Settings) -> Duration {
    let disks = settings.volumes.iter().map(|volume| volume.disk_timeout);
    let all = disks.chain(settings.peers.iter().map(|peer| peer.timeout * peer.ko_count));
    all.filter(|limit| !limit.is_zero()).map(|limit| limit / 2).fold(LONG_HOLD_TIMEOUT, Duration::min)
}

/// Expands a byte range to granule boundaries, clamped to `end`.
pub(super) fn whole_granules(bytes: Range<u64>, end: u64) -> Range<u64> {
    (bytes.start - bytes.start % GRANULE_BYTES).min(end)..bytes.end.next_multiple_of(GRANULE_BYTES).min(end)
}

/// The jobs that the thread has received and not finished.
#[derive(Default)]
struct Backlog {
    short: VecDeque<Range<u64>>,
    long: VecDeque<Range<u64>>,
    commands: VecDeque<(RequestId, CommandKind)>,
}

impl Backlog {
    fn is_empty(&self) -> bool {
        self.short.is_empty() && self.long.is_empty() && self.commands.is_empty()
    }

    /// Saves all short operations and one piece of a long one, and runs one command, so that none of them starves.
    ///
    /// Returns whether the short ones took any I/O.
    fn take_turn(&mut self, store: &mut impl ImageStore, report: &impl Fn(ImageResult)) -> io::Result<bool> {
        let mut has_saved = false;
        for mut bytes in self.short.drain(..) {
            while !bytes.is_empty() {
                has_saved |= store.save(split_off_piece(&mut bytes))?;
            }
            report(ImageResult::Saved(Length::Short));
        }
        if let Some(bytes) = self.long.front_mut() {
            while !bytes.is_empty() && !store.save(split_off_piece(bytes))? {}
            if bytes.is_empty() {
                self.long.pop_front();
                report(ImageResult::Saved(Length::Long));
            }
        }
        if let Some((id, command)) = self.commands.pop_front() {
            report(ImageResult::Replied(id, store.execute(command)?));
        }
        Ok(has_saved)
    }
}

fn split_off_piece(bytes: &mut Range<u64>) -> Range<u64> {
    let piece = bytes.start..bytes.end.min(bytes.start + PIECE_BYTES);
    bytes.start = piece.end;
    piece
}

/// The thread's main loop. Returns true when the whole volume is saved, and false when the image was dropped.
fn run(
    mut store: impl ImageStore,
    queue: &mpsc::Receiver<ImageJob>,
    report: &impl Fn(ImageResult),
) -> io::Result<bool> {
    let mut has_begun = false;
    let mut backlog = Backlog::default();
    let mut pace = Pace::new();
    loop {
        let has_work = has_begun && (store.saves_everything() || !backlog.is_empty());
        match if has_work { queue.try_recv() } else { queue.recv().map_err(TryRecvError::from) } {
            Ok(ImageJob::Begin) => has_begun = true,
            Ok(ImageJob::Save(bytes)) if Length::of(&bytes) == Length::Short => backlog.short.push_back(bytes),
            Ok(ImageJob::Save(bytes)) => backlog.long.push_back(bytes),
            Ok(ImageJob::Command(id, command)) => backlog.commands.push_back((id, command)),
            Err(TryRecvError::Disconnected) => return Ok(false),
            Err(TryRecvError::Empty) => {
                let began = clock::now();
                if backlog.take_turn(&mut store, report)? {
                    pace.on_saved(began, clock::now());
                }
                if store.saves_everything() && backlog.long.is_empty() {
                    let began = clock::now();
                    if !store.save_next(pace.piece_bytes)? {
                        return Ok(true);
                    }
                    pace.on_piece(began, clock::now());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use shimai_replica::action::Area;

    use super::*;

    /// Records the pieces that it is asked to save.
    #[derive(Default)]
    struct RecordingStore(Vec<Range<u64>>);

    impl ImageStore for RecordingStore {
        fn save(&mut self, piece: Range<u64>) -> io::Result<bool> {
            self.0.push(piece);
            Ok(true)
        }

        fn execute(&mut self, _: CommandKind) -> io::Result<Reply> {
            Ok(Reply::Done)
        }
    }

    #[test]
    fn a_write_and_a_read_do_not_wait_for_an_earlier_trim() {
        let mut backlog = Backlog::default();
        let mut store = RecordingStore::default();
        let results = RefCell::new(Vec::new());
        let report = |result| {
            results.borrow_mut().push(match result {
                ImageResult::Saved(length) => Some(length),
                _ => None,
            });
        };
        backlog.long.push_back(0..64 * PIECE_BYTES);
        backlog.take_turn(&mut store, &report).unwrap();
        backlog.short.push_back(1 << 30..(1 << 30) + GRANULE_BYTES);
        backlog.commands.push_back((RequestId(1), CommandKind::Flush));
        backlog.take_turn(&mut store, &report).unwrap();
        assert_eq!((results.take(), store.0.len()), (vec![Some(Length::Short), None], 3));
        while !backlog.is_empty() {
            backlog.take_turn(&mut store, &report).unwrap();
        }
        assert_eq!(results.take(), [Some(Length::Long)]);
        assert_eq!(store.0.iter().map(|piece| piece.end - piece.start).sum::<u64>(), 64 * PIECE_BYTES + GRANULE_BYTES);
    }

    #[test]
    fn a_trim_may_be_held_longer_than_a_write_but_not_beyond_the_configured_limit() {
        let everything = (1 << 30, Changes::new(0));
        let now = Instant::default();
        // The operation in flight never completes, so nothing is saved.
        let mut image = Image::begin(everything, || Ok(RecordingStore::default()), [Ticket(0)].into(), drop).unwrap();
        let zero = |bytes| DiskOperation::Zero { area: Area::Data, offset: 0, bytes, unmap: true, fua: false };
        assert!(image.admit(now, Ticket(1), zero(64 << 20)).is_none());
        assert_eq!(image.deadline(Duration::MAX), Some(now + LONG_HOLD_TIMEOUT));
        assert_eq!(image.deadline(Duration::from_secs(1)), Some(now + Duration::from_secs(1)));
        assert!(image.admit(now, Ticket(2), zero(4096)).is_none());
        assert_eq!(image.deadline(Duration::MAX), Some(now + SHORT_HOLD_TIMEOUT));
        assert_eq!((image.take_held().len(), image.deadline(Duration::MAX)), (2, None));
    }
}
