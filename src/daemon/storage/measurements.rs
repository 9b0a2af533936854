//! Runs measurements that block for as long as their storage hangs, such as `statvfs`.
//!
//! Invariants: an object has at most one measurement running. No caller waits for one that is overdue.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use shimai_io::task::spawn_blocking;
use shimai_io::watched::Watched;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// A result is reused for this multiple of the time that it took, so that polling cannot keep a CPU busy.
const REUSE_FACTOR: u32 = 20;
/// The limit of that time. A measurement that has hung says nothing about the cost of the next one.
const AGE_MAX: Duration = Duration::from_secs(10);

/// The measurements of one kind, by the name of their object.
#[derive(Debug)]
pub(crate) struct Measurements<T> {
    /// How long a result is reused at least.
    age_min: Duration,
    /// How long after its start a measurement is overdue.
    timeout: Duration,
    entries: Mutex<BTreeMap<String, Entry<T>>>,
}

#[derive(Clone, Debug)]
struct Entry<T> {
    overdue_at: Instant,
    /// The result, and the time until which it is reused. `None` while the measurement runs.
    result: watch::Receiver<Option<(T, Instant)>>,
    previous: Option<T>,
}

/// What is known about one object.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Measured<T> {
    Current(T),
    /// The measurement has not finished in time. This has the result of the one before it.
    Overdue(Option<T>),
}

impl<T> Measured<T> {
    pub(crate) fn latest(self) -> Option<T> {
        match self {
            Self::Current(value) => Some(value),
            Self::Overdue(previous) => previous,
        }
    }
}

impl<T: Clone + Send + Sync + 'static> Measurements<T> {
    pub(crate) const fn new(age_min: Duration, timeout: Duration) -> Self {
        Self { age_min, timeout, entries: Mutex::new(BTreeMap::new()) }
    }

    /// Measures all these objects at once, and forgets the others. `prepare` returns the blocking work for one of them.
    pub(crate) async fn get<W: FnOnce() -> T + Send + 'static>(
        &self,
        names: &[&str],
        prepare: impl Fn(&str) -> W,
    ) -> BTreeMap<String, Measured<T>> {
        let mut all = BTreeMap::new();
        for (name, mut entry) in self.refresh(names, prepare) {
            let result = timeout_at(entry.overdue_at, entry.result.wait_for(Option::is_some)).await;
            let value = result.ok().and_then(|it| it.ok()?.clone());
            all.insert(name, value.map_or(Measured::Overdue(entry.previous), |(value, _)| Measured::Current(value)));
        }
        all
    }

    fn refresh<W: FnOnce() -> T + Send + 'static>(
        &self,
        names: &[&str],
        prepare: impl Fn(&str) -> W,
    ) -> BTreeMap<String, Entry<T>> {
        let mut entries = self.entries.lock();
        let now = Instant::now();
        let mut known = std::mem::take(&mut *entries);
        for &name in names {
            let entry = match known.remove(name) {
                Some(entry) if entry.is_usable(now) => entry,
                ended => self.start(prepare(name), ended.and_then(|it| Some(it.result.current()?.0))),
            };
            entries.insert(name.to_owned(), entry);
        }
        entries.clone()
    }

    fn start(&self, work: impl FnOnce() -> T + Send + 'static, previous: Option<T>) -> Entry<T> {
        let (sender, result) = watch::channel(None);
        let started = Instant::now();
        let age_min = self.age_min;
        spawn_blocking(move || {
            let value = work();
            let age = (started.elapsed() * REUSE_FACTOR).min(AGE_MAX).max(age_min);
            sender.send_replace(Some((value, Instant::now() + age)));
        });
        Entry { overdue_at: started + self.timeout, result, previous }
    }
}

impl<T: Clone> Entry<T> {
    /// Whether the measurement is running, or its result is recent.
    fn is_usable(&self, now: Instant) -> bool {
        let is_running = self.result.has_changed().is_ok();
        self.result.current().map_or(is_running, |(_, until)| now < until)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::sync::{Arc, Barrier};

    use super::*;

    #[tokio::test]
    async fn hung_measurement_is_not_repeated_and_hides_no_other() {
        let measurements = Measurements::new(Duration::ZERO, Duration::from_millis(10));
        let starts = Arc::new(AtomicU32::new(0));
        let release = Arc::new(Barrier::new(2));
        let prepare = |name: &str| {
            let is_hung = name == "hung";
            let release = Arc::clone(&release);
            let number = if is_hung { starts.fetch_add(1, Ordering::Relaxed) + 1 } else { 0 };
            move || {
                if number == 2 {
                    release.wait();
                }
                number
            }
        };
        let all = || measurements.get(&["hung", "working"], prepare);
        while starts.load(Ordering::Relaxed) < 2 {
            all().await;
            tokio::task::yield_now().await;
        }
        for _ in 0..3 {
            assert_eq!(all().await["hung"], Measured::Overdue(Some(1)));
        }
        while all().await["working"] != Measured::Current(0) {
            tokio::task::yield_now().await;
        }
        assert_eq!(starts.load(Ordering::Relaxed), 2);
        release.wait();
    }
}
