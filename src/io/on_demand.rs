//! A helper thread that starts with a job and ends when it is idle, so that an idle resource counts little against a limit on
//! threads.
//!
//! Invariants: jobs are performed in order, by one thread at a time. A queued job always has a thread. A failed start
//! loses neither the worker's state nor any queued job.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::{Mutex, MutexGuard};

use crate::clock;

/// How long a thread waits for another job. It spans the steps of a TLS handshake, and two checks of a store.
const IDLE_TIME: Duration = Duration::from_secs(2);

/// The state that passes from one thread to the next.
pub trait Worker: Send + 'static {
    type Job: Send + 'static;

    /// Performs a job. It may also take those that are `queued` behind it.
    fn on_job(&mut self, job: Self::Job, queued: &mpsc::Receiver<Self::Job>);

    /// True while the thread must stay, because the next job must not fail for the lack of one.
    fn needs_thread(&self) -> bool {
        false
    }
}

/// A worker with its queue. It is `Some` while no thread runs.
type Stopped<W> = Option<(W, mpsc::Receiver<<W as Worker>::Job>)>;

/// The owner's handle. When it is dropped, the thread performs the queued jobs and ends.
pub struct OnDemandThread<W: Worker> {
    name: String,
    sender: mpsc::Sender<W::Job>,
    stopped: Arc<Mutex<Stopped<W>>>,
    thread: Option<JoinHandle<()>>,
    fails_to_start: bool,
}

/// The queue of a running thread, which does not end while this exists.
pub struct Queue<'a, W: Worker> {
    sender: &'a mpsc::Sender<W::Job>,
    _running: MutexGuard<'a, Stopped<W>>,
}

/// The thread has panicked, so its worker is lost.
#[derive(Debug)]
pub struct WorkerLost;

impl<W: Worker> OnDemandThread<W> {
    pub fn new(name: String, worker: W) -> Self {
        let (sender, jobs) = mpsc::channel();
        Self { name, sender, stopped: Arc::new(Mutex::new(Some((worker, jobs)))), thread: None, fails_to_start: false }
    }

    /// Returns the queue, and starts the thread if necessary. After an error, the next call tries again.
    pub fn queue(&mut self) -> io::Result<Queue<'_, W>> {
        let mut stopped = self.stopped.lock();
        if stopped.is_some() {
            let builder = std::thread::Builder::new().name(self.name.clone());
            let builder = if self.fails_to_start { builder.stack_size(1 << 60) } else { builder };
            // A failed start drops its closure, so the thread gets the worker only afterwards.
            let (hand_over, handed) = mpsc::channel();
            let place = Arc::clone(&self.stopped);
            let thread = builder.spawn(move || {
                if let Ok(Some((worker, jobs))) = handed.recv() {
                    run(worker, jobs, &place);
                }
            });
            self.thread = Some(thread.inspect_err(crate::shortage::record_error)?);
            hand_over.send(stopped.take()).expect("the new thread waits for its worker");
        }
        Ok(Queue { sender: &self.sender, _running: stopped })
    }

    /// Closes the queue, and returns the last thread, if there was one.
    pub fn close(self) -> Option<JoinHandle<()>> {
        self.thread
    }
}

/// For the tests of the owners.
impl<W: Worker> OnDemandThread<W> {
    /// Makes each start fail as in a shortage, or ends that.
    pub fn set_fails_to_start(&mut self, fails: bool) {
        self.fails_to_start = fails;
    }

    pub fn is_running(&self) -> bool {
        self.stopped.lock().is_none()
    }

    /// Blocks until the thread has ended, and panics after a minute.
    pub fn wait_for_end(&self) {
        let deadline = clock::now() + Duration::from_secs(60);
        while self.is_running() {
            assert!(clock::now() < deadline, "the thread does not end");
            clock::pause(Duration::from_millis(10));
        }
    }
}

impl<W: Worker> fmt::Debug for OnDemandThread<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnDemandThread").field("name", &self.name).finish_non_exhaustive()
    }
}

impl<W: Worker> Queue<'_, W> {
    pub fn send(self, job: W::Job) -> Result<(), WorkerLost> {
        self.sender.send(job).map_err(|_| WorkerLost)
    }
}

fn run<W: Worker>(mut worker: W, jobs: mpsc::Receiver<W::Job>, place: &Mutex<Stopped<W>>) {
    loop {
        let next = if worker.needs_thread() { jobs.recv().map_err(Into::into) } else { jobs.recv_timeout(IDLE_TIME) };
        let job = match next {
            Ok(job) => job,
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                // The owner sends under this lock. So its job is either in the queue now, or starts a new thread.
                let mut stopped = place.lock();
                let Ok(job) = jobs.try_recv() else {
                    *stopped = Some((worker, jobs));
                    return;
                };
                job
            }
        };
        worker.on_job(job, &jobs);
    }
}

#[cfg(test)]
mod tests {
    use std::thread::ThreadId;

    use super::*;

    /// Replies to each job with the number of jobs so far and its thread. The job says whether the thread must stay.
    struct Counter {
        count: u32,
        must_stay: bool,
        replies: mpsc::Sender<(u32, ThreadId)>,
    }

    impl Worker for Counter {
        type Job = bool;

        fn on_job(&mut self, must_stay: bool, _: &mpsc::Receiver<bool>) {
            (self.count, self.must_stay) = (self.count + 1, must_stay);
            self.replies.send((self.count, std::thread::current().id())).unwrap();
        }

        fn needs_thread(&self) -> bool {
            self.must_stay
        }
    }

    fn counter() -> (OnDemandThread<Counter>, mpsc::Receiver<(u32, ThreadId)>) {
        let (replies, received) = mpsc::channel();
        (OnDemandThread::new("counter".to_owned(), Counter { count: 0, must_stay: false, replies }), received)
    }

    #[test]
    fn idle_thread_ends_unless_it_is_needed_and_the_next_one_continues_its_worker() {
        let (mut needed, _replies) = counter();
        needed.queue().unwrap().send(true).unwrap();
        let (mut thread, replies) = counter();
        assert!(!thread.is_running());
        let [first, second] = [(); 2].map(|()| {
            thread.queue().unwrap().send(false).unwrap();
            thread.wait_for_end();
            replies.try_recv().unwrap()
        });
        assert_eq!([first.0, second.0], [1, 2]);
        assert_ne!(first.1, second.1);
        assert!(needed.is_running());
        needed.close().unwrap().join().unwrap();
    }

    #[test]
    fn job_that_is_sent_while_the_thread_times_out_is_performed() {
        let (mut thread, replies) = counter();
        let queue = thread.queue().unwrap();
        clock::pause(IDLE_TIME + IDLE_TIME / 4);
        queue.send(false).unwrap();
        assert_eq!(replies.recv_timeout(Duration::from_secs(60)).unwrap().0, 1);
    }

    #[test]
    fn failed_start_fails_one_job_and_the_next_one_starts_the_thread() {
        let (mut thread, replies) = counter();
        thread.set_fails_to_start(true);
        assert!(thread.queue().is_err() && !thread.is_running());
        thread.set_fails_to_start(false);
        (0..3).for_each(|_| thread.queue().unwrap().send(false).unwrap());
        thread.close().unwrap().join().unwrap();
        assert_eq!(replies.try_iter().map(|(count, _)| count).collect::<Vec<_>>(), [1, 2, 3]);
    }
}
