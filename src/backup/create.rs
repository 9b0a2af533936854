//! Takes one backup. It creates a checkpoint and copies from its exports the data that changed since the last
//! backup.

use std::collections::BTreeSet;
use std::io::{self, Read};

use anyhow::{Context, Result, anyhow, bail, ensure};
use shimai_client::admin::run_manager_command;
use shimai_client::nbd::{Connection, ExportAddress};
use shimai_control::backup_record::{BackupSummary, Step};
use shimai_control::causes::Causes;
use shimai_control::checkpoint::CheckpointStatus;
use shimai_control::identity::{self, DataIdentity, Freshness};
use shimai_control::status::ResourceStatus;
use shimai_control::{Request, Response, Verb};
use shimai_model::destruction::Reading;
use shimai_model::ids::CheckpointId;
use shimai_model::state::{DiskState, Role};
use shimai_nbd::client::ClientError;

use super::directory::BackupDirectory;
use super::encryption::check_recipients;
use super::image::NewImage;
use super::inventory::{Inventory, ListedBackup, any_header, newer_than_last_snapshot};
use super::origin::Origin;
use super::pipeline::Pipeline;
use super::qcow2::ImageLabel;
use super::retention::Retention;
use super::store::{PLAIN, directory_name, file_path};
use super::watchdog::OpenCheckpoint;
use super::{CopyIsBehind, Daemon, Job, Location, Output, flush, mount_check};

/// The file that names the checkpoint of the last attempt, which a killed backup has not deleted.
const LAST_BEGUN: &str = "last-begun";

/// Takes a backup from the node of `daemon`. It blocks for as long as the directory does.
pub(super) fn take(daemon: &Daemon, job: &Job, open: &OpenCheckpoint, report: &dyn Fn(Output)) -> Result<()> {
    let location = Location::parse(&job.directory)?;
    if job.is_trial {
        mount_check::check(daemon, &location)?;
        return BackupDirectory::open(location)?.numbers().map(drop);
    }
    let recipients = Vec::from_iter(BTreeSet::from_iter(job.recipients.clone()));
    check_recipients(&recipients)?;
    let status = daemon.status(&job.resource)?;
    match reason_to_use_peer(&status) {
        Some(why) if job.if_preferred => {
            report(Output::Summary(format!("{}: skipping the backup on this node: {why}", status.name)));
            return Ok(());
        }
        Some(why) if matches!(&status.peers[..], [peer] if !peer.is_connected()) => {
            report(Output::Note(format!("{}: {why}", status.name)))
        }
        _ => {}
    }
    let (name, is_current) = (&status.name, status.volumes.iter().all(|volume| volume.disk == DiskState::UpToDate));
    let mut identity = fetch_identity(daemon, name)?;
    let is_multi_copy = identity.is_multi_copy.unwrap_or_else(|| Causes::of_released(&status).is_multi_copy);
    ensure!(
        is_current || !is_multi_copy || job.snapshot.is_some(),
        "this node has no UpToDate copy of {name}; run the backup on a node that `shimai status` lists as up to date"
    );
    let freshness = if job.snapshot.is_none() { identity.freshness } else { Freshness::Current };
    ensure!(freshness != Freshness::Behind, CopyIsBehind { name: name.clone() });
    identity.description.name.clone_from(name);
    identity.description.snapshot.clone_from(&job.snapshot);
    let _mounted = mount_check::check(daemon, &location.join(name))?;
    let mut backup_dir = BackupDirectory::open(location.join(name))?;
    backup_dir.store.lock(report).context(location.join(name))?;
    let run = Run { daemon, report, job, open, recipients, identity, status, backup_dir };
    let checkpoint = run.take_backup(job.is_full)?;
    if freshness == Freshness::Unconfirmed {
        report(Output::Summary(format!(
            "{}: the backup may lack the latest writes, and no old backup is deleted, because this node has no quorum",
            job.resource
        )));
    } else if let Some(keep) = job.keep {
        run.apply_retention(keep, checkpoint)?;
    }
    Ok(())
}

