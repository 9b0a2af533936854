//! When this node begins a new data generation, and who is told.
//!
//! As DRBD 8.4: at once when the peer's good data is lost while either side is Primary, when a Primary begins without a good
//! peer, when a diskless peer becomes Primary. The order is fixed: replies are frozen first, the door is asked, the new
//! identifier reaches the disk, replies leave.

use std::time::Duration;

use super::Resource;
use super::action::LogLevel;
use super::metadata_writer::Then;
use super::mutant;
use super::state::View;
use super::tenure::OnLoss;
use super::verify::is_verify;
use crate::control::status::Parting;
use crate::generation::{self, HistoryRules, Tuple};
use crate::metadata::layout::Format;
use crate::model::state::{ConnectionState, DiskState, Role};
use crate::wire::framing::Stream;
use crate::wire::packet::{Packet, UuidFlags, Uuids};

/// How long a peer may take to begin a generation and say so.
const NAMING_PATIENCE: Duration = Duration::from_secs(10);

/// Whether a disk state means that its owner has data we could have to compare with.
pub(super) fn has_contents(disk: DiskState) -> bool {
    disk >= DiskState::Inconsistent && !matches!(disk, DiskState::Unknown | DiskState::Outdated)
}

/// Whether a resync from here has lost its target, or stops to follow it.
fn lost_a_target(old: View, new: View) -> bool {
    let source = matches!(old.conn, ConnectionState::SyncSource | ConnectionState::PausedSyncS);
    let lost = new.conn < ConnectionState::Connected || new.pdsk <= DiskState::Failed;
    source && (lost || new.conn == ConnectionState::Ahead)
}

impl Resource {
    pub(super) fn history_rules(&self, volume: usize) -> HistoryRules {
        match self.volumes[volume].disk.as_ref().map(|disk| disk.superblock.format) {
            Some(Format::V09) => HistoryRules::V09 { own: self.settings.node_id, in_step: 0 },
            Some(Format::V08) | None => HistoryRules::V08,
        }
    }

    /// The peer's entry in the set of generations.
    pub(super) fn generation_index(&self, volume: usize, peer: usize) -> usize {
        let node = self.peers[peer].settings.node_id.index();
        self.volumes[volume].disk.as_ref().map_or(0, |disk| disk.peer_index(node))
    }

