//! Decides when this node starts a new data generation, and notifies the peer.
//!
//! As in DRBD 8.4, a generation starts at once when the peer's good data is lost while either node is Primary, when a
//! node becomes Primary without a good peer, and when a diskless peer becomes Primary. The order is fixed: freeze
//! replies, ask the reply gate, make the new UUID durable, release replies.

use std::time::Duration;

use shimai_control::causes::DisconnectCause;
use shimai_control::status::Parting;
use shimai_generation::{self as generation, HistoryRules, Tuple};
use shimai_metadata::layout::Format;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::time::Instant;
use shimai_wire::framing::{Features, Stream};
use shimai_wire::packet::{Packet, UuidFlags, Uuids};

use crate::Resource;
use crate::action::LogLevel;
use crate::connection::reason::DisconnectReason;
use crate::disk::metadata_writer::Then;
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::{Peer, PeerVolume};
use crate::rules::pair::verify::is_verify;
use crate::settings::Settings;
use crate::state::View;
use crate::state::tenure::OnLoss;
use crate::volume::Volume;

/// The timeout for a peer to start a new generation and report it.
const PEER_UUID_TIMEOUT: Duration = Duration::from_secs(10);

/// True if a disk in this state holds data that may have to be compared: it is attached, and neither Unknown nor
/// Outdated.
pub(crate) fn has_contents(disk: DiskState) -> bool {
    disk >= DiskState::Inconsistent && !matches!(disk, DiskState::Unknown | DiskState::Outdated)
}

/// True if this state change takes the target away from a resync source, or makes the source go Ahead.
fn loses_resync_target(old: View, new: View) -> bool {
    let source = matches!(old.conn, ConnectionState::SyncSource | ConnectionState::PausedSyncS);
    let lost = new.conn < ConnectionState::Connected || new.pdsk <= DiskState::Failed;
    source && (lost || new.conn == ConnectionState::Ahead)
}

