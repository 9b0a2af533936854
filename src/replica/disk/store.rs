//! What the engine reports about a volume's backing stores besides the results of disk operations.
//!
//! A machine that gets no [`StoreEvent::Opened`], as in the simulator, checks neither owner nor contents.
//!
//! Not here: the owner check (`disk_owner`) and the protection of a volume's contents (`contents`).

use super::contents::Contents;
pub(crate) use super::owner::ExpectedOwner;
use super::owner::Ownership;
use crate::metadata::METADATA_BLOCK_BYTES;
use crate::metadata::flags::DeviceFlags;
use crate::metadata::layout::Placement;
use crate::model::ids::CommandId;
use crate::model::time::Instant;
use crate::model::units::SECTOR_BYTES;
use crate::replica::Resource;
use crate::replica::action::{Action, LogLevel};
use crate::replica::index::VolumeIndex;
use crate::replica::volume::Volume;

/// An event about a volume's backing stores.
#[derive(Debug)]
pub(crate) enum StoreEvent {
    /// The stores are open, and `Command::Attach` follows.
    Opened(Box<OpenedStore>),
    /// Another program has truncated or overwritten a store.
    Damaged(Damage),
    /// The `Command::Resize` with this id, which follows, was given with `--force`.
    ResizeForced(CommandId),
}

/// What the engine found when it opened the stores.
#[derive(Debug)]
pub(crate) struct OpenedStore {
    pub(crate) expected: ExpectedOwner,
    /// The first `HEAD_BYTES` of the data; `None` if they cannot be read.
    pub(crate) head: Option<Vec<u8>>,
    /// A completed write to the data store may exist only in memory until it is flushed.
    pub(crate) data_needs_flushes: bool,
    /// The same for an external metadata store.
    pub(crate) metadata_needs_flushes: bool,
}

/// Describes a store that has lost contents while it was attached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    /// The cause, with the path.
    pub(crate) reason: String,
    /// The metadata is on another store, which is intact.
    pub(crate) metadata_is_intact: bool,
}

/// The parts of its stores that an attached volume uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreUse {
    /// The least size of the data store, including internal metadata.
    pub(crate) data_bytes: u64,
    /// The least size of the store with the metadata.
    pub(crate) metadata_bytes: u64,
    /// The offset of the superblock in that store.
    pub(crate) superblock: u64,
}

/// The state that belongs to the stores that were opened last.
#[derive(Debug, Default)]
pub(in crate::replica) struct Store {
    pub(in crate::replica) ownership: Option<Ownership>,
    pub(in crate::replica) contents: Contents,
    data_needs_flushes: bool,
    metadata_needs_flushes: bool,
    /// The disk has failed, and its superblock must record the loss of data before it is released.
    records_damage: bool,
}

impl Volume {
    /// Whether the peer's writes are flushed at the end of an epoch. `disk-flushes no` declares the device's cache
    /// non-volatile; it says nothing about the page cache or a file system's journal.
    pub(in crate::replica) fn flushes_data(&self) -> bool {
        self.settings.disk_flushes || self.store.data_needs_flushes
    }

    /// Whether metadata writes are flushed. Their preflush covers the data store too.
    pub(in crate::replica) fn flushes_metadata(&self) -> bool {
        self.settings.md_flushes || self.store.data_needs_flushes || self.store.metadata_needs_flushes
    }
}

impl Resource {
    /// The entry point for a [`StoreEvent`]; otherwise like [`Resource::handle`].
    pub(crate) fn handle_store(&mut self, now: Instant, volume: usize, event: StoreEvent, actions: &mut Vec<Action>) {
        let volume = VolumeIndex(volume);
        self.out.now = now;
        std::mem::swap(&mut self.out.actions, actions);
        match event {
            StoreEvent::Opened(opened) => self.on_store_opened(volume, *opened),
            StoreEvent::Damaged(damage) => self.on_store_damaged(volume, &damage),
            StoreEvent::ResizeForced(id) => self.volumes[volume].store.contents.forced_resize = Some(id),
        }
        self.settle();
        std::mem::swap(&mut self.out.actions, actions);
    }

    /// The parts of its stores that the volume uses; `None` without a disk. Every change is followed by a metadata write.
    pub(crate) fn store_use(&self, volume: usize) -> Option<StoreUse> {
        let volume = VolumeIndex(volume);
        let disk = self.volumes[volume].disk.as_ref()?;
        let (layout, sectors) = (&disk.layout, disk.superblock.effective_size_sectors);
        let (data_bytes, metadata_bytes) = match layout.placement {
            Placement::Internal => {
                let end = layout.superblock + METADATA_BLOCK_BYTES as u64;
                (end, end)
            }
            Placement::FlexibleExternal | Placement::Indexed(_) => {
                (sectors * SECTOR_BYTES, layout.bitmap + layout.bitmap_words_bytes_for(sectors))
            }
        };
        Some(StoreUse { data_bytes, metadata_bytes, superblock: layout.superblock })
    }

    fn on_store_opened(&mut self, volume: VolumeIndex, opened: OpenedStore) {
        let OpenedStore { expected, head, data_needs_flushes, metadata_needs_flushes } = opened;
        self.volumes[volume].store = Store {
            ownership: Some(Ownership::new(expected)),
            contents: Contents::new(head),
            data_needs_flushes,
            metadata_needs_flushes,
            records_damage: false,
        };
    }

    /// Fails the disk whatever `on-io-error` says: a truncated file that grows again reads as zeroes without an error.
    fn on_store_damaged(&mut self, volume: VolumeIndex, damage: &Damage) {
        let number = self.volumes[volume].settings.number;
        self.log(LogLevel::Error, format!("volume {number}: {}", damage.reason));
        if damage.metadata_is_intact {
            // Otherwise the disk could be attached again as consistent once the file has its old length.
            self.peers.indices().for_each(|peer| self.need_full_sync(volume, peer));
            let state = &mut self.volumes[volume];
            if let Some(disk) = state.disk.as_mut() {
                disk.superblock.flags.remove(DeviceFlags::CONSISTENT);
                disk.superblock.flags.remove(DeviceFlags::WAS_UP_TO_DATE);
                disk.writer.superblock_changed();
                state.store.records_damage = true;
            }
        }
        self.fail_disk_with_lost_writes(volume);
    }

    /// Begins the next write of a failed disk that must record its damage. True if it cannot be released yet.
    pub(in crate::replica) fn release_waits_for_damage_record(&mut self, volume: VolumeIndex) -> bool {
        let state = &self.volumes[volume];
        if !state.store.records_damage || state.disk.is_none() {
            return false;
        }
        self.settle_disk(volume);
        self.volumes[volume].in_flight > 0 || self.volumes[volume].disk.is_none()
    }
}
