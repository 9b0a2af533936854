//! One command of an advice.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::StorageAction;
use crate::shell;

/// One command of an [`Advice`](super::Advice).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// One of DRBD's commands, for a resource or for one of its volumes.
    Verb { verb: ReplicaVerb, resource: String, volume: Option<u16>, is_forced: bool },
    /// A storage command.
    Storage(StorageAction),
    /// The arguments of a command of the cluster language. Only a configuration gives them a meaning.
    Cluster(Vec<String>),
    /// A command line that is printed as it is. It only shows something, the cluster state does not determine its outcome, or
    /// it comes from a stored record or from a member that sends only text.
    Text(String),
}

impl Step {
    /// One of DRBD's commands for a whole resource, without `--force`.
    #[must_use]
    pub fn verb(verb: ReplicaVerb, resource: &str) -> Self {
        Self::Verb { verb, resource: resource.into(), volume: None, is_forced: false }
    }

    /// `primary --force`.
    #[must_use]
    pub fn force_primary(resource: &str) -> Self {
        Self::Verb { verb: ReplicaVerb::Primary, resource: resource.into(), volume: None, is_forced: true }
    }

    /// A command of the cluster language that changes something.
    #[must_use]
    pub fn cluster(arguments: &[&str]) -> Self {
        Self::Cluster(arguments.iter().map(|&word| word.into()).collect())
    }

    /// `shimai` with arguments that the cluster does not review.
    #[must_use]
    pub fn command(arguments: &[&str]) -> Self {
        Self::Text(shell::command(arguments))
    }
}

impl From<StorageAction> for Step {
    fn from(action: StorageAction) -> Self {
        Self::Storage(action)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = match self {
            Self::Verb { verb, resource, volume, is_forced } => {
                let target = volume.map_or_else(|| resource.clone(), |number| format!("{resource}/{number}"));
                match (verb, is_forced) {
                    (_, false) => shell::command(&[verb.name(), target.as_str()]),
                    // DRBD's manual has the option first for this command.
                    (ReplicaVerb::Primary, true) => shell::command(&[verb.name(), "--force", target.as_str()]),
                    (_, true) => shell::command(&[verb.name(), target.as_str(), "--force"]),
                }
            }
            Self::Storage(action) => shell::command(&action.words()),
            Self::Cluster(arguments) => shell::command(arguments),
            Self::Text(line) => return f.write_str(line),
        };
        f.write_str(&line)
    }
}

/// The commands of DRBD that can bypass the cluster manager, or take a copy out of use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicaVerb {
    /// `up` of a replica that does not run.
    Up,
    /// `down` of a replica that runs.
    Down,
    Primary,
    Secondary,
    Detach,
    Disconnect,
    Invalidate,
    Outdate,
}

impl ReplicaVerb {
    /// The word in a command.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Down => "down",
            Self::Primary => "primary",
            Self::Secondary => "secondary",
            Self::Detach => "detach",
            Self::Disconnect => "disconnect",
            Self::Invalidate => "invalidate",
            Self::Outdate => "outdate",
        }
    }

    /// The verb that is typed as `name`. `None` for a command that needs no review.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        use ReplicaVerb::{Detach, Disconnect, Down, Invalidate, Outdate, Primary, Secondary, Up};
        [Up, Down, Primary, Secondary, Detach, Disconnect, Invalidate, Outdate].into_iter().find(|it| it.name() == name)
    }
}
