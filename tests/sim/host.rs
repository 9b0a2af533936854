//! A simulated host with its process, disks and clock, and the simulation of the engine's disk I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use shimai_metadata::activity_record::initialised_block;
use shimai_metadata::layout::{Format, Layout, Placement};
use shimai_metadata::superblock::{DeviceFlags, Superblock};
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::{NodeId, SocketId, Ticket};
use shimai_model::time::Instant;
use shimai_replica::Resource;
use shimai_replica::action::{Area, DiskOperation};
use shimai_replica::event::{Event, RememberedSizes};

use crate::clock::Clock;
use crate::disk::{Disk, Span, span_of};
use crate::inspect::VolumeState;
use crate::nbd::Connection;
use crate::profile::{Profile, name};
use crate::rng::{Rng, mix};
use crate::simulation::{QueuePosition, ScheduledEvent, Simulation};
use crate::snapshot_stores::Stores;

/// A running process.
pub(crate) struct Process {
    pub(crate) resource: Resource,
    /// The state of each volume after the last event.
    pub(crate) facts: Vec<VolumeState>,
    pub(crate) timer: Option<QueuePosition>,
    /// Volumes whose device the engine holds open.
    pub(crate) holds: Vec<bool>,
    /// True once a requested connection attempt has started.
    pub(crate) connecting: bool,
    /// True if the state machine stopped connecting by itself.
    pub(crate) refused: bool,
    /// Data that will still be delivered for sockets that the process has closed.
    pub(crate) late: Vec<(SocketId, Bytes)>,
    /// While the process is paused, its clock reading at the pause and the events queued since.
    pub(crate) paused: Option<(Instant, Vec<Event>)>,
    /// The applications' NBD connections, by volume.
    pub(crate) connections: BTreeMap<usize, Connection>,
}

/// A fault of a host's disks that lasts until it is repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastingFault {
    /// No operation completes.
    Hung,
    /// Each operation takes this much longer.
    Slow(u64),
}

/// A host.
pub(crate) struct Node {
    pub(crate) process: Option<Process>,
    pub(crate) incarnation: u32,
    /// One for the data of each volume; then one for the metadata of each, if that is external.
    pub(crate) disks: Vec<Disk>,
    pub(crate) stores: Stores,
    /// The device sizes recorded outside the disks, which locate each volume's metadata.
    pub(crate) recorded_sizes: Vec<Option<RememberedSizes>>,
    pub(crate) stalled_until: u64,
    pub(crate) lasting_fault: Option<LastingFault>,
    /// The operations that a hung disk has not completed, by device and number.
    hung_operations: Vec<(usize, u64)>,
    /// The number of I/O errors still to inject. Each operation fails with a 30% chance until none are left.
    pub(crate) errors_left: u32,
    /// The time until which data writes fail as on a full disk, and whether metadata writes fail too.
    pub(crate) full: (u64, bool),
    /// True if the next small data write will be misdirected.
    pub(crate) misdirects_next: bool,
    /// An earlier image of the host's disks, for the restore fault.
    pub(crate) image: Option<Vec<Disk>>,
    pub(crate) clock: Clock,
}

