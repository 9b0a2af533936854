//! Short forms of the requests. A volume is staged at `/srv/VOLUME.staged`, and a target `T` is `/srv/T`.

use std::fmt::Debug;

use shimai_api::build;
use shimai_api::view::VolumeView;
use shimai_csi::proto::csi::controller_client::ControllerClient;
use shimai_csi::proto::csi::node_client::NodeClient;
use shimai_csi::proto::csi::volume_capability::access_mode::Mode;
use shimai_csi::proto::csi::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
use shimai_csi::proto::csi::volume_content_source::{SnapshotSource, Type, VolumeSource};
use shimai_csi::proto::csi::*;
use tonic::transport::Channel;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use crate::machines::{Machine, TIMEOUT, until};

pub(crate) const MIB: i64 = 1 << 20;

/// The mount flag that a kubelet adds under SELinux. Its comma must not split it.
const CONTEXT: &str = r#"context="system_u:object_r:container_file_t:s0:c1,c2""#;

#[track_caller]
pub(crate) fn assert_refused<T: Debug>(result: Result<T, Status>, code: Code, text: &str) {
    let error = result.unwrap_err();
    assert!(error.code() == code && error.message().contains(text), "expected {code:?} with {text:?}: {error:?}");
}

/// A writer's capability. `kind` is a file system, `block`, or `shared` for a raw device with ReadWriteMany.
pub(crate) fn capability(kind: &str) -> VolumeCapability {
    let access_type = Some(match kind {
        "block" | "shared" => AccessType::Block(BlockVolume {}),
        _ => {
            AccessType::Mount(MountVolume { fs_type: kind.into(), mount_flags: vec![CONTEXT.into(), "nosuid".into()] })
        }
    });
    let mode = if kind == "shared" { Mode::MultiNodeMultiWriter } else { Mode::SingleNodeWriter };
    VolumeCapability { access_type, access_mode: Some(AccessMode { mode: mode.into() }) }
}

pub(crate) fn at_least(required_bytes: i64) -> Option<CapacityRange> {
    Some(CapacityRange { required_bytes, limit_bytes: 0 })
}

/// The request for the smallest volume of a kind.
pub(crate) fn new_volume(name: &str, kind: &str, copies: usize) -> CreateVolumeRequest {
    build!(CreateVolumeRequest {
        name: name.into(),
        capacity_range: at_least(1),
        volume_capabilities: vec![capability(kind)],
        parameters: [("copies".into(), copies.to_string())].into(),
    })
}

