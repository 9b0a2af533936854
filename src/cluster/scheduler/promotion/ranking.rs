//! The rules that order the instances of a clone for promotion.
//!
//! The first difference decides: the tier, the higher score, the higher role, the lower load, and the order for placement.

use std::cmp::Ordering;

use crate::configuration::Role;
use crate::configuration::score::Score;

/// What the scheduler knows about one instance.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Candidate {
    /// The current role.
    pub(super) role: Role,
    /// The cluster manages every primitive of the instance.
    pub(super) is_managed: bool,
    /// The instance's own promotion priority.
    pub(super) priority: Score,
    /// The clone's score on the instance's node, with all priorities and colocations. `None` without a node.
    pub(super) node_score: Option<Score>,
    /// The key by which the Primaries of volumes are spread. `None` for a clone that is not spread.
    pub(super) load: Option<(bool, usize)>,
    /// The node has the promotion limit `PINNED`.
    pub(super) is_pinned: bool,
    /// The node has the promotion limit `PROMOTED_FIRST`.
    pub(super) is_first: bool,
    /// The node has the promotion limit `PROMOTED_LAST`.
    pub(super) is_last: bool,
}

/// The rule by which the promotion limits rank an instance, whatever its score. The earlier variant wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    /// The node is pinned, or is to be promoted first.
    Chosen,
    /// No limit applies.
    Unlimited,
    /// The instance is a group with limits of both kinds.
    ChosenAmongLast,
    /// The node is promoted only if no other one can be.
    Last,
}

impl Candidate {
    /// The final promotion score.
    pub(super) fn score(&self) -> Score {
        match self.node_score {
            _ if self.is_fixed() => Score::ALWAYS,
            Some(score) if self.priority.may_run() => score,
            _ => self.priority,
        }
    }

    /// Whether the instance is promoted and unmanaged, so that it cannot be demoted.
    fn is_fixed(&self) -> bool {
        self.role == Role::Promoted && !self.is_managed
    }

    /// `has_fixed` says whether any instance of the clone is fixed. Only a pin comes before such an instance.
    fn tier(&self, has_fixed: bool) -> Tier {
        let is_chosen = self.is_pinned || (self.is_first && !has_fixed);
        let is_last = self.is_last && !self.is_fixed();
        match (is_chosen, is_last) {
            (true, false) => Tier::Chosen,
            (false, false) => Tier::Unlimited,
            (true, true) => Tier::ChosenAmongLast,
            (false, true) => Tier::Last,
        }
    }
}

/// The indices of the candidates, best first. `by_placement` compares two indices that no other rule separates.
pub(super) fn rank(candidates: &[Candidate], by_placement: impl Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order = Vec::from_iter(0..candidates.len());
    order.sort_by(|&one, &other| {
        let by_score = candidates[other].score().cmp(&candidates[one].score());
        let by_role = candidates[other].role.cmp(&candidates[one].role);
        let by_load = candidates[one].load.cmp(&candidates[other].load);
        by_score.then(by_role).then(by_load).then_with(|| by_placement(one, other))
    });
    let has_fixed = candidates.iter().any(Candidate::is_fixed);
    order.sort_by_key(|&index| candidates[index].tier(has_fixed));
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_outweighs_those_after_it() {
        let plain =
            Candidate { role: Role::Unpromoted, is_managed: true, load: Some((false, 1)), ..Candidate::default() };
        let idle = Candidate { load: Some((false, 0)), ..plain };
        let promoted = Candidate { role: Role::Promoted, ..plain };
        let preferred = Candidate { node_score: Some(Score::LEAST), ..plain };
        let first = Candidate { is_first: true, ..plain };
        let fixed = Candidate { is_managed: false, is_last: true, ..promoted };
        for (worse, better) in [
            (plain, idle),
            (idle, promoted),
            (promoted, preferred),
            (preferred, first),
            (first, fixed),
            (fixed, Candidate { is_pinned: true, ..plain }),
            (Candidate { is_last: true, ..preferred }, plain),
            (Candidate { priority: Score::NEVER, ..preferred }, plain),
        ] {
            assert_eq!(rank(&[worse, better], |one, other| one.cmp(&other)), [1, 0], "{worse:?}, {better:?}");
        }
        assert_eq!(rank(&[plain, plain], |one, other| other.cmp(&one)), [1, 0]);
    }
}
