//! Detects that another program has truncated, overwritten, removed or replaced an attached store.
//!
//! A truncated file returns no errors for long: the next write past its end makes it grow again, and the part between
//! reads as zeroes. So the size is checked in two places. The resource's thread checks it after reads and before writes
//! that could restore it ([`StoreWatch::check_size`]). Other threads check twice a second, because their calls can block:
//!
//! | Thread | Runs for | Checks |
//! |---|---|---|
//! | `store-watch` (`shared_thread`) | Each file system, and all block devices together | The size and the path, from the inode |
//! | `store-read` (`watched_disk`) | Each disk, while its file changes or is a loop device | The superblock |
//!
//! Invariant: a hung disk delays no other disk's checks. A shared thread does no I/O on a store, and waits for no resource.

mod shared_thread;
mod stores;
#[cfg(test)]
mod tests;
mod watched_disk;

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use shimai_io::block_file::BlockFile;
use shimai_io::store_identity::is_loop_device;
use shimai_replica::store::{Damage, StoreUse};

use self::shared_thread::Registration;
use self::stores::Stores;
use self::watched_disk::WatchedDisk;
use super::backing::OpenStores;
use crate::offline::deleted_files;

/// Where a volume's stores are, which decides how they are watched.
#[derive(Debug)]
pub(crate) struct StoreLocation {
    /// The device numbers of the file systems with its regular files. The calls for a block device never wait for it.
    file_systems: BTreeSet<u64>,
    is_superblock_on_loop_device: bool,
}

impl StoreLocation {
    /// Inspects the stores, which may block.
    pub(crate) fn of(data: &BlockFile, metadata: Option<&BlockFile>) -> Self {
        let files = std::iter::once(data).chain(metadata).filter(|file| !file.is_block_device());
        // No file system has the number 0, so a file that cannot be inspected delays no healthy one.
        let file_system = |file: &BlockFile| nix::sys::stat::fstat(file.descriptor()).map_or(0, |status| status.st_dev);
        Self {
            file_systems: files.map(file_system).collect(),
            is_superblock_on_loop_device: is_loop_device(metadata.unwrap_or(data).path()),
        }
    }
}

/// What a watching thread has found.
#[derive(Debug)]
pub(crate) struct StoreFinding {
    stores: Weak<Stores>,
    found: Found,
}

#[derive(Clone, Debug)]
enum Found {
    /// The damage, and the use that it was judged against.
    Damage(Damage, StoreUse),
    /// The warning about the path has changed.
    Path(Option<String>),
}

/// Watches the stores of one attached volume, until this is dropped.
#[derive(Debug)]
pub(crate) struct StoreWatch {
    /// The threads hold only weak references between checks, so they do not keep the stores locked.
    stores: Arc<Stores>,
    registration: Registration,
    used: Option<StoreUse>,
    damage: Option<Damage>,
    is_damage_taken: bool,
    path_warning: Option<String>,
}

impl Drop for StoreWatch {
    /// The replica has released the stores. Closing one that another program has deleted would free its data.
    fn drop(&mut self) {
        std::iter::once(&self.stores.data).chain(&self.stores.metadata).for_each(deleted_files::save_if_deleted);
    }
}

impl StoreWatch {
    /// `report` must not block. It returns false if the finding must be reported again later.
    pub(crate) fn start(
        opened: &OpenStores,
        report: impl Fn(StoreFinding) -> bool + Send + Sync + 'static,
    ) -> std::io::Result<Self> {
        let stores = Arc::new(Stores { data: opened.data.clone(), metadata: opened.metadata.clone() });
        let StoreLocation { file_systems, is_superblock_on_loop_device } = &opened.location;
        let disk = WatchedDisk::new(Arc::downgrade(&stores), *is_superblock_on_loop_device, Arc::new(report));
        let registration = Registration::new(file_systems, disk)?;
        Ok(Self { stores, registration, used: None, damage: None, is_damage_taken: false, path_warning: None })
    }

    pub(crate) fn set_use(&mut self, used: StoreUse) {
        if self.used.replace(used) != Some(used) {
            self.registration.set_use(used);
        }
    }

    /// Whether a write of data up to this offset would give a truncated file its full size again.
    pub(crate) fn reaches_end(&self, end: u64) -> bool {
        self.used.is_some_and(|used| end >= used.data_bytes)
    }

    /// Checks the size of regular files without blocking.
    pub(crate) fn check_size(&mut self) {
        if let (None, Some(used)) = (&self.damage, self.used) {
            self.damage = self.stores.truncation(used, BlockFile::cached_file_size);
        }
    }

    /// Takes over a finding. Returns a warning about the path if it is new.
    pub(crate) fn on_finding(&mut self, finding: StoreFinding) -> Option<&str> {
        if !finding.stores.ptr_eq(&Arc::downgrade(&self.stores)) {
            return None;
        }
        match finding.found {
            Found::Damage(damage, used) => {
                // If the metadata has moved or the volume has shrunk meanwhile, the next check counts.
                if self.used == Some(used) {
                    self.damage.get_or_insert(damage);
                }
                None
            }
            Found::Path(warning) => {
                self.path_warning = warning;
                self.path_warning()
            }
        }
    }

    pub(crate) fn damage(&self) -> Option<&Damage> {
        self.damage.as_ref()
    }

    /// Returns the detected damage to the backing store, only once, for the replica state machine.
    pub(crate) fn take_damage(&mut self) -> Option<Damage> {
        let damage = self.damage.clone().filter(|_| !self.is_damage_taken)?;
        self.is_damage_taken = true;
        Some(damage)
    }

    pub(crate) fn path_warning(&self) -> Option<&str> {
        self.path_warning.as_deref()
    }
}
