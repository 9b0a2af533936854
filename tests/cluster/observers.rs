//! Observer clients, one fixed to each node, that check which node serves when.
//!
//! Both read and write the same few blocks whenever their node allows it, and every write has a unique value. The
//! history must be linearizable (`history`). A session also belongs to one tenure: once the other node has served, no
//! further request in that session may succeed.

use crate::harness::configuration::RESOURCE;
use crate::harness::load::{BLOCK, Rng};
use crate::harness::nbd::Nbd;
use crate::history::{History, Kind};
use crate::pause;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The first block that the observers use, past the writer's blocks. `BLOCKS` is their number.
const FIRST_BLOCK: u64 = 600;
const BLOCKS: usize = 4;
const PAUSE: Duration = Duration::from_millis(3);

/// The observations of both observers.
#[derive(Default)]
struct Observations {
    /// A logical clock that ticks on every request and reply. Its values are also the request ids.
    order: u64,
    history: History,
    /// For each node, the id and send time of the last request that it served.
    last_served: [Option<(u64, Instant)>; 2],
    /// A description of the first reply in a session whose tenure had ended.
    stale_reply: Option<String>,
}

#[derive(Default)]
struct Shared {
    observations: Mutex<Observations>,
    should_stop: AtomicBool,
}

/// The running observer clients.
pub(crate) struct Observers {
    threads: Vec<JoinHandle<()>>,
    shared: Arc<Shared>,
}

impl Observers {
    /// Starts one observer on each node's NBD socket.
    pub(crate) fn start(sockets: [PathBuf; 2]) -> Self {
        let shared = Arc::<Shared>::default();
        let begin = |(node, socket): (usize, PathBuf)| {
            let shared = Arc::clone(&shared);
            let mut rng = Rng::new(1 + node as u64);
            std::thread::spawn(move || {
                while !shared.should_stop.load(Ordering::Relaxed) {
                    // An error means that this node is not serving.
                    let _ = shared.watch(node, &socket, &mut rng);
                    pause(2 * PAUSE);
                }
            })
        };
        Self { threads: sockets.into_iter().enumerate().map(begin).collect(), shared }
    }

    /// True if `node` has served a request that was sent after `moment`.
    pub(crate) fn has_served_since(&self, node: usize, moment: Instant) -> bool {
        self.shared.observations().last_served[node].is_some_and(|(_, sent)| sent > moment)
    }

    /// Stops the observers, and asserts that the history is linearizable and has no reply from an ended tenure.
    pub(crate) fn stop(mut self) {
        self.shared.should_stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().expect("no observer panics"));
        let observations = self.shared.observations();
        assert_eq!(observations.stale_reply, None);
        (0..BLOCKS).for_each(|block| observations.history.judge(block).expect("the history is linearizable"));
    }
}

impl Drop for Observers {
    fn drop(&mut self) {
        self.shared.should_stop.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    /// Locks the observations and advances the logical clock.
    fn observations(&self) -> MutexGuard<'_, Observations> {
        let mut observations = self.observations.lock().expect("no observer panics");
        observations.order += 1;
        observations
    }

    /// Runs one NBD session until it fails or the observers stop.
    fn watch(&self, node: usize, socket: &Path, rng: &mut Rng) -> Result<(), String> {
        let mut nbd = Nbd::open(socket, RESOURCE)?;
        let mut first_reply = None;
        while !self.should_stop.load(Ordering::Relaxed) {
            // Start each session with a read, to see which data the new tenure has.
            let block = rng.below(BLOCKS as u64);
            let is_read = first_reply.is_none() || rng.below(3) > 0;
            let mut observations = self.observations();
            let id = observations.order;
            let sent = Instant::now();
            let elsewhere = observations.last_served[1 - node];
            observations.history.begin(id, if is_read { Kind::Read } else { Kind::Write(id) }, block as usize, id);
            drop(observations);
            let offset = (FIRST_BLOCK + block) * BLOCK;
            let value = match is_read {
                true => u64::from_le_bytes(nbd.read(offset, 512)?[..8].try_into().expect("a sector has eight bytes")),
                false => nbd.write(offset, &id.to_le_bytes().repeat(BLOCK as usize / 8)).map(|()| id)?,
            };
            let mut observations = self.observations();
            let replied_at = observations.order;
            observations.history.end(id, value, replied_at, true);
            observations.last_served[node] = Some((id, sent));
            let first = *first_reply.get_or_insert(replied_at);
            if let Some((other, _)) = elsewhere.filter(|(other, _)| *other > first) {
                observations
                    .stale_reply
                    .get_or_insert(format!("node {node} answers {id} in a session of {first}, the other one {other}"));
            }
            drop(observations);
            pause(PAUSE);
        }
        Ok(())
    }
}
