//! Keeps the local block devices of a resource as large as its volumes, and lists them for the status.

use std::path::{Path, PathBuf};
use std::sync::Weak;

use shimai_io::retry::{Importance, Retry};
use shimai_io::task::spawn_blocking;
use shimai_manager::agents::{ForwardedName, LocalDevice, grow_devices, local_devices};
use shimai_model::state::Role;
use tokio::sync::watch;

use super::node::Node;
use super::running::RunningResource;
use crate::host::error::RequestError;

/// Grows the devices after every change of size, also one that the peer has asked for, until each has grown. Returns when the resource ends.
pub(crate) async fn grow_on_resize(run_dir: PathBuf, running: Weak<RunningResource>, mut sizes: watch::Receiver<()>) {
    while sizes.changed().await.is_ok() {
        let mut retry = Retry::new(Importance::Required);
        while let Some(warning) = grow_all(&run_dir, &running).await {
            retry.report(warning);
            retry.pause().await;
        }
    }
}

/// Returns the warning of the first device that keeps its old size.
async fn grow_all(run_dir: &Path, running: &Weak<RunningResource>) -> Option<String> {
    let running = running.upgrade()?;
    let mut first = None;
    for volume in running.resource().volumes {
        first = first.or(grow(run_dir, &running, volume.number.0).await);
    }
    first
}

/// Grows the devices of one volume. Returns a warning if one keeps its old size.
pub(crate) async fn grow(run_dir: &Path, running: &RunningResource, volume: u16) -> Option<String> {
    running.status().await.ok().filter(|status| status.role == Role::Primary)?;
    let name = running.name();
    let why = grow_devices(run_dir, name, volume).await.err()?;
    Some(format!(
        "the block device of {name}/{volume} still has its old size: {why}; if that lasts, restart the service that uses it"
    ))
}

/// The kernel's names of the working devices of one resource, including those of its attachments.
pub(crate) async fn kernel_names(node: &Node, resource: &str) -> Result<Vec<String>, RequestError> {
    let run_dir = node.run_dir().to_owned();
    let mut devices =
        spawn_blocking(move || local_devices(&run_dir)).await.map_err(|_| RequestError::Interrupted)??;
    devices.retain(|device| {
        device.resource == resource || ForwardedName::parse(&device.resource).is_some_and(|it| it.volume == resource)
    });
    Ok(devices.iter().filter_map(|device| Some(device.path.file_name()?.to_str()?.to_owned())).collect())
}

/// The node's working devices, for display. The list is empty if they cannot be read.
pub(crate) async fn list(node: &Node) -> Vec<LocalDevice> {
    let run_dir = node.run_dir().to_owned();
    spawn_blocking(move || local_devices(&run_dir).unwrap_or_default()).await.unwrap_or_default()
}