/// One run of `backup`, which has locked the directory.
struct Run<'a> {
    daemon: &'a Daemon,
    report: &'a dyn Fn(Output),
    job: &'a Job,
    open: &'a OpenCheckpoint,
    recipients: Vec<String>,
    status: ResourceStatus,
    identity: DataIdentity,
    backup_dir: BackupDirectory,
}

impl Run<'_> {
    /// Writes the next backup, and returns its checkpoint.
    fn take_backup(&self, is_full: bool) -> Result<CheckpointId> {
        let Self { daemon, status, identity, backup_dir, .. } = self;
        let inventory = Inventory::read(backup_dir)?;
        let number = inventory.numbers.last().map_or(1, |last| last + 1);
        let known = self.checkpoints(Verb::CheckpointList, None)?;
        let known: Vec<_> = known.iter().filter_map(|it| CheckpointId::parse(&it.name)).collect();
        let (mut own, earlier) = inventory.by_history(identity, &known);
        let previous = own.pop();
        if !earlier.is_empty() {
            let (name, numbers) = (&status.name, format_ranges(&Vec::from_iter(earlier.iter().map(|it| it.number))));
            (self.report)(Output::Summary(format!(
                "{name}: these backups stay, because they may have writes that a cluster rebuild or a forced promotion gave up: {numbers}"
            )));
        }
        let was_encrypted = || {
            previous.as_ref().or(earlier.last()).and_then(|it| any_header(backup_dir, it.number)?.encryption).is_some()
        };
        ensure!(
            is_full || !self.recipients.is_empty() || !was_encrypted(),
            "the previous backup is encrypted; add --encrypt-to, or add --full to continue without encryption"
        );
        if let Some(snapshot) = &identity.description.snapshot {
            return self.copy_snapshot(snapshot, previous.as_ref(), number);
        }
        let last = previous.as_ref().map(|it| CheckpointId(it.label.checkpoint));
        let can_continue = number > 1
            && earlier.last().is_none_or(|it| it.number != number - 1)
            && self
                .can_continue_chain(number - 1, previous.as_ref(), &known)
                .inspect_err(|why| {
                    (self.report)(Output::Note(format!("{}: taking a full backup: {why:#}", status.name)))
                })
                .unwrap_or(false);
        let parent = last.filter(|_| can_continue && !is_full);
        let started = backup_dir.store.open(LAST_BEGUN).and_then(|file| io::read_to_string(file.take(64)));
        if let Some(killed) = started.ok().filter(|name| last.is_some() && CheckpointId::parse(name) != last) {
            // The checkpoint may already have been deleted.
            let _ = daemon.send(self.request(Verb::CheckpointForget, Some(killed)));
        }
        let since = parent.map(|id| id.to_string());

        let created = match flush::create_checkpoint(daemon, self.job, since.clone(), self.report)? {
            Some(created) => created,
            None => {
                self.checkpoints(Verb::CheckpointCreate, since)?.pop().context("the checkpoint no longer exists")?
            }
        };
        self.open.replace(Some(created.name.clone()));
        let checkpoint = CheckpointId::parse(&created.name).context("the checkpoint has an invalid name")?;
        let origin = Origin::new(previous.map_or(checkpoint.0, |it| it.origin.series), identity);
        let recorded = backup_dir.store.write_note(LAST_BEGUN, &created.name);
        let written = recorded.context(backup_dir.location.join(LAST_BEGUN)).and_then(|()| {
            let current = fetch_identity(daemon, &status.name)?;
            ensure!(current.freshness != Freshness::Behind, CopyIsBehind { name: status.name.clone() });
            ensure!(
                !origin.contradicts(&Origin::new(0, &current)),
                "the volume {} was deleted in the meantime",
                status.name
            );
            ensure!(
                current.description.history == identity.description.history,
                "{} was promoted by force in the meantime; run the backup again",
                status.name
            );
            ensure!(
                !identity.is_being_restored && !current.is_being_restored,
                "cannot back up {0}, because a restore of it has not finished; see `shimai why {0}`",
                status.name
            );
            ensure!(
                created.images.len() == status.volumes.len(),
                "the checkpoint's exports have already closed; see shimaid's log"
            );
            let exports = created.images.iter().map(|uri| uri.parse()).collect::<Result<Vec<_>>>()?;
            self.write(&exports, (checkpoint, parent), &origin, number)
        });
        let written = written.map_err(|error| match why_images_ended(status, &created) {
            Some(cause) => anyhow!("no backup was made: {cause}"),
            None => error,
        });
        self.open.replace(None);
        let obsolete = if written.is_ok() { last } else { Some(checkpoint) };
        let forget = obsolete.map(|id| (Verb::CheckpointForget, id.to_string()));
        for (verb, name) in [(Verb::CheckpointRelease, created.name)].into_iter().chain(forget) {
            // Ignore errors: the exports time out, and the oldest checkpoints are dropped to make room.
            let _ = daemon.send(self.request(verb, Some(name)));
        }
        let kind = if parent.is_some() { "incremental" } else { "full" };
        self.announce(number, checkpoint, kind, written?);
        Ok(checkpoint)
    }

    /// Writes a snapshot as a full backup. The changes since a snapshot are not tracked, so no chain continues from it.
    fn copy_snapshot(&self, snapshot: &str, previous: Option<&ListedBackup>, number: u32) -> Result<CheckpointId> {
        let name = &self.status.name;
        let checkpoint = CheckpointId(*self.identity.snapshots.get(snapshot).with_context(|| {
            format!("this node does not have the snapshot {name}@{snapshot}; see `shimai snapshot list {name}`")
        })?);
        let uri = self.status.volumes.first().and_then(|volume| volume.nbd.first()).context("it is not exported")?;
        let export = ExportAddress { export: format!("{name}@{snapshot}"), ..uri.parse()? };
        let origin = Origin::new(previous.map_or(checkpoint.0, |it| it.origin.series), &self.identity);
        self.announce(number, checkpoint, "full", self.write(&[export], (checkpoint, None), &origin, number)?);
        Ok(checkpoint)
    }

    /// Writes backup `number` with all volumes or none. Returns the number of bytes read.
    fn write(
        &self,
        exports: &[ExportAddress],
        (CheckpointId(checkpoint), parent): (CheckpointId, Option<CheckpointId>),
        origin: &Origin,
        number: u32,
    ) -> Result<u64> {
        let context = parent.map_or("base:allocation".into(), |id| format!("qemu:dirty-bitmap:{id}"));
        let (place, mut backup) =
            (self.backup_dir.backup_dir(number), self.backup_dir.store.begin(&directory_name(number))?);
        let write_volume = |(volume, export)| {
            let mut pipeline = Pipeline::new(Connection::open_with_context(export, &context)?, self.report);
            let (bytes, volumes) = (pipeline.connection.bytes, exports.len() as u64);
            let image = NewImage {
                volume,
                label: ImageLabel { bytes, checkpoint, parent: parent.map(|id| id.0), volumes },
                origin,
                description: &self.identity.description,
                backing: parent.map(|_| format!("../{}", file_path(number - 1, volume, PLAIN))),
                recipients: &self.recipients,
            };
            image.write(&mut pipeline, &mut *backup).with_context(|| place.clone())
        };
        let bytes: Result<u64> = self.status.volumes.iter().map(|it| it.number).zip(exports).map(write_volume).sum();
        let bytes = bytes.context("no backup was made")?;
        backup.commit().context(place).map(|()| bytes)
    }

    /// Reports a new backup to the operator and to the cluster.
    fn announce(&self, number: u32, CheckpointId(checkpoint): CheckpointId, kind: &str, bytes: u64) {
        let (place, volume_id) = (self.backup_dir.backup_dir(number), self.identity.volume_id);
        (self.report)(Output::Summary(format!("{}: {kind}, {} KiB read", place, bytes >> 10)));
        let taken =
            BackupSummary { location: place.absolute().to_string(), checkpoint, volume_id, ..BackupSummary::default() };
        if volume_id.is_some()
            && let Err(error) = self.daemon.step(&self.status.name, &Step::Taken(taken))
        {
            (self.report)(Output::Note(format!(
                "the backup is complete, but the cluster has not recorded it: {error}"
            )));
        }
    }

    fn request(&self, verb: Verb, checkpoint: Option<String>) -> Request {
        let mut request = Request::new(verb, Some(&self.status.name));
        request.options.checkpoint = checkpoint;
        request
    }

    /// Sends a request whose reply lists checkpoints.
    fn checkpoints(&self, verb: Verb, since: Option<String>) -> Result<Vec<CheckpointStatus>> {
        let mut request = self.request(verb, since);
        request.options.json = true;
        let text = |line| if let Response::Text(text) = line { Some(text) } else { None };
        Ok(serde_json::from_str(&self.daemon.send(request)?.into_iter().filter_map(text).collect::<String>())?)
    }

    /// Whether `--keep` allows another backup in the chain that ends with backup `number`. Fails if an incremental
    /// backup cannot be based on it. `previous` is the newest backup of this resource.
    fn can_continue_chain(&self, number: u32, previous: Option<&ListedBackup>, known: &[CheckpointId]) -> Result<bool> {
        let chains = self.backup_dir.chains(number)?;
        ensure!(
            chains.iter().map(|chain| chain.volume).eq(self.status.volumes.iter().map(|it| it.number)),
            "the previous backup has different volumes"
        );
        ensure!(
            previous.is_some_and(|it| it.number == number),
            "the previous backup may be of another volume with the same name"
        );
        let chain = &chains[0];
        ensure!(chain.header.recipients() == self.recipients, "the previous backup was not encrypted to the same keys");
        let id = CheckpointId(chain.header.label.checkpoint);
        ensure!(known.contains(&id), "this node does not know what has changed since checkpoint {id}");
        // A chain can only be deleted whole, so it must end.
        Ok(self.job.keep.is_none_or(|keep| number - chain.start + 1 < keep))
    }

    /// Deletes old backups after the one with this checkpoint was written. Fails if it finds a damaged one.
    fn apply_retention(&self, keep: u32, checkpoint: CheckpointId) -> Result<()> {
        let (name, mut retention) = (&self.status.name, Retention::new(&self.backup_dir, keep));
        if !self.delete_old_backups(&mut retention, checkpoint)? {
            (self.report)(Output::Note(format!(
                "{name}: taking a full backup, because the newest chain is damaged or unreadable"
            )));
            let is_intact = self.delete_old_backups(&mut retention, self.take_backup(true)?)?;
            ensure!(is_intact, "the new backup cannot be read back; check the storage of {}", self.backup_dir.location);
        }
        match retention.failed.values().next() {
            Some((Reading::Damaged, cause)) => bail!(
                "the backup is complete, but an earlier one is damaged; check the storage, and delete that backup: {cause:#}"
            ),
            Some((_, cause)) => {
                bail!("the backup is complete, but an earlier one could not be read; check the storage: {cause:#}")
            }
            None => Ok(()),
        }
    }

    /// Returns false if the backup with this checkpoint has turned out not to be restorable.
    fn delete_old_backups(&self, retention: &mut Retention<'_>, checkpoint: CheckpointId) -> Result<bool> {
        let (name, inventory) = (&self.status.name, Inventory::read(&self.backup_dir)?);
        let (own, earlier) = inventory.by_history(&self.identity, &[checkpoint]);
        if let Some(newer) = newer_than_last_snapshot(&self.backup_dir, &own).map(directory_name) {
            (self.report)(Output::Summary(format!(
                "{name}: --keep deletes nothing, because {newer} has newer data than this snapshot"
            )));
            return Ok(true);
        }
        let deleted =
            retention.delete_old_backups(&own).context("the backup is complete, but old ones were not deleted")?;
        if deleted > 0 {
            (self.report)(Output::Summary(format!("{name}: old backups deleted: {deleted}")));
        }
        let mut others = inventory.numbers;
        others.retain(|number| {
            [&own, &earlier].iter().all(|known| known.binary_search_by_key(number, |it| it.number).is_err())
        });
        if !others.is_empty() {
            let numbers = format_ranges(&others);
            (self.report)(Output::Summary(format!(
                "{name}: --keep does not delete these backups, which are unreadable or may be of another volume: {numbers}"
            )));
        }
        Ok(own.last().is_some_and(|it| it.label.checkpoint == checkpoint.0 && retention.is_restorable(it)))
    }
}

