//! Lists the backups in a directory, and decides which of them belong to a resource.
//!
//! A directory is named after its resource, so it can also hold backups of a deleted volume or of another cluster.
//! Backups form *series*: a new one joins the series of the newest backup that is proven to be of the same resource. A
//! chain of an earlier release is a series of its own. A series ends with a `cluster rebuild`, a forced promotion or a revert of
//! all members, because its backups may have writes that the resource has lost.
//!
//! A volume that was restored from the last backup of a deleted one *inherits* the backups of that volume, if its cluster has recorded
//! the deletion or an operator has adopted them.
//!
//! Invariant: a name or a date is never proof. A backup without proof is treated as another resource's.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::{Result, bail};
use shimai_control::identity::{DataIdentity, FIRST_HISTORY, REVERT_SEPARATOR};
use shimai_io::clock;
use shimai_io::date::date;
use shimai_model::ids::CheckpointId;

use super::directory::BackupDirectory;
use super::failure::{Failure, unless_damaged};
use super::header::Header;
use super::manifest::{self, Index, IndexEntry};
use super::names::{BackupId, FileKind};
use super::origin::Origin;
use super::qcow2::ImageLabel;
use super::requests::Registrations;
use super::store::Contents;

const CLOCK_SKEW_SECONDS: u64 = 600;

/// A backup whose header can be read.
#[derive(Clone, Debug)]
pub(super) struct ListedBackup {
    pub(super) id: BackupId,
    pub(super) label: ImageLabel,
    /// For a backup of an earlier release, only the series is known.
    pub(super) origin: Origin,
    /// The full backup that its chain begins with. `None` if a backup of the chain is missing.
    pub(super) chain_start: Option<BackupId>,
    /// Whether the index has all backups of its chain.
    pub(super) has_checked_chain: bool,
    /// Whether an incremental backup of its chain shares its number with a full one, whose writer may be deleting the chain.
    pub(super) is_overtaken: bool,
    history: Option<String>,
    is_registered: bool,
}

/// The backups of one directory. A finished one that is neither readable nor unread is damaged.
pub(super) struct Inventory {
    pub(super) contents: Rc<Contents>,
    readable: Vec<ListedBackup>,
    /// The backups whose condition is unknown, each with the error.
    pub(super) unread: BTreeMap<BackupId, anyhow::Error>,
    /// It is empty in a directory, whose listing does not show that a file has changed.
    pub(super) index: Index,
}

impl Inventory {
    /// Lists the directory, and reads the header of each backup that the index of the newest manifest lacks.
    pub(super) fn read(backup_dir: &BackupDirectory) -> Result<Self> {
        let contents = backup_dir.list_again()?;
        let newest = contents.finished().rfind(|id| id.tag.is_some() && backup_dir.is_bucket());
        // Without the index, the headers give the same result.
        let stored = newest.and_then(|id| backup_dir.read_file(id, FileKind::Manifest, manifest::read_index).ok());
        let mut index = stored.unwrap_or_default();
        index.retain(|id, entry| contents.is_finished(*id) && entry.fingerprint == contents.fingerprint(*id));
        let mut inventory =
            Self { contents: Rc::clone(&contents), readable: Vec::new(), unread: BTreeMap::new(), index };
        let mut entries = Vec::new();
        for id in contents.finished() {
            match inventory.read_entry(backup_dir, id) {
                Ok(entry) => entries.extend(entry.map(|it| (id, it))),
                Err(error) => _ = inventory.unread.insert(id, error),
            }
        }
        let full = BTreeSet::from_iter(entries.iter().filter(|it| it.1.label.parent.is_none()).map(|it| it.0.number));
        for (id, entry) in entries {
            inventory.push(id, entry, full.contains(&id.number));
        }
        Ok(inventory)
    }

    fn read_entry(&mut self, backup_dir: &BackupDirectory, id: BackupId) -> Result<Option<IndexEntry>> {
        if let Some(known) = self.index.get(&id) {
            return Ok(Some(known.clone()));
        }
        let Some(Header { label, origin, description, .. }) = backup_dir.any_header(id)? else { return Ok(None) };
        let (history, is_registered) = description.map_or((None, false), |it| (it.history, it.is_registered));
        let entry = IndexEntry { fingerprint: self.contents.fingerprint(id), label, origin, history, is_registered };
        if backup_dir.is_bucket() && unless_damaged(backup_dir.headers(id))?.is_some() {
            self.index.insert(id, entry.clone());
        }
        Ok(Some(entry))
    }

