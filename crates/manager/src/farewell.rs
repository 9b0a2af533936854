//! A daemon that ends in order: what runs on its node starts elsewhere first, and nobody misses it.
//!
//! ```text
//! "shutdown" is said about the node ─▶ a plan without it ─▶ nothing runs there ─▶ it has left
//!                                  ─▶ the plan is through ─▶ (of two) its vote too ─▶ the daemon ends
//! ```
//!
//! Without a majority nobody can take anything over. Then the node stops by itself what it runs, as it always does, and ends after that.

use std::time::Duration;

use tokio::sync::oneshot;

use super::Manager;
use super::member::Ask;
use super::outlook::now;
use shimai_cluster::controller::Rest;
use shimai_cluster::history::{Report, SHUTDOWN};
use shimai_cluster::overview::Work;
use shimai_cluster::state::{ClusterState, Entry};

/// How often is looked whether all has been stopped here.
const LOOK: Duration = Duration::from_millis(200);

/// How long services may take to leave. Pacemaker gives them as much (`shutdown-escalation`).
const PATIENCE: Duration = Duration::from_secs(20 * 60);

/// How long successors are waited for. They do not need this node, and a database may recover for longer than a machine should take to end.
const SUCCESSION_MAX: Duration = Duration::from_secs(10);

/// How long giving the vote back may take: two agreements.
const VOTE_MAX: Duration = Duration::from_secs(10);

impl Manager {
    /// Returns when nothing runs here any more that the cluster looks after, or after twenty minutes.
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

    /// Waits until a member that hears no majority has stopped what it can, or hears one after all. Says whether it may
    /// [`stand_down`](Self::stand_down).
    pub async fn retire(&self) -> bool {
        let mut quorum = self.consensus.has_quorum();
        let is_back = async { _ = quorum.wait_for(|has| *has && !*self.consensus.is_superseded().borrow()).await };
        tokio::select! {
            rest = self.come_to_rest() => rest == Rest::Empty,
            () = is_back => false,
        }
    }

    /// Nothing runs here that a watchdog or another node would have to end.
    pub async fn stand_down(&self) {
        let (answer, outcome) = oneshot::channel();
        let _ = self.asks.send(Ask::StandDown { answer });
        let _ = outcome.await;
    }

    async fn leave_in_order(&self) {
        let node = self.consensus.node();
        // Who is lost has not left: what it ran is still to be stopped.
        let takes_part =
            |state: &ClusterState| state.status.nodes.get(node).is_some_and(|it| it.is_member || it.is_expected);
        if !takes_part(&self.consensus.latest()) {
            return;
        }
        while let state = self.consensus.latest()
            && takes_part(&state)
        {
            // It is forgotten if this node joins anew meanwhile.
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

    /// A plan lets a node go as soon as all is stopped there. Whoever ends one daemon after the other must not find the next one in the
    /// midst of taking over.
    async fn see_plan_through(&self) {
        while *self.consensus.has_quorum().borrow() && self.work().await != Work::default() {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Then the other one decides nothing before it has the only vote.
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
