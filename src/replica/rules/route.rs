//! Passes each command, packet and step that the two sets of rules handle differently to the set of this resource.

use shimai_control::refusal::StateRefusal;
use shimai_model::ids::{CommandId, HandlerId};
use shimai_model::member::Incarnation;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::time::Instant;
use shimai_model::units::SectorRange;
use shimai_wire::extension::{EXTENSION, Extension};
use shimai_wire::packet::Packet;

use super::Rules;
use super::multi_copy::commands::needs_serving_primary;
use super::pair::verify::differences::DifferenceRequest;
use crate::Resource;
use crate::action::{Action, LogLevel};
use crate::admin::refusal::Refusal;
use crate::disk::error::Attempt;
use crate::dispatch::healing;
use crate::event::{Command, DiskError};
use crate::index::{PeerIndex, VolumeIndex, WriteKey};
use crate::state::{Origin, View};

impl Resource {
    /// Starts all work that has become possible, and repeats until nothing changes. Never blocks.
    pub(crate) fn settle_by_rules(&mut self) {
        match self.rules {
            Rules::Pair(_) => self.settle_pair(),
            Rules::MultiCopy(_) => self.settle_multi_copy(),
        }
        if self.lease.has_unconfirmed_reads() {
            self.confirm_reads();
        }
    }

    /// Passes a handler's exit code to the fencing or resync that waits for it. Other results are ignored.
    pub(crate) fn on_handler_ended(&mut self, id: HandlerId, exit: Option<u8>) {
        match self.rules {
            Rules::Pair(_) => self.on_pair_handler_ended(id, exit),
            Rules::MultiCopy(_) => self.on_session_handler_ended(id, exit),
        }
    }

    pub(crate) fn on_added_space_zeroed(&mut self, volume: VolumeIndex, result: Result<(), DiskError>) {
        match self.rules {
            Rules::Pair(_) => self.on_space_of_pair_zeroed(volume, result),
            Rules::MultiCopy(_) => self.on_space_of_copy_zeroed(volume, result),
        }
    }

    /// Changes a volume's state for one peer, if the state rules allow it.
    pub(crate) fn change(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        new: View,
        origin: Origin,
    ) -> Result<(), StateRefusal> {
        match self.rules {
            Rules::Pair(_) => self.change_pair_state(volume, peer, new, origin),
            Rules::MultiCopy(_) => {
                self.assign_view(volume, peer, new);
                Ok(())
            }
        }
    }

    /// Sets the local disk state, for every peer, or directly if there is none.
    pub(crate) fn set_disk_state(&mut self, volume: VolumeIndex, disk: DiskState) {
        match self.rules {
            Rules::Pair(_) => self.set_pair_disk_state(volume, disk),
            Rules::MultiCopy(_) => self.assign_disk_state(volume, disk),
        }
    }

    /// Like `set_connection`. `outdates_peer_disk` also outdates the peer's disks, as agreed when it disconnected.
    pub(crate) fn set_connection_with(&mut self, peer: PeerIndex, conn: ConnectionState, outdates_peer_disk: bool) {
        match self.rules {
            Rules::Pair(_) => self.set_pair_connection(peer, conn, outdates_peer_disk),
            Rules::MultiCopy(_) => self.assign_connection(peer, conn),
        }
    }

    /// Abandons all work in flight on an ended link, after the new state and any I/O freeze are in effect. `incarnation` is
    /// the peer's incarnation, if it was in sync.
    pub(crate) fn on_link_ended(&mut self, peer: PeerIndex, was_connected: bool, incarnation: Option<Incarnation>) {
        self.peers[peer].role = Role::Unknown;
        match self.rules {
            Rules::Pair(_) => self.on_pair_link_ended(peer, was_connected, incarnation),
            Rules::MultiCopy(_) => self.on_copy_link_ended(peer),
        }
    }

    pub(crate) fn apply_error_policy(&mut self, volume: VolumeIndex, error: &DiskError, attempt: Attempt) {
        let number = self.volumes[volume].settings.number;
        if !self.volumes[volume].backing.may_return() {
            self.out.log(LogLevel::Error, format!("volume {number}: local {error}"));
        }
        match self.rules {
            Rules::Pair(_) => self.apply_pair_error_policy(volume, attempt),
            Rules::MultiCopy(_) => self.apply_multi_copy_error_policy(volume, attempt),
        }
    }

