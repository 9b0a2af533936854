//! Detects that another program has truncated, overwritten, removed or replaced an attached store.
//!
//! A truncated file returns no errors for long: the next write past its end makes it grow again, and the part between
//! reads as zeroes. So the size is checked in two places. The resource's thread checks it after reads and before writes
//! that could restore it ([`StoreWatch::check_size`]). A thread for each disk checks it twice a second, together with the
//! superblock and the path, because those calls can block.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_control::split_brain::size;
use shimai_io::block_file::BlockFile;
use shimai_io::buffer::BufferPool;
use shimai_io::store_identity::is_loop_device;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::superblock::UnverifiedSuperblock;
use shimai_replica::store::{Damage, StoreUse};

use super::backing::OpenStores;

/// Short enough to fail a damaged disk within two seconds on a busy machine.
const INTERVAL: Duration = Duration::from_millis(500);

/// How often the superblock is read after its file was last changed. Timestamps are coarse, so once is not enough; after
/// that an idle disk is left alone.
const READS_AFTER_CHANGE: u32 = 2;

#[derive(Debug)]
struct Stores {
    data: BlockFile,
    metadata: Option<BlockFile>,
}

/// What the watching thread has found.
#[derive(Debug)]
pub(crate) struct StoreFinding {
    stores: Weak<Stores>,
    /// The use that `damage` was judged against.
    used: StoreUse,
    damage: Option<Damage>,
    path_warning: Option<String>,
}

/// Watches the stores of one attached volume. The thread ends when this is dropped.
#[derive(Debug)]
pub(crate) struct StoreWatch {
    /// The thread holds only a weak reference between checks, so it does not keep the stores locked.
    stores: Arc<Stores>,
    updates: mpsc::Sender<StoreUse>,
    used: Option<StoreUse>,
    damage: Option<Damage>,
    is_damage_taken: bool,
    path_warning: Option<String>,
}

impl StoreWatch {
    pub(crate) fn start(opened: &OpenStores, report: impl Fn(StoreFinding) + Send + 'static) -> std::io::Result<Self> {
        let stores = Arc::new(Stores { data: opened.data.clone(), metadata: opened.metadata.clone() });
        let (updates, receiver) = mpsc::channel();
        let weak = Arc::downgrade(&stores);
        std::thread::Builder::new().name("store-watch".to_owned()).spawn(move || run(&weak, &receiver, report))?;
        Ok(Self { stores, updates, used: None, damage: None, is_damage_taken: false, path_warning: None })
    }

    pub(crate) fn set_use(&mut self, used: StoreUse) {
        if self.used.replace(used) != Some(used) {
            // The thread ends only after the sender is dropped.
            let _ = self.updates.send(used);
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
        // If the metadata has moved or the volume has shrunk meanwhile, the next check counts.
        if self.damage.is_none() && self.used == Some(finding.used) {
            self.damage = finding.damage;
        }
        let is_new = self.path_warning != finding.path_warning;
        self.path_warning = finding.path_warning;
        self.path_warning().filter(|_| is_new)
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

impl Stores {
    fn with_superblock(&self) -> &BlockFile {
        self.metadata.as_ref().unwrap_or(&self.data)
    }

    fn truncation(&self, used: StoreUse, size_of: impl Fn(&BlockFile) -> Option<u64>) -> Option<Damage> {
        let check = |file: &BlockFile, needed: u64, metadata_is_intact| {
            let bytes = size_of(file).filter(|bytes| *bytes < needed)?;
            let path = file.path().display();
            let reason =
                format!("{path} was truncated while in use: it has {}, and needs {}", size(bytes), size(needed));
            Some(Damage { reason, metadata_is_intact })
        };
        let of_metadata = self.metadata.as_ref().and_then(|file| check(file, used.metadata_bytes, false));
        of_metadata.or_else(|| check(&self.data, used.data_bytes, self.metadata.is_some()))
    }

    /// Finds a file that was truncated and has its old size again, or lies below a loop device. Such a device keeps its
    /// size, and fails reads past the end of its file. Read errors of a regular file are left to the data path.
    fn lost_superblock(&self, used: StoreUse) -> Option<Damage> {
        let file = self.with_superblock();
        let mut block = BufferPool::with_limit(0).take(METADATA_BLOCK_BYTES);
        let gone =
            format!("{} was truncated or overwritten while in use: its superblock is gone", file.path().display());
        let reason = match file.read_at(&mut block, used.superblock) {
            Ok(()) if !UnverifiedSuperblock::is_metadata(&block) => gone,
            Err(error) if file.is_block_device() => format!("{gone}: {error}"),
            _ => return None,
        };
        Some(Damage { reason, metadata_is_intact: false })
    }

    fn path_warning(&self) -> Option<String> {
        std::iter::once(&self.data).chain(&self.metadata).filter(|file| !file.is_block_device()).find_map(|file| {
            let (open, path) = (nix::sys::stat::fstat(file.descriptor()).ok()?, file.path().display());
            match fs::metadata(file.path()) {
                Ok(named) if (named.dev(), named.ino()) == (open.st_dev, open.st_ino) => None,
                Ok(_) => Some(format!("{path} was replaced by another file while in use")),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                    Some(format!("{path} was removed or renamed while in use"))
                }
                Err(_) => None,
            }
        })
    }
}

/// The watching thread. Checks begin with the first update, when the machine has found the superblock.
fn run(weak: &Weak<Stores>, updates: &mpsc::Receiver<StoreUse>, report: impl Fn(StoreFinding)) {
    let Ok(mut used) = updates.recv() else { return };
    // The first update proves that the files have valid metadata, and were not named by mistake.
    if let Some(stores) = weak.upgrade() {
        std::iter::once(&stores.data).chain(&stores.metadata).for_each(BlockFile::deny_other_readers);
    }
    let (mut last_change, mut reads_left, mut last_warning, mut is_loop) = (None, 0_u32, None, None);
    loop {
        match updates.recv_timeout(INTERVAL) {
            Ok(update) => used = update,
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                let Some(stores) = weak.upgrade() else { return };
                let file = stores.with_superblock();
                let change = nix::sys::stat::fstat(file.descriptor()).ok().map(|it| (it.st_ctime, it.st_ctime_nsec));
                let has_changed = std::mem::replace(&mut last_change, change) != change && !file.is_block_device();
                // A loop device does not notice that its file was truncated.
                let is_due = has_changed || *is_loop.get_or_insert_with(|| is_loop_device(file.path()));
                reads_left = if is_due { READS_AFTER_CHANGE } else { reads_left.saturating_sub(1) };
                // An unplugged device reports size 0 but keeps its data. Marked as truncated, it would be overwritten when it
                // returns, so its failure is left to the data path.
                let size_of =
                    |file: &BlockFile| file.measure_size().ok().filter(|it| *it > 0 || !file.is_block_device());
                let damage = stores
                    .truncation(used, size_of)
                    .or_else(|| (reads_left > 0).then(|| stores.lost_superblock(used))?);
                let path_warning = stores.path_warning();
                drop(stores);
                if damage.is_some() || path_warning != last_warning {
                    last_warning.clone_from(&path_warning);
                    report(StoreFinding { stores: weak.clone(), used, damage, path_warning });
                }
            }
        }
    }
}
