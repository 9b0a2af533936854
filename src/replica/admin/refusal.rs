//! Refused commands as the operator sees them: DRBD's error number, an explanation, and a suggested next command.

use std::fmt;

use shimai_control::causes::DetachCause;
use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_model::advice::Advice;

/// Why a command was not carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// DRBD's error code.
    pub code: Code,
    /// A one-sentence explanation with the relevant facts.
    pub sentence: String,
    /// What the operator should run next.
    pub advice: Option<Box<Advice>>,
    /// For an attach, why the volume stays without its disk.
    pub cause: DetachCause,
}

/// DRBD's two families of error codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// A state that is not allowed.
    State(StateRefusal),
    /// A configuration step that failed.
    Configuration(ConfigurationRefusal),
}

impl Refusal {
    pub fn state(code: StateRefusal, sentence: impl Into<String>) -> Self {
        Self { code: Code::State(code), sentence: sentence.into(), advice: None, cause: DetachCause::Other }
    }

    pub fn configuration(code: ConfigurationRefusal, sentence: impl Into<String>) -> Self {
        Self { code: Code::Configuration(code), sentence: sentence.into(), advice: None, cause: DetachCause::Other }
    }

    /// Sets the [cause](field@Self::cause).
    pub fn caused_by(self, cause: DetachCause) -> Self {
        Self { cause, ..self }
    }

    /// Suggests a command that needs no review, given as a line without the program's name (`connect data`).
    pub fn next(self, command: impl Into<String>) -> Self {
        self.advise(Advice::from_next(&command.into()))
    }

    /// Sets the advice. The cluster reviews its typed steps before they are printed.
    pub fn advise(self, advice: Advice) -> Self {
        Self { advice: Some(Box::new(advice)), ..self }
    }

    /// The line of the advice, without the program's name.
    pub fn next_line(&self) -> Option<String> {
        self.advice.as_ref()?.to_next()
    }
}

impl From<StateRefusal> for Refusal {
    fn from(code: StateRefusal) -> Self {
        Self::state(code, code.text())
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code {
            Code::State(code) => write!(f, "State change failed: ({}) {}", code.number(), self.sentence),
            Code::Configuration(code) => write!(f, "Failure: ({}) {}", code.number(), self.sentence),
        }
    }
}
