//! The event loop's handling of split brains: storing, exporting and expiring undo snapshots, and building the report.

use std::time::Duration;

use shimai_control::refusal::ConfigurationRefusal;
use shimai_control::split_brain::{Divergence, KeptState, SplitBrainReport, SplitBrainVolume};
use shimai_model::ids::Ticket;
use shimai_model::units::{BLOCK_BYTES, BlockIndex};
use shimai_replica::divergence::SplitBrain;
use shimai_replica::event::Event;
use shimai_replica::refusal::Refusal;
use shimai_replica::snapshot::StoreOperation;

use super::ResourceLoop;
use crate::handle::ReplyCallback;
use crate::nbd::client::OpenExport;
use crate::nbd::exports::undo_names;

/// The longest interval between expiry checks. Expiry uses the wall clock, which may be changed.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// The retry interval for an expired snapshot that could not be deleted because it is still being made.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

impl ResourceLoop {
    pub(super) fn perform_store(&mut self, volume: usize, ticket: Ticket, snapshot: u64, operation: StoreOperation) {
        if matches!(operation, StoreOperation::Begin(_)) {
            self.snapshot_expires_at = Some(self.now);
        }
        let event = self.snapshots.submit(&self.spec.settings, (volume, snapshot), ticket, operation);
        self.events.extend(event);
    }

    /// Expires old undo snapshots, and ends the exports of deleted ones.
    pub(super) fn expire_snapshots(&mut self) {
        let (expired, left) = self.snapshots.expired();
        let retry = (!expired.is_empty()).then_some(RETRY_INTERVAL);
        let next = left.map(|left| left.min(EXPIRY_CHECK_INTERVAL)).into_iter().chain(retry).min();
        self.snapshot_expires_at = next.map(|next| self.now + next);
        self.events.extend(expired.into_iter().map(|(volume, number)| Event::SnapshotExpired { volume, number }));
        self.end_stale_exports();
    }

    pub(super) fn end_stale_exports(&mut self) {
        if self.exported_undo.is_empty() {
            return;
        }
        for volume in std::mem::take(&mut self.exported_undo) {
            if self.resource.snapshot(volume).is_some_and(|snapshot| snapshot.is_whole) {
                self.exported_undo.insert(volume);
            } else {
                self.nbd.close_export(OpenExport::Undo(volume), "the undo snapshot was deleted");
            }
        }
    }

    /// Starts exporting a volume's undo snapshot if `show` is set, and otherwise stops the export.
    pub(super) fn set_undo_exported(&mut self, volume: usize, show: bool, callback: ReplyCallback) {
        if !show {
            self.exported_undo.remove(&volume);
            self.nbd.close_export(OpenExport::Undo(volume), "an operator ended the export");
            return callback(Ok(()));
        }
        if self.resource.snapshot(volume).is_none_or(|snapshot| !snapshot.is_whole) {
            let number = self.spec.settings.volumes.get(volume).map_or(0, |volume| volume.number.0);
            let message = format!("volume {number} has no undo snapshot");
            return callback(Err(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)));
        }
        self.exported_undo.insert(volume);
        callback(Ok(()));
    }

    /// Builds the split-brain report, with at most `ranges_max` local ranges per volume.
    pub(super) fn split_brain_report(&self, ranges_max: usize) -> SplitBrainReport {
        let settings = &self.spec.settings;
        let connection = self.resource.volume_facts(0).connection;
        SplitBrainReport {
            name: settings.name.clone(),
            node_name: settings.node_name.clone(),
            peer_name: settings.peers.first().map(|peer| peer.name.clone()),
            connection: connection.name().to_owned(),
            volumes: (0..settings.volumes.len()).map(|volume| self.volume_report(volume, ranges_max)).collect(),
        }
    }

    fn volume_report(&self, volume: usize, ranges_max: usize) -> SplitBrainVolume {
        let facts = self.resource.volume_facts(volume);
        let number = self.spec.settings.volumes[volume].number.0;
        let ours = facts.generations.zip(facts.bitmap).map(|(generations, bitmap)| {
            let (ranges, ranges_left) = bitmap.ranges(facts.slot, ranges_max);
            Divergence {
                generation: format!("{:016X}", generations.current.masked()),
                since: self.resource.generation_began(volume),
                bytes: bitmap.count(facts.slot) * BLOCK_BYTES,
                ranges: in_bytes(&ranges),
                ranges_left,
            }
        });
        let known = self.resource.split_brain(volume);
        let theirs = known.map(|SplitBrain { theirs, divergence }| Divergence {
            generation: format!("{:016X}", theirs.current.masked()),
            since: divergence.as_ref().and_then(|reported| reported.since),
            bytes: theirs.changed_blocks * BLOCK_BYTES,
            ranges: divergence.as_ref().map_or(Vec::new(), |reported| in_bytes(&reported.ranges)),
            ranges_left: divergence.as_ref().map_or(0, |reported| reported.ranges_left),
        });
        SplitBrainVolume { number, is_split: known.is_some(), ours, theirs, kept: self.undo_status(volume) }
    }

    fn undo_status(&self, volume: usize) -> Option<KeptState> {
        let snapshot = self.resource.snapshot(volume)?;
        let (header, until) = self.snapshots.header_and_expiry(volume, snapshot.number)?;
        let names = undo_names(&self.spec.settings, &self.exported_undo);
        let own = self.spec.peers.first().map(|peer| peer.mine.ip());
        let addresses = names.iter().filter(|(_, named)| *named == volume);
        let exports = addresses.flat_map(|(name, _)| self.nbd.uris(name, own)).collect();
        Some(KeptState {
            number: snapshot.number,
            is_whole: snapshot.is_whole,
            peer: header.peer.clone(),
            made: header.created,
            until,
            lost_bytes: header.changed_blocks * BLOCK_BYTES,
            saved_bytes: snapshot.saved_blocks * BLOCK_BYTES,
            exports,
        })
    }
}

/// Converts block ranges to pairs of byte offset and length.
fn in_bytes(ranges: &[(BlockIndex, BlockIndex)]) -> Vec<(u64, u64)> {
    ranges.iter().map(|(first, end)| (first.0 * BLOCK_BYTES, (end.0 - first.0) * BLOCK_BYTES)).collect()
}
