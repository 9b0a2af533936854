//! Poison-pill fencing: a request on a shared disk tells a node to fence itself, and its heartbeat shows that it did.
//!
//! ```text
//! fencer: request ─▶ disk            target, each second: reads the request, writes its heartbeat
//!         polls the heartbeat  ◀──  acknowledged, then silence      ─▶ done after 5 s of silence
//!                              ◀──  another incarnation             ─▶ done: the old one has ended
//!                              ◀──  silence beyond its disk and     ─▶ done, but only if it has announced a watchdog
//!                                   watchdog timeouts
//! ```
//!
//! Not here: the target's side (`slot_watcher`), the on-disk format (`cluster::fencing::slot`).

use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

use shimai_cluster::fencing::call::{FenceCall, FenceResult};
use shimai_cluster::fencing::device::FenceVerb;
use shimai_cluster::fencing::slot::QuorumMark;
use shimai_cluster::fencing::slot::{
    BLOCK, PoisonPill, SLOT_BLOCKS, SelfFenceAction, SlotDirectory, SlotError, SlotHeartbeat,
};
use shimai_io::block_file::{BlockFile, BlockFileError, Claim, Create, Mode};
use shimai_io::buffer::BufferPool;
use shimai_io::task::spawn_blocking;
use shimai_io::{clock, random};
use shimai_model::time::Instant;

/// The interval at which a node reads its slot.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// The silence after an acknowledgement that counts as proof of fencing. A node that fails to fence itself writes again
/// before that.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval at which the fencing node polls the target's slot.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The longest expected silence of a live node. It writes each second, but the disk may be busy.
const HEARTBEAT_GAP_MAX: Duration = Duration::from_secs(4);

/// The number of attempts to read a block with a bad checksum, which a concurrent write can cause.
const READ_ATTEMPTS: usize = 5;

/// The size of a newly created file, with slots for as many names as the directory can hold.
const FILE_BYTES: u64 = 16 << 20;

