//! Attaches and detaches a backing device.
//!
//! ```text
//! attach: superblock ─ read ─▶ activity log ─ read ─▶ bitmap ─ read, in pieces ─▶ replay ─▶ pages ─▶ superblock ─▶ log := empty
//! close:  wait for I/O ─▶ pages ─▶ log := empty ─▶ superblock (clean) ─▶ release
//! ```
//!
//! After a crash, every extent in the activity log is marked out of sync. The order of the three writes matters: the
//! bitmap, then the superblock, which makes the log obsolete, then the log. While attached, the superblock is marked
//! unclean. Kernel DRBD can attach a cleanly closed disk without `apply-al`.
//!
//! Internal metadata is at the end of its device. If the device has grown, the recorded sizes locate the metadata at
//! the old end, and it moves to the new end before the attach completes (`metadata_move`).
//!
//! The engine opens and locks the device, and `metadata` decodes the bytes.

use bytes::Bytes;

use super::metadata_move::{self, Place};
use super::metadata_writer::{MetadataWriter, Then};
use crate::activity_log::ActivityLog;
use crate::bitmap::Bitmap;
use crate::control::refusal::{ConfigurationRefusal, StateRefusal};
use crate::generation;
use crate::metadata::METADATA_BLOCK_BYTES;
use crate::metadata::activity_record::{Replay, initialised_block, replay, slots_limit};
use crate::metadata::flags::{DeviceFlags, PeerFlags};
use crate::metadata::layout::{Format, Layout, Placement, superblock_offset};
use crate::metadata::superblock::{Superblock, SuperblockError, UnverifiedSuperblock};
use crate::model::ids::CommandId;
use crate::model::mutants::Mutant;
use crate::model::state::{ConnectionState, DiskState, Role};
use crate::model::units::{BLOCK_SECTORS, SECTOR_BYTES};
use crate::replica::Resource;
use crate::replica::action::{Action, Area, DiskOperation, LogLevel};
use crate::replica::admin::refusal::Refusal;
use crate::replica::disk::attached::Disk;
use crate::replica::disk::io::Pending;
use crate::replica::event::{DeviceFacts, DiskError, RememberedSizes};
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::volume::WRITE_BACK_INTERVAL;

/// Bitmap bytes read by one operation.
const BITMAP_READ_BYTES: u64 = 1 << 20;

/// An attach in progress.
#[derive(Debug)]
pub(in crate::replica) struct Attach {
    command: CommandId,
    facts: DeviceFacts,
    stage: Stage,
}

impl Attach {
    /// The command that requested the attach.
    pub(in crate::replica) fn command(&self) -> CommandId {
        self.command
    }
}

#[derive(Debug)]
enum Stage {
    /// Searching for the superblock, which has several possible locations if the device has grown. `sizes` holds the
    /// device sizes still to try, the current one first, and `found` the results so far.
    Superblock {
        sizes: Vec<u64>,
        found: Vec<(u64, Judged)>,
    },
    Log(Box<Superblock>, Layout),
    Bitmap {
        page: usize,
        replay: Replay,
    },
    Replayed,
    LogEmptied,
    /// The disk is ready, but waits until a running handshake ends, peer writes for the previous disk are refused, and
    /// the manager has confirmed that this disk left the in-sync set.
    HandshakeEnds,
}

/// A decoded superblock and its layout, or why it is not valid for this disk.
type Judged = Result<(Superblock, Layout), SuperblockError>;

/// The stage of a clean close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Closing {
    Draining,
    Writing,
    Closed,
}

impl Resource {
    pub(in crate::replica) fn begin_attach(&mut self, command: CommandId, volume: VolumeIndex, facts: DeviceFacts) {
        if self.volumes[volume].disk_state != DiskState::Diskless || self.volumes[volume].backing.attach.is_some() {
            let refusal = Refusal::configuration(
                ConfigurationRefusal::AlreadyAttached,
                format!("volume {} already has a disk", self.volumes[volume].settings.number),
            );
            self.answer(command, Err(refusal));
            return;
        }
        let sizes = places_to_look(self.volumes[volume].settings.placement, facts);
        if sizes.is_empty() {
            let sentence = format!("a device of {} bytes has no room for metadata", facts.metadata_bytes);
            self.out.actions.push(Action::ReleaseDisk { volume: volume.0 });
            self.answer(command, Err(Refusal::configuration(ConfigurationRefusal::MetaDiskTooSmall, sentence)));
            return;
        }
        self.set_disk_state(volume, DiskState::Attaching);
        self.volumes[volume].backing.detach_reason = None;
        self.volumes[volume].backing.measured = Some(facts);
        self.volumes[volume].backing.user_sectors = self.volumes[volume].settings.size_sectors;
        self.read_superblock(volume, command, facts, sizes, Vec::new());
    }

