//! Tests of two-node failover: which node may fence, and when a confirmation is valid.

use super::*;
use crate::state::{Entry, LeaderId, Member, MemberKind};

fn start(counter: u64) -> Incarnation {
    Incarnation { counter, random: counter }
}

fn at(milliseconds: u64) -> Instant {
    Instant::default() + Duration::from_millis(milliseconds)
}

struct Table {
    pair: Pair,
    state: ClusterState,
    voters: BTreeSet<String>,
    is_leading: bool,
    means: Option<Means>,
    is_vetoed: bool,
}

impl Table {
    /// This node is `a`. Both nodes are in their first incarnation, and the pair is not armed.
    fn new() -> Self {
        let mut state = ClusterState::default();
        for (number, node) in (1..).zip(["a", "b"]) {
            let (addresses, fingerprint) = (Vec::new(), String::new());
            let member = Member { number, kind: MemberKind::Node, addresses, fingerprint, incarnation: Some(start(1)) };
            state.members.insert(node.into(), member);
        }
        let pair = Pair::new("a".into(), start(1), Duration::from_secs(5));
        Self {
            pair,
            state,
            voters: ["a".into(), "b".into()].into(),
            is_leading: false,
            means: Some(Means::Fencing),
            is_vetoed: false,
        }
    }

    fn armed() -> Self {
        let mut table = Self::new();
        table.apply(Entry::Arm { starts: [("a".into(), start(1)), ("b".into(), start(1))].into() });
        table
    }

    fn apply(&mut self, entry: Entry) {
        self.state.apply(LeaderId::default(), &entry).unwrap();
    }

    fn handle(&mut self, milliseconds: u64, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        let Self { ref state, ref voters, is_leading, means, is_vetoed, .. } = *self;
        let view = View { state, voters, is_leading, charter: state.charter, means, is_vetoed };
        self.pair.handle(at(milliseconds), view, event, &mut actions);
        actions
    }
}

fn shot(request: u64) -> Action {
    Action::Fence { request, victim: Grantee { node: "b".into(), incarnation: start(1) } }
}

#[test]
fn unarmed_node_waits_for_its_peer() {
    let mut table = Table::new();
    assert_eq!(table.handle(0, Event::Lost), []);
    let mut table = Table::armed();
    table.apply(Entry::Start { node: "a".into(), incarnation: start(2) });
    assert_eq!(table.handle(0, Event::Lost), [], "every start disarms");
    let mut table = Table::armed();
    table.voters = ["a".into()].into();
    assert_eq!(table.handle(0, Event::Lost), [], "a learner has no vote to go on with");
}

#[test]
fn first_ranked_node_fences_and_starts_a_new_voter_set_epoch() {
    let mut table = Table::armed();
    assert_eq!(table.handle(100, Event::Lost), [Action::StopConsensus, shot(1)]);
    assert_eq!(table.handle(200, Event::Fenced { request: 1, is_confirmed: false }), []);
    assert_eq!(table.pair.next_deadline(), Some(at(2200)));
    assert_eq!(table.handle(2200, Event::Tick), [shot(2)]);
    assert_eq!(table.handle(2300, Event::Fenced { request: 1, is_confirmed: true }), [], "that request is over");
    let actions = table.handle(2400, Event::Fenced { request: 2, is_confirmed: true });
    assert!(
        matches!(actions.as_slice(), [Action::Rewrite { charter, dead, since }] if (charter.number, dead.as_deref(), *since) == (1, Some("b"), at(100)))
    );
}

#[test]
fn second_ranked_node_fences_only_after_a_delay() {
    let mut table = Table::armed();
    assert_eq!(table.handle(100, Event::Lost), [Action::StopConsensus, shot(1)], "the first by name");
    let mut table = Table::armed();
    table.pair = Pair::new("b".into(), start(1), Duration::from_secs(5));
    assert_eq!(table.handle(100, Event::Lost), []);
    assert_eq!(table.handle(5099, Event::Tick), []);
    let victim = Grantee { node: "a".into(), incarnation: start(1) };
    assert_eq!(table.handle(5100, Event::Tick), [Action::StopConsensus, Action::Fence { request: 1, victim }]);
}

#[test]
fn operator_confirmation_lets_an_unarmed_node_continue() {
    let mut table = Table::new();
    let actions = table.handle(100, Event::Buried);
    assert!(matches!(actions.as_slice(), [Action::StopConsensus, Action::Rewrite { since, .. }] if *since == at(100)));
    assert_eq!(table.handle(200, Event::Buried), [], "it is under way");
    let mut table = Table::armed();
    table.handle(100, Event::Lost);
    let actions = table.handle(900, Event::Buried);
    assert!(matches!(actions.as_slice(), [Action::Rewrite { since, .. }] if *since == at(100)), "it was shot at then");
    assert_eq!(table.handle(950, Event::Fenced { request: 1, is_confirmed: true }), []);
}

#[test]
fn fence_confirmation_is_void_after_contact_with_the_peer() {
    let mut table = Table::armed();
    table.handle(100, Event::Lost);
    assert_eq!(table.handle(200, Event::Heard { incarnation: start(2) }), [Action::StartConsensus]);
    assert_eq!(table.handle(300, Event::Fenced { request: 1, is_confirmed: true }), []);
    assert_eq!(table.handle(400, Event::Lost), [], "both have to agree again");
}

