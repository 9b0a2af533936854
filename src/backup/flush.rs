//! Creates the checkpoint of a backup so that it has all files of the cluster's mount.

use anyhow::{Context, Result};
use shimai_client::admin::send_request;
use shimai_control::Response;
use shimai_control::backup::{BackupRequest, FlushedCheckpoint};
use shimai_control::checkpoint::CheckpointStatus;
use shimai_control::private_request::PrivateRequest;

use super::{Daemon, Job, Output, activity};

pub(super) fn create_checkpoint(
    daemon: &Daemon,
    job: &Job,
    since: Option<String>,
    report: &dyn Fn(Output),
) -> Result<CheckpointStatus> {
    let name = &job.resource;
    let request = BackupRequest::Checkpoint { resource: name.clone(), since, waits: job.waits };
    let mut replies = send_request(&daemon.socket, PrivateRequest::PrepareBackup(request).encode(), None)?;
    let mut json = String::new();
    while let Some(response) = replies.next_response()? {
        activity::record();
        match (response.complaint(), response) {
            (Some(complaint), _) => anyhow::bail!(complaint),
            (None, Response::Text(text)) => json.push_str(&text),
            (None, _) => {}
        }
    }
    let FlushedCheckpoint { created, flush_error } =
        serde_json::from_str(&json).context("cannot decode shimaid's reply")?;
    if let Some(why) = flush_error {
        report(Output::Summary(format!(
            "{name}: the backup may lack the latest files, because the mount was not flushed: {why}"
        )));
    }
    created.context("the checkpoint no longer exists")
}