    fn read_superblock(
        &mut self,
        volume: VolumeIndex,
        command: CommandId,
        facts: DeviceFacts,
        sizes: Vec<u64>,
        found: Vec<(u64, Judged)>,
    ) {
        let placement = self.volumes[volume].settings.placement;
        let offset = superblock_offset(placement, sizes[0]).expect("only places that there are");
        self.volumes[volume].backing.attach =
            Some(Attach { command, facts, stage: Stage::Superblock { sizes, found } });
        self.read_metadata(volume, offset, METADATA_BLOCK_BYTES as u64);
    }

    fn read_metadata(&mut self, volume: VolumeIndex, offset: u64, bytes: u64) {
        let ticket = self.ticket(Pending::Attach(volume));
        self.volumes[volume].in_flight += 1;
        let operation = DiskOperation::Read { area: Area::Metadata, offset, bytes };
        self.out.actions.push(Action::Disk { volume: volume.0, ticket, operation });
    }

    pub(in crate::replica) fn on_attach_io(&mut self, volume: VolumeIndex, result: Result<Bytes, DiskError>) {
        let Some(attach) = self.volumes[volume].backing.attach.take() else { return };
        match result {
            Ok(bytes) => self.attach_step(volume, attach, bytes),
            Err(error) => {
                let refusal = Refusal::configuration(ConfigurationRefusal::MetadataUnreadable, error.to_string());
                self.fail_attach(volume, attach.command, refusal);
            }
        }
    }

    fn attach_step(&mut self, volume: VolumeIndex, attach: Attach, bytes: Bytes) {
        let Attach { command, facts, stage } = attach;
        match stage {
            Stage::Superblock { sizes, found } => {
                self.on_superblock_read(volume, command, facts, sizes, found, &bytes);
            }
            Stage::Log(superblock, layout) => self.on_log_read(volume, command, facts, *superblock, layout, &bytes),
            Stage::Bitmap { page, replay } => self.on_bitmap_read(volume, command, facts, page, replay, &bytes),
            Stage::Replayed | Stage::LogEmptied => {
                self.volumes[volume].backing.attach = Some(Attach { command, facts, stage: Stage::LogEmptied });
                self.settle_place(volume);
            }
            Stage::HandshakeEnds => unreachable!("nothing is read any more"),
        }
    }

    fn on_superblock_read(
        &mut self,
        volume: VolumeIndex,
        command: CommandId,
        facts: DeviceFacts,
        mut sizes: Vec<u64>,
        mut found: Vec<(u64, Judged)>,
        bytes: &[u8],
    ) {
        let placement = self.volumes[volume].settings.placement;
        let size = sizes.remove(0);
        self.volumes[volume].record.add_candidate(size, bytes);
        self.note_label(volume, size, bytes);
        let judged = UnverifiedSuperblock::decode(bytes)
            .and_then(|unverified| unverified.judge(placement, size))
            .and_then(|(mut superblock, layout)| {
                self.swap_node_ids(volume, &mut superblock);
                let peers: Vec<_> = self.settings.peers.iter().map(|peer| peer.node_id).collect();
                superblock.check_granularity()?;
                superblock.check_node(self.settings.node_id, &peers)?;
                Ok((superblock, layout))
            });
        found.push((size, judged));
        if !sizes.is_empty() {
            return self.read_superblock(volume, command, facts, sizes, found);
        }
        let (size, judged) = match choose(found, facts) {
            Ok(chosen) => chosen,
            Err(refusal) => return self.fail_attach(volume, command, refusal),
        };
        self.load_disk_record(volume, size);
        // Ignore the added part of the device until the metadata has moved.
        let facts = match placement {
            Placement::Internal => DeviceFacts { data_bytes: size, metadata_bytes: size, ..facts },
            Placement::FlexibleExternal | Placement::Indexed(_) => facts,
        };
        let resource = self.settings.name.clone();
        match judged {
            Ok((mut superblock, layout)) => {
                let room = layout.usable_sectors.min(facts.data_bytes / SECTOR_BYTES);
                let owner = self.check_owner(volume, size, &mut superblock);
                if let Err(refusal) = owner.and_then(|()| self.check_contents_at_attach(volume, &superblock, room)) {
                    return self.fail_attach(volume, command, refusal);
                }
                let bytes = u64::from(layout.striping.ring_blocks()) * METADATA_BLOCK_BYTES as u64;
                let offset = layout.activity_log;
                let stage = Stage::Log(Box::new(superblock), layout);
                self.volumes[volume].backing.attach = Some(Attach { command, facts, stage });
                self.read_metadata(volume, offset, bytes);
            }
            Err(SuperblockError::NodeId { configured, found }) => {
                self.fail_attach(volume, command, super::node_ids::refusal(configured, found));
            }
            Err(error) => {
                let refusal = Refusal::configuration(ConfigurationRefusal::NoMetadata, error.to_string());
                // Suggest `create-md` only if there is no metadata: it would destroy existing metadata.
                let refusal = if error.is_absence() { refusal.next(format!("create-md {resource}")) } else { refusal };
                self.fail_attach(volume, command, refusal);
            }
        }
    }

