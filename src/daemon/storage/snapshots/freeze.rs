//! Flushes and freezes the file system that the cluster has mounted on a volume, for a snapshot or a backup.
//!
//! ```text
//!   the node of a backup ── Freeze ──▶ the Primary: flush, freeze
//!   creates a checkpoint ── Arrive ──▶ thaw, at the latest after `HOLD_LIMIT`
//! ```

use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::catalog;
use shimai_cluster::state::ClusterState;
use shimai_io::random::random_u64;
use shimai_manager::Manager;
use shimai_manager::agents::{FileSystemError, ForwardedName, FreezeError, Frozen, MountedFileSystem};
use shimai_manager::consensus::MemberCall;
use tokio::sync::OwnedMutexGuard;

use super::barrier::{Arrival, Stage};
use super::coordinator::{confirmed_status, is_current, wait_until_serving};
use super::{Question, SnapshotError, ask_online, wait_for_state};
use crate::host::member_calls::{AskError, reply};
use crate::storage::node::Node;

/// How long a backup waits for the Primary to flush and freeze.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(300);

/// How long the Primary waits for the flush of a device on another node. That node's own timeout comes first, as an error.
const REMOTE_FLUSH_TIMEOUT: Duration = Duration::from_secs(330);

/// How much later than the source of a live migration the Primary may apply the handover.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the file system stays frozen for a backup. A group snapshot that waits for its turn allows more.
const HOLD_LIMIT: Duration = Duration::from_secs(3);

/// The parties of the barrier that ends a backup's freeze.
const PARTIES: [&str; 2] = ["freeze", "checkpoint"];

/// The file system of a volume that this node serves.
pub(super) struct VolumeMount<'a> {
    node: &'a Node,
    volume: &'a str,
    file_system: MountedFileSystem,
    is_attached: bool,
}

/// A frozen [`VolumeMount`]. Dropping it thaws the file system.
pub(super) struct FrozenMount {
    frozen: Option<Frozen>,
    _turn: OwnedMutexGuard<()>,
}

impl<'a> VolumeMount<'a> {
    /// Finds the file system, if there is one. Flushes the device of `volume attach`, also on another node.
    pub(super) async fn find(node: &'a Node, volume: &'a str) -> Result<Option<Self>, SnapshotError> {
        let state = node.try_manager().map(|manager| manager.consensus().latest());
        let attachment = state.as_ref().and_then(|state| catalog::attachment(state, volume));
        let found = Self::find_with(node, volume, attachment).await;
        // A live migration fails the device of its source, which may be the one that was being flushed.
        if found.is_err()
            && let Some(source) = attachment.filter(|it| it.forwarding.is_some())
            && let Some(state) = state_after_replacement(node, volume, source.id).await
        {
            return Self::find_with(node, volume, catalog::attachment(&state, volume)).await;
        }
        found
    }

    async fn find_with(
        node: &'a Node,
        volume: &'a str,
        attachment: Option<&catalog::Attachment>,
    ) -> Result<Option<Self>, SnapshotError> {
        let attachment = attachment.filter(|it| it.device.is_some());
        let is_attached = attachment.is_some();
        let found = match attachment {
            Some(remote) if remote.forwarding.is_some() && remote.node != node.name() => {
                flush_remote_device(node, volume, remote).await?;
                None
            }
            Some(&catalog::Attachment { id, forwarding: Some(_), .. }) => {
                let name = ForwardedName { volume: volume.into(), id }.to_string();
                MountedFileSystem::flush_attached(node.run_dir(), &name).await?
            }
            Some(_) => MountedFileSystem::flush_attached(node.run_dir(), volume).await?,
            None => MountedFileSystem::find(node.run_dir(), volume).await?,
        };
        Ok(found.map(|file_system| Self { node, volume, file_system, is_attached }))
    }

    pub(super) async fn flush(&self) -> Result<(), FreezeError> {
        self.file_system.flush().await
    }

    /// Freezes the file system, after the freeze for another snapshot or backup has ended.
    pub(super) async fn freeze(&self) -> Result<FrozenMount, FreezeError> {
        let turn = self.node.snapshots.freeze_turns.take(self.volume).await;
        let frozen = match self.file_system.freeze().await {
            // The device's user has frozen it, as backup programs do.
            Err(FreezeError::Freeze(_, FileSystemError::System(libc::EBUSY))) if self.is_attached => None,
            frozen => Some(frozen?),
        };
        Ok(FrozenMount { frozen, _turn: turn })
    }
}

impl FrozenMount {
    pub(super) async fn thaw(self) -> Result<(), FreezeError> {
        match self.frozen {
            Some(frozen) => frozen.thaw().await,
            None => Ok(()),
        }
    }
}

