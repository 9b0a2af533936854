//! Disk calls: each file has its own pool of threads, so a hung disk delays neither the loop nor another disk.
//!
//! The only call made on the ring's thread is a read from the page cache with `RWF_NOWAIT`, which io_uring also tries
//! inline. Threads store their results in a shared list, and write the eventfd only if the ring's thread sleeps.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use nix::fcntl::{FcntlArg, fcntl};
use parking_lot::{Mutex, MutexGuard};

use super::pool::Pool;
use super::{Results, syscalls};
use crate::descriptor::{Descriptor, Identity};
use crate::ring::calls::DiskCall;
use crate::ring::in_flight::LINKED;
use crate::wake::Waker;

pub(super) struct Disks {
    files: BTreeMap<RawFd, File>,
    /// For `close`, which can wait for a disk or a lingering socket.
    closer: Lane,
    finished: Arc<Finished>,
    /// Whether any lane has a batch.
    has_batches: bool,
}

struct File {
    identity: Identity,
    /// False with `O_DIRECT`, and once the file system has rejected `RWF_NOWAIT`.
    may_read_inline: bool,
    lane: Lane,
}

/// A pool and the jobs that the next `dispatch` gives to it.
struct Lane {
    pool: Pool<Job>,
    batch: Vec<Job>,
}

struct Job {
    user_data: u64,
    fd: RawFd,
    work: Work,
}

#[derive(Clone, Copy)]
enum Work {
    Call(DiskCall),
    WriteAndSync(DiskCall),
    Close,
}

// SAFETY: a job's pointers name memory that its flight owns and that no other thread touches until the job's results have
// been reaped (see `Driver::push`). The mutexes of the pool and of `Finished` order the accesses.
unsafe impl Send for Job {}

/// Results on their way from the disk threads to the ring's thread.
struct Finished {
    state: Mutex<FinishedState>,
    waker: Waker,
}

#[derive(Default)]
struct FinishedState {
    results: Results,
    /// The ring's thread sleeps, or is about to, and has not been woken yet.
    needs_wake: bool,
}

impl Disks {
    pub(super) fn new() -> io::Result<Self> {
        let finished = Arc::new(Finished { state: Mutex::default(), waker: Waker::new()? });
        Ok(Self { files: BTreeMap::new(), closer: Lane::new(&finished), finished, has_batches: false })
    }

    pub(super) fn waker_fd(&self) -> RawFd {
        self.finished.waker.descriptor().as_raw_fd()
    }

    /// Prepares for a call on this file. A new file also ends the threads of the files that have been closed.
    pub(super) fn track(&mut self, file: &Descriptor) {
        if self.files.get(&file.as_raw_fd()).is_some_and(|known| known.identity.is(file)) {
            return;
        }
        self.files.retain(|_, known| !known.identity.is_closed());
        let may_read_inline = fcntl(file, FcntlArg::F_GETFL).is_ok_and(|flags| flags & libc::O_DIRECT == 0);
        let lane = Lane::new(&self.finished);
        self.files.insert(file.as_raw_fd(), File { identity: file.identity(), may_read_inline, lane });
    }

    /// Starts the first thread of a file, unless it has one.
    pub(super) fn start_thread(&mut self, file: &Descriptor) -> io::Result<()> {
        self.track(file);
        self.files[&file.as_raw_fd()].lane.pool.start_first_thread()
    }

    /// Lets a file's threads end once they have done the jobs that were dispatched.
    pub(super) fn release(&mut self, file: &Descriptor) {
        self.files.remove(&file.as_raw_fd());
    }

    /// Performs a call on a tracked file at once if the page cache can answer it, or adds it to the file's batch.
    pub(super) fn start(&mut self, user_data: u64, fd: RawFd, call: DiskCall, then_sync: bool, results: &mut Results) {
        let file = self.files.get_mut(&fd).expect("it was tracked when the call was queued");
        if let DiskCall::Read { start, len, offset } = call
            && file.may_read_inline
        {
            // SAFETY: the call has no result yet, so its flight keeps the file and the buffer valid (see `Driver::push`).
            match unsafe { syscalls::read_cached(fd, start, len, offset) } {
                count @ 1.. => return results.push((user_data, count)),
                // A blocking read finds out whether 0 is the end of the file; some kernels return it for a cache miss.
                result => file.may_read_inline = result == 0 || result == -libc::EAGAIN,
            }
        }
        let work = if then_sync { Work::WriteAndSync(call) } else { Work::Call(call) };
        file.lane.batch.push(Job { user_data, fd, work });
        self.has_batches = true;
    }

