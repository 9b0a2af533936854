//! Marks an adopted disk as Outdated when its volume continues without it, as after a rollback or `replace-disk`.
//!
//! shimai never deletes such a disk, and an old `.res` file may still name it. With the flag, shimai and kernel DRBD promote it
//! only with `primary --force`.

use std::time::Duration;

use shimai_cluster::catalog::Volume;
use shimai_engine::has_abandoned_requests;
use shimai_engine::offline::{self, MetadataLocation, OfflineError};
use shimai_io::task::spawn_blocking;
use tokio::time::timeout;

use super::{VolumeError, blocking, files};
use crate::settings;
use crate::storage::node::Node;

/// How long the volume waits for the disk. It is often replaced because it has failed.
const DISK_TIMEOUT: Duration = Duration::from_secs(3);

/// Outdates the adopted disk in this node's definition, if `volume` no longer has it. Call this before the definition is replaced.
pub(super) async fn outdate(node: &Node, name: &str, volume: &Volume) -> Result<(), VolumeError> {
    let current = volume.copies.get(node.name()).map(|copy| &copy.disk);
    if current.is_some_and(|disk| disk.pool.is_none()) {
        return Ok(());
    }
    let state_dir = node.state_dir().to_owned();
    let names = [node.name(), name].map(str::to_owned);
    let Some(left) = blocking(move || files::adopted_disk(&state_dir, &names[0], &names[1])).await? else {
        return Ok(());
    };
    let Some(paths) = settings::backing_paths(&left) else { return Ok(()) };
    if current.is_some_and(|disk| paths.data.as_os_str() == disk.path.as_str()) {
        return Ok(());
    }
    let path = paths.metadata.unwrap_or_else(|| paths.data.clone());
    let location = MetadataLocation { path, placement: settings::placement(&left.meta) };
    let outcome = match has_abandoned_requests(&location.path) {
        true => None,
        false => timeout(DISK_TIMEOUT, spawn_blocking(move || offline::outdate(&location))).await.ok(),
    };
    let disk = paths.data.display();
    match outcome.and_then(Result::ok) {
        Some(Ok(_)) => tracing::info!(resource = name, "the former disk {disk} is marked as Outdated"),
        // No node promotes that either.
        Some(Err(OfflineError::Inconsistent { .. })) => {}
        Some(Err(error)) => tracing::warn!(resource = name, "cannot mark the former disk {disk} as Outdated: {error}"),
        None => tracing::warn!(resource = name, "cannot mark the former disk {disk} as Outdated: it does not respond"),
    }
    Ok(())
}
