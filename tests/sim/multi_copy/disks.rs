//! The backing devices of a host, and the simulation of the engine's disk I/O.

use bytes::Bytes;
use shimai_metadata::activity_record::{ActivityRecord, initialised_block};
use shimai_metadata::layout::{Format, Layout, Placement, Striping};
use shimai_metadata::superblock::{DeviceFlags, Superblock};
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::{NodeId, Ticket};
use shimai_model::state::Role;
use shimai_replica::action::{Area, DiskOperation};
use shimai_replica::event::{DeviceFacts, Event, RememberedSizes};

use super::lasting::SLOW_OPERATION;
use super::ledger::{Stamp, stamp_in};
use super::profile::{GROWTH_BYTES, Metadata, Origin, Profile};
use super::serial_steps::StepDelays;
use super::simulation::{HostId, NAMES, Scheduled, Simulation};
use crate::contents::SECTOR;
use crate::disk::{Disk, Span, span_of};
use crate::rng::{Rng, mix};

const METADATA_DEVICE_BYTES: u64 = 128 << 10;

/// The generation of disks that were built equal.
pub(super) fn base_generation(profile: &Profile) -> u64 {
    mix(profile.seed) & !1 | 16
}

/// The disks of one host.
#[derive(Clone, Debug, Default)]
pub(super) struct Storage {
    /// One device for the data of each volume; then one for the metadata of each, if that is external.
    pub(super) devices: Vec<Disk>,
    /// The layout of each volume's metadata when it was created.
    pub(super) layouts: Vec<Layout>,
    pub(super) remembered: Vec<Option<RememberedSizes>>,
    /// By volume and cell: the stamp that a read of the device returns.
    pub(super) stamps: Vec<Vec<Stamp>>,
    pub(super) has_grown: bool,
    pub(super) stalled_until: u64,
    pub(super) slow_until: u64,
    pub(super) step_delays: StepDelays,
    /// The number of I/O errors still to inject.
    pub(super) errors_left: u32,
    pub(super) fails_next_flush: bool,
}

impl Storage {
    /// Creates the disks that a host has when the run begins.
    pub(super) fn initial(profile: &Profile, host: HostId) -> Self {
        let is_seeded = profile.origin != Origin::Blank;
        Self::new(profile, host, is_seeded.then(|| base_generation(profile)))
    }

    /// Creates zeroed disks. Without a generation, their metadata is as `create-md` leaves it.
    pub(super) fn new(profile: &Profile, host: HostId, generation: Option<u64>) -> Self {
        let Metadata { format, slots } = profile.metadata[host];
        let compute = |placement, bytes| {
            Layout::compute(format, placement, bytes, slots, Striping::default()).expect("the device is large enough")
        };
        let data_sectors = profile.data_bytes / SECTOR;
        let has_room = |bytes: &u64| profile.checksums.is_none_or(|it| it.data_bytes(*bytes) >= profile.data_bytes);
        let usable_bytes = (profile.data_bytes..).step_by(4096).find(has_room).expect("some size has room");
        let (layout, data_bytes) = if profile.has_external_metadata {
            (compute(Placement::FlexibleExternal, METADATA_DEVICE_BYTES), usable_bytes)
        } else {
            let sizes = (1..).map(|pages| usable_bytes + pages * 4096);
            let mut layouts = sizes.map(|bytes| (compute(Placement::Internal, bytes), bytes));
            layouts.find(|(layout, _)| layout.usable_sectors >= usable_bytes / SECTOR).expect("some size has room")
        };
        let mut superblock = Superblock::fresh(&layout);
        if profile.checksums.is_some() {
            // A blank disk needs the size too, or the volume would leave no room for a table.
            superblock.effective_size_sectors = data_sectors;
        }
        if let Some(generation) = generation {
            superblock.generations.current = GenerationId(generation);
            superblock.flags = DeviceFlags::CONSISTENT | DeviceFlags::WAS_UP_TO_DATE | DeviceFlags::AL_CLEAN;
            superblock.effective_size_sectors = data_sectors;
            if format == Format::V09 && profile.origin == Origin::Pair && host < 2 {
                superblock.node_id = NodeId::new(host as u8);
                superblock.peers[1 - host].bitmap_index = Some(0);
            }
        }
        let volumes = profile.volumes;
        let mut storage = Self {
            devices: vec![Disk::new(data_bytes); volumes],
            layouts: vec![layout; volumes],
            remembered: vec![None; volumes],
            stamps: vec![vec![0; 2 * profile.blocks.len()]; volumes],
            ..Self::default()
        };
        if profile.has_external_metadata {
            storage.devices.resize(2 * volumes, Disk::new(METADATA_DEVICE_BYTES));
        }
        let mut block = superblock.encode();
        if let Some(checksums) = profile.checksums.filter(|_| generation.is_some()) {
            storage.devices[..volumes]
                .iter_mut()
                .for_each(|disk| checksums.format(host, disk, usable_bytes, &mut block));
        }
        let [superblock, log_block] = [block, initialised_block()].map(|it| Bytes::copy_from_slice(&it));
        for volume in 0..volumes {
            let device = storage.metadata_device(volume);
            storage.devices[device].prepare(layout.superblock, &superblock);
            for number in 0..layout.striping.ring_blocks() {
                storage.devices[device].prepare(layout.activity_log_block_offset(number), &log_block);
            }
        }
        storage
    }

