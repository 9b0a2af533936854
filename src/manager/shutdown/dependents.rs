//! Keeps a stopping member running while services on other nodes still need its vote or its copies.
//!
//! The leader stops those services. A volume that it cannot demote is flushed instead: one that is attached, unmanaged or busy, or
//! whose service has failed to stop.
//!
//! Not here: what a stop takes away (`cluster::state::planned_stop`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::POLL_INTERVAL;
use crate::Manager;
use crate::agents::{AgentHost, AttachError, flush_volume, local_devices};
use crate::consensus::MemberCall;
use crate::member::message;
use shimai_cluster::catalog::{holder, is_in_sync, is_online};
use shimai_cluster::controller::LeaderActivity;
use shimai_cluster::state::ClusterState;
use shimai_cluster::state::planned_stop::{awaits_missing_voter, is_needed_until_resync, loses_minimum};
use shimai_io::files::retry_or_skip;
use shimai_io::task::{boxed, spawn};

/// The longest wait for a missing voter, whose daemon may have just been started.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest wait for a resync after which a volume can continue without this node.
const RESYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest wait while the leader runs no action. In this time, another machine that is shutting down can stop the users of its
/// attached devices.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest wait while the leader is busy. It leaves half of the shutdown's time for this node's own services.
const DEPENDENTS_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The timeout for the flush on another Primary.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for the flush on this node, whose mounts normally flush again when they stop.
const OWN_FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// What a stopping member waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    /// The stop of the services that cannot continue without this member.
    Services,
    /// The handover of the other stopping nodes, if that needs this member's vote.
    StoppingNodes,
}

/// The nodes that a stopping member waits for, each with the affected volumes that it serves.
type Dependents = BTreeMap<String, Vec<String>>;

