//! Exposes a volume as a block device with a stable name, for use without shimai's cluster manager (`shimai
//! attach-device`).
//!
//! It has the front ends of `volume_device`, and one more for a daemon that lacks the privileges to create a device:
//! `nbd-client`, whose device does not outlive the daemon. State files sit next to the file of `disk`: `.nbd` has the
//! output of `nbd-client`, `.pid` identifies the kernel's connection, and `.name` links to the stable name. With them, a
//! device can be removed without the daemon or the configuration, even after an interrupted attach. An empty `.automatic` marks
//! a device of `drbdadm primary`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

use super::attached_device::{AttachError, MARKER};
use super::call_timer::CallTimer;
use super::disk::{VolumeDisk, create_link, unlink};
use super::front_end::FrontEnd;
use super::helper::Request;
use super::kernel_device::create_state_directory;
use super::local_devices::local_devices;
use super::loop_device;
use super::script::{plain_environment, run_for_result};
use super::unknown::Unknown;
use super::unused_devices::{ResourceDevices, STEP_TIMEOUT};
use super::volume_device::{Attached, check_read, flush_device, no_nbd_driver, wait_until_free};
use shimai_cluster::agents::AgentResult;
use shimai_cluster::status::code;
use shimai_io::files::{self, ReadError};

const HAS_DRIVER: &str = "command -v nbd-client && { [ -d /sys/module/nbd ] || modprobe nbd; } && [ -b /dev/nbd0 ]";
/// Connects a kernel NBD device. `$0`: the socket, `$1`: the export, `$2`: the file for `Connected /dev/nbdN`, `$3`:
/// the file for the device's `pid`.
const CONNECT: &str = r#"nbd-client -unix "$0" -name "$1" -block-size 512 >"$2" &&
    cat "/sys/block/$(grep -o 'nbd[0-9][0-9]*$' "$2")/pid" >"$3""#;

/// The extension of the state file that marks an automatic device.
pub(super) const AUTOMATIC: &str = "automatic";

/// The command that has created a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceOrigin {
    /// `drbdadm primary`. The device gives way to any command while nothing uses it.
    Automatic,
    /// `attach-device`.
    Manual,
}

/// The block device of one volume. Errors are OCF agent results.
pub struct Device {
    pub(super) disk: VolumeDisk,
    limit: Duration,
}

impl Device {
    /// Creates the handle for a volume's device. `limit` is the timeout for each step.
    ///
    /// # Errors
    /// If `resource` is not a valid resource name.
    pub fn new(run_dir: &Path, resource: &str, volume: u16, limit: Duration) -> Result<Self, AgentResult> {
        Ok(Self { disk: VolumeDisk::manual(run_dir, resource, volume)?, limit })
    }

    /// Sets the front end for a device that [`Self::attach`] creates. An existing device keeps its own.
    #[must_use]
    pub fn with_front_end(mut self, front_end: FrontEnd) -> Self {
        self.disk.front_end = Some(front_end.to_string());
        self
    }

    /// The volumes of a resource that have a device, or the state files of one.
    pub fn volumes(run_dir: &Path, resource: &str) -> Result<Vec<u16>, ReadError> {
        let number = |file: &PathBuf| {
            file.file_name()?.to_str()?.strip_prefix(resource)?.strip_prefix('.')?.strip_suffix(".name")?.parse().ok()
        };
        Ok(files::list(&run_dir.join("devices/disks"))?.iter().filter_map(number).collect())
    }

    /// The path of a volume's device, from the `device` statement of its configuration.
    #[must_use]
    pub fn configured_name(name: Option<&str>, minor: u32) -> PathBuf {
        Path::new("/dev").join(name.map_or_else(|| format!("drbd{minor}"), str::to_owned))
    }

    /// Creates an automatic device, unless the volume has a working device of any origin.
    ///
    /// # Errors
    /// `name` belongs to another device, a failed device is still in use, or this node has no front end.
    pub async fn attach_automatically(
        run_dir: &Path,
        resource: &str,
        volume: u16,
        name: &Path,
    ) -> Result<(), AttachError> {
        let run_dir = &std::path::absolute(run_dir)?;
        let device = Self::new(run_dir, resource, volume, STEP_TIMEOUT)?;
        match (device.path()?, device.name()?) {
            (Some(path), Some(own_name)) if !device.has_lost_its_daemon().await? => {
                return Ok(if files::exists(&own_name).map_err(Unknown)? {
                    Ok(())
                } else {
                    create_link(&own_name, &path)
                }?);
            }
            (Some(_), _) => drop(ResourceDevices::of_volume(&device.disk)?.remove_if_unused().await?),
            // The cluster's agents have created it.
            _ if local_devices(run_dir)
                .map_err(Unknown)?
                .iter()
                .any(|it| it.resource == resource && it.volume == volume) =>
            {
                return Ok(());
            }
            _ => device.detach().await?,
        }
        if files::is_symlink(name).map_err(Unknown)? && files::exists(name).map_err(Unknown)? {
            let text = format!("{} already leads to another device", name.display());
            return Err(AgentResult::because(code::NOT_INSTALLED, text).into());
        }
        Ok(device.attach_as(DeviceOrigin::Automatic, name).await?)
    }

