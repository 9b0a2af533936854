//! Background tasks that keep the store usable and small.
//!
//! A member whose store fails closes all its connections. The others then see the same as after a crash: they report its vote as
//! missing and take its services over. The daemon stops those services here, and starts the member again when the store works.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::error::Fatal;
use openraft::{EmptyNode, RaftMetrics};
use tokio::time::{sleep, timeout};

use super::Inner;
use shimai_cluster::commands::limits;
use shimai_io::exit_helper::KeepLocks;
use shimai_io::priority_thread::run_at_normal_priority;
use shimai_io::task::spawn_blocking;
use shimai_io::watched::Watched;

/// How often the store's files are compared with what was written. The log is also checked before each write.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A store that does not answer for this long has failed. The member has lost its leases long before.
const HANG_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a compaction waits for its snapshot. The next entry starts another attempt.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a leader waits for followers before it purges entries that they lack, and has to send a snapshot instead.
const FOLLOWER_TIMEOUT: Duration = Duration::from_millis(500);

impl Inner {
    /// Takes this member out of the cluster when its store or Raft fails.
    pub(super) async fn leave_on_failure(self: Arc<Self>) {
        let Some(cause) = (tokio::select! {
            cause = self.raft_failure() => cause,
            error = self.repair_files() => Some(error.to_string()),
        }) else {
            return;
        };
        self.transport.close().await;
        self.channels.store_failure.send_replace(Some(cause));
        let _ = self.raft.shutdown().await;
    }

    /// Waits until Raft ends. `None` if it was shut down on purpose.
    async fn raft_failure(&self) -> Option<String> {
        let mut metrics = self.raft.metrics();
        let ended = metrics.wait_for(|metrics| metrics.running_state.is_err()).await;
        match ended.map_or(Some(Fatal::Panicked), |metrics| metrics.running_state.clone().err()) {
            None | Some(Fatal::Stopped) => None,
            Some(fatal) => Some(fatal.to_string()),
        }
    }

    /// Rewrites files that another process has removed or changed, until that fails or the disk hangs.
    async fn repair_files(&self) -> io::Error {
        loop {
            sleep(CHECK_INTERVAL).await;
            let log = self.log.clone();
            let machine = self.machine.clone();
            // The check waits for a write in progress. With two timeouts, a pause of this process does not look like a hung disk.
            let mut check = spawn_blocking(move || {
                let _locks = KeepLocks::begin();
                log.repair().and_then(|()| machine.repair())
            });
            let checked = match timeout(HANG_TIMEOUT / 2, &mut check).await {
                Err(_) => timeout(HANG_TIMEOUT / 2, check).await,
                checked => checked,
            };
            match checked {
                Ok(Ok(Err(error))) => return error,
                Ok(_) => {}
                Err(_) => return io::Error::other(format!("the disk has not answered for {HANG_TIMEOUT:?}")),
            }
        }
    }

    /// Keeps the configuration history within its size limit.
    pub(super) async fn trim_history(self: Arc<Self>) {
        let mut states = self.state.clone();
        let mut sizes = BTreeMap::new();
        let mut trimmed = 0;
        loop {
            let Ok(state) = states.wait_for(|state| state.revision() != trimmed).await.map(|it| Arc::clone(&it)) else {
                return;
            };
            trimmed = state.revision();
            let measured = run_at_normal_priority(move || (limits::surplus_revisions(&state, &mut sizes), sizes)).await;
            let (surplus, known) = measured.unwrap_or_default();
            sizes = known;
            if !surplus.is_empty() {
                self.machine.drop_revisions(&surplus);
            }
        }
    }

    /// Replaces the log with a snapshot when it is large. Raft's own policy only counts entries.
    pub(super) async fn compact_log(self: Arc<Self>) {
        let mut index = self.index.clone();
        let mut metrics = self.raft.metrics();
        while index.changed().await.is_ok() {
            let before = metrics.current().snapshot;
            if !self.log.is_large() || self.raft.trigger().snapshot().await.is_err() {
                continue;
            }
            let _ = timeout(SNAPSHOT_TIMEOUT, metrics.wait_for(|metrics| metrics.snapshot != before)).await;
            let Some(snapshot) = metrics.current().snapshot else { continue };
            let is_replicated = |metrics: &RaftMetrics<u64, EmptyNode>| {
                metrics.replication.iter().flatten().all(|(_, matched)| *matched >= Some(snapshot))
            };
            let _ = timeout(FOLLOWER_TIMEOUT, metrics.wait_for(is_replicated)).await;
            let _ = self.raft.trigger().purge_log(snapshot.index).await;
            // The log stays large until Raft has purged it.
            let _ = timeout(SNAPSHOT_TIMEOUT, metrics.wait_for(|metrics| metrics.purged >= Some(snapshot))).await;
        }
    }
}