impl Manager {
    /// Delays the announcement while a returning member is about to make this one dispensable, as in a hasty rolling restart.
    pub(super) async fn wait_for_returning_members(&self) {
        let node = self.consensus.node();
        let since = Instant::now();
        let mut is_logged = false;
        while since.elapsed() < RESYNC_TIMEOUT {
            let state = self.consensus.latest();
            let mut members = self.consensus.present_members(&state);
            if members.lose_quorum(&state) {
                // The others keep their votes only for a node that has announced its stop.
                return;
            }
            let awaits_vote = since.elapsed() < RECONNECT_TIMEOUT
                && awaits_missing_voter(&state, &members.votes, &members.staying, &members.stopping, node);
            members.staying.remove(node);
            let resync = state
                .grants
                .records()
                .map(|(name, _)| name)
                .find(|name| is_needed_until_resync(&state, name, node, &members.staying));
            match resync {
                None if !awaits_vote => return,
                Some(resource) if !std::mem::replace(&mut is_logged, true) => {
                    tracing::info!("the shutdown waits until enough other copies of {resource} are in sync");
                }
                _ => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until nothing on other nodes needs this member. After a timeout, it has the remaining volumes flushed and returns false.
    pub(super) async fn wait_for_dependents(&self, awaited: Awaited) -> bool {
        let since = Instant::now();
        let mut busy_at = Instant::now();
        let mut logged = String::new();
        loop {
            // A rejoin clears the announcement.
            self.announce_stop().await;
            if self.dependents(&self.consensus.latest(), awaited).is_none() {
                return true;
            }
            // The state is read again, so that it shows a promotion which the leader has just completed.
            let work = self.leader_work().await;
            let Some(dependents) = self.dependents(&self.consensus.latest(), awaited) else { return true };
            if dependents.is_empty() && work == LeaderActivity::default() {
                return true;
            }
            if !work.doing.is_empty() && (!dependents.is_empty() || self.is_quorum_ending()) {
                busy_at = Instant::now();
            }
            if busy_at.elapsed() >= STALL_TIMEOUT || since.elapsed() >= DEPENDENTS_TIMEOUT {
                self.flush_dependents(dependents).await;
                return false;
            }
            let nodes = Vec::from_iter(dependents.into_keys()).join(", ");
            if !nodes.is_empty() && nodes != logged {
                tracing::info!("the shutdown waits for services that need this member's vote or copies, on: {nodes}");
                logged = nodes;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// `None` if this member's stop affects no other node.
    fn dependents(&self, state: &ClusterState, awaited: Awaited) -> Option<Dependents> {
        let node = self.consensus.node();
        let members = self.consensus.present_members(state);
        let ends_quorum = members.lose_quorum(state);
        if awaited == Awaited::StoppingNodes {
            let others = members.stopping.into_iter().filter(|other| other != node && is_online(state, other));
            let others: Dependents = others.map(|other| (other, Vec::new())).collect();
            return (ends_quorum && !others.is_empty()).then_some(others);
        }
        let mut found = ends_quorum.then(Dependents::new);
        for (name, _) in state.grants.records() {
            let needs_copy = is_online(state, node) && is_in_sync(state, name, node) && loses_minimum(state, name);
            let primary = holder(state, name).filter(|primary| is_online(state, primary));
            // The handover stops this node's own services before its copies.
            if (ends_quorum || needs_copy) && primary != Some(node) {
                let dependents = found.get_or_insert_default();
                primary.into_iter().for_each(|it| dependents.entry(it.into()).or_default().push(name.into()));
            }
        }
        found
    }

    async fn flush_dependents(&self, dependents: Dependents) {
        let mut calls = Vec::new();
        for (node, resources) in dependents.into_iter().filter(|(_, resources)| !resources.is_empty()) {
            let consensus = self.consensus.clone();
            let names = resources.join(", ");
            tracing::warn!("{node} cannot write to these volumes after this shutdown, so it flushes them now: {names}");
            calls.push(spawn(async move {
                if let Err(error) =
                    consensus.call(&node, message::FLUSH, message::encode(&resources), FLUSH_TIMEOUT).await
                {
                    tracing::error!("{node} has not flushed its volumes, and may lose cached writes: {error}");
                }
            }));
        }
        for call in calls {
            let _ = call.await;
        }
    }

    /// Flushes the volumes on this node. The handover does not unmount one that is unmanaged, or whose service fails to stop.
    pub(super) async fn flush_own_volumes(&self) {
        let state = self.consensus.latest();
        let flush = async {
            let devices = retry_or_skip(|| local_devices(&self.host.daemon)).await;
            let resources = devices.into_iter().map(|device| device.resource);
            let served = resources.filter(|name| holder(&state, name) == Some(self.consensus.node())).collect();
            flush_volumes(&self.host.daemon, served).await
        };
        let _ = timeout(OWN_FLUSH_TIMEOUT, flush).await;
    }
}

/// Handles a stopping member's [`message::FLUSH`] in a separate task.
pub(crate) fn handle_flush(call: MemberCall, host: &AgentHost) {
    let run_dir = host.daemon.clone();
    spawn(async move {
        match message::decode(&call.body) {
            Ok(resources) => match flush_volumes(&run_dir, resources).await {
                Ok(()) => call.answer(Vec::new()),
                Err(error) => call.refuse(error.to_string()),
            },
            Err(why) => call.refuse(why.to_string()),
        }
    });
}

/// Flushes volumes concurrently, so that one whose writes wait does not delay the others. Returns the last error.
async fn flush_volumes(run_dir: &Path, resources: BTreeSet<String>) -> Result<(), AttachError> {
    let mut flushes = JoinSet::new();
    let mut result = Ok(());
    for resource in resources {
        let run_dir = run_dir.to_owned();
        flushes.spawn(boxed(async move { flush_volume(&run_dir, &resource).await }));
    }
    for error in flushes.join_all().await.into_iter().filter_map(Result::err) {
        tracing::warn!("{error}");
        result = Err(error);
    }
    result
}