    pub(super) fn metadata_device(&self, volume: usize) -> usize {
        self.devices.len() - self.layouts.len() + volume
    }

    pub(super) fn is_idle(&self, volume: usize) -> bool {
        self.devices[volume].is_idle() && self.devices[self.metadata_device(volume)].is_idle()
    }

    /// True if a volume's devices work and no I/O holds their lock.
    pub(super) fn is_available(&self, volume: usize) -> bool {
        self.is_idle(volume) && !self.devices[volume].dead
    }

    pub(super) fn facts(&self, volume: usize) -> DeviceFacts {
        DeviceFacts {
            data_bytes: self.devices[volume].bytes,
            metadata_bytes: self.devices[self.metadata_device(volume)].bytes,
            max_io_bytes: 1 << 20,
            discard_zeroes: true,
            remembered: self.remembered[volume],
        }
    }

    /// The generation in the first volume's superblock, which must not have moved.
    pub(super) fn generation(&self) -> Result<GenerationId, String> {
        let device = &self.devices[self.metadata_device(0)];
        crate::crash_image::superblock(&device.view, &self.layouts[0], device.bytes).map(|it| it.generations.current)
    }

    /// Grows the first volume's device, unless it has grown already. The added space holds bytes that no other host has.
    pub(super) fn grow(&mut self, host: HostId) {
        if !std::mem::replace(&mut self.has_grown, true) {
            let device = &mut self.devices[0];
            self.remembered[0].get_or_insert(RememberedSizes::only(device.bytes));
            device.prepare(device.bytes, &Bytes::from(vec![0xa0 + host as u8; 8192]));
            device.bytes += GROWTH_BYTES;
        }
    }

    /// Discards what a power loss may discard.
    pub(super) fn lose_power(&mut self, profile: &Profile, rng: &mut Rng) {
        for volume in 0..profile.volumes {
            let metadata = self.metadata_device(volume);
            if metadata != volume {
                let proven = self.devices[metadata].lose_power(rng).other_stable_up_to;
                self.devices[volume].make_stable(proven);
            }
            self.devices[volume].lose_power(rng);
            self.read_stamps(profile, volume, (0, u64::MAX));
        }
    }

    /// Updates `stamps` for the cells in a range of sectors.
    fn read_stamps(&mut self, profile: &Profile, volume: usize, span: Span) {
        for cell in profile.cells_in(span) {
            self.stamps[volume][cell] = stamp_in(self.devices[volume].view.sector(profile.sector_of(cell)));
        }
    }
}

impl Simulation {
    pub(super) fn begin_disk(&mut self, host: HostId, volume: usize, ticket: Ticket, operation: DiskOperation) {
        let (DiskOperation::Read { area, .. }
        | DiskOperation::Write { area, .. }
        | DiskOperation::Zero { area, .. }
        | DiskOperation::Flush { area }) = operation;
        self.note(|| format!("{}: disk {volume} #{} {area:?} {}", NAMES[host], ticket.0, describe(&operation)));
        match (area, span_of(&operation)) {
            // With external metadata, the checksum table follows the data.
            (Area::Data, Some(((start, _), true)))
                if self.profile.has_external_metadata && start * SECTOR >= self.profile.data_bytes => {}
            (Area::Data, Some((span, true))) => {
                self.check_overwrite(host);
                self.check_resync_extent(host, volume, span);
            }
            (Area::Data, Some(((start, end), false)))
                if self.hosts[host].storage.devices[volume].unreadable.range(start..end).next().is_some() =>
            {
                self.count("reads of a bad sector");
            }
            (Area::Metadata, Some((_, true))) => {
                self.count_evictions(host, &operation);
                self.check_log_record(host, &operation);
                self.maybe_trigger_fault(20);
            }
            _ => {}
        }
        let Some(run) = self.hosts[host].replica.as_ref().filter(|it| it.holds[volume]).map(|it| it.run) else {
            return self.fail("disk", format_args!("{} uses a disk that it does not hold", NAMES[host]));
        };
        let longest = self.profile.disk_latency[host];
        let delay = self.rng.within(longest / 4, longest) + self.random_delay(100, 50 * longest);
        let storage = &mut self.hosts[host].storage;
        let delay = delay + storage.stalled_until.saturating_sub(self.now) + storage.step_delays.of(&operation);
        let delay = delay + if self.now < storage.slow_until { SLOW_OPERATION } else { 0 };
        let fails = storage.errors_left > 0
            && self.rng.chance(300)
            && !(self.profile.checksums.is_some() && storage.devices[volume].repeats_failed_read(&operation));
        storage.errors_left -= u32::from(fails);
        let is_flush = matches!(operation, DiskOperation::Flush { area: Area::Data });
        let fails = fails || is_flush && std::mem::take(&mut storage.fails_next_flush);
        let device = if area == Area::Data { volume } else { storage.metadata_device(volume) };
        // A preflush on an external metadata device also flushes the data device.
        let others = if device == volume { 0 } else { storage.devices[volume].ended() };
        match storage.devices[device].begin(run, ticket, operation, fails, others, &mut self.rng) {
            Ok(number) => self.after(delay, Scheduled::DiskEnds { host, device, number }),
            Err(text) => self.fail("disk", format_args!("{}: {text}", NAMES[host])),
        }
    }

