//! One run of a backup schedule: takes the backup, checks it when that is due, and replaces a damaged chain.

use shimai_backup::Job;
use shimai_cluster::catalog::{self, Schedule};
use shimai_model::Error;

use crate::host::error::RequestError;
use crate::host::membership;
use crate::host::reply_sink::ReplySink;
use crate::storage::backups::{self, BackupError};
use crate::storage::node::Node;
use crate::storage::snapshots;

/// Takes a scheduled backup, and returns its summary. Sets `is_intact` if a check has reached a verdict on the newest chain.
pub(super) async fn run(
    node: &Node,
    volume: &str,
    schedule: &Schedule,
    is_intact: &mut Option<bool>,
) -> Result<String, RequestError> {
    let job = Job {
        resource: volume.to_owned(),
        directory: schedule.directory.clone().unwrap_or_default().into(),
        keep: schedule.keep,
        recipients: schedule.recipients.clone(),
        snapshot: source_snapshot(node, volume, schedule).await?,
        stall_seconds: schedule.stall_seconds,
        waits: true,
        interval_seconds: Some(schedule.every_seconds),
        is_scheduled: true,
        ..Job::default()
    };
    let taken = perform(node, &job).await;
    if !catalog::is_check_due(schedule) || !matches!(taken, Ok(_) | Err(BackupError::Retention(_))) {
        return Ok(taken?);
    }
    let check = Job { is_check: true, ..job.clone() };
    let message = match perform(node, &check).await {
        Ok(verdict) => {
            *is_intact = Some(true);
            return Ok([taken?, verdict].join("; "));
        }
        Err(BackupError::Damaged(cause)) => {
            // Nothing is deleted from storage that has just lost data.
            let full = Job { is_full: true, keep: None, ..job };
            let replaced = async {
                perform(node, &full).await?;
                perform(node, &check).await
            };
            let replaced = replaced.await;
            *is_intact = Some(replaced.is_ok());
            match replaced {
                Ok(_) => {
                    format!("the check has found damage, so a new full backup was taken; check the storage: {cause}")
                }
                Err(error) => {
                    format!("the check has found damage ({cause}), and a new full backup has failed: {error}")
                }
            }
        }
        Err(error) => format!("the backup is complete, but the check could not read it: {error}"),
    };
    let messages = Vec::from_iter([message].into_iter().chain(taken.err().map(|error| error.to_string())));
    Err(Error::new(messages.join("; ")).into())
}

async fn perform(node: &Node, job: &Job) -> Result<String, BackupError> {
    Ok(backups::take(node, job, &ReplySink::discarding()).await?.summary.join("; "))
}

/// The name of the snapshot that a claimed backup reads, once this node exports it.
async fn source_snapshot(node: &Node, volume: &str, schedule: &Schedule) -> Result<Option<String>, RequestError> {
    let Some(source) = &schedule.from_snapshot else { return Ok(None) };
    let manager = membership::manager(node).await?;
    snapshots::update_exports(&manager, node.name(), volume).await;
    let state = manager.consensus().latest();
    let found = state.catalog.volume(volume)?.snapshots.iter().find(|(_, it)| Some(it.id) == schedule.snapshot_id);
    let missing =
        || Error::new(format!("the snapshot schedule {source}, or its newest snapshot of {volume}, was deleted"));
    Ok(Some(found.ok_or_else(missing)?.0.clone()))
}