impl Simulation {
    pub(crate) fn begin_disk(&mut self, node: usize, volume: usize, ticket: Ticket, mut operation: DiskOperation) {
        self.hash = mix(self.hash ^ ticket.0);
        // With external metadata, the checksum table follows the data.
        let is_table = self.profile.checksums.is_some()
            && self.profile.external.is_some()
            && span_of(&operation).is_some_and(|((start, _), _)| start >= self.layouts[volume].usable_sectors);
        if area_of(&operation) == Area::Data && !is_table {
            self.before_data_operation(node, volume, &operation);
            self.misdirect(node, volume, &mut operation);
        }
        let device = match area_of(&operation) {
            Area::Data => volume,
            Area::Metadata => self.profile.metadata_device(volume),
        };
        let latency = self.profile.latency(node, device);
        let rng = &mut self.rng.disk;
        let mut delay = rng.within(latency.latency_min, latency.latency_max);
        if rng.chance(latency.tail) {
            delay *= rng.within(5, 100);
        }
        let host = &mut self.nodes[node];
        let fails = host.errors_left > 0
            && rng.chance(300)
            && !(self.profile.checksums.is_some() && host.disks[volume].repeats_failed_read(&operation));
        host.errors_left -= u32::from(fails);
        let is_full = self.now < host.full.0 && (host.full.1 || area_of(&operation) == Area::Data);
        let fails = fails || is_full && matches!(operation, DiskOperation::Write { .. });
        if let Some(LastingFault::Slow(extra)) = host.lasting_fault {
            delay += extra;
        }
        let end = (self.now + delay).max(host.stalled_until + rng.below(delay));
        if self.verbose {
            let text = describe(&operation);
            self.note(|| format!("{}: disk {device} #{} {text}", name(node), ticket.0));
        }
        if !self.nodes[node].process.as_ref().is_some_and(|process| process.holds[volume]) {
            self.fail(
                "R2",
                format!("{} uses the disk of volume {volume} without holding it: {operation:?}", name(node)),
            );
            return;
        }
        let incarnation = self.nodes[node].incarnation;
        // A preflush on an external metadata device also flushes the data device.
        let others = if device == volume { 0 } else { self.nodes[node].disks[volume].ended() };
        match self.nodes[node].disks[device].begin(incarnation, ticket, operation, fails, others, &mut self.rng.disk) {
            Ok(number) => {
                self.at(end, ScheduledEvent::DiskEnds { node, device, number });
            }
            Err(text) => self.fail("D7", format!("{}, device {device}: {text}", name(node))),
        }
    }

    /// Begins or repairs a lasting fault. A disk that was hung performs its old operations in any order.
    pub(crate) fn set_lasting_fault(&mut self, node: usize, fault: Option<LastingFault>) {
        if std::mem::replace(&mut self.nodes[node].lasting_fault, fault) != fault {
            self.note(|| format!("FAULT of the disks of {}: {fault:?}", name(node)));
        }
        for (device, number) in std::mem::take(&mut self.nodes[node].hung_operations) {
            let delay = self.rng.disk.below(crate::profile::SECOND);
            self.after(delay, ScheduledEvent::DiskEnds { node, device, number });
        }
    }

    pub(crate) fn on_disk_end(&mut self, node: usize, device: usize, number: u64) {
        if self.nodes[node].lasting_fault == Some(LastingFault::Hung) {
            return self.nodes[node].hung_operations.push((device, number));
        }
        let Some(ended) = self.nodes[node].disks[device].end(number, &mut self.rng.disk) else { return };
        if device >= self.volumes() {
            let data = device - self.volumes();
            self.nodes[node].disks[data].make_stable(ended.other_stable_up_to);
        }
        if ended.lost.is_some() {
            let volume = device % self.volumes();
            for device in [volume, self.profile.metadata_device(volume)] {
                self.nodes[node].disks[device].fail_in_flight();
            }
        }
        if let Some((before, spans)) = ended.lost.filter(|_| device < self.volumes()) {
            self.invariants.losses += 1;
            self.on_cache_lost(node, ended.incarnation == self.nodes[node].incarnation && self.is_up(node));
            // Under the cluster manager, the lost write may be retransmitted.
            self.note_lost(node, device, &before, spans, self.profile.is_managed && self.is_up(1 - node));
        }
        let may_arrive = self.profile.is_asynchronous() && device < self.volumes();
        if let Some(span) = ended.changed.filter(|_| may_arrive) {
            let views = [0, 1].map(|on| &self.nodes[on].disks[device].view);
            self.oracle.arrive(device, node, span, views);
            if ended.result.is_err() {
                self.allow_data_under_failed_write(node, device, span);
            }
        }
        if ended.incarnation == self.nodes[node].incarnation && self.is_up(node) {
            if self.verbose {
                let is_ok = ended.result.is_ok();
                self.note(|| format!("{}: disk {device} #{} completed, ok: {is_ok}", name(node), ended.ticket.0));
            }
            self.deliver(node, Event::Disk { ticket: ended.ticket, result: ended.result });
            self.exercise_checkpoints();
        }
    }

