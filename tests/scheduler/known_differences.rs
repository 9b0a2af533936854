//! Recognizes the known differences from Pacemaker, by their names in `docs/dev/scheduler.md`.
//!
//! They are checked only after two plans differ, each by a symptom in Pacemaker's plan. A difference is known if it
//! disappears when the affected services are ignored, or if Pacemaker's plan violates an instance limit.

use std::collections::BTreeSet;

use shimai::cluster::xml::Element;

use crate::facts::PlanFacts;
use crate::generator::primitive_of;
use crate::oracle::without_number;

/// A round in which the plans differ.
pub(crate) struct Case<'a> {
    pub(crate) cib: &'a Element,
    pub(crate) ours: &'a PlanFacts,
    pub(crate) theirs: &'a PlanFacts,
}

/// A predicate that is true if a primitive on a node shows a known difference.
type Detector = fn(&Case<'_>, &str, &str) -> bool;

/// Differences in which Pacemaker places two instances where one is allowed. That affects all other placements, so
/// nothing can be compared.
const INVALID_PLACEMENTS: &[(&str, Detector)] =
    &[("blocked instances", duplicates_blocked_instance), ("cloned group that likes a node", duplicates_instance)];

/// Differences that affect only the service that shows them and its group.
const KNOWN: &[(&str, Detector)] = &[
    ("instances that change places", is_shuffled),
    ("promoted instance that restarts", is_not_promoted_again),
    ("reload after an old failure", is_not_reloaded),
    ("monitor after an old failure", restarts_monitor),
    ("copies that are not expected", is_assumed_started),
    ("groups of which one is enough", follows_stopped_group),
    ("maintenance without a partner", keeps_monitor),
    ("promotion that cannot begin", outlives_promotion),
    ("changed while frozen", is_only_stopped),
    ("monitors of what has gone", monitors_stopped_service),
];

/// Returns the name of the known difference that fully explains `case`, if any.
pub(crate) fn name(case: &Case<'_>) -> Option<&'static str> {
    let showing = |detector: Detector| {
        case.theirs.actions.union(&case.ours.actions).filter(move |(service, _, node)| detector(case, service, node))
    };
    let explains = |known: &[(&str, Detector)]| {
        let places = known.iter().flat_map(|(_, detector)| showing(*detector));
        let touched: BTreeSet<&str> = places.flat_map(|(service, ..)| case.group_members(service)).collect();
        case.ours.without(&touched).difference(&case.theirs.without(&touched)).is_empty()
    };
    let invalid = INVALID_PLACEMENTS.iter().find(|(_, detector)| showing(*detector).next().is_some());
    let one = invalid.or_else(|| KNOWN.iter().find(|known| explains(&[**known])));
    one.map(|(name, _)| *name).or_else(|| explains(KNOWN).then_some("several at once"))
}

impl Case<'_> {
    /// Returns a primitive and the other members of its group.
    fn group_members<'a>(&'a self, service: &'a str) -> Vec<&'a str> {
        let mut groups = self.cib.descendants("group").into_iter().map(primitives);
        groups.find(|members| members.contains(&service)).unwrap_or_else(|| vec![service])
    }

    /// Returns the top-level service that is or contains the primitive.
    fn root(&self, service: &str) -> Option<&Element> {
        let all = &self.cib.child("configuration")?.child("resources")?.children;
        all.iter().find(|root| attribute(root, "id") == service || primitives(root).contains(&primitive_of(service)))
    }

    /// Returns the services that simple order constraints put before the primitive's top-level service.
    fn firsts(&self, service: &str) -> Vec<&Element> {
        let orders = self.cib.descendants("rsc_order").into_iter();
        let own = orders.filter(|order| self.root(attribute(order, "then")) == self.root(service));
        own.filter_map(|order| self.root(attribute(order, "first"))).collect()
    }

    /// True if the status records a failure of `operation` for `service`.
    fn has_failed(&self, service: &str, operation: &str) -> bool {
        let failure = [format!("{service}_last_failure_0"), operation.into()];
        self.cib
            .descendants("lrm_rsc_op")
            .iter()
            .any(|record| [attribute(record, "id"), attribute(record, "operation")] == failure)
    }

    /// Returns the numbered instances of `service` that Pacemaker's summary gives one of the actions `actions` on `node`.
    fn instances(&self, service: &str, actions: &[&str], place: &str, node: &str) -> BTreeSet<&str> {
        let all = self.theirs.report.child("actions").into_iter().flat_map(|summary| &summary.children);
        all.filter(|line| {
            actions.contains(&attribute(line, "action"))
                && [attribute(line, place), attribute(line, "node")].contains(&node)
        })
        .map(|line| attribute(line, "resource"))
        .filter(|name| without_number(name) == service)
        .collect()
    }

    /// Returns Pacemaker's initial status of a primitive on `node`.
    fn initial_status(&self, service: &str, node: &str) -> Option<&Element> {
        let all = self.theirs.report.child("cluster_status")?.descendants("resource");
        let is_there = |found: &Element| found.children.iter().any(|child| attribute(child, "name") == node);
        all.into_iter().find(|found| without_number(attribute(found, "id")) == service && is_there(found))
    }
}

fn attribute<'a>(element: &'a Element, name: &str) -> &'a str {
    element.attribute(name).unwrap_or_default()
}

fn primitives(service: &Element) -> Vec<&str> {
    service.descendants("primitive").into_iter().map(|primitive| attribute(primitive, "id")).collect()
}

fn option<'a>(service: &'a Element, name: &str) -> Option<&'a str> {
    service.descendants("nvpair").into_iter().find(|pair| attribute(pair, "name") == name)?.attribute("value")
}

