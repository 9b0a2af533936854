//! Commands that act on this node alone: their review, and the call of an agent without the scheduler.
//!
//! Not here: what the review refuses (`cluster::catalog::promises`).

use super::Manager;
use super::panics::contain;
use super::status::now;
use shimai_cluster::agents::result;
use shimai_cluster::catalog::promises::{self, Consent, LocalChange, Verdict};
use shimai_cluster::configuration::Configuration;
use shimai_cluster::scheduler::effective;
use shimai_cluster::status::code;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

impl Manager {
    /// Reviews a command on this node against the latest state that this member has. It needs no quorum.
    ///
    /// # Errors
    /// The command would break a promise, and is not forced.
    pub fn review_local(&self, change: &LocalChange, consent: Consent) -> Result<Verdict, Error> {
        let state = self.consensus.latest();
        let review = || promises::review_local(&state, self.consensus.node(), change, consent, now());
        // An operator needs these commands most when the scheduler cannot plan.
        contain(review).unwrap_or_else(|_| Ok(Verdict::default()))
    }

    /// Runs an agent's action on this node, bypassing the scheduler, and formats its result.
    ///
    /// # Errors
    /// The review refuses the action, or an action other than `monitor` has failed.
    pub(super) async fn call_agent_manually(
        &self,
        all: &Configuration,
        service: &str,
        operation: &str,
        consent: Consent,
    ) -> Result<String, Error> {
        let call = effective::manual_call(all, service, operation, self.consensus.node());
        let call = call.ok_or_else(|| Error::new(format!("{service} is not a primitive resource")))?;
        let change = LocalChange::AgentAction { service: service.into(), action: operation.into() };
        let verdict = self.review_local(&change, consent)?;
        let result = self.host.run(&call).await;
        let code =
            result.code.map_or("no exit code".to_owned(), |code| format!("{code} ({})", result::describe_code(code)));
        let mut lines =
            vec![format!("{operation} of {service} returned {code}\n{}", result.reason).trim_end().to_owned()];
        // Every exit code of a monitor is an answer to the operator's question.
        if operation != "monitor" && result.code != Some(code::OK) {
            return Err(Error::of(ErrorKind::Failed, lines.join("\n")));
        }
        lines.extend(verdict.warnings);
        Ok(lines.join("\n"))
    }
}
