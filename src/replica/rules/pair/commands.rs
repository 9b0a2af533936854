//! The admin commands of a pair.

use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_generation as generation;
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::ids::CommandId;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_wire::packet::UuidFlags;

use super::peer_request::{DisconnectMode, RequestedChange};
use super::verify::VerifyRange;
use crate::Resource;
use crate::admin::refusal::Refusal;
use crate::disk::metadata_writer::Then;
use crate::disk::resize::ResizeOptions;
use crate::event::Command;
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::{Peer, PeerVolume};
use crate::settings::{Fencing, Settings};
use crate::state::{Origin, View};
use crate::volume::Volume;

impl Resource {
    pub(crate) fn on_pair_command(&mut self, id: CommandId, command: Command) {
        let result = match command {
            Command::Attach { volume, facts } => return self.begin_attach(id, VolumeIndex(volume), facts),
            Command::Detach { volume, force } => return self.detach(id, VolumeIndex(volume), force),
            Command::Connect { discard_my_data, without_undo } => self.connect(discard_my_data, without_undo),
            Command::Resolve { keeps_ours, without_undo } => return self.resolve(id, keeps_ours, without_undo),
            Command::Disconnect { force } => return self.disconnect(id, force),
            Command::Primary { force } => return self.begin_promotion(id, force),
            Command::Secondary => return self.commands.begin_demotion(&mut self.out, self.role, &self.volumes, id),
            Command::Invalidate { volume } => return self.invalidate(id, VolumeIndex(volume), false),
            Command::InvalidateRemote { volume } => return self.invalidate(id, VolumeIndex(volume), true),
            Command::Verify { volume, start, stop } => {
                return self.verify(id, VolumeIndex(volume), VerifyRange { start, stop });
            }
            Command::Resize { volume, sectors, assume_peer_has_space, assume_clean, force } => {
                return self.resize(
                    id,
                    VolumeIndex(volume),
                    ResizeOptions { sectors, assume_peer_has_space, assume_clean, force },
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
            Command::MarkRestore { is_unfinished } => return self.mark_restore(id, is_unfinished),
            Command::WaitConnect => return self.commands.wait_connect.push(id),
            Command::WaitSync { volume } => return self.commands.wait_sync.push((VolumeIndex(volume), id)),
            Command::ClosePreviousHolder { keeps_secondary } => return self.close_previous_holder(id, keeps_secondary),
            Command::ConfirmInSync { is_own } => self.confirm_in_sync(is_own),
            Command::StepDown => {
                self.commands.demotion_with_open_clients = Some(id);
                return self.commands.begin_demotion(&mut self.out, self.role, &self.volumes, id);
            }
            Command::RevokeTenure => return self.revoke_tenure(id),
            Command::Down => return self.commands.begin_down(&mut self.out, self.role, &self.lease, &self.volumes, id),
            Command::Adjust { peers, volumes, handlers, suspend_without_data } => {
                self.on_adjust(peers, volumes, handlers, suspend_without_data)
            }
        };
        self.out.reply_to_command(id, result);
    }

    fn connect(&mut self, discard_my_data: bool, without_undo: bool) -> Result<(), Refusal> {
        if self.peers.is_empty() {
            return Err(StateRefusal::NoNetConfig.into());
        }
        if discard_my_data {
            self.settings.refuse_to_discard(self.role)?;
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

    fn disconnect(&mut self, id: CommandId, force: bool) {
        let mut is_requested = false;
        for peer in self.peers.indices() {
            let connected =
                self.volumes.indices().any(|volume| self.view(volume, peer).conn >= ConnectionState::Connected);
            if connected && !force && !is_requested {
                if let Some(refusal) = self.refuse_to_disconnect(peer) {
                    return self.out.reply_to_command(id, Err(refusal));
                }
                is_requested = true;
                let mode = if self.peers[peer].outdates_on_disconnect(self.role) {
                    DisconnectMode::OutdatesPeer
                } else {
                    DisconnectMode::Plain
                };
                self.request_disconnect(peer, mode, id);
            } else if self.peers[peer].conn != ConnectionState::StandAlone {
                self.disconnect_peer(peer);
            } else {
                self.peers[peer].stop_listening(&mut self.out, peer);
            }
        }
        if !is_requested {
            self.out.reply_to_command(id, Ok(()));
        }
    }

    /// The refusal for a disconnect that the state rules forbid, as when a Primary needs the peer's data.
    fn refuse_to_disconnect(&self, peer: PeerIndex) -> Option<Refusal> {
        self.volumes.indices().find_map(|volume| {
            let view = self.view(volume, peer);
            let left =
                if self.peers[peer].outdates_on_disconnect(self.role) { view.with_outdated_peer() } else { view };
            let wanted = View { conn: ConnectionState::Disconnecting, ..left };
            let code = crate::state::transition(view, wanted, self.constraints(volume), Origin::Requested).err()?;
            let number = self.volumes[volume].settings.number;
            let message = format!("{}; volume {number} is {} here", code.text(), view.disk);
            let name = &self.settings.name;
            let next = match view.disk {
                DiskState::Diskless => format!("attach {name}/{number}", name = shell::quote(name)),
                _ if view.conn > ConnectionState::Connected => format!("wait-sync {name}", name = shell::quote(name)),
                _ => format!("why {name}", name = shell::quote(name)),
            };
            Some(Refusal::state(code, message).next(next))
        })
    }

    fn invalidate(&mut self, id: CommandId, volume: VolumeIndex, remote: bool) {
        let Some(peer) = self.sole_peer() else {
            return self.out.reply_to_command(id, Err(StateRefusal::NoNetConfig.into()));
        };
        let view = self.view(volume, peer);
        let conn = if remote { ConnectionState::StartingSyncS } else { ConnectionState::StartingSyncT };
        let wanted = View { conn, ..view };
        if view.conn < ConnectionState::Connected {
            return self.invalidate_alone(id, volume, peer, remote);
        }
        let missing = crate::rules::pair::peer_request::full_sync_refusal(view, conn);
        let checked = crate::state::transition(view, wanted, self.constraints(volume), Origin::Requested).err();
        if let Some(code) = missing.or(checked) {
            let number = self.volumes[volume].settings.number;
            let name = &self.peers[peer].settings.name;
            let message = format!("{}; volume {number} is {} here and {} on {name}", code.text(), view.disk, view.pdsk);
            return self.out.reply_to_command(
                id,
                Err(Refusal::state(code, message).next(format!("why {}", shell::quote(&self.settings.name)))),
            );
        }
        if remote && self.lease.must_drop_peer_first(self.role, peer) {
            return self.invalidate_in_sync_peer(id, volume, peer);
        }
        let agreement = if remote { RequestedChange::InvalidateRemote(id) } else { RequestedChange::Invalidate(id) };
        self.request_connection_change(volume, peer, conn, agreement);
    }

    /// Runs `invalidate` or `invalidate-remote` without a connection. Allowed only when StandAlone, and only against
    /// the Secondary's data.
    fn invalidate_alone(&mut self, id: CommandId, volume: VolumeIndex, peer: PeerIndex, remote: bool) {
        let stand_alone = self.peers[peer].conn == ConnectionState::StandAlone;
        let was_good = self.volumes[volume].disk_state > DiskState::Inconsistent;
        let right_role = self.role == if remote { Role::Primary } else { Role::Secondary };
        if !stand_alone || !right_role || !self.volumes[volume].has_disk() {
            let name = &self.settings.name;
            let other = &self.peers[peer].settings.name;
            let advice = if stand_alone {
                Advice::command(&["connect", name])
            } else {
                Advice::verb(ReplicaVerb::Up, name).on(other).note("this node is already trying to connect")
            };
            let refusal = Refusal::from(StateRefusal::NeedConnection).advise(advice);
            return self.out.reply_to_command(id, Err(refusal));
        }
        if !remote {
            let node = self.peers[peer].settings.node_id.index();
            // A repeated `invalidate` skips this: nothing was written since the first.
            if let Some(disk) = self.volumes[volume].disk.as_mut().filter(|_| was_good) {
                let slot = disk.slot(node);
                disk.invalidate(slot);
            }
            self.volumes[volume].set_full_sync_flag(&self.peers[peer]);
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
        if let Err(refusal) = self.volumes[volume].refuse_without_disk() {
            return self.out.reply_to_command(id, Err(refusal));
        }
        for peer in self.peers.indices() {
            let view = self.view(volume, peer);
            if view.disk < DiskState::Outdated {
                // An Inconsistent disk must not become Outdated, which claims that the data is intact.
                let number = self.volumes[volume].settings.number;
                let message = format!("{}; volume {number} is {}", StateRefusal::LowerThanOutdated.text(), view.disk);
                return self.out.reply_to_command(id, Err(Refusal::state(StateRefusal::LowerThanOutdated, message)));
            }
            // While connected, the state rules would silently make the disk UpToDate again.
            if view.conn >= ConnectionState::Connected && view.disk > DiskState::Outdated {
                let refusal = Refusal::from(StateRefusal::ConnectedOutdates);
                return self.out.reply_to_command(
                    id,
                    Err(refusal.advise(Advice::verb(ReplicaVerb::Disconnect, &self.settings.name))),
                );
            }
            if let Err(code) = self.change(volume, peer, View { disk: DiskState::Outdated, ..view }, Origin::Requested)
            {
                let message =
                    format!("{}; volume {} is {}", code.text(), self.volumes[volume].settings.number, view.disk);
                return self.out.reply_to_command(id, Err(Refusal::state(code, message)));
            }
        }
        self.after_superblock(volume, Then::Answer(id));
    }

    fn new_current_uuid(&mut self, id: CommandId, volume: VolumeIndex, clear_bitmap: bool) {
        if let Err(refusal) = self.volumes[volume].refuse_without_disk() {
            return self.out.reply_to_command(id, Err(refusal));
        }
        for peer in self.peers.indices() {
            let view = self.view(volume, peer);
            let rules = self.volumes[volume].history_rules(&self.settings);
            let index = self.volumes[volume].generation_index(&self.peers[peer]);
            let random = self.random.next_u64();
            let primary = self.role == Role::Primary;
            let fresh = self.own_tuple(volume, peer).is_some_and(|own| own.current.is_just_created());
            let skip =
                clear_bitmap && fresh && view.conn == ConnectionState::Connected && self.peers[peer].version() >= 90;
            if !skip && view.conn != ConnectionState::StandAlone {
                let code = ConfigurationRefusal::ConnectedAlready;
                let refusal = Refusal::configuration(code, code.text())
                    .advise(Advice::verb(ReplicaVerb::Disconnect, &self.settings.name));
                return self.out.reply_to_command(id, Err(refusal));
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
                self.volumes[volume].forget_peer_disk();
                // A copy of the disk taken after the reply may read these blocks before they are written.
                let running = self
                    .requests
                    .writes
                    .iter()
                    .filter(|(_, it)| it.volume == volume && it.local == crate::request::Local::Running);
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
}

impl Volume {
    /// True if the volume is Connected and needs no resync. Connected alone is not enough: an aborted resync leaves the
    /// target Connected and Inconsistent. An intentionally diskless volume needs no local disk.
    pub(crate) fn is_in_sync(&self, view: View, at: &PeerVolume, peer: PeerIndex) -> bool {
        // After a resize the source stays Connected until the resync of the added part has begun.
        view.conn == ConnectionState::Connected
            && !self.will_resync_added_space(at, peer)
            && view.pdsk == DiskState::UpToDate
            && (view.disk == DiskState::UpToDate || self.is_client())
    }
}

impl Peer {
    /// True if a disconnect must outdate the peer's disk. A Primary with a fencing policy cannot continue alone
    /// otherwise.
    fn outdates_on_disconnect(&self, role: Role) -> bool {
        role == Role::Primary && self.settings.fencing != Fencing::DontCare
    }
}

impl Settings {
    pub(crate) fn refuse_to_discard(&self, role: Role) -> Result<(), Refusal> {
        if role != Role::Primary {
            return Ok(());
        }
        let message = "a Primary cannot discard its data: it is in use";
        let refusal = Refusal::configuration(ConfigurationRefusal::DiscardWhilePrimary, message);
        Err(refusal.advise(Advice::verb(ReplicaVerb::Secondary, &self.name)))
    }
}
