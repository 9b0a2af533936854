//! `adjust --all-nodes`: changes the configuration on all nodes of a resource, or on none.
//!
//! ```text
//!  Prepare: each reads its own file ──▶ one refuses, or two disagree ──▶ Abort: nothing was changed
//!     │
//!  Apply: each changes, and waits for its peers ──▶ one fails ─────────▶ Abort: each rolls back
//!     │
//!  Commit
//! ```
//!
//! The node that received the command coordinates. It uses the manager's connections, because the change may break the
//! resource's own. A node that receives no decision keeps the change only if its peers are connected, so a lost message
//! never leaves the link broken.
//!
//! Invariant: no node holds the resource's lock while it waits for other nodes, so the manager can stop the resource at
//! any time.
//!
//! The configuration files belong to the operator, and are neither copied nor restored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_config::Peer;
use shimai_control::{Request, Response, Verb};
use shimai_io::task::spawn;
use shimai_manager::ROLLOUT;
use shimai_manager::consensus::{CallError, Consensus, MemberCall};
use shimai_model::Error;
use shimai_model::shell;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::node::Node;
use super::trial::TrialAdjust;
use super::{adjust, operate};
use crate::host::error::RequestError;
use crate::host::membership;
use crate::host::membership::cluster_error;
use crate::host::reply_sink::ReplySink;

/// The default timeout for peers to reconnect: more than twice DRBD's `connect-int`.
const TRIAL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// The timeout for a phase, excluding any wait for peers. It covers the ten seconds that a node's disks have to
/// respond.
const PHASE_TIMEOUT: Duration = Duration::from_secs(15);

/// The capacity of a participant's phase queue. An abort can arrive before the previous phase was dequeued.
const PHASES_WAITING_MAX: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum RolloutPhase {
    Prepare,
    Apply,
    Commit,
    Abort,
}

/// The coordinator's request to a node to run one phase of a rollout.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PhaseRequest {
    /// Distinguishes this rollout from others with the same coordinator.
    id: u64,
    resource: String,
    #[serde(rename = "patience")]
    trial_timeout: Duration,
    phase: RolloutPhase,
}

/// A node's answer to [`RolloutPhase::Prepare`].
#[derive(Debug, Serialize, Deserialize)]
struct Prepared {
    steps: Vec<String>,
    /// For each peer, the options that must be equal on both nodes.
    #[serde(rename = "terms")]
    shared_options: BTreeMap<String, BTreeMap<String, String>>,
}

/// Handles `adjust --all-nodes`, with or without `--dry-run`.
pub(crate) async fn adjust(node: &Arc<Node>, request: &Request, out: &Arc<ReplySink>) -> Result<(), RequestError> {
    let consensus = membership::manager(node).await?.consensus().clone();
    let config = request.resource.as_deref().map_or_else(|| node.config(None), |name| node.config_for(name))?;
    let trial_timeout =
        request.options.trial_seconds.map_or(TRIAL_TIMEOUT_DEFAULT, |seconds| Duration::from_secs(seconds.into()));
    for resource in adjust::names(node, &config, request)? {
        let wanted = node.resolve(&config, &resource)?;
        let nodes = wanted.peers.into_iter().map(|peer| peer.name).chain([wanted.me.name]).collect();
        let phase_request = PhaseRequest {
            id: shimai_io::clock::now().as_nanos(),
            resource,
            trial_timeout,
            phase: RolloutPhase::Prepare,
        };
        let rollout = Rollout { consensus: consensus.clone(), nodes, phase_request, out: Arc::clone(out) };
        // Run to completion, because the change may break the operator's own connection.
        operate::run_uncancellable(rollout.run(request.verb == Verb::AdjustPlan)).await?;
    }
    Ok(())
}

/// Why a phase has failed.
#[derive(Debug, thiserror::Error)]
enum RolloutError {
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Calls(Vec<CallError>),
    #[error("{node}: {error}")]
    BadReply {
        node: String,
        #[source]
        error: serde_json::Error,
    },
    #[error("the files of {node} and {peer} disagree about {name}")]
    Disagreement { node: String, peer: String, name: String },
}

/// The coordinator of a rollout.
struct Rollout {
    consensus: Consensus,
    nodes: Vec<String>,
    phase_request: PhaseRequest,
    out: Arc<ReplySink>,
}

