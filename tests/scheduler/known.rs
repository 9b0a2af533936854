//! Recognizes the known differences from Pacemaker, by their names in `docs/dev/scheduler.md`.
//!
//! They are checked only after two plans differ, each by a symptom in Pacemaker's plan. A difference is known if it
//! disappears when the affected services are ignored, or if Pacemaker's plan violates an instance limit.

use std::collections::BTreeSet;

use shimai::cluster::cib::Element;

use crate::facts::Facts;
use crate::generator::primitive_of;
use crate::oracle::without_number;

/// A round in which the plans differ.
pub(crate) struct Case<'a> {
    pub(crate) cib: &'a Element,
    pub(crate) ours: &'a Facts,
    pub(crate) theirs: &'a Facts,
}

/// A predicate that is true if a primitive on a node shows a known difference.
type Sign = fn(&Case<'_>, &str, &str) -> bool;

/// Differences in which Pacemaker places two instances where one is allowed. That affects all other placements, so
/// nothing can be compared.
const UNLAWFUL: &[(&str, Sign)] =
    &[("blocked instances", doubles_blocked), ("cloned group that likes a node", is_doubled)];

/// Differences that affect only the service that shows them and its group.
const KNOWN: &[(&str, Sign)] = &[
    ("instances that change places", is_shuffled),
    ("promoted instance that restarts", is_not_promoted_again),
    ("reload after an old failure", is_not_reloaded),
    ("monitor after an old failure", is_watched_anew),
    ("copies that are not expected", is_taken_for_started),
    ("groups of which one is enough", follows_stopped_group),
    ("maintenance without a partner", is_still_watched),
    ("promotion that cannot begin", outlives_promotion),
    ("changed while frozen", is_only_stopped),
    ("monitors of what has gone", watches_stopped),
];

/// Returns the name of the known difference that fully explains `case`, if any.
pub(crate) fn name(case: &Case<'_>) -> Option<&'static str> {
    let showing = |sign: Sign| {
        case.theirs.actions.union(&case.ours.actions).filter(move |(service, _, node)| sign(case, service, node))
    };
    let explains = |known: &[(&str, Sign)]| {
        let places = known.iter().flat_map(|(_, sign)| showing(*sign));
        let touched: BTreeSet<&str> = places.flat_map(|(service, ..)| case.beside(service)).collect();
        case.ours.without(&touched).difference(&case.theirs.without(&touched)).is_empty()
    };
    let unlawful = UNLAWFUL.iter().find(|(_, sign)| showing(*sign).next().is_some());
    let one = unlawful.or_else(|| KNOWN.iter().find(|known| explains(&[**known])));
    one.map(|(name, _)| *name).or_else(|| explains(KNOWN).then_some("several at once"))
}

impl Case<'_> {
    /// Returns a primitive and the other members of its group.
    fn beside<'a>(&'a self, service: &'a str) -> Vec<&'a str> {
        let mut groups = self.cib.descendants("group").into_iter().map(primitives);
        groups.find(|members| members.contains(&service)).unwrap_or_else(|| vec![service])
    }

    /// Returns the top-level service that is or contains the primitive.
    fn root(&self, service: &str) -> Option<&Element> {
        let all = &self.cib.child("configuration")?.child("resources")?.children;
        all.iter().find(|root| of(root, "id") == service || primitives(root).contains(&primitive_of(service)))
    }

    /// Returns the services that simple order constraints put before the primitive's top-level service.
    fn firsts(&self, service: &str) -> Vec<&Element> {
        let orders = self.cib.descendants("rsc_order").into_iter();
        let own = orders.filter(|order| self.root(of(order, "then")) == self.root(service));
        own.filter_map(|order| self.root(of(order, "first"))).collect()
    }

    /// True if the status records a failure of `operation` for `service`.
    fn has_failed(&self, service: &str, operation: &str) -> bool {
        let failure = [format!("{service}_last_failure_0"), operation.into()];
        self.cib.descendants("lrm_rsc_op").iter().any(|record| [of(record, "id"), of(record, "operation")] == failure)
    }

    /// Returns the numbered instances of `service` that Pacemaker's summary gives one of the actions `deeds` on `node`.
    fn instances(&self, service: &str, deeds: &[&str], place: &str, node: &str) -> BTreeSet<&str> {
        let all = self.theirs.report.child("actions").into_iter().flat_map(|summary| &summary.children);
        all.filter(|line| deeds.contains(&of(line, "action")) && [of(line, place), of(line, "node")].contains(&node))
            .map(|line| of(line, "resource"))
            .filter(|name| without_number(name) == service)
            .collect()
    }

    /// Returns Pacemaker's initial status of a primitive on `node`.
    fn found(&self, service: &str, node: &str) -> Option<&Element> {
        let all = self.theirs.report.child("cluster_status")?.descendants("resource");
        let is_there = |found: &Element| found.children.iter().any(|child| of(child, "name") == node);
        all.into_iter().find(|found| without_number(of(found, "id")) == service && is_there(found))
    }
}

fn of<'a>(element: &'a Element, name: &str) -> &'a str {
    element.attribute(name).unwrap_or_default()
}

fn primitives(service: &Element) -> Vec<&str> {
    service.descendants("primitive").into_iter().map(|primitive| of(primitive, "id")).collect()
}

fn option<'a>(service: &'a Element, name: &str) -> Option<&'a str> {
    service.descendants("nvpair").into_iter().find(|pair| of(pair, "name") == name)?.attribute("value")
}

