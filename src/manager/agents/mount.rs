//! The built-in agent `mount`, which mounts a file system.
//!
//! With a replicated volume instead of a device, the agent also attaches and detaches the block device.

mod stop;

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};

use super::AgentHost;
use super::call_timer::CallTimer;
use super::checks::write_marker;
use super::device_sharing::DeviceShare;
use super::disk::{VolumeDisk, is_free};
use super::helper::{self, Reply, Request};
use super::loop_device::backing_path;
use super::mount_table::{hiding, mounts, wait_until_readable};
use super::mount_users::mount_id;
use super::script::{plain_environment, run_for_result};
use super::unknown::Unknown;
use super::volume_device::device_contents;
use shimai_cluster::agents::{AgentCall, AgentResult};
use shimai_cluster::catalog::VolumeContents;
use shimai_cluster::status::code;
use shimai_io::files::{self, mount_point};
use shimai_io::mount_table::MountEntry;
use shimai_io::task::spawn_blocking;
use shimai_model::shell;

/// The monitor depth from which the probe also writes, as in `ocf:heartbeat:Filesystem`.
const WRITE_DEPTH: u32 = 20;

/// The highest exit code of e2fsck that means that no errors are left.
const FSCK_REPAIRED: u8 = 3;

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
    /// The volume that `device` presents, if the resource names one.
    disk: Option<&'a VolumeDisk>,
    /// The resource's part in the device of `disk`.
    share: Option<&'a DeviceShare<'a>>,
    timer: &'a CallTimer,
}

impl AgentHost {
    pub(super) async fn run_mount(&self, call: &AgentCall, timer: &CallTimer) -> AgentResult {
        let parameter = |name: &str| call.parameters.get(name).map(String::as_str).filter(|value| !value.is_empty());
        let marker = self.marker_path(&call.service);
        // Without the marker nothing is mounted, and waiting would only delay the start on another node.
        if files::may_exist(&marker)
            && let Err(why) = wait_until_readable(timer).await
        {
            return why;
        }
        match (parameter("device"), parameter("volume")) {
            (Some(_), None) => run(call, None, None, &marker, timer).await,
            (None, Some(volume)) => match self.disk_for(volume, call) {
                Ok(disk) => {
                    run(call, Some(&disk), Some(&self.device_share(&disk, &call.service)), &marker, timer).await
                }
                Err(why) => why,
            },
            _ => AgentResult::because(
                code::NOT_CONFIGURED,
                "mount needs one of the parameters \"device\" and \"volume\"",
            ),
        }
    }
}

/// Returns the volume's device for an operation. The path is empty if there is no device, and the operation needs none.
async fn volume_device(call: &AgentCall, disk: &VolumeDisk, timer: &CallTimer) -> Result<PathBuf, AgentResult> {
    match call.operation.as_str() {
        "start" => disk.attach_exclusively(None, call.timeout).await,
        "monitor" => disk.monitor_within(timer).await,
        // Unmounting would wait for a device that has no daemon.
        "stop" => {
            let device = disk.device()?.unwrap_or_default();
            disk.fail_unless_served(call.timeout).await.map(|()| device)
        }
        _ => Ok(disk.device()?.unwrap_or_default()),
    }
}

async fn run(
    call: &AgentCall,
    disk: Option<&VolumeDisk>,
    share: Option<&DeviceShare<'_>>,
    marker: &Path,
    timer: &CallTimer,
) -> AgentResult {
    let parameter = |name: &str| call.parameters.get(name).map(String::as_str).filter(|value| !value.is_empty());
    let Some(directory) = parameter("directory") else {
        return AgentResult::because(code::NOT_CONFIGURED, "mount needs the parameter \"directory\"");
    };
    if !Path::new(directory).is_absolute() || directory.trim_matches('/').is_empty() {
        let words = format!("invalid directory={directory:?}: expected an absolute path other than /");
        return AgentResult::because(code::NOT_CONFIGURED, words);
    }
    let may_mkfs = parameter("mkfs").is_some_and(|value| matches!(value, "true" | "yes" | "on" | "1"));
    let kind = parameter("fstype");
    let options = parameter("options");
    let owner = parameter("owner");
    if may_mkfs && kind.is_none() {
        return AgentResult::because(code::NOT_CONFIGURED, "mkfs=true needs the parameter \"fstype\"");
    }
    // The device is attached only now: after a start with invalid parameters, no stop would detach it.
    let device = match disk {
        Some(disk) => match volume_device(call, disk, timer).await {
            Ok(device) => device.to_string_lossy().into_owned(),
            Err(why) => return why,
        },
        None => parameter("device").unwrap_or_default().to_owned(),
    };
    // The mount table has canonical paths.
    let directory = fs::canonicalize(directory).unwrap_or_else(|_| directory.trim_end_matches('/').into());
    let wanted =
        MountParameters { device: &device, directory, kind, options, may_mkfs, owner, marker, disk, share, timer };
    let result = match call.operation.as_str() {
        "start" => wanted.start(&call.service).await,
        "stop" => Ok(wanted.stop(call.timeout).await),
        "monitor" => wanted.monitor(call).await,
        other => Ok(AgentResult::because(code::UNIMPLEMENTED, format!("the mount agent does not support {other}"))),
    };
    let result = result.unwrap_or_else(AgentResult::from);
    if let Some(share) = share.filter(|_| result.code == Some(code::OK)) {
        share.record_success(call, &wanted.directory);
    }
    result
}

