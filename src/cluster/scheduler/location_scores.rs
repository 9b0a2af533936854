//! Computes each part's location scores before colocation: location constraints, stickiness and failures.

use std::time::Duration;

use super::Scheduler;
use super::node_info::NodeIndex;
use super::part::PartIndex;
use crate::configuration::score::Score;
use crate::configuration::{Discovery, Location, LocationRule, OnFail, Operation, ScoreSource};
use crate::status::Timestamp;
use crate::status::plan::{Reason, Task};

/// The score that a location constraint gives a service on one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocationScore<'a> {
    id: &'a str,
    pub(super) service: &'a str,
    pub(super) node: NodeIndex,
    pub(super) score: Score,
    pub(super) is_for_promoted: bool,
    discovery: Discovery,
}

impl<'a> Scheduler<'a> {
    /// Computes the initial node scores of all parts.
    pub(super) fn compute_location_scores(&mut self) {
        let applies = |it: &LocationScore<'_>| it.score.may_run() || !self.is_kept_on(it.service, it.node);
        let (for_promotion, for_placement): (Vec<_>, Vec<_>) =
            self.all_location_scores().into_iter().filter(applies).partition(|it| it.is_for_promoted);
        self.location_scores = for_promotion;
        for LocationScore { service, node, score, discovery, .. } in for_placement {
            if let Some(part) = self.find_part(service) {
                self.apply_location_score(part, node, score, discovery);
            }
        }
        // An exclusive rule bans all other nodes, even if it matches none.
        let rules = self.configuration.location_rules.iter().filter(|rule| rule.discovery == Discovery::Exclusive);
        for part in rules.filter_map(|rule| self.find_part(&rule.service)).collect::<Vec<_>>() {
            self[part].is_exclusive = true;
        }
        for part in self.primitives() {
            self.apply_stickiness(part);
        }
        for part in self.primitives() {
            for node in self.nodes() {
                self.apply_migration_threshold(part, node);
            }
        }
        for part in self.all_parts() {
            if self[part].is_orphan {
                self.ban(part);
            }
            if self[part].is_removed() {
                self[part].stop_reason = Some(Reason::Leftover);
            }
            self.restrict_to_exclusive(part);
        }
    }