    /// Returns the number of sectors that a node's disk has for a volume's data.
    pub(crate) fn capacity_sectors(&self, node: usize, volume: usize) -> u64 {
        let layout = &self.layouts[volume];
        let bytes = self.nodes[node].disks[volume].bytes;
        let own = Layout::compute(layout.format, layout.placement, bytes, layout.max_peers, layout.striping);
        match own {
            Ok(own) if layout.placement == Placement::Internal => own.usable_sectors,
            _ => layout.usable_sectors,
        }
    }

    /// Grows a backing device, as an operator would.
    pub(crate) fn grow_disk(&mut self, node: usize, volume: usize, bytes: u64) {
        self.note(|| format!("{}: disk {volume} grows to {bytes} bytes", name(node)));
        self.nodes[node].disks[volume].bytes = bytes;
        self.invariants.grows[volume] = true;
        // The added space is resynced, whether or not it was written.
        self.invariants.full_sync_was_due[volume] = true;
    }

    /// Reports the device sizes to the state machine.
    pub(crate) fn on_measure(&mut self, node: usize, incarnation: u32, volume: usize) {
        let host = &self.nodes[node];
        let is_held = host.process.as_ref().is_some_and(|process| process.holds[volume]);
        if host.incarnation == incarnation && is_held {
            let data_bytes = host.disks[volume].bytes;
            let metadata_bytes = host.metadata(&self.profile, volume).bytes;
            self.deliver(node, Event::Measured { volume, data_bytes, metadata_bytes });
        }
    }

    /// Completes the recording of device sizes, if the same process is still running.
    pub(crate) fn on_sizes_recorded(
        &mut self,
        node: usize,
        incarnation: u32,
        volume: usize,
        ticket: Ticket,
        sizes: RememberedSizes,
    ) {
        if self.nodes[node].incarnation == incarnation && self.is_up(node) {
            self.nodes[node].recorded_sizes[volume] = Some(sizes);
            self.deliver(node, Event::Disk { ticket, result: Ok(Bytes::new()) });
        }
    }

    pub(crate) fn release_disk(&mut self, node: usize, volume: usize) {
        self.note(|| format!("{}: releases disk {volume}", name(node)));
        if !self.nodes[node].is_idle(&self.profile, volume) {
            self.fail("R2", format!("{} releases disk {volume} with operations in flight", name(node)));
        }
        if let Some(process) = self.nodes[node].process.as_mut() {
            process.holds[volume] = false;
            self.checkpoints.saved.extend(process.resource.kept_checkpoints(volume).map(|kept| ((node, volume), kept)));
        }
    }
}

impl Node {
    pub(crate) fn new(profile: &Profile, node: usize) -> Self {
        Self {
            process: None,
            incarnation: 0,
            disks: Self::disks(profile, node, profile.starts_in_sync),
            stores: Stores::new(profile.seed.wrapping_add(node as u64), profile.faults.is_empty()),
            recorded_sizes: vec![None; profile.device_bytes.len()],
            stalled_until: 0,
            lasting_fault: None,
            hung_operations: Vec::new(),
            errors_left: 0,
            full: (0, false),
            misdirects_next: false,
            image: None,
            clock: Clock::new(profile.clock_rate[node], 1_000_000_000 * (node as u64 + 1)),
        }
    }

    /// Creates a node's disks, with metadata but no data.
    pub(crate) fn disks(profile: &Profile, node: usize, is_in_sync: bool) -> Vec<Disk> {
        let volumes = 0..profile.device_bytes.len();
        let mut disks: Vec<Disk> = volumes.clone().map(|volume| Disk::new(profile.data_bytes(node, volume))).collect();
        for volume in volumes {
            if profile.external.is_some() {
                disks.push(Disk::new(profile.metadata_bytes(volume)));
            }
            prepare(&mut disks, profile, volume, node, is_in_sync);
        }
        disks
    }

