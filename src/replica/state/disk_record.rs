//! Maintains a volume's disk record and exchanges it with a shimai peer.
//!
//! While replicated data is written, each node raises its write counter every few seconds. It reports the counter once it is
//! durable, and the peer stores it. The handshake compares the records (`stale_disk`). Under the cluster manager, the Primary also
//! reports both counters for the cluster log.
//!
//! Invariant: a counter is reported only after it is durable, so a crash never makes a disk look reverted.

use std::time::Duration;

use sha2::{Digest as _, Sha256};
use shimai_generation::{Outcome, Strategy, Tuple, Verdict};
use shimai_metadata::disk_record::{DifferenceState, DiskRecord};
use shimai_metadata::scrub_record::ScrubRecord;
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::DiskVersion;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::time::Instant;
use shimai_wire::extension::{Extension, RecordMessage};

use super::View;
use crate::Resource;
use crate::action::LogLevel;
use crate::disk::io::LocalDisk;
use crate::index::{PeerIndex, VolumeIndex};
use crate::lease::state::LeaseState;
use crate::output::Output;
use crate::peer::Peer;
use crate::rules::pair::stale_disk::{self, DiskSide, Staleness};
use crate::rules::pair::verify::is_verify;
use crate::settings::Settings;
use crate::volume::{Volume, Volumes};

/// The least time between two raises of the counter. The bitmap write-back timer wakes the machine every 2 s, so the counter
/// covers a write within 6 s.
const RAISE_INTERVAL: Duration = Duration::from_secs(4);

/// The record of the attached disk, and the progress of its counter.
#[derive(Debug, Default)]
pub(crate) struct RecordState {
    record: DiskRecord,
    /// Records found while attaching, by the device size that locates their superblock.
    candidates: Vec<(u64, DiskRecord, Option<ScrubRecord>)>,
    /// The scrub record that was found, and that goes into the next superblock of a disk with checksums.
    pub(crate) scrub: Option<ScrubRecord>,
    /// The disk had no record, and its bitmap has not been examined yet.
    is_new: bool,
    durable_counter: u64,
    /// The superblock version that holds the last change of the record.
    version: u64,
    /// The superblock version that holds the raised counter, until that is durable.
    raised_in: Option<u64>,
    /// Data was written, or the disks were compared, since the last raise.
    needs_raise: bool,
    next_raise: Instant,
    /// The peer has shown that this disk is stale, and no resync has made it Inconsistent yet.
    is_stale: bool,
}

impl RecordState {
    /// What goes into the next superblock.
    pub(crate) fn record(&self) -> DiskRecord {
        self.record
    }

    /// During an attach, the disk's id, or `None` if its superblock had no record.
    pub(crate) fn found_id(&self) -> Option<u64> {
        (!self.is_new).then_some(self.record.own.id)
    }

    /// The disk's id, and the counter that it keeps through a crash.
    pub(crate) fn durable_version(&self) -> DiskVersion {
        DiskVersion { id: self.record.own.id, counter: self.durable_counter }
    }

    /// Notes the record of a superblock that the attach may choose.
    pub(crate) fn add_candidate(&mut self, device_bytes: u64, superblock: &[u8]) {
        self.candidates.retain(|(size, ..)| *size != device_bytes);
        self.candidates.extend(
            DiskRecord::decode(superblock).map(|record| (device_bytes, record, ScrubRecord::decode(superblock))),
        );
    }

    /// Notes that data is being written.
    pub(crate) fn note_write(&mut self) {
        self.needs_raise = true;
    }
}

/// The records as exchanged on the current connection.
#[derive(Debug, Default)]
pub(crate) struct RecordExchange {
    sent: Option<RecordMessage>,
    received: Option<RecordMessage>,
    /// What the last comparison found about the peer's disk.
    peer_staleness: Option<Staleness>,
}

impl RecordExchange {
    /// Whether the peer reported unrepaired differences.
    pub(crate) fn peer_has_differences(&self) -> bool {
        self.received.is_some_and(|theirs| theirs.has_differences)
    }
}

