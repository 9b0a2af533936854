//! CreateVolume.
//!
//! A repetition may have another range of sizes and another topology, so it cannot use an idempotency key. Instead the volume
//! has a label with a fingerprint of the fields that must be equal.

use shimai_api::action::{CreateVolume, SnapshotName};
use shimai_api::view::{StorageView, VolumeState, VolumeView};
use shimai_api::{Action, ApiError, ChangeOptions, ErrorKind, build};
use tonic::{Code, Status};

use super::volumes::describe;
use crate::Driver;
use crate::backup_handle::BackupHandle;
use crate::crash_point::crash_point;
use crate::daemon::{status, with_code};
use crate::exclusion::Subject;
use crate::names::{NAME_LABEL, NODE_TOPOLOGY_KEY, REQUEST_LABEL, catalog_name, fingerprint, parse_snapshot_handle};
use crate::proto::csi::volume_content_source::Type;
use crate::proto::csi::{CreateVolumeRequest, TopologyRequirement, Volume, VolumeContentSource};
use crate::request::{self, Access, Capability, Labels, Parameters, SizeRange, quoted};

/// The size of a blank volume whose request has no lower bound.
const BYTES_DEFAULT: u64 = 1 << 30;

impl Driver {
    /// Creates a volume, or returns the one that an earlier call has created. A repetition may have other `labels`.
    ///
    /// # Errors
    /// The request is invalid, its name belongs to another volume, or the cluster cannot place the copies.
    pub async fn create_volume(&self, request: CreateVolumeRequest, labels: Labels) -> Result<Volume, Status> {
        let new = NewVolume::parse(&request, labels)?;
        self.exclusively("CreateVolume", Subject::Volume(new.action.name.clone()), |driver| async move {
            let volume = driver.find_or_create(&new).await?;
            crash_point("create:committed");
            if let Some(backup) = &new.backup {
                driver.restore(backup, &volume).await?;
            }
            Ok(Volume { content_source: request.volume_content_source, ..describe(&volume) })
        })
        .await
    }

    async fn find_or_create(&self, new: &NewVolume) -> Result<VolumeView, Status> {
        let storage = self.daemon().storage().await?;
        let mut action = new.action.clone();
        action.size = match find(&storage, &action.name) {
            // The daemon still gets the request, and replies when the volume is complete.
            Some(existing) => new.check_matches(existing).map(|()| Some(existing.size))?,
            None => {
                new.check_pool(&storage)?;
                match &new.backup {
                    Some(backup) => Some(new.range.choose(self.backup_size(backup).await?, 0)?),
                    None => new.size(&storage)?,
                }
            }
        };
        let options = build!(ChangeOptions { if_not_exists: true });
        let volume = match self.daemon().change(Action::CreateVolume(action), options).await {
            Ok(change) => change.volume.ok_or_else(|| Status::aborted("the new volume was deleted; try again"))?,
            Err(error) => return Err(self.creation_error(new, error).await),
        };
        new.check_matches(&volume).map(|()| volume)
    }

    /// After most codes a caller assumes that there is no volume, and would never delete it.
    async fn creation_error(&self, new: &NewVolume, error: ApiError) -> Status {
        let name = &new.action.name;
        let storage = self.daemon().storage().await;
        let is_absent = storage.is_ok_and(|it| find(&it, name).is_none() && !is_pending_clone(&it, name));
        if is_absent || error.kind == ErrorKind::Conflict { status(error) } else { with_code(Code::Aborted, error) }
    }
}

/// A valid request.
struct NewVolume {
    /// The request to the daemon, without the size.
    action: CreateVolume,
    backup: Option<BackupHandle>,
    range: SizeRange,
    least_bytes: u64,
}

impl NewVolume {
    fn parse(request: &CreateVolumeRequest, labels: Labels) -> Result<Self, Status> {
        let name = request::printable_name(&request.name)?;
        let capabilities = Capability::parse_all(&request.volume_capabilities)?;
        let parameters = Parameters::parse(&request.parameters)?;
        let range = SizeRange::parse(request.capacity_range)?;
        parameters.check_allows(&capabilities)?;
        let mut action = build!(CreateVolume {
            name: catalog_name(&request.name),
            pool: parameters.pool.clone(),
            copies: Some(parameters.copies()),
            // Only such a volume can get a diskless host while a copy is offline.
            multi_copy: true,
            awaits_format: capabilities.iter().any(|it| it.access != Access::Block),
            options: parameters.options(),
            labels,
        });
        let source = request.volume_content_source.as_ref().map_or(Ok(""), |it| set_source(&mut action, it))?;
        if request.volume_content_source.is_some() {
            (action.pool, action.options) = (Some(parameters.pool().into()), parameters.clone_options());
        }
        if let Some(requirement) = &request.accessibility_requirements {
            set_node(&mut action, requirement);
        }
        let settings = fingerprint(&format!("{} {} {source}", parameters.canonical(), action.awaits_format));
        action.labels.extend(parameters.labels);
        action.labels.extend([(NAME_LABEL.into(), name), (REQUEST_LABEL.into(), settings)]);
        let backup = BackupHandle::parse(source);
        Ok(Self {
            action,
            backup,
            range,
            least_bytes: capabilities.iter().map(Capability::least_bytes).max().unwrap_or(0),
        })
    }

