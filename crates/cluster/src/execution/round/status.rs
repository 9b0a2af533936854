//! The status text of a transition.

use std::fmt;
use std::time::Duration;

use super::{Doing, Halt};
use crate::agent::answer;

/// The progress of a transition, for display.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoundStatus<'a> {
    /// The transition's number.
    pub number: u64,
    /// The number of completed steps.
    pub over: usize,
    /// The running steps, each with its elapsed time.
    pub running: Vec<(&'a Doing, Duration)>,
    /// The waiting steps with their unfinished prerequisites. A step without any is held back by a limit or by an
    /// abort.
    pub waiting: Vec<(&'a Doing, Vec<&'a Doing>)>,
    /// Why the transition was aborted, if it was.
    pub halt: Option<&'a Halt>,
}

impl fmt::Display for Halt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unexpected { operation, record } if record.is_answered => {
                write!(f, "{operation}: {} instead of {}", answer::words(record.code), answer::words(record.expected))
            }
            Self::Unexpected { operation, .. } => write!(f, "{operation}: no result"),
            Self::Declined { doing, reason } => write!(f, "{doing}: {reason}"),
            Self::Node(node) => write!(f, "the state of {node} changed"),
            Self::Changed(what) => f.write_str(what),
        }
    }
}

impl fmt::Display for RoundStatus<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps = self.over + self.running.len() + self.waiting.len();
        write!(f, "transition {}: {} of {steps} actions are complete", self.number, self.over)?;
        if let Some(halt) = self.halt {
            write!(f, "; the transition is aborted: {halt}")?;
        }
        for (doing, age) in &self.running {
            write!(f, "\n  {doing}: for {} s", age.as_secs())?;
        }
        for (doing, needs) in &self.waiting {
            let needs: Vec<String> = needs.iter().map(ToString::to_string).collect();
            match needs.as_slice() {
                [] => write!(f, "\n  {doing}: queued")?,
                needs => write!(f, "\n  {doing}: waiting for {}", needs.join(", "))?,
            }
        }
        Ok(())
    }
}
