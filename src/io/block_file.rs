//! A backing store: a block device or regular file, with its lock and geometry.
//!
//! The descriptor that does the I/O holds the lock: `flock`, plus O_EXCL on a block device. If several volumes share a
//! store, each locks a byte range and the process holds one O_EXCL for all. Writes that a killed daemon left in its
//! ring can reach the disk later, and their descriptor keeps the lock until then. Acquiring the lock therefore proves
//! that no earlier owner has writes pending.
//!
//! With `direct`, the page cache is bypassed if the file system supports it; see [`BlockFile::is_direct`]. Direct and
//! buffered I/O must never be mixed on one file.
//!
//! The I/O here is synchronous, for small and rare transfers. The data path uses `ring`.

use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::statfs;

use super::descriptor::{Descriptor, DescriptorKind, checked};
use super::exclusive::{self, Exclusive};
use super::geometry::{self, Geometry};
use super::zeroing::Zeroing;
use super::{file_system_kind, holes, in_use, lock_file};
use shimai_model::shell;

/// The polling interval while waiting for a lock. (A blocking `flock` has no timeout.)
const LOCK_INTERVAL: Duration = Duration::from_millis(20);

/// How often a store that is in use is tried again.
const IN_USE_INTERVAL: Duration = Duration::from_millis(50);

/// What to do about a path that does not exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Create {
    /// Fail if the path does not exist.
    #[default]
    Never,
    /// Make a regular file of this many bytes, sparse; an existing one is left as it is.
    IfMissing {
        /// The file size in bytes.
        bytes: u64,
    },
    /// As `IfMissing`, but fail if the path exists.
    New {
        /// The file size in bytes.
        bytes: u64,
    },
}

/// The part of a store that the opener locks for its exclusive use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Claim {
    /// Lock the whole file or device.
    #[default]
    Whole,
    /// A byte range. Other volumes may claim the rest.
    Part {
        /// The offset of the first locked byte.
        start: u64,
        /// The length in bytes.
        bytes: u64,
    },
}

/// Options for opening a `BlockFile`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mode {
    /// Refuse writes.
    pub read_only: bool,
    /// Bypass the page cache if the file system can.
    pub direct: bool,
    /// What to do about a missing file.
    pub create: Create,
    /// What [`BlockFile::lock`] locks.
    pub claim: Claim,
}

/// The buffered transfers that io_uring hands to a kernel worker thread, although they only copy memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Punted {
    /// No such transfers are known.
    #[default]
    None,
    /// Only writes are handed to a kernel worker thread (ext4).
    Writes,
    /// Both reads and writes are handed to a kernel worker thread (tmpfs).
    All,
}

/// The process that holds a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockHolder {
    /// The process id, in this PID namespace.
    pub process: i32,
    /// The name of its program, if it could be found.
    pub name: Option<String>,
}

impl std::fmt::Display for LockHolder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.name {
            Some(name) => write!(f, "process {} ({name})", self.process),
            None => write!(f, "process {}", self.process),
        }
    }
}

/// What can go wrong with a backing store.
#[derive(Debug, thiserror::Error)]
pub enum BlockFileError {
    /// A system call failed.
    #[error("{path}: cannot {action}: {source}", path = path.display())]
    System {
        /// The path of the store.
        path: PathBuf,
        /// The action that failed, for the error message.
        action: &'static str,
        /// The OS error.
        source: io::Error,
    },
    /// Another user has locked the store or opened it exclusively.
    #[error("{path}: in use{}", holder.as_ref().map(|holder| format!(" by {holder}")).unwrap_or_default(), path = path.display())]
    Locked {
        /// The path of the store.
        path: PathBuf,
        /// The lock holder, if known.
        holder: Option<LockHolder>,
    },
    /// Another user has locked the requested byte range. The kernel does not report the holder.
    #[error("{path}: bytes {start} to {end} are in use by another program or volume", path = path.display())]
    PartLocked {
        /// The path of the store.
        path: PathBuf,
        /// The offset of the first byte of the locked range.
        start: u64,
        /// The byte after the last one.
        end: u64,
    },
    /// The path is a directory, a pipe or the like, not a regular file or block device.
    #[error("{path}: neither a regular file nor a block device", path = path.display())]
    WrongKind {
        /// The path that was opened.
        path: PathBuf,
    },
}

