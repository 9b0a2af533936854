//! Explains the placement of a service: its score on each node, the reasons, and its colocations.
//!
//! The scores are the scheduler's own. The reasons list the rules that affect that node. A preference that came from
//! another service is included in the score, and its colocation is listed below the nodes.

use std::fmt::Write;

use super::node_info::NodeIndex;
use super::part::{PartIndex, PartKind, Scores};
use super::plan_builder::describe_node;
use super::{Scheduler, effective};
use crate::configuration::score::Score;
use crate::configuration::{LocationRule, ScoreSource};
use crate::status::NodeState;

/// The maximum number of node and colocation lines in an explanation, to keep it readable.
const LINES_MAX: usize = 16;

/// Why a service is placed where it is.
pub(crate) struct Explanation {
    pub(crate) nodes: Vec<NodeExplanation>,
    /// One indented line for each colocation.
    pub(crate) colocations: Vec<String>,
}

/// The score of a service on one node, and its reasons.
pub(crate) struct NodeExplanation {
    pub(crate) name: String,
    /// `None` if no constraint allows the service there.
    pub(crate) score: Option<Score>,
    pub(crate) reasons: Vec<String>,
}

impl Explanation {
    /// The lines that `why` prints.
    pub(crate) fn text(self) -> String {
        let mut lines = Vec::new();
        for NodeExplanation { name, score, reasons } in self.nodes {
            let score = score.map_or("no constraint allows it on this node".to_owned(), describe_score);
            let mut line = format!("  {name}: {score}");
            if !reasons.is_empty() {
                let _ = write!(line, ": {}", reasons.join("; "));
            }
            lines.push(line);
        }
        lines.extend(self.colocations);
        let left = lines.len().saturating_sub(LINES_MAX);
        lines.truncate(LINES_MAX);
        lines.extend((left > 0).then(|| format!("  and {left} more")));
        lines.join("\n")
    }
}

