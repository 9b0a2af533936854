//! Exposes a replicated volume as a local block device, for the built-in agent `disk` and for `mount` with a volume.
//!
//! `volume_device` handles all front ends. This file has the one for kernels without the ublk and NBD drivers:
//!
//! ```text
//! RUN/data.nbd  ──nbdfuse──►  RUN/agents/disks/data.0, a file  ──losetup──►  /dev/loop3  ◄──link──  /dev/shimai/data
//! ```
//!
//! A flush of the device flushes the volume.
//!
//! Only the node that serves the volume can have the device. If the daemon dies, a loop device's monitor fails, so its
//! users are stopped and then started where the volume is served.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::libc;
use tokio::time::{Instant, sleep, timeout_at};

use super::call_timer::CallTimer;
use super::device::{Device, DeviceOrigin};
use super::device_sharing::DeviceShare;
use super::growth::GROWABLE;
use super::helper::{self, Request};
use super::kernel_device::create_state_directory;
use super::mount_table::{mounts, wait_until_readable};
use super::repetition::check_no_shortage;
use super::script::{plain_environment, run_for_output, run_for_result};
use super::unknown::Unknown;
use super::unused_devices::ResourceDevices;
use super::volume_device::{flush_within, known_users, still_in_use};
use super::{AgentHost, TENURE, loop_device};
use shimai_cluster::agents::{AgentCall, AgentResult};
use shimai_cluster::status::code;
use shimai_io::files;
use shimai_io::shortage::ShortageWatch;
use shimai_io::task::spawn_blocking;
use shimai_model::shell;

/// The polling interval for operations that take milliseconds.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The default directory for device links.
pub(super) const LINK_DIRECTORY: &str = "/dev/shimai";

/// Starts nbdfuse in its own session, and prints its process id. `$0`: the file, `$1`: the volume's URI, `$2`: the log
/// file. Exit code 5 is OCF's "not installed".
const START_NBDFUSE: &str =
    r#"command -v nbdfuse >/dev/null || exit 5; setsid nbdfuse "$0" "$1" </dev/null >/dev/null 2>"$2" & echo $!"#;

/// A volume that can be attached as a block device.
pub(super) struct VolumeDisk {
    pub(super) resource: String,
    pub(super) volume: u16,
    /// The daemon's run directory.
    pub(super) run_dir: PathBuf,
    /// The value of the parameter `front_end`.
    pub(super) front_end: Option<String>,
    /// The resource's NBD socket, on which `export` names the volume.
    pub(super) socket: PathBuf,
    pub(super) export: String,
    /// The file as which nbdfuse exposes the volume. The device's state files have its name and an extension.
    pub(super) file: PathBuf,
}

impl AgentHost {
    /// Runs an operation of the built-in agent `disk`.
    pub(super) async fn run_disk(&self, call: &AgentCall, timer: &CallTimer) -> AgentResult {
        let parameter = |name: &str| call.parameters.get(name).map(String::as_str).filter(|value| !value.is_empty());
        let Some(volume) = parameter("volume") else {
            return AgentResult::because(code::NOT_CONFIGURED, "disk needs the parameter \"volume\"");
        };
        let link =
            parameter("device").map_or_else(|| Path::new(LINK_DIRECTORY).join(volume.replace('/', ".")), PathBuf::from);
        let disk = match self.disk_for(volume, call) {
            Ok(disk) => disk,
            Err(why) => return why,
        };
        let has_link = match files::is_symlink(&link) {
            Ok(has_link) => has_link,
            Err(error) => return Unknown(error).into(),
        };
        if has_link && let Err(why) = wait_until_readable(timer).await {
            return why;
        }
        if let Some(done) = disk.run_on_automatic_device(&call.operation, &link, timer).await.transpose() {
            return done.map_or_else(|why| why, |()| AgentResult::of(code::OK));
        }
        let share = self.device_share(&disk, &call.service);
        let done = match call.operation.as_str() {
            "start" => match check_link_path(&link) {
                Ok(()) => disk
                    .attach_exclusively(Some(&link), call.timeout)
                    .await
                    .and_then(|device| create_link(&link, &device)),
                Err(why) => Err(why),
            },
            "stop" => disk.stop_share(&share, &link, call.timeout, timer).await,
            "monitor" => match if has_link { Ok(false) } else { share.is_shared(&link) } {
                // The device is that of another resource.
                Ok(true) => Err(AgentResult::of(code::NOT_RUNNING)),
                Ok(false) => disk.monitor_within(timer).await.map(|_| ()),
                Err(why) => Err(why),
            },
            other => Err(AgentResult::because(code::UNIMPLEMENTED, format!("the disk agent does not support {other}"))),
        };
        if done.is_ok() {
            share.record_success(call, &link);
        }
        done.map_or_else(|why| why, |()| AgentResult::of(code::OK))
    }

