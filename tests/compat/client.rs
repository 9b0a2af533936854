//! A client that writes to a volume throughout an upgrade, and verifies its acknowledged writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use crate::nbd::Nbd;
use crate::site::{COPY_NODES, Site};
use crate::wait::{SHORT, pause, until};

const BLOCK_BYTES: u64 = 4096;
/// The client writes to this many blocks in turn. A prime, so that a stride visits them all.
const BLOCKS: u64 = 4001;
const STRIDE: u64 = 1237;

/// The number of the last acknowledged write to each block.
pub(crate) type Ledger = BTreeMap<u64, u64>;

fn payload(write: u64) -> Vec<u8> {
    write.to_le_bytes().repeat(BLOCK_BYTES as usize / 8)
}

pub(crate) fn assert_ledger(place: &str, volume: &[u8], ledger: &Ledger) {
    for (block, found) in (0..BLOCKS).zip(volume.chunks(BLOCK_BYTES as usize)) {
        let write = ledger.get(&block).copied().unwrap_or(0);
        assert!(found == payload(write), "{place}: block {block} does not hold write {write}");
    }
}

/// A thread that writes to whichever node is Primary, and reads its earlier writes back.
pub(crate) struct Client {
    acknowledged: Arc<AtomicU64>,
    should_stop: Arc<AtomicBool>,
    thread: JoinHandle<Ledger>,
}

impl Client {
    pub(crate) fn start(site: &Site, volume: &'static str) -> Self {
        let acknowledged = Arc::new(AtomicU64::new(0));
        let should_stop = Arc::new(AtomicBool::new(false));
        let count = Arc::clone(&acknowledged);
        let stop = Arc::clone(&should_stop);
        let sockets = COPY_NODES.map(|node| site.nbd_socket(node, volume));
        let thread = std::thread::spawn(move || {
            let mut ledger = Ledger::new();
            let mut connection = None;
            for write in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                // An unacknowledged write is repeated on the next Primary, so each block has one possible content.
                until("a write is acknowledged", SHORT, || {
                    let open = || sockets.iter().find_map(|socket| Nbd::open(socket, volume).ok());
                    let mut nbd = connection.take().or_else(open).ok_or("no node serves the volume")?;
                    write_and_verify(&mut nbd, write, &mut ledger)?;
                    connection = Some(nbd);
                    Ok::<(), String>(())
                });
                count.store(write, Ordering::Relaxed);
                pause(std::time::Duration::ZERO);
            }
            ledger
        });
        Self { acknowledged, should_stop, thread }
    }

    pub(crate) fn wait_for_progress(&self) {
        let goal = self.acknowledged.load(Ordering::Relaxed) + 20;
        until("the client makes progress", SHORT, || {
            assert!(!self.thread.is_finished(), "the client has failed");
            (self.acknowledged.load(Ordering::Relaxed) >= goal).then_some(()).ok_or("too few writes")
        });
    }

    pub(crate) fn stop(self) -> Ledger {
        self.should_stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("the client has failed")
    }
}

/// Makes one write, and reads back the one before it and an old one.
fn write_and_verify(nbd: &mut Nbd, write: u64, ledger: &mut Ledger) -> Result<(), String> {
    let block_of = |write: u64| write * STRIDE % BLOCKS;
    nbd.write(block_of(write) * BLOCK_BYTES, &payload(write))?;
    ledger.insert(block_of(write), write);
    for block in [write - 1, write / 2].map(block_of) {
        let expected = ledger.get(&block).copied().unwrap_or(0);
        let found = nbd.read(block * BLOCK_BYTES, BLOCK_BYTES as u32)?;
        assert!(found == payload(expected), "block {block} has lost the acknowledged write {expected}");
    }
    Ok(())
}
