//! Tries the location of a backup schedule on each node with a copy, because any of them may run the backup.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_api::Warning;
use shimai_backup::Job;
use shimai_cluster::catalog::{self, Catalog, Schedule};
use shimai_manager::Manager;
use shimai_model::Error;

use crate::host::member_calls;
use crate::host::reply_sink::ReplySink;
use crate::storage::backups::{self, Finished};
use crate::storage::node::Node;

const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a trial may make no progress.
const STALL_SECONDS: u64 = 15;

/// Has a node try the job of a backup schedule.
#[derive(Serialize, Deserialize)]
pub(crate) struct TrialCall(pub(crate) Job);

impl member_calls::Call for TrialCall {
    const TOPIC: &'static str = "backup-trial";
    type Reply = Finished;
}

/// Whether a change adds an option that reads or deletes backups in a bucket. The trial of a directory always does both.
pub(crate) fn must_be_repeated(old: &Schedule, new: &Schedule) -> bool {
    let adds_keep = old.keep.is_none() && new.keep.is_some();
    let adds_checks = old.check_every_seconds.is_none() && new.check_every_seconds.is_some();
    (adds_keep || adds_checks) && new.directory.as_ref().is_some_and(|it| !it.starts_with('/'))
}

/// Fails if a node cannot use the location. Returns the warnings of the nodes, and one for each node that could not try.
pub(crate) async fn run_on_copies(
    manager: &Manager,
    volume: &str,
    directory: &str,
    schedule: &Schedule,
) -> Result<Vec<Warning>, Error> {
    let state = manager.writable_state().await?;
    check_volume_mounts(&state.catalog, volume, directory)?;
    let keep = schedule.keep;
    let has_checks = schedule.check_every_seconds.is_some();
    let mut job = Job { resource: volume.into(), directory: directory.into(), keep, has_checks, ..Job::default() };
    let mut warnings = Vec::new();
    let mut mounts = Vec::new();
    let mut lines = BTreeSet::new();
    for node in state.catalog.volume(volume)?.copies.keys() {
        if !catalog::is_online(&state, node) {
            warnings.push(Warning::BackupLocationUntried { node: node.clone() });
            continue;
        }
        let Finished { summary, mount_point, .. } = run_on(manager, node, &job).await?;
        lines.extend(summary);
        mounts.extend(mount_point.map(|path| (node, path)));
    }
    job.expected_mounts = mounts.iter().map(|(_, path)| path.clone()).collect();
    for (node, own) in mounts {
        if job.expected_mounts.iter().any(|other| !own.starts_with(other)) {
            run_on(manager, node, &job).await?;
        }
    }
    warnings.extend(lines.into_iter().map(|line| Warning::BackupTrial { line }));
    Ok(warnings)
}

async fn run_on(manager: &Manager, node: &str, job: &Job) -> Result<Finished, Error> {
    let reply = member_calls::ask(manager, node, &TrialCall(job.clone()), CALL_TIMEOUT).await;
    let volume = &job.resource;
    reply.map_err(|why| {
        Error::new(format!("cannot schedule backups of {volume} on {node}: {why}")).with_kind(why.kind())
    })
}

pub(crate) fn check_volume_mounts(catalog: &Catalog, volume: &str, directory: &str) -> Result<(), Error> {
    let is_above = |mount: &catalog::Mount| Path::new(directory).starts_with(&mount.directory);
    match catalog.volumes.iter().find(|(_, it)| it.mount.as_ref().is_some_and(is_above)) {
        Some((other, _)) if other == volume => {
            Err(Error::usage(format!("{directory} is on {volume} itself; choose a directory on another disk")))
        }
        Some((other, record)) if record.hosts().count() > 1 || catalog.volume(volume)?.copies.len() > 1 => {
            Err(Error::usage(format!(
                "{directory} is on the volume {other}, which only its Primary mounts; choose a directory that each node with a copy of {volume} always has"
            )))
        }
        _ => Ok(()),
    }
}

/// This node's reply to [`TrialCall`].
pub(crate) async fn run_here(node: &Node, job: Job) -> Result<Finished, Error> {
    let job = Job { is_trial: true, stall_seconds: Some(STALL_SECONDS), ..job };
    let finished = backups::take(node, &job, &ReplySink::discarding()).await;
    finished.map_err(|error| Error::new(error.to_string()).with_kind(error.kind()))
}

#[cfg(test)]
mod tests {
    use shimai_cluster::catalog::JobKind;

    use super::*;

    #[test]
    fn trial_of_a_bucket_is_repeated_when_keep_or_checks_are_added() {
        for (location, is_bucket) in [("s3://vault", true), ("/backups", false)] {
            let old = catalog::new_schedule(JobKind::Backup, 60, None, Some(location.into())).unwrap();
            for options in [(Some(7), None), (None, Some(600))] {
                let mut new = old.clone();
                (new.keep, new.check_every_seconds) = options;
                assert_eq!(must_be_repeated(&old, &new), is_bucket);
                assert!(!must_be_repeated(&new, &new));
            }
        }
    }
}
