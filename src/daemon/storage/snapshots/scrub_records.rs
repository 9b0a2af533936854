//! What this node knows about the condition of its snapshot parts, and the file that keeps it over a restart.
//!
//! Without the file, scrubs start again and find the bad blocks again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::OnceLock;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shimai_cluster::catalog::{Disk, DiskId};
use shimai_cluster::state::ClusterState;
use shimai_io::files::{self, ReadError};
use shimai_model::finding::Finding;
use shimai_model::units::BLOCK_BYTES;
use shimai_watch::checksums::{SnapshotDamage, snapshot_healing_warning};

use super::exports::ready_parts;
use crate::storage::node::Node;

/// The file in the state directory.
const FILE: &str = "snapshot-scrubs.json";

/// The most bad blocks that are remembered for one part. The next scrub finds the others.
const BAD_BLOCKS_MAX: usize = 4096;

/// The records by the id of the disk.
#[derive(Debug, Default)]
pub(super) struct ScrubRecords {
    records: Mutex<BTreeMap<String, ScrubRecord>>,
    /// What the file has. The lock is held while the file is written.
    saved: Mutex<BTreeMap<String, ScrubRecord>>,
    loaded: OnceLock<()>,
}

/// The condition of one part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct ScrubRecord {
    /// The block at which the running scrub continues. It is 0 between scrubs.
    pub(super) position: u64,
    /// When the last scrub ended, in seconds since 1970.
    pub(super) scrubbed_at: Option<u64>,
    /// When the blocks were last checked that the part shares with its ancestors, if its own scrubs have not read them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) shared_checked_at: Option<u64>,
    /// The damaged blocks that no other part could heal.
    pub(super) bad: BTreeSet<u64>,
    pub(super) healed: u64,
    /// Whether the part was ever seen with a checksum table.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_had_table: bool,
    /// Whether that table is damaged or missing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_lost_checksums: bool,
    /// Whether the timeline has an event about healed blocks since the last scrub.
    #[serde(skip)]
    has_reported_healing: bool,
    /// The healed blocks that are a warning. Like those of a volume, they stay one until a scrub has found no more.
    #[serde(skip)]
    recently_healed: u64,
    /// The value of `recently_healed` when the running scrub began.
    #[serde(skip)]
    healed_before_scrub: u64,
}

/// What a check has found that the timeline does not have yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct News {
    pub(super) has_first_healed: bool,
    pub(super) has_first_bad: bool,
}

impl ScrubRecord {
    /// Records that of the blocks `checked`, so many were healed, and those in `bad` are still damaged.
    pub(super) fn on_checked(&mut self, checked: &[u64], bad: &[u64], healed: u64) -> News {
        let news = News {
            has_first_healed: healed > 0 && !std::mem::replace(&mut self.has_reported_healing, true),
            has_first_bad: self.bad.is_empty() && !bad.is_empty(),
        };
        checked.iter().for_each(|block| _ = self.bad.remove(block));
        self.bad.extend(bad.iter().take(BAD_BLOCKS_MAX.saturating_sub(self.bad.len())));
        self.healed += healed;
        self.recently_healed += healed;
        news
    }

    /// Records that checksums are missing. Returns true if that is a new loss.
    pub(super) fn on_checksums_lost(&mut self) -> bool {
        self.has_had_table && !std::mem::replace(&mut self.has_lost_checksums, true)
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.has_lost_checksums || !self.bad.is_empty()
    }

    pub(super) fn on_scrub_begun(&mut self) {
        self.healed_before_scrub = self.recently_healed;
    }

    pub(super) fn on_scrubbed(&mut self, now: u64) {
        self.recently_healed -= std::mem::take(&mut self.healed_before_scrub);
        (self.position, self.scrubbed_at, self.has_reported_healing) = (0, Some(now), false);
    }

