//! Polling for a condition with a deadline. A timeout reports the last observed state.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// The timeout for operations that take under a second on an idle machine. A disk flush sometimes takes twenty seconds.
pub(crate) const SHORT: Duration = Duration::from_secs(90);
/// The timeout for operations that move data or wait for network timeouts.
pub(crate) const LONG: Duration = Duration::from_secs(300);

/// The shortest pause between two polls.
const PAUSE: Duration = Duration::from_millis(10);

/// Polls `check` until it returns `Ok`, and returns that value.
///
/// # Panics
/// After `limit`, with `what` and the last error of `check`.
pub(crate) fn until<T, S: Display>(what: &str, limit: Duration, mut check: impl FnMut() -> Result<T, S>) -> T {
    let begin = Instant::now();
    loop {
        let since = Instant::now();
        match check() {
            Ok(value) => return value,
            Err(observed) if begin.elapsed() > limit => {
                panic!("not within {} s: {what}; last seen: {observed}", limit.as_secs())
            }
            // Polling a VM takes CPU time from the awaited work, so pause for as long as the poll took.
            Err(_) => pause(since.elapsed()),
        }
    }
}

/// Sleeps between two polls for `check`, the duration of the last one, clamped to 10 to 200 ms.
#[expect(clippy::disallowed_methods, reason = "the only sleep: between two polls of a condition that has a deadline")]
pub(super) fn pause(check: Duration) {
    std::thread::sleep(check.clamp(PAUSE, 20 * PAUSE));
}