    /// Adds the closing of a descriptor, which the call owns, to the next batch.
    pub(super) fn close(&mut self, user_data: u64, fd: RawFd) {
        self.closer.batch.push(Job { user_data, fd, work: Work::Close });
        self.has_batches = true;
    }

    /// Gives each batch to its pool. Jobs for which no thread can be started fail.
    pub(super) fn dispatch(&mut self, results: &mut Results) {
        if !std::mem::take(&mut self.has_batches) {
            return;
        }
        for lane in self.files.values_mut().map(|file| &mut file.lane).chain([&mut self.closer]) {
            let Err(error) = lane.pool.submit(&mut lane.batch) else { continue };
            for job in lane.batch.drain(..) {
                match job.work {
                    // The descriptor would leak otherwise.
                    Work::Close => results.extend(job.run()),
                    _ => results.extend(job.results(syscalls::negated(&error), -libc::ECANCELED)),
                }
            }
        }
    }

    /// Cancels the dispatched disk calls that match and that no thread has started.
    pub(super) fn cancel(&self, matches: impl Fn(u64) -> bool, results: &mut Results) {
        for job in self.files.values().flat_map(|file| file.lane.pool.withdraw(|job| matches(job.user_data))) {
            results.extend(job.results(-libc::ECANCELED, -libc::ECANCELED));
        }
    }

    /// Asks the threads to write the eventfd with their next result. False if a result is waiting already.
    pub(super) fn prepare_to_sleep(&self) -> bool {
        let mut state = self.finished.state();
        state.needs_wake = state.results.is_empty();
        state.needs_wake
    }

    /// Appends the threads' results, and tells them that the ring's thread is awake.
    pub(super) fn collect(&self, results: &mut Results) {
        let mut state = self.finished.state();
        state.needs_wake = false;
        results.append(&mut state.results);
    }
}

impl Lane {
    fn new(finished: &Arc<Finished>) -> Self {
        let finished = Arc::clone(finished);
        Self { pool: Pool::new(move |job: Job| finished.post(job.run())), batch: Vec::new() }
    }
}

impl Job {
    /// Makes the blocking calls, and returns their results.
    fn run(self) -> impl Iterator<Item = (u64, i32)> {
        // SAFETY: the job has no result yet, so its flight keeps the file and the memory valid (see `Driver::push`).
        let perform = |call| unsafe { syscalls::disk_call(self.fd, call) };
        let result = match self.work {
            Work::Call(call) | Work::WriteAndSync(call) => perform(call),
            // SAFETY: the call owns the descriptor, and the job is consumed.
            Work::Close => unsafe { syscalls::close(self.fd) },
        };
        let synced = match self.work {
            Work::WriteAndSync(_) if result > 0 => perform(DiskCall::Sync { data_only: true }),
            _ => -libc::ECANCELED,
        };
        self.results(result, synced)
    }

    /// The call's result, followed by that of the linked sync if there is one.
    fn results(self, result: i32, synced: i32) -> impl Iterator<Item = (u64, i32)> {
        let sync = matches!(self.work, Work::WriteAndSync(_)).then_some((self.user_data | LINKED, synced));
        std::iter::once((self.user_data, result)).chain(sync)
    }
}

impl Finished {
    fn post(&self, results: impl Iterator<Item = (u64, i32)>) {
        let mut state = self.state();
        state.results.extend(results);
        let needs_wake = std::mem::take(&mut state.needs_wake);
        drop(state);
        if needs_wake {
            self.waker.wake();
        }
    }

    fn state(&self) -> MutexGuard<'_, FinishedState> {
        self.state.lock()
    }
}
