//! The attachments whose devices forward their requests: migratable ones, and those of snapshots.
//!
//! ```text
//!   block device ──► device_socket ──► relay ──► upstream ──member TLS, or a socket pair──► admission ──► the resource
//!   (lifecycle)      └──── one thread for each device ───┘                                  └── on the serving node ──┘
//! ```
//!
//! A device outlasts the cluster manager, which is replaced when this node rejoins.
//!
//! Not here: the decisions (`cluster::catalog::forwarded_attachments`, `forwarding_gate`, `nbd::forwarder`).

mod admission;
mod device_socket;
mod lifecycle;
mod relay;
mod single_connection;
mod stamp_file;
mod upstream;
mod wire;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shimai_cluster::catalog::Edit;
use shimai_cluster::catalog::forwarded_attachments::attached_name;
use shimai_cluster::catalog::forwarding_gate::{Access, Gate};
use shimai_cluster::state::ClusterState;
use shimai_io::files::retry_or_skip;
use shimai_io::task::spawn;
use shimai_io::watched::{WatchReceiver, Watched};
use shimai_manager::Manager;
use shimai_manager::agents::{AttachedDevice, ForwardedName};
use shimai_model::finding::{Code, Finding};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use self::relay::Status;
pub(super) use self::single_connection::SingleConnection;
pub(super) use self::wire::Stream;
use super::node::Node;

/// How long a daemon that is being replaced waits for the flushes of its devices.
const LAST_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a device waits before the health report names it. A failover takes less.
const WARNING_DELAY: Duration = Duration::from_secs(10);

/// This node's forwarded attachments, and the connections of those that it serves.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// The latest state that has a start of this daemon. An older one may lack an attachment that exists.
    state: watch::Sender<Option<Arc<ClusterState>>>,
    gate: watch::Sender<Gate>,
    /// The status of each attachment that has a task.
    statuses: Mutex<BTreeMap<ForwardedName, watch::Receiver<Status>>>,
    /// The health warning about each device that has failed, and is still in use.
    failed_devices: Mutex<BTreeMap<ForwardedName, Finding>>,
    /// Signals that this daemon is about to be replaced.
    replacement: watch::Sender<()>,
}

impl Forwarding {
    fn statuses(&self) -> MutexGuard<'_, BTreeMap<ForwardedName, watch::Receiver<Status>>> {
        self.statuses.lock()
    }

    fn failed_devices(&self) -> MutexGuard<'_, BTreeMap<ForwardedName, Finding>> {
        self.failed_devices.lock()
    }
}

/// Continues or removes the devices of the previous daemon. Unless `is_planned`, that daemon has crashed.
pub(crate) fn take_over(node: &Arc<Node>, is_planned: bool) {
    let start = move |node: &Arc<Node>, volumes: Vec<String>| {
        volumes
            .iter()
            .filter_map(|name| ForwardedName::parse(name))
            .for_each(|name| ensure_task(node, name, is_planned));
    };
    match AttachedDevice::volumes(node.run_dir()) {
        Ok(volumes) => start(node, volumes),
        Err(_) => {
            let node = Arc::clone(node);
            spawn(async move { start(&node, retry_or_skip(|| AttachedDevice::volumes(node.run_dir())).await) });
        }
    }
}

fn ensure_task(node: &Arc<Node>, name: ForwardedName, is_planned: bool) {
    node.forwarding.statuses().entry(name.clone()).or_insert_with(|| {
        let (sender, receiver) = watch::channel(Status::default());
        let node = Arc::clone(node);
        spawn(async move {
            lifecycle::run(&node, &name, sender, is_planned).await;
            node.forwarding.statuses().remove(&name);
        });
        receiver
    });
}

/// Applies the cluster state and accepts the connections of other members, until the manager ends.
pub(crate) async fn run(node: Weak<Node>, manager: Weak<Manager>) -> Option<()> {
    let consensus = manager.upgrade()?.consensus().clone();
    let mut states = consensus.state();
    let mut streams = consensus.streams(admission::STREAM_KIND);
    let incarnation = consensus.incarnation();
    drop(consensus);
    states.mark_changed();
    loop {
        tokio::select! {
            stream = streams.recv() => drop(spawn(admission::serve_remote(node.upgrade()?, stream?))),
            result = states.changed() => {
                result.ok()?;
                let node = node.upgrade()?;
                let state = states.current_and_update();
                if state.start_of(node.name()) == Some(incarnation) {
                    apply(&node, &state);
                }
            }
        }
    }
}

fn apply(node: &Arc<Node>, state: &Arc<ClusterState>) {
    // The gate's lock keeps an admission from using another state than the last one that the gate has seen.
    node.forwarding.gate.send_if_modified(|gate| {
        node.forwarding.state.send_replace(Some(Arc::clone(state)));
        gate.observe(state)
    });
    for (volume, record) in &state.catalog.volumes {
        for own in record.attachments().filter(|it| it.forwarding.is_some() && it.node == node.name()) {
            ensure_task(node, ForwardedName { volume: volume.clone(), id: own.id }, false);
        }
    }
}

/// Tries to commit a change. After a failure, the caller finds the same work again.
async fn commit(node: &Node, change: &(dyn Fn(&mut Edit<'_>) + Sync)) {
    if let Some(manager) = node.try_manager().filter(|it| it.current_state().is_some()) {
        super::attachments::commit(&Arc::downgrade(&manager), change).await;
    }
}

/// Flushes the writes that this daemon keeps, so that the next one can continue even if other hosts restart meanwhile.
pub(crate) async fn prepare_for_successor(node: &Node) {
    node.forwarding.replacement.send_replace(());
    let statuses: Vec<_> = node.forwarding.statuses().values().cloned().collect();
    let deadline = Instant::now() + LAST_FLUSH_TIMEOUT;
    for mut status in statuses {
        let _ = timeout_at(deadline, async { status.wait_for(|it| !it.has_unflushed_writes).await.is_ok() }).await;
    }
}

/// The health warnings about devices that reach no server, or have failed under their users.
pub(crate) fn warnings(node: &Node) -> Vec<Finding> {
    let state = node.forwarding.state.current();
    let warning = |(ForwardedName { volume, id }, status): (&ForwardedName, &watch::Receiver<Status>)| {
        let own = node.name();
        let (_, why) = status.current().outage.filter(|(since, _)| since.elapsed() >= WARNING_DELAY)?;
        let snapshot = state.as_ref().and_then(|state| Access::of(state, volume, *id)?.attachment.snapshot());
        let problem = format!(
            "the attached device of {volume} on {own} is waiting: {why}",
            volume = attached_name(volume, snapshot)
        );
        let rule = match snapshot {
            Some(_) => "its requests continue when this node reaches one that serves the volume",
            None => "its requests continue when this node reaches the Primary, directly or through another member",
        };
        Some(Code::Stalled.finding(volume, problem, rule, format!("shimai why {volume}")).following(volume))
    };
    let mut found: Vec<Finding> = node.forwarding.statuses().iter().filter_map(warning).collect();
    found.extend(node.forwarding.failed_devices().values().cloned());
    found
}

fn failed_device_warning(volume: &str, own: &str, users: &str) -> Finding {
    let problem = format!("an attached device of {volume} on {own} has failed, and is still in use by {users}");
    let rule = "all its requests fail; stop its users, attach it again, and restart them";
    Code::DeviceFailed.finding(volume, problem, rule, format!("shimai volume show {volume}"))
}
