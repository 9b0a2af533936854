//! Runs the jobs of one controller: one at a time for each object, and again for as long as the controller lists them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::ObjectReference;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::Error;
use super::context::Context;

/// The jobs that one controller runs at once. The daemon commits changes one after the other, so more would only wait there.
const RUNNING_MAX: usize = 16;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// The default pause after a success, in which the caches receive the job's changes.
const REPEAT_DELAY: Duration = Duration::from_secs(1);
/// The pause that collects a burst of changes into one pass.
const PASS_DELAY: Duration = Duration::from_millis(20);
/// The longest time between two passes, for conditions that depend on the time.
const PASS_INTERVAL: Duration = Duration::from_secs(10);

/// Idempotent work on one object.
pub(super) struct Job {
    key: String,
    revision: u64,
    interval: Duration,
    is_urgent: bool,
    object: ObjectReference,
    failure_reason: &'static str,
    work: BoxFuture<'static, Result<(), Error>>,
}

impl Job {
    /// A job whose error becomes an event on `object` with this reason.
    pub(super) fn new(
        object: ObjectReference,
        failure_reason: &'static str,
        work: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> Self {
        let key = format!("{failure_reason} {:?} {:?}", object.name, object.uid);
        Self { key, revision: 0, interval: REPEAT_DELAY, is_urgent: false, object, failure_reason, work: work.boxed() }
    }

    /// A job that only reports a lasting condition.
    pub(super) fn warning(
        context: &Arc<Context>,
        object: ObjectReference,
        reason: &'static str,
        message: String,
    ) -> Self {
        let context = Arc::clone(context);
        let subject = message.clone();
        let job = Self::new(object.clone(), reason, async move {
            context.warn(&object, reason, &message).await;
            Ok(())
        });
        job.about(&subject).every(RETRY_DELAY_MAX)
    }

    /// Distinguishes the job from others with the same object and reason.
    pub(super) fn about(self, subject: &str) -> Self {
        Self { key: format!("{} {subject}", self.key), ..self }
    }

    /// Runs the job again without delay when `inputs` change.
    pub(super) fn depends_on(self, inputs: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        inputs.hash(&mut hasher);
        Self { revision: hasher.finish(), ..self }
    }

    /// Sets the pause after a success.
    pub(super) fn every(self, interval: Duration) -> Self {
        Self { interval, ..self }
    }

    /// Uses that pause after a failure too, for a job on which an outage depends.
    pub(super) fn without_back_off(self) -> Self {
        Self { is_urgent: true, ..self }
    }

    /// Returns the key, and the pause unless the job backs off.
    async fn run(self, context: Arc<Context>) -> (String, Option<Duration>) {
        let Err(error) = self.work.await else { return (self.key, Some(self.interval)) };
        if !error.is_conflict() {
            context.warn(&self.object, self.failure_reason, &error.to_string()).await;
        }
        (self.key, (self.is_urgent && !error.is_conflict()).then_some(self.interval))
    }
}

/// Runs the jobs that `plan` lists, for ever. `plan` returns `None` while one of its caches has no value.
pub(super) async fn run(context: &Arc<Context>, mut plan: impl FnMut() -> Option<Vec<Job>>) {
    let mut changes = context.changes.subscribe();
    let mut running = JoinSet::new();
    let mut schedule = Schedule::default();
    loop {
        changes.mark_unchanged();
        let now = Instant::now();
        let mut jobs = plan().unwrap_or_default();
        schedule.retain(&jobs.iter().map(|job| job.key.as_str()).collect());
        // New jobs go first, so that those which keep failing cannot take all places.
        jobs.sort_by_key(|job| schedule.due(&job.key));
        for job in jobs {
            if running.len() < RUNNING_MAX && schedule.begin(now, &job.key, job.revision) {
                running.spawn(job.run(Arc::clone(context)));
            }
        }
        tokio::select! {
            _ = changes.changed() => sleep(PASS_DELAY).await,
            () = sleep_until(schedule.next_pass(now)) => {}
            Some(ended) = running.join_next() => {
                let (key, pause) = ended.expect("a job does not panic");
                schedule.complete(Instant::now(), &key, pause);
            }
        }
    }
}

/// When each job may run next.
#[derive(Default)]
struct Schedule(BTreeMap<String, Entry>);

struct Entry {
    revision: u64,
    retry_delay: Duration,
    /// `None` while the job runs.
    due: Option<Instant>,
}

impl Schedule {
    fn retain(&mut self, listed: &BTreeSet<&str>) {
        self.0.retain(|key, entry| entry.due.is_none() || listed.contains(key.as_str()));
    }

    fn due(&self, key: &str) -> Option<Instant> {
        self.0.get(key)?.due
    }

    /// Records that the job runs, unless it has to wait.
    fn begin(&mut self, now: Instant, key: &str, revision: u64) -> bool {
        let new = || Entry { revision, retry_delay: RETRY_DELAY_MIN, due: Some(now) };
        let entry = self.0.entry(key.into()).or_insert_with(new);
        if entry.due.is_some() && entry.revision != revision {
            *entry = new();
        }
        entry.due.take_if(|due| *due <= now).is_some()
    }

    fn complete(&mut self, now: Instant, key: &str, pause: Option<Duration>) {
        let entry = self.0.get_mut(key).expect("a running job keeps its entry");
        entry.due = Some(now + pause.unwrap_or(entry.retry_delay));
        entry.retry_delay = if pause.is_some() { RETRY_DELAY_MIN } else { RETRY_DELAY_MAX.min(entry.retry_delay * 2) };
    }

    fn next_pass(&self, now: Instant) -> Instant {
        self.0.values().filter_map(|entry| entry.due).filter(|due| *due > now).fold(now + PASS_INTERVAL, Instant::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_job_is_not_started_twice_and_sees_a_later_change() {
        let mut schedule = Schedule::default();
        let now = Instant::now();
        assert!(schedule.begin(now, "a", 1));
        schedule.retain(&BTreeSet::new());
        assert!(!schedule.begin(now, "a", 2));
        schedule.complete(now, "a", Some(REPEAT_DELAY));
        assert_eq!(schedule.next_pass(now), now + REPEAT_DELAY);
        assert!(!schedule.begin(now, "a", 1));
        assert!(schedule.begin(now, "a", 2));
    }

    #[test]
    fn delay_after_failures_doubles_up_to_its_limit() {
        let mut schedule = Schedule::default();
        let mut now = Instant::now();
        for millis in [250, 500, 1000, 2000, 4000, 8000, 16_000, 30_000, 30_000] {
            assert!(schedule.begin(now, "a", 1));
            schedule.complete(now, "a", None);
            now += Duration::from_millis(millis);
            assert!(!schedule.begin(now - Duration::from_millis(1), "a", 1));
        }
    }
}
