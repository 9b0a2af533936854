//! Admin commands: one function per command, and the state of commands that wait for a condition.

use std::collections::BTreeMap;

use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::ids::CommandId;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::handler::Handler;
use super::refusal::Refusal;
use crate::Resource;
use crate::connection::reason::DisconnectReason;
use crate::index::{PeerIndex, VolumeIndex};
use crate::lease::state::LeaseState;
use crate::output::Output;
use crate::rules::pair::peer_request::DisconnectMode;
use crate::settings::{Fencing, PeerSettings, VolumeSettings};
use crate::state::promotion::Promotion;
use crate::state::resume::ResumeState;
use crate::state::{Origin, View};
use crate::volume::Volumes;

/// Admin commands that still await their reply.
#[derive(Debug, Default)]
pub(crate) struct Commands {
    /// The number of handler runs requested so far, from which their IDs are taken.
    pub(super) handlers_run: u64,
    pub(crate) promotion: Option<Promotion>,
    pub(crate) recheck_promotion: bool,
    pub(crate) resume: ResumeState,
    /// The demotion that waits for I/O in flight to finish.
    pub(crate) demotion: Option<CommandId>,
    /// The demotion that proceeds even if clients have the volumes open: their sessions end with the tenure.
    pub(crate) demotion_with_open_clients: Option<CommandId>,
    /// Finished demotions, each with its number of superblocks not yet durable. With a slow disk, the node may be
    /// demoted again meanwhile.
    pub(crate) demoted: Vec<(CommandId, usize)>,
    pub(crate) detaching: Vec<(VolumeIndex, CommandId)>,
    /// `invalidate` commands that wait for the resync of the next connection, by volume.
    pub(crate) invalidating: Vec<(VolumeIndex, CommandId)>,
    pub(crate) wait_connect: Vec<CommandId>,
    /// The commands that wait until the disks have stored the mark of a restore.
    pub(crate) marking_restore: Vec<CommandId>,
    pub(crate) wait_sync: Vec<(VolumeIndex, CommandId)>,
    /// The command that is resolving a split brain.
    pub(crate) resolving: Option<CommandId>,
    down: Option<CommandId>,
    /// Commands that wait for the last writes of a closed connection to finish.
    pub(crate) awaiting_drain: Vec<CommandId>,
    /// True if this node has asked a Primary with a fencing policy to agree to the disconnect.
    disconnect_requested: bool,
    /// Peers to disconnect at the end of this event.
    pub(crate) disconnect_now: Vec<PeerIndex>,
}

impl Commands {
    /// Abandons a command whose caller no longer waits for the reply.
    pub(crate) fn cancel(&mut self, id: CommandId) {
        self.wait_connect.retain(|waiting| *waiting != id);
        self.marking_restore.retain(|waiting| *waiting != id);
        self.wait_sync.retain(|(_, waiting)| *waiting != id);
        self.invalidating.retain(|(_, waiting)| *waiting != id);
        if self.demotion == Some(id) {
            self.demotion = None;
        }
        if let Some(promotion) = self.promotion.as_mut().filter(|promotion| promotion.id() == id) {
            promotion.cancel();
        }
    }

    /// True if this detach command is still pending. If the disk is dropped for another reason, the command gets its
    /// reply and must not affect the next disk attached.
    pub(crate) fn is_detaching(&self, id: CommandId) -> bool {
        self.detaching.iter().any(|(_, waiting)| *waiting == id)
    }

    pub(crate) fn detaches(&self, volume: VolumeIndex) -> bool {
        self.detaching.iter().any(|(meant, _)| *meant == volume)
    }

    /// Removes a pending detach command. Returns true if it was still pending.
    pub(crate) fn forget_detach(&mut self, id: CommandId) -> bool {
        let before = self.detaching.len();
        self.detaching.retain(|(_, waiting)| *waiting != id);
        self.detaching.len() < before
    }

