//! The block devices that `drbdadm primary` creates, so that a Primary has the devices of its `.res` file as with kernel DRBD.
//!
//! Invariant: an automatic device that nothing uses never keeps a resource from being demoted or brought down. Only a daemon that
//! runs as root has such devices, because it must be able to remove them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shimai_config::Resource;
use shimai_control::Verb;
use shimai_control::refusal::StateRefusal;
use shimai_control::status::ResourceStatus;
use shimai_engine::ClientRegistry;
use shimai_io::capabilities::has_sys_admin;
use shimai_io::task::spawn;
use shimai_manager::Device;
use shimai_manager::agents::{AttachError, DeviceOrigin, RemovedDevices, ResourceDevices};
use shimai_model::advice::Advice;
use shimai_model::shell;
use shimai_model::state::Role;
use shimai_replica::event::Command;
use shimai_replica::refusal::{Code, Refusal};
use tokio::time::{Instant, sleep};

use super::node::Node;
use super::operate::run_uncancellable;
use super::running::RunningResource;
use super::{clients, local_devices, managed};
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long the resource's thread may need to notice that a removed device has disconnected.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the resource's thread has to admit or refuse a waiting exclusive client. After that, the client asks again.
const ADMISSION_PERIOD: Duration = Duration::from_millis(500);

/// Why a Primary did not get a device.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CreateError {
    #[error(
        "{name} is Primary, but {device} does not exist, because shimaid does not run as root; run `shimai attach-device {name}` now, or `shimai run-as-root` once", name = shell::quote(.name)
    )]
    NotRoot { name: String, device: PathBuf },
    #[error(
        "{name} is Primary, but {device} was not created: {why}; when that is fixed, run `shimai attach-device {name}`", name = shell::quote(.name)
    )]
    Failed { name: String, device: PathBuf, why: String },
    #[error("{name} is managed by the cluster, so only a `disk` resource creates {device}; run `{command}`")]
    Managed { name: String, device: PathBuf, command: String },
}

/// The number and the device name of each volume.
fn device_names(resource: &Resource) -> Vec<(u16, PathBuf)> {
    let names = resource
        .volumes
        .iter()
        .map(|volume| (volume.number.0, Device::configured_name(volume.device_name.as_deref(), volume.minor)));
    names.collect()
}

fn find(node: &Node, name: &str) -> ResourceDevices {
    ResourceDevices::find(node.run_dir(), name, DeviceOrigin::Automatic)
}

/// Creates the devices that a resource lacks, if it is Primary. A volume keeps a device of any other origin.
pub(crate) async fn create(node: &Node, name: &str) -> Vec<CreateError> {
    let _guard = node.resource_locks.acquire(name, Verb::Primary, &ReplySink::discarding()).await;
    let Some(running) = node.find(name) else { return Vec::new() };
    if !running.status().await.is_ok_and(|status| status.role == Role::Primary) {
        return Vec::new();
    }
    running.wants_devices.store(true, Ordering::Relaxed);
    let is_managed = managed::has_grants(node, name).await.is_some();
    let mut errors = Vec::new();
    for (volume, device) in device_names(&running.resource()) {
        let name = name.to_owned();
        if is_managed || !has_sys_admin() {
            let has_device =
                local_devices::list(node).await.iter().any(|it| it.resource == name && it.volume == volume);
            if !has_device && !is_managed {
                errors.push(CreateError::NotRoot { name, device });
            } else if !has_device && !has_dependents(node, &name) {
                let id = format!("{name}-disk");
                let parameters = [format!("volume={name}"), format!("device={}", device.display())];
                let command = shell::command(&["resource", "create", &id, "disk", &parameters[0], &parameters[1]]);
                errors.push(CreateError::Managed { name, device, command });
            }
        } else if let Err(why) = Device::attach_automatically(node.run_dir(), &name, volume, &device).await {
            errors.push(CreateError::Failed { name, device, why: why.to_string() });
        }
    }
    errors
}

/// Whether the cluster runs services with the resource. They create the device, if they need one.
fn has_dependents(node: &Node, name: &str) -> bool {
    let volumes = node.try_manager().map(|manager| manager.glance().volumes).unwrap_or_default();
    volumes.iter().any(|volume| volume.resource == name && !volume.dependents.is_empty())
}

/// Demotes a resource.
pub(crate) async fn demote(node: &Arc<Node>, name: &str, out: &ReplySink) -> Result<(), RequestError> {
    let running = node.require(name)?;
    let node = Arc::clone(node);
    // Without devices, a demotion does not wait for a command that holds the lock.
    if find(&node, name).is_empty() {
        return running.command(Command::Secondary).await.map_err(|error| name_holder(&node, name, None, error));
    }
    let guard = node.resource_locks.acquire(name, Verb::Secondary, out).await;
    // A client that gives up must not leave a device half removed.
    run_uncancellable(async move {
        let _guard = guard;
        run_without(&node, &running, Command::Secondary).await
    })
    .await
}

