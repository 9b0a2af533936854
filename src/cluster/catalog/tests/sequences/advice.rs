//! Tries the command that a refusal or a finding recommends, as the daemon prints it.

use super::generator::{OUTSIDE_THE_MODEL, QUERIES};
use super::operator::Refused;
use super::*;
use crate::catalog::advice::AdviceGate;
use crate::report::health::of_promises;
use shimai_model::advice::BEFORE_NOTES;

/// How many refusals with further advice may precede the accepted command.
const DETOURS_MAX: usize = 4;

/// The queries that are not in the cluster's command table.
const STORAGE_QUERIES: &str = "volume show, volume list, snapshot list, pool list, schedule list, differences";

fn is_among(commands: &str, advice: &str) -> bool {
    commands
        .split(", ")
        .any(|command| advice.strip_prefix(command).is_some_and(|rest| rest.is_empty() || rest.starts_with(' ')))
}

/// Whether the operator must fill in a word such as `NODE`.
fn has_placeholder(advice: &str) -> bool {
    advice.split([' ', '=']).any(|word| word.len() > 1 && word.bytes().all(|it| it.is_ascii_uppercase()))
}

impl Model {
    /// The gate of the member `a`. The model has no advice to run `up`, which alone needs a start command.
    fn gate(&self) -> AdviceGate<'_> {
        AdviceGate::new(&self.cluster.state, NOW, "a", true, &|_, _| None)
    }

    pub(super) fn check_advice_of_health(&mut self) -> Result<(), Violation> {
        for mut finding in of_promises(&self.cluster.state, NOW) {
            self.gate().review(&mut finding.advice);
            self.tally.count("findings of the health");
            self.transcript.push(format!("# finding: {}", finding.fact));
            self.check_advice(&finding.advice.to_next().unwrap())?;
        }
        Ok(())
    }

    /// The advice that the daemon prints with a refusal.
    pub(super) fn printed_advice(&self, mut error: Error) -> Option<String> {
        self.gate().review_refusal(error.advice.as_deref_mut()?);
        error.next_line()
    }

    /// Plans each command of a line on the state that the commands before it would leave.
    fn try_commands(&mut self, advice: &str) -> Result<(), Refused> {
        let line = |command: &str| Line::of(command.trim_end_matches(" --wait"));
        let Some((first, rest)) = advice.split_once(" && shimai ") else {
            return self.plan_command(&line(advice)).map(drop);
        };
        let mut trial = self.clone();
        let planned = trial.plan_command(&line(first))?;
        assert!(trial.commit_command(&line(first), &planned).unwrap());
        trial.settle().unwrap();
        trial.try_commands(rest)
    }

    /// Follows advice until a command is accepted, and commits nothing.
    pub(super) fn check_advice(&mut self, first: &str) -> Result<(), Violation> {
        let mut line = first.to_owned();
        let mut refusals = Vec::new();
        for _ in 0..=DETOURS_MAX {
            let advice = line.split(BEFORE_NOTES).next().unwrap();
            let outcome = if has_placeholder(advice) {
                "advice with a placeholder"
            } else if is_among(QUERIES, advice) || is_among(STORAGE_QUERIES, advice) {
                "advice that is a query"
            } else if is_among(OUTSIDE_THE_MODEL, advice) {
                "advice outside the model"
            } else {
                match self.try_commands(advice) {
                    Ok(()) => "advice accepted",
                    Err(refused) if refused.error.is_transient => "advice that waits",
                    Err(refused) => {
                        refusals.push(format!("`{advice}` is refused: {}", refused.error));
                        let Some(next) = self.printed_advice(refused.error) else { break };
                        line = next;
                        continue;
                    }
                }
            };
            self.tally.count(outcome);
            return Ok(());
        }
        Err(Invariant::AdviceWorks.violated(refusals.join("; then ")))
    }
}
