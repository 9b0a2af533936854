//! Keeps a stale disk from becoming UpToDate while the newer disk is detached or out of reach.
//!
//! DRBD compares generations only between two attached disks. Here each node also remembers the generations of its own last
//! disk and of the peer's. With [`Features::LAST_DISK`], a node without a disk sends its record before each state packet:
//!
//! ```text
//! the peer's detached disk is    a Secondary's disk           a Primary's disk
//! equal or older                 UpToDate                     UpToDate
//! equal when an earlier process  as its metadata says         as its metadata says
//!   recorded it
//! not known                      Consistent                   as its metadata says
//! diverged                       Consistent                   UpToDate
//! newer                          Outdated                     refused
//! ```
//!
//! A disk that is attached without a connection is Outdated if the peer's was last seen with a newer generation.
//!
//! Under a cluster manager no records are kept: the manager's record says which copies are in sync.
//!
//! Not here: the comparison (`generation::freshness`), the record on storage (`known_generations`).

use shimai_control::refusal::StateRefusal;
use shimai_generation::{self as generation, Freshness, LastDisk, RefuseReason, Tuple};
use shimai_metadata::flags::DeviceFlags;
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::generation_id::GenerationId;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, DiskState, Role, StateWord};
use shimai_wire::framing::{Features, Stream};
use shimai_wire::packet::{Packet, UuidFlags, Uuids};

use crate::Resource;
use crate::action::LogLevel;
use crate::admin::refusal::Refusal;
use crate::index::{PeerIndex, VolumeIndex};
use crate::output::Output;
use crate::peer::{PeerVolume, Peers};
use crate::settings::Settings;
use crate::state::View;
use crate::volume::Volume;

/// What a node knows about both disks of a volume, attached or not.
#[derive(Debug, Default)]
pub(crate) struct LastDisks {
    /// This node's disk, as of its last durable generation.
    pub(crate) own: LastDisk,
    /// The generations that the peer's disk had most recently, if it was consistent.
    pub(crate) peer: Option<Tuple>,
    /// A generation that this Primary began and has acknowledged no write under. If the disk fails in that state, the peer's
    /// disk has every write.
    unused: Option<UnusedGeneration>,
    /// This Primary has been connected to an UpToDate disk since its promotion.
    has_used_peer: bool,
    /// The last connection had [`Features::LAST_DISK`].
    peer_sends_records: bool,
}

#[derive(Clone, Copy, Debug)]
struct UnusedGeneration {
    id: GenerationId,
    parent: GenerationId,
}

/// A tuple without the parts that change from write to write.
fn identifiers(current: GenerationId, bitmap: GenerationId, history: [GenerationId; 2]) -> Tuple {
    let plain = |id: GenerationId| id.with_primary_flag(false);
    Tuple { current: plain(current), bitmap: plain(bitmap), history: history.map(plain), ..Tuple::default() }
}

/// Whether the peer's own `record` of its disk replaces what this node has `seen` of it. The two can look unrelated, because
/// resyncs push a generation out of the history.
fn supersedes(record: &Tuple, seen: &Tuple) -> bool {
    !record.current.same_as(seen.current) && !generation::is_older(record, seen)
}

fn encode(record: LastDisk) -> Uuids {
    let Tuple { current, bitmap, history, .. } = record.tuple().unwrap_or_default();
    let is_exact = matches!(record, LastDisk::Exact(_) | LastDisk::NothingNewer);
    let flags = if is_exact { UuidFlags::DETACHED.with(UuidFlags::EXACT) } else { UuidFlags::DETACHED };
    Uuids { current, bitmap, history, dirty_bits: 0, flags }
}

fn decode(uuids: &Uuids) -> LastDisk {
    let tuple = identifiers(uuids.current, uuids.bitmap, uuids.history);
    match (uuids.flags.contains(UuidFlags::EXACT), tuple.current.is_none()) {
        (true, false) => LastDisk::Exact(tuple),
        (true, true) => LastDisk::NothingNewer,
        (false, false) => LastDisk::Recorded(tuple),
        (false, true) => LastDisk::Unknown,
    }
}

/// Keeping the records of the generations that each disk was last seen with.
impl Resource {
    /// Whether both ends of this connection send and use the records.
    pub(crate) fn exchanges_last_disk(&self, peer: PeerIndex) -> bool {
        self.tracks_last_disks() && self.peers[peer].has_feature(Features::LAST_DISK)
    }