impl Rollout {
    async fn run(self, is_dry_run: bool) -> Result<(), RequestError> {
        let name = &self.phase_request.resource;
        let prepared = self.prepare().await;
        if prepared.is_err() || is_dry_run {
            // A node that misses the abort times out by itself.
            let _ = self.run_phase_on_all(RolloutPhase::Abort).await;
            // A dry run consists of this phase, and would fail in the same way.
            let next = format!("why {name}", name = shell::quote(name));
            let refuse = |message| RequestError::Command(Error::new(message).next(next));
            return prepared.map_err(|why| refuse(format!("{why}; nothing was changed")));
        }
        let next = format!("adjust --all-nodes --dry-run {name}", name = shell::quote(name));
        let refuse = |message| RequestError::Command(Error::new(message).next(next));
        let undecided = "a node that received no decision keeps the change only if it is connected to its peers";
        let Err(why) = self.run_phase_on_all(RolloutPhase::Apply).await else {
            return self
                .run_phase_on_all(RolloutPhase::Commit)
                .await
                .map(drop)
                .map_err(|why| refuse(format!("{why}; {undecided}")));
        };
        Err(refuse(match self.run_phase_on_all(RolloutPhase::Abort).await {
            Ok(_) => format!(
                "{why}; all nodes were rolled back to their previous settings, which now differ from their files"
            ),
            Err(more) => format!("{why}; during the rollback: {more}; {undecided}"),
        }))
    }

    /// Runs the prepare phase: prints each node's steps, and checks that the nodes' options are compatible.
    async fn prepare(&self) -> Result<(), RolloutError> {
        let mut all = BTreeMap::new();
        for (node, reply) in self.run_phase_on_all(RolloutPhase::Prepare).await? {
            let prepared: Prepared =
                serde_json::from_slice(&reply).map_err(|error| RolloutError::BadReply { node: node.clone(), error })?;
            for step in &prepared.steps {
                self.out.send(Response::Text(format!("{node}: {step}"))).await;
            }
            all.insert(node, prepared);
        }
        disagreement(&all).map_or(Ok(()), Err)
    }

    /// Sends a phase to all nodes concurrently, because each may wait for the others. Returns the replies by node, or
    /// the errors of all nodes that failed.
    async fn run_phase_on_all(&self, phase: RolloutPhase) -> Result<BTreeMap<String, Vec<u8>>, RolloutError> {
        self.out.set_waiting_for(format!("{} to finish the phase {phase:?}", self.nodes.join(" and ")));
        let body = serde_json::to_vec(&PhaseRequest { phase, ..self.phase_request.clone() })
            .expect("the value contains no maps, so it serializes");
        let limit =
            if phase == RolloutPhase::Apply { self.phase_request.trial_timeout + PHASE_TIMEOUT } else { PHASE_TIMEOUT };
        let send_phase = |node: &String| {
            let consensus = self.consensus.clone();
            let node = node.clone();
            let body = body.clone();
            async move { consensus.call(&node, ROLLOUT, body, limit).await.map(|reply| (node, reply)) }
        };
        let replies = self.nodes.iter().map(send_phase).collect::<JoinSet<_>>().join_all().await;
        if replies.iter().all(Result::is_ok) {
            return Ok(replies.into_iter().flatten().collect());
        }
        Err(RolloutError::Calls(replies.into_iter().filter_map(Result::err).collect()))
    }
}

/// Returns the options that two nodes compare in their handshake. An established connection survives a mismatch, so a
/// trial would not reveal one.
fn shared_options(own: &str, peer: &Peer) -> BTreeMap<String, String> {
    let net = &peer.net;
    // One node's `discard-local` corresponds to the other's `discard-remote`.
    let without_primary = match net.after_sb_0pri.as_str() {
        "discard-local" => own,
        "discard-remote" => &peer.name,
        other => other,
    };
    let rows: [(&str, &dyn std::fmt::Debug); 7] = [
        ("protocol", &net.protocol),
        ("allow-two-primaries", &net.allow_two_primaries),
        ("cram-hmac-alg", &net.cram_hmac_alg),
        ("shared-secret", &net.shared_secret),
        ("data-integrity-alg", &net.data_integrity_alg),
        ("verify-alg and csums-alg", &(&net.verify_alg, &net.csums_alg)),
        ("after-sb policies", &(without_primary, net.after_sb_1pri, net.after_sb_2pri)),
    ];
    rows.into_iter().map(|(name, value)| (name.to_owned(), format!("{value:?}"))).collect()
}

/// Describes the first option on which two nodes disagree. The values are omitted, because they may be secret.
fn disagreement(all: &BTreeMap<String, Prepared>) -> Option<RolloutError> {
    let mut ends = all.iter().flat_map(|(node, prepared)| prepared.shared_options.iter().map(move |end| (node, end)));
    ends.find_map(|(node, (peer, ours))| {
        let theirs = all.get(peer)?.shared_options.get(node)?;
        let (name, _) = ours.iter().find(|(name, value)| theirs.get(*name) != Some(value))?;
        Some(RolloutError::Disagreement { node: node.clone(), peer: peer.clone(), name: name.clone() })
    })
}

/// A rollout in which this node participates.
struct ActiveRollout {
    /// The coordinator's name, and its id for the rollout.
    id: (String, u64),
    phases: mpsc::Sender<(RolloutPhase, MemberCall)>,
}

/// The rollouts in which this node takes part, by resource. A resource is in at most one at a time.
#[derive(Default)]
pub(crate) struct ActiveRollouts(BTreeMap<String, ActiveRollout>);

