//! The entry point of the management API, for the admin socket and for HTTP.

use std::pin::Pin;
use std::sync::Arc;

use shimai_api::view::VolumeView;
use shimai_api::{ApiError, Change, ErrorKind, Id, Reply, Request, Warning};
use shimai_model::Error;
use shimai_watch::storage_view::api_error;

use super::{membership, storage_commands, views};
use crate::host::reply_sink::ReplySink;
use crate::monitoring::cluster_advice;
use crate::node::Node;
use crate::storage::{backup_jobs, backup_targets, forward};

/// The sender of a request, as its transport has authenticated it.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// The name in the list of operations and in the timeline.
    pub(crate) name: String,
    /// Whether the request came through the admin socket, whose clients may read secrets.
    pub(crate) is_local: bool,
}

impl Caller {
    /// A client of the admin socket.
    pub(crate) fn local(node: &Node, uid: u32) -> Self {
        let user = if uid == 0 { "root".to_owned() } else { format!("uid-{uid}") };
        Self { name: format!("{user}@{}", node.name()), is_local: true }
    }
}

/// The error of a request, with the facts that the API reports beside it.
#[derive(Debug)]
pub(crate) struct FailedRequest {
    pub(super) error: Error,
    /// The operation that the request had started or joined.
    pub(super) operation: Option<Id>,
    /// The warnings for which the request was refused, and which `force` accepts.
    pub(super) harms: Vec<Warning>,
}

impl From<Error> for FailedRequest {
    fn from(error: Error) -> Self {
        Self { error, operation: None, harms: Vec::new() }
    }
}

impl From<FailedRequest> for ApiError {
    fn from(failed: FailedRequest) -> Self {
        let mut error = api_error(failed.error);
        error.operation = failed.operation;
        error.harms = failed.harms.into_iter().map(Into::into).collect();
        error
    }
}

/// Answers a request. Dropping the future ends only the wait: a change that is in the cluster log continues.
///
/// The future is boxed, so that each transport does not contain all handlers.
pub(crate) fn call<'a>(
    node: &'a Arc<Node>,
    caller: &'a Caller,
    request: Request,
    progress: &'a Arc<ReplySink>,
) -> Pin<Box<dyn Future<Output = Result<Reply, FailedRequest>> + Send + 'a>> {
    Box::pin(async move {
        let mut reply = match request {
            Request::Definition(_)
            | Request::PrepareRestore(_)
            | Request::ForwardBackup(_)
            | Request::BackupTarget(_)
            | Request::Membership(_)
            | Request::JoinToken(_)
            | Request::ControllersHeartbeat
                if !caller.is_local =>
            {
                return Err(Error::of(ErrorKind::Denied, "this request is accepted only on the admin socket").into());
            }
            Request::Change { action, options } => {
                let result = storage_commands::perform(node, caller, &action, options, progress).await;
                Reply::Change(Box::new(with_reviewed_advice(node, result).await?))
            }
            Request::PrepareRestore(check) => {
                let result = storage_commands::prepare_restore(node, &check).await.map_err(FailedRequest::from);
                Reply::Change(Box::new(with_reviewed_advice(node, result).await?))
            }
            Request::ForwardBackup(job) => Reply::Change(Box::new(forward::take_backup(node, job, progress).await?)),
            Request::BackupTarget(request) => backup_targets::perform(node, request).await?,
            Request::VolumeBackups(query) => Reply::VolumeBackups(backup_jobs::listing::answer(node, query).await?),
            Request::BackupJobs(name) => Reply::BackupJobs(backup_jobs::view(node, &name).await?),
            Request::Membership(change) => Reply::Change(Box::new(membership::perform(node, caller, change).await?)),
            Request::JoinToken(name) => Reply::JoinToken(membership::join_token(node, name).await?),
            Request::ControllersHeartbeat => {
                node.health.controllers.record();
                Reply::Change(Box::default())
            }
            query => views::answer(node, &query, progress).await?,
        };
        if !caller.is_local {
            hide_handlers(&mut reply);
        }
        Ok(reply)
    })
}

async fn with_reviewed_advice(node: &Node, mut result: Result<Change, FailedRequest>) -> Result<Change, FailedRequest> {
    if let Err(FailedRequest { error, .. }) = &mut result {
        cluster_advice::review_refusal(node, error).await;
    }
    result
}

/// A handler is a command line, which can contain a password.
fn hide_handlers(reply: &mut Reply) {
    let volumes: &mut [VolumeView] = match reply {
        Reply::Change(change) => change.volume.as_mut_slice(),
        Reply::Volumes(list) => &mut list.items,
        Reply::Storage(view) => &mut view.volumes,
        _ => return,
    };
    for volume in volumes {
        volume.options.retain(|name, _| !name.starts_with("handlers."));
    }
}
