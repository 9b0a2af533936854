//! The target's side of poison-pill fencing: a node reads its slot each second, and fences itself on request.
//!
//! It also fences itself if it cannot reach its slot for so long that others assume it dead. A node with a lease does
//! not, because the others then cannot decide anything. Two threads are used, because the reader may hang on the disk
//! forever. A machine that hangs entirely is left to its watchdog.
//!
//! Not here: the fencing node's side (`pill`), and resetting the machine (`io::watchdog::reboot_or_power_off`; the caller
//! supplies the action).

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use super::pill::{INTERVAL, PillDisk, PillError, SILENCE_TIMEOUT};
use shimai_cluster::fencing::slot::{SelfFenceAction, SlotHeartbeat};
use shimai_cluster::state::Incarnation;
use shimai_io::clock;
use shimai_model::time::Instant;

/// How long a node without a lease may fail to reach its slot before it fences itself.
pub const SLOT_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval for checking that timeout.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The settings for polling a poison-pill slot.
#[derive(Clone, Debug)]
pub struct SlotSettings {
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
pub struct SlotWatcher {
    events: Sender<SlotEvent>,
    is_stopped: Arc<AtomicBool>,
}

enum SlotEvent {
    /// The slot was read and written at that time.
    Reached(Instant),
    /// The lease is valid until this time.
    Lease(Instant),
    /// A fencing request was found.
    FenceRequest(SelfFenceAction, String),
    /// The `SlotWatcher` was dropped.
    Stopped,
}

impl SlotWatcher {
    /// Starts polling the slot. Other nodes can rely on it once this returns, and only then may the node take part.
    ///
    /// `end` fences the machine. If it returns, it has failed, and it is called again.
    ///
    /// # Errors
    /// If the disk fails or has no slot for the node.
    pub fn start(
        settings: SlotSettings,
        end: impl FnMut(SelfFenceAction, &str) + Send + 'static,
    ) -> Result<Self, PillError> {
        let disk = PillDisk::open(&settings.disk)?;
        let milliseconds = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let heartbeat = SlotHeartbeat {
            incarnation: settings.incarnation,
            beat: 0,
            patience_ms: milliseconds(SLOT_TIMEOUT),
            watchdog_ms: milliseconds(settings.watchdog),
            taken: 0,
        };
        disk.write_heartbeat(&settings.node, &heartbeat)?;
        let (events, receiver) = channel();
        let is_stopped = Arc::new(AtomicBool::new(false));
        let reader = SlotReader {
            disk,
            path: settings.disk,
            node: settings.node,
            heartbeat,
            events: events.clone(),
            is_stopped: Arc::clone(&is_stopped),
        };
        thread::Builder::new().name("pill-slot".into()).spawn(move || reader.run())?;
        thread::Builder::new().name("pill-judge".into()).spawn(move || self_fence_loop(&receiver, end))?;
        Ok(Self { events, is_stopped })
    }

    /// Reports that this node's lease is valid until `until`.
    pub fn leased_until(&self, until: Instant) {
        // The `self_fence_loop` thread outlives this handle.
        let _ = self.events.send(SlotEvent::Lease(until));
    }
}

impl Drop for SlotWatcher {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Release);
        let _ = self.events.send(SlotEvent::Stopped);
    }
}

/// The thread that reads fencing requests and writes the heartbeat.
struct SlotReader {
    disk: PillDisk,
    path: PathBuf,
    node: String,
    heartbeat: SlotHeartbeat,
    events: Sender<SlotEvent>,
    is_stopped: Arc<AtomicBool>,
}

impl SlotReader {
    fn run(mut self) {
        while !self.is_stopped.load(Ordering::Acquire) {
            let started_at = clock::now();
            match self.poll_or_reopen() {
                Ok(None) => {
                    let _ = self.events.send(SlotEvent::Reached(started_at));
                    clock::pause(INTERVAL);
                }
                Ok(Some(events)) => {
                    let _ = self.events.send(events);
                    // If self-fencing fails, write again before the sender takes the silence as proof.
                    clock::pause(SILENCE_TIMEOUT - INTERVAL);
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot access this node's slot on the shared disk");
                    clock::pause(INTERVAL);
                }
            }
        }
        // Clear the watchdog and the acknowledgement, so that silence no longer proves anything.
        self.heartbeat = SlotHeartbeat { beat: self.heartbeat.beat + 1, watchdog_ms: 0, taken: 0, ..self.heartbeat };
        let _ = self.disk.write_heartbeat(&self.node, &self.heartbeat);
    }

    /// Polls the slot, and opens the disk again after an error. After a new iSCSI login, for example, the path leads to a
    /// new device, and the old one fails forever.
    fn poll_or_reopen(&mut self) -> Result<Option<SlotEvent>, PillError> {
        self.poll_slot().or_else(|_| {
            self.disk = PillDisk::open(&self.path)?;
            self.poll_slot()
        })
    }

