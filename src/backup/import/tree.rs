//! Copies a directory to the new file system of a volume, and verifies the copy on a second mount.
//!
//! The source is read through a read-only mount, which leaves its access times alone and has none of the mounts below it. Each
//! path begins at an open directory, so a user who replaces a directory with a symbolic link cannot redirect the copy.

mod compare;
mod copy;

use std::collections::BTreeSet;
use std::ffi::{CStr, OsStr, OsString};
use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use shimai_io::file_system::cached_status;
use shimai_io::{mount_table, private_mount};
use shimai_model::text::single_line;
use shimai_model::warning;

use super::error::{CopyError, SourceError, shown};
use super::sparse::{BLOCK_BYTES, next_extent};
use super::{Budget, Meter, Report, SourceOptions, Stage};

/// The size of one read.
const CHUNK_BYTES: usize = 1 << 20;
/// Each level takes three descriptors and some stack.
const DEPTH_MAX: usize = 1000;
/// The bytes of a volume for which `mkfs.ext4` creates one inode.
const BYTES_PER_INODE: u64 = 16 << 10;
/// The default size of a volume is a multiple of this, which is enough for XFS.
const SIZE_STEP_BYTES: u64 = 512 << 20;
/// The directory that `mkfs.ext4` creates.
const LOST_AND_FOUND: &str = "lost+found";
/// The prefixes of the extended attributes that both ext4 and XFS store.
const STORED_ATTRIBUTES: [&[u8]; 4] = [b"user.", b"trusted.", b"security.", b"system.posix_acl_"];

/// A directory with everything below it that is on the same file system.
pub struct Tree {
    path: PathBuf,
    view: OpenDirectory,
    usage: Usage,
    /// The mount points below the directory, whose file systems are left out.
    other_mounts: Vec<PathBuf>,
    drop_attributes: bool,
    /// Whether the directory itself is a mount point.
    pub is_mount_point: bool,
}

/// What the files of a tree take, and what their copies would lack. A file with several names counts once.
#[derive(Default)]
struct Usage {
    /// The data in whole blocks, without holes.
    bytes: u64,
    inodes: u64,
    /// The first file that is immutable or append-only.
    protected_file: Option<PathBuf>,
    /// The error for the first extended attribute that no volume can have.
    unsupported_attribute: Option<CopyError>,
}

impl Tree {
    pub(super) fn open(path: &Path, options: SourceOptions) -> Result<Self, SourceError> {
        // If the limit stays too low, opening a file reports the error.
        let _ = shimai_io::descriptor_limit::raise();
        let real_path = fs::canonicalize(path)?;
        let view = OpenDirectory(private_mount::read_only_view(&real_path).map_err(SourceError::CannotMount)?);
        let mounts = mount_table::read().map_err(io::Error::other)?;
        let is_mount_point = mounts.iter().any(|it| it.directory == real_path);
        let mount_points = mounts.into_iter().map(|it| it.directory);
        let other_mounts = Vec::from_iter(mount_points.filter(|it| it.starts_with(&real_path) && *it != real_path));
        if let Some(mount_point) = other_mounts.first().filter(|_| !options.one_file_system) {
            return Err(SourceError::MountInside { path: shown(mount_point) });
        }
        if let Some((user, file)) = shimai_io::writer_below(&real_path, &other_mounts) {
            return Err(SourceError::WriterInside { user, path: shown(&file) });
        }
        let mut usage = Usage::default();
        usage.add(&Entry::root(&view, path)?, &mut BTreeSet::new())?;
        let drop_attributes = options.drop_attributes;
        if !drop_attributes {
            if let Some(error) = usage.unsupported_attribute.take() {
                return Err(error.into());
            }
            if let Some(file) = &usage.protected_file {
                return Err(SourceError::ProtectedFile { path: shown(file) });
            }
        }
        Ok(Self { path: path.to_owned(), view, usage, other_mounts, drop_attributes, is_mount_point })
    }

    /// The warnings about what the options leave out. The copy reports the extended attributes.
    pub(super) fn omissions(&self) -> Vec<String> {
        let of_mounts = self.other_mounts.iter().map(|it| shown(it)).map(|path| {
            warning!(Accepted, "WARNING: the file system at {path} is another one, and its files are not copied")
        });
        let of_flags = self.usage.protected_file.as_deref().map(shown).map(|path| {
            warning!(Accepted, "WARNING: the copies of {path} and other files are neither immutable nor append-only")
        });
        of_mounts.chain(of_flags).collect()
    }

    /// The size below which no volume can hold the files.
    pub const fn data_bytes(&self) -> u64 {
        self.usage.bytes
    }

