//! Where a request's handler sends its output.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::mpsc;

use crate::control::Response;

/// The number of output lines that are buffered for a client before the verb blocks.
pub(in crate::daemon) const LINES_MAX: usize = 64;

/// The sink for a verb's output before its final response. It also records what the verb is waiting for.
#[derive(Debug)]
pub(in crate::daemon) struct ReplySink {
    lines: mpsc::Sender<Response>,
    waited_for: Mutex<String>,
    /// The sinks of the concurrent subtasks. Each entry is valid while its subtask runs.
    parts: Mutex<Vec<Weak<ReplySink>>>,
}

impl ReplySink {
    /// Creates the sink for one request. `what` is the initial description for a timeout message.
    pub(in crate::daemon) fn new(lines: mpsc::Sender<Response>, what: impl Into<String>) -> Self {
        Self { lines, waited_for: Mutex::new(what.into()), parts: Mutex::default() }
    }

    /// Creates a sink that discards all output.
    pub(in crate::daemon) fn discarding() -> Self {
        let (lines, _) = mpsc::channel(1);
        Self::new(lines, "")
    }

    /// Creates a sink for one of several concurrent subtasks, and the receiver for its lines.
    pub(in crate::daemon) fn part(&self, what: impl Into<String>) -> (Arc<Self>, mpsc::Receiver<Response>) {
        let (lines, arrived) = mpsc::channel(LINES_MAX);
        let part = Arc::new(Self::new(lines, what));
        self.parts.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(&part));
        (part, arrived)
    }

    /// Sends a line to the client, and ignores a client that has disconnected.
    pub(in crate::daemon) async fn send(&self, response: Response) {
        let _ = self.lines.send(response).await;
    }

    /// Records what the verb is now waiting for, for use in a timeout message.
    pub(in crate::daemon) fn set_waiting_for(&self, what: impl Into<String>) {
        *self.waited_for.lock().unwrap_or_else(PoisonError::into_inner) = what.into();
    }

    /// Returns what each unfinished subtask is waiting for, or else what this verb itself is waiting for.
    pub(in crate::daemon) fn waited_for(&self) -> String {
        let parts = self.parts.lock().unwrap_or_else(PoisonError::into_inner);
        let parts: Vec<String> = parts.iter().filter_map(Weak::upgrade).map(|part| part.waited_for()).collect();
        if parts.is_empty() {
            return self.waited_for.lock().unwrap_or_else(PoisonError::into_inner).clone();
        }
        parts.join("; ")
    }
}
