//! Explains what is wrong with a running resource, for `why`.

use shimai_cluster::report::health::of_restores;
use shimai_control::status::ResourceStatus;
use shimai_model::copies::CopySet;
use shimai_replica::why;
use shimai_replica::why::Explanation;
use shimai_watch::{Warning, copies};

use super::node::Node;
use crate::host::volume_files;
use crate::monitoring::cluster_advice;
use crate::resources::running::RunningResource;
use crate::storage::restores::marker;

/// Explains what is wrong with a running resource of either kind: its copies, its configuration file, and its `status`.
pub(crate) async fn explain(node: &Node, running: &RunningResource, status: &ResourceStatus) -> Vec<Explanation> {
    let name = running.name();
    let (causes, of_copies) = running.inspect().await.map(|it| (it.causes, it.copies)).unwrap_or_default();
    let warnings = of_copies.iter().flat_map(|of_copies| copies::warnings(name, of_copies));
    let mut found: Vec<_> =
        warnings.map(|Warning { fact, rule, command, .. }| Explanation { fact, rule, command }).collect();
    found.extend(configuration_mismatch(node, running));
    found.extend(why::explain_with_causes(status, &causes, of_copies.as_ref()));
    cluster_advice::adapt_to_catalog(node, name, &mut found);
    // Clients are refused or get wrong data, so no other explanation may hide this one.
    let recorded = node.try_manager().map(|manager| of_restores(&manager.consensus().latest())).unwrap_or_default();
    let restores = recorded.into_iter().filter(|it| it.subject == name).chain(marker::warning(node, name));
    found.extend(restores.map(|it| Explanation { fact: it.fact, rule: it.rule, command: Some(it.command) }));
    if found.is_empty() && of_copies.is_some() {
        // A copy does not know the state of the others, or what a verify has found.
        let of_cluster = cluster_advice::warnings(node, Some(name)).await.into_iter().map(|(_, warning)| warning);
        found.extend(of_cluster.filter(|warning| warning.command != Some(format!("shimai why {name}"))));
    }
    found
}

/// Compares a `.res` resource with the copy set in the cluster's log.
fn configuration_mismatch(node: &Node, running: &RunningResource) -> Option<Explanation> {
    let name = running.name();
    let state =
        node.try_manager().filter(|_| volume_files::definition_path(node, name).is_none())?.consensus().latest();
    let recorded = &state.grants.copies(name)?.set;
    if !running.is_multi_copy() {
        return Some(Explanation {
            fact: "the configuration file has two hosts and no quorum, but the cluster has recorded a copy set".into(),
            rule: "a resource does not connect and is not promoted while its rules differ from the cluster's".into(),
            command: Some(format!("shimai primary --force {name}    (to keep this node's data; or restore the file)")),
        });
    }
    let written = node.config_for(name).ok()?.copy_set(name).ok()?;
    (!is_same_layout(&written, recorded)).then(|| Explanation {
        fact: "the hosts, sites or minimum in the configuration file differ from those that the cluster has recorded"
            .into(),
        rule: "the first primary --force records the copy set, and only the volume commands change it".into(),
        command: Some(format!("shimai volume adopt {name}    (after restoring the file)")),
    })
}

/// The site that serves is not compared, because a force changes it.
fn is_same_layout(written: &CopySet, recorded: &CopySet) -> bool {
    written.hosts == recorded.hosts
        && written.hosts.values().all(|host| written.minimum(host.site) == recorded.minimum(host.site))
}