impl Scheduler<'_> {
    /// Explains where `service` is placed and why. Returns `None` if there is no such service.
    pub(crate) fn explain_placement(mut self, service: &str) -> Option<Explanation> {
        let part = self.find_part(service)?;
        self.replay_histories();
        self.select_fence_targets();
        self.keep_busy_resources();
        self.compute_location_scores();
        let leaf = self.leaves(part).first().copied().unwrap_or(part);
        let initial_scores = self[leaf].scores.clone();
        for root in self.roots_by_priority() {
            self.assign(root, None);
        }
        // Placing one instance bans nodes for the others, so for a clone show the scores from before placement.
        let is_cloned = self.instance(leaf).is_some();
        let scores = if is_cloned { initial_scores } else { self[leaf].scores.clone() };
        let nodes = self.nodes().map(|node| self.explain_node(part, leaf, node, &scores)).collect();
        Some(Explanation { nodes, colocations: self.explain_colocations(part) })
    }

    fn explain_node(&self, part: PartIndex, leaf: PartIndex, node: NodeIndex, scores: &Scores) -> NodeExplanation {
        let (name, state) = describe_node(&self[node]);
        // The scores of a clone are from before unavailable nodes are ruled out.
        let is_excluded = !self[node].is_available() && !self[node].is_in_maintenance;
        let score = if is_excluded { Some(&Score::NEVER) } else { scores.get(&node) };
        let mut reasons = Vec::new();
        if state != NodeState::Online {
            reasons.push(format!("the node is {state}"));
        }
        let constraint_names = self.constraint_names(part);
        let locations = self.configuration.locations.iter().filter(|it| it.node == name);
        for location in locations.filter(|it| constraint_names.contains(&it.service.as_str())) {
            reasons.push(describe_constraint(&location.id, location.score, location.is_for_promoted));
        }
        let rules =
            self.configuration.location_rules.iter().filter(|it| constraint_names.contains(&it.service.as_str()));
        reasons.extend(rules.filter_map(|rule| self.explain_rule(rule, node)));
        let same_name: Vec<PartIndex> =
            self.all_parts().filter(|other| self[*other].name() == self[leaf].name()).collect();
        if same_name.iter().any(|other| self[*other].running_on.contains(&node)) {
            let stickiness = self[leaf].meta.stickiness.unwrap_or_default();
            if score == Some(&Score::NEVER) {
                // Stickiness does not count then, and must not look like the reason.
                let cause = self[leaf].stop_reason.as_ref().filter(|_| reasons.is_empty());
                reasons.extend(cause.map(ToString::to_string));
                reasons.push("it has not stopped there yet".to_owned());
            } else {
                reasons.push(format!("it is running there (resource-stickiness {stickiness})"));
            }
        }
        if self.can_be_promoted(leaf) && self[node].is_available() {
            reasons.push(self.explain_promotion(leaf, node));
        }
        let history = self.status.nodes.get(&name).and_then(|status| status.history.get(self[leaf].name()));
        if let Some(probe) = history.into_iter().flatten().find(|record| self.is_unavailable(leaf, record)) {
            let result = crate::agents::result::describe_code(probe.code);
            let service = self[leaf].name();
            reasons.push(format!("its probe returned '{result}' (to probe again: shimai resource cleanup {service})"));
        }
        let failures = self.fail_count(leaf, node);
        if failures > Score::ZERO {
            let threshold = self[leaf].meta.migration_threshold.unwrap_or(Score::ALWAYS);
            reasons.push(match failures {
                Score::ALWAYS => "it has failed to start or stop there".to_owned(),
                _ if failures >= threshold => {
                    format!("it has failed there {failures} times, which reaches migration-threshold")
                }
                _ => format!("it has failed there {failures} times, and may still run there"),
            });
        }
        let cause = self.status.nodes.get(&name).and_then(|known| known.reasons.get(self[leaf].name()));
        reasons.extend(cause.filter(|cause| failures > Score::ZERO && !cause.is_empty()).cloned());
        NodeExplanation { name, score: score.copied(), reasons }
    }

    /// What a location rule does on a node; `None` if its condition does not hold there.
    fn explain_rule(&self, rule: &LocationRule, node: NodeIndex) -> Option<String> {
        let attributes = &self[node].attributes;
        if !rule.rule.holds(attributes, self.now) {
            return None;
        }
        let name =
            format!("rule {} ({})", rule.id, crate::configuration::rule_text::to_arguments(&rule.rule).join(" "));
        let score = match &rule.worth {
            ScoreSource::Score(score) => *score,
            ScoreSource::Attribute(attribute) => match attributes.get(attribute) {
                Some(text) => text.parse().unwrap_or_default(),
                None => return Some(format!("{name} bans it, because the node has no attribute {attribute}")),
            },
        };
        Some(describe_constraint(&name, score, rule.is_for_promoted))
    }

    fn explain_promotion(&self, leaf: PartIndex, node: NodeIndex) -> String {
        let service = self[leaf].name();
        let attributes = &self[node].attributes;
        let score = attributes.get(&format!("master-{service}")).and_then(|score| score.parse::<Score>().ok());
        let volume = effective::granted_volumes(self.configuration).remove(service);
        let note = attributes.get(&effective::copies::note_attribute(service)).map(String::as_str);
        let stop_reason = match (score, volume) {
            (Some(score), Some(_)) if score.may_run() => return note.unwrap_or("its copy is up to date").to_owned(),
            (Some(score), None) if score.may_run() => {
                return format!("its agent allows promotion there (score {score})");
            }
            (None, Some(_)) => "no copy is known to be up to date",
            (None, None) => "its agent has set no promotion score",
            (_, Some(volume)) if attributes.contains_key(&effective::diskless_attribute(&volume)) => {
                match attributes[&effective::diskless_attribute(&volume)].as_str() {
                    effective::LOST_CACHE => "its disk was detached, and may lack writes that the other copy has",
                    effective::REVERTED_DISK => {
                        "its disk is an older image of itself and lacks acknowledged writes; start the node of the other copy, or accept the loss with `shimai primary --force`"
                    }
                    effective::UNKNOWN_DISK => {
                        "its disk was replaced or has lost its record, and may lack acknowledged writes; start the node of the other copy, or accept that with `shimai primary --force`"
                    }
                    _ => "the node has no usable disk",
                }
            }
            (_, Some(_)) if attributes.contains_key(effective::VETO_ATTRIBUTE) => {
                "quorum-ping or quorum-exec fails on the node"
            }
            (_, Some(_)) => "its copy is not up to date",
            (_, None) => "its agent has set a negative promotion score",
        };
        let stop_reason = note.unwrap_or(stop_reason);
        format!("it cannot be promoted there: {stop_reason}")
    }

    /// The names under which a constraint can affect a part: its own, its ancestors', and those along its chain of
    /// first children.
    fn constraint_names(&self, part: PartIndex) -> Vec<&str> {
        let mut names = vec![self[part].name()];
        let mut outer = self[part].parent;
        while let Some(index) = outer {
            names.push(self[index].name());
            outer = self[index].parent;
        }
        let mut inner = part;
        while let Some(child) =
            self[inner].children.first().copied().filter(|_| self[inner].kind != PartKind::Primitive)
        {
            names.push(self[child].name());
            inner = child;
        }
        names
    }

    fn explain_colocations(&self, part: PartIndex) -> Vec<String> {
        let constraint_names = self.constraint_names(part);
        let mut lines = Vec::new();
        for colocation in &self.configuration.colocations {
            if !constraint_names.contains(&colocation.dependent.as_str()) {
                continue;
            }
            let role = colocation.primary_role.map(|role| format!(" {role}")).unwrap_or_default();
            let one = &colocation.dependent;
            let other = &colocation.primary;
            let rule = match colocation.score {
                Score::ALWAYS => format!("{one} must run on the same node as {other}{role}"),
                Score::NEVER => format!("{one} must not run on the same node as {other}{role}"),
                score if score < Score::ZERO => format!("{one} prefers not to run on the same node as {other}{role}"),
                _ => format!("{one} prefers to run on the same node as {other}{role}"),
            };
            lines.push(match colocation.score {
                Score::ALWAYS | Score::NEVER => format!("  {rule} ({})", colocation.id),
                score => format!("  {rule} ({}: {score})", colocation.id),
            });
        }
        lines
    }
}

