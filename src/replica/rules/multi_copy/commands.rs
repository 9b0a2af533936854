//! The admin commands that differ under multi-copy rules. None of them asks a peer for its agreement.

use super::copy::CopyStage;
use super::primary::Stage;
use crate::control::refusal::{ConfigurationRefusal, StateRefusal};
use crate::model::ids::CommandId;
use crate::model::state::{DiskState, Role};
use crate::replica::Resource;
use crate::replica::action::Action;
use crate::replica::admin::refusal::Refusal;
use crate::replica::event::Command;
use crate::replica::index::VolumeIndex;
use crate::replica::node_set::NodeSet;

impl Resource {
    /// Runs or refuses a command. Returns false if the code for pairs must run it.
    pub(in crate::replica) fn intercept_command(&mut self, id: CommandId, command: &Command) -> bool {
        use Command as C;
        self.note_copy_change();
        match *command {
            C::Primary { force } => self.begin_multi_copy_promotion(id, force),
            C::Secondary | C::StepDown | C::Abdicate | C::Down => {
                self.cancel_promotion();
                return false;
            }
            C::Part { .. } => {
                self.close_sessions_as_copy();
                self.commands.awaiting_drain.push(id);
            }
            C::Attach { volume, .. } => return self.refuse_attach_on_primary(id, VolumeIndex(volume)),
            C::Detach { volume, force: false } => self.detach_copy(id, VolumeIndex(volume)),
            C::Connect { discard_my_data: false, .. } => self.connect_copies(id),
            C::Disconnect { .. } => self.disconnect_copies(id),
            C::Invalidate { volume } => self.invalidate_copy(id, VolumeIndex(volume)),
            C::Verify { volume, start, stop } => {
                let result = self.begin_verify_of_copies(VolumeIndex(volume), start, stop);
                self.reply_to_command(id, result);
            }
            C::Resize { volume, sectors, .. } => self.begin_grow(id, VolumeIndex(volume), sectors),
            C::Connect { .. } | C::InvalidateRemote { .. } | C::Resolve { .. } => {
                self.refuse_two_copy_command(id, "invalidate")
            }
            C::NewCurrentUuid { .. } | C::Outdate { .. } | C::Vouch { .. } => self.refuse_two_copy_command(id, "why"),
            _ => return false,
        }
        true
    }

    /// Refuses a command that only pairs have, and suggests the command `instead`.
    pub(in crate::replica) fn refuse_two_copy_command(&mut self, id: CommandId, instead: &str) {
        let name = &self.settings.name;
        let message =
            format!("this command is only for a pair: the cluster decides which copies of {name} are current");
        let next = match instead {
            "invalidate" => format!("invalidate {name}    (on the node whose copy is to be discarded)"),
            _ => format!("{instead} {name}"),
        };
        let refusal = Refusal::configuration(ConfigurationRefusal::InvalidRequest, message).next(next);
        self.reply_to_command(id, Err(refusal));
    }

