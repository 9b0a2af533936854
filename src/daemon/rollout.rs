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
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::member::failed;
use super::node::Node;
use super::problem::Problem;
use super::server::Out;
use super::trial::Trial;
use super::{adjust, cluster, nbd_ports, operate};
use crate::config::Peer;
use crate::control::{Request, Response, Verb};
use crate::manager::ROLLOUT;
use crate::manager::consensus::{Call, Consensus};

/// The default timeout for peers to reconnect: more than twice DRBD's `connect-int`.
const TRIAL_DEFAULT: Duration = Duration::from_secs(30);

/// The timeout for a phase, excluding any wait for peers. It covers the ten seconds that a node's disks have to
/// respond.
const PHASE_MAX: Duration = Duration::from_secs(15);

/// The capacity of a participant's phase queue. An abort can arrive before the previous phase was dequeued.
const PHASES_WAITING_MAX: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    Prepare,
    Apply,
    Commit,
    Abort,
}

/// The coordinator's request to a node to run one phase of a rollout.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Question {
    /// Distinguishes this rollout from others with the same coordinator.
    id: u64,
    resource: String,
    patience: Duration,
    phase: Phase,
}

/// A node's answer to [`Phase::Prepare`].
#[derive(Debug, Serialize, Deserialize)]
struct Prepared {
    steps: Vec<String>,
    /// For each peer, the options that must be equal on both nodes.
    terms: BTreeMap<String, BTreeMap<String, String>>,
}

/// Handles `adjust --all-nodes`, with or without `--dry-run`.
pub(super) async fn adjust(node: &Arc<Node>, request: &Request, out: &Arc<Out>) -> Result<(), Problem> {
    let consensus = cluster::manager(node).await?.consensus().clone();
    let config = node.config(None)?;
    let patience = request.options.trial_seconds.map_or(TRIAL_DEFAULT, |seconds| Duration::from_secs(seconds.into()));
    for resource in adjust::names(node, &config, request)? {
        let wanted = node.resolve(&config, &resource)?;
        let nodes = wanted.peers.into_iter().map(|peer| peer.name).chain([wanted.me.name]).collect();
        let question = Question { id: crate::io::clock::now().as_nanos(), resource, patience, phase: Phase::Prepare };
        let rollout = Rollout { consensus: consensus.clone(), nodes, question, out: Arc::clone(out) };
        // Run to completion, because the change may break the operator's own connection.
        operate::to_its_end(rollout.run(request.verb == Verb::AdjustPlan)).await?;
    }
    Ok(())
}

/// The coordinator of a rollout.
struct Rollout {
    consensus: Consensus,
    nodes: Vec<String>,
    question: Question,
    out: Arc<Out>,
}

impl Rollout {
    async fn run(self, only_looks: bool) -> Result<(), Problem> {
        let next = Some(format!("adjust --all-nodes --dry-run {}", self.question.resource)).filter(|_| !only_looks);
        let refuse = |sentence| Problem::Cluster { sentence, is_usage: false, next };
        let prepared = self.prepare().await;
        if prepared.is_err() || only_looks {
            // A node that misses the abort times out by itself.
            let _ = self.ask_all(Phase::Abort).await;
            return prepared.map_err(|why| refuse(format!("{why}; nothing was changed")));
        }
        let undecided = "a node that received no decision keeps the change only if it is connected to its peers";
        let Err(why) = self.ask_all(Phase::Apply).await else {
            return self.ask_all(Phase::Commit).await.map(drop).map_err(|why| refuse(format!("{why}; {undecided}")));
        };
        Err(refuse(match self.ask_all(Phase::Abort).await {
            Ok(_) => format!(
                "{why}; all nodes were rolled back to their previous settings, which now differ from their files"
            ),
            Err(more) => format!("{why}; during the rollback: {more}; {undecided}"),
        }))
    }

    /// Runs the prepare phase: prints each node's steps, and checks that the nodes' options are compatible.
    async fn prepare(&self) -> Result<(), String> {
        let mut all = BTreeMap::new();
        for (node, answer) in self.ask_all(Phase::Prepare).await? {
            let prepared: Prepared = serde_json::from_slice(&answer).map_err(|error| format!("{node}: {error}"))?;
            for step in &prepared.steps {
                self.out.say(Response::Text(format!("{node}: {step}"))).await;
            }
            all.insert(node, prepared);
        }
        disagreement(&all).map_or(Ok(()), Err)
    }

    /// Sends a phase to all nodes concurrently, because each may wait for the others. Returns the replies by node, or
    /// the errors of all nodes that failed.
    async fn ask_all(&self, phase: Phase) -> Result<BTreeMap<String, Vec<u8>>, String> {
        self.out.waits_for(format!("{} to finish the phase {phase:?}", self.nodes.join(" and ")));
        let body = serde_json::to_vec(&Question { phase, ..self.question.clone() }).expect("it has no maps");
        let limit = if phase == Phase::Apply { self.question.patience + PHASE_MAX } else { PHASE_MAX };
        let ask = |node: &String| {
            let (consensus, node, body) = (self.consensus.clone(), node.clone(), body.clone());
            async move { consensus.call(&node, ROLLOUT, body, limit).await.map(|answer| (node, answer)) }
        };
        let answers = self.nodes.iter().map(ask).collect::<JoinSet<_>>().join_all().await;
        let faults: Vec<String> = answers.iter().filter_map(|it| Some(it.as_ref().err()?.to_string())).collect();
        if faults.is_empty() { Ok(answers.into_iter().flatten().collect()) } else { Err(faults.join("; ")) }
    }
}