    fn push(&mut self, id: BackupId, entry: IndexEntry, has_full: bool) {
        let IndexEntry { label, origin, history, is_registered, .. } = entry;
        let mut near = self.readable.iter().rev().take_while(|it| it.id.number + 1 >= id.number);
        let parent = near.find(|it| it.id.number < id.number && label.parent == Some(it.label.checkpoint));
        let series = parent.map_or(label.checkpoint, |it| it.origin.series);
        let is_full = label.parent.is_none();
        self.readable.push(ListedBackup {
            id,
            label,
            origin: origin.unwrap_or_else(|| Origin { series, ..Origin::default() }),
            chain_start: if is_full { Some(id) } else { parent.and_then(|it| it.chain_start) },
            has_checked_chain: self.index.contains_key(&id) && parent.map_or(is_full, |it| it.has_checked_chain),
            is_overtaken: !is_full && has_full || parent.is_some_and(|it| it.is_overtaken),
            history,
            is_registered,
        });
    }

    pub(super) fn get(&self, id: BackupId) -> Option<&ListedBackup> {
        find(&self.readable, id)
    }

    pub(super) fn last_full_number(&self) -> u32 {
        self.readable.iter().rfind(|it| it.label.parent.is_none()).map_or(0, |it| it.id.number)
    }

    /// Fails if the request for a backup with this number or a higher one has failed.
    pub(super) fn check_requests_from(&mut self, number: u32) -> Result<()> {
        let failed = self.unread.range(BackupId::untagged(number)..).find(|it| Failure::of(it.1) == Failure::Request);
        failed.map(|it| *it.0).and_then(|id| self.unread.remove(&id)).map_or(Ok(()), Err)
    }

    /// The lowest number that the backups from `number` on may need. An unread one may be based on any of the number before.
    pub(super) fn first_needed_by(&self, mut number: u32) -> u32 {
        for id in self.contents.finished().rev() {
            if id.number == number && self.get(id).map_or(self.unread.contains_key(&id), |it| it.label.parent.is_some())
            {
                number = number.saturating_sub(1);
            }
        }
        number
    }

    /// The backups of a resource: those of its present history with the inherited ones, and those that may have writes which it has lost.
    pub(super) fn by_history(
        &self,
        identity: &DataIdentity,
        checkpoints: &[CheckpointId],
    ) -> (Vec<ListedBackup>, Vec<ListedBackup>) {
        let last = self.last_of_cluster_history(identity, checkpoints);
        let current = last.map_or_else(|| identity.description.history.clone(), |it| it.history);
        let (mut own, earlier) = self.split_by_history(identity, checkpoints, current.as_deref());
        let inherited = own.last().map(|newest| self.inherited(&newest.origin)).unwrap_or_default();
        own.extend(self.readable.iter().filter(|it| inherited.contains(&it.id)).cloned());
        own.sort_by_key(|it| it.id);
        (own, earlier)
    }

    /// The backups of the volume that the one with the origin `heir` was restored from, and those that this volume has inherited.
    ///
    /// A backup after the restored one has writes that the heir lacks, or shows that its volume still exists. Nothing is inherited then.
    fn inherited(&self, heir: &Origin) -> BTreeSet<BackupId> {
        let mut inherited = BTreeSet::new();
        let mut volumes = BTreeSet::from_iter(heir.volume_id);
        let mut source = heir.restored_from.as_ref();
        while let Some(restored) = source.filter(|it| volumes.insert(it.volume_id)) {
            let is_of_source = |it: &&ListedBackup| {
                it.origin.volume_id == Some(restored.volume_id) && it.origin.cluster == heir.cluster
            };
            let all = Vec::from_iter(self.readable.iter().filter(is_of_source));
            let Some((last, before)) = all.split_last() else { break };
            // The numbers show the order even if a clock was wrong. The dates also show it in another location.
            if last.label.checkpoint > restored.checkpoint
                || before.iter().any(|it| it.label.checkpoint >= restored.checkpoint)
                || self.unread.range(last.id..).next().is_some()
            {
                break;
            }
            inherited.extend(all.iter().filter(|it| it.history == restored.history).map(|it| it.id));
            source = last.origin.restored_from.as_ref();
        }
        inherited
    }

    /// Whether the directory has backups that the resource could inherit after `--adopt-backups`.
    pub(super) fn has_unadopted_backups(&self, identity: &DataIdentity) -> bool {
        let cluster = Origin::new(0, identity).cluster;
        let is_of = |id, it: &ListedBackup| it.origin.volume_id == Some(id) && it.origin.cluster == cluster;
        identity.unadopted_source.is_some_and(|id| self.readable.iter().any(|it| is_of(id, it)))
    }

