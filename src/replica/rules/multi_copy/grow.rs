//! Grows a multi-copy volume. Each copy zeroes the added space, so that it is equal everywhere and needs no resync.
//!
//! ```text
//! Primary: Resize ─ Grow 0 ─▶ all have measured ─ Grow size ─▶ all copies have the size ─▶ zero, size ─▶ reply
//! copy:             measure ─ Grown ─▶            zero, size ─ Grown ─▶
//! ```
//!
//! Invariant: the Primary grows last, and only if no session has ended meanwhile. So every copy of the in-sync set has room
//! for every acknowledged write, and a copy that is larger than its Primary may be cut back when its session begins.
//!
//! On request, a grow leaves out the copies that are not required and have no session. Such a copy zeroes the added space when
//! its session begins, unless it has that size from before a forced grant. The space is marked for every copy that may.

use std::time::Duration;

use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_model::ids::{CommandId, NodeId};
use shimai_model::mutants::Mutant;
use shimai_model::shell;
use shimai_model::state::Role;
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_SECTORS, BlockIndex, Sector, SectorRange};
use shimai_wire::copy_message::CopyMessage;

use super::context::Context;
use super::copy::CopyStage;
use super::members::names_of;
use super::messages::{Unexpected, expect_that};
use super::primary::Stage;
use super::state::MultiCopyState;
use crate::Resource;
use crate::action::Action;
use crate::admin::refusal::Refusal;
use crate::disk::error::Attempt;
use crate::disk::io::LocalDisk;
use crate::disk::resize::ZeroWriter;
use crate::event::DiskError;
use crate::index::{PeerIndex, VolumeIndex};
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::volume::Volume;

/// How often a copy checks whether its device, which is too small for the volume, has been enlarged.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);

/// The size changes of one volume.
#[derive(Debug, Default)]
pub(super) struct Growth {
    /// The added space that is still to be zeroed. The volume gets its end as its size afterwards.
    unzeroed: Option<SectorRange>,
    /// True if other copies may have data in that space, so that it is marked for all of them.
    differs: bool,
    /// Busy while zeroes are being written, even if the change was cancelled.
    zeroes: ZeroWriter,
    /// On a copy: true while the Primary's `Grow` has no reply, and while the device is measured for it.
    owes_reply: bool,
    is_measuring: bool,
    /// On a copy whose disk is too small for the volume: when the device is measured next.
    measure_at: Instant,
    /// On the Primary: the `Resize` command.
    command: Option<Grow>,
}

impl Growth {
    /// Cancels the local steps that have not begun.
    pub(super) fn cancel(&mut self) {
        (self.unzeroed, self.owes_reply, self.is_measuring) = (None, false, false);
    }

    /// True until the new size is durable.
    pub(super) fn is_size_changing(&self, volume: &Volume) -> bool {
        self.unzeroed.is_some() || self.zeroes.is_busy() || volume.backing.is_resizing()
    }

    pub(super) fn report_size_if_due(&mut self, cx: &mut Context<'_>, volume: VolumeIndex, peer: PeerIndex) {
        let is_changing = self.is_size_changing(&cx.volumes[volume]);
        if !is_changing && !self.is_measuring && std::mem::take(&mut self.owes_reply) {
            let sectors = cx.volumes[volume].device_sectors;
            let capacity = cx.volumes[volume].own_capacity();
            cx.send_copy_message(volume, peer, CopyMessage::Grown { sectors, capacity });
        }
    }

    pub(super) fn is_resize_running(&self) -> bool {
        self.command.is_some()
    }

    /// Notes a node's reply for the current stage. Any other is left over from a resize that was aborted.
    fn note_size_of(&mut self, node: NodeId, sectors: u64, capacity: u64) {
        let Some(grow) = self.command.as_mut().filter(|it| it.awaited.contains(node)) else {
            return;
        };
        match &mut grow.stage {
            GrowStage::Measuring { capacities, .. } => capacities.push((capacity, node)),
            GrowStage::Copies(wanted) if *wanted == sectors => {}
            GrowStage::Copies(_) | GrowStage::Own(_) => return,
        }
        grow.awaited.remove(node);
    }
}

#[derive(Debug)]
struct Grow {
    id: CommandId,
    /// The nodes that have not finished the current stage.
    awaited: NodeSet,
    stage: GrowStage,
}

