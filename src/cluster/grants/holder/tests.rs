//! Tests of the holder: promotion, lost replicas and demotion.

use std::collections::BTreeSet;

use super::*;
use crate::grants::HolderClaim;
use crate::state::{self, LeaderId, Member, MemberKind};

const LEADER: LeaderId = LeaderId { term: 1, member: 3 };
const INCARNATION: Incarnation = Incarnation { counter: 1, random: 1 };

fn at(milliseconds: u64) -> Instant {
    Instant::default() + Duration::from_millis(milliseconds)
}

fn nodes(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn peer_connected(incarnation: Incarnation, is_mirrored: bool) -> Event {
    let replica = Some(Grantee { node: "b".into(), incarnation });
    Event::PeerState { resource: "data".into(), replica, is_mirrored, is_current: Some(true) }
}

fn lost(node: &str) -> Event {
    Event::Lost { resource: "data".into(), node: node.into() }
}

struct Fixture {
    holder: Holder,
    state: ClusterState,
}

impl Fixture {
    /// Node `a` holds `data` after a `Force`. Its holder has not read the record yet.
    fn new() -> Self {
        let mut state = ClusterState::default();
        for (number, node) in (1..).zip(["a", "b"]) {
            let addresses = Vec::new();
            let fingerprint = String::new();
            let member =
                Member { number, kind: MemberKind::Node, addresses, fingerprint, incarnation: Some(INCARNATION) };
            state.members.insert(node.into(), member);
        }
        let mut fixture = Self { holder: Holder::new("a".into(), INCARNATION, Settings::default()), state };
        let found = BTreeMap::from([(0, 4)]);
        let generations = BTreeMap::from([(0, 8)]);
        let grantee = Grantee { node: "a".into(), incarnation: INCARNATION };
        fixture.apply(GrantEntry::Force {
            grantee,
            lost: BTreeSet::new(),
            version: 0,
            found,
            generations,
            expiry_checked_by: None,
        });
        fixture
    }

    /// Like `new`, but serving since 100 ms with a lease until 1.5 s, and with `b` in sync.
    fn serving() -> Self {
        let mut fixture = Self::new();
        let actions = fixture.run_steps(0);
        assert!(
            actions.iter().any(|it| matches!(it, Action::Propose { entry: GrantEntry::GenerationStored { .. }, .. })),
            "{actions:?}"
        );
        fixture.commit_proposal(&actions);
        fixture.handle(90, peer_connected(INCARNATION, false));
        let current = peer_connected(INCARNATION, true);
        let actions = fixture.handle(95, current);
        fixture.commit_proposal(&actions);
        fixture.handle(100, Event::Tick);
        fixture
    }

    fn apply(&mut self, entry: GrantEntry) {
        self.state.apply(LEADER, &state::Entry::Grant { resource: "data".into(), entry }).unwrap();
    }

    fn commit_proposal(&mut self, actions: &[Action]) {
        let proposed = actions.iter().find_map(|action| match action {
            Action::Propose { entry, .. } => Some(entry.clone()),
            _ => None,
        });
        self.apply(proposed.expect("an entry was proposed"));
    }

    fn handle(&mut self, milliseconds: u64, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        self.holder.handle(at(milliseconds), &self.state, event, &mut actions);
        self.holder.check();
        actions
    }

    /// Completes each requested action immediately, and returns the last batch that had more than `Begin` actions.
    fn run_steps(&mut self, milliseconds: u64) -> Vec<Action> {
        let mut last = Vec::new();
        let mut queue = vec![Event::Tick];
        while let Some(event) = queue.pop() {
            let actions = self.handle(milliseconds, event);
            for action in &actions {
                queue.extend(match action {
                    Action::Renew(renewal) => {
                        Some(Event::Answer(RenewalReply { nonce: renewal.nonce, grants: renewal.grants.clone() }))
                    }
                    Action::Begin { ticket, step: RoleStep::Disk, .. } => {
                        Some(Event::Disk { ticket: *ticket, carried: Some(BTreeMap::from([(0, 4)])) })
                    }
                    Action::Begin { ticket, .. } => Some(Event::Done { ticket: *ticket }),
                    Action::Advance { resource, generations, .. } => {
                        Some(Event::Durable { resource: resource.clone(), generations: generations.clone() })
                    }
                    _ => None,
                });
            }
            if actions.iter().any(|action| !matches!(action, Action::Begin { .. })) {
                last = actions;
            }
        }
        last
    }
}

fn steps(actions: &[Action]) -> Vec<RoleStep> {
    let step = |action: &Action| if let Action::Begin { step, .. } = action { Some(*step) } else { None };
    actions.iter().filter_map(step).collect()
}

fn begun_ticket(actions: &[Action]) -> Ticket {
    let ticket = |action: &Action| if let Action::Begin { ticket, .. } = action { Some(*ticket) } else { None };
    actions.iter().find_map(ticket).expect("a step has started")
}

fn permit(actions: &[Action]) -> Option<&Permit> {
    actions.iter().rev().find_map(|action| if let Action::Permit { permit, .. } = action { Some(permit) } else { None })
}

#[test]
fn holder_renews_when_quorum_returns_and_counts_only_answered_renewals() {
    let mut fixture = Fixture::serving();
    assert_eq!(fixture.handle(200, Event::Tick), []);
    let actions = fixture.handle(201, Event::Reachable);
    let [Action::Renew(Renewal { nonce, grants, .. })] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!(fixture.holder.answered(), Some(at(0)));
    fixture.handle(300, Event::Answer(RenewalReply { nonce: *nonce, grants: grants.clone() }));
    assert_eq!(fixture.holder.answered(), Some(at(201)));
    fixture.holder.set_freezes(true);
    assert_eq!(fixture.holder.answered(), None);
}

#[test]
fn new_holder_closes_old_connections_and_advances_before_serving() {
    let mut fixture = Fixture::new();
    let mut actions = fixture.handle(0, Event::Tick);
    assert!(
        matches!(actions.last(), Some(Action::Renew(renewal)) if renewal.grants == BTreeMap::from([("data".into(), 1)]))
    );
    assert_eq!(steps(&actions), [RoleStep::Close]);
    actions = fixture.handle(1, Event::Done { ticket: begun_ticket(&actions) });
    assert_eq!(steps(&actions), [RoleStep::Disk]);
    let on_disk = Some(BTreeMap::from([(0, 5)]));
    let actions = fixture.handle(2, Event::Disk { ticket: begun_ticket(&actions), carried: on_disk });
    let generations = BTreeMap::from([(0, 8)]);
    let advance = Action::Advance { resource: "data".into(), generations: generations.clone() };
    assert_eq!(actions, [advance], "nothing is served before the generation is durable");
    let actions = fixture.handle(3, Event::Durable { resource: "data".into(), generations });
    assert_eq!(steps(&actions), [], "there is no lease yet");
    let actions =
        fixture.handle(4, Event::Answer(RenewalReply { nonce: 1, grants: BTreeMap::from([("data".into(), 1)]) }));
    assert_eq!(
        permit(&actions).map(|permit| permit.ends),
        Some(at(1500)),
        "the lease starts when the request was sent"
    );
    assert_eq!(steps(&actions), [RoleStep::Serve]);
}

#[test]
fn disk_with_an_unknown_generation_is_released_as_unfit() {
    let mut fixture = Fixture::new();
    fixture
        .apply(GrantEntry::GenerationStored { claim: HolderClaim { epoch: 1, incarnation: INCARNATION, version: 1 } });
    let mut actions = fixture.handle(0, Event::Tick);
    actions = fixture.handle(1, Event::Done { ticket: begun_ticket(&actions) });
    let actions =
        fixture.handle(2, Event::Disk { ticket: begun_ticket(&actions), carried: Some(BTreeMap::from([(0, 6)])) });
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: GrantEntry::Release { is_unfit: true, .. }, .. }]));
}