    /// The history of a resource's next backup. It is a new one if the cluster log lacks a checkpoint that a backup has registered there.
    ///
    /// The members were then reverted to an earlier state, or are clones of those that wrote it. Their log cannot record that, so the
    /// later backups take the history from this one. An unregistered backup proves nothing, because its writer may have had no quorum.
    ///
    /// Each series is compared with its own registration, so that a backup to another location does not hide the revert. Without
    /// `registrations`, the log has only the highest checkpoint of all.
    pub(super) fn next_history(
        &self,
        identity: &DataIdentity,
        registrations: Option<&Registrations>,
        checkpoints: &[CheckpointId],
    ) -> Option<String> {
        let of_cluster = identity.description.history.as_deref()?;
        let Some(last) = self.last_of_cluster_history(identity, checkpoints) else {
            return Some(of_cluster.to_owned());
        };
        let Some(highest_of_all) = identity.registered_backup else { return last.history };
        let mut by_series = BTreeMap::new();
        let own = self.of_resource(identity, checkpoints);
        for backup in own.iter().filter(|it| it.is_registered && it.history == last.history) {
            let highest = by_series.entry(backup.origin.series).or_insert(0_u64);
            *highest = backup.label.checkpoint.max(*highest);
        }
        // The identity and the registrations may be older than that backup.
        let is_known = |series: u64, checkpoint: u64| {
            registrations.map_or(highest_of_all, |it| it.highest(series)) >= checkpoint
                || checkpoints.contains(&CheckpointId(checkpoint))
                || identity.snapshots.values().any(|it| *it == checkpoint)
        };
        let unknown = by_series.into_iter().filter(|(series, checkpoint)| !is_known(*series, *checkpoint));
        match unknown.map(|(_, checkpoint)| checkpoint).max() {
            Some(checkpoint) => Some(format!("{of_cluster}{REVERT_SEPARATOR}{checkpoint:x}")),
            None => last.history,
        }
    }

    /// The last backup of a resource since its last `cluster rebuild` or forced promotion.
    fn last_of_cluster_history(&self, identity: &DataIdentity, checkpoints: &[CheckpointId]) -> Option<ListedBackup> {
        let of_cluster = identity.description.history.as_deref()?;
        let mut all = self.of_resource(identity, checkpoints);
        all.retain(|it| it.history.as_deref().is_some_and(|it| it.split(REVERT_SEPARATOR).next() == Some(of_cluster)));
        all.pop()
    }

    /// Like [`Self::by_history`], with `current` as the present history.
    pub(super) fn split_by_history(
        &self,
        identity: &DataIdentity,
        checkpoints: &[CheckpointId],
        current: Option<&str>,
    ) -> (Vec<ListedBackup>, Vec<ListedBackup>) {
        let all = self.of_resource(identity, checkpoints);
        let last: BTreeMap<u64, BackupId> = all.iter().map(|it| (it.origin.series, it.id)).collect();
        // A stale copy can track the checkpoint of an earlier backup, so only that of the last one is proof.
        let is_untracked_end = |backup: &ListedBackup| {
            last[&backup.origin.series] == backup.id && !checkpoints.contains(&CheckpointId(backup.label.checkpoint))
        };
        let ends_series = |backup: &&ListedBackup| match backup.history.as_deref() {
            // No log records the promotions outside a cluster, but a stale disk lacks the backup's generation.
            _ if is_untracked_end(backup) && !backup.origin.matches(identity) => true,
            Some(history) => Some(history) != current,
            None => current.is_some_and(|it| it != FIRST_HISTORY) && is_untracked_end(backup),
        };
        let ended: BTreeSet<u64> = all.iter().filter(ends_series).map(|it| it.origin.series).collect();
        all.into_iter().partition(|backup| !ended.contains(&backup.origin.series))
    }

    /// The backups, oldest first, of the resource that has this identity and tracks the changes since `checkpoints`.
    pub(super) fn of_resource(&self, identity: &DataIdentity, checkpoints: &[CheckpointId]) -> Vec<ListedBackup> {
        let current = Origin::new(0, identity);
        let mut proven = BTreeSet::new();
        let mut contradicted = BTreeSet::new();
        for ListedBackup { label, origin, .. } in &self.readable {
            if origin.contradicts(&current) {
                contradicted.insert(origin.series);
            } else if origin.matches(identity) || checkpoints.contains(&CheckpointId(label.checkpoint)) {
                proven.insert(origin.series);
            }
        }
        let own = &proven - &contradicted;
        self.readable.iter().filter(|backup| own.contains(&backup.origin.series)).cloned().collect()
    }
}

