//! Builds the summary of the cluster, in which all kinds of volume have the same states.
//!
//! The log describes the volumes that the cluster manages, so all members show them alike. The local report describes the others.

use std::collections::{BTreeMap, BTreeSet};

use shimai_api::build;
use shimai_api::view::{
    CauseView, ConsequenceView, CopyState, EventView, HealthStatus, NodeSummary, ServiceSummary, SummaryView,
    VolumeState, VolumeSummary,
};
use shimai_cluster::catalog;
use shimai_cluster::report::health::{Cause, Consequence};
use shimai_cluster::report::overview::{MemberLine, Overview};
use shimai_cluster::report::status_text::management_marks;
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::ClusterState;
use shimai_cluster::state::storage::{StorageCondition, StorageProblem, StorageReport};
use shimai_cluster::status::plan::Reason;
use shimai_control::status::ResourceStatus;
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::view::NodeView;
use super::{TimelineEntry, storage_view};

/// The volumes that the cluster's log describes. The grant records do not identify them, because a record outlives its volume.
pub struct ManagedVolumes<'a> {
    state: &'a ClusterState,
    names: BTreeSet<String>,
    /// The services that run them, each with its volume.
    services: BTreeMap<String, String>,
}

impl<'a> ManagedVolumes<'a> {
    pub fn of(state: &'a ClusterState) -> Self {
        let services = state.configuration().map(effective::granted_volumes).unwrap_or_default();
        let names = services.values().chain(state.catalog.volumes.keys()).cloned().collect();
        Self { state, names, services }
    }

    pub fn contains(&self, name: &str) -> bool {
        self.names.contains(name)
    }
}

/// `managed` is `None` while no manager runs.
pub fn of(view: &NodeView, managed: Option<&ManagedVolumes<'_>>) -> SummaryView {
    let cluster = view.cluster.as_ref();
    let mut names: BTreeSet<&String> = view.resources.iter().map(|it| &it.name).collect();
    names.extend(view.down.iter().chain(&view.silent));
    names.extend(managed.into_iter().flat_map(|it| &it.names));
    let failed: BTreeSet<&String> = cluster.into_iter().flat_map(|it| &it.failures).map(|it| &it.service).collect();
    let status = match (view.has_quorum(), view.causes.is_empty()) {
        (false, _) => HealthStatus::NoQuorum,
        (true, false) => HealthStatus::Degraded,
        (true, true) => HealthStatus::Ok,
    };
    build!(SummaryView {
        cluster: cluster.map(|it| it.cluster.clone()),
        node: view.node.clone(),
        status,
        causes: view.causes.iter().cloned().map(cause).collect(),
        nodes: cluster.into_iter().flat_map(|it| it.members.iter().map(move |member| node(it, member))).collect(),
        volumes: names.into_iter().filter_map(|name| volume(view, managed, name)).collect(),
        services: cluster.zip(managed).map(|(cluster, managed)| services(cluster, managed)).unwrap_or_default(),
        failed_services: failed.into_iter().cloned().collect(),
        events: view.timeline.iter().cloned().map(event).collect(),
    })
}

fn cause(Cause { subjects, fact, rule, command, consequences, .. }: Cause) -> CauseView {
    let consequence = |Consequence { subjects, fact, .. }| build!(ConsequenceView { subjects, fact });
    build!(CauseView {
        subjects,
        fact,
        rule,
        command,
        consequences: consequences.into_iter().map(consequence).collect()
    })
}

fn event(TimelineEntry { number, cause, at_s, sentence }: TimelineEntry) -> EventView {
    build!(EventView { number, cause, at: at_s, message: sentence })
}

fn node(cluster: &Overview, member: &MemberLine) -> NodeSummary {
    let state = match cluster.nodes.iter().find(|node| node.name == member.name) {
        _ if !member.is_heard => "unreachable",
        Some(node) => node.state.name(),
        None => "online",
    };
    build!(NodeSummary {
        name: member.name.clone(),
        state: state.to_owned(),
        is_arbiter: member.is_arbiter,
        is_leader: cluster.has_quorum && cluster.leader.as_ref() == Some(&member.name),
        failed_addresses: member.paths.iter().filter(|it| !it.is_up).map(|it| it.address.clone()).collect(),
    })
}

