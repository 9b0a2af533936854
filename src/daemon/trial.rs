//! A trial adjustment: if the peers that were connected do not reconnect in time, the previous settings are restored.
//!
//! `adjust` makes the changes, and `rollout` coordinates several nodes.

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

/// The interval for checking whether the peers have reconnected.
const LOOK: Duration = Duration::from_millis(200);

/// A change to a running resource, with the previous configuration for a rollback.
pub(super) struct Trial<'a> {
    node: &'a Node,
    config: &'a Config,
    difference: &'a Difference,
    former: Resource,
    /// The number of peers that must be connected for the trial to succeed.
    goal: usize,
    patience: Duration,
}

impl<'a> Trial<'a> {
    /// Prepares a trial. Returns `None` if the resource is not running, because there is nothing to roll back to.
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

    /// Runs `adjust --trial` on this node only. The caller holds the resource's lock. The peers may need their own
    /// `adjust` during the trial.
    pub(super) async fn run_alone(&self, out: &Out) -> Result<(), Problem> {
        let name = &self.former.name;
        if self.node.has_grants(name).is_some() {
            // The manager could not stop the resource during the trial, and a failed stop gets the node fenced.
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