#[test]
fn lost_replica_leaves_the_permit_only_after_drop_and_a_durable_generation() {
    let mut fixture = Fixture::serving();
    let actions = fixture.handle(200, Event::Lost { resource: "data".into(), node: "b".into() });
    assert!(
        matches!(actions.as_slice(), [Action::Propose { entry: GrantEntry::Drop { node, .. }, .. }] if node == "b")
    );
    fixture.commit_proposal(&actions);
    let actions = fixture.handle(210, Event::Tick);
    let [Action::Advance { generations, .. }] = actions.as_slice() else { panic!("{actions:?}") };
    let actions = fixture.handle(220, Event::Durable { resource: "data".into(), generations: generations.clone() });
    assert_eq!(permit(&actions).map(|permit| permit.counted.clone()), Some(nodes(&["a"])));
    assert!(matches!(actions.last(), Some(Action::Propose { entry: GrantEntry::GenerationStored { .. }, .. })));
}

#[test]
fn replica_is_required_from_its_count_proposal_until_a_later_drop() {
    let mut fixture = Fixture::serving();
    let actions = fixture.handle(200, Event::Lost { resource: "data".into(), node: "b".into() });
    fixture.commit_proposal(&actions);
    let actions = fixture.handle(210, Event::Tick);
    let Some(Action::Advance { generations, .. }) = actions.first() else { panic!("{actions:?}") };
    let durable = Event::Durable { resource: "data".into(), generations: generations.clone() };
    let actions = fixture.handle(220, durable);
    fixture.commit_proposal(&actions);
    let actions = fixture.handle(230, peer_connected(INCARNATION, false));
    assert_eq!(actions, [], "a precondition is still missing");
    let actions = fixture.handle(240, peer_connected(INCARNATION, true));
    let [Action::Permit { permit: wide, .. }, Action::Propose { entry: late, .. }] = actions.as_slice() else {
        panic!("{actions:?}")
    };
    assert_eq!(wide.counted, nodes(&["a", "b"]));
    // The peer is lost again while its `AddInSync` is undecided, so a `Drop` is needed.
    let actions = fixture.handle(250, Event::Lost { resource: "data".into(), node: "b".into() });
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: GrantEntry::Drop { .. }, .. }]), "{actions:?}");
    fixture.apply(late.clone());
    let actions = fixture.handle(260, Event::Tick);
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: GrantEntry::Drop { .. }, .. }]), "{actions:?}");
}

