//! The `clusvcadm` operations and their later cleanup. Each is a change of the configuration.
//!
//! A move is expressed as temporary location constraints. They are finished when a plan made with them leaves the
//! service alone, because it has arrived or cannot move. [`settle`] then removes them, and a service that no other node
//! could start returns to its old node. So a relocation ends as in rgmanager, and leaves no constraints behind.

use std::fmt;

use thiserror::Error;

use super::plan;
use super::state::{ServiceState, state};
use crate::commands;
use crate::commands::{CommandError, ConfigurationChange};
use crate::configuration::domain::Policy;
use crate::configuration::score::Score;
use crate::configuration::tree::{find, primitives, unused_name};
use crate::configuration::{Configuration, Location, Role, Service};
use crate::state::history::Report;
use crate::status::plan::{Plan, Task};
use crate::status::{JoinState, Status, Timestamp};
use shimai_model::error_kind::ErrorKind;

/// A `clusvcadm`-style operation on a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceOperation {
    /// Allow the service to run.
    Enable,
    /// Stop the service until it is enabled again.
    Disable,
    /// Stop the service until the next membership change.
    Stop,
    /// Move the service to another node.
    Relocate,
    /// Stop managing and monitoring the service.
    Freeze,
    /// Resume managing a frozen service.
    Unfreeze,
}

impl ServiceOperation {
    /// Whether the operation accepts a target node.
    #[must_use]
    pub const fn has_target(self) -> bool {
        matches!(self, Self::Enable | Self::Relocate)
    }
}

impl fmt::Display for ServiceOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Enable => "enable",
            Self::Disable => "disable",
            Self::Stop => "stop",
            Self::Relocate => "relocate",
            Self::Freeze => "freeze",
            Self::Unfreeze => "unfreeze",
        })
    }
}

/// Why an operation on a service is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OperationRefusal {
    /// There is no such service, or it is inside a group or clone.
    #[error("there is no service {0:?}")]
    Unknown(String),
    /// The service's state does not allow the operation.
    #[error("cannot {operation} {service} while it is {state}")]
    State {
        /// The service's name.
        service: String,
        /// The service's current state.
        state: ServiceState,
        /// The refused operation.
        operation: ServiceOperation,
    },
    /// The node on which the service was frozen is offline and may still run it.
    #[error(
        "{service} was frozen on {node}, which is offline and may still run it; use --force if you are sure that \
         it does not"
    )]
    OwnerIsAway {
        /// The service's name.
        service: String,
        /// The offline node.
        node: String,
    },
    /// The service is not running on the given node.
    #[error("{service} is not running on {node}")]
    NotThere {
        /// The service's name.
        service: String,
        /// The node that the command named.
        node: String,
    },
    /// The service is not running on any node.
    #[error("{0} is not running on any node")]
    RunsNowhere(String),
    /// The configuration change is invalid.
    #[error(transparent)]
    Word(#[from] CommandError),
}

impl From<OperationRefusal> for shimai_model::Error {
    fn from(refusal: OperationRefusal) -> Self {
        let error = Self::new(refusal.to_string());
        match refusal {
            OperationRefusal::Unknown(_) => error.with_kind(ErrorKind::NotFound),
            OperationRefusal::Word(cause) => error.with_kind(cause.kind()),
            _ => error,
        }
    }
}

/// Returns the configuration change that performs `operation` on the service `id`, optionally towards `node`.
///
/// # Errors
/// If there is no such service, or its state does not allow the operation.
pub fn operate(
    configuration: &Configuration,
    status: &Status,
    now: Timestamp,
    (id, operation, node, is_forced): (&str, ServiceOperation, Option<&str>, bool),
) -> Result<ConfigurationChange, OperationRefusal> {
    let known = configuration.services.iter().find(|service| service.id == id);
    let service = known.ok_or_else(|| OperationRefusal::Unknown(id.to_owned()))?;
    let state = state(configuration, status, now, service);
    if !state.allows(operation) {
        return Err(OperationRefusal::State { service: id.to_owned(), state, operation });
    }
    let mut change = match operation {
        ServiceOperation::Enable => enable(configuration, service)?,
        ServiceOperation::Disable => commands::edit(configuration, &to_arguments(&["resource", "disable", id]))?,
        _ => ConfigurationChange { configuration: configuration.clone(), ..ConfigurationChange::default() },
    };
    match operation {
        ServiceOperation::Enable | ServiceOperation::Disable => {
            with_policy(&mut change, id, |policy| policy.is_paused = false);
            change.reports = cleanup_reports(status, service);
        }
        ServiceOperation::Stop => with_policy(&mut change, id, |policy| policy.is_paused = true),
        ServiceOperation::Relocate => owners(configuration, status, now, service, false)
            .iter()
            .for_each(|owner| add_temporary_location(&mut change.configuration, id, owner, Score::NEVER)),
        ServiceOperation::Freeze => {
            let owners = owners(configuration, status, now, service, false);
            with_policy(&mut change, id, |policy| policy.frozen_on = Some(owners));
            change.hints.push(format!(
                "{id} will not be recovered until `shimai service unfreeze {id}`, even if its node is lost"
            ));
        }
        ServiceOperation::Unfreeze => {
            let frozen_on =
                configuration.policies.get(id).and_then(|policy| policy.frozen_on.clone()).unwrap_or_default();
            let is_here = |node: &&String| status.nodes.get(*node).is_some_and(|node| node.join == JoinState::Member);
            if let Some(node) = frozen_on.iter().find(|node| !is_here(node)).filter(|_| !is_forced) {
                return Err(OperationRefusal::OwnerIsAway { service: id.to_owned(), node: node.clone() });
            }
            with_policy(&mut change, id, |policy| policy.frozen_on = None);
        }
    }
    if let Some(node) = node {
        add_temporary_location(&mut change.configuration, id, node, Score::ALWAYS);
    }
    change.sentence = format!("{operation} {id}");
    Ok(change)
}