    pub(super) fn generation_after_change(&mut self, volume: usize, peer: usize, old: View, new: View) {
        let lost = has_contents(old.pdsk) && !has_contents(new.pdsk);
        let somebody_writes = new.role == Role::Primary || new.peer == Role::Primary;
        // The peer's disk failed a write but stays: writes no longer go there, and its superblock may not say so yet.
        let connected = ConnectionState::Connected;
        let spoiled = (old.conn, new.conn) == (connected, connected)
            && old.pdsk == DiskState::UpToDate
            && new.pdsk == DiskState::Inconsistent;
        // Where a resync has not got a name yet, an Inconsistent peer counts from our generation like a good one.
        let left = old.conn >= connected && new.conn < connected && has_contents(old.pdsk);
        // The peer gets nothing of what is written from here on, and may be without us before it gets it.
        let pulled_ahead = new.conn == ConnectionState::Ahead && old.conn != new.conn;
        let alone_with_data = (lost || left || spoiled || pulled_ahead) && somebody_writes;
        // A disk that becomes current (again) under a Primary whom no peer follows.
        let nobody_follows = !has_contents(new.pdsk) || new.conn < ConnectionState::Connected;
        let came_alone = new.role == Role::Primary && old.disk != DiskState::UpToDate && nobody_follows;
        // A Primary without a disk writes here alone, whether it became Primary or came back as one: what its own disk once
        // had is older from now on.
        let took_over = new.pdsk < DiskState::Inconsistent
            && (old.peer != Role::Primary || old.conn < ConnectionState::Connected)
            && new.peer == Role::Primary;
        if old.disk >= DiskState::Inconsistent && new.disk <= DiskState::Failed {
            self.expose(volume, peer, old.disk);
        }
        self.record_state_change(volume, peer, old, new);
        if old.conn != new.conn {
            self.peers[peer].volumes[volume].exchange_progress = self.now;
        }
        if old.pdsk == DiskState::Inconsistent && new.pdsk == DiskState::UpToDate && new.disk < DiskState::Inconsistent
        {
            self.wait_for_name_of_target(volume, peer);
        }
        if new.conn >= ConnectionState::Connected && new.pdsk <= DiskState::Failed {
            // Nobody will name anything.
            let now = self.now;
            self.volumes[volume].unnamed_until.iter_mut().for_each(|until| *until = now);
        }
        let gone = new.conn < ConnectionState::Connected || new.pdsk <= DiskState::Failed;
        let current = |this: &Self| this.superblock(volume).map(|superblock| superblock.generations.current);
        let before = current(self);
        if old.conn >= ConnectionState::Connected && old.pdsk > DiskState::Failed && gone {
            if old.conn == ConnectionState::StartingSyncS || self.peers[peer].volumes[volume].unheard_equal_start {
                self.insist_on_bits(volume, peer);
            }
            self.take_back_unheard_start(volume, peer);
        }
        let was_linked = old.conn >= ConnectionState::Connected;
        if was_linked != (new.conn >= ConnectionState::Connected) {
            let may_be_read = was_linked && old.peer == Role::Primary && old.pdsk <= DiskState::Inconsistent;
            self.peers[peer].volumes[volume].may_be_read_there = may_be_read;
            // How this node went down the last time matters until it has its peer again.
            self.peers[peer].volumes[volume].parting = Parting::Ordinary;
        }
        // A second generation at once would only push the target's out of the history.
        if lost_a_target(old, new) && current(self) == before && !mutant(27) {
            // It may have come to the end without our knowing, whatever our own bits say (some may be set since). Our current generation may be the target's too, so it must not be ours alone.
            self.peers[peer].volumes[volume].target_may_be_done = true;
            if new.role == Role::Primary {
                match self.on_replica_lost(peer) {
                    OnLoss::GoOn => self.begin_generation_after_sync(volume, peer),
                    OnLoss::Wait => self.peers[peer].volumes[volume].generation_due = true,
                }
            }
        }
        // However it came about (the second volume of a resource learns of a role from the first).
        let only_disk = somebody_writes
            && !has_contents(new.pdsk)
            && (new.role == Role::Primary || new.conn >= ConnectionState::Connected);
        // A target follows us: it takes the generation that the handshake told it, so there is none to begin before its end.
        let followed = new.conn > ConnectionState::Connected && new.conn < ConnectionState::Ahead;
        let alone = (alone_with_data || came_alone || took_over || only_disk) && !followed;
        if alone && new.disk == DiskState::UpToDate && !mutant(6) {
            self.go_on_alone(volume, peer);
        }
    }

    /// What is written from here on is ours alone: a new generation, as soon as the door lets it begin.
    pub(super) fn go_on_alone(&mut self, volume: usize, peer: usize) {
        match self.on_replica_lost(peer) {
            OnLoss::GoOn => self.begin_generation_alone(volume, peer),
            OnLoss::Wait => {
                let is_due = self.needs_generation(volume, peer);
                self.peers[peer].volumes[volume].generation_due |= is_due;
            }
        }
    }

    /// A peer has refused a write. What it says of its disk comes on the other stream, perhaps after the write is answered and our own
    /// disk has gone.
    pub(super) fn part_from_refuser(&mut self, volume: usize, peer: usize) {
        let view = self.view(volume, peer);
        let is_in_step = view.conn == ConnectionState::Connected || is_verify(view.conn);
        if is_in_step && (view.disk, view.pdsk) == (DiskState::UpToDate, DiskState::UpToDate) {
            self.go_on_alone(volume, peer);
        }
    }

