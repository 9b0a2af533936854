//! Chooses the nodes for the copies of a new volume, and for a copy that moves.
//!
//! In this order, it prefers online nodes, the caller's node, the zones with the fewest copies of the volume, nodes that are not
//! restarting, nodes that have the snapshot of a clone, the most free space per copy, and the fewest copies. All nodes without a
//! zone count as one zone. For a copy that moves, the constraints come before all that.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::change_copies::will_leave;
use super::copy_set::site_minimum;
use super::create::{PAIR, check_node, check_pool_on, check_room, check_schedulable, copy_count};
use super::member_states::check_stores;
use super::placement::{check_new_copy_may_run, demands};
use super::{Edit, MemberState, NewVolume, NodeOffers, Snapshot, Volume, copy_pool, is_node, is_online, member_state};
use crate::configuration::Configuration;
use crate::scheduler::effective;
use crate::state::ClusterState;
use crate::state::voting::ZONE_ATTRIBUTE;
use shimai_model::Error;
use shimai_model::advice::StorageAction;
use shimai_model::error_kind::ErrorKind;

/// The nodes that could take a disk of one volume.
struct Candidates {
    configuration: Configuration,
    nodes: Vec<Candidate>,
    /// Why each other node cannot, or can only when it returns.
    objections: Vec<Error>,
}

/// The fields are in the order of preference within a zone.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    is_offline: bool,
    is_restarting: bool,
    lacks_snapshot: bool,
    /// A new disk takes nothing from a thin pool, so by free space alone the largest pool would get every copy.
    free_per_copy: Reverse<u64>,
    volumes: usize,
    node: String,
}

impl Candidates {
    fn find(edit: &Edit<'_>, volume: &Volume, pool: &str, snapshot: Option<&Snapshot>, offers: &NodeOffers) -> Self {
        let configuration = edit.configuration();
        let mut nodes = Vec::new();
        let mut objections = Vec::new();
        for node in configuration.nodes.iter().map(|node| &node.name).filter(|node| volume.host(node).is_none()) {
            match free_space(edit, &configuration, (pool, node), volume.stored_bytes(volume.size), offers) {
                Ok(free) => {
                    objections.extend(check_node(edit.state, node).err());
                    let volumes = edit.catalog.volumes.values().filter(|it| has_or_gets_copy(it, node)).count();
                    nodes.push(Candidate {
                        is_offline: !is_online(edit.state, node),
                        is_restarting: member_state(edit.state, node) == Some(MemberState::Restarting),
                        lacks_snapshot: snapshot.is_some_and(|snapshot| !snapshot.parts.contains_key(node)),
                        // Small differences in free space are noise, and must not outweigh the number of volumes.
                        free_per_copy: Reverse((free >> 26 << 26) / (volumes as u64 + 1)),
                        volumes,
                        node: node.clone(),
                    });
                }
                Err(objection) => objections.push(objection),
            }
        }
        Self { configuration, nodes, objections }
    }

    /// Keeps the nodes that are best placed to serve an existing volume with its services and its colocated volumes.
    fn follow_constraints(&mut self, edit: &Edit<'_>, name: &str) {
        self.nodes.retain(|it| {
            check_new_copy_may_run(edit.state, name, &it.node, edit.now)
                .map_err(|ban| self.objections.push(ban))
                .is_ok()
        });
        let demands = demands(edit.state, name, edit.now);
        let rank = |it: &Candidate| {
            let colocated = demands.colocated.iter().filter_map(|other| edit.catalog.volumes.get(other));
            let missing = colocated.filter(|other| !has_or_gets_copy(other, &it.node)).count();
            (it.is_offline, demands.banned.contains(&it.node), missing)
        };
        let best = self.nodes.iter().map(rank).min();
        self.nodes.retain(|it| Some(rank(it)) == best);
    }

    /// The best node for one more copy beside those on `taken`.
    fn best(&self, taken: &[String]) -> Option<String> {
        let zone = |node: &str| zone_of(&self.configuration, node);
        let neighbours = |node: &str| taken.iter().filter(|other| zone(other) == zone(node)).count();
        let free = self.nodes.iter().filter(|it| !taken.contains(&it.node));
        free.min_by_key(|it| (it.is_offline, neighbours(&it.node), *it)).map(|it| it.node.clone())
    }
}

fn has_or_gets_copy(volume: &Volume, node: &str) -> bool {
    let progress = volume.operation.as_ref().and_then(|operation| operation.nodes.get(node));
    volume.copies.contains_key(node) || progress.is_some_and(|progress| progress.new_disk.is_some())
}

fn zone_of<'a>(configuration: &'a Configuration, node: &str) -> Option<&'a str> {
    configuration.nodes.iter().find(|it| it.name == node)?.attributes.get(ZONE_ATTRIBUTE).map(String::as_str)
}