impl Resource {
    pub(crate) fn generation_after_change(&mut self, volume: VolumeIndex, peer: PeerIndex, old: View, new: View) {
        let lost = has_contents(old.pdsk) && !has_contents(new.pdsk);
        let has_primary = new.role == Role::Primary || new.peer == Role::Primary;
        // The peer's disk failed a write but stays attached. It gets no more writes, and its superblock may not show
        // that yet. The same change ends a verify.
        let connected = ConnectionState::Connected;
        let peer_write_failed = old.conn >= connected
            && new.conn == connected
            && old.pdsk == DiskState::UpToDate
            && new.pdsk == DiskState::Inconsistent;
        // Until a resync has its UUID, an Inconsistent peer shares this node's generation like a good one.
        let left = old.conn >= connected && new.conn < connected && has_contents(old.pdsk);
        // The peer gets no further writes, and may lose this node before it catches up.
        let pulled_ahead = new.conn == ConnectionState::Ahead && old.conn != new.conn;
        let alone_with_data = (lost || left || peer_write_failed || pulled_ahead) && has_primary;
        // A disk becomes UpToDate on a Primary that replicates to no peer.
        let has_no_replica = !has_contents(new.pdsk) || new.conn < ConnectionState::Connected;
        let became_up_to_date_alone = new.role == Role::Primary && old.disk != DiskState::UpToDate && has_no_replica;
        // A diskless Primary writes only to this disk, whether it was just promoted or reconnected as Primary. Its own
        // former disk is outdated from now on.
        let serves_diskless_primary = new.pdsk < DiskState::Inconsistent
            && (old.peer != Role::Primary || old.conn < ConnectionState::Connected)
            && new.peer == Role::Primary;
        if old.disk >= DiskState::Inconsistent && new.disk <= DiskState::Failed {
            self.record_exposed_generation(volume, peer, old.disk);
        }
        self.record_state_change(volume, peer, old, new);
        if old.conn != new.conn {
            self.peers[peer].volumes[volume].resync.note_exchange_progress(self.out.now);
        }
        if old.pdsk == DiskState::Inconsistent && new.pdsk == DiskState::UpToDate && new.disk < DiskState::Inconsistent
        {
            self.volumes[volume].wait_for_target_uuid(self.out.now, self.role, &self.peers[peer].volumes[volume]);
        }
        if new.conn >= ConnectionState::Connected && new.pdsk <= DiskState::Failed {
            // A peer without a disk starts no generation, so stop waiting.
            let now = self.out.now;
            self.volumes[volume].generations.peer_uuid_deadline.iter_mut().for_each(|until| *until = now);
        }
        let gone = new.conn < ConnectionState::Connected || new.pdsk <= DiskState::Failed;
        let current = |this: &Self| this.superblock(volume.0).map(|superblock| superblock.generations.current);
        let before = current(self);
        if old.conn >= ConnectionState::Connected && old.pdsk > DiskState::Failed && gone {
            if old.conn == ConnectionState::StartingSyncS
                || self.peers[peer].volumes[volume].handshake.equal_start_unconfirmed
            {
                self.force_resync_of_marked_blocks(volume, peer);
            }
            self.undo_unconfirmed_resync_start(volume, peer);
        }
        let was_linked = old.conn >= ConnectionState::Connected;
        if was_linked != (new.conn >= ConnectionState::Connected) {
            let may_be_read = was_linked && old.peer == Role::Primary && old.pdsk <= DiskState::Inconsistent;
            self.peers[peer].volumes[volume].handshake.peer_may_have_read = may_be_read;
            // How this node last went down matters only until it reconnects.
            self.peers[peer].volumes[volume].handshake.last_shutdown = Parting::Ordinary;
        }
        // A second generation right away would only push the target's out of the history.
        if loses_resync_target(old, new) && current(self) == before && !Mutant::KeepGenerationAfterTargetLoss.active() {
            // The target may have finished unnoticed, regardless of the local bits, which may have been set since. It
            // may then share the current generation, so this node must not write alone under it.
            self.peers[peer].volumes[volume].handshake.target_may_be_done = true;
            if new.role == Role::Primary {
                match self.on_replica_lost(peer) {
                    OnLoss::Continue => self.begin_generation_after_sync(volume, peer),
                    OnLoss::Wait => self.peers[peer].volumes[volume].handshake.generation_due = true,
                }
            }
        }
        // Check the state rather than the change: a second volume gets its role change through the first.
        let only_disk = has_primary
            && !has_contents(new.pdsk)
            && (new.role == Role::Primary || new.conn >= ConnectionState::Connected);
        // A resync target adopts the generation sent in the handshake, so start none before the resync ends.
        let is_resyncing = new.conn > ConnectionState::Connected && new.conn < ConnectionState::Ahead;
        let alone =
            (alone_with_data || became_up_to_date_alone || serves_diskless_primary || only_disk) && !is_resyncing;
        if alone && new.disk == DiskState::UpToDate && !Mutant::NoGenerationAfterPeerLoss.active() {
            self.continue_alone(volume, peer);
        }
    }

    /// Starts a new generation for writes that only this node will have. If the reply gate says to wait, marks it as
    /// due instead.
    pub(crate) fn continue_alone(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        match self.on_replica_lost(peer) {
            OnLoss::Continue => self.begin_generation_alone(volume, peer),
            OnLoss::Wait => {
                let is_due = self.volumes[volume].needs_generation(&self.peers[peer], volume);
                self.peers[peer].volumes[volume].handshake.generation_due |= is_due;
            }
        }
    }

    /// Starts a new generation when an in-sync peer fails a write. Its new disk state comes on the other stream,
    /// possibly after the write is acknowledged and the local disk is lost.
    pub(crate) fn begin_generation_after_neg_ack(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let view = self.view(volume, peer);
        let is_peer_current = view.conn == ConnectionState::Connected || is_verify(view.conn);
        if is_peer_current && (view.disk, view.pdsk) == (DiskState::UpToDate, DiskState::UpToDate) {
            self.continue_alone(volume, peer);
        }
    }

