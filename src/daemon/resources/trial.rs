//! A trial adjustment: if the peers that were connected do not reconnect in time, the previous settings are restored.
//!
//! `adjust` makes the changes, and `rollout` coordinates several nodes.

use std::time::Duration;

use shimai_config::{Config, Resource};
use shimai_control::Verb;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_control::status::ResourceStatus;
use shimai_model::Error;
use shimai_model::shell;
use shimai_model::state::ConnectionState;
use shimai_replica::refusal::Refusal;

use super::adjust::{AdjustPlan, compare, run_plan};
use super::node::Node;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;

/// The interval for checking whether the peers have reconnected.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A change to a running resource, with the previous configuration for a rollback.
pub(crate) struct TrialAdjust<'a> {
    node: &'a Node,
    config: &'a Config,
    adjust_plan: &'a AdjustPlan,
    previous: Resource,
    /// The number of peers that must be connected for the trial to succeed.
    peers_required: usize,
    reconnect_timeout: Duration,
}

impl<'a> TrialAdjust<'a> {
    /// Prepares a trial. Returns `None` if the resource is not running, because there is nothing to roll back to.
    pub(crate) fn of(
        node: &'a Node,
        config: &'a Config,
        adjust_plan: &'a AdjustPlan,
        reconnect_timeout: Duration,
    ) -> Option<Self> {
        let (running, status) = adjust_plan.running.as_ref()?;
        let peers_required = connected(status).min(adjust_plan.wanted.peers.len());
        Some(Self { node, config, adjust_plan, previous: running.resource(), peers_required, reconnect_timeout })
    }

    /// Runs `adjust --trial` on this node only. The caller holds the resource's lock. The peers may need their own
    /// `adjust` during the trial.
    pub(crate) async fn run_locally(&self, out: &ReplySink) -> Result<(), RequestError> {
        let name = &self.previous.name;
        if self.node.has_grants(name).is_some() {
            // The manager could not stop the resource during the trial, and a failed stop gets the node fenced.
            let message =
                format!("{name} is managed by the cluster, which applies a change to all of its nodes together");
            return Err(Error::new(message)
                .next(format!("adjust --all-nodes {name}", name = shell::quote(name)))
                .into());
        }
        let outcome = match self.apply(out).await {
            Ok(()) => self.wait_for_peers(out).await,
            failed => failed,
        };
        let Err(error) = outcome else { return Ok(()) };
        self.roll_back(out).await?;
        let message = format!("{error}; the previous settings were restored, and now differ from the configuration");
        let refusal = Refusal::configuration(ConfigurationRefusal::InvalidRequest, message);
        Err(RequestError::Refused(refusal.next(format!("adjust --dry-run {name}", name = shell::quote(name)))))
    }

    pub(crate) async fn apply(&self, out: &ReplySink) -> Result<(), RequestError> {
        run_plan(self.node, self.config, self.adjust_plan, out).await
    }

    pub(crate) async fn wait_for_peers(&self, out: &ReplySink) -> Result<(), RequestError> {
        let name = &self.previous.name;
        let peers_required = self.peers_required;
        let waited_for = format!("{peers_required} of the peers of {name} to be connected again");
        out.set_waiting_for(waited_for.clone());
        let have_reconnected = async {
            while connected(&self.node.require(name)?.status().await?) < peers_required {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        let late =
            RequestError::TimedOut { seconds: self.reconnect_timeout.as_secs_f64(), waited_for, verb: Verb::Adjust };
        tokio::time::timeout(self.reconnect_timeout, have_reconnected).await.unwrap_or(Err(late))
    }

    pub(crate) async fn roll_back(&self, out: &ReplySink) -> Result<(), RequestError> {
        tracing::warn!(resource = self.previous.name, "a change failed its trial; restoring the previous settings");
        run_plan(self.node, self.config, &compare(self.node, self.previous.clone()).await?, out).await
    }
}

fn connected(status: &ResourceStatus) -> usize {
    status.peers.iter().filter(|peer| peer.connection >= ConnectionState::Connected).count()
}
