//! `shimai ready`: whether this daemon has recovered from its start, so that a rolling upgrade may restart the next one.
//!
//! A daemon that was ready stays ready, because an update of a DaemonSet deletes all its unready pods at once.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shimai_cluster::catalog;
use shimai_cluster::state::ClusterState;
use shimai_io::clock;
use shimai_model::state::DiskState;
use shimai_model::time::Instant;

use super::node::Node;
use crate::host::membership;

/// How long copies are waited for without progress. A failed disk must not block the upgrade of the other nodes.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the resources may take to report their progress.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// What the daemon is waiting for.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotReady {
    #[error("this node has no quorum, or has not joined the cluster yet")]
    NotJoined,
    #[error("this daemon is still taking over from the previous one")]
    TakingOver,
    #[error("the copy of {0} on this node is not in sync yet")]
    CopyBehind(String),
}

/// What the earlier checks have found.
#[derive(Debug, Default)]
pub(crate) struct Readiness(Mutex<CatchUp>);

impl Readiness {
    fn lock(&self) -> MutexGuard<'_, CatchUp> {
        self.0.lock()
    }
}

#[derive(Debug, Default)]
struct CatchUp {
    has_ended: bool,
    /// The last progress, and since when it has been the same.
    last: Option<(Progress, Instant)>,
}

/// The number of copies that are behind, and a number that changes while any of them is resynced.
type Progress = (usize, u64);

impl CatchUp {
    /// Returns whether the wait has ended.
    fn observe(&mut self, now: Instant, progress: Progress) -> bool {
        self.last.take_if(|(last, _)| *last != progress);
        let (_, since) = *self.last.get_or_insert((progress, now));
        self.has_ended |= progress.0 == 0 || now.since(since) >= STALL_TIMEOUT;
        self.has_ended
    }
}

pub(super) async fn check(node: &Node) -> Result<(), NotReady> {
    if node.readiness.lock().has_ended {
        return Ok(());
    }
    if node.resumptions.is_running() {
        return Err(NotReady::TakingOver);
    }
    let mut behind = Vec::new();
    if membership::is_member(node) {
        let manager = node.try_manager().filter(|manager| manager.has_joined());
        let state = manager.and_then(|manager| manager.current_state()).ok_or(NotReady::NotJoined)?;
        behind = copies_behind(&state, node.name());
    }
    let counters = tokio::time::timeout(STATUS_TIMEOUT, sum_of_counters(node, &behind)).await.unwrap_or_default();
    let has_ended = node.readiness.lock().observe(clock::now(), (behind.len(), counters));
    behind.into_iter().next().filter(|_| !has_ended).map_or(Ok(()), |name| Err(NotReady::CopyBehind(name)))
}

/// The volumes whose synchronous copy on `node` has not been counted as in sync since the daemon started.
fn copies_behind(state: &ClusterState, node: &str) -> Vec<String> {
    let is_behind = |name: &&String| {
        let counted = state.grants.record(name).and_then(|record| record.counted.get(node).copied());
        counted != state.start_of(node) && !catalog::is_asynchronous(state, name, node)
    };
    let volumes = state.catalog.volumes.iter().filter(|(_, volume)| volume.copies.contains_key(node));
    volumes.map(|(name, _)| name).filter(is_behind).cloned().collect()
}

/// A resync that compares digests may write nothing, and that of a Primary's own copy has no peer with marked blocks.
async fn sum_of_counters(node: &Node, names: &[String]) -> u64 {
    let mut sum = 0_u64;
    for name in names {
        if let Some(running) = node.find(name)
            && let Ok(status) = running.status().await
        {
            let targets = status.volumes.iter().filter(|volume| volume.disk == DiskState::Inconsistent);
            let links = status.peers.iter().flat_map(|peer| &peer.volumes).filter(|it| it.replication.is_syncing());
            sum = sum.wrapping_add(targets.map(|volume| volume.written_kib).sum());
            sum = sum.wrapping_sub(links.map(|link| link.out_of_sync_kib).sum());
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results<const N: usize>(checks: [(u64, Progress); N]) -> [bool; N] {
        let mut catch_up = CatchUp::default();
        checks.map(|(seconds, progress)| catch_up.observe(Instant::default() + Duration::from_secs(seconds), progress))
    }

    #[test]
    fn daemon_is_ready_when_no_copy_is_behind_and_stays_ready() {
        assert_eq!(results([(0, (1, 0)), (1, (0, 0)), (2, (1, 0))]), [false, true, true]);
    }

    #[test]
    fn copies_are_waited_for_only_while_they_make_progress() {
        let checks = [(0, (2, 8)), (100, (2, 4)), (200, (1, 4)), (259, (1, 4)), (260, (1, 4))];
        assert_eq!(results(checks), [false, false, false, false, true]);
    }
}
