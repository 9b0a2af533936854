//! Thaws a file system that the helper process has left frozen, and repeats that until it has worked.
//!
//! A marker file in the run directory exists for as long as a file system may be frozen, so the next daemon continues.
//!
//! Invariant: a marker has one owner in this process, so a repeated thaw never ends a later freeze.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use super::freeze::FREEZE_TIMEOUT;
use super::helper::{self, FileSystemError, MountPoint, Request};
use shimai_io::retry::{Importance, Retry};
use shimai_io::task::spawn;

/// The locks of the markers that are owned or waited for.
static LOCKS: Mutex<BTreeMap<PathBuf, Arc<tokio::sync::Mutex<()>>>> = Mutex::new(BTreeMap::new());

/// The right to freeze or thaw the file system of one marker file.
pub(super) struct Marker {
    path: PathBuf,
    _lock: OwnedMutexGuard<()>,
}

impl Marker {
    /// Waits until the file system has been thawed after the previous freeze.
    pub(super) async fn lock(path: PathBuf) -> Self {
        let lock = {
            let mut locks = LOCKS.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(locks.entry(path.clone()).or_default())
        };
        Self { path, _lock: lock.lock_owned().await }
    }

    /// If the marker file exists, thaws the file system and removes the file.
    pub(super) async fn thaw_if_present(self, mount: &MountPoint) {
        if until_known(&self.path, |path| fs::symlink_metadata(path)).await.is_some() {
            thaw(mount).await;
            until_known(&self.path, |path| fs::remove_file(path)).await;
        }
    }
}

/// The directory of the marker files.
pub(super) fn markers(run_dir: &Path) -> PathBuf {
    run_dir.join("frozen")
}

/// Thaws what an earlier daemon and its helper left frozen. It does so in tasks, because the device may be gone.
pub fn thaw_leftovers(run_dir: &Path) {
    let directory = markers(run_dir);
    spawn(async move {
        for path in until_known(&directory, list).await.unwrap_or_default() {
            spawn(thaw_leftover(path));
        }
    });
}

fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
}

async fn thaw_leftover(path: PathBuf) {
    let marker = Marker::lock(path).await;
    let Some(bytes) = until_known(&marker.path, |path| fs::read(path)).await else { return };
    // The helper freezes only after it has written the whole marker.
    if let Some(mount) = parse(&String::from_utf8_lossy(&bytes)) {
        let directory = mount.directory.display().to_string();
        tracing::warn!("thawing {directory}, which a previous daemon left frozen");
        thaw(&mount).await;
    }
    until_known(&marker.path, |path| fs::remove_file(path)).await;
}

fn parse(text: &str) -> Option<MountPoint> {
    let (device, directory) = text.split_once('\n')?;
    Some(MountPoint { directory: directory.into(), device: device.parse().ok()? })
}

async fn thaw(mount: &MountPoint) {
    let directory = mount.directory.display().to_string();
    let message = |reason: FileSystemError| format!("cannot thaw {directory}: {reason}");
    let mut retry = Retry::new(Importance::Required);
    loop {
        let mut attempt = pin!(helper::run(Request::Thaw(mount.clone())));
        let result = match timeout(FREEZE_TIMEOUT, &mut attempt).await {
            Ok(result) => result,
            // A second helper would hang too.
            Err(_) => {
                retry.report(message(FileSystemError::TimedOut));
                attempt.await
            }
        };
        match result {
            // These errors mean that nothing is frozen.
            Ok(_) | Err(FileSystemError::NotMounted | FileSystemError::System(libc::EINVAL | libc::ENOENT)) => return,
            Err(reason) => retry.report(message(reason)),
        }
        retry.pause().await;
    }
}

/// Repeats a call on a path until it succeeds. Returns `None` if the path does not exist.
async fn until_known<T>(path: &Path, call: fn(&Path) -> io::Result<T>) -> Option<T> {
    let mut retry = Retry::new(Importance::Required);
    loop {
        match call(path) {
            Ok(found) => return Some(found),
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            Err(error) => {
                retry.report(format!("cannot use the record of frozen file systems {}: {error}", path.display()));
            }
        }
        retry.pause().await;
    }
}
