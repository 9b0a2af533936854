//! `--wait`: a command returns when the cluster has carried out its change.
//!
//! Not here: what each command waits for (`cluster::commands::Wait`).

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Manager;
use super::admin::{AdminError, Progress};
use super::status::now;
use shimai_cluster::commands::WaitCondition;
use shimai_cluster::{domain, effective};

/// The shortest time between two checks, each of which runs the scheduler.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The longest one. Quorum and timers change a plan without a log entry.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

impl Manager {
    /// Waits until the cluster is idle at a revision after `from`, and returns lines that describe the result.
    pub(super) async fn wait_until_idle(
        &self,
        wait: &WaitCondition,
        from: u64,
        progress: &Progress,
    ) -> Result<Vec<String>, AdminError> {
        let (mut states, mut pending) = (self.consensus.state(), String::new());
        let outcome = timeout(wait.timeout, async {
            loop {
                match self.idle_outcome(wait, from) {
                    Ok(outcome) => return outcome,
                    Err(next) => pending = next,
                }
                progress(pending.clone());
                if matches!(timeout(CHECK_INTERVAL_MAX, states.changed()).await, Ok(Err(_))) {
                    return Err("the cluster manager of this node has stopped".to_owned());
                }
                sleep(CHECK_INTERVAL_MIN).await;
            }
        })
        .await;
        let limit = format!("{:?}", wait.timeout);
        match outcome {
            Ok(Ok(lines)) => Ok(lines),
            Ok(Err(why)) => Err(AdminError::Unfit(format!("the change is saved, but has not taken effect: {why}"))),
            Err(_) => Err(AdminError::Unfit(format!(
                "the change is saved, but the cluster is still busy after {limit}: {pending}; see `shimai cluster status`"
            ))),
        }
    }

    /// The outcome if the cluster is idle, or else what it is busy with.
    fn idle_outcome(&self, wait: &WaitCondition, from: u64) -> Result<Result<Vec<String>, String>, String> {
        let has_quorum = *self.consensus.has_quorum().borrow();
        let (state, configuration, plan) = self.plan();
        if !has_quorum || state.revision() <= from {
            return Err("waiting for quorum".into());
        }
        if let Some(pending) = WaitCondition::pending(&plan) {
            return Err(pending);
        }
        let status = effective::status(&state, true);
        // A move leaves no constraint, so the resource may be about to move on.
        let hints = domain::settle(&effective::written(&state), &status, now(), &plan).map(|change| change.hints);
        let outcome = wait.outcome(&configuration, &status, &plan);
        Ok(outcome.map(|lines| [lines, hints.unwrap_or_default()].concat()))
    }
}