    fn on_log_read(
        &mut self,
        volume: VolumeIndex,
        command: CommandId,
        facts: DeviceFacts,
        mut superblock: Superblock,
        layout: Layout,
        bytes: &[u8],
    ) {
        let sectors = match self.agreed_sectors(volume, &facts, &superblock, &layout) {
            Ok(sectors) => sectors,
            Err(refusal) => return self.fail_attach(volume, command, refusal),
        };
        self.assign_node_ids(&mut superblock);
        superblock.effective_size_sectors = sectors;
        let ring: Vec<&[u8]> = (0..layout.striping.ring_blocks())
            .map(|number| {
                let at = (layout.activity_log_block_offset(number) - layout.activity_log) as usize;
                &bytes[at..at + METADATA_BLOCK_BYTES]
            })
            .collect();
        let replay = replay(ring);
        let ring_blocks = layout.striping.ring_blocks();
        let slots = u32::from(self.volumes[volume].settings.al_extents).min(slots_limit(ring_blocks)).max(67);
        superblock.al_nr_extents = slots;
        let state = &mut self.volumes[volume];
        state.backing.incarnations += 1;
        let blocks = sectors.div_ceil(BLOCK_SECTORS);
        let crashed = superblock.flags.contains(DeviceFlags::CRASHED_PRIMARY)
            || (superblock.format == Format::V08 && superblock.flags.contains(DeviceFlags::PRIMARY_IND));
        let disk = state.disk.insert(Disk {
            facts,
            bitmap: Bitmap::new(blocks, layout.max_peers as usize),
            log: ActivityLog::new(slots as u16, 0),
            writer: MetadataWriter::default(),
            crashed_primary: crashed && !Mutant::IgnoreCrashedPrimary.active(),
            closing: None,
            incarnation: state.backing.incarnations,
            before_invalidation: None,
            layout,
            superblock,
        });
        state.checkpoints.recall(disk);
        self.recall_parting(volume);
        self.recognise_disk(volume);
        self.record_disk_found(volume);
        self.read_bitmap(volume, command, facts, 0, replay);
    }

    fn read_bitmap(
        &mut self,
        volume: VolumeIndex,
        command: CommandId,
        facts: DeviceFacts,
        page: usize,
        replay: Replay,
    ) {
        let disk = self.volumes[volume].disk.as_ref().expect("made before its bitmap is read");
        let pages = disk.bitmap.page_count();
        if page == pages {
            return self.apply_replay(volume, command, facts, replay);
        }
        let count = (pages - page).min((BITMAP_READ_BYTES / METADATA_BLOCK_BYTES as u64) as usize);
        let offset = disk.layout.bitmap_page_offset(page);
        self.volumes[volume].backing.attach = Some(Attach { command, facts, stage: Stage::Bitmap { page, replay } });
        self.read_metadata(volume, offset, (count * METADATA_BLOCK_BYTES) as u64);
    }

    fn on_bitmap_read(
        &mut self,
        volume: VolumeIndex,
        command: CommandId,
        facts: DeviceFacts,
        mut page: usize,
        replay: Replay,
        bytes: &[u8],
    ) {
        let disk = self.volumes[volume].disk.as_mut().expect("made before its bitmap is read");
        for piece in bytes.chunks_exact(METADATA_BLOCK_BYTES) {
            disk.bitmap.load_page(page, piece);
            page += 1;
        }
        self.read_bitmap(volume, command, facts, page, replay);
    }

    /// Marks blocks that a crash may have left different as out of sync, then starts the ordered metadata writes.
    fn apply_replay(&mut self, volume: VolumeIndex, command: CommandId, facts: DeviceFacts, replay: Replay) {
        let disk = self.volumes[volume].disk.as_mut().expect("made before its log is applied");
        let was_primary = disk.superblock.flags.contains(DeviceFlags::PRIMARY_IND);
        let mut sentence = None;
        match &replay {
            Replay::Hot { extents, .. } if was_primary && !Mutant::SkipActivityLogReplay.active() => {
                disk.mark_extents(extents.iter().copied());
                let megabytes = extents.len() * 4;
                sentence = Some(format!("marked {megabytes} MB as out of sync from the activity log"));
            }
            Replay::Unusable { .. } if was_primary => {
                (0..disk.bitmap.slots()).for_each(|slot| disk.bitmap.set_all(slot));
                sentence = Some("the activity log is unusable: everything is marked out of sync".into());
            }
            Replay::Empty | Replay::Hot { .. } | Replay::Unusable { .. } => {}
        }
        let disabled = disk.superblock.flags.contains(DeviceFlags::AL_DISABLED);
        let mut set_all = disk.crashed_primary && disabled;
        for index in 0..32 {
            set_all |= disk.superblock.peer_flag(index, PeerFlags::FULL_SYNC);
            disk.superblock.set_peer_flag(index, PeerFlags::FULL_SYNC, false);
        }
        if set_all {
            (0..disk.bitmap.slots()).for_each(|slot| disk.bitmap.set_all(slot));
        }
        disk.after_pages(Then::ClosePages);
        let stage = if matches!(replay, Replay::Empty) { Stage::LogEmptied } else { Stage::Replayed };
        self.volumes[volume].backing.attach = Some(Attach { command, facts, stage });
        if let Some(sentence) = sentence {
            self.log(LogLevel::Info, format!("volume {}: {sentence}", self.volumes[volume].settings.number));
        }
    }