fn doubles_blocked(case: &Case<'_>, service: &str, node: &str) -> bool {
    let is_blocked = case.found(service, node).is_some_and(|found| of(found, "blocked") == "true");
    is_blocked && case.theirs.does(service, "start", node)
}

fn is_doubled(case: &Case<'_>, service: &str, node: &str) -> bool {
    let stays = case.found(service, node).is_some() && !case.theirs.does(service, "stop", node);
    let mut starting = case.instances(service, &["start", "move", "recover"], "dest", node);
    starting.extend(case.instances(service, &["restart"], "source", node));
    case.beside(service).len() > 1 && starting.len() + usize::from(stays) > 1
}

fn is_shuffled(case: &Case<'_>, service: &str, node: &str) -> bool {
    let going = case.instances(service, &["stop", "move"], "source", node);
    let coming = case.instances(service, &["start", "move"], "dest", node);
    !going.is_empty() && !coming.is_subset(&going) && case.ours.after == case.theirs.after
}

fn is_not_promoted_again(case: &Case<'_>, service: &str, node: &str) -> bool {
    let does = |task| case.theirs.does(service, task, node);
    case.ours.does(service, "promote", node) && does("demote") && does("start") && !does("promote")
}

fn is_not_reloaded(case: &Case<'_>, service: &str, node: &str) -> bool {
    case.has_failed(service, "start")
        && case.ours.does(service, "reload-agent", node)
        && case.theirs.does(service, "start", node)
}

fn is_watched_anew(case: &Case<'_>, service: &str, node: &str) -> bool {
    let is_well =
        case.found(service, node).is_some_and(|found| [of(found, "managed"), of(found, "failed")] == ["false"; 2]);
    let mut differing = case.theirs.actions.symmetric_difference(&case.ours.actions);
    is_well
        && case.has_failed(service, "monitor")
        && differing.all(|action| action.1.starts_with("monitor_") && case.theirs.actions.contains(action))
}

fn is_taken_for_started(case: &Case<'_>, service: &str, node: &str) -> bool {
    let keeps_one = case.root(service).and_then(|root| option(root, "multiple-active")) == Some("stop_unexpected");
    let has_copies = case.found(service, node).is_some_and(|found| found.children.len() > 1);
    let is_left_out = case
        .ours
        .actions
        .difference(&case.theirs.actions)
        .any(|(other, task, _)| other == service && (task == "start" || task == "stop"));
    let is_kept = case.ours.after.iter().any(|fact| fact.0 == service);
    keeps_one && has_copies && is_kept && (is_left_out || case.theirs.does(service, "migrate_to", node))
}

fn follows_stopped_group(case: &Case<'_>, service: &str, _: &str) -> bool {
    let running = |facts: &Facts, name: &str| facts.after.iter().filter(|fact| fact.0 == name).count();
    let is_too_few = |first: &Element| {
        let least = option(first, "clone-min").and_then(|least| least.parse().ok()).unwrap_or(0);
        first.child("group").is_some() && primitives(first).iter().any(|member| running(case.theirs, member) < least)
    };
    case.firsts(service).into_iter().any(is_too_few) && running(case.ours, service) < running(case.theirs, service)
}

fn is_still_watched(case: &Case<'_>, service: &str, node: &str) -> bool {
    let is_paired = case
        .root(service)
        .is_some_and(|root| option(root, "interleave").is_some() && !case.cib.descendants("rsc_colocation").is_empty());
    let mut differing = case.theirs.actions.symmetric_difference(&case.ours.actions);
    is_paired
        && case.found(service, node).is_some_and(|found| of(found, "managed") == "false")
        && differing.all(|action| action.1.starts_with("cancel_") && case.ours.actions.contains(action))
}

fn outlives_promotion(case: &Case<'_>, service: &str, node: &str) -> bool {
    let waits =
        |order: &&Element| of(order, "first-action") == "promote" && case.root(of(order, "then")) == case.root(service);
    let is_held_up = |name: &str| {
        let mut lines = case.theirs.report.child("actions").into_iter().flat_map(|summary| &summary.children);
        lines.any(|line| primitive_of(of(line, "resource")) == name && of(line, "reason").starts_with("unrunnable"))
    };
    let firsts =
        case.cib.descendants("rsc_order").into_iter().filter(waits).filter_map(|order| case.root(of(order, "first")));
    let is_left = case.ours.does(service, "stop", node) && !case.theirs.does(service, "stop", node);
    is_left && firsts.flat_map(primitives).any(is_held_up)
}

fn is_only_stopped(case: &Case<'_>, service: &str, node: &str) -> bool {
    let is_frozen = of(case.cib, "have-quorum") == "0" && option(case.cib, "no-quorum-policy") == Some("freeze");
    let mut lines = case.theirs.report.child("actions").into_iter().flat_map(|summary| &summary.children);
    let sought = [service, "stop", "resource definition change"];
    is_frozen
        && case.ours.does(service, "start", node)
        && lines.any(|line| [without_number(of(line, "resource")), of(line, "action"), of(line, "reason")] == sought)
}

fn watches_stopped(case: &Case<'_>, service: &str, node: &str) -> bool {
    let does = |task| case.theirs.does(service, task, node);
    (does("monitor_10000") || does("monitor_11000")) && does("stop") && !does("start") && !does("migrate_from")
}
