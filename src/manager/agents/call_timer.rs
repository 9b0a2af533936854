//! The timeout of an operation of `mount` or `disk`, which does not count time in which the device makes progress.
//!
//! Writing the page cache over a slow link can take minutes, and no fixed timeout separates that from a hang. The
//! controller must agree to each extension. It refuses on a node that has lost its quorum or the volume, so the deadlines
//! that other nodes rely on stay fixed.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::device_users::sysfs_directory;
use shimai_cluster::agents::AgentCall;
use shimai_io::file_system::cached_status;

/// The most time that progress adds. Related resources wait for the operation, and a shutdown waits for 20 minutes.
const EXTENSION_MAX: Duration = Duration::from_secs(15 * 60);

/// How often progress is measured. It is also the least time that a step gets.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The columns of a block device's `stat` file that count completed requests.
const READS: usize = 0;
const WRITES: usize = 4;
const DISCARDS: usize = 11;

/// Asks the controller to restart the timeout of a call. The reply says whether it has.
pub(crate) type Extender = Box<dyn Fn() -> oneshot::Receiver<bool> + Send + Sync>;

/// The time that one agent call has used.
pub(super) struct CallTimer {
    timeout: Duration,
    started_at: Instant,
    /// The time that does not count.
    extension: Mutex<Duration>,
    extender: Option<Extender>,
    /// Reads are progress only for a start. Later, a local disk can serve reads while all writes hang.
    counts_reads: bool,
}

impl CallTimer {
    pub(super) fn new(call: &AgentCall, extender: Option<Extender>) -> Self {
        Self { extender, counts_reads: call.operation == "start", ..Self::fixed(call.timeout) }
    }

    /// A timer that progress does not extend.
    pub(super) fn fixed(timeout: Duration) -> Self {
        Self { timeout, started_at: Instant::now(), extension: Mutex::default(), extender: None, counts_reads: false }
    }

    pub(super) fn used(&self) -> Duration {
        self.started_at.elapsed().saturating_sub(*self.extension.lock())
    }

    pub(super) fn is_used_up(&self) -> bool {
        self.used() >= self.timeout
    }

    /// The timeout for the next step.
    pub(super) fn left(&self) -> Duration {
        self.timeout.saturating_sub(self.used()).max(CHECK_INTERVAL)
    }

    /// The timeout for the next step if it makes progress throughout.
    pub(super) fn left_at_most(&self) -> Duration {
        self.left() + EXTENSION_MAX
    }

    /// Whether this node may keep the service, so that the operation is not urgent. If so, the controller waits for
    /// another full timeout.
    pub(super) async fn may_take_time(&self) -> bool {
        let Some(extend) = &self.extender else { return false };
        extend().await == Ok(true)
    }

    /// Waits for `work`, which does I/O on `device`. Drops it and returns `None` when the time is used up.
    pub(super) async fn wait<T>(&self, device: &Path, work: impl Future<Output = T>) -> Option<T> {
        self.wait_counting(|| self.completed_requests(device), work).await
    }

    /// Waits for `work` without using up the timeout, while this node may keep the service.
    pub(super) async fn wait_extended<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut checks = 0_u64..;
        self.wait_counting(|| checks.next(), work).await
    }

    async fn wait_counting<T>(
        &self,
        mut count: impl FnMut() -> Option<u64>,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = pin!(work);
        let mut completed = count();
        let mut since = Instant::now();
        loop {
            if let Ok(result) = timeout(CHECK_INTERVAL, &mut work).await {
                return Some(result);
            }
            let has_progressed = std::mem::replace(&mut completed, count()) != completed;
            if has_progressed && self.may_take_time().await {
                let mut extension = self.extension.lock();
                *extension = (*extension + since.elapsed()).min(EXTENSION_MAX);
                since = Instant::now();
            }
            if self.is_used_up() {
                return None;
            }
        }
    }

    fn completed_requests(&self, device: &Path) -> Option<u64> {
        let number = cached_status(Some(device).filter(|it| it.starts_with("/dev"))?).ok()?.block_device?;
        let text = std::fs::read_to_string(sysfs_directory(number).join("stat")).ok()?;
        let columns = [WRITES, DISCARDS].into_iter().chain(self.counts_reads.then_some(READS));
        Some(columns.filter_map(|column| text.split_whitespace().nth(column)?.parse::<u64>().ok()).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::tests::wait;
    use shimai_io::watched::Watched;

    /// Whether work that needs six checks ends within a timeout of four.
    fn finishes(makes_progress: bool, is_granted: bool) -> bool {
        let extender: Extender = Box::new(move || {
            let (sender, receiver) = oneshot::channel();
            sender.send(is_granted).unwrap();
            receiver
        });
        let (checks, mut seen) = tokio::sync::watch::channel(0_u64);
        let count = || {
            checks.send_modify(|count| *count += 1);
            makes_progress.then(|| checks.current())
        };
        wait(async {
            let timer = CallTimer { extender: Some(extender), ..CallTimer::fixed(CHECK_INTERVAL * 4) };
            timer.wait_counting(count, seen.wait_for(|count| *count > 6)).await.is_some()
        })
    }

    #[test]
    fn timeout_is_extended_only_by_progress_that_the_controller_accepts() {
        assert_eq!([finishes(true, true), finishes(true, false), finishes(false, true)], [true, false, false]);
    }
}
