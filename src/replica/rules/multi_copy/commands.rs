//! The admin commands that differ under multi-copy rules. None of them asks a peer for its agreement.

use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::ids::CommandId;
use shimai_model::shell;
use shimai_model::state::{DiskState, Role};

use super::context::Context;
use super::copy::CopyStage;
use super::primary::Stage;
use super::state::MultiCopyState;
use crate::Resource;
use crate::action::Action;
use crate::admin::refusal::Refusal;
use crate::event::{Command, DeviceFacts};
use crate::index::VolumeIndex;
use crate::node_set::NodeSet;
use crate::output::Output;

impl MultiCopyState {
    /// Refuses a command that must run on a Primary with its source.
    pub(super) fn require_serving_primary(&self) -> Result<(), Refusal> {
        if self.source_node().is_some() && !self.is_alone() {
            return Ok(());
        }
        let name = &self.name;
        let holder = self.view.as_ref().and_then(|view| view.holder.as_ref()).filter(|_| !self.is_holder());
        Err(needs_serving_primary(name, holder.map(String::as_str)))
    }

    fn refuse_on_primary(&self) -> Refusal {
        let name = &self.name;
        let message =
            format!("this node is the Primary of {name}, and its disk cannot change meanwhile; move the role first");
        Refusal::state(StateRefusal::DeviceInUse, message).advise(Advice::cluster(&["resource", "move", name]))
    }

    /// True if `wait-sync` is over: on the Primary every copy is synchronized, and on a copy its own session.
    pub(crate) fn are_copies_synchronized(&self, role: Role, volume: VolumeIndex) -> bool {
        if self.is_alone() {
            true
        } else if role == Role::Primary {
            self.source_node().is_some() && self.unsynchronized_copies().is_empty() && !self.own_copy.is_behind()
        } else if self.members.is_diskless {
            self.peers.iter().any(|peer| peer.is_primary)
        } else {
            self.copy_stage(volume) == Some(CopyStage::Synchronized)
        }
    }

    pub(super) fn unsynchronized_copies(&self) -> NodeSet {
        self.members.others - self.copies_at(Stage::Synchronized)
    }

    /// Refuses the waiting commands if no full resync can begin.
    pub(super) fn settle_invalidation(&mut self, cx: &mut Context<'_>, volume: VolumeIndex) {
        if self.volumes[volume].invalidations.is_empty() {
            return;
        }
        let has_holder = self.view.as_ref().is_some_and(|view| view.holder.is_some());
        let has_other_copy = !self.members.counted.without(self.node_id).is_empty();
        let refusal = if !cx.volumes[volume].has_disk() {
            StateRefusal::IsDiskless.into()
        } else if cx.role == Role::Primary || self.is_holder() {
            self.refuse_on_primary()
        } else if !has_holder || !has_other_copy {
            let message = "the copy was not invalidated: that needs a Primary, and another copy in the in-sync set";
            Refusal::state(StateRefusal::NeedConnection, message).next(format!("why {}", shell::quote(&self.name)))
        } else {
            return;
        };
        self.end_invalidations(cx.out, volume, &Err(refusal));
    }

    pub(super) fn end_invalidations(&mut self, out: &mut Output, volume: VolumeIndex, result: &Result<(), Refusal>) {
        for id in std::mem::take(&mut self.volumes[volume].invalidations) {
            out.reply_to_command(id, result.clone());
        }
    }
}

