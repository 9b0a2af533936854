//! The state files of this machine's mounts, in `RUN-DIR-mounts/ID/`.
//!
//! They are not inside the run directory, which may belong to the daemon's user and may be removed when the daemon stops.

use std::fs::{self, File};
use std::io::{self, Seek};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use shimai_io::lock_file::{Lock, create_private_directory, is_locked};
use shimai_io::mount_table::MountEntry;
use shimai_io::random::random_u64;
use shimai_io::{clock, file_system, files};
use shimai_model::text::printable;

use crate::arguments::Common;

const RECORD: &str = "record.json";
/// The server holds this lock while it runs.
const LOCK: &str = "lock";
/// The server's standard error.
const ERRORS: &str = "errors";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What `umount` needs to know about a mount.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) directory: PathBuf,
    /// The snapshot or the backup, for people.
    pub(super) source: String,
    /// The names of the volume and its snapshot, which may be attached for this mount.
    pub(super) snapshot: Option<(String, String)>,
    /// The loop device, once there is one.
    pub(super) device: Option<PathBuf>,
}

impl Record {
    pub(super) fn has_device(&self, mount: &MountEntry) -> bool {
        self.device.as_deref() == Some(Path::new(&mount.source))
    }
}

/// The open log of a server, which stays readable when that has removed its files.
pub(super) struct ErrorLog(Option<File>);

impl ErrorLog {
    /// The causes of failed reads, oldest first. They only add to other messages, so a log that cannot be read counts as empty.
    pub(super) fn lines(&self) -> Vec<String> {
        let text = self.0.as_ref().and_then(|mut file| file.rewind().and_then(|()| io::read_to_string(file)).ok());
        text.unwrap_or_default().lines().map(printable).collect()
    }
}

/// The directory with the state files of one mount.
pub(super) struct StateDirectory(pub(super) PathBuf);

impl StateDirectory {
    fn parent(common: &Common) -> Result<PathBuf> {
        let mut path = std::path::absolute(&common.run_dir)?.components().collect::<PathBuf>().into_os_string();
        path.push("-mounts");
        let path = PathBuf::from(path);
        create_private_directory(&path, 0).with_context(|| path.display().to_string())?;
        Ok(path)
    }

    pub(super) fn create(common: &Common, record: &Record) -> Result<Self> {
        let state = Self(Self::parent(common)?.join(format!("{:016x}", random_u64()?)));
        fs::create_dir(&state.0).with_context(|| state.0.display().to_string())?;
        state.append_to_error_log()?;
        state.write(record).map(|()| state)
    }

    /// All mounts with their records, sorted by directory.
    pub(super) fn all(common: &Common) -> Result<Vec<(Self, Record)>> {
        Self::all_in(&Self::parent(common)?)
    }

    fn all_in(parent: &Path) -> Result<Vec<(Self, Record)>> {
        let mut all = Vec::new();
        for state in files::list(parent)?.into_iter().map(Self) {
            all.extend(state.read()?.map(|record| (state, record)));
        }
        all.sort_by(|(_, one), (_, other)| one.directory.cmp(&other.directory));
        Ok(all)
    }

    pub(super) fn of_directory(common: &Common, directory: &Path) -> Result<Vec<(Self, Record)>> {
        Ok(Self::all(common)?.into_iter().filter(|(_, record)| record.directory == directory).collect())
    }

    pub(super) fn read(&self) -> Result<Option<Record>> {
        let path = self.0.join(RECORD);
        let record = files::read_optional(&path)?.map(|bytes| serde_json::from_slice(&bytes)).transpose();
        record.with_context(|| path.display().to_string())
    }

    pub(super) fn write(&self, record: &Record) -> Result<()> {
        let path = self.0.join(RECORD);
        files::replace(&path, &serde_json::to_vec(record)?).with_context(|| path.display().to_string())
    }

    /// The file on which nbdfuse is mounted until `mount` has opened it.
    pub(super) fn image(&self) -> PathBuf {
        self.0.join("image")
    }

    pub(super) fn release_image(&self) {
        // This fails if it is not mounted, as is usual.
        let _ = file_system::unmount_lazily(&self.image());
    }

    pub(super) fn nbdfuse_log(&self) -> PathBuf {
        self.0.join("nbdfuse.log")
    }

    pub(super) fn append_to_error_log(&self) -> Result<File> {
        let path = self.0.join(ERRORS);
        File::options().create(true).append(true).open(&path).with_context(|| path.display().to_string())
    }

    pub(super) fn error_log(&self) -> ErrorLog {
        ErrorLog(File::open(self.0.join(ERRORS)).ok())
    }

    /// Whether the server of another mount runs for the same snapshot.
    pub(super) fn shares_snapshot(&self, own: &Record) -> Result<bool> {
        let all = Self::all_in(self.0.parent().unwrap_or(&self.0))?;
        Ok(all.iter().any(|(state, record)| state.0 != self.0 && record.snapshot == own.snapshot && state.has_server()))
    }

    pub(super) fn lock_for_server(&self) -> Result<Lock> {
        // `has_server` takes the lock for a moment.
        Ok(Lock::on_file(&self.0.join(LOCK), Duration::from_secs(5))?)
    }

    pub(super) fn has_server(&self) -> bool {
        is_locked(&self.0.join(LOCK))
    }

    /// Returns whether the server has ended within `limit`.
    pub(super) fn wait_for_end(&self, limit: Duration) -> bool {
        let deadline = clock::now() + limit;
        while self.has_server() && clock::now() < deadline {
            clock::pause(POLL_INTERVAL);
        }
        !self.has_server()
    }

    pub(super) fn exists(&self) -> Result<bool> {
        Ok(files::exists(&self.0)?)
    }

    pub(super) fn remove(&self) -> Result<()> {
        self.release_image();
        Ok(files::if_present(&self.0, fs::remove_dir_all(&self.0)).map(drop)?)
    }
}