    /// Abandons a command whose caller no longer waits for the reply.
    pub(crate) fn on_command_given_up(&mut self, id: CommandId) {
        match self.rules {
            Rules::Pair(_) => self.cancel_command(id),
            Rules::MultiCopy(_) => self.cancel_multi_copy_command(id),
        }
    }

    /// Ends a resync whose blocks this target has all received.
    pub(crate) fn on_target_finished(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        match self.rules {
            Rules::Pair(_) => self.finish_target(volume, peer),
            Rules::MultiCopy(_) => self.on_copy_resynced(volume),
        }
    }

    /// Continues a resize after the local device has been measured.
    pub(crate) fn on_disk_measured(&mut self, volume: VolumeIndex, placed: Result<(), Refusal>) {
        match self.rules {
            Rules::Pair(_) => self.on_pair_capacity_known(volume, placed),
            Rules::MultiCopy(ref mut copies) => {
                copies.on_capacity_known(&mut self.out, &self.volumes[volume], volume, placed)
            }
        }
    }

    /// Starts a write on the local disk and on the peers.
    #[inline]
    pub(crate) fn replicate_write(&mut self, write: WriteKey, volume: VolumeIndex, range: SectorRange) {
        match self.rules {
            Rules::Pair(_) => self.submit_to_pair(write, volume, range),
            Rules::MultiCopy(_) => self.submit_to_copies(write),
        }
    }

    /// Continues after the peer's cluster handshake has been accepted.
    pub(crate) fn on_member_link_up(&mut self, peer: PeerIndex) {
        match self.rules {
            Rules::Pair(_) => self.settle_kept_writes(peer),
            Rules::MultiCopy(_) => self.on_copy_link_up(peer),
        }
    }

    /// Prepares a demotion. Returns true while held replies can still succeed.
    pub(crate) fn prepare_demotion(&mut self) -> bool {
        match self.rules {
            Rules::Pair(_) => false,
            Rules::MultiCopy(_) => self.prepare_multi_copy_demotion(),
        }
    }

    /// Continues after this node has become Secondary.
    pub(crate) fn on_demoted(&mut self) {
        match self.rules {
            Rules::Pair(_) => {}
            Rules::MultiCopy(_) => self.end_period(),
        }
    }

    /// Gives a disk whose metadata is ready its state, and replies to the attach command.
    pub(crate) fn use_attached_disk(&mut self, command: CommandId, volume: VolumeIndex) {
        match self.rules {
            Rules::Pair(_) => self.finish_pair_attach(command, volume),
            Rules::MultiCopy(_) => self.finish_copy_attach(command, volume),
        }
    }

    pub(crate) fn on_command(&mut self, id: CommandId, command: Command) {
        self.commands.end_wait_for_command(&mut self.out, self.role, &self.volumes, &command);
        match self.rules {
            Rules::Pair(_) => self.on_pair_command(id, command),
            Rules::MultiCopy(_) => self.on_multi_copy_command(id, command),
        }
    }

    /// Handles a message that only shimai nodes exchange.
    pub(crate) fn on_extension_message(&mut self, volume: VolumeIndex, peer: PeerIndex, message: Extension) {
        match (&self.rules, message) {
            (_, Extension::Progress(message)) => self.on_progress_message(peer, message),
            (_, Extension::NbdPortOffset(offset)) => {
                self.connection.on_nbd_port_offset(&mut self.out, &self.peers, peer, offset)
            }
            (_, Extension::Healing(message)) => healing::on_message(self, volume, peer, message),
            (_, Extension::Resync(message)) => self.on_resync_message(volume, peer, message),
            (Rules::Pair(_), Extension::Record(theirs)) => self.on_record_message(volume, peer, theirs),
            (Rules::Pair(_), Extension::RestoreMark(is_set)) => {
                self.peers[peer].volumes[volume].handshake.restore_marks.received = Some(is_set)
            }
            (Rules::Pair(_), Extension::Repair(id, step)) => self.on_repair_step(volume, peer, id, step),
            (Rules::Pair(_), Extension::Copy(message)) => self.refuse_named_packet(peer, message.name()),
            (Rules::MultiCopy(_), Extension::Copy(message)) => self.on_copy_message(volume, peer, message),
            (Rules::MultiCopy(_), Extension::Record(_) | Extension::Repair(..) | Extension::RestoreMark(_)) => {
                self.refuse_packet(peer, &Packet::Ignored(EXTENSION))
            }
        }
    }

