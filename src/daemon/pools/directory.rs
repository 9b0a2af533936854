//! A pool of preallocated files in a directory.
//!
//! The free space excludes what the existing volumes can still consume: the holes that trims have punched, and the
//! extents that they share with snapshots. On the file system of the cluster log it also excludes a reserve.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, access, geteuid};

use super::{Backend, Contents, MIB, PoolStorage, check_room, copy, extended_bytes, failed, volume_label};
use crate::cluster::catalog::{DEFAULT_POOL, Disk, DiskId, PoolUsage};
use crate::io::descriptor::Descriptor;
use crate::io::{holes, reflink};

/// The file that marks a directory as a pool, and contains the pool's name. Without it, the directory is probably the
/// mount point of a file system that is not mounted.
pub(super) const MARKER: &str = ".shimai-pool";

/// Held from the check for free space until the space is allocated.
static ALLOCATION: Mutex<()> = Mutex::new(());

/// The directory of the pool `default`. It is outside the cluster's store, which `cluster destroy` and recovery replace.
pub(super) fn default_path(state_dir: &Path) -> PathBuf {
    state_dir.join("pools").join(DEFAULT_POOL)
}

/// The space that stays free for the cluster log on a file system of `total` bytes.
pub(super) fn reserve(total: u64) -> u64 {
    (total / 20).clamp(256 * MIB, 2048 * MIB)
}

pub(super) struct DirectoryPool<'a> {
    pub(super) storage: &'a PoolStorage,
    pub(super) name: &'a str,
    pub(super) path: PathBuf,
}