    /// Starts the generations deferred by a freeze, for a peer that ignores the bitmap between equal generations.
    /// Returns true if any started: the connection must then end, so that the next handshake reports them.
    pub(crate) fn begin_due_generations(&mut self, peer: PeerIndex) -> bool {
        let due: Vec<VolumeIndex> = self
            .volumes
            .indices()
            .filter(|volume| self.peers[peer].volumes[*volume].handshake.generation_due)
            .collect();
        for volume in &due {
            self.peers[peer].volumes[*volume].handshake.generation_due = false;
            self.begin_generation_alone(*volume, peer);
        }
        !due.is_empty()
    }

    /// Calls `begin_due_generations` if the peer still has this volume's current generation.
    pub(super) fn begin_due_generations_if_equal(&mut self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        self.has_same_generation(volume, peer) && self.begin_due_generations(peer)
    }

    /// True if the peer's last reported current generation equals the local one.
    pub(super) fn has_same_generation(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let own = self.own_tuple(volume, peer);
        let theirs = self.peers[peer].volumes[volume].peer_tuple();
        own.zip(theirs).is_some_and(|(own, theirs)| own.current.same_as(theirs.current))
    }

    /// Records the generation that applications last saw (`exposed`) when the disk, previously in state `old`, is lost.
    /// On a resync target that is the source's generation. If the current generation is not durable yet, no write was
    /// acknowledged under it, so its parent is used.
    fn record_exposed_generation(&mut self, volume: VolumeIndex, peer: PeerIndex, old: DiskState) {
        self.wait_for_peer_uuid(volume, peer, old);
        if old != DiskState::UpToDate {
            return self.set_distinct_exposed_generation(volume, peer);
        }
        let index = self.volumes[volume].generation_index(&self.peers[peer]);
        let theirs = self.peers[peer].volumes[volume].peer_tuple();
        let state = &mut self.volumes[volume];
        let Some(disk) = state.disk.as_ref() else { return };
        let generations = &disk.superblock.generations;
        if let Some(theirs) = theirs.filter(|it| !it.bitmap.is_none() && it.bitmap.same_as(generations.current)) {
            // The peer agreed to the detach and sent its new generation before this node read the agreement.
            state.generations.exposed = theirs.current;
            return;
        }
        let pending = state.requests.awaited_superblock.is_some_and(|version| !disk.writer.is_durable(version));
        let parent = generations.bitmap[index];
        let lacks_new_uuid = pending && !parent.is_none();
        state.generations.exposed = if lacks_new_uuid { parent } else { generations.current };
        // The peer's disk will pass for the data that applications saw, although it lacks its unconfirmed writes.
        let at = &self.peers[peer];
        let lacks = disk.bitmap.count(disk.slot(at.settings.node_id.index())) > 0 && at.link().is_none();
        if lacks && self.role == Role::Primary && (lacks_new_uuid || at.volumes[volume].handshake.generation_due) {
            self.volumes[volume].note_lost_write(&mut self.out);
        }
    }

    /// Sets the exposed generation after losing a disk that was not UpToDate and may not have recorded that. Uses the
    /// peer's last generation, unless this node is disconnected and has started a successor of it.
    fn set_distinct_exposed_generation(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let theirs = self.peers[peer].volumes[volume].handshake.known_generation().unwrap_or_default();
        let is_peer_disconnected = self.peers[peer].volumes[volume].peer_tuple().is_none();
        let own = self.own_tuple(volume, peer).filter(|own| is_peer_disconnected && !own.bitmap.is_none());
        let state = &mut self.volumes[volume];
        state.generations.exposed = own.filter(|own| own.bitmap.same_as(theirs)).map_or(theirs, |own| own.current);
        state.generations.disk_missed_writes |= self.role == Role::Primary;
    }

    /// Holds back replies after a Primary loses its disk, until the peer has a new generation. New writes reach only
    /// the peer, while the local superblock still claims equal data. If both nodes lost power now, the local disk would
    /// win as that of a crashed Primary.
    fn wait_for_peer_uuid(&mut self, volume: VolumeIndex, peer: PeerIndex, old: DiskState) {
        let view = self.view(volume, peer);
        let is_served = view.conn >= ConnectionState::Connected && view.pdsk == DiskState::UpToDate;
        let begins_one = self.peers[peer].volumes[volume].peer_tuple().is_some_and(|theirs| theirs.bitmap.is_none());
        // A disk that failed a write may also fail to record that.
        let reports_good_disk = old == DiskState::UpToDate
            || (view.conn == ConnectionState::Connected && self.volumes[volume].replies_await_superblock());
        if self.role == Role::Primary && reports_good_disk && is_served && begins_one {
            self.volumes[volume].generations.peer_uuid_deadline = Some(self.out.now + PEER_UUID_TIMEOUT);
        }
    }