/// The request for a clone with one copy. `source` is the handle of a volume or a snapshot.
pub(crate) fn new_clone(name: &str, kind: &str, source: &str) -> CreateVolumeRequest {
    let r#type = Some(match source.contains(['@', ':']) {
        true => Type::Snapshot(SnapshotSource { snapshot_id: source.into() }),
        false => Type::Volume(VolumeSource { volume_id: source.into() }),
    });
    CreateVolumeRequest { volume_content_source: Some(VolumeContentSource { r#type }), ..new_volume(name, kind, 1) }
}

fn staging_path(volume: &str) -> String {
    format!("/srv/{volume}.staged")
}

impl Machine {
    pub(crate) fn endpoint(&self, socket: &str) -> Endpoint {
        Endpoint::from_shared(format!("unix://{}", self.path(socket).display())).unwrap().timeout(TIMEOUT)
    }

    pub(crate) fn controller(&self) -> ControllerClient<Channel> {
        ControllerClient::new(self.endpoint("csi.sock").connect_lazy())
    }

    pub(crate) fn node(&self) -> NodeClient<Channel> {
        NodeClient::new(self.endpoint("csi.sock").connect_lazy())
    }

    pub(crate) async fn create(&self, request: CreateVolumeRequest) -> Result<Volume, Status> {
        Ok(self.controller().create_volume(request).await?.into_inner().volume.unwrap())
    }

    pub(crate) async fn delete(&self, volume: &str) -> Result<(), Status> {
        self.controller().delete_volume(build!(DeleteVolumeRequest { volume_id: volume.into() })).await.map(drop)
    }

    pub(crate) async fn expand(&self, volume: &str, bytes: i64) -> Result<i64, Status> {
        let request =
            build!(ControllerExpandVolumeRequest { volume_id: volume.into(), capacity_range: at_least(bytes) });
        Ok(self.controller().controller_expand_volume(request).await?.into_inner().capacity_bytes)
    }

    pub(crate) async fn snapshot(&self, volume: &str, name: &str) -> Result<Snapshot, Status> {
        let request = build!(CreateSnapshotRequest { source_volume_id: volume.into(), name: name.into() });
        Ok(self.controller().create_snapshot(request).await?.into_inner().snapshot.unwrap())
    }

    pub(crate) async fn delete_snapshot(&self, handle: &str) -> Result<(), Status> {
        self.controller().delete_snapshot(build!(DeleteSnapshotRequest { snapshot_id: handle.into() })).await.map(drop)
    }

    pub(crate) async fn stage(&self, volume: &str, kind: &str) -> Result<(), Status> {
        let request = build!(NodeStageVolumeRequest {
            volume_id: volume.into(),
            staging_target_path: staging_path(volume),
            volume_capability: Some(capability(kind)),
        });
        self.node().node_stage_volume(request).await.map(drop)
    }

    pub(crate) async fn unstage(&self, volume: &str) -> Result<(), Status> {
        let request = NodeUnstageVolumeRequest { volume_id: volume.into(), staging_target_path: staging_path(volume) };
        self.node().node_unstage_volume(request).await.map(drop)
    }

    pub(crate) async fn publish(&self, volume: &str, kind: &str, target: &str, readonly: bool) -> Result<(), Status> {
        let request = build!(NodePublishVolumeRequest {
            volume_id: volume.into(),
            staging_target_path: staging_path(volume),
            target_path: format!("/srv/{target}"),
            volume_capability: Some(capability(kind)),
            readonly,
        });
        self.node().node_publish_volume(request).await.map(drop)
    }

    pub(crate) async fn unpublish(&self, volume: &str, target: &str) -> Result<(), Status> {
        let request = NodeUnpublishVolumeRequest { volume_id: volume.into(), target_path: format!("/srv/{target}") };
        self.node().node_unpublish_volume(request).await.map(drop)
    }

    /// Stages a volume, and publishes it at `/srv/VOLUME`.
    pub(crate) async fn mount(&self, volume: &str, kind: &str) -> Result<(), Status> {
        self.stage(volume, kind).await?;
        self.publish(volume, kind, volume, false).await
    }

    pub(crate) async fn unmount(&self, volume: &str) -> Result<(), Status> {
        self.unpublish(volume, volume).await?;
        self.unstage(volume).await
    }

    pub(crate) async fn expand_on_node(&self, volume: &str) -> Result<i64, Status> {
        let request =
            build!(NodeExpandVolumeRequest { volume_id: volume.into(), volume_path: format!("/srv/{volume}") });
        Ok(self.node().node_expand_volume(request).await?.into_inner().capacity_bytes)
    }

    /// The usage in bytes and the condition at `/srv/VOLUME`.
    pub(crate) async fn statistics(&self, volume: &str) -> Result<(VolumeUsage, VolumeCondition), Status> {
        let request =
            build!(NodeGetVolumeStatsRequest { volume_id: volume.into(), volume_path: format!("/srv/{volume}") });
        let reply = self.node().node_get_volume_stats(request).await?.into_inner();
        Ok((reply.usage[0], reply.volume_condition.unwrap()))
    }

    /// The daemon's view of a volume.
    pub(crate) async fn view(&self, volume: &str) -> VolumeView {
        self.daemon().storage().await.unwrap().volumes.into_iter().find(|it| it.name == volume).unwrap()
    }

    /// Waits until the catalog has no volume, and asserts that the default pool has no disk.
    pub(crate) async fn until_empty(&self) {
        until("all volumes are deleted", async || {
            self.daemon().storage().await.is_ok_and(|it| it.volumes.is_empty() && it.pending_removals == 0)
        })
        .await;
        assert_eq!(self.sh("find ~/state/volumes -type f -size +1023k"), "");
    }
}