/// Formats sorted backup numbers, such as `000001-000004,000007`.
fn format_ranges(numbers: &[u32]) -> String {
    let ranges = numbers.chunk_by(|one, next| one + 1 == *next).map(|range| match range {
        [first, .., last] => format!("{first:06}-{last:06}"),
        _ => format!("{:06}", range[0]),
    });
    ranges.collect::<Vec<_>>().join(",")
}

fn fetch_identity(daemon: &Daemon, resource: &str) -> Result<DataIdentity> {
    match run_manager_command(&daemon.socket, [identity::COMMAND, resource], Some(daemon.timeout))? {
        Ok(json) => serde_json::from_str(&json).context("cannot decode shimaid's reply"),
        // A daemon before 0.3.0 refuses the request. Only checkpoints then show which backups are this resource's.
        Err(_) => Ok(DataIdentity::default()),
    }
}

/// Why the daemon has ended the images of a checkpoint, if it has. It then refuses to open them, with the reason.
fn why_images_ended(status: &ResourceStatus, created: &CheckpointStatus) -> Option<String> {
    let volume = status.volumes.first()?;
    let export = format!("{}/{}/{}", status.name, volume.number, created.name);
    let address = ExportAddress { export, ..volume.nbd.first()?.parse().ok()? };
    match Connection::open(&address).map(Connection::close).err()?.downcast().ok()? {
        ClientError::Refused { message, .. } => Some(message),
        _ => None,
    }
}

