//! What a refusal or a finding tells the operator to run next.
//!
//! A command that changes the cluster is a typed [`Step`], which the cluster reviews before it is printed. Any other is text.
//!
//! Not here: the review (`cluster::catalog::advice`).

mod step;
mod storage;
#[cfg(test)]
mod tests;

use std::fmt;

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

pub use self::step::{ReplicaVerb, Step};
pub use self::storage::StorageAction;

/// What separates the text to paste from the notes, which are in parentheses.
pub const BEFORE_NOTES: &str = "    ";

/// Commands to run in order, with their notes. It prints as `COMMAND && COMMAND    (PLACE, CONDITION; NOTE; NOTE)`.
///
/// The default has no command, and prints nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Advice {
    pub steps: Vec<Step>,
    pub place: Place,
    /// What has to be done or known first. The commands are then for a later state, which the cluster cannot review.
    pub condition: Option<String>,
    /// Reasons, risks and alternatives.
    pub notes: Vec<String>,
}

/// Where to run the commands of an [`Advice`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Place {
    /// The node that prints the advice.
    #[default]
    Here,
    /// The node with this name.
    Node(String),
    /// A node that a phrase describes, such as "on the Primary".
    Described(String),
}

impl Advice {
    /// The advice to run a command of the cluster language that changes something.
    #[must_use]
    pub fn cluster(arguments: &[&str]) -> Self {
        Step::cluster(arguments).into()
    }

    /// The advice to run one of DRBD's commands on a resource.
    #[must_use]
    pub fn verb(verb: ReplicaVerb, resource: &str) -> Self {
        Step::verb(verb, resource).into()
    }

    /// The advice to run `primary --force`.
    #[must_use]
    pub fn force_primary(resource: &str) -> Self {
        Step::force_primary(resource).into()
    }

    /// The advice to run `shimai` with arguments that the cluster does not review.
    #[must_use]
    pub fn command(arguments: &[&str]) -> Self {
        Step::command(arguments).into()
    }

    /// Advice that is only text, from a line without the program's name, as in the `next` of a reply.
    #[must_use]
    pub fn from_next(line: &str) -> Self {
        Step::Text(format!("shimai {line}")).into()
    }

    /// Adds a command, to be run if the earlier ones succeed.
    #[must_use]
    pub fn then(mut self, step: impl Into<Step>) -> Self {
        self.steps.push(step.into());
        self
    }

    /// Names the node on which to run the commands.
    #[must_use]
    pub fn on(self, node: &str) -> Self {
        Self { place: Place::Node(node.into()), ..self }
    }

    /// Describes the node on which to run the commands.
    #[must_use]
    pub fn at(self, phrase: impl Into<String>) -> Self {
        Self { place: Place::Described(phrase.into()), ..self }
    }

    /// Sets the [condition](field@Self::condition), such as "after fixing the cause".
    #[must_use]
    pub fn condition(self, condition: impl Into<String>) -> Self {
        Self { condition: Some(condition.into()), ..self }
    }

    /// Adds a note.
    #[must_use]
    pub fn note(mut self, note: impl Into<String>) -> Self {
        self.notes.push(note.into());
        self
    }

    /// Whether there is no command.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Whether the printed line says everything, because no step can be reviewed.
    #[must_use]
    pub fn is_text(&self) -> bool {
        self.steps.iter().all(|step| matches!(step, Step::Text(_)))
    }

    /// The commands without their notes.
    #[must_use]
    pub fn commands(&self) -> String {
        Vec::from_iter(self.steps.iter().map(Step::to_string)).join(" && ")
    }

    /// The line without the program's name, as in the `next` of a reply. `None` if it does not begin with `shimai`.
    #[must_use]
    pub fn to_next(&self) -> Option<String> {
        self.to_string().strip_prefix("shimai ").map(str::to_owned)
    }

    /// The value to send to another member beside the line. `None` if the line says everything.
    #[must_use]
    pub fn to_sent(&self) -> Option<Self> {
        (!self.is_text()).then(|| self.clone())
    }
}

/// Serializes advice as its printed line, and reads that line as text. For `#[serde(with)]`.
pub mod as_line {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::Advice;

    /// # Errors
    /// The serializer fails.
    pub fn serialize<S: Serializer>(advice: &Advice, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(advice)
    }

    /// # Errors
    /// The input is no string.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Advice, D::Error> {
        String::deserialize(deserializer).map(Advice::from)
    }
}

/// Reads the value of [`Advice::to_sent`]. One that this release cannot read is `None`, so the receiver uses the line.
///
/// # Errors
/// The input is malformed.
pub fn deserialize_sent<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Advice>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Sent {
        Known(Advice),
        Unknown(IgnoredAny),
    }
    Ok(match Sent::deserialize(deserializer)? {
        Sent::Known(advice) => Some(advice),
        Sent::Unknown(_) => None,
    })
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.commands())?;
        let place = match &self.place {
            Place::Here => None,
            Place::Node(node) => Some(format!("on {node}")),
            Place::Described(phrase) => Some(phrase.clone()),
        };
        let first = Vec::from_iter(place.into_iter().chain(self.condition.clone())).join(", ");
        let notes = std::iter::once(&first).chain(&self.notes).map(String::as_str);
        let notes = Vec::from_iter(notes.filter(|note| !note.is_empty()));
        if notes.is_empty() { Ok(()) } else { write!(f, "{BEFORE_NOTES}({})", notes.join("; ")) }
    }
}

impl From<Step> for Advice {
    fn from(step: Step) -> Self {
        Self { steps: vec![step], ..Self::default() }
    }
}

impl From<StorageAction> for Advice {
    fn from(action: StorageAction) -> Self {
        Step::Storage(action).into()
    }
}

/// A whole line that is only text, with the program's name. An empty line is no advice.
impl From<String> for Advice {
    fn from(line: String) -> Self {
        if line.is_empty() { Self::default() } else { Step::Text(line).into() }
    }
}

impl From<&str> for Advice {
    fn from(line: &str) -> Self {
        line.to_owned().into()
    }
}
