//! Assigns nodes to the instances of a clone.
//!
//! The first pass keeps active instances on their nodes, up to an even share per node. The second pass places the rest.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;

use super::Round;
use super::machine::NodeIndex;
use super::part::{Assignment, PartIndex};
use super::ties::Hearing;
use crate::plan::Reason;
use crate::score::Score;

/// The number of a clone's instances assigned to each node so far.
type Crowd = BTreeMap<NodeIndex, usize>;

impl Round<'_> {
    /// Assigns nodes to all instances of a clone, and chooses the ones to promote.
    pub(super) fn assign_instances(&mut self, clone: PartIndex) {
        let is_promotable = self.can_be_promoted(clone);
        if is_promotable {
            self.add_promotion_wishes(clone);
        }
        for tie in self.ties_of(clone) {
            self.assign(tie.primary, None);
        }
        for tie in self.listened(clone) {
            let hearing = Hearing { keeps_likes: true, ..Hearing::of(tie) };
            let scores = self[clone].scores.clone();
            self[clone].scores = self.heard(tie.dependent, scores, hearing);
        }
        self.spread(clone);
        if is_promotable {
            self.promote_some(clone);
        }
    }

    fn spread(&mut self, clone: PartIndex) {
        let wanted = self.instances_wanted(clone);
        let available = self[clone].scores.keys().filter(|node| self[**node].is_available()).count();
        let share = (wanted.checked_div(available).unwrap_or(0)).max(1);
        let mut crowd = Crowd::new();
        let mut instances = self[clone].children.clone();
        let pulls = self.pulls(clone);
        instances.sort_by(|one, other| self.compare_instances(*one, *other, &pulls));
        // Later phases visit the instances in this order.
        self[clone].children.clone_from(&instances);
        let mut placed = 0;
        for instance in &instances {
            let Some(node) = self[*instance].running_on.first().copied() else { continue };
            let has_room = crowd.get(&node).copied().unwrap_or(0) < share;
            let is_healthy = !self.leaves(*instance).iter().any(|leaf| self[*leaf].is_failed);
            if placed < wanted && is_healthy && has_room && self[node].is_available() {
                placed += usize::from(self.place_instance(clone, *instance, Some(node), &mut crowd));
            }
        }
        for instance in instances {
            if self[instance].assignment != Assignment::Open {
                continue;
            }
            if placed < wanted {
                placed += usize::from(self.place_instance(clone, instance, None, &mut crowd));
            } else {
                self.ban(instance);
                for leaf in self.leaves(instance) {
                    self[leaf].obstacle.get_or_insert(Reason::EnoughInstances);
                }
                self.assign(instance, None);
            }
        }
    }

    /// Tries to assign a node to an instance, and returns whether it got one. With `only`, no other node is accepted.
    fn place_instance(
        &mut self,
        clone: PartIndex,
        instance: PartIndex,
        only: Option<NodeIndex>,
        crowd: &mut Crowd,
    ) -> bool {
        if let Some(only) = only
            && !self[instance].scores.get(&only).is_some_and(|score| score.may_run())
        {
            return false;
        }
        let nodes: Vec<NodeIndex> = self[instance].scores.keys().copied().collect();
        for node in nodes {
            let is_allowed = self[clone].scores.get(&node).is_some_and(|score| score.may_run());
            let has_room =
                crowd.get(&node).copied().unwrap_or(0) < self[clone].crowd_max() && self[node].is_available();
            let limit = if is_allowed && has_room { Score::ZERO } else { Score::NEVER };
            self.lean(instance, node, limit);
        }
        let before: Vec<_> =
            self.with_everything_in(instance).into_iter().map(|part| (part, self[part].clone())).collect();
        self.assign(instance, only);
        let node = self.instance_node(instance);
        if only.is_some() && node.is_some() && node != only {
            // Another node is better, so leave this instance to the second pass.
            self.take_back(instance);
            for (part, saved) in before {
                self[part] = saved;
            }
            return false;
        }
        if let Some(node) = node {
            *crowd.entry(node).or_default() += 1;
        }
        node.is_some()
    }

    fn with_everything_in(&self, part: PartIndex) -> Vec<PartIndex> {
        let mut all = vec![part];
        all.extend(self[part].children.iter().flat_map(|child| self.with_everything_in(*child)));
        all
    }

    /// For each active instance, the score that the clone's colocations, in both directions, give its current node.
    pub(super) fn pulls(&mut self, clone: PartIndex) -> BTreeMap<PartIndex, Score> {
        let mut pulls = BTreeMap::new();
        for instance in self[clone].children.clone() {
            let Some(node) = self[instance].running_on.first().copied() else { continue };
            let is_going = self[node].is_leaving || !self[node].is_online;
            let mut scores = BTreeMap::from([(node, if is_going { Score::NEVER } else { Score::ZERO })]);
            for tie in self.ties_of(clone) {
                let hearing = Hearing { may_be_dropped: false, ..Hearing::of(tie) };
                scores = self.heard(tie.primary, scores, hearing);
            }
            for tie in self.ties_on(clone).into_iter().filter(|tie| tie.has_say) {
                let hearing = Hearing { may_be_dropped: false, keeps_likes: true, ..Hearing::of(tie) };
                scores = self.heard(tie.dependent, scores, hearing);
            }
            pulls.insert(instance, scores[&node]);
        }
        pulls
    }

    /// Orders instances for placement: healthy ones on an allowed node first, then other active ones, then the rest.
    pub(super) fn compare_instances(
        &self,
        one: PartIndex,
        other: PartIndex,
        pulls: &BTreeMap<PartIndex, Score>,
    ) -> Ordering {
        let place = |part: PartIndex| self[part].running_on.first().copied();
        let is_allowed = |part: PartIndex| {
            place(part).is_none_or(|node| self[part].scores.get(&node).is_some_and(|score| score.may_run()))
        };
        let has_failed = |part: PartIndex| self.leaves(part).iter().any(|leaf| self[*leaf].is_failed);
        let is_available = |part: PartIndex| place(part).is_some_and(|node| self[node].is_available());
        let rank = |part: PartIndex| {
            (
                !is_allowed(part),
                Reverse(self[part].promotion),
                !is_allowed(part) || place(part).is_none(),
                !is_available(part),
                has_failed(part),
            )
        };
        let both_run = place(one).is_some() && place(other).is_some();
        let copies = self[one].running_on.len().cmp(&self[other].running_on.len());
        let copies = if both_run { copies } else { Ordering::Equal };
        let pull =
            |part: PartIndex| Reverse(pulls.get(&part).copied().filter(|_| is_allowed(part)).unwrap_or_default());
        let by_rank = copies.then_with(|| rank(one).cmp(&rank(other)));
        by_rank.then_with(|| pull(one).cmp(&pull(other))).then(one.cmp(&other))
    }
}