    /// Whether the device is one that cannot outlive a daemon, and fails a read. With suspended I/O the read times out instead.
    async fn has_lost_its_daemon(&self) -> Result<bool, Unknown> {
        const READ_TIMEOUT: Duration = Duration::from_secs(2);
        Ok(self.disk.kernel_device()?.is_none() && self.read(READ_TIMEOUT).await.is_err_and(|why| why.code.is_some()))
    }

    /// Creates the device and links `name` to it, unless it already exists and works. An automatic device becomes a manual one.
    ///
    /// # Errors
    /// `name` belongs to another program, or this node does not serve the volume.
    pub async fn attach(&self, name: &Path) -> Result<(), AgentResult> {
        if self.origin()? == Some(DeviceOrigin::Automatic) && !self.is_as_wanted(name)? {
            check_name(name)?;
            ResourceDevices::of_volume(&self.disk)?.remove_for_agent().await?;
        }
        self.attach_as(DeviceOrigin::Manual, name).await
    }

    pub(super) async fn attach_as(&self, origin: DeviceOrigin, name: &Path) -> Result<(), AgentResult> {
        check_name(name)?;
        if self.name()?.as_deref() == Some(name) && self.check().await.is_ok() {
            return self.set_origin(origin);
        }
        if self.has_state_file(MARKER)? && self.name()?.is_some() {
            let resource = &self.disk.resource;
            let text = format!(
                "{resource} has the device of `shimai volume attach`; use that, or run `shimai volume detach {resource}`"
            );
            return Err(AgentResult::because(code::FAILED, text));
        }
        // The kernel would not know that both devices are one disk, and would mount each.
        if let Some(other) = self.disk.of_services()?.device()? {
            let resource = &self.disk.resource;
            let other = other.display();
            let text = format!(
                "a cluster resource has {resource} as {other}, and a second device would damage its data; use that device, or stop the resource with `shimai resource disable`"
            );
            return Err(AgentResult::because(code::FAILED, text));
        }
        self.detach().await?;
        create_state_directory(&self.disk.file)
            .map_err(|error| AgentResult::because(code::FAILED, format!("{}: {error}", self.disk.file.display())))?;
        create_link(&self.state_file("name"), name)?;
        self.set_origin(origin)?;
        let started_at = Instant::now();
        let created = self.create(name).await;
        // The state file counts as a user of the volume. After a timeout it stays, because the device may yet appear.
        if created.is_err() && started_at.elapsed() < self.limit && self.needs_detach().is_ok_and(|it| !it) {
            let _ = ["name", AUTOMATIC].map(|extension| fs::remove_file(self.state_file(extension)));
        }
        created
    }

    /// `None` without a device or its remains, and for the device of `volume attach`.
    pub(super) fn origin(&self) -> Result<Option<DeviceOrigin>, Unknown> {
        if self.name()?.is_none() || self.has_state_file(MARKER)? {
            return Ok(None);
        }
        Ok(Some(if self.has_state_file(AUTOMATIC)? { DeviceOrigin::Automatic } else { DeviceOrigin::Manual }))
    }

    fn set_origin(&self, origin: DeviceOrigin) -> Result<(), AgentResult> {
        let marker = self.state_file(AUTOMATIC);
        let written = match origin {
            DeviceOrigin::Automatic => fs::write(&marker, ""),
            DeviceOrigin::Manual if self.has_state_file(AUTOMATIC)? => fs::remove_file(&marker),
            DeviceOrigin::Manual => Ok(()),
        };
        written.map_err(|error| AgentResult::because(code::FAILED, format!("{}: {error}", marker.display())))
    }

    /// Whether the device has this name, and the front end that was asked for.
    fn is_as_wanted(&self, name: &Path) -> Result<bool, Unknown> {
        let wanted = self.disk.front_end.as_deref().and_then(|name| name.parse().ok());
        let current = self.current_front_end()?;
        Ok(self.name()?.as_deref() == Some(name)
            && wanted.is_none_or(|wanted| wanted == FrontEnd::Auto || Some(wanted) == current))
    }

