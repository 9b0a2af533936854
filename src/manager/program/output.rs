//! Reads a program's standard output and standard error: keeps their beginning for the caller, and logs an agent's lines.
//!
//! A task reads until the pipes close, which can be long after the program has exited if it has started a server.

use std::io::{self, PipeWriter};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::net::unix::pipe::Receiver;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

use super::LastLine;
use super::drain::Drain;
use shimai_cluster::agents::result::REASON_PREFIX;
use shimai_io::task::spawn;

/// The most bytes kept of each stream, enough for any agent's metadata.
pub(super) const OUTPUT_MAX: usize = 1 << 20;

/// The size of a pipe's buffer.
const READ_BYTES: usize = 64 << 10;

/// Longer lines are logged in parts.
const LINE_BYTES_MAX: usize = 2000;

/// Each stream may log this many lines in one `PERIOD`, so that a service cannot crowd out the daemon's own messages.
const LINES_MAX: usize = 200;
const PERIOD: Duration = Duration::from_secs(10);

/// The pause after each read from a stream that is over its limit. It bounds the daemon's processor time.
const FLOOD_PAUSE: Duration = Duration::from_millis(1);

/// Names the operation whose output is logged.
#[derive(Clone, Debug)]
pub(crate) struct LogLabel {
    service: String,
    operation: String,
    may_leave_processes: bool,
    last_line: LastLine,
}

impl LogLabel {
    pub(crate) fn new(service: &str, operation: &str, may_leave_processes: bool) -> Self {
        Self {
            service: service.to_owned(),
            operation: operation.to_owned(),
            may_leave_processes,
            last_line: LastLine::current(),
        }
    }
}

/// The bytes of one stream, or `None` after the caller has taken them.
#[derive(Clone)]
struct CapturedBytes(Arc<Mutex<Option<Vec<u8>>>>);

impl CapturedBytes {
    /// Returns false if the caller has taken the bytes already.
    fn append(&self, bytes: &[u8]) -> bool {
        let mut kept = self.lock();
        let Some(kept) = kept.as_mut() else { return false };
        kept.extend_from_slice(&bytes[..bytes.len().min(OUTPUT_MAX - kept.len())]);
        true
    }

    fn lock(&self) -> MutexGuard<'_, Option<Vec<u8>>> {
        self.0.lock()
    }
}

/// Both streams of one program.
pub(super) struct OutputCapture {
    kept: [CapturedBytes; 2],
    reader: JoinHandle<()>,
    /// Dropping it tells the reader that the pipes have outlived the program.
    is_running: oneshot::Sender<()>,
}

impl OutputCapture {
    /// Starts reading, and returns the pipes for standard output and standard error.
    pub(super) fn start(label: Option<LogLabel>) -> io::Result<(Self, [PipeWriter; 2])> {
        let (output, output_writer) = io::pipe()?;
        let (errors, errors_writer) = io::pipe()?;
        let mut output = Receiver::from_owned_fd(OwnedFd::from(output))?;
        let mut errors = Receiver::from_owned_fd(OwnedFd::from(errors))?;
        let pipes = [output.as_raw_fd(), errors.as_raw_fd()];
        let start_drain = move || {
            Drain::start(pipes)
                .inspect_err(|error| {
                    tracing::warn!("cannot keep an agent's output open beyond a restart of shimaid: {error}")
                })
                .ok()
        };
        // The daemon may crash in the middle of a start, so that drain comes first. Most programs never need one.
        let mut drain = label.as_ref().filter(|label| label.may_leave_processes).and_then(|_| start_drain());
        let kept = [(); 2].map(|()| CapturedBytes(Arc::new(Mutex::new(Some(Vec::new())))));
        let [kept_output, kept_errors] = kept.clone();
        let (is_running, has_ended) = oneshot::channel();
        let reader = spawn(async move {
            let [output_log, errors_log] =
                [false, true].map(|is_stderr| label.clone().map(|it| LineLogger::new(it, is_stderr)));
            let mut both = std::pin::pin!(async {
                tokio::join!(read(&mut output, &kept_output, output_log), read(&mut errors, &kept_errors, errors_log));
            });
            tokio::select! {
                biased;
                () = &mut both => {}
                _ = has_ended => {
                    drain = drain.or_else(start_drain);
                    both.await;
                }
            }
            if let Some(drain) = drain {
                drain.stop().await;
            }
        });
        Ok((Self { kept, reader, is_running }, [output_writer, errors_writer]))
    }

    /// Waits at most `limit` for the streams to end, and returns standard output and standard error.
    pub(super) async fn finish(mut self, limit: Duration) -> [Vec<u8>; 2] {
        let has_ended = timeout(limit, &mut self.reader).await.is_ok();
        drop(self.is_running);
        if !has_ended {
            // Lets the reader start its drain.
            let _ = timeout(limit / 10, &mut self.reader).await;
        }
        self.kept.map(|kept| kept.lock().take().unwrap_or_default())
    }
}