/// The state in which another attachment than `id` is the writer. `None` if there is none within [`HANDOVER_TIMEOUT`].
async fn state_after_replacement(node: &Node, volume: &str, id: u64) -> Option<Arc<ClusterState>> {
    let manager = Arc::downgrade(&node.try_manager()?);
    let volume = volume.to_owned();
    let is_replaced = move |state: &ClusterState| catalog::attachment(state, &volume).is_some_and(|it| it.id != id);
    tokio::time::timeout(HANDOVER_TIMEOUT, wait_for_state(&manager, is_replaced)).await.ok()?
}

/// Has the node of a migratable attachment write its page cache. An unreachable node is skipped, because its attachment outlasts
/// any outage.
async fn flush_remote_device(node: &Node, volume: &str, attachment: &catalog::Attachment) -> Result<(), SnapshotError> {
    let manager = Arc::downgrade(&node.try_manager().ok_or(SnapshotError::ManagerStopped)?);
    let question = Question::FlushDevice { volume: volume.into(), id: attachment.id };
    match ask_online::<()>(&manager, &attachment.node, &question, REMOTE_FLUSH_TIMEOUT).await {
        Err(error @ (SnapshotError::Offline { .. } | SnapshotError::Call(AskError::NoReply(_)))) => {
            tracing::warn!(resource = volume, "continuing without a flush of the attached device: {error}");
            Ok(())
        }
        result => {
            result.map_err(|error| SnapshotError::OnNode { node: attachment.node.clone(), source: Box::new(error) })
        }
    }
}

/// The attached node's part of [`flush_remote_device`].
pub(super) async fn serve_flush(node: Arc<Node>, volume: String, id: u64, call: MemberCall) {
    let name = ForwardedName { volume, id }.to_string();
    let flushed = MountedFileSystem::flush_attached(node.run_dir(), &name).await;
    reply(call, flushed.map(drop).map_err(|error| shimai_model::Error::from(&SnapshotError::Freeze(error))));
}

/// A freeze that the Primary holds for a backup on this node.
pub(crate) struct BackupFreeze {
    manager: Weak<Manager>,
    primary: String,
    id: u64,
}

impl BackupFreeze {
    /// Returns when this node's copy has everything that was written to the mount. `None` if nothing is frozen.
    pub(crate) async fn begin(node: &Node, volume: &str) -> Result<Option<Self>, SnapshotError> {
        let current = node.try_manager().and_then(|it| Some((Arc::downgrade(&it), it.current_state()?)));
        let Some((manager, state)) = current else { return Ok(None) };
        // A copy in another site lags by design, and writers must not wait for it.
        let primary =
            catalog::holder(&state, volume).filter(|_| !catalog::is_asynchronous(&state, volume, node.name()));
        let Some(primary) = primary.map(str::to_owned) else { return Ok(None) };
        let id = random_u64().map_err(|error| SnapshotError::Random { error })?;
        let question = Question::Freeze { volume: volume.into(), node: node.name().into(), id };
        let is_frozen: bool = ask_online(&manager, &primary, &question, FLUSH_TIMEOUT).await?;
        Ok(is_frozen.then_some(Self { manager, primary, id }))
    }

    /// Lets the Primary thaw.
    pub(crate) async fn end(self) {
        // The Primary thaws by itself if this fails. The checkpoint then still has all that was flushed.
        let _ = arrival(self.id, PARTIES[1]).wait_on(&self.manager, &self.primary).await;
    }
}

fn arrival(id: u64, party: &str) -> Arrival {
    Arrival {
        id,
        stage: Stage::Paused,
        party: party.into(),
        parties: PARTIES.map(str::to_owned).into(),
        limit: HOLD_LIMIT,
    }
}

/// The Primary's part of a [`BackupFreeze`] on the node `reader`.
pub(super) async fn serve(node: Arc<Node>, volume: String, reader: String, id: u64, call: MemberCall) {
    let frozen = freeze_for(&node, &volume, &reader).await;
    reply(call, frozen.as_ref().map(Option::is_some).map_err(Into::into));
    let Ok(Some(frozen)) = frozen else { return };
    let _ = node.snapshots.barriers.wait(arrival(id, PARTIES[0])).await;
    if let Err(error) = frozen.thaw().await {
        tracing::warn!(resource = volume, "{error}");
    }
}

async fn freeze_for(node: &Node, volume: &str, reader: &str) -> Result<Option<FrozenMount>, SnapshotError> {
    let Some(mount) = VolumeMount::find(node, volume).await? else { return Ok(None) };
    let running = wait_until_serving(node, volume).await?;
    mount.flush().await?;
    let frozen = match mount.freeze().await {
        // The operator has frozen it for this backup.
        Err(FreezeError::Freeze(_, FileSystemError::System(libc::EBUSY))) => return Ok(None),
        frozen => frozen?,
    };
    if is_current(&confirmed_status(&running, |peer| peer == reader).await?, reader) {
        return Ok(Some(frozen));
    }
    frozen.thaw().await?;
    Err(SnapshotError::NotInSync { node: reader.into() })
}