/// The data path holds back its replies until the `Drop` has committed.
#[test]
fn drop_is_proposed_again_although_the_peer_is_connected() {
    let mut fixture = Fixture::serving();
    fixture.handle(200, Event::Lost { resource: "data".into(), node: "b".into() });
    assert_eq!(fixture.handle(210, peer_connected(INCARNATION, true)), []);
    let actions = fixture.handle(600, Event::Tick);
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: GrantEntry::Drop { .. }, .. }, ..]), "{actions:?}");
}

#[test]
fn a_peer_that_is_back_in_time_is_not_dropped_but_a_drop_that_commits_stands() {
    let mut fixture = Fixture::serving();
    let drop = fixture.handle(200, Event::Lost { resource: "data".into(), node: "b".into() });
    assert_eq!(fixture.handle(210, Event::Back { resource: "data".into(), node: "b".into() }), []);
    assert!(matches!(fixture.handle(600, Event::Tick).as_slice(), [Action::Renew(_)]));
    fixture.commit_proposal(&drop);
    let actions = fixture.handle(610, Event::Tick);
    assert!(actions.iter().any(|action| matches!(action, Action::Advance { .. })), "{actions:?}");
}

#[test]
fn restarted_peer_is_dropped_before_it_rejoins_the_in_sync_set() {
    let actions = Fixture::serving().handle(200, peer_connected(Incarnation { counter: 2, random: 2 }, true));
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: GrantEntry::Drop { .. }, .. }]), "{actions:?}");
}

#[test]
fn late_reply_does_not_repeat_the_warning() {
    let mut fixture = Fixture::serving();
    let Some(Action::Renew(Renewal { nonce, grants, .. })) = fixture.handle(375, Event::Tick).pop() else { panic!() };
    assert!(fixture.handle(750, Event::Tick).contains(&Action::Silence));
    fixture.handle(765, Event::Answer(RenewalReply { nonce, grants }));
    assert!(!fixture.handle(1125, Event::Tick).contains(&Action::Silence));
}

