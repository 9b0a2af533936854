//! The problems that a recipient of a health alert has been sent. A new leader reads them, and does not send them again.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// What distinguishes one problem from another. The sentence does not, because its numbers change.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ProblemId {
    /// The name of the finding's code. It is text, so that a member keeps the code of a later release.
    pub(crate) code: String,
    pub(crate) subject: String,
    /// The members that the finding is about.
    pub(crate) nodes: BTreeSet<String>,
}

/// A problem whose beginning was sent, and whose end was not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedProblem {
    pub(crate) id: ProblemId,
    /// The description, which the message about the end repeats.
    pub(crate) fact: String,
}
