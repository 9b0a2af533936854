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
//! Not here: the target's side (`watcher`), the on-disk format (`cluster::fencing::slot`).

use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

use shimai_cluster::fencing::call::{Answer, Call};
use shimai_cluster::fencing::device::Verb;
use shimai_cluster::fencing::slot::{BLOCK, Directory, Ending, Life, Order, PLACE_BLOCKS, SlotError};
use shimai_cluster::grants::Mark;
use shimai_io::block_file::{BlockFile, BlockFileError, Claim, Create, Mode};
use shimai_io::buffer::BufferPool;
use shimai_io::{clock, random};
use shimai_model::time::Instant;

/// The interval at which a node reads its slot.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// The silence after an acknowledgement that counts as proof of fencing. A node that fails to fence itself writes again
/// before that.
pub(super) const SILENCE: Duration = Duration::from_secs(5);

/// The interval at which the fencing node polls the target's slot.
const LOOK: Duration = Duration::from_millis(250);

/// The longest expected silence of a live node. It writes each second, but the disk may be busy.
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// The number of attempts to read a block with a bad checksum, which a concurrent write can cause.
const LOOKS: usize = 5;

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
pub struct Disk {
    file: BlockFile,
    pool: BufferPool,
    directory: Directory,
}

/// Allocates a slot on a disk for each node that has none. Creates the file if it is missing.
///
/// # Errors
/// If the disk fails, is too small, or has other data and `overwrites` is false.
pub fn prepare(path: &Path, nodes: &[String], overwrites: bool) -> Result<Directory, PillError> {
    let file = open(path, Create::IfMissing { bytes: FILE_BYTES }, 0)?;
    let pool = BufferPool::with_limit(0);
    let first = read(&file, &pool, 0)?;
    let is_blank = first.iter().all(|byte| *byte == 0);
    let mut directory = match Directory::decode(&first) {
        Ok(directory) => directory,
        Err(_) if is_blank || overwrites => Directory { disk: random::random_u64()?, names: Vec::new() },
        Err(_) => return Err(PillError::InUse { path: path.to_owned() }),
    };
    let fail = |source| PillError::Slot { path: path.to_owned(), source };
    for node in nodes.iter().filter(|node| !directory.names.contains(node)).collect::<Vec<_>>() {
        directory.names.push(node.clone());
        let block = directory.order_block(node).expect("it has just been given one");
        let needed = (block + PLACE_BLOCKS) * BLOCK as u64;
        if file.size() < needed {
            return Err(PillError::Small { path: path.to_owned(), found: file.size(), needed });
        }
        (block..block + PLACE_BLOCKS).try_for_each(|block| write(&file, &pool, block, &[0; BLOCK]))?;
    }
    write(&file, &pool, 0, &directory.encode().map_err(fail)?)?;
    Ok(directory)
}

