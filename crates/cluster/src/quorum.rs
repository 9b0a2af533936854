//! Votes: who has one, who is missing, and what would follow if one more member were lost.
//!
//! Whoever hears a majority of the votes, its own among them, may decide. Two voters without a third cannot lose one: the other could be
//! cut off and just as alive. That is said plainly, with what cures it.
//!
//! Not here: counting votes (`manager::consensus`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use super::configuration::NoQuorum;
use super::grants::Means;
use super::state::{ClusterState, MemberKind};

/// A member with a vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// Its name.
    pub name: String,
    /// What it is there for.
    pub kind: MemberKind,
    /// Whether it is heard now.
    pub is_heard: bool,
    /// How many votes it has; 1 or more.
    pub votes: usize,
}

/// What a node knows of its tie-breakers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// Of two halves: by what this one would go on if the other were lost now.
    pub means: Option<Means>,
    /// Why the shared disk gives this node no vote.
    pub disk: Option<String>,
    /// Why this node must neither fence, nor claim the disk's vote, nor take a volume over.
    pub veto: Option<String>,
}

/// All who vote, and what depends on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Electorate {
    /// By name.
    pub voters: Vec<Voter>,
    /// What services do without a majority.
    pub policy: NoQuorum,
    /// What breaks a tie, as it looks from here.
    pub readiness: Readiness,
    /// Replicated volumes, each with the nodes that have its current data.
    pub copies: BTreeMap<String, BTreeSet<String>>,
}

/// What is left when one more member is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outlook {
    /// The others decide, and take over what ran there.
    GoesOn {
        /// Votes that are left.
        left: usize,
    },
    /// The other one of two makes sure that it is dead, and goes on.
    AfterFencing,
    /// The other one of two claims the vote of the shared disk, and goes on.
    WithDisk,
    /// The other one of two cannot know whether it is dead: a person has to say so.
    ByHand,
    /// Nobody decides.
    Stops {
        /// Votes that are left.
        left: usize,
    },
}

/// Of two members that cannot fence each other.
const NO_THIRD_VOTE: &str =
    "the cluster has only two votes, so it cannot fail over automatically if one member is lost";

/// Of a cluster whose services go on without a majority.
const IGNORES_QUORUM: &str =
    "no-quorum-policy is ignore: both halves of a partitioned cluster run every service, which can corrupt data";

/// What helps those two.
const CURE: &str = "The surviving node cannot know whether the other is dead. Add an arbiter as a third vote, on any small \
     machine: run `shimai cluster token` here and `shimai cluster join --arbiter` there. Or add a shared quorum \
     disk: `shimai property set quorum-disk=DISK`. Or configure power fencing: `shimai stonith create`.";

/// How many votes decide.
#[must_use]
pub const fn majority(votes: usize) -> usize {
    votes / 2 + 1
}

impl Electorate {
    /// Those who have a vote in this state. `voters` says of each member how many votes it has, and whether it is heard.
    #[must_use]
    pub fn of(state: &ClusterState, voters: &BTreeMap<String, (usize, bool)>, readiness: Readiness) -> Self {
        let members = state.members.iter().filter_map(|(name, member)| {
            let (votes, is_heard) = *voters.get(name).filter(|(votes, _)| *votes > 0)?;
            Some(Voter { name: name.clone(), kind: member.kind, is_heard, votes })
        });
        let voters: Vec<Voter> = members.collect();
        let policy = state.configuration().map(|configuration| configuration.options.no_quorum);
        let copies =
            state.grants.records().map(|(name, record)| (name.into(), record.counted.keys().cloned().collect()));
        Self { voters, policy: policy.unwrap_or(NoQuorum::Stop), readiness, copies: copies.collect() }
    }

    /// The votes of those who are meant.
    pub fn votes(&self, is_meant: impl Fn(&Voter) -> bool) -> usize {
        self.voters.iter().filter(|voter| is_meant(voter)).map(|voter| voter.votes).sum()
    }

    fn heard(&self) -> usize {
        self.votes(|voter| voter.is_heard)
    }

    /// How many votes there are.
    #[must_use]
    pub fn all(&self) -> usize {
        self.votes(|_| true)
    }

    /// How many decide.
    #[must_use]
    pub fn needed(&self) -> usize {
        majority(self.all())
    }

    /// Whether two members have half of the votes each.
    fn are_halves(&self) -> bool {
        matches!(&self.voters[..], [one, other] if one.votes == other.votes)
    }

