//! The calls on snapshots. The daemon freezes the staged file system.

use shimai_api::action::{CreateSnapshot, DeleteSnapshot};
use shimai_api::view::SnapshotView;
use shimai_api::{Action, ChangeOptions, ErrorKind, build};
use tonic::Status;

use super::page::page;
use crate::Driver;
use crate::crash_point::crash_point;
use crate::daemon::status;
use crate::exclusion::Subject;
use crate::names::{NAME_LABEL, catalog_name, parse_snapshot_handle, snapshot_handle};
use crate::proto::csi::list_snapshots_response::Entry;
use crate::proto::csi::{CreateSnapshotRequest, ListSnapshotsRequest, ListSnapshotsResponse, Snapshot};
use crate::request::{self, Labels, signed, snapshot_labels};

impl Driver {
    /// Takes a snapshot, or returns the one that an earlier call has taken. A repetition must have the same `labels`.
    ///
    /// # Errors
    /// The volume does not exist or is busy, the name belongs to another snapshot, or a pool is full.
    pub async fn create_snapshot(
        &self,
        request: CreateSnapshotRequest,
        mut labels: Labels,
    ) -> Result<Snapshot, Status> {
        labels.insert(NAME_LABEL.into(), request::printable_name(&request.name)?);
        labels.extend(snapshot_labels(&request.parameters)?);
        let (volume, name) = (request::volume(&request.source_volume_id)?, catalog_name(&request.name));
        self.exclusively("CreateSnapshot", Subject::Snapshot(name.clone()), |driver| async move {
            // The key makes the name unique among the snapshots of all volumes.
            let options = build!(ChangeOptions { key: Some(format!("csi-snapshot:{name}")) });
            let action = Action::CreateSnapshot(build!(CreateSnapshot { volume, snapshot: name.clone(), labels }));
            let change = driver.daemon().change(action, options).await.map_err(|error| match error.kind {
                ErrorKind::Conflict => Status::already_exists(format!(
                    "the snapshot {name} exists with another source or other parameters; choose another name"
                )),
                _ => status(error),
            })?;
            crash_point("snapshot:committed");
            change
                .snapshot
                .as_ref()
                .map(describe)
                .ok_or_else(|| Status::aborted("the new snapshot was deleted; try again"))
        })
        .await
    }

    /// Deletes a snapshot if it exists.
    ///
    /// # Errors
    /// A clone is still reading the snapshot, or the cluster is unavailable.
    pub async fn delete_snapshot(&self, handle: &str) -> Result<(), Status> {
        let Some((volume, name)) = parse_snapshot_handle(request::required("snapshot_id", handle)?) else {
            return Ok(());
        };
        let action = Action::DeleteSnapshot(build!(DeleteSnapshot { volume: volume.into(), snapshot: name.into() }));
        self.exclusively("DeleteSnapshot", Subject::Snapshot(name.into()), |driver| async move {
            driver.daemon().change(action, build!(ChangeOptions { if_exists: true })).await.map(drop).map_err(status)
        })
        .await
    }

    pub(crate) async fn list_snapshots(&self, request: ListSnapshotsRequest) -> Result<ListSnapshotsResponse, Status> {
        let storage = self.daemon().storage().await?;
        let selects = |filter: &str, handle: &str| filter.is_empty() || filter == handle;
        let volumes = storage.volumes.iter().filter(|it| selects(&request.source_volume_id, &it.name));
        let all = volumes
            .flat_map(|volume| &volume.snapshots)
            .filter(|it| it.for_clone.is_none())
            .map(|it| (snapshot_handle(it), Entry { snapshot: Some(describe(it)) }))
            .filter(|(handle, _)| selects(&request.snapshot_id, handle));
        let (entries, next_token) = page(all.collect(), &request.starting_token, request.max_entries)?;
        Ok(ListSnapshotsResponse { entries, next_token })
    }
}

fn describe(snapshot: &SnapshotView) -> Snapshot {
    Snapshot {
        size_bytes: signed(snapshot.size),
        snapshot_id: snapshot_handle(snapshot),
        source_volume_id: snapshot.volume.clone(),
        creation_time: Some(prost_types::Timestamp { seconds: signed(snapshot.at), nanos: 0 }),
        ready_to_use: snapshot.is_ready,
    }
}