/// A zone with several copies of a volume, and their nodes, if another zone with the volume's pool has no copy.
#[must_use]
pub fn crowded_zone(state: &ClusterState, name: &str) -> Option<(String, Vec<String>)> {
    let configuration = effective::written(state);
    let volume = state.catalog.volumes.get(name)?;
    let mut zones: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in configuration.nodes.iter().map(|node| &node.name) {
        let has_copy = volume.copies.contains_key(node) && !will_leave(state, name, node);
        let is_possible =
            has_copy || state.catalog.has_pool_on(&volume.pool, node) && check_stores(state, node).is_ok();
        if let Some(zone) = zone_of(&configuration, node).filter(|_| is_possible) {
            zones.entry(zone).or_default().extend(has_copy.then(|| node.clone()));
        }
    }
    let (zone, nodes) = zones.iter().find(|(_, nodes)| nodes.len() > 1)?;
    zones.values().any(Vec::is_empty).then(|| ((*zone).to_owned(), nodes.clone()))
}

/// Whether a node is offline, and could build a disk when it returns.
pub(super) fn may_get_late_copy(edit: &Edit<'_>, node: &str) -> bool {
    is_node(edit.state, node) && !is_online(edit.state, node)
}

/// The free space in a pool of a node that can take a disk of `size` bytes, and run it. It is 0 for an offline node.
fn free_space(
    edit: &Edit<'_>,
    configuration: &Configuration,
    (pool, node): (&str, &str),
    size: u64,
    offers: &NodeOffers,
) -> Result<u64, Error> {
    check_stores(edit.state, node)?;
    // A node is often put in standby before it is shut down, so that is no objection here.
    if may_get_late_copy(edit, node) {
        return check_pool_on(&edit.catalog, pool, node).map(|()| 0);
    }
    check_node(edit.state, node)?;
    check_pool_on(&edit.catalog, pool, node)?;
    check_schedulable(edit.state, configuration, node)?;
    check_room(&edit.catalog, offers, (pool, node), size)
}

/// Why the diskless host `node` cannot get a copy, and what frees it.
pub(super) fn diskless_objection(state: &ClusterState, name: &str, node: &str) -> Error {
    if super::pinning_attachment(state, name).is_some_and(|it| it.node == node) {
        let message = format!(
            "{node} has {name} attached without a copy, and can get one only after `shimai volume detach {name}`; an attachment with --migratable does not prevent that"
        );
        return Error::new(message).advise(StorageAction::Detach {
            volume: name.into(),
            snapshot: None,
            from: Some(node.into()),
        });
    }
    let message = format!(
        "{node} is a diskless host of {name}, and can get a copy only after `shimai volume remove-copy {name} {node}`"
    );
    Error::new(message).advise(StorageAction::RemoveCopy { volume: name.into(), node: node.into() })
}

/// Why each host of a volume cannot take the copy on `old`. The advice to free a diskless host comes only if that can help.
fn host_objections(edit: &Edit<'_>, name: &str, volume: &Volume, old: &str) -> Vec<Error> {
    let diskless = volume.diskless_hosts.keys().map(|node| {
        check_stores(edit.state, node)
            .and_then(|()| check_pool_on(&edit.catalog, copy_pool(volume, Some(old)), node))
            .err()
            .unwrap_or_else(|| diskless_objection(edit.state, name, node))
    });
    let others = volume.copies.keys().filter(|node| *node != old);
    diskless.chain(others.map(|node| Error::new(format!("{node} has a copy of {name} already")))).collect()
}

/// The best online node for the copy that is now on `old`, and the objections of the nodes that cannot take it.
pub(super) fn best_replacement(
    edit: &Edit<'_>,
    name: &str,
    volume: &Volume,
    old: &str,
    offers: &NodeOffers,
) -> (Option<String>, Vec<Error>) {
    let mut candidates = Candidates::find(edit, volume, copy_pool(volume, Some(old)), None, offers);
    candidates.follow_constraints(edit, name);
    let staying = volume.copies.keys().filter(|node| *node != old && !will_leave(edit.state, name, node));
    let best = candidates.best(&staying.cloned().collect::<Vec<_>>());
    candidates.objections.extend(host_objections(edit, name, volume, old));
    (best.filter(|node| is_online(edit.state, node)), candidates.objections)
}