#[derive(Debug)]
enum GrowStage {
    Measuring {
        requested: Option<u64>,
        capacities: Vec<(u64, NodeId)>,
    },
    /// The other copies take this size.
    Copies(u64),
    /// The Primary takes this size.
    Own(u64),
}

impl Volume {
    fn own_capacity(&self) -> u64 {
        self.disk.as_ref().map_or(0, |disk| disk.capacity())
    }
}

impl MultiCopyState {
    /// Continues after the local device has been measured, and its metadata is in place or could not be moved.
    pub(crate) fn on_capacity_known(
        &mut self,
        out: &mut Output,
        local: &Volume,
        volume: VolumeIndex,
        placed: Result<(), Refusal>,
    ) {
        self.volumes[volume].growth.is_measuring = false;
        self.note_change(out);
        let is_awaited = |grow: &Grow| grow.awaited.contains(self.node_id);
        match placed {
            Ok(()) => self.volumes[volume].growth.note_size_of(self.node_id, 0, local.own_capacity()),
            Err(refusal) if self.volumes[volume].growth.command.as_ref().is_some_and(is_awaited) => {
                self.end_grow(out, volume, Err(refusal))
            }
            Err(_) => {}
        }
    }

    /// Measures the device again and again while it is too small for the Primary's volume. It gets no session meanwhile,
    /// and therefore no `Grow`.
    pub(super) fn measure_if_too_small(&mut self, cx: &mut Context<'_>, volume: VolumeIndex) {
        let statuses = self.peers.iter().filter_map(|peer| peer.volumes[volume].status);
        let needed = statuses.filter(|status| status.is_primary).map(|status| status.sectors).max().unwrap_or(0);
        let is_idle = cx.role == Role::Secondary && !self.expects_writes(volume);
        if !is_idle || !cx.volumes[volume].has_disk() || needed <= cx.volumes[volume].own_capacity() {
            return;
        }
        let now = cx.out.now;
        let growth = &mut self.volumes[volume].growth;
        if self.schedule.is_reached(now, growth.measure_at) {
            growth.measure_at = now + MEASURE_INTERVAL;
            cx.out.actions.push(Action::Measure { volume: volume.0 });
        }
    }

    pub(super) fn begin_grow(
        &mut self,
        cx: &mut Context<'_>,
        id: CommandId,
        volume: VolumeIndex,
        requested: Option<u64>,
        may_leave_out: bool,
    ) {
        let present = (self.members.required | self.copies_at(Stage::Offered)) & self.members.others;
        let left_out = if may_leave_out { self.members.others - present } else { NodeSet::EMPTY };
        if let Err(refusal) =
            self.require_serving_primary().and_then(|()| self.check_grow(&cx.volumes[volume], volume, left_out))
        {
            return cx.out.reply_to_command(id, Err(refusal));
        }
        let stage = GrowStage::Measuring { requested, capacities: Vec::new() };
        self.volumes[volume].growth.command = Some(Grow { id, awaited: self.members.copies - left_out, stage });
        self.send_grow(cx, volume, 0);
        if cx.volumes[volume].has_disk() {
            cx.out.actions.push(Action::Measure { volume: volume.0 });
        }
    }

    fn check_grow(&self, local: &Volume, volume: VolumeIndex, left_out: NodeSet) -> Result<(), Refusal> {
        self.require_own_copy()?;
        if self.volumes[volume].growth.is_resize_running() || self.volumes[volume].growth.is_size_changing(local) {
            return Err(Refusal::state(StateRefusal::InTransientState, "another resize is in progress; try again"));
        }
        let behind = self.unsynchronized_copies() - left_out;
        if behind.is_empty() {
            return Ok(());
        }
        let message = format!("a resize needs every copy, and these are not synchronized: {}", self.list_names(behind));
        Err(Refusal::configuration(ConfigurationRefusal::ResizeDuringResync, message)
            .next(format!("wait-sync {}", shell::quote(&self.name))))
    }