impl Disk {
    /// Opens a disk that was prepared.
    ///
    /// # Errors
    /// If the disk fails, or is not a poison-pill disk.
    pub fn open(path: &Path) -> Result<Self, PillError> {
        let (file, pool) = (open(path, Create::Never, 0)?, BufferPool::with_limit(1 << 16));
        let directory = looked(|| Ok(Directory::decode(&read(&file, &pool, 0)?)));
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
    pub(super) fn order(&self, node: &str) -> Result<Option<Order>, PillError> {
        let block = self.block(node)?;
        self.judged(looked(|| Ok(Order::decode(&read(&self.file, &self.pool, block)?)))?)
    }

    /// Reads a node's latest heartbeat.
    pub(super) fn life(&self, node: &str) -> Result<Option<Life>, PillError> {
        let block = self.block(node)? + 1;
        self.judged(looked(|| Ok(Life::decode(&read(&self.file, &self.pool, block)?)))?)
    }

    /// Writes a fencing request to a node's slot.
    pub(super) fn put_order(&self, node: &str, order: &Order) -> Result<(), PillError> {
        write(&self.file, &self.pool, self.block(node)?, &order.encode())
    }

    /// Writes a node's heartbeat.
    pub(super) fn put_life(&self, node: &str, life: &Life) -> Result<(), PillError> {
        write(&self.file, &self.pool, self.block(node)? + 1, &life.encode())
    }

    /// Durably writes `node`'s quorum-disk mark (`grants::Mark`), and then reads that of `other`.
    ///
    /// # Errors
    /// The disk fails, either node has no slot, or a write of a killed daemon is still in flight.
    pub fn exchange(&self, node: &str, mark: Mark, other: &str) -> Result<Option<Mark>, PillError> {
        let (own, other) = (self.block(node)? + 2, self.block(other)? + 2);
        let file = open(self.file.path(), Create::Never, own)?;
        if !file.is_direct() {
            return Err(PillError::Cached { path: file.path().to_owned() });
        }
        file.lock()?;
        write(&file, &self.pool, own, &mark.encode())?;
        self.judged(looked(|| Ok(Mark::decode(&read(&file, &self.pool, other)?)))?)
    }

    fn block(&self, node: &str) -> Result<u64, PillError> {
        let (path, names) = (self.file.path().to_owned(), self.directory.names.join(" "));
        self.directory.order_block(node).ok_or_else(|| PillError::Stranger { path, node: node.to_owned(), names })
    }

    fn judged<T>(&self, found: Result<T, SlotError>) -> Result<T, PillError> {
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
fn looked<T>(
    mut look: impl FnMut() -> Result<Result<T, SlotError>, PillError>,
) -> Result<Result<T, SlotError>, PillError> {
    for _ in 1..LOOKS {
        match look()? {
            Err(SlotError::Checksum) => clock::pause(Duration::from_millis(20)),
            found => return Ok(found),
        }
    }
    look()
}

/// Runs a call of the built-in poison-pill agent, and returns a fence agent's result.
pub(super) async fn run(own: &str, call: &Call) -> Answer {
    let (own, call, limit) = (own.to_owned(), call.clone(), call.timeout);
    // The disk may hang. The thread then leaks, but the call still times out.
    let work = tokio::task::spawn_blocking(move || act(&own, &call));
    match tokio::time::timeout(limit, work).await {
        Ok(Ok(Ok((code, output)))) => Answer::Ended { code, output, errors: String::new() },
        Ok(Ok(Err(error))) => Answer::Ended { code: 1, output: String::new(), errors: error.to_string() },
        Ok(Err(error)) => Answer::Failed(error.to_string()),
        Err(_) => Answer::TimedOut,
    }
}

fn act(own: &str, call: &Call) -> Result<(i32, String), PillError> {
    let disk = Disk::open(Path::new(call.input.0.get("disk").map_or("", String::as_str)))?;
    let target = call.target.as_deref().unwrap_or_default();
    match call.verb {
        Verb::List => Ok((0, disk.names().join("\n"))),
        Verb::Monitor => disk.life(own).map(|_| (0, String::new())),
        Verb::Status => disk.status(target),
        Verb::Off => disk.shoot(own, target, Ending::Off, call.timeout),
        Verb::Reboot => disk.shoot(own, target, Ending::Reboot, call.timeout),
        Verb::On => Ok((1, "a shared disk cannot power a node on".into())),
    }
}

impl Disk {
    fn status(&self, node: &str) -> Result<(i32, String), PillError> {
        let Some(first) = self.life(node)? else { return Ok((1, format!("{node} has never polled this disk"))) };
        let begun = clock::now();
        while clock::now().since(begun) < PAUSE_MAX {
            clock::pause(LOOK);
            if self.life(node)?.is_some_and(|life| life != first) {
                return Ok((0, "Status: ON".into()));
            }
        }
        Ok((2, "Status: OFF".into()))
    }

    fn shoot(&self, own: &str, node: &str, ending: Ending, limit: Duration) -> Result<(i32, String), PillError> {
        let Some(first) = self.life(node)? else { return Ok((1, format!("{node} has never polled this disk"))) };
        // Zero means "no request acknowledged".
        let number = random::random_u64()?.max(1);
        let begun = clock::now();
        self.put_order(node, &Order { number, incarnation: first.incarnation, ending, by: own.to_owned() })?;
        let mut watch = Watch { number, first, last: first, written: clock::now(), heard: clock::now() };
        loop {
            clock::pause(LOOK);
            let now = clock::now();
            if let Some(life) = self.life(node)? {
                watch.see(now, life);
            }
            if let Some(why) = watch.verdict(now) {
                return Ok((0, why.into()));
            }
            // Return before the call's timeout expires.
            if now.since(begun) + LOOK * 4 > limit {
                return Ok((1, watch.excuse(now).into()));
            }
        }
    }
}

/// The fencing node's observations of the target's heartbeat.
struct Watch {
    number: u64,
    first: Life,
    last: Life,
    /// When the request was written.
    written: Instant,
    /// When the target's heartbeat last changed.
    heard: Instant,
}

impl Watch {
    fn see(&mut self, now: Instant, life: Life) {
        if life != self.last {
            (self.last, self.heard) = (life, now);
        }
    }

    /// The evidence that the target is fenced, or `None` if it may still be running.
    fn verdict(&self, now: Instant) -> Option<&'static str> {
        let silence = now.since(self.heard.max(self.written));
        if self.last.incarnation != self.first.incarnation {
            return Some("the node has restarted");
        }
        if self.last.taken == self.number && silence >= SILENCE {
            return Some("the node acknowledged the fencing request");
        }
        let watchdog = Duration::from_millis(self.last.watchdog_ms.into());
        let patience = Duration::from_millis(self.last.patience_ms.into());
        let is_reset = !watchdog.is_zero() && silence >= (watchdog + patience) * 5 / 4;
        is_reset.then_some("the node stopped updating its slot, and its watchdog has reset it")
    }

    fn excuse(&self, now: Instant) -> &'static str {
        match now.since(self.heard) < PAUSE_MAX {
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

    fn life(counter: u64, beat: u64, watchdog_ms: u32, taken: u64) -> Life {
        Life { incarnation: Incarnation { counter, random: 0 }, beat, patience_ms: 10_000, watchdog_ms, taken }
    }

    /// Asserts the verdict for a node whose heartbeat changes from `first` to `last`, and then stops for `silence`
    /// seconds.
    fn check(first: Life, last: Life, silence: u64, is_certain: bool) {
        let start = Instant::from_nanos(0);
        let mut watch = Watch { number: 7, first, last: first, written: start, heard: start };
        watch.see(start, last);
        let verdict = watch.verdict(start + Duration::from_secs(silence));
        assert_eq!(verdict.is_some(), is_certain, "{last:?} {silence} {verdict:?}");
    }

    #[test]
    fn silence_proves_fencing_only_after_an_ack_or_with_a_watchdog() {
        check(life(1, 5, 0, 0), life(1, 6, 0, 7), 4, false);
        check(life(1, 5, 0, 0), life(1, 6, 0, 7), 5, true);
        check(life(1, 5, 0, 0), life(1, 6, 0, 6), 3600, false);
        check(life(1, 5, 0, 0), life(2, 0, 0, 0), 0, true);
        check(life(1, 5, 0, 0), life(1, 5, 0, 0), 3600, false);
        check(life(1, 5, 10_000, 0), life(1, 5, 10_000, 0), 24, false);
        check(life(1, 5, 10_000, 0), life(1, 5, 10_000, 0), 25, true);
    }

    #[test]
    fn prepare_keeps_existing_slots_and_refuses_foreign_data() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("disk");
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        prepare(&path, &names(&["n1", "n2"]), false).unwrap();
        let disk = Disk::open(&path).unwrap();
        disk.put_life("n2", &life(1, 5, 0, 0)).unwrap();
        assert_eq!(prepare(&path, &names(&["n3", "n2"]), false).unwrap().names, ["n1", "n2", "n3"]);
        let disk = Disk::open(&path).unwrap();
        assert_eq!((disk.life("n2").unwrap(), disk.life("n3").unwrap()), (Some(life(1, 5, 0, 0)), None));
        assert!(disk.life("n9").unwrap_err().to_string().contains("no slot for n9, only for n1 n2 n3"));
        let other = folder.path().join("other");
        std::fs::write(&other, vec![7; 1 << 20]).unwrap();
        assert!(matches!(prepare(&other, &names(&["n1"]), false), Err(PillError::InUse { .. })));
        assert!(matches!(Disk::open(&other), Err(PillError::Slot { .. })));
        prepare(&other, &names(&["n1"]), true).unwrap();
        std::fs::write(&other, vec![0; 3 * BLOCK]).unwrap();
        assert!(matches!(prepare(&other, &names(&["n1", "n2"]), false), Err(PillError::Small { .. })));
    }
}
