//! Stores the descriptions of a pool's disks, and lists the disks that the pool has.

use std::path::PathBuf;

use shimai_cluster::catalog::{Disk, DiskDescription};
use shimai_pool_disks::{self as pool_disks, FoundDisk};
use shimai_snapshot_chain::Form;

use super::{Backend, PoolError, PoolStorage, failed, lvm, on_backend};

impl PoolStorage {
    /// Stores the description of a finished disk.
    pub(crate) fn describe(&self, description: &DiskDescription) -> Result<(), PoolError> {
        // A merge gives its new logical volume the tags of the old one.
        self.family(&description.disk)?.with_stable_names(|| self.describe_finished(description))
    }

    fn describe_finished(&self, description: &DiskDescription) -> Result<(), PoolError> {
        let disk = &description.disk;
        match self.backend_owning(disk)? {
            Backend::Directory(pool) => {
                let path = pool.finished_file(disk)?.unwrap_or_else(|| pool.file(disk));
                pool_disks::directory::describe(&path, description).map_err(failed("describe", &path))
            }
            Backend::Lvm(pool) => {
                let name = pool.qualified(&lvm::volume_name(disk));
                let Some(volume) = pool.finished_volume(disk)? else { return Err(PoolError::MissingVolume { name }) };
                Ok(pool_disks::lvm::describe(&pool.qualified(&volume.name), &volume.tags, description)?)
            }
        }
    }

    /// Like [`PoolStorage::scan`], but first activates `disk` if it exists, so that its metadata can be read.
    pub(crate) fn scan_with(&self, disk: &Disk) -> Result<Vec<FoundDisk>, PoolError> {
        if !self.is_directory() && self.exists(disk)? {
            self.activate(disk)?;
        }
        self.scan()
    }

    /// The path that the catalog has for a disk of this pool.
    pub(crate) fn image_path(&self, disk: &Disk) -> Result<PathBuf, PoolError> {
        Ok(on_backend!(self.backend_owning(disk)?, pool => pool.path_of(disk, Form::Image)))
    }

    /// Lists the finished disks, including those that the catalog does not have.
    pub(crate) fn scan(&self) -> Result<Vec<FoundDisk>, PoolError> {
        // An unmounted pool must not look empty.
        self.usage()?;
        match self.backend()? {
            Backend::Directory(pool) if !shimai_io::files::exists(&pool.path)? => Ok(Vec::new()),
            Backend::Directory(pool) => pool_disks::directory::scan(&pool.path).map_err(failed("read", &pool.path)),
            Backend::Lvm(pool) => Ok(pool_disks::lvm::scan(pool.group, Some(pool.thin_pool.unwrap_or_default()))?),
        }
    }
}
