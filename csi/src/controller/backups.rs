//! Snapshots that are kept in a backup target.
//!
//! ```text
//! take a snapshot ─▶ report its time ─▶ a node uploads it ─▶ delete the snapshot ─▶ ready to use
//! ```
//!
//! Invariant: from the capture until its deletion, a backup has its snapshot or is in the target. A repetition looks at the two
//! in that order, so it never reports a second instant.

use std::time::Duration;

use shimai_api::ErrorKind;
use shimai_api::backup_target::{StoredBackup, TargetTask};
use shimai_api::view::VolumeView;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::snapshots::describe;
use crate::Driver;
use crate::backup_handle::BackupHandle;
use crate::crash_point::crash_point;
use crate::daemon::{status, with_code};
use crate::proto::csi::Snapshot;
use crate::request::signed;

/// How long CreateVolume waits for a restore. It holds the volume's lock, which a deletion needs too.
const RESTORE_WAIT: Duration = Duration::from_secs(20);

impl Driver {
    /// The backup, if it has been uploaded and its snapshot is gone.
    pub(super) async fn finished_backup(&self, handle: &BackupHandle) -> Result<Option<Snapshot>, Status> {
        if self.local_snapshot(&handle.source.volume, &handle.source.snapshot).await?.is_some() {
            return Ok(None);
        }
        Ok(self.find_backup(handle).await?.map(|it| describe_stored(handle, &it)))
    }

    /// Continues the upload of a backup, and returns its state. Only `DataLoss` is an error that a repetition cannot solve.
    pub(super) async fn advance_backup(&self, handle: &BackupHandle) -> Result<Option<Snapshot>, Status> {
        let source = &handle.source;
        let has_snapshot = match self.daemon().transfer(&handle.target, TargetTask::Upload(source.clone())).await {
            Ok(transfer) if transfer.is_complete => true,
            Ok(_) => {
                let snapshot = self.local_snapshot(&source.volume, &source.snapshot).await?;
                return Ok(Some(describe(
                    &snapshot.ok_or_else(|| Status::aborted("the backup has changed; try again"))?,
                )));
            }
            Err(error) if error.kind == ErrorKind::NotFound => false,
            Err(error) => return Err(with_code(Code::Unavailable, error)),
        };
        let temporary =
            |error: Status| if error.code() == Code::DataLoss { error } else { Status::unavailable(error.message()) };
        let Some(stored) = self.find_backup(handle).await.map_err(temporary)? else { return Ok(None) };
        if has_snapshot {
            self.delete_local_snapshot(&source.volume, &source.snapshot).await.map_err(temporary)?;
            crash_point("backup:uploaded");
        }
        Ok(Some(describe_stored(handle, &stored)))
    }

    /// Deleting the snapshot first ends a running upload.
    pub(super) async fn delete_backup(&self, BackupHandle { target, source }: BackupHandle) -> Result<(), Status> {
        self.delete_local_snapshot(&source.volume, &source.snapshot).await?;
        self.daemon().backups(&target, TargetTask::Delete(source)).await.map(drop).map_err(status)
    }

    pub(super) async fn backup_size(&self, handle: &BackupHandle) -> Result<u64, Status> {
        let missing = || {
            Status::not_found(format!(
                "{handle} does not exist or is not ready; run `shimai-csi backups {} --all`",
                handle.target
            ))
        };
        Ok(self.find_backup(handle).await?.ok_or_else(missing)?.size)
    }

    /// Fills a new volume. Every error is `Aborted`, because the caller must know that the volume exists.
    pub(super) async fn restore(&self, handle: &BackupHandle, volume: &VolumeView) -> Result<(), Status> {
        let task = TargetTask::Restore { backup: handle.source.clone(), into: volume.id.unwrap_or_default() };
        let deadline = Instant::now() + RESTORE_WAIT;
        loop {
            let transfer = self.daemon().transfer(&handle.target, task.clone()).await;
            let transfer = transfer.map_err(|error| with_code(Code::Aborted, error))?;
            if transfer.is_complete {
                return Ok(());
            } else if Instant::now() >= deadline {
                // Each new text is another event.
                let name = &volume.name;
                let percent = transfer.percent / 10 * 10;
                return Err(Status::aborted(format!(
                    "{name} is still being restored from its backup: {percent} % done"
                )));
            }
        }
    }

    async fn find_backup(&self, handle: &BackupHandle) -> Result<Option<StoredBackup>, Status> {
        let found = self.daemon().backups(&handle.target, TargetTask::Find(handle.source.clone())).await;
        match found.map_err(status)?.pop() {
            Some(StoredBackup { problem: Some(why), .. }) => {
                Err(Status::data_loss(format!("{handle} cannot be restored; choose another backup: {why}")))
            }
            found => Ok(found),
        }
    }
}

fn describe_stored(handle: &BackupHandle, stored: &StoredBackup) -> Snapshot {
    Snapshot {
        size_bytes: signed(stored.size),
        snapshot_id: handle.to_string(),
        source_volume_id: handle.source.volume.clone(),
        creation_time: Some(prost_types::Timestamp { seconds: signed(stored.at), nanos: 0 }),
        ready_to_use: true,
    }
}
