//! Finds the commands that get a service running, by trying them on a copy of the configuration.
//!
//! Each candidate goes through the same parser and scheduler as a typed command. Advice from here is therefore accepted,
//! leads to a plan that runs the service, and contains no command that could be left out.
//!
//! Not here: obstacles that no such command removes, such as a node that is down (`remedy`).

use std::collections::{BTreeMap, BTreeSet};

use super::remedy::start_daemon;
use crate::commands;
use crate::commands::{AdminOperation, ParsedCommand, service_control};
use crate::configuration::score::Score;
use crate::configuration::{Configuration, Location, LocationRule, Role, ScoreSource, tree};
use crate::scheduler::{effective, schedule, volume_definitions};
use crate::state::history::{self, Report};
use crate::status::plan::{Placement, Plan, Reason};
use crate::status::{Status, Timestamp};
use shimai_model::advice::{Advice, Step};

/// Candidates that are tried. Each costs a run of the scheduler.
const CANDIDATES_MAX: usize = 48;

/// What the advice is to achieve for a primitive.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AdviceGoal<'a> {
    /// The service runs and is not blocked. A volume that the cluster grants is also promoted.
    Runs,
    /// The service runs on the named node.
    RunsOn(&'a str),
}

impl AdviceGoal<'_> {
    pub(crate) fn is_met(self, configuration: &Configuration, plan: &Plan, service: &str) -> bool {
        let mut placements = placements_of(plan, service);
        if placements.clone().any(|placement| placement.reason == Some(Reason::Blocked)) {
            return false;
        }
        let must_serve = effective::granted_volumes(configuration).contains_key(service);
        placements.any(|Placement { after, .. }| match self {
            Self::Runs => !after.nodes.is_empty() && (!must_serve || after.role == Role::Promoted),
            Self::RunsOn(node) => after.nodes.iter().any(|it| it == node),
        })
    }
}

fn placements_of<'a>(plan: &'a Plan, service: &'a str) -> impl Iterator<Item = &'a Placement> + Clone {
    plan.placements.iter().filter(move |placement| placement.service.split(':').next() == Some(service))
}

/// The configuration as it was written, and the status.
#[derive(Clone)]
struct Simulation {
    written: Configuration,
    /// Locations that follow from the status, which no command changes.
    derived: Vec<Location>,
    derived_rules: Vec<LocationRule>,
    status: Status,
    now: Timestamp,
}

impl Simulation {
    /// Applies a command as the admin API does. Returns `None`, and changes nothing, if the command is refused.
    fn apply(&mut self, arguments: &[String]) -> Option<()> {
        let change = match commands::read(&self.written, arguments).ok()? {
            ParsedCommand::Edit(change) => *change,
            ParsedCommand::Admin(AdminOperation::Operate { service, operation, .. }) => {
                service_control::operate(&self.written, &self.status, self.now, (&service, operation, None, false))
                    .ok()?
            }
            ParsedCommand::Admin(AdminOperation::Cleanup { services, .. }) => {
                for service in services {
                    history::apply(&mut self.status, None, &Report::Cleanup { service: Some(service), node: None });
                }
                return Some(());
            }
            _ => return None,
        };
        self.written = change.configuration;
        change.reports.iter().for_each(|report| history::apply(&mut self.status, Some(&self.written), report));
        Some(())
    }

    fn meets(&self, goal: AdviceGoal<'_>, service: &str) -> bool {
        let mut configuration = effective::compiled(&self.written);
        configuration.locations.extend_from_slice(&self.derived);
        configuration.location_rules.extend_from_slice(&self.derived_rules);
        goal.is_met(&configuration, &schedule(&configuration, &self.status, self.now), service)
    }
}

/// The arguments of commands to run in order.
pub(crate) struct Commands(Vec<Vec<String>>);

impl Commands {
    /// Whether one of the commands is of this group, such as `node`.
    pub(crate) fn has_group(&self, group: &str) -> bool {
        self.0.iter().any(|arguments| arguments[0] == group)
    }

    pub(crate) fn clears_failures(&self) -> bool {
        self.0.iter().any(|arguments| arguments[..2] == ["resource", "cleanup"])
    }

    /// The commands without a condition or notes.
    pub(crate) fn bare(self) -> Advice {
        Advice { steps: self.0.into_iter().map(Step::Cluster).collect(), ..Advice::default() }
    }

    /// The commands with their notes. `alternative` is offered only in place of clearing failures.
    pub(crate) fn advice(self, alternative: Option<String>) -> Advice {
        if !self.clears_failures() {
            return self.bare();
        }
        Advice { notes: Vec::from_iter(alternative), ..self.bare() }.condition("after fixing the cause of the failure")
    }
}

