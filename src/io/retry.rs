//! Repeats a step of the daemon with a growing delay, and lists the steps that are failing, which the health reports.
//!
//! ```text
//! let mut retry = Retry::new(Importance::Required);
//! while let Err(error) = open() {
//!     retry.report(format!("cannot open the socket: {error}"));
//!     retry.pause().await;
//! }
//! ```
//!
//! Invariant: a failure is listed from its report until its [`Retry`] is dropped, so a cancelled task leaves no finding behind.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shimai_model::backoff::Backoff;

/// Most failures pass at once, and an attempt costs little.
const DELAYS: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(4));

static NEXT_ID: AtomicU64 = AtomicU64::new(0);
static FAILURES: Mutex<BTreeMap<u64, Failure>> = Mutex::new(BTreeMap::new());

/// Whether the node can do its work while a step fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Importance {
    /// The node still votes, replicates and serves its local clients.
    Optional,
    /// A volume or a service depends on the step.
    Required,
}

/// The last failure of a step that is being repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// What depends on the step.
    pub importance: Importance,
    /// What has failed, and why.
    pub message: String,
}

/// The steps of this process that are failing now.
#[must_use]
pub fn failures() -> Vec<Failure> {
    lock_failures().values().cloned().collect()
}

fn lock_failures() -> MutexGuard<'static, BTreeMap<u64, Failure>> {
    FAILURES.lock()
}

/// The attempts of one step. Drop it when the step has succeeded, or is no longer wanted.
#[derive(Debug)]
pub struct Retry {
    id: u64,
    importance: Importance,
    delays: Backoff,
}

impl Retry {
    /// A step that has not failed yet.
    #[must_use]
    pub fn new(importance: Importance) -> Self {
        Self { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), importance, delays: DELAYS }
    }

    /// Lists the step as failing, and logs the message if it is new.
    pub fn report(&self, message: String) {
        if self.record(message.clone()).is_none_or(|previous| previous != message) {
            tracing::warn!("{message}");
        }
    }

    /// Lists the step as failing, and returns the previous message. It logs nothing.
    pub fn record(&self, message: String) -> Option<String> {
        let failure = Failure { importance: self.importance, message };
        lock_failures().insert(self.id, failure).map(|previous| previous.message)
    }

    /// Waits until the next attempt is due.
    pub async fn pause(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// The pause before the next attempt, for a caller that waits without a runtime.
    pub fn next_delay(&mut self) -> Duration {
        self.delays.advance()
    }
}

impl Drop for Retry {
    fn drop(&mut self) {
        lock_failures().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn step_is_listed_with_its_last_failure_until_it_ends() {
        // Other tests of this process have optional steps.
        let required = || failures().into_iter().filter(|failure| failure.importance == Importance::Required);
        let listed = || Vec::from_iter(required().map(|failure| failure.message));
        let mut retry = Retry::new(Importance::Required);
        assert!(listed().is_empty());
        for message in ["first", "second"] {
            retry.report(message.into());
            retry.pause().await;
            assert_eq!(listed(), [message]);
        }
        assert_eq!(retry.delays.delay(), 4 * DELAYS.delay());
        drop(retry);
        assert!(listed().is_empty());
    }
}
