//! Finds what would stop after the loss of each single node, or after an operator's command.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

use shimai_model::warning;

use super::SimulatedFailures;
use super::prediction::Predictor;
use crate::configuration::Configuration;
use crate::grants::quorum::{LossImpact, VoterSet};
use crate::report::name_list;
use crate::scheduler::effective;
use crate::state::{ClusterState, MemberKind};
use crate::status::Timestamp;

/// What the loss of one node would stop, although the other members keep quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LossRisk {
    pub(crate) node: String,
    /// Whether the node would have to be fenced, and has no device.
    pub(crate) is_unfenceable: bool,
    /// The volumes that would stop, each with the reason.
    pub(crate) volumes: BTreeMap<String, String>,
    /// The other services that would run nowhere.
    pub(crate) services: Vec<String>,
}

/// Simulates the loss of each node. It runs the scheduler once for each, so it must not run where leases are renewed.
#[must_use]
pub fn loss_risks(state: &ClusterState, voting: &VoterSet, now: Timestamp) -> Vec<LossRisk> {
    let predictor = Predictor::new(state, voting, now);
    let before = predictor.predict(&SimulatedFailures::default());
    let mut running = before.running();
    running.retain(|service| !predictor.volumes.contains_key(*service));
    let mut risks = Vec::new();
    for node in &before.partitions.quorate {
        let is_arbiter = state.members.get(node).is_some_and(|member| member.kind == MemberKind::Arbiter);
        if is_arbiter || matches!(voting.without(node), LossImpact::ByHand | LossImpact::Stops { .. }) {
            continue;
        }
        let after = predictor.predict(&SimulatedFailures::loss_of(node));
        let stopped = after.volumes.iter().filter(|(name, outcome)| before.serves(name) && !outcome.is_served);
        let volumes = stopped.map(|(name, outcome)| (name.clone(), outcome.text.clone())).collect();
        let services = running.difference(&after.running()).map(|it| (*it).to_owned()).collect();
        risks.push(LossRisk {
            node: node.clone(),
            is_unfenceable: after.unfenceable.contains(node),
            volumes,
            services,
        });
    }
    risks.retain(|risk| !risk.volumes.is_empty() || !risk.services.is_empty());
    risks
}

/// The text of `quorum explain`: the votes, and the effect of losing each member.
#[must_use]
pub fn explain_losses(voting: &VoterSet, risks: &[LossRisk]) -> String {
    let describe = |risk: &LossRisk| {
        let node = &risk.node;
        let mut text = String::from("the others keep quorum, but these would stop:");
        for (reason, names) in by_reason(risk.volumes.iter()) {
            let _ = write!(text, "\n      {names}: {reason}");
        }
        if !risk.services.is_empty() {
            let _ = write!(text, "\n      {}: no other node would start it", name_list(&risk.services));
        }
        if risk.is_unfenceable {
            let _ = write!(text, "\n      {node} must be fenced first, but no device can fence it");
        }
        (node.clone(), text)
    };
    voting.explain(risks.iter().map(describe).collect())
}

/// Returns each reason with the list of its volumes.
fn by_reason<'a>(volumes: impl Iterator<Item = (&'a String, &'a String)>) -> Vec<(&'a String, String)> {
    let mut names: BTreeMap<&String, Vec<String>> = BTreeMap::new();
    volumes.for_each(|(name, reason)| names.entry(reason).or_default().push(name.clone()));
    names.into_iter().map(|(reason, names)| (reason, name_list(&names))).collect()
}

