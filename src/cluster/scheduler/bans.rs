//! Bans each volume of the catalog from the nodes where it must not run.
//!
//! The bans are derived for each plan and never stored. So the scheduler stops a volume and its dependents in order when an
//! operation needs that, and starts them again when the operation has ended.

use std::collections::BTreeMap;

use super::{effective, volume_users};
use crate::configuration::rule::{Relation, Rule, ValueKind};
use crate::configuration::score::Score;
use crate::configuration::{Configuration, Discovery, Location, LocationRule, Node, ScoreSource, tree};
use crate::state::ClusterState;
use crate::state::catalog::{Identity, OperationKind, Volume};
use crate::status::is_active;

/// The attribute of a node that still runs a volume whose host it no longer is.
pub(crate) const STRAY_ATTRIBUTE: &str = "#stray-volumes";

/// Whether a volume is probed only on its hosts, and on nodes with [`STRAY_ATTRIBUTE`]. Otherwise the log and the status grow
/// with members times volumes. A limit on the voters marks a large cluster, all of whose members set that attribute.
pub(crate) fn probes_only_hosts(state: &ClusterState) -> bool {
    state.catalog.voters_max.is_some()
}

/// Adds the bans to a compiled configuration. `shimai why` prints their ids.
pub(crate) fn add_bans(configuration: &mut Configuration, state: &ClusterState) {
    let volumes = &state.catalog.volumes;
    if volumes.is_empty() {
        return;
    }
    if volumes.values().any(|volume| volume.restore.is_some()) {
        ban_users_during_restores(configuration, volumes);
    }
    let probes_all = |node: &Node| !probes_only_hosts(state) || state.attribute(&node.name, STRAY_ATTRIBUTE).is_some();
    let nodes: Vec<(&Node, bool)> = configuration.nodes.iter().map(|node| (node, probes_all(node))).collect();
    let roots = tree::roots(&configuration.services);
    for (service, resource) in effective::volumes(configuration) {
        let Some((volume, root)) = volumes.get(&resource).zip(roots.get(service.as_str())) else {
            continue;
        };
        let probed = nodes.iter().filter(|(node, probes_all)| *probes_all || volume.host(&node.name).is_some());
        let probed: Vec<&Node> = probed.map(|(node, _)| *node).collect();
        if probed.len() < nodes.len() {
            configuration.location_rules.push(ban_elsewhere(&resource, &root.id, &probed));
        }
        for node in probed.into_iter().map(|node| &node.name) {
            if let Some(reason) = ban_reason(state, &service, volume, node) {
                configuration.locations.push(Location::new(
                    format!("{resource}-{reason}-on-{node}"),
                    &root.id,
                    node,
                    Score::NEVER,
                ));
            }
        }
    }
}

/// The rule that neither runs nor probes a volume on any node but these.
fn ban_elsewhere(resource: &str, service: &str, nodes: &[&Node]) -> LocationRule {
    // Rules compare names without regard to case.
    let differs = |node: &&Node| Rule::Attribute {
        attribute: "#id".into(),
        relation: Relation::Different,
        value: node.id.clone(),
        kind: ValueKind::Integer,
    };
    LocationRule {
        id: format!("{resource}-has-no-copy"),
        service: service.to_owned(),
        rule: Rule::All(nodes.iter().map(differs).collect()),
        worth: ScoreSource::Score(Score::NEVER),
        is_for_promoted: false,
        discovery: Discovery::Never,
    }
}

/// A mount that is enabled during a restore waits for its end. Its start would fail, and that failure would move the Primary.
fn ban_users_during_restores(configuration: &mut Configuration, volumes: &BTreeMap<String, Volume>) {
    for volume_users::VolumeUse { user, resource, .. } in volume_users::uses(configuration) {
        if volumes.get(&resource).is_some_and(|volume| volume.restore.is_some()) {
            let ban = |node: &String| {
                Location::new(format!("{user}-awaits-the-restore-of-{resource}-on-{node}"), &user, node, Score::NEVER)
            };
            configuration.locations.extend(configuration.nodes.iter().map(|node| ban(&node.name)));
        }
    }
}

fn ban_reason(state: &ClusterState, service: &str, volume: &Volume, node: &str) -> Option<&'static str> {
    if volume.host(node).is_none() {
        return Some("has-no-copy");
    }
    let is_running =
        || state.status.nodes.get(node).and_then(|it| it.history.get(service)).is_some_and(|it| is_active(it));
    let stopping = volume.operation.as_ref().filter(|it| it.stops_on(node) && !(it.is_in_place && is_running()));
    match stopping.map(|operation| &operation.kind) {
        Some(OperationKind::Rollback { .. }) => Some("is-being-rolled-back"),
        Some(OperationKind::Delete { .. } | OperationKind::DeleteData) => Some("is-being-deleted"),
        Some(OperationKind::AddCopy | OperationKind::ReplaceCopy) => Some("restarts-for-a-new-copy"),
        Some(OperationKind::RemoveCopy) => Some("is-being-removed"),
        Some(OperationKind::Convert) => Some("is-being-converted"),
        Some(OperationKind::Rename { .. }) => Some("is-being-renamed"),
        Some(_) => Some("gets-a-new-disk"),
        None if volume.is_unprepared(node) => Some("has-an-unprepared-disk"),
        // A start without the disk would fail, and that failure would outlast the replacement of the disk.
        None => {
            (volume.copies.get(node)?.identity(state, node) == Identity::Rejoined).then_some("has-an-unchecked-disk")
        }
    }
}

/// Whether a change of a volume's record can change its bans or its pin.
pub(crate) fn differs(before: Option<&Volume>, after: Option<&Volume>) -> bool {
    fn allowed(volume: Option<&Volume>) -> BTreeMap<&String, u64> {
        let copies = volume.into_iter().flat_map(|volume| volume.hosts().filter(|(node, _)| volume.may_run_on(node)));
        copies.map(|(node, copy)| (node, copy.member)).collect()
    }
    let [old, new] =
        [before, after].map(|volume| Some(volume?.attachment.as_ref().filter(|it| it.attracts_primary())?.id));
    let is_in_place =
        |volume: Option<&Volume>| volume.and_then(|it| it.operation.as_ref()).is_some_and(|it| it.is_in_place);
    let [was_restoring, is_restoring] = [before, after].map(|volume| volume.is_some_and(|it| it.restore.is_some()));
    old != new
        || was_restoring != is_restoring
        || is_in_place(before) != is_in_place(after)
        || allowed(before) != allowed(after)
}
