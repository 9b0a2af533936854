//! The parts of the daemon without which it still votes, replicates and serves local clients. Each is named by its option.
//!
//! A part that cannot be opened stays closed, is a warning in the health, and is tried again until it opens.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use shimai_cluster::report::finding::{Code, Finding};
use shimai_io::task::{spawn, spawn_blocking};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long the daemon's start waits for a part, whose files may be on a file system that hangs.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// One attempt to open a part. It may block.
type Attempt = Arc<dyn Fn() -> anyhow::Result<()> + Send + Sync>;

/// The current fault of each part that has one.
#[derive(Debug, Default)]
pub(crate) struct OptionalParts(Mutex<BTreeMap<&'static str, String>>);

impl OptionalParts {
    /// Repeats `attempt` until it succeeds. Returns after the first one.
    pub(crate) async fn open(self: &Arc<Self>, option: &'static str, attempt: Attempt) {
        let (parts, (attempted, first_attempt)) = (Arc::clone(self), oneshot::channel::<()>());
        self.record(option, Some("it does not respond".into()));
        spawn(async move {
            let mut is_open = parts.try_once(option, Arc::clone(&attempt)).await;
            drop(attempted);
            while !is_open {
                sleep(RETRY_DELAY).await;
                is_open = parts.try_once(option, Arc::clone(&attempt)).await;
                if is_open {
                    tracing::info!("{option} works now");
                }
            }
        });
        let _ = timeout(OPEN_TIMEOUT, first_attempt).await;
    }

    async fn try_once(&self, option: &'static str, attempt: Attempt) -> bool {
        let result = spawn_blocking(move || attempt()).await.map_err(anyhow::Error::from).flatten();
        let fault = result.err().map(|error| format!("{error:#}"));
        let previous = self.record(option, fault.clone());
        if let Some(error) = fault.as_ref().filter(|_| fault != previous) {
            tracing::error!("{option} does not work, and is tried again: {error}");
        }
        fault.is_none()
    }

    /// Sets or clears the fault of a part, and returns the previous one.
    pub(crate) fn record(&self, option: &'static str, fault: Option<String>) -> Option<String> {
        match fault {
            Some(fault) => self.faults().insert(option, fault),
            None => self.faults().remove(option),
        }
    }

    pub(crate) fn warnings(&self, node: &str) -> Vec<Finding> {
        let warning = |(option, error)| {
            Code::OptionalPart.finding(
                node,
                format!("{option} does not work: {error}"),
                "the daemon continues without that part, and keeps trying it",
                format!("shimai why    (on {node}, after fixing the cause; only a changed option needs a restart)"),
            )
        };
        self.faults().iter().map(warning).collect()
    }

    fn faults(&self) -> MutexGuard<'_, BTreeMap<&'static str, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