fn services(cluster: &Overview, managed: &ManagedVolumes<'_>) -> Vec<ServiceSummary> {
    let mut rows: Vec<ServiceSummary> = Vec::new();
    let unmanaged = managed.state.configuration().map(management_marks).unwrap_or_default();
    for line in cluster.services.iter().filter(|it| !managed.services.contains_key(&it.service)) {
        let name = line.service.clone();
        let state = line.role.to_lowercase();
        let nodes = line.nodes.clone();
        match rows.iter_mut().find(|row| row.name == name && row.state == state) {
            Some(row) => row.nodes.extend(nodes),
            None => {
                let mark = unmanaged.contains_key(&name).then(|| Reason::Unmanaged.to_string());
                rows.push(build!(ServiceSummary { name, state, nodes, reason: line.reason.clone().or(mark) }));
            }
        }
    }
    rows
}

/// The entry of one volume. `None` if neither the cluster nor this node has it.
pub fn volume(view: &NodeView, managed: Option<&ManagedVolumes<'_>>, name: &str) -> Option<VolumeSummary> {
    let local = view.resource(name);
    let without_status =
        |state, copy| build!(VolumeSummary { state, copies: BTreeMap::from([(view.node.clone(), copy)]) });
    let mut row = match (managed.filter(|it| it.contains(name)), local) {
        (Some(managed), _) => managed_volume(managed.state, name, view.has_quorum()),
        (None, Some(status)) => local_volume(&view.node, status),
        _ if view.down.iter().any(|it| it == name) => without_status(VolumeState::Stopped, CopyState::Stopped),
        _ if view.silent.iter().any(|it| it == name) => without_status(VolumeState::Unknown, CopyState::Unknown),
        _ => return None,
    };
    row.name = name.to_owned();
    row.size = row.size.or(local.map(|it| it.volumes.iter().map(|volume| volume.size_sectors * 512).sum()));
    if row.state == VolumeState::Ready && row.primary.is_none() {
        row.state = VolumeState::Stopped;
    } else if row.state == VolumeState::Ready && !row.copies.values().all(|copy| copy.is_healthy()) {
        row.state = VolumeState::Degraded;
    }
    Some(row)
}

fn managed_volume(state: &ClusterState, name: &str, has_quorum: bool) -> VolumeSummary {
    let primary = catalog::holder(state, name).filter(|node| catalog::is_online(state, node));
    let mut row = build!(VolumeSummary { state: VolumeState::Ready, primary: primary.map(str::to_owned) });
    let condition = |node: &str| StorageReport::stored(&state.status, node, name).map(|report| report.condition);
    let mut hosts = BTreeSet::new();
    if let Some(volume) = state.catalog.volumes.get(name) {
        let view = storage_view::volume_view(state, name, volume);
        (row.is_in_catalog, row.size, row.state, row.labels) = (true, Some(view.size), view.state, view.labels);
        hosts.extend(view.copies.into_iter().chain(view.diskless_hosts).map(|copy| copy.node));
    } else if let Some(set) = catalog::copy_set(state, name) {
        hosts.extend(set.hosts.keys().cloned());
    } else {
        for node in state.members.keys() {
            let running = condition(node).filter(|it| it.is_up);
            hosts.extend((running.is_some() || catalog::is_in_sync(state, name, node)).then(|| node.clone()));
            hosts.extend(running.and_then(|it| it.peer));
        }
    }
    for node in hosts {
        let copy = match condition(&node) {
            _ if !has_quorum || !state.members.contains_key(&node) => CopyState::Unknown,
            _ if !catalog::is_online(state, &node) => CopyState::Offline,
            Some(reported) => with_problems(recorded_state(state, name, &node), &reported, primary),
            None => CopyState::Stopped,
        };
        row.copies.insert(node, copy);
    }
    if !has_quorum {
        (row.state, row.primary) = (VolumeState::Unknown, None);
    }
    row
}

