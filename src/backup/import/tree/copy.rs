//! Copies a tree with its owners, modes, times, links, holes, special files and extended attributes.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use anyhow::Result;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, mknod, utimensat};
use nix::sys::time::TimeSpec;
use shimai_model::text::single_line;
use shimai_model::warning;

use super::{CHUNK_BYTES, Entry, LOST_AND_FOUND, OpenDirectory, is_storage_hint};
use crate::import::error::{CopyError, shown};
use crate::import::sparse::{BLOCK_BYTES, next_extent};
use crate::import::{Budget, Meter, Report};

/// Copies `source` to the root of an empty file system, and flushes that. Returns the attributes that it does not support,
/// which are an error without `drop_attributes`.
pub(super) fn copy_tree(
    source: &Entry,
    root: &OpenDirectory,
    drop_attributes: bool,
    budget: &mut Budget<'_>,
    meter: Meter<'_>,
) -> Result<BTreeSet<CString>> {
    let mut copier = Copier {
        source_root: &source.full_path,
        root,
        drop_attributes,
        budget,
        meter,
        done_bytes: 0,
        buffer: vec![0; CHUNK_BYTES],
        first_names: BTreeMap::new(),
        unsupported: BTreeSet::new(),
    };
    copier.copy(source, &root.join("."))?;
    flush(root)?;
    Ok(copier.unsupported)
}

struct Copier<'a, 'b> {
    source_root: &'a Path,
    root: &'a OpenDirectory,
    drop_attributes: bool,
    budget: &'a mut Budget<'b>,
    meter: Meter<'a>,
    done_bytes: u64,
    buffer: Vec<u8>,
    /// For each copied file with several names, its path from the root.
    first_names: BTreeMap<(u64, u64), PathBuf>,
    unsupported: BTreeSet<CString>,
}

impl Copier<'_, '_> {
    fn copy(&mut self, entry: &Entry, target: &Path) -> Result<()> {
        let not_copied = |error| entry.not_copied(error);
        if let Some(key) = entry.link_key() {
            if let Some(first) = self.first_names.get(&key) {
                return Ok(fs::hard_link(self.root.join(first), target).map_err(not_copied)?);
            }
            self.first_names.insert(key, entry.full_path.strip_prefix(self.source_root)?.to_owned());
        }
        // The inode and the entry in its directory take space too.
        self.budget.spend(BLOCK_BYTES as u64, &mut || flush(self.root))?;
        if entry.status.is_dir() {
            self.copy_directory(entry, target)?;
        } else if entry.status.is_file() {
            self.copy_file(entry, target)?;
        } else if entry.status.is_symlink() {
            let text = fs::read_link(&entry.path).map_err(|error| entry.unreadable(error))?;
            symlink(text, target).map_err(not_copied)?;
        } else {
            let kind = SFlag::from_bits_truncate(entry.status.mode() & libc::S_IFMT);
            mknod(target, kind, Mode::empty(), entry.status.rdev()).map_err(|errno| not_copied(errno.into()))?;
        }
        self.meter.set(self.done_bytes);
        // A directory gets these after its entries, which would change its time and inherit its default ACL.
        Ok(self.copy_metadata(entry, target)?)
    }

    fn copy_directory(&mut self, entry: &Entry, target: &Path) -> Result<()> {
        if entry.depth > 0 {
            fs::create_dir(target).map_err(|error| entry.not_copied(error))?;
        }
        let directory = OpenDirectory::open(target).map_err(|error| entry.not_copied(error))?;
        entry.for_each_child(&mut |name, child| {
            let target = directory.join(name);
            if entry.depth == 0 && name == LOST_AND_FOUND {
                // XFS has none. After any other failure, the copy fails because the name exists.
                let _ = fs::remove_dir(&target);
            }
            self.copy(child, &target)
        })
    }

    fn copy_file(&mut self, entry: &Entry, target: &Path) -> Result<()> {
        let unreadable = |error| entry.unreadable(error);
        let not_copied = |error| entry.not_copied(error);
        let source = entry.open_file()?;
        let copy: File = OpenOptions::new().write(true).create_new(true).open(target).map_err(not_copied)?;
        let length = entry.status.len();
        let mut at = 0;
        while let Some(extent) = next_extent(&source, at).map_err(unreadable)?.filter(|it| it.start < length) {
            at = extent.end.min(length);
            for offset in (extent.start..at).step_by(CHUNK_BYTES) {
                let chunk = &mut self.buffer[..(at - offset).min(CHUNK_BYTES as u64) as usize];
                source.read_exact_at(chunk, offset).map_err(|error| match error.kind() {
                    io::ErrorKind::UnexpectedEof => entry.differs(),
                    _ => unreadable(error),
                })?;
                self.budget.spend(chunk.len() as u64, &mut || flush(self.root))?;
                copy.write_all_at(chunk, offset).map_err(not_copied)?;
                self.done_bytes += chunk.len().next_multiple_of(BLOCK_BYTES) as u64;
                self.meter.set(self.done_bytes);
            }
        }
        if at < length {
            copy.set_len(length).map_err(not_copied)?;
        }
        Ok(())
    }

    /// The owner comes first, because changing it clears the set-user-ID bit and the capabilities.
    fn copy_metadata(&mut self, entry: &Entry, target: &Path) -> Result<(), CopyError> {
        let status = &entry.status;
        let not_copied = |error| entry.not_copied(error);
        lchown(target, Some(status.uid()), Some(status.gid())).map_err(not_copied)?;
        if !status.is_symlink() {
            fs::set_permissions(target, Permissions::from_mode(status.mode())).map_err(not_copied)?;
        }
        for (name, value) in entry.attributes()? {
            let Err(error) = shimai_io::xattr::set(target, &name, &value) else { continue };
            let path = shown(&entry.full_path);
            let shown_name = single_line(&name.to_string_lossy());
            if error.raw_os_error() != Some(libc::EOPNOTSUPP) {
                return Err(CopyError::Attribute { path, name: shown_name, error });
            }
            if !self.drop_attributes && !is_storage_hint(&name) {
                return Err(entry.unsupported(&name));
            }
            if self.unsupported.insert(name) {
                (self.meter.report)(Report::Warning(warning!(
                    Accepted,
                    "WARNING: the new file system does not support the extended attribute {shown_name}, so {path} and other files lose it"
                )));
            }
        }
        let accessed = TimeSpec::new(status.atime(), status.atime_nsec());
        let modified = TimeSpec::new(status.mtime(), status.mtime_nsec());
        utimensat(AT_FDCWD, target, &accessed, &modified, UtimensatFlags::NoFollowSymlink)
            .map_err(|errno| not_copied(errno.into()))
    }
}

fn flush(root: &OpenDirectory) -> Result<()> {
    Ok(nix::unistd::syncfs(&root.0).map_err(|errno| CopyError::FileSystem(errno.into()))?)
}
