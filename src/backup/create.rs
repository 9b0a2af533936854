//! Takes one backup. It creates a checkpoint and copies from its exports the data that changed since the last
//! backup.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::fcntl::{Flock, FlockArg};

use super::inventory::{Inventory, ListedBackup};
use super::origin::Origin;
use super::pipeline::Pipeline;
use super::qcow2::{CLUSTER_BYTES, ImageLabel, Writer};
use super::retention::{Retention, remove_partial};
use super::{BackupDirectory, Daemon, Job, Output, file_name};
use crate::client::admin::run_manager_command;
use crate::client::nbd::{Connection, ExportAddress};
use crate::control::causes::Causes;
use crate::control::checkpoint::CheckpointStatus;
use crate::control::identity::{self, DataIdentity};
use crate::control::status::ResourceStatus;
use crate::control::{Request, Response, Verb};
use crate::model::ids::CheckpointId;
use crate::model::state::{DiskState, Role};
use crate::nbd::client::{ClientError, extents};

/// The size of one read. `READS_IN_FLIGHT_MAX` of them are in flight, so that the daemon reads while this process writes.
const READ_BYTES: u64 = 16 * CLUSTER_BYTES;
const READS_IN_FLIGHT_MAX: usize = 4;
/// The range that one block status request covers.
const QUERY_BYTES: u64 = 1 << 31;

/// Takes a backup from the node of `daemon`. It blocks for as long as the directory does.
pub(crate) fn take(daemon: &Daemon, job: &Job, report: &dyn Fn(Output)) -> Result<()> {
    let status = daemon.status(&job.resource)?;
    match reason_to_use_peer(&status) {
        Some(why) if job.if_preferred => {
            report(Output::Summary(format!("{}: skipping the backup on this node: {why}", status.name)));
            return Ok(());
        }
        Some(why) => report(Output::Note(format!("{}: {why}", status.name))),
        None => {}
    }
    let (name, is_current) = (&status.name, status.volumes.iter().all(|volume| volume.disk == DiskState::UpToDate));
    let identity = fetch_identity(daemon, name)?;
    let is_multi_copy = identity.is_multi_copy.unwrap_or_else(|| Causes::of_released(&status).is_multi_copy);
    ensure!(
        is_current || !is_multi_copy,
        "this node has no UpToDate copy of {name}; run the backup on a node that `shimai status` lists as up to date"
    );
    let backup_dir = BackupDirectory(job.directory.join(&status.name));
    let _lock = lock(&backup_dir).with_context(|| backup_dir.0.display().to_string())?;
    let run = Run { daemon, report, keep: job.keep, identity, status, backup_dir };
    let checkpoint = run.take_backup(job.is_full)?;
    if let Some(keep) = job.keep {
        run.apply_retention(keep, checkpoint)?;
    }
    Ok(())
}

/// One run of `backup`, which has locked the directory.
struct Run<'a> {
    daemon: &'a Daemon,
    report: &'a dyn Fn(Output),
    keep: Option<u32>,
    status: ResourceStatus,
    identity: DataIdentity,
    backup_dir: BackupDirectory,
}

