//! Serves the NBD commands for a finished snapshot, which is a file or block device that no longer changes.
//!
//! A thread reads it, so a slow or failing snapshot never delays the volume. A second thread waits for that one, and asks the
//! other nodes when the disk fails or hangs. Both exist only while the snapshot has clients, because an open logical volume
//! cannot be removed.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, TryRecvError};
use std::time::Duration;
use std::{fmt, io};

use shimai_model::ids::RequestId;
use shimai_nbd::session::CommandKind;
use shimai_nbd::{Context, NbdErrno, Reply};

use crate::offline::DiskImage;

/// How long a command waits for the disk before the other nodes are asked. A Primary waits as long for a hung Secondary.
const DISK_TIMEOUT: Duration = Duration::from_secs(3);

/// A snapshot of the resource's first volume, exported as `RESOURCE@NAME`.
#[derive(Clone, Debug)]
pub struct SnapshotExport {
    /// Distinguishes it from an earlier snapshot with the same name.
    pub id: u64,
    pub name: String,
    pub path: PathBuf,
    /// The size of the export. The disk may continue with metadata.
    pub bytes: u64,
    pub healer: SnapshotHealer,
}

/// The help that a snapshot gets from other nodes. All functions block.
#[derive(Clone)]
pub struct SnapshotHealer {
    /// Opens the snapshot with access to the checksums of the other nodes.
    pub open: Arc<Open>,
    /// Rewrites these damaged blocks, as far as it can.
    pub heal: Arc<Heal>,
    /// Reads and checks this byte range on the other nodes, for a disk that hangs, or can be neither read nor healed.
    pub read_remote: Arc<ReadRemote>,
}

type Open = dyn Fn() -> io::Result<DiskImage> + Send + Sync;
type ReadRemote = dyn Fn(Range<u64>) -> Option<Vec<u8>> + Send + Sync;
type Heal = dyn Fn(&[u64]) + Send + Sync;

impl fmt::Debug for SnapshotHealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SnapshotHealer")
    }
}

impl PartialEq for SnapshotExport {
    fn eq(&self, other: &Self) -> bool {
        (self.id, &self.name, &self.path, self.bytes) == (other.id, &other.name, &other.path, other.bytes)
    }
}

/// The thread of one snapshot. After a drop it replies to the commands that it has, and exits.
pub(crate) struct SnapshotReader(mpsc::Sender<(RequestId, CommandKind)>);

impl SnapshotReader {
    pub(crate) fn start(export: SnapshotExport, reply: impl Fn(RequestId, Reply) + Send + 'static) -> io::Result<Self> {
        let (commands, queue) = mpsc::channel::<(RequestId, CommandKind)>();
        let mut disk = DiskThread::start(export.clone())?;
        std::thread::Builder::new().name("snapshot".into()).spawn(move || {
            let path = &export.path;
            for (id, command) in queue {
                let failure = |error| Reply::Error(NbdErrno::EIO, format!("cannot read {}: {error}", path.display()));
                let result = disk.execute_or(command.clone(), || execute_without_disk(&export, command.clone()));
                reply(id, result.unwrap_or_else(failure));
            }
        })?;
        Ok(Self(commands))
    }

    pub(crate) fn submit(&self, id: RequestId, command: CommandKind) {
        self.0.send((id, command)).expect("the thread runs until the sender is dropped");
    }
}

/// The thread that reads this node's disk.
struct DiskThread {
    commands: mpsc::Sender<(CommandKind, mpsc::SyncSender<io::Result<Reply>>)>,
    /// The result of a command that has timed out. The disk counts as hung until it arrives.
    overdue: Option<mpsc::Receiver<io::Result<Reply>>>,
}

impl DiskThread {
    fn start(export: SnapshotExport) -> io::Result<Self> {
        let (commands, queue) = mpsc::channel();
        let disk = Self { commands, overdue: None };
        std::thread::Builder::new().name("snapshot-disk".into()).spawn(move || {
            let mut opened = None;
            for (command, result) in queue {
                let _ = result.send(execute(&export, &mut opened, command));
            }
        })?;
        Ok(disk)
    }

    /// Executes a command, or `fallback` if the disk fails or hangs. It waits for a hung disk while `fallback` returns `None`.
    fn execute_or(&mut self, command: CommandKind, fallback: impl Fn() -> Option<Reply>) -> io::Result<Reply> {
        self.overdue.take_if(|result| !matches!(result.try_recv(), Err(TryRecvError::Empty)));
        if self.overdue.is_some()
            && let Some(reply) = fallback()
        {
            return Ok(reply);
        }
        let (sender, receiver) = mpsc::sync_channel(1);
        // If the thread has ended, the receiver reports that.
        let _ = self.commands.send((command, sender));
        loop {
            let error = match receiver.recv_timeout(DISK_TIMEOUT) {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(error)) => error,
                Err(error @ RecvTimeoutError::Disconnected) => io::Error::other(error),
                Err(RecvTimeoutError::Timeout) => {
                    let Some(reply) = fallback() else { continue };
                    self.overdue = Some(receiver);
                    return Ok(reply);
                }
            };
            return fallback().ok_or(error);
        }
    }
}

/// Serves a command that this node's disk has failed, or does not complete.
fn execute_without_disk(export: &SnapshotExport, command: CommandKind) -> Option<Reply> {
    Some(match command {
        CommandKind::Read { offset, bytes } => {
            Reply::Data(vec![(export.healer.read_remote)(offset..offset + u64::from(bytes))?.into()])
        }
        CommandKind::BlockStatus(query) => Reply::Status(vec![query.answer(Context::Allocation, std::iter::empty())]),
        _ => Reply::Done,
    })
}

fn execute(export: &SnapshotExport, opened: &mut Option<DiskImage>, command: CommandKind) -> io::Result<Reply> {
    let image = match opened {
        Some(image) => image,
        None => opened.insert((export.healer.open)()?),
    };
    match command {
        CommandKind::Read { offset, bytes } => {
            let range = offset..offset + u64::from(bytes);
            let mut read = image.read(range.clone())?;
            if let Err(damaged) = &read {
                (export.healer.heal)(&damaged.iter().map(|it| it.block).collect::<Vec<_>>());
                read = image.read(range)?;
            }
            read.map(|data| Reply::Data(vec![data.into()])).map_err(|damaged| {
                let offset = damaged[0].offset();
                io::Error::other(format!("the block at byte {offset} is damaged, and no online node has it intact"))
            })
        }
        CommandKind::BlockStatus(query) => {
            let found = image.holes(query.range.clone(), query.extents_max)?;
            Ok(Reply::Status(vec![query.answer(Context::Allocation, found.into_iter())]))
        }
        // The export is read-only, so the remaining commands are no-ops.
        _ => Ok(Reply::Done),
    }
}
