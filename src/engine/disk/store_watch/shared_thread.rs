//! The threads that check the disks of the whole process, one for each set of file systems. Each ends with its last disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use shimai_io::clock;
use shimai_replica::store::StoreUse;

use super::watched_disk::WatchedDisk;

/// Short enough to fail a damaged disk within two seconds on a busy machine.
pub(super) const INTERVAL: Duration = Duration::from_millis(500);

/// The queue of each thread, by its file systems.
static THREADS: Mutex<BTreeMap<BTreeSet<u64>, Weak<mpsc::Sender<Message>>>> = Mutex::new(BTreeMap::new());
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// A change of the disk with this id.
enum Message {
    Add(u64, Box<WatchedDisk>),
    SetUse(u64, StoreUse),
    Remove(u64),
}

/// Keeps a disk in its thread's checks.
#[derive(Debug)]
pub(super) struct Registration {
    id: u64,
    queue: Arc<mpsc::Sender<Message>>,
}

impl Registration {
    /// Adds a disk to the thread for these file systems, and starts that thread if necessary.
    pub(super) fn new(file_systems: &BTreeSet<u64>, disk: WatchedDisk) -> io::Result<Self> {
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let mut message = Message::Add(id, Box::new(disk));
        let mut threads = THREADS.lock();
        if let Some(queue) = threads.get(file_systems).and_then(Weak::upgrade) {
            match queue.send(message) {
                Ok(()) => return Ok(Self { id, queue }),
                // The thread has panicked.
                Err(mpsc::SendError(unsent)) => message = unsent,
            }
        }
        let (queue, messages) = mpsc::channel();
        queue.send(message).expect("the receiver is still here");
        std::thread::Builder::new().name("store-watch".to_owned()).spawn(move || run(&messages))?;
        let queue = Arc::new(queue);
        threads.retain(|_, queue| queue.strong_count() > 0);
        threads.insert(file_systems.clone(), Arc::downgrade(&queue));
        Ok(Self { id, queue })
    }

    pub(super) fn set_use(&self, used: StoreUse) {
        // The thread ends only after the last sender is dropped.
        let _ = self.queue.send(Message::SetUse(self.id, used));
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let _ = self.queue.send(Message::Remove(self.id));
    }
}

/// Checks all disks in one round, so that the thread wakes twice a second for any number of them.
fn run(messages: &mpsc::Receiver<Message>) {
    let mut disks: BTreeMap<u64, Box<WatchedDisk>> = BTreeMap::new();
    let mut next_round = clock::now() + INTERVAL;
    loop {
        match messages.recv_timeout(next_round.since(clock::now())) {
            Ok(Message::Add(id, disk)) => _ = disks.insert(id, disk),
            Ok(Message::SetUse(id, used)) => disks.get_mut(&id).into_iter().for_each(|disk| disk.set_use(used)),
            Ok(Message::Remove(id)) => _ = disks.remove(&id),
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                disks.values_mut().for_each(|disk| disk.check());
                next_round = clock::now() + INTERVAL;
            }
        }
    }
}