impl Run<'_> {
    /// Writes the next backup, and returns its checkpoint.
    fn take_backup(&self, is_full: bool) -> Result<CheckpointId> {
        let Self { daemon, status, identity, backup_dir, .. } = self;
        let number = backup_dir.last_number()? + 1;
        let known = self.checkpoints(Verb::CheckpointList, None)?;
        let known: Vec<_> = known.iter().filter_map(|it| CheckpointId::parse(&it.name)).collect();
        let previous = Inventory::read(backup_dir)?.owned_by(identity, &known).pop();
        let last = previous.as_ref().map(|it| CheckpointId(it.label.checkpoint));
        let can_continue = number > 1
            && self
                .can_continue_chain(number - 1, previous.as_ref(), &known)
                .inspect_err(|why| {
                    (self.report)(Output::Note(format!("{}: taking a full backup: {why:#}", status.name)))
                })
                .unwrap_or(false);
        let parent = last.filter(|_| can_continue && !is_full);
        let started = backup_dir.0.join("last-begun");
        if let Some(killed) =
            fs::read_to_string(&started).ok().filter(|name| last.is_some() && CheckpointId::parse(name) != last)
        {
            // The checkpoint may already have been deleted.
            let _ = daemon.send(self.request(Verb::CheckpointForget, Some(killed)));
        }
        let since = parent.map(|id| id.to_string());

        let created =
            self.checkpoints(Verb::CheckpointCreate, since)?.pop().context("the checkpoint no longer exists")?;
        let checkpoint = CheckpointId::parse(&created.name).context("the checkpoint has an invalid name")?;
        let origin = Origin::new(previous.map_or(checkpoint.0, |it| it.origin.series), identity);
        let recorded = open_private(&started).and_then(|mut file| file.write_all(created.name.as_bytes()));
        let written = recorded.with_context(|| started.display().to_string()).and_then(|()| {
            let is_replaced = origin.contradicts(&Origin::new(0, &fetch_identity(daemon, &status.name)?));
            ensure!(!is_replaced, "the volume {} was deleted in the meantime", status.name);
            write(self, &created, (checkpoint, parent), &origin, number)
        });
        let written = written.map_err(|error| match why_images_ended(status, &created) {
            Some(cause) => anyhow!("no backup was made: {cause}"),
            None => error,
        });
        let obsolete = if written.is_ok() { last } else { Some(checkpoint) };
        let forget = obsolete.map(|id| (Verb::CheckpointForget, id.to_string()));
        for (verb, name) in [(Verb::CheckpointRelease, created.name)].into_iter().chain(forget) {
            // Ignore errors: the exports time out, and the oldest checkpoints are dropped to make room.
            let _ = daemon.send(self.request(verb, Some(name)));
        }
        let kind = if parent.is_some() { "incremental" } else { "full" };
        (self.report)(Output::Summary(format!(
            "{}: {kind}, {} KiB read",
            backup_dir.backup_dir(number).display(),
            written? >> 10
        )));
        Ok(checkpoint)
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
            chains.iter().map(|(volume, _)| *volume).eq(self.status.volumes.iter().map(|it| it.number)),
            "the previous backup has different volumes"
        );
        ensure!(
            previous.is_some_and(|it| it.number == number),
            "the previous backup may be of another volume with the same name"
        );
        let chain = &chains[0].1;
        let id = CheckpointId(chain[0].1.label.checkpoint);
        ensure!(known.contains(&id), "this node does not know what has changed since checkpoint {id}");
        // A chain can only be deleted whole, so it must end.
        Ok(self.keep.is_none_or(|keep| chain.len() < keep as usize))
    }

    /// Deletes old backups after the one with this checkpoint was written. Fails if it finds a damaged one.
    fn apply_retention(&self, keep: u32, checkpoint: CheckpointId) -> Result<()> {
        let (name, mut retention) = (&self.status.name, Retention::new(&self.backup_dir, keep));
        if !self.delete_old_backups(&mut retention, checkpoint)? {
            (self.report)(Output::Note(format!("{name}: taking a full backup, because the newest chain is damaged")));
            let is_intact = self.delete_old_backups(&mut retention, self.take_backup(true)?)?;
            ensure!(
                is_intact,
                "the new backup cannot be read back; check the storage of {}",
                self.backup_dir.0.display()
            );
        }
        if let Some(cause) = retention.damaged.values().next() {
            bail!(
                "the backup is complete, but an earlier one is damaged; check the storage, and delete that backup: {cause:#}"
            );
        }
        Ok(())
    }

    /// Returns false if the backup with this checkpoint has turned out not to be restorable.
    fn delete_old_backups(&self, retention: &mut Retention<'_>, checkpoint: CheckpointId) -> Result<bool> {
        let (name, inventory) = (&self.status.name, Inventory::read(&self.backup_dir)?);
        let own = inventory.owned_by(&self.identity, &[checkpoint]);
        let deleted =
            retention.delete_old_backups(&own).context("the backup is complete, but old ones were not deleted")?;
        if deleted > 0 {
            (self.report)(Output::Summary(format!("{name}: old backups deleted: {deleted}")));
        }
        let mut others = inventory.numbers;
        others.retain(|number| own.binary_search_by_key(number, |it| it.number).is_err());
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

/// Opens a file for writing without truncating it or following a link. Only its owner can read a new one.
fn open_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).custom_flags(libc::O_NOFOLLOW).open(path)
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

fn lock(backup_dir: &BackupDirectory) -> Result<Flock<File>> {
    DirBuilder::new().recursive(true).mode(0o700).create(&backup_dir.0)?;
    let lock = Flock::lock(open_private(&backup_dir.0.join("lock"))?, FlockArg::LockExclusiveNonblock);
    lock.map_err(|(_, errno)| anyhow!("another backup is being written to this directory ({errno})"))
}