/// The state of a copy by the grants alone.
fn recorded_state(state: &ClusterState, name: &str, node: &str) -> CopyState {
    match catalog::copy_set(state, name).and_then(|set| set.hosts.get(node)) {
        Some(host) if host.is_diskless => CopyState::Diskless,
        Some(host) if Some(host.site) != catalog::serving_site(state, name) => CopyState::Asynchronous,
        _ if effective::has_doubtful_disk(state, name, node) => CopyState::Outdated,
        _ if catalog::is_in_sync(state, name, node) => CopyState::InSync,
        _ => CopyState::Outdated,
    }
}

/// Corrects the recorded state by the host's own report. The copy of an idle volume can fail and stay in the in-sync set.
fn with_problems(recorded: CopyState, condition: &StorageCondition, primary: Option<&str>) -> CopyState {
    let state_of = |problem: &StorageProblem| match problem {
        StorageProblem::SplitBrain => Some((0, CopyState::SplitBrain)),
        StorageProblem::NoDisk { .. } => Some((1, CopyState::NoDisk)),
        StorageProblem::Resync { .. } => Some((2, CopyState::Resyncing)),
        // Only the link to the Primary brings writes.
        StorageProblem::Disconnected if condition.peer.as_deref() == primary => Some((3, CopyState::Disconnected)),
        StorageProblem::NotUpToDate { .. } => Some((4, CopyState::Outdated)),
        _ => None,
    };
    let worst = condition.problems.iter().filter_map(state_of).min_by_key(|(rank, _)| *rank);
    if condition.is_up { worst.map_or(recorded, |(_, state)| state) } else { CopyState::Stopped }
}

fn local_volume(node: &str, status: &ResourceStatus) -> VolumeSummary {
    let is_resyncing = status.links().any(|link| link.sync.is_some());
    let of_disk = |disk: DiskState| match disk {
        _ if status.is_split_brain() => CopyState::SplitBrain,
        DiskState::UpToDate => CopyState::InSync,
        DiskState::Diskless | DiskState::Failed => CopyState::NoDisk,
        DiskState::Inconsistent if is_resyncing => CopyState::Resyncing,
        DiskState::Unknown => CopyState::Disconnected,
        _ => CopyState::Outdated,
    };
    let is_client = status.volumes.iter().all(|volume| volume.client);
    let own = if is_client { CopyState::Diskless } else { of_disk(status.worst_disk()) };
    let mut copies = BTreeMap::from([(node.to_owned(), own)]);
    for peer in &status.peers {
        let connected = peer.volumes.iter().filter(|link| link.replication >= ConnectionState::Connected);
        copies.insert(peer.name.clone(), of_disk(connected.map(|it| it.peer_disk).min().unwrap_or(DiskState::Unknown)));
    }
    let primary_peer = status.peers.iter().find(|peer| peer.role == Role::Primary).map(|peer| peer.name.clone());
    let primary = if status.role == Role::Primary { Some(node.to_owned()) } else { primary_peer };
    // A peer that is not connected may be serving.
    let is_known = primary.is_some() || status.peers.iter().all(|peer| peer.role != Role::Unknown);
    build!(VolumeSummary { state: if is_known { VolumeState::Ready } else { VolumeState::Unknown }, primary, copies })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worst_reported_problem_overrides_the_in_sync_set() {
        let state = |problems: &[StorageProblem], primary| {
            with_problems(CopyState::InSync, &StorageCondition::up(Some("a".into()), problems.to_vec()), Some(primary))
        };
        let problems = [StorageProblem::Disconnected, StorageProblem::NoDisk { volume: 0, reason: None }];
        assert_eq!(state(&problems, "a"), CopyState::NoDisk);
        assert_eq!(state(&problems[..1], "a"), CopyState::Disconnected);
        assert_eq!(state(&problems[..1], "b"), CopyState::InSync);
        assert_eq!(with_problems(CopyState::InSync, &StorageCondition::default(), None), CopyState::Stopped);
    }

    #[test]
    fn resources_that_are_down_or_hung_are_listed_without_a_cluster() {
        let view = NodeView { down: vec!["a".into()], silent: vec!["b".into()], ..NodeView::default() };
        let states = Vec::from_iter(of(&view, None).volumes.iter().map(|it| it.state));
        assert_eq!(states, [VolumeState::Stopped, VolumeState::Unknown]);
        assert_eq!(volume(&view, None, "c"), None);
    }
}