    /// When every block of a snapshot that was taken at `taken_at` had last been written or checked.
    pub(super) fn checked_at(&self, taken_at: u64) -> u64 {
        self.shared_checked_at.or(self.scrubbed_at).unwrap_or(taken_at)
    }

    /// The seconds until a snapshot that was taken at `taken_at` needs scrubbing.
    pub(super) fn due_in(&self, taken_at: u64, interval: u64, now: u64) -> u64 {
        // A time far in the future comes from a wrong clock, and must not prevent all scrubs.
        let age = self.checked_at(taken_at).abs_diff(now);
        if self.position > 0 { 0 } else { interval.saturating_sub(age) }
    }
}

pub(super) fn of(node: &Node, disk: DiskId) -> ScrubRecord {
    node.snapshots.scrubs.records.lock().get(&disk.to_string()).cloned().unwrap_or_default()
}

pub(super) fn change<T>(node: &Node, disk: DiskId, change: impl FnOnce(&mut ScrubRecord) -> T) -> T {
    change(node.snapshots.scrubs.records.lock().entry(disk.to_string()).or_default())
}

/// Adds the records of the file to those in memory, once. It blocks.
pub(super) fn load(node: &Node) -> Result<(), ReadError> {
    if node.snapshots.scrubs.loaded.get().is_none() {
        let bytes = files::read_optional(&node.state_dir().join(FILE))?.unwrap_or_default();
        node.snapshots.scrubs.loaded.get_or_init(|| add_saved(node, &bytes));
    }
    Ok(())
}

fn add_saved(node: &Node, bytes: &[u8]) {
    let mut saved = node.snapshots.scrubs.saved.lock();
    *saved = serde_json::from_slice(bytes).unwrap_or_default();
    let mut records = node.snapshots.scrubs.records.lock();
    for (disk, record) in saved.iter() {
        records.entry(disk.clone()).or_insert_with(|| record.clone());
    }
}

/// Forgets the disks that are gone, and writes the file if it has changed. It blocks.
pub(super) fn save(node: &Node) {
    // The file may have records that are not in memory yet.
    if let Err(error) = load(node) {
        return tracing::warn!("{error}");
    }
    let mut saved = node.snapshots.scrubs.saved.lock();
    if let Some(state) = node.try_manager().and_then(|manager| manager.current_state()) {
        let disks: BTreeSet<String> = state.catalog.disks().map(|(_, disk)| disk.id.to_string()).collect();
        node.snapshots.scrubs.records.lock().retain(|disk, _| disks.contains(disk));
    }
    let path = node.state_dir().join(FILE);
    let records = node.snapshots.scrubs.records.lock().clone();
    if records != *saved {
        match write_file(&path, &records) {
            Ok(()) => *saved = records,
            Err(error) => tracing::warn!("cannot write {}: {error}", path.display()),
        }
    }
}

