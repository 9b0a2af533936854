//! Who answers when: a small client for each node that never goes anywhere else.
//!
//! Both read and write the same few blocks whenever their nodes let them, each write with a number of its own. What they see must be
//! linearizable (`history`). And a session belongs to one tenure: once the other node has served, nothing that is asked in it is answered.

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

/// The first of the blocks, behind those of the writer, and how many.
const FIRST_BLOCK: u64 = 600;
const BLOCKS: usize = 4;
const REST: Duration = Duration::from_millis(3);

/// What both have seen.
#[derive(Default)]
struct Book {
    /// Grows whenever something is sent or heard: a time without ties, which also names requests.
    order: u64,
    history: History,
    /// By node: when the last request was sent that it has answered.
    answered: [Option<(u64, Instant)>; 2],
    /// An answer in a session whose tenure was over.
    late: Option<String>,
}

#[derive(Default)]
struct Shared {
    book: Mutex<Book>,
    shall_stop: AtomicBool,
}

/// The clients at work.
pub(crate) struct Witnesses {
    threads: Vec<JoinHandle<()>>,
    shared: Arc<Shared>,
}

impl Witnesses {
    /// Begins, with a socket for each node.
    pub(crate) fn start(sockets: [PathBuf; 2]) -> Self {
        let shared = Arc::<Shared>::default();
        let begin = |(node, socket): (usize, PathBuf)| {
            let (shared, mut dice) = (Arc::clone(&shared), Dice::new(1 + node as u64));
            std::thread::spawn(move || {
                while !shared.shall_stop.load(Ordering::Relaxed) {
                    // Nothing is served here, or no more.
                    let _ = shared.watch(node, &socket, &mut dice);
                    pause(2 * REST);
                }
            })
        };
        Self { threads: sockets.into_iter().enumerate().map(begin).collect(), shared }
    }

    /// Whether a node has answered anything that was asked after a moment.
    pub(crate) fn has_answered_since(&self, node: usize, moment: Instant) -> bool {
        self.shared.book().answered[node].is_some_and(|(_, sent)| sent > moment)
    }

    /// Ends them, and judges what they have seen.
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
    /// Whoever opens it has a moment of its own.
    fn book(&self) -> MutexGuard<'_, Book> {
        let mut book = self.book.lock().expect("no witness panics");
        book.order += 1;
        book
    }

    /// One session.
    fn watch(&self, node: usize, socket: &Path, dice: &mut Dice) -> Result<(), String> {
        let mut nbd = Nbd::open(socket, RESOURCE)?;
        let mut first_answer = None;
        while !self.shall_stop.load(Ordering::Relaxed) {
            // A new tenure shows first what it has found.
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
