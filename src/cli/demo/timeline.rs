//! The demo's output: one line per event, with the time, the subject and the message.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use super::load::Verdict;
use super::pair::NodeName;
use super::thousands;
use crate::cli::language::translated;

const RED: &str = "31";
const GREEN: &str = "32";
const BOLD: &str = "1";
const PLAIN: &str = "0";

/// Prints the demo's events with the time since its start.
pub(super) struct Timeline {
    begun: Instant,
    is_terminal: bool,
}

impl Timeline {
    pub(super) fn begin(title: &str) -> Self {
        let timeline = Self { begun: Instant::now(), is_terminal: std::io::stdout().is_terminal() };
        emit!("{}\n", timeline.in_colour(BOLD, &translated(title)));
        timeline
    }

    /// Prints a neutral event.
    pub(super) fn say(&mut self, who: &str, what: &str) {
        self.line(PLAIN, who, what);
    }

    /// Prints a success, in green on a terminal.
    pub(super) fn good(&mut self, who: &str, what: &str) {
        self.line(GREEN, who, what);
    }

    /// Prints a failure, in red on a terminal.
    pub(super) fn bad(&mut self, who: &str, what: &str) {
        self.line(RED, who, what);
    }

    fn line(&self, colour: &str, who: &str, what: &str) {
        let seconds = self.begun.elapsed().as_secs_f64();
        emit!("{seconds:>7.2} s  {:<6} {}", who, self.in_colour(colour, &translated(what)));
    }

    fn in_colour(&self, colour: &str, text: &str) -> String {
        if self.is_terminal && colour != PLAIN { format!("\x1b[{colour}m{text}\x1b[0m") } else { text.to_owned() }
    }

    /// Prints the final summary. Returns true if no acknowledged write was lost.
    pub(super) fn verdict(&self, gap: Duration, acknowledged: u64, verdicts: &[(NodeName, Verdict)]) -> bool {
        let wrong: u64 = verdicts.iter().map(|(_, verdict)| verdict.wrong).sum();
        let colour = if wrong == 0 { GREEN } else { RED };
        emit!();
        tell!("  writes acknowledged     {:>12}", thousands(acknowledged));
        emit!(
            "{}",
            self.in_colour(colour, &translated(&format!("  of which lost           {}", format_args!("{wrong:>12}"))))
        );
        tell!("  gap without a Primary   {:>12}", format!("{} ms", gap.as_millis()));
        emit!();
        wrong == 0
    }
}
