//! A pool of threads that grows with the number of jobs that block.
//!
//! A batch wakes one thread. A thread that takes a job and sees more wakes the next, so at most one wake-up is under way
//! at a time: quick jobs are done by few threads, and jobs that wait for a disk get a thread each.
//!
//! Invariant: while a job is queued, a thread is being woken or started, or no further thread can be had.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::ring::worker;

/// The queue depth that one file can get. An SSD gains little from more, and each thread costs a stack.
const THREADS_MAX: usize = 16;

/// How long a thread without work stays. The last one always stays, so that writes never depend on starting a thread.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Dropping a pool does not wait: its threads finish the queued jobs and then end.
pub(super) struct Pool<J>(Arc<Shared<J>>);

struct Shared<J> {
    state: Mutex<State<J>>,
    has_work: Condvar,
    run: Box<dyn Fn(J) + Send + Sync>,
}

struct State<J> {
    queue: VecDeque<J>,
    threads: usize,
    idle: usize,
    /// A thread has been notified or started, and has not looked at the queue yet.
    is_waking: bool,
    is_closed: bool,
}

impl<J: Send + 'static> Pool<J> {
    /// A pool that calls `run` for each job. It has no thread before the first job.
    pub(super) fn new(run: impl Fn(J) + Send + Sync + 'static) -> Self {
        let state = State { queue: VecDeque::new(), threads: 0, idle: 0, is_waking: false, is_closed: false };
        Self(Arc::new(Shared { state: Mutex::new(state), has_work: Condvar::new(), run: Box::new(run) }))
    }

    /// Starts a thread, unless the pool has one. No job depends on starting another.
    pub(super) fn start_first_thread(&self) -> io::Result<()> {
        let state = self.0.state();
        if state.threads > 0 { Ok(()) } else { self.0.start_thread(state) }
    }

    /// Takes all jobs, which start in this order. If the pool has no thread and cannot start one, they stay in `jobs`.
    pub(super) fn submit(&self, jobs: &mut Vec<J>) -> io::Result<()> {
        if jobs.is_empty() {
            return Ok(());
        }
        let mut state = self.0.state();
        state.queue.extend(jobs.drain(..));
        let Err(error) = self.0.wake_one(state) else { return Ok(()) };
        let mut state = self.0.state();
        if state.threads > 0 {
            return Ok(());
        }
        jobs.extend(state.queue.drain(..));
        Err(error)
    }

    /// Takes back the jobs that match and have not started.
    pub(super) fn withdraw(&self, matches: impl Fn(&J) -> bool) -> VecDeque<J> {
        let mut state = self.0.state();
        let (withdrawn, kept) = std::mem::take(&mut state.queue).into_iter().partition(matches);
        state.queue = kept;
        withdrawn
    }
}

impl<J> Drop for Pool<J> {
    fn drop(&mut self) {
        self.0.state().is_closed = true;
        self.0.has_work.notify_all();
    }
}

impl<J> Shared<J> {
    fn state(&self) -> MutexGuard<'_, State<J>> {
        self.state.lock()
    }
}

impl<J: Send + 'static> Shared<J> {
    /// Wakes or starts a thread if a job is queued and no thread is on its way. Releases the lock first.
    fn wake_one(self: &Arc<Self>, mut state: MutexGuard<'_, State<J>>) -> io::Result<()> {
        if state.queue.is_empty() || state.is_waking || state.idle == 0 && state.threads == THREADS_MAX {
            return Ok(());
        }
        if state.idle == 0 {
            return self.start_thread(state);
        }
        state.is_waking = true;
        drop(state);
        self.has_work.notify_one();
        Ok(())
    }

    fn start_thread(self: &Arc<Self>, mut state: MutexGuard<'_, State<J>>) -> io::Result<()> {
        state.is_waking = true;
        state.threads += 1;
        drop(state);
        let shared = Arc::clone(self);
        worker::spawn("ring-disk", move || shared.serve()).map(drop).inspect_err(|_| {
            let mut state = self.state();
            state.threads -= 1;
            state.is_waking = false;
            // A thread may have become idle, and a job may have been queued, while the lock was released.
            self.has_work.notify_one();
        })
    }

    fn serve(self: &Arc<Self>) {
        let mut state = self.state();
        state.is_waking = false;
        loop {
            while let Some(job) = state.queue.pop_front() {
                // If no thread can be started, the queued jobs wait for one that exists.
                let _ = self.wake_one(state);
                (self.run)(job);
                state = self.state();
            }
            if state.is_closed {
                break;
            }
            state.idle += 1;
            let waited = self.has_work.wait_for(&mut state, IDLE_TIMEOUT);
            state.idle -= 1;
            state.is_waking = false;
            // Another idle thread proves that one stays: `threads` also counts a thread whose start may yet fail.
            if waited.timed_out() && state.queue.is_empty() && state.idle > 0 {
                break;
            }
        }
        state.threads -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{self, Receiver, RecvTimeoutError};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(120);

    /// A job's number, and a channel on which it blocks until the sender is dropped.
    type TestJob = (usize, Receiver<()>);

    /// A pool, and the numbers of its jobs as they start.
    fn pool() -> (Pool<TestJob>, Receiver<usize>) {
        let (sender, started) = mpsc::channel();
        let run = move |(number, gate): TestJob| {
            sender.send(number).unwrap();
            let _ = gate.recv();
        };
        (Pool::new(run), started)
    }

    #[test]
    fn blocked_jobs_get_a_thread_each_up_to_the_limit_and_the_rest_can_be_withdrawn() {
        let (pool, started) = pool();
        let job = |number| {
            let (gate, receiver) = mpsc::channel();
            (gate, (number, receiver))
        };
        let (gates, mut jobs): (Vec<_>, Vec<_>) = (0..THREADS_MAX + 2).map(job).unzip();
        pool.submit(&mut jobs).unwrap();
        let mut running: Vec<_> = (0..THREADS_MAX).map(|_| started.recv_timeout(TIMEOUT).unwrap()).collect();
        running.sort_unstable();
        assert_eq!(running, (0..THREADS_MAX).collect::<Vec<_>>());
        assert_eq!(pool.0.state().threads, THREADS_MAX);
        let withdrawn = pool.withdraw(|job| job.0 == 0 || job.0 == THREADS_MAX);
        assert_eq!(withdrawn.iter().map(|job| job.0).collect::<Vec<_>>(), [THREADS_MAX]);

        drop(pool);
        drop(gates);
        assert_eq!(started.recv_timeout(TIMEOUT), Ok(THREADS_MAX + 1), "a dropped pool finishes its queue");
        assert_eq!(started.recv_timeout(TIMEOUT), Err(RecvTimeoutError::Disconnected), "all threads end");
    }

    #[test]
    fn first_thread_is_started_once_and_takes_the_first_job() {
        let (pool, started) = pool();
        for _ in 0..2 {
            pool.start_first_thread().unwrap();
            assert_eq!(pool.0.state().threads, 1);
        }
        pool.submit(&mut vec![(7, mpsc::channel().1)]).unwrap();
        assert_eq!(started.recv_timeout(TIMEOUT), Ok(7));
    }

    #[test]
    fn no_wake_up_is_lost_between_batches() {
        let (pool, started) = pool();
        for round in 0..3000 {
            let mut jobs: Vec<_> = (0..=round % 5).map(|_| (round, mpsc::channel().1)).collect();
            pool.submit(&mut jobs).unwrap();
            (0..=round % 5).for_each(|_| assert_eq!(started.recv_timeout(TIMEOUT), Ok(round)));
        }
    }
}
