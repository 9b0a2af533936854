//! The broken promises of the present state, which are those that the review of a change refuses to introduce.

use crate::catalog::promises;
use crate::state::ClusterState;
use crate::status::Timestamp;
use shimai_model::finding::{Code, Finding};

/// A finding for each breach. A forced command, a failure or an earlier release can have caused it.
#[must_use]
pub fn of_promises(state: &ClusterState, now: Timestamp) -> Vec<Finding> {
    let rule = "the cluster refuses a change that would cause this, and accepts one that repairs it";
    let finding = |broken: promises::BrokenPromise| {
        Code::BrokenPromise.finding(&broken.subject, broken.fact, rule, broken.advice).following(&broken.subject)
    };
    promises::breaches(state, now).into_iter().map(finding).collect()
}
