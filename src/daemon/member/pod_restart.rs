//! The replacement that SIGTERM begins under `--pod-mode`. The container runtime starts the next daemon.
//!
//! A signal cannot be refused. So this module waits briefly where `replace-daemon` would refuse, and then keeps what it can: a
//! resource that cannot continue, or a member that is offline, does not cost the other volumes their devices.

use std::time::Duration;

use shimai_cluster::controller::REPLACEMENT_TIMEOUT;
use shimai_engine::ResumeFile;
use shimai_io::clock;
use shimai_io::files::retry_or_skip;
use shimai_io::task::boxed;
use shimai_manager::Manager;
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

/// How long the announcement may wait for a leader and for its commit. Without quorum, the devices fail after 12 s.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(9);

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
    for device in
        retry_or_skip(|| local_devices(node.run_dir())).await.into_iter().filter(|device| device.promotion_id.is_none())
    {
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
    let deadline = match node.try_manager() {
        _ if node.resumptions.is_running() => return None,
        Some(manager) => announce_to_cluster(node, &manager).await?,
        None if membership::is_member(node) => return None,
        None => clock::now() + REPLACEMENT_TIMEOUT,
    };
    let resources = running_resources(node).into_iter().map(|running| {
        let name = running.name();
        (name.to_owned(), handed_resource(node, name, resume_file(node, name).is_some()))
    });
    let written = Handover::new(deadline, resources.collect()).write(node.run_dir());
    written.inspect_err(|error| tracing::warn!("cannot use the run directory: {error}")).ok().map(|()| deadline)
}

/// Busy nodes often have an election or a slow commit. A Primary waits for those, because other nodes take its volumes after an
/// exit that is not announced.
async fn announce_to_cluster(node: &Node, manager: &Manager) -> Option<Instant> {
    let is_primary = || node.names().iter().any(|name| resume_file(node, name).is_some());
    if !manager.has_joined() && is_primary() {
        tracing::info!("waiting for quorum, to announce the replacement");
    }
    // It counts from before the first announcement that can reach the log, so the other members wait longer than that.
    let mut deadline = clock::now() + REPLACEMENT_TIMEOUT;
    let attempts = async {
        while !manager.has_joined() && is_primary() {
            sleep(POLL_INTERVAL).await;
            deadline = clock::now() + REPLACEMENT_TIMEOUT;
        }
        loop {
            let is_announced = manager.announce_exit().await;
            if is_announced || !is_primary() {
                return is_announced;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let is_announced = match timeout(ANNOUNCEMENT_TIMEOUT, attempts).await {
        Ok(is_announced) => is_announced,
        Err(_) => manager.awaited_nodes().await.iter().any(|it| it == node.name()),
    };
    is_announced.then_some(deadline)
}
