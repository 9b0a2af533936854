//! The cluster manager's hands on replicated resources: its orders become commands, and what the resources say goes back to it.
//!
//! Orders about one resource are begun in the order in which they came. What only tells a resource something is done at once; what
//! waits for disks or peers goes on by itself, so that a permission never waits behind it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::member::failed;
use super::node::Node;
use super::operate;
use super::problem::Problem;
use super::running::Running;
use super::server::Out;
use super::settings::Charge;
use crate::cluster::grants::Permit;
use crate::control::{Request, Verb};
use crate::engine::TenureWord;
use crate::manager::volumes::{Acquaintance, Errand, Facts, Order, Volume, Word};
use crate::model::generation_id::GenerationId;
use crate::model::state::{ConnectionState, DiskState};
use crate::replica::event::Command;
use crate::replica::{Expectation, Grant, Precedence, TenureFacts, VolumeTenure};

/// Follows the manager until it ends.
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

/// Whether grants say who writes to a resource; `None` if the cluster manager neither runs it nor is about to.
pub(super) async fn has_grants(node: &Node, resource: &str) -> Option<bool> {
    let manager = node.manager.read().await.clone();
    node.has_grants(resource).or_else(|| manager?.has_grants(resource))
}

/// Refuses what would change a resource behind the back of the cluster manager.
pub(super) async fn refuse_by_hand(node: &Node, request: &Request, name: &str) -> Result<(), Problem> {
    let is_running = node.has_grants(name).is_some();
    let (what, next) = match (request.verb, has_grants(node, name).await) {
        (Verb::Up, Some(_)) if !is_running => ("brings it up", format!("resource enable {name}")),
        (Verb::Down, Some(_)) if is_running => ("brings it down", format!("node standby {}", node.name())),
        (Verb::Primary, Some(true)) if request.options.force && is_running && request.resource.is_some() => {
            return Ok(());
        }
        (Verb::Primary | Verb::Secondary, Some(true)) => {
            ("says who is Primary", format!("resource move {name} NODE --promoted"))
        }
        _ => return Ok(()),
    };
    let sentence = format!("{name} belongs to the cluster, which {what}");
    Err(Problem::Cluster { sentence, is_usage: false, next: Some(next) })
}

fn begin(node: &Arc<Node>, errand: Errand, words: &UnboundedSender<TenureWord>) {
    let Errand { resource, order, done } = errand;
    if let Some(told) = tell(node, &resource, &order) {
        let _ = done.send(told.map_err(|problem| problem.to_string()));
        return;
    }
    let (node, words) = (Arc::clone(node), words.clone());
    tokio::spawn(async move {
        let result = carry_out(&node, &resource, order, words).await;
        let _ = done.send(result.map_err(|problem| problem.to_string()));
    });
}

/// What a resource is only told. `None`: it is more than that.
fn tell(node: &Node, resource: &str, order: &Order) -> Option<Result<(), Problem>> {
    let with = |work: &dyn Fn(&Running) -> Result<(), Problem>| Some(node.need(resource).and_then(|it| work(&it)));
    match order {
        Order::Standing(counts) => with(&|running| running.standing(*counts)),
        Order::Permit(permit) => with(&|running| running.permit(Some(grant(permit, running)))),
        Order::Acquaint(known) => with(&|running| running.acquaint(expected(known, running))),
        Order::Advance(generations) => with(&|running| running.advance(in_order(generations, running))),
        _ => None,
    }
}