fn duplicates_blocked_instance(case: &Case<'_>, service: &str, node: &str) -> bool {
    let is_blocked = case.initial_status(service, node).is_some_and(|found| attribute(found, "blocked") == "true");
    is_blocked && case.theirs.has_action(service, "start", node)
}

fn duplicates_instance(case: &Case<'_>, service: &str, node: &str) -> bool {
    let stays = case.initial_status(service, node).is_some() && !case.theirs.has_action(service, "stop", node);
    let mut starting = case.instances(service, &["start", "move", "recover"], "dest", node);
    starting.extend(case.instances(service, &["restart"], "source", node));
    case.group_members(service).len() > 1 && starting.len() + usize::from(stays) > 1
}

fn is_shuffled(case: &Case<'_>, service: &str, node: &str) -> bool {
    let going = case.instances(service, &["stop", "move"], "source", node);
    let coming = case.instances(service, &["start", "move"], "dest", node);
    !going.is_empty() && !coming.is_subset(&going) && case.ours.after == case.theirs.after
}

fn is_not_promoted_again(case: &Case<'_>, service: &str, node: &str) -> bool {
    let does = |task| case.theirs.has_action(service, task, node);
    case.ours.has_action(service, "promote", node) && does("demote") && does("start") && !does("promote")
}

fn is_not_reloaded(case: &Case<'_>, service: &str, node: &str) -> bool {
    case.has_failed(service, "start")
        && case.ours.has_action(service, "reload-agent", node)
        && case.theirs.has_action(service, "start", node)
}

fn restarts_monitor(case: &Case<'_>, service: &str, node: &str) -> bool {
    let is_healthy = case
        .initial_status(service, node)
        .is_some_and(|found| [attribute(found, "managed"), attribute(found, "failed")] == ["false"; 2]);
    let mut differing = case.theirs.actions.symmetric_difference(&case.ours.actions);
    is_healthy
        && case.has_failed(service, "monitor")
        && differing.all(|action| action.1.starts_with("monitor_") && case.theirs.actions.contains(action))
}

fn is_assumed_started(case: &Case<'_>, service: &str, node: &str) -> bool {
    let keeps_one = case.root(service).and_then(|root| option(root, "multiple-active")) == Some("stop_unexpected");
    let has_copies = case.initial_status(service, node).is_some_and(|found| found.children.len() > 1);
    let is_excluded = case
        .ours
        .actions
        .difference(&case.theirs.actions)
        .any(|(other, task, _)| other == service && (task == "start" || task == "stop"));
    let is_kept = case.ours.after.iter().any(|fact| fact.0 == service);
    keeps_one && has_copies && is_kept && (is_excluded || case.theirs.has_action(service, "migrate_to", node))
}

fn follows_stopped_group(case: &Case<'_>, service: &str, _: &str) -> bool {
    let running = |facts: &PlanFacts, name: &str| facts.after.iter().filter(|fact| fact.0 == name).count();
    let is_too_few = |first: &Element| {
        let least = option(first, "clone-min").and_then(|least| least.parse().ok()).unwrap_or(0);
        first.child("group").is_some() && primitives(first).iter().any(|member| running(case.theirs, member) < least)
    };
    case.firsts(service).into_iter().any(is_too_few) && running(case.ours, service) < running(case.theirs, service)
}

fn keeps_monitor(case: &Case<'_>, service: &str, node: &str) -> bool {
    let is_paired = case
        .root(service)
        .is_some_and(|root| option(root, "interleave").is_some() && !case.cib.descendants("rsc_colocation").is_empty());
    let mut differing = case.theirs.actions.symmetric_difference(&case.ours.actions);
    is_paired
        && case.initial_status(service, node).is_some_and(|found| attribute(found, "managed") == "false")
        && differing.all(|action| action.1.starts_with("cancel_") && case.ours.actions.contains(action))
}

fn outlives_promotion(case: &Case<'_>, service: &str, node: &str) -> bool {
    let waits = |order: &&Element| {
        attribute(order, "first-action") == "promote" && case.root(attribute(order, "then")) == case.root(service)
    };
    let is_held_up = |name: &str| {
        let mut lines = case.theirs.report.child("actions").into_iter().flat_map(|summary| &summary.children);
        lines.any(|line| {
            primitive_of(attribute(line, "resource")) == name && attribute(line, "reason").starts_with("unrunnable")
        })
    };
    let firsts = case
        .cib
        .descendants("rsc_order")
        .into_iter()
        .filter(waits)
        .filter_map(|order| case.root(attribute(order, "first")));
    let is_left = case.ours.has_action(service, "stop", node) && !case.theirs.has_action(service, "stop", node);
    is_left && firsts.flat_map(primitives).any(is_held_up)
}

fn is_only_stopped(case: &Case<'_>, service: &str, node: &str) -> bool {
    let is_frozen = attribute(case.cib, "have-quorum") == "0" && option(case.cib, "no-quorum-policy") == Some("freeze");
    let mut lines = case.theirs.report.child("actions").into_iter().flat_map(|summary| &summary.children);
    let wanted = [service, "stop", "resource definition change"];
    is_frozen
        && case.ours.has_action(service, "start", node)
        && lines.any(|line| {
            [without_number(attribute(line, "resource")), attribute(line, "action"), attribute(line, "reason")]
                == wanted
        })
}

fn monitors_stopped_service(case: &Case<'_>, service: &str, node: &str) -> bool {
    let does = |task| case.theirs.has_action(service, task, node);
    (does("monitor_10000") || does("monitor_11000")) && does("stop") && !does("start") && !does("migrate_from")
}
