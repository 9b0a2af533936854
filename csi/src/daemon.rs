//! The client for the admin socket of this node's daemon, and the gRPC codes of its errors.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shimai_api::backup_target::{StoredBackup, TargetRequest, TargetTask, Transfer};
use shimai_api::membership::RemoveNode;
use shimai_api::view::{ClusterView, PoolView, StorageView, VolumeState, VolumeView};
use shimai_api::{
    Action, ApiError, Change, ChangeOptions, Client, ErrorKind, LostData, Membership, Reply, Request, Selection, Watch,
    build,
};
use tokio::net::UnixStream;
use tonic::{Code, Status};

/// The timeout of a query. The slowest one waits 10 s for a pool that hangs.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// The client for a daemon. Each request has its own connection and a timeout.
#[derive(Clone, Debug)]
pub struct Daemon {
    socket: PathBuf,
    timeout: Duration,
}

impl Daemon {
    /// Creates the client for the daemon with this run directory.
    #[must_use]
    pub fn new(run_dir: &Path, timeout: Duration) -> Self {
        Self { socket: run_dir.join("control.sock"), timeout }
    }

    /// Sends a request, and waits for its reply.
    ///
    /// # Errors
    /// The daemon does not run, does not reply in time, or replies with an error.
    pub async fn call(&self, request: Request) -> Result<Reply, ApiError> {
        self.call_within(request, self.timeout).await
    }

    /// All pools and volumes.
    ///
    /// # Errors
    /// The daemon does not reply, or has no quorum.
    pub async fn storage(&self) -> Result<StorageView, Status> {
        match self.query(Request::Watch(Watch::default())).await? {
            Reply::Storage(view) => (!view.is_stale).then_some(view).ok_or_else(no_quorum),
            _ => Err(unexpected_reply()),
        }
    }

    /// The members and the attachments.
    ///
    /// # Errors
    /// The daemon does not reply, or has no quorum.
    pub async fn cluster(&self) -> Result<ClusterView, Status> {
        match self.query(Request::Cluster(Watch::default())).await? {
            Reply::Cluster(view) => view.has_quorum.then_some(*view).ok_or_else(no_quorum),
            _ => Err(unexpected_reply()),
        }
    }

