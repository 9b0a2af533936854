//! `rebuild-after`: the leader replaces a copy whose node has been offline, or without its disk, for that time.
//!
//! The time is measured on the leader's own clock, so it begins again with each new leader.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::catalog::{self, CatalogError, Edit};
use shimai_cluster::state::ClusterState;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;
use tokio::time::{Instant, sleep};

use super::probe::replacement_offers;

/// How often the leader looks at the time while a copy is lost.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest time between two passes over the catalog.
const PASS_INTERVAL: Duration = Duration::from_millis(200);

/// The pause between two attempts for one volume. An attempt can fail for lack of a spare node, or be undone.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Runs until the manager ends.
pub(crate) async fn run(manager: &Weak<Manager>) {
    let watch = |manager: Arc<Manager>| (manager.consensus().state(), manager.consensus().leadership());
    let Some((mut states, mut leadership)) = manager.upgrade().map(watch) else { return };
    let mut lost_since: BTreeMap<(String, String), Instant> = BTreeMap::new();
    let mut attempts: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        let is_leader = leadership.current_and_update().reign.is_some();
        let state = states.current_and_update();
        let lost = if is_leader { lost_copies(&state) } else { Vec::new() };
        lost_since.retain(|copy, _| lost.iter().any(|(name, node, _)| copy.0 == *name && copy.1 == *node));
        attempts.retain(|_, at| at.elapsed() < RETRY_DELAY);
        for (name, node, limit) in &lost {
            let since = *lost_since.entry(((*name).to_owned(), (*node).to_owned())).or_insert_with(Instant::now);
            if since.elapsed() < *limit || attempts.contains_key(*name) {
                continue;
            }
            let Some(manager) = manager.upgrade() else { return };
            match rebuild(&manager, &state, name, node).await {
                Ok(false) => continue,
                Ok(true) => tracing::warn!(resource = name, "replacing the lost copy on {node}"),
                Err(error) => tracing::warn!(resource = name, "cannot rebuild the copy on {node}: {error}"),
            }
            attempts.insert((*name).to_owned(), Instant::now());
        }
        drop(lost);
        drop(state);
        sleep(PASS_INTERVAL).await;
        tokio::select! {
            result = states.changed() => if result.is_err() { return },
            result = leadership.changed() => if result.is_err() { return },
            () = sleep(POLL_INTERVAL), if !lost_since.is_empty() => {}
        }
    }
}

/// Each volume with `rebuild-after`, a node whose copy of it is lost, and that time.
fn lost_copies(state: &ClusterState) -> Vec<(&str, &str, Duration)> {
    let mut lost = Vec::new();
    for (name, volume) in &state.catalog().volumes {
        let Some(limit) = volume.rebuild_after_seconds.map(Duration::from_secs) else { continue };
        let nodes = volume.copies.keys().filter(|node| is_lost(state, name, node));
        lost.extend(nodes.map(|node| (name.as_str(), node.as_str(), limit)));
    }
    lost
}

/// A disk that is still in the in-sync set is not lost: it may be the last good copy.
fn is_lost(state: &ClusterState, name: &str, node: &str) -> bool {
    !catalog::is_online(state, node) || catalog::has_lost_disk(state, name, node)
}

/// Plans the replacement of a copy. Returns false if the volume is busy with another change of its copies.
async fn rebuild(manager: &Arc<Manager>, state: &ClusterState, name: &str, node: &str) -> Result<bool, CatalogError> {
    if state.catalog().volume(name)?.operation.is_some() || catalog::is_leaving(state, name, node) {
        return Ok(false);
    }
    let mut hosts = catalog::copy_set(state, name).into_iter().flat_map(|set| set.hosts.values());
    if let Some(replacement) = hosts.find_map(|host| host.replaced_by.as_deref()) {
        // If the replacement itself is lost, a later attempt chooses another node.
        if replacement == node {
            manager.update_catalog(|edit| catalog::plan_remove_copy(edit, name, node)).await?;
        }
        return Ok(replacement == node);
    }
    let offers = replacement_offers(manager, state, name, node).await?;
    let plan = |edit: &mut Edit<'_>| {
        if !is_lost(edit.state, name, node) {
            return Ok(false);
        }
        let request = catalog::choose_replacement(edit, name, node, &offers)?;
        catalog::plan_add_copy(edit, name, &request, &offers).map(|_| true)
    };
    manager.update_catalog(plan).await
}
