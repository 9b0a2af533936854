//! A watchdog modelled on the kernel's `softdog` that kills a process instead of resetting a machine. It fires when not
//! fed within its timeout, even after the device is closed, unless the last byte was `V`.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shimai::io::clock;
use shimai::io::watchdog::Watchdog;
use shimai::manager::fencing::watchdog_feeder::WatchdogFeeder;

use crate::support::{LONG_TIMEOUT, wait_until};

/// The environment variable with the victim's watchdog device. `BEHAVIOUR` holds its behaviour: `hangs`, `dies` or `ends`.
const DEVICE: &str = "SHIMAI_TEST_WATCHDOG_DEVICE";
const BEHAVIOUR: &str = "SHIMAI_TEST_MANNER";

const TIMEOUT: Duration = Duration::from_secs(2);

/// The watchdog's polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A simulated watchdog, running in a thread, that kills a process on expiry.
pub(crate) struct SoftDog {
    has_fired: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl SoftDog {
    /// Watches a process that feeds it through a named pipe.
    fn fed(process: u32, pipe: &Path) -> Self {
        let pipe = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(pipe).unwrap();
        Self::watch(process, TIMEOUT, Some(pipe))
    }

    /// Watches a process that does not feed it any more.
    pub(crate) fn unfed(process: u32, timeout: Duration) -> Self {
        Self::watch(process, timeout, None)
    }

    fn watch(process: u32, timeout: Duration, mut keepalives: Option<std::fs::File>) -> Self {
        let has_fired = Arc::new(AtomicBool::new(false));
        let fired = Arc::clone(&has_fired);
        let watch = move || {
            let started_at = clock::now();
            // The timer starts when the device is first used.
            let mut fed = keepalives.is_none().then_some(started_at);
            let mut is_stopped = false;
            while clock::now().since(started_at) < LONG_TIMEOUT && !(is_stopped && keepalives.is_none()) {
                clock::pause(POLL_INTERVAL);
                let mut bytes = [0; 64];
                match keepalives.as_mut().map(|keepalives| keepalives.read(&mut bytes)) {
                    // The pipe has no writer, before or after use. Only the magic `V` disarms the watchdog.
                    Some(Ok(0)) if is_stopped => keepalives = None,
                    Some(Ok(count @ 1..)) => (fed, is_stopped) = (Some(clock::now()), bytes[count - 1] == b'V'),
                    Some(Err(error)) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
                    _ => {}
                }
                if !is_stopped && fed.is_some_and(|fed| clock::now().since(fed) > timeout) {
                    fired.store(true, Ordering::Release);
                    let _ = kill(Pid::from_raw(process.cast_signed()), Signal::SIGKILL);
                    return;
                }
            }
        };
        Self { has_fired, thread: Some(thread::spawn(watch)) }
    }

    pub(crate) fn has_fired(&self) -> bool {
        self.has_fired.load(Ordering::Acquire)
    }

    /// Waits until the watchdog fires or is disarmed, and returns true if it fired.
    fn settle(mut self) -> bool {
        self.thread.take().unwrap().join().unwrap();
        self.has_fired()
    }
}

/// Feeds the watchdog for a while like a healthy daemon, then behaves as `BEHAVIOUR` says.
fn run_as_victim(device: &str) {
    let watchdog = Watchdog::open(Path::new(device), TIMEOUT).unwrap();
    let feeder = WatchdogFeeder::start(watchdog, clock::now() + TIMEOUT).unwrap();
    for _ in 0..8 {
        clock::pause(TIMEOUT / 4);
        feeder.feed_until(clock::now() + TIMEOUT);
    }
    match std::env::var(BEHAVIOUR).unwrap().as_str() {
        "ends" => feeder.stop().unwrap(),
        "dies" => std::process::exit(1),
        // Simulate a hung main loop. The feeder thread keeps running.
        _ => clock::pause(LONG_TIMEOUT),
    }
}

/// Runs a victim with the behaviour `behaviour`, and returns true if the watchdog killed it.
fn is_reset(test: &str, behaviour: &str) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("watchdog");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
    // Hold the pipe's read end open until the watchdog has the victim's PID.
    let listener = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(&pipe).unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    let mut victim: Child =
        command.args(["--exact", test]).env(DEVICE, &pipe).env(BEHAVIOUR, behaviour).spawn().unwrap();
    let started_at = clock::now();
    let soft_dog = SoftDog::fed(victim.id(), &pipe);
    drop(listener);
    let is_reset = soft_dog.settle();
    wait_until("the victim has ended", || victim.try_wait().unwrap().is_some());
    assert!(clock::now().since(started_at) > TIMEOUT * 2, "it was fed until then");
    is_reset
}

#[test]
fn a_node_whose_main_loop_hangs_is_reset() {
    match std::env::var(DEVICE) {
        Ok(device) => run_as_victim(&device),
        Err(_) => assert!(is_reset("watchdog::a_node_whose_main_loop_hangs_is_reset", "hangs")),
    }
}

#[test]
fn a_node_whose_daemon_dies_is_reset_and_one_that_ends_in_order_is_not() {
    let name = "watchdog::a_node_whose_daemon_dies_is_reset_and_one_that_ends_in_order_is_not";
    match std::env::var(DEVICE) {
        Ok(device) => run_as_victim(&device),
        Err(_) => assert!(is_reset(name, "dies") && !is_reset(name, "ends")),
    }
}
