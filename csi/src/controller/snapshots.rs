//! The calls on snapshots. The daemon freezes the staged file system.

use shimai_api::action::{CreateSnapshot, DeleteSnapshot};
use shimai_api::view::SnapshotView;
use shimai_api::{Action, ChangeOptions, ErrorKind, build};
use tonic::Status;

use super::page::page;
use crate::Driver;
use crate::backup_handle::{BackupHandle, TARGET_BYTES_MAX, staging_name};
use crate::crash_point::crash_point;
use crate::daemon::status;
use crate::exclusion::Subject;
use crate::names::{NAME_LABEL, TARGET_LABEL, TARGET_PARAMETER, catalog_name, parse_snapshot_handle, snapshot_handle};
use crate::proto::csi::list_snapshots_response::Entry;
use crate::proto::csi::{CreateSnapshotRequest, ListSnapshotsRequest, ListSnapshotsResponse, Snapshot};
use crate::request::{self, Labels, signed, snapshot_labels};

impl Driver {
    /// Takes a snapshot, or returns the one that an earlier call has taken. A repetition must have the same `labels`.
    /// A backup becomes ready only through repetitions.
    ///
    /// # Errors
    /// The volume does not exist or is busy, the name belongs to another snapshot, or a pool is full.
    pub async fn create_snapshot(&self, request: CreateSnapshotRequest, labels: Labels) -> Result<Snapshot, Status> {
        let snapshot = self.capture(request, labels).await?;
        if snapshot.ready_to_use {
            return Ok(snapshot);
        }
        self.advance_snapshot(&snapshot.snapshot_id).await?.ok_or_else(was_deleted)
    }

    /// Like [`Self::create_snapshot`], but starts no upload.
    pub(crate) async fn capture(&self, request: CreateSnapshotRequest, mut labels: Labels) -> Result<Snapshot, Status> {
        labels.insert(NAME_LABEL.into(), request::printable_name(&request.name)?);
        labels.extend(snapshot_labels(&request.parameters)?);
        let volume = request::volume(&request.source_volume_id)?;
        let name = catalog_name(&request.name);
        let backup = labels.get(TARGET_LABEL).map(|target| new_backup(target, &volume, &request.name)).transpose()?;
        self.exclusively("CreateSnapshot", Subject::Snapshot(name.clone()), |driver| async move {
            if let Some(handle) = &backup
                && let Some(finished) = driver.finished_backup(handle).await?
            {
                return Ok(finished);
            }
            let for_backup = backup.is_some();
            let snapshot = backup.map_or(name.clone(), |it| it.source.snapshot);
            // The key makes the name unique among the snapshots of all volumes.
            let options = build!(ChangeOptions { key: Some(format!("csi-snapshot:{name}")) });
            let action = Action::CreateSnapshot(build!(CreateSnapshot { volume, snapshot, labels, for_backup }));
            let change = driver.daemon().change(action, options).await.map_err(|error| match error.kind {
                ErrorKind::Conflict => Status::already_exists(format!(
                    "the snapshot {name} exists with another source or other parameters; choose another name"
                )),
                _ => status(error),
            })?;
            crash_point("snapshot:committed");
            change.snapshot.as_ref().map(describe).ok_or_else(was_deleted)
        })
        .await
    }

    /// The state of an existing snapshot. It continues the upload of a backup, and never captures anything.
    pub(crate) async fn advance_snapshot(&self, handle: &str) -> Result<Option<Snapshot>, Status> {
        if let Some(backup) = BackupHandle::parse(handle) {
            return self.advance_backup(&backup).await;
        }
        let Some((volume, name)) = parse_snapshot_handle(handle) else { return Ok(None) };
        Ok(self.local_snapshot(volume, name).await?.as_ref().map(describe))
    }

    pub(crate) async fn local_snapshot(&self, volume: &str, name: &str) -> Result<Option<SnapshotView>, Status> {
        let volume = self.daemon().storage().await?.volumes.into_iter().find(|it| it.name == volume);
        Ok(volume.and_then(|volume| volume.snapshots.into_iter().find(|it| it.name == name)))
    }

    /// Deletes a snapshot if it exists.
    ///
    /// # Errors
    /// A clone is still reading the snapshot, or the cluster is unavailable.
    pub async fn delete_snapshot(&self, handle: &str) -> Result<(), Status> {
        if let Some(backup) = BackupHandle::parse(handle) {
            return self.delete_backup(backup).await;
        }
        let Some((volume, name)) = parse_snapshot_handle(request::required("snapshot_id", handle)?) else {
            return Ok(());
        };
        self.delete_local_snapshot(volume, name).await
    }

    pub(super) async fn delete_local_snapshot(&self, volume: &str, name: &str) -> Result<(), Status> {
        let action = Action::DeleteSnapshot(build!(DeleteSnapshot { volume: volume.into(), snapshot: name.into() }));
        self.exclusively("DeleteSnapshot", Subject::Snapshot(name.into()), |driver| async move {
            driver.daemon().change(action, build!(ChangeOptions { if_exists: true })).await.map(drop).map_err(status)
        })
        .await
    }

    /// A backup is listed only if the request has its id.
    pub(crate) async fn list_snapshots(&self, request: ListSnapshotsRequest) -> Result<ListSnapshotsResponse, Status> {
        let storage = self.daemon().storage().await?;
        let selects = |filter: &str, handle: &str| filter.is_empty() || filter == handle;
        if let Some(backup) = BackupHandle::parse(&request.snapshot_id) {
            let found = self
                .advance_backup(&backup)
                .await?
                .filter(|it| selects(&request.source_volume_id, &it.source_volume_id));
            let entries = Vec::from_iter(found.map(|it| Entry { snapshot: Some(it) }));
            return Ok(ListSnapshotsResponse { entries, next_token: String::new() });
        }
        let volumes = storage.volumes.iter().filter(|it| selects(&request.source_volume_id, &it.name));
        let all = volumes
            .flat_map(|volume| &volume.snapshots)
            .filter(|it| it.for_clone.is_none() && !it.labels.contains_key(TARGET_LABEL))
            .map(|it| (snapshot_handle(it), Entry { snapshot: Some(describe(it)) }))
            .filter(|(handle, _)| selects(&request.snapshot_id, handle));
        let (entries, next_token) = page(all.collect(), &request.starting_token, request.max_entries)?;
        Ok(ListSnapshotsResponse { entries, next_token })
    }
}

fn new_backup(target: &str, volume: &str, name: &str) -> Result<BackupHandle, Status> {
    BackupHandle::new(target, volume, &staging_name(name)).ok_or_else(|| Status::invalid_argument(format!("the parameter {TARGET_PARAMETER} needs the name of a target, which has up to {TARGET_BYTES_MAX} letters, digits, - and _")))
}

fn was_deleted() -> Status {
    Status::aborted("the new snapshot was deleted; try again")
}

pub(super) fn describe(snapshot: &SnapshotView) -> Snapshot {
    let backup = BackupHandle::of_snapshot(snapshot);
    Snapshot {
        size_bytes: signed(snapshot.size),
        snapshot_id: backup.as_ref().map_or_else(|| snapshot_handle(snapshot), BackupHandle::to_string),
        source_volume_id: snapshot.volume.clone(),
        creation_time: Some(prost_types::Timestamp { seconds: signed(snapshot.at), nanos: 0 }),
        ready_to_use: snapshot.is_ready && backup.is_none(),
    }
}