    pub(super) fn current_front_end(&self) -> Result<Option<FrontEnd>, Unknown> {
        Ok(match self.disk.kernel_device()? {
            Some(device) => Some(device.front_end),
            None if nbd_client_device(&self.disk.file)?.is_some() => Some(FrontEnd::Nbd),
            None => self.disk.loop_device()?.map(|_| FrontEnd::Fuse),
        })
    }

    /// The kernel's name of the device, unless there is none or it has been failed.
    pub(super) fn path(&self) -> Result<Option<PathBuf>, Unknown> {
        nbd_client_device(&self.disk.file)?.map_or_else(|| self.disk.device(), |device| Ok(Some(device)))
    }

    /// Whether any front end has a device or a mount that [`Self::detach`] must remove.
    fn needs_detach(&self) -> Result<bool, Unknown> {
        Ok(self.disk.kernel_device()?.is_some()
            || nbd_client_device(&self.disk.file)?.is_some()
            || loop_device::mount_point(&self.disk.file)?.is_some())
    }

    async fn create(&self, name: &Path) -> Result<(), AgentResult> {
        let device = match self.disk.request_device(Some(name), self.limit).await? {
            Attached::Device(device) => device,
            Attached::Declined(wanted) if wanted != FrontEnd::Fuse && self.shell(HAS_DRIVER, &[]).await.is_ok() => {
                let [device_record, pid] = ["nbd", "pid"].map(|extension| self.state_file(extension));
                self.shell(CONNECT, &[&self.disk.socket, self.disk.export.as_ref(), &device_record, &pid]).await?;
                let device = nbd_client_device(&self.disk.file)?
                    .ok_or_else(|| AgentResult::because(code::FAILED, "nbd-client did not print a device name"))?;
                if let Err(error) = super::disable_scheduler(&device, self.limit / 3).await {
                    tracing::warn!("{error}");
                }
                device
            }
            Attached::Declined(FrontEnd::Nbd) => return Err(no_nbd_driver()),
            Attached::Declined(_) => {
                let device = self.disk.attach_loop(self.limit).await?;
                self.bypass_file_cache(&device).await?;
                device
            }
        };
        create_link(name, &device)
    }

