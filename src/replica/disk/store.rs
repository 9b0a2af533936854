//! What the engine reports about a volume's backing stores besides the results of disk operations.
//!
//! A machine that gets no [`StoreEvent::Opened`], as in the simulator, checks neither owner nor contents.
//!
//! Not here: the owner check (`owner`) and the protection of a volume's contents (`contents`).

use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::flags::DeviceFlags;
use shimai_metadata::layout::Placement;
use shimai_model::units::SECTOR_BYTES;

use super::attached::Disk;
use super::contents::Contents;
use super::io::LocalDisk;
pub use super::owner::ExpectedOwner;
use super::owner::Ownership;
use crate::settings::VolumeSettings;

/// An event about a volume's backing stores.
#[derive(Debug)]
pub enum StoreEvent {
    /// The stores are open, and `Command::Attach` follows.
    Opened(Box<OpenedStore>),
    /// Another program has truncated or overwritten a store.
    Damaged(Damage),
}

/// What the engine found when it opened the stores.
#[derive(Debug)]
pub struct OpenedStore {
    pub expected: ExpectedOwner,
    /// The first `HEAD_BYTES` of the data; `None` if they cannot be read.
    pub head: Option<Vec<u8>>,
    /// A completed write to the data store may exist only in memory until it is flushed.
    pub data_needs_flushes: bool,
    /// A completed write to the external metadata store may exist only in memory until it is flushed.
    pub metadata_needs_flushes: bool,
    /// The data is read through the page cache.
    pub is_cached: bool,
}

/// Describes a store that has lost contents while it was attached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The cause of the damage, including the store's path.
    pub reason: String,
    /// The metadata is on another store, which is intact.
    pub metadata_is_intact: bool,
}

/// The parts of its stores that an attached volume uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreUse {
    /// The least size of the data store, including internal metadata.
    pub data_bytes: u64,
    /// The least size of the store with the metadata.
    pub metadata_bytes: u64,
    /// The offset of the superblock in that store.
    pub superblock: u64,
}

/// The state that belongs to the stores that were opened last.
#[derive(Debug, Default)]
pub(crate) struct Store {
    pub(super) ownership: Option<Ownership>,
    pub(super) contents: Contents,
    data_needs_flushes: bool,
    metadata_needs_flushes: bool,
    /// The data is read through the page cache.
    pub(crate) is_cached: bool,
    /// The disk has failed, and its superblock must record the loss of data before it is released.
    records_damage: bool,
}

impl Store {
    pub(crate) fn new(opened: OpenedStore) -> Self {
        let OpenedStore { expected, head, data_needs_flushes, metadata_needs_flushes, is_cached } = opened;
        Self {
            ownership: Some(Ownership::new(expected)),
            contents: Contents::new(head),
            data_needs_flushes,
            metadata_needs_flushes,
            is_cached,
            records_damage: false,
        }
    }

    /// Whether the peer's writes are flushed at the end of an epoch. `disk-flushes no` declares the device's cache
    /// non-volatile; it says nothing about the page cache or a file system's journal.
    pub(crate) fn flushes_data(&self, settings: &VolumeSettings) -> bool {
        settings.disk_flushes || self.data_needs_flushes
    }

    /// Whether metadata writes are flushed. Their preflush covers the data store too.
    pub(super) fn flushes_metadata(&self, settings: &VolumeSettings) -> bool {
        settings.md_flushes || self.data_needs_flushes || self.metadata_needs_flushes
    }

    /// True if the failed disk must write its superblock before it is released.
    pub(crate) fn records_damage(&self) -> bool {
        self.records_damage
    }
}

impl Disk {
    /// The parts of its stores that this disk uses.
    pub(crate) fn store_use(&self) -> StoreUse {
        let layout = &self.layout;
        let sectors = self.superblock.effective_size_sectors;
        let (data_bytes, metadata_bytes) = match layout.placement {
            Placement::Internal => {
                let end = layout.superblock + METADATA_BLOCK_BYTES as u64;
                (end, end)
            }
            Placement::FlexibleExternal | Placement::Indexed(_) => {
                (sectors * SECTOR_BYTES, layout.bitmap + layout.bitmap_words_bytes_for(sectors))
            }
        };
        StoreUse { data_bytes, metadata_bytes, superblock: layout.superblock }
    }
}

impl LocalDisk<'_> {
    /// Marks the data as inconsistent in the superblock. Otherwise a truncated disk could be attached again as
    /// consistent once the file has its old length.
    pub(crate) fn record_damage(&mut self) {
        if let Some(disk) = self.attached {
            disk.superblock.flags.remove(DeviceFlags::CONSISTENT);
            disk.superblock.flags.remove(DeviceFlags::WAS_UP_TO_DATE);
            disk.writer.superblock_changed();
            self.store.records_damage = true;
        }
    }
}
