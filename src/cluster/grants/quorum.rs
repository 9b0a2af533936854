//! Quorum status: which members vote, which are missing, and what would happen if one more were lost.
//!
//! A member has quorum if it reaches a majority of the votes, including its own. Two voters without a third cannot
//! survive a loss, because the missing one may be alive and only cut off. The status text warns about this and lists
//! the remedies.
//!
//! `manager::consensus` counts the votes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use super::FailoverMethod;
use crate::configuration::NoQuorum;
use crate::state::{ClusterState, MemberKind};

/// A member with a vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// The member's name.
    pub name: String,
    /// Whether the member is a node or an arbiter.
    pub kind: MemberKind,
    /// Whether the member is currently reachable.
    pub is_heard: bool,
    /// The member's number of votes, at least 1.
    pub votes: usize,
}

/// The state of a node's tie-breakers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TiebreakerState {
    /// In a two-node cluster, how this node would continue if its peer were lost now.
    pub means: Option<FailoverMethod>,
    /// Why the quorum disk gives this node no vote, if so.
    pub disk: Option<String>,
    /// Why this node must not fence, claim the quorum disk or take over a volume, if so.
    pub veto: Option<String>,
}

/// The voting members and the settings that determine the effect of losing one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterSet {
    /// The voters, sorted by name.
    pub voters: Vec<Voter>,
    /// What a node without quorum does with its services (`no-quorum-policy`).
    pub policy: NoQuorum,
    /// The state of this node's tie-breakers.
    pub readiness: TiebreakerState,
    /// The in-sync set of each replicated volume.
    pub copies: BTreeMap<String, BTreeSet<String>>,
}

/// What happens to quorum if one more member is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossImpact {
    /// The others keep quorum, and take over the member's services.
    GoesOn {
        /// The number of remaining votes.
        left: usize,
    },
    /// The other node of a pair fences it and continues alone.
    AfterFencing,
    /// The other node of a pair claims the quorum disk's vote and continues alone.
    WithDisk,
    /// The other node of a pair waits until an operator confirms that the lost one is dead.
    ByHand,
    /// The cluster loses quorum.
    Stops {
        /// The number of remaining votes.
        left: usize,
    },
}

/// The warning for two voters that have no way to fail over.
const NO_THIRD_VOTE: &str =
    "the cluster has only two votes, so it cannot fail over automatically if one member is lost";

/// The warning for `no-quorum-policy=ignore`.
const IGNORES_QUORUM: &str = "no-quorum-policy is ignore: both halves of a partitioned cluster run the services that need no volume, which can corrupt their data";

/// The remedies that are shown with `NO_THIRD_VOTE`.
const THIRD_VOTE_ADVICE: &str = "The surviving node cannot know whether the other is dead. Add an arbiter as a third vote, on any small \
     machine: run `shimai cluster token` here and `shimai cluster join --arbiter` there. Or add a shared quorum \
     disk: `shimai property set quorum-disk=DISK`. Or configure power fencing: `shimai stonith create`.";

/// The number of votes that form a majority of `votes`.
#[must_use]
pub const fn majority(votes: usize) -> usize {
    votes / 2 + 1
}

impl VoterSet {
    /// Builds the electorate from the cluster state. `voters` gives each member's number of votes and whether it is
    /// reachable.
    #[must_use]
    pub fn of(state: &ClusterState, voters: &BTreeMap<String, (usize, bool)>, tiebreakers: TiebreakerState) -> Self {
        let members = state.members.iter().filter_map(|(name, member)| {
            let (votes, is_reachable) = *voters.get(name).filter(|(votes, _)| *votes > 0)?;
            Some(Voter { name: name.clone(), kind: member.kind, is_heard: is_reachable, votes })
        });
        let voters: Vec<Voter> = members.collect();
        let policy = state.configuration().map(|configuration| configuration.options.no_quorum);
        let copies =
            state.grants.records().map(|(name, record)| (name.into(), record.counted.keys().cloned().collect()));
        Self { voters, policy: policy.unwrap_or(NoQuorum::Stop), readiness: tiebreakers, copies: copies.collect() }
    }