    pub(crate) fn tracks_last_disks(&self) -> bool {
        !self.lease.gate().is_managed() && self.sole_peer().is_some() && !Mutant::IgnoreDetachedDisk.active()
    }

    fn own_identifiers(&self, volume: VolumeIndex) -> Option<Tuple> {
        let own = self.own_tuple(volume, self.sole_peer().filter(|_| self.tracks_last_disks())?)?;
        Some(identifiers(own.current, own.bitmap, own.history))
    }

    /// Called when an attach has read the superblock. What it found counts even if the attach fails later.
    pub(crate) fn record_disk_found(&mut self, volume: VolumeIndex) {
        self.undo_unused_generation(volume);
        let Some(found) = self.own_identifiers(volume) else { return };
        let is_consistent =
            self.superblock(volume.0).is_some_and(|superblock| superblock.flags.contains(DeviceFlags::CONSISTENT));
        let records = &mut self.volumes[volume].generations.last_disks;
        let is_newer = records.peer.is_some_and(|peer| generation::is_older(&peer, &found));
        if is_consistent && (records.own != LastDisk::NothingNewer || is_newer) {
            records.own = LastDisk::Exact(found);
        }
    }

    /// Records the disk that is or was in `state`, unless its generation is not durable yet.
    pub(crate) fn record_own_disk(&mut self, volume: VolumeIndex, state: DiskState) {
        let Some(own) = self.own_identifiers(volume).filter(|_| !self.volumes[volume].replies_await_superblock())
        else {
            return;
        };
        match state {
            DiskState::Inconsistent => self.volumes[volume].generations.last_disks.own = LastDisk::NothingNewer,
            state if state > DiskState::Inconsistent => {
                self.volumes[volume].generations.last_disks.own = LastDisk::Exact(own)
            }
            _ => {}
        }
    }

    /// Called for every change of state, before the peer is notified of it.
    pub(super) fn record_state_change(&mut self, volume: VolumeIndex, peer: PeerIndex, old: View, new: View) {
        let uses_peer = new.conn >= ConnectionState::Connected && new.pdsk == DiskState::UpToDate;
        let records = &mut self.volumes[volume].generations.last_disks;
        records.has_used_peer = new.role == Role::Primary && (records.has_used_peer || uses_peer);
        if old.disk >= DiskState::Inconsistent && new.disk <= DiskState::Failed {
            self.record_own_disk(volume, old.disk);
            self.fall_back_to_parent_generation(volume, peer, old);
        }
    }

    /// The peer has sent the generations of its attached disk.
    pub(super) fn record_peer_disk(&mut self, volume: VolumeIndex, peer: PeerIndex, uuids: &Uuids) {
        self.peers[peer].volumes[volume].handshake.detached_disk = LastDisk::Unknown;
        let link = self.peers[peer].link();
        if link.and_then(|link| link.peer_protocol()).is_some_and(|protocol| protocol.dry_run) {
            return;
        }
        let counts = self.tracks_last_disks()
            && self.peers[peer].has_feature(Features::WORDS)
            && !uuids.flags.contains(UuidFlags::INCONSISTENT);
        let peer_sends_records = self.exchanges_last_disk(peer);
        let records = &mut self.volumes[volume].generations.last_disks;
        records.peer = counts.then(|| identifiers(uuids.current, uuids.bitmap, uuids.history));
        records.peer_sends_records = peer_sends_records;
    }

    /// Sends the record of this node's disk if that is not attached. A state packet follows.
    pub(crate) fn send_last_disk(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.volumes[volume].disk_state < DiskState::Negotiating && self.exchanges_last_disk(peer) {
            self.send(peer, Stream::Data, volume, &Packet::Uuids(encode(self.volumes[volume].own_record())));
        }
    }

    /// The peer calls its disk UpToDate although it has received this node's record: the disk was found current, or an operator
    /// has promoted it. From then on this node's detached disk has nothing that counts.
    pub(super) fn accept_peer_data(&mut self, volume: VolumeIndex, peer: PeerIndex, word: StateWord) {
        let view = self.view(volume, peer);
        let has_record =
            word.conn() >= ConnectionState::Connected.number() && word.pdsk() <= DiskState::Failed.number();
        let is_current = word.disk() == DiskState::UpToDate.number() && view.pdsk == DiskState::UpToDate;
        if has_record && is_current && view.disk == DiskState::Diskless && self.exchanges_last_disk(peer) {
            self.volumes[volume].generations.last_disks.own = LastDisk::NothingNewer;
        }
    }
}

