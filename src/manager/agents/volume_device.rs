//! Attaches, checks and detaches the block device of a volume, with whichever front end it has.
//!
//! The daemon creates ublk and NBD devices. All else works without it, from the device's record. I/O on a device that no
//! daemon serves would wait and could not be killed, so such a device is failed and never read or flushed.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::call_timer::CallTimer;
use super::device_users::{DeviceTree, DeviceUser, UsersError, describe, search};
use super::disk::{POLL_INTERVAL, VolumeDisk, is_free};
use super::front_end::{DeviceReply, DeviceRequest, DeviceTarget, FrontEnd, ask};
use super::helper::{self, FileSystemError, Reply, Request};
use super::kernel_device::{EXTENSION, KernelDevice};
use super::local_devices::fail_device;
use super::mount_table::mounts;
use super::script::{plain_environment, run_for_output};
use super::unknown::Unknown;
use shimai_cluster::agents::AgentResult;
use shimai_cluster::catalog::VolumeContents;
use shimai_cluster::status::code;
use shimai_io::task::spawn_blocking;

/// How long an attach waits for the first read from a new device.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The outcome of asking the daemon for a device.
pub(super) enum Attached {
    Device(PathBuf),
    /// The caller must create a device of this front end, which is not ublk.
    Declined(FrontEnd),
}

impl VolumeDisk {
    /// The block device, if there is one.
    pub(super) fn device(&self) -> Result<Option<PathBuf>, Unknown> {
        self.kernel_device()?.map_or_else(|| self.loop_device(), |it| Ok(it.is_usable().then(|| it.path())))
    }

    /// Attaches the volume unless it has a working device, and returns the device. The caller creates `link`.
    pub(super) async fn attach(&self, link: Option<&Path>, limit: Duration) -> Result<PathBuf, AgentResult> {
        let deadline = Instant::now() + limit;
        match self.monitor(limit / 3).await {
            Ok(device) => return Ok(device),
            // Clean up anything left from a daemon that died.
            Err(_) => self.detach(limit / 3).await?,
        }
        match self.request_device(link, time_left(deadline)).await? {
            Attached::Device(device) => Ok(device),
            Attached::Declined(FrontEnd::Nbd) => Err(no_nbd_driver()),
            Attached::Declined(_) => self.attach_loop(time_left(deadline)).await,
        }
    }

    /// Asks the daemon to choose the front end and to create the device.
    pub(super) async fn request_device(&self, link: Option<&Path>, limit: Duration) -> Result<Attached, AgentResult> {
        let resource = self.resource.clone();
        let export = self.export.clone();
        let link = link.map(Path::to_owned);
        let target = DeviceTarget { resource, volume: self.volume, export, link };
        let request = DeviceRequest::Attach { record: self.record(), target, front_end: self.wanted_front_end()? };
        match ask(&self.run_dir, &request, limit).await.map_err(|error| unanswered(&error))? {
            Some(DeviceReply::Declined(front_end)) => Ok(Attached::Declined(front_end)),
            Some(DeviceReply::Unavailable(why)) => Err(AgentResult::because(code::NOT_INSTALLED, why)),
            Some(DeviceReply::Failed(why)) => Err(AgentResult::because(code::FAILED, why)),
            Some(_) => {
                // The first open of an NBD device reads the partition table and blocks all other opens meanwhile. A child
                // process does it, so that no thread of the daemon can wait there. With suspended I/O the read times out.
                let _ = self.monitor(limit.min(FIRST_READ_TIMEOUT)).await;
                self.device()?.map(Attached::Device).ok_or_else(|| self.has_failed())
            }
            // No daemon listens for these requests.
            None => match self.wanted_front_end()? {
                FrontEnd::Ublk => Err(AgentResult::because(
                    code::FAILED,
                    "cannot create a ublk device: shimaid is not running, or is too old; start the installed one",
                )),
                other => Ok(Attached::Declined(other)),
            },
        }
    }

    /// Checks that the device exists and the volume can be read, and returns the device. If the device waits for a daemon,
    /// this waits too.
    pub(super) async fn monitor(&self, limit: Duration) -> Result<PathBuf, AgentResult> {
        self.monitor_within(&CallTimer::fixed(limit)).await
    }