impl Resource {
    /// Runs or refuses a command.
    pub(crate) fn on_multi_copy_command(&mut self, id: CommandId, command: Command) {
        use Command as C;
        self.rules.note_change(&mut self.out);
        if matches!(command, C::Secondary | C::StepDown | C::RevokeTenure | C::Down) {
            self.cancel_promotion();
        }
        let result =
            match command {
                C::Primary { force } => return self.begin_multi_copy_promotion(id, force),
                C::Secondary => return self.commands.begin_demotion(&mut self.out, self.role, &self.volumes, id),
                C::StepDown => {
                    self.commands.demotion_with_open_clients = Some(id);
                    return self.commands.begin_demotion(&mut self.out, self.role, &self.volumes, id);
                }
                C::RevokeTenure => return self.revoke_tenure(id),
                C::Down => return self.commands.begin_down(&mut self.out, self.role, &self.lease, &self.volumes, id),
                C::ClosePreviousHolder { .. } => {
                    self.close_sessions_as_copy();
                    return self.commands.awaiting_drain.push(id);
                }
                C::Attach { volume, facts } => return self.attach_copy(id, VolumeIndex(volume), facts),
                C::Detach { volume, force: false } => return self.detach_copy(id, VolumeIndex(volume)),
                C::Detach { volume, force: true } => return self.detach(id, VolumeIndex(volume), true),
                C::Connect { discard_my_data: false, .. } => return self.connect_copies(id),
                C::Disconnect { .. } => return self.disconnect_copies(id),
                C::Invalidate { volume } => return self.invalidate_copy(id, VolumeIndex(volume)),
                C::Verify { volume, start, stop } => self.rules.copies().require_serving_primary().and_then(|()| {
                    self.with_copy_verify(VolumeIndex(volume), |verify, cx| verify.begin(cx, start, stop))
                }),
                C::Resize { volume, sectors, assume_peer_has_space, .. } => {
                    return self.with_copies(|copies, cx| {
                        copies.begin_grow(cx, id, VolumeIndex(volume), sectors, assume_peer_has_space)
                    });
                }
                C::PauseSync { volume } => self.set_pause(VolumeIndex(volume), true),
                C::ResumeSync { volume } => self.set_pause(VolumeIndex(volume), false),
                C::SuspendIo => self.set_suspended(true),
                C::ResumeIo => self.set_suspended(false),
                C::ForgetSnapshot { volume } => self.forget_snapshot(VolumeIndex(volume)),
                C::Checkpoint(checkpoint) => self.create_checkpoint(checkpoint),
                C::ForgetCheckpoint(checkpoint) => {
                    self.delete_checkpoint(checkpoint);
                    Ok(())
                }
                C::WaitConnect => return self.commands.wait_connect.push(id),
                C::WaitSync { volume } => return self.commands.wait_sync.push((VolumeIndex(volume), id)),
                C::Adjust { peers, volumes, handlers, suspend_without_data } => {
                    self.on_adjust(peers, volumes, handlers, suspend_without_data)
                }
                C::Connect { discard_my_data: true, .. } | C::InvalidateRemote { .. } | C::Resolve { .. } => {
                    return self.refuse_two_copy_command(id, "invalidate");
                }
                C::NewCurrentUuid { .. } | C::Outdate { .. } | C::ConfirmInSync { .. } | C::MarkRestore { .. } => {
                    return self.refuse_two_copy_command(id, "why");
                }
            };
        self.out.reply_to_command(id, result);
    }

    /// Refuses a command that only pairs have, and suggests the command `instead`.
    pub(crate) fn refuse_two_copy_command(&mut self, id: CommandId, instead: &str) {
        let name = &self.settings.name;
        let message =
            format!("this command is only for a pair: the cluster decides which copies of {name} are current");
        let advice = match ReplicaVerb::named(instead) {
            Some(verb) => Advice::verb(verb, name).at("on the node whose copy is to be discarded"),
            None => Advice::command(&[instead, name]),
        };
        let refusal = Refusal::configuration(ConfigurationRefusal::InvalidRequest, message).advise(advice);
        self.out.reply_to_command(id, Err(refusal));
    }

    pub(crate) fn cancel_multi_copy_command(&mut self, id: CommandId) {
        self.commands.cancel(id);
        self.rules.copies_mut().volumes.iter_mut().for_each(|volume| volume.verify.cancel_repair(id));
        self.rules
            .copies_mut()
            .volumes
            .iter_mut()
            .for_each(|volume| volume.invalidations.retain(|waiting| *waiting != id));
        if self.rules.copies().promotion.is_some_and(|promotion| promotion.id == id) {
            self.cancel_promotion();
        }
        self.rules.note_change(&mut self.out);
    }

