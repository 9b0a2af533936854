//! An adjustment on trial: whoever was connected is connected again in time, or what ran before runs again.
//!
//! Not here: what is adjusted (`adjust`), how several nodes decide together (`rollout`).

use std::time::Duration;

use super::adjust::{Difference, carry_out, compare};
use super::node::Node;
use super::problem::Problem;
use super::server::Out;
use crate::config::{Config, Resource};
use crate::control::Verb;
use crate::control::refusal::ConfigurationRefusal;
use crate::control::status::ResourceStatus;
use crate::model::state::ConnectionState;
use crate::replica::refusal::Refusal;

/// How often is looked whether peers are back.
const LOOK: Duration = Duration::from_millis(200);

/// A change of a resource that runs, and the way back.
pub(super) struct Trial<'a> {
    node: &'a Node,
    config: &'a Config,
    difference: &'a Difference,
    former: Resource,
    /// How many peers have to be there.
    goal: usize,
    patience: Duration,
}

impl<'a> Trial<'a> {
    /// `None` if nothing runs that could be gone back to.
    pub(super) fn of(
        node: &'a Node,
        config: &'a Config,
        difference: &'a Difference,
        patience: Duration,
    ) -> Option<Self> {
        let (running, status) = difference.running.as_ref()?;
        let goal = connected(status).min(difference.wanted.peers.len());
        Some(Self { node, config, difference, former: running.resource(), goal, patience })
    }

    /// `adjust --trial`, by who has the turn. The peers' nodes may have to be adjusted meanwhile, too.
    pub(super) async fn run_alone(&self, out: &Out) -> Result<(), Problem> {
        let name = &self.former.name;
        if self.node.has_grants(name).is_some() {
            // The manager could not stop it for that long, and a stop that fails has the node fenced.
            let sentence =
                format!("{name} is managed by the cluster, which applies a change to all of its nodes together");
            return Err(Problem::Cluster {
                sentence,
                is_usage: false,
                next: Some(format!("adjust --all-nodes {name}")),
            });
        }
        let outcome = match self.apply(out).await {
            Ok(()) => self.wait_for_peers(out).await,
            failed => failed,
        };
        let Err(problem) = outcome else { return Ok(()) };
        self.take_back(out).await?;
        let sentence = format!("{problem}; the previous settings were restored, and now differ from the configuration");
        let refusal = Refusal::configuration(ConfigurationRefusal::InvalidRequest, sentence);
        Err(Problem::Refused(refusal.next(format!("adjust --dry-run {name}"))))
    }

    pub(super) async fn apply(&self, out: &Out) -> Result<(), Problem> {
        carry_out(self.node, self.config, self.difference, out).await
    }

    pub(super) async fn wait_for_peers(&self, out: &Out) -> Result<(), Problem> {
        let (name, goal) = (&self.former.name, self.goal);
        let waited_for = format!("{goal} of the peers of {name} to be connected again");
        out.waits_for(waited_for.clone());
        let are_back = async {
            while connected(&self.node.need(name)?.status().await?) < goal {
                tokio::time::sleep(LOOK).await;
            }
            Ok(())
        };
        let late = Problem::Deadline { seconds: self.patience.as_secs_f64(), waited_for, verb: Verb::Adjust };
        tokio::time::timeout(self.patience, are_back).await.unwrap_or(Err(late))
    }

    pub(super) async fn take_back(&self, out: &Out) -> Result<(), Problem> {
        tracing::warn!(resource = self.former.name, "a change failed its trial; restoring the previous settings");
        carry_out(self.node, self.config, &compare(self.node, self.former.clone()).await?, out).await
    }
}

fn connected(status: &ResourceStatus) -> usize {
    status.peers.iter().filter(|peer| peer.connection >= ConnectionState::Connected).count()
}
