//! Tests of two-node failover: which node may fence, and when a confirmation is valid.

use super::*;
use crate::state::{Entry, LeaderId, Member, MemberKind};

fn incarnation(counter: u64) -> Incarnation {
    Incarnation { counter, random: counter }
}

fn at(milliseconds: u64) -> Instant {
    Instant::default() + Duration::from_millis(milliseconds)
}

struct Fixture {
    failover: TwoNodeFailover,
    state: ClusterState,
    voters: BTreeSet<String>,
    is_leading: bool,
    method: Option<FailoverMethod>,
    is_vetoed: bool,
}

impl Fixture {
    /// This node is `a`. Both nodes are in their first incarnation, and the pair is not armed.
    fn new() -> Self {
        let mut state = ClusterState::default();
        for (number, node) in (1..).zip(["a", "b"]) {
            let addresses = Vec::new();
            let fingerprint = String::new();
            let member =
                Member { number, kind: MemberKind::Node, addresses, fingerprint, incarnation: Some(incarnation(1)) };
            state.members.insert(node.into(), member);
        }
        let failover = TwoNodeFailover::new("a".into(), incarnation(1), Duration::from_secs(5));
        Self {
            failover,
            state,
            voters: ["a".into(), "b".into()].into(),
            is_leading: false,
            method: Some(FailoverMethod::Fencing),
            is_vetoed: false,
        }
    }

    fn armed() -> Self {
        let mut fixture = Self::new();
        fixture.apply(Entry::Arm { starts: [("a".into(), incarnation(1)), ("b".into(), incarnation(1))].into() });
        fixture
    }

    fn apply(&mut self, entry: Entry) {
        self.state.apply(LeaderId::default(), &entry).unwrap();
    }

    fn handle(&mut self, milliseconds: u64, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        let Self { ref state, ref voters, is_leading, method, is_vetoed, .. } = *self;
        let view =
            View { state, voters, is_leading, membership_epoch: state.membership_epoch, means: method, is_vetoed };
        self.failover.handle(at(milliseconds), view, event, &mut actions);
        actions
    }
}

fn fence_request(request: u64) -> Action {
    Action::Fence { request, victim: Grantee { node: "b".into(), incarnation: incarnation(1) } }
}

#[test]
fn unarmed_node_waits_for_its_peer() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.handle(0, Event::Lost), []);
    let mut fixture = Fixture::armed();
    fixture.apply(Entry::Start { node: "a".into(), incarnation: incarnation(2) });
    assert_eq!(fixture.handle(0, Event::Lost), [], "every start disarms");
    let mut fixture = Fixture::armed();
    fixture.voters = ["a".into()].into();
    assert_eq!(fixture.handle(0, Event::Lost), [], "a learner has no vote, so it cannot continue alone");
}

#[test]
fn first_ranked_node_fences_and_starts_a_new_voter_set_epoch() {
    let mut fixture = Fixture::armed();
    assert_eq!(fixture.handle(100, Event::Lost), [Action::StopConsensus, fence_request(1)]);
    assert_eq!(fixture.handle(200, Event::Fenced { request: 1, is_confirmed: false }), []);
    assert_eq!(fixture.failover.next_deadline(), Some(at(2200)));
    assert_eq!(fixture.handle(2200, Event::Tick), [fence_request(2)]);
    assert_eq!(fixture.handle(2300, Event::Fenced { request: 1, is_confirmed: true }), [], "that request has ended");
    let actions = fixture.handle(2400, Event::Fenced { request: 2, is_confirmed: true });
    assert!(
        matches!(actions.as_slice(), [Action::Rewrite { membership_epoch: epoch, dead, since }] if (epoch.number, dead.as_deref(), *since) == (1, Some("b"), at(100)))
    );
}

