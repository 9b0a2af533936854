//! Tests of when the leader renews a lease, and when it proposes a successor.

use std::time::Duration;

use super::*;
use crate::state::{self, Member, MemberKind};

const LEADER: LeaderId = LeaderId { term: 1, member: 3 };
const INCARNATION: Incarnation = Incarnation { counter: 1, random: 1 };

fn at(milliseconds: u64) -> Instant {
    Instant::default() + Duration::from_millis(milliseconds)
}

struct Fixture {
    leader: Leader,
    state: ClusterState,
    actions: Vec<Action>,
    nonce: u64,
}

impl Fixture {
    /// `a` holds `data`, and `b` is in sync and wanted as its successor. The leader's term starts at 10 s.
    fn new() -> Self {
        let mut state = ClusterState::default();
        for (number, node) in (1..).zip(["a", "b"]) {
            let addresses = Vec::new();
            let fingerprint = String::new();
            let member =
                Member { number, kind: MemberKind::Node, addresses, fingerprint, incarnation: Some(INCARNATION) };
            state.members.insert(node.into(), member);
        }
        let grantee = |node: &str| Grantee { node: node.into(), incarnation: INCARNATION };
        let generations = BTreeMap::from([(0, 8)]);
        let found = generations.clone();
        let force = GrantEntry::Force {
            grantee: grantee("a"),
            lost: BTreeSet::new(),
            version: 0,
            found,
            generations,
            expiry_checked_by: None,
        };
        let mut fixture = Self { leader: Leader::new(LeaseTiming::ORDINARY, 7), state, actions: Vec::new(), nonce: 0 };
        fixture.apply(force);
        let claim = super::super::HolderClaim { epoch: 1, incarnation: INCARNATION, version: 1 };
        fixture.apply(GrantEntry::AddInSync { claim, replica: grantee("b") });
        fixture.handle(10_000, Event::Elected { leader: LEADER, since: at(10_000) });
        fixture.handle(10_000, Event::Want { resource: "data".into(), node: Some("b".into()) });
        fixture
    }

    fn apply(&mut self, entry: GrantEntry) {
        self.state.apply(LEADER, &state::Entry::Grant { resource: "data".into(), entry }).unwrap();
    }

    fn handle(&mut self, milliseconds: u64, event: Event) -> Vec<Action> {
        self.leader.handle(at(milliseconds), &self.state, event, &mut self.actions);
        std::mem::take(&mut self.actions)
    }

    /// Sends a renewal from `a`, confirms the leader immediately, and returns the resulting actions.
    fn renew(&mut self, milliseconds: u64, last_reply: Option<u64>) -> Vec<Action> {
        self.nonce += 1;
        let node = "a".into();
        let incarnation = INCARNATION;
        let nonce = self.nonce;
        let renewal = Renewal { node, incarnation, nonce, last_reply, grants: BTreeMap::from([("data".into(), 1)]) };
        match self.handle(milliseconds, Event::Renewal(renewal)).as_slice() {
            [Action::Confirm { round }] => self.handle(milliseconds, Event::Confirmed { round: *round }),
            actions => panic!("{actions:?}"),
        }
    }

    fn reply(&self) -> Action {
        let reply = RenewalReply { nonce: self.nonce, grants: BTreeMap::from([("data".into(), 1)]) };
        Action::Answer { node: "a".into(), answer: reply }
    }
}

fn is_grant_to(actions: &[Action], node: &str, expiry_checked_by: Option<LeaderId>) -> bool {
    matches!(actions, [Action::Propose { entry: GrantEntry::Grant { grantee, expiry_checked_by: found, .. }, .. }]
        if grantee.node == node && *found == expiry_checked_by)
}

