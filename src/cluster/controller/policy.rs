//! When the leader asks the program of `policy-exec`: before a plan, if it would be told something new, or was not asked for a while.
//!
//! ```text
//! Open ─▶ Asking ─▶ Writing (its answer changes the configuration) ─▶ Heard ─▶ one plan ─▶ Open
//! ```
//!
//! After each answer a plan is made, whatever has changed meanwhile: neither a slow program nor a restless one keeps plans from being made.

use super::lead::REVIEW;
use super::{Action, Controller, Level};
use crate::cluster::configuration::AbsolutePath;
use crate::cluster::effective;
use crate::cluster::plan::Plan;
use crate::cluster::policy::{self, Question};
use crate::model::time::Instant;

/// What a leader remembers of the program.
#[derive(Debug, Default)]
pub(super) struct Consultation {
    stage: Stage,
    /// Which program was told what last, and when.
    asked: Option<(String, Question, Instant)>,
    /// Why its last answer was not followed.
    pub(super) failure: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Open,
    Asking,
    /// Until there is another revision than this one; or not at all, if the proposal is lost.
    Writing {
        from: u64,
        until: Instant,
    },
    Heard,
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
    /// Whether this plan has to wait for the program, which is asked then.
    pub(super) fn consult(&mut self, plan: &Plan) -> bool {
        let Some(lead) = &mut self.lead else { return false };
        let Some(AbsolutePath(program)) = self.state.configuration().and_then(|it| it.options.policy.clone()) else {
            lead.policy = Consultation::default();
            policy::withdraw(&effective::written(&self.state)).into_iter().for_each(|change| self.configure(change));
            return false;
        };
        let question = Question::new(&self.state, plan);
        let asked = lead.policy.asked.as_ref();
        let is_known =
            asked.is_some_and(|(whom, what, at)| (whom, what) == (&program, &question) && self.now.since(*at) < REVIEW);
        if std::mem::take(&mut lead.policy.stage) != Stage::Open || is_known {
            return false;
        }
        (lead.policy.stage, lead.policy.asked) = (Stage::Asking, Some((program.clone(), question.clone(), self.now)));
        self.actions.push(Action::Consult { program, question });
        true
    }

    pub(super) fn on_policy(&mut self, answer: Result<Vec<u8>, String>) {
        let Some(lead) = self.lead.as_mut().filter(|lead| lead.policy.stage == Stage::Asking) else { return };
        let written = effective::written(&self.state);
        let followed = answer.and_then(|answer| policy::follow(&written, &answer).map_err(|error| error.to_string()));
        let failure = followed.as_ref().err().map(|why| format!("policy-exec is not followed: {why}"));
        let is_news = std::mem::replace(&mut lead.policy.failure, failure.clone()) != failure;
        lead.policy.stage = Stage::Heard;
        if let Ok(Some(change)) = followed {
            lead.policy.stage = Stage::Writing { from: self.state.revision(), until: self.now + self.timing.lease() };
            self.configure(change);
        }
        if let Some(failure) = failure.filter(|_| is_news) {
            self.log(Level::Warn, failure);
        }
    }
}