    /// The total votes of the voters that `matches` selects.
    pub fn votes(&self, matches: impl Fn(&Voter) -> bool) -> usize {
        self.voters.iter().filter(|voter| matches(voter)).map(|voter| voter.votes).sum()
    }

    fn reachable_votes(&self) -> usize {
        self.votes(|voter| voter.is_heard)
    }

    /// The total number of votes.
    #[must_use]
    pub fn all(&self) -> usize {
        self.votes(|_| true)
    }

    /// The number of votes needed for quorum.
    #[must_use]
    pub fn needed(&self) -> usize {
        majority(self.all())
    }

    /// Whether two members have half of the votes each.
    fn is_even_split(&self) -> bool {
        matches!(&self.voters[..], [one, other] if one.votes == other.votes)
    }

    /// Whether the cluster would continue without an operator after the loss of any one member.
    #[must_use]
    pub fn survives_any_loss(&self) -> bool {
        self.voters
            .iter()
            .all(|voter| !matches!(self.without(&voter.name), LossImpact::ByHand | LossImpact::Stops { .. }))
    }

    /// Whether the reachable members have quorum.
    #[must_use]
    pub fn has_majority(&self) -> bool {
        self.reachable_votes() >= self.needed()
    }

    /// What happens if this member is lost in addition to those that are already missing.
    #[must_use]
    pub fn without(&self, name: &str) -> LossImpact {
        let left = self.votes(|voter| voter.is_heard && voter.name != name);
        match (left >= self.needed(), self.is_even_split() && left > 0, self.readiness.means) {
            (true, ..) => LossImpact::GoesOn { left },
            (false, true, Some(FailoverMethod::Fencing)) => LossImpact::AfterFencing,
            (false, true, Some(FailoverMethod::Register)) => LossImpact::WithDisk,
            (false, true, None) => LossImpact::ByHand,
            (false, false, _) => LossImpact::Stops { left },
        }
    }

    /// The volumes whose only in-sync copy is on the named node.
    fn volumes_only_on(&self, name: &str) -> Vec<&str> {
        let is_last = |nodes: &BTreeSet<String>| nodes.len() == 1 && nodes.contains(name);
        self.copies.iter().filter(|(_, nodes)| is_last(nodes)).map(|(volume, _)| volume.as_str()).collect()
    }

    /// The quorum status text: vote counts, each voter's reachability, and warnings.
    #[must_use]
    pub fn status(&self) -> String {
        let reachable = self.reachable_votes();
        let all = self.all();
        let needed = self.needed();
        let verdict = if self.has_majority() { "this partition has quorum" } else { "this partition has NO quorum" };
        let mut text = format!("Votes: {reachable} of {all} are present, {needed} are needed: {verdict}");
        for voter in &self.voters {
            let kind = if voter.kind == MemberKind::Arbiter { " (arbiter)" } else { "" };
            let _ = write!(text, "\n  * {}{kind}: {}", voter.name, if voter.is_heard { "heard" } else { "MISSING" });
            if voter.votes > 1 {
                let _ = write!(text, ", {} votes", voter.votes);
            }
        }
        for problem in self.tiebreaker_problems() {
            let _ = write!(text, "\n  * {problem}");
        }
        if let Some(warning) = self.warning() {
            let _ = write!(text, "\n\n{warning}.\n{THIRD_VOTE_ADVICE}");
        }
        text
    }