    pub(crate) fn begin_down(
        &mut self,
        out: &mut Output,
        role: Role,
        lease: &LeaseState,
        volumes: &Volumes,
        id: CommandId,
    ) {
        // The manager has already demoted this node. Any remaining client belongs to a tenure that has ended.
        let has_stepped_down = lease.gate().is_managed() && (role == Role::Secondary || self.demotion.is_some());
        if let Some(refusal) = volumes.refuse_while_open().filter(|_| !has_stepped_down) {
            return out.reply_to_command(id, Err(refusal));
        }
        self.down = Some(id);
    }

    fn settle_detaching(&mut self, out: &mut Output, volumes: &Volumes) {
        if self.detaching.is_empty() {
            return;
        }
        let (gone, left): (Vec<_>, Vec<_>) = std::mem::take(&mut self.detaching)
            .into_iter()
            .partition(|(volume, _)| volumes[*volume].disk_state == DiskState::Diskless);
        self.detaching.extend(left);
        for (_, id) in gone {
            out.reply_to_command(id, Ok(()));
        }
    }
}

impl Resource {
    pub(crate) fn on_adjust(
        &mut self,
        peers: Vec<PeerSettings>,
        volumes: Vec<VolumeSettings>,
        handlers: BTreeMap<Handler, String>,
        suspend_without_data: bool,
    ) -> Result<(), Refusal> {
        // Peers that follow the view change through `set_peer`.
        let peers = peers.into_iter().filter(|_| !self.rules.follow_view()).collect();
        let result = self.adjust(peers, volumes, suspend_without_data);
        if result.is_ok() {
            self.settings.handlers = handlers;
        }
        result
    }

    pub(crate) fn disconnect_peer(&mut self, peer: PeerIndex) {
        self.end_link(peer, ConnectionState::Disconnecting);
        self.peers[peer].connection.set_reason(Some(DisconnectReason::by_operator()));
    }

    pub(crate) fn detach(&mut self, id: CommandId, volume: VolumeIndex, force: bool) {
        if let Err(refusal) = self.volumes[volume].refuse_without_disk() {
            return self.out.reply_to_command(id, Err(refusal));
        }
        if !force && self.volumes[volume].backing.is_attaching() {
            let refusal = Refusal::state(StateRefusal::InTransientState, "the disk is being attached; try again");
            return self.out.reply_to_command(id, Err(refusal));
        }
        if !force && self.peers.indices().any(|peer| self.is_in_handshake(peer)) {
            let message = "a handshake is in progress; try again";
            return self.out.reply_to_command(id, Err(Refusal::state(StateRefusal::InTransientState, message)));
        }
        self.commands.detaching.push((volume, id));
        if force {
            return self.abandon_operations(volume, "the disk was detached by force");
        }
        for peer in self.peers.indices() {
            let view = self.view(volume, peer);
            let wanted = View { disk: DiskState::Failed, ..view };
            let checked = crate::state::transition(view, wanted, self.constraints(volume), Origin::Requested);
            if let Err(code) = checked {
                self.commands.forget_detach(id);
                let message = format!("{}: this is the only UpToDate copy, and it is in use", code.text());
                let refusal =
                    Refusal::state(code, message).advise(Advice::verb(ReplicaVerb::Secondary, &self.settings.name));
                return self.out.reply_to_command(id, Err(refusal));
            }
            if view.conn >= ConnectionState::Connected {
                return self.request_detach(volume, peer, id);
            }
        }
        self.begin_close(volume);
    }

