//! The last line that the programs of one agent call have printed.
//!
//! A call can run several programs from deep inside its agent, so the line belongs to the task that runs the call.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use shimai_cluster::agents::result::REASON_PREFIX;
use shimai_cluster::agents::without_url_secrets;

/// The most bytes that are kept of a line. They are its first ones, so that the start of a URL is never lost.
const LINE_BYTES_MAX: usize = 2000;

tokio::task_local! {
    static CURRENT: Arc<Mutex<Line>>;
}

#[derive(Debug, Default)]
struct Line {
    bytes: Vec<u8>,
    is_complete: bool,
}

impl Line {
    fn push(&mut self, output: &[u8]) {
        // A progress display ends its lines with a carriage return.
        let is_end = |byte: &u8| matches!(byte, b'\n' | b'\r');
        for part in output.split_inclusive(is_end) {
            if self.is_complete && part.trim_ascii().is_empty() {
                continue;
            }
            if self.is_complete {
                self.bytes.clear();
            }
            self.bytes.extend_from_slice(&part[..part.len().min(LINE_BYTES_MAX - self.bytes.len())]);
            self.is_complete = part.last().is_some_and(is_end);
        }
    }
}

/// A handle to the line of one call. It is empty when that call has ended, although a server may still print.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastLine(Weak<Mutex<Line>>);

impl LastLine {
    /// Records the output of the labelled programs that `call` runs.
    pub(crate) fn record<F: Future>(call: F) -> (Self, impl Future<Output = F::Output>) {
        let line = Arc::default();
        (Self(Arc::downgrade(&line)), CURRENT.scope(line, call))
    }

    /// The line of the call that this task runs.
    pub(crate) fn current() -> Self {
        Self(CURRENT.try_with(Arc::downgrade).unwrap_or_default())
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.strong_count() == 0
    }

    pub(super) fn push(&self, output: &[u8]) {
        if let Some(line) = self.0.upgrade() {
            line.lock().push(output);
        }
    }

    /// The line without the credentials in URLs, or `None` if nothing was printed. It may have control characters.
    pub(crate) fn text(&self) -> Option<String> {
        let line = self.0.upgrade()?;
        let text = without_url_secrets(String::from_utf8_lossy(&line.lock().bytes).trim());
        Some(text.strip_prefix(REASON_PREFIX).unwrap_or(&text).to_owned()).filter(|it| !it.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_line_with_text_is_kept_until_the_call_ends() {
        let (line, call) = LastLine::record(async {});
        assert_eq!(line.text(), None);
        for (output, expected) in [
            ("first\nsecond\n\n  \n", "second"),
            ("waiting.", "waiting."),
            ("..", "waiting..."),
            ("\n10%\r20%\r", "20%"),
            ("cannot reach postgres://me:hush@db/shop\n", "cannot reach postgres://db/shop"),
        ] {
            line.push(output.as_bytes());
            assert_eq!(line.text().as_deref(), Some(expected));
        }
        line.push(&[b'x'; 3 * LINE_BYTES_MAX]);
        assert_eq!(line.text().unwrap().len(), LINE_BYTES_MAX);
        drop(call);
        assert!(line.has_ended() && line.text().is_none());
    }
}
