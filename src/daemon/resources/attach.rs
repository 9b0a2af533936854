//! The outcome of an attach, beyond the machine's first answer.
//!
//! The machine answers when it has read the disk. While connected, the peer can still refuse the disk after that. And
//! where the machine finds no metadata, the disk may only have grown.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use shimai_config::{MetaDisk, Volume};
use shimai_control::causes::DetachCause;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_engine::offline::find_old_end;
use shimai_io::task::spawn_blocking;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, DiskState};
use shimai_replica::refusal::{Code, Refusal};

use super::running::RunningResource;
use crate::host::error::RequestError;

/// How often the status is read while the nodes compare their disks. That normally takes one round trip.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long the answer waits for a refused disk to close. A disk that hangs never closes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until a disk that was attached while connected has been accepted, or has been refused and closed.
///
/// The user's next command, such as `create-md`, needs the disk closed.
pub(crate) async fn wait_for_handshake(running: &RunningResource, volume: usize) -> Result<(), RequestError> {
    let mut closing_since = None;
    loop {
        let status = running.status().await?;
        let Some(own) = status.volumes.get(volume) else { return Ok(()) };
        // A resync target stays Negotiating while its before-resync-target handler runs, but it has been accepted.
        let mut peer_link = status.peers.iter().filter_map(|peer| peer.volume(own.number));
        let is_comparing = peer_link.any(|peer_link| peer_link.replication == ConnectionState::Connected);
        match own.disk {
            DiskState::Negotiating if is_comparing => tokio::time::sleep(POLL_INTERVAL).await,
            DiskState::Failed if closing_since.get_or_insert_with(Instant::now).elapsed() < CLOSE_TIMEOUT => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            DiskState::Diskless | DiskState::Failed => {
                let path = running.resource().volumes[volume].disk.clone().unwrap_or_default();
                let reason =
                    own.reason.as_deref().unwrap_or("the disk was detached while it was compared with the peer's");
                let refusal = Refusal::configuration(ConfigurationRefusal::DataNotCurrent, format!("{path}: {reason}"));
                return Err(RequestError::Refused(refusal.next(format!("why {}", shell::quote(&status.name)))));
            }
            _ => return Ok(()),
        }
    }
}

/// The refusal for a disk that has no metadata at its end, if the metadata is found where the disk once ended.
pub(crate) async fn grown_disk(resource: &str, volume: &Volume, state_dir: &Path) -> Option<Refusal> {
    let disk = volume.disk.clone().filter(|_| volume.meta == MetaDisk::Internal)?;
    let path = PathBuf::from(&disk);
    let directory = state_dir.to_owned();
    let minor = volume.minor;
    let bytes = spawn_blocking(move || find_old_end(&path, &directory, minor)).await.ok()??;
    let message = format!("{disk}: the disk has grown; its metadata is where it ended at {bytes} bytes");
    let next = format!("check-resize {resource}/{}", volume.number, resource = shell::quote(resource));
    Some(Refusal::configuration(ConfigurationRefusal::NoMetadata, message).caused_by(DetachCause::Grown).next(next))
}

/// Whether an attach has failed because the disk is failing or full, and not because it is missing, in use or the wrong one.
pub(crate) async fn is_disk_error(error: &RequestError, volume: &Volume) -> bool {
    let RequestError::Refused(Refusal { code: Code::Configuration(code), .. }) = error else { return false };
    let Some(paths) = crate::settings::backing_paths(volume) else { return false };
    let path = match code {
        ConfigurationRefusal::MetadataUnreadable => return true,
        ConfigurationRefusal::CannotOpenDisk => paths.data,
        ConfigurationRefusal::CannotOpenMetaDisk => paths.metadata.unwrap_or(paths.data),
        _ => return false,
    };
    // Opening measures and flushes the store, so that can fail with an I/O error too. The refusal does not carry the errno.
    let is_present = move || match access(&path, AccessFlags::R_OK | AccessFlags::W_OK) {
        Ok(()) => !shimai_io::files::is_dir(&path).unwrap_or(false),
        Err(errno) => matches!(errno, Errno::EIO | Errno::EROFS),
    };
    spawn_blocking(is_present).await.unwrap_or(false)
}