impl ActiveRollouts {
    /// Passes a coordinator's call to its rollout, or begins one.
    pub(crate) fn serve_call(&mut self, node: Arc<Node>, phase_request: PhaseRequest, call: MemberCall) {
        let Self(active_rollouts) = self;
        let id = (call.from.clone(), phase_request.id);
        active_rollouts.retain(|_, active| !active.phases.is_closed());
        match (active_rollouts.get(&phase_request.resource), phase_request.phase) {
            (Some(active), phase) if active.id == id => drop(active.phases.try_send((phase, call))),
            (Some(active), _) => {
                call.refuse(format!("{} is being adjusted from {}", phase_request.resource, active.id.0))
            }
            (None, RolloutPhase::Prepare) => {
                let (sender, phases) = mpsc::channel(PHASES_WAITING_MAX);
                active_rollouts.insert(phase_request.resource.clone(), ActiveRollout { id, phases: sender });
                spawn(Participant { node, phase_request, phases, pending_call: Some(call) }.run());
            }
            (None, _) => call.refuse("the node has restarted, or has already decided on its own"),
        }
    }
}

/// A node's side of a rollout, which runs the phases that the coordinator requests.
struct Participant {
    node: Arc<Node>,
    phase_request: PhaseRequest,
    phases: mpsc::Receiver<(RolloutPhase, MemberCall)>,
    /// The coordinator's call that awaits the result of the current phase.
    pending_call: Option<MemberCall>,
}

impl Participant {
    async fn run(mut self) {
        let outcome = self.run_phases().await;
        // Close before replying, because the coordinator may start the next rollout as soon as it has the reply.
        self.phases.close();
        self.reply(outcome.map(|()| Vec::new()));
    }

    async fn run_phases(&mut self) -> Result<(), RequestError> {
        let node = Arc::clone(&self.node);
        let out = ReplySink::discarding();
        let PhaseRequest { resource: name, trial_timeout, .. } = self.phase_request.clone();
        let config = node.config_for(&name)?;
        let adjust_plan = adjust::plan_and_report(&node, &config, &name, None, &out).await?;
        let trial = TrialAdjust::of(&node, &config, &adjust_plan, trial_timeout)
            .ok_or(RequestError::NotUp { name: name.clone() })?;
        adjust_plan.validate(&node).await?;
        let shared_options = adjust_plan
            .wanted
            .peers
            .iter()
            .map(|peer| (peer.name.clone(), shared_options(node.name(), peer)))
            .collect();
        let prepared = serde_json::to_vec(&Prepared { steps: adjust_plan.lines(), shared_options });
        self.reply(prepared.map_err(|error| cluster_error(error.to_string())));
        if self.next_phase(2 * PHASE_TIMEOUT).await != Some(RolloutPhase::Apply) {
            return Ok(());
        }
        let guard = node.resource_locks.acquire(&name, Verb::Adjust, &out).await;
        let mut outcome = trial.apply(&out).await;
        drop(guard);
        if outcome.is_ok() {
            outcome = trial.wait_for_peers(&out).await;
        }
        let is_good = outcome.is_ok();
        self.reply(outcome.map(|()| Vec::new()));
        // A node that failed already knows the decision. The others may receive it only after the slowest node has
        // replied.
        let limit = if is_good { trial_timeout + 2 * PHASE_TIMEOUT } else { Duration::ZERO };
        let stays = match self.next_phase(limit).await {
            Some(phase) => phase == RolloutPhase::Commit,
            None => is_good && trial.wait_for_peers(&out).await.is_ok(),
        };
        if stays {
            return Ok(());
        }
        let guard = node.resource_locks.acquire(&name, Verb::Adjust, &out).await;
        let outcome = trial.roll_back(&out).await;
        drop(guard);
        if self.pending_call.is_none() {
            self.next_phase(trial_timeout + 2 * PHASE_TIMEOUT).await;
        }
        outcome
    }

    async fn next_phase(&mut self, limit: Duration) -> Option<RolloutPhase> {
        let (phase, call) = timeout(limit, self.phases.recv()).await.ok()??;
        self.pending_call = Some(call);
        Some(phase)
    }

    fn reply(&mut self, outcome: Result<Vec<u8>, RequestError>) {
        match (self.pending_call.take(), outcome) {
            (Some(call), Ok(body)) => call.answer(body),
            (Some(call), Err(error)) => call.refuse(error.to_string()),
            (None, Ok(_)) => {}
            (None, Err(error)) => tracing::error!(resource = self.phase_request.resource, "adjust: {error}"),
        }
    }
}

#[cfg(test)]
#[path = "../../../tests/compat/samples.rs"]
mod samples;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_rollout_messages_keep_every_field() {
        samples::assert_samples_survive::<PhaseRequest>("members/rollout-question");
        samples::assert_samples_survive::<Prepared>("members/rollout-prepared");
    }
}
