//! When the leader asks the program of `policy-exec`: before a plan, if it would be told something new, or was not asked for a while.
//!
//! ```text
//! Open ─▶ Asking ─▶ Heard ─▶ Writing, if the configuration lacks what it wants ─▶ one plan ─▶ Open
//! ```
//!
//! After each answer a plan is made, whatever has changed meanwhile: neither a slow program nor a restless one keeps plans from being made.

use super::lead::REVIEW;
use super::{Action, Controller, Level};
use crate::configuration::AbsolutePath;
use crate::effective;
use crate::plan::Plan;
use crate::policy::{self, Question, Wishes};
use crate::status::Status;
use shimai_model::time::Instant;

/// What a leader remembers of the program.
#[derive(Debug, Default)]
pub(super) struct Consultation {
    stage: Stage,
    /// Which program was told what last, and when.
    asked: Option<(String, Question, Instant)>,
    /// Its last good answer. An operator may bring back a configuration that does not have it.
    wishes: Option<Wishes>,
    /// Why its last answer was not followed.
    pub(super) failure: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Open,
    Asking,
    Heard,
    /// Until there is another revision than this one; or not at all, if the proposal is lost.
    Writing {
        from: u64,
        until: Instant,
    },
}

impl Consultation {
    /// Whether no plan is made now.
    pub(super) fn is_awaited(&self, now: Instant, revision: u64) -> bool {
        match self.stage {
            Stage::Asking => true,
            Stage::Writing { from, until } => from == revision && now < until,
            Stage::Open | Stage::Heard => false,
        }
    }
}

impl Controller {
    /// Whether this plan, made from this status, has to wait: the program is asked, or what it wants is written down.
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
