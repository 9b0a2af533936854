//! Graceful shutdown: the node's services move elsewhere first, and the node is not declared lost.
//!
//! ```text
//! the stop is announced ─▶ services that need this member's vote or copies stop on all nodes (`dependents`)
//!   ─▶ the "shutdown" attribute is set ─▶ a plan without the node ─▶ nothing runs there ─▶ it has left
//!   ─▶ the plan completes ─▶ it passes its vote on, or keeps it until the other stopping nodes have left ─▶ the daemon exits
//! ```
//!
//! Without quorum, no other node can take over. The node then stops its own services, as on any loss of quorum, and
//! exits unless an election restores the quorum.

mod dependents;

use std::time::Duration;

use tokio::sync::oneshot;

use super::Manager;
use super::member::MemberRequest;
use super::status::now;
use dependents::Awaited;
pub(crate) use dependents::handle_flush;
use shimai_cluster::catalog::idle_nodes;
use shimai_cluster::controller::LeaderActivity;
use shimai_cluster::controller::SelfStopOutcome;
use shimai_cluster::state::Entry;
use shimai_cluster::state::history::{Report, SHUTDOWN_ATTRIBUTE};
use shimai_cluster::state::planned_stop::{announcement, is_active, is_stopping};
use shimai_io::watched::Watched;

/// The polling interval during a shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The timeout for services to leave the node, equal to Pacemaker's `shutdown-escalation`.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// The longest wait for services to start elsewhere. They do not need this node, and a database's recovery may take
/// longer than a shutdown should.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after the announcement, in which members that were stopped at the same time make theirs. Otherwise services would move to
/// a node that is about to stop, and the first copy to stop would leave the in-sync set.
const ANNOUNCEMENT_PAUSE: Duration = Duration::from_millis(500);

/// The timeout for giving up the vote, which takes two commits.
const VOTE_RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for recording that the remaining nodes have left.
const IDLE_NODES_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest wait for a new leader, after which a member without one exits.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The most elections that a shutdown waits for.
const ELECTIONS_MAX: usize = 5;