async fn carry_out(
    node: &Arc<Node>,
    name: &str,
    order: Order,
    words: UnboundedSender<TenureWord>,
) -> Result<(), Problem> {
    let out = Out::unread();
    match order {
        Order::Start { has_grants } => {
            let _turn = node.lives.turn(name, Verb::Up, &out).await;
            let config = node.config(None)?;
            if node.has_grants(name) != Some(has_grants) {
                // What somebody has brought up by hand asks nobody before it answers.
                operate::bring_down(node, name, &out).await?;
            }
            node.manage(name, Charge { words, has_grants });
            operate::bring_up(node, &config, name, None, &out).await
        }
        Order::Stop => {
            let _turn = node.lives.turn(name, Verb::Down, &out).await;
            operate::bring_down(node, name, &out).await.inspect(|()| node.discharge(name))
        }
        // Nothing is connected to a resource that is down, and nobody uses it.
        Order::Part { .. } | Order::StepDown if node.find(name).is_none() => Ok(()),
        Order::Part { keeps_secondary } => node.need(name)?.command(Command::Part { keeps_secondary }).await,
        Order::Vouch => {
            let status = node.need(name)?.status().await?;
            let mut copies = status.peers.iter().flat_map(|peer| &peer.volumes);
            let has_all =
                copies.all(|it| it.replication >= ConnectionState::Connected && it.peer_disk == DiskState::UpToDate);
            if has_all { Ok(()) } else { Err(failed("the peer has fallen behind again".into())) }
        }
        // The manager tries again while the grant lasts. A try of our own could come after its end.
        Order::Serve => node.need(name)?.command_once(Command::Primary { force: false }).await,
        Order::StepDown => node.need(name)?.command(Command::StepDown).await,
        Order::Abdicate => node.need(name)?.command(Command::Abdicate).await,
        Order::Standing(_) | Order::Acquaint(_) | Order::Permit(_) | Order::Advance(_) => Ok(()),
    }
}

fn grant(permit: &Permit, running: &Running) -> Grant {
    let resource = running.resource();
    let counts = |name: &str| permit.counted.contains(name);
    let peers = resource.peers.iter().enumerate().filter(|(_, peer)| counts(&peer.name));
    Grant {
        tenure: permit.tenure,
        lease_end: permit.ends,
        counts_own: counts(&resource.me.name),
        counted_peers: peers.fold(0, |mask, (index, _)| mask | 1 << index),
    }
}

/// The machine knows its peers by their places.
fn expected(known: &Acquaintance, running: &Running) -> Vec<Expectation> {
    let Acquaintance { own, starts, epoch, counted } = known;
    let peer = |peer: crate::config::Peer| Expectation {
        own: own.clone(),
        latest: starts.get(&peer.name).copied(),
        precedence: match (counted.contains(&own.node), counted.contains(&peer.name)) {
            (true, false) => Precedence::Own,
            (true, true) => Precedence::NextHolder,
            (false, _) => Precedence::Generations,
        },
        peer: peer.name,
        epoch: *epoch,
    };
    running.resource().peers.into_iter().map(peer).collect()
}

/// The machine knows its volumes by their places.
fn in_order(generations: &BTreeMap<u16, u64>, running: &Running) -> Vec<GenerationId> {
    let volumes = running.resource().volumes;
    let named = |number: u16| generations.get(&number).copied().map_or(GenerationId::NONE, GenerationId);
    volumes.iter().map(|volume| named(volume.number.0)).collect()
}

fn translated(node: &Node, word: TenureWord) -> Word {
    match word {
        TenureWord::Lost { resource, node } => Word::Lost { resource, node },
        TenureWord::Overtaken { resource, floor } => Word::Overtaken { resource, floor },
        TenureWord::Facts { resource, facts } => {
            let peers = node.find(&resource).map(|running| running.resource().peers).unwrap_or_default();
            let peer = peers.into_iter().next().map(|peer| peer.name);
            Word::Facts { resource, facts: known(&facts, peer) }
        }
    }
}

fn known(facts: &TenureFacts, peer: Option<String>) -> Facts {
    let volume = |volume: &VolumeTenure| {
        let known = Volume {
            has_disk: volume.disk >= DiskState::Inconsistent,
            is_consistent: matches!(volume.disk, DiskState::Consistent | DiskState::UpToDate),
            is_inconsistent: volume.disk == DiskState::Inconsistent,
            is_current: volume.disk == DiskState::UpToDate,
            is_mirrored: volume.is_connected && volume.peer_disk == DiskState::UpToDate,
            // A node without a disk has no copy, though it is there.
            is_connected: volume.is_connected && volume.peer_disk >= DiskState::Inconsistent,
            generation: volume.generation.map(GenerationId::masked),
            ancestors: volume.ancestors.map(GenerationId::masked),
        };
        (volume.number, known)
    };
    Facts { is_serving: facts.is_primary, peer, volumes: facts.volumes.iter().map(volume).collect() }
}
