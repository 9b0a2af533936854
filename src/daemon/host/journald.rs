//! Logs to journald, with fields that `journalctl` can filter on: `RES=data`, `EVENT=NodeLost`.
//!
//! An entry is one datagram of systemd's "Native Journal Protocol". Existing libraries send it from the thread that
//! logs, which a slow journald would block. Here that thread only formats the entry, and a dedicated log thread sends
//! it.

use std::fmt::{self, Debug};
use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent};
use tracing_subscriber::registry::LookupSpan;

use super::log_fields::for_log;

const SOCKET: &str = "/run/systemd/journal/socket";

/// A writer that sends each write to journald as one entry.
pub(crate) struct JournaldWriter(UnixDatagram);

impl JournaldWriter {
    /// Returns a journal writer if standard error is connected to the journal, detected as systemd.exec(5) describes.
    pub(crate) fn from_stderr() -> Option<Self> {
        let stderr = nix::sys::stat::fstat(io::stderr()).ok()?;
        let is_journal = std::env::var("JOURNAL_STREAM").ok()? == format!("{}:{}", stderr.st_dev, stderr.st_ino);
        UnixDatagram::unbound().ok().filter(|_| is_journal).map(Self)
    }
}

impl Write for JournaldWriter {
    fn write(&mut self, entry: &[u8]) -> io::Result<usize> {
        self.0.send_to(entry, SOCKET).or_else(|_| io::stderr().write_all(entry).map(|()| entry.len()))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Formats a tracing event as a journal entry. `MESSAGE` repeats all fields, because most readers see only that.
pub(crate) struct JournaldFormat;

impl<S: Subscriber + for<'a> LookupSpan<'a>> FormatEvent<S, DefaultFields> for JournaldFormat {
    fn format_event(
        &self,
        _: &FmtContext<'_, S, DefaultFields>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let priority = match *event.metadata().level() {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        let mut message = String::new();
        let mut fields = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            // A newline in a value would begin another field.
            let value = for_log(&format!("{value:?}"));
            let name = match field.name() {
                "message" => return message.insert_str(0, &value),
                "resource" => "RES".to_owned(),
                name => name.to_uppercase(),
            };
            message.extend([" ", field.name(), "=", &value]);
            fields.extend([&name, "=", value.trim_matches('"'), "\n"]);
        });
        write!(out, "PRIORITY={priority}\nSYSLOG_IDENTIFIER=shimaid\nMESSAGE={message}\n{fields}")
    }
}
