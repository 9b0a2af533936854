//! Decides the number and the parent of the next backup, and writes it. Not here: the daemon and its checkpoints.
//!
//! Writers to a bucket have no lock, so two can finish the same number. That matters only if one of them writes a full backup,
//! because its `--keep` may delete the chain that the other continues. Each side lists the bucket after its own manifest is stored,
//! so at least one sees the other: either the retention keeps the chain, or the incremental backup fails.

use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow, ensure};
use shimai_control::identity::{DataIdentity, Description};
use shimai_io::date::date;
use shimai_io::{clock, random::random_u64};
use shimai_model::ids::CheckpointId;
use shimai_model::warning;

use super::directory::BackupDirectory;
use super::failure::Failure;
use super::image::{NewImage, Source};
use super::inventory::{Inventory, ListedBackup, format_ranges};
use super::names::{BackupId, ENCRYPTED, FileKind, PLAIN, Tag};
use super::origin::Origin;
use super::qcow2::ImageLabel;
use super::requests::{Registrations, RestoredFrom};
use super::room::SharedRoom;
use super::store::{Attempt, ChainLimits, Expiry};
use super::{Output, manifest};

const DAY_SECONDS: u64 = 24 * 3600;

/// The largest object of Cloudflare R2: 5 GiB less than 5 TiB. An image is one object, and no server announces its limit.
const OBJECT_BYTES_MAX: u64 = (5 << 40) - (5 << 30);

/// A resource, and the place and the options of its backups.
pub(super) struct Destination<'a> {
    pub(super) directory: &'a BackupDirectory,
    pub(super) identity: &'a DataIdentity,
    pub(super) volumes: Vec<u16>,
    /// The public keys, sorted.
    pub(super) recipients: Vec<String>,
    pub(super) keep: Option<u32>,
    /// Whether `keep` still applies. The retention asks after its verification, which may take hours.
    pub(super) may_delete: &'a dyn Fn() -> bool,
    /// `None` unless the cluster log registers the checkpoints by series.
    pub(super) registrations: Option<Registrations>,
    pub(super) restored_from: Option<RestoredFrom>,
    /// Records the series and the checkpoint of a backup in the cluster log, and returns whether that is confirmed.
    pub(super) register: &'a dyn Fn(u64, CheckpointId) -> bool,
    /// The thin pools that are on the file system of the directory.
    pub(super) shared_room: Option<SharedRoom<'a>>,
    pub(super) report: &'a dyn Fn(Output),
}

/// A backup whose number and parent are decided.
pub(super) struct NextBackup<'a> {
    to: &'a Destination<'a>,
    inventory: Inventory,
    number: u32,
    /// The newest backup of this resource.
    previous: Option<ListedBackup>,
    is_incremental: bool,
    history: Option<String>,
    begins_history: bool,
}

/// A backup that is complete.
pub(super) struct Written {
    pub(super) id: BackupId,
    pub(super) checkpoint: CheckpointId,
    pub(super) bytes_read: u64,
}

impl<'a> NextBackup<'a> {
    /// `known` has the checkpoints since which this node tracks the changes.
    pub(super) fn plan(to: &'a Destination<'a>, known: &[CheckpointId], is_full: bool) -> Result<Self> {
        let name = &to.identity.description.name;
        let mut inventory = Inventory::read(to.directory)?;
        if !is_full {
            inventory.check_requests_from(inventory.last_full_number()).context(
                "no backup was made, because an earlier one could not be read; repeat the command, or add --full",
            )?;
        }
        let contents = &inventory.contents;
        if let Err(error) = to.directory.store.clean_up(contents) {
            (to.report)(Output::Note(format!("cannot clean up the uploads of earlier backups: {error}")));
        }
        let last = if to.directory.is_bucket() { contents.finished().next_back() } else { contents.all().next_back() };
        let history = inventory.next_history(to.identity, to.registrations.as_ref(), known);
        let (mut own, earlier) = inventory.split_by_history(to.identity, known, history.as_deref());
        let previous = own.pop();
        if !earlier.is_empty() {
            let numbers = format_ranges(earlier.iter().map(|it| it.id));
            (to.report)(Output::Summary(format!(
                "{name}: these backups stay, because they may have writes that a cluster rebuild, a forced promotion or a revert of the nodes gave up: {numbers}"
            )));
        }
        let begins_history = previous.is_none() && !earlier.is_empty();
        let mut next = Self {
            to,
            inventory,
            number: last.map_or(1, |it| it.number + 1),
            previous,
            is_incremental: false,
            history,
            begins_history,
        };
        // Only a snapshot with a checkpoint can be compared with another backup.
        let is_tracked = |snapshot| {
            let own = to.identity.snapshots.get(snapshot).copied().map(CheckpointId);
            own.is_some_and(|it| known.contains(&it)) && own != next.last_checkpoint()
        };
        let may_continue = !is_full && to.identity.description.snapshot.as_ref().is_none_or(is_tracked);
        if let Some(last) = last.filter(|last| may_continue && earlier.last().is_none_or(|it| it.id != *last)) {
            match next.can_continue_chain(last, known) {
                Ok(can_continue) => next.is_incremental = can_continue,
                Err(error) if Failure::of(&error) == Failure::Request => {
                    return Err(error.context("no backup was made"));
                }
                Err(why) => (to.report)(Output::Note(format!("{}: taking a full backup: {why:#}", *name))),
            }
        }
        Ok(next)
    }