impl BlockFileError {
    /// Whether the error is a lock conflict, so that a retry may succeed.
    #[must_use]
    pub const fn is_locked(&self) -> bool {
        matches!(self, Self::Locked { .. } | Self::PartLocked { .. })
    }

    /// Whether the store is locked, or has another user that [`BlockFile::open_unused`] found.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        self.is_locked() || matches!(self, Self::System { source, .. } if source.kind() == io::ErrorKind::ResourceBusy)
    }
}

/// An open backing store. Clones share the descriptor, and with it the lock.
#[derive(Clone, Debug)]
pub struct BlockFile {
    path: PathBuf,
    descriptor: Descriptor,
    geometry: Geometry,
    mode: Mode,
    is_direct: bool,
    /// The process-wide O_EXCL claim on a block device of which only a range is locked.
    _exclusive: Option<Exclusive>,
}

impl BlockFile {
    /// Opens a backing store. It is not locked yet (a block device is, against mounting and other exclusive users).
    ///
    /// # Errors
    /// It cannot be opened, is not a store, or is in use.
    pub fn open(path: impl AsRef<Path>, mode: Mode) -> Result<Self, BlockFileError> {
        let path = path.as_ref();
        let fail = |action| move |source| system_error(path, action, source);
        // Check before opening, because opening a FIFO would block until it has a writer.
        if std::fs::metadata(path).is_ok_and(|status| !is_store(status.file_type())) {
            return Err(BlockFileError::WrongKind { path: path.to_owned() });
        }
        let shares = !mode.read_only && mode.claim != Claim::Whole && crate::files::may_exist(path);
        let exclusive = if shares { exclusive::share(path).map_err(|error| cannot_open(path, error))? } else { None };
        let (file, is_direct) = open_for_mode(path, mode)?;
        let descriptor = Descriptor::from(file);
        let geometry = geometry::measure(&descriptor, is_direct, mode.read_only).map_err(fail("measure"))?;
        let fd = descriptor.try_into_owned().expect("the descriptor has not been shared");
        let descriptor = Descriptor::store(fd, geometry.alignment, geometry.space_unit);
        if let Some(zeroing) = geometry.thin {
            descriptor.set_zeroing(zeroing);
        }
        Ok(Self { path: path.to_owned(), descriptor, geometry, mode, is_direct, _exclusive: exclusive })
    }

    /// Opens and locks a store that nothing else uses, waiting at most `timeout` for other users to go. Unlike
    /// [`BlockFile::open`] it also refuses a writer a regular file that is mounted through a loop device, used for swap, or
    /// open for writing in another program.
    ///
    /// # Errors
    /// It cannot be opened, is not a store, or is still [in use](BlockFileError::is_in_use).
    pub fn open_unused(path: &Path, mode: Mode, timeout: Duration) -> Result<Self, BlockFileError> {
        let deadline = super::clock::now() + timeout;
        loop {
            match Self::open_unused_now(path, mode) {
                Err(error) if error.is_in_use() && super::clock::now() < deadline => {
                    super::clock::pause(IN_USE_INTERVAL)
                }
                result => return result,
            }
        }
    }

    fn open_unused_now(path: &Path, mode: Mode) -> Result<Self, BlockFileError> {
        let user = if mode.read_only { None } else { in_use::other_user(path, mode.claim != Claim::Whole) };
        let file = Self::open(path, mode)?;
        // First, because the lock names another daemon more exactly.
        file.lock()?;
        let Some(user) = user else { return Ok(file) };
        Err(file.fail("open", io::Error::new(io::ErrorKind::ResourceBusy, format!("it is in use by {user}"))))
    }

    /// Locks the [claimed](Mode::claim) range until the descriptor is closed. A partial claim takes a range lock plus a
    /// shared `flock`, so that partial and whole-store claims exclude each other.
    ///
    /// # Errors
    /// Another user holds a conflicting lock.
    pub fn lock(&self) -> Result<(), BlockFileError> {
        match self.mode.claim {
            Claim::Whole => self.lock_whole(libc::LOCK_EX),
            Claim::Part { start, bytes } => {
                self.lock_whole(libc::LOCK_SH)?;
                self.lock_part(start, bytes)
            }
        }
    }