impl DirectoryPool<'_> {
    /// Checks that [`DirectoryPool::set_up`] can succeed, and returns whether it has been done. Changes nothing.
    pub(super) fn check(&self) -> Result<bool, String> {
        let path = self.path.display();
        let existing = if self.path.exists() { self.path.as_path() } else { self.path.parent().unwrap_or(&self.path) };
        if !existing.is_dir() {
            return Err(format!("{} is not an existing directory", existing.display()));
        }
        let resolve = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let resolved = resolve(existing).join(self.path.strip_prefix(existing).unwrap_or(Path::new("")));
        let state_dir = resolve(&self.storage.state_dir);
        let own = [state_dir.join("cluster"), state_dir.join("volumes"), resolve(&default_path(&state_dir))];
        if resolved == state_dir || own.iter().any(|it| resolved.starts_with(it)) {
            return Err(format!("shimaid keeps its own files in {path}; choose another directory"));
        }
        access(existing, AccessFlags::W_OK | AccessFlags::X_OK).map_err(|errno| match geteuid().is_root() {
            true => failed("write", existing)(errno),
            false => format!(
                "shimaid does not run as root and cannot write to {}; run `shimai run-as-root` on that node",
                existing.display()
            ),
        })?;
        match self.marked_name() {
            Some(other) if other != self.name && self.storage.kinds.contains_key(&other) => {
                Err(format!("{path} is already the directory of pool {other}"))
            }
            marked => Ok(marked.is_some_and(|name| name == self.name)),
        }
    }

    /// Creates the directory if it is missing, and writes the marker file that identifies it as this pool.
    pub(super) fn set_up(&self) -> Result<(), String> {
        if self.name == DEFAULT_POOL {
            return self.create_directory();
        }
        if self.check()? {
            return Ok(());
        }
        self.create_directory()?;
        let marker = self.path.join(MARKER);
        crate::io::files::replace(&marker, format!("{}\n", self.name).as_bytes()).map_err(failed("write", &marker))
    }

    /// Removes this pool's marker. The directory stays.
    pub(super) fn unmark(&self) -> Result<(), String> {
        let marker = self.path.join(MARKER);
        match self.marked_name() {
            Some(name) if name == self.name => remove_if_present(&marker).map_err(failed("remove", &marker)),
            _ => Ok(()),
        }
    }

    fn marked_name(&self) -> Option<String> {
        fs::read_to_string(self.path.join(MARKER)).ok().map(|text| text.trim().to_owned())
    }

    fn create_directory(&self) -> Result<(), String> {
        if self.path.is_dir() {
            return Ok(());
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path).map_err(failed("create", &self.path))?;
        // The default pool has two new levels.
        let depth = if self.name == DEFAULT_POOL { 2 } else { 1 };
        self.path.ancestors().skip(1).take(depth).try_for_each(sync)
    }

    fn check_reachable(&self) -> Result<(), String> {
        let marker = self.path.join(MARKER);
        if self.name == DEFAULT_POOL || marker.try_exists().map_err(failed("read", &marker))? {
            return Ok(());
        }
        Err(format!(
            "{} is missing; mount the pool's file system, or set up a new one with `shimai pool create {} --dir {}`",
            marker.display(),
            self.name,
            self.path.display()
        ))
    }

    pub(super) fn usage(&self) -> Result<PoolUsage, String> {
        self.check_reachable()?;
        // The default pool's directory is created with its first disk.
        let path = if self.path.exists() { &self.path } else { &self.storage.state_dir };
        let found = statvfs(path).map_err(failed("read", path))?;
        let total = found.blocks().saturating_mul(found.fragment_size());
        let available = found.blocks_available().saturating_mul(found.fragment_size());
        let device = device_of(path);
        let state_dir = &self.storage.state_dir;
        let holds_log = device_of(&state_dir.join("cluster")).or_else(|| device_of(state_dir)) == device;
        let mut usage = PoolUsage::default();
        usage.has_fast_snapshots = reflink::is_supported(path);
        let promised = self.promised_bytes(device, usage.has_fast_snapshots)?;
        usage.total = total.saturating_sub(if holds_log { reserve(total) } else { 0 });
        usage.free = available.saturating_sub(promised).saturating_sub(total - usage.total);
        usage.used_percent =
            (100 - u128::from(usage.free.min(usage.total)) * 100 / u128::from(usage.total.max(1))) as u8;
        usage.reads_zeroes = true;
        Ok(usage)
    }

    /// The space that the volumes of all pools on the file system `device` can still consume.
    fn promised_bytes(&self, device: Option<u64>, has_reflinks: bool) -> Result<u64, String> {
        let mut promised = 0_u64;
        for name in self.storage.kinds.keys() {
            let Ok(Backend::Directory(DirectoryPool { path, .. })) = self.storage.backend_of(name) else { continue };
            if device_of(&path) != device {
                continue;
            }
            for entry in fs::read_dir(&path).map_err(failed("read", &path))?.flatten() {
                let id = entry.file_name().to_str().and_then(id_in_name);
                if id.is_some_and(|id| !self.storage.snapshots.contains(&id)) {
                    // A disk that has just been removed consumes nothing.
                    promised = promised.saturating_add(unallocated_bytes(&entry.path(), has_reflinks).unwrap_or(0));
                }
            }
        }
        Ok(promised)
    }

    fn file(&self, disk: &Disk) -> PathBuf {
        self.path.join(format!("{}-{}.img", volume_label(disk, |it| it == '_'), disk.id))
    }

    fn partial_file(&self, disk: &Disk) -> PathBuf {
        self.file(disk).with_extension("img.partial")
    }

    pub(super) fn exists(&self, disk: &Disk) -> Result<bool, String> {
        self.check_reachable()?;
        let path = self.file(disk);
        path.try_exists().map_err(failed("read", &path))
    }

    /// Creates the partial file with all its space allocated and its contents in place.
    pub(super) fn create_partial(
        &self,
        disk: &Disk,
        bytes: u64,
        contents: Contents<'_>,
        progress: &dyn Fn(u64) -> bool,
    ) -> Result<PathBuf, String> {
        self.create_directory()?;
        let path = self.partial_file(disk);
        let allocation = ALLOCATION.lock().unwrap_or_else(PoisonError::into_inner);
        check_room(self.name, self.usage()?.free, bytes)?;
        let file = create_new(&path)?;
        let source = match contents {
            Contents::CopyOf { disk, bytes } => Some((Path::new(&disk.path), bytes)),
            Contents::Blank => None,
        };
        let is_cloned = source.is_some_and(|(source, bytes)| {
            File::open(source).and_then(|source| reflink::clone(&source, &file, bytes)).is_ok()
        });
        allocate(&file, 0, bytes).map_err(failed("allocate", &path))?;
        drop(allocation);
        if let Some((source, bytes)) = source.filter(|_| !is_cloned) {
            copy::copy(source, &path, bytes, true, progress)?;
        }
        Ok(path)
    }

    /// Makes the partial file durable, and gives it its final name.
    pub(super) fn finish(&self, disk: &Disk) -> Result<(), String> {
        let partial = self.partial_file(disk);
        sync(&partial)?;
        if self.storage.snapshots.contains(&disk.id)
            && let Err(error) = release_unwritten(&partial)
        {
            tracing::warn!("cannot release the unused space of {}: {error}", partial.display());
        }
        fs::rename(&partial, self.file(disk)).map_err(failed("rename", &partial))
    }

    /// Returns the path of a finished disk. It flushes the directory, because the rename may not be durable yet.
    pub(super) fn finished_path(&self, disk: &Disk) -> Result<String, String> {
        sync(&self.path)?;
        let path = self.file(disk).into_os_string();
        path.into_string().map_err(|path| format!("the path {} is not valid UTF-8", path.display()))
    }

    pub(super) fn snapshot(&self, of: &Disk, new: &Disk) -> Result<String, String> {
        if !self.exists(new)? {
            self.remove(new)?;
            let (source, partial) = (self.file(of), self.partial_file(new));
            let origin = File::open(&source).map_err(failed("open", &source))?;
            let cloned = reflink::clone(&origin, &create_new(&partial)?, 0).map_err(failed("clone", &source));
            cloned.and_then(|()| sync(&partial)).inspect_err(|_| drop(self.remove(new)))?;
            fs::rename(&partial, self.file(new)).map_err(failed("rename", &partial))?;
        }
        self.finished_path(new)
    }

    pub(super) fn extend(&self, disk: &Disk, bytes: u64) -> Result<(), String> {
        self.check_reachable()?;
        let path = self.file(disk);
        let file = File::options().write(true).open(&path).map_err(failed("open", &path))?;
        let current = file.metadata().map_err(failed("read", &path))?.len();
        if let Some(bytes) = extended_bytes(current, bytes) {
            let _allocation = ALLOCATION.lock().unwrap_or_else(PoisonError::into_inner);
            check_room(self.name, self.usage()?.free, bytes - current)?;
            allocate(&file, current, bytes).map_err(failed("allocate", &path))?;
        }
        file.sync_all().map_err(failed("write", &path))
    }

    pub(super) fn remove(&self, disk: &Disk) -> Result<(), String> {
        self.check_reachable()?;
        for path in [self.partial_file(disk), self.file(disk)] {
            match fs::symlink_metadata(&path) {
                Ok(found) if found.is_file() => {
                    remove_if_present(&path).map_err(failed("remove", &path))?;
                    sync(&self.path)?;
                }
                Ok(_) => {
                    let path = path.display();
                    return Err(format!("{path} is not the file that shimai created; remove or rename it by hand"));
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(failed("read", &path)(error)),
            }
        }
        Ok(())
    }
}