#[test]
fn a_successor_waits_for_the_last_lease() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.renew(10_100, None), [fixture.reply()]);
    assert_eq!(fixture.leader.next_deadline(&fixture.state), Some(at(11_975)));
    assert_eq!(fixture.handle(11_974, Event::Tick), []);
    let actions = fixture.handle(11_975, Event::Tick);
    assert!(is_grant_to(&actions, "b", Some(LEADER)), "{actions:?}");
    assert_eq!(fixture.handle(12_500, Event::Tick), [], "the action is not repeated");
}

#[test]
fn new_leader_waits_a_full_lease_before_granting() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.handle(11_874, Event::Tick), []);
    assert!(is_grant_to(&fixture.handle(11_875, Event::Tick), "b", Some(LEADER)));
}

#[test]
fn from_the_proposal_on_the_old_grant_is_not_renewed() {
    let mut fixture = Fixture::new();
    fixture.handle(11_875, Event::Tick);
    assert_eq!(fixture.renew(11_900, None), []);
    fixture.handle(12_000, Event::Decided { resource: "data".into() });
    // The proposal was refused. The clock decides again whether to retry.
    fixture.handle(12_000, Event::Want { resource: "data".into(), node: None });
    fixture.handle(12_000, Event::Decided { resource: "data".into() });
    assert_eq!(fixture.renew(12_100, None), [fixture.reply()]);
}

#[test]
fn an_answer_needs_a_round_that_began_after_the_renewal() {
    let mut fixture = Fixture::new();
    let renewal = |nonce| {
        let grants = BTreeMap::from([("data".into(), 1)]);
        Event::Renewal(Renewal { node: "a".into(), incarnation: INCARNATION, nonce, last_reply: None, grants })
    };
    assert_eq!(fixture.handle(10_100, renewal(1)), [Action::Confirm { round: 1 }]);
    assert_eq!(fixture.handle(10_110, renewal(2)), []);
    let actions = fixture.handle(10_120, Event::Confirmed { round: 1 });
    assert!(
        matches!(actions.as_slice(), [Action::Confirm { round: 2 }, Action::Answer { answer: reply, .. }] if reply.nonce == 1)
    );
    assert_eq!(fixture.handle(10_130, Event::Confirmed { round: 1 }), [], "that round has ended");
    let actions = fixture.handle(10_140, Event::Confirmed { round: 2 });
    assert!(matches!(actions.as_slice(), [Action::Answer { answer: reply, .. }] if reply.nonce == 2));
}

#[test]
fn round_that_outlasts_the_renewal_interval_answers_only_the_renewals_before_it() {
    let mut fixture = Fixture::new();
    for nonce in 1..=3 {
        let grants = BTreeMap::from([("data".into(), 1)]);
        let renewal = Renewal { node: "a".into(), incarnation: INCARNATION, nonce, last_reply: None, grants };
        assert_eq!(fixture.handle(10_000 + 375 * nonce, Event::Renewal(renewal)), [Action::Confirm { round: nonce }]);
    }
    for round in [1, 3] {
        fixture.nonce = round;
        assert_eq!(fixture.handle(11_200, Event::Confirmed { round }), [fixture.reply()]);
    }
    assert_eq!(fixture.handle(11_200, Event::Confirmed { round: 2 }), []);
}

#[test]
fn holder_that_receives_no_replies_is_replaced() {
    let mut fixture = Fixture::new();
    for milliseconds in (10_100..11_600).step_by(375) {
        assert_eq!(fixture.renew(milliseconds, None), [fixture.reply()]);
    }
    // The first answer was given at 10.1 s, the last at 11.225 s.
    assert_eq!(fixture.renew(11_600, None), []);
    assert!(is_grant_to(&fixture.handle(13_100, Event::Tick), "b", Some(LEADER)));
}

#[test]
fn holder_that_receives_replies_again_keeps_its_lease() {
    let mut fixture = Fixture::new();
    fixture.renew(10_100, None);
    fixture.renew(11_500, Some(1));
    assert_eq!(fixture.renew(11_700, Some(1)), [fixture.reply()], "the second reply is not older than a lease");
}

