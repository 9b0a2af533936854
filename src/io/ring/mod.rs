//! A per-thread asynchronous I/O queue. Each operation owns its buffers, and is returned with them on completion.
//!
//! A ring runs on one of two back ends (see [`backend`]): io_uring, or epoll with a pool of disk threads. A back end
//! only performs single system calls. Short transfers, durability and fallbacks are handled here, in the same way for
//! both.
//!
//! ```text
//!  push ──> [queue, or backlog while it is full] ── submit_and_wait: one system call ──> kernel
//!                                                                                          │
//!  completions <── finished <── judged: go on with the rest, or done <─────────────────────┘
//! ```
//!
//! One system call submits everything queued and waits for the next completion, not counting quiet sends
//! (`send_quietly`). A FLUSH is `Fsync`, and a FUA write is `WriteAt { durable: true }`. With direct I/O on a block
//! device, ext4 or XFS, the owner can allow `RWF_DSYNC`, which uses the device's FUA. Elsewhere a data sync is
//! linked after the write, because FUSE file systems silently ignore the flag. Disk threads also link a sync on a
//! block device.
//!
//! Invariants: a `InFlight` (an operation in progress) owns the memory that its entries refer to until all its
//! completions are reaped. The caller never sees a short transfer: the ring completes it or reports an error.
//! Operations start in `push` order but complete and take effect in any order; to order them, wait for the completion.
//!
//! Dropping a ring cancels the operations in flight and waits for every completion before freeing memory. Disk
//! transfers cannot be cancelled, so this takes as long as the disk does. After [`DROP_TIMEOUT`] the memory is leaked
//! rather than freed while the kernel may use it.
//!
//! The caller decides which operations to start, and in which order.

mod calls;
mod commands;
mod completion;
mod driver;
mod helper;
mod in_flight;
mod nonblocking;
mod operation;
mod pinned;
#[cfg(test)]
mod tests;
mod threads;
pub(super) mod uring;
mod validate;
mod worker;

use std::collections::VecDeque;
use std::io;
use std::marker::PhantomData;
use std::ops::Range;
use std::time::Duration;

use slab::Slab;

use self::calls::{Call, SocketCall, Submission};
use self::commands::{Commands, FIRST_COMMAND};
use self::driver::Driver;
use self::helper::{Helper, Job};
use self::in_flight::{InFlight, LINKED, Step, ZeroMethod};
pub use self::nonblocking::receive_now;
pub use self::operation::{Completion, FallocateMode, OpKey, Operation, Outcome, Pieces, Refused, RingError, Span};
use self::pinned::FreeList;
use self::validate::why_invalid;
use crate::backend::{self, Backend};
use crate::descriptor::Descriptor;

/// The maximum number of operations in a ring, queued or in flight. No disk or socket benefits from that many, so
/// callers have lower limits. A caller that reaches it retries after the next completion.
pub const OPERATIONS_MAX: usize = 16_384;

/// How long dropping a ring waits for the kernel.
pub const DROP_TIMEOUT: Duration = Duration::from_secs(60);

/// User data of entries whose completion is ignored.
const IGNORED: u64 = u64::MAX;

/// User data of the poll that waits for the helper thread's results.
const HELPER: u64 = u64::MAX - 1;

/// A back end and the operations in it. Belongs to the thread that made it.
pub struct Ring {
    driver: Driver,
    in_flight: Slab<InFlight>,
    next_generation: u32,
    /// Flights that wait for room in the queue, in order.
    backlog: VecDeque<OpKey>,
    finished: Vec<Completion>,
    /// The number of quiet sends queued since the last reap. Each completes as soon as it is submitted.
    quiet: u32,
    /// A reused buffer for the completions being processed.
    reaped: Vec<(u64, i32)>,
    free: FreeList,
    helper: Option<Helper>,
    commands: Commands,
    /// The ring is being dropped, so no new entries are submitted.
    closing: bool,
    /// The kernel ties a ring to its thread.
    not_send: PhantomData<*const ()>,
}

impl std::fmt::Debug for Ring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ring")
            .field("backend", &self.backend())
            .field("operations", &self.len())
            .field("backlog", &self.backlog.len())
            .finish_non_exhaustive()
    }
}

impl Ring {
    /// Creates a ring whose submission queue has `entries` slots, ideally a power of two. Further operations wait in a
    /// backlog.
    ///
    /// # Errors
    /// io_uring is forced and unavailable, or the process has no descriptors or memory left.
    pub fn new(entries: u32) -> Result<Self, RingError> {
        let uring = backend::try_uring(|features| Driver::uring(entries, features)).map_err(RingError::Setup)?;
        uring.map_or_else(Driver::threads, Ok).map(Self::with_driver)
    }