/// The commands that reach a goal which the current plan misses; `None` if no such commands are found.
pub(crate) fn search(
    (written, configuration): (&Configuration, &Configuration),
    status: &Status,
    now: Timestamp,
    service: &str,
    goal: AdviceGoal<'_>,
) -> Option<Commands> {
    let compiled = effective::compiled(written);
    let known: BTreeSet<&str> = tree::constraints(&compiled).map(String::as_str).collect();
    let derived = configuration.locations.iter().filter(|it| !known.contains(it.id.as_str())).cloned().collect();
    let derived_rules =
        configuration.location_rules.iter().filter(|it| !known.contains(it.id.as_str())).cloned().collect();
    let start = Simulation { written: written.clone(), derived, derived_rules, status: status.clone(), now };
    let mut simulation = start.clone();
    let mut chosen = Vec::new();
    candidates(written, status, &related(configuration, service)).into_iter().take(CANDIDATES_MAX).find(|command| {
        simulation.apply(command).is_some() && {
            chosen.push(command.clone());
            simulation.meets(goal, service)
        }
    })?;
    // The last command is needed. Of the others, the most invasive are dropped first.
    for left_out in (0..chosen.len() - 1).rev() {
        let mut simulation = start.clone();
        let mut rest = chosen.iter().enumerate().filter(|(place, _)| *place != left_out);
        if rest.all(|(_, command)| simulation.apply(command).is_some()) && simulation.meets(goal, service) {
            chosen.remove(left_out);
        }
    }
    Some(Commands(chosen))
}

/// Commands that may remove an obstacle, the least invasive first.
///
/// None of them discards data, or removes a constraint that keeps a service with or after another one.
fn candidates(written: &Configuration, status: &Status, roots: &BTreeSet<String>) -> Vec<Vec<String>> {
    let related = written.services.iter().filter(|root| roots.contains(&root.id));
    let parts: Vec<_> = related.flat_map(|root| tree::all(std::slice::from_ref(root))).collect();
    let is_related = |id: &str| parts.iter().any(|part| part.id == id);
    let mut found = Vec::new();
    let mut add_candidate = |applies: bool, arguments: &[&str]| {
        found.extend(applies.then(|| Vec::from_iter(arguments.iter().map(|&word| word.to_owned()))))
    };

    let options = &written.options;
    add_candidate(options.is_locked, &["service", "unlock"]);
    add_candidate(options.is_maintained, &["property", "unset", "maintenance-mode"]);
    add_candidate(options.stops_all, &["property", "unset", "stop-all-resources"]);
    for (id, policy) in written.policies.iter().filter(|(id, _)| is_related(id)) {
        add_candidate(policy.frozen_on.is_some(), &["service", "unfreeze", id]);
        add_candidate(policy.is_paused || policy.starts_itself == Some(false), &["service", "enable", id]);
    }
    for part in &parts {
        let id = part.id.as_str();
        let meta = written.meta_of(part).or(&written.defaults);
        add_candidate(meta.target_role == Some(Role::Stopped), &["resource", "enable", id]);
        add_candidate(meta.target_role == Some(Role::Unpromoted), &["resource", "meta", id, "target-role=Started"]);
        add_candidate(meta.is_managed == Some(false), &["resource", "manage", id]);
        add_candidate(meta.is_maintained == Some(true), &["resource", "meta", id, "maintenance=false"]);
    }
    for part in &parts {
        let has_failed = status.nodes.values().flat_map(|node| &node.failures).any(|it| it.service == part.id);
        add_candidate(has_failed, &["resource", "cleanup", &part.id]);
    }
    for node in &written.nodes {
        add_candidate(node.attributes.contains_key("standby"), &["node", "unstandby", &node.name]);
        add_candidate(node.attributes.contains_key("maintenance"), &["node", "unmaintenance", &node.name]);
    }
    for location in written.locations.iter().filter(|it| is_related(&it.service)) {
        add_candidate(location.score < Score::ZERO, &["constraint", "remove", &location.id]);
    }
    for rule in written.location_rules.iter().filter(|it| is_related(&it.service)) {
        add_candidate(
            !matches!(rule.worth, ScoreSource::Score(score) if score >= Score::ZERO),
            &["constraint", "remove", &rule.id],
        );
    }
    for (root, node) in roots.iter().flat_map(|root| written.nodes.iter().map(move |node| (root, node))) {
        let is_named =
            written.locations.iter().any(|it| it.service == *root && it.node == node.name && it.score >= Score::ZERO);
        let allow = ["constraint", "location", root, "prefers", &format!("{}=0", node.name)];
        add_candidate(!options.is_symmetric && !is_named, &allow);
    }
    for colocation in written.colocations.iter().filter(|it| is_related(&it.dependent)) {
        add_candidate(colocation.score == Score::NEVER, &["constraint", "remove", &colocation.id]);
    }
    found
}