    /// Releases the replies that waited for the peer's new generation, because the peer has started it or is gone.
    pub(crate) fn stop_waiting_for_peer_uuid(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].generations.peer_uuid_deadline.take().is_some() {
            self.release_frozen(volume);
        }
    }

    pub(crate) fn on_peer_uuid_timer(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].generations.peer_uuid_deadline.is_some_and(|until| until <= self.out.now) {
            let number = self.volumes[volume].settings.number;
            self.out
                .log(LogLevel::Warn, format!("volume {number}: the peer did not start a new generation for its disk"));
            self.stop_waiting_for_peer_uuid(volume);
        }
    }

    /// Sets the crashed-Primary flag if blocks are out of sync. The disks may reconnect with equal generations and the
    /// peer unaware of the pending resync, and then only a crashed Primary's bitmap is used.
    fn force_resync_of_marked_blocks(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let differs = self.bits_left(volume, peer) > 0;
        if let Some(disk) = self.volumes[volume].disk.as_mut().filter(|_| differs) {
            disk.crashed_primary = true;
            self.superblock_changed(volume);
        }
    }

    /// Cancels a resync between equal generations if the connection ends before the target shows that it has the resync
    /// UUID. The target may still hold the current generation as good. The UUID moves to the history, and the ordinary
    /// rules apply again.
    fn undo_unconfirmed_resync_start(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if !std::mem::take(&mut self.peers[peer].volumes[volume].handshake.equal_start_unconfirmed) {
            return;
        }
        let rules = self.volumes[volume].history_rules(&self.settings);
        let index = self.volumes[volume].generation_index(&self.peers[peer]);
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            generation::resync_finished_source(&mut disk.superblock.generations, index, rules);
        }
        self.superblock_changed(volume);
        if self.role == Role::Primary {
            match self.on_replica_lost(peer) {
                OnLoss::Continue => self.begin_generation_alone(volume, peer),
                OnLoss::Wait => self.peers[peer].volumes[volume].handshake.generation_due = true,
            }
        }
    }

    /// Starts a new generation before continuing without the peer: always if the cluster manager has supplied one,
    /// otherwise if the peer may have the current one.
    pub(crate) fn begin_generation_alone(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.volumes[volume].generations.next_uuid.is_some() {
            self.peers[peer].volumes[volume].handshake.target_may_be_done = false;
            return self.begin_generation(volume, peer);
        }
        self.begin_generation_after_sync(volume, peer);
        self.begin_generation_if_none(volume, peer);
    }

    /// Starts a new generation if a lost resync target may have finished, even though the bitmap UUID is set. The
    /// resync UUID stays as the bitmap's base, and the generation that the target may have is remembered.
    fn begin_generation_after_sync(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if std::mem::take(&mut self.peers[peer].volumes[volume].handshake.target_may_be_done) {
            self.begin_generation(volume, peer);
        }
    }

    /// Starts a new generation on a Primary that shares its generation with the target of the next resync. The target
    /// lacks new writes until the resync reaches them, which an operator, another resync or a handler may delay.
    /// Returns true while the generation is not durable.
    ///
    /// Call this only once the target has accepted the resync. Its disk is then Outdated, so it cannot be promoted
    /// unaware of those writes.
    pub(super) fn begin_generation_before_resync(&mut self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let is_source = self.view(volume, peer).conn == ConnectionState::WfBitMapS;
        if is_source && self.role == Role::Primary && self.peers[peer].volumes[volume].handshake.target_may_be_done {
            self.peers[peer].volumes[volume].handshake.generation_due = false;
            self.begin_generation_after_sync(volume, peer);
        }
        is_source && self.volumes[volume].replies_await_superblock()
    }

    /// True if `begin_generation_before_resync` is still due. No write starts meanwhile, but one from before the handshake may be in
    /// flight.
    pub(crate) fn is_generation_due_before_resync(&self, volume: VolumeIndex) -> bool {
        let waits = |peer: PeerIndex| {
            self.peers[peer].volumes[volume].handshake.target_may_be_done
                && self.view(volume, peer).conn == ConnectionState::WfBitMapS
        };
        self.role == Role::Primary && self.peers.indices().any(waits)
    }

    /// Calls `begin_generation_before_resync` as soon as the target reports Outdated, which may be long before its bitmap arrives.
    /// The local bitmap must be fully sent, because kernel DRBD accepts nothing between its pieces.
    pub(crate) fn settle_generation_before_resync(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let view = self.view(volume, peer);
        let is_future_target = view.conn == ConnectionState::WfBitMapS && view.pdsk <= DiskState::Outdated;
        if is_future_target && !self.peers[peer].volumes[volume].resync.is_sending_bitmap() {
            self.begin_generation_before_resync(volume, peer);
        }
    }

    /// Starts a new generation unless the peer's bitmap UUID is already set.
    fn begin_generation_if_none(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let index = self.volumes[volume].generation_index(&self.peers[peer]);
        let counts =
            self.volumes[volume].disk.as_ref().is_none_or(|disk| !disk.superblock.generations.bitmap[index].is_none());
        if !counts {
            self.begin_generation(volume, peer);
        }
    }

    /// Starts a new generation. Replies wait until it is durable.
    pub(crate) fn begin_generation(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let rules = self.volumes[volume].history_rules(&self.settings);
        let index = self.volumes[volume].generation_index(&self.peers[peer]);
        let given = self.volumes[volume].generations.next_uuid.take().or_else(|| {
            self.commands.interim_generation(self.role, &self.lease, &mut self.random, &self.volumes[volume], volume)
        });
        let mut random = given.map_or_else(|| self.random.next_u64(), |given| given.0);
        let primary = self.role == Role::Primary;
        let view = self.view(volume, peer);
        random = self.choose_generation_id(volume, peer, random);
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        // Do not alter a UUID from the cluster manager: under it, a node never continues alone without another new one.
        if given.is_none() && view.conn > ConnectionState::Connected && view.pdsk > DiskState::Failed {
            random = generation::embed_resync_hash(&disk.superblock.generations, index, random);
        }
        generation::new_current(&mut disk.superblock.generations, index, random, primary, rules);
        // No target can hold the new generation as good without knowing of its resync.
        let at = &mut self.peers[peer].volumes[volume];
        (at.handshake.equal_start_unconfirmed, at.handshake.peer_may_have_read) = (false, false);
        self.publish_generation(volume, None);
    }

    /// Changes the generation on promotion if a former Primary without a good disk may return knowing the current one.
    /// That node must see that the data has changed, or it would retransmit its old writes over newer ones.
    pub(crate) fn change_generation_after_diskless_primary(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if !std::mem::take(&mut self.peers[peer].volumes[volume].handshake.peer_may_have_read)
            && !self.has_continuation(volume)
        {
            return;
        }
        if self.lease.gate().is_managed() || self.volumes[volume].needs_generation(&self.peers[peer], volume) {
            self.peers[peer].volumes[volume].handshake.target_may_be_done = true;
            return;
        }
        let began = self.generation_began(volume.0);
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        generation::rename_current(&mut disk.superblock.generations, self.random.next_u64());
        self.publish_generation(volume, began);
    }

    /// Publishes a generation that changed in memory: writes the superblock first, then notifies peers and releases
    /// replies.
    fn publish_generation(&mut self, volume: VolumeIndex, began: Option<u64>) {
        let Some(current) = self.superblock(volume.0).map(|superblock| superblock.generations.current) else { return };
        let version = self.superblock_changed(volume);
        self.volumes[volume].requests.awaited_superblock = version;
        self.volumes[volume].after_superblock(Then::SendGeneration);
        let number = self.volumes[volume].settings.number;
        self.out.log(LogLevel::Info, format!("volume {number}: new data generation {current}"));
        self.out.actions.push(crate::action::Action::NoteGeneration { volume: volume.0, generation: current, began });
    }

    /// Sends the UUIDs to connected peers once the new generation is durable.
    pub(crate) fn send_new_generation(&mut self, volume: VolumeIndex) {
        for peer in self.peers.indices() {
            if self.view(volume, peer).conn >= ConnectionState::Connected {
                self.send_uuids(volume, peer);
            }
        }
    }

    /// The local generation UUIDs and flags, as sent to and compared with `peer`.
    pub(crate) fn own_tuple(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<Tuple> {
        let disk = self.volumes[volume].disk.as_ref()?;
        let node = self.peers[peer].settings.node_id.index();
        let mut tuple = generation::tuple_of(&disk.superblock.generations, disk.peer_index(node));
        tuple.changed_blocks = disk.bitmap.count(disk.slot(node));
        // While frozen, no generation was started, but the bitmap still records what the peer may lack.
        let is_marked = self.peers[peer].volumes[volume].handshake.generation_due && self.peers[peer].kept.is_none();
        tuple.crashed_primary = disk.crashed_primary || is_marked;
        tuple.discard_my_data =
            self.peers[peer].split_brain.discards_my_data() || self.lease.may_discard_interim(peer, self.role, &tuple);
        tuple.inconsistent = self.volumes[volume].disk_state == DiskState::Negotiating
            && self.volumes[volume].backing.metadata_disk_state() == DiskState::Inconsistent
            || self.volumes[volume].disk_state == DiskState::Inconsistent;
        Some(tuple)
    }

    /// Sends P_UUIDS; a node without a disk has none to send.
    pub(crate) fn send_uuids(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.send_uuids_with(volume, peer, UuidFlags::default());
    }

    pub(crate) fn send_uuids_with(&mut self, volume: VolumeIndex, peer: PeerIndex, extra: UuidFlags) {
        let Some(tuple) = self.own_tuple(volume, peer) else { return };
        self.peers[peer].volumes[volume].handshake.sent_changed_blocks = Some(tuple.changed_blocks);
        self.send_record_for_comparison(volume, peer);
        let mut flags = extra;
        for (on, flag) in [
            (tuple.discard_my_data, UuidFlags::DISCARD_MY_DATA),
            (tuple.crashed_primary, UuidFlags::CRASHED_PRIMARY),
            (tuple.inconsistent, UuidFlags::INCONSISTENT),
        ] {
            flags = if on { flags.with(flag) } else { flags };
        }
        let uuids = Uuids {
            current: tuple.current,
            bitmap: tuple.bitmap,
            history: tuple.history,
            dirty_bits: tuple.changed_blocks,
            flags,
        };
        self.send(peer, Stream::Data, volume, &Packet::Uuids(uuids));
    }

    /// Sets the cached copy of the peer's generations to the local ones, after a resync has made them equal.
    pub(super) fn copy_generations_to_peer_cache(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let Some(own) = self.own_tuple(volume, peer) else { return };
        if let Some(uuids) = self.peers[peer].volumes[volume].handshake.uuids.as_mut() {
            uuids.current = own.current;
            uuids.bitmap = own.bitmap;
            uuids.history = own.history;
        }
    }

    /// Handles a P_UUIDS from the peer.
    pub(crate) fn on_uuids(&mut self, volume: VolumeIndex, peer: PeerIndex, uuids: Uuids) {
        let skip = uuids.flags.contains(UuidFlags::SKIP_INITIAL_SYNC);
        let current = uuids.current;
        let is_inconsistent = uuids.flags.contains(UuidFlags::INCONSISTENT);
        self.record_peer_disk(volume, peer, &uuids);
        if self.continues_exposed_data(volume, peer, current) {
            // Only this node's writes have changed that disk, so the writes that await retransmission are still valid.
            self.peers[peer].volumes[volume].handshake.last_generation = Some(current);
            self.volumes[volume].generations.exposed = current;
            self.stop_waiting_for_peer_uuid(volume);
        }
        let peer_has_continued = self.connection.peer_continued_from(self.volumes[volume].generations.exposed, &uuids);
        if self.peers[peer].volumes[volume].requests.peer_was_primary
            && !uuids.flags.contains(UuidFlags::CRASHED_PRIMARY)
        {
            self.drop_retransmissions(volume);
        }
        self.peers[peer].volumes[volume].handshake.uuids = Some(uuids);
        self.peers[peer].volumes[volume].split_brain.on_new_uuids();
        let view = self.view(volume, peer);
        if view.disk < DiskState::Inconsistent && self.role == Role::Primary {
            let exposed = self.volumes[volume].generations.exposed;
            if !exposed.is_none()
                && !exposed.same_as(current)
                && !peer_has_continued
                && view.conn < ConnectionState::Connected
            {
                let message = format!("Can only connect to data with current UUID={exposed}");
                return self
                    .refuse_incompatible_state(peer, DisconnectReason::new(DisconnectCause::OtherGeneration, message));
            }
        }
        let before = self.peers[peer].volumes[volume].handshake.last_generation.replace(current);
        if before.is_some_and(|before| !before.same_as(current)) && view.conn < ConnectionState::Connected {
            // The peer may have been Primary meanwhile, so writes awaiting retransmission may be older than its data.
            self.fail_retransmissions(volume);
        }
        if view.conn < ConnectionState::Connected && self.could_overwrite_kernel_peer(volume, peer) {
            let message = "this Primary has no good disk and must retransmit writes, but kernel DRBD does not show \
                           whether it has been Primary meanwhile";
            return self
                .refuse_incompatible_state(peer, DisconnectReason::new(DisconnectCause::OtherGeneration, message));
        }
        // No application reads an Inconsistent disk. With its generation exposed, a Primary would refuse its own good disk.
        let is_unread = self.role == Role::Primary
            && (is_inconsistent || (view.disk, view.pdsk) == (DiskState::Negotiating, DiskState::Inconsistent));
        if view.disk < DiskState::Inconsistent && !is_unread && !self.is_peer_disk_stale(volume, peer) {
            // Without a local disk, applications see the peer's generation.
            let before = std::mem::replace(&mut self.volumes[volume].generations.exposed, current);
            if !before.same_as(current) {
                self.stop_waiting_for_peer_uuid(volume);
            }
        }
        let fresh = self.own_tuple(volume, peer).is_some_and(|own| own.current.is_just_created());
        if skip && fresh && view.conn == ConnectionState::Connected && self.peers[peer].version() >= 90 {
            self.adopt_skipped_sync(volume, peer, current);
        }
    }

    /// True if writes would be retransmitted to kernel DRBD. A promotion there keeps the generation that began when this node's disk
    /// failed, so the peer may have newer data in the same blocks. shimai changes it (`change_generation_after_diskless_primary`).
    fn could_overwrite_kernel_peer(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let local = &self.volumes[volume];
        let will_retransmit = !local.requests.to_retransmit.is_empty()
            && local.disk_state != DiskState::UpToDate
            && !self.peers[peer].volumes[volume].requests.peer_was_primary;
        will_retransmit && !self.peers[peer].has_feature(Features::WORDS) && !Mutant::RetransmitToKernelPeer.active()
    }

    /// True if this node is a diskless Primary and the peer brings a disk of a generation other than the one
    /// applications have seen.
    pub(super) fn is_peer_disk_stale(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let view = self.view(volume, peer);
        // A Consistent peer disk is one that this node went Ahead of. Its earlier packets may still arrive.
        let disk_arrives =
            view.pdsk < DiskState::Inconsistent || matches!(view.pdsk, DiskState::Outdated | DiskState::Consistent);
        (disk_arrives || self.peers[peer].volumes[volume].handshake.went_ahead)
            && self.volumes[volume].is_other_than_exposed(self.role, &self.peers[peer].volumes[volume])
    }

    fn adopt_skipped_sync(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        current: shimai_model::generation_id::GenerationId,
    ) {
        let index = self.volumes[volume].generation_index(&self.peers[peer]);
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        generation::adopt_skip_initial_sync(&mut disk.superblock.generations, index, current);
        (0..disk.bitmap.slots()).for_each(|slot| disk.bitmap.clear_all(slot));
        let number = self.volumes[volume].settings.number;
        self.out.log(LogLevel::Info, format!("volume {number}: accepted generation {current}, initial sync skipped"));
        let view = self.view(volume, peer);
        self.force_change(volume, peer, View { disk: DiskState::UpToDate, pdsk: DiskState::UpToDate, ..view });
        self.after_superblock(volume, Then::TargetFinished(peer));
    }
}

