//! Checks the threads that all volumes depend on, and sends systemd's `WatchdogSec=` keep-alives while they make progress.
//!
//! This task runs on the control threads, so the keep-alives also end when those hang.
//!
//! Not here: the threads of resources (`resources::thread_watch`), because one hung disk must not end all volumes.

use std::sync::Arc;
use std::time::Duration;

use nix::unistd::Pid;
use sd_notify::NotifyState;
use shimai_io::watched::Watched;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::node::Node;
use crate::host::fatal;
use crate::host::stall::{SAMPLE_INTERVAL, Stall};

const PING_INTERVAL: Duration = Duration::from_secs(2);

/// A request that a thread reply with its id.
pub(super) type Ping = oneshot::Sender<Pid>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Thread {
    Controller,
    VolumeOrders,
    Consensus,
}

pub(crate) async fn run(node: Arc<Node>) {
    let interval = sd_notify::watchdog_enabled().map_or(PING_INTERVAL, |limit| PING_INTERVAL.min(limit / 4));
    let mut threads = [Thread::Controller, Thread::VolumeOrders, Thread::Consensus].map(|thread| (thread, None));
    loop {
        send_keep_alive();
        for (thread, id) in &mut threads {
            *id = await_reply(*thread, *id, ping(&node, *thread)).await;
        }
        sleep(interval).await;
    }
}

fn ping(node: &Node, thread: Thread) -> oneshot::Receiver<Pid> {
    let (ping, reply) = oneshot::channel();
    match (thread, node.try_manager()) {
        (Thread::Controller, Some(manager)) => manager.ping_controller(ping),
        (Thread::Consensus, Some(manager)) => manager.ping_consensus(ping),
        (Thread::VolumeOrders, _) => _ = node.order_pings.current().map(|pings| pings.send(ping)),
        (_, None) => {}
    }
    reply
}

/// Returns the thread's id, or `None` if no manager runs. `id` is from its last reply.
async fn await_reply(thread: Thread, id: Option<Pid>, mut reply: oneshot::Receiver<Pid>) -> Option<Pid> {
    let Some(id) = id else { return reply.await.ok() };
    let mut stall = Stall::default();
    loop {
        match timeout(SAMPLE_INTERVAL, &mut reply).await {
            Ok(id) => return id.ok(),
            Err(_) if stall.sample(id) => break,
            Err(_) => send_keep_alive(),
        }
    }
    if thread == Thread::Consensus {
        // The other members take over by themselves, because this node is silent.
        tracing::error!("the thread of the cluster log hangs, so this node is offline; restart shimaid");
        return reply.await.ok();
    }
    tracing::error!(?thread, "shimaid exits, because a thread that renews the leases hangs");
    fatal::exit()
}

fn send_keep_alive() {
    if sd_notify::watchdog_enabled().is_some() {
        let _ = sd_notify::notify(&[NotifyState::Watchdog]);
    }
}