    /// Counts the extents that a metadata write evicts, if it is an activity log record.
    fn count_evictions(&mut self, host: HostId, operation: &DiskOperation) {
        let DiskOperation::Write { payload, .. } = operation else { return };
        let Ok(ActivityRecord { updates, context, .. }) = ActivityRecord::decode(payload) else { return };
        let is_primary = self.running(host).is_some_and(|replica| replica.resource.role() == Role::Primary);
        // The log is so small that the context of each record has all slots.
        for (slot, extent) in updates {
            if extent.is_some() && context[usize::from(slot)].is_some() {
                self.count(if is_primary { "evictions on a Primary" } else { "evictions on a copy" });
            }
        }
    }

    pub(super) fn on_disk_end(&mut self, host: HostId, device: usize, number: u64) {
        let storage = &mut self.hosts[host].storage;
        let Some(ended) = storage.devices[device].end(number, &mut self.rng) else { return };
        let volume = device % self.profile.volumes;
        if device != volume {
            storage.devices[volume].make_stable(ended.other_stable_up_to);
        }
        let mut changed = ended.changed.filter(|_| device == volume);
        if ended.lost.is_some() {
            for device in [volume, storage.metadata_device(volume)] {
                storage.devices[device].fail_in_flight();
            }
            changed = Some((0, u64::MAX));
            self.on_flush_failed(host, ended.incarnation);
        }
        if ended.result.is_err() {
            self.on_disk_lost(host);
        }
        self.note(|| format!("{}: disk {volume} #{} ends, ok: {}", NAMES[host], ended.ticket.0, ended.result.is_ok()));
        if let Some(span) = changed {
            self.hosts[host].storage.read_stamps(&self.profile, volume, span);
            self.check_member(host, volume, self.profile.cells_in(span), false);
        }
        self.deliver_event(host, ended.incarnation, Event::Disk { ticket: ended.ticket, result: ended.result });
        self.exercise_checkpoints(host);
    }

    pub(super) fn release_disk(&mut self, host: HostId, volume: usize) {
        if !self.hosts[host].storage.is_idle(volume) {
            self.fail("disk", format_args!("{} releases a disk with operations in flight", NAMES[host]));
        }
        if let Some(replica) = &mut self.hosts[host].replica {
            replica.holds[volume] = false;
        }
    }

    pub(super) fn lose_power(&mut self, host: HostId) {
        self.hosts[host].storage.lose_power(&self.profile, &mut self.rng);
        self.on_cache_lost(host);
        self.check_members();
    }

    /// Gives a host without a replica other disks.
    pub(super) fn replace_disks(&mut self, host: HostId, mut storage: Storage) {
        let old = &self.hosts[host].storage;
        storage.devices.iter_mut().zip(&old.devices).for_each(|(new, old)| new.continue_from(old));
        (storage.stalled_until, storage.errors_left) = (0, 0);
        if self.operator.grows {
            storage.grow(host);
        }
        self.hosts[host].storage = storage;
        self.hosts[host].alone.writes.clear();
        self.hosts[host].undo.on_disks_replaced();
        // With operations, the catalog shows which disks need a full resync.
        self.ledger.may_resync_all |= !self.profile.has_operations();
    }
}

fn describe(operation: &DiskOperation) -> String {
    match operation {
        DiskOperation::Read { offset, bytes, .. } => format!("read {} +{}", offset / SECTOR, bytes / SECTOR),
        DiskOperation::Write { offset, payload, preflush, fua, .. } => {
            let flags = [(*preflush, " preflush"), (*fua, " fua")].map(|(on, text)| if on { text } else { "" });
            let sectors = payload.len() as u64 / SECTOR;
            let stamp = stamp_in(Some(payload));
            format!("write {} +{sectors} stamp {stamp}{}", offset / SECTOR, flags.concat())
        }
        DiskOperation::Zero { offset, bytes, .. } => format!("zero {} +{}", offset / SECTOR, bytes / SECTOR),
        DiskOperation::Flush { .. } => "flush".into(),
    }
}