    fn cancel_promotion(&mut self) {
        self.fail_multi_copy_promotion(Refusal::state(StateRefusal::InTransientState, "the promotion was cancelled"));
    }

    /// Attaches a disk. A Primary takes one only if it can resync it.
    fn attach_copy(&mut self, id: CommandId, volume: VolumeIndex, facts: DeviceFacts) {
        let is_primary = self.role == Role::Primary || self.rules.copies().is_storing_promotion();
        let can_resync = self.rules.copies().own_copy.is_behind() && self.rules.source_peer().is_some();
        if !is_primary || can_resync || self.volumes[volume].disk_state != DiskState::Diskless {
            return self.begin_attach(id, volume, facts);
        }
        self.out.actions.push(Action::ReleaseDisk { volume: volume.0 });
        self.out.reply_to_command(id, Err(self.rules.copies().refuse_on_primary()));
    }

    fn detach_copy(&mut self, id: CommandId, volume: VolumeIndex) {
        let checked = self.volumes[volume].refuse_without_disk().and_then(|()| match self.volumes[volume].disk_state {
            DiskState::Attaching => {
                Err(Refusal::state(StateRefusal::InTransientState, "the disk is being attached; try again"))
            }
            state if state > DiskState::Failed && self.role == Role::Primary => {
                Err(self.rules.copies().refuse_on_primary())
            }
            _ => Ok(()),
        });
        if let Err(refusal) = checked {
            return self.out.reply_to_command(id, Err(refusal));
        }
        self.commands.detaching.push((volume, id));
        if self.volumes[volume].has_disk() {
            // The change of the disk state ends the session, which marks its pending writes before the bitmap is written.
            self.begin_close(volume);
        }
    }

    fn connect_copies(&mut self, id: CommandId) {
        let is_idle = |peer| self.peers[peer].connection.is_off() && self.rules.copies().may_connect(peer);
        if self.rules.copies().wants_connections && !self.peers.indices().any(is_idle) {
            let message = format!("{} is already connected or connecting", self.settings.name);
            return self
                .out
                .reply_to_command(id, Err(Refusal::configuration(ConfigurationRefusal::AlreadyConnected, message)));
        }
        self.rules.copies_mut().wants_connections = !self.rules.copies().is_alone();
        self.peers.iter_mut().filter(|peer| peer.connection.is_off()).for_each(|peer| peer.connection.forget_loss());
        self.connect_members();
        self.out.reply_to_command(id, Ok(()));
    }

    fn disconnect_copies(&mut self, id: CommandId) {
        self.rules.copies_mut().stop_connecting();
        for peer in self.peers.indices() {
            if !self.peers[peer].connection.is_off() {
                self.disconnect_peer(peer);
            }
        }
        self.out.reply_to_command(id, Ok(()));
    }
}

/// `invalidate`. The disk does not change until the Primary has had the copy dropped and begins a full resync, so the
/// in-sync set never lists an Inconsistent disk.
impl Resource {
    fn invalidate_copy(&mut self, id: CommandId, volume: VolumeIndex) {
        self.rules.copies_mut().volumes[volume].invalidations.push(id);
        self.with_copies(|copies, cx| copies.settle_invalidation(cx, volume));
        let state = &self.rules.copies().volumes[volume];
        if let Some(session) = state.session.filter(|_| !state.invalidations.is_empty()) {
            self.close_session(session.peer(), "this copy is being invalidated");
        }
    }
}

/// The refusal of a command on a node that does not serve the resource `name`. `holder` is another node that does.
pub(crate) fn needs_serving_primary(name: &str, holder: Option<&str>) -> Refusal {
    let message = match holder {
        Some(holder) => format!("this command runs on the Primary of {name}, which is {holder}"),
        None => format!("this command needs a Primary that serves {name} under the cluster manager"),
    };
    Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
        .next(format!("status {name}", name = shell::quote(name)))
}
