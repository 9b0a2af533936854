//! Finds out whether the copies of a volume still need the disk of a replaced or removed one.
//!
//! It can have the only intact version of a block. Damage on the remaining copy often shows only when it is read:
//! by the resync of the disk's replacement, or else on request (`copy_reads`).

use std::path::Path;
use std::{fs, io};

use shimai_api::view::ChecksumView;
use shimai_cluster::catalog::{Disk, Volume};
use shimai_io::files;

use super::copy_reads::CopyRead;
use super::reconciler::VolumeTask;
use super::steps::Unfinished;
use super::{VolumeError, blocking};
use crate::host::{member_calls, volume_files};
use crate::storage::probe::{CALL_TIMEOUT, probe};

/// Whether the checksums of the copies on `nodes` have found damage, for which `disk` must stay.
pub(super) async fn is_needed(
    task: &VolumeTask,
    (name, volume): (&str, &Volume),
    nodes: &[&str],
    disk: &Disk,
) -> Result<bool, Unfinished> {
    let manager = task.manager()?;
    let mut found = Vec::new();
    for node in nodes {
        let copy = probe(&manager, node, name).await.ok().filter(|copy| copy.has_disk).ok_or(Unfinished::Waiting)?;
        found.push(copy.checksums.unwrap_or_default());
    }
    drop(manager);
    Ok(record(task, disk, if volume.has_checksums() { found } else { Vec::new() }).await?)
}

/// Has `node` read its copy, and returns whether that has finished.
pub(super) async fn read_copy(task: &VolumeTask, name: &str, node: &str, disk: &Disk) -> Result<bool, VolumeError> {
    let manager = task.manager()?;
    let question = CopyRead { volume: name.into(), discarded: disk.id };
    let reply = member_calls::ask(&manager, node, &question, CALL_TIMEOUT).await;
    reply.map_err(|why| VolumeError::CopyUnread { path: disk.path.clone(), node: node.into(), why: Box::new(why) })
}

/// Removes what this node has recorded about a disk that is gone.
pub(super) async fn forget(task: &VolumeTask, disk: &Disk) -> Result<(), VolumeError> {
    record(task, disk, Vec::new()).await.map(drop)
}

async fn record(task: &VolumeTask, disk: &Disk, findings: Vec<ChecksumView>) -> Result<bool, VolumeError> {
    let marker = volume_files::path(task.node.state_dir(), &task.name, &format!("{}.needed", disk.id));
    blocking(move || update_marker(&marker, &findings).map_err(|error| VolumeError::Write { path: marker, error }))
        .await
}

/// Returns whether the disk is needed. The marker has the time of the last scrub after which a copy had bad blocks.
///
/// A copy does not list all its bad blocks at once after a restart, so only a later scrub shows that they are gone.
fn update_marker(marker: &Path, findings: &[ChecksumView]) -> io::Result<bool> {
    let recorded = match fs::read_to_string(marker) {
        Ok(text) => Some(text.parse::<u64>().unwrap_or(0)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    let last_scrub = findings.iter().filter_map(|it| it.last_scrub).max().unwrap_or(0);
    if findings.iter().any(|it| it.bad_blocks > 0) {
        if recorded < Some(last_scrub) {
            files::replace(marker, last_scrub.to_string().as_bytes())?;
        }
        return Ok(true);
    }
    match recorded {
        Some(recorded) if findings.iter().any(|it| it.last_scrub <= Some(recorded)) => Ok(true),
        Some(_) => fs::remove_file(marker).map(|()| false),
        None => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use shimai_api::build;

    use super::*;

    #[test]
    fn disk_is_needed_from_the_first_bad_block_until_a_later_scrub_finds_none() {
        let dir = tempfile::tempdir().unwrap();
        let marker = dir.path().join("marker");
        for (bad_blocks, at, is_needed) in
            [(0, 5, false), (1, 5, true), (0, 5, true), (1, 6, true), (0, 6, true), (0, 7, false)]
        {
            let findings = [build!(ChecksumView { bad_blocks, last_scrub: Some(at) })];
            assert_eq!(
                (update_marker(&marker, &findings).unwrap(), marker.try_exists().unwrap()),
                (is_needed, is_needed)
            );
        }
        fs::write(&marker, "7").unwrap();
        assert!(!update_marker(&marker, &[]).unwrap(), "the volume was deleted");
    }
}
