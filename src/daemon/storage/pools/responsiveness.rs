//! Keeps a hung pool from collecting blocked threads, and from being given new work.

use std::fs::File;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use shimai_io::clock;
use shimai_model::time::Instant;

use super::{Backend, PoolStorage};

/// A pool counts as hung while a short call has been running for this long. LVM waits for its lock while another command runs.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// A pool that does not complete a short call.
#[derive(Debug, thiserror::Error)]
#[error("the storage of pool {pool} does not respond")]
pub(crate) struct HungPool {
    pub(crate) pool: String,
}

/// The short calls that are running, each with its pool and start time.
#[derive(Debug, Default)]
pub(crate) struct PoolCalls(Mutex<Vec<(String, Instant)>>);

impl PoolCalls {
    /// Runs a blocking call that a working pool completes quickly, unless an earlier one is overdue.
    pub(crate) fn run<T>(&self, pool: &str, now: Instant, call: impl FnOnce() -> T) -> Result<T, HungPool> {
        if self.0.lock().iter().any(|(other, since)| other == pool && now.since(*since) >= RESPONSE_TIMEOUT) {
            return Err(HungPool { pool: pool.to_owned() });
        }
        let entry = (pool.to_owned(), now);
        self.0.lock().push(entry.clone());
        let result = call();
        self.0.lock().retain(|other| *other != entry);
        Ok(result)
    }
}

impl PoolStorage {
    /// Blocks until a directory pool has completed a write. The commands of an LVM pool have their own timeouts.
    pub(crate) fn await_test_write(&self) {
        if let Ok(Backend::Directory(pool)) = self.backend()
            && let Ok(directory) = File::open(&pool.path)
        {
            // The work that follows reports errors.
            let _ = directory.set_modified(UNIX_EPOCH + clock::time_of_day()).and_then(|()| directory.sync_all());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_takes_no_call_while_one_is_overdue() {
        let calls = PoolCalls::default();
        let start = Instant::default();
        let works = |pool, after| calls.run(pool, start + after, || ()).is_ok();
        let meanwhile =
            || [works("a", RESPONSE_TIMEOUT / 2), works("a", RESPONSE_TIMEOUT), works("b", RESPONSE_TIMEOUT)];
        assert_eq!(calls.run("a", start, meanwhile).unwrap(), [true, false, true]);
        assert!(works("a", RESPONSE_TIMEOUT));
    }
}
