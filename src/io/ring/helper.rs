//! A thread for the few requests that only exist as a blocking system call.
//!
//! It runs only while there are such requests. If it cannot be started, the *reserve* performs the request: one thread for all
//! rings of the process. So a lack of threads fails no request, and a hung disk delays other rings only during such a lack.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak, mpsc};

use parking_lot::Mutex;

use super::calls::zeroes;
use super::operation::{OpKey, Outcome};
use super::worker;
use crate::buffer::BufferPool;
use crate::descriptor::Descriptor;
use crate::holes;
use crate::on_demand::{OnDemandThread, Worker};
use crate::wake::{Mailbox, Waker};
use crate::zeroing::{discard, fill_unwritten, overwrite_data};

/// A blocking request for the helper thread.
pub(super) enum Job {
    Discard { file: Descriptor, offset: u64, len: u64 },
    FindHoles { file: Descriptor, range: Range<u64>, holes_max: usize },
    OverwriteData { file: Descriptor, range: Range<u64> },
    FillUnwritten { file: Descriptor, range: Range<u64> },
}

impl Job {
    fn perform(self, buffers: &BufferPool) -> io::Result<Outcome> {
        match self {
            Self::Discard { file, offset, len } => discard(&file, offset, len).map(|()| Outcome::Done),
            Self::FindHoles { file, range, holes_max } => holes::find(&file, range, holes_max).map(Outcome::Holes),
            Self::OverwriteData { file, range } => overwrite_data(&file, range, buffers).map(|()| Outcome::Done),
            Self::FillUnwritten { file, range } => fill_unwritten(&file, range, zeroes()).map(|()| Outcome::Done),
        }
    }
}

type Results = Mailbox<(OpKey, io::Result<Outcome>)>;

/// A job, with the place for its result.
struct Task {
    key: OpKey,
    job: Job,
    results: Results,
}

impl Task {
    fn perform(self, buffers: &BufferPool) {
        let posted = self.results.post((self.key, self.job.perform(buffers)));
        assert!(posted.is_ok(), "the mailbox has room for one result per operation in the ring");
    }
}

struct HelperWorker(BufferPool);

impl Worker for HelperWorker {
    type Job = Task;

    fn on_job(&mut self, task: Task, _: &mpsc::Receiver<Task>) {
        task.perform(&self.0);
    }
}

/// The queue of the reserve, whose thread ends with the last helper that has it.
static RESERVE: Mutex<Weak<mpsc::Sender<Task>>> = Mutex::new(Weak::new());

pub(super) struct Helper {
    thread: OnDemandThread<HelperWorker>,
    reserve: Option<Arc<mpsc::Sender<Task>>>,
    results: Results,
}

impl Helper {
    pub(super) fn new(capacity: usize) -> io::Result<Self> {
        let thread = OnDemandThread::new("ring-helper".to_owned(), HelperWorker(BufferPool::new()));
        Ok(Self { thread, reserve: None, results: Mailbox::new(capacity)? })
    }

    /// Gives this helper the reserve, and starts that if necessary.
    pub(super) fn add_reserve(&mut self) -> io::Result<()> {
        let mut shared = RESERVE.lock();
        let reserve = shared.upgrade().map_or_else(start_reserve, Ok)?;
        *shared = Arc::downgrade(self.reserve.insert(reserve));
        Ok(())
    }

    pub(super) fn waker(&self) -> &Waker {
        self.results.waker()
    }

    pub(super) fn submit(&mut self, key: OpKey, job: Job) -> io::Result<()> {
        let task = Task { key, job, results: self.results.clone() };
        let is_sent = match self.thread.queue() {
            Ok(queue) => queue.send(task).is_ok(),
            Err(error) => self.reserve.as_ref().ok_or(error)?.send(task).is_ok(),
        };
        if is_sent { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }

    pub(super) fn drain(&self, into: &mut Vec<(OpKey, io::Result<Outcome>)>) {
        self.results.drain(into);
    }
}

fn start_reserve() -> io::Result<Arc<mpsc::Sender<Task>>> {
    let (queue, tasks) = mpsc::channel::<Task>();
    worker::spawn("ring-reserve", move || {
        let buffers = BufferPool::new();
        tasks.iter().for_each(|task| task.perform(&buffers));
    })?;
    Ok(Arc::new(queue))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::clock;

    #[test]
    fn job_without_a_thread_fails_unless_the_shared_reserve_performs_it() {
        let file = Descriptor::from(tempfile::tempfile().unwrap());
        let job = || Job::FindHoles { file: file.clone(), range: 0..4096, holes_max: 1 };
        let key = OpKey { index: 0, generation: 0 };
        let helpers = [(); 2].map(|()| {
            let mut helper = Helper::new(1).unwrap();
            helper.thread.set_fails_to_start(true);
            helper.submit(key, job()).unwrap_err();
            helper.add_reserve().unwrap();
            helper.submit(key, job()).unwrap();
            let mut results = Vec::new();
            let deadline = clock::now() + Duration::from_secs(60);
            while results.is_empty() && clock::now() < deadline {
                clock::pause(Duration::from_millis(5));
                helper.drain(&mut results);
            }
            assert!(matches!(results[..], [(_, Ok(Outcome::Holes(_)))]) && !helper.thread.is_running());
            helper
        });
        let [first, second] = helpers.map(|helper| helper.reserve.unwrap());
        assert!(Arc::ptr_eq(&first, &second));
    }
}
