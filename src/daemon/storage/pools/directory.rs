//! A pool of files in a directory. They are preallocated, or sparse in a thin pool.
//!
//! The free space excludes what the preallocated volumes can still consume: their holes, and the extents that they share
//! with snapshots. On Btrfs, on the file system of the cluster log and under `--keep-free`, it also excludes a reserve.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, access, geteuid};
use parking_lot::Mutex;
use shimai_cluster::catalog::{DEFAULT_POOL, Disk, DiskId, PoolUsage};
use shimai_engine::pool_file::{DEFAULT_DIRECTORY, MARKER, THIN_SEPARATOR, id_in_name};
use shimai_io::descriptor::Descriptor;
use shimai_io::file_system_kind::{self, FileSystemId};
use shimai_io::files::{self, rename_to_unused};
use shimai_io::lock_file::is_locked;
use shimai_io::{clock, holes, mount_table, reflink};
use shimai_model::destruction::{Permit, Proof, Reading, permit};
use shimai_model::shell;
use shimai_pool_disks::directory::{description_path, file_name, parse_file_name};
use shimai_snapshot_chain::{Form, Name};

use super::{
    Backend, Filling, MIB, PoolError, PoolStorage, THIN_PERCENT_MAX, WriteBudget, check_room, copy, extended_bytes,
    failed, volume_label,
};

/// How long the start of a volume may spend on allocating holes. The rest stays subtracted from the free space.
const RESERVATION_TIME_MAX: Duration = Duration::from_secs(5);

/// Held from the check for free space until the space is allocated.
static ALLOCATION: Mutex<()> = Mutex::new(());

/// The directory of the pool `default`. It is outside the cluster's store, which `cluster destroy` and recovery replace.
pub(super) fn default_path(state_dir: &Path) -> PathBuf {
    state_dir.join(DEFAULT_DIRECTORY)
}

/// Fails unless `directory` exists and the daemon can write to it. It blocks.
pub(crate) fn check_writable(directory: &Path) -> Result<(), PoolError> {
    if !files::is_dir(directory)? {
        return Err(PoolError::NoDirectory(directory.to_owned()));
    }
    access(directory, AccessFlags::W_OK | AccessFlags::X_OK).map_err(|errno| match geteuid().is_root() {
        true => failed("write", directory)(errno),
        false => PoolError::DirectoryNeedsRoot(directory.to_owned()),
    })
}

/// The space that stays free for the cluster log on a file system of `total` bytes.
pub(super) fn reserve(total: u64) -> u64 {
    (total / 20).clamp(256 * MIB, 2048 * MIB)
}

impl PoolStorage {
    /// Sets the pool up without a command, on a machine that has replaced one with disks in it.
    ///
    /// A directory qualifies only while a file system is mounted on it. Any other may be the mount point of a file system that
    /// still has the disks, so the pool stays unreachable until that is mounted, or an operator repeats `pool create`.
    pub(crate) fn set_up_on_new_machine(&self) -> Result<(), PoolError> {
        match self.backend()? {
            Backend::Directory(pool) if pool.name != DEFAULT_POOL && !is_mount_point(&pool.path)? => Ok(()),
            _ => self.set_up(),
        }
    }
}

fn is_mount_point(path: &Path) -> Result<bool, PoolError> {
    let Some(resolved) = files::if_present(path, fs::canonicalize(path))? else { return Ok(false) };
    Ok(mount_table::read()?.iter().any(|mount| mount.directory == resolved))
}

pub(super) struct DirectoryPool<'a> {
    pub(super) storage: &'a PoolStorage,
    pub(super) name: &'a str,
    pub(super) path: PathBuf,
    pub(super) is_thin: bool,
}