    /// Continues an attach or a clean close after the bitmap pages are written.
    pub(in crate::replica) fn close_with_superblock(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].backing.attach.is_some() {
            return self.claim_disk(volume);
        }
        if !self.writes_late_bits(volume) {
            self.empty_log(volume, true);
        }
    }

    fn empty_log(&mut self, volume: VolumeIndex, closing: bool) {
        let pending = if closing { Pending::CleanClose(volume) } else { Pending::Attach(volume) };
        let ticket = self.ticket(pending);
        let state = &mut self.volumes[volume];
        state.in_flight += 1;
        let disk = state.disk.as_ref().expect("only a disk that is there is emptied");
        let payload = initialised_block().repeat(disk.layout.striping.ring_blocks() as usize).into();
        let offset = disk.layout.activity_log;
        let operation = DiskOperation::Write { area: Area::Metadata, offset, payload, preflush: true, fua: true };
        self.out.actions.push(Action::Disk { volume: volume.0, ticket, operation });
    }

    /// Writes a superblock that marks the disk as in use and its activity log as obsolete. Otherwise a log torn while
    /// being emptied would mark everything out of sync.
    fn claim_disk(&mut self, volume: VolumeIndex) {
        let state = &mut self.volumes[volume];
        let disk = state.disk.as_mut().expect("the disk whose log was applied");
        if state.backing.attach.as_ref().is_some_and(|attach| matches!(attach.stage, Stage::Replayed)) {
            disk.superblock.flags.remove(DeviceFlags::PRIMARY_IND);
            disk.superblock.flags.set(DeviceFlags::CRASHED_PRIMARY, disk.crashed_primary);
        }
        disk.superblock.set_clean(false);
        disk.writer.superblock_changed();
        disk.writer.after_superblock(Then::Attached);
    }

    pub(in crate::replica) fn on_disk_claimed(&mut self, volume: VolumeIndex) {
        match self.volumes[volume].backing.attach.as_ref().map(|attach| &attach.stage) {
            Some(Stage::Replayed) => self.empty_log(volume, false),
            _ => self.settle_place(volume),
        }
    }

    /// Moves the metadata to the end of the device if necessary, then finishes the attach. The superblock already marks
    /// the disk as in use.
    pub(in crate::replica) fn settle_place(&mut self, volume: VolumeIndex) {
        let (Some(found), Some(disk)) = (self.volumes[volume].backing.measured, self.volumes[volume].disk.as_ref())
        else {
            return self.finish_attach(volume);
        };
        let used = disk.facts.data_bytes;
        if disk.layout.placement != Placement::Internal || self.volumes[volume].backing.attach.is_none() {
            return self.finish_attach(volume);
        }
        let here = Some(RememberedSizes::only(found.data_bytes));
        if used != found.data_bytes {
            return match metadata_move::place(disk, found) {
                Ok(Place::Moves(layout)) => {
                    self.volumes[volume].backing.measured = Some(DeviceFacts { remembered: here, ..found });
                    self.begin_move(volume, found, layout);
                }
                Ok(Place::Stays(layout)) => {
                    self.stay_in_place(volume, found, layout);
                    self.settle_place(volume);
                }
                Err(refusal) => self.refuse_place(volume, refusal),
            };
        }
        if found.remembered == here {
            return self.finish_attach(volume);
        }
        // The metadata at the previous location is obsolete, but may still look valid.
        let agreed_bytes = disk.superblock.effective_size_sectors * SECTOR_BYTES;
        let older = found.remembered.and_then(|sizes| sizes.older.filter(|older| *older < used));
        let old = older.and_then(|older| superblock_offset(Placement::Internal, older));
        let is_free = |at: &u64| *at >= agreed_bytes && *at + METADATA_BLOCK_BYTES as u64 <= disk.layout.bitmap;
        let old = old.filter(is_free);
        self.volumes[volume].backing.measured = Some(DeviceFacts { remembered: here, ..found });
        match old {
            Some(at) => self.finish_earlier_move(volume, at),
            None => self.remember_place(volume),
        }
    }

    /// Fails the attach because the metadata cannot move to the end of its device.
    pub(in crate::replica) fn refuse_place(&mut self, volume: VolumeIndex, refusal: Refusal) {
        if let Some(attach) = self.volumes[volume].backing.attach.take() {
            self.fail_attach(volume, attach.command, refusal);
        }
    }

    pub(in crate::replica) fn finish_attach(&mut self, volume: VolumeIndex) {
        // The attach may have failed while the superblock was being written.
        let Some(mut attach) = self.volumes[volume].backing.attach.take() else { return };
        // Refuse writes for the previous disk first: the peer must mark them out of sync before the disks are compared.
        let has_stragglers = self.receiver.writes.iter().any(|(_, write)| write.volume == volume);
        if self.peers.indices().any(|peer| self.is_shaking_hands(peer)) || self.must_stay_whole() || has_stragglers {
            attach.stage = Stage::HandshakeEnds;
            self.volumes[volume].backing.attach = Some(attach);
            return;
        }
        let now = self.out.now;
        let disk = self.volumes[volume].disk.as_ref().expect("attached");
        let flags = disk.superblock.flags;
        let from_metadata = match (flags.contains(DeviceFlags::CONSISTENT), flags.contains(DeviceFlags::WAS_UP_TO_DATE))
        {
            (false, _) => DiskState::Inconsistent,
            (true, false) => DiskState::Outdated,
            // A diskless Primary compares no generations, and would continue from this disk's old data.
            (true, true) if self.lease.is_in_sync_set == Some(false) && self.role == Role::Secondary => {
                DiskState::Outdated
            }
            (true, true) if self.role == Role::Secondary && self.is_known_stale(volume) => {
                self.log_stale_disk(volume);
                DiskState::Outdated
            }
            // With fencing, the fence handler decides whether this disk is current, unless the peer's is known to be
            // outdated.
            (true, true) if self.needs_fence(volume) => DiskState::Consistent,
            (true, true) => DiskState::UpToDate,
        };
        let state = &mut self.volumes[volume];
        state.backing.metadata_disk_state = from_metadata;
        state.backing.may_swap_node_ids = false;
        state.backing.write_back_at = Some(now + WRITE_BACK_INTERVAL);
        let reachable = self.peers.indices().any(|peer| self.view(volume, peer).pdsk == DiskState::UpToDate);
        // The peer's disk, or its record of that disk, decides whether a Consistent one is current.
        let is_asked = from_metadata == DiskState::Consistent && self.is_connected_with_records(volume);
        if self.role == Role::Primary && !reachable && from_metadata < DiskState::UpToDate && !is_asked {
            // Applications would read, and overwrite, data that is known to be old.
            return self.fail_attach(volume, attach.command, self.refuse_old_disk_of_primary(volume));
        }
        if let Err(refusal) = self.may_show(volume).and_then(|()| self.settle_size(volume, reachable)) {
            return self.fail_attach(volume, attach.command, refusal);
        }
        for peer in self.peers.indices() {
            let index = self.generation_index(volume, peer);
            let disk = self.volumes[volume].disk.as_ref().expect("attached");
            let may_be_done = generation::resync_may_have_ended(&disk.superblock.generations, index);
            let is_alone = self.view(volume, peer).conn < ConnectionState::Connected;
            let at = &mut self.peers[peer].volumes[volume];
            at.handshake.target_may_be_done |= may_be_done;
            at.handshake.peer_may_have_read |= is_alone && !self.lease.gate.is_managed();
        }
        // The handshake must compare the UUIDs that the peer sends in reply to the attach, not earlier ones.
        self.peers.indices().for_each(|peer| self.peers[peer].volumes[volume].handshake.forget_uuids());
        let connected = self.peers.indices().any(|peer| self.view(volume, peer).conn >= ConnectionState::Connected);
        // A diskless peer compares no generations, and would treat a Negotiating disk as current.
        let is_compared = self.peers.indices().any(|peer| self.view(volume, peer).pdsk > DiskState::Failed);
        let negotiates = connected && (is_compared || from_metadata != DiskState::Outdated);
        let new = if negotiates { DiskState::Negotiating } else { from_metadata };
        self.recall_old_peers(volume);
        self.set_disk_state(volume, new);
        if connected {
            self.peers.indices().for_each(|peer| self.send_attach_offer(volume, peer));
        }
        self.answer(attach.command, Ok(()));
    }

    /// Retries an attach that waits in `Stage::HandshakeEnds`. Called at the end of each event.
    pub(in crate::replica) fn settle_attach(&mut self, volume: VolumeIndex) {
        if self.volumes[volume]
            .backing
            .attach
            .as_ref()
            .is_some_and(|attach| matches!(attach.stage, Stage::HandshakeEnds))
        {
            self.finish_attach(volume);
        }
    }

    /// Refuses to attach a disk on a diskless Primary if it is older than the data that applications have seen.
    pub(in crate::replica) fn may_show(&self, volume: VolumeIndex) -> Result<(), Refusal> {
        let connected = self.peers.indices().any(|peer| self.view(volume, peer).pdsk == DiskState::UpToDate);
        if connected || !self.is_passed_by(volume) || self.may_compare_with_stale_peer(volume) {
            return Ok(());
        }
        let state = &self.volumes[volume];
        let own = state.disk.as_ref().expect("attached").superblock.generations.current;
        let sentence = match state.generations.exposed.same_as(own) {
            true if self.is_known_stale(volume) => "the peer's disk has newer data than this disk".to_owned(),
            true => "this disk may lack acknowledged writes that only the peer has".to_owned(),
            false => format!("this disk has generation {own}, but applications saw {}", state.generations.exposed),
        };
        let next = format!("secondary {}    (unless the peer comes back)", self.settings.name);
        Err(Refusal::configuration(ConfigurationRefusal::DataNotCurrent, sentence).next(next))
    }

    /// True if this Primary's applications may have seen data that the reattached disk lacks. The disk must not serve
    /// I/O until it is compared with a disk that has that data.
    pub(in crate::replica) fn is_passed_by(&self, volume: VolumeIndex) -> bool {
        let state = &self.volumes[volume];
        let own = state.disk.as_ref().expect("attached").superblock.generations.current;
        let other = !state.generations.exposed.is_none() && !state.generations.exposed.same_as(own);
        let may_lack = state.generations.disk_missed_writes
            && !self.peers.indices().any(|peer| self.is_proven_current(volume, peer));
        self.role == Role::Primary && (other || may_lack || self.is_known_stale(volume))
    }

    fn agreed_sectors(
        &self,
        volume: VolumeIndex,
        facts: &DeviceFacts,
        superblock: &Superblock,
        layout: &Layout,
    ) -> Result<u64, Refusal> {
        let most = layout.usable_sectors.min(facts.data_bytes / SECTOR_BYTES);
        let agreed = superblock.effective_size_sectors;
        let wanted = self.volumes[volume].settings.size_sectors;
        if wanted > most {
            let sentence = format!("`size` asks for {wanted} sectors, but the disk has room for {most}");
            return Err(Refusal::configuration(ConfigurationRefusal::DiskTooSmall, sentence));
        }
        let consistent = superblock.flags.contains(DeviceFlags::CONSISTENT);
        if consistent && agreed > most {
            let sentence = format!("the replicated device had {agreed} sectors, but the disk has room for {most}");
            return Err(Refusal::configuration(ConfigurationRefusal::DiskTooSmall, sentence));
        }
        let size = if agreed == 0 { most } else { agreed.min(most) };
        let size = if wanted == 0 { size } else { size.min(wanted) };
        Ok(match self.shown_sectors(volume) {
            Some(shown) => {
                fits(shown, most)?;
                if agreed == 0 { size.min(shown) } else { size }
            }
            None => size,
        })
    }

    /// The device size already visible to applications or the peer, if any. An attach must not change it.
    fn shown_sectors(&self, volume: VolumeIndex) -> Option<u64> {
        let current = self.volumes[volume].device_sectors;
        let connected = self.peers.indices().any(|peer| self.view(volume, peer).conn >= ConnectionState::Connected);
        (current > 0 && (connected || self.role == Role::Primary)).then_some(current)
    }

    /// Gives the attaching disk and the replicated device the same size. The device may have become visible, or changed
    /// its visible size, during the attach.
    fn settle_size(&mut self, volume: VolumeIndex, data_is_reachable: bool) -> Result<(), Refusal> {
        let shown = self.shown_sectors(volume);
        let is_primary = self.role == Role::Primary;
        let state = &mut self.volumes[volume];
        let disk = state.disk.as_mut().expect("attached");
        let own = disk.superblock.effective_size_sectors;
        let sectors = shown.unwrap_or(own);
        fits(sectors, disk.layout.usable_sectors.min(disk.facts.data_bytes / SECTOR_BYTES))?;
        if sectors < own
            && state.backing.metadata_disk_state >= DiskState::Outdated
            && !data_is_reachable
            && !is_primary
        {
            if let Some(peer) = self.peers.indices().find(|peer| self.could_grow_there(volume, *peer, own)) {
                let reason = "an attached disk has grown since the last handshake; negotiating the size again";
                self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
                return self.settle_size(volume, false);
            }
            // The peer's disk is the smaller one, and holds no usable data.
            let sentence = format!("this disk holds a device of {own} sectors, but the peer has room for {sectors}");
            return Err(Refusal::configuration(ConfigurationRefusal::DiskTooSmall, sentence));
        }
        state.device_sectors = sectors;
        state.checkpoints.limit(sectors);
        if sectors != own {
            self.set_size_of_disk(volume, sectors, true);
        }
        Ok(())
    }

    fn could_grow_there(&self, volume: VolumeIndex, peer: PeerIndex, sectors: u64) -> bool {
        let sizes = self.peers[peer].link().and(self.peers[peer].volumes[volume].connection.sizes.as_ref());
        sizes.is_some_and(|sizes| super::resize::stricter(sizes.d_size, sizes.u_size) >= sectors)
    }

    /// Enters the node IDs in v09 metadata, which lacks them when new. A peer without a bitmap slot gets a free one;
    /// [`Superblock::check_node`] has verified that one exists.
    fn assign_node_ids(&self, superblock: &mut Superblock) {
        if superblock.format == Format::V08 {
            return;
        }
        superblock.node_id = Some(self.settings.node_id);
        for peer in &self.settings.peers {
            let free = superblock.free_slot();
            let entry = &mut superblock.peers[peer.node_id.index()];
            entry.flags.insert(PeerFlags::NODE_EXISTS);
            entry.bitmap_index = entry.bitmap_index.or(free);
        }
    }

    fn fail_attach(&mut self, volume: VolumeIndex, command: CommandId, refusal: Refusal) {
        self.volumes[volume].backing.attach = None;
        self.log(
            LogLevel::Warn,
            format!("volume {}: attach failed: {}", self.volumes[volume].settings.number, refusal.sentence),
        );
        self.set_disk_state(volume, DiskState::Failed);
        self.release_if_drained(volume);
        self.answer(command, Err(refusal));
    }

    /// Starts a clean close of a healthy disk, so that shimai or kernel DRBD can attach it again.
    pub(in crate::replica) fn begin_close(&mut self, volume: VolumeIndex) {
        // A disk that is still attaching or has failed is released as is. Its log may name extents that are not in the
        // bitmap yet, and failed metadata writes cannot be waited for.
        let unfinished = self.volumes[volume].backing.attach.take();
        let works = self.volumes[volume].disk_state > DiskState::Failed;
        if let Some(disk) = self.volumes[volume].disk.as_mut().filter(|disk| works && disk.closing.is_none()) {
            disk.closing = Some(Closing::Draining);
        }
        if let Some(attach) = unfinished {
            let refusal =
                Refusal::state(StateRefusal::InTransientState, "the disk was detached while it was being attached");
            self.answer(attach.command, Err(refusal));
        }
        self.set_disk_state(volume, DiskState::Failed);
        self.on_disk_failed(volume);
        self.release_if_drained(volume);
    }

    /// Advances the close or release of a Failed disk once no I/O is in flight. Called after each completion on such a
    /// disk.
    pub(in crate::replica) fn release_if_drained(&mut self, volume: VolumeIndex) {
        let state = &mut self.volumes[volume];
        if state.disk_state != DiskState::Failed || state.in_flight > 0 {
            return;
        }
        match state.disk.as_mut() {
            Some(disk) if disk.closing == Some(Closing::Draining) => {
                if self.close_waits_for_move(volume) {
                    return;
                }
                let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
                disk.closing = Some(Closing::Writing);
                self.mark_unconfirmed(volume);
                self.volumes[volume].after_pages(Then::ClosePages);
                self.settle_disk(volume);
            }
            Some(disk) if disk.closing == Some(Closing::Writing) => {}
            _ => {
                if !self.release_waits_for_damage_record(volume) {
                    self.release_disk(volume);
                }
            }
        }
    }

    /// Marks writes that the peer has not confirmed as out of sync, before the activity log that covers them is
    /// emptied. If the peer's disk fails before it starts a new generation, both disks later have the same generation,
    /// so this one is flagged as a crashed Primary.
    fn mark_unconfirmed(&mut self, volume: VolumeIndex) {
        let unconfirmed = self.requests.writes.iter().filter(|(_, write)| write.volume == volume);
        let ranges: Vec<_> = unconfirmed.map(|(_, write)| write.range).collect();
        for range in ranges {
            self.mark_out_of_sync(volume, range);
        }
        // Writes from a connection that has already ended are marked already.
        let differs = self.peers.indices().any(|peer| self.bits_left(volume, peer) > 0);
        let leaves_as_primary = self.role == Role::Primary && differs;
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            disk.crashed_primary |= leaves_as_primary;
        }
    }

    /// Writes bitmap pages that were dirtied during the close. Returns true if the close must wait for them.
    fn writes_late_bits(&mut self, volume: VolumeIndex) -> bool {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return false };
        let late = disk.restores_pages() || disk.bitmap.dirty_pages().next().is_some();
        if late {
            disk.after_pages(Then::ClosePages);
        }
        late
    }

    /// Finishes the close after the clean superblock is written. A newer one may be in flight, because a disconnect
    /// reverts a resync completion that the source may not have processed.
    pub(in crate::replica) fn disk_is_closed(&mut self, volume: VolumeIndex) {
        if self.writes_late_bits(volume) {
            return;
        }
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            disk.closing = Some(Closing::Closed);
        }
        self.release_if_drained(volume);
    }

    pub(in crate::replica) fn on_log_emptied(&mut self, volume: VolumeIndex) {
        let primary = self.role == Role::Primary;
        let state = &mut self.volumes[volume];
        let Some(disk) = state.disk.as_mut() else { return };
        state.checkpoints.seal(disk, &mut self.random);
        let superblock = &mut disk.superblock;
        superblock.flags.remove(DeviceFlags::PRIMARY_IND);
        superblock.flags.set(DeviceFlags::CRASHED_PRIMARY, disk.crashed_primary);
        if primary {
            // The Primary continues on the peer's disk, so this disk is outdated from now on.
            superblock.flags.remove(DeviceFlags::WAS_UP_TO_DATE);
        }
        superblock.generations.current = superblock.generations.current.with_primary_flag(false);
        superblock.set_clean(true);
        // The bitmap pages are on disk.
        (0..32).for_each(|index| superblock.set_peer_flag(index, PeerFlags::FULL_SYNC, false));
        disk.writer.superblock_changed();
        disk.writer.after_superblock(Then::Closed);
    }

    pub(in crate::replica) fn release_disk(&mut self, volume: VolumeIndex) {
        let state = &mut self.volumes[volume];
        let mut waiters = Vec::new();
        if let Some(mut disk) = state.disk.take() {
            waiters = disk.writer.take_waiters();
            if matches!(disk.closing, Some(Closing::Closed)) {
                state.checkpoints.keep(&disk);
            }
        }
        state.checkpoints.lose();
        state.requests.reply_gate = None;
        state.receiver.write_gate = None;
        state.backing.write_back_at = None;
        state.backing.measured = None;
        self.out.actions.push(Action::ReleaseDisk { volume: volume.0 });
        self.set_disk_state(volume, DiskState::Diskless);
        self.on_disk_released(volume);
        for then in waiters {
            self.do_without_disk(then);
        }
    }

    /// Refuses with `IsDiskless` if the volume has no disk.
    pub(in crate::replica) fn refuse_without_disk(&self, volume: VolumeIndex) -> Result<(), Refusal> {
        if self.volumes[volume].disk.is_none() {
            return Err(StateRefusal::IsDiskless.into());
        }
        Ok(())
    }
}