    /// Whether a resync from here begins, whose target has not shown yet that its superblock has left our generation.
    pub(super) fn target_may_be_equal(&self, volume: usize, peer: usize) -> bool {
        use ConnectionState as C;
        let conn = self.view(volume, peer).conn;
        let is_source = matches!(conn, C::StartingSyncS | C::WfBitMapS | C::SyncSource | C::PausedSyncS);
        is_source && (self.needs_generation(volume, peer) || self.peers[peer].volumes[volume].unheard_equal_start)
    }

    /// Whether the peer may hold our generation as good.
    fn needs_generation(&self, volume: usize, peer: usize) -> bool {
        let index = self.generation_index(volume, peer);
        let disk = self.volumes[volume].disk.as_ref();
        let counts = disk.is_none_or(|disk| !disk.superblock.generations.bitmap[index].is_none());
        self.peers[peer].volumes[volume].target_may_be_done || !counts
    }

    /// Frozen, with a peer that does not understand why our bits should count between equal generations: the next attempt
    /// tells it of another one. True if this one must end.
    pub(super) fn begin_due_generations(&mut self, peer: usize) -> bool {
        let due: Vec<usize> =
            (0..self.volumes.len()).filter(|volume| self.peers[peer].volumes[*volume].generation_due).collect();
        for volume in &due {
            self.peers[peer].volumes[*volume].generation_due = false;
            self.begin_generation_alone(*volume, peer);
        }
        !due.is_empty()
    }

    /// The same, if the peer has not gone on from this volume's generation.
    pub(super) fn begin_due_generations_if_equal(&mut self, volume: usize, peer: usize) -> bool {
        self.has_same_generation(volume, peer) && self.begin_due_generations(peer)
    }

    /// Whether the peer's current generation, as it last told it, is ours.
    pub(super) fn has_same_generation(&self, volume: usize, peer: usize) -> bool {
        let (own, theirs) = (self.own_tuple(volume, peer), self.peer_tuple(volume, peer));
        own.zip(theirs).is_some_and(|(own, theirs)| own.current.same_as(theirs.current))
    }

    /// What applications have seen last, now that the disk (which was worth `old`) is gone. Next to a disk that was being
    /// synced it was the source's data. A generation that was still on its way to the disk has never been answered under, so
    /// its parent counts.
    fn expose(&mut self, volume: usize, peer: usize, old: DiskState) {
        self.wait_for_name(volume, peer, old);
        if old != DiskState::UpToDate {
            return self.expose_other_than_disk(volume, peer);
        }
        let index = self.generation_index(volume, peer);
        let theirs = self.peer_tuple(volume, peer);
        let state = &mut self.volumes[volume];
        let Some(disk) = state.disk.as_ref() else { return };
        let generations = &disk.superblock.generations;
        if let Some(theirs) = theirs.filter(|it| !it.bitmap.is_none() && it.bitmap.same_as(generations.current)) {
            // It has agreed to our going, and has said what it goes on with before we have read that.
            state.exposed = theirs.current;
            return;
        }
        let pending = state.reply_gate.is_some_and(|version| !disk.writer.is_durable(version));
        let parent = generations.bitmap[index];
        let is_unnamed = pending && !parent.is_none();
        state.exposed = if is_unnamed { parent } else { generations.current };
        // The peer's disk will be taken for what applications have seen, though it lacks what it had not confirmed.
        let at = &self.peers[peer];
        let lacks = disk.bitmap.count(disk.slot(at.settings.node_id.index())) > 0 && at.link().is_none();
        if lacks && self.role == Role::Primary && (is_unnamed || at.volumes[volume].generation_due) {
            self.note_missing(volume);
        }
    }

    /// The disk was not good, and may have failed before it could note that. Without a connection the peer's last generation
    /// counts, unless this node has gone on from that.
    fn expose_other_than_disk(&mut self, volume: usize, peer: usize) {
        let theirs = self.peers[peer].volumes[volume].known_generation().unwrap_or_default();
        let is_away = self.peer_tuple(volume, peer).is_none();
        let own = self.own_tuple(volume, peer).filter(|own| is_away && !own.bitmap.is_none());
        let state = &mut self.volumes[volume];
        state.exposed = own.filter(|own| own.bitmap.same_as(theirs)).map_or(theirs, |own| own.current);
        state.left_behind |= self.role == Role::Primary;
    }