impl LocalDisk<'_> {
    /// Changes the disk record, and has the superblock written if that made a difference.
    pub(crate) fn update_record(&mut self, out: &mut Output, change: impl FnOnce(&mut DiskRecord)) {
        let before = self.record.record;
        change(&mut self.record.record);
        if self.record.record != before {
            self.write_record(out);
        }
    }

    /// Has the superblock written for the sake of the disk record.
    pub(crate) fn write_record(&mut self, out: &mut Output) {
        if let Some(version) = self.usable().map(|disk| disk.writer.record_changed()) {
            self.record.version = version;
            out.needs_another_pass = true;
        }
    }

    /// False while a change of the disk record is on its way to the disk.
    pub(crate) fn is_record_durable(&self) -> bool {
        let usable = self.attached.as_ref().filter(|_| self.state >= DiskState::Negotiating);
        usable.is_none_or(|disk| disk.writer.is_durable(self.record.version))
    }
}

impl RecordState {
    /// The attach has chosen a superblock: takes its record, or creates one. `attaches` counts the volume's earlier ones.
    pub(crate) fn load(&mut self, settings: &Settings, volume: VolumeIndex, attaches: u64, device_bytes: u64) {
        let node = settings.node_id.index() as u64;
        let found = self.candidates.iter().find(|(size, ..)| *size == device_bytes);
        let (found, scrub) = found.map_or((None, None), |(_, record, scrub)| (Some(*record), scrub.clone()));
        let record = found.unwrap_or_else(|| {
            let parts = [node, volume.0 as u64, attaches].map(u64::to_be_bytes);
            let hash = Sha256::new().chain_update(settings.seed).chain_update(parts.as_flattened()).finalize();
            let id = u64::from_be_bytes(hash[..8].try_into().expect("a hash has 32 bytes")).max(1);
            DiskRecord { own: DiskVersion { id, counter: 0 }, ..DiskRecord::default() }
        });
        // The attach writes the superblock before the peer learns of the disk.
        let durable_counter = record.own.counter;
        *self = RecordState { record, scrub, is_new: found.is_none(), durable_counter, ..RecordState::default() };
    }
}