    /// Handles or refuses a packet of a volume on the data stream.
    #[inline]
    pub(crate) fn on_volume_data_packet(&mut self, volume: VolumeIndex, peer: PeerIndex, packet: Packet) {
        match self.rules {
            Rules::Pair(_) => self.on_pair_data_packet(volume, peer, packet),
            Rules::MultiCopy(_) => self.on_multi_copy_data_packet(volume, peer, packet),
        }
    }

    /// Handles or refuses a packet of a volume on the meta stream.
    #[inline]
    pub(crate) fn on_volume_meta_packet(&mut self, volume: VolumeIndex, peer: PeerIndex, packet: Packet) {
        match self.rules {
            Rules::Pair(_) => self.on_pair_meta_packet(volume, peer, packet),
            Rules::MultiCopy(_) => self.on_multi_copy_meta_packet(volume, peer, packet),
        }
    }

    /// The only peer of a two-copy resource. Code that would be wrong with several peers calls this.
    pub(crate) fn sole_peer(&self) -> Option<PeerIndex> {
        self.peers.indices().next().filter(|_| !self.is_multi_copy())
    }

    /// Asserts the invariants that only one set of rules has.
    pub(crate) fn check_rules(&self) {
        match self.rules {
            Rules::Pair(_) => {}
            Rules::MultiCopy(ref copies) => copies.check(self.role, &self.lease, &self.volumes, &self.peers),
        }
    }

    /// Returns the number under which a peer's write is pending until the Primary retires it, if the rules keep one.
    #[inline]
    pub(crate) fn note_received_write(&mut self, volume: VolumeIndex, range: SectorRange) -> Option<u64> {
        match self.rules {
            Rules::Pair(_) => None,
            Rules::MultiCopy(_) => Some(self.with_copies(|copies, cx| copies.add_received_write(cx, volume, range))),
        }
    }

    /// Notes that a write waits for the local activity log.
    pub(crate) fn on_cold_write(&mut self, volume: VolumeIndex, range: SectorRange) {
        match self.rules {
            Rules::Pair(_) => {}
            Rules::MultiCopy(_) => self.with_copies(|copies, cx| copies.announce_cold_write(cx, volume, range)),
        }
    }

    /// Takes a request, as [`Resource::handle`] takes an event.
    pub fn handle_difference_request(
        &mut self,
        now: Instant,
        id: CommandId,
        volume: usize,
        request: DifferenceRequest,
        actions: &mut Vec<Action>,
    ) {
        let volume = VolumeIndex(volume);
        self.out.now = now;
        std::mem::swap(&mut self.out.actions, actions);
        if self.is_multi_copy() {
            self.connection.wake_progress(now, &self.peers);
        }
        match (self.sole_peer(), request) {
            (_, DifferenceRequest::Scrub) => healing::with_healing(self, volume, |it, cx| it.begin_scrub(cx, id)),
            (_, DifferenceRequest::AcceptBadBlocks) => healing::accept_bad_blocks(self, volume, id),
            (_, DifferenceRequest::Inspect) if self.is_multi_copy() => self.inspect_copies(id, volume),
            (_, DifferenceRequest::RepairCopies { from, keeps_undo }) => match self.rules {
                Rules::Pair(_) => self.out.reply_to_command(id, Err(needs_serving_primary(&self.settings.name, None))),
                Rules::MultiCopy(_) => self.repair_copies(id, volume, from, keeps_undo),
            },
            (None, _) if self.is_multi_copy() => self.refuse_two_copy_command(id, "verify"),
            (None, _) => self.out.reply_to_command(id, Err(StateRefusal::NoNetConfig.into())),
            (Some(_), DifferenceRequest::WaitForVerify) => self.volumes[volume].verify.add_waiter(id),
            (Some(peer), DifferenceRequest::Inspect) => {
                self.with_repairer(volume, peer, |repairer, context| repairer.begin_inspection(context, id));
            }
            (Some(peer), DifferenceRequest::Repair { from_peer, keeps_undo }) => {
                self.with_repairer(volume, peer, |repairer, context| {
                    repairer.begin_repair(context, id, from_peer, keeps_undo)
                });
            }
        }
        self.settle();
        std::mem::swap(&mut self.out.actions, actions);
    }
}

impl Resource {
    /// True if the peer's copy is in the in-sync set or joining it, so that a successor could serve from it.
    pub(crate) fn may_take_over(&self, peer: PeerIndex) -> bool {
        match &self.rules {
            Rules::Pair(_) => self.lease.gate().counts(peer),
            Rules::MultiCopy(copies) => copies.is_required(peer),
        }
    }
}