    fn size(&self, storage: &StorageView) -> Result<Option<u64>, Status> {
        let source_size = match (&self.action.source, &self.action.source_volume) {
            (Some(source), _) => find(storage, &source.volume)
                .and_then(|volume| volume.snapshots.iter().find(|it| it.name == source.snapshot))
                .map(|snapshot| snapshot.size),
            (None, Some(source)) => find(storage, source).map(|volume| volume.size),
            (None, None) => return self.range.choose(self.least_bytes, BYTES_DEFAULT).map(Some),
        };
        // This node's log may lag, so only the daemon can say that there is no such source.
        Ok(Some(self.range.choose(source_size.unwrap_or(0), 0)?).filter(|size| *size > 0))
    }

    /// The daemon's error would be `NotFound`, which the specification reserves for the source.
    fn check_pool(&self, storage: &StorageView) -> Result<(), Status> {
        match self.action.pool.as_ref().filter(|pool| storage.pools.iter().all(|it| it.name != **pool)) {
            Some(pool) => Err(Status::invalid_argument(format!("there is no pool {pool:?}; run `shimai pool list`"))),
            None => Ok(()),
        }
    }

    fn check_matches(&self, volume: &VolumeView) -> Result<(), Status> {
        let name = &volume.name;
        let size = volume.size;
        let message = if volume.labels.get(REQUEST_LABEL) != self.action.labels.get(REQUEST_LABEL) {
            format!("the volume {name} exists with other parameters or another source; choose another name")
        } else if !self.range.contains(size) {
            format!("the volume {name} exists with {size} bytes, which is outside the range; choose another name")
        } else {
            return Ok(());
        };
        Err(Status::already_exists(message))
    }
}

/// Makes the volume a clone or a restore, and returns the handle of its source.
fn set_source<'a>(action: &mut CreateVolume, source: &'a VolumeContentSource) -> Result<&'a str, Status> {
    match source.r#type.as_ref().ok_or_else(|| request::missing("type in its volume_content_source"))? {
        Type::Volume(source) => {
            action.source_volume = Some(request::volume(&source.volume_id)?);
            Ok(&source.volume_id)
        }
        Type::Snapshot(source) if BackupHandle::parse(&source.snapshot_id).is_some() => {
            (action.awaits_restore, action.from_target) = (true, true);
            Ok(&source.snapshot_id)
        }
        Type::Snapshot(source) => {
            let handle = request::required("snapshot_id", &source.snapshot_id)?;
            let (volume, snapshot) = parse_snapshot_handle(handle).ok_or_else(|| {
                Status::not_found(format!("there is no snapshot {}; run `shimai snapshot list`", quoted(handle)))
            })?;
            action.source = Some(build!(SnapshotName { volume: volume.into(), snapshot: snapshot.into() }));
            Ok(handle)
        }
    }
}

/// A volume with several copies is accessible everywhere, so only a single copy must be on a requisite node.
fn set_node(action: &mut CreateVolume, requirement: &TopologyRequirement) {
    let mut topologies = requirement.preferred.iter().chain(&requirement.requisite);
    let node = topologies.find_map(|it| it.segments.get(NODE_TOPOLOGY_KEY)).cloned();
    if action.copies == Some(1) && !requirement.requisite.is_empty() {
        action.nodes.extend(node);
    } else {
        action.preferred_node = node;
    }
}

/// Whether the daemon is taking the snapshot for a clone that is not in the catalog yet.
pub(super) fn is_pending_clone(storage: &StorageView, name: &str) -> bool {
    let mut snapshots = storage.volumes.iter().flat_map(|volume| &volume.snapshots);
    find(storage, name).is_none() && snapshots.any(|it| it.for_clone.as_deref() == Some(name))
}

/// A clone that is still being created from the volume `source`.
pub(super) fn unfinished_clone_of<'a>(storage: &'a StorageView, source: &str) -> Option<&'a str> {
    let mut clones = find(storage, source)?.snapshots.iter().filter_map(|it| it.for_clone.as_deref());
    clones.find(|clone| find(storage, clone).is_none_or(|it| it.state == VolumeState::Creating))
}

fn find<'a>(storage: &'a StorageView, name: &str) -> Option<&'a VolumeView> {
    storage.volumes.iter().find(|volume| volume.name == name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn source_is_needed_until_its_clone_is_complete() {
        for (name, state, expected) in
            [("other", "ready", Some("twin")), ("twin", "creating", Some("twin")), ("twin", "ready", None)]
        {
            let volumes =
                json!([{ "name": "data", "snapshots": [{ "for-clone": "twin" }] }, { "name": name, "state": state }]);
            let storage = serde_json::from_value(json!({ "volumes": volumes })).unwrap();
            assert_eq!(unfinished_clone_of(&storage, "data"), expected);
        }
    }
}
