//! The record of a ublk or NBD device that outlives the daemon: `RUN/{devices,agents}/disks/RESOURCE.VOLUME.device`.
//!
//! With it, any process can find the device and fail it, without a daemon or a configuration.
//!
//! Invariants: the record exists before the block device does. Device numbers are reused, so a device is recognized by its
//! random token. A device is marked as failed before it is stopped, and a failed device is never connected again. Records
//! change under a lock in their directory, which other users cannot enter.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::device::AUTOMATIC;
use super::front_end::{DeviceTarget, FrontEnd};
use shimai_io::files::ReadError;
use shimai_io::lock_file::{Lock, LockError, create_private_directory};
use shimai_io::nbd_device::NbdDevice;
use shimai_io::ublk::UblkDevice;
use shimai_io::{files, random};
use shimai_model::units::SECTOR_BYTES;

/// The extension of a record's file name.
pub(super) const EXTENSION: &str = "device";

/// The name of the lock file beside the records.
const LOCK_FILE: &str = ".lock";

/// A change of a record takes milliseconds, so only a stopped or hung process keeps the lock for this long.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for the lock on the directory itself, which is the only one that releases up to 0.4.0 take.
const DIRECTORY_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The lowest number of an automatic NBD device. Scripts name the low ones for `nbd-client` and `shimai map`. This is the last
/// one that the driver creates by default, so it exists in a container too.
const FIRST_AUTOMATIC_NBD_INDEX: u32 = 15;

