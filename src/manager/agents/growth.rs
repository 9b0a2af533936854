//! Grows the local block devices of a volume after `resize`, while they are in use.
//!
//! The kernel's NBD device takes a new size over netlink, and a ublk device by a command of Linux 6.16.
//! nbdfuse cannot change the size of its file, so it opens the export
//! `NAME/growable`, which claims to be huge, and the size limit of the loop device gives the real size.
//!
//! Changing that limit writes the device's dirty pages, through the daemon. A thread of the daemon that waited for this could
//! not be killed, and would keep the daemon from exiting. So the daemon runs its own program for it, as a child process.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use super::device::Device;
use super::disk::VolumeDisk;
use super::front_end::FrontEnd;
use super::kernel_device::KernelDevice;
use super::loop_device::attribute;
use super::{AgentHost, export_size};
use shimai_io::{files, loop_device, nbd_device};

/// The name under which the daemon's program is [`run_grow_devices`].
pub const GROW_DEVICES: &str = "grow-devices";

/// The suffix of the export whose size does not limit the loop device.
pub(super) const GROWABLE: &str = "/growable";

/// How long growing may take, most of it for writing dirty pages.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Grows the devices that `disk`, `mount` and `attach-device` have made for a volume on this node, if there are any.
///
/// # Errors
/// Why a device still has its old size.
pub async fn grow_devices(run_dir: &Path, resource: &str, volume: u16) -> Result<(), String> {
    let prefix = format!("{resource}.{volume}");
    let is_record = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix));
    let has_record = |dir| match files::list(&run_dir.join(dir).join("disks")) {
        Ok(paths) => Ok(paths.iter().any(is_record)),
        Err(error) => Err(error.to_string()),
    };
    if !has_record("agents")? && !has_record("devices")? {
        return Ok(());
    }
    let mut command = Command::new("/proc/self/exe");
    command.arg0(GROW_DEVICES).arg(run_dir).args([resource, &volume.to_string()]).stdin(Stdio::null());
    match timeout(TIMEOUT, command.output()).await {
        Ok(Ok(output)) if output.status.success() => Ok(()),
        Ok(Ok(output)) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("the kernel has not changed the size within {TIMEOUT:?}")),
    }
}

/// `RUN_DIR RESOURCE VOLUME`: the child process of [`grow_devices`].
pub fn run_grow_devices(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let [Some(run_dir), Some(resource), Some(volume)] = [(); 3].map(|()| arguments.next()) else {
        return ExitCode::FAILURE;
    };
    let Ok(volume) = volume.to_string_lossy().parse() else { return ExitCode::FAILURE };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|it| it.block_on(grow_all(run_dir.as_ref(), &resource.to_string_lossy(), volume))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "{error}");
            ExitCode::FAILURE
        }
    }
}

async fn grow_all(run_dir: &Path, resource: &str, volume: u16) -> io::Result<()> {
    let invalid = |why: shimai_cluster::agents::AgentResult| io::Error::other(why.reason);
    let attached = Device::new(run_dir, resource, volume, TIMEOUT).map_err(invalid)?;
    if super::ForwardedName::parse(resource).is_some() {
        return attached.grow().await;
    }
    let host = AgentHost { run: run_dir.join("agents"), daemon: run_dir.into(), ..AgentHost::default() };
    let managed = host.disk(&format!("{resource}/{volume}"), None).map_err(invalid)?;
    managed.grow(TIMEOUT).await.and(attached.grow().await)
}

impl VolumeDisk {
    /// Returns the size limit for a new loop device, or `None` if the device must use the plain export and cannot grow.
    pub(super) async fn size_limit(&self, limit: Duration) -> Option<u64> {
        export_size::query(&self.socket, &format!("{}{GROWABLE}", self.export), limit).await.ok()?;
        let bytes = export_size::query(&self.socket, &self.export, limit).await.ok()?;
        (bytes > 0).then_some(bytes)
    }

    /// Gives the device, if there is one, the size of the volume.
    pub(super) async fn grow(&self, limit: Duration) -> io::Result<()> {
        if let Some(device) = self.kernel_device()?.filter(KernelDevice::is_usable) {
            return self.grow_with(&device.path(), limit, |bytes| resize(&device, bytes)).await;
        }
        let Some(device) = self.loop_device()? else { return Ok(()) };
        self.grow_with(&device, limit, |bytes| {
            loop_device::raise_size_limit(&device, bytes)?;
            // Pages that reach beyond the old end were filled up with zeroes. FUSE drops a file's cache when it is opened.
            std::fs::File::open(&self.file).map(drop)
        })
        .await
    }

    /// Gives a device of `nbd-client` the size of the volume. `limit` is the timeout.
    pub(super) async fn grow_nbd_client_device(&self, device: &Path, limit: Duration) -> io::Result<()> {
        let index = device.to_string_lossy().strip_prefix("/dev/nbd").and_then(|index| index.parse().ok());
        let index = index.ok_or(io::ErrorKind::InvalidInput)?;
        self.grow_with(device, limit, |bytes| nbd_device::set_size(index, bytes)).await
    }

    async fn grow_with(&self, device: &Path, limit: Duration, set: impl Fn(u64) -> io::Result<()>) -> io::Result<()> {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", device.display()));
        let bytes = export_size::query(&self.socket, &self.export, limit).await.map_err(named)?;
        let is_grown = || -> io::Result<bool> {
            Ok(attribute(device, "size")?.is_some_and(|it| it.parse().is_ok_and(|sectors: u64| sectors * 512 >= bytes)))
        };
        if !is_grown()? {
            set(bytes).map_err(named)?;
        }
        if is_grown()? { Ok(()) } else { Err(named(io::Error::other("it was set up with a fixed size"))) }
    }
}

fn resize(device: &KernelDevice, bytes: u64) -> io::Result<()> {
    if device.front_end != FrontEnd::Ublk {
        return device.nbd().resize(bytes);
    }
    device.ublk()?.resize(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::Unsupported => io::Error::other("a ublk device cannot grow before Linux 6.16"),
        _ => error,
    })
}