async fn read(pipe: &mut Receiver, kept: &CapturedBytes, mut log: Option<LineLogger>) {
    let mut buffer = Vec::new();
    // An idle server must not cost a buffer.
    while pipe.readable().await.is_ok() {
        buffer.reserve(READ_BYTES);
        match pipe.try_read_buf(&mut buffer) {
            Ok(1..) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                buffer = Vec::new();
                continue;
            }
            _ => break,
        }
        let is_kept = kept.append(&buffer);
        let is_logged = log.as_mut().is_some_and(|log| log.push(&buffer, Instant::now()));
        buffer.clear();
        if !is_kept && !is_logged {
            sleep(FLOOD_PAUSE).await;
        } else {
            tokio::task::yield_now().await;
        }
    }
}

/// Splits one stream into lines and logs them.
struct LineLogger {
    label: LogLabel,
    is_stderr: bool,
    line: Vec<u8>,
    period_start: Instant,
    lines: usize,
}

impl LineLogger {
    fn new(label: LogLabel, is_stderr: bool) -> Self {
        Self { label, is_stderr, line: Vec::new(), period_start: Instant::now(), lines: 0 }
    }

    /// Returns false if the stream is over its limit.
    fn push(&mut self, bytes: &[u8], now: Instant) -> bool {
        self.label.last_line.push(bytes);
        if now.duration_since(self.period_start) >= PERIOD {
            (self.period_start, self.lines) = (now, 0);
        }
        for &byte in bytes {
            if self.lines > LINES_MAX {
                return false;
            }
            self.line.push(byte);
            if byte == b'\n' || self.line.len() >= LINE_BYTES_MAX {
                self.flush();
            }
        }
        true
    }

    fn flush(&mut self) {
        let bytes = std::mem::take(&mut self.line);
        let line = String::from_utf8_lossy(&bytes);
        let service = self.label.service.as_str();
        let operation = self.label.operation.as_str();
        self.lines += 1;
        if self.lines > LINES_MAX {
            return tracing::warn!(service, operation, "too much output; the rest is not logged for up to {PERIOD:?}");
        }
        // A monitor often prints its finding to standard output, every few seconds.
        let usual = if self.is_stderr || operation != "monitor" { Level::INFO } else { Level::DEBUG };
        match classify(line.trim_end(), usual) {
            (_, "") => {}
            (Level::ERROR, text) => tracing::error!(service, operation, "{text}"),
            (Level::WARN, text) => tracing::warn!(service, operation, "{text}"),
            (Level::INFO, text) => tracing::info!(service, operation, "{text}"),
            (_, text) => tracing::debug!(service, operation, "{text}"),
        }
    }
}

impl Drop for LineLogger {
    fn drop(&mut self) {
        if !self.line.is_empty() {
            self.flush();
        }
    }
}

/// Returns the level and the text of a line. `ocf_log` writes `Jan 02 03:04:05 WARNING: text`.
fn classify(line: &str, usual: Level) -> (Level, &str) {
    if let Some(reason) = line.strip_prefix(REASON_PREFIX) {
        return (Level::WARN, reason);
    }
    let is_date =
        |date: &str| matches!(date.as_bytes(), [_, _, _, b' ', _, _, b' ', _, _, b':', _, _, b':', _, _, b' ']);
    let undated = line.split_at_checked(16).filter(|(date, _)| is_date(date)).map_or(line, |(_, rest)| rest);
    match undated.split_once(": ") {
        Some(("CRIT" | "ERROR", text)) => (Level::ERROR, text),
        Some(("WARNING", text)) => (Level::WARN, text),
        Some(("INFO" | "NOTICE", text)) => (Level::INFO, text),
        Some(("DEBUG", text)) => (Level::DEBUG, text),
        _ => (usual, line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ocf_log_lines_keep_their_level() {
        let check = |line, level, text| assert_eq!(classify(line, Level::INFO), (level, text));
        check("Dec 30 09:49:33 WARNING: spool: nearly full", Level::WARN, "spool: nearly full");
        check("Dec 30 09:49:33 CRIT: gone", Level::ERROR, "gone");
        check("ERROR: no date", Level::ERROR, "no date");
        check("ocf-exit-reason:no disk", Level::WARN, "no disk");
        check("日本語の長い行です: text", Level::INFO, "日本語の長い行です: text");
    }

    #[test]
    fn flood_is_dropped_until_the_next_period() {
        let mut log = LineLogger::new(LogLabel::new("web", "start", true), true);
        let start = log.period_start;
        assert!(log.push(&b"line\n".repeat(LINES_MAX), start));
        assert!(!log.push(&vec![b'x'; 10 * LINE_BYTES_MAX], start));
        assert!(log.line.is_empty());
        assert!(log.push(b"line\n", start + PERIOD));
    }
}
