//! A client that keeps writing, reconnects to whichever node serves, and records all writes in one ledger.
//!
//! A write in flight when a connection is lost stays uncertain until the block is rewritten. The ledger therefore knows
//! each block's legal contents across any number of moves.

use crate::harness::configuration::RESOURCE;
use crate::harness::load::{BLOCK, Ledger, Rng};
use crate::harness::nbd::Nbd;
use crate::harness::wait::until;
use crate::pause;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// The number of writes that the writer keeps in flight.
const DEPTH: usize = 8;
/// Blocks that are written.
const BLOCKS: u64 = 500;
/// Every Nth write has the FUA flag.
const WRITES_PER_FUA: u64 = 50;
/// The client pauses after this many writes, to keep a steady load without saturating the machine.
const WRITES_PER_PAUSE: u64 = 32;
const PAUSE: Duration = Duration::from_millis(10);

/// A connector: opens the export, or returns why it cannot.
pub(crate) type Connector = Box<dyn FnMut() -> Result<Nbd, String> + Send>;

/// A handle to the writing client's thread.
pub(crate) struct Writer {
    thread: Option<JoinHandle<Ledger>>,
    should_stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    sessions: Arc<AtomicU64>,
}

impl Writer {
    /// Starts writing. The connectors in `connectors` are tried in turn.
    pub(crate) fn start(mut connectors: Vec<Connector>, seed: u64) -> Self {
        let should_stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let sessions = Arc::new(AtomicU64::new(0));
        let is_stopping = should_stop.clone();
        let count = acknowledged.clone();
        let opened = sessions.clone();
        let thread = std::thread::spawn(move || {
            let mut ledger = Ledger::default();
            let mut rng = Rng::new(seed);
            while !is_stopping.load(Ordering::Relaxed) {
                for connector in &mut connectors {
                    let Ok(nbd) = connector() else {
                        pause(PAUSE);
                        continue;
                    };
                    opened.fetch_add(1, Ordering::Relaxed);
                    let mut session = Session { nbd, ledger: &mut ledger, in_flight: BTreeMap::new(), count: &count };
                    // After any error, continue with the next connector.
                    let _ = session.run(&mut rng, &is_stopping);
                }
            }
            ledger
        });
        Self { thread: Some(thread), should_stop, acknowledged, sessions }
    }

    /// How many writes were acknowledged so far.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// How often a connection was made.
    pub(crate) fn sessions(&self) -> u64 {
        self.sessions.load(Ordering::Relaxed)
    }

    /// Waits until `more` further writes are acknowledged.
    pub(crate) fn wait_for(&self, more: u64, limit: Duration) {
        let goal = self.acknowledged() + more;
        until(&format!("{more} more writes are acknowledged"), limit, || match self.acknowledged() {
            now if now >= goal => Ok(()),
            now => Err(format!("{now} of {goal}")),
        });
    }

    /// Stops the writer and returns its ledger of what the disks must contain.
    pub(crate) fn stop(mut self) -> Ledger {
        self.should_stop.store(true, Ordering::Relaxed);
        self.thread.take().expect("the writer is stopped only once").join().expect("the writer does not panic")
    }
}

impl Drop for Writer {
    /// Signals the thread without joining it, so that a failed test does not hang. The thread exits when the daemons
    /// do.
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
    }
}

struct Session<'a> {
    nbd: Nbd,
    ledger: &'a mut Ledger,
    /// The block and write number of each write in flight, by NBD cookie.
    in_flight: BTreeMap<u64, (u64, u64)>,
    count: &'a AtomicU64,
}

impl Session<'_> {
    fn run(&mut self, rng: &mut Rng, is_stopping: &AtomicBool) -> Result<(), String> {
        while !is_stopping.load(Ordering::Relaxed) {
            while self.in_flight.len() < DEPTH {
                self.begin(rng)?;
            }
            self.complete()?;
        }
        while !self.in_flight.is_empty() {
            self.complete()?;
        }
        self.nbd.flush()
    }

    fn begin(&mut self, rng: &mut Rng) -> Result<(), String> {
        let busy: BTreeSet<u64> = self.in_flight.values().map(|(block, _)| *block).collect();
        let block = loop {
            let block = rng.below(BLOCKS);
            if !busy.contains(&block) {
                break block;
            }
        };
        let payload = self.ledger.begin(block);
        let number = self.ledger.writes();
        let cookie = self.nbd.begin_write(block * BLOCK, &payload, number.is_multiple_of(WRITES_PER_FUA))?;
        self.in_flight.insert(cookie, (block, number));
        if number.is_multiple_of(WRITES_PER_PAUSE) {
            pause(PAUSE);
        }
        Ok(())
    }

    fn complete(&mut self) -> Result<(), String> {
        let (cookie, result) = self.nbd.reply()?;
        let (block, number) = self.in_flight.remove(&cookie).expect("the client knows its cookies");
        result.map_err(|(number, message)| format!("error {number}: {message}"))?;
        self.ledger.settle(block, number);
        self.count.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

/// Returns a connector for a node's unix socket.
pub(crate) fn local_connector(socket: std::path::PathBuf) -> Connector {
    Box::new(move || Nbd::open(&socket, RESOURCE))
}
