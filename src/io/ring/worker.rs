//! Starts the threads that make blocking calls for a ring.

use std::io;
use std::thread::JoinHandle;

/// Starts a thread in the I/O path. Every disk thread of a ring, and the helpers' reserve, starts here.
pub(super) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name.to_owned()).spawn(work)
}