/// Using the records of last seen generations to detect a stale disk.
impl Resource {
    /// Whether the peer's disk was last seen with data that this node's disk lacks.
    pub(crate) fn is_known_stale(&self, volume: VolumeIndex) -> bool {
        if !self.rules.compare_generations() {
            return false;
        }
        let Some((own, peer)) = self.own_identifiers(volume).zip(self.volumes[volume].generations.last_disks.peer)
        else {
            return false;
        };
        // A continuation holds only this Primary's own writes, and `disk_missed_writes` says whether there are any.
        let is_own_writes = self.role == Role::Primary && generation::is_continuation_of(peer.current, own.current);
        generation::is_older(&own, &peer) && !is_own_writes
    }

    /// Outdates the disks of a disconnected Secondary that are known to be stale.
    pub(crate) fn outdate_stale_disks(&mut self) {
        let is_alone = self.peers.iter().all(|peer| peer.link().is_none());
        for volume in self.volumes.indices() {
            let is_trusted = self.volumes[volume].disk_state > DiskState::Outdated;
            if is_alone && is_trusted && self.role == Role::Secondary && self.is_known_stale(volume) {
                self.peers.log_stale_disk(&mut self.out, &self.volumes[volume]);
                self.set_disk_state(volume, DiskState::Outdated);
            }
        }
    }

    /// Whether the peer's record proves that its detached disk has nothing that this node's disk lacks.
    pub(crate) fn is_proven_current(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let record = self.peers[peer].volumes[volume].handshake.detached_disk;
        let is_current = |own: Tuple| generation::freshness(&own, record) == Freshness::Current;
        matches!(record, LastDisk::Exact(_))
            && self.exchanges_last_disk(peer)
            && self.own_identifiers(volume).is_some_and(is_current)
    }

    pub(crate) fn is_connected_with_records(&self, volume: VolumeIndex) -> bool {
        let is_connected = |peer: PeerIndex| self.view(volume, peer).conn >= ConnectionState::Connected;
        self.peers.indices().any(|peer| is_connected(peer) && self.exchanges_last_disk(peer))
    }

    /// Whether a Primary may attach a disk that might lack writes, because the peer's disk is not UpToDate either and a handshake
    /// can find the newer one. Without this, each disk would wait for the other.
    pub(crate) fn may_compare_with_stale_peer(&self, volume: VolumeIndex) -> bool {
        let exposed = self.volumes[volume].generations.exposed;
        self.is_connected_with_records(volume)
            && self
                .sole_peer()
                .is_some_and(|peer| matches!(self.view(volume, peer).pdsk, DiskState::Outdated | DiskState::Consistent))
            && self.own_identifiers(volume).is_some_and(|own| own.current.same_as(exposed))
    }

    /// Returns the state of this node's disk beside a peer without one. `disk` is what the disk's own metadata says, and
    /// `arrives` is true when the disk or the connection is new. `None`: the disk is stale and this node is Primary.
    pub(super) fn state_with_diskless_peer(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        disk: DiskState,
        arrives: bool,
    ) -> Option<DiskState> {
        let is_checked = disk >= DiskState::Consistent && self.exchanges_last_disk(peer);
        let Some(own) = self.own_identifiers(volume).filter(|_| is_checked) else { return Some(disk) };
        let record = self.peers[peer].volumes[volume].handshake.detached_disk;
        let freshness = generation::freshness(&own, record);
        let is_stale = self.is_known_stale(volume);
        Some(match (self.role, freshness) {
            (Role::Primary, _) if is_stale && arrives => return None,
            (Role::Primary, _) if is_stale => disk,
            (Role::Secondary, Freshness::Unproven) if !is_stale && arrives && record == LastDisk::Unknown => {
                DiskState::Consistent
            }
            (_, Freshness::Unproven) if !is_stale => disk,
            (Role::Primary, _) => DiskState::UpToDate,
            _ if is_stale || freshness == Freshness::Stale => {
                self.peers.log_stale_disk(&mut self.out, &self.volumes[volume]);
                DiskState::Outdated
            }
            (_, Freshness::Diverged) if arrives => DiskState::Consistent,
            (_, Freshness::Current) => DiskState::UpToDate,
            _ => disk,
        })
    }

