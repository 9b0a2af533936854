//! Stores a resource's undo snapshots as files in the state directory, using a worker thread.
//!
//! File I/O may be slow, so the event loop never waits for it. It sends operations to the worker, and the results come
//! back as messages. Operations that have queued up are synced together. The thread runs only while it has
//! work or a snapshot exists, so a lack of threads can prevent a snapshot but not abandon one.
//!
//! A file is named `RESOURCE.VOLUME.NUMBER.undo`. `found` handles the files that exist when a resource comes up.
//!
//! The file system is shared with other users. A snapshot that would leave less than the reserve free accepts no more
//! data, and is abandoned.
//!
//! `replica::undo` decides which blocks are saved and when.

mod error;
mod expiry;
mod file;
mod format;
mod generation_times;
mod scan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use shimai_io::on_demand::{OnDemandThread, Worker, WorkerLost};
use shimai_io::{clock, files};
use shimai_model::destruction::{Proof, permit};
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::{Ticket, VolumeNumber};
use shimai_replica::event::Event;
use shimai_replica::settings::Settings;
use shimai_replica::snapshot::{SnapshotFacts, StoreOperation};

use self::error::StoreError;
use self::expiry::Expiry;
use self::file::StoreFile;
pub use self::format::SnapshotHeader;
use self::generation_times::GenerationTimes;
use self::scan::{ScanResult, directory, file_name};
use crate::handle::{Control, ResourceMailbox};
use crate::specification::UndoSpec;

/// The maximum number of operations that are synced together.
const BATCH_MAX: usize = 256;
/// How long a stopping resource waits for the worker thread. `STOP_POLL_INTERVAL` is the polling interval.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A volume's index and a snapshot's number.
type SnapshotKey = (usize, u64);

/// An operation for the worker thread.
#[derive(Debug)]
struct Job {
    key: SnapshotKey,
    ticket: Ticket,
    work: Work,
}

#[derive(Debug)]
enum Work {
    Begin(Box<SnapshotHeader>),
    /// Write the generation start times. They are only informational, so no result is reported.
    WriteTimes(GenerationTimes),
    Other(StoreOperation),
}

/// The results of a batch of operations, each with its ticket.
pub(crate) type BatchResults = Vec<(Ticket, Result<Bytes, Arc<StoreError>>)>;

/// The event loop's handle to a resource's undo snapshots and their worker thread.
#[derive(Debug)]
pub(crate) struct SnapshotStore {
    spec: Option<UndoSpec>,
    thread: Option<OnDemandThread<SnapshotWorker>>,
    headers: BTreeMap<SnapshotKey, (SnapshotHeader, Expiry)>,
    /// The start times of this node's generations, for each volume.
    generation_times: BTreeMap<usize, GenerationTimes>,
}

impl Drop for SnapshotStore {
    /// Waits for the worker to finish, so that the next user of the files does not race with it. The wait is bounded,
    /// in case the directory hangs.
    fn drop(&mut self) {
        let Some(thread) = self.thread.take().and_then(OnDemandThread::close) else { return };
        for _ in 0..STOP_TIMEOUT.as_millis() / STOP_POLL_INTERVAL.as_millis() {
            if thread.is_finished() {
                return;
            }
            clock::pause(STOP_POLL_INTERVAL);
        }
        tracing::warn!("the state directory is not responding; abandoning the pending snapshot work");
    }
}

impl SnapshotStore {
    /// Scans the existing snapshots and starts the worker if there are any. The replica must receive the returned events
    /// before any others.
    pub(crate) fn open(
        spec: Option<UndoSpec>,
        settings: &Settings,
        mailbox: &ResourceMailbox,
    ) -> std::io::Result<(Self, Vec<Event>)> {
        let Some(undo) = &spec else {
            let headers = BTreeMap::new();
            let generation_times = BTreeMap::new();
            return Ok((Self { spec, thread: None, headers, generation_times }, Vec::new()));
        };
        let ScanResult { stores, last } = scan::scan(undo, settings);
        let headers: BTreeMap<_, _> =
            stores.iter().map(|(key, store)| (*key, with_expiry(store.header(), undo))).collect();
        let numbers = last.into_iter().map(|(volume, last)| Event::SnapshotNumbersTaken { volume, last });
        let whole =
            stores.iter().map(|(key, store)| Event::SnapshotFound { volume: key.0, found: store.describe(key.1) });
        let mut events: Vec<Event> = numbers.chain(whole).collect();
        let reserve_bytes = undo.reserve_bytes;
        let worker = SnapshotWorker {
            directory: directory(undo),
            stores,
            mailbox: mailbox.clone(),
            reserve_bytes,
            free_bytes: 0,
        };
        let mut thread = OnDemandThread::new(format!("undo-{}", settings.name), worker);
        if !headers.is_empty() {
            thread.queue()?;
        }
        let generation_times = load_generation_times(undo, settings);
        events.extend(
            generation_times.iter().map(|(volume, generation_times)| generation_times_event(*volume, generation_times)),
        );
        Ok((Self { spec, thread: Some(thread), headers, generation_times }, events))
    }

