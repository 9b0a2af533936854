//! While a leader is well, whatever a member does from time to time is done at its heartbeats.
//!
//! Being woken is what an idle daemon costs. So raft's ticks and the questions that keep connections alive have no timers of their own
//! while all is calm: they wait for the next beat, which is a timer or a renewal on the leader and the leader's message on the others. As
//! soon as a leader is missed, each goes by its own time again.
//!
//! Not here: who says that all is calm (`consensus::election`).

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};
use tokio::sync::oneshot;
use tokio::time::Instant as Deadline;

/// The beats of one member, for raft or for its connections.
#[derive(Debug, Default)]
pub(super) struct Pulse {
    /// Who waits for a beat, and from when on; `None` unless all is calm.
    resting: Mutex<Option<Vec<Sleeper>>>,
}

type Sleeper = (Deadline, oneshot::Sender<()>);

tokio::task_local! {
    /// That of the member whose raft a task belongs to.
    static PULSE: Option<Arc<Pulse>>;
}

impl Pulse {
    fn resting(&self) -> MutexGuard<'_, Option<Vec<Sleeper>>> {
        self.resting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether beats can be counted on.
    pub(super) fn set_calm(&self, is_calm: bool) {
        let mut resting = self.resting();
        *resting = is_calm.then(|| resting.take().unwrap_or_default());
    }

    /// Wakes those whose time has come.
    pub(super) fn beat(&self) {
        let now = Deadline::now();
        self.resting().iter_mut().for_each(|resting| resting.retain(|(from, _)| *from > now));
    }

    /// Waits until then; while all is calm, until the first beat from then on.
    pub(super) async fn rest_until(&self, deadline: Deadline) {
        let (sleeper, woken) = oneshot::channel();
        match self.resting().as_mut() {
            Some(resting) => resting.push((deadline, sleeper)),
            None => drop(sleeper),
        }
        // Being forgotten is being woken.
        let _ = woken.await;
        if Deadline::now() < deadline {
            tokio::time::sleep_until(deadline).await;
        }
    }

    /// A raft that is begun by this ticks with the beats.
    pub(super) async fn pace<T>(self: Arc<Self>, begin: impl Future<Output = T>) -> T {
        PULSE.scope(Some(self), begin).await
    }
}

fn current() -> Option<Arc<Pulse>> {
    PULSE.try_with(Clone::clone).ok().flatten()
}

/// What raft runs on: tokio, but for the wait between two ticks, which is the only one that it gives an instant.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Paced;

impl AsyncRuntime for Paced {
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
        TokioRuntime::spawn(PULSE.scope(current(), future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Box::pin(TokioRuntime::sleep(duration))
    }

    fn sleep_until(deadline: Deadline) -> Self::Sleep {
        let pulse = current().unwrap_or_default();
        Box::pin(async move { pulse.rest_until(deadline).await })
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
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

    const MOMENT: Duration = Duration::from_millis(5);

    async fn goes_on(rest: impl Future<Output = ()>) -> bool {
        tokio::time::timeout(4 * MOMENT, rest).await.is_err()
    }

    #[tokio::test]
    async fn a_rest_ends_with_a_beat_or_with_the_calm() {
        let pulse = Pulse::default();
        pulse.rest_until(Deadline::now() + MOMENT).await;
        let ends: [fn(&Pulse); 2] = [Pulse::beat, |pulse| pulse.set_calm(false)];
        for end in ends {
            pulse.set_calm(true);
            let mut due = Box::pin(pulse.rest_until(Deadline::now() + MOMENT));
            let mut later = Box::pin(pulse.rest_until(Deadline::now() + Duration::from_secs(3600)));
            assert!(goes_on(&mut due).await && goes_on(&mut later).await);
            end(&pulse);
            due.await;
            assert!(goes_on(later).await);
        }
    }
}
