//! Aligns a member's periodic work with the heartbeats while the leader is healthy.
//!
//! Wakeups are the main cost of an idle daemon. So while the cluster is idle, Raft's ticks and the keepalive pings have
//! no timers of their own. They wait for the next heartbeat: a timer or a lease renewal on the leader, and the leader's
//! message on the followers. Once the leader is lost, each uses its own timer again.
//!
//! Not here: deciding whether the cluster is idle (`consensus::election`).

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant as Deadline;

/// The shortest timeout that openraft may use. It would give a request only one heartbeat interval, which a distant member
/// cannot meet. The network layer sets its own, shorter limits.
const RAFT_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// A heartbeat signal that periodic tasks wait on. A member has one for Raft and one for its connections.
#[derive(Debug, Default)]
pub(super) struct HeartbeatSignal {
    /// The tasks that wait for a heartbeat, each with its deadline. `None` unless the cluster is idle.
    sleepers: Mutex<Option<Vec<Sleeper>>>,
}

type Sleeper = (Deadline, oneshot::Sender<()>);

tokio::task_local! {
    /// The `HeartbeatSignal` of the Raft instance that owns the current task.
    static HEARTBEAT: Option<Arc<HeartbeatSignal>>;
}

impl HeartbeatSignal {
    /// Sets whether heartbeats arrive regularly. If not, all waiters return to their own timers.
    pub(super) fn set_idle(&self, is_idle: bool) {
        let mut sleepers = self.sleepers.lock();
        *sleepers = is_idle.then(|| sleepers.take().unwrap_or_default());
    }

    /// Wakes the waiters whose deadline has passed.
    pub(super) fn beat(&self) {
        let now = Deadline::now();
        self.sleepers.lock().iter_mut().for_each(|sleepers| sleepers.retain(|(from, _)| *from > now));
    }

    /// Sleeps until `deadline` or, while the cluster is idle, until the first heartbeat after it.
    pub(super) async fn sleep_until(&self, deadline: Deadline) {
        let (sleeper, woken) = oneshot::channel();
        match self.sleepers.lock().as_mut() {
            Some(sleepers) => sleepers.push((deadline, sleeper)),
            None => drop(sleeper),
        }
        // Dropping the sender wakes this task.
        let _ = woken.await;
        if Deadline::now() < deadline {
            tokio::time::sleep_until(deadline).await;
        }
    }

    /// Runs `begin` so that a Raft instance that it starts ticks on this signal.
    pub(super) async fn scope<T>(self: Arc<Self>, begin: impl Future<Output = T>) -> T {
        HEARTBEAT.scope(Some(self), begin).await
    }
}

fn current() -> Option<Arc<HeartbeatSignal>> {
    HEARTBEAT.try_with(Clone::clone).ok().flatten()
}

/// The async runtime for openraft: tokio, except that `sleep_until` waits for a heartbeat. openraft uses that only
/// between ticks. Timeouts last at least [`RAFT_TIMEOUT_MIN`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct HeartbeatRuntime;

impl AsyncRuntime for HeartbeatRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;
    type Instant = Deadline;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type OneshotSender<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiverError = <TokioRuntime as AsyncRuntime>::OneshotReceiverError;
    type OneshotReceiver<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotReceiver<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(HEARTBEAT.scope(current(), future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Box::pin(TokioRuntime::sleep(duration))
    }

    fn sleep_until(deadline: Deadline) -> Self::Sleep {
        let heartbeat = current().unwrap_or_default();
        Box::pin(async move { heartbeat.sleep_until(deadline).await })
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration.max(RAFT_TIMEOUT_MIN), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Deadline, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn oneshot<T: OptionalSend>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>) {
        TokioRuntime::oneshot()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT_DELAY: Duration = Duration::from_millis(5);

    async fn is_pending(sleep_future: impl Future<Output = ()>) -> bool {
        tokio::time::timeout(4 * SHORT_DELAY, sleep_future).await.is_err()
    }

    #[tokio::test]
    async fn due_sleeper_wakes_on_a_heartbeat_or_when_idle_mode_ends() {
        let heartbeat = HeartbeatSignal::default();
        heartbeat.sleep_until(Deadline::now() + SHORT_DELAY).await;
        let ends: [fn(&HeartbeatSignal); 2] = [HeartbeatSignal::beat, |heartbeat| heartbeat.set_idle(false)];
        for end in ends {
            heartbeat.set_idle(true);
            let mut due = Box::pin(heartbeat.sleep_until(Deadline::now() + SHORT_DELAY));
            let mut later = Box::pin(heartbeat.sleep_until(Deadline::now() + Duration::from_secs(3600)));
            assert!(is_pending(&mut due).await && is_pending(&mut later).await);
            end(&heartbeat);
            due.await;
            assert!(is_pending(later).await);
        }
    }
}
