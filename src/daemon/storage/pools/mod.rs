//! Pools: the directories, volume groups and thin pools in which this node allocates the disks of volumes and snapshots.
//!
//! A disk is built under a partial name and renamed when its data and metadata are durable. Both names contain the
//! disk's random id, which is in the cluster log before the disk exists. Every method can therefore be repeated after a
//! crash.
//!
//! Invariants: building never writes to a finished disk. Removal deletes only the two names of the given disk, and
//! reports a missing disk as removed only if the pool is reachable.
//!
//! Not here: which disks should exist. The catalog in the cluster log decides that.

mod copy;
mod descriptions;
mod directory;
mod error;
mod families;
mod limits;
mod lvm;
mod lvm_report;
mod responsiveness;
mod resync_room;
mod risks;
mod room;
mod setup;
mod space;
#[cfg(test)]
mod tests;
pub(crate) mod unlisted;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};

use shimai_checksums::usable_bytes_for;
use shimai_cluster::catalog::{Catalog, DEFAULT_POOL, Disk, DiskId, PoolKind, PoolUsage, Snapshot, is_former_copy};
use shimai_engine::offline::INITIAL_STRIPING;
use shimai_metadata::layout::Striping;
use shimai_model::destruction::Permit;
use shimai_model::units::BLOCK_BYTES;
use shimai_snapshot_chain::{Chain, Need, Release};

use self::directory::DirectoryPool;
pub(crate) use self::directory::check_writable;
pub(crate) use self::error::PoolError;
use self::error::failed;
use self::families::Purpose;
pub(crate) use self::families::from_chain;
pub(crate) use self::limits::PoolLimits;
use self::lvm::LvmPool;
pub(crate) use self::responsiveness::{HungPool, PoolCalls, RESPONSE_TIMEOUT};
pub(crate) use self::resync_room::{limit_resyncs, resync_problem};
pub(crate) use self::risks::{RiskCache, findings, harms, hazards, warnings};
use self::room::WriteBudget;
pub(crate) use self::setup::{SetupAction, SetupRequest, SetupState};
pub(crate) use self::space::DiskSpace;
pub(crate) use self::usage::{UsageCache, UsageCall, local_pools, local_usage, measure, usage_on};

const MIB: u64 = 1 << 20;

/// The used percentage of a thin pool from which it gets no new disks. A full thin pool fails the writes of all volumes.
const THIN_PERCENT_MAX: u8 = 95;

/// The storage of one pool on this node. All methods block.
#[derive(Clone, Debug)]
pub(crate) struct PoolStorage {
    name: String,
    state_dir: PathBuf,
    /// All pools, including this one. Pools can share a file system, and a disk can be copied from another pool.
    kinds: BTreeMap<String, PoolKind>,
    /// The disks of snapshots, and those that wait for their removal. No client writes them, so no space is set aside for them.
    snapshots: BTreeSet<DiskId>,
    limits: PoolLimits,
}