    /// What is written now is on the peer's disk only, and ours still says that it is as good. If both nodes lost power before
    /// the peer's new generation is on its disk, ours would be taken for the newer one: that of a Primary that crashed.
    fn wait_for_name(&mut self, volume: usize, peer: usize, old: DiskState) {
        let view = self.view(volume, peer);
        let is_served = view.conn >= ConnectionState::Connected && view.pdsk == DiskState::UpToDate;
        let begins_one = self.peer_tuple(volume, peer).is_some_and(|theirs| theirs.bitmap.is_none());
        // A disk that has failed a write may fail to note that, too.
        let says_good =
            old == DiskState::UpToDate || (view.conn == ConnectionState::Connected && self.is_gated(volume));
        if self.role == Role::Primary && says_good && is_served && begins_one {
            self.volumes[volume].unnamed_until = Some(self.now + NAMING_PATIENCE);
        }
    }

    /// The same if the disk went as a source, and its target turns out to have been done.
    fn wait_for_name_of_target(&mut self, volume: usize, peer: usize) {
        let exposed = self.volumes[volume].exposed;
        let has_named = |theirs: Tuple| theirs.current.same_as(exposed) && !theirs.bitmap.is_none();
        if self.role == Role::Primary && !self.peer_tuple(volume, peer).is_some_and(has_named) {
            self.volumes[volume].unnamed_until = Some(self.now + NAMING_PATIENCE);
        }
    }

    /// The peer has begun its generation, or is gone.
    pub(super) fn stop_waiting_for_name(&mut self, volume: usize) {
        if self.volumes[volume].unnamed_until.take().is_some() {
            self.release_frozen(volume);
        }
    }

    pub(super) fn on_naming_timer(&mut self, volume: usize) {
        if self.volumes[volume].unnamed_until.is_some_and(|until| until <= self.now) {
            let number = self.volumes[volume].settings.number;
            self.log(LogLevel::Warn, format!("volume {number}: the peer did not start a new generation for its disk"));
            self.stop_waiting_for_name(volume);
        }
    }

    /// The disks may meet again as equals, the peer's knowing nothing of the resync that was due. Between equals bits count only as
    /// those of a crashed Primary.
    fn insist_on_bits(&mut self, volume: usize, peer: usize) {
        let differs = self.bits_left(volume, peer) > 0;
        if let Some(disk) = self.volumes[volume].disk.as_mut().filter(|_| differs) {
            disk.crashed_primary = true;
            self.superblock_changed(volume);
        }
    }

