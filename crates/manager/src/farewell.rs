//! Graceful shutdown: the node's services move elsewhere first, and the node is not declared lost.
//!
//! ```text
//! the "shutdown" attribute is set ─▶ a plan without the node ─▶ nothing runs there ─▶ it has left
//!                                 ─▶ the plan completes ─▶ (two voters) it gives up its vote ─▶ the daemon exits
//! ```
//!
//! Without quorum, no other node can take over. The node then stops its own services, as on any loss of quorum, and
//! exits.

use std::time::Duration;

use tokio::sync::oneshot;

use super::Manager;
use super::member::Ask;
use super::outlook::now;
use shimai_cluster::controller::Rest;
use shimai_cluster::history::{Report, SHUTDOWN};
use shimai_cluster::overview::Work;
use shimai_cluster::state::{ClusterState, Entry};

/// The polling interval during a shutdown.
const LOOK: Duration = Duration::from_millis(200);

/// The timeout for services to leave the node, equal to Pacemaker's `shutdown-escalation`.
const PATIENCE: Duration = Duration::from_secs(20 * 60);

/// The longest wait for services to start elsewhere. They do not need this node, and a database's recovery may take
/// longer than a shutdown should.
const SUCCESSION_MAX: Duration = Duration::from_secs(10);

/// The timeout for giving up the vote, which takes two commits.
const VOTE_MAX: Duration = Duration::from_secs(10);

impl Manager {
    /// Moves or stops this node's managed services for a graceful shutdown. Returns when none is left, or after twenty
    /// minutes.
    pub async fn hand_over(&self) {
        let is_over = async {
            tokio::select! {
                () = self.leave_in_order() => Rest::Empty,
                rest = self.come_to_rest() => {
                    tracing::warn!("no other node can take over this node's services");
                    rest
                }
            }
        };
        if tokio::time::timeout(PATIENCE, is_over).await == Ok(Rest::Empty) {
            tracing::info!("all services on this node have stopped");
            self.stand_down().await;
        } else {
            tracing::error!("some services did not stop; they keep running unmanaged, and any watchdog stays armed");
        }
    }

    /// Waits until a member without quorum has stopped what it can, or has regained quorum. Returns whether it may
    /// [`stand_down`](Self::stand_down).
    pub async fn retire(&self) -> bool {
        let mut quorum = self.consensus.has_quorum();
        // A store failure is published before the loss of quorum that it causes.
        let (is_superseded, failure) = (self.consensus.is_superseded(), self.consensus.store_failure());
        let is_back =
            async { _ = quorum.wait_for(|has| *has && !*is_superseded.borrow() && failure.borrow().is_none()).await };
        tokio::select! {
            rest = self.come_to_rest() => rest == Rest::Empty,
            () = is_back => false,
        }
    }

    /// Disarms the watchdog and stops polling poison-pill slots. Call it only when nothing runs here that would need
    /// fencing.
    pub async fn stand_down(&self) {
        let (answer, outcome) = oneshot::channel();
        let _ = self.asks.send(Ask::StandDown { answer });
        let _ = outcome.await;
    }

    async fn leave_in_order(&self) {
        let node = self.consensus.node();
        // A lost node has not left, because its services still need to be stopped.
        let takes_part =
            |state: &ClusterState| state.status.nodes.get(node).is_some_and(|it| it.is_member || it.is_expected);
        if !takes_part(&self.consensus.latest()) {
            return;
        }
        while let state = self.consensus.latest()
            && takes_part(&state)
        {
            // A rejoin clears the attribute, so set it again if needed.
            if state.attribute(node, SHUTDOWN).is_none() {
                let (node, name, value) = (node.to_owned(), SHUTDOWN.to_owned(), Some(now().0.to_string()));
                if let Err(error) = self.consensus.propose(Entry::Report(Report::Attribute { node, name, value })).await
                {
                    tracing::debug!("the others do not know yet that this node ends: {error}");
                }
            }
            tokio::time::sleep(LOOK).await;
        }
        let _ = tokio::time::timeout(SUCCESSION_MAX, self.see_plan_through()).await;
        let gives_vote_back = async {
            while self.is_one_of_two() {
                tokio::time::sleep(LOOK).await;
            }
        };
        let _ = tokio::time::timeout(VOTE_MAX, gives_vote_back).await;
    }

    /// Waits until the cluster has no work in progress. A plan releases a node as soon as its services have stopped,
    /// but a rolling shutdown must not reach the next node during its takeover.
    async fn see_plan_through(&self) {
        while *self.consensus.has_quorum().borrow() && self.work().await != Work::default() {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Whether this member is one of exactly two voters. If so, the other can continue only after it becomes the sole
    /// voter.
    fn is_one_of_two(&self) -> bool {
        let members = self.consensus.members();
        let voters = members.iter().filter(|(_, member)| member.votes > 0);
        let names: Vec<&str> = voters.map(|(name, _)| name.as_str()).collect();
        names.len() == 2 && names.contains(&self.consensus.node())
    }

    async fn come_to_rest(&self) -> Rest {
        loop {
            tokio::time::sleep(LOOK).await;
            let (answer, outcome) = oneshot::channel();
            let _ = self.asks.send(Ask::Rest { answer });
            if let Some(rest) = outcome.await.unwrap_or(Some(Rest::Occupied)) {
                return rest;
            }
        }
    }
}
