//! Keeps the local block devices of a resource as large as its volumes, and lists them for the status.

use std::path::{Path, PathBuf};
use std::sync::Weak;

use shimai_io::task::spawn_blocking;
use shimai_manager::agents::{LocalDevice, grow_devices, local_devices};
use shimai_model::state::Role;
use tokio::sync::watch;

use super::node::Node;
use super::running::RunningResource;

/// Grows the devices after every change of size, also one that the peer has asked for. Returns when the resource ends.
pub(crate) async fn grow_on_resize(run_dir: PathBuf, running: Weak<RunningResource>, mut sizes: watch::Receiver<()>) {
    while sizes.changed().await.is_ok() {
        let Some(running) = running.upgrade() else { return };
        for volume in running.resource().volumes {
            if let Some(warning) = grow(&run_dir, &running, volume.number.0).await {
                tracing::warn!(resource = running.name(), "{warning}");
            }
        }
    }
}

/// Grows the devices of one volume. Returns a warning if one keeps its old size.
pub(crate) async fn grow(run_dir: &Path, running: &RunningResource, volume: u16) -> Option<String> {
    running.status().await.ok().filter(|status| status.role == Role::Primary)?;
    let name = running.name();
    let why = grow_devices(run_dir, name, volume).await.err()?;
    Some(format!(
        "the block device of {name}/{volume} keeps its old size until you restart the service that uses it: {why}"
    ))
}

/// The node's working devices.
pub(crate) async fn list(node: &Node) -> Vec<LocalDevice> {
    let run_dir = node.run_dir().to_owned();
    spawn_blocking(move || local_devices(&run_dir)).await.unwrap_or_default()
}
