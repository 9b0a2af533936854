//! The target's side of poison-pill fencing: a node reads its slot each second, and fences itself on request.
//!
//! It also fences itself if it cannot reach its slot for so long that others assume it dead. A node with a lease does
//! not, because the others then cannot decide anything. Two threads are used, because the reader may hang on the disk
//! forever. A machine that hangs entirely is left to its watchdog.
//!
//! Not here: the fencing node's side (`pill`), and resetting the machine (`io::watchdog::end_machine`; the caller
//! supplies the action).

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use super::pill::{Disk, INTERVAL, PillError, SILENCE};
use shimai_cluster::fencing::slot::{Ending, Life};
use shimai_cluster::state::Incarnation;
use shimai_io::clock;
use shimai_model::time::Instant;

/// How long a node without a lease may fail to reach its slot before it fences itself.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// The interval for checking that timeout.
const LOOK: Duration = Duration::from_millis(200);

/// The settings for polling a poison-pill slot.
#[derive(Clone, Debug)]
pub struct Listener {
    /// The shared disk.
    pub disk: PathBuf,
    /// The name of this node.
    pub node: String,
    /// The incarnation of this node's daemon.
    pub incarnation: Incarnation,
    /// The timeout of this node's watchdog, or zero without one. Others accept silence as proof only with a watchdog.
    pub watchdog: Duration,
}

/// A handle to the threads that poll this node's slot. Dropping it records on the disk that the polling has stopped.
#[derive(Debug)]
pub struct Watcher {
    news: Sender<News>,
    is_over: Arc<AtomicBool>,
}

enum News {
    /// The slot was read and written at that time.
    Reached(Instant),
    /// The lease is valid until this time.
    Lease(Instant),
    /// A fencing request was found.
    Order(Ending, String),
    /// The `Watcher` was dropped.
    Over,
}

impl Watcher {
    /// Starts polling the slot. Other nodes can rely on it once this returns, and only then may the node take part.
    ///
    /// `end` fences the machine. If it returns, it has failed, and it is called again.
    ///
    /// # Errors
    /// If the disk fails or has no slot for the node.
    pub fn start(listener: Listener, end: impl FnMut(Ending, &str) + Send + 'static) -> Result<Self, PillError> {
        let disk = Disk::open(&listener.disk)?;
        let milliseconds = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let life = Life {
            incarnation: listener.incarnation,
            beat: 0,
            patience_ms: milliseconds(PATIENCE),
            watchdog_ms: milliseconds(listener.watchdog),
            taken: 0,
        };
        disk.put_life(&listener.node, &life)?;
        let (news, heard) = channel();
        let is_over = Arc::new(AtomicBool::new(false));
        let reader = Reader { disk, node: listener.node, life, news: news.clone(), is_over: Arc::clone(&is_over) };
        thread::Builder::new().name("pill-slot".into()).spawn(move || reader.run())?;
        thread::Builder::new().name("pill-judge".into()).spawn(move || judge(&heard, end))?;
        Ok(Self { news, is_over })
    }

    /// Reports that this node's lease is valid until `until`.
    pub fn leased_until(&self, until: Instant) {
        // The `judge` thread outlives this handle.
        let _ = self.news.send(News::Lease(until));
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Release);
        let _ = self.news.send(News::Over);
    }
}

/// The thread that reads fencing requests and writes the heartbeat.
struct Reader {
    disk: Disk,
    node: String,
    life: Life,
    news: Sender<News>,
    is_over: Arc<AtomicBool>,
}

