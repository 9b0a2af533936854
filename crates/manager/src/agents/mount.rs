//! The built-in agent `mount`, which mounts a file system.
//!
//! If the file system is busy on a stop, its users get SIGTERM, and SIGKILL after a third of the timeout. It is never
//! unmounted lazily, because two nodes could then write to the device. If it stays mounted, the stop fails, and the
//! manager handles that.
//!
//! With a replicated volume instead of a device, the agent also attaches and detaches the block device.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::sys::stat::{major, minor};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::AgentHost;
use super::checks::write_marker;
use super::disk::VolumeDisk;
use super::mount_probe::probe;
use super::mount_table::{MountEntry, mounts};
use super::mount_users::{MountUser, users};
use super::script::{plain_environment, run_for_result};
use shimai_cluster::agent::{AgentCall, AgentResult};
use shimai_cluster::status::code;

/// The time that users get to exit between attempts to unmount.
const UNMOUNT_INTERVAL: Duration = Duration::from_millis(250);

/// The part of a stop's timeout that is reserved for reporting the processes that blocked it.
const TIMEOUT_RESERVE: Duration = Duration::from_secs(1);

/// A device is blank if this many leading bytes are zero. Every file system and partition table writes a signature
/// there.
const BLANK_BYTES: usize = 1 << 20;

/// The parameters of a `mount` resource.
struct MountParameters<'a> {
    device: &'a str,
    directory: PathBuf,
    kind: Option<&'a str>,
    options: Option<&'a str>,
    /// Whether to create a file system on a blank device.
    may_mkfs: bool,
    /// The owner of a newly created file system.
    owner: Option<&'a str>,
    /// A file that exists from this agent's mount until its unmount.
    marker: &'a Path,
}

impl AgentHost {
    pub(super) async fn run_mount(&self, call: &AgentCall) -> AgentResult {
        let parameter = |name: &str| call.parameters.get(name).map(String::as_str).filter(|value| !value.is_empty());
        let marker = self.marker_path(&call.service);
        match (parameter("device"), parameter("volume")) {
            (Some(device), None) => run(call, device, &marker).await,
            (None, Some(volume)) => match self.disk_for(volume, call) {
                Ok(disk) => run_on_disk(call, &disk, &marker).await,
                Err(why) => why,
            },
            _ => AgentResult::because(
                code::NOT_CONFIGURED,
                "mount needs one of the parameters \"device\" and \"volume\"",
            ),
        }
    }
}

/// The disk is there before the file system, and goes after it.
async fn run_on_disk(call: &AgentCall, disk: &VolumeDisk, marker: &Path) -> AgentResult {
    let started_at = Instant::now();
    let left = || call.timeout.saturating_sub(started_at.elapsed()).max(UNMOUNT_INTERVAL);
    let device = match call.operation.as_str() {
        "start" => disk.attach(None, call.timeout).await,
        "monitor" => disk.monitor(call.timeout).await,
        // Unmounting would wait for a device that has no daemon.
        "stop" => {
            let device = disk.device().unwrap_or_default();
            disk.fail_unless_served(call.timeout).await.map(|()| device)
        }
        _ => Ok(disk.device().unwrap_or_default()),
    };
    let device = match device {
        Ok(device) => device.to_string_lossy().into_owned(),
        Err(why) => return why,
    };
    let done = run(&AgentCall { timeout: left(), ..call.clone() }, &device, marker).await;
    if call.operation != "stop" || done.code != Some(code::OK) {
        return done;
    }
    disk.detach(left()).await.map_or_else(|why| why, |()| done)
}

async fn run(call: &AgentCall, device: &str, marker: &Path) -> AgentResult {
    let parameter = |name: &str| call.parameters.get(name).map(String::as_str).filter(|value| !value.is_empty());
    let Some(directory) = parameter("directory") else {
        return AgentResult::because(code::NOT_CONFIGURED, "mount needs the parameter \"directory\"");
    };
    if !Path::new(directory).is_absolute() || directory.trim_matches('/').is_empty() {
        let words = format!("invalid directory={directory:?}: expected an absolute path other than /");
        return AgentResult::because(code::NOT_CONFIGURED, words);
    }
    // The mount table has canonical paths.
    let directory = fs::canonicalize(directory).unwrap_or_else(|_| directory.trim_end_matches('/').into());
    let may_mkfs = parameter("mkfs").is_some_and(|value| matches!(value, "true" | "yes" | "on" | "1"));
    let (kind, options, owner) = (parameter("fstype"), parameter("options"), parameter("owner"));
    if may_mkfs && kind.is_none() {
        return AgentResult::because(code::NOT_CONFIGURED, "mkfs=true needs the parameter \"fstype\"");
    }
    let wanted = MountParameters { device, directory, kind, options, may_mkfs, owner, marker };
    match call.operation.as_str() {
        "start" => wanted.start(call.timeout).await,
        // A mistyped directory such as /home must not get its file system unmounted and its users killed.
        "stop" if wanted.is_foreign() => AgentResult::of(code::OK),
        "monitor" if wanted.is_foreign() => AgentResult::of(code::NOT_RUNNING),
        "stop" => wanted.stop(call.timeout).await,
        "monitor" => wanted.monitor(call).await,
        other => AgentResult::because(code::UNIMPLEMENTED, format!("the mount agent does not support {other}")),
    }
}