    /// The checkpoint of the resource's newest backup.
    pub(super) fn last_checkpoint(&self) -> Option<CheckpointId> {
        self.previous.as_ref().map(|it| CheckpointId(it.label.checkpoint))
    }

    /// The checkpoint since which an incremental backup has the changes.
    pub(super) fn since(&self) -> Option<CheckpointId> {
        self.last_checkpoint().filter(|_| self.is_incremental)
    }

    /// Whether `--keep` allows another backup in the chain that ends with `last`. Fails if an incremental backup cannot be
    /// based on it.
    fn can_continue_chain(&self, last: BackupId, known: &[CheckpointId]) -> Result<bool> {
        let Destination { directory, volumes, recipients, keep, .. } = self.to;
        if self.inventory.contents.is_deleted(last) {
            return Ok(false);
        }
        let previous = self.previous.as_ref().filter(|it| it.id == last);
        if !previous.is_some_and(|it| it.has_checked_chain) {
            directory.chains(last)?;
        }
        let headers = directory.headers(last)?;
        ensure!(headers.iter().map(|it| &it.0).eq(volumes), "the previous backup has different volumes");
        let previous = previous.context("the previous backup may be of another volume with the same name")?;
        ensure!(headers[0].1.recipients() == recipients, "the previous backup was not encrypted to the same keys");
        let id = CheckpointId(previous.label.checkpoint);
        ensure!(known.contains(&id), "this node does not know what has changed since checkpoint {id}");
        ensure!(!previous.is_overtaken, "another full backup was written at the same time as this chain");
        let start = previous.chain_start.and_then(|it| self.inventory.get(it));
        let start = start.ok_or_else(|| anyhow!("{} has no full backup", directory.location))?;
        let length = self.number - start.id.number;
        if let Some(ChainLimits { backups, days }) = directory.store.chain_limits() {
            ensure!(length < backups, "the chain has reached max_chain_backups, which is {backups}");
            let age = clock::time_of_day().as_secs().abs_diff(CheckpointId(start.label.checkpoint).made());
            ensure!(age < u64::from(days) * DAY_SECONDS, "the chain has reached max_chain_days, which is {days}");
        }
        ensure!(
            !self.expiry(start.id)?.is_some_and(|it| it.is_half_over),
            "the chain has used half of the time after which a lifecycle rule of the bucket deletes it"
        );
        // A chain can only be deleted whole, so it must end.
        Ok(keep.is_none_or(|keep| length < keep))
    }

    fn expiry(&self, id: BackupId) -> Result<Option<Expiry>> {
        let Destination { directory, volumes, .. } = self.to;
        let path = id.path(directory.image_kind(id, volumes.first().copied().unwrap_or(0))?);
        directory.store.expiry(&path).with_context(|| directory.location.join(&path))
    }

