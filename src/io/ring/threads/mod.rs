//! The back end for kernels without a usable io_uring: epoll for sockets, a timerfd for timeouts, threads for disks.
//!
//! ```text
//!  queue ──enter──┬─> sockets: a non-blocking call now, or when epoll reports readiness ──┬─> results
//!                 ├─> timers: one timerfd, set to the earliest ───────────────────────────┤
//!                 └─> disks: a pool of threads for each file ──> eventfd, if we sleep ────┘
//! ```
//!
//! Results have the values that io_uring gives, so the ring treats both back ends alike.
//!
//! Invariants: the ring's thread waits only in `epoll_wait`; every call has exactly one result, and its linked call another;
//! after a call's result is stored, no thread uses its memory or its descriptor.

mod disks;
mod epoll;
mod pool;
mod sockets;
mod syscalls;
mod timers;

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use self::disks::Disks;
use self::epoll::Epoll;
use self::sockets::Sockets;
use self::timers::Timers;
use super::calls::{Call, Linked, Submission};
use super::in_flight::LINKED;
use super::operation::RingError;
use crate::clock;
use crate::descriptor::Descriptor;

/// Pairs of user data and result.
type Results = Vec<(u64, i32)>;

/// A call that has not started.
struct Queued {
    user_data: u64,
    fd: RawFd,
    call: Call,
    linked: Option<Linked>,
}

pub(super) struct Threads {
    queue: Vec<Queued>,
    results: Results,
    epoll: Epoll,
    /// Kept to reuse its allocation.
    events: Vec<libc::epoll_event>,
    sockets: Sockets,
    timers: Timers,
    disks: Disks,
    registered: Vec<Descriptor>,
}

