//! What a member shows while it has no quorum.
//!
//! Its copy of the replicated state is out of date: the other partition may have moved every service, and this node stops
//! its own services without a log entry. So it shows the results of its own operations, and marks the rest unknown.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use super::overview::{Overview, ServiceLine, format_seconds};
use super::status_text;
use super::status_text::StatusHeader;
use crate::configuration::{Configuration, tree};
use crate::scheduler::effective;
use crate::state::history;
use crate::state::history::Report;
use crate::status::plan::Plan;
use crate::status::{NodeState, code};

/// The role of a service whose state is not known.
pub const UNKNOWN: &str = "Unknown";

/// The state of each service on this node, by the latest operation that this daemon has run.
#[derive(Clone, Debug, Default)]
pub struct LocalResults(BTreeMap<String, &'static str>);

impl LocalResults {
    /// Records the result of an operation on this node.
    pub fn record(&mut self, report: &Report) {
        let Report::Operation { service, record, .. } = report else { return };
        let role = match (record.operation.as_str(), record.code) {
            ("notify", _) => return,
            _ if !record.is_answered => "FAILED",
            ("monitor", code::OK | code::DEGRADED) => "Started",
            ("monitor", code::PROMOTED | code::DEGRADED_PROMOTED) => "Promoted",
            ("monitor", code::NOT_RUNNING | code::NOT_INSTALLED) => "Stopped",
            ("monitor", _) => "FAILED",
            _ if history::is_failure(record) => "FAILED",
            ("start" | "migrate_from" | "demote", _) => "Started",
            ("promote", _) => "Promoted",
            ("stop" | "migrate_to", _) => "Stopped",
            _ => return,
        };
        self.0.insert(service.clone(), role);
    }
}

/// What a member without quorum knows.
#[derive(Clone, Debug)]
pub struct Isolation {
    node: String,
    local: LocalResults,
    age: Option<Duration>,
}

impl Isolation {
    /// `age` is the time since the member last had quorum; `None` if it has had none since its daemon started.
    #[must_use]
    pub const fn new(node: String, local: LocalResults, age: Option<Duration>) -> Self {
        Self { node, local, age }
    }

    /// How old the replicated state is, if that is known.
    #[must_use]
    pub const fn age(&self) -> Option<Duration> {
        self.age
    }

    /// Says that the state of the other nodes is unknown, and for how long it has been.
    #[must_use]
    pub fn notice(&self) -> String {
        match self.age {
            Some(age) => {
                format!("the state of other nodes is unknown: no quorum for {}", format_seconds(age.as_secs_f64()))
            }
            None => "the state of other nodes is unknown: no quorum since this daemon started".to_owned(),
        }
    }

    /// The role of a service on this node; `None` on an arbiter.
    fn local_role(&self, configuration: &Configuration, service: &str) -> Option<&'static str> {
        configuration.nodes.iter().find(|node| node.name == self.node)?;
        let root = tree::root(&configuration.services, service.split(':').next().unwrap_or(service));
        Some(match self.local.0.get(service).copied().unwrap_or(UNKNOWN) {
            "Started" if root.is_some_and(|root| root.meta.is_promotable == Some(true)) => "Unpromoted",
            role => role,
        })
    }

    /// Replaces everything in the overview that may have changed since quorum was lost.
    pub fn mask(&self, overview: &mut Overview, configuration: &Configuration) {
        overview.leader = None;
        for line in overview.nodes.iter_mut().filter(|line| line.name != self.node) {
            line.state = NodeState::Unknown;
        }
        for volume in &mut overview.volumes {
            (volume.granted_to, volume.current_on) = (None, Vec::new());
        }
        overview.failures.retain(|failure| failure.node == self.node);
        let line = |service: &str, role: &str, nodes, reason| ServiceLine {
            service: service.into(),
            role: role.into(),
            nodes,
            next_role: None,
            next_nodes: Vec::new(),
            reason,
        };
        let known = std::mem::take(&mut overview.services);
        for service in distinct(known.iter().map(|line| line.service.as_str())) {
            let here = self.local_role(configuration, service).filter(|role| ![UNKNOWN, "Stopped"].contains(role));
            overview.services.extend(here.map(|role| line(service, role, vec![self.node.clone()], None)));
            overview.services.push(line(service, UNKNOWN, Vec::new(), Some(self.notice())));
        }
    }

    /// The text of `status`. `arguments` select parts, as for [`status_text::render_sections`]; without any, everything is shown.
    #[must_use]
    pub fn render(
        &self,
        heading: &StatusHeader,
        configuration: &Configuration,
        plan: &Plan,
        arguments: &[String],
    ) -> String {
        let mut text = String::new();
        let everything = ["nodes", "resources"].map(str::to_owned);
        if arguments.is_empty() {
            let warnings = [vec![self.notice()], heading.warnings.clone()].concat();
            status_text::write_summary(
                &mut text,
                &StatusHeader { leader: None, warnings, ..heading.clone() },
                configuration,
                plan,
            );
        }
        for argument in if arguments.is_empty() { &everything[..] } else { arguments } {
            match argument.as_str() {
                "nodes" => self.nodes(&mut text, heading, plan),
                "resources" => {
                    text += "\nFull List of Resources:\n";
                    self.services(&mut text, configuration, plan, |_| true);
                }
                service => {
                    let parts = effective::primitives(configuration, service);
                    self.services(&mut text, configuration, plan, |name| parts.iter().any(|part| part == name));
                }
            }
        }
        let volumes = effective::volumes(configuration);
        if arguments.is_empty() && !volumes.is_empty() {
            text += "\nReplicated Volumes:\n";
            for resource in volumes.values() {
                let _ = writeln!(text, "  * {resource}: the grant and the in-sync set are unknown");
            }
        } else if !arguments.is_empty() && !text.is_empty() {
            let _ = writeln!(text, "  * WARNING: {}", self.notice());
        }
        text.trim_matches('\n').to_owned()
    }

    fn nodes(&self, text: &mut String, heading: &StatusHeader, plan: &Plan) {
        *text += "\nNode List:\n";
        if plan.nodes.iter().any(|(name, _)| *name == self.node) {
            let _ = writeln!(text, "  * Node {}: this node, without quorum", self.node);
        }
        let others: Vec<&str> = plan.nodes.iter().map(|it| it.0.as_str()).filter(|name| *name != self.node).collect();
        status_text::write_list(text, "  ", "UNKNOWN", &others);
        status_text::write_list(
            text,
            "  ",
            "Arbiters",
            &heading.arbiters.iter().map(String::as_str).collect::<Vec<_>>(),
        );
    }

    fn services(&self, text: &mut String, configuration: &Configuration, plan: &Plan, matches: impl Fn(&str) -> bool) {
        for service in distinct(plan.placements.iter().map(|placement| placement.service.as_str())) {
            if !matches(service.split(':').next().unwrap_or(service)) {
                continue;
            }
            let _ = match self.local_role(configuration, service) {
                Some(role) => writeln!(text, "  * {service}:\t {role} on this node, unknown on other nodes"),
                None => writeln!(text, "  * {service}:\t {UNKNOWN}"),
            };
        }
    }
}