#[test]
fn sessions_close_one_lease_period_after_the_lease_expires() {
    let mut fixture = Fixture::serving();
    assert_eq!(fixture.holder.next_deadline(), Some(at(375)));
    let actions = fixture.handle(375, Event::Tick);
    assert!(matches!(actions.as_slice(), [Action::Renew(_)]));
    assert!(matches!(fixture.handle(750, Event::Tick).as_slice(), [Action::Silence, Action::Renew(_)]));
    assert!(matches!(fixture.handle(1500, Event::Tick).as_slice(), [Action::Renew(_)]));
    let actions = fixture.handle(3000, Event::Tick);
    assert!(matches!(actions.as_slice(), [Action::Suspend { tenure: 1, .. }, Action::Renew(_)]), "{actions:?}");
    let Some(Action::Renew(Renewal { nonce, grants, .. })) = actions.last() else { panic!() };
    let actions = fixture.handle(3010, Event::Answer(RenewalReply { nonce: *nonce, grants: grants.clone() }));
    assert_eq!(steps(&actions), [], "the previous tenure has not stopped");
    assert_eq!(steps(&fixture.handle(3020, Event::Stopped { resource: "data".into() })), [RoleStep::Serve]);
}

#[test]
fn overdue_services_are_killed_and_the_watchdog_is_not_fed() {
    let mut fixture = Fixture::serving();
    fixture.handle(3000, Event::Tick);
    let timeout = 1500 + 20_000;
    assert!(fixture.holder.may_feed_watchdog(at(timeout - 1)));
    assert!(fixture.handle(timeout, Event::Tick).contains(&Action::Kill { resource: "data".into() }));
    assert!(!fixture.holder.may_feed_watchdog(at(timeout)));
    fixture.handle(timeout + 1, Event::Stopped { resource: "data".into() });
    assert!(fixture.holder.may_feed_watchdog(at(timeout + 2)));
}

#[test]
fn a_successor_ends_the_tenure() {
    let mut fixture = Fixture::serving();
    let grantee = Grantee { node: "b".into(), incarnation: INCARNATION };
    let generations = BTreeMap::from([(0, 20)]);
    fixture.apply(GrantEntry::Grant { grantee, after: 1, generations, expiry_checked_by: Some(LEADER) });
    let actions = fixture.handle(5000, Event::Tick);
    let resource = || "data".to_owned();
    let in_sync = Action::SetInSync { resource: resource(), is_in_sync: false };
    assert_eq!(actions, [in_sync, Action::End { resource: resource(), tenure: 1 }]);
}

#[test]
fn higher_epoch_from_the_peer_ends_the_tenure_before_the_log_does() {
    let mut fixture = Fixture::serving();
    let superseded = |epoch_min| Event::Overtaken { resource: "data".into(), floor: epoch_min };
    assert_eq!(fixture.handle(200, superseded(1)), []);
    assert_eq!(fixture.handle(210, superseded(2)), [Action::End { resource: "data".into(), tenure: 1 }]);
    let claim = HolderClaim { epoch: 1, incarnation: INCARNATION, version: 3 };
    fixture.apply(GrantEntry::Release { claim, is_unfit: false });
    assert_eq!(fixture.handle(220, Event::Tick), [], "an outdated state changes nothing");
}

#[test]
fn release_quiesces_first_and_a_direct_regrant_keeps_the_tenure() {
    let mut fixture = Fixture::serving();
    let mut actions = fixture.handle(200, Event::Release { resource: "data".into() });
    assert_eq!(steps(&actions), [RoleStep::Demote]);
    actions = fixture.handle(210, Event::Done { ticket: begun_ticket(&actions) });
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: GrantEntry::Release { is_unfit: false, .. }, .. }]));
    fixture.commit_proposal(&actions);
    assert_eq!(fixture.handle(220, Event::Tick), []);
    let grantee = Grantee { node: "a".into(), incarnation: INCARNATION };
    let generations = BTreeMap::from([(0, 20)]);
    fixture.apply(GrantEntry::Grant { grantee, after: 1, generations, expiry_checked_by: None });
    let actions = fixture.handle(230, Event::Tick);
    assert_eq!(steps(&actions), [RoleStep::Close]);
    assert!(!actions.iter().any(|action| matches!(action, Action::End { .. })), "{actions:?}");
}

