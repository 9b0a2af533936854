//! The local disk under multi-copy rules: its attach, its state, its errors and its loss.
//!
//! No handshake compares the disk. Only CONSISTENT in its flags decides anything; whether it is UpToDate or Outdated follows
//! from the view and the session.
//!
//! Invariant: a disk that fails a write or a flush is dropped without a clean close, so the next attach marks every extent
//! of its activity log.

use shimai_metadata::disk_record::DifferenceState;
use shimai_metadata::flags::DeviceFlags;
use shimai_model::copies::DiskMatch;
use shimai_model::ids::CommandId;
use shimai_model::state::{DiskState, Role};

use super::copy::CopyStage;
use super::link::{is_attached, is_consistent};
use super::primary::Stage;
use super::state::MultiCopyState;
use crate::Resource;
use crate::action::LogLevel;
use crate::disk::attach::SizeConflict;
use crate::disk::error::Attempt;
use crate::index::VolumeIndex;
use crate::volume::Volume;

impl MultiCopyState {
    /// Whether the view has the local copy in the in-sync set. `None` without a view.
    pub(crate) fn is_listed_in_sync(&self) -> Option<bool> {
        self.view.as_ref().map(|_| self.members.counted.contains(self.node_id))
    }

    /// True if the online members of the in-sync set on other nodes are too few to serve.
    pub(crate) fn do_other_copies_lack_minimum(&self) -> bool {
        self.view.as_ref().is_some_and(|view| {
            let others = view.counted.difference(&view.offline).filter(|node| **node != self.node_name);
            others.count() < view.set.minimum(view.set.site)
        })
    }

    /// True if another node is in the in-sync set, and for a Primary also connected.
    pub(crate) fn has_other_good_copy(&self, role: Role) -> bool {
        match role {
            Role::Primary => !(self.copies_at(Stage::Resyncing) & self.members.counted).is_empty(),
            _ => !self.members.counted.without(self.node_id).is_empty(),
        }
    }

    pub(crate) fn is_promoting(&self) -> bool {
        self.promotion.is_some()
    }

    /// How the generation on the local disk relates to the grant record. `None` without a disk or a view.
    pub(super) fn classify_own(&self, volume: &Volume) -> Option<DiskMatch> {
        let number = volume.settings.number.0;
        let generation = volume.own_generation()?;
        Some(self.view.as_ref()?.generations.classify(number, &self.node_name, generation))
    }
}

impl Resource {
    /// Takes a disk whose metadata is ready into use, with the size in its superblock.
    pub(crate) fn finish_copy_attach(&mut self, command: CommandId, volume: VolumeIndex) {
        let flags = self.volumes[volume].disk.as_ref().expect("attached").superblock.flags;
        let state = match (flags.contains(DeviceFlags::CONSISTENT), flags.contains(DeviceFlags::WAS_UP_TO_DATE)) {
            (false, _) => DiskState::Inconsistent,
            (true, false) => DiskState::Outdated,
            (true, true) if self.role == Role::Primary => DiskState::Outdated,
            (true, true) => DiskState::Consistent,
        };
        if let Err(refusal) = self.rules.copies().check_returning_disk(&self.volumes[volume]) {
            return self.run_backing(volume, |backing, cx| backing.fail_attach(cx, command, refusal));
        }
        self.rules.copies_mut().volumes[volume].unflushed.iter_mut().for_each(|writes| writes.may_be_lost = true);
        self.volumes[volume].backing.accept_disk(self.out.now, state);
        if let Err(SizeConflict::Refused(refusal)) =
            self.with_backing(volume, |backing, cx| backing.fit_attached_size(cx, true))
        {
            return self.run_backing(volume, |backing, cx| backing.fail_attach(cx, command, refusal));
        }
        // The disk record describes one peer, and would be out of date if the volume became a pair again.
        self.volumes[volume].forget_peer_disk();
        if self.volumes[volume].record.record().differences != DifferenceState::None {
            self.rules.copies_mut().volumes[volume].verify.suspects_mut().on_recorded();
        }
        self.assign_disk_state(volume, state);
        self.out.reply_to_command(command, Ok(()));
    }

    pub(crate) fn assign_disk_state(&mut self, volume: VolumeIndex, new: DiskState) {
        let old = std::mem::replace(&mut self.volumes[volume].disk_state, new);
        if old == new {
            return;
        }
        self.out.log(LogLevel::Info, format!("volume {}: disk: {old} -> {new}", self.volumes[volume].settings.number));
        self.rules.copies_mut().track_lost_cache(&self.volumes[volume], volume);
        self.rules.note_change(&mut self.out);
        self.refresh_superblock(volume);
        if is_attached(old) && !is_attached(new) {
            self.on_own_disk_lost(volume);
        }
    }

    fn on_own_disk_lost(&mut self, volume: VolumeIndex) {
        let reason = "the local disk has failed or was detached";
        let state = &mut self.rules.copies_mut().volumes[volume];
        state.commits.cancel();
        state.growth.cancel();
        if let Some(session) = state.session {
            self.close_session(session.peer(), reason);
        }
        self.cancel_stored_promotion(reason);
        let ranges = |volume| self.rules.copies().pending_ranges(&self.requests, volume).map(move |it| (volume, it));
        let pending: Vec<_> = self.volumes.indices().flat_map(ranges).collect();
        if !self.with_copies(|copies, cx| copies.leave_own_copy(cx, &pending)) {
            return self.lose_source(reason);
        }
        for other in self.volumes.indices() {
            self.assign_disk_state(other, self.volumes[other].disk_state.min(DiskState::Outdated));
        }
        // A resync outlives neither its source nor a local disk.
        self.close_sessions(reason, |copies, peer| !copies.is_synchronized(peer));
    }

    /// Drops the disk after a failed operation, whatever `on-io-error` says. A failed read keeps the only good copy.
    pub(crate) fn apply_multi_copy_error_policy(&mut self, volume: VolumeIndex, attempt: Attempt) {
        if attempt != Attempt::Read || self.rules.copies().has_other_good_copy(self.role) {
            self.fail_disk(volume);
        }
    }

    /// Makes the consistent disk of a Secondary UpToDate or Outdated, or Consistent if it has lost its cache.
    pub(super) fn settle_secondary_disk(&mut self, volume: VolumeIndex) {
        let copies = self.rules.copies();
        let is_decided_here = self.role == Role::Secondary && copies.view.is_some() && !copies.is_storing_promotion();
        if !is_decided_here || !is_consistent(self.volumes[volume].disk_state) {
            return;
        }
        let is_counted = copies.members.counted.contains(self.settings.node_id)
            && matches!(copies.classify_own(&self.volumes[volume]), Some(DiskMatch::Current(_)));
        let is_mirrored = copies.volumes[volume]
            .session
            .is_some_and(|it| it.stage() >= CopyStage::Finishing && copies.is_synchronous(it));
        let state = match (is_counted || is_mirrored, copies.volumes[volume].has_lost_cache) {
            (true, false) => DiskState::UpToDate,
            (true, true) => DiskState::Consistent,
            (false, _) => DiskState::Outdated,
        };
        self.assign_disk_state(volume, state);
    }
}
