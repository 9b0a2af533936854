//! Probes, creates, mounts and grows file systems with the programs of util-linux, e2fsprogs and xfsprogs.

use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::{fs, io};

use nix::libc::{EIO, EROFS, O_TMPFILE};
use nix::sys::stat::{major, minor};
use shimai_api::Id;
use tokio::process::Command;

use super::device::Device;
use super::host::{HostError, on_path, run};
use crate::request::FileSystem;

/// The exit code of blkid for a device without a signature, and for one that cannot be read.
const BLKID_NOTHING_FOUND: i32 = 2;
/// The exit code of blkid for a device with the signatures of several file systems.
const BLKID_AMBIVALENT: i32 = 8;
/// The start of the label of each file system that the driver creates.
const LABEL_PREFIX: &str = "csi-";

/// What blkid has found on a device.
pub(super) struct Signature {
    /// The type of the file system, container or partition table.
    pub(super) kind: String,
    label: Option<String>,
}

impl Signature {
    /// Whether the driver has created it for this volume. That distinguishes an interrupted mkfs from data that was copied in.
    pub(super) fn was_created_for(&self, volume: Id) -> bool {
        self.label == Some(label(volume))
    }
}

/// It has the volume's id, because an earlier volume may have had the same name. XFS allows 12 bytes.
fn label(volume: Id) -> String {
    format!("{LABEL_PREFIX}{:08x}", volume.0 >> 32)
}

pub(super) async fn probe(device: &Device) -> Result<Option<Signature>, HostError> {
    run_blkid(device, &[]).await
}

/// Like [`probe`], but among several signatures it chooses a file system that the driver has created.
///
/// blkid also finds signatures in the contents of files, such as the ZFS labels in a guest's disk image.
pub(super) async fn probe_for_mount(device: &Device) -> Result<Option<Signature>, HostError> {
    match probe(device).await {
        Err(error) if error.exit_code() == Some(BLKID_AMBIVALENT) => {
            let found = run_blkid(device, &["--match-types", "ext4,xfs"]).await?;
            let is_ours = |it: &Signature| it.label.as_deref().is_some_and(|label| label.starts_with(LABEL_PREFIX));
            found.filter(is_ours).map(Some).ok_or(error)
        }
        result => result,
    }
}

async fn run_blkid(device: &Device, filter: &[&str]) -> Result<Option<Signature>, HostError> {
    let mut blkid = Command::new("blkid");
    let output = match run(blkid.args(["--probe", "--output", "export"]).args(filter).arg(&device.path)).await {
        Err(error) if error.exit_code() == Some(BLKID_NOTHING_FOUND) => return Ok(None),
        output => output?,
    };
    let field = |prefix| output.lines().find_map(|line| line.strip_prefix(prefix));
    let kind = field("TYPE=").or_else(|| field("PTTYPE="));
    Ok(kind.map(|kind| Signature { kind: kind.into(), label: field("LABEL=").map(Into::into) }))
}

/// Creates a file system, and makes it durable.
pub(super) async fn create(device: &Device, kind: FileSystem, volume: Id) -> Result<(), HostError> {
    // The volume may grow a lot, and its next device may have larger sectors. A new volume has nothing to discard.
    let (program, options): (_, &[_]) = match kind {
        FileSystem::Ext4 => ("mkfs.ext4", &["-F", "-T", "default", "-b", "4096", "-m", "0", "-E", "nodiscard"]),
        FileSystem::Xfs => ("mkfs.xfs", &["-f", "-s", "size=4096", "-K"]),
    };
    run(Command::new(program).args(["-q", "-L", &label(volume)]).args(options).arg(&device.path)).await?;
    device.flush().await
}

/// Makes the repairs that need no operator. It scans ext4 only if the kernel has recorded an error there.
pub(super) async fn check(device: &Device, kind: FileSystem) -> Result<(), HostError> {
    if kind == FileSystem::Xfs {
        return Ok(());
    }
    match run(Command::new("e2fsck").arg("-p").arg(&device.path)).await {
        Err(corrected) if matches!(corrected.exit_code(), Some(1..=3)) => tracing::warn!("{corrected}"),
        result => drop(result?),
    }
    Ok(())
}

/// Whether an ext4 is mounted at `path`, in which the kernel has found errors.
pub(super) async fn has_errors(path: &Path) -> bool {
    on_path("examine", path, |path| Ok(has_ext4_errors(path.metadata()?.dev()))).await.unwrap_or(false)
}

fn has_ext4_errors(device: u64) -> bool {
    let count = fs::read_link(format!("/sys/dev/block/{}:{}", major(device), minor(device))).and_then(|link| {
        fs::read_to_string(Path::new("/sys/fs/ext4").join(link.file_name().unwrap_or_default()).join("errors_count"))
    });
    count.is_ok_and(|count| count.trim() != "0")
}

/// Whether the file system of `device` at `path` refuses all writes until it is mounted again.
///
/// An XFS that has shut down fails `stat`. An ext4 with errors works on under `errors=continue`, and its mount options show the
/// difference only in some kernels. So this tries to create a file without a name there.
pub(super) async fn is_aborted(path: &Path, device: u64) -> bool {
    let probe = move |path: &Path| -> io::Result<()> {
        if path.metadata()?.dev() == device && has_ext4_errors(device) {
            fs::File::options().write(true).custom_flags(O_TMPFILE).open(path)?;
        }
        Ok(())
    };
    let result = on_path("examine", path, probe).await;
    matches!(result, Err(HostError::Io { error, .. }) if matches!(error.raw_os_error(), Some(EIO | EROFS)))
}

/// Whether `stat` fails with an I/O error at `path`, as it does for an XFS that has shut down.
pub(super) async fn is_shut_down(path: &Path) -> bool {
    let result = on_path("examine", path, |path| path.metadata().map(drop)).await;
    matches!(result, Err(HostError::Io { error, .. }) if error.raw_os_error() == Some(EIO))
}

pub(super) async fn mount(device: &Device, kind: FileSystem, flags: &[String], path: &Path) -> Result<(), HostError> {
    let default = match kind {
        FileSystem::Ext4 => "errors=remount-ro",
        // A clone has the UUID of its source, and a failed mount of the same volume may still exist.
        FileSystem::Xfs => "nouuid",
    };
    let options = [&[default.to_owned()], flags].concat().join(",");
    run(Command::new("mount").args(["-t", kind.name(), "-o", &options]).arg(&device.path).arg(path)).await.map(drop)
}

/// Ends a freeze that a backup hook has left at the mount point `path`.
///
/// A frozen file system keeps its device in use after its last unmount, and then has no path at which it can be thawed.
pub(super) async fn thaw(path: &Path) {
    // This fails if the file system is not frozen.
    if run(Command::new("fsfreeze").arg("--unfreeze").arg(path)).await.is_ok() {
        tracing::warn!("thawed {}, which was still frozen", path.display());
    }
}

/// Grows the file system that is mounted at `path` to the size of its device.
///
/// ext4 is never grown while it is unmounted, because that does not use the journal and would not survive a crash.
pub(super) async fn grow(device: &Device, kind: FileSystem, path: &Path) -> Result<(), HostError> {
    match kind {
        FileSystem::Ext4 => run(Command::new("resize2fs").arg(&device.path)).await.map(drop),
        FileSystem::Xfs => run(Command::new("xfs_growfs").arg("-d").arg(path)).await.map(drop),
    }
}
