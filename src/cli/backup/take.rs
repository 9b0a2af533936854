//! The `backup` command. It creates a checkpoint and copies from its exports the data that changed since the last
//! backup.

use std::fs::{self, DirBuilder, File};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;

use anyhow::{Context, Result, anyhow, ensure};
use nix::fcntl::{Flock, FlockArg};

use super::pipeline::Pipeline;
use super::qcow2::{CLUSTER_BYTES, Label, Writer};
use super::{Backup, Checkpoint, Named, Shelf, ask, file_name, status};
use crate::cli::arguments::Common;
use crate::cli::nbd::{Address, Connection};
use crate::control::Response;
use crate::control::checkpoint::CheckpointStatus;
use crate::control::status::ResourceStatus;
use crate::model::ids::CheckpointId;
use crate::model::state::{DiskState, Role};
use crate::nbd::client::{ClientError, extents};

/// The size of one read. `READS` of them are in flight, so that the daemon reads while this process writes.
const READ_BYTES: u64 = 16 * CLUSTER_BYTES;
const READS: usize = 4;
/// The range that one block status request covers.
const QUERY_BYTES: u64 = 1 << 31;

pub(in crate::cli) fn backup(common: &Common, options: &Backup) -> Result<u8> {
    let status = status(common, &options.resource)?;
    match better_place(&status) {
        Some(why) if options.if_preferred => {
            tell!("{}: skipping the backup on this node: {why}", status.name);
            return Ok(0);
        }
        Some(why) => remark!("{}: {why}", status.name),
        None => {}
    }
    let shelf = Shelf(options.folder.join(&status.name));
    let _lock = lock(&shelf).with_context(|| shelf.0.display().to_string())?;
    let (number, resource) = (shelf.last_number()? + 1, || status.name.clone());
    let last = (number > 1).then(|| last_checkpoint(common, &status, &shelf, number - 1)).transpose();
    let last = last.inspect_err(|why| remark!("{}: taking a full backup: {why:#}", status.name)).unwrap_or(None);
    let parent = last.filter(|_| !options.full);
    let (named, begun) = (|name: String| Named { resource: resource(), name }, shelf.0.join("last-begun"));
    if let Some(killed) =
        fs::read_to_string(&begun).ok().filter(|name| last.is_some() && CheckpointId::parse(name) != last)
    {
        // The checkpoint may already have been deleted.
        let _ = ask(common, Checkpoint::Forget(named(killed)).request());
    }
    let create = Checkpoint::Create { resource: resource(), since: parent.map(|id| id.to_string()), json: true };
    let made = checkpoints(common, &create)?.pop().context("the checkpoint no longer exists")?;
    let noted = fs::write(&begun, &made.name).with_context(|| begun.display().to_string());
    let written = noted.and_then(|()| write(&status, &made, parent, &shelf, number));
    let written = written.map_err(|error| match why_images_ended(&status, &made) {
        Some(cause) => anyhow!("no backup was made: {cause}"),
        None => error,
    });
    let useless = if written.is_ok() { last.map(|id| id.to_string()) } else { Some(made.name.clone()) };
    for wish in [Checkpoint::Release(named(made.name))].into_iter().chain(useless.map(named).map(Checkpoint::Forget)) {
        // Ignore errors: the exports time out, and the oldest checkpoints are dropped to make room.
        let _ = ask(common, wish.request());
    }
    let kind = if parent.is_some() { "incremental" } else { "full" };
    tell!("{}: {kind}, {} KiB read", shelf.folder(number).display(), written? >> 10);
    Ok(0)
}

/// Why the daemon has ended the images of a checkpoint, if it has. It then refuses to open them, with the reason.
fn why_images_ended(status: &ResourceStatus, made: &CheckpointStatus) -> Option<String> {
    let volume = status.volumes.first()?;
    let export = format!("{}/{}/{}", status.name, volume.number, made.name);
    let address = Address { export, ..volume.nbd.first()?.parse().ok()? };
    match Connection::open(&address).map(Connection::close).err()?.downcast().ok()? {
        ClientError::Refused { message, .. } => Some(message),
        _ => None,
    }
}

/// Returns the reason why the peer should take the backup instead, if there is one. If two nodes are connected and at
/// least one is UpToDate, exactly one of them gets `None`.
fn better_place(status: &ResourceStatus) -> Option<String> {
    let peer = status.peers.first()?;
    let is_good_there = peer.is_connected() && peer.volumes.iter().all(|it| it.peer_disk == DiskState::UpToDate);
    let is_good_here = status.volumes.iter().all(|it| it.disk == DiskState::UpToDate);
    let comes_first = (peer.role == Role::Primary, peer.node_id) < (status.role == Role::Primary, status.node_id);
    if !peer.is_connected() && status.role != Role::Primary {
        return Some(format!("{} is not connected, and may have newer data", peer.name));
    }
    (is_good_there && (comes_first || !is_good_here))
        .then(|| format!("{} is {} and UpToDate, so it takes the backup", peer.name, peer.role))
}

fn lock(shelf: &Shelf) -> Result<Flock<File>> {
    DirBuilder::new().recursive(true).mode(0o700).create(&shelf.0)?;
    let lock = Flock::lock(File::create(shelf.0.join("lock"))?, FlockArg::LockExclusiveNonblock);
    lock.map_err(|(_, errno)| anyhow!("another backup is being written to this directory ({errno})"))
}

