//! The manager's part in replacing its daemon: whether the cluster can wait, announcing the replacement, and releasing the grants.
//!
//! Not here: the protocol (`cluster::controller`), and starting the next daemon (`daemon`).

use std::time::Duration;

use tokio::sync::oneshot;

use super::Manager;
use super::member::{MemberRequest, ReplacementRequest, message};
use shimai_cluster::catalog::is_online;
use shimai_cluster::controller::{ReplacementStep, RestartStep};
use shimai_cluster::state::MemberKind;
use shimai_io::watched::Watched;
use shimai_model::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long the cluster may take to apply the announcement and to finish its plan, and the volumes to be demoted.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The shortest watchdog timeout that leaves the next daemon time to start and to get quorum.
const WATCHDOG_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// A member that has not said which daemons are being replaced.
#[derive(Debug, thiserror::Error)]
#[error("the member {member} is unreachable, or too old to wait for this node: {why}")]
struct SilentMember {
    member: String,
    why: message::MessageError,
}

impl Manager {
    /// Whether this daemon has quorum, and has joined the cluster. An arbiter needs only quorum.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        let joins = self.consensus.latest().joins_of(self.consensus.node(), self.consensus.incarnation());
        let has_quorum = self.consensus.has_quorum().current();
        has_quorum && (self.is_arbiter() || joins.is_some())
    }

    /// Checks that the cluster can wait for this node's next daemon.
    ///
    /// # Errors
    /// The reason why it cannot.
    pub async fn check_replacement(&self) -> Result<(), String> {
        let state = self.consensus.latest();
        let node = self.consensus.node();
        if !self.has_joined() {
            return Err("this node has no quorum, or has not joined the cluster yet".into());
        }
        if let Some(other) = self.replaced_nodes().await.map_err(|error| error.to_string())?.first() {
            return Err(format!("the daemon of {other} is being replaced"));
        }
        let members = self.consensus.members();
        let votes = |is_own: bool| {
            members.iter().filter(|(name, _)| (*name == node) == is_own).map(|(_, it)| it.votes).sum::<usize>()
        };
        let is_node = |name: &str| members.get(name).is_some_and(|member| member.kind == MemberKind::Node);
        // The other of two nodes freezes meanwhile, which is safe only if nothing can outvote it.
        let has_disk = state.configuration().is_some_and(|configuration| configuration.tiebreakers.disk.is_some());
        let can_freeze = is_node(node) && self.consensus.other_half().is_some_and(|other| is_node(&other)) && !has_disk;
        if votes(false) <= votes(true) && members.keys().any(|name| name != node && is_node(name)) && !can_freeze {
            return Err("the other nodes would lose quorum and stop their services".into());
        }
        let own = state.grants.records().filter(|(_, record)| record.is_held_by(node, self.consensus.incarnation()));
        let behind = own.into_iter().find(|(resource, record)| {
            let has_source = state.grants.copies(resource).is_some_and(|it| it.can_continue_without_copy(record, node));
            !has_source && !record.counted.contains_key(node)
        });
        if let Some((resource, _)) = behind {
            return Err(format!("this node serves {resource}, but its copy is not in sync"));
        }
        let watchdog = self.ask(|reply| ReplacementRequest::WatchdogTimeout { reply }).await.flatten();
        if watchdog.is_some_and(|timeout| timeout < WATCHDOG_TIMEOUT_MIN) {
            let seconds = WATCHDOG_TIMEOUT_MIN.as_secs();
            return Err(format!(
                "the watchdog could reset this node meanwhile, because its timeout is below {seconds} s"
            ));
        }
        Ok(())
    }

    /// Makes every member wait for this node's next daemon, and waits until the leader has finished its plan.
    ///
    /// # Errors
    /// That did not happen in time. The announcement is then withdrawn.
    pub async fn announce_replacement(&self) -> Result<(), String> {
        if self.is_arbiter() {
            return Ok(());
        }
        self.begin_step(ReplacementStep::Announce);
        let announced = async {
            while !self.is_step_done().await || !self.is_replacement_known().await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(STEP_TIMEOUT, announced).await.map_err(|_| {
            self.cancel_replacement();
            "the cluster is starting, stopping or moving resources, or another daemon is being replaced".to_owned()
        })
    }

    /// The nodes for whose next daemons this member is waiting.
    pub async fn awaited_nodes(&self) -> Vec<String> {
        self.replaced_nodes_at(self.consensus.node()).await.unwrap_or_default()
    }

    /// Announces a replacement that cannot be refused. Returns whether the log has the announcement, so that every later leader waits.
    ///
    /// It gives the online members time to apply it and the leader time to finish its plan, but does not depend on either.
    pub async fn announce_exit(&self) -> bool {
        if self.is_arbiter() || !self.has_joined() {
            return self.is_arbiter();
        }
        self.begin_step(ReplacementStep::Announce);
        let members: Vec<String> = self.consensus.members().keys().cloned().collect();
        let settled = async {
            self.wait_for_replacement_step().await;
            for member in members {
                while is_online(&self.consensus.latest(), &member) && !self.is_awaited_by(&member).await {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
            while !self.leader_work().await.doing.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(STEP_TIMEOUT, settled).await;
        self.is_awaited_by(self.consensus.node()).await
    }

    async fn is_awaited_by(&self, member: &str) -> bool {
        self.replaced_nodes_at(member).await.is_ok_and(|nodes| nodes.iter().any(|it| it == self.consensus.node()))
    }

    /// Withdraws the announcement.
    pub fn cancel_replacement(&self) {
        self.begin_step(ReplacementStep::Cancel);
    }

    /// Leaves the virtual IPs to the kernel until `deadline`, demotes the volumes and releases their grants. Their clients must be
    /// paused. The watchdog stays armed, because the services keep running. A leader then transfers its leadership.
    pub async fn release_for_replacement(&self, deadline: Instant) {
        let released = async {
            self.ask(|reply| ReplacementRequest::LeaveAddresses { until: deadline, reply }).await;
            self.begin_step(ReplacementStep::Release);
            self.wait_for_replacement_step().await;
        };
        if tokio::time::timeout(STEP_TIMEOUT, released).await.is_err() {
            tracing::warn!("not all grants were released in time, so the next daemon waits for their leases");
        }
        self.consensus.resign().await;
    }

    /// Waits until the last step is complete on this node, or until a new daemon has taken over from the previous one.
    pub async fn wait_for_replacement_step(&self) {
        while !self.is_step_done().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Takes a step in the restart of one replica under the same grant. Returns false if the step is not due.
    pub async fn take_restart_step(&self, resource: &str, step: RestartStep) -> bool {
        self.ask(|reply| ReplacementRequest::Restart { resource: resource.to_owned(), step, reply }).await == Some(true)
    }

    /// An arbiter never joins and runs nothing, so no member needs to wait for it.
    fn is_arbiter(&self) -> bool {
        self.consensus
            .latest()
            .members
            .get(self.consensus.node())
            .is_some_and(|member| member.kind == MemberKind::Arbiter)
    }

    async fn is_replacement_known(&self) -> bool {
        let node = self.consensus.node();
        for member in self.consensus.members().keys() {
            if !self.replaced_nodes_at(member).await.is_ok_and(|nodes| nodes == [node]) {
                return false;
            }
        }
        self.leader_work().await.doing.is_empty()
    }

    /// The nodes that any member is waiting for. Any member may become the leader, so all must know the protocol.
    async fn replaced_nodes(&self) -> Result<Vec<String>, SilentMember> {
        let mut nodes = Vec::new();
        for member in self.consensus.members().keys() {
            nodes.append(&mut self.replaced_nodes_at(member).await?);
        }
        Ok(nodes)
    }

    async fn replaced_nodes_at(&self, member: &str) -> Result<Vec<String>, SilentMember> {
        let reply = self.consensus.call(member, message::REPLACEMENTS, Vec::new(), message::QUICK_REPLY_TIMEOUT).await;
        let nodes = reply.map_err(message::MessageError::from).and_then(|body| message::decode(&body));
        nodes.map_err(|why| SilentMember { member: member.into(), why })
    }

    fn begin_step(&self, step: ReplacementStep) {
        let _ = self.requests.send(MemberRequest::Replacement(ReplacementRequest::Begin(step)));
    }

    async fn is_step_done(&self) -> bool {
        self.ask(|reply| ReplacementRequest::IsDone { reply }).await.unwrap_or(true)
    }

    /// Sends a request to the member task. Returns `None` if that has stopped.
    async fn ask<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> ReplacementRequest) -> Option<T> {
        let (reply, outcome) = oneshot::channel();
        let _ = self.requests.send(MemberRequest::Replacement(request(reply)));
        outcome.await.ok()
    }
}
