//! Admin commands: one function per command, and the state of commands that wait for a condition.

use std::collections::BTreeMap;

use super::refusal::Refusal;
use crate::control::refusal::{ConfigurationRefusal, StateRefusal};
use crate::generation;
use crate::model::ids::CommandId;
use crate::model::state::{ConnectionState, DiskState, Role};
use crate::replica::Resource;
use crate::replica::connection::digests::Digests;
use crate::replica::disk::metadata_writer::Then;
use crate::replica::disk::resize::ResizeOptions;
use crate::replica::event::Command;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::rules::pair::peer_request::{DisconnectMode, RequestedChange};
use crate::replica::rules::pair::verify::VerifyRange;
use crate::replica::settings::Fencing;
use crate::replica::state::promotion::Promotion;
use crate::replica::state::resume::ResumeState;
use crate::replica::state::{Origin, View};
use crate::wire::packet::UuidFlags;

/// Admin commands that still await their reply.
#[derive(Debug, Default)]
pub(in crate::replica) struct Commands {
    /// The number of handler runs requested so far, from which their IDs are taken.
    pub(super) handlers_run: u64,
    pub(in crate::replica) promotion: Option<Promotion>,
    pub(in crate::replica) recheck_promotion: bool,
    pub(in crate::replica) resume: ResumeState,
    /// The demotion that waits for I/O in flight to finish.
    pub(in crate::replica) demotion: Option<CommandId>,
    /// The demotion that proceeds even if clients have the volumes open: their sessions end with the tenure.
    pub(in crate::replica) demotion_with_open_clients: Option<CommandId>,
    /// Finished demotions, each with its number of superblocks not yet durable. With a slow disk, the node may be
    /// demoted again meanwhile.
    pub(in crate::replica) demoted: Vec<(CommandId, usize)>,
    pub(in crate::replica) detaching: Vec<(VolumeIndex, CommandId)>,
    /// `invalidate` commands that wait for the resync of the next connection, by volume.
    pub(in crate::replica) invalidating: Vec<(VolumeIndex, CommandId)>,
    wait_connect: Vec<CommandId>,
    wait_sync: Vec<(VolumeIndex, CommandId)>,
    /// The command that is resolving a split brain.
    pub(in crate::replica) resolving: Option<CommandId>,
    down: Option<CommandId>,
    /// Commands that wait for the last writes of a closed connection to finish.
    pub(in crate::replica) awaiting_drain: Vec<CommandId>,
    /// True if this node has asked a Primary with a fencing policy to agree to the disconnect.
    disconnect_requested: bool,
    /// Peers to disconnect at the end of this event.
    pub(in crate::replica) disconnect_now: Vec<PeerIndex>,
    /// Digests for `Adjust` commands that have not arrived yet.
    pub(super) staged_digests: BTreeMap<CommandId, Vec<Digests>>,
}

impl Commands {
    /// Abandons a command whose caller no longer waits for the reply.
    pub(in crate::replica) fn cancel(&mut self, id: CommandId) {
        self.wait_connect.retain(|waiting| *waiting != id);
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
    pub(in crate::replica) fn is_detaching(&self, id: CommandId) -> bool {
        self.detaching.iter().any(|(_, waiting)| *waiting == id)
    }

    pub(in crate::replica) fn detaches(&self, volume: VolumeIndex) -> bool {
        self.detaching.iter().any(|(meant, _)| *meant == volume)
    }

    /// Removes a pending detach command. Returns true if it was still pending.
    pub(in crate::replica) fn forget_detach(&mut self, id: CommandId) -> bool {
        let before = self.detaching.len();
        self.detaching.retain(|(_, waiting)| *waiting != id);
        self.detaching.len() < before
    }
}

impl Resource {
    pub(in crate::replica) fn reply_to_command(&mut self, id: CommandId, result: Result<(), Refusal>) {
        self.out.reply_to_command(id, result);
    }

