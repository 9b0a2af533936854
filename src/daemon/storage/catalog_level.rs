//! Raises the catalog level without a command: to the minimum at once, and to the next level if the cluster has a pair and every member
//! supports that.
//!
//! Below the next level the log has no versions of a pair's disks, so a reverted disk can be promoted. Otherwise only a storage command
//! would raise the level, and a cluster of `.res` resources never gets one.

use std::sync::Weak;
use std::time::Duration;

use shimai_cluster::catalog::promises::ReviewOptions;
use shimai_cluster::catalog::{Edit, MINIMUM_LEVEL, SAFE_DEFAULTS_LEVEL};
use shimai_cluster::state::ClusterState;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;

/// The pause before the members are asked again. An upgrade changes nothing in the log that shows it.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Runs until the manager ends.
pub(super) async fn run(manager: &Weak<Manager>) {
    let Some(consensus) = manager.upgrade().map(|manager| manager.consensus().clone()) else { return };
    let mut states = consensus.state();
    let mut leadership = consensus.leadership();
    let mut quorum = consensus.has_quorum();
    drop(consensus);
    loop {
        let is_leader = leadership.current_and_update().leader_term.is_some();
        let has_quorum = quorum.current_and_update();
        let due = due_level(&states.current_and_update(), is_leader).filter(|_| has_quorum);
        if let Some(level) = due {
            let Some(manager) = manager.upgrade() else { return };
            let is_raised = try_to_raise(&manager, level).await;
            drop(manager);
            if !is_raised {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            continue;
        }
        tokio::select! {
            result = states.changed() => if result.is_err() { return },
            result = quorum.changed() => if result.is_err() { return },
            result = leadership.changed() => if result.is_err() { return },
        }
    }
}

/// The level that this member should raise the cluster to. The leader may run release 0.5.0, so any member raises it to the minimum.
fn due_level(state: &ClusterState, is_leader: bool) -> Option<u32> {
    let level = state.required_level();
    if level < MINIMUM_LEVEL {
        return Some(MINIMUM_LEVEL);
    }
    let has_pair = || {
        state.grants.records().any(|(name, record)| !record.counted.is_empty() && state.grants.copies(name).is_none())
    };
    (is_leader && level < SAFE_DEFAULTS_LEVEL && has_pair()).then_some(SAFE_DEFAULTS_LEVEL)
}

/// Returns whether the cluster has that level afterwards.
async fn try_to_raise(manager: &Manager, level: u32) -> bool {
    let is_next = level == SAFE_DEFAULTS_LEVEL;
    // The commit would wait for an absent member, and delay the other changes of this one.
    if is_next && !(manager.missing().is_empty() && manager.supported_level().await.has_safe_defaults()) {
        return false;
    }
    let raise = |edit: &mut Edit<'_>| {
        if is_next {
            edit.require_safe_defaults_level();
        }
        edit.raise_level();
        Ok(())
    };
    // A reviewed change is void if a member joins meanwhile, and its repetition asks that member too.
    let result = manager.commit(&ReviewOptions::default(), raise).await;
    match &result {
        Ok(_) if is_next => tracing::info!("the cluster now has catalog level {level}, which every member supports"),
        Ok(_) => tracing::info!("the cluster now has catalog level {level}"),
        Err(error) => tracing::info!("cannot raise the catalog level yet: {error}"),
    }
    result.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_member_raises_the_level_to_the_minimum_and_no_further_without_a_pair() {
        let mut state = ClusterState::default();
        assert_eq!(due_level(&state, false), Some(MINIMUM_LEVEL));
        let mut edit = Edit::new(&state, shimai_cluster::status::Timestamp(0), 0);
        edit.raise_level();
        let entry = edit.into_entry(1, "a").unwrap();
        state.apply(shimai_cluster::state::LeaderId::default(), &entry).unwrap();
        assert_eq!(state.required_level(), MINIMUM_LEVEL);
        assert_eq!(due_level(&state, true), None);
    }
}
