//! A high-priority thread with its own tokio runtime, for small tasks that must not be delayed on a busy machine.

use std::io;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::task::{boxed, keep_blocking_thread, spawn_with_runtime};

/// Gives nine times the CPU share of an ordinary thread. No real-time class, so that a bug cannot starve the machine.
const NICENESS: i32 = -10;

/// A high-priority runtime thread, which ends with its tasks when dropped. Do not start programs from it: they would
/// inherit its priority.
#[derive(Debug)]
pub struct PriorityThread {
    runtime: Handle,
    _end: oneshot::Sender<()>,
}

impl PriorityThread {
    /// Starts the thread. Without `CAP_SYS_NICE` it has normal priority.
    ///
    /// # Errors
    /// No thread or descriptor is available.
    pub fn start(name: &str) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().thread_name(name).enable_all().build()?;
        let (end, ended) = oneshot::channel();
        let handle = runtime.handle().clone();
        spawn_with_runtime(std::thread::Builder::new().name(name.to_owned()), runtime, move |runtime| {
            set_niceness(NICENESS);
            runtime.spawn(boxed(keep_blocking_thread()));
            let _ = runtime.block_on(ended);
        })?;
        Ok(Self { runtime: handle, _end: end })
    }

    /// The handle for spawning tasks on this thread.
    #[must_use]
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }
}

/// Runs long work on a new thread of ordinary priority.
///
/// The blocking threads of an [`PriorityThread`]'s runtime inherit its priority. Seconds of work there would leave little processor
/// time for the daemon's other threads.
///
/// # Errors
/// No thread can be started, or the work has panicked.
pub async fn run_at_normal_priority<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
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