    /// The `VolumeDisk` with the tenure and the front end of an agent call.
    pub(super) fn disk_for(&self, volume: &str, call: &AgentCall) -> Result<VolumeDisk, AgentResult> {
        let front_end = call.parameters.get("front_end").filter(|value| !value.is_empty()).cloned();
        Ok(VolumeDisk { front_end, ..self.disk(volume, call.meta.get(TENURE))? })
    }

    /// The `VolumeDisk` for `RESOURCE` or `RESOURCE/VOLUME`. With `tenure`, it can only connect during that tenure.
    pub(super) fn disk(&self, volume: &str, tenure: Option<&String>) -> Result<VolumeDisk, AgentResult> {
        let (resource, number) = volume.split_once('/').unwrap_or((volume, "0"));
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
        let (true, Ok(parsed)) = (!resource.is_empty() && resource.chars().all(is_plain), number.parse()) else {
            let words = format!("invalid volume={volume:?}: expected RESOURCE or RESOURCE/NUMBER");
            return Err(AgentResult::because(code::NOT_CONFIGURED, words));
        };
        let socket = self.daemon.join(format!("{resource}.nbd"));
        let tenure = tenure.map(|tenure| format!("@{tenure}")).unwrap_or_default();
        Ok(VolumeDisk {
            resource: resource.to_owned(),
            volume: parsed,
            run_dir: self.daemon.clone(),
            front_end: None,
            socket,
            export: format!("{volume}{tenure}"),
            file: self.run.join("disks").join(format!("{resource}.{number}")),
        })
    }
}

impl VolumeDisk {
    /// Runs an operation of the agent `disk` on the device that `drbdadm primary` has created. A start adopts that device, because
    /// it may be mounted. Returns `None` if the operation is left to the agent's own device.
    async fn run_on_automatic_device(
        &self,
        operation: &str,
        link: &Path,
        timer: &CallTimer,
    ) -> Result<Option<()>, AgentResult> {
        let automatic = Device::new(&self.run_dir, &self.resource, self.volume, timer.left())?;
        let adoption = PathBuf::from(format!("{}.adopted", self.file.display()));
        let watch = ShortageWatch::begin();
        let path = match automatic.origin()? {
            Some(DeviceOrigin::Automatic) if self.device()?.is_none() => automatic.path()?,
            _ => None,
        };
        let Some(path) = path else { return unlink(&adoption).map(|()| None) };
        let is_adopted = files::is_symlink(&adoption).map_err(Unknown)?;
        match operation {
            // Its export names no tenure. That is safe, because no device connects again after its promotion has ended.
            "start" if automatic.disk.monitor_within(timer).await.is_ok() => {
                create_state_directory(&adoption)
                    .map_err(|error| AgentResult::because(code::FAILED, format!("{}: {error}", adoption.display())))?;
                create_link(link, &path).and_then(|()| create_link(&adoption, link)).map(Some)
            }
            "monitor" if is_adopted => automatic.disk.monitor_within(timer).await.map(|_| Some(())),
            "stop" if is_adopted => {
                let removed = ResourceDevices::of_volume(self)?.remove_for_agent().await;
                removed.map_err(|why| AgentResult::because(code::BUSY, why.reason))?;
                unlink(link).and_then(|()| unlink(&adoption)).map(Some)
            }
            // The link is that of the automatic device, which this agent has not started.
            "stop" if automatic.name()?.as_deref() == Some(link) => self.stop(timer.left(), timer).await.map(Some),
            // A device that the agent could not read would be replaced.
            _ => check_no_shortage(&watch).map(|()| None),
        }
    }

    /// Attaches the volume for a start, unless a device of `attach-device` works. A failed start is retried, and an operator
    /// may be repairing the file system through that device. An automatic device is replaced unless it is in use.
    pub(super) async fn attach_exclusively(
        &self,
        link: Option<&Path>,
        limit: Duration,
    ) -> Result<PathBuf, AgentResult> {
        let resource = &self.resource;
        if Device::new(&self.run_dir, resource, self.volume, limit)?.origin()? == Some(DeviceOrigin::Automatic) {
            ResourceDevices::of_volume(self)?.remove_for_agent().await?;
        }
        let manual = Self::manual(&self.run_dir, resource, self.volume)?;
        if self.device()?.is_none()
            && manual.device()?.is_some()
            && let Ok(other) = manual.monitor(limit / 4).await
        {
            let other = other.display();
            let text = format!(
                "{resource} is attached as {other}; run `shimai detach-device {resource}` when that is no longer used",
                resource = shell::quote(resource)
            );
            return Err(AgentResult::because(code::FAILED, text));
        }
        self.attach(link, limit).await
    }

