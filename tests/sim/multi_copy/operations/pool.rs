//! The disks of a node. The one that its replica uses is the host's `storage`, where faults and the other invariants reach it.

use std::collections::BTreeMap;

use shimai_cluster::catalog::{DiskId, StoppedDisk, Volume};
use shimai_metadata::bitmap_page::decode_page;
use shimai_metadata::layout::Format;
use shimai_metadata::superblock::DeviceFlags;

use crate::contents::{BLOCK, SECTOR};
use crate::multi_copy::disks::Storage;
use crate::multi_copy::ledger::{Stamp, stamped};
use crate::multi_copy::profile::{Metadata, Profile};
use crate::multi_copy::simulation::{HostId, NAMES, Simulation};

#[derive(Default)]
pub(in crate::multi_copy) struct Pool {
    /// The id of the disk that is the host's `storage`.
    pub(super) selected: Option<DiskId>,
    pub(super) others: BTreeMap<DiskId, Storage>,
    /// The id of the volume for which the replica was started. Each volume has its own port.
    pub(in crate::multi_copy) volume: Option<u64>,
    /// The size of that volume in the replica's settings, or 0 without a catalog.
    pub(in crate::multi_copy) size: u64,
}

/// What a new disk holds.
#[derive(Default)]
pub(super) struct NewDisk {
    pub(super) size: u64,
    /// `None` for a disk that a resync fills.
    pub(super) generation: Option<u64>,
    pub(super) stamps: Vec<Stamp>,
    pub(super) is_multi_copy: bool,
}

impl Simulation {
    /// A disk of any volume.
    pub(super) fn disk(&self, host: HostId, id: DiskId) -> Option<&Storage> {
        let state = &self.hosts[host];
        let own = if state.pool.selected == Some(id) { Some(&state.storage) } else { state.pool.others.get(&id) };
        own.or_else(|| self.unselected.as_ref()?.disk(host, id))
    }

    /// Builds a disk unless it exists, and returns its path.
    pub(super) fn build_disk(&mut self, host: HostId, id: DiskId, new: &NewDisk) -> String {
        if self.disk(host, id).is_none() {
            let metadata =
                vec![Metadata { format: Format::V09, slots: if new.is_multi_copy { 4 } else { 1 } }; host + 1];
            let profile = Profile { data_bytes: new.size, metadata, ..self.profile.clone() };
            let mut storage = Storage::new(&profile, host, new.generation);
            for (cell, stamp) in new.stamps.iter().enumerate().filter(|(_, stamp)| **stamp > 0) {
                storage.devices[0].prepare(profile.sector_of(cell) * SECTOR, &stamped(*stamp, 1));
                storage.stamps[0][cell] = *stamp;
            }
            self.hosts[host].pool.others.insert(id, storage);
        }
        format!("/pool/{id}")
    }

    pub(super) fn extend_disk(&mut self, host: HostId, id: DiskId, size: u64) {
        let state = &mut self.hosts[host];
        let storage =
            if state.pool.selected == Some(id) { Some(&mut state.storage) } else { state.pool.others.get_mut(&id) };
        storage.into_iter().for_each(|it| it.devices[0].bytes = it.devices[0].bytes.max(size));
    }

    pub(super) fn remove_disk(&mut self, host: HostId, id: DiskId) {
        let pool = &mut self.hosts[host].pool;
        pool.selected.take_if(|selected| *selected == id);
        pool.others.remove(&id);
    }

    /// Makes the copy of a host without a replica its `storage`, if that disk is built.
    pub(super) fn select_disk(&mut self, host: HostId, volume: &Volume) {
        let state = &mut self.hosts[host];
        let copy = volume.copies.get(NAMES[host]).filter(|_| state.replica.is_none());
        let Some((id, storage)) = copy.and_then(|it| state.pool.others.remove_entry(&it.disk.id)) else { return };
        state.pool.others.extend(state.pool.selected.replace(id).map(|old| (old, state.storage.clone())));
        (state.excuses, state.device) = Default::default();
        self.replace_disks(host, storage);
    }

    /// Reads the metadata of a stopped copy, like `read_stopped_disk`.
    pub(super) fn inspect_disk(&self, host: HostId) -> Result<StoppedDisk, String> {
        let storage = &self.hosts[host].storage;
        let device = &storage.devices[storage.metadata_device(0)];
        let layout = &storage.layouts[0];
        let superblock = crate::crash_image::superblock(&device.view, layout, device.bytes)?;
        // The bitmap of so small a volume has one page.
        let mut slots = vec![vec![0; layout.slot_words(BLOCK * SECTOR)]; layout.max_peers as usize];
        decode_page(0, &device.view.read(layout.bitmap_page_offset(0) / SECTOR, BLOCK), &mut slots);
        let owned = superblock.peers.iter().filter_map(|peer| slots.get(peer.bitmap_index? as usize));
        let has = |flag| superblock.flags.contains(flag);
        let has_crashed = has(DeviceFlags::PRIMARY_IND) || has(DeviceFlags::CRASHED_PRIMARY);
        let is_clean = has(DeviceFlags::CONSISTENT) && !has_crashed && owned.flatten().all(|word| *word == 0);
        Ok(StoppedDisk { generation: superblock.generations.current.masked(), is_clean })
    }
}