    pub(crate) fn forget_snapshot(&mut self, volume: VolumeIndex) -> Result<(), Refusal> {
        if self.remove_snapshot(volume) {
            return Ok(());
        }
        let message = format!("volume {} has no undo snapshot", self.volumes[volume].settings.number);
        Err(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message))
    }

    pub(crate) fn set_pause(&mut self, volume: VolumeIndex, pause: bool) -> Result<(), Refusal> {
        for peer in self.peers.indices() {
            let view = self.view(volume, peer);
            if view.user_isp == pause {
                let name = &self.settings.name;
                let number = self.volumes[volume].settings.number;
                let (code, next) = match (pause, view.peer_isp) {
                    (false, false) if view.aftr_isp => (ConfigurationRefusal::PausedByDependency, None),
                    (true, _) => (ConfigurationRefusal::PauseAlreadySet, None),
                    (false, false) => (ConfigurationRefusal::PauseAlreadyClear, None),
                    (false, true) => {
                        let other = &self.peers[peer].settings.name;
                        (
                            ConfigurationRefusal::PausedByPeer,
                            Some(format!("resume-sync {name}/{number}    (on {other})", name = shell::quote(name))),
                        )
                    }
                };
                let refusal = Refusal::configuration(code, code.text());
                return Err(next.into_iter().fold(refusal, Refusal::next));
            }
            self.force_change(volume, peer, View { user_isp: pause, ..view });
        }
        Ok(())
    }

    /// Sets or clears the `resync-after` pause. `held` is true while a resync that must finish first is running.
    pub(crate) fn on_resync_order(&mut self, volume: VolumeIndex, held: bool) {
        for peer in self.peers.indices() {
            let view = self.view(volume, peer);
            self.force_change(volume, peer, View { aftr_isp: held, ..view });
        }
    }

    /// True if resyncs ordered after this volume must wait, because it is in a resync or verify, or is paused. Always
    /// false without a disk.
    #[must_use]
    pub fn holds_up_resyncs(&self, volume: usize) -> bool {
        let volume = VolumeIndex(volume);
        self.volumes[volume].has_disk()
            && self.peers.indices().any(|peer| {
                let view = self.view(volume, peer);
                view.conn.is_syncing() || view.user_isp || view.peer_isp || view.aftr_isp
            })
    }

    pub(crate) fn set_suspended(&mut self, suspended: bool) -> Result<(), Refusal> {
        if !suspended && self.lease.awaits_manager() {
            let message = "an in-sync copy was lost, and could be promoted without new writes: I/O resumes automatically \
                 once a majority of the cluster has recorded the loss";
            let refusal = Refusal::state(StateRefusal::PrimaryNop, message);
            return Err(refusal.next("quorum status"));
        }
        if !suspended && self.lease.gate().is_frozen() {
            self.peers.indices().for_each(|peer| self.drop_stalled_handshake(peer));
            if self.peers.indices().any(|peer| self.is_in_handshake(peer)) {
                // Resuming would start a new generation while the handshake is comparing generations.
                let message = "a handshake is in progress; try again";
                return Err(Refusal::state(StateRefusal::InTransientState, message));
            }
        }
        self.suspended = suspended;
        if !suspended {
            self.suspended_no_data = false;
            self.thaw("an operator resumed I/O");
            for volume in self.volumes.indices() {
                self.release_frozen(volume);
                self.settle_blocked(volume);
            }
        }
        Ok(())
    }

    /// Advances the pending commands, and replies to those whose condition now holds.
    pub(crate) fn settle_commands(&mut self) {
        for peer in std::mem::take(&mut self.commands.disconnect_now) {
            self.disconnect_peer(peer);
        }
        self.settle_promotion();
        if self.commands.demotion.is_some() {
            self.settle_demotion();
        }
        self.commands.settle_detaching(&mut self.out, &self.volumes);
        self.settle_invalidations();
        self.settle_waiting();
        self.commands.settle_close(&mut self.out, &self.receiver, &self.peers);
        self.settle_down();
    }

    fn settle_waiting(&mut self) {
        if !self.commands.wait_connect.is_empty() {
            let connected = self.peers.indices().filter(|peer| !self.is_peer_unused(peer.0)).all(|peer| {
                self.volumes.indices().all(|volume| self.view(volume, peer).conn >= ConnectionState::Connected)
            });
            if connected {
                for id in std::mem::take(&mut self.commands.wait_connect) {
                    self.out.reply_to_command(id, Ok(()));
                }
            }
        }
        self.settle_resolving();
        if self.commands.wait_sync.is_empty() {
            return;
        }
        let (done, left): (Vec<_>, Vec<_>) = std::mem::take(&mut self.commands.wait_sync)
            .into_iter()
            .partition(|(volume, _)| self.is_sync_over(*volume));
        self.commands.wait_sync.extend(left);
        for (_, id) in done {
            self.out.reply_to_command(id, Ok(()));
        }
    }

    /// Asks a Primary with a fencing policy, once, to agree to a disconnect that outdates the local disks. It would
    /// fence a peer that just disappears. Returns true while the reply is pending.
    fn request_disconnect_from_primary(&mut self, peer: PeerIndex) -> bool {
        let is_connected =
            self.volumes.indices().any(|volume| self.view(volume, peer).conn >= ConnectionState::Connected);
        let concerns = self.peers[peer].role == Role::Primary && self.peers[peer].settings.fencing != Fencing::DontCare;
        // A Primary without an UpToDate disk does not fence, and the local disk must stay usable.
        let has_data = self.volumes.indices().any(|volume| self.view(volume, peer).pdsk == DiskState::UpToDate);
        if !is_connected || !concerns || !has_data {
            return false;
        }
        if !std::mem::replace(&mut self.commands.disconnect_requested, true) {
            self.request_disconnect(peer, DisconnectMode::OutdatesLocal, CommandId::OF_THE_MACHINE);
        }
        self.peers[peer].changes.request.is_some()
    }

    /// Advances `down`: demotes, disconnects, then detaches, as each step becomes possible.
    fn settle_down(&mut self) {
        let Some(id) = self.commands.down else { return };
        if self.role == Role::Primary {
            if self.commands.demotion.is_some() || self.commands.promotion.is_some() {
                return;
            }
            if let Some(refusal) = self.volumes.refuse_while_open() {
                // A client opened a volume while the command waited to demote.
                return self.end_down(id, Err(refusal));
            }
            self.commands.demotion = Some(CommandId::OF_THE_MACHINE);
            return self.settle_demotion();
        }
        self.going_down = true;
        self.rules.stop_connecting();
        for peer in self.peers.indices() {
            if self.request_disconnect_from_primary(peer) {
                return;
            }
            self.peers[peer].stop_listening(&mut self.out, peer);
            if self.peers[peer].conn != ConnectionState::StandAlone {
                self.disconnect_peer(peer);
            }
        }
        for volume in self.volumes.indices() {
            let state = &self.volumes[volume];
            if state.disk.as_ref().is_some_and(|disk| !disk.is_closing()) && state.disk_state > DiskState::Failed {
                let drained = self.peers.indices().all(|peer| self.receiver.is_drained(&self.peers[peer], peer));
                if drained {
                    self.begin_close(volume);
                    self.settle_disk(volume);
                }
            }
        }
        if self.volumes.iter().all(|volume| volume.disk_state == DiskState::Diskless) {
            self.end_down(id, Ok(()));
        }
    }

    fn end_down(&mut self, id: CommandId, result: Result<(), Refusal>) {
        self.commands.down = None;
        self.commands.disconnect_requested = false;
        self.going_down = false;
        self.out.reply_to_command(id, result);
    }
}

impl Volumes {
    /// The `DeviceInUse` refusal, if a client has any volume open.
    pub(crate) fn refuse_while_open(&self) -> Option<Refusal> {
        let volume = self.iter().find(|volume| volume.openers > 0)?;
        let clients =
            if volume.openers == 1 { "1 client has".into() } else { format!("{} clients have", volume.openers) };
        let message = format!("{}: {clients} volume {} open", StateRefusal::DeviceInUse.text(), volume.settings.number);
        Some(Refusal::state(StateRefusal::DeviceInUse, message))
    }
}