    fn lock_part(&self, start: u64, bytes: u64) -> Result<(), BlockFileError> {
        let field = |value: u64| libc::off_t::try_from(value).unwrap_or(libc::off_t::MAX);
        let lock = libc::flock {
            // An exclusive lock needs write access. Readers take a shared lock, which still excludes writers.
            l_type: if self.mode.read_only { libc::F_RDLCK } else { libc::F_WRLCK } as libc::c_short,
            l_whence: libc::SEEK_SET as libc::c_short,
            l_start: field(start),
            l_len: field(bytes),
            l_pid: 0,
        };
        // Use an open-file-description lock, not a process lock: one process may run several volumes, and I/O still in
        // its ring after it dies must keep the lock.
        match nix::fcntl::fcntl(&self.descriptor, nix::fcntl::FcntlArg::F_OFD_SETLK(&lock)) {
            Ok(_) => Ok(()),
            Err(nix::errno::Errno::EAGAIN | nix::errno::Errno::EACCES) => {
                Err(BlockFileError::PartLocked { path: self.path.clone(), start, end: start + bytes })
            }
            Err(errno) => Err(self.fail("lock", errno.into())),
        }
    }

    fn lock_whole(&self, kind: libc::c_int) -> Result<(), BlockFileError> {
        // SAFETY: no pointers.
        match checked(unsafe { libc::flock(self.descriptor.as_raw_fd(), kind | libc::LOCK_NB) }) {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(BlockFileError::Locked { path: self.path.clone(), holder: lock_file::holder_of(&self.descriptor) })
            }
            Err(error) => Err(self.fail("lock", error)),
        }
    }

    /// Takes the lock, blocking the thread for at most `timeout`. A killed daemon holds the lock until its last write
    /// has reached the disk.
    ///
    /// # Errors
    /// The lock is still held after the timeout.
    pub fn wait_for_lock(&self, timeout: Duration) -> Result<(), BlockFileError> {
        let deadline = super::clock::now() + timeout;
        loop {
            match self.lock() {
                Err(error) if error.is_locked() && super::clock::now() < deadline => {
                    super::clock::pause(LOCK_INTERVAL);
                }
                result => return result,
            }
        }
    }

    /// Takes read access to a regular file from the users outside its group, because it lets them hold the file's lock. Call it
    /// only for a file that is known to be a store. A file that all users may write is shared on purpose, and stays as it is.
    pub fn deny_other_readers(&self) {
        let denied = self.with_file(|file| {
            let status = file.metadata()?;
            let mode = status.permissions().mode();
            if !status.is_file() || mode & (libc::S_IROTH | libc::S_IWOTH) != libc::S_IROTH {
                return Ok(false);
            }
            file.set_permissions(PermissionsExt::from_mode(mode & !libc::S_IROTH)).map(|()| true)
        });
        let path = self.path.display();
        match denied {
            Ok(false) => {}
            Ok(true) => tracing::info!("other users can no longer read {path}"),
            Err(error) => {
                let command = shell::join(&["chmod", "o-r", &path.to_string()]);
                tracing::warn!("every user can read and lock {path}; run `{command}`: {error}");
            }
        }
    }

    /// The path that was opened.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The descriptor to use in ring operations.
    #[must_use]
    pub fn descriptor(&self) -> &Descriptor {
        &self.descriptor
    }

    /// The size in bytes when the store was opened.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.geometry.size
    }

    /// Queries the current size in bytes.
    ///
    /// # Errors
    /// The system call fails.
    pub fn measure_size(&self) -> Result<u64, BlockFileError> {
        geometry::size_of(&self.descriptor).map_err(|error| self.fail("measure", error))
    }

    /// The size of a regular file as the kernel knows it, without asking a server or a FUSE daemon, so it does not block.
    /// `None` for a block device.
    #[must_use]
    pub fn cached_file_size(&self) -> Option<u64> {
        (!self.is_block_device()).then(|| geometry::cached_size(&self.descriptor))?
    }

    /// Whether it is a regular file that no directory has any more, so that closing it frees its data. It does not block.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        !self.is_block_device() && geometry::cached_link_count(&self.descriptor) == Some(0)
    }

    /// The smallest unit the store can write, in bytes.
    #[must_use]
    pub fn logical_block(&self) -> u32 {
        self.geometry.logical_block
    }

    /// The required alignment of offsets and lengths: the logical block with O_DIRECT, otherwise 1.
    #[must_use]
    pub fn offset_alignment(&self) -> u32 {
        self.geometry.alignment.offset
    }

    /// The required alignment of memory addresses.
    #[must_use]
    pub fn memory_alignment(&self) -> u32 {
        self.geometry.alignment.memory
    }

    /// Whether it is a block device.
    #[must_use]
    pub fn is_block_device(&self) -> bool {
        self.descriptor.kind() == DescriptorKind::BlockDevice
    }

    /// Whether it is a spinning disk, or lies on one, if the kernel says.
    #[must_use]
    pub fn is_rotational(&self) -> Option<bool> {
        self.geometry.is_rotational
    }

    /// Whether a range can be deallocated so that it reads as zeroes, without writing them.
    #[must_use]
    pub fn supports_discard(&self) -> bool {
        self.geometry.supports_discard
    }

    /// Whether it is a dm-thin volume whose zeroed chunks stay unallocated.
    #[must_use]
    pub fn is_thin_volume(&self) -> bool {
        self.geometry.thin.is_some()
    }

    /// Whether zeroing a range involves reading it, so that its time grows with the length.
    #[must_use]
    pub fn reads_to_zero(&self) -> bool {
        matches!(self.descriptor.zeroing(), Some(Zeroing::Thin { .. } | Zeroing::InPlace))
    }

    /// Makes a preallocated file keep the space of the ranges that are zeroed from now on. It has no effect on a block
    /// device, or on a copy-on-write file, which has no reservation to keep.
    pub fn keep_allocated(&self) {
        if !self.is_block_device() && !file_system_kind::is_copy_on_write(&self.descriptor) {
            // Btrfs gives a zeroed range new space, and frees the old extent only when all of it is replaced.
            let is_btrfs = file_system_kind::is_btrfs(&self.descriptor);
            self.descriptor.set_zeroing(if is_btrfs { Zeroing::InPlace } else { Zeroing::Preallocated });
        }
    }

    /// Lets durable writes use `RWF_DSYNC` if the store honours it. They then make no earlier write durable.
    pub fn allow_dsync(&self) {
        let is_device = self.descriptor.kind() == DescriptorKind::BlockDevice;
        // A buffered write gains no FUA from the flag.
        if self.is_direct && (is_device || file_system_kind::honours_dsync(&self.descriptor)) {
            self.descriptor.use_dsync();
        }
    }

    /// Whether it is a [preallocated](Self::keep_allocated) file with direct I/O, in which the first durable write to
    /// each block waits for the file system's journal.
    #[must_use]
    pub fn journals_first_writes(&self) -> bool {
        self.is_direct
            && self.descriptor.zeroing() == Some(Zeroing::Preallocated)
            && file_system_kind::journals_extents(&self.descriptor)
    }

    /// Whether it bypasses the page cache.
    #[must_use]
    pub fn is_direct(&self) -> bool {
        self.is_direct
    }

    /// The transfers that io_uring would hand to a worker thread on this store. They are cheaper as plain system calls.
    #[must_use]
    pub fn punted(&self) -> Punted {
        match statfs::fstatfs(&self.descriptor).map(|it| it.filesystem_type()) {
            // `fstatfs` would report the tmpfs that holds the device node.
            _ if self.is_block_device() => Punted::None,
            Ok(statfs::TMPFS_MAGIC) => Punted::All,
            Ok(statfs::EXT4_SUPER_MAGIC) if !self.is_direct => Punted::Writes,
            _ => Punted::None,
        }
    }

    /// Keeps a hung disk from blocking the thread that submits transfers to a ring.
    ///
    /// A file system waits for its journal to update a file's times. For a read, and on ext4 also for a write, it does so
    /// even in a non-blocking submission.
    pub fn avoid_blocking_submissions(&self) {
        use nix::fcntl::{FcntlArg, OFlag, fcntl};
        if self.is_block_device() {
            return;
        }
        if let Ok(flags) = fcntl(&self.descriptor, FcntlArg::F_GETFL) {
            // This fails only for another user's file.
            let _ = fcntl(&self.descriptor, FcntlArg::F_SETFL(OFlag::from_bits_retain(flags) | OFlag::O_NOATIME));
        }
        if statfs::fstatfs(&self.descriptor).is_ok_and(|it| it.filesystem_type() == statfs::EXT4_SUPER_MAGIC) {
            self.descriptor.send_writes_to_workers();
        }
    }

    /// Evicts an O_DIRECT file's pages from the page cache, where a copy or restore may have left them. Otherwise every
    /// write looks them up first, which costs several times the write itself.
    ///
    /// # Errors
    /// An I/O error.
    pub fn leave_page_cache(&self) -> Result<(), BlockFileError> {
        if !self.is_direct || self.is_block_device() {
            return Ok(());
        }
        // Only pages that are clean are dropped.
        self.sync()?;
        // SAFETY: no pointers.
        match unsafe { libc::posix_fadvise(self.descriptor.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) } {
            0 => Ok(()),
            errno => Err(self.fail("bypass the page cache", io::Error::from_raw_os_error(errno))),
        }
    }

    /// Reads exactly `bytes.len()` bytes. With O_DIRECT, buffer and offset must be aligned.
    ///
    /// # Errors
    /// An I/O error, or end of file.
    pub fn read_at(&self, bytes: &mut [u8], offset: u64) -> Result<(), BlockFileError> {
        self.check_alignment(bytes, offset)
            .and_then(|()| self.with_file(|file| file.read_exact_at(bytes, offset)))
            .map_err(|error| self.fail("read", error))
    }

    /// Writes all bytes. With O_DIRECT, buffer and offset must be aligned.
    ///
    /// # Errors
    /// An I/O error.
    pub fn write_at(&self, bytes: &[u8], offset: u64) -> Result<(), BlockFileError> {
        self.check_alignment(bytes, offset)
            .and_then(|()| self.with_file(|file| file.write_all_at(bytes, offset)))
            .map_err(|error| self.fail("write", error))
    }

    /// The next allocated range at or after `offset`, or `None` if only a hole follows. Holes read as zeroes. A block
    /// device does not report holes, so all of it counts as data.
    ///
    /// # Errors
    /// `lseek` fails.
    pub fn next_data(&self, offset: u64) -> Result<Option<Range<u64>>, BlockFileError> {
        use nix::unistd::Whence;
        // The store may have grown since it was opened.
        let size = self.measure_size()?;
        if offset >= size {
            return Ok(None);
        }
        if self.is_block_device() {
            return Ok(Some(offset..size));
        }
        let seek = |offset: u64, whence| match holes::seek(&self.descriptor, offset, whence) {
            Ok(at) => Ok(at.map(|at| at.min(size))),
            Err(error) => Err(self.fail("look for data", error)),
        };
        let Some(start) = seek(offset, Whence::SeekData)?.filter(|start| *start < size) else { return Ok(None) };
        Ok(Some(start..seek(start, Whence::SeekHole)?.unwrap_or(size)))
    }

    /// Whether the file system reports the whole range as a hole.
    #[must_use]
    pub fn is_hole(&self, bytes: &Range<u64>) -> bool {
        let next = || holes::seek(&self.descriptor, bytes.start, nix::unistd::Whence::SeekData);
        !self.is_block_device() && next().is_ok_and(|data| data.is_none_or(|at| at >= bytes.end))
    }

    /// Makes all completed writes durable.
    ///
    /// # Errors
    /// An I/O error. It is then unknown which writes are durable.
    pub fn sync(&self) -> Result<(), BlockFileError> {
        self.with_file(std::fs::File::sync_data).map_err(|error| self.fail("sync", error))
    }

    fn check_alignment(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let alignment = self.geometry.alignment;
        let is_aligned = alignment.allows_memory(bytes) && alignment.allows_offset(offset);
        if is_aligned { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::EINVAL)) }
    }

    fn with_file<T>(&self, operation: impl FnOnce(&std::fs::File) -> io::Result<T>) -> io::Result<T> {
        // A duplicate shares the open file, so lock and flags are the same; closing it releases nothing.
        let duplicate: OwnedFd = self.descriptor.as_fd().try_clone_to_owned()?;
        operation(&std::fs::File::from(duplicate))
    }

    fn fail(&self, action: &'static str, source: io::Error) -> BlockFileError {
        system_error(&self.path, action, source)
    }
}

