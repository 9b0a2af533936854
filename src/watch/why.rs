//! The answer to `why`: the findings that concern one name, each cause first, as text, as JSON and for the API.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use shimai_api::build;
use shimai_api::view::WhyView;
use shimai_cluster::report::PlacementReport;
use shimai_cluster::report::health::causes_first;
use shimai_model::finding::{Code, Finding, why_on};
use shimai_model::shell;

use super::activity::problem;

/// Everything that was collected for one `why`.
#[derive(Debug, Default)]
pub struct Why {
    /// The volume, service or pool. `None` asks about everything.
    pub name: Option<String>,
    /// The services that run with it, if it is a volume that the cluster manages.
    pub dependents: Option<Vec<String>>,
    /// The findings about the name and its pools: those of the catalog, and those of this node's replicas.
    pub details: Vec<Finding>,
    /// The health of the whole cluster.
    pub health: Vec<Finding>,
    /// The names for which the text says that all is well, unless they have a finding.
    pub checked: Vec<String>,
    pub placement: Option<PlacementReport>,
}

impl Why {
    /// Adds what `node` has found in its own replica. That replaces the summaries which only advise to ask that node.
    pub fn add_replica(&mut self, resource: &str, node: &str, found: Vec<Finding>) {
        let this_query = why_on(resource, node).to_string();
        self.health.retain(|it| found.is_empty() || it.advice.to_string() != this_query);
        for finding in found {
            // A replica does not say which peer a finding is about. One that has the remedy of an absent node ends with that.
            let absent = self.health.iter().filter(|it| matches!(it.code, Code::NodeUnreachable | Code::NodeStandby));
            let nodes = Vec::from_iter(absent.filter(|it| it.remedy() == finding.remedy()).map(|it| &it.subject));
            self.details.push(finding.on_nodes(nodes));
        }
        self.checked.push(resource.to_owned());
    }

    /// The findings that concern the name, and their causes.
    fn findings(&self) -> Vec<Finding> {
        let mut seen = BTreeSet::new();
        let distinct = self.details.iter().chain(&self.health).filter(|it| seen.insert((&it.subject, &it.fact)));
        let mut all: Vec<Finding> = distinct.cloned().collect();
        let Some(name) = &self.name else { return causes_first(&all) };
        // A member without quorum knows nothing about the volumes, so no finding links them to the missing members.
        let mut is_isolated = false;
        for fault in all.iter_mut().filter(|it| matches!(it.code, Code::NoQuorum | Code::ManagerStopped)) {
            if self.dependents.is_some() {
                (fault.subject, is_isolated) = (name.clone(), true);
            }
        }
        let related = self.details.iter().map(|it| &it.subject).chain(self.dependents.iter().flatten());
        let subjects: Vec<&String> = related.chain([name]).collect();
        let concerns_all = |code| code == Code::SchedulerFailed || is_isolated && code == Code::NodeUnreachable;
        let is_selected = |it: &Finding| subjects.contains(&&it.subject) || concerns_all(it.code);
        let mut found = Vec::new();
        for group in causes_first(&all).chunk_by(|_, next| next.follows.is_some()) {
            if group.iter().any(is_selected) {
                found.extend(group.iter().filter(|it| it.follows.is_none() || is_selected(it)).cloned());
            }
        }
        found
    }

    /// The finding's next command, unless that is this query again, or the same one on an unreachable node.
    fn next(&self, finding: &Finding) -> Option<String> {
        let this_query = self.name.as_ref().map(|name| shell::command(&["why", name]));
        let lost = finding.follows.as_ref().filter(|cause| cause.code == Code::NodeUnreachable);
        let on_lost = lost.map(|node| why_on(&finding.subject, &node.subject).to_string());
        finding.remedy().filter(|command| ![this_query.as_ref(), on_lost.as_ref()].contains(&Some(command)))
    }

