//! `--wait`: a command returns when the cluster has carried out its change.
//!
//! Not here: what each command waits for (`cluster::commands::Wait`).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::admin::Progress;
use super::status::now;
use super::{AdminReply, Boxed, Manager};
use shimai_cluster::commands::service_control;
use shimai_cluster::commands::{ClusterCommand, WaitCondition};
use shimai_cluster::scheduler::effective;
use shimai_cluster::scheduler::storage_in_use::StopObstacle;
use shimai_cluster::state::ClusterState;
use shimai_io::watched::Watched;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// The shortest time between two checks, each of which runs the scheduler.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The longest one. Quorum and timers change a plan without a log entry.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

impl Manager {
    /// What a command that was read against `state` waits for; `None` without `--wait`.
    pub(super) fn wait_condition(&self, state: &ClusterState, command: &ClusterCommand) -> Option<WaitCondition> {
        WaitCondition::of(command, || (effective::written(state), Arc::unwrap_or_clone(self.plan().2)))
    }

    /// Applies `--wait` to a command that has made no revision of the configuration, such as a cleanup, and has given `reply`.
    ///
    /// # Errors
    /// The cluster is still busy at the timeout.
    pub fn wait_if_asked<'a>(
        &'a self,
        reply: AdminReply,
        command: &'a ClusterCommand,
        progress: &'a Progress,
    ) -> Boxed<'a, Result<AdminReply, Error>> {
        crate::panics::request(async move {
            if let Some(wait) =
                self.wait_condition(&self.consensus.latest(), command).filter(|_| !command.flags.is_dry_run)
            {
                self.wait_until_idle(&wait, 0, progress).await?;
            }
            Ok(reply)
        })
    }

    /// Waits until the cluster is idle at `revision` or a later one, and returns lines that describe the result.
    pub(super) async fn wait_until_idle(
        &self,
        wait: &WaitCondition,
        revision: u64,
        progress: &Progress,
    ) -> Result<Vec<String>, Error> {
        let mut states = self.consensus.state();
        let mut pending = String::new();
        let outcome = timeout(wait.timeout, async {
            loop {
                match self.check_idle(wait, revision, Scope::Cluster)? {
                    Activity::Idle(lines) => return Ok(lines),
                    Activity::Busy(next) => pending = next,
                }
                progress(pending.clone());
                if matches!(timeout(CHECK_INTERVAL_MAX, states.changed()).await, Ok(Err(_))) {
                    return Err(no_effect(ErrorKind::Unfinished, "the cluster manager of this node has stopped"));
                }
                sleep(CHECK_INTERVAL_MIN).await;
            }
        })
        .await;
        let limit = format!("{:?}", wait.timeout);
        outcome.unwrap_or_else(|_| {
            if let Ok(Activity::Idle(mut lines)) = self.check_idle(wait, revision, Scope::Command) {
                lines.push(format!("the cluster is still busy with other resources: {pending}"));
                return Ok(lines);
            }
            let message = format!(
                "the change is saved, but the cluster is still busy after {limit}: {pending}; see `shimai cluster status`"
            );
            Err(Error::of(ErrorKind::Unfinished, message))
        })
    }

    /// Fails if the cluster is idle, and the command has not had its effect.
    fn check_idle(&self, wait: &WaitCondition, revision: u64, scope: Scope) -> Result<Activity, Error> {
        let has_quorum = self.consensus.has_quorum().current();
        let (state, configuration, plan) = self.plan();
        if !has_quorum || state.revision() < revision {
            return Ok(Activity::Busy("waiting for quorum".into()));
        }
        let pending = match scope {
            Scope::Cluster => WaitCondition::pending(&plan),
            Scope::Command => WaitCondition::pending(&wait.related_part(&configuration, &plan)),
        };
        if let Some(pending) = pending {
            return Ok(Activity::Busy(pending));
        }
        let status = effective::status(&state, true);
        // A move leaves no constraint, so the resource may be about to move on.
        let hints =
            service_control::settle(&effective::written(&state), &status, now(), &plan).map(|change| change.hints);
        let obstacles = StopObstacle::all(&configuration, &status, now());
        let lines = wait
            .outcome(&configuration, &status, &plan, &obstacles)
            .map_err(|unmet| no_effect(ErrorKind::Failed, &unmet.to_string()))?;
        Ok(Activity::Idle([lines, hints.unwrap_or_default()].concat()))
    }
}

/// Whose actions make the cluster busy.
#[derive(Clone, Copy)]
enum Scope {
    /// Those of all resources. Scripts give `--wait` only to their last command, and expect the effect of the earlier ones too.
    Cluster,
    /// Those that can concern the command.
    Command,
}

enum Activity {
    /// The lines that describe the result.
    Idle(Vec<String>),
    /// What the cluster is busy with.
    Busy(String),
}

fn no_effect(kind: ErrorKind, why: &str) -> Error {
    Error::of(kind, format!("the change is saved, but has not taken effect: {why}"))
}