impl Resource {
    /// Changes the record, and has the superblock written if that made a difference.
    fn update_disk_record(&mut self, volume: VolumeIndex, change: impl FnOnce(&mut DiskRecord)) {
        let mut disk = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready).disk;
        disk.update_record(&mut self.out, change);
    }

    /// Sends the record for the peer to compare. Precedes every P_UUIDS.
    pub(crate) fn send_record_for_comparison(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.send_record_message(volume, peer, false);
    }

    fn record_message(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<RecordMessage> {
        let tuple = self.own_tuple(volume, peer)?;
        let RecordState { record, durable_counter, .. } = &self.volumes[volume].record;
        let known = record.peer.unwrap_or_default();
        Some(RecordMessage {
            disk: record.own.id,
            counter: *durable_counter,
            peer_disk: known.id,
            peer_counter: known.counter,
            generation: tuple.current.0,
            is_update: false,
            is_consistent: self.volumes[volume].has_disk() && !tuple.inconsistent,
            has_differences: record.differences != DifferenceState::None,
        })
    }

    fn send_record_message(&mut self, volume: VolumeIndex, peer: PeerIndex, is_update: bool) {
        let Some(message) = self.record_message(volume, peer).filter(|_| self.peers[peer].has_extension()) else {
            return;
        };
        self.peers[peer].volumes[volume].handshake.records.sent = Some(message);
        self.peers[peer].send_extension(
            &mut self.out,
            &self.volumes[volume],
            &Extension::Record(RecordMessage { is_update, ..message }),
        );
    }

    pub(crate) fn on_record_message(&mut self, volume: VolumeIndex, peer: PeerIndex, theirs: RecordMessage) {
        self.peers[peer].volumes[volume].handshake.records.received = Some(theirs);
        let view = self.view(volume, peer);
        if view.disk <= DiskState::Negotiating {
            return;
        }
        if theirs.is_update && view.conn >= ConnectionState::Connected {
            let version = DiskVersion { id: theirs.disk, counter: theirs.counter };
            self.update_disk_record(volume, |record| record.peer = Some(version));
        }
        if let Some(own) = self.record_message(volume, peer).filter(|_| view.conn < ConnectionState::Connected) {
            let is_equal = GenerationId(own.generation).same_as(GenerationId(theirs.generation));
            let is_only_stale_one =
                stale_disk::staleness(&own, &theirs).is_some() && stale_disk::staleness(&theirs, &own).is_none();
            // A peer in the in-sync set has every acknowledged write, unless this disk has been used alone since.
            let is_behind =
                self.lease.are_both_in_sync(peer) && self.own_tuple(volume, peer).is_some_and(|it| it.bitmap.is_none());
            self.volumes[volume].record.is_stale = (is_equal || is_behind) && is_only_stale_one && theirs.is_consistent;
        }
    }

    /// The handshake has accepted the peer's disk: the bitmap refers to that disk from here on.
    pub(crate) fn accept_peer_disk(&mut self, volume: VolumeIndex, peer: PeerIndex, outcome: Outcome) {
        let RecordExchange { received, peer_staleness, .. } = self.peers[peer].volumes[volume].handshake.records;
        let Some(theirs) = received else {
            // DRBD or an older shimai: its disk cannot be recognized later.
            return self.volumes[volume].forget_peer_disk();
        };
        let state = &mut self.volumes[volume].record;
        (state.needs_raise, state.next_raise) = (true, self.out.now);
        let is_other = match state.record.peer {
            // Two Inconsistent disks are compared again when one is declared good.
            Some(known) => known.id != theirs.disk && (outcome != Outcome::NoSync || theirs.is_consistent),
            // Otherwise the peer's first update is awaited, which proves that the peer has stored our id.
            None => outcome == Outcome::Source { full: true },
        };
        if is_other {
            // A replaced disk stays stale until it has raised its counter, which it does as the target of the resync.
            let counter = theirs.counter.saturating_add(u64::from(peer_staleness.is_some()));
            self.update_disk_record(volume, |record| record.peer = Some(DiskVersion { id: theirs.disk, counter }));
        }
    }

    /// Called after each event.
    pub(crate) fn settle_disk_record(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if !self.volumes[volume].has_disk() {
            return;
        }
        if std::mem::take(&mut self.volumes[volume].record.is_new) {
            self.infer_differences(volume, peer);
        }
        if self.volumes[volume].record.is_stale {
            self.invalidate_stale_disk(volume, peer);
        }
        let RecordState { raised_in, needs_raise, next_raise, .. } = self.volumes[volume].record;
        match (raised_in, &self.peers[peer].volumes[volume].handshake.records.received) {
            (Some(version), _) => self.report_counter(volume, peer, version),
            (None, Some(theirs)) if needs_raise && next_raise <= self.out.now => {
                self.raise_counter(volume, peer, *theirs)
            }
            (None, _) => {}
        }
    }

    fn raise_counter(&mut self, volume: VolumeIndex, peer: PeerIndex, theirs: RecordMessage) {
        if !self.view(volume, peer).is_replicating() {
            return;
        }
        self.update_disk_record(volume, |record| {
            // A reverted disk continues above every counter that it has ever reported.
            let reported = if theirs.peer_disk == record.own.id { theirs.peer_counter } else { 0 };
            record.own.counter = record.own.counter.max(reported).saturating_add(1);
        });
        let state = &mut self.volumes[volume].record;
        (state.raised_in, state.needs_raise, state.next_raise) =
            (Some(state.version), false, self.out.now + RAISE_INTERVAL);
    }

    fn report_counter(&mut self, volume: VolumeIndex, peer: PeerIndex, version: u64) {
        let state = &mut self.volumes[volume];
        if state.disk.as_ref().is_some_and(|disk| disk.writer.is_durable(version)) {
            (state.record.raised_in, state.record.durable_counter) = (None, state.record.record.own.counter);
            if self.view(volume, peer).is_replicating() {
                self.send_record_message(volume, peer, true);
            }
        }
    }

    /// The cluster manager delays a resync between two Secondaries until it has promoted one, and it could choose the stale one.
    /// So a stale disk whose handshake has ended without a resync makes itself Inconsistent.
    fn invalidate_stale_disk(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let is_candidate = self.role == Role::Secondary && self.volumes[volume].disk_state > DiskState::Inconsistent;
        if !is_candidate || !self.lease.gate().is_managed() {
            self.volumes[volume].record.is_stale = false;
        } else if self.peers[peer].link().is_none() && self.commands.promotion.is_none() {
            self.volumes[volume].record.is_stale = false;
            let number = self.volumes[volume].settings.number;
            let name = &self.peers[peer].settings.name;
            let message = format!("volume {number}: this disk lacks writes that {name} has; it needs a full resync");
            self.out.log(LogLevel::Warn, message);
            self.volumes[volume].set_full_sync_flag(&self.peers[peer]);
            self.set_all_bits(volume, peer);
            self.set_disk_state(volume, DiskState::Inconsistent);
        }
    }
}