#[test]
fn the_leader_arms_a_pair_of_voters() {
    let mut table = Table::new();
    table.is_leading = true;
    let starts = BTreeMap::from([("a".into(), start(1)), ("b".into(), start(1))]);
    assert_eq!(table.handle(0, Event::Tick), [Action::Arm { starts: starts.clone() }]);
    assert_eq!(table.handle(10, Event::Tick), [], "it is on its way");
    table.apply(Entry::Arm { starts });
    assert_eq!(table.handle(9000, Event::Tick), []);
    let mut table = Table::new();
    (table.is_leading, table.voters) = (true, ["a".into()].into());
    assert_eq!(table.handle(0, Event::Tick), [], "the other one is a learner");
}

#[test]
fn store_that_lacks_a_known_incarnation_is_detected() {
    assert_eq!(forgotten_start(&[start(1), start(3)], &[start(1)]), None);
    assert_eq!(forgotten_start(&[start(1)], &[start(1), start(2)]), Some(start(2)));
}

#[test]
fn exactly_one_node_goes_first_for_any_set_of_holders() {
    for (holders, first) in [(&[][..], "a"), (&["b"], "b"), (&["b", "a"], "a")] {
        let mut table = Table::new();
        for node in holders {
            let grantee = Grantee { node: (*node).into(), incarnation: start(1) };
            let (lost, found, generations) = (BTreeSet::new(), [(0, 6)].into(), [(0, 8)].into());
            let entry = crate::grants::Entry::Force { grantee, lost, version: 0, found, generations, judged: None };
            table.apply(Entry::Grant { resource: format!("of-{node}"), entry });
        }
        let found = (goes_first(&table.state, "a", "b"), goes_first(&table.state, "b", "a"));
        assert_eq!(found, (first == "a", first == "b"), "{holders:?}");
    }
}

#[test]
fn veto_delays_fencing_until_it_is_lifted() {
    let mut table = Table { is_vetoed: true, ..Table::armed() };
    assert_eq!((table.handle(100, Event::Lost), table.pair.next_deadline()), (vec![], None));
    table.is_vetoed = false;
    assert_eq!(table.handle(900, Event::Tick), [Action::StopConsensus, shot(1)]);
}

fn mark(number: u64, claims: bool) -> Mark {
    Mark { charter: Charter { number, random: 0 }, claims }
}

/// A node in voter-set epoch 7 whose claim is being written to the quorum disk.
fn claiming() -> Table {
    let mut table = Table { means: Some(Means::Register), ..Table::new() };
    table.state.charter.number = 7;
    assert_eq!(table.handle(0, Event::Tick), [Action::Mark(mark(7, false))]);
    assert_eq!(table.handle(100, Event::Lost), [Action::StopConsensus], "one write at a time");
    let free = Event::Marked { other: Some(mark(7, false)) };
    assert_eq!(table.handle(110, free), [Action::Mark(mark(7, true))], "what was read before the claim wins nothing");
    table
}

#[test]
fn claim_wins_only_against_a_non_claiming_mark_of_the_same_epoch() {
    let mut table = claiming();
    let actions = table.handle(120, Event::Marked { other: Some(mark(7, false)) });
    assert!(matches!(actions[..], [Action::Rewrite { dead: None, since, .. }] if since == at(100)), "{actions:?}");
    assert_eq!(table.handle(9000, Event::Tick), [], "it is never taken back");
    for other in [Some(mark(7, true)), Some(mark(8, false)), Some(mark(6, false)), None] {
        let actions = claiming().handle(120, Event::Marked { other });
        assert_eq!(actions, [Action::StartConsensus, Action::Mark(mark(7, false))], "{other:?}");
    }
}

#[test]
fn claim_is_withdrawn_on_contact_with_the_peer() {
    let mut table = claiming();
    assert_eq!(table.handle(115, Event::Heard { incarnation: start(1) }), [Action::StartConsensus]);
    assert_eq!(table.handle(120, Event::Marked { other: Some(mark(7, false)) }), [Action::Mark(mark(7, false))]);
}

#[test]
fn node_that_starts_alone_does_not_claim_the_quorum_disk() {
    let pair = Pair::new("a".into(), start(2), Duration::ZERO);
    let mut table = Table { means: Some(Means::Register), pair, ..Table::new() };
    assert_eq!(table.handle(0, Event::Lost), [Action::Mark(mark(0, false))]);
}

#[test]
fn operator_confirmation_is_written_to_the_disk_and_refused_if_the_peer_claimed() {
    let buried = |milliseconds, event| {
        let mut table = Table { means: Some(Means::Register), ..Table::new() };
        assert_eq!(table.handle(0, Event::Buried), [Action::StopConsensus, Action::Mark(mark(0, true))]);
        table.handle(milliseconds, event).remove(0)
    };
    assert_eq!(buried(10, Event::Marked { other: Some(mark(0, true)) }), Action::Refuse);
    for (milliseconds, event) in [(10, Event::Marked { other: None }), (5000, Event::Tick)] {
        assert!(matches!(buried(milliseconds, event), Action::Rewrite { dead: Some(_), .. }), "the disk is lost, too");
    }
}
