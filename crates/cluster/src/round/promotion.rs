//! Chooses the instances of a promotable clone to promote.
//!
//! The agent sets a promotion score in a node attribute. Without that score or a constraint on the Promoted role, no
//! instance is promoted.

use super::Round;
use super::machine::NodeIndex;
use super::part::{Kind, PartIndex};
use super::ties::{Hearing, Tie};
use crate::configuration::{NoQuorum, Role};
use crate::score::Score;

impl Round<'_> {
    /// Adds positive promotion scores to the location scores of each instance.
    pub(super) fn add_promotion_wishes(&mut self, clone: PartIndex) {
        for instance in self[clone].children.clone() {
            let nodes: Vec<NodeIndex> = self[instance].scores.keys().copied().collect();
            for node in nodes {
                let score = self.promotion_score(instance, node).filter(|_| self[node].is_available());
                if let Some(score) = score.filter(|score| *score > Score::ZERO) {
                    self.add_score(instance, node, score);
                    let best = self[instance].promotion.max(score);
                    self[instance].promotion = best;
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
        if !self.knows_promotion(part, node) {
            return None;
        }
        let attribute = format!("master-{}", self[part].name());
        // Older clusters put an instance number in the attribute, even for anonymous clones.
        let is_numbered = |name: &str| name.strip_prefix(&attribute).is_some_and(|rest| rest.starts_with(':'));
        let said = self[node].attributes.iter().find(|(name, _)| **name == attribute || is_numbered(name));
        said.map(|(_, text)| Score::lenient(text))
    }

    /// Whether the node's promotion score applies to this instance. It applies where the state is known, or if the
    /// state is not known anywhere yet. If an instance is active on the node, the score belongs to that one.
    fn knows_promotion(&self, part: PartIndex, node: NodeIndex) -> bool {
        let alike = self.alike(self[part].name());
        let is_allowed = self[part].scores.get(&node).is_some_and(|score| score.may_run());
        let active = alike.iter().find(|other| self[**other].running_on.contains(&node));
        let is_known = alike.iter().any(|other| self[*other].known_on.contains(&node));
        let is_new = self[part].running_on.is_empty() && self[part].known_on.is_empty();
        is_allowed && (active == Some(&part) || (active.is_none() && is_known) || is_new)
    }

    /// Sets the next role of the best instances to Promoted, up to the clone's limits, and of the others to Unpromoted.
    pub(super) fn promote_some(&mut self, clone: PartIndex) {
        for instance in self[clone].children.clone() {
            if let Some(node) = self.instance_node(instance) {
                self[instance].promotion = self.promotion_wish(clone, instance, node);
            }
        }
        let order = self.by_promotion(clone);
        self[clone].children = order.iter().map(|(instance, _)| *instance).collect();
        let is_bound = self[clone].is_managed;
        let mut left = self[clone].meta.promoted_max.unwrap_or(1);
        let mut room = vec![self[clone].meta.promoted_node_max.unwrap_or(1); self.machines.len()];
        for (instance, rank) in order {
            let Some(node) = self.instance_node(instance) else { continue };
            let was_promoted = self[instance].role == Role::Promoted;
            let is_managed = self.leaves(instance).iter().all(|leaf| self[*leaf].is_managed);
            let may_be =
                if is_managed { self[instance].promotion.may_run() && self[node].is_available() } else { was_promoted };
            let is_frozen = !was_promoted && self.without_quorum() == NoQuorum::Freeze;
            let is_promoted = (left.min(room[node.0]) > 0 || !is_bound) && may_be && rank.may_run() && !is_frozen;
            left = left.saturating_sub(usize::from(is_promoted));
            room[node.0] = room[node.0].saturating_sub(usize::from(is_promoted));
            self.raise(instance, if is_promoted { Role::Promoted } else { Role::Unpromoted });
        }
    }

    /// The promotion priority of an instance on `node`: the agent's score plus location and colocation scores.
    fn promotion_wish(&mut self, clone: PartIndex, instance: PartIndex, node: NodeIndex) -> Score {
        let mut wish = match self.next_role(instance) {
            Some(Role::Unpromoted | Role::Stopped) => Score::NEVER,
            _ => self.promotion_score(instance, node).unwrap_or(-Score::LEAST),
        };
        // A constraint on the cloned service applies to each instance.
        let names = [self[clone].name(), self[instance].name()];
        let ours = self.likings.iter().filter(|liking| liking.is_for_promoted && names.contains(&liking.service));
        for liking in ours.filter(|liking| liking.node == node) {
            wish = wish + liking.score;
        }
        // Instances inherit the clone's finite positive colocations only if there are fewer instances than nodes.
        for tie in self.ties_of(instance) {
            if tie.dependent_role >= Some(Role::Unpromoted) {
                wish = self.with_primary(wish, node, tie.primary, tie);
            }
        }
        wish
    }

    /// Adjusts `wish`, the promotion priority of an instance on `node`, for a colocation with `primary`.
    fn with_primary(&self, wish: Score, node: NodeIndex, primary: PartIndex, tie: Tie) -> Score {
        let is_rule = tie.score == Score::ALWAYS;
        let members = &self[primary].children;
        match self[primary].kind {
            Kind::Primitive => self.with_one(wish, node, primary, tie),
            Kind::Group if !self[primary].keeps_together() => {
                members.iter().filter(|_| !is_rule).fold(wish, |wish, member| self.with_one(wish, node, *member, tie))
            }
            Kind::Group => {
                let member = if is_rule { members.last() } else { members.first() };
                member.map_or(wish, |member| self.with_primary(wish, node, *member, tie))
            }
            Kind::Clone => {
                let role = tie.primary_role.filter(|_| self.can_be_promoted(primary));
                let is_there = |instance: &&PartIndex| {
                    self.instance_node(**instance) == Some(node)
                        && !self.is_stuck(**instance)
                        && role.is_none_or(|role| self.next_role(**instance) == Some(role))
                };
                let partner = members.iter().find(is_there);
                let goes_by_node = self[tie.dependent].meta.interleaves.unwrap_or(false);
                match role {
                    Some(_) if tie.dependent_role != Some(Role::Promoted) => wish,
                    Some(_) if partner.is_some() => wish + tie.score,
                    Some(_) if is_rule => Score::NEVER,
                    Some(_) => wish,
                    None if goes_by_node => match partner {
                        Some(partner) => self.with_primary(wish, node, *partner, tie),
                        None if is_rule => Score::NEVER,
                        None => wish,
                    },
                    // Node assignment has already enforced this colocation.
                    None if is_rule => wish,
                    None => members.iter().fold(wish, |wish, instance| self.with_primary(wish, node, *instance, tie)),
                }
            }
        }
    }

    fn with_one(&self, wish: Score, node: NodeIndex, primary: PartIndex, tie: Tie) -> Score {
        let is_for_promoted = tie.dependent_role == Some(Role::Promoted);
        match self[primary].node() {
            None => wish,
            Some(there) if !self.is_near(tie.reach, there, node) && tie.score == Score::ALWAYS && is_for_promoted => {
                Score::NEVER
            }
            Some(there) if !self.is_near(tie.reach, there, node) => wish,
            Some(_) if tie.primary_role.is_some() && tie.primary_role != self[primary].next_role => wish,
            Some(_) if is_for_promoted => wish + tie.score,
            Some(_) => wish + -tie.score,
        }
    }

    fn next_role(&self, part: PartIndex) -> Option<Role> {
        self.leaves(part).iter().filter_map(|leaf| self[*leaf].next_role).max()
    }

    /// The instances with their final promotion scores, best candidate first.
    fn by_promotion(&mut self, clone: PartIndex) -> Vec<(PartIndex, Score)> {
        let instances = self[clone].children.clone();
        let mut scores = self[clone].scores.clone();
        for instance in &instances {
            let wish = self[*instance].promotion;
            if let Some(node) = self.instance_node(*instance).filter(|_| wish.may_run()) {
                let score = scores.entry(node).or_default();
                *score = *score + wish;
            }
        }
        self[clone].is_asked = true;
        for tie in self.ties_of(clone).into_iter().filter(|tie| tie.dependent_role == Some(Role::Promoted)) {
            let is_rule = tie.score == Score::ALWAYS;
            let hearing = Hearing { may_be_dropped: !is_rule, ..Hearing::of(tie) };
            scores = self.heard(tie.primary, scores, hearing);
        }
        for tie in self.listened(clone).into_iter().filter(|tie| tie.primary_role == Some(Role::Promoted)) {
            let hearing = Hearing { keeps_likes: true, ..Hearing::of(tie) };
            scores = self.heard(tie.dependent, scores, hearing);
        }
        self[clone].is_asked = false;
        // From here on, dependents of this clone see scores that include promotion.
        self[clone].scores.clone_from(&scores);
        let pulls = self.pulls(clone);
        let rank = |part: PartIndex| {
            let wish = self[part].promotion;
            // Unmanaged promoted instances cannot be demoted, so they rank first.
            let is_fixed = self.leaves(part).iter().any(|leaf| !self[*leaf].is_managed);
            match self.instance_node(part) {
                _ if is_fixed && self[part].role == Role::Promoted => Score::ALWAYS,
                Some(node) if wish.may_run() => scores[&node],
                _ => wish,
            }
        };
        let mut order = instances;
        order.sort_by(|one, other| {
            let by_wish = rank(*other).cmp(&rank(*one));
            let by_role = self[*other].role.cmp(&self[*one].role);
            by_wish.then(by_role).then_with(|| self.compare_instances(*one, *other, &pulls))
        });
        order.into_iter().map(|instance| (instance, rank(instance))).collect()
    }

    fn raise(&mut self, part: PartIndex, role: Role) {
        if self[part].next_role != Some(Role::Stopped) {
            self[part].next_role = Some(role);
        }
        for child in self[part].children.clone() {
            self.raise(child, role);
        }
    }
}
