//! Decides when the leader runs the `policy-exec` program: before a plan, if its input has changed or it has not run
//! for a while.
//!
//! ```text
//! Idle ─▶ Running ─▶ Finished ─▶ Proposing, if the configuration lacks its preferences ─▶ one plan ─▶ Idle
//! ```
//!
//! One plan follows each result, whatever has changed meanwhile. So a program that is slow, or keeps changing its
//! output, cannot block planning.

use super::leader::RECHECK_INTERVAL;
use super::{Action, Controller, LogLevel};
use crate::commands::policy::{self, PolicyInput, Preferences};
use crate::configuration::AbsolutePath;
use crate::scheduler::effective;
use crate::status::Status;
use crate::status::plan::Plan;
use shimai_model::time::Instant;

/// The leader's state for the `policy-exec` program.
#[derive(Debug, Default)]
pub(super) struct PolicyState {
    stage: PolicyStage,
    /// The command, input and time of the last run.
    last_run: Option<(String, PolicyInput, Instant)>,
    /// The last valid placement preferences. Kept because an operator may restore a configuration that lacks them.
    preferences: Option<Preferences>,
    /// Why the last result was ignored.
    pub(super) failure: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum PolicyStage {
    #[default]
    Idle,
    Running,
    Finished,
    /// Waiting for a revision newer than `from`, or for the deadline `until` in case the proposal is lost.
    Proposing {
        from: u64,
        until: Instant,
    },
}

impl PolicyState {
    /// Whether planning must wait for the program or for its configuration change.
    pub(super) fn blocks_planning(&self, now: Instant, revision: u64) -> bool {
        match self.stage {
            PolicyStage::Running => true,
            PolicyStage::Proposing { from, until } => from == revision && now < until,
            PolicyStage::Idle | PolicyStage::Finished => false,
        }
    }
}

impl Controller {
    /// Runs the program or proposes its preferences, if either is due. Returns true if `plan` must wait for that.
    pub(super) fn run_policy(&mut self, status: &Status, plan: &Plan) -> bool {
        let Some(PolicyState { stage, last_run, preferences, failure }) =
            self.leader_state.as_mut().map(|it| &mut it.policy)
        else {
            return false;
        };
        let written = effective::written(&self.state);
        let before = std::mem::take(stage);
        match written.options.policy.clone() {
            None => (*last_run, *preferences, *failure) = (None, Some(Preferences::default()), None),
            Some(AbsolutePath(program)) if before == PolicyStage::Idle => {
                let input = PolicyInput::new(&self.state.name, &written, status, plan);
                let is_known = |(whom, what, at): &(String, PolicyInput, Instant)| {
                    (whom, what) == (&program, &input) && self.now.since(*at) < RECHECK_INTERVAL
                };
                if !last_run.as_ref().is_some_and(is_known) {
                    (*stage, *last_run) = (PolicyStage::Running, Some((program.clone(), input.clone(), self.now)));
                    self.actions.push(Action::Consult { program, question: input });
                    return true;
                }
            }
            Some(_) => {}
        }
        if matches!(before, PolicyStage::Proposing { .. }) {
            return false;
        }
        let change = preferences.as_ref().map_or_else(|| policy::prune(&written), |it| it.follow(&written, status));
        let Some(change) = change else { return false };
        *stage =
            PolicyStage::Proposing { from: self.state.revision(), until: self.now + self.timing.unextended().lease() };
        self.configure(change);
        true
    }

    pub(super) fn on_policy_output(&mut self, output: Result<Vec<u8>, String>) {
        let Some(leader_state) =
            self.leader_state.as_mut().filter(|leader_state| leader_state.policy.stage == PolicyStage::Running)
        else {
            return;
        };
        let written = effective::written(&self.state);
        leader_state.policy.stage = PolicyStage::Finished;
        match output.and_then(|output| Preferences::read(&written, &output).map_err(|error| error.to_string())) {
            Ok(preferences) => {
                (leader_state.policy.preferences, leader_state.policy.failure) = (Some(preferences), None)
            }
            Err(why) => {
                let failure = format!("the result of policy-exec is ignored: {why}");
                if leader_state.policy.failure.replace(failure.clone()).as_ref() != Some(&failure) {
                    self.log(LogLevel::Warn, failure);
                }
            }
        }
    }
}