/// Opens the file; the flag says whether the page cache is bypassed.
fn open_for_mode(path: &Path, mode: Mode) -> Result<(std::fs::File, bool), BlockFileError> {
    let fail = |source| cannot_open(path, source);
    create_if_requested(path, mode)?;
    if mode.direct {
        match open_with(path, mode, libc::O_DIRECT) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => (),
            Err(error) => return Err(fail(error)),
            Ok(file) if geometry::supports_direct(&file) => return Ok((file, true)),
            // Opened, but transfers would be refused: begin again without the flag.
            Ok(file) => drop(file),
        }
    }
    open_with(path, mode, 0).map(|file| (file, false)).map_err(fail)
}

fn system_error(path: &Path, action: &'static str, source: io::Error) -> BlockFileError {
    super::shortage::record_error(&source);
    BlockFileError::System { path: path.to_owned(), action, source }
}

fn cannot_open(path: &Path, source: io::Error) -> BlockFileError {
    match source.raw_os_error() {
        Some(libc::EBUSY) => BlockFileError::Locked { path: path.to_owned(), holder: None },
        _ => system_error(path, "open", source),
    }
}

fn is_store(kind: std::fs::FileType) -> bool {
    kind.is_file() || kind.is_block_device()
}

fn open_with(path: &Path, mode: Mode, flag: i32) -> io::Result<std::fs::File> {
    let is_device = std::fs::metadata(path).is_ok_and(|status| status.file_type().is_block_device());
    // A reader does not exclude others: images are compared while a daemon holds the device.
    let is_alone = !mode.read_only && mode.claim == Claim::Whole;
    let exclusive = if is_device && is_alone { libc::O_EXCL } else { 0 };
    std::fs::OpenOptions::new().read(true).write(!mode.read_only).custom_flags(flag | exclusive).open(path)
}

