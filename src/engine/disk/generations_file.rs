//! Keeps each volume's [`KnownGenerations`] in the state directory, as `drbd-minor-N.generations`.
//!
//! A restarted node that cannot attach its disk still knows from this file that the peer's disk is stale. Without the file, the
//! peer's disk is Consistent until this node's disk is attached.
//!
//! The file is written by a thread of its own, and only a promotion waits for it. A Primary can begin a generation at any moment, so
//! a file that still named the one that it shares with its peer would make the peer's stale disk look current.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use shimai_io::files;
use shimai_io::wake::Waker;
use shimai_model::ids::CommandId;
use shimai_replica::{KnownGenerations, Resource};

use crate::specification::ResourceSpec;

/// How long a promotion waits for one file. A busy disk can take many seconds for a flush.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(45);

/// Why a file may still name the generation of this node's disk.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("cannot write or remove {}: {source}", .path.display())]
    Unwritable { path: PathBuf, source: io::Error },
    #[error("the state directory does not respond")]
    Hung,
}

type Recorded = Result<(), RecordError>;

/// New contents for a file.
struct Update {
    path: PathBuf,
    known: KnownGenerations,
    /// Receives the result, if a promotion waits for it.
    result: Option<Sender<Recorded>>,
}

/// The files of one resource.
pub(crate) struct GenerationsFiles {
    /// By volume: the file, and what was last read from it or queued for it.
    files: Vec<(PathBuf, KnownGenerations)>,
    /// Started with the first update.
    writer: Option<(Sender<Update>, JoinHandle<()>)>,
    /// The promotions in progress. Meanwhile the files do not name this node's generation.
    promotions: BTreeSet<CommandId>,
    prepared_sender: Sender<(CommandId, Recorded)>,
    prepared: Receiver<(CommandId, Recorded)>,
}

impl GenerationsFiles {
    /// Reads the files into a new `resource`. One that cannot be read fails the start, because it may reveal a stale peer.
    pub(crate) fn restore(spec: &ResourceSpec, resource: &mut Resource) -> Result<Self, files::ReadError> {
        let mut files = Vec::new();
        for (volume, settings) in spec.settings.volumes.iter().enumerate() {
            let Some(directory) = &spec.state_dir else { break };
            let path = directory.join(format!("drbd-minor-{}.generations", settings.minor));
            let known = read(&path)?;
            resource.restore_known_generations(volume, known);
            files.push((path, known));
        }
        let (prepared_sender, prepared) = mpsc::channel();
        Ok(Self { files, writer: None, promotions: BTreeSet::new(), prepared_sender, prepared })
    }

    /// Queues what has changed since the last call.
    pub(crate) fn update(&mut self, resource: &Resource) {
        for volume in 0..self.files.len() {
            let known = resource.known_generations(volume);
            let known = if self.promotions.is_empty() { known } else { known.without_own() };
            if self.files[volume].1 != known {
                self.queue(volume, known, None);
            }
        }
    }

    /// Removes this node's generation from the files, until [`Self::end_promotion`]. It wakes `waker` when [`Self::take_prepared`]
    /// has the result.
    pub(crate) fn prepare_promotion(&mut self, id: CommandId, resource: &Resource, waker: Waker) {
        self.promotions.insert(id);
        let (sender, results) = mpsc::channel();
        for volume in 0..self.files.len() {
            self.queue(volume, resource.known_generations(volume).without_own(), Some(sender.clone()));
        }
        drop(sender);
        let results = Arc::new(Mutex::new(results));
        let prepared = self.prepared_sender.clone();
        let wait = move || {
            let result = wait_for_all(&results.lock());
            // The resource may have stopped meanwhile.
            let _ = prepared.send((id, result));
            waker.wake();
        };
        if std::thread::Builder::new().name("promotion".to_owned()).spawn(wait.clone()).is_err() {
            wait();
        }
    }

    pub(crate) fn take_prepared(&self) -> Option<(CommandId, Recorded)> {
        self.prepared.try_recv().ok()
    }

    /// Notes that a command has ended. Any other than a prepared promotion is ignored.
    pub(crate) fn end_promotion(&mut self, id: CommandId) {
        self.promotions.remove(&id);
    }

    fn queue(&mut self, volume: usize, known: KnownGenerations, result: Option<Sender<Recorded>>) {
        let (path, stored) = &mut self.files[volume];
        *stored = known;
        let update = Update { path: path.clone(), known, result };
        if self.writer.is_none() {
            self.writer = start_writer();
        }
        match &self.writer {
            // The thread ends only when the queue is dropped.
            Some((queue, _)) => _ = queue.send(update),
            None => update.perform(),
        }
    }
}

impl Drop for GenerationsFiles {
    /// Waits for the last update, which the next `up` reads.
    fn drop(&mut self) {
        if let Some((queue, thread)) = self.writer.take() {
            drop(queue);
            let _ = thread.join();
        }
    }
}

fn read(path: &Path) -> Result<KnownGenerations, files::ReadError> {
    match files::read_optional_text(path)?.map(|text| KnownGenerations::parse(&text)) {
        Some(Ok(known)) => return Ok(known),
        Some(Err(line)) => tracing::warn!("{}:{line}: not a list of generations; the file is ignored", path.display()),
        None => {}
    }
    Ok(KnownGenerations::default())
}

/// Returns `None` if the node has no thread to spare. The loop then writes the file itself.
fn start_writer() -> Option<(Sender<Update>, JoinHandle<()>)> {
    let (queue, updates) = mpsc::channel::<Update>();
    let write_all = move || updates.into_iter().for_each(Update::perform);
    let thread = std::thread::Builder::new().name("generations".to_owned()).spawn(write_all);
    thread.ok().map(|thread| (queue, thread))
}

fn wait_for_all(results: &Receiver<Recorded>) -> Recorded {
    loop {
        match results.recv_timeout(PROMOTION_TIMEOUT) {
            Ok(result) => result?,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
            Err(RecvTimeoutError::Timeout) => return Err(RecordError::Hung),
        }
    }
}

impl Update {
    fn perform(self) {
        let result = write(&self.path, self.known);
        if let Err(error) = &result {
            tracing::error!("{error}; after a restart, attach this disk before you promote the peer");
        }
        if let Some(waiter) = self.result {
            // The promotion may have stopped waiting.
            let _ = waiter.send(result);
        }
    }
}

/// Replaces the file. It succeeds if the file then has either the new contents, or no generation of this node's disk.
fn write(path: &Path, known: KnownGenerations) -> Recorded {
    let Err(error) = files::replace(path, known.to_string().as_bytes()) else { return Ok(()) };
    tracing::warn!(%error, "cannot write {}", path.display());
    // The old contents would make a stale peer look current. Removing a file also works on a full file system.
    let result = match std::fs::remove_file(path) {
        Ok(()) => std::fs::File::open(path.parent().unwrap_or(Path::new("."))).and_then(|it| it.sync_all()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        // A read-only file system refuses even to remove a file that does not exist.
        Err(_) if read(path).is_ok_and(|old| old == old.without_own()) => Ok(()),
        Err(error) => Err(error),
    };
    result.map_err(|source| RecordError::Unwritable { path: path.to_owned(), source })
}