/// The node among `targets` with the fewest copies that can take the one on `old`, and does not make its zone more crowded.
pub(super) fn best_for_balance(
    edit: &Edit<'_>,
    (name, volume): (&str, &Volume),
    old: &str,
    targets: &BTreeMap<&str, usize>,
    offers: &NodeOffers,
) -> Result<String, Error> {
    let configuration = edit.configuration();
    let banned = demands(edit.state, name, edit.now).banned;
    let neighbours = |node: &str| {
        let zone = zone_of(&configuration, node);
        volume.copies.keys().filter(|other| *other != old && zone_of(&configuration, other) == zone).count()
    };
    let check = |node: &str| {
        free_space(
            edit,
            &configuration,
            (copy_pool(volume, Some(old)), node),
            volume.stored_bytes(volume.size),
            offers,
        )?;
        check_new_copy_may_run(edit.state, name, node, edit.now)?;
        let message = if volume.diskless_hosts.contains_key(node) {
            return Err(diskless_objection(edit.state, name, node));
        } else if banned.contains(node) {
            format!("a constraint keeps {name} or one of its services away from {node}")
        } else if neighbours(node) > neighbours(old) {
            format!("the zone of {node} has another copy of {name}")
        } else {
            return Ok(node.to_owned());
        };
        Err(Error::new(message).next(format!("volume show {name}")))
    };
    let mut nodes = Vec::from_iter(targets.keys().copied());
    nodes.sort_by_key(|node| (targets[node], neighbours(node)));
    let best = nodes.into_iter().map(check).reduce(|first, next| first.or_else(|error| next.map_err(|_| error)));
    best.unwrap_or_else(|| {
        Err(Error::of(ErrorKind::Busy, format!("the copies of {name} have changed in the meantime")))
    })
}

/// The nodes for the copies of a new volume. The online ones reach its minimum.
pub(super) fn choose_nodes(
    edit: &Edit<'_>,
    request: &NewVolume,
    volume: &Volume,
    snapshot: Option<&Snapshot>,
    offers: &NodeOffers,
) -> Result<Vec<String>, Error> {
    let name = &request.name;
    let copies = copy_count(request)?;
    let mut nodes = request.nodes.clone();
    let candidates = Candidates::find(edit, volume, &volume.pool, snapshot, offers);
    for node in &nodes {
        free_space(edit, &candidates.configuration, (&volume.pool, node), volume.stored_bytes(volume.size), offers)?;
    }
    let wanted = request.restoring_node.as_ref().or(request.preferred_node.as_ref());
    let preferred = candidates.nodes.iter().find(|it| !it.is_offline && wanted == Some(&it.node));
    if let Some(preferred) = preferred.filter(|it| nodes.len() < copies && !nodes.contains(&it.node)) {
        nodes.push(preferred.node.clone());
    }
    while nodes.len() < copies {
        let best = candidates.best(&nodes);
        if best.is_none() && request.restoring_node.is_some() {
            let fewer = format!("volume create {name} --from-backup LOCATION --copies {}", nodes.len());
            return Err(too_few_nodes(name, copies, nodes.len(), &candidates.objections).next(fewer));
        }
        nodes.push(best.ok_or_else(|| too_few_nodes(name, copies, nodes.len(), &candidates.objections))?);
    }
    let offline: Vec<&str> = nodes.iter().map(String::as_str).filter(|node| !is_online(edit.state, node)).collect();
    let minimum = site_minimum(volume, copies, 0);
    if copies - offline.len() >= minimum {
        return Ok(nodes);
    }
    if request.nodes.is_empty() {
        return Err(too_few_nodes(name, copies, copies - offline.len(), &candidates.objections));
    }
    let offline = offline.join(", ");
    let message = format!("cannot create {name}: {minimum} of its nodes must be online, and these are not: {offline}");
    Err(Error::of(ErrorKind::Unavailable, message).next("node list"))
}

fn too_few_nodes(name: &str, copies: usize, found: usize, objections: &[Error]) -> Error {
    let reasons = objections.iter().map(|it| it.message.as_str()).collect::<Vec<_>>().join("\n");
    let message = match (copies, objections.is_empty()) {
        (1, _) => format!("cannot create {name}: no node can take a copy\n{reasons}"),
        (PAIR, true) => format!("cannot create {name}: a volume needs two nodes, and the cluster has only one"),
        (PAIR, false) => format!("cannot create {name}: fewer than two nodes can take a copy\n{reasons}"),
        (_, true) => format!("cannot create {name}: {copies} copies need {copies} nodes, and the cluster has {found}"),
        (_, false) => format!("cannot create {name}: fewer than {copies} nodes can take a copy\n{reasons}"),
    };
    let advice =
        objections.first().map_or_else(|| Some(Box::new("shimai cluster token".into())), |first| first.advice.clone());
    let kind = [ErrorKind::NoSpace, ErrorKind::Unavailable]
        .into_iter()
        .find(|kind| objections.iter().any(|it| it.kind == *kind));
    match kind {
        Some(kind) => Error::of(kind, message).with_advice(advice),
        None => Error::new(message).with_advice(advice),
    }
}