impl View {
    /// Whether the disks are equal, or a resync is making them equal.
    fn is_replicating(&self) -> bool {
        use ConnectionState as C;
        let is_in_sync = (self.disk, self.pdsk) == (DiskState::UpToDate, DiskState::UpToDate);
        (self.conn == C::Connected || is_verify(self.conn)) && is_in_sync
            || matches!(self.conn, C::SyncSource | C::SyncTarget | C::PausedSyncS | C::PausedSyncT)
    }
}

impl Volume {
    /// A version that the peer's disk has reached, and that this disk would demand of it in a handshake after a crash.
    pub(crate) fn durable_peer_version(&self, exchange: &RecordExchange) -> Option<DiskVersion> {
        let is_durable = self.disk.as_ref()?.writer.is_durable(self.record.version);
        let stored = self.record.record.peer.filter(|_| is_durable)?;
        // The stored counter of a replaced disk is ahead until that disk has raised its own.
        let reported = exchange.received.filter(|theirs| theirs.disk == stored.id)?;
        Some(DiskVersion { counter: stored.counter.min(reported.counter), ..stored })
    }

    /// Corrects what the generations say if a disk was reverted or replaced. `peer_disk` is the state that the peer reported.
    pub(crate) fn check_disk_records(
        &self,
        out: &mut Output,
        peer: &mut Peer,
        volume: VolumeIndex,
        verdict: Verdict,
        (own, theirs): (Tuple, Tuple),
        (own_role, peer_role, peer_disk): (Role, Role, DiskState),
    ) -> Verdict {
        let side = |record, tuple: Tuple, role, disk| DiskSide {
            record,
            tuple,
            is_inconsistent: disk == DiskState::Inconsistent || disk == DiskState::Negotiating && tuple.inconsistent,
            is_serving: role == Role::Primary && disk != DiskState::Negotiating,
        };
        let records = &mut peer.volumes[volume].handshake.records;
        let finding = records.sent.zip(records.received).and_then(|(sent, received)| {
            let own = side(sent, own, own_role, self.disk_state);
            stale_disk::find_stale_disks(&own, &side(received, theirs, peer_role, peer_disk), verdict.strategy)
        });
        records.peer_staleness = finding.and_then(|finding| finding.peer);
        let Some(finding) = finding else { return verdict };
        let number = self.settings.number;
        let name = peer.settings.name.clone();
        for (staleness, node) in [(finding.own, "this node"), (finding.peer, name.as_str())] {
            let cause = match staleness {
                Some(Staleness::Reverted) => "is an older image of itself (was a snapshot or a backup restored?)",
                Some(Staleness::Replaced) => "is not the one that was last replicated with (was it replaced?)",
                None => continue,
            };
            out.log(
                LogLevel::Warn,
                format!("volume {number}: the disk of {node} {cause}; the bitmaps are not trusted"),
            );
        }
        let keeps_direction = matches!(
            (verdict.strategy, finding.strategy),
            (Strategy::SourceBitmap | Strategy::SourceFull, Strategy::SourceFull)
                | (Strategy::TargetBitmap | Strategy::TargetFull, Strategy::TargetFull)
        );
        Verdict { strategy: finding.strategy, repair: verdict.repair.filter(|_| keeps_direction), ..verdict }
    }

    /// Any disk is accepted as the peer's at the next handshake.
    pub(crate) fn forget_peer_disk(&mut self) {
        // No write of its own: the record goes out with the superblock that the handshake or the command writes.
        self.record.record.peer = None;
    }
}

impl LeaseState {
    /// The handshake has compared the records of all volumes. After a start, the cluster manager leaves a disk Consistent and does
    /// not promote it until this has happened.
    pub(crate) fn note_records_compared(&mut self, volumes: &Volumes, peer: PeerIndex) {
        if volumes.iter().all(|volume| !volume.record.is_stale) {
            self.confirm_membership(peer);
        }
    }
}