    fn poll_slot(&mut self) -> Result<Option<SlotEvent>, PillError> {
        let request =
            self.disk.read_request(&self.node)?.filter(|request| request.incarnation == self.heartbeat.incarnation);
        self.heartbeat.beat += 1;
        self.heartbeat.taken = request.as_ref().map_or(0, |request| request.number);
        self.disk.write_heartbeat(&self.node, &self.heartbeat)?;
        Ok(request.map(|request| {
            SlotEvent::FenceRequest(request.ending, format!("{} requested it through the shared disk", request.by))
        }))
    }
}

/// Fences this machine on request, or when its slot is unreachable for too long and it has no lease.
fn self_fence_loop(events: &Receiver<SlotEvent>, mut end: impl FnMut(SelfFenceAction, &str)) {
    let mut reached = clock::now();
    let mut lease = clock::now();
    loop {
        match events.recv_timeout(CHECK_INTERVAL) {
            Ok(SlotEvent::Reached(at)) => reached = reached.max(at),
            Ok(SlotEvent::Lease(until)) => lease = until,
            Ok(SlotEvent::FenceRequest(ending, why)) => end(ending, &why),
            Ok(SlotEvent::Stopped) | Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {}
        }
        let now = clock::now();
        if now.since(reached) > SLOT_TIMEOUT && now > lease {
            end(SelfFenceAction::Reboot, "it has no lease and cannot access its slot on the shared disk");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fencing::pill;
    use shimai_cluster::fencing::call::{FenceCall, FenceResult};
    use shimai_cluster::fencing::device::FenceVerb;
    use shimai_cluster::fencing::parameters::FenceParameters;

    fn run_action(disk: &std::path::Path, verb: FenceVerb) -> FenceResult {
        let input = FenceParameters([("disk".to_owned(), disk.display().to_string())].into());
        let device = "pill".into();
        let agent = "poison-pill".into();
        let target = Some("n2".into());
        let call = FenceCall { ticket: 1, device, agent, verb, target, input, timeout: Duration::from_secs(60) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(pill::run("n1", &call))
    }

    #[test]
    fn slot_is_polled_on_a_new_device_after_the_old_one_has_failed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk");
        let old = dir.path().join("old");
        pill::prepare(&path, &["n2".into()], false).unwrap();
        let incarnation = Incarnation { counter: 1, random: 1 };
        let mut reader = SlotReader {
            disk: PillDisk::open(&path).unwrap(),
            path: path.clone(),
            node: "n2".into(),
            heartbeat: SlotHeartbeat { incarnation, beat: 0, patience_ms: 10_000, watchdog_ms: 0, taken: 0 },
            events: channel().0,
            is_stopped: Arc::default(),
        };
        std::fs::rename(&path, &old).unwrap();
        let contents = std::fs::read(&old).unwrap();
        std::fs::write(&old, "").unwrap();
        assert!(reader.poll_or_reopen().is_err(), "the old device fails, and the path is missing");
        std::fs::write(&path, contents).unwrap();
        assert!(matches!(reader.poll_or_reopen(), Ok(None)));
        assert_eq!(PillDisk::open(&path).unwrap().read_heartbeat("n2").unwrap(), Some(reader.heartbeat));
    }

    #[test]
    fn node_obeys_only_a_poison_pill_for_its_own_incarnation() {
        let dir = tempfile::tempdir().unwrap();
        let disk = dir.path().join("disk");
        pill::prepare(&disk, &["n1".into(), "n2".into()], false).unwrap();
        assert_eq!(run_action(&disk, FenceVerb::Status).power(), None, "the node has never watched its slot");
        let start = |counter| {
            let incarnation = Incarnation { counter, random: 1 };
            let (ended, ends) = channel();
            let settings =
                SlotSettings { disk: disk.clone(), node: "n2".into(), incarnation, watchdog: Duration::ZERO };
            let end = move |ending, why: &str| {
                let _ = ended.send((ending, why.to_owned()));
                // Simulate a dead machine by never returning.
                loop {
                    thread::park();
                }
            };
            (SlotWatcher::start(settings, end).unwrap(), ends)
        };
        let (watcher, ends) = start(1);
        assert_eq!(run_action(&disk, FenceVerb::Status).power(), Some(shimai_cluster::fencing::call::PowerState::On));
        let request = disk.clone();
        let killer = thread::spawn(move || run_action(&request, FenceVerb::Reboot));
        let (ending, why) = ends.recv_timeout(Duration::from_secs(30)).unwrap();
        assert_eq!((ending, why.as_str()), (SelfFenceAction::Reboot, "n1 requested it through the shared disk"));
        // The node restarts, and ignores the old request.
        std::mem::forget(watcher);
        let (_watcher, ends) = start(2);
        let result = killer.join().unwrap();
        assert!(result.is_success(), "{result:?}");
        assert!(ends.recv_timeout(Duration::from_secs(3)).is_err());
    }
}
