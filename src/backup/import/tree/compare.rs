//! Compares a tree with its copy. It reads the source again, so it also finds what has changed since it was copied.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use shimai_io::files;

use super::{CHUNK_BYTES, Entry, LOST_AND_FOUND, OpenDirectory, open_file};
use crate::import::Meter;
use crate::import::error::CopyError;
use crate::import::sparse::{BLOCK_BYTES, next_data};

/// Fails at the first difference. The copy may lack the `unsupported` attributes.
pub(super) fn compare_trees(
    source: &Entry,
    root: &OpenDirectory,
    unsupported: &BTreeSet<CString>,
    meter: Meter<'_>,
) -> Result<(), CopyError> {
    let buffers = [vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]];
    Comparison { unsupported, meter, done_bytes: 0, buffers, copied_inodes: BTreeMap::new() }
        .compare(source, &root.join("."))
}

struct Comparison<'a> {
    unsupported: &'a BTreeSet<CString>,
    meter: Meter<'a>,
    done_bytes: u64,
    buffers: [Vec<u8>; 2],
    /// For each compared file with several names, the inode of its copy.
    copied_inodes: BTreeMap<(u64, u64), u64>,
}

impl Comparison<'_> {
    fn compare(&mut self, entry: &Entry, copy: &Path) -> Result<(), CopyError> {
        let status = match fs::symlink_metadata(copy) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(entry.differs()),
            status => status.map_err(|error| entry.not_copied(error))?,
        };
        let first_inode = entry.link_key().and_then(|key| self.copied_inodes.insert(key, status.ino()));
        let is_equal = match first_inode {
            Some(inode) => inode == status.ino(),
            None => {
                kept_fields(&entry.status) == kept_fields(&status)
                    && self.has_same_attributes(entry, copy)?
                    && self.has_same_contents(entry, copy)?
            }
        };
        self.meter.set(self.done_bytes);
        if is_equal { Ok(()) } else { Err(entry.differs()) }
    }

    /// The copy may have more, such as the label that SELinux gives to each new file.
    fn has_same_attributes(&self, entry: &Entry, copy: &Path) -> Result<bool, CopyError> {
        for (name, value) in entry.attributes()?.into_iter().filter(|(name, _)| !self.unsupported.contains(name)) {
            if shimai_io::xattr::value(copy, &name).map_err(|error| entry.not_copied(error))? != Some(value) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn has_same_contents(&mut self, entry: &Entry, copy: &Path) -> Result<bool, CopyError> {
        if entry.status.is_dir() {
            self.has_same_entries(entry, copy)
        } else if entry.status.is_file() {
            self.has_same_data(entry, copy)
        } else if entry.status.is_symlink() {
            let text = fs::read_link(&entry.path).map_err(|error| entry.unreadable(error))?;
            let copied = files::read_optional_link(copy).map_err(|error| entry.not_copied(error.source))?;
            Ok(copied.is_some_and(|it| it.as_os_str() == text.as_os_str()))
        } else {
            Ok(true)
        }
    }

    fn has_same_entries(&mut self, entry: &Entry, copy: &Path) -> Result<bool, CopyError> {
        let not_copied = |error| entry.not_copied(error);
        let directory = OpenDirectory::open(copy).map_err(not_copied)?;
        let is_counted = |name: &std::ffi::OsStr| entry.depth > 0 || name != LOST_AND_FOUND;
        let mut in_source = 0_u64;
        entry.for_each_child(&mut |name, child| {
            in_source += u64::from(is_counted(name));
            self.compare(child, &directory.join(name))
        })?;
        let mut in_copy = 0;
        for name in directory.names().map_err(not_copied)? {
            in_copy += u64::from(is_counted(&name.map_err(not_copied)?));
        }
        Ok(in_source == in_copy)
    }

    /// Skips only the ranges that are holes in both files.
    fn has_same_data(&mut self, entry: &Entry, copy: &Path) -> Result<bool, CopyError> {
        let unreadable = |error| entry.unreadable(error);
        let not_copied = |error| entry.not_copied(error);
        let source = entry.open_file()?;
        let copy = open_file(copy).map_err(not_copied)?;
        let length = entry.status.len();
        let mut at = 0;
        while at < length {
            let starts = [next_data(&source, at).map_err(unreadable)?, next_data(&copy, at).map_err(not_copied)?];
            let Some(start) = starts.into_iter().flatten().min().filter(|start| *start < length) else { break };
            let count = (length - start).min(CHUNK_BYTES as u64) as usize;
            let [original, copied] = self.buffers.each_mut().map(|buffer| &mut buffer[..count]);
            source.read_exact_at(original, start).map_err(unreadable)?;
            copy.read_exact_at(copied, start).map_err(not_copied)?;
            if original != copied {
                return Ok(false);
            }
            at = start + count as u64;
            self.done_bytes += count.next_multiple_of(BLOCK_BYTES) as u64;
            self.meter.set(self.done_bytes);
        }
        Ok(true)
    }
}

/// The type with the mode, the owner, the group, the device number, the size of a file, and the modification time.
///
/// The time is in seconds, because a small ext4 of an older `mkfs.ext4` stores no more.
fn kept_fields(status: &Metadata) -> (u32, u32, u32, u64, Option<u64>, i64) {
    let length = status.is_file().then_some(status.len());
    (status.mode(), status.uid(), status.gid(), status.rdev(), length, status.mtime())
}

#[cfg(test)]
mod tests {
    use std::fs::{File, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;
    use crate::import::tree::copy::copy_tree;
    use crate::import::{Budget, Stage};

    /// Copies a small tree, changes the copy but keeps its times, and returns the path that the comparison reports.
    fn difference_after(change: fn(&Path)) -> Option<String> {
        let [source, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [source, copy] = [source.path(), copy.path()];
        fs::create_dir(source.join("sub")).unwrap();
        let file = File::create(source.join("sparse")).unwrap();
        file.write_all_at(b"data", 2 << 20).unwrap();
        file.set_len(8 << 20).unwrap();
        fs::write(source.join("sub/one"), "1").unwrap();
        fs::hard_link(source.join("sub/one"), source.join("sub/two")).unwrap();
        symlink("sparse", source.join("link")).unwrap();

        let [view, target] = [source, copy].map(|it| OpenDirectory::open(it).unwrap());
        let root = Entry::root(&view, Path::new("/tree")).unwrap();
        let meter = || Meter::start(&drop, Stage::Copying, 0);
        let unsupported =
            copy_tree(&root, &target, false, &mut Budget { allowance: &|| Ok(1 << 30), left: 1 }, meter()).unwrap();
        change(copy);
        for name in [".", "sub", "sparse", "sub/two"] {
            let modified = fs::metadata(source.join(name)).unwrap().modified().unwrap();
            File::open(copy.join(name)).unwrap().set_modified(modified).unwrap();
        }
        match compare_trees(&root, &target, &unsupported, meter()) {
            Ok(()) => None,
            Err(CopyError::FileDiffers { path }) => Some(path.replace("two", "one")),
            Err(other) => panic!("{other}"),
        }
    }

    fn write_at(path: &Path, at: u64) {
        File::options().write(true).open(path).unwrap().write_all_at(b"x", at).unwrap();
    }

    #[test]
    fn comparison_accepts_a_copy_and_names_each_kind_of_difference() {
        let check = |change: fn(&Path), expected: &str| assert_eq!(difference_after(change).as_deref(), Some(expected));
        assert_eq!(difference_after(|_| {}), None);
        check(|copy| write_at(&copy.join("sparse"), 2 << 20), "/tree/sparse");
        check(|copy| write_at(&copy.join("sparse"), 6 << 20), "/tree/sparse");
        check(|copy| fs::set_permissions(copy.join("sub"), Permissions::from_mode(0o1700)).unwrap(), "/tree/sub");
        check(|copy| fs::write(copy.join("sub/extra"), "").unwrap(), "/tree/sub");
        check(|copy| fs::remove_file(copy.join("link")).unwrap(), "/tree/link");
        let separate_names = |copy: &Path| {
            fs::remove_file(copy.join("sub/two")).unwrap();
            fs::copy(copy.join("sub/one"), copy.join("sub/two")).unwrap();
        };
        check(separate_names, "/tree/sub/one");
    }
}