/// Writes backup `number` atomically, with all volumes or none. Returns the number of bytes read.
fn write(
    Run { status, backup_dir, report, .. }: &Run<'_>,
    created: &CheckpointStatus,
    (CheckpointId(checkpoint), parent): (CheckpointId, Option<CheckpointId>),
    origin: &Origin,
    number: u32,
) -> Result<u64> {
    ensure!(
        created.images.len() == status.volumes.len(),
        "the checkpoint's exports have already closed; see shimaid's log"
    );
    let context = parent.map_or("base:allocation".into(), |id| format!("qemu:dirty-bitmap:{id}"));
    let partial = backup_dir.partial_dir();
    // Remove the remains of a backup that was killed.
    remove_partial(backup_dir).with_context(|| partial.display().to_string())?;
    DirBuilder::new().mode(0o700).create(&partial).with_context(|| partial.display().to_string())?;
    let write_volume = |(volume, uri): (u16, &String)| {
        let mut pipeline = Pipeline::new(Connection::open_with_context(&uri.parse()?, &context)?, *report);
        let label = ImageLabel {
            bytes: pipeline.connection.bytes,
            checkpoint,
            parent: parent.map(|id| id.0),
            volumes: created.images.len() as u64,
        };
        let path = partial.join(file_name(volume));
        let name = || path.display().to_string();
        let mut writer = Writer::new(open_private(&path).with_context(name)?, label);
        writer.origin = Some(origin.clone());
        // An incremental backup copies dirty extents. A full one copies extents not known to be zero.
        let is_wanted = |flags| if parent.is_some() { flags & 1 != 0 } else { flags & 2 == 0 };
        let bytes = copy(&mut pipeline, &mut writer, is_wanted).with_context(name)?;
        let backing = parent
            .map(|_| BackupDirectory("..".into()).backup_dir(number - 1).join(file_name(volume)).display().to_string());
        writer.finish(backing.as_deref()).with_context(name)?.sync_all().with_context(name)?;
        Ok(bytes)
    };
    let bytes: Result<u64> = status.volumes.iter().map(|it| it.number).zip(&created.images).map(write_volume).sum();
    let bytes = bytes.inspect_err(|_| drop(remove_partial(backup_dir))).context("no backup was made")?;
    File::open(&partial)?.sync_all()?;
    fs::rename(&partial, backup_dir.backup_dir(number))?;
    [".", ".."].iter().try_for_each(|dir| File::open(backup_dir.0.join(dir))?.sync_all())?;
    Ok(bytes)
}

fn copy(pipeline: &mut Pipeline<'_>, writer: &mut Writer<File>, is_wanted: impl Fn(u32) -> bool) -> Result<u64> {
    let (size, mut at, mut covered, mut copied) = (pipeline.connection.bytes, 0, 0, 0);
    while at < size {
        pipeline.submit(|client, cookie, out| client.block_status(cookie, at, QUERY_BYTES.min(size - at) as u32, out));
        let (batch_start, mut reads) = (at, Vec::<Range<u64>>::new());
        for extent in extents(pipeline.next_reply()?) {
            let start = (at - at % CLUSTER_BYTES).max(covered);
            at += extent.bytes;
            if is_wanted(extent.flags) {
                covered = at.next_multiple_of(CLUSTER_BYTES).min(size);
                reads.extend(
                    (start..covered).step_by(READ_BYTES as usize).map(|from| from..covered.min(from + READ_BYTES)),
                );
            }
        }
        ensure!(at > batch_start, "the server returned no block status for byte {at}");
        let mut unrequested = reads.iter();
        for (turn, read) in reads.iter().enumerate() {
            for next in unrequested.by_ref().take(if turn == 0 { READS_IN_FLIGHT_MAX } else { 1 }) {
                pipeline
                    .submit(|client, cookie, out| client.read(cookie, next.start, (next.end - next.start) as u32, out));
            }
            for (number, cluster) in
                (read.start / CLUSTER_BYTES..).zip(pipeline.next_reply()?.chunks(CLUSTER_BYTES as usize))
            {
                writer.put(number, cluster)?;
            }
            copied += read.end - read.start;
            pipeline.show_progress(read.end);
        }
    }
    Ok(copied)
}