    /// Refuses a command that must run on a Primary with its source.
    pub(super) fn require_serving_primary(&self) -> Result<(), Refusal> {
        if self.source_node().is_some() && !self.copies.is_alone() {
            return Ok(());
        }
        let name = &self.settings.name;
        let holder = self.copies.view.as_ref().and_then(|view| view.holder.as_ref()).filter(|_| !self.is_holder());
        let message = match holder {
            Some(holder) => format!("this command runs on the Primary of {name}, which is {holder}"),
            None => format!("this command needs a Primary that serves {name} under the cluster manager"),
        };
        Err(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message).next(format!("status {name}")))
    }

    pub(in crate::replica) fn cancel_multi_copy_command(&mut self, id: CommandId) {
        self.commands.cancel(id);
        self.copies.volumes.iter_mut().for_each(|volume| volume.invalidations.retain(|waiting| *waiting != id));
        if self.copies.promotion.is_some_and(|promotion| promotion.id == id) {
            self.cancel_promotion();
        }
        self.note_copy_change();
    }

    fn cancel_promotion(&mut self) {
        self.fail_multi_copy_promotion(Refusal::state(StateRefusal::InTransientState, "the promotion was cancelled"));
    }

    /// Refuses a disk for a Primary, whose source is fixed for the period. Returns false if the attach may proceed.
    fn refuse_attach_on_primary(&mut self, id: CommandId, volume: VolumeIndex) -> bool {
        let is_primary = self.role == Role::Primary || self.is_storing_promotion();
        if !is_primary || self.volumes[volume].disk_state != DiskState::Diskless {
            return false;
        }
        self.out.actions.push(Action::ReleaseDisk { volume: volume.0 });
        self.reply_to_command(id, Err(self.refuse_on_primary()));
        true
    }

    fn refuse_on_primary(&self) -> Refusal {
        let name = &self.settings.name;
        let message =
            format!("this node is the Primary of {name}, and its disk cannot change meanwhile; move the role first");
        Refusal::state(StateRefusal::DeviceInUse, message).next(format!("resource move {name}"))
    }

    fn detach_copy(&mut self, id: CommandId, volume: VolumeIndex) {
        let checked = self.refuse_without_disk(volume).and_then(|()| match self.volumes[volume].disk_state {
            DiskState::Attaching => {
                Err(Refusal::state(StateRefusal::InTransientState, "the disk is being attached; try again"))
            }
            state if state > DiskState::Failed && self.role == Role::Primary => Err(self.refuse_on_primary()),
            _ => Ok(()),
        });
        if let Err(refusal) = checked {
            return self.reply_to_command(id, Err(refusal));
        }
        self.commands.detaching.push((volume, id));
        if self.volumes[volume].has_disk() {
            // The change of the disk state ends the session, which marks its pending writes before the bitmap is written.
            self.begin_close(volume);
        }
    }

    fn connect_copies(&mut self, id: CommandId) {
        let is_idle = |peer| self.peers[peer].connection.is_off() && self.may_connect(peer);
        if self.copies.wants_connections && !self.peers.indices().any(is_idle) {
            let message = format!("{} is already connected or connecting", self.settings.name);
            return self
                .reply_to_command(id, Err(Refusal::configuration(ConfigurationRefusal::AlreadyConnected, message)));
        }
        self.copies.wants_connections = !self.copies.is_alone();
        self.peers.iter_mut().filter(|peer| peer.connection.is_off()).for_each(|peer| peer.connection.forget_loss());
        self.connect_members();
        self.reply_to_command(id, Ok(()));
    }

    fn disconnect_copies(&mut self, id: CommandId) {
        self.copies.stop_connecting();
        for peer in self.peers.indices() {
            if !self.peers[peer].connection.is_off() {
                self.disconnect_peer(peer);
            }
        }
        self.reply_to_command(id, Ok(()));
    }

    /// True if `wait-sync` is over: on the Primary every copy is synchronized, and on a copy its own session.
    pub(in crate::replica) fn are_copies_synchronized(&self, volume: VolumeIndex) -> bool {
        if self.copies.is_alone() {
            true
        } else if self.role == Role::Primary {
            self.source_node().is_some() && self.unsynchronized_copies().is_empty()
        } else if self.copies.members.is_diskless {
            self.copies.peers.iter().any(|peer| peer.is_primary)
        } else {
            self.copy_stage(volume) == Some(CopyStage::Synchronized)
        }
    }

    pub(super) fn unsynchronized_copies(&self) -> NodeSet {
        self.copies.members.others - self.copies_at(Stage::Synchronized)
    }
}

/// `invalidate`. The disk does not change until the Primary has had the copy dropped and begins a full resync, so the
/// in-sync set never lists an Inconsistent disk.
impl Resource {
    fn invalidate_copy(&mut self, id: CommandId, volume: VolumeIndex) {
        self.copies.volumes[volume].invalidations.push(id);
        self.settle_invalidation(volume);
        let state = &self.copies.volumes[volume];
        if let Some(session) = state.session.filter(|_| !state.invalidations.is_empty()) {
            self.close_session(session.peer, "this copy is being invalidated");
        }
    }

    /// Refuses the waiting commands if no full resync can begin.
    pub(super) fn settle_invalidation(&mut self, volume: VolumeIndex) {
        if self.copies.volumes[volume].invalidations.is_empty() {
            return;
        }
        let has_holder = self.copies.view.as_ref().is_some_and(|view| view.holder.is_some());
        let has_other_copy = !self.copies.members.counted.without(self.settings.node_id).is_empty();
        let refusal = if !self.volumes[volume].has_disk() {
            StateRefusal::IsDiskless.into()
        } else if self.role == Role::Primary || self.is_holder() {
            self.refuse_on_primary()
        } else if !has_holder || !has_other_copy {
            let message = "the copy was not invalidated: that needs a Primary, and another copy in the in-sync set";
            Refusal::state(StateRefusal::NeedConnection, message).next(format!("why {}", self.settings.name))
        } else {
            return;
        };
        self.end_invalidations(volume, &Err(refusal));
    }

    pub(super) fn end_invalidations(&mut self, volume: VolumeIndex, result: &Result<(), Refusal>) {
        for id in std::mem::take(&mut self.copies.volumes[volume].invalidations) {
            self.reply_to_command(id, result.clone());
        }
    }
}
