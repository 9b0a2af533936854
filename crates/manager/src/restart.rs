//! `resource restart`: stops a service and starts it again.
//!
//! The service is disabled temporarily. Its previous settings are always restored, even if it does not stop in time or
//! the client disconnects.

use std::sync::Arc;
use std::time::Duration;

use super::Manager;
use super::desk::{DeskError, Tell};
use shimai_cluster::domain::Restart;
use shimai_cluster::effective;
use shimai_cluster::plan::Fate;
use shimai_io::clock;

/// The timeout for the service to stop, and again for it to start.
const PATIENCE: Duration = Duration::from_secs(600);

/// The polling interval when the cluster state does not change.
const LOOK: Duration = Duration::from_millis(500);

/// The service state to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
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
        tell: Tell,
    ) -> Result<String, DeskError> {
        let state = self.consensus().state().borrow().clone();
        let written = effective::written(&state);
        if let Some(outer) = effective::disabled(&written, &service) {
            return Err(DeskError::Unfit(format!("{outer} is disabled; `shimai resource enable {outer}` starts it")));
        }
        let restart = Restart::new(&written, &self.plan().2, &service, node.as_deref())?;
        self.amend(|it| restart.stop(it), &format!("resource restart {service}: stopping"), &by).await?;
        let stopped = self.wait(&service, node.as_deref(), Goal::Stopped, &tell).await;
        self.amend(|it| restart.start(it), &format!("resource restart {service}: starting"), &by).await?;
        stopped?;
        self.wait(&service, node.as_deref(), Goal::Started, &tell).await?;
        let written = effective::written(&self.consensus().state().borrow());
        let mut finished = written.clone();
        restart.finish(&mut finished);
        if finished != written {
            self.amend(|it| restart.finish(it), &format!("resource restart {service}: finished"), &by).await?;
        }
        Ok(format!("{service} was restarted"))
    }

    async fn wait(&self, service: &str, node: Option<&str>, goal: Goal, tell: &Tell) -> Result<(), DeskError> {
        let (begun, mut states) = (clock::now(), self.consensus().state());
        loop {
            let (_, configuration, plan) = self.plan();
            let parts = effective::primitives(&configuration, service);
            let fates: Vec<&Fate> = plan.fates.iter().filter(|fate| parts.contains(&fate.service)).collect();
            let Some(awaited) = awaited(&fates, node, goal)? else { return Ok(()) };
            if clock::now().since(begun) >= PATIENCE {
                return Err(DeskError::Unfit(format!("still waiting after {} s for {awaited}", PATIENCE.as_secs())));
            }
            tell(awaited);
            let _ = tokio::time::timeout(LOOK, states.changed()).await;
        }
    }
}

/// Describes what is still missing for `goal`, or returns `None` if it is reached. Fails if the service cannot start.
fn awaited(fates: &[&Fate], node: Option<&str>, goal: Goal) -> Result<Option<String>, DeskError> {
    for fate in fates {
        let Fate { service, before, after, reason } = fate;
        let is_there =
            |nodes: &[String]| node.map_or(!nodes.is_empty(), |node| nodes.iter().any(|other| other == node));
        match goal {
            Goal::Stopped if is_there(&before.nodes) => return Ok(Some(format!("{service} to stop: it is {before}"))),
            Goal::Started if before != after => return Ok(Some(format!("{service} to be {after}: it is {before}"))),
            // Check all instances, since a clone may have more of them than usable nodes.
            Goal::Started if !fates.iter().any(|other| other.service == *service && is_there(&other.after.nodes)) => {
                let why = reason.as_ref().map_or("no node is allowed to run it".to_owned(), ToString::to_string);
                return Err(DeskError::Unfit(format!(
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
    use shimai_cluster::plan::{Place, Reason};

    fn place(nodes: &[&str]) -> Place {
        let role = if nodes.is_empty() { Role::Stopped } else { Role::Started };
        Place { nodes: nodes.iter().map(|node| (*node).to_owned()).collect(), role }
    }

    fn fate(before: &[&str], after: &[&str], reason: Option<Reason>) -> Fate {
        Fate { service: "web".into(), before: place(before), after: place(after), reason }
    }

    #[test]
    fn restart_describes_what_it_waits_for() {
        let case = |fate: &Fate, node: Option<&str>, goal: Goal| match awaited(&[fate], node, goal) {
            Ok(None) => "nothing".to_owned(),
            Ok(Some(words)) => words,
            Err(error) => format!("error: {error}"),
        };
        let runs = fate(&["a"], &[], None);
        assert_eq!(case(&runs, None, Goal::Stopped), "web to stop: it is Started on a");
        assert_eq!(case(&runs, Some("a"), Goal::Stopped), "web to stop: it is Started on a");
        assert_eq!(case(&runs, Some("b"), Goal::Stopped), "nothing", "another instance is not meant");
        assert_eq!(case(&fate(&[], &["a"], None), None, Goal::Stopped), "nothing");
        assert_eq!(case(&fate(&[], &["a"], None), None, Goal::Started), "web to be Started on a: it is Stopped");
        assert_eq!(case(&fate(&["a"], &["a"], None), None, Goal::Started), "nothing");
        let hopeless = fate(&[], &[], Some(Reason::FailedTooOften));
        assert_eq!(
            case(&hopeless, None, Goal::Started),
            "error: web stopped, but did not start again: it has failed too often"
        );
    }
}