    /// The warning that a two-voter cluster cannot fail over automatically, if it applies.
    #[must_use]
    pub fn warning(&self) -> Option<&'static str> {
        (self.is_even_split() && self.readiness.means.is_none()).then_some(NO_THIRD_VOTE)
    }

    /// All current warnings about quorum and tie-breakers.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let ignores = (self.policy == NoQuorum::Ignore).then_some(IGNORES_QUORUM);
        self.warning().into_iter().chain(ignores).map(str::to_owned).chain(self.tiebreaker_problems()).collect()
    }

    fn tiebreaker_problems(&self) -> impl Iterator<Item = String> {
        let disk = self.readiness.disk.iter().map(|why| format!("the quorum disk gives this node no vote: {why}"));
        let veto = self.readiness.veto.iter();
        disk.chain(veto.map(|why| format!("this node will not fence or take over a volume: {why}")))
    }

    /// The quorum status text, followed by the effect of losing each reachable member.
    /// `effects` has the text for each member whose loss costs more than the votes show.
    pub(crate) fn explain(&self, mut effects: BTreeMap<String, String>) -> String {
        let mut text = self.status();
        let all = self.all();
        let needed = self.needed();
        let _ = write!(
            text,
            "\n\nQuorum needs {needed} of {all} votes, so {} may be missing. If one more member is lost:",
            all - needed
        );
        for voter in self.voters.iter().filter(|voter| voter.is_heard) {
            if let Some(effect) = effects.remove(&voter.name) {
                let _ = write!(text, "\n  * {}: {effect}", voter.name);
                continue;
            }
            let _ =
                write!(text, "\n  * {}: {}", voter.name, self.describe_impact(self.without(&voter.name), voter.kind));
            let lost = self.volumes_only_on(&voter.name);
            if !lost.is_empty() {
                let _ = write!(
                    text,
                    ". It has the only in-sync copy of {}, which stays unavailable until {} is back",
                    lost.join(", "),
                    voter.name
                );
            }
        }
        for (non_voter, effect) in effects {
            let _ = write!(text, "\n  * {non_voter}: {effect}");
        }
        if self.reachable_votes() == 0 {
            text.push_str("\n  * no member is reachable");
        }
        text
    }

    /// Describes what happens to services and writes without quorum, under the configured policy.
    #[must_use]
    pub const fn without_majority(&self) -> &'static str {
        match self.policy {
            NoQuorum::Stop => "services stop, and writes block",
            NoQuorum::Demote => "promoted services are demoted, the others stop, and writes block",
            NoQuorum::Suicide => "the nodes are reset",
            NoQuorum::Freeze => "services keep running, nothing fails over, and writes block",
            NoQuorum::Ignore => "services run as if there were quorum (no-quorum-policy=ignore), and writes block",
        }
    }

    fn describe_impact(&self, impact: LossImpact, kind: MemberKind) -> String {
        let needed = self.needed();
        let then = self.without_majority();
        match (impact, kind) {
            (LossImpact::GoesOn { left }, MemberKind::Node) => {
                format!("{left} votes are left, and {needed} are needed: the other nodes take over its services")
            }
            (LossImpact::GoesOn { left }, MemberKind::Arbiter) => {
                format!("{left} votes are left, and {needed} are needed: nothing stops")
            }
            (LossImpact::AfterFencing, _) => "the other node fences it and continues alone".to_owned(),
            (LossImpact::WithDisk, _) => {
                "the other node claims the vote of the quorum disk and continues alone".to_owned()
            }
            (LossImpact::ByHand, _) => {
                format!(
                    "the other node has no majority: {then}, until this node is back or `shimai stonith confirm` \
                     declares it dead"
                )
            }
            (LossImpact::Stops { left }, _) => {
                let votes = if left == 1 { "vote is" } else { "votes are" };
                format!("{left} {votes} left, and {needed} are needed: {then}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses voter names. Parentheses mark a missing voter, `*` an arbiter, and each `+` an additional vote.
    fn voter_set(names: &str) -> VoterSet {
        let voter = |name: &str| Voter {
            name: name.trim_matches(['(', ')', '*', '+']).to_owned(),
            kind: if name.contains('*') { MemberKind::Arbiter } else { MemberKind::Node },
            is_heard: !name.starts_with('('),
            votes: 1 + name.matches('+').count(),
        };
        let voters = names.split(' ').map(voter).collect();
        VoterSet { voters, policy: NoQuorum::Stop, readiness: TiebreakerState::default(), copies: BTreeMap::new() }
    }

    #[test]
    fn a_majority_is_more_than_half() {
        let table = [(1, 1, 0), (2, 2, 0), (3, 2, 1), (4, 3, 1), (5, 3, 2), (7, 4, 3), (13, 7, 6)];
        for (voters, needed, may_fail) in table {
            assert_eq!((majority(voters), voters - majority(voters)), (needed, may_fail), "{voters}");
        }
    }

    #[test]
    fn effect_of_losing_one_more_member_is_predicted() {
        let case = |names: &str, lost: &str, expected: LossImpact| {
            assert_eq!(voter_set(names).without(lost), expected, "{names}")
        };
        case("a b c*", "a", LossImpact::GoesOn { left: 2 });
        case("a b c*", "c", LossImpact::GoesOn { left: 2 });
        case("a b (c*)", "a", LossImpact::Stops { left: 1 });
        // The member is already missing.
        case("a b (c*)", "c", LossImpact::GoesOn { left: 2 });
        case("a b c d", "a", LossImpact::GoesOn { left: 3 });
        case("a b c (d)", "a", LossImpact::Stops { left: 2 });
        case("a b", "a", LossImpact::ByHand);
        case("a (b)", "a", LossImpact::Stops { left: 0 });
        case("a", "a", LossImpact::Stops { left: 0 });
        case("a+ b", "b", LossImpact::GoesOn { left: 2 });
        case("a+ b", "a", LossImpact::Stops { left: 1 });
        case("a+ b+", "a", LossImpact::ByHand);
        case("a+ b c (d)", "b", LossImpact::GoesOn { left: 3 });
        let ready = |method| VoterSet {
            readiness: TiebreakerState { means: method, ..TiebreakerState::default() },
            ..voter_set("a b")
        };
        assert_eq!(ready(Some(FailoverMethod::Register)).without("b"), LossImpact::WithDisk);
        let armed = ready(Some(FailoverMethod::Fencing));
        assert_eq!(armed.without("b"), LossImpact::AfterFencing);
        assert_eq!((armed.warning(), voter_set("a b c").warning()), (None, None));
        let ignoring_quorum = VoterSet { policy: NoQuorum::Ignore, ..voter_set("a b") };
        assert_eq!((ignoring_quorum.warnings().len(), voter_set("a b c").warnings().len()), (2, 0));
    }

    #[test]
    fn three_votes_are_explained() {
        let mut three = voter_set("a b c*");
        three.copies.insert("data".into(), ["a".to_owned()].into());
        three.copies.insert("logs".into(), ["a".to_owned(), "b".to_owned()].into());
        let expected = "\
Votes: 3 of 3 are present, 2 are needed: this partition has quorum
  * a: heard
  * b: heard
  * c (arbiter): heard

Quorum needs 2 of 3 votes, so 1 may be missing. If one more member is lost:
  * a: 2 votes are left, and 2 are needed: the other nodes take over its services. It has the only in-sync copy of data, which stays unavailable until a is back
  * b: 2 votes are left, and 2 are needed: the other nodes take over its services
  * c: 2 votes are left, and 2 are needed: nothing stops";
        assert_eq!(three.explain(BTreeMap::new()), expected);
    }

    #[test]
    fn two_votes_without_a_third_give_a_warning() {
        let text = voter_set("a b").explain(BTreeMap::new());
        for expected in [
            "so it cannot fail over automatically if one member is lost.\nThe surviving node cannot know",
            "`shimai cluster join --arbiter`",
            "* a: the other node has no majority: services stop, and writes block, until this node is back or \
             `shimai stonith confirm`",
        ] {
            assert!(text.contains(expected), "{text}");
        }
        let alone = voter_set("a (b)").status();
        assert!(alone.starts_with(
            "Votes: 1 of 2 are present, 2 are needed: this partition has NO quorum\n  * a: heard\n  * b: MISSING"
        ));
    }
}