#[test]
fn a_restarted_daemon_resumes_nothing() {
    let mut fixture = Fixture::new();
    let restarted = Incarnation { counter: 2, random: 2 };
    fixture.holder = Holder::new("a".into(), restarted, Settings::default());
    let actions = fixture.handle(0, Event::Tick);
    assert_eq!(actions, [Action::SetInSync { resource: "data".into(), is_in_sync: true }]);
}

#[test]
fn a_failed_disk_drops_its_own_node() {
    let mut fixture = Fixture::serving();
    let actions = fixture.handle(200, Event::Lost { resource: "data".into(), node: "a".into() });
    fixture.commit_proposal(&actions);
    let actions = fixture.handle(210, Event::Tick);
    assert_eq!(
        actions.iter().find(|it| matches!(it, Action::Advance { .. })),
        None,
        "no local disk is in the in-sync set"
    );
    assert_eq!(permit(&actions).map(|permit| permit.counted.clone()), Some(nodes(&["b"])));
}

#[test]
fn resynced_local_disk_rejoins_the_in_sync_set_and_survives_peer_loss() {
    let mut fixture = Fixture::serving();
    let actions = fixture.handle(200, lost("a"));
    fixture.commit_proposal(&actions);
    let interim = BTreeMap::from([(0, 10)]);
    fixture.handle(210, Event::LocalGenerations { resource: "data".into(), generations: interim });
    let actions = fixture.handle(215, peer_connected(INCARNATION, true));
    fixture.commit_proposal(&actions);
    let actions = fixture.handle(220, Event::Tick);
    assert_eq!(permit(&actions).map(|permit| permit.counted.clone()), Some(nodes(&["a", "b"])));
    fixture.handle(230, lost("b"));
    fixture.commit_proposal(&actions);
    assert!(
        !fixture.state.grants.record("data").unwrap().fits(&BTreeMap::from([(0, 8)])),
        "the record matches the disk at the time of its failure"
    );
    let actions = fixture.handle(240, Event::Tick);
    fixture.commit_proposal(&actions);
    assert!(fixture.state.grants.record("data").unwrap().counted.keys().eq(["a"]));
}

#[test]
fn local_disk_does_not_rejoin_the_in_sync_set_without_an_in_sync_peer() {
    let mut fixture = Fixture::serving();
    let actions = fixture.handle(200, lost("a"));
    fixture.commit_proposal(&actions);
    fixture.handle(210, lost("b"));
    let alone = Event::PeerState { resource: "data".into(), replica: None, is_mirrored: false, is_current: Some(true) };
    assert_eq!(fixture.handle(220, alone), []);
}

#[test]
fn new_generation_uuids_are_deterministic() {
    let fixture = Fixture::serving();
    let claim = HolderClaim { epoch: 1, incarnation: INCARNATION, version: 0 };
    let mut names = BTreeSet::new();
    for _ in 0..3 {
        let mut holder = fixture.holder.clone();
        let mut actions = Vec::new();
        holder.handle(at(200), &fixture.state, Event::Lost { resource: "data".into(), node: "b".into() }, &mut actions);
        let Some(Action::Propose { entry: GrantEntry::Drop { generations, claim: found, .. }, .. }) = actions.first()
        else {
            panic!("{actions:?}")
        };
        assert_eq!((found.epoch, found.incarnation), (claim.epoch, claim.incarnation));
        names.insert(generations[&0]);
    }
    assert_eq!(names.len(), 1, "the same history gives the same names");
}

#[test]
fn release_before_the_disk_check_writes_no_generation() {
    let mut fixture = Fixture::new();
    fixture.handle(0, Event::Tick);
    let actions = fixture.handle(1, Event::Release { resource: "data".into() });
    assert!(matches!(actions.as_slice(), [Action::Begin { step: RoleStep::Demote, .. }]), "{actions:?}");
}