    /// The mirror of [`Self::state_with_diskless_peer`] on the node without a disk. The peer has sent `disk` before it could
    /// use this node's record. Where the record decides nothing, the peer's next state packet does.
    pub(super) fn state_of_arriving_disk(
        &self,
        volume: VolumeIndex,
        peer: PeerIndex,
        role: Role,
        disk: DiskState,
    ) -> DiskState {
        let is_checked = self.volumes[volume].disk_state < DiskState::Negotiating
            && disk >= DiskState::Consistent
            && self.exchanges_last_disk(peer);
        let Some(theirs) = self.peers[peer].volumes[volume].peer_tuple().filter(|_| is_checked) else { return disk };
        let record = self.volumes[volume].own_record();
        match (role, generation::freshness(&theirs, record)) {
            (_, Freshness::Current) => DiskState::UpToDate,
            (Role::Secondary, Freshness::Unproven) if record == LastDisk::Unknown => DiskState::Consistent,
            (Role::Primary, Freshness::Diverged) | (_, Freshness::Unproven) => disk,
            (_, Freshness::Diverged) => DiskState::Consistent,
            (_, Freshness::Stale) => DiskState::Outdated,
        }
    }

    /// Whether this node has begun a generation without a peer that it still sees as UpToDate. That peer has refused a write, and
    /// its state packet has not arrived yet.
    pub(crate) fn has_generation_unknown_to_peer(&self, volume: VolumeIndex) -> bool {
        self.own_identifiers(volume).is_some_and(|own| !own.bitmap.is_none())
            && self.sole_peer().is_some_and(|peer| self.peers[peer].is_peer_up_to_date(self.view(volume, peer), volume))
    }

    /// A Primary with a stale disk has met the node whose detached disk is newer. Its data cannot be replaced while it is Primary.
    pub(super) fn refuse_as_stale_primary(&mut self, peer: PeerIndex) {
        self.stand_alone(peer, RefuseReason::PrimaryWouldBecomeTarget);
    }
}

/// A Primary that loses both its disk and its connection.
impl Resource {
    /// Returns the identifier for the generation that begins now, from `random`. A Secondary that continues for a Primary without
    /// a disk makes it a continuation, so that the Primary recognises it even if the connection ends before it is sent.
    pub(super) fn choose_generation_id(&mut self, volume: VolumeIndex, peer: PeerIndex, random: u64) -> u64 {
        let Some(own) = self.own_identifiers(volume) else { return random };
        let is_ordinary = !self.commands.is_being_forced(self.role, volume)
            && !own.current.is_just_created()
            && !Mutant::DisklessPrimaryRefusesGeneration.active();
        let records = &mut self.volumes[volume].generations.last_disks;
        if !is_ordinary || !records.peer_sends_records {
            return random;
        }
        if self.role != Role::Primary {
            return generation::continuation_of(own.current, random);
        }
        // Writes of a second Primary set no bits here, so an empty bitmap would prove nothing.
        let may_be_undone = own.bitmap.is_none() && !self.peers[peer].settings.allow_two_primaries;
        records.unused = may_be_undone.then_some(UnusedGeneration { id: GenerationId(random), parent: own.current });
        random
    }

    /// Whether the current generation is a continuation. A promotion must rename it, since other writes follow.
    pub(super) fn has_continuation(&self, volume: VolumeIndex) -> bool {
        self.own_identifiers(volume).filter(|own| !own.bitmap.is_none()).is_some_and(|own| {
            [own.bitmap, own.history[0]].into_iter().any(|parent| generation::is_continuation_of(own.current, parent))
        })
    }

    /// Whether the peer's `generation` holds the data that this Primary's applications know, plus only their own writes.
    pub(super) fn continues_exposed_data(
        &self,
        volume: VolumeIndex,
        peer: PeerIndex,
        generation: GenerationId,
    ) -> bool {
        let state = &self.volumes[volume];
        if state.disk_state >= DiskState::Inconsistent || self.peers[peer].volumes[volume].handshake.went_ahead {
            return false;
        }
        let gate = self.lease.gate();
        if gate.is_managed() {
            // A copy of the in-sync set has every acknowledged write, and the cluster handshake has shown that no later grant exists.
            return self.role == Role::Primary
                && gate.counts(peer)
                && generation.is_secondarys_interim_of(state.generations.exposed)
                && !Mutant::DisklessPrimaryRefusesInterim.active();
        }
        state.generations.last_disks.has_used_peer
            && self.exchanges_last_disk(peer)
            && generation::is_continuation_of(generation, state.generations.exposed)
    }