/// An error from a poison-pill disk.
#[derive(Debug, Error)]
pub enum PillError {
    /// The disk cannot be opened, read or written.
    #[error(transparent)]
    Disk(#[from] BlockFileError),
    /// A block on the disk is invalid.
    #[error("{path}: {source}", path = path.display())]
    Slot {
        /// The disk's path.
        path: PathBuf,
        /// The decoding error.
        source: SlotError,
    },
    /// The disk contains other data.
    #[error("{path}: it contains other data, which preparing it would destroy", path = path.display())]
    InUse {
        /// The disk's path.
        path: PathBuf,
    },
    /// The disk is too small.
    #[error("{path}: it has {found} bytes, and needs {needed}", path = path.display())]
    Small {
        /// The disk's path.
        path: PathBuf,
        /// The disk's size in bytes.
        found: u64,
        /// The bytes needed for the slots.
        needed: u64,
    },
    /// The disk has no slot for a node.
    #[error("{path}: it has no slot for {node}, only for {names}", path = path.display())]
    Stranger {
        /// The disk's path.
        path: PathBuf,
        /// The node without a slot.
        node: String,
        /// The nodes that have a slot.
        names: String,
    },
    /// The disk does not support direct I/O, so reads may be stale.
    #[error("{path}: its file system does not support direct I/O, so writes by other machines may not be visible", path = path.display())]
    Cached {
        /// The disk's path.
        path: PathBuf,
    },
    /// Getting random bytes or starting a thread failed.
    #[error("cannot get random bytes or start a thread: {0}")]
    System(#[from] std::io::Error),
}

/// A poison-pill disk.
#[derive(Debug)]
pub struct PillDisk {
    file: BlockFile,
    pool: BufferPool,
    directory: SlotDirectory,
}

/// Allocates a slot on a disk for each node that has none. Creates the file if it is missing.
///
/// # Errors
/// If the disk fails, is too small, or has other data and `overwrites` is false.
pub fn prepare(path: &Path, nodes: &[String], overwrites: bool) -> Result<SlotDirectory, PillError> {
    let file = open(path, Create::IfMissing { bytes: FILE_BYTES }, 0)?;
    let pool = BufferPool::with_limit(0);
    let first = read(&file, &pool, 0)?;
    let is_blank = first.iter().all(|byte| *byte == 0);
    let mut directory = match SlotDirectory::decode(&first) {
        Ok(directory) => directory,
        Err(_) if is_blank || overwrites => SlotDirectory { disk: random::random_u64()?, names: Vec::new() },
        Err(_) => return Err(PillError::InUse { path: path.to_owned() }),
    };
    let fail = |source| PillError::Slot { path: path.to_owned(), source };
    for node in nodes.iter().filter(|node| !directory.names.contains(node)).collect::<Vec<_>>() {
        directory.names.push(node.clone());
        let block = directory.order_block(node).expect("the node was just assigned a slot");
        let needed = (block + SLOT_BLOCKS) * BLOCK as u64;
        if file.size() < needed {
            return Err(PillError::Small { path: path.to_owned(), found: file.size(), needed });
        }
        (block..block + SLOT_BLOCKS).try_for_each(|block| write(&file, &pool, block, &[0; BLOCK]))?;
    }
    write(&file, &pool, 0, &directory.encode().map_err(fail)?)?;
    Ok(directory)
}

impl PillDisk {
    /// Opens a disk that was prepared.
    ///
    /// # Errors
    /// If the disk fails, or is not a poison-pill disk.
    pub fn open(path: &Path) -> Result<Self, PillError> {
        let file = open(path, Create::Never, 0)?;
        let pool = BufferPool::with_limit(1 << 16);
        let directory = read_with_retries(|| Ok(SlotDirectory::decode(&read(&file, &pool, 0)?)));
        let directory = directory?.map_err(|source| PillError::Slot { path: path.to_owned(), source })?;
        Ok(Self { file, pool, directory })
    }

    /// The nodes that have a slot.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.directory.names
    }

    /// Whether the disk uses direct I/O. Otherwise writes may stay in the page cache, unseen by other machines.
    #[must_use]
    pub fn is_direct(&self) -> bool {
        self.file.is_direct()
    }

    /// Reads the fencing request in a node's slot.
    pub(super) fn read_request(&self, node: &str) -> Result<Option<PoisonPill>, PillError> {
        let block = self.block(node)?;
        self.with_path(read_with_retries(|| Ok(PoisonPill::decode(&read(&self.file, &self.pool, block)?)))?)
    }

    /// Reads a node's latest heartbeat.
    pub(super) fn read_heartbeat(&self, node: &str) -> Result<Option<SlotHeartbeat>, PillError> {
        let block = self.block(node)? + 1;
        self.with_path(read_with_retries(|| Ok(SlotHeartbeat::decode(&read(&self.file, &self.pool, block)?)))?)
    }

    /// Writes a fencing request to a node's slot.
    pub(super) fn write_request(&self, node: &str, request: &PoisonPill) -> Result<(), PillError> {
        write(&self.file, &self.pool, self.block(node)?, &request.encode())
    }

    /// Writes a node's heartbeat.
    pub(super) fn write_heartbeat(&self, node: &str, heartbeat: &SlotHeartbeat) -> Result<(), PillError> {
        write(&self.file, &self.pool, self.block(node)? + 1, &heartbeat.encode())
    }

    /// Durably writes `node`'s quorum-disk mark (`grants::Mark`), and then reads that of `other`.
    ///
    /// # Errors
    /// The disk fails, either node has no slot, or a write of a killed daemon is still in flight.
    pub fn exchange(&self, node: &str, mark: QuorumMark, other: &str) -> Result<Option<QuorumMark>, PillError> {
        let own = self.block(node)? + 2;
        let other = self.block(other)? + 2;
        let file = open(self.file.path(), Create::Never, own)?;
        if !file.is_direct() {
            return Err(PillError::Cached { path: file.path().to_owned() });
        }
        file.deny_other_readers();
        file.lock()?;
        write(&file, &self.pool, own, &mark.encode())?;
        self.with_path(read_with_retries(|| Ok(QuorumMark::decode(&read(&file, &self.pool, other)?)))?)
    }

    fn block(&self, node: &str) -> Result<u64, PillError> {
        let path = self.file.path().to_owned();
        let names = self.directory.names.join(" ");
        self.directory.order_block(node).ok_or_else(|| PillError::Stranger { path, node: node.to_owned(), names })
    }

    fn with_path<T>(&self, found: Result<T, SlotError>) -> Result<T, PillError> {
        found.map_err(|source| PillError::Slot { path: self.file.path().to_owned(), source })
    }
}

/// Opens the disk for direct I/O. A later `lock` covers only `block`.
fn open(path: &Path, create: Create, block: u64) -> Result<BlockFile, PillError> {
    // Claim only a range, so that this process can open the disk several times while other users are still kept off.
    let claim = Claim::Part { start: block * BLOCK as u64, bytes: BLOCK as u64 };
    Ok(BlockFile::open(path, Mode { direct: true, create, claim, ..Mode::default() })?)
}

fn read(file: &BlockFile, pool: &BufferPool, block: u64) -> Result<Vec<u8>, PillError> {
    let mut buffer = pool.take(BLOCK);
    file.read_at(&mut buffer, block * BLOCK as u64)?;
    Ok(buffer.to_vec())
}

fn write(file: &BlockFile, pool: &BufferPool, block: u64, bytes: &[u8]) -> Result<(), PillError> {
    file.write_at(&pool.copy_of(bytes), block * BLOCK as u64)?;
    Ok(file.sync()?)
}

/// Retries a read on a checksum error, which a concurrent write can cause.
fn read_with_retries<T>(
    mut read_once: impl FnMut() -> Result<Result<T, SlotError>, PillError>,
) -> Result<Result<T, SlotError>, PillError> {
    for _ in 1..READ_ATTEMPTS {
        match read_once()? {
            Err(SlotError::Checksum) => clock::pause(Duration::from_millis(20)),
            found => return Ok(found),
        }
    }
    read_once()
}

/// Runs a call of the built-in poison-pill agent, and returns a fence agent's result.
pub(super) async fn run(own: &str, call: &FenceCall) -> FenceResult {
    let own = own.to_owned();
    let limit = call.timeout;
    let call = call.clone();
    // The disk may hang. The thread then leaks, but the call still times out.
    let work = spawn_blocking(move || run_action(&own, &call));
    match tokio::time::timeout(limit, work).await {
        Ok(Ok(Ok((code, output)))) => FenceResult::Ended { code, output, errors: String::new() },
        Ok(Ok(Err(error))) => FenceResult::Ended { code: 1, output: String::new(), errors: error.to_string() },
        Ok(Err(error)) => FenceResult::Failed(error.to_string()),
        Err(_) => FenceResult::TimedOut,
    }
}

fn run_action(own: &str, call: &FenceCall) -> Result<(i32, String), PillError> {
    let disk = PillDisk::open(Path::new(call.input.0.get("disk").map_or("", String::as_str)))?;
    let target = call.target.as_deref().unwrap_or_default();
    match call.verb {
        FenceVerb::List => Ok((0, disk.names().join("\n"))),
        FenceVerb::Monitor => disk.read_heartbeat(own).map(|_| (0, String::new())),
        FenceVerb::Status => disk.status(target),
        FenceVerb::Off => disk.fence(own, target, SelfFenceAction::Off, call.timeout),
        FenceVerb::Reboot => disk.fence(own, target, SelfFenceAction::Reboot, call.timeout),
        FenceVerb::On => Ok((1, "a shared disk cannot power a node on".into())),
    }
}

impl PillDisk {
    fn status(&self, node: &str) -> Result<(i32, String), PillError> {
        let Some(first) = self.read_heartbeat(node)? else {
            return Ok((1, format!("{node} has never polled this disk")));
        };
        let started_at = clock::now();
        while clock::now().since(started_at) < HEARTBEAT_GAP_MAX {
            clock::pause(POLL_INTERVAL);
            if self.read_heartbeat(node)?.is_some_and(|heartbeat| heartbeat != first) {
                return Ok((0, "Status: ON".into()));
            }
        }
        Ok((2, "Status: OFF".into()))
    }

