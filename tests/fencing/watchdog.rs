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
use shimai::manager::fencing::keeper::Keeper;

use crate::world::{LONG, until};

/// The environment variable with the victim's watchdog device. `MANNER` holds its behaviour: `hangs`, `dies` or `ends`.
const DEVICE: &str = "SHIMAI_TEST_WATCHDOG_DEVICE";
const MANNER: &str = "SHIMAI_TEST_MANNER";

const TIMEOUT: Duration = Duration::from_secs(2);

/// The watchdog's polling interval.
const LOOK: Duration = Duration::from_millis(20);

/// A simulated watchdog, running in a thread, that kills a process on expiry.
pub(crate) struct SoftDog {
    has_bitten: Arc<AtomicBool>,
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

    fn watch(process: u32, timeout: Duration, mut food: Option<std::fs::File>) -> Self {
        let has_bitten = Arc::new(AtomicBool::new(false));
        let bites = Arc::clone(&has_bitten);
        let watch = move || {
            let begun = clock::now();
            // The timer starts when the device is first used.
            let mut fed = food.is_none().then_some(begun);
            let mut is_stopped = false;
            while clock::now().since(begun) < LONG && !(is_stopped && food.is_none()) {
                clock::pause(LOOK);
                let mut bytes = [0; 64];
                match food.as_mut().map(|food| food.read(&mut bytes)) {
                    // The pipe has no writer, before or after use. Only the magic `V` disarms the watchdog.
                    Some(Ok(0)) if is_stopped => food = None,
                    Some(Ok(count @ 1..)) => (fed, is_stopped) = (Some(clock::now()), bytes[count - 1] == b'V'),
                    Some(Err(error)) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
                    _ => {}
                }
                if !is_stopped && fed.is_some_and(|fed| clock::now().since(fed) > timeout) {
                    bites.store(true, Ordering::Release);
                    let _ = kill(Pid::from_raw(process.cast_signed()), Signal::SIGKILL);
                    return;
                }
            }
        };
        Self { has_bitten, thread: Some(thread::spawn(watch)) }
    }

    pub(crate) fn has_bitten(&self) -> bool {
        self.has_bitten.load(Ordering::Acquire)
    }

    /// Waits until the watchdog fires or is disarmed, and returns true if it fired.
    fn settle(mut self) -> bool {
        self.thread.take().unwrap().join().unwrap();
        self.has_bitten()
    }
}

/// Feeds the watchdog for a while like a healthy daemon, then behaves as `MANNER` says.
fn live_as_victim(device: &str) {
    let watchdog = Watchdog::open(Path::new(device), TIMEOUT).unwrap();
    let keeper = Keeper::start(watchdog, clock::now() + TIMEOUT).unwrap();
    for _ in 0..8 {
        clock::pause(TIMEOUT / 4);
        keeper.feed_until(clock::now() + TIMEOUT);
    }
    match std::env::var(MANNER).unwrap().as_str() {
        "ends" => keeper.stop().unwrap(),
        "dies" => std::process::exit(1),
        // Simulate a hung main loop. The feeder thread keeps running.
        _ => clock::pause(LONG),
    }
}

/// Runs a victim with the behaviour `manner`, and returns true if the watchdog killed it.
fn is_reset(test: &str, manner: &str) -> bool {
    let folder = tempfile::tempdir().unwrap();
    let pipe = folder.path().join("watchdog");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
    // Hold the pipe's read end open until the watchdog has the victim's PID.
    let listener = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(&pipe).unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    let mut victim: Child = command.args(["--exact", test]).env(DEVICE, &pipe).env(MANNER, manner).spawn().unwrap();
    let begun = clock::now();
    let dog = SoftDog::fed(victim.id(), &pipe);
    drop(listener);
    let is_reset = dog.settle();
    until("the victim has ended", || victim.try_wait().unwrap().is_some());
    assert!(clock::now().since(begun) > TIMEOUT * 2, "it was fed until then");
    is_reset
}

#[test]
fn a_node_whose_main_loop_hangs_is_reset() {
    match std::env::var(DEVICE) {
        Ok(device) => live_as_victim(&device),
        Err(_) => assert!(is_reset("watchdog::a_node_whose_main_loop_hangs_is_reset", "hangs")),
    }
}

#[test]
fn a_node_whose_daemon_dies_is_reset_and_one_that_ends_in_order_is_not() {
    let name = "watchdog::a_node_whose_daemon_dies_is_reset_and_one_that_ends_in_order_is_not";
    match std::env::var(DEVICE) {
        Ok(device) => live_as_victim(&device),
        Err(_) => assert!(is_reset(name, "dies") && !is_reset(name, "ends")),
    }
}