/// The id in the name of a finished or partial disk.
fn id_in_name(name: &str) -> Option<DiskId> {
    let (_, id) = name.strip_suffix(".partial").unwrap_or(name).strip_suffix(".img")?.rsplit_once('-')?;
    u64::from_str_radix(id, 16).ok().filter(|_| id.len() == 16).map(DiskId)
}

fn device_of(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|found| found.dev())
}

/// The new space that overwriting a whole file would take.
fn unallocated_bytes(path: &Path, has_reflinks: bool) -> io::Result<u64> {
    let found = fs::symlink_metadata(path)?;
    if !found.is_file() {
        return Ok(0);
    }
    let allocated = found.blocks().saturating_mul(512);
    // If the file system cannot list extents, all of them may be shared.
    let shared = if has_reflinks { reflink::shared_bytes(&File::open(path)?).unwrap_or(allocated) } else { 0 };
    Ok(found.len().saturating_sub(allocated.saturating_sub(shared)))
}

fn create_new(path: &Path) -> Result<File, String> {
    File::options().write(true).create_new(true).mode(0o600).open(path).map_err(failed("create", path))
}

/// Allocates the bytes from `start` to `end`, and only then sets the file's length to `end`. The length therefore never
/// has an intermediate value, at which a replica would look for its metadata.
fn allocate(file: &File, start: u64, end: u64) -> io::Result<()> {
    let length = file.metadata()?.len();
    match fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, start.cast_signed(), (end - start).cast_signed()) {
        // Without `fallocate` the file is sparse, and its holes are subtracted from the free space.
        Ok(()) | Err(Errno::EOPNOTSUPP) => file.set_len(end),
        // Truncating releases what was allocated beyond the end.
        Err(errno) => file.set_len(length).and(Err(errno.into())),
    }
}

/// Frees the preallocated extents of a file that have never been written.
fn release_unwritten(path: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    for hole in holes::find(&Descriptor::from(file.try_clone()?), 0..u64::MAX, usize::MAX)? {
        fallocate(&file, punch, hole.start.cast_signed(), (hole.end - hole.start).cast_signed())?;
    }
    Ok(())
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Flushes a file or a directory.
fn sync(path: &Path) -> Result<(), String> {
    File::open(path).and_then(|file| file.sync_all()).map_err(failed("write", path))
}