/// The device sizes at whose ends the metadata may be, recorded sizes first.
fn places_to_look(placement: Placement, facts: DeviceFacts) -> Vec<u64> {
    let remembered = facts.remembered.filter(|_| placement == Placement::Internal);
    let known = remembered.into_iter().flat_map(|sizes| [Some(sizes.newest), sizes.older]).flatten();
    let mut sizes = Vec::new();
    for size in known.filter(|size| *size <= facts.metadata_bytes).chain([facts.metadata_bytes]) {
        if superblock_offset(placement, size).is_some() && !sizes.contains(&size) {
            sizes.push(size);
        }
    }
    sizes
}

/// Selects the first location with valid metadata for this disk. If there is none, returns the error found at the end
/// of the device.
fn choose(found: Vec<(u64, Judged)>, facts: DeviceFacts) -> Result<(u64, Judged), Refusal> {
    let sound: Vec<u64> = found.iter().filter(|(_, judged)| judged.is_ok()).map(|(size, _)| *size).collect();
    let is_moving = facts.remembered.is_some_and(|sizes| sizes.older.is_some());
    if let [first, others @ ..] = &sound[..]
        && !is_moving
        && let Some(other) = others.first()
    {
        let sentence = format!(
            "found metadata both at the disk's previous end ({first} bytes) and at its current end ({other}): \
             another tool moved it, or one belongs to another disk (check-resize --forget uses the one at the \
             current end)"
        );
        return Err(Refusal::configuration(ConfigurationRefusal::NoMetadata, sentence));
    }
    let chosen = sound.first().copied().unwrap_or(facts.metadata_bytes);
    Ok(found.into_iter().find(|(size, _)| *size == chosen).expect("the end is always looked at"))
}

/// Checks that a device of `sectors` fits on a disk with room for `most` sectors.
fn fits(sectors: u64, most: u64) -> Result<(), Refusal> {
    if sectors <= most {
        return Ok(());
    }
    let sentence = format!("the replicated device has {sectors} sectors, but the disk has room for {most}");
    Err(Refusal::configuration(ConfigurationRefusal::DiskTooSmall, sentence))
}