impl Manager {
    /// Moves or stops this node's managed services for a graceful shutdown. Returns when none is left, or after twenty
    /// minutes.
    pub async fn hand_over(&self) {
        self.consensus.announce_exit();
        let is_done = async {
            tokio::select! {
                () = self.shut_down_gracefully() => SelfStopOutcome::Empty,
                rest = self.stop_without_quorum() => {
                    tracing::warn!("no other node can take over this node's services");
                    rest
                }
            }
        };
        let outcome = tokio::time::timeout(SHUTDOWN_TIMEOUT, is_done).await;
        if outcome.is_err() {
            // A mount that could not be unmounted has kept its volume, and may have been written since the first flush.
            self.flush_own_volumes().await;
        }
        if outcome == Ok(SelfStopOutcome::Empty) {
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
        let is_superseded = self.consensus.is_superseded();
        let failure = self.consensus.store_failure();
        let is_back =
            async { _ = quorum.wait_for(|has| *has && !is_superseded.current() && failure.current().is_none()).await };
        tokio::select! {
            rest = self.prepare_to_exit() => rest == SelfStopOutcome::Empty,
            () = is_back => false,
        }
    }

    /// Disarms the watchdog and stops polling poison-pill slots. Call it only when nothing runs here that would need
    /// fencing.
    pub async fn stand_down(&self) {
        let (reply, outcome) = oneshot::channel();
        let _ = self.requests.send(MemberRequest::StopSelfFencing { reply });
        let _ = outcome.await;
    }

    async fn shut_down_gracefully(&self) {
        if !self.is_member() {
            return;
        }
        self.wait_for_returning_members().await;
        self.announce_stop().await;
        tokio::time::sleep(ANNOUNCEMENT_PAUSE).await;
        let have_stopped = self.wait_for_dependents(Awaited::Services).await;
        self.flush_own_volumes().await;
        self.leave().await;
        let _ = tokio::time::timeout(TAKEOVER_TIMEOUT, self.wait_for_plan()).await;
        if have_stopped {
            // Another member may have failed during the handover.
            self.wait_for_dependents(Awaited::Services).await;
        }
        if !self.is_quorum_ending() {
            let _ = tokio::time::timeout(VOTE_RELEASE_TIMEOUT, self.release_vote()).await;
        }
        self.wait_for_dependents(Awaited::StoppingNodes).await;
        let _ = tokio::time::timeout(IDLE_NODES_TIMEOUT, self.release_idle_nodes()).await;
        self.consensus.resign().await;
    }

    /// Records that the nodes which stay behind without quorum have left, if they run no services. They cannot record their own
    /// shutdown later, so the first members to return would fence them. They join again when the quorum is back.
    async fn release_idle_nodes(&self) {
        let next = || {
            let state = self.consensus.latest();
            let members = self.consensus.present_members(&state);
            idle_nodes(&state).into_iter().find(|node| members.lose_quorum(&state) && members.staying.contains(node))
        };
        while next().is_some() {
            // The history shows all that runs only while the leader has no action in progress.
            if self.leader_work().await == LeaderActivity::default()
                && let Some(node) = next()
            {
                self.report_stop(Report::Left { node, at: Some(now()) }).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn is_member(&self) -> bool {
        let node = self.consensus.node();
        let state = self.consensus.latest();
        is_active(&state, node) || state.members.contains_key(node) && !state.leaving.contains(node)
    }

    fn is_quorum_ending(&self) -> bool {
        self.consensus.is_quorum_ending(&self.consensus.latest())
    }

    /// Returns when this member has applied its announcement, and so all earlier ones.
    async fn announce_stop(&self) {
        let node = self.consensus.node();
        let daemon = self.consensus.incarnation();
        let is_due = || {
            let state = self.consensus.latest();
            self.is_member() && !(state.start_of(node) == Some(daemon) && is_stopping(&state, node))
        };
        while is_due() {
            self.report_stop(announcement(node, daemon)).await;
            if is_due() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Has the leader move this node's services away, and waits until the node has left.
    async fn leave(&self) {
        let node = self.consensus.node();
        while let state = self.consensus.latest()
            && is_active(&state, node)
        {
            // A rejoin clears the attribute, so set it again if needed.
            if state.attribute(node, SHUTDOWN_ATTRIBUTE).is_none() {
                let node = node.to_owned();
                let name = SHUTDOWN_ATTRIBUTE.to_owned();
                let value = Some(now().0.to_string());
                self.report_stop(Report::Attribute { node, name, value }).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn report_stop(&self, report: Report) {
        if let Err(error) = self.consensus.propose(Entry::Report(report)).await {
            tracing::debug!("the others do not know yet that this node ends: {error}");
        }
    }

    async fn release_vote(&self) {
        self.consensus.pass_vote_on().await;
        while self.is_vote_needed() && !self.is_quorum_ending() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the cluster has no work in progress. A plan releases a node as soon as its services have stopped,
    /// but a rolling shutdown must not reach the next node during its takeover.
    async fn wait_for_plan(&self) {
        while self.consensus.has_quorum().current() && self.leader_work().await != LeaderActivity::default() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether this member is one of at most two voters. If so, another can continue only after it becomes the sole voter.
    fn is_vote_needed(&self) -> bool {
        let members = self.consensus.members();
        let voters = members.iter().filter(|(_, member)| member.votes > 0);
        let names: Vec<&str> = voters.map(|(name, _)| name.as_str()).collect();
        names.len() <= 2 && names.contains(&self.consensus.node())
    }

    /// Returns when this member has no quorum and has stopped what it can. A member also has no quorum during an election, such as
    /// the one by which it transfers its leadership. It must not exit then, or the others might need the vote that it still has.
    async fn stop_without_quorum(&self) -> SelfStopOutcome {
        let mut quorum = self.consensus.has_quorum();
        for _ in 0..ELECTIONS_MAX {
            let outcome = self.prepare_to_exit().await;
            let has_leader = async { quorum.wait_for(|has_quorum| *has_quorum).await.is_ok() };
            if tokio::time::timeout(ELECTION_TIMEOUT, has_leader).await != Ok(true) {
                return outcome;
            }
        }
        self.prepare_to_exit().await
    }

    async fn prepare_to_exit(&self) -> SelfStopOutcome {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let (reply, outcome) = oneshot::channel();
            let _ = self.requests.send(MemberRequest::PrepareToExit { reply });
            if let Some(rest) = outcome.await.unwrap_or(Some(SelfStopOutcome::Occupied)) {
                return rest;
            }
        }
    }
}