    /// A size for the volume that leaves about half of its blocks and inodes free.
    pub fn default_volume_bytes(&self) -> u64 {
        (2 * self.usage.bytes.max(self.usage.inodes * BYTES_PER_INODE)).next_multiple_of(SIZE_STEP_BYTES)
    }

    /// `device` has an empty file system of the type `fs`. It is unmounted and flushed when this returns success.
    pub(super) fn copy_and_verify(
        &self,
        device: &Path,
        fs: &str,
        budget: &mut Budget<'_>,
        report: &dyn Fn(Report),
    ) -> Result<()> {
        let mount = |is_read_only| {
            private_mount::file_system(device, fs, is_read_only).map(OpenDirectory).map_err(CopyError::FileSystem)
        };
        let source = Entry::root(&self.view, &self.path)?;

        let target = mount(false)?;
        let room = nix::sys::statvfs::fstatvfs(&target.0).map_err(|errno| CopyError::FileSystem(errno.into()))?;
        let fits = self.usage.bytes <= room.blocks_free().saturating_mul(room.fragment_size());
        ensure!(fits && self.usage.inodes <= room.files_free(), CopyError::TooSmall);
        let meter = Meter::start(report, Stage::Copying, self.usage.bytes);
        let unsupported = copy::copy_tree(&source, &target, self.drop_attributes, budget, meter)?;
        // This unmounts the file system and drops its cache, so the comparison reads from the volume.
        drop(target);

        let target = mount(true)?;
        let meter = Meter::start(report, Stage::Verifying, self.usage.bytes);
        compare::compare_trees(&Entry::root(&self.view, &self.path)?, &target, &unsupported, meter)?;
        drop(target);
        Ok(File::open(device).and_then(|device| device.sync_all()).map_err(CopyError::FileSystem)?)
    }
}

impl Usage {
    /// `linked` has the files with several names that were counted.
    fn add(&mut self, entry: &Entry, linked: &mut BTreeSet<(u64, u64)>) -> Result<(), CopyError> {
        if entry.link_key().is_some_and(|key| !linked.insert(key)) {
            return Ok(());
        }
        self.inodes += 1;
        self.note_attributes(entry).map_err(|error| entry.unreadable(error))?;
        if entry.status.is_file() {
            self.bytes += stored_bytes(entry).map_err(|error| entry.unreadable(error))?;
        } else if entry.status.is_dir() {
            entry.for_each_child(&mut |_, child| self.add(child, linked))?;
        }
        Ok(())
    }

    /// Records the attributes of a file that its copy would lack.
    fn note_attributes(&mut self, entry: &Entry) -> io::Result<()> {
        let can_have_flags = entry.status.is_file() || entry.status.is_dir();
        if self.protected_file.is_none() && can_have_flags && cached_status(&entry.path)?.is_immutable_or_append_only {
            self.protected_file = Some(entry.full_path.clone());
        }
        if self.unsupported_attribute.is_none() {
            let names = shimai_io::xattr::names(&entry.path)?;
            self.unsupported_attribute = names.iter().find(|name| is_lost(name)).map(|name| entry.unsupported(name));
        }
        Ok(())
    }
}

/// Whether an extended attribute only tells Btrfs how to store a file, so that a copy loses nothing without it.
fn is_storage_hint(name: &CStr) -> bool {
    name.to_bytes().starts_with(b"btrfs.")
}

/// Whether an extended attribute has a meaning that no volume can keep, as an NFSv4 ACL has.
fn is_lost(name: &CStr) -> bool {
    !is_storage_hint(name) && !STORED_ATTRIBUTES.iter().any(|prefix| name.to_bytes().starts_with(prefix))
}

fn stored_bytes(entry: &Entry) -> io::Result<u64> {
    let in_blocks = |bytes: u64| bytes.next_multiple_of(BLOCK_BYTES as u64);
    if entry.status.blocks() * 512 >= entry.status.len() {
        return Ok(in_blocks(entry.status.len()));
    }
    // The file has holes, or its file system compresses it.
    let file = open_file(&entry.path)?;
    let mut at = 0;
    let mut bytes = 0;
    while let Some(extent) = next_extent(&file, at)? {
        bytes += in_blocks(extent.end - extent.start);
        at = extent.end;
    }
    Ok(bytes)
}

/// A directory through whose descriptor its entries are reached.
struct OpenDirectory(File);

