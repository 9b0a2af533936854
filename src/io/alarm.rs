//! A `timerfd` timer for tasks that wake periodically for the daemon's whole lifetime.
//!
//! Tokio's timers wake a thread twice for a wait of more than 64 ms, and wake a second thread whenever they are set.
//! Wakeups are the only CPU cost of an idle daemon.

use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::time::Duration;

use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tokio::io::unix::AsyncFd;

use super::clock;
use shimai_model::time::Instant;

/// The minimum wait, so that a task that keeps passing an expired deadline still yields to others.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// An async one-shot timer on the clock of [`clock::now`].
#[derive(Debug)]
pub struct Alarm {
    timer: AsyncFd<Timer>,
    /// The requested deadline, and when the timer actually expires.
    armed: Option<(Instant, Instant)>,
}

#[derive(Debug)]
struct Timer(TimerFd);

impl AsRawFd for Timer {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

impl Alarm {
    /// Creates an unarmed timer.
    ///
    /// # Errors
    /// No file descriptor is available.
    ///
    /// # Panics
    /// Outside of a runtime with I/O enabled.
    pub fn new() -> io::Result<Self> {
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC)?;
        Ok(Self { timer: register_async(Timer(timer))?, armed: None })
    }

    /// Waits until `deadline`. Cancel-safe; waiting for the same deadline again does not rearm the timer.
    pub async fn at(&mut self, deadline: Instant) {
        let end = match self.armed {
            Some((requested, end)) if requested == deadline => end,
            _ => self.arm(deadline),
        };
        while clock::now() < end {
            match self.timer.readable().await {
                Ok(mut ready) => ready.clear_ready(),
                // The runtime is ending, and this task with it.
                Err(_) => std::future::pending().await,
            }
        }
        self.armed = None;
    }

    fn arm(&mut self, deadline: Instant) -> Instant {
        let now = clock::now();
        let wait = deadline.since(now).max(WAIT_MIN);
        let set = self.timer.get_ref().0.set(Expiration::OneShot(wait.into()), TimerSetTimeFlags::empty());
        set.expect("an open timer takes any duration");
        self.armed = Some((deadline, now + wait));
        now + wait
    }
}

/// Registers a descriptor with tokio so that a task can await its readiness.
///
/// # Errors
/// The runtime cannot watch it.
pub fn register_async<S: AsRawFd>(owner: S) -> io::Result<AsyncFd<S>> {
    #[allow(deprecated, reason = "newer versions require a guarantee that the descriptor stays valid; ours are owned")]
    AsyncFd::new(owner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn alarm_never_fires_before_the_most_recently_set_deadline() {
        let mut alarm = Alarm::new().unwrap();
        let soon = |milliseconds| clock::now() + Duration::from_millis(milliseconds);
        for (abandoned, wanted) in [(3_600_000, 5), (1, 30), (0, 0)] {
            let _ = tokio::time::timeout(Duration::ZERO, alarm.at(soon(abandoned))).await;
            let deadline = soon(wanted);
            alarm.at(deadline).await;
            assert!(clock::now() >= deadline);
        }
    }
}
