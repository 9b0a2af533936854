//! Restarts a volume's replica for a change of its rules, while its block devices and NBD clients wait and its services keep running.
//!
//! Not here: the order of the nodes (`cluster::catalog`), the grant (`cluster::controller`), and the devices (`devices`).

use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::catalog::{self, Edit};
use shimai_cluster::controller::{REPLACEMENT_TIMEOUT, RestartStep};
use shimai_cluster::state::ClusterState;
use shimai_engine::{ReplaceRefusal, ResumeRequest};
use shimai_io::task::spawn;
use shimai_manager::Manager;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::reconciler::VolumeTask;
use super::steps::Unfinished;
use crate::devices;
use crate::host::error::RequestError;
use crate::resources::running::RunningResource;
use crate::storage::node::Node;

/// How long clients wait for the commit. It leaves time to serve again before a mount's monitor fails, after 20 s.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(12);

/// How much of that time the Primary may need for the requests in flight.
const PRIMARY_HOLD_TIMEOUT: Duration = Duration::from_secs(8);

/// The same for the other copy, which has only readers of snapshots. The Primary's clients wait meanwhile.
const SECONDARY_HOLD_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the start of a resource without a promotion is checked.
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often an undo is tried while the cluster has no quorum.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why the Primary does not restart. The operation is then undone, because it must not interrupt the volume's users.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("the replication rules cannot change now without interrupting the volume, because {0}; try again later")]
    NotResumable(#[from] ReplaceRefusal),
    #[error(
        "the replication rules cannot change now without interrupting the volume, because a client's requests did not complete in time, or it does not read their replies; try again later"
    )]
    BusyClient,
    #[error(transparent)]
    Resource(#[from] RequestError),
}

/// Stops the replica if the volume's operation leaves that to this node. It starts again when the operation has ended.
pub(super) async fn stop(task: &VolumeTask, state: &ClusterState) -> Result<(), Unfinished> {
    let node = &task.node;
    let name = &task.name;
    let Some((operation, running)) = catalog::in_place_operation(state, name).map(|it| it.id).zip(node.find(name))
    else {
        return Ok(());
    };
    if !catalog::may_stop_in_place(state, name, node.name()) {
        return Err(Unfinished::Waiting);
    }
    let restart = Restart {
        node: Arc::clone(node),
        manager: Arc::downgrade(&task.manager()?),
        name: name.clone(),
        operation,
        is_holder: catalog::holder(state, name) == Some(node.name()),
    };
    let (on_stopped, stopped) = oneshot::channel();
    // The devices must continue or fail even if the volume's task ends with its manager.
    spawn(restart.run(running, on_stopped));
    stopped.await.map_err(|_| Unfinished::Waiting)
}

struct Restart {
    node: Arc<Node>,
    manager: Weak<Manager>,
    name: String,
    operation: u64,
    is_holder: bool,
}

impl Restart {
    async fn run(self, running: Arc<RunningResource>, on_stopped: oneshot::Sender<()>) {
        let undo_at = Instant::now() + COMMIT_TIMEOUT;
        self.node.restarts.begin(&running);
        let held = self.hold_clients(&running).await;
        if held.is_err() || !self.take_step(RestartStep::Begin).await {
            // A resource that has ended has no clients.
            let _ = running.request_resume(ResumeRequest::ReleaseClients).await;
            self.node.restarts.end(&self.name);
            if let Err(obstacle) = held {
                self.undo(&obstacle.to_string()).await;
            }
            return;
        }
        drop(running);
        tracing::info!(resource = self.name, "restarting the resource to change its rules");
        let promotion = devices::restart::stop(&self.node, &self.name, REPLACEMENT_TIMEOUT).await;
        self.take_step(RestartStep::Stopped { has_every_write: promotion.is_some() }).await;
        let _ = on_stopped.send(());
        let start = async {
            self.await_end_of_operation(undo_at).await;
            self.take_step(RestartStep::Start).await;
        };
        match promotion {
            Some(promotion) => ((), ()) = tokio::join!(start, promotion.resume(&self.node)),
            None => ((), ()) = tokio::join!(start, self.keep_clients_until_start()),
        }
    }

    /// Lets the requests in flight complete, and takes no new ones. Only the holder can fail.
    async fn hold_clients(&self, running: &RunningResource) -> Result<(), Obstacle> {
        let hold = running.request_resume(ResumeRequest::HoldClients);
        if !self.is_holder {
            // A reader that is still busy then loses its connection.
            let _ = timeout(SECONDARY_HOLD_TIMEOUT, hold).await;
            return Ok(());
        }
        running.request_resume(ResumeRequest::Check).await??;
        timeout(PRIMARY_HOLD_TIMEOUT, hold).await.map_err(|_| Obstacle::BusyClient)??;
        Ok(running.request_resume(ResumeRequest::Check).await??)
    }

    /// Ends the restart of a resource that continues no promotion when it runs again, or after [`REPLACEMENT_TIMEOUT`].
    async fn keep_clients_until_start(&self) {
        let deadline = Instant::now() + REPLACEMENT_TIMEOUT;
        while self.node.find(&self.name).is_none() && Instant::now() < deadline {
            sleep(START_POLL_INTERVAL).await;
        }
        self.node.restarts.end(&self.name);
    }

    /// Undoes the operation, unless it has ended. Returns `None` if the manager has ended.
    async fn undo(&self, reason: &str) -> Option<()> {
        let undo = |edit: &mut Edit<'_>| {
            catalog::undo_in_place(edit, &self.name, self.operation, self.node.name(), reason);
            Ok(())
        };
        if let Err(error) = self.manager.upgrade()?.update_catalog(undo).await {
            tracing::warn!(resource = self.name, "cannot undo the change of the rules: {error}");
        }
        Some(())
    }

    async fn take_step(&self, step: RestartStep) -> bool {
        let Some(manager) = self.manager.upgrade() else { return false };
        manager.take_restart_step(&self.name, step).await
    }

    /// Waits for the commit, and undoes the operation from `undo_at` on. Returns `None` if the manager ends first.
    async fn await_end_of_operation(&self, mut undo_at: Instant) -> Option<()> {
        let mut states = self.manager.upgrade()?.consensus().state();
        let has_ended = |state: &Arc<ClusterState>| {
            let operation = state.catalog.volumes.get(&self.name).and_then(|volume| volume.operation.as_ref());
            operation.is_none_or(|operation| operation.id != self.operation)
        };
        while timeout_at(undo_at, async { drop(states.wait_for(has_ended).await) }).await.is_err() {
            self.undo("the copies did not stop in time, and the clients cannot wait any longer; try again").await?;
            undo_at = Instant::now() + RETRY_DELAY;
        }
        Some(())
    }
}