/// The initial data of a new disk.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Contents<'a> {
    /// No data. The disk reads as zeroes if [`PoolUsage::reads_zeroes`] is set.
    Blank,
    /// No data, and in a directory no space either: the caller clones ranges of this disk of the same pool into it.
    ForCloning(&'a Disk),
    /// The first `bytes` of another disk, which may be in any pool or adopted.
    CopyOf { disk: &'a Disk, bytes: u64 },
}

/// [`Contents`] with the source opened.
#[derive(Clone, Copy)]
enum Filling<'a> {
    Blank,
    ForCloning(&'a Disk),
    CopyOf { disk: &'a Disk, chain: &'a Chain },
}

/// The implementation for a pool's kind.
enum Backend<'a> {
    Directory(DirectoryPool<'a>),
    Lvm(LvmPool<'a>),
}

/// Evaluates the same expression for either kind of [`Backend`].
macro_rules! on_backend {
    ($backend:expr, $pool:ident => $call:expr) => {
        match $backend {
            Backend::Directory($pool) => $call,
            Backend::Lvm($pool) => $call,
        }
    };
}
use on_backend;

impl PoolStorage {
    /// Looks up a pool in the catalog. It does not access the storage.
    pub(crate) fn open(state_dir: &Path, catalog: &Catalog, pool: &str) -> Result<Self, PoolError> {
        let kind = catalog.pool_kind(pool).ok_or_else(|| PoolError::Unknown { pool: pool.to_owned() })?;
        Ok(Self::with_kind(state_dir, catalog, pool, kind))
    }

    /// Like [`PoolStorage::open`], for a pool that may not be in the catalog.
    fn with_kind(state_dir: &Path, catalog: &Catalog, pool: &str, kind: PoolKind) -> Self {
        let known = catalog.pools.iter().map(|(name, pool)| (name.clone(), pool.kind.clone()));
        let kinds = known.chain([(DEFAULT_POOL.to_owned(), PoolKind::Default), (pool.to_owned(), kind)]).collect();
        let snapshots = catalog.volumes.values().flat_map(|volume| volume.snapshots.values());
        let discarded = catalog.tombstones.keys().copied().filter(|id| !is_former_copy(catalog, *id));
        let snapshots = snapshots.flat_map(Snapshot::disks).map(|(_, disk)| disk.id).chain(discarded).collect();
        // Disk paths go into the cluster log, so they must not depend on the working directory.
        let state_dir = std::path::absolute(state_dir).unwrap_or_else(|_| state_dir.to_owned());
        Self { name: pool.to_owned(), state_dir, kinds, snapshots, limits: PoolLimits::installed() }
    }

    fn backend(&self) -> Result<Backend<'_>, PoolError> {
        self.backend_of(&self.name)
    }

    fn backend_of<'a>(&'a self, name: &'a str) -> Result<Backend<'a>, PoolError> {
        let directory = |path, is_thin| Ok(Backend::Directory(DirectoryPool { storage: self, name, path, is_thin }));
        match self.kinds.get(name) {
            Some(PoolKind::Default) => directory(directory::default_path(&self.state_dir), false),
            Some(PoolKind::Directory { path }) => directory(path.into(), false),
            Some(PoolKind::ThinDirectory { path }) => directory(path.into(), true),
            Some(PoolKind::Lvm { group }) => Ok(Backend::Lvm(LvmPool { name, group, thin_pool: None })),
            Some(PoolKind::LvmThin { group, pool }) => Ok(Backend::Lvm(LvmPool { name, group, thin_pool: Some(pool) })),
            None => Err(PoolError::Unknown { pool: name.to_owned() }),
        }
    }

    /// Returns the backend, or an error if shimai did not create `disk` in this pool.
    fn backend_owning(&self, disk: &Disk) -> Result<Backend<'_>, PoolError> {
        if disk.pool.as_ref() != Some(&self.name) {
            return Err(PoolError::OtherPool { path: disk.path.clone(), pool: self.name.clone() });
        }
        self.backend()
    }

    /// Whether the pool's disks are files.
    pub(crate) fn is_directory(&self) -> bool {
        matches!(self.backend(), Ok(Backend::Directory(_)))
    }

    /// Whether a new disk with the contents of `source` shares its blocks instead of copying them.
    pub(crate) fn shares_blocks_with(&self, source: &Disk) -> Result<bool, PoolError> {
        let header = || self.family(source)?.header(source.id.0).map_err(from_chain("read", source.path.as_ref()));
        Ok(source.pool.as_ref() == Some(&self.name) && self.usage()?.has_fast_snapshots && header()?.is_none())
    }

    /// Prepares the pool for use on this node.
    pub(crate) fn set_up(&self) -> Result<(), PoolError> {
        match self.backend()? {
            Backend::Directory(pool) => pool.set_up(),
            Backend::Lvm(pool) => pool.usage().map(drop),
        }
    }

    /// Measures the pool's size and free space.
    pub(crate) fn usage(&self) -> Result<PoolUsage, PoolError> {
        on_backend!(self.backend()?, pool => pool.usage())
    }

    /// Like [`PoolStorage::usage`], for monitoring. It leaves a thin pool inactive, because that may be under repair.
    fn passive_usage(&self) -> Result<PoolUsage, PoolError> {
        match self.backend()? {
            Backend::Directory(pool) => pool.usage(),
            Backend::Lvm(pool) => pool.measure(false),
        }
    }

    /// Whether the finished disk exists. Fails if the pool is unreachable.
    pub(crate) fn exists(&self, disk: &Disk) -> Result<bool, PoolError> {
        if disk.pool.is_none() {
            return Path::new(&disk.path).try_exists().map_err(failed("read", Path::new(&disk.path)));
        }
        on_backend!(self.backend_owning(disk)?, pool => pool.exists(disk))
    }

    /// Builds a disk of at least `bytes`, and returns its path. If the finished disk exists, it stays unchanged.
    ///
    /// `progress` receives the number of bytes copied, and cancels the build by returning false. `prepare` receives the
    /// path of the partial disk once that has its contents. A failed build frees the partial disk if it can.
    pub(crate) fn build<E: From<PoolError>>(
        &self,
        disk: &Disk,
        bytes: u64,
        contents: Contents<'_>,
        progress: &dyn Fn(u64) -> bool,
        prepare: &mut dyn FnMut(&Path) -> Result<(), E>,
    ) -> Result<String, E> {
        let backend = self.backend_owning(disk)?;
        if !self.exists(disk)? {
            let chain;
            let contents = match contents {
                Contents::Blank => Filling::Blank,
                Contents::ForCloning(origin) => Filling::ForCloning(origin),
                Contents::CopyOf { disk, bytes } => {
                    chain = self.open_part(disk, bytes).map_err(from_chain("read", disk.path.as_ref()))?;
                    Filling::CopyOf { disk, chain: &chain }
                }
            };
            on_backend!(&backend, pool => {
                pool.remove_partial(disk)?;
                let built = pool.create_partial(disk, bytes, contents, progress).map_err(E::from).and_then(|path| prepare(&path));
                // If this removal fails too, the disk's tombstone repeats it.
                built.inspect_err(|_| drop(pool.remove_partial(disk)))?;
                pool.finish(disk)?;
            });
        }
        Ok(on_backend!(&backend, pool => pool.finished_path(disk))?)
    }

    /// Makes the range after the `contents` of a partial disk read as zeroes, so that it is equal on all nodes.
    pub(crate) fn zero_rest(
        &self,
        partial: &Path,
        contents: Contents<'_>,
        rest: Range<u64>,
        progress: &dyn Fn(u64) -> bool,
    ) -> Result<(), PoolError> {
        if rest.is_empty() || self.is_directory() {
            return Ok(());
        }
        let end = match contents {
            _ if !self.usage()?.reads_zeroes => rest.end,
            // A thin snapshot has all of its source, with the metadata at the end.
            Contents::CopyOf { disk, .. } if self.shares_blocks_with(disk)? => {
                let source = Path::new(&disk.path);
                File::open(source).and_then(|mut file| file.seek(SeekFrom::End(0))).map_err(failed("read", source))?
            }
            Contents::Blank | Contents::ForCloning(_) | Contents::CopyOf { .. } => return Ok(()),
        };
        copy::zero(partial, rest.start..end.min(rest.end), WriteBudget::new(&self.name, &|| self.usage()), progress)
    }

    /// Takes an immediate snapshot of the disk `of`, and returns its path. The pool must have fast snapshots. Call
    /// [`PoolStorage::activate`] before opening the snapshot. In a directory, writes to `of` can wait for seconds.
    pub(crate) fn snapshot(&self, of: &Disk, new: &Disk) -> Result<String, PoolError> {
        self.backend_owning(of)?;
        on_backend!(self.backend_owning(new)?, pool => pool.snapshot(of, new))
    }

    /// Fails if this pool is thin, has the disk `old`, and cannot take its data a second time.
    pub(crate) fn check_room_beside(&self, old: &Disk) -> Result<(), PoolError> {
        let is_shared =
            old.pool.as_ref() == Some(&self.name) && self.kinds.get(&self.name).is_some_and(|it| it.is_thin());
        if is_shared
            && let Some(needed) = on_backend!(self.backend_owning(old)?, pool => pool.allocated_bytes(old))
            && self.usage()?.bulk_room().is_some_and(|room| room < needed)
        {
            return Err(PoolError::NoRoomBesideOldDisk { name: self.name.clone() });
        }
        Ok(())
    }

    /// Grows a disk to at least `bytes`.
    pub(crate) fn extend(&self, disk: &Disk, bytes: u64) -> Result<(), PoolError> {
        on_backend!(self.backend_owning(disk)?, pool => pool.extend(disk, bytes))
    }

    /// Prepares a disk in any pool for use: activates a logical volume, or restores the reservation of a file.
    pub(crate) fn activate(&self, disk: &Disk) -> Result<(), PoolError> {
        match disk.pool.as_deref().map(|pool| self.backend_of(pool)).transpose()? {
            Some(Backend::Lvm(pool)) => pool.activate(disk),
            Some(Backend::Directory(pool)) => {
                if let Err(error) = pool.restore_reservation(disk) {
                    tracing::warn!("cannot reserve the space of {}: {error}", disk.path);
                }
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Deletes a disk, whether finished or partial. The layers that read it first get its blocks, unless `need` makes it wait.
    pub(crate) fn remove(&self, permit: &Permit<Disk>, need: &dyn Fn(DiskId) -> Need) -> Result<Release, PoolError> {
        let disk = permit.target();
        let backend = self.backend_owning(disk)?;
        let release = match self.may_have_layers() {
            true => self.family_for(disk, Purpose::Merge)?.release(disk.id.0, &|id| need(DiskId(id))),
            false => Ok(Release::Free),
        };
        let release = release.map_err(|error| PoolError::of_merge(disk, error))?;
        if release == Release::Free {
            on_backend!(backend, pool => pool.remove(permit))?;
        }
        Ok(release)
    }
}

/// The size of a disk for `size` bytes of data: that, any checksum table, and internal v09 metadata for four peers.
pub(crate) fn disk_bytes(size: u64, has_table: bool) -> u64 {
    with_metadata(with_table(size, has_table), INITIAL_STRIPING)
}

/// Like [`disk_bytes`], for an adopted disk with external metadata or with the activity log of `create-md`.
pub(crate) fn adopted_disk_bytes(disk: &Disk, size: u64, has_table: bool) -> u64 {
    let usable = with_table(size, has_table);
    if disk.meta_disk.is_some() { usable } else { with_metadata(usable, Striping::default()) }
}

/// Like [`disk_bytes`], for a copied part of a snapshot. In place of the metadata, it has one block for the table's anchor.
pub(crate) fn part_bytes(size: u64, has_table: bool) -> u64 {
    (with_table(size, has_table) + if has_table { BLOCK_BYTES } else { 0 }).next_multiple_of(MIB)
}

fn with_table(size: u64, has_table: bool) -> u64 {
    if has_table { usable_bytes_for(size) } else { size }
}

fn with_metadata(size: u64, log: Striping) -> u64 {
    // Four bitmaps take 1/8192 of the whole disk, themselves included. 32 KiB are for the superblock and for rounding.
    (size + size.div_ceil(8191) + u64::from(log.ring_blocks()) * 4096 + (32 << 10)).next_multiple_of(MIB)
}

/// The size to which a disk of `current` bytes is extended so that it has `wanted` bytes. `None` if it has them.
///
/// The metadata and a checksum table can move to the new end only if they do not overlap their old places, so a disk grows
/// by at least their size.
pub(crate) fn extended_bytes(current: u64, wanted: u64) -> Option<u64> {
    (current < wanted).then(|| wanted.max(current + (disk_bytes(wanted, true) - wanted)).next_multiple_of(MIB))
}

/// The volume's name as part of a disk's name, with a hyphen for each character that `is_allowed` rejects.
fn volume_label(disk: &Disk, is_allowed: impl Fn(char) -> bool) -> String {
    disk.file_label()
        .chars()
        .take(32)
        .map(|it| if it.is_ascii_alphanumeric() || is_allowed(it) { it } else { '-' })
        .collect()
}

fn check_room(pool: &str, free: u64, needed: u64) -> Result<(), PoolError> {
    if needed > free {
        return Err(PoolError::NoRoom { pool: pool.to_owned(), free, needed });
    }
    Ok(())
}
