//! Freezes the file system of a volume for the instant of a snapshot.
//!
//! A frozen file system blocks every writer, and stays frozen if the process that froze it dies. So the helper process holds
//! the freeze, and thaws when its input ends or after 15 s. If the helper is killed or its thaw fails, `thaw` takes over.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::stat::makedev;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::device_users::search;
use super::helper::{self, FileSystemError, Helper, MountPoint, Reply, Request};
use super::thaw::{Marker, markers};
use super::{AttachedDevice, mounted_at};
use shimai_io::task::{boxed, spawn_blocking};

/// How long the file system may take to write its dirty pages before the freeze.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(300);

/// How long freezing or thawing may take.
pub(super) const FREEZE_TIMEOUT: Duration = Duration::from_secs(30);

/// The file systems on an attached device that are frozen. Others are only flushed.
const FREEZABLE: [&str; 4] = ["ext2", "ext3", "ext4", "xfs"];

/// The step of a freeze that has failed.
#[derive(Debug, Error)]
pub enum FreezeError {
    /// The device or the run directory is not accessible.
    #[error("cannot prepare to freeze the file system: {0}")]
    Prepare(#[from] io::Error),
    /// The file system at this directory has not written its dirty pages.
    #[error("cannot flush {0}: {1}")]
    Flush(PathBuf, FileSystemError),
    /// The file system at this directory was not frozen.
    #[error("cannot freeze {0}: {1}")]
    Freeze(PathBuf, FileSystemError),
    /// The freeze at this directory has ended early, or not at all.
    #[error("{0} did not stay frozen, or cannot be thawed: {1}")]
    Thaw(PathBuf, FileSystemError),
}

/// The file system of a volume, mounted on this node.
#[derive(Clone)]
pub struct MountedFileSystem {
    mount: MountPoint,
    device: PathBuf,
    marker: PathBuf,
}

/// A freeze. Dropping it thaws the file system.
pub struct Frozen {
    /// `None` once the file system is thawed, or a task is doing that.
    holder: Option<(Helper, Marker)>,
    mount: MountPoint,
}

impl MountedFileSystem {
    /// Finds the file system on the block device that the cluster has attached for a volume.
    ///
    /// # Errors
    /// The device, the mount table or the run directory is not accessible.
    pub async fn find(run_dir: &Path, volume: &str) -> Result<Option<Self>, FreezeError> {
        let run_dir = run_dir.to_owned();
        let volume = volume.to_owned();
        let find = move || -> Result<Option<Self>, FreezeError> {
            let Some((device, directory)) = mounted_at(&run_dir, &volume).map_err(io::Error::from)? else {
                return Ok(None);
            };
            let mount = MountPoint { directory, device: fs::metadata(&device)?.rdev() };
            fs::create_dir_all(markers(&run_dir))?;
            Ok(Some(Self { mount, device, marker: markers(&run_dir).join(volume) }))
        };
        spawn_blocking(find).await.map_err(io::Error::other)?
    }

    /// Flushes the device of `volume attach`, if the volume has one. Returns the first file system on it that can be frozen.
    ///
    /// # Errors
    /// The device cannot be flushed, or the run directory is not accessible.
    pub async fn flush_attached(run_dir: &Path, volume: &str) -> Result<Option<Self>, FreezeError> {
        let attached = AttachedDevice::new(run_dir, volume).map_err(io::Error::other)?;
        let Some((device, tree)) = attached.tree()? else { return Ok(None) };
        attached.flush(FLUSH_TIMEOUT).await.map_err(io::Error::other)?;
        let mounts = search(move || tree.reachable_mounts()).await.map_err(io::Error::other)?;
        let Some(found) = mounts.into_iter().find(|it| FREEZABLE.contains(&it.kind.as_str())) else { return Ok(None) };
        let mount = MountPoint { directory: found.directory, device: makedev(found.device.0, found.device.1) };
        fs::create_dir_all(markers(run_dir))?;
        Ok(Some(Self { mount, device, marker: markers(run_dir).join(volume) }))
    }

    /// Writes the dirty pages while writers continue, so that the freeze has little left to write.
    ///
    /// # Errors
    /// A write has failed, or has not ended in time.
    pub async fn flush(&self) -> Result<(), FreezeError> {
        let request = Request::Flush { directories: vec![self.mount.directory.clone()], device: self.device.clone() };
        let flushed = within(FLUSH_TIMEOUT, helper::run(request)).await;
        flushed.map(drop).map_err(|error| FreezeError::Flush(self.mount.directory.clone(), error))
    }

    /// Freezes the file system.
    ///
    /// # Errors
    /// The file system is no longer mounted, is frozen already, or does not respond.
    pub async fn freeze(&self) -> Result<Frozen, FreezeError> {
        let request = Request::Freeze { mount: self.mount.clone(), marker: self.marker.clone() };
        let failed = |error| FreezeError::Freeze(self.mount.directory.clone(), error);
        let holder = within(FREEZE_TIMEOUT, async {
            let marker = Marker::lock(self.marker.clone()).await;
            Ok((Helper::start(&request).await?, marker))
        });
        let mut frozen = Frozen { holder: Some(holder.await.map_err(failed)?), mount: self.mount.clone() };
        let reply = within(FREEZE_TIMEOUT, frozen.helper().reply()).await;
        frozen.thaw_after_failure(reply).await.map_err(failed)?;
        Ok(frozen)
    }
}

impl Frozen {
    /// Thaws the file system.
    ///
    /// # Errors
    /// The freeze has ended earlier, or the file system does not respond.
    pub async fn thaw(mut self) -> Result<(), FreezeError> {
        let reply = within(FREEZE_TIMEOUT, self.helper().finish()).await;
        let thawed = self.thaw_after_failure(reply).await;
        self.holder = None;
        thawed.map_err(|error| FreezeError::Thaw(self.mount.directory.clone(), error))
    }

    fn helper(&mut self) -> &mut Helper {
        &mut self.holder.as_mut().expect("the helper is kept until a step has failed").0
    }

    /// Has the file system thawed if a step of the helper has failed. Waits for that, unless the file system hangs.
    async fn thaw_after_failure(&mut self, reply: Result<Reply, FileSystemError>) -> Result<(), FileSystemError> {
        let Err(error) = reply else { return Ok(()) };
        if let Some(task) = self.thaw_in_background()
            && error != FileSystemError::TimedOut
        {
            let _ = timeout(FREEZE_TIMEOUT, task).await;
        }
        Err(error)
    }

    /// Lets the helper thaw, and repeats that if it fails. Without a runtime, the helper tries once when its input ends.
    fn thaw_in_background(&mut self) -> Option<JoinHandle<()>> {
        let (helper, marker) = self.holder.take()?;
        let mount = self.mount.clone();
        let task = async move {
            helper.wait_for_exit().await;
            marker.thaw_if_present(&mount).await;
        };
        Handle::try_current().ok().map(|runtime| runtime.spawn(boxed(task)))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        self.thaw_in_background();
    }
}

async fn within<T>(
    limit: Duration,
    step: impl Future<Output = Result<T, FileSystemError>>,
) -> Result<T, FileSystemError> {
    timeout(limit, step).await.unwrap_or(Err(FileSystemError::TimedOut))
}