    /// The `VolumeDisk` that the agents `mount` and `disk` have for the same volume.
    pub(super) fn of_services(&self) -> Result<Self, AgentResult> {
        let host = AgentHost { run: self.run_dir.join("agents"), daemon: self.run_dir.clone(), ..AgentHost::default() };
        host.disk(&format!("{}/{}", self.resource, self.volume), None)
    }

    /// The `VolumeDisk` of the command `attach-device`.
    pub(super) fn manual(run_dir: &Path, resource: &str, volume: u16) -> Result<Self, AgentResult> {
        if let Some(name) = super::ForwardedName::parse(resource) {
            let plain = Self::manual(run_dir, &name.volume, volume)?;
            let file = plain.file.with_file_name(format!("{name}.{volume}"));
            return Ok(Self { resource: resource.into(), socket: name.socket(run_dir), file, ..plain });
        }
        let host = AgentHost { run: run_dir.join("devices"), daemon: run_dir.into(), ..AgentHost::default() };
        host.disk(&format!("{resource}/{volume}"), None)
    }

    /// Removes the link of a `disk`, and the device unless another resource uses it.
    async fn stop_share(
        &self,
        share: &DeviceShare<'_>,
        link: &Path,
        limit: Duration,
        timer: &CallTimer,
    ) -> Result<(), AgentResult> {
        let _turn = share.wait_for_turn(timer).await?;
        if !share.is_shared(link)? {
            self.stop(limit, timer).await?;
        }
        unlink(link)
    }

    /// Removes the device for the agent `disk`. If that fails on a node that may keep the volume, the stop is refused.
    async fn stop(&self, limit: Duration, timer: &CallTimer) -> Result<(), AgentResult> {
        self.fail_unless_served(limit).await?;
        let stopped = async {
            if let Some(device) = self.device()?
                && timer.may_take_time().await
            {
                flush_within(&device, timer).await?;
            }
            self.detach(timer.left()).await
        };
        let Err(failure) = stopped.await else { return Ok(()) };
        let stays = !matches!(self.device(), Ok(None)) && timer.may_take_time().await;
        Err(if stays { AgentResult::because(code::BUSY, failure.reason) } else { failure })
    }

    /// The loop device, if there is one.
    pub(super) fn loop_device(&self) -> Result<Option<PathBuf>, Unknown> {
        loop_device::find(&self.file)
    }

    /// Attaches a volume that has no device, and returns the loop device.
    pub(super) async fn attach_loop(&self, limit: Duration) -> Result<PathBuf, AgentResult> {
        let deadline = Instant::now() + limit;
        let created = create_state_directory(&self.file).and_then(|()| fs::write(&self.file, ""));
        created.map_err(|error| AgentResult::because(code::FAILED, format!("{}: {error}", self.file.display())))?;
        let log = self.file.with_extension("log");
        let file = self.file.to_string_lossy();
        let log_name = log.to_string_lossy();
        let size_limit = self.size_limit(limit / 3).await;
        let suffix = if size_limit.is_some() { GROWABLE } else { "" };
        let uri = format!("nbd+unix:///{}{suffix}?socket={}", self.export, self.socket.display());
        let (started_at, process) = run_for_output(
            Path::new("/bin/sh"),
            &["-c", START_NBDFUSE, &file, &uri, &log_name],
            plain_environment(),
            limit,
        )
        .await;
        if started_at.code == Some(code::NOT_INSTALLED) {
            let words = "nbdfuse is not installed on this node; install the package libnbd-bin or nbdfuse";
            return Err(AgentResult::because(code::NOT_INSTALLED, words));
        }
        if started_at.code != Some(code::OK) {
            return Err(started_at);
        }
        let process = Path::new("/proc").join(process.trim());
        while !self.is_exposed(deadline).await {
            if !files::may_exist(&process.join("exe")) || Instant::now() >= deadline {
                let why = fs::read_to_string(&log).unwrap_or_default();
                let reason =
                    format!("cannot open the volume; this node must be its Primary: {}", why.trim().replace('\n', " "));
                return Err(AgentResult::because(code::FAILED, reason));
            }
            sleep(POLL_INTERVAL).await;
        }
        let size_option = size_limit.map(|bytes| format!("--sizelimit={bytes}"));
        let words: Vec<&str> = size_option.as_deref().into_iter().chain(["--find", "--show", &file]).collect();
        loop_device::record(&self.file, Path::new(self.losetup(&words, deadline).await?.trim()));
        // A resize since the query has found no device to grow. Nothing has written to the device yet, so this does not block.
        if let Err(error) = self.grow(limit / 3).await {
            tracing::warn!("cannot compare the size of the new block device with its volume: {error}");
        }
        self.loop_device()?
            .ok_or_else(|| AgentResult::because(code::FAILED, "losetup did not create a loop device for the volume"))
    }