    /// Marks the sectors that the volume has just gained for the copies that may have old data there. The size becomes durable
    /// only after these bitmap pages.
    fn mark_added_space(&self, mut disk: LocalDisk<'_>, (start, end): (u64, u64)) {
        if start >= end || Mutant::AddedSpaceNotMarkedForAbsentCopy.active() {
            return;
        }
        for node in (self.members.unmerged.without(self.node_id) - self.copies_at(Stage::Offered)).iter() {
            if let Some((bitmap, slot)) = disk.slot_mut(node) {
                bitmap.set_range(slot, BlockIndex(start / BLOCK_SECTORS), BlockIndex(end.div_ceil(BLOCK_SECTORS)));
            }
        }
    }

    pub(super) fn list_names(&self, nodes: NodeSet) -> String {
        self.view.as_ref().map(|view| names_of(view, nodes).join(", ")).unwrap_or_default()
    }

    /// Sends `Grow` in every session, and returns the receivers.
    fn send_grow(&self, cx: &mut Context<'_>, volume: VolumeIndex, sectors: u64) -> NodeSet {
        let peers: Vec<_> = self.peers.indices().filter(|peer| self.session(volume, *peer).is_some()).collect();
        peers.iter().for_each(|peer| cx.send_copy_message(volume, *peer, CopyMessage::Grow { sectors }));
        peers.into_iter().map(|peer| self.node_of(peer)).collect()
    }

    pub(super) fn on_grown(&mut self, volume: VolumeIndex, peer: PeerIndex, sectors: u64, capacity: u64) {
        let node = self.node_of(peer);
        self.volumes[volume].growth.note_size_of(node, sectors, capacity);
    }

    fn set_grow_stage(&mut self, out: &mut Output, volume: VolumeIndex, stage: GrowStage, awaited: NodeSet) {
        if let Some(grow) = &mut self.volumes[volume].growth.command {
            (grow.stage, grow.awaited) = (stage, awaited);
        }
        self.note_change(out);
    }

    /// The new size: the requested one, or the largest that every disk can hold.
    fn choose_size(
        &self,
        volume: &Volume,
        requested: Option<u64>,
        capacities: &[(u64, NodeId)],
    ) -> Result<u64, Refusal> {
        let current = volume.device_sectors;
        let number = volume.settings.number;
        let room = capacities.iter().map(|(capacity, _)| *capacity);
        let least = room.clone().min().unwrap_or(current);
        let most = room.max().unwrap_or(current);
        // If only some disks have grown, the operator expects more than the current size.
        let largest = if least > current { least } else { most };
        let sectors =
            requested.map_or(largest, |it| if it == current { it } else { it / BLOCK_SECTORS * BLOCK_SECTORS });
        if sectors < current {
            let message =
                format!("volume {number} has {current} sectors, and a volume with more than two copies cannot shrink");
            return Err(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message));
        }
        if sectors <= least {
            return Ok(sectors);
        }
        let names = self
            .list_names(capacities.iter().filter(|(capacity, _)| *capacity < sectors).map(|(_, node)| *node).collect());
        let message = format!("volume {number} cannot have {sectors} sectors: enlarge the disks of {names} first");
        Err(Refusal::configuration(ConfigurationRefusal::DiskTooSmall, message)
            .next(format!("resize {}", shell::quote(&self.name))))
    }

    /// Aborts the resize because the session with `peer` has ended, unless the Primary has the new size already.
    pub(super) fn abort_grow(&mut self, out: &mut Output, local: &Volume, volume: VolumeIndex, peer: PeerIndex) {
        let Some(grow) = &self.volumes[volume].growth.command else { return };
        if matches!(grow.stage, GrowStage::Own(sectors) if sectors == local.device_sectors) {
            return;
        }
        let message = format!("the connection to {} was lost during the resize; try again", self.peers[peer].name);
        let refusal = Refusal::state(StateRefusal::NeedConnection, message)
            .next(format!("wait-sync {}", shell::quote(&self.name)));
        self.end_grow(out, volume, Err(refusal));
    }

    pub(super) fn end_grow(&mut self, out: &mut Output, volume: VolumeIndex, result: Result<(), Refusal>) {
        let growth = &mut self.volumes[volume].growth;
        if let Some(grow) = growth.command.take() {
            growth.cancel();
            out.reply_to_command(grow.id, result);
            // A copy cannot tell which others took part, and may have marked the added space for them.
            self.schedule_clear_bits(out, volume, self.members.others);
            self.note_change(out);
        }
    }
}