/// The record of one device. Its methods block, but they never wait for the device's I/O.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KernelDevice {
    #[serde(skip)]
    record: PathBuf,
    /// What the device presents.
    pub target: DeviceTarget,
    /// ublk or NBD.
    pub front_end: FrontEnd,
    /// The N of `/dev/ublkbN` or `/dev/nbdN`.
    pub index: u32,
    /// The random number that the kernel stores with the device.
    pub token: u64,
    /// The period as Primary to which the device and its cached data belong.
    pub promotion_id: Option<u64>,
    /// The random id of the daemon that served the device last.
    pub daemon: u64,
    /// Whether the device has been failed.
    pub has_failed: bool,
    /// The number of crashes after which the device has continued since a daemon last served it for some time.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub crashes: u32,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl KernelDevice {
    /// Writes the record of a device that does not exist yet. Its `index` is the lowest number that it should get.
    ///
    /// # Errors
    /// There is a record already, or it cannot be written.
    pub fn create(
        record: PathBuf,
        target: DeviceTarget,
        front_end: FrontEnd,
        promotion_id: Option<u64>,
        daemon: u64,
    ) -> io::Result<Self> {
        let token = random::random_u64()?;
        let is_automatic = front_end == FrontEnd::Nbd && files::exists(&record.with_extension(AUTOMATIC))?;
        let index = if is_automatic { FIRST_AUTOMATIC_NBD_INDEX } else { 0 };
        let device =
            Self { record, target, front_end, index, token, promotion_id, daemon, has_failed: false, crashes: 0 };
        create_state_directory(&device.record)?;
        let _lock = device.lock()?;
        if Self::read(&device.record)?.is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        device.write().map(|()| device)
    }

    /// The records of all devices in a daemon's run directory, also of failed ones.
    pub fn all(run_dir: &Path) -> Result<Vec<Self>, ReadError> {
        state_files(run_dir, EXTENSION)?.iter().filter_map(|path| Self::read(path).transpose()).collect()
    }

    /// `None` if the record is absent, or is not one.
    pub(super) fn read(record: &Path) -> Result<Option<Self>, ReadError> {
        let device = files::read_optional(record)?.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Ok(device.map(|device| Self { record: record.into(), ..device }))
    }

    /// The path of the block device.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        format!("/dev/{}{}", if self.front_end == FrontEnd::Ublk { "ublkb" } else { "nbd" }, self.index).into()
    }

    /// Whether the block device exists and has not been failed. It may be waiting for a daemon.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        // A driver that cannot be asked at the moment may still have the device.
        !self.has_failed
            && match self.front_end {
                FrontEnd::Ublk => {
                    self.ublk().map_or_else(|error| error.kind() != io::ErrorKind::NotFound, UblkDevice::is_started)
                }
                _ => !matches!(self.nbd().bytes(), Ok(None)),
            }
    }

    /// The size of the block device, if it is usable.
    #[must_use]
    pub fn bytes(&self) -> Option<u64> {
        let sectors = fs::read_to_string(Path::new("/sys/block").join(self.path().file_name()?).join("size")).ok()?;
        self.is_usable().then_some(sectors.trim().parse::<u64>().ok()? * SECTOR_BYTES)
    }

    /// The ublk device.
    ///
    /// # Errors
    /// `NotFound`: it no longer exists.
    pub fn ublk(&self) -> io::Result<UblkDevice> {
        UblkDevice::find(self.index, self.token)?.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// The NBD device, without timeouts.
    #[must_use]
    pub fn nbd(&self) -> NbdDevice {
        let backend = format!("shimai:{}/{}:{:016x}", self.target.resource, self.target.volume, self.token);
        NbdDevice { index: self.index, backend, io_timeout: Duration::ZERO, reconnect_delay: Duration::ZERO }
    }

    /// Reads the record again, changes it and writes it.
    ///
    /// # Errors
    /// `NotFound`: the device has been detached.
    pub fn update(&mut self, change: impl FnOnce(&mut Self)) -> io::Result<()> {
        let _lock = self.lock()?;
        *self = self.current()?.ok_or(io::ErrorKind::NotFound)?;
        change(self);
        self.write()
    }

    /// Fails the device's waiting and future requests, and drops its dirty pages. The record stays.
    ///
    /// # Errors
    /// The kernel refused.
    pub fn fail(&mut self) -> io::Result<()> {
        // A full run directory must not keep the requests waiting.
        let _ = self.update(|device| device.has_failed = true);
        // The device's number becomes free, and the link must not lead to the next volume that gets it.
        let is_linked = |link: &&PathBuf| fs::read_link(link).is_ok_and(|to| to == self.path());
        if let Some(link) = self.target.link.as_ref().filter(is_linked).filter(|_| !matches!(self.current(), Ok(None)))
        {
            let _ = fs::remove_file(link);
        }
        match self.front_end {
            FrontEnd::Ublk => UblkDevice::find(self.index, self.token)?.map_or(Ok(()), UblkDevice::remove),
            _ => self.nbd().disconnect(),
        }
    }

    /// Fails the device and removes its record.
    ///
    /// # Errors
    /// The kernel refused, or the record cannot be removed.
    pub fn remove(mut self) -> io::Result<()> {
        self.fail()?;
        let _lock = self.lock()?;
        self.current()?.map_or(Ok(()), |device| fs::remove_file(device.record))
    }

    /// Whether the device has been failed or detached since this record was read. False while that is unknown.
    #[must_use]
    pub fn has_been_stopped(&self) -> bool {
        self.current().is_ok_and(|current| current.is_none_or(|device| device.has_failed))
    }

    /// The record as it is now, unless it has been removed or belongs to a later device.
    fn current(&self) -> Result<Option<Self>, ReadError> {
        Ok(Self::read(&self.record)?.filter(|device| device.token == self.token))
    }

    fn write(&self) -> io::Result<()> {
        files::replace(&self.record, &serde_json::to_vec(self)?)
    }

    fn lock(&self) -> io::Result<(Lock, Option<Lock>)> {
        let directory = self.record.parent().ok_or(io::ErrorKind::NotFound)?;
        // Any user may have opened the directory of an earlier release, so its lock must not be required.
        let on_directory = match Lock::on_directory(directory, DIRECTORY_LOCK_TIMEOUT) {
            Err(error @ LockError::Held { .. }) => {
                tracing::warn!("changing the record of a device although {error}");
                None
            }
            other => Some(other?),
        };
        Ok((Lock::on_file(&directory.join(LOCK_FILE), LOCK_TIMEOUT)?, on_directory))
    }
}

/// Creates the directory of a device's state file, for the owner of the run directory alone. Another user could lock it, or keep
/// the mount of nbdfuse in it busy.
pub(super) fn create_state_directory(file: &Path) -> io::Result<()> {
    let directory = file.parent().ok_or(io::ErrorKind::NotFound)?;
    let owner = match directory.ancestors().nth(2).map(fs::metadata) {
        Some(Ok(run_dir)) => run_dir.uid(),
        Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => nix::unistd::geteuid().as_raw(),
    };
    // An unprivileged daemon reads the files that `attach-device` writes as root.
    create_private_directory(directory, owner)
}

