//! A disk with a volatile write cache, mounted over a file with FUSE. It bypasses the kernel's page cache.

use super::volatile_media::VolatileMedia;
use crate::harness::disks::wait_until_free;
use crate::harness::load::Rng;
use crate::harness::tools::{output, tool};
use fuser::{
    BackgroundSession, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, WriteFlags,
};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

/// The current fault mode of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Healthy,
    /// Every operation fails.
    Dead,
    /// Writes fail with ENOSPC.
    Full,
    /// The next flush fails and loses the cached writes, as on Linux. The one after it succeeds.
    FailsFlush,
    /// Every operation hangs.
    Stalled,
    /// Every operation takes this many milliseconds.
    Slow(u32),
    /// The disk completes this many more flushes, and stalls at the next.
    StallsAfter(u32),
}

struct State {
    media: VolatileMedia,
    health: Health,
    rng: Rng,
    /// The offsets of the bytes that fail every read until they are written.
    unreadable: Vec<u64>,
}

#[derive(Clone)]
struct Shared(Arc<(Mutex<State>, Condvar)>);

/// A mounted disk with a volatile cache. It must be dropped before its users and its directory.
pub(crate) struct Disk {
    shared: Shared,
    path: PathBuf,
    _session: BackgroundSession,
}

impl Disk {
    /// Mounts the disk over the file `path`, starting with that file's contents.
    pub(crate) fn over(path: &Path, seed: u64) -> Self {
        Self::with_bad_sectors(path, seed, &[])
    }

    /// Like [`Self::over`], with a bad sector at each of these byte offsets.
    pub(crate) fn with_bad_sectors(path: &Path, seed: u64, unreadable: &[u64]) -> Self {
        let media = VolatileMedia::new(std::fs::read(path).expect("the file is there"));
        let state = State { media, health: Health::Healthy, rng: Rng::new(seed), unreadable: unreadable.to_vec() };
        let shared = Shared(Arc::new((Mutex::new(state), Condvar::new())));
        let session = fuser::spawn_mount(shared.clone(), path, &fuser::Config::default());
        Self { shared, path: path.to_owned(), _session: session.expect("the kernel has FUSE") }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn health(&self) -> Health {
        self.shared.state().health
    }

    pub(crate) fn set(&self, health: Health) {
        self.shared.state().health = health;
        self.shared.0.1.notify_all();
    }

    /// Simulates a power loss after the disk's user was sent SIGKILL: pending I/O fails and the cache is lost. Returns
    /// the number of reverted sectors.
    pub(crate) fn lose_power(&self) -> u64 {
        self.set(Health::Dead);
        wait_until_free(&self.path);
        let state = &mut *self.shared.state();
        state.health = Health::Healthy;
        state.media.lose_cache(&mut state.rng)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.set(Health::Healthy);
        // Unmount lazily, so that open files keep working until they are closed.
        let _ = output(tool("fusermount3").args(["-u", "-z"]).arg(&self.path));
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.0.lock().expect("no thread panics while holding the lock")
    }

    /// Waits while the disk is stalled, then locks its state. Fails with EIO if the disk is dead.
    fn wait_until_ready(&self) -> Result<MutexGuard<'_, State>, Errno> {
        let health = self.state().health;
        if let Health::Slow(milliseconds) = health {
            let delay = Duration::from_millis(milliseconds.into());
            drop(self.0.1.wait_timeout_while(self.state(), delay, |state| state.health == health));
        }
        let state = self.0.1.wait_while(self.state(), |state| state.health == Health::Stalled);
        state.ok().filter(|state| state.health != Health::Dead).ok_or(Errno::EIO)
    }

    fn store(&self, offset: u64, data: &[u8]) -> Result<(), Errno> {
        let mut state = self.wait_until_ready()?;
        if state.health == Health::Full || offset as usize + data.len() > state.media.bytes.len() {
            return Err(Errno::ENOSPC);
        }
        state.unreadable.retain(|at| !(offset..offset + data.len() as u64).contains(at));
        state.media.write(offset as usize, data);
        Ok(())
    }

    fn flush_cache(&self) -> Result<(), Errno> {
        let mut state = self.state();
        if let Health::StallsAfter(left) = state.health {
            state.health = left.checked_sub(1).map_or(Health::Stalled, Health::StallsAfter);
        }
        drop(state);
        let state = &mut *self.wait_until_ready()?;
        if state.health == Health::FailsFlush {
            state.health = Health::Healthy;
            state.media.lose_cache(&mut state.rng);
            return Err(Errno::EIO);
        }
        state.media.flush();
        Ok(())
    }
}

fn send_reply(reply: ReplyEmpty, result: Result<(), Errno>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

impl Filesystem for Shared {
    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let size = self.state().media.bytes.len() as u64;
        let [atime, mtime, ctime, crtime] = [UNIX_EPOCH; 4];
        let kind = FileType::RegularFile;
        let perm = 0o600;
        let blocks = size / 512;
        let nlink = 1;
        let uid = 0;
        let gid = 0;
        let rdev = 0;
        let flags = 0;
        let blksize = 4096;
        let attributes = FileAttr {
            ino,
            size,
            blocks,
            atime,
            mtime,
            ctime,
            crtime,
            kind,
            perm,
            nlink,
            uid,
            gid,
            rdev,
            flags,
            blksize,
        };
        reply.attr(&Duration::from_secs(3600), &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.wait_until_ready() {
            Ok(state) if state.unreadable.iter().any(|at| (offset..offset + u64::from(size)).contains(at)) => {
                reply.error(Errno::EIO)
            }
            Ok(state) => {
                let rest = state.media.bytes.get(offset as usize..).unwrap_or_default();
                reply.data(&rest[..rest.len().min(size as usize)]);
            }
            Err(error) => reply.error(error),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.store(offset, data) {
            Ok(()) => reply.written(data.len() as u32),
            Err(error) => reply.error(error),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let zeroes = mode & (libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_ZERO_RANGE) != 0;
        send_reply(reply, if zeroes { self.store(offset, &vec![0; length as usize]) } else { Ok(()) });
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        send_reply(reply, self.flush_cache());
    }
}