    /// Like `monitor`, with a timeout that progress may extend.
    pub(super) async fn monitor_within(&self, timer: &CallTimer) -> Result<PathBuf, AgentResult> {
        let deadline = Instant::now() + timer.left();
        while let Some(device) = self.kernel_device()? {
            if !device.is_usable() {
                return Err(if device.has_failed { self.has_failed() } else { AgentResult::of(code::NOT_RUNNING) });
            }
            let path = device.path();
            if self.is_served(&device, deadline).await? == Some(true) {
                return check_read(Request::ReadDevice(path.clone()), path, timer).await;
            }
            if Instant::now() + POLL_INTERVAL >= deadline {
                let text = format!("{} is waiting for a daemon; start shimaid, or detach the device", path.display());
                return Err(AgentResult::because(code::FAILED, text));
            }
            sleep(POLL_INTERVAL).await;
        }
        let device = self.loop_device()?.ok_or_else(|| AgentResult::of(code::NOT_RUNNING))?;
        check_read(Request::ReadFile(self.file.clone()), device, timer).await
    }

    /// Fails the device if no daemon serves it, so that its users can be stopped. A running daemon gets a third of `limit`
    /// to take it over.
    pub(super) async fn fail_unless_served(&self, limit: Duration) -> Result<(), AgentResult> {
        let started_at = Instant::now();
        while let Some(device) = self.kernel_device()?.filter(KernelDevice::is_usable) {
            match self.is_served(&device, started_at + limit).await? {
                Some(true) => break,
                Some(false) if started_at.elapsed() < limit / 3 => sleep(POLL_INTERVAL).await,
                _ => {
                    fail_device(device).await;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Removes the device. Fails if a working device stays in use, since the volume then cannot leave this node.
    pub(super) async fn detach(&self, limit: Duration) -> Result<(), AgentResult> {
        let deadline = Instant::now() + limit;
        self.fail_unless_served(limit).await?;
        if let Some(path) = self.kernel_device()?.filter(KernelDevice::is_usable).map(|device| device.path()) {
            wait_until_free(&path, time_left(deadline)).await?;
            flush_device(&path, time_left(deadline)).await?;
        }
        self.remove_kernel_device(time_left(deadline)).await?;
        self.detach_loop(time_left(deadline)).await
    }

    /// Removes the ublk or NBD device, if there is one, whether or not it is in use.
    pub(super) async fn remove_kernel_device(&self, limit: Duration) -> Result<(), AgentResult> {
        let Some(device) = self.kernel_device()? else { return Ok(()) };
        let path = device.path();
        // The daemon first fails the requests that it holds, for which the kernel would wait.
        let released = ask(&self.run_dir, &DeviceRequest::Release(device.token), limit).await;
        released.map_err(|error| unanswered(&error))?;
        let removed = spawn_blocking(move || device.remove()).await.map_err(io::Error::other).flatten();
        removed.map_err(|error| AgentResult::because(code::FAILED, format!("{}: {error}", path.display())))
    }

    /// The record of the ublk or NBD device that the daemon has created, if there is one.
    pub(super) fn kernel_device(&self) -> Result<Option<KernelDevice>, Unknown> {
        Ok(KernelDevice::read(&self.record())?)
    }

    /// Whether the daemon serves the device. `None` if there is no daemon.
    async fn is_served(&self, device: &KernelDevice, deadline: Instant) -> Result<Option<bool>, AgentResult> {
        let reply = ask(&self.run_dir, &DeviceRequest::IsServed(device.token), time_left(deadline)).await;
        Ok(reply.map_err(|error| unanswered(&error))?.map(|reply| reply == DeviceReply::Served))
    }

    /// It is parsed only for a start, so that a mistyped value cannot make a stop fail.
    fn wanted_front_end(&self) -> Result<FrontEnd, AgentResult> {
        let parsed = self.front_end.as_deref().map_or(Ok(FrontEnd::Auto), str::parse);
        parsed.map_err(|why| AgentResult::because(code::NOT_CONFIGURED, why))
    }

    fn record(&self) -> PathBuf {
        format!("{}.{EXTENSION}", self.file.display()).into()
    }

    fn has_failed(&self) -> AgentResult {
        let resource = &self.resource;
        let volume = self.volume;
        let text = format!("the block device of {resource}/{volume} has failed; unmount it and attach it again");
        AgentResult::because(code::FAILED, text)
    }
}

/// Writes the dirty pages of a served device and of the file systems on it, which are lost when the device is removed. An I/O
/// error is ignored, because another attempt could not save them.
///
/// # Errors
/// The mounts are unknown, or the flush has not ended within `limit`.
pub async fn flush_device(device: &Path, limit: Duration) -> Result<(), AgentResult> {
    flush_within(device, &CallTimer::fixed(limit)).await
}

/// Like [`flush_device`], without a timeout.
///
/// # Errors
/// A write has failed.
pub async fn sync_device(device: &Path) -> Result<(), FileSystemError> {
    helper::run(flush_request(device)?).await.map(drop)
}

fn flush_request(device: &Path) -> Result<Request, Unknown> {
    let tree = DeviceTree::of(device)?;
    let mounted = mounts()?.into_iter().filter(|mounted| tree.as_ref().is_some_and(|tree| tree.has(mounted)));
    let directories = mounted.map(|mounted| mounted.directory).collect();
    Ok(Request::Flush { directories, device: device.into() })
}

/// Like [`flush_device`], with a timeout that progress may extend.
pub(super) async fn flush_within(device: &Path, timer: &CallTimer) -> Result<(), AgentResult> {
    if let Some(flushed) = timer.wait(device, helper::run(flush_request(device)?)).await {
        let flushed = flushed.map(drop);
        flushed.unwrap_or_else(|reason| tracing::warn!("cannot flush {}: {reason}", device.display()));
        return Ok(());
    }
    let text = format!("{} cannot be flushed in time; see `shimai status` for suspended I/O", device.display());
    Err(AgentResult::because(code::FAILED, text))
}

/// Classifies what a device begins with.
///
/// # Errors
/// The device cannot be read within `limit`, or `blkid` is missing.
pub async fn device_contents(device: &Path, limit: Duration) -> Result<VolumeContents, AgentResult> {
    /// The exit codes of `blkid` for no signature and for several.
    const UNIDENTIFIED: [u8; 2] = [2, 8];
    let inspected = timeout(limit, helper::run(Request::Inspect(device.into()))).await;
    let unreadable = |reason| AgentResult::because(code::FAILED, format!("the volume cannot be read: {reason}"));
    let beginning = inspected.unwrap_or(Err(FileSystemError::TimedOut)).map_err(unreadable)?;
    let words = ["blkid", "-p", "-o", "value", "-s", "TYPE", "-s", "PTTYPE", &device.to_string_lossy()];
    let (done, output) = run_for_output(Path::new("/usr/bin/env"), &words, plain_environment(), limit).await;
    match (done.code, output.lines().next()) {
        (Some(code::OK), Some(name)) => Ok(VolumeContents::Signature(name.into())),
        (Some(exit), _) if exit == code::OK || UNIDENTIFIED.contains(&exit) => {
            Ok(if beginning == Reply::Blank { VolumeContents::Blank } else { VolumeContents::Unknown })
        }
        _ => Err(done),
    }
}

/// Waits until the device is neither mounted nor opened exclusively.
pub(super) async fn wait_until_free(device: &Path, limit: Duration) -> Result<(), AgentResult> {
    let freed = timeout(limit, async {
        while !is_free(device.into()).await {
            sleep(POLL_INTERVAL).await;
        }
    });
    if freed.await.is_ok() { Ok(()) } else { Err(still_in_use(device).await) }
}

/// The failure for a device that cannot be removed, with the names of its users.
pub(super) async fn still_in_use(device: &Path) -> AgentResult {
    let text = match known_users(device).await.unwrap_or_default() {
        users if users.is_empty() => format!("{} is still in use", device.display()),
        users => format!("{} is still in use by {}", device.display(), describe(&users)),
    };
    AgentResult::because(code::FAILED, text)
}

/// The users of a device. The result is empty after a timeout, because any process that waits for another disk can cause one.
pub(super) async fn known_users(device: &Path) -> Result<BTreeSet<DeviceUser>, AgentResult> {
    let Some(tree) = DeviceTree::of(device)? else { return Ok(BTreeSet::new()) };
    match search(move || tree.users(None)).await {
        Err(UsersError::TimedOut) => Ok(BTreeSet::new()),
        users => users.map_err(|error| AgentResult::because(code::FAILED, error.to_string())),
    }
}

pub(super) fn no_nbd_driver() -> AgentResult {
    let text =
        "cannot create an NBD device: this needs the kernel module nbd, and nbd-client unless shimaid runs as root";
    AgentResult::because(code::NOT_INSTALLED, text)
}

/// Runs a request that reads from the volume of `device`, and returns the device.
pub(super) async fn check_read(read: Request, device: PathBuf, timer: &CallTimer) -> Result<PathBuf, AgentResult> {
    match timer.wait(&device, helper::run(read)).await {
        Some(Ok(_)) => Ok(device),
        Some(Err(reason)) => Err(AgentResult::because(code::FAILED, format!("the volume cannot be read: {reason}"))),
        None => Err(AgentResult::none("the block device is not responding")),
    }
}

fn unanswered(error: &io::Error) -> AgentResult {
    AgentResult::because(code::FAILED, format!("cannot ask shimaid about the block device: {error}"))
}

fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now()).max(POLL_INTERVAL)
}