impl DirectoryPool<'_> {
    /// Checks that [`DirectoryPool::set_up`] can succeed, and returns whether it has been done. Changes nothing.
    pub(super) fn check(&self) -> Result<bool, PoolError> {
        let existing =
            if files::exists(&self.path)? { self.path.as_path() } else { self.path.parent().unwrap_or(&self.path) };
        if !files::is_dir(existing)? {
            return Err(PoolError::NoDirectory(existing.to_owned()));
        }
        let resolve = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let resolved = resolve(existing).join(self.path.strip_prefix(existing).unwrap_or(Path::new("")));
        let state_dir = resolve(&self.storage.state_dir);
        let own = [state_dir.join("cluster"), state_dir.join("volumes"), resolve(&default_path(&state_dir))];
        if resolved == state_dir || own.iter().any(|it| resolved.starts_with(it)) {
            return Err(PoolError::DaemonDirectory { path: self.path.clone() });
        }
        check_writable(existing)?;
        match self.marked_name()? {
            Some(other) if other != self.name && self.storage.kinds.contains_key(&other) => {
                Err(PoolError::DirectoryTaken { path: self.path.clone(), other })
            }
            Some(name) if name == self.name => Ok(true),
            _ => self.storage.limits.check_disk(self.name, existing).map(|()| false),
        }
    }

    /// Creates the directory if it is missing, and writes the marker file that identifies it as this pool.
    pub(super) fn set_up(&self) -> Result<(), PoolError> {
        if self.name == DEFAULT_POOL {
            return self.create_directory();
        }
        if self.check()? {
            return Ok(());
        }
        self.create_directory()?;
        let marker = self.path.join(MARKER);
        // Writing the temporary file would follow a link that another user of the directory has left under its name.
        let temporary = marker.with_extension("new");
        remove_if_present(&temporary).map_err(failed("remove", &temporary))?;
        files::replace(&marker, format!("{}\n", self.name).as_bytes()).map_err(failed("write", &marker))
    }

    /// Removes this pool's marker. It stays while the directory has disks, which may belong to another cluster.
    pub(super) fn unmark(&self) -> Result<(), PoolError> {
        if files::list(&self.path)?.iter().any(|entry| parse(entry).is_some()) {
            return Ok(());
        }
        let marker = self.path.join(MARKER);
        match self.marked_name()? {
            Some(name) if name == self.name => remove_if_present(&marker).map_err(failed("remove", &marker)),
            _ => Ok(()),
        }
    }

    fn marked_name(&self) -> Result<Option<String>, PoolError> {
        Ok(files::read_optional_text(&self.path.join(MARKER))?.map(|text| text.trim().to_owned()))
    }

    fn create_directory(&self) -> Result<(), PoolError> {
        if files::is_dir(&self.path)? {
            return Ok(());
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path).map_err(failed("create", &self.path))?;
        // The default pool has two new levels.
        let depth = if self.name == DEFAULT_POOL { 2 } else { 1 };
        self.path.ancestors().skip(1).take(depth).try_for_each(sync)
    }

    pub(super) fn check_reachable(&self) -> Result<(), PoolError> {
        let marker = self.path.join(MARKER);
        // A shut-down ext4 still finds cached names, and reports its free space.
        if let Some(error) = fs::read(&marker).err().filter(|error| error.raw_os_error() == Some(Errno::EIO as i32)) {
            return Err(failed("read", &marker)(error));
        }
        if self.name == DEFAULT_POOL || marker.try_exists().map_err(failed("read", &marker))? {
            return Ok(());
        }
        let path = self.path.to_string_lossy();
        let mut words = vec!["pool", "create", self.name, "--dir", &path];
        words.extend(self.is_thin.then_some("--thin"));
        Err(PoolError::NoMarker { marker, command: shell::command(&words) })
    }

    pub(super) fn usage(&self) -> Result<PoolUsage, PoolError> {
        self.check_reachable()?;
        // The default pool's directory is created with its first disk.
        let path = files::nearest_existing(&self.path)?.unwrap_or(&self.path);
        let (total, available) = self.space(path).map_err(failed("read", path))?;
        let mut usage = PoolUsage { has_fast_snapshots: reflink::is_supported(path), ..PoolUsage::default() };
        let promised = self.promised_bytes(FileSystemId::of(path), usage.has_fast_snapshots)?;
        (usage.total, usage.free) = (total, available.saturating_sub(promised));
        usage.used_percent =
            (100 - u128::from(usage.free.min(usage.total)) * 100 / u128::from(usage.total.max(1))) as u8;
        (usage.reads_zeroes, usage.is_thin) = (true, self.is_thin);
        if self.is_thin && usage.used_percent >= THIN_PERCENT_MAX {
            usage.free = 0;
        }
        Ok(usage)
    }

    /// The bytes that the file system has available, with its reserves, and that no volume can still consume.
    pub(super) fn unpromised_bytes(&self) -> Result<u64, PoolError> {
        let available = files::free_bytes(&self.path).map_err(failed("read", &self.path))?;
        Ok(available
            .saturating_sub(self.promised_bytes(FileSystemId::of(&self.path), reflink::is_supported(&self.path))?))
    }

    /// Fails unless a disk can get `bytes` longer. A thin pool may be overcommitted until it is nearly full.
    fn check_room(&self, bytes: u64) -> Result<PoolUsage, PoolError> {
        let usage = self.usage()?;
        if !self.is_thin {
            check_room(self.name, usage.free, bytes)?;
        } else if usage.used_percent >= THIN_PERCENT_MAX {
            return Err(PoolError::ThinDirectoryFull { name: self.name.to_owned(), percent: usage.used_percent });
        }
        Ok(usage)
    }

    fn lengthen(&self, file: &File, start: u64, end: u64) -> io::Result<()> {
        if self.is_thin { set_length(file, end) } else { allocate(file, start, end) }
    }

    /// Whether `path` is on the file system of the cluster log.
    pub(super) fn is_beside_log(&self, path: &Path) -> bool {
        let state_dir = &self.storage.state_dir;
        FileSystemId::of(&state_dir.join("cluster")).or_else(|| FileSystemId::of(state_dir)) == FileSystemId::of(path)
    }

    /// The total and the available bytes of the file system of `path`, without the reserves.
    pub(super) fn space(&self, path: &Path) -> io::Result<(u64, u64)> {
        let found = statvfs(path)?;
        let total = found.blocks().saturating_mul(found.fragment_size());
        let available = found.blocks_available().saturating_mul(found.fragment_size());
        let for_log = if self.is_beside_log(path) { reserve(total) } else { 0 };
        // Small writes split preallocated extents, and Btrfs takes the space for their records from the same supply.
        let for_metadata = if File::open(path).is_ok_and(file_system_kind::is_btrfs) { total / 20 } else { 0 };
        let reserved = for_log.max(self.storage.limits.reserve(path, total)) + for_metadata;
        Ok((total.saturating_sub(reserved), available.saturating_sub(reserved)))
    }

    /// Allocates the holes of a volume's disk, which release 0.2.0 punched for trims and resyncs. It changes no data.
    pub(super) fn restore_reservation(&self, disk: &Disk) -> io::Result<()> {
        if self.is_thin || self.storage.snapshots.contains(&disk.id) {
            return Ok(());
        }
        let path = self.file(disk);
        if file_system_kind::is_copy_on_write(File::open(&path)?) {
            return Err(io::Error::other("it is a copy-on-write file on Btrfs; run `shimai lint`"));
        }
        let missing = unallocated_bytes(&path, false)?;
        if missing == 0 {
            return Ok(());
        }
        if missing > self.space(&self.path)?.1 {
            return Err(Errno::ENOSPC.into());
        }
        let file = File::options().write(true).open(&path)?;
        let deadline = clock::now() + RESERVATION_TIME_MAX;
        // XFS needs free space for a whole request, even for the parts that are allocated.
        let descriptor = Descriptor::from(file.try_clone()?);
        let mut at = 0;
        while let Some(hole) = holes::find(&descriptor, at..u64::MAX, 1)?.pop() {
            if clock::now() > deadline {
                return Err(ErrorKind::TimedOut.into());
            }
            at = hole.end;
            let start = hole.start.cast_signed();
            let bytes = (hole.end - hole.start).cast_signed();
            match fallocate(&file, FallocateFlags::FALLOC_FL_KEEP_SIZE, start, bytes) {
                Err(Errno::EOPNOTSUPP) => break,
                result => result?,
            }
        }
        Ok(())
    }

    /// The space that the volumes of all preallocated pools on a file system can still consume.
    fn promised_bytes(&self, file_system: Option<FileSystemId>, has_reflinks: bool) -> Result<u64, PoolError> {
        let mut promised = 0_u64;
        for name in self.storage.kinds.keys() {
            let Ok(Backend::Directory(DirectoryPool { path, is_thin: false, .. })) = self.storage.backend_of(name)
            else {
                continue;
            };
            if FileSystemId::of(&path) != file_system {
                continue;
            }
            for entry in files::list(&path)? {
                if disk_id(&entry).is_some_and(|id| !self.storage.snapshots.contains(&id)) {
                    // A disk that has just been removed consumes nothing.
                    let bytes = files::if_present(&entry, unallocated_bytes(&entry, has_reflinks))?;
                    promised = promised.saturating_add(bytes.unwrap_or(0));
                }
            }
        }
        Ok(promised)
    }

    /// The start of the names of a volume's files.
    fn prefix(&self, disk: &Disk) -> String {
        volume_label(disk, |it| it == '_') + if self.is_thin { THIN_SEPARATOR } else { "-" }
    }

    pub(super) fn path_of(&self, disk: &Disk, form: Form) -> PathBuf {
        self.path.join(file_name(&self.prefix(disk), form.of(disk.id.0)))
    }

    pub(super) fn file(&self, disk: &Disk) -> PathBuf {
        self.path_of(disk, Form::Image)
    }

    fn partial_file(&self, disk: &Disk) -> PathBuf {
        self.path_of(disk, Form::Partial)
    }

    /// The file that counts for a finished disk.
    pub(super) fn finished_file(&self, disk: &Disk) -> Result<Option<PathBuf>, PoolError> {
        for path in [Form::Image, Form::Merged, Form::Layer].map(|form| self.path_of(disk, form)) {
            if path.try_exists().map_err(failed("read", &path))? {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// The files whose names begin like those of `disk`.
    pub(super) fn names_beside(&self, disk: &Disk) -> Result<Vec<Name>, PoolError> {
        self.check_reachable()?;
        let entries = files::list(&self.path)?;
        let own = self.prefix(disk);
        Ok(entries
            .iter()
            .filter_map(|entry| parse(entry))
            .filter(|(prefix, _)| *prefix == own)
            .map(|it| it.1)
            .collect())
    }

    pub(super) fn exists(&self, disk: &Disk) -> Result<bool, PoolError> {
        self.check_reachable()?;
        Ok(self.finished_file(disk)?.is_some())
    }

    /// Creates the partial file with its contents in place. Unless the pool is thin, all its space is allocated.
    pub(super) fn create_partial(
        &self,
        disk: &Disk,
        bytes: u64,
        contents: Filling<'_>,
        progress: &dyn Fn(u64) -> bool,
    ) -> Result<PathBuf, PoolError> {
        self.create_directory()?;
        let path = self.partial_file(disk);
        let source = match contents {
            Filling::CopyOf { disk, chain } => Some((Path::new(&disk.path), chain)),
            Filling::Blank => None,
            Filling::ForCloning(origin) => {
                let file = create_new(&path)?;
                open_clone_source(&self.file(origin), &file)
                    .and_then(|_| set_length(&file, bytes))
                    .map_err(failed("create", &path))?;
                return Ok(path);
            }
        };
        let allocation = ALLOCATION.lock();
        let room = self.check_room(bytes)?.bulk_room();
        let file = create_new(&path)?;
        file_system_kind::set_copy_on_write(&file, false).map_err(failed("create", &path))?;
        let is_cloned = source.is_some_and(|(source, chain)| {
            chain.ancestors().is_empty()
                && File::open(source).and_then(|it| reflink::clone(&it, &file, chain.bytes())).is_ok()
        });
        self.lengthen(&file, 0, bytes).map_err(failed("allocate", &path))?;
        drop(allocation);
        if let Some((source, chain)) = source.filter(|_| !is_cloned) {
            if let Some(free) = room {
                let holes = chain.holes(0..chain.bytes(), usize::MAX).map_err(failed("read", source))?;
                check_room(
                    self.name,
                    free,
                    chain.bytes() - holes.iter().map(|hole| hole.end - hole.start).sum::<u64>(),
                )?;
            }
            copy::copy((source, chain), &path, true, WriteBudget::new(self.name, &|| self.usage()), progress)?;
        }
        Ok(path)
    }

    /// Creates the partial file of a snapshot, without allocating its `bytes`.
    pub(super) fn create_sparse(&self, disk: &Disk, bytes: u64) -> Result<PathBuf, PoolError> {
        let path = self.partial_file(disk);
        let file = create_new(&path)?;
        let created = file_system_kind::set_copy_on_write(&file, false).and_then(|()| set_length(&file, bytes));
        created.map_err(failed("create", &path))?;
        Ok(path)
    }

    /// Durably renames a file of a snapshot.
    pub(super) fn rename(&self, (from, old): (&Disk, Form), (to, new): (&Disk, Form)) -> Result<(), PoolError> {
        let path = self.path_of(from, old);
        rename_to_unused(&path, &self.path_of(to, new)).map_err(failed("rename", &path))?;
        sync(&self.path)
    }

    /// Makes the partial file durable, and gives it its final name.
    pub(super) fn finish(&self, disk: &Disk) -> Result<(), PoolError> {
        let partial = self.partial_file(disk);
        sync(&partial)?;
        if self.storage.snapshots.contains(&disk.id)
            && let Err(error) = release_unwritten(&partial)
        {
            tracing::warn!("cannot release the unused space of {}: {error}", partial.display());
        }
        rename_to_unused(&partial, &self.file(disk)).map_err(failed("rename", &partial))
    }

    /// Returns the path of a finished disk. It flushes the directory, because the rename may not be durable yet.
    pub(super) fn finished_path(&self, disk: &Disk) -> Result<String, PoolError> {
        sync(&self.path)?;
        let path = self.file(disk).into_os_string();
        path.into_string().map_err(|path| PoolError::NotUtf8(path.into()))
    }

    pub(super) fn snapshot(&self, of: &Disk, new: &Disk) -> Result<String, PoolError> {
        if !self.exists(new)? {
            self.remove_partial(new)?;
            let source = self.file(of);
            let partial = self.partial_file(new);
            let file = create_new(&partial)?;
            let cloned = open_clone_source(&source, &file)
                .and_then(|origin| reflink::clone(&origin, &file, 0))
                .map_err(failed("clone", &source));
            cloned.and_then(|()| sync(&partial)).inspect_err(|_| drop(self.remove_partial(new)))?;
            rename_to_unused(&partial, &self.file(new)).map_err(failed("rename", &partial))?;
        }
        self.finished_path(new)
    }

    pub(super) fn extend(&self, disk: &Disk, bytes: u64) -> Result<(), PoolError> {
        self.check_reachable()?;
        let path = self.file(disk);
        let file = File::options().write(true).open(&path).map_err(failed("open", &path))?;
        let current = file.metadata().map_err(failed("read", &path))?.len();
        if let Some(bytes) = extended_bytes(current, bytes) {
            let _allocation = ALLOCATION.lock();
            self.check_room(bytes - current)?;
            self.lengthen(&file, current, bytes).map_err(failed("allocate", &path))?;
        }
        file.sync_all().map_err(failed("write", &path))
    }

    pub(super) fn remove(&self, permit: &Permit<Disk>) -> Result<(), PoolError> {
        let disk = permit.target();
        // The file that counts goes after those that it hides.
        let paths = Form::ALL.into_iter().rev().map(|form| self.path_of(disk, form));
        self.remove_files(disk, paths.chain([description_path(&self.file(disk))]).collect())
    }

    /// Deletes one of the files of a snapshot.
    pub(super) fn remove_form(&self, disk: &Disk, permit: &Permit<Name>) -> Result<(), PoolError> {
        self.remove_files(disk, vec![self.path_of(disk, permit.target().form)])
    }

    /// Deletes what an unfinished build has left.
    pub(super) fn remove_partial(&self, disk: &Disk) -> Result<(), PoolError> {
        self.remove_files(disk, vec![self.partial_file(disk)])
    }

    pub(super) fn allocated_bytes(&self, disk: &Disk) -> Option<u64> {
        fs::metadata(self.file(disk)).ok().map(|file| file.blocks() * 512)
    }

    pub(super) fn stored_bytes(&self, disk: &Disk) -> Result<Option<u64>, PoolError> {
        let Some(path) = self.finished_file(disk)? else { return Ok(None) };
        Ok(files::if_present(&path, fs::metadata(&path))?.map(|file| file.blocks() * 512))
    }

    fn remove_files(&self, disk: &Disk, paths: Vec<PathBuf>) -> Result<(), PoolError> {
        self.check_reachable()?;
        for path in paths {
            match fs::symlink_metadata(&path) {
                Ok(found) if found.is_file() => {
                    // A replica has the file attached, under any path and in any daemon.
                    if path == self.file(disk) && is_locked(&path) {
                        return Err(PoolError::Locked { path });
                    }
                    remove_if_present(&path).map_err(failed("remove", &path))?;
                    sync(&self.path)?;
                }
                Ok(_) => {
                    return Err(PoolError::ForeignFile { path });
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(failed("read", &path)(error)),
            }
        }
        Ok(())
    }
}

pub(super) fn parse(entry: &Path) -> Option<(&str, Name)> {
    parse_file_name(entry.file_name()?.to_str()?)
}

/// The id of the finished or partial image that a directory entry names.
fn disk_id(entry: &Path) -> Option<DiskId> {
    entry.file_name()?.to_str().and_then(id_in_name).map(DiskId)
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

fn create_new(path: &Path) -> Result<File, PoolError> {
    File::options().write(true).create_new(true).mode(0o600).open(path).map_err(failed("create", path))
}

/// Opens `source`, and prepares the empty file `target` for sharing its extents.
fn open_clone_source(source: &Path, target: &File) -> io::Result<File> {
    let source = File::open(source)?;
    // Btrfs clones only between two files that are both overwritten in place, or both not.
    file_system_kind::set_copy_on_write(target, file_system_kind::is_copy_on_write(&source))?;
    Ok(source)
}

/// Allocates the bytes from `start` to `end`, and only then sets the file's length to `end`. The length therefore never
/// has an intermediate value, at which a replica would look for its metadata.
fn allocate(file: &File, start: u64, end: u64) -> io::Result<()> {
    let length = file.metadata()?.len();
    match fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, start.cast_signed(), (end - start).cast_signed()) {
        // Without `fallocate` the file is sparse, and its holes are subtracted from the free space.
        Ok(()) | Err(Errno::EOPNOTSUPP) => set_length(file, end),
        // Truncating releases what was allocated beyond the end.
        Err(errno) => set_length(file, length).and(Err(errno.into())),
    }
}

/// Sets the length of a file. Like `lvextend`, it refuses to cut off data.
pub(super) fn set_length(file: &File, length: u64) -> io::Result<()> {
    let rest = match length >= file.metadata()?.len() {
        true => Proof::Absent,
        false => Proof::Successor { reading: Reading::Unread, is_as_new: false },
    };
    let file: Permit<&File> =
        permit(file, rest).map_err(|_| io::Error::other("that would cut off the end of the disk"))?;
    file.target().set_len(length)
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
fn sync(path: &Path) -> Result<(), PoolError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(failed("write", path))
}
