//! The daemon's own work before and after a resync to this node. It runs ahead of the operator's handler for that event.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, mpsc};

use shimai_replica::handler::Handler;

use super::specification::HANDLER_TIMEOUT;

/// One call of a [`ResyncHook`].
pub struct ResyncEvent {
    pub resource: String,
    pub has_finished: bool,
    /// Takes a message when the work has succeeded. A resync starts only then.
    pub done: mpsc::Sender<PoolImage>,
}

/// Whether the pool keeps an image of the disk during a resync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolImage {
    Kept,
    Absent,
}

/// Starts the work for an event, without waiting for it.
#[derive(Clone)]
pub struct ResyncHook(pub Arc<dyn Fn(ResyncEvent) + Send + Sync>);

impl ResyncHook {
    pub(super) const HANDLERS: [Handler; 2] = [Handler::BeforeResyncTarget, Handler::AfterResyncTarget];

    /// Adds the hook's events to a replica's handlers, because a replica requests only those that it has.
    pub(super) fn subscribe(handlers: &mut BTreeMap<Handler, String>) {
        for handler in Self::HANDLERS {
            handlers.entry(handler).or_default();
        }
    }

    /// Runs the hook and blocks. Returns `None` if the resync must not start.
    pub(super) fn run(&self, resource: &str, handler: Handler) -> Option<PoolImage> {
        let (done, result) = mpsc::channel();
        let has_finished = handler == Handler::AfterResyncTarget;
        (self.0)(ResyncEvent { resource: resource.to_owned(), has_finished, done });
        result.recv_timeout(HANDLER_TIMEOUT).ok().or(has_finished.then_some(PoolImage::Absent))
    }
}

impl fmt::Debug for ResyncHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResyncHook").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_hook_prevents_a_resync_but_not_the_handler_after_one() {
        let run = |hook: ResyncHook| ResyncHook::HANDLERS.map(|handler| hook.run("data", handler).is_some());
        assert_eq!(run(ResyncHook(Arc::new(drop::<ResyncEvent>))), [false, true]);
        assert_eq!(
            run(ResyncHook(Arc::new(|event: ResyncEvent| event.done.send(PoolImage::Kept).unwrap()))),
            [true, true]
        );
    }
}
