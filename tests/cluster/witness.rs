//! Witness clients, one fixed to each node, that check which node serves when.
//!
//! Both read and write the same few blocks whenever their node allows it, and every write has a unique value. The
//! history must be linearizable (`history`). A session also belongs to one tenure: once the other node has served, no
//! further request in that session may succeed.

use crate::harness::configuration::RESOURCE;
use crate::harness::load::{BLOCK, Dice};
use crate::harness::nbd::Nbd;
use crate::history::{History, Kind};
use crate::pause;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The first block that the witnesses use, past the writer's blocks. `BLOCKS` is their number.
const FIRST_BLOCK: u64 = 600;
const BLOCKS: usize = 4;
const REST: Duration = Duration::from_millis(3);

/// The observations of both witnesses.
#[derive(Default)]
struct Book {
    /// A logical clock that ticks on every request and reply. Its values are also the request ids.
    order: u64,
    history: History,
    /// For each node, the id and send time of the last request that it served.
    answered: [Option<(u64, Instant)>; 2],
    /// A description of the first reply in a session whose tenure had ended.
    late: Option<String>,
}

#[derive(Default)]
struct Shared {
    book: Mutex<Book>,
    shall_stop: AtomicBool,
}

/// The running witness clients.
pub(crate) struct Witnesses {
    threads: Vec<JoinHandle<()>>,
    shared: Arc<Shared>,
}

impl Witnesses {
    /// Starts one witness on each node's NBD socket.
    pub(crate) fn start(sockets: [PathBuf; 2]) -> Self {
        let shared = Arc::<Shared>::default();
        let begin = |(node, socket): (usize, PathBuf)| {
            let (shared, mut dice) = (Arc::clone(&shared), Dice::new(1 + node as u64));
            std::thread::spawn(move || {
                while !shared.shall_stop.load(Ordering::Relaxed) {
                    // An error means that this node is not serving.
                    let _ = shared.watch(node, &socket, &mut dice);
                    pause(2 * REST);
                }
            })
        };
        Self { threads: sockets.into_iter().enumerate().map(begin).collect(), shared }
    }

    /// True if `node` has served a request that was sent after `moment`.
    pub(crate) fn has_answered_since(&self, node: usize, moment: Instant) -> bool {
        self.shared.book().answered[node].is_some_and(|(_, sent)| sent > moment)
    }

    /// Stops the witnesses, and asserts that the history is linearizable and has no reply from an ended tenure.
    pub(crate) fn stop(mut self) {
        self.shared.shall_stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().expect("no witness panics"));
        let book = self.shared.book();
        assert_eq!(book.late, None);
        (0..BLOCKS).for_each(|block| book.history.judge(block).expect("the history is linearizable"));
    }
}

impl Drop for Witnesses {
    fn drop(&mut self) {
        self.shared.shall_stop.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    /// Locks the observations and advances the logical clock.
    fn book(&self) -> MutexGuard<'_, Book> {
        let mut book = self.book.lock().expect("no witness panics");
        book.order += 1;
        book
    }

    /// Runs one NBD session until it fails or the witnesses stop.
    fn watch(&self, node: usize, socket: &Path, dice: &mut Dice) -> Result<(), String> {
        let mut nbd = Nbd::open(socket, RESOURCE)?;
        let mut first_answer = None;
        while !self.shall_stop.load(Ordering::Relaxed) {
            // Start each session with a read, to see which data the new tenure has.
            let (block, is_read) = (dice.below(BLOCKS as u64), first_answer.is_none() || dice.below(3) > 0);
            let mut book = self.book();
            let (id, sent, elsewhere) = (book.order, Instant::now(), book.answered[1 - node]);
            book.history.begin(id, if is_read { Kind::Read } else { Kind::Write(id) }, block as usize, id);
            drop(book);
            let offset = (FIRST_BLOCK + block) * BLOCK;
            let value = match is_read {
                true => u64::from_le_bytes(nbd.read(offset, 512)?[..8].try_into().expect("a sector has eight bytes")),
                false => nbd.write(offset, &id.to_le_bytes().repeat(BLOCK as usize / 8)).map(|()| id)?,
            };
            let mut book = self.book();
            let heard = book.order;
            book.history.end(id, value, heard, true);
            book.answered[node] = Some((id, sent));
            let first = *first_answer.get_or_insert(heard);
            if let Some((other, _)) = elsewhere.filter(|(other, _)| *other > first) {
                book.late
                    .get_or_insert(format!("node {node} answers {id} in a session of {first}, the other one {other}"));
            }
            drop(book);
            pause(REST);
        }
        Ok(())
    }
}
