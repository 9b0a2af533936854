//! Connects the cluster manager to the replicated resources: turns its orders into commands, and forwards the
//! resources' events to it.
//!
//! Orders for one resource start in arrival order. Notifications are delivered immediately. Orders that wait for disks
//! or peers run in their own tasks, so they never delay a grant or lease renewal.

use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::controller::volumes::{Order, ReplicaStatus};
use shimai_control::Verb;
use shimai_io::shortage::ShortageWatch;
use shimai_io::task::spawn;
use shimai_manager::VolumeRequest;
use shimai_model::replica_event::ReplicaEvent;
use shimai_orders::{Indices, VolumeAction};
use shimai_replica::TenureFacts;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::first_primary;
use super::node::Node;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::resources::{hand_over, operate};
use crate::settings::ManagerLink;

/// How long a start waits for a shortage to pass. It fits into the default timeout of a start.
const SHORTAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the manager's orders and forwards resource events to it, until the manager stops.
pub(crate) async fn run(
    node: Arc<Node>,
    mut requests: UnboundedReceiver<VolumeRequest>,
    events: UnboundedSender<ReplicaEvent<ReplicaStatus>>,
) {
    let (sender, mut receiver) = unbounded_channel::<ReplicaEvent<TenureFacts>>();
    let (ping_sender, mut pings) = unbounded_channel();
    node.order_pings.send_replace(Some(ping_sender));
    loop {
        tokio::select! {
            Some(event) = receiver.recv() => {
                let event = event.map_facts(|resource, facts| indices(&node, resource).facts(&facts));
                if events.send(event).is_err() {
                    return;
                }
            }
            Some(ping) = pings.recv() => {
                let _ = ping.send(nix::unistd::gettid());
            }
            request = requests.recv() => match request {
                Some(request) => start_request(&node, request, &sender),
                None => return,
            },
        }
    }
}

fn start_request(
    node: &Arc<Node>,
    VolumeRequest { resource, order, done }: VolumeRequest,
    events: &UnboundedSender<ReplicaEvent<TenureFacts>>,
) {
    if matches!(order, Order::Stop | Order::StepDown | Order::RevokeTenure) {
        // No replica can close the clients of a restart, and a mount cannot stop while its device waits among them.
        node.restarts.end(&resource);
    }
    match (indices(node, &resource).action_for(order), node.require(&resource)) {
        (VolumeAction::Up { has_grants }, _) => {
            spawn_and_reply(done, start(Arc::clone(node), resource, ManagerLink { words: events.clone(), has_grants }));
        }
        (VolumeAction::Down, _) => spawn_and_reply(done, stop(Arc::clone(node), resource)),
        (action, Ok(running)) if action.holds_when_down() && running.has_died() => send_result(done, Ok(())),
        (VolumeAction::Tell(event), Ok(running)) => send_result(done, running.send_event(event)),
        (VolumeAction::Command(command), Ok(running)) => spawn_and_reply(done, running.begin_command(command)),
        (action, Err(_)) if action.holds_when_down() && node.find(&resource).is_none() => send_result(done, Ok(())),
        (_, Err(error)) => send_result(done, Err(error)),
    }
}

fn send_result(done: oneshot::Sender<Result<(), String>>, result: Result<(), RequestError>) {
    let _ = done.send(result.map_err(|error| error.to_string()));
}

fn spawn_and_reply(
    done: oneshot::Sender<Result<(), String>>,
    work: impl Future<Output = Result<(), RequestError>> + Send + 'static,
) {
    spawn(async move { send_result(done, work.await) });
}

/// Starts a resource for the manager. After a shortage it tries again, because the stop that follows a failed start cannot
/// succeed on a Primary that an operator has mounted.
async fn start(node: Arc<Node>, name: String, manager_link: ManagerLink) -> Result<(), RequestError> {
    let out = ReplySink::discarding();
    let _guard = node.resource_locks.acquire(&name, Verb::Up, &out).await;
    let is_first_primary_due = manager_link.has_grants && first_primary::is_due(&node, &name);
    let mut start = Start { node: &node, name: &name, manager_link, is_first_primary_due, is_handed_over: false };
    let deadline = Instant::now() + SHORTAGE_TIMEOUT;
    let mut watch = ShortageWatch::begin();
    while let Err(error) = start.attempt(&out).await {
        if !watch.has_seen_shortage() || timeout_at(deadline, watch.wait_for_end()).await.is_err() {
            return Err(error);
        }
        tracing::warn!(resource = name, "repeating the start after a shortage on this node: {error}");
    }
    if is_first_primary_due {
        spawn(first_primary::choose(Arc::clone(&node), node.require(&name)?, start.is_handed_over));
    }
    Ok(())
}

/// One start of a resource, which may take several attempts.
struct Start<'a> {
    node: &'a Node,
    name: &'a str,
    manager_link: ManagerLink,
    is_first_primary_due: bool,
    is_handed_over: bool,
}

impl Start<'_> {
    /// Performs the steps that are not done yet.
    async fn attempt(&mut self, out: &ReplySink) -> Result<(), RequestError> {
        let Self { node, name, .. } = *self;
        // The preparation would wait for the lock of the disk.
        node.refuse_hung(name)?;
        crate::storage::volumes::before_start(node, name).await?;
        let config = node.config_for(name)?;
        if self.is_first_primary_due && !self.is_handed_over {
            self.is_handed_over = hand_over::perform(node, &config, name, &self.manager_link).await?;
        }
        if node.has_grants(name) != Some(self.manager_link.has_grants) {
            // Restart a resource that was brought up manually, because it would reply to clients without checking a grant.
            operate::bring_down(node, name, out).await?;
        }
        node.manage(name, self.manager_link.clone());
        operate::bring_up_managed(node, &config, name, out).await
    }
}

async fn stop(node: Arc<Node>, name: String) -> Result<(), RequestError> {
    let out = ReplySink::discarding();
    let _guard = node.resource_locks.acquire(&name, Verb::Down, &out).await;
    // A resource that is not up is stopped, whether or not the files define it.
    if node.find(&name).is_some() {
        operate::bring_down(&node, &name, &out).await?;
    }
    node.unmanage_one(&name);
    Ok(())
}

/// Returns the node names and volume numbers of a resource. They are empty if it is down.
fn indices(node: &Node, resource: &str) -> Indices {
    let Some(running) = node.find(resource) else { return Indices::default() };
    running.with_resource(|resource| Indices {
        node: resource.me.name.clone(),
        peers: resource.peers.iter().map(|peer| peer.name.clone()).collect(),
        volumes: resource.volumes.iter().map(|volume| volume.number.0).collect(),
    })
}