impl Reader {
    fn run(mut self) {
        while !self.is_over.load(Ordering::Acquire) {
            let begun = clock::now();
            match self.beat() {
                Ok(None) => {
                    let _ = self.news.send(News::Reached(begun));
                    clock::pause(INTERVAL);
                }
                Ok(Some(news)) => {
                    let _ = self.news.send(news);
                    // If self-fencing fails, write again before the sender takes the silence as proof.
                    clock::pause(SILENCE - INTERVAL);
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot access this node's slot on the shared disk");
                    clock::pause(INTERVAL);
                }
            }
        }
        // Clear the watchdog and the acknowledgement, so that silence no longer proves anything.
        self.life = Life { beat: self.life.beat + 1, watchdog_ms: 0, taken: 0, ..self.life };
        let _ = self.disk.put_life(&self.node, &self.life);
    }

    fn beat(&mut self) -> Result<Option<News>, PillError> {
        let order = self.disk.order(&self.node)?.filter(|order| order.incarnation == self.life.incarnation);
        self.life.beat += 1;
        self.life.taken = order.as_ref().map_or(0, |order| order.number);
        self.disk.put_life(&self.node, &self.life)?;
        Ok(order.map(|order| News::Order(order.ending, format!("{} requested it through the shared disk", order.by))))
    }
}

/// Fences this machine on request, or when its slot is unreachable for too long and it has no lease.
fn judge(news: &Receiver<News>, mut end: impl FnMut(Ending, &str)) {
    let (mut reached, mut lease) = (clock::now(), clock::now());
    loop {
        match news.recv_timeout(LOOK) {
            Ok(News::Reached(at)) => reached = reached.max(at),
            Ok(News::Lease(until)) => lease = until,
            Ok(News::Order(ending, why)) => end(ending, &why),
            Ok(News::Over) | Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {}
        }
        let now = clock::now();
        if now.since(reached) > PATIENCE && now > lease {
            end(Ending::Reboot, "it has no lease and cannot access its slot on the shared disk");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fencing::pill;
    use shimai_cluster::fencing::call::{Answer, Call};
    use shimai_cluster::fencing::device::Verb;
    use shimai_cluster::fencing::parameters::Parameters;

    fn ask(disk: &std::path::Path, verb: Verb) -> Answer {
        let input = Parameters([("disk".to_owned(), disk.display().to_string())].into());
        let (device, agent, target) = ("pill".into(), "poison-pill".into(), Some("n2".into()));
        let call = Call { ticket: 1, device, agent, verb, target, input, timeout: Duration::from_secs(60) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(pill::run("n1", &call))
    }

    #[test]
    fn node_obeys_only_a_poison_pill_for_its_own_incarnation() {
        let folder = tempfile::tempdir().unwrap();
        let disk = folder.path().join("disk");
        pill::prepare(&disk, &["n1".into(), "n2".into()], false).unwrap();
        assert_eq!(ask(&disk, Verb::Status).power(), None, "it has never listened");
        let start = |counter| {
            let incarnation = Incarnation { counter, random: 1 };
            let (ended, ends) = channel();
            let listener = Listener { disk: disk.clone(), node: "n2".into(), incarnation, watchdog: Duration::ZERO };
            let end = move |ending, why: &str| {
                let _ = ended.send((ending, why.to_owned()));
                // Simulate a dead machine by never returning.
                loop {
                    thread::park();
                }
            };
            (Watcher::start(listener, end).unwrap(), ends)
        };
        let (watcher, ends) = start(1);
        assert_eq!(ask(&disk, Verb::Status).power(), Some(shimai_cluster::fencing::call::Power::On));
        let order = disk.clone();
        let killer = thread::spawn(move || ask(&order, Verb::Reboot));
        let (ending, why) = ends.recv_timeout(Duration::from_secs(30)).unwrap();
        assert_eq!((ending, why.as_str()), (Ending::Reboot, "n1 requested it through the shared disk"));
        // The node restarts, and ignores the old request.
        std::mem::forget(watcher);
        let (_watcher, ends) = start(2);
        let answer = killer.join().unwrap();
        assert!(answer.is_success(), "{answer:?}");
        assert!(ends.recv_timeout(Duration::from_secs(3)).is_err());
    }
}