/// The local size.
impl Resource {
    /// Starts giving the local disk another size. Added space is zeroed first and, if it `differs`, marked in all slots.
    pub(super) fn change_size(&mut self, volume: VolumeIndex, sectors: u64, differs: bool) {
        let current = self.volumes[volume].device_sectors;
        let added = SectorRange { start: Sector(current.min(sectors)), sectors: sectors.saturating_sub(current) };
        let growth = &mut self.rules.copies_mut().volumes[volume].growth;
        (growth.unzeroed, growth.differs) = (Some(added), differs);
        self.continue_size_change(volume);
    }

    fn continue_size_change(&mut self, volume: VolumeIndex) {
        let growth = &mut self.rules.copies_mut().volumes[volume].growth;
        let Some(rest) = growth.unzeroed.take_if(|_| !growth.zeroes.is_busy()) else { return };
        if rest.sectors == 0 {
            let differs = growth.differs;
            let before = self.volumes[volume].device_sectors;
            self.set_size(volume, rest.end().0, differs);
            let disk = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready).disk;
            return self.rules.copies().mark_added_space(disk, (before, rest.end().0));
        }
        let mut disk = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready).disk;
        growth.unzeroed = Some(growth.zeroes.submit(&mut self.out, &mut disk, rest));
    }

    pub(crate) fn on_space_of_copy_zeroed(&mut self, volume: VolumeIndex, result: Result<(), DiskError>) {
        self.rules.copies_mut().volumes[volume].growth.zeroes.on_completed(self.out.now);
        self.rules.note_change(&mut self.out);
        match result {
            Ok(()) => self.continue_size_change(volume),
            Err(error) => self.on_data_error(volume, &error, Attempt::write(true)),
        }
    }
}

/// A copy's part.
impl Resource {
    pub(super) fn on_grow(&mut self, volume: VolumeIndex, sectors: u64) -> Result<(), Unexpected> {
        expect_that(
            self.rules.copies().copy_stage(volume) == Some(CopyStage::Synchronized)
                && sectors <= self.volumes[volume].own_capacity(),
        )?;
        let growth = &mut self.rules.copies_mut().volumes[volume].growth;
        growth.owes_reply = true;
        if sectors == 0 {
            growth.is_measuring = true;
            self.out.actions.push(Action::Measure { volume: volume.0 });
        } else {
            self.change_size(volume, sectors, false);
        }
        Ok(())
    }
}

/// The Primary's part.
impl Resource {
    pub(super) fn settle_grow(&mut self, volume: VolumeIndex) {
        let Some(grow) = self.rules.copies().volumes[volume].growth.command.as_ref().filter(|it| it.awaited.is_empty())
        else {
            return;
        };
        match grow.stage {
            GrowStage::Measuring { requested, ref capacities } => {
                match self.rules.copies().choose_size(&self.volumes[volume], requested, capacities) {
                    Ok(sectors) if sectors > self.volumes[volume].device_sectors => {
                        let awaited = self.with_copies(|copies, cx| copies.send_grow(cx, volume, sectors));
                        self.rules.copies_mut().set_grow_stage(
                            &mut self.out,
                            volume,
                            GrowStage::Copies(sectors),
                            awaited,
                        );
                    }
                    result => self.rules.copies_mut().end_grow(&mut self.out, volume, result.map(drop)),
                }
            }
            GrowStage::Copies(sectors) => {
                self.rules.copies_mut().set_grow_stage(&mut self.out, volume, GrowStage::Own(sectors), NodeSet::EMPTY);
                let state = &mut self.volumes[volume];
                let Some(marks) = &mut state.memory_marks else { return self.change_size(volume, sectors, false) };
                marks.bitmap.resize(sectors.div_ceil(BLOCK_SECTORS), false);
                let before = std::mem::replace(&mut state.device_sectors, sectors);
                let disk = state.parts(volume, &mut self.pending, &mut self.ready).disk;
                self.rules.copies().mark_added_space(disk, (before, sectors));
            }
            GrowStage::Own(_) if self.rules.copies().source_node().is_none() => {
                self.rules.copies_mut().end_grow(&mut self.out, volume, Err(StateRefusal::IsDiskless.into()))
            }
            GrowStage::Own(_) if self.rules.copies().volumes[volume].growth.is_size_changing(&self.volumes[volume]) => {
            }
            GrowStage::Own(_) => self.rules.copies_mut().end_grow(&mut self.out, volume, Ok(())),
        }
    }
}
