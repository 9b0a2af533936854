//! Keeps a panic that the cluster state causes from ending the daemon.
//!
//! Every member has the same state, also after a restart, so such a panic would end all daemons again and again, and no operator
//! could change that state. Only work whose partial results are discarded may run here.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::Poll;

use crate::Boxed;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use shimai_pacemaker::agent_tools::ToolReply;

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// A panic that has ended one computation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "shimai has failed on the cluster's state: {0}; report this bug, and undo the last change with `shimai config rollback`"
)]
pub(crate) struct Panicked(pub(crate) String);

/// Whether a panic of the calling thread would be caught and reported. The daemon's panic hook asks this.
#[must_use]
pub fn is_contained() -> bool {
    IS_CONTAINED.get()
}

/// Runs `work`, and turns its panic into an error.
pub(crate) fn contain<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    let outer = IS_CONTAINED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_CONTAINED.set(outer);
    result.map_err(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str).or(payload.downcast_ref().copied());
        Panicked(text.and_then(|text| text.lines().next()).unwrap_or_default().to_owned())
    })
}

/// Computes a part of a display, which stays empty after a panic. Within a request, the panic fails that request instead, so that
/// it decides nothing by the empty value.
pub fn or_empty<T: Default>(work: impl FnOnce() -> T) -> T {
    if is_contained() { work() } else { contain(work).unwrap_or_default() }
}

/// The reply to a request that has panicked.
pub(crate) trait FailedReply {
    fn of(panic: Panicked) -> Self;
}

impl<T> FailedReply for Result<T, Error> {
    fn of(panic: Panicked) -> Self {
        Err(Error::of(ErrorKind::Failed, panic.to_string()))
    }
}

impl FailedReply for ToolReply {
    fn of(panic: Panicked) -> Self {
        Self::Refused(panic.to_string())
    }
}

/// Runs a request that a panic only fails. It ends as if its client had disconnected.
pub(crate) fn request<'a, T: FailedReply + 'a>(work: impl Future<Output = T> + Send + 'a) -> Boxed<'a, T> {
    let mut work: Boxed<'a, T> = Box::pin(work);
    Box::pin(poll_fn(move |context| {
        contain(|| work.as_mut().poll(context)).unwrap_or_else(|panic| Poll::Ready(T::of(panic)))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_empties_a_display_and_fails_a_request() {
        let display = || or_empty::<String>(|| panic!("contained: {}", is_contained()));
        assert_eq!(display(), "");
        let reply = request(async {
            tokio::task::yield_now().await;
            ToolReply::Text(display())
        });
        assert_eq!(reply.await, ToolReply::of(Panicked("contained: true".into())));
        assert!(!is_contained());
    }
}