fn checkpoints(common: &Common, wish: &Checkpoint) -> Result<Vec<CheckpointStatus>> {
    let text = |line| if let Response::Text(text) = line { Some(text) } else { None };
    Ok(serde_json::from_str(&ask(common, wish.request())?.into_iter().filter_map(text).collect::<String>())?)
}

/// Returns the checkpoint of backup `number`. Fails if an incremental backup cannot be based on it.
fn last_checkpoint(common: &Common, status: &ResourceStatus, shelf: &Shelf, number: u32) -> Result<CheckpointId> {
    let chains = shelf.chains(number)?;
    ensure!(
        chains.iter().map(|(volume, _)| *volume).eq(status.volumes.iter().map(|it| it.number)),
        "the previous backup has different volumes"
    );
    let id = CheckpointId(chains[0].1[0].1.label.checkpoint);
    let known = checkpoints(common, &Checkpoint::List { resource: status.name.clone(), json: true })?;
    ensure!(
        known.iter().any(|it| it.name == id.to_string()),
        "this node does not know what has changed since checkpoint {id}"
    );
    Ok(id)
}

/// Writes backup `number` atomically, with all volumes or none. Returns the number of bytes read.
fn write(
    status: &ResourceStatus,
    made: &CheckpointStatus,
    parent: Option<CheckpointId>,
    shelf: &Shelf,
    number: u32,
) -> Result<u64> {
    ensure!(
        made.images.len() == status.volumes.len(),
        "the checkpoint's exports have already closed; see shimaid's log"
    );
    let checkpoint = CheckpointId::parse(&made.name).context("the checkpoint has an invalid name")?.0;
    let context = parent.map_or("base:allocation".into(), |id| format!("qemu:dirty-bitmap:{id}"));
    let partial = shelf.0.join("partial");
    // Remove the remains of a backup that was killed.
    let _ = fs::remove_dir_all(&partial);
    fs::create_dir(&partial).with_context(|| partial.display().to_string())?;
    let write_volume = |(volume, uri): (u16, &String)| {
        let mut pipeline = Pipeline::new(Connection::open_with(&uri.parse()?, &context)?);
        let label = Label {
            bytes: pipeline.connection.bytes,
            checkpoint,
            parent: parent.map(|id| id.0),
            volumes: made.images.len() as u64,
        };
        let path = partial.join(file_name(volume));
        let name = || path.display().to_string();
        let mut writer = Writer::new(File::create_new(&path).with_context(name)?, label);
        // An incremental backup copies dirty extents. A full one copies extents not known to be zero.
        let is_wanted = |flags| if parent.is_some() { flags & 1 != 0 } else { flags & 2 == 0 };
        let bytes = copy(&mut pipeline, &mut writer, is_wanted).with_context(name)?;
        let backing =
            parent.map(|_| Shelf("..".into()).folder(number - 1).join(file_name(volume)).display().to_string());
        writer.finish(backing.as_deref()).with_context(name)?.sync_all().with_context(name)?;
        Ok(bytes)
    };
    let bytes: Result<u64> = status.volumes.iter().map(|it| it.number).zip(&made.images).map(write_volume).sum();
    let bytes = bytes.inspect_err(|_| drop(fs::remove_dir_all(&partial))).context("no backup was made")?;
    File::open(&partial)?.sync_all()?;
    fs::rename(&partial, shelf.folder(number))?;
    [".", ".."].iter().try_for_each(|folder| File::open(shelf.0.join(folder))?.sync_all())?;
    Ok(bytes)
}

fn copy(pipeline: &mut Pipeline, writer: &mut Writer<File>, is_wanted: impl Fn(u32) -> bool) -> Result<u64> {
    let (size, mut at, mut covered, mut copied) = (pipeline.connection.bytes, 0, 0, 0);
    while at < size {
        pipeline.ask(|client, cookie, out| client.block_status(cookie, at, QUERY_BYTES.min(size - at) as u32, out));
        let (asked, mut reads) = (at, Vec::<Range<u64>>::new());
        for extent in extents(pipeline.take()?) {
            let start = (at - at % CLUSTER_BYTES).max(covered);
            at += extent.bytes;
            if is_wanted(extent.flags) {
                covered = at.next_multiple_of(CLUSTER_BYTES).min(size);
                reads.extend(
                    (start..covered).step_by(READ_BYTES as usize).map(|from| from..covered.min(from + READ_BYTES)),
                );
            }
        }
        ensure!(at > asked, "the server returned no block status for byte {at}");
        let mut unasked = reads.iter();
        for (turn, read) in reads.iter().enumerate() {
            for next in unasked.by_ref().take(if turn == 0 { READS } else { 1 }) {
                pipeline
                    .ask(|client, cookie, out| client.read(cookie, next.start, (next.end - next.start) as u32, out));
            }
            for (number, cluster) in (read.start / CLUSTER_BYTES..).zip(pipeline.take()?.chunks(CLUSTER_BYTES as usize))
            {
                writer.put(number, cluster)?;
            }
            copied += read.end - read.start;
            pipeline.show("backup", read.end);
        }
    }
    Ok(copied)
}