/// Runs a command that is refused while a volume is open. The unused devices are removed for it, and return if it fails.
pub(crate) async fn run_without(node: &Node, running: &RunningResource, command: Command) -> Result<(), RequestError> {
    let name = running.name();
    // If a device stays, the replica refuses the command, unless that device has failed.
    let (removed, obstacle) = match find(node, name).remove_if_unused().await {
        Ok(removed) => (removed, None),
        Err(obstacle) => (RemovedDevices::default(), Some(obstacle)),
    };
    let Err(error) = running.command(command).await else { return Ok(()) };
    if let Err(why) = removed.restore().await {
        tracing::warn!(resource = name, "cannot create the block device again: {why}");
    }
    Err(name_holder(node, name, obstacle, error))
}

/// Replaces the replica's count of clients, which includes the connections of block devices, by what holds the volume.
fn name_holder(node: &Node, name: &str, obstacle: Option<AttachError>, mut error: RequestError) -> RequestError {
    let RequestError::Refused(refusal @ Refusal { code: Code::State(StateRefusal::DeviceInUse), .. }) = &mut error
    else {
        return error;
    };
    if let Some(obstacle) = obstacle {
        refusal.sentence = format!("Device is held open by someone: {obstacle}");
    } else if let Some(device) = ResourceDevices::find(node.run_dir(), name, DeviceOrigin::Manual).first_name() {
        let device = device.display();
        refusal.sentence =
            format!("Device is held open by someone: {device} is attached; detach it when it is no longer used");
        refusal.advice = Some(Box::new(Advice::command(&["detach-device", name])));
    }
    error
}

/// Removes the unused devices whenever a client asks for a volume's exclusive export. It never completes.
pub(crate) async fn yield_to_exclusive_clients(node: Arc<Node>) {
    let mut changes = clients::watch_changes(&node);
    while changes.changed().await.is_ok() {
        for name in node.names() {
            if let Some(registry) = clients::registry(&node, &name).filter(|it| it.take_device_removal_request()) {
                spawn(yield_to_exclusive_client(Arc::clone(&node), name, registry));
            }
        }
    }
}

async fn yield_to_exclusive_client(node: Arc<Node>, name: String, registry: Arc<ClientRegistry>) {
    let has_removed = !find(&node, &name).is_empty() && {
        let _guard = node.resource_locks.acquire(&name, Verb::Down, &ReplySink::discarding()).await;
        let devices = find(&node, &name);
        !devices.is_empty() && devices.remove_if_unused().await.is_ok()
    };
    // The resource's thread may not have seen the end of the devices' connections yet.
    let deadline = Instant::now() + DISCONNECT_TIMEOUT;
    while has_removed && registry.has_device() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    registry.set_device_removal_done(true);
    sleep(ADMISSION_PERIOD).await;
    registry.set_device_removal_done(false);
    let mut is_missing = has_removed;
    while is_missing {
        while registry.has_exclusive_client() {
            sleep(POLL_INTERVAL).await;
        }
        let errors = create(&node, &name).await;
        is_missing = !errors.is_empty() && registry.has_exclusive_client();
        errors.iter().filter(|_| !is_missing).for_each(|error| tracing::warn!(resource = name, "{error}"));
    }
}

/// Removes the unused devices of a resource, and the remains of failed ones.
pub(crate) async fn remove(node: &Node, name: &str) {
    if let Err(why) = find(node, name).remove_if_unused().await {
        tracing::warn!(resource = name, "cannot remove the block device: {why}");
    }
}

/// For `status` and `why`: a line for each volume of a Primary that neither a device, a client nor the cluster uses.
pub(crate) fn missing_notes(node: &Node, status: &ResourceStatus) -> Vec<String> {
    let name = &status.name;
    let has_clients = clients::registry(node, name).is_some_and(|registry| !registry.connected().is_empty());
    let is_candidate = status.role == Role::Primary && node.has_grants(name).is_none() && !has_clients;
    let Some(running) = node.find(name).filter(|_| is_candidate) else { return Vec::new() };
    let is_unused = |number: u16| status.volumes.iter().any(|volume| volume.number == number && !volume.open);
    let note = |volume: u16, device: &Path| {
        let device = device.display();
        format!(
            "{name}/{volume}: has no block device; `shimai attach-device {name}` creates {device}",
            name = shell::quote(name)
        )
    };
    let missing = device_names(&running.resource()).into_iter().filter(|(volume, _)| is_unused(*volume));
    missing.map(|(volume, device)| note(volume, &device)).collect()
}