    pub(in crate::replica) fn on_command(&mut self, id: CommandId, command: Command) {
        self.end_wait_for_command(&command);
        if self.is_multi_copy() && self.intercept_command(id, &command) {
            return;
        }
        let result = match command {
            Command::Attach { volume, facts } => return self.begin_attach(id, VolumeIndex(volume), facts),
            Command::Detach { volume, force } => return self.detach(id, VolumeIndex(volume), force),
            Command::Connect { discard_my_data, without_undo } => self.connect(discard_my_data, without_undo),
            Command::Resolve { keeps_ours, without_undo } => return self.resolve(id, keeps_ours, without_undo),
            Command::Disconnect { force } => return self.disconnect(id, force),
            Command::Primary { force } => return self.begin_promotion(id, force),
            Command::Secondary => return self.begin_demotion(id),
            Command::Invalidate { volume } => return self.invalidate(id, VolumeIndex(volume), false),
            Command::InvalidateRemote { volume } => return self.invalidate(id, VolumeIndex(volume), true),
            Command::Verify { volume, start, stop } => {
                return self.verify(id, VolumeIndex(volume), VerifyRange { start, stop });
            }
            Command::Resize { volume, sectors, assume_peer_has_space, assume_clean } => {
                return self.resize(
                    id,
                    VolumeIndex(volume),
                    ResizeOptions { sectors, assume_peer_has_space, assume_clean },
                );
            }
            Command::Outdate { volume } => return self.outdate(id, VolumeIndex(volume)),
            Command::PauseSync { volume } => self.set_pause(VolumeIndex(volume), true),
            Command::ResumeSync { volume } => self.set_pause(VolumeIndex(volume), false),
            Command::SuspendIo => self.set_suspended(true),
            Command::ResumeIo => self.set_suspended(false),
            Command::NewCurrentUuid { volume, clear_bitmap } => {
                return self.new_current_uuid(id, VolumeIndex(volume), clear_bitmap);
            }
            Command::ForgetSnapshot { volume } => self.forget_snapshot(VolumeIndex(volume)),
            Command::Checkpoint(checkpoint) => self.create_checkpoint(checkpoint),
            Command::ForgetCheckpoint(checkpoint) => {
                self.delete_checkpoint(checkpoint);
                Ok(())
            }
            Command::WaitConnect => return self.commands.wait_connect.push(id),
            Command::WaitSync { volume } => return self.commands.wait_sync.push((VolumeIndex(volume), id)),
            Command::Part { keeps_secondary } => return self.close_previous_holder(id, keeps_secondary),
            Command::Vouch { is_own } => self.confirm_in_sync(is_own),
            Command::StepDown => {
                self.commands.demotion_with_open_clients = Some(id);
                return self.begin_demotion(id);
            }
            Command::Abdicate => return self.revoke_tenure(id),
            Command::Down => return self.begin_down(id),
            Command::Adjust { peers, volumes, handlers, suspend_without_data } => {
                let staged = self.commands.staged_digests.remove(&id);
                let digests = staged.unwrap_or_else(|| peers.iter().map(Digests::of).collect());
                // The peers of a multi-copy resource change through `set_peer`.
                let peers = peers.into_iter().zip(digests).filter(|_| !self.is_multi_copy()).collect();
                let result = self.adjust(peers, volumes, suspend_without_data);
                if result.is_ok() {
                    self.settings.handlers = handlers;
                }
                result
            }
        };
        self.reply_to_command(id, result);
    }

    fn connect(&mut self, discard_my_data: bool, without_undo: bool) -> Result<(), Refusal> {
        if self.peers.is_empty() {
            return Err(StateRefusal::NoNetConfig.into());
        }
        if discard_my_data {
            self.refuse_to_discard()?;
        }
        let idle: Vec<PeerIndex> = self.peers.indices().filter(|peer| self.peers[*peer].connection.is_off()).collect();
        if idle.is_empty() {
            return Err(Refusal::configuration(
                ConfigurationRefusal::AlreadyConnected,
                format!("{} is already connected or connecting", self.settings.name),
            ));
        }
        for peer in idle {
            self.peers[peer].split_brain.set_connect_options(discard_my_data, without_undo);
            self.peers[peer].connection.forget_loss();
            self.start_connecting(peer, std::time::Duration::ZERO);
        }
        Ok(())
    }

    pub(in crate::replica) fn refuse_to_discard(&self) -> Result<(), Refusal> {
        if self.role != Role::Primary {
            return Ok(());
        }
        let message = "a Primary cannot discard its data: it is in use";
        let refusal = Refusal::configuration(ConfigurationRefusal::DiscardWhilePrimary, message);
        Err(refusal.next(format!("secondary {}", self.settings.name)))
    }