    /// Removes the device and its name. A device that waits for a daemon is failed, even if it is mounted.
    ///
    /// # Errors
    /// The device is still in use.
    pub async fn detach(&self) -> Result<(), AgentResult> {
        if let Some(device) = nbd_client_device(&self.disk.file)? {
            wait_until_free(&device, self.limit).await?;
            // A process with a non-exclusive open may have dirty pages.
            flush_device(&device, self.limit).await?;
            self.shell(r#"nbd-client -d "$0""#, &[&device]).await?;
        }
        // The device number may now be reused.
        let _ = ["nbd", "pid"].map(|extension| fs::remove_file(self.state_file(extension)));
        self.disk.detach(self.limit).await?;
        self.name()?.iter().chain([&self.state_file("name")]).try_for_each(|link| unlink(link))?;
        let _ = [MARKER, AUTOMATIC].map(|extension| fs::remove_file(self.state_file(extension)));
        Ok(())
    }

    /// Like [`Self::detach`], for a device without dirty pages. `claim` has it open exclusively, so that it cannot be mounted
    /// before it is disconnected.
    pub(super) async fn detach_claimed(&self, claim: Option<File>) -> Result<(), AgentResult> {
        if let Some(device) = nbd_client_device(&self.disk.file)? {
            self.shell(r#"nbd-client -d "$0""#, &[&device]).await?;
            let _ = fs::remove_file(self.state_file("nbd"));
        }
        self.disk.remove_kernel_device(self.limit).await?;
        // A loop device is detached only when nothing has it open.
        drop(claim);
        self.detach().await
    }

    /// Checks the device by reading a block.
    ///
    /// # Errors
    /// The device or its link is missing, or the volume cannot be read.
    pub async fn check(&self) -> Result<(), AgentResult> {
        let device = self.read(self.limit).await?;
        let target = self.name()?.map_or(Ok(None), |name| files::read_optional_link(&name)).map_err(Unknown)?;
        if target.as_ref() == Some(&device) {
            Ok(())
        } else {
            Err(AgentResult::because(code::FAILED, format!("the device link {} is missing", device.display())))
        }
    }

    /// Reads a block, and returns the kernel's name of the device.
    async fn read(&self, limit: Duration) -> Result<PathBuf, AgentResult> {
        match nbd_client_device(&self.disk.file)? {
            Some(device) => check_read(Request::ReadDevice(device.clone()), device, &CallTimer::fixed(limit)).await,
            None => self.disk.monitor(limit).await,
        }
    }

    /// Gives the device, if there is one, the size of the volume.
    pub(super) async fn grow(&self) -> std::io::Result<()> {
        match nbd_client_device(&self.disk.file)? {
            Some(device) => self.disk.grow_nbd_client_device(&device, self.limit).await,
            None => self.disk.grow(self.limit).await,
        }
    }

    /// A buffered loop device would return old data from the page cache of nbdfuse's file after another node has written, even to
    /// a reader that uses `O_DIRECT`.
    pub(super) async fn bypass_file_cache(&self, loop_device: &Path) -> Result<(), AgentResult> {
        self.shell(r#"losetup --direct-io=on "$0""#, &[loop_device]).await
    }

    pub(super) fn name(&self) -> Result<Option<PathBuf>, Unknown> {
        Ok(files::read_optional_link(&self.state_file("name"))?)
    }

    pub(super) fn has_state_file(&self, extension: &str) -> Result<bool, Unknown> {
        Ok(files::exists(&self.state_file(extension))?)
    }

    pub(super) fn state_file(&self, extension: &str) -> PathBuf {
        format!("{}.{extension}", self.disk.file.display()).into()
    }

    pub(super) async fn shell(&self, line: &str, paths: &[&Path]) -> Result<(), AgentResult> {
        let paths: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
        let text: Vec<&str> = ["-c", line].into_iter().chain(paths.iter().map(AsRef::as_ref)).collect();
        let done = run_for_result(Path::new("/bin/sh"), &text, plain_environment(), self.limit).await;
        if done.code == Some(code::OK) { Ok(()) } else { Err(AgentResult::because(code::FAILED, done.reason)) }
    }
}

/// Fails if `name` belongs to another program.
fn check_name(name: &Path) -> Result<(), AgentResult> {
    let may_be_ours =
        |to: PathBuf| ["/dev/ublkb", "/dev/nbd", "/dev/loop"].iter().any(|it| to.to_string_lossy().starts_with(it));
    if files::exists(name).map_err(Unknown)?
        && !files::read_optional_link(name).map_err(Unknown)?.is_some_and(may_be_ours)
    {
        // This error code limits the failure to this node.
        let text = format!("{} already exists and was not created by shimai; name another device", name.display());
        return Err(AgentResult::because(code::NOT_INSTALLED, text));
    }
    Ok(())
}

/// Returns the device that `nbd-client` has connected, by the state files next to `file`.
pub(super) fn nbd_client_device(file: &Path) -> Result<Option<PathBuf>, Unknown> {
    let read = |extension: &str| files::read_optional_text(format!("{}.{extension}", file.display()).as_ref());
    let device_record = read("nbd")?.unwrap_or_default();
    let Some(name) = device_record.split_whitespace().find_map(|field| field.strip_prefix("/dev/")) else {
        return Ok(None);
    };
    let device = Path::new("/dev").join(name);
    let Some(pid) = loop_device::attribute(&device, "pid")? else { return Ok(None) };
    let ours = read("pid")?.unwrap_or_default();
    Ok((ours.is_empty() || ours.trim_end() == pid).then_some(device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn detach_fails_and_keeps_the_state_files_while_the_device_is_unknown() {
        for extension in ["nbd", "device", "loop"] {
            let directory = tempfile::tempdir().unwrap();
            let run_dir = directory.path();
            let device = Device::new(run_dir, "data", 0, Duration::from_secs(600)).unwrap();
            create_link(&device.state_file("name"), &run_dir.join("link")).unwrap();
            // Reading a directory fails for root too.
            fs::create_dir(device.state_file(extension)).unwrap();
            let failure = device.detach().await.unwrap_err();
            assert!(failure.reason.contains(&format!("data.0.{extension}")), "{}", failure.reason);
            assert_eq!(Device::volumes(run_dir, "data").unwrap(), [0]);
        }
    }

    #[tokio::test]
    async fn refused_attach_leaves_no_state_file() {
        let directory = tempfile::tempdir().unwrap();
        let run_dir = directory.path();
        let device = Device::new(run_dir, "data", 0, Duration::from_secs(600)).unwrap().with_front_end(FrontEnd::Ublk);
        let refusal = device.attach(&run_dir.join("link")).await.unwrap_err();
        assert!(refusal.reason.contains("shimaid is not running"), "{}", refusal.reason);
        assert!(Device::volumes(run_dir, "data").unwrap().is_empty());
    }
}
