//! Reduces a plan to what may run while the cluster waits for the next daemons of some nodes.
//!
//! Such a node counts as online, but takes no requests, and its history may lack services that still run. Grants keep a volume safe
//! whatever a Secondary does, so a volume that does not need the node is planned without it. Every other service waits, and so does
//! a volume that a group or a constraint connects to one.

use std::collections::BTreeSet;

use crate::catalog::{has_reached, is_online};
use crate::configuration::relations::Relations;
use crate::configuration::{Configuration, PlacementStrategy, ServiceKind, tree};
use crate::execution::deferral;
use crate::scheduler::effective::{self, OUT_OF_SYNC_SCORE};
use crate::state::ClusterState;
use crate::status::plan::{Action, Plan, Task};
use crate::status::{Status, is_active};

/// The volumes that can start, stop and move without the replaced nodes.
pub(super) struct IndependentVolumes<'a> {
    replaced: &'a [String],
    services: BTreeSet<String>,
}

impl<'a> IndependentVolumes<'a> {
    /// `configuration` is the effective one.
    pub(super) fn find(state: &ClusterState, configuration: &Configuration, replaced: &'a [String]) -> Self {
        let mut services = BTreeSet::new();
        // With a placement strategy, every resource competes for the capacity that the waiting ones take.
        if configuration.options.balance == PlacementStrategy::Number {
            let volumes = effective::granted_volumes(configuration).into_iter();
            services.extend(
                volumes.filter(|(service, name)| is_independent(state, service, name, replaced)).map(|it| it.0),
            );
        }
        let relations = Relations::default().with_all_constraints(configuration);
        for service in tree::all(&configuration.services) {
            if matches!(service.kind, ServiceKind::Primitive(_)) && !services.contains(&service.id) {
                relations.related_to(&service.id).iter().for_each(|related| _ = services.remove(related));
            }
        }
        Self { replaced, services }
    }

    /// Makes the scheduler choose the Primaries of these volumes among the other nodes.
    pub(super) fn forbid_promotions(&self, status: &mut Status) {
        for (_, node) in status.nodes.iter_mut().filter(|(name, _)| self.replaced.contains(name)) {
            node.attributes
                .extend(self.services.iter().map(|service| (format!("master-{service}"), OUT_OF_SYNC_SCORE.into())));
        }
    }

    /// Keeps only the actions of these volumes on the other nodes.
    pub(super) fn reduce(&self, plan: &mut Plan) {
        let is_own = |action: &Action| action.task != Task::Fence && self.services.contains(&action.service);
        let is_replaced = |action: &Action| self.replaced.contains(&action.node);
        deferral::skip(plan, |it| is_own(it) && is_replaced(it) && !matches!(it.task, Task::Promote | Task::Demote));
        let waiting = plan.actions.iter().filter(|it| !is_own(it) || is_replaced(it)).cloned().collect();
        deferral::defer(plan, waiting);
    }
}

/// Whether no replaced node may have served the volume `name`, and the other copies reach its minimum.
fn is_independent(state: &ClusterState, service: &str, name: &str, replaced: &[String]) -> bool {
    let Some((record, copies)) = state.grants.record(name).zip(state.grants.copies(name)) else {
        return state.catalog.volumes.get(name).is_some_and(|it| replaced.iter().all(|node| it.host(node).is_none()));
    };
    let mut hosts = replaced.iter().filter(|node| copies.set.hosts.contains_key(*node)).peekable();
    let is_secondary = |node: &String| match &record.holder {
        Some(holder) => holder.node != *node,
        // The old daemon releases its grants, but records no demotion. The join of the new one clears the history.
        None => {
            let history = state.status.nodes.get(node).and_then(|status| status.history.get(service));
            history.is_some_and(|records| !is_active(records))
                || ["start", "demote"].iter().any(|operation| has_reached(state, node, service, operation))
        }
    };
    let site = copies.serving_site(record);
    let others =
        copies.members_in(record, site).filter(|node| is_online(state, node) && replaced.iter().all(|it| it != node));
    hosts.peek().is_none() || hosts.all(is_secondary) && others.count() >= copies.minimum(site)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Sample;
    use crate::scheduler::schedule;
    use crate::state::history::Report;
    use crate::status::Timestamp;

    /// The starts and role changes that run while the daemon of `a` is replaced.
    fn changes(sample: &Sample) -> String {
        let configuration = effective::configuration(&sample.state);
        let replaced = ["a".to_owned()];
        let volumes = IndependentVolumes::find(&sample.state, &configuration, &replaced);
        let mut status = effective::status(&sample.state, true);
        volumes.forbid_promotions(&mut status);
        let mut plan = schedule(&configuration, &status, Timestamp(0));
        volumes.reduce(&mut plan);
        assert!(plan.actions.iter().all(|action| action.node != "a"), "{plan:?}");
        plan.retain(|action| matches!(action.task, Task::Start | Task::Promote | Task::Demote));
        Vec::from_iter(plan.actions.iter().map(ToString::to_string)).join(", ")
    }

    #[test]
    fn volume_fails_over_without_a_replaced_secondary_if_the_other_copies_reach_its_minimum() {
        for (minimum, expected) in [(1, "promote data on b"), (2, "")] {
            let mut sample = Sample::with_copies("a b c", minimum, "a b c");
            sample.grant_to("c").unwrap();
            sample.result("data", "c", "promote", 0);
            sample.lose("c");
            assert_eq!(changes(&sample), expected);
        }
    }

    #[test]
    fn released_volume_waits_for_its_former_primary_also_after_the_join() {
        let mut sample = Sample::with_copies("a b c", 2, "a b c");
        assert_eq!(changes(&sample), "promote data on b");
        sample.result("data", "a", "promote", 0);
        assert_eq!(changes(&sample), "");
        sample.restart("a");
        sample.report(Report::Joined { node: "a".into(), daemon: sample.state.start_of("a"), at: None });
        assert_eq!(changes(&sample), "");
    }

    #[test]
    fn other_services_wait_with_the_volumes_that_they_use() {
        let mut sample = Sample::with_copies("a b c", 2, "a b c");
        sample.run("resource create web Dummy");
        assert_eq!(changes(&sample), "promote data on b");
        sample.run("resource create files mount volume=data directory=/srv");
        assert_eq!(changes(&sample), "");
    }
}
