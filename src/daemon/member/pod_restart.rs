//! The replacement that SIGTERM begins under `--pod-mode`. The container runtime starts the next daemon.
//!
//! A signal cannot be refused. So this module waits briefly where `replace-daemon` would refuse, and then keeps what it can: a
//! resource that cannot continue, or a member that is offline, does not cost the other volumes their devices.

use std::time::Duration;

use shimai_cluster::controller::REPLACEMENT_TIMEOUT;
use shimai_engine::ResumeFile;
use shimai_io::clock;
use shimai_io::task::boxed;
use shimai_manager::agents::{flush_device, local_devices, stop_file_system_calls};
use shimai_model::time::Instant;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::node::Node;
use super::replacement::{self, STEP_TIMEOUT, handed_resource, running_resources};
use crate::devices::resume::{self, Handover};
use crate::host::membership;

/// How long the preparation may take. The devices are served meanwhile.
const PREPARATION_TIMEOUT: Duration = Duration::from_secs(15);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Ends this daemon's work, and leaves its devices waiting.
pub(crate) async fn hand_over(node: &Node) {
    if let Some(deadline) = announce(node).await {
        tracing::info!("leaving the resources and block devices to the next daemon");
        return replacement::hand_over(node, deadline).await;
    }
    tracing::warn!("the replacement is not announced, so the next daemon continues as after a crash");
    replacement::pause(node).await;
}

/// Waits for what the exit should not interrupt. Call it before [`hand_over`].
pub(crate) async fn prepare(node: &Node) {
    let prepared = async {
        // The takeover has logged its failures.
        let _ = resume::wait(node, None).await;
        tokio::join!(flush_failing_devices(node), wait_until_resumable(node));
        stop_file_system_calls().await;
    };
    if timeout(PREPARATION_TIMEOUT, prepared).await.is_err() {
        tracing::warn!("a takeover, a flush or a snapshot has not ended in time");
    }
}

/// Writes the dirty pages of the devices that end with this daemon.
async fn flush_failing_devices(node: &Node) {
    let mut flushes = JoinSet::new();
    for device in local_devices(node.run_dir()).into_iter().filter(|device| device.promotion_id.is_none()) {
        tracing::warn!(
            resource = device.resource,
            "{} fails with this daemon; load the kernel module nbd or ublk_drv for devices that outlive it",
            device.path.display()
        );
        flushes.spawn(boxed(async move { drop(flush_device(&device.path, PREPARATION_TIMEOUT).await) }));
    }
    flushes.join_all().await;
}

/// A Primary that has just lost its disk cannot continue until its copy has left the in-sync set.
async fn wait_until_resumable(node: &Node) {
    let is_incomplete = |name: &String| resume_file(node, name).is_some_and(|file| !file.record.is_complete);
    let deadline = clock::now() + STEP_TIMEOUT;
    while node.names().iter().any(is_incomplete) && clock::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

/// Unlike a request to the resource, this does not wait for one that hangs.
fn resume_file(node: &Node, name: &str) -> Option<ResumeFile> {
    ResumeFile::read(&ResumeFile::path(node.run_dir(), name))
}

/// Returns the deadline for the next daemon, if the cluster waits for it.
async fn announce(node: &Node) -> Option<Instant> {
    let deadline = clock::now() + REPLACEMENT_TIMEOUT;
    let is_announced = match node.try_manager() {
        _ if node.resumptions.is_running() => false,
        Some(manager) => manager.announce_exit().await,
        None => !membership::is_member(node),
    };
    if !is_announced {
        return None;
    }
    let resources = running_resources(node).into_iter().map(|running| {
        let name = running.name();
        (name.to_owned(), handed_resource(node, name, resume_file(node, name).is_some()))
    });
    let written = Handover::new(deadline, resources.collect()).write(node.run_dir());
    written.inspect_err(|error| tracing::warn!("cannot use the run directory: {error}")).ok().map(|()| deadline)
}
