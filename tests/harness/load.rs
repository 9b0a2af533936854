//! A verifying writer: it writes numbered data to random blocks, and keeps a ledger of acknowledged writes.
//!
//! Every sector carries the number of its write. When read back, each sector must carry the last acknowledged number,
//! or that of a write in doubt: sent, but neither acknowledged nor refused. The writer never has two writes to one
//! block in flight, so "last" is well defined.

use super::nbd::Nbd;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

/// The size of a write, which is the range of one bitmap bit.
pub(crate) const BLOCK: u64 = 4096;
/// The number of writes that the load keeps in flight.
const DEPTH: usize = 32;
/// Every Nth write has the FUA flag.
const WRITES_PER_FUA: u64 = 50;
/// A flush follows every Nth write.
const WRITES_PER_FLUSH: u64 = 256;

/// The record of writes, from which the legal contents of each block follow.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    /// Number of the last acknowledged write, by block.
    last_acknowledged: BTreeMap<u64, u64>,
    /// Numbers of writes in doubt, by block.
    in_doubt: BTreeMap<u64, BTreeSet<u64>>,
    /// The number of the most recently started write.
    next: u64,
    /// The error that stopped the writer, if any.
    pub(crate) error: Option<String>,
}

impl Ledger {
    /// Blocks that were written, or may have been.
    pub(crate) fn touched(&self) -> BTreeSet<u64> {
        self.last_acknowledged.keys().chain(self.in_doubt.keys()).copied().collect()
    }

    /// How many writes were begun.
    pub(crate) fn writes(&self) -> u64 {
        self.next
    }

    /// Checks every touched block against the ledger. `read` returns a block's bytes.
    ///
    /// # Panics
    /// If a sector holds neither the last acknowledged write nor one in doubt.
    pub(crate) fn check(&self, what: &str, mut read: impl FnMut(u64) -> Vec<u8>) {
        for block in self.touched() {
            let settled = self.last_acknowledged.get(&block).copied().unwrap_or(0);
            let in_doubt = self.in_doubt.get(&block).cloned().unwrap_or_default();
            for (sector, bytes) in read(block).chunks(512).enumerate() {
                let found = number_of(bytes, block, sector);
                let is_legal = found.is_some_and(|found| found == settled || in_doubt.contains(&found));
                assert!(
                    is_legal,
                    "{what}: block {block}, sector {sector} holds write {found:?}; acknowledged last: {settled}, in doubt: {in_doubt:?}"
                );
            }
        }
    }

    /// Records a new write to `block` as in doubt until `settle`, and returns its payload.
    pub(crate) fn begin(&mut self, block: u64) -> Vec<u8> {
        self.next += 1;
        self.in_doubt.entry(block).or_default().insert(self.next);
        contents(block, self.next)
    }

    /// Records that write `number` to `block` was acknowledged.
    pub(crate) fn settle(&mut self, block: u64, number: u64) {
        self.last_acknowledged.insert(block, number);
        self.in_doubt.remove(&block);
    }
}

/// Returns the payload of write `number` to `block`.
fn contents(block: u64, number: u64) -> Vec<u8> {
    Vec::from_iter((0..BLOCK / 512).map(|sector| sector_contents(block, sector, number))).concat()
}

fn sector_contents(block: u64, sector: u64, number: u64) -> Vec<u8> {
    [number.to_le_bytes(), tag(block, sector).to_le_bytes()].as_flattened().repeat(32)
}

/// Returns a value unique to this sector's position.
fn tag(block: u64, sector: u64) -> u64 {
    (block << 3 | sector) ^ 0x5348_494d_4149_0000
}

/// Returns the number of the write in a sector: 0 if unwritten, `None` if the data is unknown or torn.
fn number_of(bytes: &[u8], block: u64, sector: usize) -> Option<u64> {
    if bytes.iter().all(|&byte| byte == 0) {
        return Some(0);
    }
    let head: [u8; 8] = bytes.get(..8)?.try_into().ok()?;
    let number = u64::from_le_bytes(head);
    (sector_contents(block, sector as u64, number) == bytes).then_some(number)
}

