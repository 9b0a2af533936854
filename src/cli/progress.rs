//! Progress output for long operations: one updating line on a terminal, and occasional lines otherwise.

use std::io::{self, IsTerminal, Write};

/// The width of the progress bar in characters.
const BAR_WIDTH: usize = 20;
/// The progress, in percent, between two lines when the output is not a terminal.
const STEP_PERCENT: f64 = 10.0;

/// The current progress of a long operation.
#[derive(Clone, Debug, PartialEq)]
pub struct Progress<'a> {
    /// What is being done or waited for.
    pub sentence: &'a str,
    /// The completed share, from 0 to 100.
    pub percent: Option<f64>,
    /// The current throughput.
    pub rate_bytes_per_s: Option<u64>,
    /// The estimated remaining time.
    pub seconds_left: Option<u64>,
}

/// Writes progress updates to a terminal or another stream.
#[derive(Debug)]
pub struct ProgressLine<W> {
    out: W,
    is_terminal: bool,
    width: usize,
    /// True while an unterminated progress line is on the terminal.
    is_open: bool,
    /// The sentence and percentage last written, when the output is not a terminal.
    last: Option<(String, f64)>,
}

impl ProgressLine<io::Stderr> {
    /// Creates a progress line on standard error, which keeps standard output clean.
    #[must_use]
    pub fn on_stderr(width: usize) -> Self {
        Self::new(io::stderr(), io::stderr().is_terminal(), width)
    }
}

impl<W: Write> ProgressLine<W> {
    /// Creates a progress line on `out`, at most `width` columns wide on a terminal.
    pub fn new(out: W, is_terminal: bool, width: usize) -> Self {
        Self { out, is_terminal, width, is_open: false, last: None }
    }

    /// Displays `progress`.
    pub fn show(&mut self, progress: &Progress<'_>) -> io::Result<()> {
        if self.is_terminal {
            let line = truncate_to_width(&render_line(progress), self.width.saturating_sub(1));
            write!(self.out, "\r\x1b[K{line}")?;
            self.is_open = true;
            return self.out.flush();
        }
        if self.has_changed(progress) {
            writeln!(self.out, "{}", render_line(progress))?;
            self.last = Some((progress.sentence.to_owned(), progress.percent.unwrap_or(0.0)));
        }
        Ok(())
    }

    /// Removes the line from the terminal, so that what follows begins at the left.
    pub fn clear(&mut self) -> io::Result<()> {
        if self.is_open {
            write!(self.out, "\r\x1b[K")?;
            self.is_open = false;
            self.out.flush()?;
        }
        Ok(())
    }

    /// True if the sentence changed, or the progress grew by `STEP_PERCENT` since the last line.
    fn has_changed(&self, progress: &Progress<'_>) -> bool {
        match &self.last {
            Some((message, percent)) if message == progress.sentence => {
                progress.percent.is_some_and(|now| now >= percent + STEP_PERCENT)
            }
            _ => true,
        }
    }
}

/// Truncates `line` to `columns` terminal columns. A Japanese character takes two.
pub(super) fn truncate_to_width(line: &str, columns: usize) -> String {
    let take = |left: &mut usize, character: char| {
        *left = left.checked_sub(unicode_width::UnicodeWidthChar::width(character).unwrap_or(1))?;
        Some(character)
    };
    line.chars().scan(columns, take).collect()
}

/// Formats a progress line, such as `resync of data [========>...........] 42.5%  118 MiB/s  0:01:12 left`.
fn render_line(progress: &Progress<'_>) -> String {
    let mut line = progress.sentence.to_owned();
    if let Some(percent) = progress.percent {
        let percent = percent.clamp(0.0, 100.0);
        let done = (percent / 100.0 * BAR_WIDTH as f64) as usize;
        let tip = if done < BAR_WIDTH { ">" } else { "" };
        let rest = ".".repeat((BAR_WIDTH - done).saturating_sub(1));
        line += &format!(" [{}{tip}{rest}] {percent:.1}%", "=".repeat(done));
    }
    if let Some(rate) = progress.rate_bytes_per_s {
        line += &format!("  {}", format_rate(rate));
    }
    if let Some(left) = progress.seconds_left {
        line += &super::language::translated(&format!("  {}:{:02}:{:02} left", left / 3600, left / 60 % 60, left % 60));
    }
    line
}

fn format_rate(bytes_per_s: u64) -> String {
    match bytes_per_s {
        rate if rate >= 10 << 20 => format!("{} MiB/s", rate >> 20),
        rate if rate >= 1 << 20 => format!("{:.1} MiB/s", rate as f64 / f64::from(1 << 20)),
        rate => format!("{} KiB/s", rate >> 10),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HALF_WAY: Progress<'static> = Progress {
        sentence: "resync of data",
        percent: Some(42.5),
        rate_bytes_per_s: Some(118 << 20),
        seconds_left: Some(72),
    };

    fn output_of(is_terminal: bool, width: usize, all: &[Progress<'_>]) -> String {
        let mut line = ProgressLine::new(Vec::new(), is_terminal, width);
        for progress in all {
            line.show(progress).expect("writing to a Vec cannot fail");
        }
        line.clear().expect("writing to a Vec cannot fail");
        String::from_utf8(line.out).expect("the output is UTF-8")
    }

    #[test]
    fn progress_line_shows_operation_percent_rate_and_time_left() {
        assert_eq!(render_line(&HALF_WAY), "resync of data [========>...........] 42.5%  118 MiB/s  0:01:12 left");
        let done = Progress { percent: Some(100.0), seconds_left: None, rate_bytes_per_s: Some(5 << 19), ..HALF_WAY };
        assert_eq!(render_line(&done), "resync of data [====================] 100.0%  2.5 MiB/s");
        let unknown = Progress { percent: None, seconds_left: None, rate_bytes_per_s: None, ..HALF_WAY };
        assert_eq!(render_line(&unknown), "resync of data");
    }

    #[test]
    fn a_terminal_gets_one_line_that_never_wraps() {
        let text = output_of(true, 20, &[HALF_WAY, HALF_WAY]);
        assert_eq!(text, "\r\x1b[Kresync of data [===\r\x1b[Kresync of data [===\r\x1b[K");
    }

    #[test]
    fn non_terminal_output_gets_only_significant_updates() {
        let at = |percent| Progress { percent: Some(percent), rate_bytes_per_s: None, seconds_left: None, ..HALF_WAY };
        let other = Progress { sentence: "waiting for bravo", ..at(0.0) };
        let text = output_of(false, 80, &[at(1.0), at(5.0), at(11.5), at(12.0), other]);
        assert_eq!(text.lines().count(), 3, "{text}");
    }
}