impl Threads {
    pub(super) fn new() -> io::Result<Self> {
        let epoll = Epoll::new()?;
        let timers = Timers::new()?;
        let disks = Disks::new()?;
        // Each expiry and each wake-up is a new edge, so neither descriptor ever has to be read.
        for fd in [timers.fd(), disks.waker_fd()] {
            epoll.add(fd, epoll::IN)?;
        }
        let (queue, results, events, registered) = Default::default();
        Ok(Self { queue, results, epoll, events, sockets: Sockets::default(), timers, disks, registered })
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(super) fn completed(&self) -> usize {
        self.results.len()
    }

    /// Queues a call for the back end that uses epoll and disk threads.
    ///
    /// # Safety
    /// As for `Driver::push`.
    pub(super) unsafe fn push(&mut self, submission: &Submission<'_>) {
        let &Submission { user_data, descriptor, call, linked, .. } = submission;
        match (call, descriptor) {
            (Call::Disk(_), Some(file)) => self.disks.track(file),
            (Call::Socket(_), Some(socket)) => self.sockets.track(socket),
            _ => {}
        }
        self.queue.push(Queued { user_data, fd: descriptor.map_or(-1, AsRawFd::as_raw_fd), call, linked });
    }

    /// Always polls, even if enough results are ready: otherwise a busy socket could starve the others, and the caller
    /// could time a peer out while its reply is waiting to be read.
    pub(super) fn enter(&mut self, want: u32, timeout: Option<Duration>) -> Result<(), RingError> {
        self.start_queued();
        let deadline = timeout.filter(|_| want > 0).map(|timeout| clock::now() + timeout);
        loop {
            let left = deadline.map(|deadline| deadline.since(clock::now()));
            let left = if self.results.len() >= want as usize { Some(Duration::ZERO) } else { left };
            self.poll(left).map_err(|source| RingError::System { operation: "wait in epoll", source })?;
            if self.results.len() >= want as usize || left == Some(Duration::ZERO) {
                return Ok(());
            }
        }
    }

    pub(super) fn reap(&mut self, into: &mut Results) {
        into.append(&mut self.results);
    }

    pub(super) fn start_disk_thread(&mut self, file: &Descriptor) -> io::Result<()> {
        self.disks.start_thread(file)
    }

    pub(super) fn register(&mut self, descriptor: &Descriptor) {
        if !self.registered.iter().any(|known| known.is_same(descriptor)) {
            self.registered.push(descriptor.clone());
        }
    }

    pub(super) fn unregister(&mut self, descriptor: &Descriptor) {
        self.registered.retain(|known| !known.is_same(descriptor));
        self.disks.release(descriptor);
    }

    fn start_queued(&mut self) {
        let mut queue = std::mem::take(&mut self.queue);
        queue.drain(..).for_each(|queued| self.start(&queued));
        self.queue = queue;
        self.disks.dispatch(&mut self.results);
    }

    fn start(&mut self, &Queued { user_data, fd, call, linked }: &Queued) {
        let result = match call {
            Call::Disk(call) => return self.disks.start(user_data, fd, call, linked.is_some(), &mut self.results),
            Call::Close(fd) => return self.disks.close(user_data, fd),
            Call::Socket(call) => {
                if let Some(Linked::Timeout(delay)) = linked {
                    self.timers.insert(user_data | LINKED, delay.after);
                }
                let result = self.sockets.start(user_data, fd, call, linked.is_some(), &self.epoll);
                return result.into_iter().for_each(|completed| self.on_socket_call_completed(completed));
            }
            Call::Timeout(delay) if delay.after.is_zero() => -libc::ETIME,
            Call::Timeout(delay) => return self.timers.insert(user_data, delay.after),
            Call::Cancel(target) => self.cancel(|user_data| user_data == target),
            Call::CancelAll => self.cancel(|user_data| user_data & LINKED == 0),
            Call::Shutdown(how) => syscalls::shutdown(fd, how),
            Call::Command { .. } => -libc::EOPNOTSUPP,
            Call::Nop => 0,
        };
        self.results.push((user_data, result));
    }

    /// Cancels the calls that match, except disk calls that a thread has started.
    fn cancel(&mut self, matches: impl Fn(u64) -> bool) -> i32 {
        self.disks.dispatch(&mut self.results);
        let before = self.results.len();
        for completed in self.sockets.cancel(&matches) {
            self.on_socket_call_completed(completed);
        }
        self.results.extend(self.timers.remove(&matches).into_iter().map(|user_data| (user_data, -libc::ECANCELED)));
        self.disks.cancel(&matches, &mut self.results);
        if self.results.len() > before { 0 } else { -libc::ENOENT }
    }

    fn on_socket_call_completed(
        &mut self,
        sockets::CompletedCall { user_data, result, has_time_limit }: sockets::CompletedCall,
    ) {
        self.results.push((user_data, result));
        if has_time_limit {
            let limits = self.timers.remove(|timer| timer == user_data | LINKED);
            self.results.extend(limits.into_iter().map(|limit| (limit, -libc::ECANCELED)));
        }
    }

    /// Calls `epoll_wait` once and performs what it reports as ready.
    fn poll(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.timers.arm()?;
        let may_sleep = timeout != Some(Duration::ZERO) && self.disks.prepare_to_sleep();
        let mut events = std::mem::take(&mut self.events);
        let waited = self.epoll.wait(&mut events, if may_sleep { timeout } else { Some(Duration::ZERO) });
        self.disks.collect(&mut self.results);
        for event in events.drain(..) {
            match epoll::fd_of(event) {
                fd if fd == self.disks.waker_fd() => {}
                fd if fd == self.timers.fd() => self.on_timers_expired(),
                fd => {
                    self.sockets.on_event(fd, event.events, &self.epoll);
                    while let Some(completed) = self.sockets.next_completed() {
                        self.on_socket_call_completed(completed);
                    }
                }
            }
        }
        self.events = events;
        waited
    }

    fn on_timers_expired(&mut self) {
        let now = clock::now();
        while let Some(user_data) = self.timers.pop_expired(now) {
            if user_data & LINKED != 0 {
                for completed in self.sockets.cancel(|limited| limited | LINKED == user_data) {
                    self.on_socket_call_completed(completed);
                }
            }
            self.results.push((user_data, -libc::ETIME));
        }
    }
}
