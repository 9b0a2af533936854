//! Collects the findings for `why`: those of the cluster, and those of a running resource.

use shimai_cluster::catalog::newer_disk_command;
use shimai_cluster::report::health::{adapt_to_gone_nodes, of_restores};
use shimai_control::status::ResourceStatus;
use shimai_model::advice::{Advice, Step};
use shimai_model::copies::CopySet;
use shimai_model::finding::{Code, Finding};
use shimai_replica::why::{CatalogVolume, explain};
use shimai_watch::why::Why;

use super::node::Node;
use super::{cluster_advice, health, storage_status};
use crate::host::volume_files;
use crate::resources::running::RunningResource;
use crate::storage::restores::marker;

/// The part of `why` that is the same on all members.
pub(crate) async fn of_cluster(node: &Node, name: Option<&str>) -> Why {
    let health = async {
        match node.try_manager() {
            // `storage_status::explain` covers the pools.
            Some(manager) => health::with_pools(&manager, async { Vec::new() }, name).await.warnings,
            None => health::local_warnings(node, false).await,
        }
    };
    let (health, details) = tokio::join!(health, storage_status::explain(node, name));
    let details = cluster_advice::review_findings(node, name, details).await;
    let mut why = Why { name: name.map(str::to_owned), details, health, ..Why::default() };
    let Some(name) = why.name.clone() else { return why };
    let placed = cluster_advice::run_blocking(node, move |manager| {
        let volume = manager.glance().volumes.into_iter().filter(|it| it.resource == name);
        (manager.placement(&name), manager.has_grants(&name).map(|_| volume.flat_map(|it| it.dependents).collect()))
    });
    (why.placement, why.dependents) = placed.await.unwrap_or_default();
    why
}

/// The findings about a running resource, or about its volume `number`: its stores, its configuration file, and its `status`.
pub(crate) async fn of_running(
    node: &Node,
    running: &RunningResource,
    mut status: ResourceStatus,
    number: Option<u16>,
) -> Vec<Finding> {
    let name = running.name();
    let notes = running.store_notes(number).await.into_iter().filter(|note| note.is_warning);
    let mut found: Vec<Finding> = notes.map(|note| note.finding).collect();
    found.extend(configuration_mismatch(node, running));
    status.copies = running.copy_status().await.ok().flatten();
    found.extend(of_replica(node, &status));
    // Without quorum, the health lacks these.
    let recorded = node.try_manager().map(|manager| of_restores(&manager.consensus().latest())).unwrap_or_default();
    found.extend(recorded.into_iter().filter(|it| it.subject == name).chain(marker::warning(node, name)));
    found
}

/// The findings that follow from what a replica has reported.
pub(super) fn of_replica(node: &Node, status: &ResourceStatus) -> Vec<Finding> {
    let name = &status.name;
    let state = node.try_manager().map(|manager| manager.consensus().latest());
    let catalog = state
        .as_ref()
        .filter(|state| state.catalog.volumes.contains_key(name))
        .map(|state| CatalogVolume { in_place_of_force: newer_disk_command(state, name, node.name()) });
    let mut found = status.copies.as_ref().map(|it| shimai_watch::copies::warnings(name, it)).unwrap_or_default();
    if let Some(replacement) = catalog.as_ref().and_then(|volume| volume.in_place_of_force.as_ref()) {
        let forcing = found.iter_mut().filter(|it| it.advice.steps.contains(&Step::force_primary(name)));
        forcing.for_each(|finding| finding.advice.clone_from(replacement));
    }
    found.extend(explain(status, catalog.as_ref()));
    if status.has_unfinished_restore {
        found.extend(marker::warning_of_mark(node, name));
    }
    if let Some(state) = state.filter(|_| !found.is_empty()) {
        adapt_to_gone_nodes(&state, &mut found);
    }
    found
}

/// Compares a `.res` resource with the copy set in the cluster's log.
fn configuration_mismatch(node: &Node, running: &RunningResource) -> Option<Finding> {
    let name = running.name();
    let state =
        node.try_manager().filter(|_| volume_files::definition_path(node, name).is_none())?.consensus().latest();
    let recorded = &state.grants.copies(name)?.set;
    if !running.is_multi_copy() {
        return Some(Code::Configuration.finding(
            name,
            "the configuration file has two hosts and no quorum, but the cluster has recorded a copy set",
            "a resource does not connect and is not promoted while its rules differ from the cluster's",
            Advice::force_primary(name).note("to keep this node's data; or restore the file"),
        ));
    }
    let written = node.config_for(name).ok()?.copy_set(name).ok()?;
    (!is_same_layout(&written, recorded)).then(|| {
        Code::Configuration.finding(
            name,
            "the hosts, sites or minimum in the configuration file differ from those that the cluster has recorded",
            "the first primary --force records the copy set, and only the volume commands change it",
            format!("shimai volume adopt {name}    (after restoring the file)"),
        )
    })
}

/// The site that serves is not compared, because a force changes it.
fn is_same_layout(written: &CopySet, recorded: &CopySet) -> bool {
    written.hosts == recorded.hosts
        && written.hosts.values().all(|host| written.minimum(host.site) == recorded.minimum(host.site))
}
