//! Lists the backups in a directory, and decides which of them belong to a resource.
//!
//! A directory is named after its resource, so it can also hold backups of a deleted volume or of another cluster.
//! Backups form *series*: a new one joins the series of the newest backup that is proven to be of the same resource. A
//! chain of an earlier release is a series of its own. A series ends with a `cluster rebuild` or a forced promotion, because
//! its backups may have writes that the resource has lost.
//!
//! Invariant: a name or a date is never proof. A backup without proof is treated as another resource's.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use shimai_control::identity::{DataIdentity, FIRST_HISTORY};
use shimai_io::clock;
use shimai_io::date::date;
use shimai_model::ids::CheckpointId;

use super::directory::BackupDirectory;
use super::header::Header;
use super::origin::Origin;
use super::qcow2::ImageLabel;

const CLOCK_SKEW_SECONDS: u64 = 600;

/// A backup whose header can be read.
#[derive(Clone, Debug)]
pub(super) struct ListedBackup {
    pub(super) number: u32,
    pub(super) label: ImageLabel,
    /// For a backup of an earlier release, only the series is known.
    pub(super) origin: Origin,
    /// The number of the full backup that its chain begins with. `None` if a backup of the chain is missing.
    pub(super) chain_start: Option<u32>,
    history: Option<String>,
}

/// The backups of one directory.
pub(super) struct Inventory {
    /// The numbers of all backups, in order, including those that cannot be read.
    pub(super) numbers: Vec<u32>,
    readable: Vec<ListedBackup>,
}

impl Inventory {
    /// Reads one header of each backup.
    pub(super) fn read(backup_dir: &BackupDirectory) -> Result<Self> {
        let numbers = backup_dir.numbers()?;
        let mut readable = Vec::<ListedBackup>::new();
        for &number in &numbers {
            let Some(Header { label, origin, description, .. }) = any_header(backup_dir, number) else { continue };
            let parent =
                readable.last().filter(|it| it.number + 1 == number && label.parent == Some(it.label.checkpoint));
            let series = parent.map_or(label.checkpoint, |parent| parent.origin.series);
            let chain_start = if label.parent.is_none() { Some(number) } else { parent.and_then(|it| it.chain_start) };
            let origin = origin.unwrap_or_else(|| Origin { series, ..Origin::default() });
            let history = description.and_then(|it| it.history);
            readable.push(ListedBackup { number, label, origin, chain_start, history });
        }
        Ok(Self { numbers, readable })
    }

    /// The backups of a resource: those of its present history, and those that may have writes which it has lost.
    pub(super) fn by_history(
        &self,
        identity: &DataIdentity,
        checkpoints: &[CheckpointId],
    ) -> (Vec<ListedBackup>, Vec<ListedBackup>) {
        let (all, current) = (self.of_resource(identity, checkpoints), identity.description.history.as_deref());
        let last: BTreeMap<u64, u32> = all.iter().map(|it| (it.origin.series, it.number)).collect();
        // A stale copy can track the checkpoint of an earlier backup, so only that of the last one is proof.
        let is_untracked_end = |backup: &ListedBackup| {
            last[&backup.origin.series] == backup.number
                && !checkpoints.contains(&CheckpointId(backup.label.checkpoint))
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
    fn of_resource(&self, identity: &DataIdentity, checkpoints: &[CheckpointId]) -> Vec<ListedBackup> {
        let current = Origin::new(0, identity);
        let (mut proven, mut contradicted) = (BTreeSet::new(), BTreeSet::new());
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
/// with that of an old snapshot.
pub(super) fn check_latest_is_unambiguous(backup_dir: &BackupDirectory) -> Result<()> {
    let all = Inventory::read(backup_dir)?.readable;
    let Some(latest) = all.last() else { return Ok(()) };
    if let Some(newer) = newer_than_last_snapshot(backup_dir, &all) {
        let [last, newer] = [latest.number, newer].map(|number| backup_dir.backup_dir(number));
        bail!(
            "the last backup {last} is of a snapshot, and {newer} has newer data; give the path of the one to restore"
        );
    }
    let Some(other) = all.iter().rfind(|it| it.origin.contradicts(&latest.origin)) else {
        let differs =
            |it: &&ListedBackup| it.history.as_ref().zip(latest.history.as_ref()).is_some_and(|(a, b)| a != b);
        let Some(earlier) = all.iter().rfind(differs) else { return Ok(()) };
        let [earlier, last] = [earlier, latest].map(|it| backup_dir.backup_dir(it.number));
        bail!(
            "{earlier} is from before a cluster rebuild or a forced promotion, and may have writes that {last} lacks; give the path of the one to restore"
        )
    };
    let [(one, one_date), (other, other_date)] =
        [other, latest].map(|it| (backup_dir.backup_dir(it.number), date(CheckpointId(it.label.checkpoint).made())));
    bail!(
        "{one} of {one_date} and {other} of {other_date} are the latest backups of two different volumes with the same name; give the path of the one to restore"
    )
}

/// If the last of `backups` was taken from a snapshot, the number of one with newer data. A date in the future does not count.
pub(super) fn newer_than_last_snapshot(backup_dir: &BackupDirectory, backups: &[ListedBackup]) -> Option<u32> {
    let (last, made) = (backups.last()?, |it: &ListedBackup| CheckpointId(it.label.checkpoint).made());
    any_header(backup_dir, last.number)?.description?.snapshot?;
    let later = made(last) + 1..clock::time_of_day().as_secs() + CLOCK_SKEW_SECONDS;
    backups.iter().rfind(|it| later.contains(&made(it))).map(|it| it.number)
}

pub(super) fn any_header(backup_dir: &BackupDirectory, number: u32) -> Option<Header> {
    let read = |volume| backup_dir.header(number, volume).ok();
    read(0).or_else(|| backup_dir.volumes(number).ok()?.into_iter().find_map(read))
}