impl OpenDirectory {
    fn open(path: &Path) -> io::Result<Self> {
        OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path).map(Self)
    }

    /// A path that is valid while this directory is open.
    fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        Path::new("/proc/self/fd").join(self.0.as_raw_fd().to_string()).join(name)
    }

    fn names(&self) -> io::Result<impl Iterator<Item = io::Result<OsString>>> {
        Ok(fs::read_dir(self.join("."))?.map(|entry| Ok(entry?.file_name())))
    }
}

/// `O_NONBLOCK` keeps this from waiting if a FIFO has replaced the file.
fn open_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)
}

/// A file of any type in the source.
struct Entry {
    /// The path from an [`OpenDirectory`].
    path: PathBuf,
    /// The path that the operator knows.
    full_path: PathBuf,
    /// The number of directories above it in the tree.
    depth: usize,
    status: Metadata,
}

impl Entry {
    fn root(view: &OpenDirectory, full_path: &Path) -> Result<Self, CopyError> {
        Self::new(view.join("."), full_path.to_owned(), 0)
    }

    fn new(path: PathBuf, full_path: PathBuf, depth: usize) -> Result<Self, CopyError> {
        if depth > DEPTH_MAX {
            return Err(CopyError::TooDeep { path: shown(&full_path), limit: DEPTH_MAX });
        }
        match fs::symlink_metadata(&path) {
            Ok(status) => Ok(Self { path, full_path, depth, status }),
            Err(error) => Err(CopyError::Read { path: shown(&full_path), error }),
        }
    }

    /// What identifies a file that has several names.
    fn link_key(&self) -> Option<(u64, u64)> {
        (!self.status.is_dir() && self.status.nlink() > 1).then(|| (self.status.dev(), self.status.ino()))
    }

    /// Passes each entry of this directory to `visit`, after its name.
    fn for_each_child<E: From<CopyError>>(
        &self,
        visit: &mut dyn FnMut(&OsStr, &Self) -> Result<(), E>,
    ) -> Result<(), E> {
        let directory = OpenDirectory::open(&self.path).map_err(|error| self.unreadable(error))?;
        self.check_is(&directory.0)?;
        for name in directory.names().map_err(|error| self.unreadable(error))? {
            let name = name.map_err(|error| self.unreadable(error))?;
            visit(&name, &Self::new(directory.join(&name), self.full_path.join(&name), self.depth + 1)?)?;
        }
        Ok(())
    }

    fn open_file(&self) -> Result<File, CopyError> {
        let file = open_file(&self.path).map_err(|error| self.unreadable(error))?;
        self.check_is(&file).map(|()| file)
    }

    /// Fails if another file has taken the name, whose data would get the owner and the mode of this one.
    fn check_is(&self, opened: &File) -> Result<(), CopyError> {
        let status = opened.metadata().map_err(|error| self.unreadable(error))?;
        if (status.dev(), status.ino()) == (self.status.dev(), self.status.ino()) {
            Ok(())
        } else {
            Err(self.differs())
        }
    }

    fn unreadable(&self, error: io::Error) -> CopyError {
        CopyError::Read { path: shown(&self.full_path), error }
    }

    fn differs(&self) -> CopyError {
        CopyError::FileDiffers { path: shown(&self.full_path) }
    }

    fn unsupported(&self, attribute: &CStr) -> CopyError {
        CopyError::UnsupportedAttribute {
            path: shown(&self.full_path),
            name: single_line(&attribute.to_string_lossy()),
        }
    }

    /// The error of a call on the copy.
    fn not_copied(&self, error: io::Error) -> CopyError {
        match error.kind() {
            io::ErrorKind::StorageFull => CopyError::TooSmall,
            _ => CopyError::Copy { path: shown(&self.full_path), error },
        }
    }

    /// The names and values of the extended attributes, which include the ACLs.
    fn attributes(&self) -> Result<Vec<(std::ffi::CString, Vec<u8>)>, CopyError> {
        let mut attributes = Vec::new();
        for name in shimai_io::xattr::names(&self.path).map_err(|error| self.unreadable(error))? {
            // XFS lists each ACL a second time under such a name.
            if !name.to_bytes().starts_with(b"trusted.SGI_ACL_") {
                let value = shimai_io::xattr::value(&self.path, &name).map_err(|error| self.unreadable(error))?;
                attributes.extend(value.map(|value| (name, value)));
            }
        }
        Ok(attributes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nfs_acl_counts_as_lost_and_posix_acl_and_btrfs_hint_do_not() {
        let names = [c"system.nfs4_acl", c"system.posix_acl_access", c"btrfs.compression", c"user.a"];
        assert_eq!(names.map(is_lost), [true, false, false, false]);
    }
}