impl PeerVolume {
    /// The peer's generation UUIDs and flags from its last P_UUIDS.
    pub(crate) fn peer_tuple(&self) -> Option<Tuple> {
        let uuids = self.handshake.uuids.as_ref()?;
        Some(Tuple {
            current: uuids.current,
            bitmap: uuids.bitmap,
            history: uuids.history,
            changed_blocks: uuids.dirty_bits,
            crashed_primary: uuids.flags.contains(UuidFlags::CRASHED_PRIMARY),
            discard_my_data: uuids.flags.contains(UuidFlags::DISCARD_MY_DATA),
            inconsistent: uuids.flags.contains(UuidFlags::INCONSISTENT),
            skip_initial_sync: uuids.flags.contains(UuidFlags::SKIP_INITIAL_SYNC),
        })
    }
}

impl Peer {
    /// True if this node is starting a resync as source, and the target has not yet shown that its superblock has left
    /// the shared generation.
    pub(crate) fn target_may_be_equal(&self, view: View, local: &Volume, volume: VolumeIndex) -> bool {
        use ConnectionState as C;
        let conn = view.conn;
        let is_source = matches!(conn, C::StartingSyncS | C::WfBitMapS | C::SyncSource | C::PausedSyncS);
        is_source && (local.needs_generation(self, volume) || self.volumes[volume].handshake.equal_start_unconfirmed)
    }
}