    /// Queues an operation, which completes with `Event::Stored`. Returns that event directly if the operation cannot
    /// be queued.
    pub(crate) fn submit(
        &mut self,
        settings: &Settings,
        key: SnapshotKey,
        ticket: Ticket,
        operation: StoreOperation,
    ) -> Option<Event> {
        let work = match operation {
            StoreOperation::Begin(facts) => {
                let header = header(settings, key.0, &facts);
                self.headers.extend(self.spec.as_ref().map(|spec| (key, with_expiry(&header, spec))));
                Work::Begin(Box::new(header))
            }
            other => {
                if matches!(other, StoreOperation::Remove) {
                    self.headers.remove(&key);
                }
                Work::Other(other)
            }
        };
        let error = self.send(Job { key, ticket, work }).err()?;
        Some(Event::Stored { ticket, result: Err(error.to_string()) })
    }

    fn send(&mut self, job: Job) -> Result<(), StoreError> {
        let thread = self.thread.as_mut().ok_or(StoreError::NoDirectory)?;
        let queue = thread.queue().map_err(|error| StoreError::NoThread { error })?;
        queue.send(job).map_err(|WorkerLost| StoreError::NoDirectory)
    }

    /// Records the start time of a local generation. The returned event has it immediately, and the file is written in
    /// the background.
    pub(crate) fn record_generation_start(
        &mut self,
        settings: &Settings,
        volume: usize,
        generation: GenerationId,
        began: Option<u64>,
    ) -> Option<Event> {
        let generation_times = self.generation_times.get_mut(&volume)?;
        generation_times.add(GenerationId(generation.masked()), began.unwrap_or_else(seconds_now));
        let event = generation_times_event(volume, generation_times);
        let key = (volume, 0);
        let ticket = Ticket::default();
        let work = Work::WriteTimes(generation_times.clone());
        // Each write has all times, so the next one makes up for a failure.
        if let Err(error) = self.send(Job { key, ticket, work }) {
            tracing::warn!(resource = settings.name, volume, %error, "cannot record when this node started to run alone");
        }
        Some(event)
    }

    /// Returns a snapshot's header, and its expiry time in seconds since 1970.
    pub(crate) fn header_and_expiry(&self, volume: usize, number: u64) -> Option<(&SnapshotHeader, u64)> {
        self.headers.get(&(volume, number)).map(|(header, expiry)| (header, expiry.seconds))
    }

    /// Returns the expired snapshots, and the time until the next one expires.
    pub(crate) fn expired(&self) -> (Vec<SnapshotKey>, Option<Duration>) {
        let remaining = self.headers.iter().map(|(key, (_, it))| (*key, it.remaining(seconds_now(), clock::now())));
        let (expired, left): (Vec<_>, Vec<_>) = remaining.partition(|(_, remaining)| remaining.is_zero());
        let next = left.into_iter().map(|(_, remaining)| remaining).min();
        (expired.into_iter().map(|(key, _)| key).collect(), next)
    }
}

fn with_expiry(header: &SnapshotHeader, spec: &UndoSpec) -> (SnapshotHeader, Expiry) {
    (header.clone(), Expiry::new(header.created, spec.retention, seconds_now(), clock::now()))
}

fn load_generation_times(undo: &UndoSpec, settings: &Settings) -> BTreeMap<usize, GenerationTimes> {
    let directory = undo.state_directory.join("generations");
    let path = |number: VolumeNumber| directory.join(format!("{}.{number}", settings.name));
    let volumes = settings.volumes.iter().enumerate();
    volumes.map(|(index, volume)| (index, GenerationTimes::load(path(volume.number)))).collect()
}

fn generation_times_event(volume: usize, generation_times: &GenerationTimes) -> Event {
    Event::GenerationsNoted { volume, began: generation_times.start_times().to_vec() }
}

/// Returns the current time in seconds since 1970.
pub(crate) fn seconds_now() -> u64 {
    clock::time_of_day().as_secs()
}

fn header(settings: &Settings, volume: usize, facts: &SnapshotFacts) -> SnapshotHeader {
    SnapshotHeader {
        resource: settings.name.clone(),
        volume: settings.volumes.get(volume).map_or(0, |volume| volume.number.0),
        node: settings.node_name.clone(),
        peer: facts.peer.clone(),
        sectors: facts.sectors,
        created: seconds_now(),
        generation: facts.generation.masked(),
        parent: facts.parent.masked(),
        peer_generation: facts.peer_generation.masked(),
        changed_blocks: facts.changed_blocks,
    }
}

/// Syncs a directory, so that file creations, renames and deletions are durable.
fn sync_directory(directory: &Path) -> io::Result<()> {
    std::fs::File::open(directory)?.sync_all()
}

