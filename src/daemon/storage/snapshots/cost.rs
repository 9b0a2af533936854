//! Measures what a snapshot stores on this node, what the next one will, and what a deletion needs.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_cluster::catalog::{Disk, DiskId};
use shimai_engine::LayerRequest;
use shimai_io::clock;
use shimai_manager::Manager;
use shimai_snapshot_chain::Chain;
use tokio::sync::oneshot;

use super::exports::ready_parts;
use super::transfer::pool_of;
use super::{Question, SnapshotError, TOPIC, blocking, caught_up, parents};
use crate::host::member_calls;
use crate::storage::node::Node;
use crate::storage::pools::{PoolError, PoolStorage, from_chain};

/// How long a command waits for a node. It only loses a note without the reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// What a snapshot takes in its pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Cost {
    /// It shares its blocks with the volume.
    Shared,
    /// It is a full copy. With `begins_chain`, later snapshots can be layers on it.
    Copy { bytes: u64, begins_chain: bool },
    /// It is a layer on the snapshot `since`. Until it is taken, `bytes` is an upper limit.
    Changes { since: String, bytes: u64 },
}

impl Cost {
    /// Asks a node about its ready `part`, or without one about the next snapshot of a volume. `None` if it does not reply.
    pub(crate) async fn ask(manager: &Manager, node: &str, volume: &str, part: Option<DiskId>) -> Option<Self> {
        let question =
            Question::Cost { volume: volume.into(), part, version: manager.consensus().latest().catalog.version };
        member_calls::ask_on_topic(manager, node, TOPIC, &question, REPLY_TIMEOUT).await.ok()
    }
}

/// The room that a node lacks to merge a deleted snapshot into the next one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Shortage {
    pub(crate) pool: String,
    pub(crate) free: u64,
    pub(crate) needed: u64,
}

impl Shortage {
    /// Asks a node about the removal of its `part`. `None` if it has room, or does not reply.
    pub(crate) async fn ask(manager: &Manager, node: &str, part: Disk) -> Option<Self> {
        let question = Question::Shortage { part, version: manager.consensus().latest().catalog.version };
        member_calls::ask_on_topic(manager, node, TOPIC, &question, REPLY_TIMEOUT).await.ok().flatten()
    }
}

/// The reply to `Shortage`.
pub(super) async fn find_shortage(
    node: Arc<Node>,
    part: Disk,
    version: u64,
) -> Result<Option<Shortage>, SnapshotError> {
    let (_, state) = caught_up(&node, version).await?;
    let Some(name) = part.pool.clone() else { return Ok(None) };
    let pool = pool_of(&node, &state, &part)?;
    let check = move || pool.check_room_to_remove(&part, &|id| parents::need_of(&state, &part, id));
    blocking(move || match node.volumes.pool_calls.run(&name, clock::now(), check)? {
        Err(PoolError::NoRoomToMerge { pool, free, needed, .. }) => Ok(Some(Shortage { pool, free, needed })),
        checked => checked.map(|()| None),
    })
    .await
}

/// The reply to `Cost`. It assumes that the catalog level allows layers.
pub(super) async fn measure(
    node: Arc<Node>,
    volume: String,
    part: Option<DiskId>,
    version: u64,
) -> Result<Cost, SnapshotError> {
    let (_, state) = caught_up(&node, version).await?;
    let record = state.catalog.volume(&volume)?;
    let origin = record.copies.get(node.name()).ok_or(SnapshotError::NotRunning)?.disk.clone();
    let name = origin.pool.clone().unwrap_or_else(|| record.pool.clone());
    let mut disk = Disk::default();
    disk.id = part.unwrap_or_default();
    disk.volume = volume.clone();
    disk.pool = Some(name.clone());
    let pool = pool_of(&node, &state, &disk)?;
    let size = record.size;
    let has_checksums = record.has_checksums();
    let running = node.find(&volume);
    let (cost, parent) = blocking(move || {
        let measure = || -> Result<_, PoolError> {
            let usage = pool.usage()?;
            if usage.has_fast_snapshots && origin.pool == disk.pool {
                return Ok((Cost::Shared, None));
            }
            let begins_chain = pool.may_have_layers();
            if part.is_some() {
                let bytes = pool.stored_bytes(&disk)?.unwrap_or_default();
                let header = pool.family(&disk)?.header(disk.id.0).map_err(from_chain("read", name.as_ref()))?;
                let parent = ready_parts(&state, &volume, node.name())
                    .find(|(.., it)| Some(it.id.0) == header.map(|it| it.parent));
                return Ok((
                    parent.map_or(Cost::Copy { bytes, begins_chain }, |(since, ..)| Cost::Changes {
                        since: since.clone(),
                        bytes,
                    }),
                    None,
                ));
            }
            let bytes = copied_bytes(&pool, &origin, size)?;
            Ok(match parents::choose(&node, &pool, &disk, has_checksums).filter(|_| begins_chain) {
                Some(parent) => (Cost::Changes { since: parent.name, bytes }, Some(parent.chain.id())),
                None => (Cost::Copy { bytes, begins_chain }, None),
            })
        };
        node.volumes.pool_calls.run(&name, clock::now(), measure)?
    })
    .await?;
    let (Cost::Changes { since, bytes }, Some(parent), Some(running)) = (cost.clone(), parent, running) else {
        return Ok(cost);
    };
    let (sender, changed) = oneshot::channel();
    running.request_layer(LayerRequest::ChangedBytes(parent, Box::new(move |bytes| _ = sender.send(bytes))))?;
    Ok(Cost::Changes { since, bytes: changed.await.ok().flatten().map_or(bytes, |changed| changed.min(bytes)) })
}

/// The space that a full copy of a volume's disk takes. Only a directory leaves out the holes.
fn copied_bytes(pool: &PoolStorage, origin: &Disk, size: u64) -> Result<u64, PoolError> {
    if !pool.is_directory() {
        return Ok(size);
    }
    let holes = Chain::of_image(origin.path.as_ref(), size).and_then(|disk| disk.holes(0..size, usize::MAX));
    Ok(size
        - holes
            .map_err(from_chain("read", origin.path.as_ref()))?
            .iter()
            .map(|hole| hole.end - hole.start)
            .sum::<u64>())
}