/// A small seeded random number generator. Tests print the seed, so failures can be reproduced.
#[derive(Clone, Debug)]
pub(crate) struct Rng(u64);

impl Rng {
    /// Creates a generator from `seed`.
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    /// A number below `limit`.
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 16) % limit
    }
}

/// A handle to a verifying writer that runs in a thread.
pub(crate) struct Load {
    thread: JoinHandle<Ledger>,
    should_stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
}

impl Load {
    /// Starts random writes to `blocks` of an export, continuing `ledger`.
    pub(crate) fn start(socket: &Path, export: &str, blocks: Vec<u64>, seed: u64, ledger: Ledger) -> Self {
        assert!(blocks.len() > DEPTH, "fewer blocks than writes in flight");
        let nbd = Nbd::open(socket, export).unwrap_or_else(|error| panic!("the export cannot be opened: {error}"));
        let should_stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let mut writer = Writer {
            nbd,
            rng: Rng::new(seed),
            blocks,
            ledger,
            in_flight: BTreeMap::new(),
            should_stop: should_stop.clone(),
            acknowledged: acknowledged.clone(),
        };
        let thread = std::thread::spawn(move || {
            writer.ledger.error = writer.run().err();
            writer.ledger
        });
        Self { thread, should_stop, acknowledged }
    }

    /// How many writes were acknowledged so far.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Waits until `more` further writes are acknowledged, or the writer has stopped. Tests use it to time their
    /// faults.
    pub(crate) fn wait_for(&self, more: u64) {
        let goal = self.acknowledged() + more;
        super::wait::until(&format!("{more} more writes are acknowledged"), super::LONG, || {
            let now = self.acknowledged();
            if now >= goal || self.thread.is_finished() { Ok(()) } else { Err(format!("{now} of {goal}")) }
        });
    }

    /// Stops the writer after its requests are completed and flushed. Asserts that it had no error, and returns the
    /// ledger.
    pub(crate) fn stop(self) -> Ledger {
        self.should_stop.store(true, Ordering::Relaxed);
        let ledger = self.thread.join().expect("the writer does not panic");
        assert_eq!(ledger.error, None, "the writer must have seen no error");
        ledger
    }

    /// Waits for the writer to fail after its export died, and returns the ledger.
    pub(crate) fn wait_for_failure(self) -> Ledger {
        let ledger = self.thread.join().expect("the writer does not panic");
        assert!(ledger.error.is_some(), "the writer must have seen the export fail");
        ledger
    }
}

struct Writer {
    nbd: Nbd,
    rng: Rng,
    blocks: Vec<u64>,
    ledger: Ledger,
    /// The block and write number of each request in flight, by cookie. `None` is a flush.
    in_flight: BTreeMap<u64, Option<(u64, u64)>>,
    should_stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
}

impl Writer {
    fn run(&mut self) -> Result<(), String> {
        while !self.should_stop.load(Ordering::Relaxed) {
            while self.nbd.in_flight() < DEPTH {
                self.begin()?;
            }
            self.complete()?;
        }
        while self.nbd.in_flight() > 0 {
            self.complete()?;
        }
        self.nbd.flush()
    }

    fn begin(&mut self) -> Result<(), String> {
        let block = loop {
            let block = self.blocks[self.rng.below(self.blocks.len() as u64) as usize];
            if !self.in_flight.values().flatten().any(|(in_flight, _)| *in_flight == block) {
                break block;
            }
        };
        let payload = self.ledger.begin(block);
        let number = self.ledger.next;
        let cookie = self.nbd.begin_write(block * BLOCK, &payload, number.is_multiple_of(WRITES_PER_FUA))?;
        self.in_flight.insert(cookie, Some((block, number)));
        if number.is_multiple_of(WRITES_PER_FLUSH) {
            let cookie = self.nbd.begin_flush()?;
            self.in_flight.insert(cookie, None);
        }
        Ok(())
    }

    fn complete(&mut self) -> Result<(), String> {
        let (cookie, result) = self.nbd.reply()?;
        let request = self.in_flight.remove(&cookie).expect("the client knows its cookies");
        result.map_err(|(number, message)| format!("error {number}: {message}"))?;
        if let Some((block, number)) = request {
            self.ledger.settle(block, number);
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}