/// Fails if "the latest backup" is ambiguous, because the directory has backups of two volumes, clusters or histories, or ends
/// with that of an old snapshot or of a copy that may have been behind.
pub(super) fn check_latest_is_unambiguous(backup_dir: &BackupDirectory) -> Result<()> {
    let mut inventory = Inventory::read(backup_dir)?;
    if let Some((_, cause)) = inventory.unread.pop_last() {
        return Err(
            cause.context("cannot check that all backups here are of one volume; give the path of the one to restore")
        );
    }
    let Some(latest) = inventory.readable.last() else { return Ok(()) };
    if is_unconfirmed(backup_dir, latest.id)? {
        let last = backup_dir.backup_dir(latest.id);
        bail!(
            "the last backup {last} was forced on a node that was cut off, and may have older data than an earlier one; give the path of the one to restore"
        );
    }
    let inherited = inventory.inherited(&latest.origin);
    let all = Vec::from_iter(inventory.readable.iter().filter(|it| !inherited.contains(&it.id)).cloned());
    if let Some(newer) = newer_than_last_snapshot(backup_dir, &all)? {
        let [last, newer] = [latest.id, newer].map(|id| backup_dir.backup_dir(id));
        bail!(
            "the last backup {last} is of a snapshot, and {newer} has newer data; give the path of the one to restore"
        );
    }
    let Some(other) = all.iter().rfind(|it| it.origin.contradicts(&latest.origin)) else {
        let differs =
            |it: &&ListedBackup| it.history.as_ref().zip(latest.history.as_ref()).is_some_and(|(a, b)| a != b);
        let Some(earlier) = all.iter().rfind(differs) else { return Ok(()) };
        let [earlier, last] = [earlier, latest].map(|it| backup_dir.backup_dir(it.id));
        bail!(
            "{earlier} is from before a cluster rebuild, a forced promotion or a revert of the nodes, and may have writes that {last} lacks; give the path of the one to restore"
        )
    };
    let [(one, one_date), (other, other_date)] =
        [other, latest].map(|it| (backup_dir.backup_dir(it.id), date(CheckpointId(it.label.checkpoint).made())));
    bail!(
        "{one} of {one_date} and {other} of {other_date} are the latest backups of two different volumes with the same name; give the path of the one to restore"
    )
}

/// Whether a backup was taken from a copy that could not confirm that it had the latest writes.
pub(super) fn is_unconfirmed(backup_dir: &BackupDirectory, id: BackupId) -> Result<bool> {
    Ok(backup_dir.any_header(id)?.and_then(|it| it.description).is_some_and(|it| it.is_unconfirmed))
}

/// If the last of `backups` was taken from a snapshot, one with newer data. A date in the future does not count.
pub(super) fn newer_than_last_snapshot(
    backup_dir: &BackupDirectory,
    backups: &[ListedBackup],
) -> Result<Option<BackupId>> {
    let Some(last) = backups.last() else { return Ok(None) };
    let made = |it: &ListedBackup| CheckpointId(it.label.checkpoint).made();
    let snapshot = backup_dir.any_header(last.id)?.and_then(|it| it.description?.snapshot);
    let later = made(last) + 1..clock::time_of_day().as_secs() + CLOCK_SKEW_SECONDS;
    Ok(snapshot.and_then(|_| backups.iter().rfind(|it| later.contains(&made(it)))).map(|it| it.id))
}

/// Finds a backup in a sorted list.
pub(super) fn find(backups: &[ListedBackup], id: BackupId) -> Option<&ListedBackup> {
    backups.binary_search_by_key(&id, |it| it.id).ok().map(|at| &backups[at])
}

/// Formats the numbers of backups, such as `000001-000004,000007`.
pub(super) fn format_ranges(backups: impl IntoIterator<Item = BackupId>) -> String {
    let numbers = Vec::from_iter(BTreeSet::from_iter(backups.into_iter().map(|it| it.number)));
    let ranges = numbers.chunk_by(|one, next| one + 1 == *next).map(|range| match range {
        [first, .., last] => format!("{first:06}-{last:06}"),
        _ => format!("{:06}", range[0]),
    });
    ranges.collect::<Vec<_>>().join(",")
}