    /// Whether the others go on by themselves, whichever member is lost.
    #[must_use]
    pub fn survives_any_loss(&self) -> bool {
        self.voters.iter().all(|voter| !matches!(self.without(&voter.name), Outlook::ByHand | Outlook::Stops { .. }))
    }

    /// Whether those who are heard may decide.
    #[must_use]
    pub fn has_majority(&self) -> bool {
        self.heard() >= self.needed()
    }

    /// What follows if this member is lost besides those that are missing already.
    #[must_use]
    pub fn without(&self, name: &str) -> Outlook {
        let left = self.votes(|voter| voter.is_heard && voter.name != name);
        match (left >= self.needed(), self.are_halves() && left > 0, self.readiness.means) {
            (true, ..) => Outlook::GoesOn { left },
            (false, true, Some(Means::Fencing)) => Outlook::AfterFencing,
            (false, true, Some(Means::Register)) => Outlook::WithDisk,
            (false, true, None) => Outlook::ByHand,
            (false, false, _) => Outlook::Stops { left },
        }
    }

    /// Volumes whose only current copy is on this node.
    fn lost_with(&self, name: &str) -> Vec<&str> {
        let is_last = |nodes: &BTreeSet<String>| nodes.len() == 1 && nodes.contains(name);
        self.copies.iter().filter(|(_, nodes)| is_last(nodes)).map(|(volume, _)| volume.as_str()).collect()
    }

    /// Who votes, and who is missing.
    #[must_use]
    pub fn status(&self) -> String {
        let (heard, all, needed) = (self.heard(), self.all(), self.needed());
        let verdict = if self.has_majority() { "this partition has quorum" } else { "this partition has NO quorum" };
        let mut text = format!("Votes: {heard} of {all} are present, {needed} are needed: {verdict}");
        for voter in &self.voters {
            let kind = if voter.kind == MemberKind::Arbiter { " (arbiter)" } else { "" };
            let _ = write!(text, "\n  * {}{kind}: {}", voter.name, if voter.is_heard { "heard" } else { "MISSING" });
            if voter.votes > 1 {
                let _ = write!(text, ", {} votes", voter.votes);
            }
        }
        for trouble in self.troubles() {
            let _ = write!(text, "\n  * {trouble}");
        }
        if let Some(warning) = self.warning() {
            let _ = write!(text, "\n\n{warning}.\n{CURE}");
        }
        text
    }