/// Makes the file if that was asked for and it is missing.
fn create_if_requested(path: &Path, mode: Mode) -> Result<(), BlockFileError> {
    let (bytes, must_be_new) = match mode.create {
        Create::Never => return Ok(()),
        Create::IfMissing { bytes } => (bytes, false),
        Create::New { bytes } => (bytes, true),
    };
    let created = std::fs::OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path);
    let result = match created {
        Ok(file) => file.set_len(bytes),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && !must_be_new => Ok(()),
        Err(error) => Err(error),
    };
    result.map_err(|source| system_error(path, "create", source))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 20;

    fn mode() -> Mode {
        Mode { create: Create::IfMissing { bytes: SIZE }, ..Mode::default() }
    }

    #[test]
    fn a_new_file_has_the_size_asked_for_and_an_old_one_keeps_its_own() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("disk");
        assert!(BlockFile::open(&path, Mode::default()).is_err());
        assert_eq!(BlockFile::open(&path, mode()).unwrap().size(), SIZE);
        let again = Mode { create: Create::IfMissing { bytes: 5 }, ..Mode::default() };
        let file = BlockFile::open(&path, again).unwrap();
        assert_eq!((file.size(), file.is_block_device(), file.logical_block()), (SIZE, false, 512));
        assert!(BlockFile::open(&path, Mode { create: Create::New { bytes: 5 }, ..Mode::default() }).is_err());
    }

    #[test]
    fn lock_conflict_names_the_holding_process() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("disk");
        let first = BlockFile::open(&path, mode()).unwrap();
        let second = BlockFile::open(&path, mode()).unwrap();
        first.lock().unwrap();
        first.lock().unwrap();
        let error = second.lock().unwrap_err();
        assert!(error.to_string().contains(&format!("in use by process {}", std::process::id())), "{error}");
        assert!(second.wait_for_lock(Duration::from_millis(30)).is_err());
        let clone = first.clone();
        drop(first);
        assert!(second.lock().is_err(), "a clone shares the descriptor and keeps the lock");
        let waiter = std::thread::spawn(move || second.wait_for_lock(Duration::from_secs(10)));
        drop(clone);
        waiter.join().unwrap().unwrap();
    }

    #[test]
    fn parts_are_locked_one_by_one_and_exclude_the_whole() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("disk");
        let part = |number: u64| {
            let claim = Claim::Part { start: number * 4096, bytes: 4096 };
            BlockFile::open(&path, Mode { claim, ..mode() }).unwrap()
        };
        let first = part(0);
        let second = part(1);
        let again = part(0);
        first.lock().unwrap();
        second.lock().unwrap();
        let error = again.lock().unwrap_err();
        assert!(error.is_locked() && error.to_string().contains("bytes 0 to 4096 are in use"), "{error}");
        let whole = BlockFile::open(&path, mode()).unwrap();
        assert!(whole.lock().unwrap_err().is_locked());
        let clone = first.clone();
        drop(first);
        assert!(again.lock().is_err(), "a clone shares the descriptor and keeps the lock");
        drop(clone);
        again.lock().unwrap();
        drop((second, again));
        whole.lock().unwrap();
        assert!(part(5).lock().unwrap_err().is_locked());
    }

    #[test]
    fn data_is_found_between_holes() {
        let directory = tempfile::tempdir().unwrap();
        let file = BlockFile::open(directory.path().join("disk"), mode()).unwrap();
        assert_eq!(file.next_data(0).unwrap(), None);
        file.write_at(&[1; 512], SIZE / 2).unwrap();
        let data = file.next_data(0).unwrap().expect("it was written");
        assert!(data.contains(&(SIZE / 2)) && data.end < SIZE, "{data:?}");
        assert_eq!(file.next_data(data.end).unwrap(), None);
        assert_eq!(file.next_data(SIZE).unwrap(), None);
    }

    #[test]
    fn next_data_finds_data_in_the_range_that_was_added_after_opening() {
        let grown = tempfile::NamedTempFile::new().unwrap();
        grown.as_file().set_len(SIZE).unwrap();
        let file = BlockFile::open(grown.path(), Mode::default()).unwrap();
        std::os::unix::fs::FileExt::write_all_at(grown.as_file(), &[1; 4096], 2 * SIZE).unwrap();
        assert!(file.next_data(SIZE).unwrap().is_some_and(|data| data.contains(&(2 * SIZE))));
    }

    #[test]
    fn transfers_go_through_whether_direct_or_not() {
        for directory in [tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap()] {
            for direct in [false, true] {
                let file = BlockFile::open(directory.path().join("disk"), Mode { direct, ..mode() }).unwrap();
                assert!(direct || !file.is_direct());
                let mut buffer = super::super::buffer::BufferPool::new().take_zeroed(4096);
                buffer.fill(7);
                file.write_at(&buffer, 8192).unwrap();
                file.sync().unwrap();
                buffer.fill(0);
                file.read_at(&mut buffer, 8192).unwrap();
                assert!(buffer.iter().all(|byte| *byte == 7));
                assert!(file.read_at(&mut buffer, SIZE).is_err(), "a read past the end fails");
                assert!(file.offset_alignment() <= 4096 && file.memory_alignment() <= 4096);
            }
        }
    }

    #[test]
    fn a_direct_file_can_be_taken_out_of_the_page_cache() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("disk");
        std::fs::write(&path, vec![7; 1 << 20]).unwrap();
        let file = BlockFile::open(&path, Mode { direct: true, ..Mode::default() }).unwrap();
        // Since Linux 6.6 tmpfs accepts `O_DIRECT`, but its pages are its only storage.
        let is_tmpfs = statfs::statfs(&path).unwrap().filesystem_type() == statfs::TMPFS_MAGIC;
        if !file.is_direct() || is_tmpfs {
            assert!(!nix::unistd::geteuid().is_root(), "this test needs a TMPDIR that bypasses the page cache");
            return;
        }
        let mapped = super::super::mapped::MappedFile::open(&path).unwrap();
        let resident = || {
            let mut pages = vec![0_u8; (1 << 20) / 4096];
            // SAFETY: the range is the mapping, and there is a byte for each page of it.
            assert_eq!(unsafe { libc::mincore(mapped.as_ptr().cast_mut().cast(), 1 << 20, pages.as_mut_ptr()) }, 0);
            pages.iter().filter(|page| **page & 1 == 1).count()
        };
        assert_eq!(resident(), 256, "the creator left the pages in the cache");
        file.leave_page_cache().unwrap();
        assert_eq!(resident(), 0);
    }

    #[test]
    fn read_only_store_rejects_writes_and_other_file_types_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("disk");
        drop(BlockFile::open(&path, mode()).unwrap());
        let reader = BlockFile::open(&path, Mode { read_only: true, ..Mode::default() }).unwrap();
        assert!(reader.write_at(&[0; 512], 0).is_err());
        for path in [directory.path(), Path::new("/dev/null")] {
            assert!(matches!(BlockFile::open(path, Mode::default()), Err(BlockFileError::WrongKind { .. })));
        }
    }
}
