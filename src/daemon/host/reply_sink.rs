//! Where a request's handler sends its output.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use shimai_control::{LINE_BYTES_MAX, Response};
use tokio::sync::mpsc;

/// The number of output lines that are buffered for a client before the verb blocks.
pub(crate) const LINES_MAX: usize = 64;

/// The sink for a verb's output before its final response. It also records what the verb is waiting for.
#[derive(Debug)]
pub(crate) struct ReplySink {
    lines: mpsc::Sender<Response>,
    waited_for: Mutex<String>,
    /// The sinks of the concurrent subtasks. Each entry is valid while its subtask runs.
    parts: Mutex<Vec<Weak<ReplySink>>>,
}

impl ReplySink {
    /// Creates the sink for one request. `what` is the initial description for a timeout message.
    pub(crate) fn new(lines: mpsc::Sender<Response>, what: impl Into<String>) -> Self {
        Self { lines, waited_for: Mutex::new(what.into()), parts: Mutex::default() }
    }

    /// Creates a sink that discards all output.
    pub(crate) fn discarding() -> Self {
        let (lines, _) = mpsc::channel(1);
        Self::new(lines, "")
    }

    /// Creates a sink for one of several concurrent subtasks, and the receiver for its lines.
    pub(crate) fn part(&self, what: impl Into<String>) -> (Arc<Self>, mpsc::Receiver<Response>) {
        let (lines, arrived) = mpsc::channel(LINES_MAX);
        let part = Arc::new(Self::new(lines, what));
        self.parts.lock().push(Arc::downgrade(&part));
        (part, arrived)
    }

    /// Sends a line to the client, and ignores a client that has disconnected.
    pub(crate) async fn send(&self, response: Response) {
        let _ = self.lines.send(response).await;
    }

    /// Records what the verb is now waiting for, for use in a timeout message.
    pub(crate) fn set_waiting_for(&self, what: impl Into<String>) {
        *self.waited_for.lock() = what.into();
    }

    /// Returns what each unfinished subtask is waiting for, or else what this verb itself is waiting for.
    pub(crate) fn waited_for(&self) -> String {
        let parts = self.parts.lock();
        let parts: Vec<String> = parts.iter().filter_map(Weak::upgrade).map(|part| part.waited_for()).collect();
        if parts.is_empty() {
            return self.waited_for.lock().clone();
        }
        parts.join("; ")
    }
}

/// The largest part of the view in one response. Escaping it again at most doubles it.
const PART_BYTES_MAX: usize = LINE_BYTES_MAX / 4;

/// Sends a value as JSON, in several parts if it is large.
pub(crate) async fn send_json(value: &(impl serde::Serialize + Sync), out: &ReplySink) {
    let json = serde_json::to_string(value).expect("all keys are text");
    for part in parts(&json, PART_BYTES_MAX) {
        out.send(Response::Text(part.to_owned())).await;
    }
}

/// Splits text into parts of at most `bytes_max` bytes, which must be at least the size of a character.
fn parts(mut text: &str, bytes_max: usize) -> Vec<&str> {
    let mut parts = Vec::new();
    while let Some(end) = (1..=bytes_max.min(text.len())).rfind(|end| text.is_char_boundary(*end)) {
        parts.push(&text[..end]);
        text = &text[end..];
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_end_at_character_boundaries() {
        assert_eq!(parts("ab日本c", 4), ["ab", "日", "本c"]);
        assert_eq!(parts("ab", 4), ["ab"]);
    }
}
