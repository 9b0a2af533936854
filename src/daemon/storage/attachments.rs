//! Makes this node's attached block devices match the attachments in the catalog.
//!
//! Invariant: this node ends an attachment only when its device can no longer write, and never gives one attachment a second device.
//!
//! Not here: the decisions (`cluster::catalog`), and the device itself (`manager::agents`).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::catalog::{self, Attachment, DetachRequest, Edit};
use shimai_cluster::grants::SELF_STOP_TIMEOUT;
use shimai_cluster::reconciler::Outcome;
use shimai_cluster::state::ClusterState;
use shimai_io::files::retry_or_skip;
use shimai_io::task::boxed;
use shimai_io::watched::{WatchReceiver, Watched};
use shimai_manager::Manager;
use shimai_manager::agents::{AttachError, AttachedDevice};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::node::Node;
use super::volumes::VolumeTask;
use crate::host::crash_point::crash_point;
use crate::resources::clients;

/// How often a device is checked for a failure, and an offline node for the end of its wait.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the removal of a failed device is tried while that is in use.
pub(super) const REMOVAL_INTERVAL: Duration = Duration::from_secs(5);

/// How long a node waits to become Primary before it gives an attachment up. It covers the conversion of a pair, and fencing.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(90);

/// How long a device may take to write its dirty pages, and how long if it is about to fail anyway.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);
const LAST_FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// Writes the dirty pages of all attached devices, before a shutdown takes their volumes away.
pub(crate) async fn flush_all(node: &Node) {
    let mut flushes = JoinSet::new();
    for name in retry_or_skip(|| AttachedDevice::volumes(node.run_dir())).await {
        let Ok(device) = AttachedDevice::new(node.run_dir(), &name) else { continue };
        flushes.spawn(boxed(async move {
            tracing::warn!(resource = name, "the volume is still attached, and its device fails with this shutdown");
            device.flush(FLUSH_TIMEOUT).await.unwrap_or_else(|error| tracing::warn!(resource = name, "{error}"));
        }));
    }
    flushes.join_all().await;
}

/// Runs while a volume has an attachment on this node, or the remains of one.
pub(super) async fn keep_device(VolumeTask { node, manager, name }: VolumeTask) -> Outcome {
    if let Ok(device) = AttachedDevice::new(node.run_dir(), &name) {
        Task { node, manager, name, device }.run().await;
    }
    Outcome::Done
}

fn attachments(state: &ClusterState) -> impl Iterator<Item = (&String, &Attachment)> {
    state
        .catalog
        .volumes
        .iter()
        .filter_map(|(name, volume)| Some((name, volume.attachment.as_ref().filter(|it| it.forwarding.is_none())?)))
}

/// As the leader, ends the attachments of nodes that stay offline although no other node can take over. Such a node has failed its
/// devices by then.
pub(crate) async fn end_abandoned(manager: Weak<Manager>) -> Option<()> {
    let mut states = manager.upgrade()?.consensus().state();
    let mut offline_since = BTreeMap::new();
    loop {
        let state = states.current_and_update();
        let offline: Vec<_> = attachments(&state).filter(|(_, it)| !catalog::is_online(&state, &it.node)).collect();
        let has_quorum = manager.upgrade()?.current_state().is_some();
        let is_leader = manager.upgrade()?.consensus().leadership().current().leader_term.is_some();
        let timeout = SELF_STOP_TIMEOUT + manager.upgrade()?.longest_lease_timing().extension();
        offline_since.retain(|id, _| has_quorum && offline.iter().any(|(_, it)| it.id == *id));
        for (name, Attachment { id, node, .. }) in &offline {
            if offline_since.entry(*id).or_insert_with(Instant::now).elapsed() >= timeout && is_leader {
                let end = |edit: &mut Edit<'_>| {
                    if !catalog::is_online(edit.state, node) {
                        catalog::end_attachment(edit, name, *id, Some("the node is offline"));
                    }
                };
                commit(&manager, &end).await;
            }
        }
        tokio::select! {
            result = states.changed() => result.ok()?,
            () = sleep(CHECK_INTERVAL), if !offline.is_empty() => {}
        }
    }
}

