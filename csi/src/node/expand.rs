//! NodeExpandVolume.

use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::Status;

use super::attachment::{Attachment, RETRY_INTERVAL};
use super::device::Device;
use super::faults::Fault;
use super::{file_system, mounts};
use crate::Driver;
use crate::exclusion::Subject;
use crate::proto::csi::{NodeExpandVolumeRequest, NodeExpandVolumeResponse};
use crate::request::{self, FileSystem, SizeRange, signed};

/// How long the daemon may take to give the device the size that is in the catalog.
const GROWTH_TIMEOUT: Duration = Duration::from_secs(20);

impl Driver {
    pub(crate) async fn expand_on_node(
        &self,
        request: NodeExpandVolumeRequest,
    ) -> Result<NodeExpandVolumeResponse, Status> {
        request::required("volume_path", &request.volume_path)?;
        let range = SizeRange::parse(request.capacity_range)?;
        let volume = request::volume(&request.volume_id)?;
        self.exclusively("NodeExpandVolume", Subject::Mounts(volume.clone()), |driver| async move {
            let (record, _) = driver.find_at(&volume, &request.volume_path).await?;
            let attachment = driver.attachment(&volume).await?.filter(|it| it.id == record.attachment);
            let attachment =
                attachment.ok_or_else(|| Status::failed_precondition(Fault::DeviceFailed.message(&volume)))?;
            let size = driver.wait_for_growth(&volume, &attachment, range.required).await?;
            fill_device(&volume, &attachment, &record.staging_path).await?;
            Ok(NodeExpandVolumeResponse { capacity_bytes: signed(size) })
        })
        .await
    }

    /// Returns the size when the device has that of the volume, and at least `required` bytes.
    async fn wait_for_growth(&self, volume: &str, attachment: &Attachment, required: u64) -> Result<u64, Status> {
        let deadline = Instant::now() + GROWTH_TIMEOUT;
        loop {
            let size = self.daemon().volume(volume).await?.size;
            let found = Device::open(&attachment.link).await?.size;
            let error = if size < required {
                Status::out_of_range(format!("{volume} has only {size} bytes; call ControllerExpandVolume first"))
            } else if found < size {
                Status::unavailable(format!(
                    "the device of {volume} still has {found} of {size} bytes; try again, or restart its user"
                ))
            } else {
                return Ok(size);
            };
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Grows the file system at the staging path, if there is one, to the size of the device.
pub(super) async fn fill_device(volume: &str, attachment: &Attachment, path: &Path) -> Result<(), Status> {
    let Some(kind) = mounts::at(path).await?.and_then(|it| it.kind) else { return Ok(()) };
    let device = Device::open(&attachment.link).await?;
    let grown = file_system::grow(&device, kind, path).await;
    device.close().await;
    grown.map_err(|error| {
        let message = format!("cannot grow the file system of {volume}: {error}");
        if kind == FileSystem::Ext4 && message.contains("Permission denied") {
            return Status::failed_precondition(format!("{message}; give shimai-csi the capability CAP_SYS_RESOURCE"));
        }
        Status::internal(message)
    })
}
