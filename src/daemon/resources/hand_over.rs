//! Puts a Primary that an operator has promoted under the cluster manager, while its clients stay connected.
//!
//! ```text
//! suspend I/O ─▶ disconnect ─▶ wait for the requests in flight ─▶ require grants ─▶ resume I/O
//! ```
//!
//! The requests then wait for the first grant, which `member::first_primary` requests. That grant discards the peer's copy, so the
//! Primary must have been connected: only the connection shows that the peer has no writes of its own.

use std::time::Duration;

use shimai_config::{Config, Resource};
use shimai_control::refusal::StateRefusal;
use shimai_control::status::ResourceStatus;
use shimai_manager::agents::{DeviceOrigin, ResourceDevices};
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_replica::event::Command;
use shimai_replica::refusal::{Code, Refusal};
use tokio::time::{Instant, sleep};

use super::node::Node;
use super::running::RunningResource;
use super::{automatic_options, managed};
use crate::host::error::RequestError;
use crate::settings::ManagerLink;

/// How long the requests in flight may take, and how long a Secondary waits for its Primary. Both fit into the default timeout of
/// a start.
const STEP_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why the cluster manager cannot take a resource as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error(
        "it has allow-two-primaries, and the cluster allows only one writer; remove that option, or keep Pacemaker with the agent ocf:shimai:volume"
    )]
    TwoPrimaries,
    #[error(
        "it is Primary without a connection to the peer's disk, so the peer may have other writes; connect or demote it first"
    )]
    NotConnected,
    #[error("it is Primary without an UpToDate disk; wait for the resync, or demote it first")]
    NotUpToDate,
    #[error("its I/O is suspended; resume it first")]
    Suspended,
    #[error(
        "it has a device of `attach-device`, which the cluster would fail at a move; unmount it, and run `shimai detach-device` first"
    )]
    ManualDevice,
}

/// Whether both nodes have their disks and are connected, so that the disk states are the result of a comparison.
pub(crate) fn is_compared(status: &ResourceStatus) -> bool {
    let [peer] = &status.peers[..] else { return false };
    let has_disk = |disk| disk >= DiskState::Inconsistent && disk != DiskState::Unknown;
    peer.connection >= ConnectionState::Connected
        && peer.volumes.iter().all(|it| it.replication >= ConnectionState::Connected && has_disk(it.peer_disk))
}

/// What keeps the manager from taking a resource. `status` is `None` if it is down.
pub(crate) fn obstacle(node: &Node, resource: &Resource, status: Option<&ResourceStatus>) -> Option<Obstacle> {
    if resource.peers.iter().any(|peer| peer.net.allow_two_primaries) {
        return Some(Obstacle::TwoPrimaries);
    }
    let status = status.filter(|status| status.role == Role::Primary)?;
    if !ResourceDevices::find(node.run_dir(), &resource.name, DeviceOrigin::Manual).is_empty() {
        Some(Obstacle::ManualDevice)
    } else if !is_compared(status) {
        Some(Obstacle::NotConnected)
    } else if status.volumes.iter().any(|volume| volume.disk != DiskState::UpToDate) {
        Some(Obstacle::NotUpToDate)
    } else {
        status.suspended.any().then_some(Obstacle::Suspended)
    }
}

/// The status of a resource. For a Primary that is still connecting, it waits until `deadline`.
pub(crate) async fn status_once_connected(
    running: &RunningResource,
    deadline: Instant,
) -> Result<ResourceStatus, RequestError> {
    loop {
        let status = running.status().await?;
        let is_connecting =
            !is_compared(&status) && status.peers.iter().any(|it| it.connection != ConnectionState::StandAlone);
        if status.role != Role::Primary || !is_connecting || Instant::now() >= deadline {
            return Ok(status);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Hands the resource over if it is a Primary without a manager. Returns false if the caller must restart it instead.
pub(crate) async fn perform(
    node: &Node,
    config: &Config,
    name: &str,
    link: &ManagerLink,
) -> Result<bool, RequestError> {
    let Some(running) = node.find(name).filter(|it| !it.is_finished() && node.has_grants(name).is_none()) else {
        return Ok(false);
    };
    let status = running.status().await?;
    if status.role != Role::Primary {
        wait_for_primary_to_disconnect(&running).await?;
        return Ok(false);
    }
    if let Some(obstacle) = obstacle(node, &running.resource(), Some(&status)) {
        tracing::warn!(resource = name, "the cluster cannot take over the running resource: {obstacle}");
        return Ok(false);
    }
    running.command(Command::SuspendIo).await?;
    node.manage(name, link.clone());
    let outcome = disconnect_and_require_grants(node, &running, link).await;
    if outcome.is_err() {
        node.unmanage_one(name);
    }
    running.command(Command::ResumeIo).await?;
    if let Err(error) = outcome {
        // It is refused if the disconnect has failed, and the first error is the cause.
        let _ = running.command(Command::Connect { discard_my_data: false, without_undo: false }).await;
        return Err(error);
    }
    tracing::info!(resource = name, "the cluster has taken over the running Primary");
    automatic_options::apply(node, config, &running)?;
    running.set_checksum_options(&node.resolve(config, name)?)?;
    Ok(true)
}

async fn disconnect_and_require_grants(
    node: &Node,
    running: &RunningResource,
    link: &ManagerLink,
) -> Result<(), RequestError> {
    running.command(Command::Disconnect { force: false }).await?;
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        match running.hand_over(link, managed::checks_members(node, running.name())).await {
            Err(RequestError::Refused(Refusal { code: Code::State(StateRefusal::InTransientState), .. }))
                if Instant::now() < deadline =>
            {
                sleep(POLL_INTERVAL).await;
            }
            outcome => return outcome,
        }
    }
}

/// Keeps a Secondary connected until its Primary has begun the hand-over, which needs that connection.
async fn wait_for_primary_to_disconnect(running: &RunningResource) -> Result<(), RequestError> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    while Instant::now() < deadline && running.status().await?.peers.iter().any(|peer| peer.role == Role::Primary) {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
