//! Clone notifications: the `notify_*` variables that describe what happens to a clone's instances.
//!
//! The lists give the state *before* the plan and the plan's actions, and the agent combines the two. They are the same
//! in every notification of a plan, and in the starts and stops of such a clone.

use std::collections::{BTreeMap, BTreeSet};

use crate::configuration::Role;
use crate::status::NodeState;
use crate::status::plan::{Plan, Task};

/// Whether a notification is sent before or after its action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NotifyPhase {
    /// Before the action, which starts when all instances have replied.
    Pre,
    /// After the action has completed.
    Post,
}

/// An instance's service name and node. The node is empty for an inactive instance.
type NotifiedInstance = (String, String);

/// The notification lists of one clone: its instances by prior state and by planned action.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NotifyLists {
    /// The services in the clone.
    services: BTreeSet<String>,
    /// Instances by planned action: `start`, `stop`, `promote`, `demote`.
    by_action: BTreeMap<&'static str, Vec<NotifiedInstance>>,
    /// Instances by state before the plan: `active`, `inactive`, `promoted`, `unpromoted`.
    by_state: BTreeMap<&'static str, Vec<NotifiedInstance>>,
    /// The names of all cluster nodes.
    nodes: Vec<String>,
    /// The nodes that are neither offline nor pending.
    available: Vec<String>,
}

/// Names of lists and their old names, which agents still read.
const OLD_NAMES: &[(&str, &str)] = &[("promoted", "master"), ("unpromoted", "slave")];

impl NotifyLists {
    /// Builds the lists from `plan` for `services`, which belong to one clone.
    #[must_use]
    pub fn of(plan: &Plan, services: &BTreeSet<&str>) -> Self {
        let names = services.iter().map(|service| (*service).to_owned());
        let mut lists = Self { services: names.collect(), ..Self::default() };
        for action in plan.actions.iter().filter(|action| services.contains(action.service.as_str())) {
            if let Some(name) = action_name(action.task) {
                lists.by_action.entry(name).or_default().push((action.service.clone(), action.node.clone()));
            }
        }
        for result in plan.placements.iter().filter(|result| services.contains(result.service.as_str())) {
            let mut note = |list, node: &str| {
                lists.by_state.entry(list).or_default().push((result.service.clone(), node.to_owned()));
            };
            for node in &result.before.nodes {
                note("active", node);
                note(if result.before.role == Role::Promoted { "promoted" } else { "unpromoted" }, node);
            }
            if result.before.nodes.is_empty() {
                note("inactive", "");
            }
        }
        let is_online = |state: &NodeState| !state.is_offline() && *state != NodeState::Pending;
        lists.nodes = plan.nodes.iter().map(|(name, _)| name.clone()).collect();
        lists.available =
            plan.nodes.iter().filter(|(_, state)| is_online(state)).map(|(name, _)| name.clone()).collect();
        lists
    }

    /// Whether a service is in the clone.
    #[must_use]
    pub fn has(&self, service: &str) -> bool {
        self.services.contains(service)
    }

    /// Service and node of each instance that runs before the plan.
    pub fn active(&self) -> impl Iterator<Item = &(String, String)> {
        self.by_state.get("active").into_iter().flatten()
    }

    /// The lists as agent meta attributes, without the `CRM_meta_` prefix.
    #[must_use]
    pub fn variables(&self) -> BTreeMap<String, String> {
        let mut all = BTreeMap::new();
        let lists = ["start", "stop", "promote", "demote"].map(|name| (name, self.by_action.get(name)));
        let states = ["active", "inactive", "promoted", "unpromoted"].map(|name| (name, self.by_state.get(name)));
        for (name, instances) in lists.into_iter().chain(states) {
            let instances = instances.map_or(&[][..], Vec::as_slice);
            let old_name = OLD_NAMES.iter().find(|(new, _)| *new == name).map(|(_, old)| *old);
            for name in [Some(name), old_name].into_iter().flatten() {
                all.insert(format!("notify_{name}_resource"), joined(instances.iter().map(|(service, _)| service)));
                all.insert(format!("notify_{name}_uname"), joined(instances.iter().map(|(_, node)| node)));
            }
        }
        all.insert("notify_all_uname".into(), joined(self.nodes.iter()));
        all.insert("notify_available_uname".into(), joined(self.available.iter()));
        all
    }

