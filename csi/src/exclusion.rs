//! Lets one call at a time work on an object, and limits how long its caller waits.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::timeout;
use tonic::Status;

/// How long a call waits for an earlier one. Two pods that start together then need no retry.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// What a call works on. Calls on different subjects run at the same time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// A volume in the catalog.
    Volume(String),
    /// A snapshot in the catalog.
    Snapshot(String),
    /// A volume's device and mounts on this node.
    Mounts(String),
    /// A volume's statistics. A hung file system takes one thread for them, and not one for each call.
    Statistics(String),
}

impl Subject {
    fn name(&self) -> &str {
        let (Self::Volume(name) | Self::Snapshot(name) | Self::Mounts(name) | Self::Statistics(name)) = self;
        name
    }
}

type Lock = tokio::sync::Mutex<()>;

/// The locks of the running calls.
pub(crate) struct Exclusion {
    locks: Mutex<BTreeMap<Subject, Weak<Lock>>>,
    timeout: Duration,
}

impl Exclusion {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { locks: Mutex::default(), timeout }
    }

    /// Runs `work` under the lock of `subject`, and logs its result.
    ///
    /// The work keeps the lock and continues after a timeout or a disconnection. A repeated call therefore never runs
    /// beside a mount or a mkfs that is only slow.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        call: &'static str,
        subject: Subject,
        work: BoxFuture<'static, Result<T, Status>>,
    ) -> Result<T, Status> {
        let name = subject.name().to_owned();
        let Ok(guard) = timeout(LOCK_TIMEOUT.min(self.timeout), self.lock_of(&subject).lock_owned()).await else {
            return Err(Status::aborted(format!("an earlier call on {name} is still running; try again later")));
        };
        let task = tokio::spawn(async move {
            let result = work.await;
            drop(guard);
            match &result {
                Ok(_) if matches!(subject, Subject::Statistics(_)) => {}
                Ok(_) => tracing::info!("{call} of {} has succeeded", subject.name()),
                Err(error) => tracing::warn!("{call} of {} has failed: {}", subject.name(), error.message()),
            }
            result
        });
        match timeout(self.timeout, task).await {
            Ok(Ok(result)) => result,
            Ok(Err(error)) => Err(Status::aborted(format!("{call} of {name} was interrupted: {error}"))),
            Err(_) => Err(Status::deadline_exceeded(format!(
                "{call} of {name} has not finished in {} s, and continues; try again, or run `shimai status`",
                self.timeout.as_secs()
            ))),
        }
    }

    fn lock_of(&self, subject: &Subject) -> Arc<Lock> {
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(subject).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(subject.clone(), Arc::downgrade(&lock));
        lock
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn work_that_outlasts_its_call_keeps_only_its_own_lock() {
        let mut exclusion = Exclusion::new(Duration::from_millis(10));
        let first = Subject::Mounts("a".into());
        let second = Subject::Mounts("b".into());
        let (finish, finished) = tokio::sync::oneshot::channel();
        let slow = exclusion.run("slow", first.clone(), Box::pin(async { finished.await.unwrap() }));
        assert_eq!(slow.await.unwrap_err().code(), Code::DeadlineExceeded);
        let quick = || Box::pin(async { Ok(()) });
        assert_eq!(exclusion.run("quick", first.clone(), quick()).await.unwrap_err().code(), Code::Aborted);

        exclusion.timeout = Duration::from_secs(60);
        exclusion.run("quick", second, quick()).await.unwrap();
        finish.send(Ok(())).unwrap();
        exclusion.run("quick", first, quick()).await.unwrap();
    }
}
