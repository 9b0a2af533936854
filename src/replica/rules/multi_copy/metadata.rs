//! Makes changes of the slots, the generation and the disk state durable, in the right order.
//!
//! ```text
//! commit_metadata ─▶ dirty bitmap pages ─▶ the change is applied in memory ─▶ superblock, with a flush of the data
//! ```
//!
//! Invariant: a generation reaches the superblock only after every bit that was set before it. A superblock write takes
//! whatever is in memory, so the change itself must wait for the pages.

use shimai_model::generation_id::GenerationId;
use shimai_model::mutants::Mutant;
use shimai_model::state::DiskState;

use super::link::is_attached;
use super::state::MultiCopyState;
use crate::Resource;
use crate::disk::metadata_writer::Then;
use crate::index::VolumeIndex;
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::settings::Settings;
use crate::volume::Volume;

/// What a commit changes in the superblock, besides its flags.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Change {
    pub(super) generation: Option<GenerationId>,
    pub(super) disk: Option<DiskState>,
}

/// The metadata commits of one volume. A new one includes and replaces the one that runs.
#[derive(Debug, Default)]
pub(super) struct Commits {
    /// The number of the latest commit. The continuations of earlier ones are ignored.
    number: u64,
    /// While a commit runs, the part of its change that is not applied yet.
    running: Option<Change>,
}

impl Commits {
    /// Drops the change of the running commit, unless it is applied already.
    pub(super) fn cancel(&mut self) {
        self.running = None;
    }

    pub(super) fn is_committing(&self) -> bool {
        self.running.is_some()
    }
}

impl MultiCopyState {
    pub(crate) fn on_commit_durable(&mut self, volume: VolumeIndex, number: u64) {
        let commits = &mut self.volumes[volume].commits;
        commits.running.take_if(|_| commits.number == number);
    }

    /// True if the volume's activity log must count although this node is Secondary.
    pub(crate) fn expects_writes(&self, volume: VolumeIndex) -> bool {
        self.volumes[volume].session.is_some() || self.is_storing_promotion()
    }

    /// The volume's generation according to the grant record.
    pub(super) fn current_generation(&self, volume: &Volume) -> GenerationId {
        let number = volume.settings.number.0;
        self.view.as_ref().map_or(GenerationId::NONE, |view| view.generations.current(number))
    }

    pub(super) fn note_stored_generation(&mut self, local: &Volume, volume: VolumeIndex) {
        if local.superblock_is_durable() {
            self.volumes[volume].stored_generation = local.own_generation();
        } else {
            self.schedule.poll();
        }
    }
}

impl Volume {
    /// The generation in the local superblock, without the Primary flag. `None` without a usable disk.
    pub(super) fn own_generation(&self) -> Option<GenerationId> {
        self.disk
            .as_ref()
            .filter(|_| self.has_disk())
            .map(|disk| disk.superblock.generations.current.with_primary_flag(false))
    }

    /// Gives each of `copies` a slot. The local copy gets one only in memory.
    pub(super) fn assign_slots(&mut self, out: &mut Output, settings: &Settings, copies: NodeSet) {
        let others = copies.without(settings.node_id);
        if let Some(disk) = self.usable_disk() {
            disk.assign_slots(others);
            out.needs_another_pass = true;
        }
        if let Some(marks) = &mut self.memory_marks {
            marks.assign_slots(copies);
        }
    }

    /// Writes cleared bits without the usual delay, so that a crash does not bring back those of a finished resync.
    pub(super) fn write_cleared_bits(&mut self, out: &mut Output) {
        if let Some(disk) = self.usable_disk() {
            disk.write_back_pages();
            out.needs_another_pass = true;
        }
    }

    /// The nodes that have a slot.
    pub(super) fn slot_owners(&self) -> NodeSet {
        let in_memory = self.memory_marks.as_ref().map(|marks| marks.slot_map);
        self.disk.as_ref().map_or(in_memory, |disk| disk.slot_map).map_or(NodeSet::EMPTY, |map| map.owners())
    }
}

impl Resource {
    /// Starts a commit. It has ended when `is_committing` is false.
    pub(super) fn commit_metadata(&mut self, volume: VolumeIndex, change: Change) {
        let commits = &mut self.rules.copies_mut().volumes[volume].commits;
        let earlier = commits.running.unwrap_or_default();
        commits.running =
            Some(Change { generation: change.generation.or(earlier.generation), disk: change.disk.or(earlier.disk) });
        commits.number += 1;
        let number = commits.number;
        self.out.needs_another_pass = true;
        if Mutant::GenerationBeforeBits.active() {
            return self.on_commit_pages_written(volume, number);
        }
        self.volumes[volume].after_pages(Then::CommitPages(number));
    }

    pub(crate) fn on_commit_pages_written(&mut self, volume: VolumeIndex, number: u64) {
        let commits = &mut self.rules.copies_mut().volumes[volume].commits;
        let Some(change) = commits.running.as_mut().filter(|_| commits.number == number).map(std::mem::take) else {
            return;
        };
        if let Some((generation, disk)) = change.generation.zip(self.volumes[volume].disk.as_mut()) {
            let generations = &mut disk.superblock.generations;
            (generations.current, generations.bitmap, disk.crashed_primary) = (generation, Default::default(), false);
        }
        if let Some(state) = change.disk {
            self.assign_disk_state(volume, state);
        }
        self.after_superblock(volume, Then::CommitDurable(number));
    }

    /// Has the superblock's flags updated, unless the disk has failed. A failed disk must keep PRIMARY_IND.
    pub(super) fn refresh_superblock(&mut self, volume: VolumeIndex) {
        if is_attached(self.volumes[volume].disk_state) {
            self.superblock_changed(volume);
        }
    }
}

/// Generations.
impl Resource {
    /// Has the Primary's own disk take the record's generation.
    pub(super) fn store_current_generation(&mut self, volume: VolumeIndex) {
        let current = self.rules.copies().current_generation(&self.volumes[volume]);
        let is_behind = !current.is_none() && self.volumes[volume].own_generation().is_some_and(|own| own != current);
        if is_behind
            && self.rules.copies().has_local_source()
            && !self.rules.copies().volumes[volume].commits.is_committing()
        {
            self.commit_metadata(volume, Change { generation: Some(current.with_primary_flag(true)), disk: None });
        }
    }
}

/// Slots.
impl Resource {
    /// Prepares the slots of a disk for a session or a promotion. With `is_full`, every block differs from every copy.
    pub(super) fn prepare_slots(&mut self, volume: VolumeIndex, copies: NodeSet, must_merge: bool, is_full: bool) {
        // Before the assignment, because the bits that count may be in the slot of a former Primary that has left since.
        if let Some(disk) = self.volumes[volume].usable_disk().filter(|_| must_merge) {
            disk.bitmap.merge_slots();
        }
        self.volumes[volume].assign_slots(&mut self.out, &self.settings, copies);
        if is_full {
            self.volumes[volume].slot_owners().iter().for_each(|node| self.local_disk(volume).set_all_bits(node));
        }
    }
}