    fn disconnect(&mut self, id: CommandId, force: bool) {
        let mut is_requested = false;
        for peer in self.peers.indices() {
            let connected =
                self.volumes.indices().any(|volume| self.view(volume, peer).conn >= ConnectionState::Connected);
            if connected && !force && !is_requested {
                if let Some(refusal) = self.refuse_to_disconnect(peer) {
                    return self.reply_to_command(id, Err(refusal));
                }
                is_requested = true;
                let mode = if self.outdates_on_disconnect(peer) {
                    DisconnectMode::OutdatesPeer
                } else {
                    DisconnectMode::Plain
                };
                self.request_disconnect(peer, mode, id);
            } else if self.peers[peer].conn != ConnectionState::StandAlone {
                self.disconnect_peer(peer);
            } else {
                self.stop_listening(peer);
            }
        }
        if !is_requested {
            self.reply_to_command(id, Ok(()));
        }
    }

    /// True if a disconnect must outdate the peer's disk. A Primary with a fencing policy cannot continue alone
    /// otherwise.
    fn outdates_on_disconnect(&self, peer: PeerIndex) -> bool {
        self.role == Role::Primary && self.peers[peer].settings.fencing != Fencing::DontCare
    }

    /// The refusal for a disconnect that the state rules forbid, as when a Primary needs the peer's data.
    fn refuse_to_disconnect(&self, peer: PeerIndex) -> Option<Refusal> {
        self.volumes.indices().find_map(|volume| {
            let view = self.view(volume, peer);
            let left = if self.outdates_on_disconnect(peer) { view.with_outdated_peer() } else { view };
            let wanted = View { conn: ConnectionState::Disconnecting, ..left };
            let code =
                crate::replica::state::transition(view, wanted, self.constraints(volume), Origin::Requested).err()?;
            let number = self.volumes[volume].settings.number;
            let message = format!("{}; volume {number} is {} here", code.text(), view.disk);
            let name = &self.settings.name;
            let next = match view.disk {
                DiskState::Diskless => format!("attach {name}/{number}"),
                _ if view.conn > ConnectionState::Connected => format!("wait-sync {name}"),
                _ => format!("why {name}"),
            };
            Some(Refusal::state(code, message).next(next))
        })
    }

    pub(in crate::replica) fn disconnect_peer(&mut self, peer: PeerIndex) {
        self.end_link(peer, ConnectionState::Disconnecting);
        self.peers[peer].connection.set_reason(Some("disconnected by the operator".into()));
    }

    pub(in crate::replica) fn detach(&mut self, id: CommandId, volume: VolumeIndex, force: bool) {
        if let Err(refusal) = self.refuse_without_disk(volume) {
            return self.reply_to_command(id, Err(refusal));
        }
        if !force && self.volumes[volume].backing.is_attaching() {
            let refusal = Refusal::state(StateRefusal::InTransientState, "the disk is being attached; try again");
            return self.reply_to_command(id, Err(refusal));
        }
        if !force && self.peers.indices().any(|peer| self.is_in_handshake(peer)) {
            let message = "a handshake is in progress; try again";
            return self.reply_to_command(id, Err(Refusal::state(StateRefusal::InTransientState, message)));
        }
        self.commands.detaching.push((volume, id));
        if force {
            return self.abandon_operations(volume, "the disk was detached by force");
        }
        for peer in self.peers.indices() {
            let view = self.view(volume, peer);
            let wanted = View { disk: DiskState::Failed, ..view };
            let checked = crate::replica::state::transition(view, wanted, self.constraints(volume), Origin::Requested);
            if let Err(code) = checked {
                self.commands.forget_detach(id);
                let message = format!("{}: this is the only UpToDate copy, and it is in use", code.text());
                let refusal = Refusal::state(code, message).next(format!("secondary {}", self.settings.name));
                return self.reply_to_command(id, Err(refusal));
            }
            if view.conn >= ConnectionState::Connected {
                return self.request_detach(volume, peer, id);
            }
        }
        self.begin_close(volume);
    }