    /// The text, in paragraphs. Consequences are indented below their cause, and do not repeat its command.
    pub fn text(&self) -> Vec<String> {
        let findings = self.findings();
        let mut paragraphs = Vec::new();
        let mut advised = None;
        for finding @ Finding { subject, fact, rule, follows, .. } in &findings {
            let next = self.next(finding).filter(|command| follows.is_none() || advised.as_ref() != Some(command));
            let mut lines = vec![format!("{subject}: {fact}"), format!("    rule: {rule}")];
            lines.extend(next.iter().map(|command| format!("    next: {command}")));
            if follows.is_some() {
                paragraphs.push(format!("    - {}", lines.join("\n    ")));
            } else {
                paragraphs.push(lines.join("\n"));
                advised = next;
            }
        }
        paragraphs.extend(self.placement.iter().map(|it| it.text.clone()));
        let is_well = |name: &&String| findings.iter().all(|it| self.name.is_none() && it.subject != **name);
        paragraphs.extend(self.checked.iter().filter(is_well).map(|name| format!("{name}: all is well")));
        paragraphs
    }

    pub fn json(&self) -> Value {
        let problem = |it: &Finding| {
            json!({
                "code": it.code, "severity": it.severity, "subject": it.subject, "fact": it.fact, "rule": it.rule,
                "next": self.next(it), "follows": it.follows,
            })
        };
        let problems: Value = self.findings().iter().map(problem).collect();
        json!({ "placement": self.placement.as_ref().map(|it| &it.json), "problems": problems })
    }

    pub fn view(self) -> WhyView {
        let problems = self.findings().into_iter().map(problem).collect();
        build!(WhyView { problems, placement: self.placement.map(|it| it.text) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn why(health: Vec<Finding>) -> Why {
        Why { name: Some("data".into()), dependents: Some(vec!["mount".into()]), health, ..Why::default() }
    }

    fn codes(why: Why) -> Vec<String> {
        why.view().problems.into_iter().map(|it| it.code).collect()
    }

    fn lost(node: &str) -> Finding {
        Code::NodeUnreachable.finding(node, "lost", "r", format!("start {node}"))
    }

    #[test]
    fn lost_node_comes_first_with_only_its_consequences_for_this_volume() {
        let link = |volume, node| Code::LinkDown.finding(volume, "no link", "r", why_on(volume, node)).on_node(node);
        let mut why = why(vec![link("data", "c"), link("logs", "c"), link("web", "d"), lost("d"), lost("c")]);
        why.details.push(Code::OldDisk.finding("data", "old disks", "r", "list").on_nodes(["a", "c"]));
        why.add_replica("data", "a", vec![Code::Replica.finding("data", "no reply", "r", "start c")]);
        let expected = "\
c: lost
    rule: r
    next: start c
    - data: no reply
        rule: r
    - data: no link
        rule: r
    - data: old disks
        rule: r
        next: list";
        assert_eq!(why.text().join("\n"), expected);
        assert_eq!(why.json()["problems"][2]["follows"], json!({ "code": "node-unreachable", "subject": "c" }));
    }

    #[test]
    fn problem_of_the_replica_hides_only_its_own_summary() {
        let mut why = why(vec![
            Code::NoDisk.finding("data", "no disk on a", "", why_on("data", "a")),
            Code::BadBlocks.finding("data", "bad on b", "", why_on("data", "b")),
            Code::Snapshot.finding("data", "lost", "", "shimai why data"),
            Code::ServiceFailed.finding("mount", "failed", "", ""),
        ]);
        why.add_replica("data", "a", vec![Code::Replica.finding("data", "no disk here", "", "attach")]);
        assert_eq!(why.json()["problems"][3]["next"], Value::Null);
        assert_eq!(codes(why), ["service-failed", "replica", "bad-blocks", "snapshot"]);
    }

    #[test]
    fn failed_scheduler_concerns_every_volume() {
        assert_eq!(codes(why(vec![Code::SchedulerFailed.finding("cluster", "failed", "", "")])), ["scheduler-failed"]);
    }

    #[test]
    fn node_without_a_copy_matters_only_if_the_quorum_is_lost() {
        let mut why = why(vec![lost("c")]);
        why.add_replica("data", "a", Vec::new());
        assert_eq!(why.text(), ["data: all is well"]);
        why.health.insert(0, Code::NoQuorum.finding("a", "no quorum", "", ""));
        assert_eq!(codes(why), ["no-quorum", "node-unreachable"]);
    }
}