#[test]
fn a_restarted_daemon_inherits_nothing_and_waits_like_others() {
    let mut fixture = Fixture::new();
    fixture.renew(10_100, None);
    let restarted = Incarnation { counter: 2, random: 2 };
    fixture.state.members.get_mut("a").expect("the member exists").incarnation = Some(restarted);
    assert_eq!(fixture.renew(10_200, Some(1)), [], "the old process may still run");
    fixture.handle(10_300, Event::Want { resource: "data".into(), node: Some("a".into()) });
    assert!(is_grant_to(&fixture.handle(11_975, Event::Tick), "a", Some(LEADER)));
}

#[test]
fn successor_is_granted_immediately_after_a_release() {
    let mut fixture = Fixture::new();
    fixture.renew(10_100, None);
    let claim = super::super::HolderClaim { epoch: 1, incarnation: INCARNATION, version: 2 };
    fixture.apply(GrantEntry::Release { claim, is_unfit: false });
    assert!(is_grant_to(&fixture.handle(10_200, Event::Tick), "b", None));
}

#[test]
fn a_new_holder_gets_the_time_to_renew() {
    let mut fixture = Fixture::new();
    let actions = fixture.handle(11_875, Event::Tick);
    let [Action::Propose { entry, .. }] = actions.as_slice() else { panic!("{actions:?}") };
    fixture.apply(entry.clone());
    fixture.handle(11_900, Event::Decided { resource: "data".into() });
    fixture.handle(11_900, Event::Want { resource: "data".into(), node: Some("a".into()) });
    assert_eq!(fixture.leader.next_deadline(&fixture.state), None, "a is no longer in the in-sync set");
    fixture.state.members.get_mut("b").expect("the member exists").incarnation =
        Some(Incarnation { counter: 2, random: 2 });
    fixture.handle(11_900, Event::Want { resource: "data".into(), node: Some("b".into()) });
    assert_eq!(fixture.leader.next_deadline(&fixture.state), Some(at(11_875 + 1_875)));
}

#[test]
fn even_force_waits_for_a_lease() {
    let mut fixture = Fixture::new();
    fixture.renew(10_100, None);
    fixture.handle(10_200, Event::Want { resource: "data".into(), node: None });
    let lost = BTreeSet::from(["a".into()]);
    let found = BTreeMap::from([(0, 2)]);
    let force = Event::Force { resource: "data".into(), node: "b".into(), lost, found };
    assert_eq!(fixture.handle(10_200, force), []);
    let actions = fixture.handle(11_975, Event::Tick);
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: GrantEntry::Force { .. }, .. }]), "{actions:?}");
}

#[test]
fn force_is_refused_while_the_holder_lives() {
    let mut fixture = Fixture::new();
    let lost = BTreeSet::from(["a".into()]);
    let found = BTreeMap::from([(0, 2)]);
    fixture.handle(10_200, Event::Force { resource: "data".into(), node: "b".into(), lost, found });
    assert_eq!(fixture.renew(10_300, None), [Action::Refuse { resource: "data".into() }, fixture.reply()]);
}

#[test]
fn force_is_void_after_the_record_changes() {
    let mut fixture = Fixture::new();
    fixture.handle(10_200, Event::Want { resource: "data".into(), node: None });
    let lost = BTreeSet::from(["a".into()]);
    let found = BTreeMap::from([(0, 2)]);
    fixture.handle(10_200, Event::Force { resource: "data".into(), node: "b".into(), lost, found });
    let grantee = Grantee { node: "a".into(), incarnation: INCARNATION };
    let generations = BTreeMap::from([(0, 20)]);
    fixture.apply(GrantEntry::Grant { grantee, after: 1, generations, expiry_checked_by: Some(LEADER) });
    assert_eq!(fixture.handle(13_000, Event::Tick), [], "the resource was granted in the meantime");
}
