//! The calls on existing volumes.

use shimai_api::action::{DeleteVolume, GrowVolume};
use shimai_api::view::{VolumeState, VolumeView};
use shimai_api::{Action, ChangeOptions, ErrorKind, build};
use tonic::{Code, Status};

use super::create::{is_pending_clone, unfinished_clone_of};
use super::page::page;
use crate::Driver;
use crate::crash_point::crash_point;
use crate::daemon::{is_deleted, status, with_code};
use crate::exclusion::Subject;
use crate::names::NODE_TOPOLOGY_KEY;
use crate::proto::csi::validate_volume_capabilities_response::Confirmed;
use crate::proto::csi::volume_capability::AccessType;
use crate::proto::csi::{self, controller_get_volume_response, list_volumes_response};
use crate::request::{self, Capability, CapabilityError, Parameters, SizeRange, signed};

impl Driver {
    /// Deletes a volume if it exists. Its snapshots stay usable.
    ///
    /// # Errors
    /// The volume is in use, or the cluster is unavailable.
    pub async fn delete_volume(&self, handle: &str) -> Result<(), Status> {
        let Some(volume) = request::possible_volume(handle)? else { return Ok(()) };
        self.exclusively("DeleteVolume", Subject::Volume(volume.clone()), |driver| async move {
            let storage = driver.daemon().storage().await?;
            if let Some(clone) = unfinished_clone_of(&storage, &volume) {
                return Err(Status::aborted(format!("{volume} is being cloned to {clone}; try again later")));
            }
            if is_pending_clone(&storage, &volume) {
                return Err(Status::aborted(format!("{volume} is still being cloned; try again later")));
            }
            // Only the restore itself can be using such a volume.
            let force = storage.volumes.iter().any(|it| it.name == volume && it.awaits_restore);
            let action = Action::DeleteVolume(build!(DeleteVolume { volume, keep_snapshots: true, force }));
            driver.daemon().change(action, build!(ChangeOptions { if_exists: true })).await.map_err(status)?;
            crash_point("delete:committed");
            Ok(())
        })
        .await
    }

    /// Grows a volume and its device, unless it is large enough.
    ///
    /// # Errors
    /// The volume does not exist or is busy, or a pool is full.
    pub async fn expand_volume(
        &self,
        request: csi::ControllerExpandVolumeRequest,
    ) -> Result<csi::ControllerExpandVolumeResponse, Status> {
        let range = SizeRange::parse(Some(request.capacity_range.ok_or_else(|| request::missing("capacity_range"))?))?;
        let volume = request::volume(&request.volume_id)?;
        let is_block = matches!(request.volume_capability.and_then(|it| it.access_type), Some(AccessType::Block(_)));
        self.exclusively("ControllerExpandVolume", Subject::Volume(volume.clone()), |driver| async move {
            let mut size = driver.daemon().volume(&volume).await?.size;
            if size < range.required {
                size = range.choose(size, size)?;
                let action = Action::GrowVolume(build!(GrowVolume { volume, size }));
                driver.daemon().change(action, ChangeOptions::default()).await.map_err(|error| match error.kind {
                    // After `FailedPrecondition`, a caller waits until the volume is unused.
                    ErrorKind::Refused => with_code(Code::Unavailable, error),
                    _ => status(error),
                })?;
                crash_point("expand:committed");
            }
            Ok(csi::ControllerExpandVolumeResponse { capacity_bytes: signed(size), node_expansion_required: !is_block })
        })
        .await
    }

    pub(crate) async fn validate_capabilities(
        &self,
        request: csi::ValidateVolumeCapabilitiesRequest,
    ) -> Result<csi::ValidateVolumeCapabilitiesResponse, Status> {
        let csi::ValidateVolumeCapabilitiesRequest { volume_context, volume_capabilities, parameters, .. } = request;
        let capabilities = Capability::parse_all(&volume_capabilities);
        if let Err(error @ CapabilityError::Missing) = capabilities {
            return Err(error.into());
        }
        let volume = self.daemon().volume(&request::volume(&request.volume_id)?).await?;
        let objection = match capabilities.and_then(|all| all.iter().try_for_each(|it| it.check_volume(&volume))) {
            Ok(()) => Parameters::parse(&parameters).err().map(|error| error.message().to_owned()),
            Err(unsupported) => Some(unsupported.to_string()),
        };
        let confirmed = objection.is_none().then_some(Confirmed { volume_context, volume_capabilities, parameters });
        Ok(csi::ValidateVolumeCapabilitiesResponse { confirmed, message: objection.unwrap_or_default() })
    }

    /// Lists all volumes, because one that an operator has created can be used too.
    pub(crate) async fn list_volumes(
        &self,
        request: csi::ListVolumesRequest,
    ) -> Result<csi::ListVolumesResponse, Status> {
        let entry = |volume: &VolumeView| {
            let volume_condition = Some(condition(volume));
            let status = Some(list_volumes_response::VolumeStatus { volume_condition, ..Default::default() });
            (volume.name.clone(), list_volumes_response::Entry { volume: Some(describe(volume)), status })
        };
        let all = self.daemon().storage().await?.volumes.iter().filter(|it| !is_deleted(it)).map(entry).collect();
        let (entries, next_token) = page(all, &request.starting_token, request.max_entries)?;
        Ok(csi::ListVolumesResponse { entries, next_token })
    }

    pub(crate) async fn get_volume(&self, handle: &str) -> Result<csi::ControllerGetVolumeResponse, Status> {
        let volume = self.daemon().volume(&request::volume(handle)?).await?;
        let volume_condition = Some(condition(&volume));
        let status = Some(controller_get_volume_response::VolumeStatus { volume_condition, ..Default::default() });
        Ok(csi::ControllerGetVolumeResponse { volume: Some(describe(&volume)), status })
    }
}

pub(super) fn describe(volume: &VolumeView) -> csi::Volume {
    // A device on another node would fail whenever the daemon with the only copy restarts.
    let accessible_topology = if let [only] = &volume.copies[..] { vec![topology(&only.node)] } else { Vec::new() };
    let volume_id = volume.name.clone();
    let capacity_bytes = signed(volume.size);
    csi::Volume { volume_id, capacity_bytes, accessible_topology, ..Default::default() }
}

/// The topology that consists of one node.
pub(crate) fn topology(node: &str) -> csi::Topology {
    csi::Topology { segments: [(NODE_TOPOLOGY_KEY.into(), node.into())].into() }
}

/// The health of a volume's copies.
pub(crate) fn condition(volume: &VolumeView) -> csi::VolumeCondition {
    let VolumeView { name, state, .. } = volume;
    let mut facts = vec![format!("the volume {name} is {state}")];
    for copy in &volume.copies {
        if !copy.is_online {
            facts.push(format!("its copy on {} is offline", copy.node));
        } else if !(copy.is_in_sync || copy.is_asynchronous || copy.is_filling || copy.is_leaving) {
            facts.push(format!("its copy on {} is not in sync", copy.node));
        }
    }
    let abnormal = facts.len() > 1 || matches!(state, VolumeState::Degraded | VolumeState::Stopped);
    facts.extend(abnormal.then(|| format!("run `shimai why {name}`")));
    csi::VolumeCondition { abnormal, message: facts.join("; ") }
}