    /// Takes an image of the running disks. It holds what a power loss would leave.
    pub(crate) fn take_image(&mut self, profile: &Profile, rng: &mut Rng) {
        let running = self.disks.clone();
        (0..profile.device_bytes.len()).for_each(|volume| _ = self.lose_power(profile, volume, rng));
        self.image = Some(std::mem::replace(&mut self.disks, running));
    }

    /// The device that holds a volume's metadata.
    pub(crate) fn metadata(&self, profile: &Profile, volume: usize) -> &Disk {
        &self.disks[profile.metadata_device(volume)]
    }

    /// Cuts the power of a volume's devices. Returns the data sectors that may have changed.
    pub(crate) fn lose_power(&mut self, profile: &Profile, volume: usize, rng: &mut Rng) -> Vec<Span> {
        let metadata = profile.metadata_device(volume);
        if metadata != volume {
            let proves = self.disks[metadata].lose_power(rng).other_stable_up_to;
            self.disks[volume].make_stable(proves);
        }
        self.disks[volume].lose_power(rng).spans
    }

    /// True if a volume's devices have no I/O in flight.
    pub(crate) fn is_idle(&self, profile: &Profile, volume: usize) -> bool {
        self.disks[volume].is_idle() && self.metadata(profile, volume).is_idle()
    }
}

/// Writes metadata as `create-md` leaves it, or as a pair that was in sync would.
fn prepare(disks: &mut [Disk], profile: &Profile, volume: usize, node: usize, is_in_sync: bool) {
    let layout = &profile.own_layout(node, volume);
    let usable_bytes = layout.usable_sectors * 512;
    let mut superblock = Superblock::fresh(layout);
    if is_in_sync && profile.different_disk.is_none_or(|(odd, _)| odd != node) {
        superblock.generations.current = GenerationId(mix(profile.seed) & !1 | 16);
        superblock.flags = DeviceFlags::CONSISTENT | DeviceFlags::WAS_UP_TO_DATE | DeviceFlags::AL_CLEAN;
        superblock.effective_size_sectors = layout.usable_sectors;
        if layout.format == Format::V09 {
            superblock.node_id = NodeId::new(node as u8);
            superblock.peers[1 - node].bitmap_index = Some(0);
        }
    }
    if let Some(checksums) = profile.checksums {
        // A blank disk needs the size too, or the volume would leave no room for a table.
        superblock.effective_size_sectors = checksums.data_bytes(usable_bytes) / 512;
    }
    let mut block = superblock.encode();
    if let Some(checksums) = profile.checksums.filter(|_| is_in_sync) {
        checksums.format(node, &mut disks[volume], usable_bytes, &mut block);
    }
    let disk = &mut disks[profile.metadata_device(volume)];
    disk.prepare(layout.superblock, &Bytes::copy_from_slice(&block));
    for number in 0..layout.striping.ring_blocks() {
        disk.prepare(layout.activity_log_block_offset(number), &Bytes::copy_from_slice(&initialised_block()));
    }
}

fn area_of(operation: &DiskOperation) -> Area {
    match operation {
        DiskOperation::Read { area, .. }
        | DiskOperation::Write { area, .. }
        | DiskOperation::Zero { area, .. }
        | DiskOperation::Flush { area } => *area,
    }
}

fn describe(operation: &DiskOperation) -> String {
    match operation {
        DiskOperation::Read { offset, bytes, .. } => format!("read {} +{}", offset / 512, bytes / 512),
        DiskOperation::Write { offset, payload, preflush, fua, .. } => {
            let flags = [(*preflush, " preflush"), (*fua, " fua")].map(|(on, text)| if on { text } else { "" });
            format!("write {} +{}{}{}", offset / 512, payload.len() / 512, flags[0], flags[1])
        }
        DiskOperation::Zero { offset, bytes, .. } => format!("zero {} +{}", offset / 512, bytes / 512),
        DiskOperation::Flush { .. } => "flush".into(),
    }
}
