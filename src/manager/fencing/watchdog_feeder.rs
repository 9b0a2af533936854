//! Feeds this node's watchdog until a deadline that the main loop keeps extending.
//!
//! The main loop extends it while the lease is valid, a two-node cluster is frozen, or nothing runs here. If the loop
//! hangs or stops extending, the deadline passes and the watchdog resets the machine.
//!
//! Invariant: only [`WatchdogFeeder::stop`] disarms the watchdog. A daemon that dies leaves it armed.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use shimai_io::clock;
use shimai_io::watchdog::{Watchdog, WatchdogError};
use shimai_model::time::Instant;

/// The number of feeds per watchdog timeout, so that some may be late.
const FEEDS_PER_TIMEOUT: u32 = 5;

/// A handle to the thread that feeds the watchdog.
#[derive(Debug)]
pub struct WatchdogFeeder {
    commands: Sender<FeederCommand>,
    thread: JoinHandle<Result<(), WatchdogError>>,
    timeout: Duration,
}

enum FeederCommand {
    Until(Instant),
    Stop,
}

impl WatchdogFeeder {
    /// Starts a thread that feeds `watchdog` until `until`, or until a later deadline is set.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(watchdog: Watchdog, until: Instant) -> std::io::Result<Self> {
        let (commands, receiver) = channel();
        let timeout = watchdog.timeout();
        let thread =
            thread::Builder::new().name("watchdog".into()).spawn(move || feed_loop(watchdog, &receiver, until))?;
        Ok(Self { commands, thread, timeout })
    }

    /// Sets the deadline for feeding. The machine resets at most one watchdog timeout after it.
    pub fn feed_until(&self, until: Instant) {
        // The thread runs until it is told to stop.
        let _ = self.commands.send(FeederCommand::Until(until));
    }

    /// The time without a feed after which the watchdog resets the machine.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Disarms the watchdog. Call it when the daemon exits and nothing that needs fencing still runs here.
    ///
    /// # Errors
    /// If the watchdog cannot be disarmed. It then resets the machine.
    pub fn stop(self) -> Result<(), WatchdogError> {
        let _ = self.commands.send(FeederCommand::Stop);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

fn feed_loop(
    mut watchdog: Watchdog,
    commands: &Receiver<FeederCommand>,
    mut until: Instant,
) -> Result<(), WatchdogError> {
    let interval = watchdog.timeout() / FEEDS_PER_TIMEOUT;
    let mut next = clock::now();
    loop {
        match commands.recv_timeout(next.since(clock::now())) {
            Ok(FeederCommand::Until(later)) => until = later,
            Ok(FeederCommand::Stop) => return watchdog.stop(),
            Err(RecvTimeoutError::Timeout) => {}
            // The `WatchdogFeeder` was dropped without `stop`, so the watchdog will reset the machine.
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
        let now = clock::now();
        if now < next {
            continue;
        }
        next = now + interval;
        if now >= until {
            tracing::error!("this node has lost its lease and stops feeding the watchdog");
        } else if let Err(error) = watchdog.feed() {
            tracing::error!(%error, "cannot feed the watchdog");
        }
    }
}