    /// Writes all volumes or none. `open` returns the data of the volume with this index.
    pub(super) fn write<S: Source>(
        &self,
        checkpoint: CheckpointId,
        open: &dyn Fn(usize) -> Result<S>,
    ) -> Result<Written> {
        let Destination { directory, identity, volumes, recipients, .. } = self.to;
        let tag = Tag { checkpoint: checkpoint.0, random: random_u64()? as u32 };
        let id = BackupId { number: self.number, tag: directory.is_bucket().then_some(tag) };
        let place = directory.backup_dir(id);
        let parent = self.previous.as_ref().filter(|_| self.is_incremental);
        let series = self.previous.as_ref().map_or(checkpoint.0, |it| it.origin.series);
        let origin = &Origin { restored_from: self.to.restored_from.clone(), ..Origin::new(series, identity) };
        // In a log without series, the first backup after a revert would hide that from the next one if it registered and then failed.
        let may_register = !self.begins_history || self.to.registrations.is_some();
        let is_registered = may_register && (self.to.register)(origin.series, checkpoint);
        let description = &Description { history: self.history.clone(), is_registered, ..identity.description.clone() };
        let ending = if recipients.is_empty() { PLAIN } else { ENCRYPTED };
        let images = volumes.iter().map(|volume| FileKind::Volume(*volume, ending)).collect();
        let mut backup = directory.store.begin(&Attempt { id, checkpoint, parent: parent.map(|it| it.id), images })?;
        if let Some(room) = &self.to.shared_room {
            backup = room.limit(backup);
        }
        // From here on, a deletion sees this attempt. `named::deletion` relies on this check for an earlier one.
        if let Some(parent) = parent.filter(|_| identity.description.snapshot.is_some()) {
            let contents = directory.list_again()?;
            ensure!(
                contents.is_finished(parent.id) && !contents.is_deleted(parent.id),
                "the previous backup was deleted in the meantime; repeat the backup"
            );
        }
        let mut headers = BTreeMap::new();
        let mut bytes_read = 0;
        for (index, &volume) in volumes.iter().enumerate() {
            let mut source = open(index).context("no backup was made")?;
            let bytes = source.bytes();
            let volumes = volumes.len() as u64;
            if directory.is_bucket() && parent.is_none() && bytes > OBJECT_BYTES_MAX {
                (self.to.report)(Output::Summary(warning!(
                    Cost,
                    "WARNING: volume {volume} is stored as one object of up to {} GiB, and some servers refuse an object above 4.995 TiB only after its upload; check the limit of yours, or back up to a directory",
                    bytes >> 30
                )));
            }
            let image = NewImage {
                volume,
                label: ImageLabel { bytes, checkpoint: checkpoint.0, parent: self.since().map(|it| it.0), volumes },
                origin,
                description,
                backing: parent.map(|it| format!("../{}", it.id.path(FileKind::Volume(volume, PLAIN)))),
                recipients,
            };
            let (copied, header) =
                image.write(&mut source, &mut *backup).context(place.clone()).context("no backup was made")?;
            headers.insert(volume, header);
            bytes_read += copied;
        }
        backup.commit(manifest::encode(&headers, &self.inventory.index)).context(place.clone())?;
        if directory.is_bucket() {
            self.warn_of_expiry(self.confirm(id).context(place)?);
        }
        Ok(Written { id, checkpoint, bytes_read })
    }

    /// Fails unless the bucket lists the new backup with its chain, and no other writer can be deleting that. Returns its start.
    fn confirm(&self, id: BackupId) -> Result<BackupId> {
        let unknown = "the backup was uploaded, but could not be checked; repeat the backup";
        let mut inventory = Inventory::read(self.to.directory).context(unknown)?;
        let start = self.previous.as_ref().filter(|_| self.is_incremental).and_then(|it| it.chain_start).unwrap_or(id);
        inventory.check_requests_from(start.number).context(unknown)?;
        let listed = inventory.get(id).filter(|it| it.has_checked_chain);
        let has_company = inventory.contents.finished().any(|it| it != id && it.number >= id.number);
        ensure!(
            listed.is_some() || has_company,
            "the bucket does not list all files that the new backup needs; check its lifecycle rules, and repeat the backup"
        );
        // A backup that has waited for others has newer data than its number says.
        let is_misplaced =
            inventory.contents.finished().any(|it| it.number > id.number && it.tag.is_some() && it.tag < id.tag);
        ensure!(
            listed.is_some_and(|it| !it.is_overtaken) && !is_misplaced,
            "another backup has taken this number in the meantime; repeat the backup"
        );
        Ok(start)
    }

    fn warn_of_expiry(&self, start: BackupId) {
        let full = self.to.directory.backup_dir(start);
        match self.expiry(start).map(|it| it.map(|it| date(it.at))) {
            Ok(None) => {}
            Ok(Some(when)) => (self.to.report)(Output::Summary(warning!(
                Existing,
                "WARNING: this backup can be restored only until {when}, when a lifecycle rule of the bucket deletes {full}"
            ))),
            Err(error) => (self.to.report)(Output::Note(format!("cannot check when the backup expires: {error:#}"))),
        }
    }
}
