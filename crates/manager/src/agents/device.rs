//! Exposes a volume as a block device with a stable name, for use without shimai's cluster manager (`shimai
//! attach-device`).
//!
//! It uses the kernel's NBD device if the driver and `nbd-client` are available, and otherwise the loop device of
//! `disk`. State files sit next to that module's file: `.nbd` has the output of `nbd-client`, `.pid` identifies the
//! kernel's connection, and `.name` links to the stable name. With them, a device can be removed without the daemon or
//! the configuration, even after an interrupted attach. The kernel does not reconnect, so a device ends with its
//! tenure.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Host;
use super::disk::{Disk, PAUSE, is_free, point, unlink};
use super::script::{answer, plain_environment};
use shimai_cluster::agent::Answer;
use shimai_cluster::status::code;

const HAS_DRIVER: &str = "command -v nbd-client && { [ -d /sys/module/nbd ] || modprobe nbd; } && [ -b /dev/nbd0 ]";
/// Connects a kernel NBD device. `$0`: the socket, `$1`: the export, `$2`: the file for `Connected /dev/nbdN`, `$3`:
/// the file for the device's `pid`.
const CONNECT: &str = r#"nbd-client -unix "$0" -name "$1" -block-size 512 >"$2" &&
    cat "/sys/block/$(grep -o 'nbd[0-9][0-9]*$' "$2")/pid" >"$3""#;

/// The block device of one volume. Errors are OCF agent results.
pub struct Device {
    disk: Disk,
    limit: Duration,
}

impl Device {
    /// Creates the handle for a volume's device. `limit` is the timeout for each step.
    ///
    /// # Errors
    /// If `resource` is not a valid resource name.
    pub fn new(run_dir: &Path, resource: &str, volume: u16, limit: Duration) -> Result<Self, Answer> {
        let host = Host { run: run_dir.join("devices"), daemon: run_dir.into(), ..Host::default() };
        Ok(Self { disk: host.disk(&format!("{resource}/{volume}"), None)?, limit })
    }

    /// The volumes of a resource that have a device, or the state files of one.
    #[must_use]
    pub fn volumes(run_dir: &Path, resource: &str) -> Vec<u16> {
        let number = |file: fs::DirEntry| {
            file.file_name().to_str()?.strip_prefix(resource)?.strip_prefix('.')?.strip_suffix(".name")?.parse().ok()
        };
        fs::read_dir(run_dir.join("devices/disks")).into_iter().flatten().flatten().filter_map(number).collect()
    }

    /// Creates the device and links `name` to it, unless it already exists and works.
    ///
    /// # Errors
    /// `name` belongs to another program, or this node does not serve the volume.
    pub async fn attach(&self, name: &Path) -> Result<(), Answer> {
        let may_be_ours = |to: PathBuf| ["/dev/nbd", "/dev/loop"].iter().any(|it| to.to_string_lossy().starts_with(it));
        if name.exists() && !fs::read_link(name).is_ok_and(may_be_ours) {
            // This error code limits the failure to this node.
            let words = format!("{} already exists and was not created by shimai; name another device", name.display());
            return Err(Answer::because(code::NOT_INSTALLED, words));
        }
        if self.name().as_deref() == Some(name) && self.check().await.is_ok() {
            return Ok(());
        }
        self.detach().await?;
        point(&self.note("name"), name)?;
        let device = if self.shell(HAS_DRIVER, &[]).await.is_ok() {
            let [said, pid] = ["nbd", "pid"].map(|ending| self.note(ending));
            self.shell(CONNECT, &[&self.disk.socket, self.disk.export.as_ref(), &said, &pid]).await?;
            self.of_kernel().ok_or_else(|| Answer::because(code::FAILED, "nbd-client did not print a device name"))?
        } else {
            let device = self.disk.attach(self.limit).await?;
            // With two Primaries the peer writes too. A buffered loop device would return old data from the page cache
            // of nbdfuse's file, even to a reader that uses O_DIRECT.
            self.shell(r#"losetup --direct-io=on "$0""#, &[&device]).await?;
            device
        };
        point(name, &device)
    }

    /// Removes the device and its name.
    ///
    /// # Errors
    /// The device is still in use.
    pub async fn detach(&self) -> Result<(), Answer> {
        if let Some(device) = self.of_kernel() {
            let freed = timeout(self.limit, async {
                while !is_free(device.clone()).await {
                    sleep(PAUSE).await;
                }
            });
            freed.await.map_err(|_| Answer::because(code::FAILED, format!("{} is still in use", device.display())))?;
            // A process with a non-exclusive open may have dirty pages. Ignore a failed sync, since a dead device
            // cannot be synced.
            self.shell(r#"sync "$0"; nbd-client -d "$0""#, &[&device]).await?;
        }
        // The device number may now be reused.
        let _ = ["nbd", "pid"].map(|ending| fs::remove_file(self.note(ending)));
        self.disk.detach(self.limit).await?;
        self.name().iter().chain([&self.note("name")]).try_for_each(|link| unlink(link))
    }

    /// Checks the device by reading a block.
    ///
    /// # Errors
    /// The device or its link is missing, or the volume cannot be read.
    pub async fn check(&self) -> Result<(), Answer> {
        let device = match self.of_kernel() {
            Some(device) => self
                .shell(r#"dd if="$0" of=/dev/null bs=4096 count=1 iflag=direct"#, &[&device])
                .await
                .map(|()| device)?,
            None => self.disk.monitor(self.limit).await?,
        };
        let is_named = self.name().and_then(|name| fs::read_link(name).ok()).is_some_and(|it| it == device);
        if is_named {
            Ok(())
        } else {
            Err(Answer::because(code::FAILED, format!("the device link {} is missing", device.display())))
        }
    }

    /// Gives the device, if there is one, the size of the volume.
    pub(super) async fn grow(&self) -> std::io::Result<()> {
        match self.of_kernel() {
            Some(device) => self.disk.grow_kernel_device(&device, self.limit).await,
            None => self.disk.grow(self.limit).await,
        }
    }

    fn name(&self) -> Option<PathBuf> {
        fs::read_link(self.note("name")).ok()
    }

    fn of_kernel(&self) -> Option<PathBuf> {
        let said = fs::read_to_string(self.note("nbd")).ok()?;
        let name = said.split_whitespace().find_map(|word| word.strip_prefix("/dev/"))?;
        let (pid, ours) =
            (fs::read(format!("/sys/block/{name}/pid")).ok()?, fs::read(self.note("pid")).unwrap_or_default());
        (ours.is_empty() || ours == pid).then(|| Path::new("/dev").join(name))
    }

    fn note(&self, ending: &str) -> PathBuf {
        format!("{}.{ending}", self.disk.file.display()).into()
    }

    async fn shell(&self, line: &str, paths: &[&Path]) -> Result<(), Answer> {
        let paths: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
        let words: Vec<&str> = ["-c", line].into_iter().chain(paths.iter().map(AsRef::as_ref)).collect();
        let done = answer(Path::new("/bin/sh"), &words, plain_environment(), self.limit).await;
        if done.code == Some(code::OK) { Ok(()) } else { Err(Answer::because(code::FAILED, done.reason)) }
    }
}
