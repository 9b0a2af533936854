//! Starts tokio tasks without compiling tokio's task code again for each of them.
//!
//! `tokio::spawn` instantiates several dozen functions for every type of future. These functions erase the type first,
//! at the cost of one allocation. No client request starts a task.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::task::{JoinError, JoinHandle};

type AnyOutput = Box<dyn Any + Send>;

/// Less than half of the time after which tokio ends an idle blocking thread.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(4);

/// Erases the type of a future, for `JoinSet::spawn` and `Handle::spawn`.
pub fn boxed<T>(future: impl Future<Output = T> + Send + 'static) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(future)
}

/// Like `tokio::spawn`.
#[expect(clippy::disallowed_methods, reason = "the type is erased")]
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(future))
}

/// Like `tokio::task::spawn_blocking`: the work starts at once, and continues if the handle is dropped.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingHandle<T> {
    BlockingHandle { task: spawn_erased(Box::new(move || Box::new(work()))), output: PhantomData }
}

#[expect(clippy::disallowed_methods, reason = "the type is erased")]
fn spawn_erased(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(work)
}

/// Keeps one blocking thread of this runtime alive, and never returns. If tokio has none and cannot start one, it panics. With one,
/// the work waits in the queue.
pub async fn keep_blocking_thread() {
    loop {
        drop(spawn_blocking(|| {}));
        tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
    }
}

/// Starts a thread that owns `runtime`. If that fails, the runtime ends without blocking, which a task of another runtime may not do.
///
/// # Errors
/// No thread can be started.
pub fn spawn_with_runtime(
    thread: std::thread::Builder,
    runtime: Runtime,
    work: impl FnOnce(Runtime) + Send + 'static,
) -> std::io::Result<()> {
    let (sender, receiver) = std::sync::mpsc::channel();
    let spawned = thread.spawn(move || receiver.recv().map(work));
    if let Err(unsent) = sender.send(runtime) {
        unsent.0.shutdown_background();
    }
    spawned.map(drop)
}

/// A future for the result of [`spawn_blocking`].
#[derive(Debug)]
pub struct BlockingHandle<T> {
    task: JoinHandle<AnyOutput>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.task).poll(context).map_ok(|output| *output.downcast().expect("the work returns this type"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_output_or_its_panic_and_runs_without_its_handle() {
        assert_eq!(spawn_blocking(|| "done").await.unwrap(), "done");
        assert!(spawn_blocking::<()>(|| panic!("expected")).await.unwrap_err().is_panic());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        drop(spawn_blocking(move || sender.send(7)));
        assert_eq!(spawn(receiver).await.unwrap(), Ok(7));
    }

    #[tokio::test]
    async fn thread_that_cannot_start_is_an_error_inside_another_runtime() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let too_large = std::thread::Builder::new().stack_size(1 << 60);
        assert!(spawn_with_runtime(too_large, runtime, drop).is_err());
    }
}