    /// Detaches the loop device and unmounts nbdfuse. Fails if the device stays in use, since the volume then cannot
    /// leave this node.
    pub(super) async fn detach_loop(&self, limit: Duration) -> Result<(), AgentResult> {
        let deadline = Instant::now() + limit;
        let mut is_late = false;
        while let Some(device) = self.loop_device()? {
            if is_late {
                return Err(still_in_use(&device).await);
            }
            // The kernel would detach an open device when it is closed, and its link would then lead to another volume.
            if is_free(device.clone()).await && known_users(&device).await?.is_empty() {
                self.losetup(&["--detach", &device.to_string_lossy()], deadline).await?;
            }
            sleep(POLL_INTERVAL).await;
            is_late = Instant::now() + POLL_INTERVAL >= deadline;
        }
        loop_device::forget(&self.file);
        let Some(mount_point) = loop_device::mount_point(&self.file)? else { return Ok(()) };
        // nbdfuse runs, and keeps the volume open, for as long as any mount namespace has a copy of its mount.
        let devices = mounts()?.iter().filter(|it| it.directory == mount_point).map(|it| it.device).collect();
        let _ = timeout_at(deadline, helper::run(Request::Release { devices, home: None })).await;
        let file = self.file.to_string_lossy();
        let left = deadline.saturating_duration_since(Instant::now()).max(POLL_INTERVAL);
        let done = run_for_result(Path::new("/usr/bin/env"), &["umount", "--", &file], plain_environment(), left).await;
        if self.is_mounted()? { Err(AgentResult { code: done.code.map(|_| code::FAILED), ..done }) } else { Ok(()) }
    }

    async fn losetup(&self, words: &[&str], deadline: Instant) -> Result<String, AgentResult> {
        let words: Vec<&str> = ["losetup"].iter().chain(words).copied().collect();
        let left = deadline.saturating_duration_since(Instant::now()).max(POLL_INTERVAL);
        let (done, output) = run_for_output(Path::new("/usr/bin/env"), &words, plain_environment(), left).await;
        if done.code == Some(code::OK) {
            Ok(output)
        } else {
            Err(AgentResult { code: done.code.map(|_| code::FAILED), ..done })
        }
    }

    /// Whether nbdfuse has mounted the volume on the file.
    async fn is_exposed(&self, deadline: Instant) -> bool {
        let file = self.file.clone();
        let checked = timeout_at(deadline, spawn_blocking(move || fs::metadata(file).is_ok_and(|file| file.len() > 0)));
        matches!(checked.await, Ok(Ok(true)))
    }

    fn is_mounted(&self) -> Result<bool, Unknown> {
        Ok(loop_device::mount_point(&self.file)?.is_some())
    }
}

/// Whether the device is neither mounted nor opened exclusively. False while that is unknown.
pub(super) async fn is_free(device: PathBuf) -> bool {
    let open = move || OpenOptions::new().read(true).custom_flags(libc::O_EXCL).open(device);
    match spawn_blocking(open).await {
        Ok(opened) => {
            opened.inspect_err(shimai_io::shortage::record_error).err().is_none_or(|it| cannot_be_claimed(&it))
        }
        Err(_) => false,
    }
}

/// Whether an exclusive open has failed because the device is gone, or because this user may never open it.
pub(super) fn cannot_be_claimed(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENXIO | libc::ENODEV | libc::EACCES | libc::EPERM))
}

/// Points the symbolic link that services use at the device.
pub(super) fn create_link(link: &Path, device: &Path) -> Result<(), AgentResult> {
    let fault = |error: io::Error| AgentResult::because(code::FAILED, format!("{}: {error}", link.display()));
    unlink(link)?;
    link.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| symlink(device, link)).map_err(fault)
}

/// Removes a device link, if it exists.
pub(super) fn unlink(link: &Path) -> Result<(), AgentResult> {
    check_link_path(link)?;
    match fs::remove_file(link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(AgentResult::because(code::FAILED, format!("{}: {error}", link.display())))
        }
        _ => Ok(()),
    }
}

/// Fails if the path exists and is not a symbolic link, because shimai then did not create it.
fn check_link_path(link: &Path) -> Result<(), AgentResult> {
    match files::if_present(link, fs::symlink_metadata(link)).map_err(Unknown)? {
        Some(found) if !found.is_symlink() => {
            let words =
                format!("{} already exists and was not created by shimai; name another `device`", link.display());
            Err(AgentResult::because(code::NOT_CONFIGURED, words))
        }
        _ => Ok(()),
    }
}