    /// All pools, with their usage on each node.
    pub(crate) async fn pools(&self) -> Result<Vec<PoolView>, Status> {
        match self.query(Request::Pools(Selection::default())).await? {
            Reply::Pools(list) => (!list.is_stale).then_some(list.items).ok_or_else(no_quorum),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) async fn volume(&self, name: &str) -> Result<VolumeView, Status> {
        let found = self.storage().await?.volumes.into_iter().find(|it| it.name == name && !is_deleted(it));
        found.ok_or_else(|| Status::not_found(format!("there is no volume {name:?}; run `shimai volume list`")))
    }

    pub(crate) async fn change(&self, action: Action, options: ChangeOptions) -> Result<Change, ApiError> {
        match self.call(Request::change(action, options)).await? {
            Reply::Change(change) => Ok(*change),
            _ => Err(ApiError::new(ErrorKind::OutcomeUnknown, unexpected_reply().message())),
        }
    }

    /// Asks by a dry run which data the cluster would lose with `node`, if the `absent` members do not count.
    ///
    /// Returns `None` if the daemon refuses the removal, as it does for the last member.
    pub(crate) async fn lost_with(&self, node: &str, absent: Vec<String>) -> Result<Option<Vec<LostData>>, ApiError> {
        // Only the data matters here, and without `force` a service or an attachment would refuse the removal.
        let removal = build!(RemoveNode { node: node.into(), force: true, dry_run: true, absent });
        match self.call(Request::Membership(Membership::Remove(removal))).await {
            Ok(Reply::Change(change)) if change.dry_run => Ok(Some(change.lost)),
            Ok(_) => Err(ApiError::new(ErrorKind::OutcomeUnknown, unexpected_reply().message())),
            Err(error) if matches!(error.kind, ErrorKind::Invalid | ErrorKind::Refused) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists, finds or deletes the backups in a target.
    pub(crate) async fn backups(&self, target: &str, task: TargetTask) -> Result<Vec<StoredBackup>, ApiError> {
        match self.call(Request::BackupTarget(build!(TargetRequest { target: target.into(), task }))).await? {
            Reply::Backups(found) => Ok(found),
            _ => Err(ApiError::new(ErrorKind::OutcomeUnknown, unexpected_reply().message())),
        }
    }

    /// Starts an upload or a restore, or waits a moment for the running one.
    pub(crate) async fn transfer(&self, target: &str, task: TargetTask) -> Result<Transfer, ApiError> {
        match self.call(Request::BackupTarget(build!(TargetRequest { target: target.into(), task }))).await? {
            Reply::Transfer(transfer) => Ok(transfer),
            _ => Err(ApiError::new(ErrorKind::OutcomeUnknown, unexpected_reply().message())),
        }
    }

    pub(crate) async fn query(&self, request: Request) -> Result<Reply, Status> {
        // These queries name no object, so an error means that the daemon is not ready.
        let reply = self.call_within(request, QUERY_TIMEOUT.min(self.timeout)).await;
        reply.map_err(|error| with_code(Code::Unavailable, error))
    }

    async fn call_within(&self, request: Request, timeout: Duration) -> Result<Reply, ApiError> {
        let client = self.connect().await.map_err(|error| {
            let message = format!("cannot connect to {}: {error}; check that shimaid runs", self.socket.display());
            ApiError::new(ErrorKind::Unavailable, message)
        })?;
        let reply = tokio::task::spawn_blocking(move || client.with_timeout(Some(timeout)).call(request, &mut |_| {}));
        Ok(reply.await.map_err(|error| ApiError::new(ErrorKind::OutcomeUnknown, error.to_string()))??)
    }

    /// A blocking connect would wait for ever once the backlog of a hung daemon is full.
    async fn connect(&self) -> io::Result<Client> {
        let stream = UnixStream::connect(&self.socket).await?.into_std()?;
        stream.set_nonblocking(false)?;
        Ok(Client::new(stream))
    }
}

/// Whether a volume is listed only for its snapshots.
pub(crate) fn is_deleted(volume: &VolumeView) -> bool {
    volume.state == VolumeState::SnapshotsOnly
}

/// Converts an error of the daemon by its kind.
pub(crate) fn status(error: ApiError) -> Status {
    let code = match error.kind {
        ErrorKind::Invalid => Code::InvalidArgument,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::Exists | ErrorKind::Conflict => Code::AlreadyExists,
        ErrorKind::Busy => Code::Aborted,
        ErrorKind::NoSpace => Code::ResourceExhausted,
        ErrorKind::NoQuorum | ErrorKind::Unavailable | ErrorKind::OutcomeUnknown => Code::Unavailable,
        ErrorKind::Unfinished => Code::DeadlineExceeded,
        ErrorKind::Denied => Code::PermissionDenied,
        ErrorKind::Failed => Code::Internal,
        _ => Code::FailedPrecondition,
    };
    with_code(code, error)
}

/// Converts an error of the daemon for which the specification has a special code.
pub(crate) fn with_code(code: Code, error: ApiError) -> Status {
    let next = error.next.as_deref().map(format_next).unwrap_or_default();
    Status::new(code, error.message.replace('\n', "; ") + &next)
}

/// Formats the `next` of an error. Its notes follow four spaces, and stay outside the text to paste.
fn format_next(next: &str) -> String {
    match next.split_once("    (") {
        Some((command, notes)) => format!(" (next: `shimai {command}` ({notes})"),
        None => format!(" (next: `shimai {next}`)"),
    }
}

fn no_quorum() -> Status {
    Status::unavailable("this node is in no cluster, or has no quorum; run `shimai status`")
}

fn unexpected_reply() -> Status {
    Status::internal("shimaid has sent an unexpected reply; install the same release of shimaid and shimai-csi")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_of_the_next_command_are_outside_the_backticks() {
        assert_eq!(format_next("why data"), " (next: `shimai why data`)");
        assert_eq!(format_next("why data    (on b)"), " (next: `shimai why data` (on b))");
    }
}