/// Returns the options that two nodes compare in their handshake. An established connection survives a mismatch, so a
/// trial would not reveal one.
fn terms(own: &str, peer: &Peer) -> BTreeMap<String, String> {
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
fn disagreement(all: &BTreeMap<String, Prepared>) -> Option<String> {
    let mut ends = all.iter().flat_map(|(node, prepared)| prepared.terms.iter().map(move |end| (node, end)));
    ends.find_map(|(node, (peer, ours))| {
        let theirs = all.get(peer)?.terms.get(node)?;
        let (name, _) = ours.iter().find(|(name, value)| theirs.get(*name) != Some(value))?;
        Some(format!("the files of {node} and {peer} disagree about {name}"))
    })
}

/// A rollout in which this node participates.
struct Part {
    /// The coordinator's name, and its id for the rollout.
    id: (String, u64),
    phases: mpsc::Sender<(Phase, Call)>,
}

/// Serves rollout, NBD port and volume definition requests from members until the manager stops. A resource is in at
/// most one rollout at a time.
pub(super) async fn follow(node: Weak<Node>, mut calls: mpsc::UnboundedReceiver<Call>) {
    let mut parts: BTreeMap<String, Part> = BTreeMap::new();
    while let Some((call, node)) = calls.recv().await.zip(node.upgrade()) {
        if call.body.starts_with(nbd_ports::QUESTION) {
            tokio::spawn(async move { nbd_ports::answer(&node, call).await });
            continue;
        }
        if let Some(resource) = super::volume_definitions::asked(&call.body) {
            tokio::task::spawn_blocking(move || call.answer(super::volume_definitions::reply(&node, &resource)));
            continue;
        }
        let Ok(question) = serde_json::from_slice::<Question>(&call.body) else {
            call.refuse("this version does not support the request");
            continue;
        };
        let id = (call.from.clone(), question.id);
        parts.retain(|_, part| !part.phases.is_closed());
        match (parts.get(&question.resource), question.phase) {
            (Some(part), phase) if part.id == id => drop(part.phases.try_send((phase, call))),
            (Some(part), _) => call.refuse(format!("{} is being adjusted from {}", question.resource, part.id.0)),
            (None, Phase::Prepare) => {
                let (sender, phases) = mpsc::channel(PHASES_WAITING_MAX);
                parts.insert(question.resource.clone(), Part { id, phases: sender });
                tokio::spawn(Participant { node, question, phases, asked: Some(call) }.run());
            }
            (None, _) => call.refuse("the node has restarted, or has already decided on its own"),
        }
    }
}

/// A node's side of a rollout, which runs the phases that the coordinator requests.
struct Participant {
    node: Arc<Node>,
    question: Question,
    phases: mpsc::Receiver<(Phase, Call)>,
    /// The coordinator's call that awaits the result of the current phase.
    asked: Option<Call>,
}

impl Participant {
    async fn run(mut self) {
        let outcome = self.take_part().await;
        // Close before replying, because the coordinator may start the next rollout as soon as it has the reply.
        self.phases.close();
        self.answer(outcome.map(|()| Vec::new()));
    }

    async fn take_part(&mut self) -> Result<(), Problem> {
        let (node, out) = (Arc::clone(&self.node), Out::unread());
        let Question { resource: name, patience, .. } = self.question.clone();
        let config = node.config(None)?;
        let difference = adjust::difference(&node, &config, &name, None, &out).await?;
        let trial = Trial::of(&node, &config, &difference, patience).ok_or(Problem::NotUp { name: name.clone() })?;
        difference.judge(&node).await?;
        let terms = difference.wanted.peers.iter().map(|peer| (peer.name.clone(), terms(node.name(), peer))).collect();
        let prepared = serde_json::to_vec(&Prepared { steps: difference.lines(), terms });
        self.answer(prepared.map_err(|error| failed(error.to_string())));
        if self.next_phase(2 * PHASE_MAX).await != Some(Phase::Apply) {
            return Ok(());
        }
        let turn = node.lives.turn(&name, Verb::Adjust, &out).await;
        let mut outcome = trial.apply(&out).await;
        drop(turn);
        if outcome.is_ok() {
            outcome = trial.wait_for_peers(&out).await;
        }
        let is_good = outcome.is_ok();
        self.answer(outcome.map(|()| Vec::new()));
        // A node that failed already knows the decision. The others may receive it only after the slowest node has
        // replied.
        let limit = if is_good { patience + 2 * PHASE_MAX } else { Duration::ZERO };
        let stays = match self.next_phase(limit).await {
            Some(phase) => phase == Phase::Commit,
            None => is_good && trial.wait_for_peers(&out).await.is_ok(),
        };
        if stays {
            return Ok(());
        }
        let turn = node.lives.turn(&name, Verb::Adjust, &out).await;
        let outcome = trial.take_back(&out).await;
        drop(turn);
        if self.asked.is_none() {
            self.next_phase(patience + 2 * PHASE_MAX).await;
        }
        outcome
    }

    async fn next_phase(&mut self, limit: Duration) -> Option<Phase> {
        let (phase, call) = timeout(limit, self.phases.recv()).await.ok()??;
        self.asked = Some(call);
        Some(phase)
    }

    fn answer(&mut self, outcome: Result<Vec<u8>, Problem>) {
        match (self.asked.take(), outcome) {
            (Some(call), Ok(body)) => call.answer(body),
            (Some(call), Err(problem)) => call.refuse(problem.to_string()),
            (None, Ok(_)) => {}
            (None, Err(problem)) => tracing::error!(resource = self.question.resource, "adjust: {problem}"),
        }
    }
}

#[cfg(test)]
#[path = "../../tests/compat/samples.rs"]
mod samples;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_rollout_messages_keep_every_field() {
        samples::assert_samples_survive::<Question>("members/rollout-question");
        samples::assert_samples_survive::<Prepared>("members/rollout-prepared");
    }
}