fn to_arguments(arguments: &[&str]) -> Vec<String> {
    arguments.iter().map(|argument| (*argument).to_owned()).collect()
}

fn enable(configuration: &Configuration, service: &Service) -> Result<ConfigurationChange, CommandError> {
    let mut change = commands::edit(configuration, &to_arguments(&["resource", "enable", &service.id]))?;
    let is_autostart_off = configuration.policies.get(&service.id).and_then(|it| it.starts_itself) == Some(false);
    let services = &mut change.configuration.services;
    if let Some(service) = services.iter_mut().find(|it| it.id == service.id && is_autostart_off) {
        service.meta.target_role = Some(Role::Started);
    }
    Ok(change)
}

fn with_policy(change: &mut ConfigurationChange, id: &str, edit: impl FnOnce(&mut Policy)) {
    let mut policy = change.configuration.policies.remove(id).unwrap_or_default();
    edit(&mut policy);
    if policy != Policy::default() {
        change.configuration.policies.insert(id.to_owned(), policy);
    }
}

/// Cleanup reports for the service's recorded failures, which would block the operation. The operator is assumed to
/// have checked them.
fn cleanup_reports(status: &Status, service: &Service) -> Vec<Report> {
    let mut reports = Vec::new();
    for name in primitives(service) {
        let on = status.nodes.iter().filter(|(_, node)| node.failures.iter().any(|failure| failure.service == name));
        reports.extend(on.map(|(node, _)| Report::Cleanup { service: Some(name.into()), node: Some(node.clone()) }));
    }
    reports
}

fn add_temporary_location(configuration: &mut Configuration, service: &str, node: &str, score: Score) {
    let kind = if score == Score::NEVER { "ban" } else { "prefer" };
    let id = unused_name(configuration, &format!("cli-{kind}-{service}-on-{node}"));
    configuration.locations.push(Location { is_temporary: true, ..Location::new(id, service, node, score) });
}

/// The nodes where the service runs now or, with `is_promoted`, is promoted.
fn owners(
    configuration: &Configuration,
    status: &Status,
    now: Timestamp,
    service: &Service,
    is_promoted: bool,
) -> Vec<String> {
    let names = primitives(service);
    let plan = plan(configuration, status, now);
    let matches = |placement: &&crate::status::plan::Placement| {
        names.contains(placement.service.as_str()) && (!is_promoted || placement.before.role == Role::Promoted)
    };
    let mut nodes: Vec<String> =
        plan.placements.iter().filter(matches).flat_map(|placement| placement.before.nodes.clone()).collect();
    nodes.sort();
    nodes.dedup();
    nodes
}

/// Bans a service from its current nodes: `resource move` and `resource ban` without a node.
///
/// # Errors
/// If the service is not running.
pub fn ban_from_current_nodes(
    configuration: &Configuration,
    status: &Status,
    now: Timestamp,
    (id, is_permanent, is_for_promoted): (&str, bool, bool),
) -> Result<ConfigurationChange, OperationRefusal> {
    let service = find(&configuration.services, id).ok_or_else(|| OperationRefusal::Unknown(id.to_owned()))?;
    let owners = owners(configuration, status, now, service, is_for_promoted);
    if owners.is_empty() {
        return Err(OperationRefusal::RunsNowhere(id.to_owned()));
    }
    let mut change = ConfigurationChange { configuration: configuration.clone(), ..ConfigurationChange::default() };
    for owner in &owners {
        let mut arguments = to_arguments(&["resource", "ban", id, owner]);
        arguments.extend(is_for_promoted.then(|| "--promoted".to_owned()));
        let next = commands::edit(&change.configuration, &arguments)?;
        change.hints.extend(next.hints);
        change.configuration = next.configuration;
    }
    if !is_permanent {
        let name = |owner: &String| format!("cli-ban-{id}-on-{owner}");
        let names: Vec<String> = owners.iter().map(name).collect();
        change.hints.clear();
        for location in change.configuration.locations.iter_mut().filter(|it| names.contains(&it.id)) {
            location.is_temporary = true;
        }
    }
    change.sentence = format!("{id} leaves {}", owners.join(" and "));
    Ok(change)
}