    /// The connection is gone before the target showed that it knows the id of a resync between equal generations: it may
    /// still hold our current generation as good. The id goes into the history, and the ordinary rules hold again.
    pub(super) fn take_back_unheard_start(&mut self, volume: usize, peer: usize) {
        if !std::mem::take(&mut self.peers[peer].volumes[volume].unheard_equal_start) {
            return;
        }
        let (rules, index) = (self.history_rules(volume), self.generation_index(volume, peer));
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            generation::resync_finished_source(&mut disk.superblock.generations, index, rules);
        }
        self.superblock_changed(volume);
        if self.role == Role::Primary {
            match self.on_replica_lost(peer) {
                OnLoss::GoOn => self.begin_generation_alone(volume, peer),
                OnLoss::Wait => self.peers[peer].volumes[volume].generation_due = true,
            }
        }
    }

    /// Whoever goes on alone is told apart from the peer by a new generation: always if the manager has a name for it, else if the
    /// peer may have ours.
    pub(super) fn begin_generation_alone(&mut self, volume: usize, peer: usize) {
        if self.volumes[volume].given_generation.is_some() {
            self.peers[peer].volumes[volume].target_may_be_done = false;
            return self.begin_generation(volume, peer);
        }
        self.begin_generation_after_sync(volume, peer);
        self.begin_generation_if_none(volume, peer);
    }

    /// Going on alone after such a loss: a new generation although the bitmap counts from the resync's id. That id stays
    /// (the bits count from there), the generation that the target may have is remembered.
    pub(super) fn begin_generation_after_sync(&mut self, volume: usize, peer: usize) {
        if std::mem::take(&mut self.peers[peer].volumes[volume].target_may_be_done) {
            self.begin_generation(volume, peer);
        }
    }

    /// A Primary and the target of its next resync have the same generation. What applications are answered from here on the
    /// target lacks until the resync comes to it, which an operator, another resync or a handler may put off; so it is
    /// answered under a generation of its own. True if that is still on its way to the disk.
    ///
    /// Only for a target that has shown that it follows: its disk is Outdated by now, and nobody is promoted there who would
    /// not know of what we answer.
    pub(super) fn part_from_target(&mut self, volume: usize, peer: usize) -> bool {
        let is_source = self.view(volume, peer).conn == ConnectionState::WfBitMapS;
        if is_source && self.role == Role::Primary && self.peers[peer].volumes[volume].target_may_be_done {
            self.peers[peer].volumes[volume].generation_due = false;
            self.begin_generation_after_sync(volume, peer);
        }
        is_source && self.is_gated(volume)
    }

    /// Whether that is still to come. No write begins meanwhile, but one may be older than the handshake.
    pub(super) fn is_yet_to_part(&self, volume: usize) -> bool {
        let waits = |peer: usize| {
            self.peers[peer].volumes[volume].target_may_be_done
                && self.view(volume, peer).conn == ConnectionState::WfBitMapS
        };
        self.role == Role::Primary && (0..self.peers.len()).any(waits)
    }

    /// Parts from it as soon as it says that it follows, which may be long before its bitmap is here. Ours must be out: a kernel
    /// takes nothing else between its pieces.
    pub(super) fn settle_target(&mut self, volume: usize, peer: usize) {
        let view = self.view(volume, peer);
        let follows = view.conn == ConnectionState::WfBitMapS && view.pdsk <= DiskState::Outdated;
        if follows && !self.is_sending_bitmap(volume, peer) {
            self.part_from_target(volume, peer);
        }
    }

    /// A new generation, unless the bitmap counts from one already.
    pub(super) fn begin_generation_if_none(&mut self, volume: usize, peer: usize) {
        let index = self.generation_index(volume, peer);
        let counts =
            self.volumes[volume].disk.as_ref().is_none_or(|disk| !disk.superblock.generations.bitmap[index].is_none());
        if !counts {
            self.begin_generation(volume, peer);
        }
    }

    /// A new generation: durable before any reply leaves.
    pub(super) fn begin_generation(&mut self, volume: usize, peer: usize) {
        let (rules, index) = (self.history_rules(volume), self.generation_index(volume, peer));
        let given = self.volumes[volume].given_generation.take().or_else(|| self.interim_generation(volume));
        let mut random = given.map_or_else(|| self.random.next_u64(), |given| given.0);
        let primary = self.role == Role::Primary;
        let view = self.view(volume, peer);
        random = self.name_generation(volume, peer, random);
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        // The manager's names are its own; under it nobody goes on alone without another one.
        if given.is_none() && view.conn > ConnectionState::Connected && view.pdsk > DiskState::Failed {
            random = generation::to_be_followed(&disk.superblock.generations, index, random);
        }
        generation::new_current(&mut disk.superblock.generations, index, random, primary, rules);
        // No target holds this one as good without having heard of its resync.
        let at = &mut self.peers[peer].volumes[volume];
        (at.unheard_equal_start, at.may_be_read_there) = (false, false);
        self.publish_generation(volume, None);
    }

    /// We become Primary, and a Primary without a good disk may come back that has known this generation: it must see that the data
    /// has gone on, or it would send again what it owes, over what is written now.
    pub(super) fn part_from_reader(&mut self, volume: usize, peer: usize) {
        if !std::mem::take(&mut self.peers[peer].volumes[volume].may_be_read_there) && !self.has_continuation(volume) {
            return;
        }
        if self.door.is_managed() || self.needs_generation(volume, peer) {
            self.peers[peer].volumes[volume].target_may_be_done = true;
            return;
        }
        let began = self.generation_began(volume);
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        generation::rename_current(&mut disk.superblock.generations, self.random.next_u64());
        self.publish_generation(volume, began);
    }

    /// The current generation has changed in memory: first the disk gets it, then peers and applications.
    fn publish_generation(&mut self, volume: usize, began: Option<u64>) {
        let Some(current) = self.superblock(volume).map(|superblock| superblock.generations.current) else { return };
        let version = self.superblock_changed(volume);
        self.volumes[volume].reply_gate = version;
        self.volumes[volume].after_superblock(Then::TellPeers);
        let number = self.volumes[volume].settings.number;
        self.log(LogLevel::Info, format!("volume {number}: new data generation {current}"));
        self.actions.push(super::action::Action::NoteGeneration { volume, generation: current, began });
    }

    /// The new generation is durable: a connected peer must know it.
    pub(super) fn tell_generation(&mut self, volume: usize) {
        for peer in 0..self.peers.len() {
            if self.view(volume, peer).conn >= ConnectionState::Connected {
                self.send_uuids(volume, peer);
            }
        }
    }

    /// Our generations as the peer sees them.
    pub(super) fn own_tuple(&self, volume: usize, peer: usize) -> Option<Tuple> {
        let disk = self.volumes[volume].disk.as_ref()?;
        let node = self.peers[peer].settings.node_id.index();
        let mut tuple = generation::tuple_of(&disk.superblock.generations, disk.peer_index(node));
        tuple.changed_blocks = disk.bitmap.count(disk.slot(node));
        // Frozen, we have begun no generation; what the peer may lack of this one is in our bitmap all the same.
        let is_marked = self.peers[peer].volumes[volume].generation_due && self.peers[peer].kept.is_none();
        tuple.crashed_primary = disk.crashed_primary || is_marked;
        tuple.discard_my_data = self.peers[peer].discard_my_data || self.yields_to_record(peer, &tuple);
        tuple.inconsistent = self.volumes[volume].disk_state == DiskState::Negotiating
            && self.volumes[volume].remembered == DiskState::Inconsistent
            || self.volumes[volume].disk_state == DiskState::Inconsistent;
        Some(tuple)
    }

    /// Sends P_UUIDS; a node without a disk has none to send.
    pub(super) fn send_uuids(&mut self, volume: usize, peer: usize) {
        self.send_uuids_with(volume, peer, UuidFlags::default());
    }

    pub(super) fn send_uuids_with(&mut self, volume: usize, peer: usize, extra: UuidFlags) {
        let Some(tuple) = self.own_tuple(volume, peer) else { return };
        self.peers[peer].volumes[volume].told_blocks = Some(tuple.changed_blocks);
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

    /// The peer's tuple as it last sent it.
    pub(super) fn peer_tuple(&self, volume: usize, peer: usize) -> Option<Tuple> {
        let uuids = self.peers[peer].volumes[volume].uuids.as_ref()?;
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

    /// A resync has made both sides the same: what we know of the peer's generations is what ours are now.
    pub(super) fn equate_generations(&mut self, volume: usize, peer: usize) {
        let Some(own) = self.own_tuple(volume, peer) else { return };
        if let Some(uuids) = self.peers[peer].volumes[volume].uuids.as_mut() {
            uuids.current = own.current;
            uuids.bitmap = own.bitmap;
            uuids.history = own.history;
        }
    }

    /// P_UUIDS has come.
    pub(super) fn on_uuids(&mut self, volume: usize, peer: usize, uuids: Uuids) {
        let skip = uuids.flags.contains(UuidFlags::SKIP_INITIAL_SYNC);
        let current = uuids.current;
        let is_inconsistent = uuids.flags.contains(UuidFlags::INCONSISTENT);
        self.record_peer_disk(volume, peer, &uuids);
        if self.continues_exposed_data(volume, peer, current) {
            // Only this node's writes have changed that disk, so the writes that await retransmission are still valid.
            self.peers[peer].volumes[volume].last_generation = Some(current);
            self.volumes[volume].exposed = current;
            self.stop_waiting_for_name(volume);
        }
        let has_gone_on = self.has_gone_on_from(self.volumes[volume].exposed, &uuids);
        if self.peers[peer].volumes[volume].wrote_too && !uuids.flags.contains(UuidFlags::CRASHED_PRIMARY) {
            self.forget_owed(volume);
        }
        self.peers[peer].volumes[volume].uuids = Some(uuids);
        self.peers[peer].volumes[volume].divergence = None;
        let view = self.view(volume, peer);
        if view.disk < DiskState::Inconsistent && self.role == Role::Primary {
            let exposed = self.volumes[volume].exposed;
            if !exposed.is_none() && !exposed.same_as(current) && !has_gone_on && view.conn < ConnectionState::Connected
            {
                let sentence = format!("Can only connect to data with current UUID={exposed}");
                return self.refuse_as_we_are(peer, &sentence);
            }
        }
        let before = self.peers[peer].volumes[volume].last_generation.replace(current);
        if before.is_some_and(|before| !before.same_as(current)) && view.conn < ConnectionState::Connected {
            // It may have been Primary meanwhile, and what we owe it be older than what it has.
            self.give_up_owed(volume);
        }
        // No application reads an Inconsistent disk. With its generation exposed, a Primary would refuse its own good disk.
        let is_unread = self.role == Role::Primary
            && (is_inconsistent || (view.disk, view.pdsk) == (DiskState::Negotiating, DiskState::Inconsistent));
        if view.disk < DiskState::Inconsistent && !is_unread && !self.is_old_to_us(volume, peer) {
            // Without a disk of our own the peer's generation is what applications see.
            let before = std::mem::replace(&mut self.volumes[volume].exposed, current);
            if !before.same_as(current) {
                self.stop_waiting_for_name(volume);
            }
        }
        let fresh = self.own_tuple(volume, peer).is_some_and(|own| own.current.is_just_created());
        if skip && fresh && view.conn == ConnectionState::Connected && self.version(peer) >= 90 {
            self.adopt_skipped_sync(volume, peer, current);
        }
    }

    /// A diskless Primary's applications have seen one generation; the disk that its peer attaches is of another one.
    pub(super) fn is_old_to_us(&self, volume: usize, peer: usize) -> bool {
        let view = self.view(volume, peer);
        // Consistent is one that we have gone Ahead of; what it said before it knew may still come.
        let comes =
            view.pdsk < DiskState::Inconsistent || matches!(view.pdsk, DiskState::Outdated | DiskState::Consistent);
        (comes || self.peers[peer].volumes[volume].went_ahead) && self.is_other_than_exposed(volume, peer)
    }

    /// Whether we are a Primary without a disk, and the peer has told of another generation than our applications have seen.
    pub(super) fn is_other_than_exposed(&self, volume: usize, peer: usize) -> bool {
        let exposed = self.volumes[volume].exposed;
        let current = self.peers[peer].volumes[volume].known_generation();
        let is_other = !exposed.is_none() && current.is_some_and(|current| !exposed.same_as(current));
        self.role == Role::Primary && self.volumes[volume].disk_state < DiskState::Inconsistent && is_other
    }

    fn adopt_skipped_sync(&mut self, volume: usize, peer: usize, current: crate::model::generation_id::GenerationId) {
        let index = self.generation_index(volume, peer);
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        generation::adopt_skip_initial_sync(&mut disk.superblock.generations, index, current);
        (0..disk.bitmap.slots()).for_each(|slot| disk.bitmap.clear_all(slot));
        let number = self.volumes[volume].settings.number;
        self.log(LogLevel::Info, format!("volume {number}: accepted generation {current}, initial sync skipped"));
        let view = self.view(volume, peer);
        self.change_fact(volume, peer, View { disk: DiskState::UpToDate, pdsk: DiskState::UpToDate, ..view });
        self.after_superblock(volume, Then::TargetFinished(peer));
    }
}