    /// The back end that performs this ring's operations.
    #[must_use]
    pub fn backend(&self) -> Backend {
        self.driver.backend()
    }

    fn with_driver(driver: Driver) -> Self {
        Self {
            driver,
            in_flight: Slab::new(),
            next_generation: 0,
            backlog: VecDeque::new(),
            finished: Vec::new(),
            quiet: 0,
            reaped: Vec::new(),
            free: FreeList::default(),
            helper: None,
            commands: Commands::default(),
            closing: false,
            not_send: PhantomData,
        }
    }

    /// Prepares for blocking calls now, so that no later operation depends on getting a thread or a descriptor.
    ///
    /// # Errors
    /// The process has none left.
    pub fn start_helper(&mut self) -> io::Result<()> {
        self.helper()?.add_reserve()
    }

    /// Starts the first disk thread of a file, if the back end has such threads. It stays until the file is unregistered or closed.
    ///
    /// # Errors
    /// The process can start no thread.
    pub fn start_disk_thread(&mut self, file: &Descriptor) -> io::Result<()> {
        match &mut self.driver {
            Driver::Uring(_) => Ok(()),
            Driver::Threads(threads) => threads.start_disk_thread(file),
        }
    }

    /// Registers `descriptor` to make operations on it cheaper. It stays open until [`unregister`](Self::unregister),
    /// even if all other clones are dropped. Returns false if no slot is free; the descriptor still works.
    ///
    /// # Errors
    /// The kernel refused.
    pub fn register(&mut self, descriptor: &Descriptor) -> io::Result<bool> {
        self.driver.register(descriptor)
    }

    /// Undoes [`register`](Self::register). Operations in flight go on.
    ///
    /// # Errors
    /// The kernel refused; `WouldBlock`: completions must be taken first.
    pub fn unregister(&mut self, descriptor: &Descriptor) -> io::Result<()> {
        // Queued entries refer to the slot, so submit them before clearing it.
        self.submit_all()?;
        self.driver.unregister(descriptor)
    }

    /// How many operations have not completed yet.
    #[must_use]
    pub fn len(&self) -> usize {
        self.in_flight.len()
    }