/// Removes the temporary locations of moves that have ended. Call it after each plan, passing that plan as `latest`.
#[must_use]
pub fn settle(
    configuration: &Configuration,
    status: &Status,
    now: Timestamp,
    latest: &Plan,
) -> Option<ConfigurationChange> {
    // Without quorum nothing moves, so an empty plan does not mean that the move has ended.
    if !status.has_quorum || configuration.locations.iter().all(|location| !location.is_temporary) {
        return None;
    }
    let is_done = |location: &Location| {
        location.is_temporary
            && find(&configuration.services, &location.service).is_none_or(|service| is_settled(latest, service))
    };
    let done: Vec<&Location> = configuration.locations.iter().filter(|location| is_done(location)).collect();
    done.first()?;
    let mut change = ConfigurationChange { configuration: configuration.clone(), ..ConfigurationChange::default() };
    change.configuration.locations.retain(|location| !is_done(location));
    let mut outcomes: Vec<String> = Vec::new();
    for location in &done {
        let outcome = outcome_of_move(configuration, latest, &done, &location.service);
        outcomes.extend((!outcomes.contains(&outcome)).then_some(outcome));
    }
    change.sentence = outcomes.join("; ");
    let next = plan(&change.configuration, status, now);
    for location in done {
        let service = find(&configuration.services, &location.service);
        let hint = format!("{} will then move to the node that its constraints prefer", location.service);
        if service.is_some_and(|service| !is_settled(&next, service)) && !change.hints.contains(&hint) {
            change.hints.push(hint);
        }
    }
    Some(change)
}

/// Says whether a service is where the temporary locations of its move have sent it.
fn outcome_of_move(configuration: &Configuration, plan: &Plan, done: &[&Location], id: &str) -> String {
    let Some(service) = find(&configuration.services, id) else { return format!("the move of {id} is cancelled") };
    let mut locations = done.iter().filter(|location| location.service == id);
    let is_for_promoted = locations.clone().any(|location| location.is_for_promoted);
    let mut nodes = Vec::new();
    let mut is_whole = true;
    for name in primitives(service) {
        let placements = plan.placements.iter().filter(|placement| placement.service.split(':').next() == Some(name));
        let places = placements
            .map(|placement| &placement.after)
            .filter(|place| !is_for_promoted || place.role == Role::Promoted);
        let own: Vec<&str> = places.flat_map(|place| &place.nodes).map(String::as_str).collect();
        is_whole &= !own.is_empty() || crate::scheduler::effective::disabled(configuration, name).is_some();
        nodes.extend(own);
    }
    nodes.sort_unstable();
    nodes.dedup();
    let is_satisfied = |location: &&Location| nodes.contains(&location.node.as_str()) == (location.score > Score::ZERO);
    match (nodes.is_empty() || !is_whole, locations.all(is_satisfied)) {
        (false, true) => format!("{id} has moved, and is free again"),
        (false, false) => {
            format!("the move of {id} has failed: it runs on {}; see `shimai why {id}`", nodes.join(", "))
        }
        (true, _) => format!("the move of {id} has failed: it does not run; see `shimai why {id}`"),
    }
}

/// Whether the plan has no start, stop, promote, demote or probe for the service.
fn is_settled(plan: &Plan, service: &Service) -> bool {
    let names = primitives(service);
    let is_change = |task: Task| matches!(task, Task::Start | Task::Stop | Task::Promote | Task::Demote | Task::Probe);
    !plan.actions.iter().any(|action| is_change(action.task) && names.contains(action.service.as_str()))
}

/// The change after a node joins or leaves: services stopped with `service stop` may start again.
#[must_use]
pub fn on_node_change(configuration: &Configuration) -> Option<ConfigurationChange> {
    let mut change = ConfigurationChange { configuration: configuration.clone(), ..ConfigurationChange::default() };
    for id in configuration.policies.iter().filter(|(_, policy)| policy.is_paused).map(|(id, _)| id) {
        with_policy(&mut change, id, |policy| policy.is_paused = false);
    }
    change.sentence = "a node joined or left, so stopped services may start".into();
    (change.configuration != *configuration).then_some(change)
}

/// The change when quorum forms again: `autostart` decides which services start, overriding earlier enables and
/// disables.
#[must_use]
pub fn on_new_quorum(configuration: &Configuration) -> Option<ConfigurationChange> {
    let mut change = ConfigurationChange { configuration: configuration.clone(), ..ConfigurationChange::default() };
    for service in &mut change.configuration.services {
        let Some(starts) = configuration.policies.get(&service.id).and_then(|policy| policy.starts_itself) else {
            continue;
        };
        let own = service.meta.target_role.take().filter(|role| *role == Role::Unpromoted);
        // Otherwise the template's target role would override `autostart`.
        let inherited = configuration.meta_of(service).target_role.filter(|role| *role != Role::Unpromoted);
        service.meta.target_role = own.or(inherited.map(|_| if starts { Role::Started } else { Role::Stopped }));
    }
    change.sentence = "quorum is restored, so services start according to their autostart setting".into();
    (change.configuration != *configuration).then_some(change)
}
