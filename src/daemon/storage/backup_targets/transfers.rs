//! Runs this node's uploads and restores. Each continues without its caller, and ends when its snapshot or volume is deleted.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use shimai_api::action::SnapshotName;
use shimai_api::backup_target::Transfer;
use shimai_api::build;
use shimai_backup::named::{NewVolume, Task};
use shimai_cluster::state::ClusterState;
use shimai_control::Response;
use shimai_io::task::spawn;
use shimai_io::watched::Watched;
use shimai_model::Error;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};

use super::settings::Target;
use crate::host::error::RequestError;
use crate::host::member_calls;
use crate::host::membership;
use crate::host::reply_sink::{LINES_MAX, ReplySink};
use crate::storage::node::Node;
use crate::storage::turns::Turns;
use crate::storage::{backups, snapshots};

/// The uploads that run at once, and the restores. Each buffers about 50 MiB, and a tool may ask for all volumes together.
const RUNNING_MAX: usize = 2;
/// How long a question waits for the end of the transfer.
const REPLY_WAIT: Duration = Duration::from_secs(1);

/// One upload or restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Subject {
    pub(super) target: String,
    pub(super) backup: SnapshotName,
    /// The volume in this cluster.
    pub(super) volume: String,
    /// The id of that volume for a restore, and that of the snapshot for an upload.
    pub(super) id: u64,
    pub(super) is_restore: bool,
}

impl Subject {
    fn exists(&self, state: &ClusterState) -> bool {
        let volume = state.catalog.volumes.get(&self.volume);
        volume.is_some_and(|it| it.id == self.id || it.snapshots.values().any(|snapshot| snapshot.id == self.id))
    }
}

/// Asks a node for its attempt. The reply is an optional [`Transfer`]. The node reports the end of an attempt once.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Question {
    pub(super) subject: Subject,
    /// Starts an attempt with this delay, unless the node has one.
    pub(super) start_after: Option<Duration>,
}

impl member_calls::Call for Question {
    const TOPIC: &'static str = "backup-transfer";
    type Reply = Option<Transfer>;
}

type Progress = Result<Transfer, Error>;
type Attempts = Vec<(Subject, watch::Receiver<Progress>)>;

/// The attempts of this node that run, or whose end has not been reported.
#[derive(Debug)]
pub(crate) struct Transfers {
    attempts: Mutex<Attempts>,
    /// The uploads of one volume take turns, so that they form one chain.
    volume_turns: Turns,
    uploads: Semaphore,
    restores: Semaphore,
}

impl Default for Transfers {
    fn default() -> Self {
        let [uploads, restores] = [RUNNING_MAX; 2].map(Semaphore::new);
        Self { attempts: Mutex::default(), volume_turns: Turns::default(), uploads, restores }
    }
}

impl Transfers {
    fn attempts(&self) -> MutexGuard<'_, Attempts> {
        self.attempts.lock()
    }
}

fn has_ended(progress: &Progress) -> bool {
    !progress.as_ref().is_ok_and(|it| !it.is_complete)
}

pub(crate) async fn serve(node: &Arc<Node>, question: Question) -> Result<Option<Transfer>, Error> {
    if let Some(delay) = question.start_after {
        start(node, question.subject, delay);
        return Ok(Some(Transfer::default()));
    }
    let found = node.backup_transfers.attempts().iter().find(|it| it.0 == question.subject).map(|it| it.1.clone());
    let Some(mut progress) = found else { return Ok(None) };
    if timeout(REPLY_WAIT, progress.wait_for(has_ended)).await.is_ok() {
        node.backup_transfers.attempts().retain(|it| !it.1.same_channel(&progress));
    }
    progress.current().map(Some)
}

fn start(node: &Arc<Node>, subject: Subject, delay: Duration) {
    let state = node.try_manager().map(|it| it.consensus().latest());
    let mut attempts = node.backup_transfers.attempts();
    attempts.retain(|(subject, it)| !has_ended(&it.current()) || state.as_ref().is_some_and(|it| subject.exists(it)));
    if attempts.iter().any(|it| it.0 == subject) {
        return;
    }
    let node = Arc::clone(node);
    let (progress, receiver) = watch::channel(Ok(Transfer::default()));
    attempts.push((subject.clone(), receiver));
    spawn(async move {
        sleep(delay).await;
        let result = run(&node, &subject, &progress).await;
        let _ = progress.send(result.map(|()| build!(Transfer { is_complete: true, percent: 100 })));
    });
}

async fn run(node: &Node, subject: &Subject, progress: &watch::Sender<Progress>) -> Result<(), Error> {
    let manager = membership::manager(node).await?;
    manager.caught_up_state().await?;
    let mut states = manager.consensus().state();
    snapshots::update_exports(&manager, node.name(), &subject.volume).await;
    // The manager must be able to stop meanwhile, which ends the transfer.
    drop(manager);
    let (sender, mut responses) = mpsc::channel(LINES_MAX);
    let report = async {
        while let Some(response) = responses.recv().await {
            match response {
                Response::Progress { percent: Some(percent), .. } => {
                    _ = progress.send(Ok(build!(Transfer { percent: percent as u8 })))
                }
                Response::Text(line) => tracing::info!(resource = subject.volume, "{line}"),
                _ => {}
            }
        }
    };
    tokio::select! {
        result = async { tokio::join!(copy(node, subject, ReplySink::new(sender, "")), report).0 } => result,
        _ = states.wait_for(|state| !subject.exists(state)) => Err(RequestError::Interrupted.into()),
    }
}

async fn copy(node: &Node, subject: &Subject, out: ReplySink) -> Result<(), Error> {
    let transfers = &node.backup_transfers;
    let _turn = transfers.volume_turns.take(&format!("{}/{}", subject.target, subject.volume)).await;
    let _place = if subject.is_restore { &transfers.restores } else { &transfers.uploads }.acquire().await;
    let target = Target::load(&subject.target).await?;
    let task = match subject.is_restore {
        true => Task::Restore(NewVolume { name: subject.volume.clone(), id: subject.id, identity: target.identity() }),
        false => Task::Upload,
    };
    let finished = backups::take(node, &target.job(task, Some(&subject.backup))?, &out).await;
    finished.map(drop).map_err(|error| Error::new(error.to_string()))
}