/// A node without records has no file.
fn write_file(path: &Path, records: &BTreeMap<String, ScrubRecord>) -> io::Result<()> {
    if !records.is_empty() {
        return files::replace(path, &serde_json::to_vec(records).expect("all keys are text"));
    }
    std::fs::remove_file(path)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// True if there is a record of a disk that is not among these parts.
pub(super) fn has_others_than(node: &Node, parts: &BTreeSet<String>) -> bool {
    node.snapshots.scrubs.records.lock().keys().any(|disk| !parts.contains(disk))
}

/// This node's parts in which damage was found.
pub(crate) fn damaged_snapshots(node: &Node, state: &ClusterState) -> Vec<SnapshotDamage> {
    let records = node.snapshots.scrubs.records.lock();
    let parts = state.catalog.volumes.keys().flat_map(|volume| ready_parts(state, volume, node.name()));
    let damaged = parts.filter_map(|(name, _, disk)| {
        let record = records.get(&disk.id.to_string()).filter(|it| it.healed > 0 || it.is_damaged())?;
        Some(SnapshotDamage {
            volume: disk.volume.clone(),
            snapshot: name.clone(),
            healed_blocks: record.healed,
            has_lost_checksums: record.has_lost_checksums,
            bad_blocks: record.bad.len() as u64,
            first_bad_offset: record.bad.first().map(|block| block * BLOCK_BYTES),
        })
    });
    damaged.collect()
}

/// The warnings about this node's parts whose disk has returned damaged blocks that could be healed.
pub(crate) fn healing_warnings(node: &Node, state: &ClusterState) -> Vec<Finding> {
    let parts = state.catalog.volumes.keys().flat_map(|volume| ready_parts(state, volume, node.name()));
    let warning = |(name, _, disk): (&String, _, &Disk)| {
        snapshot_healing_warning(node.name(), &disk.volume, name, of(node, disk.id).recently_healed)
    };
    parts.filter_map(warning).collect()
}

/// The snapshots of a volume whose part on this node has bad blocks, each with their number.
pub(crate) fn bad_blocks_by_snapshot(node: &Node, volume: &str) -> BTreeMap<String, u64> {
    let state = node.try_manager().map(|manager| manager.consensus().latest()).unwrap_or_default();
    let parts = ready_parts(&state, volume, node.name());
    let counts = parts.map(|(name, _, disk)| (name.clone(), of(node, disk.id).bad.len() as u64));
    counts.filter(|(_, count)| *count > 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_record_continues_its_scrub() {
        let stored = include_str!("../../../../tests/compat/fixtures/snapshot-scrubs.json").trim();
        let records: BTreeMap<String, ScrubRecord> = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&records).unwrap(), stored);
        assert_eq!(records[&DiskId(7).to_string()].due_in(0, u64::MAX, 0), 0);
    }

    #[test]
    fn checksums_are_lost_only_if_the_part_has_had_them_and_the_loss_is_stored() {
        let mut record = ScrubRecord::default();
        assert!(!record.on_checksums_lost() && !record.is_damaged());
        record.has_had_table = true;
        assert_eq!([record.on_checksums_lost(), record.on_checksums_lost()], [true, false]);
        let stored = include_str!("../../../../tests/compat/fixtures/snapshot-scrubs-lost-checksums.json");
        let records: BTreeMap<String, ScrubRecord> = serde_json::from_str(stored).unwrap();
        assert_eq!(records[&DiskId(7).to_string()], record);
    }

    #[test]
    fn scrub_is_due_one_interval_after_the_last_and_after_a_wrong_clock() {
        let mut record = ScrubRecord::default();
        assert_eq!([1000, 1099, 1100, 0].map(|now| record.due_in(1000, 100, now)), [100, 1, 0, 0]);
        record.on_scrubbed(1200);
        assert_eq!(record.due_in(1000, 100, 1210), 90);
        record.shared_checked_at = Some(1150);
        assert_eq!(record.due_in(1000, 100, 1210), 40, "a layer is due with the blocks that it shares");
    }

    #[test]
    fn healed_blocks_are_recent_until_a_scrub_that_began_after_them_has_ended() {
        let mut record = ScrubRecord::default();
        record.on_checked(&[1], &[], 1);
        let after_scrubs = [2, 0].map(|healed| {
            record.on_scrub_begun();
            record.on_checked(&[2, 3], &[], healed);
            record.on_scrubbed(9);
            record.recently_healed
        });
        assert_eq!((after_scrubs, record.healed), ([2, 0], 3));
    }

    #[test]
    fn only_the_first_finding_is_news_and_a_healed_block_is_no_longer_bad() {
        let mut record = ScrubRecord::default();
        assert_eq!(record.on_checked(&[1, 2, 3], &[2, 3], 1), News { has_first_healed: true, has_first_bad: true });
        assert_eq!(record.on_checked(&[2, 4], &[4], 1), News { has_first_healed: false, has_first_bad: false });
        assert_eq!((record.healed, record.bad), (2, BTreeSet::from([3, 4])));
    }
}