impl MountParameters<'_> {
    async fn start(&self, service: &str) -> Result<AgentResult, Unknown> {
        Ok(match self.current_mount()? {
            Some(mounted) if self.is_ours(&mounted)? => {
                self.hidden_error()?.unwrap_or_else(|| AgentResult::of(code::OK))
            }
            Some(mounted) => self.occupied_error(&mounted),
            None => self.start_unmounted(service).await,
        })
    }

    async fn start_unmounted(&self, service: &str) -> AgentResult {
        if let Err(error) = fs::create_dir_all(&self.directory) {
            return AgentResult::because(code::NOT_INSTALLED, format!("{}: {error}", self.directory.display()));
        }
        if self.disk.is_some() {
            self.protect_directory().await;
        }
        if let Err(error) = write_marker(self.marker) {
            return AgentResult::because(code::FAILED, format!("{}: {error}", self.marker.display()));
        }
        let mounted = async {
            let is_new = self.prepare().await?;
            match self.mount().await {
                Ok(()) => Ok(is_new),
                Err(why) if why.code.is_some() => Err(self.other_type_error(service).await.unwrap_or(why)),
                Err(why) => Err(why),
            }
        };
        match (mounted.await, self.owner) {
            (Ok(true), Some(owner)) => {
                self.run_program(&["chown", "--", owner, &self.directory.to_string_lossy()]).await
            }
            (Ok(_), _) => AgentResult::of(code::OK),
            (Err(why), _) => why,
        }
    }

    /// Makes the directory refuse files from now on, so that no crash or stop leaves it writable. A failure must not prevent a failover.
    async fn protect_directory(&self) {
        let directory = self.directory.clone();
        let protected =
            self.timer.wait(&self.directory, spawn_blocking(move || mount_point::protect(&directory))).await;
        if let Some(Ok(Err(error))) = protected {
            tracing::warn!("cannot make the mount point {} immutable: {error}", self.directory.display());
        }
    }

    async fn mount(&self) -> Result<(), AgentResult> {
        let directory = self.directory.to_string_lossy();
        let kind = self.kind.map(|kind| ["-t", kind]);
        let options = self.options.map(|options| ["-o", options]);
        let mut words: Vec<&str> = ["mount"].into_iter().chain(kind.into_iter().chain(options).flatten()).collect();
        words.extend(["--", self.device, &directory]);
        let done = self.run_program(&words).await;
        match done.code {
            Some(code::OK) if self.current_mount()?.is_some() => Ok(()),
            Some(_) => Err(AgentResult::because(code::FAILED, done.reason)),
            None => Err(done),
        }
    }

    /// The failure for a volume that has another file system than `fstype`, for example after a rollback. The message of `mount`
    /// does not distinguish that from damage.
    async fn other_type_error(&self, service: &str) -> Option<AgentResult> {
        let volume = &self.disk?.resource;
        let kind = self.kind?;
        let Ok(VolumeContents::Signature(found)) = device_contents(Path::new(self.device), self.timer.left()).await
        else {
            return None;
        };
        if !matches!((kind, found.as_str()), ("ext4", "xfs") | ("xfs", "ext4")) {
            return None;
        }
        // Only XFS has `nouuid`, which it needs beside a clone.
        let kept = self.options().filter(|it| !it.is_empty() && *it != "nouuid");
        let options = Vec::from_iter(kept.chain((found == "xfs").then_some("nouuid"))).join(",");
        let parameters = [format!("fstype={found}"), format!("options={options}")];
        let command = shell::command(&["resource", "update", service, &parameters[0], &parameters[1]]);
        let text = format!("{volume} contains {found}, and not {kind}; run `{command}`");
        Some(AgentResult::because(code::FAILED, text))
    }

    /// Creates a file system if `mkfs` is set and the device is blank, and repairs a volume's ext4 that is marked as
    /// damaged. Returns whether the file system is new.
    async fn prepare(&self) -> Result<bool, AgentResult> {
        // Another node may have a shared device mounted, but only this node can write to a volume.
        let may_repair =
            self.disk.is_some() && self.kind.is_none_or(|it| it.starts_with("ext")) && !self.wants_read_only();
        if !self.may_mkfs && !may_repair {
            return Ok(false);
        }
        let inspected = self.timer.wait(self.device.as_ref(), helper::run(Request::Inspect(self.device.into()))).await;
        match (inspected.ok_or_else(|| self.no_response())?, self.kind) {
            (Ok(Reply::Blank), Some(kind)) if self.may_mkfs => self.mkfs(kind).await.map(|()| true),
            (Ok(Reply::Damaged), _) if may_repair => self.repair().await.map(|()| false),
            (Ok(_), _) => Ok(false),
            (Err(error), _) => Err(AgentResult::because(code::FAILED, format!("{}: {error}", self.device))),
        }
    }

    async fn mkfs(&self, kind: &str) -> Result<(), AgentResult> {
        tracing::warn!(device = self.device, kind, "the device is blank; creating a file system");
        let options: &[&str] = if kind == "ext4" { &["-e", "remount-ro"] } else { &[] };
        let created = self.run_program(&[&["mkfs", "-t", kind][..], options, &[self.device]].concat()).await;
        if created.code == Some(code::OK) {
            Ok(())
        } else {
            Err(AgentResult { code: created.code.map(|_| code::FAILED), ..created })
        }
    }

    /// Makes the repairs that are safe without an operator, as at a boot.
    async fn repair(&self) -> Result<(), AgentResult> {
        if !is_free(self.device.into()).await {
            return Err(AgentResult::because(code::FAILED, format!("{} is still in use", self.device)));
        }
        tracing::warn!(device = self.device, "the file system is marked as damaged; running e2fsck -p");
        let checked = self.run_program(&["e2fsck", "-p", self.device]).await;
        if checked.code.is_some_and(|exit| exit <= FSCK_REPAIRED) {
            return Ok(());
        }
        let volume = self.disk.map_or("", |disk| disk.resource.as_str());
        let reason = checked.reason;
        let text = format!(
            "the file system of {volume} is damaged, and `e2fsck -p` has not repaired it ({reason}); take a snapshot, \
             run `shimai attach-device {volume}` on the Primary, and run e2fsck on that device",
            volume = shell::quote(volume)
        );
        Err(AgentResult::because(code::FAILED, text))
    }

    async fn run_program(&self, words: &[&str]) -> AgentResult {
        let run = |limit| run_for_result(Path::new("/usr/bin/env"), words, plain_environment(), limit);
        // Only a volume's program may be abandoned: the device cannot be detached while that program has it.
        if self.disk.is_none() {
            return run(self.timer.left()).await;
        }
        self.timer
            .wait(self.device.as_ref(), run(self.timer.left_at_most()))
            .await
            .unwrap_or_else(|| self.no_response())
    }

    fn no_response(&self) -> AgentResult {
        AgentResult::none(format!("{} is not responding", self.device))
    }

    async fn monitor(&self, call: &AgentCall) -> Result<AgentResult, Unknown> {
        if self.is_foreign()? {
            return Ok(AgentResult::of(code::NOT_RUNNING));
        }
        Ok(match self.current_mount()? {
            // After "stopped" from a probe, no stop would detach the volume's device.
            None if call.interval.is_zero() && self.disk.is_some() => {
                let directory = self.directory.display();
                AgentResult::because(
                    code::FAILED,
                    format!("{directory} is not mounted, but its device is still attached"),
                )
            }
            None => AgentResult::of(code::NOT_RUNNING),
            Some(mounted) if !self.is_ours(&mounted)? => self.occupied_error(&mounted),
            Some(mounted) if mounted.is_read_only && !self.wants_read_only() => {
                let words =
                    format!("{} no longer accepts writes, because the file system detected an error", self.device);
                AgentResult::because(code::FAILED, words)
            }
            Some(mounted) => {
                if let Some(error) = self.hidden_error()? {
                    return Ok(error);
                }
                let probed = self.probe(&mounted, call).await;
                // After an unmount, the probe has tested the directory below.
                if self.current_mount()?.is_some() { probed } else { AgentResult::of(code::NOT_RUNNING) }
            }
        })
    }

    /// Checks the file system with real I/O. In the mount table, ext4 and XFS stay `rw` after they have shut down.
    async fn probe(&self, mounted: &MountEntry, call: &AgentCall) -> AgentResult {
        let source = Path::new(&mounted.source);
        let is_device =
            source.starts_with("/dev") && fs::metadata(source).is_ok_and(|it| it.file_type().is_block_device());
        let depth: u32 = call.check_level.as_ref().and_then(|depth| depth.parse().ok()).unwrap_or(0);
        let request = Request::Probe {
            directory: self.directory.clone(),
            device: is_device.then(|| source.into()),
            syncs: !mounted.is_read_only,
            writes: !mounted.is_read_only && depth >= WRITE_DEPTH,
        };
        let directory = self.directory.display();
        let limit = call.timeout;
        match self.timer.wait(source, helper::run(request)).await {
            Some(Ok(_)) => AgentResult::of(code::OK),
            Some(Err(reason)) => {
                AgentResult::because(code::FAILED, format!("the file system at {directory} has failed: {reason}"))
            }
            None => AgentResult::none(format!("the file system at {directory} has not responded within {limit:?}")),
        }
    }

    /// The topmost mount at the directory, if any.
    fn current_mount(&self) -> Result<Option<MountEntry>, Unknown> {
        Ok(mounts()?.into_iter().rfind(|mounted| mounted.directory == self.directory))
    }

    /// Whether this agent has mounted nothing on the directory, and the configured device is not mounted there either.
    fn is_foreign(&self) -> Result<bool, Unknown> {
        if files::exists(self.marker)? {
            return Ok(false);
        }
        // A volume without a device is not mounted, whether or not the mount table can be read.
        if self.device.is_empty() {
            return Ok(true);
        }
        for mounted in mounts()?.iter().filter(|it| it.directory == self.directory) {
            if self.is_ours(mounted)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn device_path(&self) -> io::Result<PathBuf> {
        let by_name = |dir: &str, name: &str| fs::canonicalize(Path::new(dir).join(name.trim_matches('"')));
        match self.device.split_once('=') {
            Some(("UUID", name)) => by_name("/dev/disk/by-uuid", name),
            Some(("LABEL", name)) => by_name("/dev/disk/by-label", name),
            Some(("PARTUUID", name)) => by_name("/dev/disk/by-partuuid", name),
            _ => fs::canonicalize(self.device),
        }
    }

    fn is_ours(&self, mounted: &MountEntry) -> Result<bool, Unknown> {
        let path = self.device_path();
        let device = path.as_ref().ok().and_then(|path| fs::metadata(path).ok());
        let number = device.filter(|file| file.file_type().is_block_device()).map(|file| file.rdev());
        Ok(mounted.source == self.device
            || number.is_some_and(|number| (major(number), minor(number)) == mounted.device)
            || path.as_ref().is_ok_and(|path| fs::canonicalize(&mounted.source).is_ok_and(|source| source == *path))
            // For these mounts, the kernel reports the underlying device instead of the configured source. The marker
            // covers a source that was renamed or hidden after this agent had mounted it.
            || self.options().any(|option| matches!(option, "bind" | "rbind" | "loop"))
                && (files::exists(self.marker)? || path.map_or(Ok(false), |path| is_mount_of(mounted, &path))?))
    }

    fn options(&self) -> impl Iterator<Item = &str> {
        self.options.unwrap_or_default().split(',')
    }

    fn wants_read_only(&self) -> bool {
        self.options().any(|option| option == "ro")
    }

    /// The failure for a directory whose path leads to another file system, although its mount still exists.
    fn hidden_error(&self) -> Result<Option<AgentResult>, Unknown> {
        let table = mounts()?;
        let Some(other) = hiding(&table, &self.directory) else { return Ok(None) };
        let other = other.directory.display();
        let own = self.directory.display();
        let words =
            format!("the mount at {other} hides {own}, and receives its new files; save them, and unmount {other}");
        Ok(Some(AgentResult::because(code::FAILED, words)))
    }

    fn occupied_error(&self, mounted: &MountEntry) -> AgentResult {
        let words = format!("{} is mounted at {}, not {}", mounted.source, self.directory.display(), self.device);
        AgentResult::because(code::FAILED, words)
    }
}

/// Whether a mount is a bind mount of the canonical path `source`, or has a loop device on that file.
fn is_mount_of(mounted: &MountEntry, source: &Path) -> Result<bool, Unknown> {
    let id = mount_id(source);
    let origin = mounts()?.into_iter().find(|it| Some(it.id) == id && it.device == mounted.device);
    Ok(origin.is_some_and(|it| source.strip_prefix(&it.directory).is_ok_and(|rest| it.root.join(rest) == mounted.root))
        || backing_path(Path::new(&mounted.source))?.is_some_and(|file| file == source))
}