/// With more than two hosts, the Primary takes the backup, or the first current copy if the Primary has none.
fn reason_to_use_other_copy(status: &ResourceStatus) -> Option<String> {
    let is_current = status.volumes.iter().all(|it| it.disk == DiskState::UpToDate);
    let connected = || status.peers.iter().filter(|peer| peer.is_connected());
    let current = || connected().filter(|peer| peer.volumes.iter().all(|it| it.peer_disk == DiskState::UpToDate));
    if status.role == Role::Primary && is_current {
        return None;
    }
    let has_primary = status.role == Role::Primary || connected().any(|peer| peer.role == Role::Primary);
    if !has_primary || current().any(|peer| peer.role == Role::Primary) {
        return Some("with more than two hosts, the Primary takes the backup".to_owned());
    }
    let first =
        current().filter(|peer| !is_current || peer.node_id < status.node_id).min_by_key(|peer| peer.node_id)?;
    Some(format!("{} is {} and UpToDate, so it takes the backup", first.name, first.role))
}

/// Returns the reason why the peer should take the backup instead, if there is one. If two nodes are connected and at
/// least one is UpToDate, exactly one of them gets `None`.
fn reason_to_use_peer(status: &ResourceStatus) -> Option<String> {
    if status.peers.len() > 1 {
        return reason_to_use_other_copy(status);
    }
    let peer = status.peers.first()?;
    let is_peer_usable = peer.is_connected() && peer.volumes.iter().all(|it| it.peer_disk == DiskState::UpToDate);
    let is_local_usable = status.volumes.iter().all(|it| it.disk == DiskState::UpToDate);
    let comes_first = (peer.role == Role::Primary, peer.node_id) < (status.role == Role::Primary, status.node_id);
    if !peer.is_connected() && status.role != Role::Primary {
        return Some(format!("{} is not connected, and may have newer data", peer.name));
    }
    (is_peer_usable && (comes_first || !is_local_usable))
        .then(|| format!("{} is {} and UpToDate, so it takes the backup", peer.name, peer.role))
}