    /// A Primary's disk is gone. If no write was acknowledged under its generation, applications know only the parent generation.
    fn fall_back_to_parent_generation(&mut self, volume: VolumeIndex, peer: PeerIndex, old: View) {
        let unused = self.volumes[volume].generations.last_disks.unused.take();
        let Some((unused, own)) = unused.zip(self.own_identifiers(volume)) else { return };
        let is_unwritten =
            self.bits_left(volume, peer) == 0 && self.requests.writes.iter().all(|(_, write)| write.volume != volume);
        let is_unused = (old.role, old.disk) == (Role::Primary, DiskState::UpToDate)
            && unused.id.same_as(own.current)
            && unused.parent.same_as(own.bitmap)
            && (is_unwritten || self.volumes[volume].replies_await_superblock());
        if is_unused {
            let state = &mut self.volumes[volume];
            state.generations.exposed = unused.parent;
            state.generations.last_disks.own =
                LastDisk::Exact(identifiers(unused.parent, GenerationId::NONE, own.history));
            state.generations.last_disks.unused = Some(unused);
        }
    }

    /// The peer may have continued from the parent generation since. A disk that kept the unused one would look like a split brain.
    fn undo_unused_generation(&mut self, volume: VolumeIndex) {
        let Some(unused) = self.volumes[volume].generations.last_disks.unused else { return };
        let Some(peer) = self.sole_peer() else { return };
        let index = self.volumes[volume].generation_index(&self.peers[peer]);
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        let generations = &mut disk.superblock.generations;
        if unused.id.same_as(generations.current) && unused.parent.same_as(generations.bitmap[index]) {
            generations.current = unused.parent.with_primary_flag(generations.current.primary_flag());
            generations.bitmap[index] = GenerationId::NONE;
        }
    }
}

impl Peers {
    pub(crate) fn log_stale_disk(&self, out: &mut Output, volume: &Volume) {
        let Some(peer) = self.sole_peer() else { return };
        let number = volume.settings.number;
        let name = &peer.settings.name;
        out.log(LogLevel::Warn, format!("volume {number}: this disk is Outdated: the disk on {name} has newer data"));
    }
}

impl Volume {
    /// The peer has sent the record of its detached disk.
    pub(crate) fn on_last_disk(&mut self, at: &mut PeerVolume, uuids: &Uuids) {
        let record = decode(uuids);
        at.handshake.detached_disk = record;
        let records = &mut self.generations.last_disks;
        records.peer_sends_records = true;
        match record {
            LastDisk::Exact(_) | LastDisk::NothingNewer => records.peer = record.tuple(),
            LastDisk::Recorded(tuple) if records.peer.is_none_or(|seen| supersedes(&tuple, &seen)) => {
                records.peer = Some(tuple);
            }
            LastDisk::Recorded(_) | LastDisk::Unknown => {}
        }
    }

    fn own_record(&self) -> LastDisk {
        match self.generations.last_disks.own {
            LastDisk::Unknown if self.is_client() => LastDisk::NothingNewer,
            record => record,
        }
    }

    /// A Primary serves again from a disk that failed while the peer's seemed good. That disk may have lost unflushed writes.
    pub(super) fn report_lost_cache(&mut self, out: &mut Output, role: Role) {
        if role == Role::Primary
            && self.generations.disk_missed_writes
            && self.requests.writes_flushed < self.requests.writes_cached
        {
            self.requests.writes_flushed = self.requests.writes_cached;
            self.note_lost_write(out);
        }
    }

    /// The refusal for a Primary that attaches a disk which is not UpToDate while it reaches no other good one.
    pub(crate) fn refuse_old_disk_of_primary(&self, settings: &Settings) -> Refusal {
        let code = StateRefusal::NoUpToDateDisk;
        let message =
            format!("{}: this disk is {}, and this node is Primary", code.text(), self.backing.metadata_disk_state());
        let advice = Advice::verb(ReplicaVerb::Secondary, &settings.name).note("unless the peer comes back");
        Refusal::state(code, message).advise(advice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_record_supersedes_what_was_seen_unless_it_is_equal_or_older() {
        let tuple = |current, bitmap, history| {
            identifiers(GenerationId(current), GenerationId(bitmap), [GenerationId(history), GenerationId::NONE])
        };
        let seen = tuple(0x1000, 0, 0x900);
        let child = tuple(0x2000, 0x1000, 0x900);
        let unrelated = tuple(0x7000, 0x6000, 0x5000);
        assert!(supersedes(&child, &seen) && supersedes(&unrelated, &seen));
        assert!(!supersedes(&seen, &seen) && !supersedes(&seen, &child));
    }
}