/// Each name once, in the order of its first occurrence.
fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut seen = std::collections::BTreeSet::new();
    names.filter(|name| seen.insert(*name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Sample;

    /// The log says that `a` serves `data` and runs `web`; `a` has since demoted and stopped them.
    fn cut_off(member: &str) -> (Sample, Isolation) {
        let mut sample = Sample::new("resource create web systemd:web");
        sample.result("web", "a", "start", 0);
        let mut unlogged = sample.clone();
        let mut local = LocalResults::default();
        for (service, operation) in [("data", "promote"), ("web", "stop"), ("data", "demote")] {
            local.record(&unlogged.result(service, "a", operation, 0));
        }
        (sample, Isolation::new(member.into(), local, Some(Duration::from_secs(42))))
    }

    #[test]
    fn status_without_quorum_shows_local_results_and_nothing_stale() {
        let (sample, isolation) = cut_off("a");
        let heading = StatusHeader { cluster: "lab".into(), leader: Some("a".into()), ..StatusHeader::default() };
        let expected = "\
Cluster Summary:
  * Cluster name: lab
  * Current DC: NONE - partition WITHOUT quorum
  * 2 nodes configured
  * 3 resource instances configured
  * WARNING: the state of other nodes is unknown: no quorum for 42 s

Node List:
  * Node a: this node, without quorum
  * UNKNOWN: [ b ]

Full List of Resources:
  * data:\t Unpromoted on this node, unknown on other nodes
  * web:\t Stopped on this node, unknown on other nodes

Replicated Volumes:
  * data: the grant and the in-sync set are unknown";
        let render = |arguments: &[String]| {
            isolation.render(&heading, &effective::configuration(&sample.state), &sample.plan(), arguments)
        };
        assert_eq!(render(&[]), expected);
        assert!(render(&["data-clone".into()]).starts_with("  * data:\t Unpromoted on this node"));
        assert_eq!(render(&["nothing".into()]), "");
    }

    #[test]
    fn overview_without_quorum_places_services_only_on_this_node() {
        for (member, expected) in [("a", vec![("data", "Unpromoted")]), ("arbiter", vec![])] {
            let (sample, isolation) = cut_off(member);
            let mut overview = sample.overview();
            isolation.mask(&mut overview, &effective::configuration(&sample.state));
            let (placed, unknown): (Vec<_>, Vec<_>) = overview.services.iter().partition(|it| !it.nodes.is_empty());
            assert_eq!(placed.iter().map(|it| (it.service.as_str(), it.role.as_str())).collect::<Vec<_>>(), expected);
            assert_eq!(unknown.iter().map(|it| it.role.as_str()).collect::<Vec<_>>(), [UNKNOWN; 2]);
            assert_eq!((overview.nodes[1].state.name(), &overview.volumes[0].granted_to), ("unknown", &None));
        }
    }
}