    fn fence(
        &self,
        own: &str,
        node: &str,
        ending: SelfFenceAction,
        limit: Duration,
    ) -> Result<(i32, String), PillError> {
        let Some(first) = self.read_heartbeat(node)? else {
            return Ok((1, format!("{node} has never polled this disk")));
        };
        // Zero means "no request acknowledged".
        let number = random::random_u64()?.max(1);
        let started_at = clock::now();
        self.write_request(node, &PoisonPill { number, incarnation: first.incarnation, ending, by: own.to_owned() })?;
        let mut watch = HeartbeatWatch { number, first, last: first, written: clock::now(), changed_at: clock::now() };
        loop {
            clock::pause(POLL_INTERVAL);
            let now = clock::now();
            if let Some(heartbeat) = self.read_heartbeat(node)? {
                watch.observe(now, heartbeat);
            }
            if let Some(why) = watch.fencing_proof(now) {
                return Ok((0, why.into()));
            }
            // Return before the call's timeout expires.
            if now.since(started_at) + POLL_INTERVAL * 4 > limit {
                return Ok((1, watch.unconfirmed_reason(now).into()));
            }
        }
    }
}

/// The fencing node's observations of the target's heartbeat.
struct HeartbeatWatch {
    number: u64,
    first: SlotHeartbeat,
    last: SlotHeartbeat,
    /// When the request was written.
    written: Instant,
    /// When the target's heartbeat last changed.
    changed_at: Instant,
}

impl HeartbeatWatch {
    fn observe(&mut self, now: Instant, heartbeat: SlotHeartbeat) {
        if heartbeat != self.last {
            (self.last, self.changed_at) = (heartbeat, now);
        }
    }