    /// Whether every operation has completed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Whether nothing can be pushed before an operation has completed.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.in_flight.len() >= OPERATIONS_MAX
    }

    /// Queues an operation to start at the next [`submit_and_wait`](Self::submit_and_wait).
    ///
    /// # Errors
    /// Returns the operation if it is invalid or the ring is full.
    pub fn push(&mut self, operation: Operation) -> Result<OpKey, Refused> {
        self.push_tagged(operation, 0)
    }

    /// As [`push`](Self::push), with a number of the caller's that comes back in the completion.
    ///
    /// # Errors
    /// As for `push`.
    pub fn push_tagged(&mut self, operation: Operation, tag: u64) -> Result<OpKey, Refused> {
        self.insert(operation, tag, |_| ())
    }

    /// Queues a send whose completion does not end a wait, which saves a system call; it is reaped with the next other
    /// completion. Bytes that did not fit the socket are sent only then, so while the ring [has quiet
    /// sends](Self::has_quiet_sends) the caller must ensure that something else ends the wait.
    ///
    /// # Errors
    /// As for `push`.
    pub fn send_quietly(&mut self, socket: Descriptor, pieces: Pieces, tag: u64) -> Result<OpKey, Refused> {
        // A send from the backlog would become quiet later, after the caller has checked `has_quiet_sends`.
        let is_quiet = self.backlog.is_empty() && self.driver.has_room();
        self.insert(Operation::SendMsg { socket, pieces }, tag, |flight| flight.is_quiet = is_quiet)
    }

    /// Whether quiet sends are pending, whose completions will not end the next wait.
    #[must_use]
    pub fn has_quiet_sends(&self) -> bool {
        self.quiet > 0
    }

    /// Queues writing zeroes to the unwritten extents in a range of a file. Data, holes and shared extents stay as they
    /// are. No other operation that changes the range may be in flight from this call until the completion.
    ///
    /// The completion has a `WriteZeroes`, which would zero the whole range if it were pushed again.
    ///
    /// # Errors
    /// The range is invalid, or the ring is full.
    pub fn fill_unwritten(&mut self, file: Descriptor, range: Range<u64>, tag: u64) -> Result<OpKey, RingError> {
        let offset = range.start;
        let len = range.end.saturating_sub(range.start);
        let operation = Operation::WriteZeroes { file, offset, len, may_unmap: false };
        self.insert(operation, tag, |flight| flight.zero_method = ZeroMethod::FillUnwritten).map_err(|it| it.reason)
    }

    fn insert(&mut self, operation: Operation, tag: u64, adjust: impl FnOnce(&mut InFlight)) -> Result<OpKey, Refused> {
        if let Err(reason) = self.validate(&operation) {
            return Err(Refused { reason, operation: Box::new(operation) });
        }
        if let Operation::Cancel { key } = operation {
            self.mark_cancelled(key);
        }
        let generation = self.next_generation;
        // Skip `u32::MAX`, which could collide with the reserved user data values.
        self.next_generation = if generation == u32::MAX - 1 { 0 } else { generation + 1 };
        let index = self.in_flight.insert(InFlight::new(operation, tag, generation));
        adjust(&mut self.in_flight[index]);
        let key = OpKey { index: u32::try_from(index).expect("the number of operations is limited"), generation };
        self.begin(key);
        Ok(key)
    }

    /// Submits all queued operations and waits until one makes progress or `timeout` passes (`None`: no limit). Returns
    /// at once if completions are pending, or if there is no timeout and nothing to wait for. May return early. Quiet
    /// sends do not end the wait.
    ///
    /// # Errors
    /// The kernel refused. No operation is lost, but the ring is no longer usable.
    pub fn submit_and_wait(&mut self, timeout: Option<Duration>) -> Result<(), RingError> {
        self.drain_backlog()?;
        let has_completions = !self.finished.is_empty() || self.driver.completed() > self.quiet as usize;
        let nothing_to_wait_for =
            timeout.is_none() && self.in_flight.len() == self.quiet as usize && self.commands.is_empty();
        if has_completions && !self.driver.has_queued() {
            return Ok(());
        }
        if has_completions || nothing_to_wait_for || timeout == Some(Duration::ZERO) {
            self.driver.enter(0, None)
        } else {
            self.driver.enter(self.quiet + 1, timeout)
        }
    }

    /// Appends the completed operations to `into`.
    pub fn completions(&mut self, into: &mut Vec<Completion>) {
        self.reap();
        into.append(&mut self.finished);
    }

    fn validate(&self, operation: &Operation) -> Result<(), RingError> {
        if self.is_full() {
            return Err(RingError::Full { limit: OPERATIONS_MAX });
        }
        match why_invalid(operation) {
            Some(why) => Err(RingError::Invalid { operation: operation.name(), why }),
            None => Ok(()),
        }
    }

    fn flight(&mut self, key: OpKey) -> Option<&mut InFlight> {
        self.in_flight.get_mut(key.index as usize).filter(|flight| flight.generation == key.generation)
    }

    /// Marks a flight so that it is not begun again; one that waits in the backlog ends there.
    fn mark_cancelled(&mut self, key: OpKey) {
        if let Some(flight) = self.flight(key) {
            flight.cancelled = true;
        }
    }

    /// Puts a flight's next entries into the queue, or the flight into the backlog.
    fn begin(&mut self, key: OpKey) {
        if self.backlog.is_empty() && self.driver.has_room() {
            self.queue(key);
        } else {
            self.backlog.push_back(key);
        }
    }

    fn queue(&mut self, key: OpKey) {
        let flight = self.in_flight.get_mut(key.index as usize).filter(|flight| flight.generation == key.generation);
        let Some(flight) = flight else { return };
        if flight.cancelled || self.closing {
            let error = flight.cancellation();
            return self.finish(key, Err(error));
        }
        self.quiet += u32::from(flight.is_quiet);
        flight.is_on_threads = matches!(self.driver, Driver::Threads(_));
        let submission = flight.prepare(key.user_data(), &mut self.free);
        // SAFETY: the memory and the descriptor that the calls name are owned by the flight (see `calls`), which stays in
        // the table until `pending` results have been reaped.
        unsafe { self.driver.push(&submission) };
    }

    fn drain_backlog(&mut self) -> Result<(), RingError> {
        while !self.backlog.is_empty() {
            if !self.driver.has_room() {
                self.flush_queue()?;
                if !self.driver.has_room() {
                    // The kernel takes no more before completions are reaped.
                    return Ok(());
                }
            }
            if let Some(key) = self.backlog.pop_front() {
                self.queue(key);
            }
        }
        Ok(())
    }

    /// Gives the queue to the kernel without waiting.
    fn flush_queue(&mut self) -> Result<(), RingError> {
        if self.driver.has_queued() { self.driver.enter(0, None) } else { Ok(()) }
    }

    fn reap(&mut self) {
        self.quiet = 0;
        let mut reaped = std::mem::take(&mut self.reaped);
        self.driver.reap(&mut reaped);
        for (user_data, result) in reaped.drain(..) {
            self.on_completion(user_data, result);
        }
        self.reaped = reaped;
    }

    fn on_completion(&mut self, user_data: u64, result: i32) {
        match user_data {
            IGNORED => (),
            HELPER => self.on_helper_ready(),
            FIRST_COMMAND.. => self.commands.on_completion(user_data, result),
            _ => {
                let index = u32::try_from(user_data & (LINKED - 1)).expect("31 bits fit 32");
                let generation = u32::try_from(user_data >> 32).expect("32 bits fit 32");
                let key = OpKey { index, generation };
                let Some(flight) = self.flight(key) else {
                    tracing::error!(?key, result, "completion for an unknown operation");
                    return;
                };
                let step = flight.on_result(user_data & LINKED != 0, result);
                self.apply_step(key, step);
            }
        }
    }

    fn apply_step(&mut self, key: OpKey, step: Step) {
        match step {
            Step::Wait => (),
            Step::Resubmit => self.begin(key),
            Step::Offload(job) => self.offload(key, job),
            Step::Finished(result) => self.finish(key, result),
        }
    }

    fn finish(&mut self, key: OpKey, result: Result<Outcome, RingError>) {
        let flight = self.in_flight.remove(key.index as usize);
        assert_eq!(flight.pending, 0, "an operation ends only when no completion is outstanding");
        let tag = flight.tag;
        self.finished.push(Completion { key, tag, result, operation: flight.finish(&mut self.free) });
    }

    fn offload(&mut self, key: OpKey, job: Job) {
        let submitted = self.helper().and_then(|helper| helper.submit(key, job));
        if let Err(error) = submitted {
            self.on_helper_result(key, Err(error));
        }
    }

    fn helper(&mut self) -> io::Result<&mut Helper> {
        if self.helper.is_none() {
            self.helper = Some(Helper::new(OPERATIONS_MAX)?);
            self.poll_helper();
        }
        self.helper.as_mut().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn poll_helper(&mut self) {
        let Some(helper) = &self.helper else { return };
        let waker = helper.waker().descriptor().clone();
        let poll = Call::Socket(SocketCall::Poll { events: u32::from(libc::POLLIN.cast_unsigned()) });
        self.push_internal(&Submission { descriptor: Some(&waker), ..Submission::bare(HELPER, poll) });
    }

    fn on_helper_ready(&mut self) {
        let mut results = Vec::new();
        if let Some(helper) = &self.helper {
            helper.drain(&mut results);
        }
        for (key, result) in results {
            self.on_helper_result(key, result);
        }
        self.poll_helper();
    }

    fn on_helper_result(&mut self, key: OpKey, result: io::Result<Outcome>) {
        if let Some(flight) = self.flight(key) {
            let step = flight.on_helper_result(result);
            self.apply_step(key, step);
        }
    }

    /// Queues a poll, a cancellation or a driver command that belongs to no flight. False if the queue stays full.
    fn push_internal(&mut self, submission: &Submission<'_>) -> bool {
        let has_room = self.driver.has_room() || self.flush_queue().is_ok() && self.driver.has_room();
        if has_room {
            // SAFETY: these calls name no memory, and the ring keeps their descriptors open.
            unsafe { self.driver.push(submission) };
        }
        has_room
    }

    /// The calls that cancel everything in flight. Before Linux 5.19 io_uring needs one for each operation.
    fn cancellations(&self) -> Vec<Call> {
        if self.driver.can_cancel_all() {
            return vec![Call::CancelAll];
        }
        let key = |(index, flight): (usize, &InFlight)| OpKey {
            index: u32::try_from(index).expect("the number of operations is limited"),
            generation: flight.generation,
        };
        self.in_flight.iter().map(|flight| Call::Cancel(key(flight).user_data())).collect()
    }

    /// Cancels all operations, and waits up to `timeout` for them to end. Returns false if some are left, as on a hung
    /// disk. Their results are discarded, and the ring starts nothing afterwards.
    pub fn shut_down(&mut self, timeout: Duration) -> bool {
        (self.closing, self.quiet) = (true, 0);
        let mut cancellations = self.cancellations().into_iter().peekable();
        let deadline = crate::clock::now() + timeout;
        while !self.in_flight.is_empty() {
            while cancellations.next_if(|call| self.push_internal(&Submission::bare(IGNORED, *call))).is_some() {}
            let left = deadline.since(crate::clock::now());
            let entered =
                self.submit_and_wait(Some(if cancellations.peek().is_some() { Duration::ZERO } else { left }));
            self.reap();
            self.finished.clear();
            if entered.is_err() || left.is_zero() {
                break;
            }
        }
        self.in_flight.is_empty()
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        if !self.shut_down(DROP_TIMEOUT) {
            tracing::error!(
                operations = self.in_flight.len(),
                "the kernel did not return its buffers, so they are leaked"
            );
            std::mem::forget(std::mem::take(&mut self.in_flight));
            std::mem::forget(self.helper.take());
        }
    }
}
