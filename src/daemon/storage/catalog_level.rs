//! The leader raises the catalog level of a cluster that has a pair, as soon as every member supports that.
//!
//! Below that level the log has no versions of a pair's disks, so a reverted disk can be promoted. Otherwise only a storage command
//! would raise the level, and a cluster of `.res` resources never gets one.

use std::sync::Weak;
use std::time::Duration;

use shimai_cluster::catalog::promises::ReviewOptions;
use shimai_cluster::catalog::{Edit, SAFE_DEFAULTS_LEVEL};
use shimai_cluster::state::ClusterState;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;

/// The pause before the members are asked again. An upgrade changes nothing in the log that shows it.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Runs until the manager ends.
pub(super) async fn raise_for_pairs(manager: &Weak<Manager>) {
    let Some(consensus) = manager.upgrade().map(|manager| manager.consensus().clone()) else { return };
    let mut states = consensus.state();
    let mut leadership = consensus.leadership();
    drop(consensus);
    loop {
        let is_leader = leadership.current_and_update().reign.is_some();
        if is_due(&states.current_and_update()) && is_leader {
            let Some(manager) = manager.upgrade() else { return };
            try_to_raise(&manager).await;
            drop(manager);
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        tokio::select! {
            result = states.changed() => if result.is_err() { return },
            result = leadership.changed() => if result.is_err() { return },
        }
    }
}

fn is_due(state: &ClusterState) -> bool {
    state.required_level() < SAFE_DEFAULTS_LEVEL
        && state
            .grants
            .records()
            .any(|(name, record)| !record.counted.is_empty() && state.grants.copies(name).is_none())
}

async fn try_to_raise(manager: &Manager) {
    // The commit would wait for an absent member, and delay the other changes of this one.
    if !manager.missing().is_empty() || !manager.supported_level().await.has_safe_defaults() {
        return;
    }
    let raise = |edit: &mut Edit<'_>| {
        edit.raise_to_safe_defaults_level();
        Ok(())
    };
    // A reviewed change is void if a member joins meanwhile, and its repetition asks that member too.
    match manager.commit(&ReviewOptions::default(), raise).await {
        Ok(_) => tracing::info!("the cluster now has catalog level {SAFE_DEFAULTS_LEVEL}, which every member supports"),
        Err(error) => tracing::info!("cannot raise the catalog level yet: {error}"),
    }
}
