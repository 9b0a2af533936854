//! What a change would stop, start or move, as a dry run prints it.
//!
//! The plan of the changed state is not enough, because an operation stops its volume only when the nodes have prepared their disks,
//! and a host leaves only when its successor is filled. So the plans here ban the volumes from those hosts at once.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::catalog::change_copies::will_leave;
use crate::catalog::placement::scheduler_status;
use crate::catalog::{
    MemberState, OperationKind, Volume, address_service, member_state, mount_service, running_evacuations,
};
use crate::configuration::score::Score;
use crate::configuration::{Location, tree};
use crate::scheduler::{effective, schedule};
use crate::state::history::Report;
use crate::state::{ClusterState, Entry, LeaderId};
use crate::status::Timestamp;
use crate::status::plan::{Assignment, Placement, Plan, Task};

/// How a change alters the place of one cluster resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    /// The primitive's name.
    pub service: String,
    /// Its roles and nodes without the change, such as `Started on a`.
    pub before: String,
    /// The same with the change. If it equals `before`, the resource restarts.
    pub after: String,
    /// Whether the resource can return when the operation has ended.
    pub is_temporary: bool,
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { service, before, after, is_temporary } = self;
        if before == after {
            write!(f, "{service} would restart")
        } else if *is_temporary {
            write!(f, "{service}: {before} -> {after} during the operation")
        } else {
            write!(f, "{service}: {before} -> {after}")
        }
    }
}

/// A moment in the work that follows from a state.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Moment {
    DuringOperations,
    End,
}

type Places<'a> = BTreeMap<&'a str, BTreeSet<&'a Assignment>>;

/// Compares the ends of both plans, so that work which is under way anyway does not count.
pub(super) fn between(before: &ClusterState, after: &ClusterState, now: Timestamp) -> Vec<Effect> {
    let mut effects = Vec::new();
    for moment in [Moment::End, Moment::DuringOperations] {
        let old = plan_at(before, moment, now);
        let new = plan_at(after, moment, now);
        let restarted = &stopped(&new) - &stopped(&old);
        for effect in differences(&places(&old, |it| &it.after), &places(&new, |it| &it.after), &restarted) {
            if !effects.iter().any(|known: &Effect| known.service == effect.service) {
                effects.push(Effect { is_temporary: moment == Moment::DuringOperations, ..effect });
            }
        }
    }
    let mut started = &unconfigured_services(after) - &unconfigured_services(before);
    started.retain(|service| !effects.iter().any(|known| known.service == *service));
    let start = |service| Effect { service, before: "Stopped".into(), after: "Started".into(), is_temporary: false };
    effects.extend(started.into_iter().map(start));
    effects
}

/// What would follow from reports, which no review refuses. It compares with the present places, because the present plan may
/// already count on such a report.
#[must_use]
pub fn effects_of_reports(state: &ClusterState, reports: Vec<Report>, now: Timestamp) -> Vec<Effect> {
    let mut changed = state.clone();
    for report in reports {
        // A refused report has no effect.
        let _ = changed.apply(LeaderId::default(), &Entry::Report(report));
    }
    let old = plan_at(state, Moment::End, now);
    let new = plan_at(&changed, Moment::End, now);
    differences(&places(&old, |it| &it.before), &places(&new, |it| &it.after), &stopped(&new))
}

fn plan_at(state: &ClusterState, moment: Moment, now: Timestamp) -> Plan {
    let mut state = state.clone();
    for node in state.leaving.clone() {
        // The state accepts the end of every removal that has begun.
        let _ = state.apply(LeaderId::default(), &Entry::Dismiss { node });
    }
    let mut configuration = effective::configuration(&state);
    for (service, name) in effective::volumes(&configuration) {
        let root = tree::root(&configuration.services, &service).map(|root| root.id.clone());
        let Some((volume, root)) = state.catalog.volumes.get(&name).zip(root) else { continue };
        for node in stopping_hosts(&state, &name, volume, moment) {
            configuration.locations.push(Location::new(format!("{name}-stops-on-{node}"), &root, node, Score::NEVER));
        }
    }
    schedule(&configuration, &scheduler_status(&state), now)
}

/// The hosts on which a volume does not run at that moment.
fn stopping_hosts<'a>(state: &ClusterState, name: &str, volume: &'a Volume, moment: Moment) -> Vec<&'a String> {
    let operation = volume.operation.as_ref();
    let leaves = |node: &str| {
        will_leave(state, name, node)
            || operation.is_some_and(|it| it.nodes.values().any(|new| new.replaces.as_deref() == Some(node)))
            || member_state(state, node).is_some_and(MemberState::is_departing)
            || running_evacuations(state).any(|(evacuated, _)| evacuated == node)
    };
    let is_interrupted = |node: &str| {
        operation.is_some_and(|it| it.kind != OperationKind::Grow && !it.is_in_place && it.nodes.contains_key(node))
    };
    let is_deleted = operation.is_some_and(|it| matches!(it.kind, OperationKind::Delete { .. }));
    // Otherwise the volume continues on a node that is no host yet.
    let keeps_a_copy = volume.copies.keys().any(|node| !leaves(node));
    let stops = |node: &&String| match moment {
        Moment::DuringOperations => is_deleted || leaves(node) || is_interrupted(node),
        Moment::End => is_deleted || leaves(node) && keeps_a_copy,
    };
    volume.hosts().map(|(node, _)| node).filter(stops).collect()
}

/// The resources that the volumes get when their disks or their file systems are there.
fn unconfigured_services(state: &ClusterState) -> BTreeSet<String> {
    let is_configured = |id: &str| state.configuration().is_some_and(|it| tree::find(&it.services, id).is_some());
    let mut services = BTreeSet::new();
    for (name, volume) in &state.catalog.volumes {
        services.extend(volume.copies.is_empty().then(|| name.clone()));
        services.extend(volume.mount.is_some().then(|| mount_service(name)));
        services.extend(volume.vip.is_some().then(|| address_service(name)));
    }
    services.retain(|service| !is_configured(service));
    services
}

fn differences(old: &Places<'_>, new: &Places<'_>, restarted: &BTreeSet<&str>) -> Vec<Effect> {
    let services: BTreeSet<&str> = old.keys().chain(new.keys()).copied().collect();
    let describe = |places: Option<&BTreeSet<&Assignment>>| match places {
        Some(places) => Vec::from_iter(places.iter().map(ToString::to_string)).join(" and "),
        None => "Stopped".to_owned(),
    };
    let changed = services.into_iter().filter(|it| old.get(it) != new.get(it) || restarted.contains(it));
    changed
        .map(|service| Effect {
            service: service.into(),
            before: describe(old.get(service)),
            after: describe(new.get(service)),
            is_temporary: false,
        })
        .collect()
}

/// Where the instances of each running primitive are at one end of a plan.
fn places(plan: &Plan, end: fn(&Placement) -> &Assignment) -> Places<'_> {
    let mut places = Places::new();
    for placement in plan.placements.iter().filter(|it| !end(it).nodes.is_empty()) {
        places.entry(without_instance(&placement.service)).or_default().insert(end(placement));
    }
    places
}

fn stopped(plan: &Plan) -> BTreeSet<&str> {
    plan.actions.iter().filter(|it| it.task == Task::Stop).map(|it| without_instance(&it.service)).collect()
}

fn without_instance(service: &str) -> &str {
    service.split(':').next().unwrap_or(service)
}