impl MountParameters<'_> {
    async fn start(&self, limit: Duration) -> AgentResult {
        match self.current_mount() {
            Some(mounted) if self.is_ours(&mounted) => return AgentResult::of(code::OK),
            Some(mounted) => return self.occupied_error(&mounted),
            None => {}
        }
        if let Err(error) = fs::create_dir_all(&self.directory) {
            return AgentResult::because(code::NOT_INSTALLED, format!("{}: {error}", self.directory.display()));
        }
        if let Err(error) = write_marker(self.marker) {
            return AgentResult::because(code::FAILED, format!("{}: {error}", self.marker.display()));
        }
        let is_new = match self.mkfs_if_blank(limit).await {
            Ok(is_new) => is_new,
            Err(why) => return why,
        };
        let directory = self.directory.to_string_lossy();
        let kind = self.kind.map(|kind| ["-t", kind]);
        let options = self.options.map(|options| ["-o", options]);
        let mut words: Vec<&str> = ["mount"].into_iter().chain(kind.into_iter().chain(options).flatten()).collect();
        words.extend(["--", self.device, &directory]);
        let done = run_for_result(Path::new("/usr/bin/env"), &words, plain_environment(), limit).await;
        match done.code {
            Some(code::OK) if self.current_mount().is_some() => self.set_owner(is_new, limit).await,
            Some(_) => AgentResult::because(code::FAILED, done.reason),
            None => done,
        }
    }

    /// Creates a file system if `mkfs` is set and the device is blank. Returns whether it did.
    async fn mkfs_if_blank(&self, limit: Duration) -> Result<bool, AgentResult> {
        let (true, Some(kind)) = (self.may_mkfs, self.kind) else { return Ok(false) };
        let device = self.device.to_owned();
        let checked = timeout(limit, spawn_blocking(move || is_blank(Path::new(&device)))).await;
        match checked {
            Ok(Ok(Ok(false))) => return Ok(false),
            Ok(Ok(Ok(true))) => {}
            Ok(Ok(Err(error))) => return Err(AgentResult::because(code::FAILED, format!("{}: {error}", self.device))),
            _ => return Err(AgentResult::none(format!("{} is not responding", self.device))),
        }
        tracing::warn!(device = self.device, kind, "the device is blank; creating a file system");
        let words = ["mkfs", "-t", kind, self.device];
        let created = run_for_result(Path::new("/usr/bin/env"), &words, plain_environment(), limit).await;
        if created.code == Some(code::OK) {
            Ok(true)
        } else {
            Err(AgentResult { code: created.code.map(|_| code::FAILED), ..created })
        }
    }

    /// Gives a new file system to `owner`, if that is set. Otherwise it belongs to root.
    async fn set_owner(&self, is_new: bool, limit: Duration) -> AgentResult {
        let (true, Some(owner)) = (is_new, self.owner) else { return AgentResult::of(code::OK) };
        let directory = self.directory.to_string_lossy();
        run_for_result(Path::new("/usr/bin/env"), &["chown", "--", owner, &directory], plain_environment(), limit).await
    }

    async fn monitor(&self, call: &AgentCall) -> AgentResult {
        match self.current_mount() {
            None => AgentResult::of(code::NOT_RUNNING),
            Some(mounted) if !self.is_ours(&mounted) => self.occupied_error(&mounted),
            Some(mounted) if mounted.is_read_only && !self.wants_read_only() => {
                let words =
                    format!("{} no longer accepts writes, because the file system detected an error", self.device);
                AgentResult::because(code::FAILED, words)
            }
            Some(mounted) => {
                let probed = probe(&mounted, call.check_level.as_deref(), call.timeout).await;
                // After an unmount, the probe has tested the directory below.
                if self.current_mount().is_some() { probed } else { AgentResult::of(code::NOT_RUNNING) }
            }
        }
    }

    async fn stop(&self, limit: Duration) -> AgentResult {
        let started_at = Instant::now();
        let deadline = started_at + limit.saturating_sub(TIMEOUT_RESERVE).max(limit / 2);
        let mut signalled: BTreeSet<i32> = BTreeSet::new();
        loop {
            // Unmount nested mounts first.
            let mut reason = String::new();
            for mounted in mounts().into_iter().rev().filter(|other| other.directory.starts_with(&self.directory)) {
                let directory = mounted.directory.to_string_lossy().into_owned();
                let left = deadline.saturating_duration_since(Instant::now()).max(UNMOUNT_INTERVAL);
                let words = ["umount", "--", &directory];
                reason = run_for_result(Path::new("/usr/bin/env"), &words, plain_environment(), left).await.reason;
            }
            if self.current_mount().is_none() {
                let _ = fs::remove_file(self.marker);
                return AgentResult::of(code::OK);
            }
            let directory = self.directory.clone();
            let checked = timeout_at(deadline, spawn_blocking(move || users(&directory))).await;
            let users = checked.ok().and_then(Result::ok).unwrap_or_default();
            if Instant::now() >= deadline {
                return AgentResult::because(code::FAILED, busy_message(&users, &reason));
            }
            let is_graceful = started_at.elapsed() < limit / 3;
            for MountUser { process, name } in &users {
                let is_new = signalled.insert(process.as_raw());
                let signal = if is_graceful { Signal::SIGTERM } else { Signal::SIGKILL };
                if is_new || !is_graceful {
                    tracing::warn!(%process, name, directory = %self.directory.display(), "{signal}: the process uses the file system that must be unmounted");
                    let _ = kill(*process, signal);
                }
            }
            sleep(UNMOUNT_INTERVAL).await;
        }
    }

    /// The topmost mount at the directory, if any.
    fn current_mount(&self) -> Option<MountEntry> {
        mounts().into_iter().rfind(|mounted| mounted.directory == self.directory)
    }

    /// Whether this agent has mounted nothing on the directory, and the configured device is not mounted there either.
    fn is_foreign(&self) -> bool {
        !self.marker.exists() && !mounts().iter().any(|it| it.directory == self.directory && self.is_ours(it))
    }

    fn is_ours(&self, mounted: &MountEntry) -> bool {
        let by_name = |dir: &str, name: &str| fs::canonicalize(Path::new(dir).join(name.trim_matches('"')));
        let path = match self.device.split_once('=') {
            Some(("UUID", name)) => by_name("/dev/disk/by-uuid", name),
            Some(("LABEL", name)) => by_name("/dev/disk/by-label", name),
            Some(("PARTUUID", name)) => by_name("/dev/disk/by-partuuid", name),
            _ => fs::canonicalize(self.device),
        };
        let device = path.as_ref().ok().and_then(|path| fs::metadata(path).ok());
        let number = device.filter(|file| file.file_type().is_block_device()).map(|file| file.rdev());
        mounted.source == self.device
            || number.is_some_and(|number| (major(number), minor(number)) == mounted.device)
            || path.is_ok_and(|path| fs::canonicalize(&mounted.source).is_ok_and(|source| source == path))
            // For these mounts, the kernel reports the underlying device instead of the configured source.
            || self.options().any(|option| matches!(option, "bind" | "rbind" | "loop"))
    }

    fn options(&self) -> impl Iterator<Item = &str> {
        self.options.unwrap_or_default().split(',')
    }

    fn wants_read_only(&self) -> bool {
        self.options().any(|option| option == "ro")
    }

    fn occupied_error(&self, mounted: &MountEntry) -> AgentResult {
        let words = format!("{} is mounted at {}, not {}", mounted.source, self.directory.display(), self.device);
        AgentResult::because(code::FAILED, words)
    }
}

fn busy_message(users: &[MountUser], reason: &str) -> String {
    let users: Vec<String> = users.iter().map(|user| format!("{} ({})", user.name, user.process)).collect();
    match users.as_slice() {
        [] => format!("cannot unmount it, although no process uses it: {reason}"),
        users => format!("it is still used by {}", users.join(", ")),
    }
}

/// Whether the first `BLANK_BYTES` of the device are all zero.
fn is_blank(device: &Path) -> io::Result<bool> {
    let mut beginning = Vec::new();
    fs::File::open(device)?.take(BLANK_BYTES as u64).read_to_end(&mut beginning)?;
    Ok(!beginning.is_empty() && beginning.iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_device_without_a_signature_is_blank() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let is_blank = || is_blank(file.path()).unwrap();
        assert!(!is_blank(), "nothing can be read");
        file.as_file().set_len(4 << 20).unwrap();
        assert!(is_blank());
        // The offset of the btrfs signature. Other file systems have theirs earlier.
        std::os::unix::fs::FileExt::write_all_at(file.as_file(), b"_BHRfS_M", 0x1_0040).unwrap();
        assert!(!is_blank());
    }
}