/// The state files with this extension, of the devices of `attach-device` and of the agents.
pub(super) fn state_files(run_dir: &Path, extension: &str) -> Result<Vec<PathBuf>, ReadError> {
    let mut paths = files::list(&run_dir.join("devices/disks"))?;
    paths.extend(files::list(&run_dir.join("agents/disks"))?);
    paths.retain(|path| path.extension().is_some_and(|it| it == extension));
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(run_dir: &Path) -> io::Result<KernelDevice> {
        let link = Some(run_dir.join("link"));
        let target = DeviceTarget { resource: "data".into(), volume: 0, export: "data/0".into(), link };
        KernelDevice::create(run_dir.join("devices/disks/data.0.device"), target, FrontEnd::Nbd, Some(7), 1)
    }

    /// A newer daemon reads the records of the one that it replaces.
    #[test]
    fn record_of_the_first_format_is_read() {
        let run_dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(run_dir.path().join("agents/disks")).unwrap();
        let record = include_str!("../../../tests/compat/run_directory/data.0.device");
        fs::write(run_dir.path().join("agents/disks/data.0.device"), record).unwrap();
        let [device] = &KernelDevice::all(run_dir.path()).unwrap()[..] else { panic!("one record is expected") };
        assert_eq!((device.path(), device.promotion_id), ("/dev/ublkb3".into(), Some(u64::MAX)));
        assert_eq!(serde_json::to_string(device).unwrap(), record.trim_end());
    }

    #[test]
    fn failed_device_keeps_its_record_and_loses_its_link() {
        let run_dir = tempfile::tempdir().unwrap();
        let mut device = create(run_dir.path()).unwrap();
        std::os::unix::fs::symlink(device.path(), run_dir.path().join("link")).unwrap();
        let earlier = device.clone();
        assert!(!earlier.has_been_stopped());
        device.fail().unwrap();
        assert!(earlier.has_been_stopped());
        assert!(
            KernelDevice::all(run_dir.path()).unwrap()[0].has_failed
                && run_dir.path().join("link").read_link().is_err()
        );
        assert_eq!(create(run_dir.path()).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "it takes the lock as another program does")]
    fn lock_on_the_directory_of_an_earlier_release_only_delays_a_change() {
        let run_dir = tempfile::tempdir().unwrap();
        let directory = run_dir.path().join("devices/disks");
        fs::create_dir_all(&directory).unwrap();
        let holder = fs::File::open(&directory).unwrap();
        holder.lock().unwrap();
        let started = std::time::Instant::now();
        let device = create(run_dir.path()).unwrap();
        assert!(started.elapsed() >= DIRECTORY_LOCK_TIMEOUT);
        assert_eq!(fs::metadata(&directory).unwrap().mode() & 0o777, 0o700);
        holder.unlock().unwrap();
        let _lock = device.lock().unwrap();
        assert!(holder.try_lock().is_err(), "a process of that release is excluded");
    }

    #[test]
    fn device_with_an_unreadable_record_is_neither_absent_nor_stopped() {
        let run_dir = tempfile::tempdir().unwrap();
        let device = create(run_dir.path()).unwrap();
        fs::remove_file(&device.record).unwrap();
        fs::create_dir(&device.record).unwrap();
        assert_eq!(KernelDevice::all(run_dir.path()).unwrap_err().path, device.record);
        assert!(!device.has_been_stopped());
        assert!(device.remove().is_err());
    }

    #[test]
    fn handle_of_a_removed_device_does_not_touch_its_successor() {
        let run_dir = tempfile::tempdir().unwrap();
        let old = create(run_dir.path()).unwrap();
        old.clone().remove().unwrap();
        let new = create(run_dir.path()).unwrap();
        std::os::unix::fs::symlink(new.path(), run_dir.path().join("link")).unwrap();
        old.remove().unwrap();
        assert_eq!(KernelDevice::all(run_dir.path()).unwrap(), [new]);
        assert!(run_dir.path().join("link").read_link().is_ok());
    }
}
