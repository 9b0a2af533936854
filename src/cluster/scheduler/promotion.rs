//! Chooses the instances of a promotable clone to promote.
//!
//! The agent sets a promotion score in a node attribute. Without that score or a constraint on the Promoted role, no
//! instance is promoted.

mod ranking;

use std::collections::BTreeMap;

use super::Scheduler;
use super::colocation::{ColocationEdge, MergeOptions};
use super::effective::{NEVER_PROMOTED, PROMOTED_LAST, promotion_limit_attribute};
use super::node_info::NodeIndex;
use super::part::{PartIndex, PartKind};
use super::pins::{PINNED, PROMOTED_FIRST};
use crate::configuration::score::Score;
use crate::configuration::{NoQuorum, Role};
use ranking::Candidate;

impl Scheduler<'_> {
    /// Adds positive promotion scores to the location scores of each instance.
    pub(super) fn add_promotion_scores(&mut self, clone: PartIndex) {
        for instance in self[clone].children.clone() {
            let nodes: Vec<NodeIndex> = self[instance].scores.keys().copied().collect();
            for node in nodes {
                let score = self.promotion_score(instance, node).filter(|_| self[node].is_available());
                if let Some(score) = score.filter(|score| *score > Score::ZERO) {
                    self.add_score(instance, node, score);
                    let best = self[instance].promotion_priority.max(score);
                    self[instance].promotion_priority = best;
                }
            }
        }
    }

    /// The promotion score of an instance on `node`. For a group, the sum over its members.
    fn promotion_score(&self, part: PartIndex, node: NodeIndex) -> Option<Score> {
        if !self[part].is_primitive() {
            let scores = self[part].children.iter().filter_map(|child| self.promotion_score(*child, node));
            return scores.reduce(|sum, score| sum + score);
        }
        if !self.is_promotion_score_valid(part, node) {
            return None;
        }
        let attribute = format!("master-{}", self[part].name());
        // Older clusters put an instance number in the attribute, even for anonymous clones.
        let is_numbered = |name: &str| name.strip_prefix(&attribute).is_some_and(|rest| rest.starts_with(':'));
        let mut similar =
            self[node].attributes.range(attribute.clone()..).take_while(|it| it.0.starts_with(&attribute));
        let entry = similar.find(|(name, _)| **name == attribute || is_numbered(name));
        entry.map(|(_, text)| Score::parse_lenient(text))
    }

    /// Whether the node's promotion score applies to this instance. It applies where the state is known, or if the
    /// state is not known anywhere yet. If an instance is active on the node, the score belongs to that one.
    fn is_promotion_score_valid(&self, part: PartIndex, node: NodeIndex) -> bool {
        let same_name = self.parts_named(self[part].name());
        let is_allowed = self[part].scores.get(&node).is_some_and(|score| score.may_run());
        let active = same_name.iter().find(|other| self[**other].running_on.contains(&node));
        let is_known = same_name.iter().any(|other| self[*other].known_on.contains(&node));
        let is_new = self[part].running_on.is_empty() && self[part].known_on.is_empty();
        is_allowed && (active == Some(&part) || (active.is_none() && is_known) || is_new)
    }

    /// Sets the next role of the best instances to Promoted, up to the clone's limits, and of the others to Unpromoted.
    pub(super) fn choose_promoted(&mut self, clone: PartIndex) {
        for instance in self[clone].children.clone() {
            if let Some(node) = self.instance_node(instance) {
                self[instance].promotion_priority = self.promotion_priority(clone, instance, node);
            }
        }
        self.merge_promotion_scores(clone);
        let colocation_scores = self.colocation_scores(clone);
        let order = self.rank_for_promotion(clone, &colocation_scores);
        self[clone].children = order.iter().map(|(instance, _)| *instance).collect();
        let is_bound = self[clone].is_managed;
        let mut left = self[clone].meta.promoted_max.unwrap_or(1);
        let mut free_slots = vec![self[clone].meta.promoted_node_max.unwrap_or(1); self.nodes.len()];
        for (instance, rank) in order {
            let Some(node) = self.instance_node(instance) else { continue };
            let was_promoted = self[instance].role == Role::Promoted;
            let is_managed = self.leaves(instance).iter().all(|leaf| self[*leaf].is_managed);
            let may_be = if is_managed {
                self[instance].promotion_priority.may_run() && self[node].is_available()
            } else {
                was_promoted
            };
            let is_frozen = !was_promoted && self.no_quorum_policy() == NoQuorum::Freeze;
            let is_promoted = (left.min(free_slots[node.0]) > 0 || !is_bound) && may_be && rank.may_run() && !is_frozen;
            left = left.saturating_sub(usize::from(is_promoted));
            free_slots[node.0] = free_slots[node.0].saturating_sub(usize::from(is_promoted));
            self.set_next_role(instance, if is_promoted { Role::Promoted } else { Role::Unpromoted });
        }
    }

    /// The promotion priority of an instance on `node`: the agent's score plus location and colocation scores.
    fn promotion_priority(&mut self, clone: PartIndex, instance: PartIndex, node: NodeIndex) -> Score {
        let mut priority = match self.next_role(instance) {
            Some(Role::Unpromoted | Role::Stopped) => Score::NEVER,
            _ if self.has_promotion_limit(instance, NEVER_PROMOTED) => Score::NEVER,
            _ => self.promotion_score(instance, node).unwrap_or(-Score::LEAST),
        };
        // A constraint on the cloned service applies to each instance.
        let names = [self[clone].name(), self[instance].name()];
        let applicable = self.location_scores.iter().filter(|location| names.contains(&location.service));
        for location in applicable.filter(|location| location.node == node) {
            priority = priority + location.score;
        }
        // Instances inherit the clone's finite positive colocations only if there are fewer instances than nodes.
        for colocation in self.colocations_as_dependent(instance) {
            if colocation.dependent_role >= Some(Role::Unpromoted) {
                priority = self.colocated_priority(priority, node, colocation.primary, colocation);
            }
        }
        priority
    }

    /// Whether the grant record of a volume sets this limit on the node of its instance. Pacemaker has no such limits.
    fn has_promotion_limit(&self, instance: PartIndex, limit: &str) -> bool {
        let Some(node) = self.instance_node(instance) else { return false };
        let attribute = |leaf: &PartIndex| self[node].attributes.get(&promotion_limit_attribute(self[*leaf].name()));
        self.leaves(instance).iter().filter_map(attribute).any(|value| value == limit)
    }

    /// Adjusts `priority`, the promotion priority of an instance on `node`, for a colocation with `primary`.
    fn colocated_priority(
        &self,
        priority: Score,
        node: NodeIndex,
        primary: PartIndex,
        colocation: ColocationEdge,
    ) -> Score {
        let is_mandatory = colocation.score == Score::ALWAYS;
        let members = &self[primary].children;
        match self[primary].kind {
            PartKind::Primitive => self.colocated_priority_for_one(priority, node, primary, colocation),
            PartKind::Group if !self[primary].is_colocated_group() => {
                members.iter().filter(|_| !is_mandatory).fold(priority, |priority, member| {
                    self.colocated_priority_for_one(priority, node, *member, colocation)
                })
            }
            PartKind::Group => {
                let member = if is_mandatory { members.last() } else { members.first() };
                member.map_or(priority, |member| self.colocated_priority(priority, node, *member, colocation))
            }
            PartKind::Clone => {
                let role = colocation.primary_role.filter(|_| self.can_be_promoted(primary));
                let is_there = |instance: &&PartIndex| {
                    self.instance_node(**instance) == Some(node)
                        && !self.is_blocked(**instance)
                        && role.is_none_or(|role| self.next_role(**instance) == Some(role))
                };
                let partner = members.iter().find(is_there);
                let goes_by_node = self[colocation.dependent].meta.interleaves.unwrap_or(false);
                match role {
                    Some(_) if colocation.dependent_role != Some(Role::Promoted) => priority,
                    Some(_) if partner.is_some() => priority + colocation.score,
                    Some(_) if is_mandatory => Score::NEVER,
                    Some(_) => priority,
                    None if goes_by_node => match partner {
                        Some(partner) => self.colocated_priority(priority, node, *partner, colocation),
                        None if is_mandatory => Score::NEVER,
                        None => priority,
                    },
                    // Node assignment has already enforced this colocation.
                    None if is_mandatory => priority,
                    None => members.iter().fold(priority, |priority, instance| {
                        self.colocated_priority(priority, node, *instance, colocation)
                    }),
                }
            }
        }
    }

    fn colocated_priority_for_one(
        &self,
        priority: Score,
        node: NodeIndex,
        primary: PartIndex,
        colocation: ColocationEdge,
    ) -> Score {
        let is_for_promoted = colocation.dependent_role == Some(Role::Promoted);
        match self[primary].node() {
            None => priority,
            Some(there)
                if !self.is_same_location(colocation.scope, there, node)
                    && colocation.score == Score::ALWAYS
                    && is_for_promoted =>
            {
                Score::NEVER
            }
            Some(there) if !self.is_same_location(colocation.scope, there, node) => priority,
            Some(_) if colocation.primary_role.is_some() && colocation.primary_role != self[primary].next_role => {
                priority
            }
            Some(_) if is_for_promoted => priority + colocation.score,
            Some(_) => priority + -colocation.score,
        }
    }

    fn next_role(&self, part: PartIndex) -> Option<Role> {
        self.leaves(part).iter().filter_map(|leaf| self[*leaf].next_role).max()
    }

    /// Whether a colocation keeps the Primaries of two built-in volumes apart. Pacemaker's rules do not apply to it.
    pub(super) fn keeps_primaries_apart(&self, colocation: ColocationEdge) -> bool {
        colocation.score < Score::ZERO
            && [colocation.dependent_role, colocation.primary_role] == [Some(Role::Promoted); 2]
            && [colocation.dependent, colocation.primary].iter().all(|part| self.is_volume_clone(*part))
    }

    /// Adds the promotion priorities and the colocations of the Promoted role to the clone's scores, which its dependents then see.
    fn merge_promotion_scores(&mut self, clone: PartIndex) {
        let mut scores = self[clone].scores.clone();
        for instance in &self[clone].children {
            let priority = self[*instance].promotion_priority;
            if let Some(node) = self.instance_node(*instance).filter(|_| priority.may_run()) {
                let score = scores.entry(node).or_default();
                *score = *score + priority;
            }
        }
        self[clone].is_merging = true;
        for colocation in self
            .colocations_as_dependent(clone)
            .into_iter()
            .filter(|colocation| colocation.dependent_role == Some(Role::Promoted))
        {
            // The promotion priority has this colocation already. Subtracting the other volume's scores too would cancel the
            // preferences that both share, and move the role to any node where only the other volume still resyncs.
            if self.keeps_primaries_apart(colocation) {
                continue;
            }
            let is_mandatory = colocation.score == Score::ALWAYS;
            let options = MergeOptions { is_optional: !is_mandatory, ..MergeOptions::for_colocation(colocation) };
            scores = self.merged_scores(colocation.primary, scores, options);
        }
        for colocation in self
            .influencing_colocations(clone)
            .into_iter()
            .filter(|colocation| colocation.primary_role == Some(Role::Promoted))
        {
            let mut options = MergeOptions { cannot_ban: true, ..MergeOptions::for_colocation(colocation) };
            // The volume makes room for the other one, unless it has the same preference itself.
            if self.keeps_primaries_apart(colocation) {
                options.weight /= 2.0;
            }
            scores = self.merged_scores(colocation.dependent, scores, options);
        }
        self[clone].is_merging = false;
        self[clone].scores = scores;
    }

    /// The instances with their final promotion scores, best candidate first.
    fn rank_for_promotion(
        &self,
        clone: PartIndex,
        colocation_scores: &BTreeMap<PartIndex, Score>,
    ) -> Vec<(PartIndex, Score)> {
        let instances = &self[clone].children;
        let is_spread = self.is_spread(clone);
        let candidate = |&instance: &PartIndex| Candidate {
            role: self[instance].role,
            is_managed: self.leaves(instance).iter().all(|leaf| self[*leaf].is_managed),
            priority: self[instance].promotion_priority,
            node_score: self.instance_node(instance).and_then(|node| self[clone].scores.get(&node).copied()),
            load: is_spread.then(|| self.spreading_key(instance)),
            is_pinned: self.has_promotion_limit(instance, PINNED),
            is_first: self.has_promotion_limit(instance, PROMOTED_FIRST),
            is_last: self.has_promotion_limit(instance, PROMOTED_LAST),
        };
        let candidates = Vec::from_iter(instances.iter().map(candidate));
        let order = ranking::rank(&candidates, |one, other| {
            self.compare_instances(instances[one], instances[other], colocation_scores)
        });
        order.into_iter().map(|index| (instances[index], candidates[index].score())).collect()
    }

    fn set_next_role(&mut self, part: PartIndex, role: Role) {
        if self[part].next_role != Some(Role::Stopped) {
            self[part].next_role = Some(role);
        }
        for child in self[part].children.clone() {
            self.set_next_role(child, role);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::sample::Sample;
    use crate::scheduler::{effective, schedule};
    use crate::status::Timestamp;
    use crate::status::plan::Task;

    /// The changes when `b` serves `data` and `a` serves `logs`, which must stay apart. The copy of `logs` on `c` is in sync.
    fn changes(preferences: &str, is_data_in_sync: bool) -> String {
        let mut sample = Sample::with_copies("a b c", 2, if is_data_in_sync { "a b c" } else { "a b" });
        sample.grant_to("b").unwrap();
        sample.run(&format!(
            "resource defaults resource-stickiness=1
            resource create logs volume promotable clone-max=3
            resource create db Dummy --with logs
            constraint colocation add Promoted logs-clone with Promoted data-clone -INFINITY
            {preferences}"
        ));
        ["a", "b", "c"].iter().for_each(|node| _ = sample.result("logs", node, "start", 0));
        for (service, node, operation) in [("data", "b", "promote"), ("logs", "a", "promote"), ("db", "a", "start")] {
            sample.result(service, node, operation, 0);
        }
        let mut status = effective::status(&sample.state, true);
        for (name, node) in &mut status.nodes {
            node.attributes.remove(&effective::promotion_limit_attribute("logs"));
            node.attributes.insert("master-logs".into(), if name == "a" { "1010" } else { "1000" }.into());
        }
        let actions = schedule(&effective::configuration(&sample.state), &status, Timestamp(0)).actions;
        let changes = actions.iter().filter(|it| matches!(it.task, Task::Promote | Task::Stop));
        Vec::from_iter(changes.map(ToString::to_string)).join(", ")
    }

    #[test]
    fn primary_that_avoids_another_follows_its_preferences_whether_or_not_the_other_volume_is_in_sync() {
        for is_data_in_sync in [false, true] {
            assert_eq!(changes("", is_data_in_sync), "");
            let made_room = changes("constraint location logs-clone prefers b=100", is_data_in_sync);
            assert!(made_room.contains("promote logs on b"), "{made_room}");
            for role in ["", "role=Promoted"] {
                let places = [("data", "b"), ("data", "c"), ("logs", "b"), ("logs", "c")];
                let preferences = places
                    .map(|(id, node)| format!("constraint location add {id}-{node} {id}-clone {node} 100 {role}"));
                let changes = changes(&preferences.join("\n"), is_data_in_sync);
                assert_eq!(changes, "stop db on a, promote logs on c", "{role}, {is_data_in_sync}");
            }
        }
    }
}