    /// The scores of all location constraints, including the rules that hold now.
    fn all_location_scores(&self) -> Vec<LocationScore<'a>> {
        let configuration = self.configuration;
        let mut location_scores = Vec::new();
        for Location { id, service, node, score, is_for_promoted, .. } in &configuration.locations {
            let node = self.nodes().find(|index| self[*index].name == *node);
            let score = *score;
            let is_for_promoted = *is_for_promoted;
            let discovery = Discovery::Always;
            location_scores.extend(node.map(|node| LocationScore {
                id,
                service,
                node,
                score,
                is_for_promoted,
                discovery,
            }));
        }
        for LocationRule { id, service, rule, worth: rule_score, is_for_promoted, discovery, .. } in
            &configuration.location_rules
        {
            for node in self.nodes().filter(|node| rule.holds(&self[*node].attributes, self.now)) {
                let score = match rule_score {
                    ScoreSource::Score(score) => *score,
                    // A node without the attribute is banned.
                    ScoreSource::Attribute(name) => match self[node].attributes.get(name) {
                        Some(text) => Score::parse_lenient(text),
                        None => Score::NEVER,
                    },
                };
                let is_for_promoted = *is_for_promoted;
                let discovery = *discovery;
                location_scores.push(LocationScore { id, service, node, score, is_for_promoted, discovery });
            }
        }
        location_scores
    }

    /// The id of a location constraint or rule that bans `service`, or its promotion, from `node`.
    pub(crate) fn promotion_ban(&self, service: &str, node: &str) -> Option<&'a str> {
        let names = [service, self[self.root(self.find_part(service)?)].name()];
        let mut bans = self.all_location_scores().into_iter().filter(|it| it.score == Score::NEVER);
        bans.find(|ban| self[ban.node].name == node && names.contains(&ban.service)).map(|ban| ban.id)
    }

    /// The ids of the location constraints and rules that keep `service` from running on `node` in any role.
    pub(crate) fn placement_bans(&self, service: &str, node: &str) -> Vec<&'a str> {
        let Some(part) = self.find_part(service) else { return Vec::new() };
        let names = [service, self[self.root(part)].name()];
        let bans = self.all_location_scores().into_iter().filter(|it| it.score == Score::NEVER && !it.is_for_promoted);
        bans.filter(|ban| self[ban.node].name == node && names.contains(&ban.service)).map(|ban| ban.id).collect()
    }

    /// Bans a service with exclusive discovery from all other nodes. A member still follows its group.
    fn restrict_to_exclusive(&mut self, part: PartIndex) {
        if !self[self.root(part)].is_exclusive {
            return;
        }
        for node in self.nodes() {
            if self[part].discovery.get(&node) != Some(&Discovery::Exclusive) {
                self.add_score(part, node, Score::NEVER);
            }
        }
    }

    /// Whether the part or an ancestor has `resource-discovery=exclusive`.
    pub(super) fn is_exclusive(&self, part: PartIndex) -> bool {
        self[part].is_exclusive || self[part].parent.is_some_and(|parent| self.is_exclusive(parent))
    }

    /// Applies a location score to a part and its children. In a colocated group only the first member gets it, so that
    /// it counts once.
    fn apply_location_score(&mut self, part: PartIndex, node: NodeIndex, score: Score, discovery: Discovery) {
        self.add_score(part, node, score);
        let mode = self[part].discovery.entry(node).or_default();
        *mode = (*mode).max(discovery);
        let children = self[part].children.clone();
        for (position, child) in children.into_iter().enumerate() {
            let is_scored_by_colocation = self[part].is_colocated_group() && position > 0;
            self.apply_location_score(
                child,
                node,
                if is_scored_by_colocation { Score::ZERO } else { score },
                discovery,
            );
        }
    }

    /// Adds a score to a part and everything in it.
    pub(super) fn add_score_recursively(&mut self, part: PartIndex, node: NodeIndex, score: Score) {
        self.add_score(part, node, score);
        for child in self[part].children.clone() {
            self.add_score_recursively(child, node, score);
        }
    }

    /// Bans a part and its children from all nodes.
    pub(super) fn ban(&mut self, part: PartIndex) {
        for node in self.nodes() {
            self.add_score_recursively(part, node, Score::NEVER);
        }
    }

    pub(super) fn add_score(&mut self, part: PartIndex, node: NodeIndex, score: Score) {
        let entry = self[part].scores.entry(node).or_default();
        *entry = *entry + score;
    }

    /// Adds `resource-stickiness` to the current node of a service that is active on exactly one node.
    fn apply_stickiness(&mut self, part: PartIndex) {
        let stickiness = self[part].meta.stickiness.unwrap_or_default();
        if !self[part].is_managed || stickiness <= Score::ZERO {
            return;
        }
        if let [node] = self[part].running_on[..]
            && self[part].scores.contains_key(&node)
        {
            self.add_score_recursively(part, node, stickiness);
        }
    }

    /// Bans a service from a node where it has reached `migration-threshold`. For an anonymous clone, bans the whole
    /// clone.
    fn apply_migration_threshold(&mut self, part: PartIndex, node: NodeIndex) {
        if self[part].is_failure_ignored || self.steps.has(part, Task::Forgive, node) {
            return;
        }
        if !self.has_reached_threshold(part, node) {
            return;
        }
        let banned = self.part_to_ban(part);
        self.add_score_recursively(banned, node, Score::NEVER);
        self[part].stop_reason.get_or_insert(Reason::FailedTooOften);
    }

    /// Whether the fail count of a service on a node has reached its `migration-threshold`.
    pub(super) fn has_reached_threshold(&self, part: PartIndex, node: NodeIndex) -> bool {
        let threshold = self[part].meta.migration_threshold.unwrap_or(Score::ALWAYS);
        threshold > Score::ZERO && self.fail_count(part, node) >= threshold
    }

    /// The fail count of a service on a node, or zero if it has expired.
    pub(super) fn fail_count(&self, part: PartIndex, node: NodeIndex) -> Score {
        match self.failure_expiry(part, node) {
            Some(end) if self.now > end => Score::ZERO,
            _ => self.total_fail_count(part, node).0,
        }
    }

    /// The last moment before a service's failures on a node expire. Failures with `on-fail=block` never expire.
    pub(super) fn failure_expiry(&self, part: PartIndex, node: NodeIndex) -> Option<Timestamp> {
        let timeout = self[part].meta.failure_timeout.filter(|timeout| *timeout > Duration::ZERO)?;
        let status = self.status.nodes.get(&self[node].name)?;
        let blocks = |operation: &&Operation| operation.on_fail == Some(OnFail::Block);
        let has_failed = |operation: &Operation| {
            status.failures.iter().any(|failure| {
                failure.service == self[part].name()
                    && failure.operation == operation.name
                    && failure.interval == operation.interval
            })
        };
        if self[part].operations().iter().filter(blocks).any(has_failed) {
            return None;
        }
        let (_, last) = self.total_fail_count(part, node);
        last.map(|last| Timestamp(last.0.saturating_add(timeout.as_secs())))
    }

    /// The fail count of a service on a node, ignoring expiry, and the time of its last failure.
    pub(super) fn total_fail_count(&self, part: PartIndex, node: NodeIndex) -> (Score, Option<Timestamp>) {
        let failures = self.status.nodes.get(&self[node].name).map_or(&[][..], |status| &status.failures);
        let own = failures.iter().filter(|failure| failure.service == self[part].name());
        let total = own.clone().map(|failure| failure.count).fold(Score::ZERO, |sum, count| sum + count);
        (total, own.filter_map(|failure| failure.last).max())
    }

    /// The next time at which a failure expires or a date rule changes its result.
    pub(super) fn next_change(&self) -> Option<Timestamp> {
        let mut moments: Vec<Timestamp> = Vec::new();
        for part in self.primitives() {
            let ends = self.nodes().filter_map(|node| self.failure_expiry(part, node));
            moments.extend(ends.filter(|end| *end >= self.now).map(|end| Timestamp(end.0.saturating_add(1))));
        }
        let all = self.configuration;
        let rules = all.location_rules.iter().map(|rule| &rule.rule);
        let rules = rules.chain(all.meta_rules.iter().map(|rule| &rule.rule));
        let rules = rules.chain(all.parameter_rules.iter().map(|rule| &rule.rule));
        moments.extend(rules.filter_map(|rule| rule.next_change(self.now)));
        moments.into_iter().min()
    }
}
