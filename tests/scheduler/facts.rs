//! A scheduler-independent form of a plan, for comparison.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use shimai::cluster::status::NodeState;
use shimai::cluster::status::plan::{Plan, Task};
use shimai::cluster::xml::Element;

/// An action as (service, task with its interval, node).
pub(crate) type Action = (String, String, String);

/// The comparable result of one scheduler run.
#[derive(Debug, Default)]
pub(crate) struct PlanFacts {
    /// The (service, role, node) of everything that runs after the plan.
    pub(crate) after: BTreeSet<(String, String, String)>,
    pub(crate) actions: BTreeSet<Action>,
    /// The offline nodes. They are not compared, because `crm_simulate` omits clone instances on them.
    pub(crate) offline: BTreeSet<String>,
    /// The full `crm_simulate` output, if these facts are Pacemaker's.
    pub(crate) report: Element,
    /// Each pair of actions of which the first must have ended before the other begins.
    pub(crate) order: BTreeSet<(Action, Action)>,
}

impl PlanFacts {
    /// Extracts the facts from a shimai plan.
    pub(crate) fn of(plan: &Plan) -> Self {
        let name = |task: Task| match task {
            Task::Probe => "monitor".into(),
            Task::Cancel(interval) => format!("cancel_{}", interval.as_millis()),
            Task::Fence => "fence".into(),
            Task::Forgive => "clear_failcount".into(),
            Task::Reload => "reload-agent".into(),
            Task::Forget => "delete".into(),
            Task::Shutdown => "do_shutdown".into(),
            Task::Demote => "demote".into(),
            Task::Stop => "stop".into(),
            Task::Start => "start".into(),
            Task::Promote => "promote".into(),
            Task::MigrateTo => "migrate_to".into(),
            Task::MigrateFrom => "migrate_from".into(),
            Task::Monitor(interval) => format!("monitor_{}", interval.as_millis()),
        };
        let actions: Vec<Action> = plan
            .actions
            .iter()
            .map(|action| (action.service.clone(), name(action.task), action.node.clone()))
            .collect();
        let mut after = BTreeSet::new();
        for result in &plan.placements {
            for node in &result.after.nodes {
                after.insert((result.service.clone(), result.after.role.to_string(), node.clone()));
            }
        }
        let mut edges: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (first, then) in &plan.order {
            edges.entry(*first).or_default().push(*then);
        }
        let mut order = BTreeSet::new();
        for begin in 0..actions.len() {
            for end in reachable(begin, &edges) {
                order.insert((actions[begin].clone(), actions[end].clone()));
            }
        }
        let is_offline = |(_, state): &&(String, NodeState)| state.is_offline();
        let offline = plan.nodes.iter().filter(is_offline).map(|(name, _)| name.clone()).collect();
        Self { after, actions: actions.into_iter().collect(), offline, report: Element::default(), order }
    }

    pub(crate) fn has_action(&self, service: &str, task: &str, node: &str) -> bool {
        self.actions.contains(&(service.into(), task.into(), node.into()))
    }

    /// Returns these facts without those about `services`.
    pub(crate) fn without(&self, services: &BTreeSet<&str>) -> Self {
        let counts = |fact: &Action| !services.contains(fact.0.as_str());
        Self {
            after: self.after.iter().filter(|fact| counts(fact)).cloned().collect(),
            actions: self.actions.iter().filter(|fact| counts(fact)).cloned().collect(),
            offline: self.offline.clone(),
            report: Element::default(),
            order: self.order.iter().filter(|(first, then)| counts(first) && counts(then)).cloned().collect(),
        }
    }

    /// Describes the differences from Pacemaker's facts, one per line, or returns an empty string. Extra ordering is
    /// not a difference.
    pub(crate) fn difference(&self, theirs: &Self) -> String {
        let mut text = String::new();
        let mut after = [self.as_simulated(), theirs.after.clone()];
        after.iter_mut().for_each(|after| after.retain(|(_, _, node)| !self.offline.contains(node)));
        append_difference(&mut text, "after", &after[0], &after[1]);
        append_difference(&mut text, "action", &self.actions, &theirs.actions);
        if text.is_empty() {
            // Report cycles, which would trivially satisfy every ordering.
            for (first, _) in self.order.iter().filter(|(first, then)| first == then) {
                let _ = writeln!(text, "  waits for itself: {first:?}");
            }
            for (first, then) in theirs.order.difference(&self.order) {
                let _ = writeln!(text, "  not ordered: {first:?} before {then:?}");
            }
        }
        text
    }

    /// Returns the placement as `crm_simulate` would report it. It records a reload as a start, and so shows a promoted
    /// instance as unpromoted.
    fn as_simulated(&self) -> BTreeSet<(String, String, String)> {
        let is_reloaded = |service: &str, node: &str| {
            let there = self.actions.iter().filter(|(other, _, place)| other == service && place == node);
            let tasks: Vec<&str> = there.map(|(_, task, _)| task.as_str()).collect();
            // A newly started monitor or a promotion corrects the role.
            let is_corrected = |task: &&str| *task == "promote" || task.starts_with("monitor_");
            tasks.contains(&"reload-agent") && !tasks.iter().any(is_corrected)
        };
        let role = |service: &str, role: &str, node: &str| match is_reloaded(service, node) && role == "Promoted" {
            true => "Unpromoted".to_owned(),
            false => role.to_owned(),
        };
        self.after
            .iter()
            .map(|(service, now, node)| (service.clone(), role(service, now, node), node.clone()))
            .collect()
    }
}

fn append_difference<T: std::fmt::Debug + Ord>(
    text: &mut String,
    what: &str,
    ours: &BTreeSet<T>,
    theirs: &BTreeSet<T>,
) {
    for fact in theirs.difference(ours) {
        let _ = writeln!(text, "  {what} missing: {fact:?}");
    }
    for fact in ours.difference(theirs) {
        let _ = writeln!(text, "  {what} too much: {fact:?}");
    }
}

/// Returns all graph nodes reachable from `begin`.
pub(crate) fn reachable(begin: usize, edges: &BTreeMap<usize, Vec<usize>>) -> BTreeSet<usize> {
    let mut found = BTreeSet::new();
    let mut left = edges.get(&begin).cloned().unwrap_or_default();
    while let Some(place) = left.pop() {
        if found.insert(place) {
            left.extend(edges.get(&place).into_iter().flatten());
        }
    }
    found
}
