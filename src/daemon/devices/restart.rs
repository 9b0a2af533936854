//! Keeps the users of a resource waiting while this daemon restarts it.
//!
//! The daemon's own block devices wait as they would for the next daemon. NBD clients keep their connections, and with them
//! nbdfuse and `nbd-client` keep their devices.

use std::time::Duration;

use shimai_control::Verb;
use shimai_engine::{Predecessor, ResumeFile, ResumeRequest};
use shimai_io::clock;
use shimai_io::files::retry_or_skip;
use shimai_manager::agents::{KernelDevice, fail_devices};
use shimai_model::time::Instant;
use shimai_replica::ResumeRefusal;
use shimai_replica::event::Command;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;

use super::node::Node;
use super::resume::TakeoverError;
use super::{Instruction, STEP_TIMEOUT};
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::resources::running::RunningResource;

/// The promotion of a stopped resource, which its next start is to continue.
pub(crate) struct PausedPromotion {
    name: String,
    outcome: UnboundedReceiver<Result<u64, ResumeRefusal>>,
    deadline: Instant,
}

/// Stops a resource without failing a request. Returns its promotion if that can continue, within `limit` from the stop.
///
/// The clients that the resource holds wait in `node.restarts` for its next start.
pub(crate) async fn stop(node: &Node, name: &str, limit: Duration) -> Option<PausedPromotion> {
    let _guard = node.resource_locks.acquire(name, Verb::Down, &ReplySink::discarding()).await;
    let running = node.find(name)?;
    let devices = retry_or_skip(|| KernelDevice::all(node.run_dir())).await;
    let devices = devices.into_iter().filter(|device| device.target.resource == name);
    let tasks: Vec<_> = devices.filter_map(|device| node.devices.instruct(device.token, Instruction::Keep)).collect();
    if !matches!(timeout(STEP_TIMEOUT, pause_and_stop(node, &running)).await, Ok(Ok(()))) {
        tracing::warn!(resource = name, "the resource did not stop in time, and recovers as after a crash");
        running.stop_now().await;
    }
    node.forget(&running);
    for task in tasks {
        task.closed().await;
    }
    let file = ResumeFile::read(&ResumeFile::path(node.run_dir(), name));
    let record = file.map(|file| file.record).filter(|record| record.is_complete);
    fail_devices(node.run_dir(), name, record.as_ref().map(|record| record.promotion)).await;
    let (sender, outcome) = unbounded_channel();
    let deadline = clock::now() + limit;
    node.predecessors.insert(name.to_owned(), Predecessor { record: record?, deadline, outcome: sender });
    Some(PausedPromotion { name: name.to_owned(), outcome, deadline })
}

async fn pause_and_stop(node: &Node, running: &RunningResource) -> Result<(), RequestError> {
    node.restarts.park(running.name(), running.request_resume(ResumeRequest::ParkClients).await?);
    running.command(Command::StepDown).await?;
    running.stop_gracefully().await
}

impl PausedPromotion {
    /// Connects the devices when the resource is Primary again, or fails them.
    pub(crate) async fn resume(mut self, node: &Node) {
        if let Err(why) = self.connect_devices(node).await {
            tracing::warn!(resource = self.name, "the promotion does not continue after the restart: {why}");
            super::resume::give_up(node, &self.name).await;
        }
    }

    async fn connect_devices(&mut self, node: &Node) -> Result<(), TakeoverError> {
        let outcome = timeout(self.deadline.since(clock::now()), self.outcome.recv()).await;
        node.restarts.end(&self.name);
        let promotion = outcome.map_err(|_| ResumeRefusal::TimedOut)?.ok_or(ResumeRefusal::Demoted)??;
        super::take_over(node, &node.require(&self.name)?, promotion, true).await
    }
}