#[test]
fn second_ranked_node_fences_only_after_a_delay() {
    let mut fixture = Fixture::armed();
    assert_eq!(
        fixture.handle(100, Event::Lost),
        [Action::StopConsensus, fence_request(1)],
        "the node whose name sorts first fences first"
    );
    let mut fixture = Fixture::armed();
    fixture.failover = TwoNodeFailover::new("b".into(), incarnation(1), Duration::from_secs(5));
    assert_eq!(fixture.handle(100, Event::Lost), []);
    assert_eq!(fixture.handle(5099, Event::Tick), []);
    let target = Grantee { node: "a".into(), incarnation: incarnation(1) };
    assert_eq!(
        fixture.handle(5100, Event::Tick),
        [Action::StopConsensus, Action::Fence { request: 1, victim: target }]
    );
}

#[test]
fn operator_confirmation_lets_an_unarmed_node_continue() {
    let mut fixture = Fixture::new();
    let actions = fixture.handle(100, Event::Buried);
    assert!(matches!(actions.as_slice(), [Action::StopConsensus, Action::Rewrite { since, .. }] if *since == at(100)));
    assert_eq!(fixture.handle(200, Event::Buried), [], "the rewrite is already in progress");
    let mut fixture = Fixture::armed();
    fixture.handle(100, Event::Lost);
    let actions = fixture.handle(900, Event::Buried);
    assert!(
        matches!(actions.as_slice(), [Action::Rewrite { since, .. }] if *since == at(100)),
        "the time is that of the fence request"
    );
    assert_eq!(fixture.handle(950, Event::Fenced { request: 1, is_confirmed: true }), []);
}

#[test]
fn fence_confirmation_is_void_after_contact_with_the_peer() {
    let mut fixture = Fixture::armed();
    fixture.handle(100, Event::Lost);
    assert_eq!(fixture.handle(200, Event::Heard { incarnation: incarnation(2) }), [Action::StartConsensus]);
    assert_eq!(fixture.handle(300, Event::Fenced { request: 1, is_confirmed: true }), []);
    assert_eq!(fixture.handle(400, Event::Lost), [], "both have to agree again");
}

#[test]
fn the_leader_arms_a_pair_of_voters() {
    let mut fixture = Fixture::new();
    fixture.is_leading = true;
    let incarnations = BTreeMap::from([("a".into(), incarnation(1)), ("b".into(), incarnation(1))]);
    assert_eq!(fixture.handle(0, Event::Tick), [Action::Arm { starts: incarnations.clone() }]);
    assert_eq!(fixture.handle(10, Event::Tick), [], "the request is already in flight");
    fixture.apply(Entry::Arm { starts: incarnations });
    assert_eq!(fixture.handle(9000, Event::Tick), []);
    let mut fixture = Fixture::new();
    (fixture.is_leading, fixture.voters) = (true, ["a".into()].into());
    assert_eq!(fixture.handle(0, Event::Tick), [], "the other one is a learner");
}

#[test]
fn store_that_lacks_a_known_incarnation_is_detected() {
    assert_eq!(missing_incarnation(&[incarnation(1), incarnation(3)], &[incarnation(1)]), None);
    assert_eq!(missing_incarnation(&[incarnation(1)], &[incarnation(1), incarnation(2)]), Some(incarnation(2)));
}

#[test]
fn exactly_one_node_goes_first_for_any_set_of_holders() {
    for (holders, first) in [(&[][..], "a"), (&["b"], "b"), (&["b", "a"], "a")] {
        let mut fixture = Fixture::new();
        for node in holders {
            let grantee = Grantee { node: (*node).into(), incarnation: incarnation(1) };
            let lost = BTreeSet::new();
            let found = [(0, 6)].into();
            let generations = [(0, 8)].into();
            let entry = crate::grants::GrantEntry::Force {
                grantee,
                lost,
                version: 0,
                found,
                generations,
                expiry_checked_by: None,
            };
            fixture.apply(Entry::Grant { resource: format!("of-{node}"), entry });
        }
        let found = (goes_first(&fixture.state, "a", "b"), goes_first(&fixture.state, "b", "a"));
        assert_eq!(found, (first == "a", first == "b"), "{holders:?}");
    }
}