    /// The meta attributes of a `notify` call: the lists, plus the notification's type and operation.
    #[must_use]
    pub fn notification(&self, phase: NotifyPhase, task: Task) -> BTreeMap<String, String> {
        let mut all = self.variables();
        let phase_name = if phase == NotifyPhase::Pre { "pre" } else { "post" };
        let operation = action_name(task).unwrap_or_default();
        // In a post notification, the key names the resulting state instead of the action.
        let key = match (phase, operation) {
            (NotifyPhase::Post, "start") => "running",
            (NotifyPhase::Post, "stop") => "stopped",
            (NotifyPhase::Post, "promote") => "promoted",
            (NotifyPhase::Post, "demote") => "demoted",
            _ => operation,
        };
        let variables = [
            ("notify_type", phase_name),
            ("notify_operation", operation),
            ("notify_key_type", phase_name),
            ("notify_key_operation", key),
        ];
        all.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        all
    }
}

/// The agent's name for a task, or `None` if the task causes no notification.
#[must_use]
pub fn action_name(task: Task) -> Option<&'static str> {
    match task {
        Task::Start => Some("start"),
        Task::Stop => Some("stop"),
        Task::Promote => Some("promote"),
        Task::Demote => Some("demote"),
        _ => None,
    }
}

/// Joins a list with spaces. An empty list becomes one space, so that the variable is still set.
fn joined<'a>(items: impl Iterator<Item = &'a String>) -> String {
    let items: Vec<&str> = items.map(String::as_str).collect();
    if items.iter().all(|item| item.is_empty()) { " ".into() } else { items.join(" ") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::plan::{Action, Assignment, Placement};

    #[test]
    fn moving_the_promoted_role_sets_all_notification_variables() {
        let result = |node: &str, before, after| Placement {
            service: "db".into(),
            before: Assignment { nodes: vec![node.into()], role: before },
            after: Assignment { nodes: vec![node.into()], role: after },
            reason: None,
        };
        let action = |task, node: &str| Action { service: "db".into(), task, node: node.into() };
        let plan = Plan {
            nodes: vec![
                ("a".into(), NodeState::Online),
                ("b".into(), NodeState::Online),
                ("c".into(), NodeState::Offline),
            ],
            placements: vec![
                result("a", Role::Promoted, Role::Unpromoted),
                result("b", Role::Unpromoted, Role::Promoted),
            ],
            actions: vec![action(Task::Demote, "a"), action(Task::Promote, "b")],
            order: vec![(0, 1)],
            ..Plan::default()
        };
        let variables = NotifyLists::of(&plan, &BTreeSet::from(["db"])).notification(NotifyPhase::Post, Task::Promote);
        let expected = [
            ("notify_active_uname", "a b"),
            ("notify_all_uname", "a b c"),
            ("notify_available_uname", "a b"),
            ("notify_demote_resource", "db"),
            ("notify_demote_uname", "a"),
            ("notify_inactive_uname", " "),
            ("notify_key_operation", "promoted"),
            ("notify_key_type", "post"),
            ("notify_master_uname", "a"),
            ("notify_operation", "promote"),
            ("notify_promote_uname", "b"),
            ("notify_promoted_uname", "a"),
            ("notify_slave_uname", "b"),
            ("notify_start_resource", " "),
            ("notify_type", "post"),
            ("notify_unpromoted_uname", "b"),
        ];
        for (name, value) in expected {
            assert_eq!(variables.get(name).map(String::as_str), Some(value), "{name}");
        }
    }
}
