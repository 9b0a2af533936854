//! A thread with a runtime of its own, which the kernel prefers to others: for little work that must not be late on a busy machine.

use std::io;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// Nine times the share of an ordinary thread. No real-time class: a mistake must not take the machine.
const NICENESS: i32 = -10;

/// The thread; it ends, with its tasks, when this is dropped. Programs must not be started from it: they would inherit its rank.
#[derive(Debug)]
pub struct UrgentThread {
    runtime: Handle,
    _end: oneshot::Sender<()>,
}

impl UrgentThread {
    /// Begins it. Without `CAP_SYS_NICE` it is a thread like others.
    ///
    /// # Errors
    /// The system has no thread or descriptor left.
    pub fn start(name: &str) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().thread_name(name).enable_all().build()?;
        let ((end, ended), handle) = (oneshot::channel(), runtime.handle().clone());
        std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            set_niceness(NICENESS);
            let _ = runtime.block_on(ended);
        })?;
        Ok(Self { runtime: handle, _end: end })
    }

    /// Where its tasks are begun.
    #[must_use]
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }
}

/// Runs long work on a new thread of ordinary priority.
///
/// The blocking threads of an [`UrgentThread`]'s runtime inherit its priority. Seconds of work there would leave little processor
/// time for the daemon's other threads.
///
/// # Errors
/// No thread can be started, or the work has panicked.
pub async fn run_unhurried<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().name("unhurried".to_owned()).spawn(move || {
        set_niceness(0);
        let _ = sender.send(work());
    })?;
    receiver.await.map_err(io::Error::other)
}

#[expect(unsafe_code, reason = "nix does not have this call")]
fn set_niceness(niceness: i32) {
    // SAFETY: it takes numbers and touches no memory. On Linux process 0 is the calling thread.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, niceness) };
}