/// The outermost service around `service`, and all that it depends on through constraints.
fn related(configuration: &Configuration, service: &str) -> BTreeSet<String> {
    let mut roots = BTreeMap::new();
    for root in &configuration.services {
        roots.extend(tree::all(std::slice::from_ref(root)).into_iter().map(|part| (part.id.as_str(), &root.id)));
    }
    let mut needs: Vec<(&String, &String)> = Vec::new();
    needs.extend(configuration.colocations.iter().map(|it| (&it.dependent, &it.primary)));
    needs.extend(configuration.orders.iter().map(|it| (&it.then, &it.first)));
    let colocated =
        configuration.colocation_sets.iter().map(|it| it.sets.iter().flat_map(|set| &set.0.services).collect());
    let ordered = configuration.order_sets.iter().map(|it| it.sets.iter().flat_map(|set| &set.set.services).collect());
    for members in colocated.chain(ordered).collect::<Vec<Vec<&String>>>() {
        needs.extend(members.windows(2).flat_map(|pair| [(pair[0], pair[1]), (pair[1], pair[0])]));
    }
    let mut found = BTreeSet::new();
    let mut left = Vec::from_iter(roots.get(service).copied());
    while let Some(root) = left.pop() {
        if found.insert(root.clone()) {
            let own = needs.iter().filter(|(from, _)| roots.get(from.as_str()) == Some(&root));
            left.extend(own.filter_map(|(_, to)| roots.get(to.as_str()).copied()));
        }
    }
    found
}

/// The command that starts a replicated resource on a node, where `shimai up` would be refused.
///
/// Takes the written and the effective configuration. `is_in_catalog` says that the cluster can replace the disk. Returns `None` if
/// the resource runs there, or if the cluster does not manage it on such a node.
pub fn start_command(
    (written, configuration): (&Configuration, &Configuration),
    status: &Status,
    now: Timestamp,
    plan: &Plan,
    (resource, node): (&str, &str),
    is_in_catalog: bool,
) -> Option<Advice> {
    let service = effective::service_of(configuration, resource)?;
    let (_, state) = plan.nodes.iter().find(|(name, _)| name == node)?;
    if !status.has_quorum {
        return Some("shimai quorum explain".into());
    }
    if state.is_offline() {
        return Some(start_daemon(node));
    }
    if let Some(advice) = definition_advice(status, resource, node) {
        return Some(advice);
    }
    if AdviceGoal::RunsOn(node).is_met(configuration, plan, &service) {
        let is_running =
            placements_of(plan, &service).any(|placement| placement.before.nodes.iter().any(|it| it == node));
        return (!is_running).then(|| {
            Advice::from("shimai cluster status").note(format!("the cluster is starting {resource} on {node}"))
        });
    }
    // A lost disk shows only as a failed start.
    let alternative = is_in_catalog.then(|| damaged_disk_note(status, &service, resource, node));
    Some(match search((written, configuration), status, now, &service, AdviceGoal::RunsOn(node)) {
        Some(commands) => commands.advice(alternative),
        None => {
            Advice::from("shimai status --full").note(format!("no command was found that starts {resource} on {node}"))
        }
    })
}

/// The advice for a disk that cannot be repaired. `volume replace-disk` is refused for the only usable copy.
fn damaged_disk_note(status: &Status, service: &str, resource: &str, node: &str) -> String {
    let attribute = format!("master-{service}");
    let usable = status.nodes.iter().filter(|(_, it)| {
        it.attributes.get(&attribute).and_then(|score| score.parse::<Score>().ok()).is_some_and(|it| it.may_run())
    });
    if usable.map(|(name, _)| name.as_str()).eq([node]) {
        "if this disk is damaged and no other copy is in sync, copy its raw data to a new volume, or clone a snapshot"
            .into()
    } else {
        format!("for a new disk instead: shimai volume replace-disk {resource} {node}")
    }
}

/// The advice for a node whose `.res` files do not define a resource; `None` if they do.
pub(crate) fn definition_advice(status: &Status, resource: &str, node: &str) -> Option<Advice> {
    let is_undefined =
        volume_definitions::undefined_resources(&status.nodes.get(node)?.attributes).any(|it| it == resource);
    is_undefined
        .then(|| Advice::from("shimai lint").on(node).condition(format!("after defining {resource} in its .res files")))
}

#[cfg(test)]
mod tests;