    fn invalidate(&mut self, id: CommandId, volume: VolumeIndex, remote: bool) {
        let Some(peer) = self.sole_peer() else {
            return self.reply_to_command(id, Err(StateRefusal::NoNetConfig.into()));
        };
        let view = self.view(volume, peer);
        let conn = if remote { ConnectionState::StartingSyncS } else { ConnectionState::StartingSyncT };
        let wanted = View { conn, ..view };
        if view.conn < ConnectionState::Connected {
            return self.invalidate_alone(id, volume, peer, remote);
        }
        let missing = crate::replica::rules::pair::peer_request::full_sync_refusal(view, conn);
        let checked =
            crate::replica::state::transition(view, wanted, self.constraints(volume), Origin::Requested).err();
        if let Some(code) = missing.or(checked) {
            let (number, name) = (self.volumes[volume].settings.number, &self.peers[peer].settings.name);
            let message = format!("{}; volume {number} is {} here and {} on {name}", code.text(), view.disk, view.pdsk);
            return self
                .reply_to_command(id, Err(Refusal::state(code, message).next(format!("why {}", self.settings.name))));
        }
        if remote && self.must_drop_peer_first(peer) {
            return self.invalidate_in_sync_peer(id, volume, peer);
        }
        let agreement = if remote { RequestedChange::InvalidateRemote(id) } else { RequestedChange::Invalidate(id) };
        self.request_connection_change(volume, peer, conn, agreement);
    }

    fn forget_snapshot(&mut self, volume: VolumeIndex) -> Result<(), Refusal> {
        if self.remove_snapshot(volume) {
            return Ok(());
        }
        let message = format!("volume {} has no undo snapshot", self.volumes[volume].settings.number);
        Err(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message))
    }