impl Volume {
    pub(crate) fn history_rules(&self, settings: &Settings) -> HistoryRules {
        match self.disk.as_ref().map(|disk| disk.superblock.format) {
            Some(Format::V09) => HistoryRules::V09 { own: settings.node_id, in_step: 0 },
            Some(Format::V08) | None => HistoryRules::V08,
        }
    }

    /// The index of the peer's entry in the superblock's generation set.
    pub(crate) fn generation_index(&self, peer: &Peer) -> usize {
        let node = peer.settings.node_id.index();
        self.disk.as_ref().map_or(0, |disk| disk.peer_index(node))
    }

    /// True if the peer may hold the current generation as good data, so that writing alone needs a new one.
    fn needs_generation(&self, peer: &Peer, volume: VolumeIndex) -> bool {
        let index = self.generation_index(peer);
        let disk = self.disk.as_ref();
        let counts = disk.is_none_or(|disk| !disk.superblock.generations.bitmap[index].is_none());
        peer.volumes[volume].handshake.target_may_be_done || !counts
    }

    /// Like `wait_for_peer_uuid`, for a resync source that lost its disk and whose target turns out to have finished.
    fn wait_for_target_uuid(&mut self, now: Instant, role: Role, at: &PeerVolume) {
        let exposed = self.generations.exposed;
        let has_new_uuid = |theirs: Tuple| theirs.current.same_as(exposed) && !theirs.bitmap.is_none();
        if role == Role::Primary && !at.peer_tuple().is_some_and(has_new_uuid) {
            self.generations.peer_uuid_deadline = Some(now + PEER_UUID_TIMEOUT);
        }
    }

    /// True if this node is a diskless Primary and the peer has reported a generation other than the exposed one.
    pub(super) fn is_other_than_exposed(&self, role: Role, at: &PeerVolume) -> bool {
        let exposed = self.generations.exposed;
        let current = at.handshake.known_generation();
        let is_other = !exposed.is_none() && current.is_some_and(|current| !exposed.same_as(current));
        role == Role::Primary && self.disk_state < DiskState::Inconsistent && is_other
    }
}
