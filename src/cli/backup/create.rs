//! The `backup` command. It creates a checkpoint and copies from its exports the data that changed since the last
//! backup.

use std::fs::{self, DirBuilder, File};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;

use anyhow::{Context, Result, anyhow, ensure};
use nix::fcntl::{Flock, FlockArg};

use super::pipeline::Pipeline;
use super::qcow2::{CLUSTER_BYTES, ImageLabel, Writer};
use super::retention::{chain_length, delete_old_backups};
use super::{Backup, BackupDirectory, CheckpointCommand, CheckpointName, file_name, send_request, status};
use crate::cli::arguments::Common;
use crate::cli::nbd::{Connection, ExportAddress};
use crate::control::Response;
use crate::control::checkpoint::CheckpointStatus;
use crate::control::status::ResourceStatus;
use crate::model::ids::CheckpointId;
use crate::model::state::{DiskState, Role};
use crate::nbd::client::{ClientError, extents};

/// The size of one read. `READS_IN_FLIGHT_MAX` of them are in flight, so that the daemon reads while this process writes.
const READ_BYTES: u64 = 16 * CLUSTER_BYTES;
const READS_IN_FLIGHT_MAX: usize = 4;
/// The range that one block status request covers.
const QUERY_BYTES: u64 = 1 << 31;

