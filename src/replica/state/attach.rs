//! Decides the disk state during an attach: Attaching, and at the end Negotiating or the state that the metadata
//! justifies. `disk::attach` reads and recovers the metadata in between.
//!
//! Invariant: a Primary never serves an attached disk that is older than the data that its applications have seen.

use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_generation as generation;
use shimai_metadata::flags::DeviceFlags;
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::ids::CommandId;
use shimai_model::state::{ConnectionState, DiskState, Role};

use crate::Resource;
use crate::admin::refusal::Refusal;
use crate::disk::attach::SizeConflict;
use crate::event::DeviceFacts;
use crate::index::VolumeIndex;
use crate::volume::Volume;

impl Resource {
    pub(crate) fn begin_attach(&mut self, command: CommandId, volume: VolumeIndex, facts: DeviceFacts) {
        if self.with_backing(volume, |backing, cx| backing.admit_attach(cx, command, facts)) {
            self.set_disk_state(volume, DiskState::Attaching);
            self.with_backing(volume, |backing, cx| backing.begin_attach(cx, command, facts));
        }
    }

    /// Retries a deferred attach. Called at the end of each event.
    #[inline]
    pub(crate) fn settle_attach(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].backing.is_attach_deferred() {
            self.finish_attach(volume);
        }
    }

    /// Takes a disk whose metadata is ready into use and replies to the attach command, or defers that.
    pub(crate) fn finish_attach(&mut self, volume: VolumeIndex) {
        // The attach may have failed while the superblock was being written.
        let Some(command) = self.volumes[volume].backing.take_attach() else { return };
        // Refuse writes for the previous disk first: the peer must mark them out of sync before the disks are compared.
        let has_peer_writes = self.receiver.has_writes_on(volume);
        let is_comparing = self.peers.indices().any(|peer| self.is_in_handshake(peer))
            || self.peers.must_delay_comparison(self.role, &self.lease);
        if has_peer_writes || is_comparing && self.rules.compare_generations() {
            return self.volumes[volume].backing.defer_attach(command);
        }
        self.use_attached_disk(command, volume);
        // The options may have changed while the attach was deferred.
        self.with_backing(volume, |backing, cx| backing.follow_checksum_options(cx));
    }

    /// The best disk state that the superblock's flags and this node's knowledge of the peer justify.
    pub(crate) fn disk_state_from_metadata(&mut self, volume: VolumeIndex) -> DiskState {
        let flags = self.volumes[volume].disk.as_ref().expect("attached").superblock.flags;
        match (flags.contains(DeviceFlags::CONSISTENT), flags.contains(DeviceFlags::WAS_UP_TO_DATE)) {
            (false, _) => DiskState::Inconsistent,
            (true, false) => DiskState::Outdated,
            // A diskless Primary compares no generations, and would continue from this disk's old data.
            (true, true) if self.lease.is_in_sync_set() == Some(false) && self.role == Role::Secondary => {
                DiskState::Outdated
            }
            (true, true) if self.role == Role::Secondary && self.is_known_stale(volume) => {
                self.peers.log_stale_disk(&mut self.out, &self.volumes[volume]);
                DiskState::Outdated
            }
            // With fencing, the fence handler decides whether this disk is current, unless the peer's is known to be
            // outdated.
            (true, true) if self.peers.needs_fence(self.role, &self.lease, &self.volumes[volume]) => {
                DiskState::Consistent
            }
            (true, true) => DiskState::UpToDate,
        }
    }

    /// Refuses a disk that is too old or too small, and otherwise gives it the size of the replicated device.
    pub(crate) fn check_attached_disk(&mut self, volume: VolumeIndex, from_metadata: DiskState) -> Result<(), Refusal> {
        let reachable = self.peers.indices().any(|peer| self.view(volume, peer).pdsk == DiskState::UpToDate);
        // The peer's disk, or its record of that disk, decides whether a Consistent one is current.
        let is_asked = from_metadata == DiskState::Consistent && self.is_connected_with_records(volume);
        if self.role == Role::Primary && !reachable && from_metadata < DiskState::UpToDate && !is_asked {
            // Applications would read, and overwrite, data that is known to be old.
            return Err(self.volumes[volume].refuse_old_disk_of_primary(&self.settings));
        }
        self.check_data_is_current(volume)?;
        loop {
            match self.with_backing(volume, |backing, cx| backing.fit_attached_size(cx, reachable)) {
                Ok(()) => return Ok(()),
                Err(SizeConflict::Refused(refusal)) => return Err(refusal),
                Err(SizeConflict::Renegotiate(peer)) => {
                    let reason = "an attached disk has grown since the last handshake; negotiating the size again";
                    self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
                }
            }
        }
    }

    /// Sets the state of the attached disk, and offers it to connected peers for comparison.
    pub(crate) fn announce_attached_disk(&mut self, volume: VolumeIndex, from_metadata: DiskState) {
        for peer in self.peers.indices() {
            let index = self.volumes[volume].generation_index(&self.peers[peer]);
            let disk = self.volumes[volume].disk.as_ref().expect("attached");
            let may_be_done = generation::resync_may_have_ended(&disk.superblock.generations, index);
            let is_alone = self.view(volume, peer).conn < ConnectionState::Connected;
            let at = &mut self.peers[peer].volumes[volume];
            at.handshake.target_may_be_done |= may_be_done;
            at.handshake.peer_may_have_read |= is_alone && !self.lease.gate().is_managed();
        }
        // The handshake must compare the UUIDs that the peer sends in reply to the attach, not earlier ones.
        self.peers.indices().for_each(|peer| self.peers[peer].volumes[volume].handshake.forget_uuids());
        let connected = self.peers.indices().any(|peer| self.view(volume, peer).conn >= ConnectionState::Connected);
        // A diskless peer compares no generations, and would treat a Negotiating disk as current.
        let is_compared = self.peers.indices().any(|peer| self.view(volume, peer).pdsk > DiskState::Failed);
        let negotiates = connected && (is_compared || from_metadata != DiskState::Outdated);
        let new = if negotiates { DiskState::Negotiating } else { from_metadata };
        self.restore_outdated_peers(volume);
        self.set_disk_state(volume, new);
        if connected {
            self.peers.indices().for_each(|peer| self.send_attach_offer(volume, peer));
        }
    }

    /// Drops the disk of a failed attach, and refuses the command.
    pub(crate) fn on_attach_failed(&mut self, volume: VolumeIndex, command: CommandId, refusal: Refusal) {
        self.set_disk_state(volume, DiskState::Failed);
        self.release_if_drained(volume);
        self.out.reply_to_command(command, Err(refusal));
    }

    /// Refuses to attach a disk on a diskless Primary if it is older than the data that applications have seen.
    pub(crate) fn check_data_is_current(&self, volume: VolumeIndex) -> Result<(), Refusal> {
        let connected = self.peers.indices().any(|peer| self.view(volume, peer).pdsk == DiskState::UpToDate);
        if connected || !self.may_lack_exposed_data(volume) || self.may_compare_with_stale_peer(volume) {
            return Ok(());
        }
        let state = &self.volumes[volume];
        let own = state.disk.as_ref().expect("attached").superblock.generations.current;
        let message = match state.generations.exposed.same_as(own) {
            true if self.is_known_stale(volume) => "the peer's disk has newer data than this disk".to_owned(),
            true => "this disk may lack acknowledged writes that only the peer has".to_owned(),
            false => format!("this disk has generation {own}, but applications saw {}", state.generations.exposed),
        };
        let advice = Advice::verb(ReplicaVerb::Secondary, &self.settings.name).note("unless the peer comes back");
        Err(Refusal::configuration(ConfigurationRefusal::DataNotCurrent, message).advise(advice))
    }

    /// True if this Primary's applications may have seen data that the reattached disk lacks. The disk must not serve
    /// I/O until it is compared with a disk that has that data.
    pub(crate) fn may_lack_exposed_data(&self, volume: VolumeIndex) -> bool {
        let state = &self.volumes[volume];
        let own = state.disk.as_ref().expect("attached").superblock.generations.current;
        let other = !state.generations.exposed.is_none() && !state.generations.exposed.same_as(own);
        let may_lack = state.generations.disk_missed_writes
            && !self.peers.indices().any(|peer| self.is_proven_current(volume, peer));
        self.role == Role::Primary && (other || may_lack || self.is_known_stale(volume))
    }
}

impl Volume {
    /// Refuses with `IsDiskless` if the volume has no disk.
    pub(crate) fn refuse_without_disk(&self) -> Result<(), Refusal> {
        if self.disk.is_none() {
            return Err(StateRefusal::IsDiskless.into());
        }
        Ok(())
    }
}