/// Tries to commit a change. After a failure, the caller finds the same work again.
pub(super) async fn commit(manager: &Weak<Manager>, change: &(dyn Fn(&mut Edit<'_>) + Sync)) {
    let Some(manager) = manager.upgrade() else { return };
    let change = |edit: &mut Edit<'_>| {
        change(edit);
        Ok(())
    };
    if let Err(error) = manager.update_catalog(change).await {
        tracing::warn!("cannot record the change of an attachment: {error}");
    }
}

/// The work of this node on the attachments of one volume.
struct Task {
    node: Arc<Node>,
    manager: Weak<Manager>,
    name: String,
    device: AttachedDevice,
}

/// An attachment whose device is not recorded yet.
struct Request {
    id: u64,
    since: Instant,
    /// The epoch of the grant under which this task has created the device.
    created_under: Option<u64>,
}

impl Task {
    /// Returns when neither an attachment nor a device is left, or with `None` when the manager has ended.
    async fn run(&self) -> Option<()> {
        let mut states = self.manager.upgrade()?.consensus().state();
        let mut request: Option<Request> = None;
        loop {
            let current = self.manager.upgrade()?.current_state();
            let Some(state) = current else {
                sleep(CHECK_INTERVAL / 10).await;
                continue;
            };
            let mut pause = CHECK_INTERVAL;
            match self.own_attachment(&state) {
                None => match self.device.discard().await {
                    Ok(()) => return Some(()),
                    Err(_) => pause = REMOVAL_INTERVAL,
                },
                Some(&Attachment { id, detach: Some(detach), .. }) => self.detach(id, detach).await,
                Some(&Attachment { id, device: None, .. }) => {
                    request.take_if(|it| it.id != id);
                    let new = Request { id, since: Instant::now(), created_under: None };
                    self.attach(&state, request.get_or_insert(new)).await;
                }
                Some(_) if self.works() => {}
                Some(&Attachment { id, .. }) => self.end(id, Some("its block device has failed")).await,
            }
            let seen = self.inputs(&state);
            let _ = timeout(pause, async { states.wait_for(|it| self.inputs(it) != seen).await.is_ok() }).await;
        }
    }

    fn own_attachment<'a>(&self, state: &'a ClusterState) -> Option<&'a Attachment> {
        catalog::pinning_attachment(state, &self.name).filter(|it| it.node == self.node.name())
    }

    /// The part of the state on which the next step depends.
    fn inputs(&self, state: &ClusterState) -> Option<(Attachment, Option<u64>)> {
        let own = self.own_attachment(state)?;
        Some((own.clone(), own.device.is_none().then(|| catalog::attachable_epoch(state, &self.name)).flatten()))
    }

    fn works(&self) -> bool {
        self.device.works(clients::registry(&self.node, &self.name).is_some_and(|it| it.has_device()))
    }

    async fn attach(&self, state: &ClusterState, request: &mut Request) {
        let name = &self.name;
        let id = request.id;
        let Some(epoch) = catalog::attachable_epoch(state, name) else {
            if request.since.elapsed() >= PROMOTION_TIMEOUT {
                self.end(id, Some("the node has not become the Primary in time")).await;
            }
            return;
        };
        // An earlier proposal may still be committed, so the device that it names must stay.
        if request.created_under != Some(epoch) {
            if let Err(error) = self.device.create().await {
                return self.end(id, Some(&error.to_string())).await;
            }
            request.created_under = Some(epoch);
        }
        crash_point("attach:created");
        let link = self.device.link();
        commit(&self.manager, &|edit| catalog::record_device(edit, name, id, epoch, &link.to_string_lossy())).await;
    }

    async fn detach(&self, id: u64, request: DetachRequest) {
        if let Err(error) = release_device(&self.device, request.is_forced).await {
            if !request.is_forced && self.works() {
                let reason = error.to_string();
                return commit(&self.manager, &|edit| catalog::refuse_detach(edit, &self.name, request, &reason)).await;
            }
            tracing::warn!(resource = self.name, "{error}");
        }
        crash_point("detach:removed");
        self.end(id, None).await;
    }

    /// Fails the device, and ends the attachment if that has taken effect.
    async fn end(&self, id: u64, failure: Option<&str>) {
        if let Err(error) = self.device.discard().await {
            tracing::warn!(resource = self.name, "cannot remove the failed block device yet: {error}");
        }
        if !self.works() {
            commit(&self.manager, &|edit| catalog::end_attachment(edit, &self.name, id, failure)).await;
        }
    }
}

/// Flushes a device for a detach, and removes it unless it is going to be failed.
pub(super) async fn release_device(device: &AttachedDevice, is_forced: bool) -> Result<(), AttachError> {
    if is_forced {
        return device.flush(LAST_FLUSH_TIMEOUT).await;
    }
    device.check_unused().await?;
    device.flush(FLUSH_TIMEOUT).await?;
    device.remove().await
}