/// What the constraint called `name` does with its score.
fn describe_constraint(name: &str, score: Score, is_for_promoted: bool) -> String {
    match (score, is_for_promoted) {
        (Score::NEVER, false) => format!("{name} bans it"),
        (Score::NEVER, true) => format!("{name} bans its promotion"),
        (_, false) => format!("{name} says {}", describe_score(score)),
        (_, true) => format!("{name} says {} for being promoted", describe_score(score)),
    }
}

fn describe_score(score: Score) -> String {
    match score {
        Score::NEVER => "never".to_owned(),
        Score::ALWAYS => "always".to_owned(),
        score => score.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::commands;
    use crate::configuration::Configuration;
    use crate::report::placement::why;
    use crate::status::{JoinState, NodeStatus, OperationRecord, Status, Timestamp, code};

    fn node(runs: Option<&str>) -> NodeStatus {
        let started = OperationRecord {
            call: 1,
            operation: "start".into(),
            interval: Duration::ZERO,
            is_answered: true,
            code: code::OK,
            expected: code::OK,
            at: None,
            told: None,
            peer: None,
        };
        NodeStatus {
            is_member: true,
            has_manager: true,
            join: JoinState::Member,
            is_expected: true,
            history: runs.map(|service| (service.to_owned(), vec![started])).into_iter().collect(),
            ..NodeStatus::default()
        }
    }

    /// The output of `why` for `web`, which prefers `a`, where its probe returned "not installed".
    fn why_after_failed_probe(agent: &str) -> String {
        let text = format!(
            "node add a\nnode add b\nproperty set stonith-enabled=false\nresource create web {agent}\n\
             constraint location web prefers a=50\n"
        );
        let configuration =
            commands::load(&Configuration::default(), &text).expect("the configuration parses").configuration;
        let mut probed = node(Some("web"));
        for record in probed.history.values_mut().flatten() {
            (record.operation, record.code, record.expected) =
                ("monitor".into(), code::NOT_INSTALLED, code::NOT_RUNNING);
        }
        let nodes = [("a".to_owned(), probed), ("b".to_owned(), node(None))].into();
        why(
            (&configuration, &configuration),
            &Status { has_quorum: true, had_quorum: true, nodes },
            Timestamp(0),
            "web",
        )
        .expect("the service exists")
    }

    #[test]
    fn failed_probe_is_named_with_the_cleanup_command() {
        let text = why_after_failed_probe("ocf:heartbeat:nginx");
        assert!(text.starts_with("web: Stopped -> Started on b"), "{text}");
        assert!(text.contains("probe returned 'not installed'") && text.contains("resource cleanup web"), "{text}");
    }

    #[test]
    fn failed_probe_of_a_built_in_agent_does_not_ban_the_node() {
        let text = why_after_failed_probe("vip ip=192.0.2.1/24");
        assert!(text.starts_with("web: Stopped -> Started on a"), "{text}");
    }

    #[test]
    fn why_lists_node_scores_reasons_and_colocations() {
        let text = "node add a\nnode add b\nproperty set stonith-enabled=false\nresource create db systemd:db\n\
                    resource create web systemd:nginx\nconstraint location web prefers a=50\n\
                    constraint colocation add web with db\nnode standby b\n";
        let configuration =
            commands::load(&Configuration::default(), text).expect("the configuration parses").configuration;
        let nodes = [("a".to_owned(), node(Some("web"))), ("b".to_owned(), node(None))].into();
        let status = Status { has_quorum: true, had_quorum: true, nodes };
        let explanation =
            why((&configuration, &configuration), &status, Timestamp(0), "web").expect("the service exists");
        for line in [
            "web: Started on a",
            "  a: 50: location-web-a-50 says 50; it is running there (resource-stickiness 0)",
            "  b: never: the node is standby",
            "  web must run on the same node as db (colocation-web-db-INFINITY)",
        ] {
            assert!(explanation.lines().any(|found| found == line), "{line:?} is missing in\n{explanation}");
        }
        assert_eq!(why((&configuration, &configuration), &status, Timestamp(0), "nothing"), None);

        let disabled = commands::load(&configuration, "resource disable web").unwrap().configuration;
        let explanation = why((&disabled, &disabled), &status, Timestamp(0), "web").expect("the service exists");
        assert!(
            explanation.contains("  a: never: location-web-a-50 says 50; it has not stopped there yet"),
            "{explanation}"
        );
    }
}