fn no_space(directory: &Path, reserve_bytes: u64) -> StoreError {
    StoreError::NoSpace { directory: directory.to_owned(), mebibytes: reserve_bytes >> 20 }
}

/// The state of the thread that reads and writes the snapshot files.
struct SnapshotWorker {
    directory: PathBuf,
    stores: BTreeMap<SnapshotKey, StoreFile>,
    mailbox: ResourceMailbox,
    /// The space that must stay free on the file system.
    reserve_bytes: u64,
    /// The free space beyond the reserve. It is measured again for each batch.
    free_bytes: u64,
}

impl Worker for SnapshotWorker {
    type Job = Job;

    fn on_job(&mut self, first: Job, queued: &mpsc::Receiver<Job>) {
        let batch: Vec<Job> = std::iter::once(first).chain(queued.try_iter().take(BATCH_MAX - 1)).collect();
        // Complete the queued work even if the resource has stopped.
        let stored = self.perform(batch);
        self.mailbox.send_blocking(Control::SnapshotResults(stored));
    }

    fn needs_thread(&self) -> bool {
        !self.stores.is_empty()
    }
}

impl SnapshotWorker {
    fn perform(&mut self, batch: Vec<Job>) -> BatchResults {
        let mut results: Vec<(Ticket, SnapshotKey, Result<Bytes, StoreError>)> = Vec::new();
        let mut touched = BTreeSet::new();
        self.update_free_bytes();
        for Job { key, ticket, work } in batch {
            if let Work::WriteTimes(generation_times) = work {
                generation_times.store();
                continue;
            }
            let result = self.begin(key, work, &mut touched);
            results.push((ticket, key, result));
        }
        let failed: BTreeMap<SnapshotKey, Arc<StoreError>> = touched
            .into_iter()
            .filter_map(|key| Some((key, self.stores.get_mut(&key)?.sync().err().map(Arc::new)?)))
            .collect();
        let finish = |(ticket, key, result): (Ticket, SnapshotKey, Result<Bytes, StoreError>)| match failed.get(&key) {
            Some(error) => (ticket, result.map_err(Arc::new).and(Err(Arc::clone(error)))),
            None => (ticket, result.map_err(Arc::new)),
        };
        results.into_iter().map(finish).collect()
    }

    fn begin(
        &mut self,
        key: SnapshotKey,
        work: Work,
        touched: &mut BTreeSet<SnapshotKey>,
    ) -> Result<Bytes, StoreError> {
        let nothing = Bytes::new();
        let operation = match work {
            Work::Begin(header) => {
                self.create(key, *header)?;
                touched.insert(key);
                return Ok(nothing);
            }
            Work::Other(StoreOperation::Remove) => {
                // The replica decides that a snapshot has expired, was dropped, or is replaced.
                if let Some(store) = self.stores.remove(&key)
                    && let Ok(store) = permit(&store, Proof::Unwanted)
                {
                    StoreFile::remove(&store);
                    if let Err(error) = sync_directory(&self.directory) {
                        tracing::warn!(%error, "an expired snapshot may reappear after a power failure");
                    }
                }
                return Ok(nothing);
            }
            Work::WriteTimes(_) => return Ok(nothing),
            Work::Other(operation) => operation,
        };
        let store = self.stores.get_mut(&key).ok_or(StoreError::NoSnapshot)?;
        match operation {
            StoreOperation::Save { first, payload } => {
                let left = self.free_bytes.checked_sub(payload.len() as u64);
                self.free_bytes = left.ok_or_else(|| no_space(&self.directory, self.reserve_bytes))?;
                store.save(first.0, &payload)?;
            }
            StoreOperation::Seal(mark) => store.seal(mark)?,
            StoreOperation::Mark(marks) => store.mark(&marks)?,
            StoreOperation::Read { start, bytes } => return store.read_sectors(start.0, bytes).map(Bytes::from),
            StoreOperation::Begin(_) | StoreOperation::Remove => {}
        }
        touched.insert(key);
        Ok(nothing)
    }

    fn create(&mut self, key: SnapshotKey, header: SnapshotHeader) -> Result<(), StoreError> {
        let directory = self.directory.clone();
        let failed = |error| StoreError::Io { path: directory.clone(), error };
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory).map_err(failed)?;
        self.update_free_bytes();
        if self.free_bytes == 0 {
            return Err(no_space(&self.directory, self.reserve_bytes));
        }
        let path = self.directory.join(file_name(&header.resource, header.volume, key.1));
        let store = StoreFile::create(&path, header)?;
        // The directory entry must be as durable as the file's contents.
        let synced = sync_directory(&self.directory);
        self.stores.insert(key, store);
        synced.map_err(failed)
    }

    /// Updates `free_bytes`. If the free space cannot be determined, it is assumed to be sufficient.
    fn update_free_bytes(&mut self) {
        let free = files::free_bytes(&self.directory).unwrap_or(u64::MAX);
        self.free_bytes = free.saturating_sub(self.reserve_bytes);
    }
}