#[test]
fn veto_delays_fencing_until_it_is_lifted() {
    let mut fixture = Fixture { is_vetoed: true, ..Fixture::armed() };
    assert_eq!((fixture.handle(100, Event::Lost), fixture.failover.next_deadline()), (vec![], None));
    fixture.is_vetoed = false;
    assert_eq!(fixture.handle(900, Event::Tick), [Action::StopConsensus, fence_request(1)]);
}

fn mark(number: u64, claims: bool) -> QuorumMark {
    QuorumMark { membership_epoch: MembershipEpoch { number, random: 0 }, claims }
}

/// A node in voter-set epoch 7 whose claim is being written to the quorum disk.
fn claiming() -> Fixture {
    let mut fixture = Fixture { method: Some(FailoverMethod::Register), ..Fixture::new() };
    fixture.state.membership_epoch.number = 7;
    assert_eq!(fixture.handle(0, Event::Tick), [Action::Mark(mark(7, false))]);
    assert_eq!(fixture.handle(100, Event::Lost), [Action::StopConsensus], "one write at a time");
    let free = Event::Marked { other: Some(mark(7, false)) };
    assert_eq!(
        fixture.handle(110, free),
        [Action::Mark(mark(7, true))],
        "a read from before the claim does not win the vote"
    );
    fixture
}

#[test]
fn claim_wins_only_against_a_non_claiming_mark_of_the_same_epoch() {
    let mut fixture = claiming();
    let actions = fixture.handle(120, Event::Marked { other: Some(mark(7, false)) });
    assert!(matches!(actions[..], [Action::Rewrite { dead: None, since, .. }] if since == at(100)), "{actions:?}");
    assert_eq!(fixture.handle(9000, Event::Tick), [], "the claim is never withdrawn");
    for other in [Some(mark(7, true)), Some(mark(8, false)), Some(mark(6, false)), None] {
        let actions = claiming().handle(120, Event::Marked { other });
        assert_eq!(actions, [Action::StartConsensus, Action::Mark(mark(7, false))], "{other:?}");
    }
}

#[test]
fn claim_is_withdrawn_on_contact_with_the_peer() {
    let mut fixture = claiming();
    assert_eq!(fixture.handle(115, Event::Heard { incarnation: incarnation(1) }), [Action::StartConsensus]);
    assert_eq!(fixture.handle(120, Event::Marked { other: Some(mark(7, false)) }), [Action::Mark(mark(7, false))]);
}

#[test]
fn node_that_starts_alone_does_not_claim_the_quorum_disk() {
    let failover = TwoNodeFailover::new("a".into(), incarnation(2), Duration::ZERO);
    let mut fixture = Fixture { method: Some(FailoverMethod::Register), failover, ..Fixture::new() };
    assert_eq!(fixture.handle(0, Event::Lost), [Action::Mark(mark(0, false))]);
}

#[test]
fn operator_confirmation_is_written_to_the_disk_and_refused_if_the_peer_claimed() {
    let confirmed_dead = |milliseconds, event| {
        let mut fixture = Fixture { method: Some(FailoverMethod::Register), ..Fixture::new() };
        assert_eq!(fixture.handle(0, Event::Buried), [Action::StopConsensus, Action::Mark(mark(0, true))]);
        fixture.handle(milliseconds, event).remove(0)
    };
    assert_eq!(confirmed_dead(10, Event::Marked { other: Some(mark(0, true)) }), Action::Refuse);
    for (milliseconds, event) in [(10, Event::Marked { other: None }), (5000, Event::Tick)] {
        assert!(
            matches!(confirmed_dead(milliseconds, event), Action::Rewrite { dead: Some(_), .. }),
            "the disk is lost, too"
        );
    }
}
