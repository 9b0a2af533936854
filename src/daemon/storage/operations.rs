//! The leader's part in the operations on volumes.

use std::sync::Weak;
use std::time::Duration;

use shimai_cluster::catalog;
use shimai_cluster::catalog::Edit;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;

use crate::storage::{catalog_level, relocation};

/// The pause before the leader tries again to commit or undo operations.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A pass visits every volume, so with many of them the log entries of this time share one pass.
const PAUSE_PER_HUNDRED_VOLUMES: Duration = Duration::from_millis(20);

/// While this member is the leader, commits or undoes the operations that a change of the cluster has made due, such as the loss of a
/// node, moves copies to other nodes, and raises the catalog level. Runs until the manager ends.
pub(crate) async fn advance_operations(manager: Weak<Manager>, blocked: relocation::BlockedRebuilds) {
    tokio::join!(commit_due_changes(&manager), relocation::run(&manager, &blocked), catalog_level::run(&manager));
}

async fn commit_due_changes(manager: &Weak<Manager>) {
    let Some(consensus) = manager.upgrade().map(|manager| manager.consensus().clone()) else { return };
    let mut states = consensus.state();
    let mut leadership = consensus.leadership();
    drop(consensus);
    loop {
        let state = states.current_and_update();
        let is_leader = leadership.current_and_update().leader_term.is_some();
        let catalog = &state.catalog;
        let has_copy_changes = is_leader && catalog::has_due_copy_changes(&state);
        if is_leader && catalog::needs_leader_pass(&state) || has_copy_changes {
            let Some(manager) = manager.upgrade() else { return };
            let advance = |edit: &mut Edit<'_>| {
                catalog::run_leader_pass(edit);
                Ok(())
            };
            let advance_copies = |edit: &mut Edit<'_>| {
                catalog::advance_copies(edit);
                Ok(())
            };
            if manager.update_catalog(advance).await.is_err()
                || has_copy_changes && manager.update_catalog(advance_copies).await.is_err()
            {
                drop(manager);
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        }
        let pause = PAUSE_PER_HUNDRED_VOLUMES * u32::try_from(catalog.volumes.len() / 100).unwrap_or(0);
        drop(state);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        tokio::select! {
            result = states.changed() => if result.is_err() { return },
            result = leadership.changed() => if result.is_err() { return },
        }
    }
}
