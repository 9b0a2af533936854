//! Decides when the leader runs the `policy-exec` program: before a plan, if its input has changed or it has not run
//! for a while.
//!
//! ```text
//! Open ─▶ Asking ─▶ Heard ─▶ Writing, if the configuration lacks its preferences ─▶ one plan ─▶ Open
//! ```
//!
//! One plan follows each result, whatever has changed meanwhile. So a program that is slow, or keeps changing its
//! output, cannot block planning.

use super::lead::REVIEW;
use super::{Action, Controller, Level};
use crate::configuration::AbsolutePath;
use crate::effective;
use crate::plan::Plan;
use crate::policy::{self, Question, Wishes};
use crate::status::Status;
use shimai_model::time::Instant;

/// The leader's state for the `policy-exec` program.
#[derive(Debug, Default)]
pub(super) struct Consultation {
    stage: Stage,
    /// The command, input and time of the last run.
    asked: Option<(String, Question, Instant)>,
    /// The last valid placement preferences. Kept because an operator may restore a configuration that lacks them.
    wishes: Option<Wishes>,
    /// Why the last result was ignored.
    pub(super) failure: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Open,
    Asking,
    Heard,
    /// Waiting for a revision newer than `from`, or for the deadline `until` in case the proposal is lost.
    Writing {
        from: u64,
        until: Instant,
    },
}

impl Consultation {
    /// Whether planning must wait for the program or for its configuration change.
    pub(super) fn is_awaited(&self, now: Instant, revision: u64) -> bool {
        match self.stage {
            Stage::Asking => true,
            Stage::Writing { from, until } => from == revision && now < until,
            Stage::Open | Stage::Heard => false,
        }
    }
}

impl Controller {
    /// Runs the program or proposes its preferences, if either is due. Returns true if `plan` must wait for that.
    pub(super) fn consult(&mut self, status: &Status, plan: &Plan) -> bool {
        let Some(Consultation { stage, asked, wishes, failure }) = self.lead.as_mut().map(|it| &mut it.policy) else {
            return false;
        };
        let (written, before) = (effective::written(&self.state), std::mem::take(stage));
        match written.options.policy.clone() {
            None => (*asked, *wishes, *failure) = (None, Some(Wishes::default()), None),
            Some(AbsolutePath(program)) if before == Stage::Open => {
                let question = Question::new(&self.state.name, &written, status, plan);
                let is_known = |(whom, what, at): &(String, Question, Instant)| {
                    (whom, what) == (&program, &question) && self.now.since(*at) < REVIEW
                };
                if !asked.as_ref().is_some_and(is_known) {
                    (*stage, *asked) = (Stage::Asking, Some((program.clone(), question.clone(), self.now)));
                    self.actions.push(Action::Consult { program, question });
                    return true;
                }
            }
            Some(_) => {}
        }
        if matches!(before, Stage::Writing { .. }) {
            return false;
        }
        let change = wishes.as_ref().map_or_else(|| policy::prune(&written), |it| it.follow(&written, status));
        let Some(change) = change else { return false };
        *stage = Stage::Writing { from: self.state.revision(), until: self.now + self.timing.lease() };
        self.configure(change);
        true
    }

    pub(super) fn on_policy(&mut self, answer: Result<Vec<u8>, String>) {
        let Some(lead) = self.lead.as_mut().filter(|lead| lead.policy.stage == Stage::Asking) else { return };
        let written = effective::written(&self.state);
        lead.policy.stage = Stage::Heard;
        match answer.and_then(|answer| Wishes::read(&written, &answer).map_err(|error| error.to_string())) {
            Ok(wishes) => (lead.policy.wishes, lead.policy.failure) = (Some(wishes), None),
            Err(why) => {
                let failure = format!("the result of policy-exec is ignored: {why}");
                if lead.policy.failure.replace(failure.clone()).as_ref() != Some(&failure) {
                    self.log(Level::Warn, failure);
                }
            }
        }
    }
}
