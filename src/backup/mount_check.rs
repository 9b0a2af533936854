//! Refuses a backup directory whose file system is not mounted. The backup would fill the disk below, and be hidden later.
//!
//! A path should be a mount point if `/etc/fstab` lists it, if a volume is mounted there, or if this node has seen a backup directory
//! mounted there.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use shimai_client::admin::request_text;
use shimai_control::backup::BackupRequest;
use shimai_control::private_request::PrivateRequest;
use shimai_io::files;
use shimai_io::mount_table::unescape;

use super::mount_table::MountTable;
use super::{Daemon, Location};

/// The file with which an operator says that a directory is no longer a mount point.
const OVERRIDE_FILE: &str = ".shimai-not-a-mount";

/// The mount that has a backup directory. While this value exists, it cannot be unmounted.
pub(super) struct PinnedMount {
    pub(super) directory: PathBuf,
    _pin: Option<File>,
}

/// Checks a location, and returns the mount of a directory.
pub(super) fn check(daemon: &Daemon, location: &Location) -> Result<Option<PinnedMount>> {
    let Location::Directory(path) = location.clone().absolute() else { return Ok(None) };
    let path = resolve(&path);
    // This also triggers an automount.
    let pin = path
        .ancestors()
        .filter(|it| it.metadata().is_ok_and(|found| found.is_dir()))
        .find_map(|it| File::open(it).ok());
    let Some(mounted) = deepest(MountTable::read()?.real, &path) else { return Ok(None) };
    let current = mounted.join("").display().to_string();
    let request = PrivateRequest::PrepareBackup(BackupRequest::MountPoints { current });
    let reply = request_text(&daemon.socket, request.encode(), Some(daemon.timeout))?
        .map_err(|refusal| anyhow!("{}", refusal.complaint().unwrap_or_default()))?;
    if let Ok(why) = serde_json::from_str::<String>(&reply) {
        bail!(why);
    }
    let recorded: Vec<PathBuf> = serde_json::from_str(&reply).context("cannot decode shimaid's reply")?;
    let mount = PinnedMount { directory: mounted, _pin: pin };
    mount.check_has(&path, [recorded, read_table("/etc/fstab")?].concat()).map(|()| Some(mount))
}

impl PinnedMount {
    /// Fails if one of the `expected` mount points is above `path`, and is not mounted.
    pub(super) fn check_has(&self, path: &Path, mut expected: Vec<PathBuf>) -> Result<()> {
        let path = resolve(path);
        expected.retain(|it| path.starts_with(it) && !self.directory.starts_with(it) && !is_overridden(it));
        let Some(missing) = deepest(expected, &path) else { return Ok(()) };
        let file = missing.join(OVERRIDE_FILE).display().to_string();
        let missing = missing.components().as_path().display();
        bail!("{missing} is not mounted; mount it, or create the file {file} to write backups to the disk below")
    }
}

/// A file that cannot be examined overrides nothing.
fn is_overridden(mount_point: &Path) -> bool {
    files::exists(&mount_point.join(OVERRIDE_FILE)).unwrap_or(false)
}

/// Follows the symbolic links in the part of an absolute path that exists.
fn resolve(path: &Path) -> PathBuf {
    let resolved = path.ancestors().find_map(|it| Some(it.canonicalize().ok()?.join(path.strip_prefix(it).ok()?)));
    resolved.unwrap_or_else(|| path.into())
}

fn deepest(mount_points: Vec<PathBuf>, path: &Path) -> Option<PathBuf> {
    mount_points.into_iter().filter(|it| path.starts_with(it)).max()
}

fn read_table(file: &str) -> Result<Vec<PathBuf>> {
    match files::read_optional_text(file.as_ref()) {
        // Some systems keep the file from other users, because it can have the passwords of network file systems.
        Err(error) if error.source.kind() == ErrorKind::PermissionDenied => Ok(Vec::new()),
        text => Ok(mount_points(&text?.unwrap_or_default())),
    }
}

/// The mount points of a table in the format of `fstab`, without the directories that are bound to themselves.
fn mount_points(table: &str) -> Vec<PathBuf> {
    let lines = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    let entries = lines.map(str::split_ascii_whitespace).filter_map(|mut it| it.next().zip(it.next()));
    entries.filter(|(source, target)| Path::new(source) != Path::new(target)).map(|it| unescape(it.1).into()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deepest_mount_point_above_a_path_is_found() {
        let table = "nas:/b\t/mnt/my\\040disk/ nfs\n/dev/a / ext4\n #/dev/c /srv xfs\n/dev/d none swap\n\n/dev/e /mnt xfs\n/srv /srv none";
        for (path, expected) in [("/mnt/my disk/data", "/mnt/my disk"), ("/mnt/my disks", "/mnt"), ("/srv/a", "/")] {
            assert_eq!(deepest(mount_points(table), path.as_ref()), Some(expected.into()));
        }
    }
}