    /// What every reader has to know, as long as it is so.
    #[must_use]
    pub fn warning(&self) -> Option<&'static str> {
        (self.are_halves() && self.readiness.means.is_none()).then_some(NO_THIRD_VOTE)
    }

    /// All that every reader has to know, as long as it is so.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let ignores = (self.policy == NoQuorum::Ignore).then_some(IGNORES_QUORUM);
        self.warning().into_iter().chain(ignores).map(str::to_owned).chain(self.troubles()).collect()
    }

    fn troubles(&self) -> impl Iterator<Item = String> {
        let disk = self.readiness.disk.iter().map(|why| format!("the quorum disk gives this node no vote: {why}"));
        let veto = self.readiness.veto.iter();
        disk.chain(veto.map(|why| format!("this node will not fence or take over a volume: {why}")))
    }

    /// What would follow if any further member were lost.
    #[must_use]
    pub fn explain(&self) -> String {
        let mut text = self.status();
        let (all, needed) = (self.all(), self.needed());
        let _ = write!(
            text,
            "\n\nQuorum needs {needed} of {all} votes, so {} may be missing. If one more member is lost:",
            all - needed
        );
        for voter in self.voters.iter().filter(|voter| voter.is_heard) {
            let _ = write!(text, "\n  * {}: {}", voter.name, self.sentence(self.without(&voter.name), voter.kind));
            let lost = self.lost_with(&voter.name);
            if !lost.is_empty() {
                let _ = write!(
                    text,
                    ". It has the only in-sync copy of {}, which stays unavailable until {} is back",
                    lost.join(", "),
                    voter.name
                );
            }
        }
        if self.heard() == 0 {
            text.push_str("\n  * no member is reachable");
        }
        text
    }

    /// What follows where nobody decides.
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

    fn sentence(&self, outlook: Outlook, kind: MemberKind) -> String {
        let (needed, then) = (self.needed(), self.without_majority());
        match (outlook, kind) {
            (Outlook::GoesOn { left }, MemberKind::Node) => {
                format!("{left} votes are left, and {needed} are needed: the other nodes take over its services")
            }
            (Outlook::GoesOn { left }, MemberKind::Arbiter) => {
                format!("{left} votes are left, and {needed} are needed: nothing stops")
            }
            (Outlook::AfterFencing, _) => "the other node fences it and continues alone".to_owned(),
            (Outlook::WithDisk, _) => {
                "the other node claims the vote of the quorum disk and continues alone".to_owned()
            }
            (Outlook::ByHand, _) => {
                format!(
                    "the other node has no majority: {then}, until this node is back or `shimai stonith confirm` \
                     declares it dead"
                )
            }
            (Outlook::Stops { left }, _) => {
                let votes = if left == 1 { "vote is" } else { "votes are" };
                format!("{left} {votes} left, and {needed} are needed: {then}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Voters by name; in brackets who is missing, with a star who is an arbiter, a plus for each further vote.
    fn electorate(names: &str) -> Electorate {
        let voter = |word: &str| Voter {
            name: word.trim_matches(['(', ')', '*', '+']).to_owned(),
            kind: if word.contains('*') { MemberKind::Arbiter } else { MemberKind::Node },
            is_heard: !word.starts_with('('),
            votes: 1 + word.matches('+').count(),
        };
        let voters = names.split(' ').map(voter).collect();
        Electorate { voters, policy: NoQuorum::Stop, readiness: Readiness::default(), copies: BTreeMap::new() }
    }

    #[test]
    fn a_majority_is_more_than_half() {
        let table = [(1, 1, 0), (2, 2, 0), (3, 2, 1), (4, 3, 1), (5, 3, 2), (7, 4, 3), (13, 7, 6)];
        for (voters, needed, may_fail) in table {
            assert_eq!((majority(voters), voters - majority(voters)), (needed, may_fail), "{voters}");
        }
    }

    #[test]
    fn what_follows_if_one_more_is_lost() {
        let case = |names: &str, lost: &str, expected: Outlook| {
            assert_eq!(electorate(names).without(lost), expected, "{names}")
        };
        case("a b c*", "a", Outlook::GoesOn { left: 2 });
        case("a b c*", "c", Outlook::GoesOn { left: 2 });
        case("a b (c*)", "a", Outlook::Stops { left: 1 });
        // It is lost already.
        case("a b (c*)", "c", Outlook::GoesOn { left: 2 });
        case("a b c d", "a", Outlook::GoesOn { left: 3 });
        case("a b c (d)", "a", Outlook::Stops { left: 2 });
        case("a b", "a", Outlook::ByHand);
        case("a (b)", "a", Outlook::Stops { left: 0 });
        case("a", "a", Outlook::Stops { left: 0 });
        case("a+ b", "b", Outlook::GoesOn { left: 2 });
        case("a+ b", "a", Outlook::Stops { left: 1 });
        case("a+ b+", "a", Outlook::ByHand);
        case("a+ b c (d)", "b", Outlook::GoesOn { left: 3 });
        let ready = |means| Electorate { readiness: Readiness { means, ..Readiness::default() }, ..electorate("a b") };
        assert_eq!(ready(Some(Means::Register)).without("b"), Outlook::WithDisk);
        let armed = ready(Some(Means::Fencing));
        assert_eq!(armed.without("b"), Outlook::AfterFencing);
        assert_eq!((armed.warning(), electorate("a b c").warning()), (None, None));
        let careless = Electorate { policy: NoQuorum::Ignore, ..electorate("a b") };
        assert_eq!((careless.warnings().len(), electorate("a b c").warnings().len()), (2, 0));
    }

    #[test]
    fn three_votes_are_explained() {
        let mut three = electorate("a b c*");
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
        assert_eq!(three.explain(), expected);
    }

    #[test]
    fn two_votes_without_a_third_are_called_what_they_are() {
        let text = electorate("a b").explain();
        for expected in [
            "so it cannot fail over automatically if one member is lost.\nThe surviving node cannot know",
            "`shimai cluster join --arbiter`",
            "* a: the other node has no majority: services stop, and writes block, until this node is back or \
             `shimai stonith confirm`",
        ] {
            assert!(text.contains(expected), "{text}");
        }
        let alone = electorate("a (b)").status();
        assert!(alone.starts_with(
            "Votes: 1 of 2 are present, 2 are needed: this partition has NO quorum\n  * a: heard\n  * b: MISSING"
        ));
    }
}
