//! Feeds the own watchdog, for as long as it is told that the node may live.
//!
//! The main loop says again and again until when: while the lease is live, a pair is frozen, or nothing runs here. If it hangs, or
//! finds no reason any more, nobody has to do anything: the time passes, and the machine is reset.
//!
//! Invariant: the watchdog is stopped only by [`Keeper::stop`]. A daemon that dies leaves it running.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use shimai_io::clock;
use shimai_io::watchdog::{Watchdog, WatchdogError};
use shimai_model::time::Instant;

/// How many meals there are in a time-out: some may come late.
const MEALS: u32 = 5;

/// Has the watchdog.
#[derive(Debug)]
pub struct Keeper {
    orders: Sender<Order>,
    thread: JoinHandle<Result<(), WatchdogError>>,
    timeout: Duration,
}

enum Order {
    Until(Instant),
    Stop,
}

impl Keeper {
    /// Takes over a watchdog. It is fed until `until`, and then no more unless somebody says so.
    ///
    /// # Errors
    /// If no thread can be begun.
    pub fn start(watchdog: Watchdog, until: Instant) -> std::io::Result<Self> {
        let (orders, heard) = channel();
        let timeout = watchdog.timeout();
        let thread = thread::Builder::new().name("watchdog".into()).spawn(move || keep(watchdog, &heard, until))?;
        Ok(Self { orders, thread, timeout })
    }

    /// The node may live until then. The machine ends one time-out after that, at the latest.
    pub fn feed_until(&self, until: Instant) {
        // The thread ends only when it is told to.
        let _ = self.orders.send(Order::Until(until));
    }

    /// After how long without food the machine is reset.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Ends the watch: the daemon ends, and nothing is left running here that would need one.
    ///
    /// # Errors
    /// If the watchdog does not hear. Then the machine is reset.
    pub fn stop(self) -> Result<(), WatchdogError> {
        let _ = self.orders.send(Order::Stop);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

fn keep(mut watchdog: Watchdog, orders: &Receiver<Order>, mut until: Instant) -> Result<(), WatchdogError> {
    let interval = watchdog.timeout() / MEALS;
    let mut next = clock::now();
    loop {
        match orders.recv_timeout(next.since(clock::now())) {
            Ok(Order::Until(later)) => until = later,
            Ok(Order::Stop) => return watchdog.stop(),
            Err(RecvTimeoutError::Timeout) => {}
            // Its owner is gone without a word. The machine follows.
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
