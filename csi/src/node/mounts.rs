//! The mount table, bind mounts and unmounting. Nothing here reads a mounted file system, which may have failed or hang.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, umount2};
use nix::sys::stat::makedev;
use tokio::process::Command;

use super::host::{HostError, if_found, on_path, run};
use crate::request::FileSystem;

/// One line of the mount table.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mount {
    pub(super) path: PathBuf,
    /// The device number of the file system.
    pub(super) device: u64,
    /// `None` for any other file system, such as that of a device node.
    pub(super) kind: Option<FileSystem>,
    /// Whether SELinux is on, and takes the labels from the files instead of a mount option.
    has_file_labels: bool,
}

impl Mount {
    /// Whether the flags have an SELinux context that is not in effect. mount(8) drops it in a container that cannot see SELinux.
    pub(super) fn lacks_context(&self, flags: &[String]) -> bool {
        self.has_file_labels && flags.iter().any(|flag| has_context(flag))
    }
}

fn has_context(options: &str) -> bool {
    options.split(',').any(|option| option.starts_with("context="))
}

pub(super) async fn table() -> Result<Vec<Mount>, HostError> {
    let bytes = on_path("read", Path::new("/proc/self/mountinfo"), |path| fs::read(path)).await?;
    Ok(String::from_utf8_lossy(&bytes).lines().filter_map(parse_line).collect())
}

/// The topmost mount at a path from [`resolve`].
pub(super) async fn at(path: &Path) -> Result<Option<Mount>, HostError> {
    Ok(table().await?.into_iter().rfind(|mount| mount.path == path))
}

/// Spells a mount point as the mount table does. The kubelet's directory is often a symbolic link.
pub(super) async fn resolve(path: &Path) -> Result<PathBuf, HostError> {
    on_path("resolve", path, |path| {
        let Some((parent, name)) = path.parent().zip(path.file_name()) else { return Ok(path.into()) };
        Ok(if_found(parent.canonicalize())?.unwrap_or_else(|| parent.into()).join(name))
    })
    .await
}

/// Creates a directory or an empty file to mount on, unless it exists. The parent must exist.
pub(super) async fn create_point(path: &Path, is_file: bool) -> Result<(), HostError> {
    on_path("create the mount point", path, move |path| match if_found(path.symlink_metadata())? {
        // The mount would appear under another path, and never be found again.
        Some(existing) if existing.is_symlink() => Err(std::io::Error::other("it is a symbolic link")),
        Some(_) => Ok(Some(())),
        None if is_file => if_found(fs::File::create_new(path).map(drop)),
        None => if_found(fs::create_dir(path)),
    })
    .await?
    .ok_or_else(|| HostError::NoParent(path.into()))
}

/// Unmounts and removes a mount point. It never removes data.
pub(super) async fn remove_point(path: &Path) -> Result<(), HostError> {
    unmount(path).await?;
    on_path("remove the mount point", path, |path| match if_found(path.symlink_metadata())? {
        Some(found) if found.is_file() && found.len() == 0 => fs::remove_file(path),
        Some(_) => fs::remove_dir(path),
        None => Ok(()),
    })
    .await
}

/// Removes all mounts at a path. A lazy unmount would report success before the data is written.
pub(super) async fn unmount(path: &Path) -> Result<(), HostError> {
    while at(path).await?.is_some() {
        on_path("unmount", path, |path| Ok(umount2(path, MntFlags::UMOUNT_NOFOLLOW)?)).await?;
    }
    Ok(())
}

/// Removes the mounts that other namespaces have at an empty directory, by replacing the directory.
///
/// A container with a private copy of the kubelet's mounts does not see an unmount, and would keep the device in use. Its open
/// files stay valid, and the daemon refuses a detach until they are closed.
pub(super) async fn release_copies(path: &Path) -> Result<(), HostError> {
    on_path("replace the mount point", path, |path| {
        let Some(old) = if_found(path.symlink_metadata())? else { return Ok(()) };
        fs::remove_dir(path)?;
        fs::create_dir(path)?;
        fs::set_permissions(path, old.permissions())?;
        chown(path, Some(old.uid()), Some(old.gid()))
    })
    .await
}

pub(super) async fn bind(source: &Path, target: &Path) -> Result<(), HostError> {
    run(Command::new("mount").arg("--bind").args([source, target])).await.map(drop)
}

/// Makes a bind mount that is read-only from the start, through a temporary one at `scratch`.
///
/// A remount of the target would not propagate from the driver's container to the host.
pub(super) async fn bind_read_only(source: &Path, scratch: &Path, target: &Path) -> Result<(), HostError> {
    create_point(scratch, false).await?;
    let bound = async {
        bind(source, scratch).await?;
        run(Command::new("mount").args(["-o", "remount,bind,ro"]).arg(scratch)).await?;
        crate::crash_point::crash_point("publish:prepared");
        bind(scratch, target).await
    };
    bound.await.and(remove_point(scratch).await)
}

fn parse_line(line: &str) -> Option<Mount> {
    let (mount, file_system) = line.split_once(" - ")?;
    let mut mount = mount.split(' ');
    let mut file_system = file_system.split(' ');
    let (major, minor) = mount.nth(2)?.split_once(':')?;
    Some(Mount {
        device: makedev(major.parse().ok()?, minor.parse().ok()?),
        path: unescape(mount.nth(1)?)?,
        kind: FileSystem::parse(file_system.next()?),
        has_file_labels: file_system
            .nth(1)
            .is_some_and(|it| it.split(',').any(|it| it == "seclabel") && !has_context(it)),
    })
}

/// The kernel writes white space and backslashes as a backslash and three octal digits.
fn unescape(text: &str) -> Option<PathBuf> {
    let mut parts = text.split('\\');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.split_at_checked(3)?;
        bytes.push(u8::from_str_radix(digits, 8).ok()?);
        bytes.extend(rest.bytes());
    }
    Some(OsString::from_vec(bytes).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn mount_point_outside_the_drivers_directories_names_the_charts_value() {
        let directory = tempfile::tempdir().unwrap();
        for is_file in [false, true] {
            let error = create_point(&directory.path().join("absent/mount"), is_file).await.unwrap_err();
            assert!(error.to_string().contains("kubeletDir"), "{error}");
        }
    }

    #[test]
    fn line_with_escapes_and_optional_fields_is_parsed() {
        let line = r"40 25 7:3 / /a\040-\040b\134040 ro shared:1 master:2 - ext4 /dev/loop3 rw,errors=remount-ro";
        let path = r"/a - b\040".into();
        let kind = Some(FileSystem::Ext4);
        assert_eq!(parse_line(line), Some(Mount { path, device: makedev(7, 3), kind, has_file_labels: false }));
    }

    #[test]
    fn context_is_missing_only_if_selinux_uses_the_labels_of_the_files() {
        let context = r#"context="system_u:object_r:container_file_t:s0:c1,c2""#;
        for (options, flag, expected) in [
            ("seclabel", context, true),
            (context, context, false),
            ("noquota", context, false),
            ("seclabel", "nosuid", false),
        ] {
            let mount = parse_line(&format!("40 25 7:3 / /a rw - xfs /dev/loop3 rw,{options}")).unwrap();
            assert_eq!(mount.lacks_context(&[flag.into()]), expected, "{options} {flag}");
        }
    }
}