/// What an operator is about to do.
#[derive(Clone, Copy, Debug)]
pub enum PlannedChange<'a> {
    /// Put this configuration into force.
    Configure(&'a Configuration),
    /// Stop the daemon of this member.
    Shutdown(&'a str),
    /// Take a node's copy out of use.
    Detach {
        /// The node with the copy.
        node: &'a str,
        /// The resource, or `None` for all.
        resource: Option<&'a str>,
    },
}

/// Describes the volumes that a change would stop as a side effect. It leaves out those that the change disables or deletes.
#[must_use]
pub fn stop_warnings(
    state: &ClusterState,
    voting: &VoterSet,
    change: PlannedChange<'_>,
    now: Timestamp,
) -> Vec<String> {
    if state.grants.records().all(|(_, record)| record.holder.is_none()) {
        return Vec::new();
    }
    let mut changed = state.clone();
    let mut failures = SimulatedFailures::default();
    let mut only = None;
    let mut remaining = voting.clone();
    match change {
        PlannedChange::Configure(configuration) => {
            if let Some(revision) = changed.revisions.last_mut() {
                Arc::make_mut(revision).configuration.clone_from(configuration);
            }
        }
        PlannedChange::Shutdown(node) => {
            failures = SimulatedFailures::loss_of(node);
            // A node that leaves in order has stopped its services, and is not fenced.
            changed.status.nodes.entry(node.to_owned()).and_modify(|known| *known = Default::default());
            // One of two voters gives up its vote first.
            if voting.voters.len() == 2 {
                remaining.voters.retain(|voter| voter.name != node);
            }
        }
        PlannedChange::Detach { node, resource } => (failures.bad_disks, only) = ([node.to_owned()].into(), resource),
    }
    let predictor = Predictor::new(&changed, &remaining, now);
    let mut stopped = predictor.predict(&failures).volumes;
    stopped.retain(|name, outcome| !outcome.is_served && only.is_none_or(|only| only == name.as_str()));
    for (service, resource) in &predictor.volumes {
        if stopped.contains_key(resource) && effective::disabled(&predictor.configuration, service).is_some() {
            stopped.remove(resource);
        }
    }
    if !stopped.is_empty() {
        let before = Predictor::new(state, voting, now).predict(&SimulatedFailures::default());
        stopped.retain(|name, _| before.serves(name));
    }
    let reasons = by_reason(stopped.iter().map(|(name, outcome)| (name, &outcome.text)));
    reasons.into_iter().map(|(reason, names)| warning!(Cost, "WARNING: this stops {names}: {reason}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;
    use crate::report::forecast::forecast;
    use crate::sample::Sample;

    const NOW: Timestamp = Timestamp(0);

    fn three_copies(in_sync: &str) -> Sample {
        let mut sample = Sample::with_copies("a b c", 2, in_sync);
        sample.grant_to("a").unwrap();
        sample.result("data", "a", "promote", 0);
        sample
    }

    /// The nodes without which `data` stops.
    fn needed_nodes(sample: &mut Sample) -> String {
        let voting = sample.add_arbiter();
        let risks = loss_risks(&sample.state, &voting, NOW);
        risks.iter().filter(|risk| risk.volumes.contains_key("data")).map(|risk| risk.node.as_str()).collect()
    }

    #[test]
    fn simulate_and_quorum_explain_agree_on_each_obstacle_to_a_failover() {
        for (commands, fails_over) in [
            ("", true),
            ("property unset stonith-enabled", false),
            ("property unset stonith-enabled\nstonith create power fence_x", true),
            ("property unset stonith-enabled\nstonith create power fence_x pcmk_host_list=b", false),
            ("property unset stonith-enabled\nstonith create power fence_x --disabled", false),
            ("property set maintenance-mode=true", false),
            ("resource unmanage data-clone", false),
            ("node maintenance b", false),
            ("node standby b", false),
            ("constraint location add never data-clone b -INFINITY role=Promoted", false),
        ] {
            let mut sample = Sample::new(commands);
            assert_eq!(needed_nodes(&mut sample), if fails_over { "" } else { "a" }, "{commands}");
            let voting = sample.add_arbiter();
            let text = forecast(&sample.state, &voting, &SimulatedFailures::loss_of("a"), NOW);
            assert_eq!(text.contains("b takes over"), fails_over, "{commands}: {text}");
            let text = explain_losses(&voting, &loss_risks(&sample.state, &voting, NOW));
            assert_eq!(text.contains("* a: 2 votes are left"), fails_over, "{commands}: {text}");
        }
    }

    #[test]
    fn volume_at_its_minimum_needs_each_of_its_copies() {
        assert_eq!(needed_nodes(&mut three_copies("a b c")), "");
        assert_eq!(needed_nodes(&mut three_copies("a c")), "ac");
    }

    #[test]
    fn member_without_a_vote_can_take_over() {
        let mut sample = Sample::new("");
        let mut voting = sample.add_arbiter();
        voting.voters.retain(|voter| voter.kind == MemberKind::Arbiter);
        assert_eq!(loss_risks(&sample.state, &voting, NOW), []);
        sample.grant(Some("a"), &["a"]);
        let text = explain_losses(&voting, &loss_risks(&sample.state, &voting, NOW));
        assert!(text.contains("* a: the others keep quorum, but these would stop:\n      data: "), "{text}");
    }

    #[test]
    fn only_a_change_that_stops_a_served_volume_as_a_side_effect_warns() {
        for (mut sample, command, warns) in [
            (Sample::new(""), "node standby a", false),
            (Sample::new(""), "node standby --all", true),
            (Sample::new(""), "resource disable data-clone", false),
            (Sample::new(""), "property set maintenance-mode=true", false),
            (Sample::new("node standby b"), "resource ban data-clone a", true),
            (Sample::new("node standby --all"), "resource create web Dummy", false),
            (three_copies("a b c"), "node standby c", false),
            (three_copies("a c"), "node standby b", false),
            (three_copies("a c"), "node standby c", true),
        ] {
            let voting = sample.add_arbiter();
            let changed = commands::load(&effective::written(&sample.state), command).unwrap().configuration;
            let found = stop_warnings(&sample.state, &voting, PlannedChange::Configure(&changed), NOW);
            assert_eq!(found.len(), usize::from(warns), "{command}: {found:?}");
        }
    }

    #[test]
    fn shutdown_of_one_of_two_voters_stops_nothing() {
        let Sample { state, .. } = Sample::new("");
        let voters = ["a", "b"].map(|name| (name.to_owned(), (1, true))).into();
        let voting = VoterSet::of(&state, &voters, Default::default());
        for node in ["a", "b"] {
            assert_eq!(stop_warnings(&state, &voting, PlannedChange::Shutdown(node), NOW), [""; 0]);
        }
    }

    #[test]
    fn shutdown_and_detach_warn_only_at_the_minimum() {
        for change in [PlannedChange::Shutdown("c"), PlannedChange::Detach { node: "c", resource: Some("data") }] {
            for (mut sample, count) in [(three_copies("a b c"), 0), (three_copies("a c"), 1)] {
                let voting = sample.add_arbiter();
                assert_eq!(stop_warnings(&sample.state, &voting, change, NOW).len(), count, "{change:?}");
            }
        }
    }
}
