//! `resource restart`: stops a service and starts it again.
//!
//! The service is disabled temporarily. Its previous settings are always restored, even if it does not stop in time or
//! the client disconnects.

use std::sync::Arc;
use std::time::Duration;

use super::admin::Progress;
use super::status::now;
use super::{AdminReply, Manager};
use shimai_cluster::commands::service_control::Restart;
use shimai_cluster::scheduler::effective;
use shimai_cluster::scheduler::storage_in_use::StopObstacle;
use shimai_cluster::status::plan::Placement;
use shimai_io::clock;
use shimai_model::Error;
use shimai_model::advice::Advice;

/// The timeout for the service to stop, and again for it to start.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The polling interval when the cluster state does not change.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The service state to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TargetState {
    Stopped,
    Started,
}

impl Manager {
    /// Restarts a service, everywhere or only on `node`.
    pub(super) async fn restart(
        self: Arc<Self>,
        service: String,
        node: Option<String>,
        by: String,
        progress: Progress,
    ) -> Result<String, Error> {
        let restart = self.plan_restart(&service, node.as_deref())?;
        self.edit_configuration(|it| restart.stop(it), &format!("resource restart {service}: stopping"), &by, false)
            .await?;
        let stopped = self.wait(&service, node.as_deref(), TargetState::Stopped, &progress).await;
        self.edit_configuration(|it| restart.start(it), &format!("resource restart {service}: starting"), &by, false)
            .await?;
        stopped?;
        self.wait(&service, node.as_deref(), TargetState::Started, &progress).await?;
        let written = effective::written(&self.consensus().latest());
        let mut finished = written.clone();
        restart.finish(&mut finished);
        if finished != written {
            self.edit_configuration(
                |it| restart.finish(it),
                &format!("resource restart {service}: finished"),
                &by,
                false,
            )
            .await?;
        }
        Ok(format!("{service} was restarted"))
    }

    /// The dry run of a restart.
    pub(super) async fn review_restart(&self, service: &str, node: Option<&str>) -> Result<AdminReply, Error> {
        let restart = self.plan_restart(service, node)?;
        self.check_can_commit().await?;
        let mut verdict = self.edit_configuration(|it| restart.stop(it), "", "", true).await?;
        verdict.effects.iter_mut().for_each(|effect| effect.is_temporary = true);
        Ok(AdminReply::of_dry_run(verdict, true))
    }

    fn plan_restart(&self, service: &str, node: Option<&str>) -> Result<Restart, Error> {
        let state = self.consensus().latest();
        let written = effective::written(&state);
        if let Some(outer) = effective::disabled(&written, service) {
            return Err(
                Error::new(format!("{outer} is disabled")).advise(Advice::cluster(&["resource", "enable", &outer]))
            );
        }
        let configuration = effective::configuration(&state);
        let stuck =
            StopObstacle::nodes_of(&configuration, &self.scheduler_status(&state, &configuration), now(), service);
        if let Some(host) = stuck.iter().find(|host| node.is_none_or(|node| node == *host)) {
            return Err(Error::new(format!(
                "cannot restart {service} on {host}: it is unmanaged, frozen, blocked or in maintenance; see `shimai why {service}`"
            )));
        }
        Ok(Restart::new(&written, &self.plan().2, service, node)?)
    }

    async fn wait(
        &self,
        service: &str,
        node: Option<&str>,
        goal: TargetState,
        progress: &Progress,
    ) -> Result<(), Error> {
        let started_at = clock::now();
        let mut states = self.consensus().state();
        loop {
            let (_, configuration, plan) = self.plan();
            let parts = effective::primitives(&configuration, service);
            let placements: Vec<&Placement> =
                plan.placements.iter().filter(|placement| parts.contains(&placement.service)).collect();
            let Some(pending_reason) = pending_reason(&placements, node, goal)? else { return Ok(()) };
            if clock::now().since(started_at) >= TIMEOUT {
                return Err(Error::new(format!("still waiting after {} s for {pending_reason}", TIMEOUT.as_secs())));
            }
            progress(pending_reason);
            let _ = tokio::time::timeout(POLL_INTERVAL, states.changed()).await;
        }
    }
}

/// Describes what is still missing for `goal`, or returns `None` if it is reached. Fails if the service cannot start.
fn pending_reason(placements: &[&Placement], node: Option<&str>, goal: TargetState) -> Result<Option<String>, Error> {
    for placement in placements {
        let Placement { service, before, after, reason } = placement;
        let is_on_node =
            |nodes: &[String]| node.map_or(!nodes.is_empty(), |node| nodes.iter().any(|other| other == node));
        match goal {
            TargetState::Stopped if is_on_node(&before.nodes) => {
                return Ok(Some(format!("{service} to stop: it is {before}")));
            }
            TargetState::Started if before != after => {
                return Ok(Some(format!("{service} to be {after}: it is {before}")));
            }
            // Check all instances, since a clone may have more of them than usable nodes.
            TargetState::Started
                if !placements.iter().any(|other| other.service == *service && is_on_node(&other.after.nodes)) =>
            {
                let why = reason.as_ref().map_or("no node is allowed to run it".to_owned(), ToString::to_string);
                return Err(Error::new(format!(
                    "{service} stopped, but did not start again{}: {why}",
                    node.map_or("", |_| " there")
                )));
            }
            _ => {}
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shimai_cluster::configuration::Role;
    use shimai_cluster::status::plan::{Assignment, Reason};

    fn place(nodes: &[&str]) -> Assignment {
        let role = if nodes.is_empty() { Role::Stopped } else { Role::Started };
        Assignment { nodes: nodes.iter().map(|node| (*node).to_owned()).collect(), role }
    }

    fn placement(before: &[&str], after: &[&str], reason: Option<Reason>) -> Placement {
        Placement { service: "web".into(), before: place(before), after: place(after), reason }
    }

    #[test]
    fn restart_describes_what_it_waits_for() {
        let case = |placement: &Placement, node: Option<&str>, goal: TargetState| match pending_reason(
            &[placement],
            node,
            goal,
        ) {
            Ok(None) => "nothing".to_owned(),
            Ok(Some(message)) => message,
            Err(error) => format!("error: {error}"),
        };
        let runs = placement(&["a"], &[], None);
        assert_eq!(case(&runs, None, TargetState::Stopped), "web to stop: it is Started on a");
        assert_eq!(case(&runs, Some("a"), TargetState::Stopped), "web to stop: it is Started on a");
        assert_eq!(case(&runs, Some("b"), TargetState::Stopped), "nothing", "another instance is not affected");
        assert_eq!(case(&placement(&[], &["a"], None), None, TargetState::Stopped), "nothing");
        assert_eq!(
            case(&placement(&[], &["a"], None), None, TargetState::Started),
            "web to be Started on a: it is Stopped"
        );
        assert_eq!(case(&placement(&["a"], &["a"], None), None, TargetState::Started), "nothing");
        let blocked = placement(&[], &[], Some(Reason::FailedTooOften));
        assert_eq!(
            case(&blocked, None, TargetState::Started),
            "error: web stopped, but did not start again: it has failed too often"
        );
    }
}
