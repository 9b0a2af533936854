//! Sends a request to a daemon of release 0.2.0, which runs until it is restarted after a package upgrade.

use std::path::Path;
use std::time::Duration;

use shimai_api::{
    self as api, ApiError, Change, ChangeOptions, Described, ErrorKind, Note, Progress, Reply, Request, build,
};
use shimai_api_conversion::command_of;
use shimai_cluster::catalog::{STORAGE_COMMAND, StorageCommand, VolumeCommand};
use shimai_control::Response;
use shimai_watch::storage_query;

use crate::client::{manager_request, send_request};

/// Sends the released form of a request, if it has one. The reply to a change has only its sentences.
pub(super) fn call(
    socket: &Path,
    request: &Request,
    timeout: Option<Duration>,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<Reply, ApiError> {
    let command = match request {
        Request::Change { action, options } if *options == ChangeOptions::default() => command_of(action),
        Request::Definition(name) => Some(StorageCommand::Volume(VolumeCommand::Dump { name: name.clone() })),
        Request::Pools(_) | Request::Volumes(_) => Some(StorageCommand::Show { with_usage: true }),
        Request::Snapshots(_) | Request::Schedules(_) | Request::Watch(_) => {
            Some(StorageCommand::Show { with_usage: false })
        }
        _ => None,
    };
    let parts = send(socket, &command.ok_or(api::ClientError::OldDaemon)?, timeout, on_progress)?;
    match request {
        Request::Change { .. } => {
            let note = |message| {
                let mut note = Described::from(Note::Unknown);
                note.message = message;
                note
            };
            Ok(Reply::Change(Box::new(build!(Change { changed: true, notes: parts.into_iter().map(note).collect() }))))
        }
        Request::Definition(_) => Ok(Reply::Definition(parts.concat())),
        _ => storage_query::answer(&serde_json::from_str(&parts.concat()).map_err(api::ClientError::Decode)?, request),
    }
}

/// Sends a command, and returns the texts of its reply.
pub(super) fn send(
    socket: &Path,
    command: &StorageCommand,
    timeout: Option<Duration>,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<Vec<String>, ApiError> {
    let request = manager_request([STORAGE_COMMAND, &serde_json::to_string(command).expect("a command has no maps")]);
    let mut replies =
        send_request(socket, request, timeout).map_err(|it| ApiError::new(ErrorKind::Unavailable, it.to_string()))?;
    let mut parts = Vec::new();
    while let Some(response) =
        replies.next_response().map_err(|it| ApiError::new(ErrorKind::OutcomeUnknown, it.to_string()))?
    {
        match response {
            Response::Text(part) => parts.push(part),
            Response::Progress { sentence, percent, .. } => {
                on_progress(build!(Progress { activity: sentence, percent }))
            }
            Response::Refused { exit, sentence, next, .. } | Response::Failed { exit, sentence, next, .. } => {
                let is_usage = exit == i32::from(ErrorKind::Invalid.exit_code());
                let mut error = ApiError::new(if is_usage { ErrorKind::Invalid } else { ErrorKind::Refused }, sentence);
                error.next = next;
                return Err(error);
            }
            _ => {}
        }
    }
    Ok(parts)
}
