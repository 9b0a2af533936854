//! Connects the cluster manager to the replicated resources: turns its orders into commands, and forwards the
//! resources' events to it.
//!
//! Orders for one resource start in arrival order. Notifications are delivered immediately. Orders that wait for disks
//! or peers run in their own tasks, so they never delay a grant or lease renewal.

use std::sync::Arc;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::node::Node;
use super::operate;
use super::places::{Deed, Places};
use super::problem::Problem;
use super::server::Out;
use super::settings::Charge;
use crate::cluster::controller::volumes::Word;
use crate::control::{Request, Verb};
use crate::engine::TenureWord;
use crate::manager::Errand;

/// Runs the manager's orders and forwards resource events to it, until the manager stops.
pub(super) async fn follow(node: Arc<Node>, mut errands: UnboundedReceiver<Errand>, words: UnboundedSender<Word>) {
    let (sender, mut heard) = unbounded_channel();
    loop {
        tokio::select! {
            Some(word) = heard.recv() => {
                if words.send(translated(&node, word)).is_err() {
                    return;
                }
            }
            errand = errands.recv() => match errand {
                Some(errand) => begin(&node, errand, &sender),
                None => return,
            },
        }
    }
}

/// Whether grants control promotion of a resource. Returns `None` if the cluster manager neither runs it nor is about
/// to.
pub(super) async fn has_grants(node: &Node, resource: &str) -> Option<bool> {
    let manager = node.manager.read().await.clone();
    node.has_grants(resource).or_else(|| manager?.has_grants(resource))
}

/// Refuses a manual `up`, `down`, `primary` or `secondary` that would bypass the cluster manager.
pub(super) async fn refuse_by_hand(node: &Node, request: &Request, name: &str) -> Result<(), Problem> {
    let is_running = node.has_grants(name).is_some();
    let (what, next) = match (request.verb, has_grants(node, name).await) {
        (Verb::Up, Some(_)) if !is_running => ("brings it up", format!("why {name}")),
        (Verb::Down, Some(_)) if is_running => ("brings it down", format!("node standby {}", node.name())),
        (Verb::Primary, Some(true)) if request.options.force && is_running && request.resource.is_some() => {
            return Ok(());
        }
        (Verb::Primary | Verb::Secondary, Some(true)) => {
            ("chooses its Primary", format!("resource move {name} NODE --promoted"))
        }
        _ => return Ok(()),
    };
    let sentence = format!("{name} is managed by the cluster, which {what}");
    Err(Problem::Cluster { sentence, is_usage: false, next: Some(next) })
}

fn begin(node: &Arc<Node>, Errand { resource, order, done }: Errand, words: &UnboundedSender<TenureWord>) {
    match (places(node, &resource).deed(order), node.need(&resource)) {
        (Deed::Up { has_grants }, _) => {
            end_with(done, start(Arc::clone(node), resource, Charge { words: words.clone(), has_grants }));
        }
        (Deed::Down, _) => end_with(done, stop(Arc::clone(node), resource)),
        (Deed::Tell(event), Ok(running)) => end(done, running.tell(event)),
        (Deed::Command(command), Ok(running)) => end_with(done, running.begin_command(command)),
        (deed, Err(_)) if deed.holds_when_down() && node.find(&resource).is_none() => end(done, Ok(())),
        (_, Err(problem)) => end(done, Err(problem)),
    }
}

fn end(done: oneshot::Sender<Result<(), String>>, result: Result<(), Problem>) {
    let _ = done.send(result.map_err(|problem| problem.to_string()));
}

fn end_with(
    done: oneshot::Sender<Result<(), String>>,
    work: impl Future<Output = Result<(), Problem>> + Send + 'static,
) {
    tokio::spawn(async move { end(done, work.await) });
}

async fn start(node: Arc<Node>, name: String, charge: Charge) -> Result<(), Problem> {
    let out = Out::unread();
    let _turn = node.lives.turn(&name, Verb::Up, &out).await;
    let config = node.config(None)?;
    if node.has_grants(&name) != Some(charge.has_grants) {
        // Restart a resource that was brought up manually, because it would reply to clients without checking a grant.
        operate::bring_down(&node, &name, &out).await?;
    }
    node.manage(&name, charge);
    operate::bring_up(&node, &config, &name, None, &out).await
}

async fn stop(node: Arc<Node>, name: String) -> Result<(), Problem> {
    let out = Out::unread();
    let _turn = node.lives.turn(&name, Verb::Down, &out).await;
    // A resource that is not up is stopped, whether or not the files define it.
    if node.find(&name).is_some() {
        operate::bring_down(&node, &name, &out).await?;
    }
    node.discharge(&name);
    Ok(())
}

/// Returns the node names and volume numbers of a resource. They are empty if it is down.
fn places(node: &Node, resource: &str) -> Places {
    let Some(resource) = node.find(resource).map(|running| running.resource()) else { return Places::default() };
    Places {
        node: resource.me.name,
        peers: resource.peers.into_iter().map(|peer| peer.name).collect(),
        volumes: resource.volumes.iter().map(|volume| volume.number.0).collect(),
    }
}

fn translated(node: &Node, word: TenureWord) -> Word {
    match word {
        TenureWord::Lost { resource, node } => Word::Lost { resource, node },
        TenureWord::Back { resource, node } => Word::Back { resource, node },
        TenureWord::Overtaken { resource, floor } => Word::Overtaken { resource, floor },
        TenureWord::Facts { resource, facts } => Word::Facts { facts: places(node, &resource).facts(&facts), resource },
    }
}
