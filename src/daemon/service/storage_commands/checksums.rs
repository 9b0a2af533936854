//! The part of `volume set` that turns checksums on.

use std::time::Duration;

use shimai_api::{Note, Warning};
use shimai_cluster::catalog;
use tokio::time::{Instant, sleep};

use super::volume::Run;
use crate::storage::probe::probe;

/// How long the command waits for all copies, and how long for one whose node reports a problem.
const CONVERSION_TIMEOUT: Duration = Duration::from_secs(60);
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Run<'_> {
    /// Waits until each running copy has its table, and reports on all copies.
    pub(super) async fn until_copies_have_checksums(&self) {
        let (name, since, state) = (self.waiter.name, Instant::now(), self.manager.consensus().latest());
        let Some(volume) = state.catalog().volumes.get(name) else { return };
        for node in volume.copies.keys() {
            loop {
                let is_online = catalog::is_online(&self.manager.consensus().latest(), node);
                let reply = if is_online { probe(&self.manager, node, name).await } else { Ok(Default::default()) };
                let node = node.clone();
                let (problem, limit) = match reply {
                    Ok(status) if status.checksums.is_some() => {
                        break self.context.note(Note::ChecksumsEnabled { node });
                    }
                    Ok(status) if !status.has_disk => break self.context.note(Note::ChecksumsDeferred { node }),
                    Ok(status) => match status.problem {
                        Some(problem) => (problem, PROBLEM_TIMEOUT),
                        None => ("the log of its daemon has the reason".to_owned(), CONVERSION_TIMEOUT),
                    },
                    Err(error) => (error.to_string(), CONVERSION_TIMEOUT),
                };
                if since.elapsed() >= limit {
                    break self.context.warn(Warning::ChecksumsPending { node, problem });
                }
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}
