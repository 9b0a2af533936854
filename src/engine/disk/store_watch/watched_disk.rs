//! The periodic check of one disk. It runs on a shared thread, and passes each call that waits for the disk to a thread of that disk.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak, mpsc};

use shimai_io::block_file::BlockFile;
use shimai_io::clock;
use shimai_io::on_demand::{OnDemandThread, Worker};
use shimai_replica::store::StoreUse;

use super::shared_thread::INTERVAL;
use super::stores::Stores;
use super::{Found, StoreFinding};

/// How often the superblock is read after its file was last changed. Timestamps are coarse, so once is not enough; after
/// that an idle disk is left alone.
const READS_AFTER_CHANGE: u32 = 2;

/// See `StoreWatch::start`.
type Report = Arc<dyn Fn(StoreFinding) -> bool + Send + Sync>;

/// What both threads use.
struct Shared {
    stores: Weak<Stores>,
    report: Report,
    /// True from the queueing of a read until its end. A hung disk therefore has only one.
    is_reading: AtomicBool,
}

impl Shared {
    fn report(&self, found: Found) -> bool {
        (self.report)(StoreFinding { stores: self.stores.clone(), found })
    }
}

/// The state of one disk's checks. They begin with the first use, when the machine has found the superblock.
pub(super) struct WatchedDisk {
    shared: Arc<Shared>,
    pub(super) own_thread: OnDemandThread<DiskWorker>,
    /// A loop device does not notice that its file was truncated, so its superblock is read in every check.
    is_loop_device: bool,
    used: Option<StoreUse>,
    /// True if the next check is skipped, because the metadata write that follows a new use may not be done.
    is_use_new: bool,
    has_denied_readers: bool,
    /// The change time of the superblock's file, in seconds and nanoseconds.
    last_change: Option<(i64, i64)>,
    reads_left: u32,
    reported_warning: Option<String>,
}

impl WatchedDisk {
    pub(super) fn new(stores: Weak<Stores>, is_loop_device: bool, report: Report) -> Self {
        let shared = Arc::new(Shared { stores, report, is_reading: AtomicBool::new(false) });
        Self {
            own_thread: OnDemandThread::new("store-read".to_owned(), DiskWorker(Arc::clone(&shared))),
            shared,
            is_loop_device,
            used: None,
            is_use_new: false,
            has_denied_readers: false,
            last_change: None,
            reads_left: 0,
            reported_warning: None,
        }
    }

    pub(super) fn set_use(&mut self, used: StoreUse) {
        (self.used, self.is_use_new) = (Some(used), true);
        // The first use proves that the files have valid metadata, and were not named by mistake.
        self.deny_other_readers();
    }

    /// Checks the stores once. What fails for the lack of a thread, or cannot be reported, is repeated by the next call.
    pub(super) fn check(&mut self) {
        let is_use_new = std::mem::take(&mut self.is_use_new);
        let Some(used) = self.used.filter(|_| !is_use_new) else { return };
        self.deny_other_readers();
        let Some(stores) = self.shared.stores.upgrade() else { return };
        let file = stores.with_superblock();
        let change = nix::sys::stat::fstat(file.descriptor()).ok().map(|it| (it.st_ctime, it.st_ctime_nsec));
        let has_changed = std::mem::replace(&mut self.last_change, change) != change && !file.is_block_device();
        // An unplugged device reports size 0 but keeps its data. Marked as truncated, it would be overwritten when it
        // returns, so its failure is left to the data path.
        let size_of = |file: &BlockFile| file.measure_size().ok().filter(|it| *it > 0 || !file.is_block_device());
        let truncation = stores.truncation(used, size_of);
        let warning = stores.path_warning();
        drop(stores);

        if warning != self.reported_warning && self.shared.report(Found::Path(warning.clone())) {
            self.reported_warning = warning;
        }
        if has_changed || self.is_loop_device {
            self.reads_left = READS_AFTER_CHANGE;
        }
        match truncation {
            Some(damage) => _ = self.shared.report(Found::Damage(damage, used)),
            None => self.read_superblock(used),
        }
    }

    fn deny_other_readers(&mut self) {
        self.has_denied_readers = self.has_denied_readers || self.queue(Job::DenyOtherReaders);
    }

    fn read_superblock(&mut self, used: StoreUse) {
        if self.reads_left == 0 || self.shared.is_reading.swap(true, Ordering::SeqCst) {
            return;
        }
        if self.queue(Job::ReadSuperblock(used)) {
            self.reads_left -= 1;
        } else {
            self.shared.is_reading.store(false, Ordering::SeqCst);
        }
    }

    fn queue(&mut self, job: Job) -> bool {
        self.own_thread.queue().is_ok_and(|queue| queue.send(job).is_ok())
    }
}

/// A call that waits for the disk.
pub(super) enum Job {
    DenyOtherReaders,
    ReadSuperblock(StoreUse),
}

pub(super) struct DiskWorker(Arc<Shared>);

impl Worker for DiskWorker {
    type Job = Job;

    fn on_job(&mut self, job: Job, _: &mpsc::Receiver<Job>) {
        let Self(shared) = self;
        let Some(stores) = shared.stores.upgrade() else { return };
        match job {
            Job::DenyOtherReaders => {
                std::iter::once(&stores.data).chain(&stores.metadata).for_each(BlockFile::deny_other_readers);
            }
            Job::ReadSuperblock(used) => {
                let found = stores.lost_superblock(used).map(|damage| Found::Damage(damage, used));
                drop(stores);
                // An idle disk is not read again, so the finding must not get lost.
                while found.clone().is_some_and(|found| !shared.report(found)) && shared.stores.strong_count() > 0 {
                    clock::pause(INTERVAL);
                }
                shared.is_reading.store(false, Ordering::SeqCst);
            }
        }
    }
}