    /// The evidence that the target is fenced, or `None` if it may still be running.
    fn fencing_proof(&self, now: Instant) -> Option<&'static str> {
        let silence = now.since(self.changed_at.max(self.written));
        if self.last.incarnation != self.first.incarnation {
            return Some("the node has restarted");
        }
        if self.last.taken == self.number && silence >= SILENCE_TIMEOUT {
            return Some("the node acknowledged the fencing request");
        }
        let watchdog = Duration::from_millis(self.last.watchdog_ms.into());
        let timeout = Duration::from_millis(self.last.patience_ms.into());
        let is_reset = !watchdog.is_zero() && silence >= (watchdog + timeout) * 5 / 4;
        is_reset.then_some("the node stopped updating its slot, and its watchdog has reset it")
    }

    fn unconfirmed_reason(&self, now: Instant) -> &'static str {
        match now.since(self.changed_at) < HEARTBEAT_GAP_MAX {
            true => "the node is still running and ignores the fencing request",
            false if self.last.watchdog_ms == 0 => {
                "the node stopped updating its slot but has no watchdog, so it may still be running"
            }
            false => {
                "the node stopped updating its slot, but the timeout is shorter than its watchdog's; raise \
                 pcmk_off_timeout and pcmk_reboot_timeout"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shimai_cluster::state::Incarnation;

    fn heartbeat(counter: u64, beat: u64, watchdog_ms: u32, taken: u64) -> SlotHeartbeat {
        SlotHeartbeat { incarnation: Incarnation { counter, random: 0 }, beat, patience_ms: 10_000, watchdog_ms, taken }
    }

    /// Asserts the verdict for a node whose heartbeat changes from `first` to `last`, and then stops for `silence`
    /// seconds.
    fn check(first: SlotHeartbeat, last: SlotHeartbeat, silence: u64, is_certain: bool) {
        let start = Instant::from_nanos(0);
        let mut watch = HeartbeatWatch { number: 7, first, last: first, written: start, changed_at: start };
        watch.observe(start, last);
        let fencing_proof = watch.fencing_proof(start + Duration::from_secs(silence));
        assert_eq!(fencing_proof.is_some(), is_certain, "{last:?} {silence} {fencing_proof:?}");
    }

    #[test]
    fn silence_proves_fencing_only_after_an_ack_or_with_a_watchdog() {
        check(heartbeat(1, 5, 0, 0), heartbeat(1, 6, 0, 7), 4, false);
        check(heartbeat(1, 5, 0, 0), heartbeat(1, 6, 0, 7), 5, true);
        check(heartbeat(1, 5, 0, 0), heartbeat(1, 6, 0, 6), 3600, false);
        check(heartbeat(1, 5, 0, 0), heartbeat(2, 0, 0, 0), 0, true);
        check(heartbeat(1, 5, 0, 0), heartbeat(1, 5, 0, 0), 3600, false);
        check(heartbeat(1, 5, 10_000, 0), heartbeat(1, 5, 10_000, 0), 24, false);
        check(heartbeat(1, 5, 10_000, 0), heartbeat(1, 5, 10_000, 0), 25, true);
    }

    #[test]
    fn prepare_keeps_existing_slots_and_refuses_foreign_data() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk");
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        prepare(&path, &names(&["n1", "n2"]), false).unwrap();
        let disk = PillDisk::open(&path).unwrap();
        disk.write_heartbeat("n2", &heartbeat(1, 5, 0, 0)).unwrap();
        assert_eq!(prepare(&path, &names(&["n3", "n2"]), false).unwrap().names, ["n1", "n2", "n3"]);
        let disk = PillDisk::open(&path).unwrap();
        assert_eq!(
            (disk.read_heartbeat("n2").unwrap(), disk.read_heartbeat("n3").unwrap()),
            (Some(heartbeat(1, 5, 0, 0)), None)
        );
        assert!(disk.read_heartbeat("n9").unwrap_err().to_string().contains("no slot for n9, only for n1 n2 n3"));
        let other = dir.path().join("other");
        std::fs::write(&other, vec![7; 1 << 20]).unwrap();
        assert!(matches!(prepare(&other, &names(&["n1"]), false), Err(PillError::InUse { .. })));
        assert!(matches!(PillDisk::open(&other), Err(PillError::Slot { .. })));
        prepare(&other, &names(&["n1"]), true).unwrap();
        std::fs::write(&other, vec![0; 3 * BLOCK]).unwrap();
        assert!(matches!(prepare(&other, &names(&["n1", "n2"]), false), Err(PillError::Small { .. })));
    }
}
