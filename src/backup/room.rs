//! Measures the thin pools during a backup or a restore. A full one would fail the writes to all volumes in it.

use std::io::{self, ErrorKind, Write};
use std::path::Path;

use anyhow::Context;
use shimai_control::backup_record::{PoolRoom, Step};
use shimai_io::file_system_kind::FileSystemId;
use shimai_model::warning;

use super::names::FileKind;
use super::requests::{DaemonRequest, ThinDirectory};
use super::store::NewBackup;
use super::{Daemon, Location, Output};

/// The most bytes between two measurements. A node may return, or its pool may respond again.
const STEP_BYTES_MAX: u64 = 1 << 30;

/// The error of a restore that must not write any more.
#[derive(Debug, thiserror::Error)]
#[error("the thin pool {pool} on {node} is too full for a restore; extend the pool, or delete snapshots")]
pub struct PoolIsFull {
    pool: String,
    node: String,
}

/// The thin pools of a volume, or `pool` on this node if there is no such volume.
pub fn measure(daemon: &Daemon, name: &str, pool: Option<String>) -> Vec<PoolRoom> {
    // Without a daemon, the next write fails.
    daemon.step(name, Step::Room { pool }).map(|reply| reply.rooms).unwrap_or_default()
}

/// Returns the bytes that a restore may write before it calls this again.
pub fn allowance(daemon: &Daemon, name: &str, only_overwrites: bool) -> Result<u64, PoolIsFull> {
    measure(daemon, name, None).into_iter().try_fold(STEP_BYTES_MAX, |least, room| {
        match room.bytes > 0 || only_overwrites && room.allows_overwrite {
            true => Ok(least.min(room.step_bytes)),
            false => Err(PoolIsFull { pool: room.pool, node: room.node }),
        }
    })
}

/// The error of a backup that must not write any more.
#[derive(Debug, thiserror::Error)]
#[error(
    "the rest of this file system is reserved for the thin pool {pool}; delete old backups, or back up to another file system"
)]
struct ReservedForPool {
    pool: String,
}

/// The thin pools of this node that are on the file system of a backup directory.
pub(super) struct SharedRoom<'a> {
    daemon: &'a Daemon,
    resource: &'a str,
    pools: Vec<String>,
}

impl<'a> SharedRoom<'a> {
    /// Returns `None` if there is no such pool. The directory must exist.
    pub(super) fn find(
        daemon: &'a Daemon,
        resource: &'a str,
        location: &Location,
        report: &dyn Fn(Output),
    ) -> anyhow::Result<Option<Self>> {
        let Location::Directory(directory) = location else { return Ok(None) };
        let all: Vec<ThinDirectory> = daemon.require(resource, &DaemonRequest::ThinDirectories)?;
        let mut pools = Vec::new();
        for ThinDirectory { pool, path } in all {
            match file_system_of(&path) {
                Ok(other) if other == file_system_of(directory).context(location.clone())? => pools.push(pool),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                // A pool that has failed must not stop the backups of other volumes.
                Err(error) => report(Output::Summary(warning!(
                    Cost,
                    "WARNING: cannot check whether this backup takes room from the thin pool {pool}: {error}"
                ))),
            }
        }
        Ok((!pools.is_empty()).then_some(Self { daemon, resource, pools }))
    }

    /// Makes the writes of a backup fail, as on a full file system, before they take what a pool reserves for its clients.
    pub(super) fn limit<'b>(&'b self, backup: Box<dyn NewBackup + 'b>) -> Box<dyn NewBackup + 'b> {
        Box::new(LimitedBackup { backup, room: self, allowed: 0 })
    }

    /// The bytes that may be written before the next call.
    fn allowance(&self) -> io::Result<u64> {
        self.pools.iter().try_fold(STEP_BYTES_MAX, |least, pool| {
            let request = DaemonRequest::Allowance { pool: pool.clone() };
            match self.daemon.require::<u64>(self.resource, &request).map_err(io::Error::other)? {
                0 => Err(io::Error::new(ErrorKind::StorageFull, ReservedForPool { pool: pool.clone() })),
                bytes => Ok(least.min(bytes)),
            }
        })
    }
}

fn file_system_of(directory: &Path) -> io::Result<FileSystemId> {
    directory.metadata()?;
    FileSystemId::of(directory).ok_or_else(|| ErrorKind::NotADirectory.into())
}

struct LimitedBackup<'a> {
    backup: Box<dyn NewBackup + 'a>,
    room: &'a SharedRoom<'a>,
    allowed: u64,
}

impl Write for LimitedBackup<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.allowed == 0 {
            self.allowed = self.room.allowance()?;
        }
        let count = self.backup.write(&bytes[..bytes.len().min(self.allowed as usize)])?;
        self.allowed -= count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.backup.flush()
    }
}

impl NewBackup for LimitedBackup<'_> {
    fn start_file(&mut self, kind: FileKind, bytes_max: u64) -> anyhow::Result<()> {
        self.backup.start_file(kind, bytes_max)
    }

    fn end_file(&mut self, head: &[u8]) -> anyhow::Result<u64> {
        self.backup.end_file(head)
    }

    fn commit(&mut self, manifest: Vec<u8>) -> anyhow::Result<()> {
        self.backup.commit(manifest)
    }
}