    /// Runs `invalidate` or `invalidate-remote` without a connection. Allowed only when StandAlone, and only against
    /// the Secondary's data.
    fn invalidate_alone(&mut self, id: CommandId, volume: VolumeIndex, peer: PeerIndex, remote: bool) {
        let stand_alone = self.peers[peer].conn == ConnectionState::StandAlone;
        let was_good = self.volumes[volume].disk_state > DiskState::Inconsistent;
        let right_role = self.role == if remote { Role::Primary } else { Role::Secondary };
        if !stand_alone || !right_role || !self.volumes[volume].has_disk() {
            let (name, other) = (&self.settings.name, &self.peers[peer].settings.name);
            let next = if stand_alone {
                format!("connect {name}")
            } else {
                format!("up {name}    (on {other}; this node is already trying to connect)")
            };
            let refusal = Refusal::from(StateRefusal::NeedConnection).next(next);
            return self.reply_to_command(id, Err(refusal));
        }
        if !remote {
            let node = self.peers[peer].settings.node_id.index();
            // A repeated `invalidate` skips this: nothing was written since the first.
            if let Some(disk) = self.volumes[volume].disk.as_mut().filter(|_| was_good) {
                let slot = disk.slot(node);
                disk.invalidate(slot);
            }
            self.set_full_sync_flag(volume, peer);
        }
        self.set_all_bits(volume, peer);
        let view = self.view(volume, peer);
        let new = if remote {
            View { pdsk: DiskState::Inconsistent, ..view }
        } else {
            View { disk: DiskState::Inconsistent, ..view }
        };
        self.force_change(volume, peer, new);
        if !remote {
            // The superblock's full-sync flag stands for all bits, so the bitmap pages can be written later.
            return self.after_superblock(volume, Then::Answer(id));
        }
        self.superblock_changed(volume);
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            disk.after_pages(Then::Invalidated(id));
        }
    }

    fn outdate(&mut self, id: CommandId, volume: VolumeIndex) {
        if let Err(refusal) = self.refuse_without_disk(volume) {
            return self.reply_to_command(id, Err(refusal));
        }
        for peer in self.peers.indices() {
            let view = self.view(volume, peer);
            if view.disk < DiskState::Outdated {
                // An Inconsistent disk must not become Outdated, which claims that the data is intact.
                let number = self.volumes[volume].settings.number;
                let message = format!("{}; volume {number} is {}", StateRefusal::LowerThanOutdated.text(), view.disk);
                return self.reply_to_command(id, Err(Refusal::state(StateRefusal::LowerThanOutdated, message)));
            }
            // While connected, the state rules would silently make the disk UpToDate again.
            if view.conn >= ConnectionState::Connected && view.disk > DiskState::Outdated {
                let refusal = Refusal::from(StateRefusal::ConnectedOutdates);
                return self.reply_to_command(id, Err(refusal.next(format!("disconnect {}", self.settings.name))));
            }
            if let Err(code) = self.change(volume, peer, View { disk: DiskState::Outdated, ..view }, Origin::Requested)
            {
                let message =
                    format!("{}; volume {} is {}", code.text(), self.volumes[volume].settings.number, view.disk);
                return self.reply_to_command(id, Err(Refusal::state(code, message)));
            }
        }
        self.after_superblock(volume, Then::Answer(id));
    }

    fn set_pause(&mut self, volume: VolumeIndex, pause: bool) -> Result<(), Refusal> {
        for peer in self.peers.indices() {
            let view = self.view(volume, peer);
            if view.user_isp == pause {
                let (name, number) = (&self.settings.name, self.volumes[volume].settings.number);
                let (code, next) = match (pause, view.peer_isp) {
                    (false, false) if view.aftr_isp => (ConfigurationRefusal::PausedByDependency, None),
                    (true, _) => (ConfigurationRefusal::PauseAlreadySet, None),
                    (false, false) => (ConfigurationRefusal::PauseAlreadyClear, None),
                    (false, true) => {
                        let other = &self.peers[peer].settings.name;
                        (
                            ConfigurationRefusal::PausedByPeer,
                            Some(format!("resume-sync {name}/{number}    (on {other})")),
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
    pub(in crate::replica) fn on_resync_order(&mut self, volume: VolumeIndex, held: bool) {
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

    fn set_suspended(&mut self, suspended: bool) -> Result<(), Refusal> {
        if !suspended && self.lease.awaits_manager() {
            let message = "an in-sync copy was lost, and could be promoted without new writes: I/O resumes automatically \
                 once a majority of the cluster has recorded the loss";
            let refusal = Refusal::state(StateRefusal::PrimaryNop, message);
            return Err(Refusal { next: Some("quorum status".into()), ..refusal });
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

    fn new_current_uuid(&mut self, id: CommandId, volume: VolumeIndex, clear_bitmap: bool) {
        if let Err(refusal) = self.refuse_without_disk(volume) {
            return self.reply_to_command(id, Err(refusal));
        }
        for peer in self.peers.indices() {
            let view = self.view(volume, peer);
            let (rules, index) = (self.history_rules(volume), self.generation_index(volume, peer));
            let (random, primary) = (self.random.next_u64(), self.role == Role::Primary);
            let fresh = self.own_tuple(volume, peer).is_some_and(|own| own.current.is_just_created());
            let skip = clear_bitmap && fresh && view.conn == ConnectionState::Connected && self.version(peer) >= 90;
            if !skip && view.conn != ConnectionState::StandAlone {
                let code = ConfigurationRefusal::ConnectedAlready;
                let refusal =
                    Refusal::configuration(code, code.text()).next(format!("disconnect {}", self.settings.name));
                return self.reply_to_command(id, Err(refusal));
            }
            let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
            let generations = &mut disk.superblock.generations;
            if skip {
                generation::skip_initial_sync(generations, index, random, primary, rules);
            } else {
                generation::new_current_by_admin(generations, index, random, primary, rules);
            }
            if clear_bitmap {
                (0..disk.bitmap.slots()).for_each(|slot| disk.bitmap.clear_all(slot));
                self.forget_peer_disk(volume);
                // A copy of the disk taken after the reply may read these blocks before they are written.
                let running = self
                    .requests
                    .writes
                    .iter()
                    .filter(|(_, it)| it.volume == volume && it.local == crate::replica::request::Local::Running);
                let ranges: Vec<_> = running.map(|(_, write)| write.range).collect();
                for range in ranges {
                    self.mark_out_of_sync(volume, range);
                }
            }
            if skip {
                self.send_uuids_with(volume, peer, UuidFlags::SKIP_INITIAL_SYNC);
                self.force_change(volume, peer, View { disk: DiskState::UpToDate, pdsk: DiskState::UpToDate, ..view });
                self.peers[peer].volumes[volume].handshake.declared_equal = true;
            }
        }
        self.after_superblock(volume, Then::Answer(id));
    }

    fn begin_down(&mut self, id: CommandId) {
        // The manager has already demoted this node. Any remaining client belongs to a tenure that has ended.
        let has_stepped_down =
            self.lease.gate().is_managed() && (self.role == Role::Secondary || self.commands.demotion.is_some());
        if let Some(refusal) = self.refuse_while_open().filter(|_| !has_stepped_down) {
            return self.reply_to_command(id, Err(refusal));
        }
        self.commands.down = Some(id);
    }

    /// The `DeviceInUse` refusal, if a client has any volume open.
    pub(in crate::replica) fn refuse_while_open(&self) -> Option<Refusal> {
        let volume = self.volumes.iter().find(|volume| volume.openers > 0)?;
        let clients =
            if volume.openers == 1 { "1 client has".into() } else { format!("{} clients have", volume.openers) };
        let message = format!("{}: {clients} volume {} open", StateRefusal::DeviceInUse.text(), volume.settings.number);
        Some(Refusal::state(StateRefusal::DeviceInUse, message))
    }

    /// Advances the pending commands, and replies to those whose condition now holds.
    pub(in crate::replica) fn settle_commands(&mut self) {
        for peer in std::mem::take(&mut self.commands.disconnect_now) {
            self.disconnect_peer(peer);
        }
        self.settle_promotion();
        if self.commands.demotion.is_some() {
            self.settle_demotion();
        }
        self.settle_detaching();
        self.settle_invalidations();
        self.settle_waiting();
        self.settle_close();
        self.settle_down();
    }

    fn settle_detaching(&mut self) {
        if self.commands.detaching.is_empty() {
            return;
        }
        let (gone, left): (Vec<_>, Vec<_>) = std::mem::take(&mut self.commands.detaching)
            .into_iter()
            .partition(|(volume, _)| self.volumes[*volume].disk_state == DiskState::Diskless);
        self.commands.detaching.extend(left);
        for (_, id) in gone {
            self.reply_to_command(id, Ok(()));
        }
    }

    fn settle_waiting(&mut self) {
        if !self.commands.wait_connect.is_empty() {
            let connected = self.peers.indices().filter(|peer| !self.is_peer_unused(peer.0)).all(|peer| {
                self.volumes.indices().all(|volume| self.view(volume, peer).conn >= ConnectionState::Connected)
            });
            if connected {
                for id in std::mem::take(&mut self.commands.wait_connect) {
                    self.reply_to_command(id, Ok(()));
                }
            }
        }
        self.settle_resolving();
        if self.commands.wait_sync.is_empty() {
            return;
        }
        let (done, left): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.commands.wait_sync).into_iter().partition(|(volume, _)| {
                match self.is_multi_copy() {
                    true => self.are_copies_synchronized(*volume),
                    false => self.peers.indices().all(|peer| self.is_in_sync(*volume, peer)),
                }
            });
        self.commands.wait_sync.extend(left);
        for (_, id) in done {
            self.reply_to_command(id, Ok(()));
        }
    }

    /// True if the volume is Connected and needs no resync. Connected alone is not enough: an aborted resync leaves the
    /// target Connected and Inconsistent. An intentionally diskless volume needs no local disk.
    fn is_in_sync(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let view = self.view(volume, peer);
        // After a resize the source stays Connected until the resync of the added part has begun.
        view.conn == ConnectionState::Connected
            && !self.will_resync_added_space(volume, peer)
            && view.pdsk == DiskState::UpToDate
            && (view.disk == DiskState::UpToDate || self.is_client(volume))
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
            if let Some(refusal) = self.refuse_while_open() {
                // A client opened a volume while the command waited to demote.
                return self.end_down(id, Err(refusal));
            }
            self.commands.demotion = Some(CommandId::OF_THE_MACHINE);
            return self.settle_demotion();
        }
        self.going_down = true;
        self.copies.stop_connecting();
        for peer in self.peers.indices() {
            if self.request_disconnect_from_primary(peer) {
                return;
            }
            self.stop_listening(peer);
            if self.peers[peer].conn != ConnectionState::StandAlone {
                self.disconnect_peer(peer);
            }
        }
        for volume in self.volumes.indices() {
            let state = &self.volumes[volume];
            if state.disk.as_ref().is_some_and(|disk| !disk.is_closing()) && state.disk_state > DiskState::Failed {
                let drained = self.peers.indices().all(|peer| self.is_drained(peer));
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
        self.reply_to_command(id, result);
    }
}