pub(in crate::cli) fn backup(common: &Common, options: &Backup) -> Result<u8> {
    let status = status(common, &options.resource)?;
    match reason_to_use_peer(&status) {
        Some(why) if options.if_preferred => {
            tell!("{}: skipping the backup on this node: {why}", status.name);
            return Ok(0);
        }
        Some(why) => remark!("{}: {why}", status.name),
        None => {}
    }
    let (name, is_current) = (&status.name, status.volumes.iter().all(|volume| volume.disk == DiskState::UpToDate));
    ensure!(
        is_current || !status.shows_multi_copy_rules(),
        "this node has no UpToDate copy of {name}; run the backup on a node that `shimai status` lists as up to date"
    );
    let backup_dir = BackupDirectory(options.folder.join(&status.name));
    let _lock = lock(&backup_dir).with_context(|| backup_dir.0.display().to_string())?;
    let (number, resource) = (backup_dir.last_number()? + 1, || status.name.clone());
    let last = (number > 1).then(|| last_checkpoint(common, &status, &backup_dir, number - 1)).transpose();
    let last = last.inspect_err(|why| remark!("{}: taking a full backup: {why:#}", status.name)).unwrap_or(None);
    let keep = common.added.keep_backups;
    // A chain can only be deleted whole, so it must end.
    let is_chain_full =
        keep.is_some_and(|keep| chain_length(&backup_dir, number - 1).is_ok_and(|length| length >= keep));
    let parent = last.filter(|_| !options.full && !is_chain_full);
    let (named, started) =
        (|name: String| CheckpointName { resource: resource(), name }, backup_dir.0.join("last-begun"));
    if let Some(killed) =
        fs::read_to_string(&started).ok().filter(|name| last.is_some() && CheckpointId::parse(name) != last)
    {
        // The checkpoint may already have been deleted.
        let _ = send_request(common, CheckpointCommand::Forget(named(killed)).request());
    }
    let create = CheckpointCommand::Create { resource: resource(), since: parent.map(|id| id.to_string()), json: true };
    let created = checkpoints(common, &create)?.pop().context("the checkpoint no longer exists")?;
    let recorded = fs::write(&started, &created.name).with_context(|| started.display().to_string());
    let written = recorded.and_then(|()| write(&status, &created, parent, &backup_dir, number));
    let written = written.map_err(|error| match why_images_ended(&status, &created) {
        Some(cause) => anyhow!("no backup was made: {cause}"),
        None => error,
    });
    let obsolete = if written.is_ok() { last.map(|id| id.to_string()) } else { Some(created.name.clone()) };
    for command in [CheckpointCommand::Release(named(created.name))]
        .into_iter()
        .chain(obsolete.map(named).map(CheckpointCommand::Forget))
    {
        // Ignore errors: the exports time out, and the oldest checkpoints are dropped to make room.
        let _ = send_request(common, command.request());
    }
    let kind = if parent.is_some() { "incremental" } else { "full" };
    tell!("{}: {kind}, {} KiB read", backup_dir.backup_dir(number).display(), written? >> 10);
    if let Some(keep) = keep {
        let deleted =
            delete_old_backups(&backup_dir, keep).context("the backup is complete, but old ones were not deleted")?;
        if deleted > 0 {
            tell!("{}: old backups deleted: {deleted}", status.name);
        }
    }
    Ok(0)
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

/// Returns the reason why the peer should take the backup instead, if there is one. If two nodes are connected and at
/// least one is UpToDate, exactly one of them gets `None`.
fn reason_to_use_peer(status: &ResourceStatus) -> Option<String> {
    if status.peers.len() > 1 {
        // Each node has checkpoints of its own, so only one node can continue a chain.
        let is_serving = status.role == Role::Primary;
        return (!is_serving).then(|| "with more than two hosts, the Primary takes the backup".to_owned());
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
    let lock = Flock::lock(File::create(backup_dir.0.join("lock"))?, FlockArg::LockExclusiveNonblock);
    lock.map_err(|(_, errno)| anyhow!("another backup is being written to this directory ({errno})"))
}

fn checkpoints(common: &Common, command: &CheckpointCommand) -> Result<Vec<CheckpointStatus>> {
    let text = |line| if let Response::Text(text) = line { Some(text) } else { None };
    Ok(serde_json::from_str(
        &send_request(common, command.request())?.into_iter().filter_map(text).collect::<String>(),
    )?)
}

/// Returns the checkpoint of backup `number`. Fails if an incremental backup cannot be based on it.
fn last_checkpoint(
    common: &Common,
    status: &ResourceStatus,
    backup_dir: &BackupDirectory,
    number: u32,
) -> Result<CheckpointId> {
    let chains = backup_dir.chains(number)?;
    ensure!(
        chains.iter().map(|(volume, _)| *volume).eq(status.volumes.iter().map(|it| it.number)),
        "the previous backup has different volumes"
    );
    let id = CheckpointId(chains[0].1[0].1.label.checkpoint);
    let known = checkpoints(common, &CheckpointCommand::List { resource: status.name.clone(), json: true })?;
    ensure!(
        known.iter().any(|it| it.name == id.to_string()),
        "this node does not know what has changed since checkpoint {id}"
    );
    Ok(id)
}

/// Writes backup `number` atomically, with all volumes or none. Returns the number of bytes read.
fn write(
    status: &ResourceStatus,
    created: &CheckpointStatus,
    parent: Option<CheckpointId>,
    backup_dir: &BackupDirectory,
    number: u32,
) -> Result<u64> {
    ensure!(
        created.images.len() == status.volumes.len(),
        "the checkpoint's exports have already closed; see shimaid's log"
    );
    let checkpoint = CheckpointId::parse(&created.name).context("the checkpoint has an invalid name")?.0;
    let context = parent.map_or("base:allocation".into(), |id| format!("qemu:dirty-bitmap:{id}"));
    let partial = backup_dir.0.join("partial");
    // Remove the remains of a backup that was killed.
    let _ = fs::remove_dir_all(&partial);
    fs::create_dir(&partial).with_context(|| partial.display().to_string())?;
    let write_volume = |(volume, uri): (u16, &String)| {
        let mut pipeline = Pipeline::new(Connection::open_with_context(&uri.parse()?, &context)?);
        let label = ImageLabel {
            bytes: pipeline.connection.bytes,
            checkpoint,
            parent: parent.map(|id| id.0),
            volumes: created.images.len() as u64,
        };
        let path = partial.join(file_name(volume));
        let name = || path.display().to_string();
        let mut writer = Writer::new(File::create_new(&path).with_context(name)?, label);
        // An incremental backup copies dirty extents. A full one copies extents not known to be zero.
        let is_wanted = |flags| if parent.is_some() { flags & 1 != 0 } else { flags & 2 == 0 };
        let bytes = copy(&mut pipeline, &mut writer, is_wanted).with_context(name)?;
        let backing = parent
            .map(|_| BackupDirectory("..".into()).backup_dir(number - 1).join(file_name(volume)).display().to_string());
        writer.finish(backing.as_deref()).with_context(name)?.sync_all().with_context(name)?;
        Ok(bytes)
    };
    let bytes: Result<u64> = status.volumes.iter().map(|it| it.number).zip(&created.images).map(write_volume).sum();
    let bytes = bytes.inspect_err(|_| drop(fs::remove_dir_all(&partial))).context("no backup was made")?;
    File::open(&partial)?.sync_all()?;
    fs::rename(&partial, backup_dir.backup_dir(number))?;
    [".", ".."].iter().try_for_each(|dir| File::open(backup_dir.0.join(dir))?.sync_all())?;
    Ok(bytes)
}

fn copy(pipeline: &mut Pipeline, writer: &mut Writer<File>, is_wanted: impl Fn(u32) -> bool) -> Result<u64> {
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
            pipeline.show_progress("backup", read.end);
        }
    }
    Ok(copied)
}
