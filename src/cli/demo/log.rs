//! The demo's output: one line per event, with the time, the subject and the message.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use super::format_thousands;
use super::load::ReadBackResult;
use super::pair::NodeName;
use crate::language::translated;

const RED: &str = "31";
const GREEN: &str = "32";
const BOLD: &str = "1";
const PLAIN: &str = "0";

/// Prints the demo's events with the time since its start.
pub(super) struct DemoLog {
    started: Instant,
    has_color: bool,
}

impl DemoLog {
    pub(super) fn begin(title: &str) -> Self {
        let timeline = Self {
            started: Instant::now(),
            has_color: crate::administer::has_color("auto", std::io::stdout().is_terminal()),
        };
        emit!("{}\n", timeline.in_colour(BOLD, &translated(title)));
        timeline
    }

    /// Prints a neutral event.
    pub(super) fn info(&mut self, subject: &str, message: &str) {
        self.line(PLAIN, subject, message);
    }

    /// Prints a success, in green on a terminal.
    pub(super) fn success(&mut self, subject: &str, message: &str) {
        self.line(GREEN, subject, message);
    }

    /// Prints a failure, in red on a terminal.
    pub(super) fn failure(&mut self, subject: &str, message: &str) {
        self.line(RED, subject, message);
    }

    fn line(&self, colour: &str, subject: &str, message: &str) {
        let seconds = self.started.elapsed().as_secs_f64();
        emit!("{seconds:>7.2} s  {:<6} {}", subject, self.in_colour(colour, &translated(message)));
    }

    fn in_colour(&self, colour: &str, text: &str) -> String {
        if self.has_color && colour != PLAIN { format!("\x1b[{colour}m{text}\x1b[0m") } else { text.to_owned() }
    }

    /// Prints the final summary. Returns true if no acknowledged write was lost.
    pub(super) fn print_summary(
        &self,
        failover_time: Duration,
        acknowledged: u64,
        read_backs: &[(NodeName, ReadBackResult)],
    ) -> bool {
        let wrong: u64 = read_backs.iter().map(|(_, read_back)| read_back.wrong).sum();
        let colour = if wrong == 0 { GREEN } else { RED };
        emit!();
        tell!("  writes acknowledged     {:>12}", format_thousands(acknowledged));
        emit!(
            "{}",
            self.in_colour(colour, &translated(&format!("  of which lost           {}", format_args!("{wrong:>12}"))))
        );
        tell!("  gap without a Primary   {:>12}", format!("{} ms", failover_time.as_millis()));
        emit!();
        wrong == 0
    }
}
