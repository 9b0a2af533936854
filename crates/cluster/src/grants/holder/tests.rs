//! Tests of the holder: promotion, lost replicas and demotion.

use std::collections::BTreeSet;

use super::*;
use crate::grants::Claim;
use crate::state::{self, LeaderId, Member, MemberKind};

const LEADER: LeaderId = LeaderId { term: 1, member: 3 };
const START: Incarnation = Incarnation { counter: 1, random: 1 };

fn at(milliseconds: u64) -> Instant {
    Instant::default() + Duration::from_millis(milliseconds)
}

fn nodes(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn meets(incarnation: Incarnation, is_mirrored: bool) -> Event {
    let replica = Some(Grantee { node: "b".into(), incarnation });
    Event::Meets { resource: "data".into(), replica, is_mirrored, is_current: Some(true) }
}

fn lost(node: &str) -> Event {
    Event::Lost { resource: "data".into(), node: node.into() }
}

struct Table {
    holder: Holder,
    state: ClusterState,
}

impl Table {
    /// Node `a` holds `data` after a `Force`. Its holder has not read the record yet.
    fn new() -> Self {
        let mut state = ClusterState::default();
        for (number, node) in (1..).zip(["a", "b"]) {
            let (addresses, fingerprint) = (Vec::new(), String::new());
            let member = Member { number, kind: MemberKind::Node, addresses, fingerprint, incarnation: Some(START) };
            state.members.insert(node.into(), member);
        }
        let mut table = Self { holder: Holder::new("a".into(), START, Settings::default()), state };
        let (found, generations) = (BTreeMap::from([(0, 4)]), BTreeMap::from([(0, 8)]));
        let grantee = Grantee { node: "a".into(), incarnation: START };
        table.apply(Entry::Force { grantee, lost: BTreeSet::new(), version: 0, found, generations, judged: None });
        table
    }

    /// Like `new`, but serving since 100 ms with a lease until 1.5 s, and with `b` in sync.
    fn serving() -> Self {
        let mut table = Self::new();
        let actions = table.climb(0);
        assert!(
            actions.iter().any(|it| matches!(it, Action::Propose { entry: Entry::Bumped { .. }, .. })),
            "{actions:?}"
        );
        table.follow_proposal(&actions);
        table.handle(90, meets(START, false));
        let current = meets(START, true);
        let actions = table.handle(95, current);
        table.follow_proposal(&actions);
        table.handle(100, Event::Tick);
        table
    }

    fn apply(&mut self, entry: Entry) {
        self.state.apply(LEADER, &state::Entry::Grant { resource: "data".into(), entry }).unwrap();
    }

    fn follow_proposal(&mut self, actions: &[Action]) {
        let proposed = actions.iter().find_map(|action| match action {
            Action::Propose { entry, .. } => Some(entry.clone()),
            _ => None,
        });
        self.apply(proposed.expect("something is proposed"));
    }

    fn handle(&mut self, milliseconds: u64, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        self.holder.handle(at(milliseconds), &self.state, event, &mut actions);
        self.holder.check();
        actions
    }

    /// Completes each requested action immediately, and returns the last batch that had more than `Begin` actions.
    fn climb(&mut self, milliseconds: u64) -> Vec<Action> {
        let (mut last, mut queue) = (Vec::new(), vec![Event::Tick]);
        while let Some(event) = queue.pop() {
            let actions = self.handle(milliseconds, event);
            for action in &actions {
                queue.extend(match action {
                    Action::Renew(renewal) => {
                        Some(Event::Answer(Answer { nonce: renewal.nonce, grants: renewal.grants.clone() }))
                    }
                    Action::Begin { ticket, step: Step::Disk, .. } => {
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

fn steps(actions: &[Action]) -> Vec<Step> {
    let step = |action: &Action| if let Action::Begin { step, .. } = action { Some(*step) } else { None };
    actions.iter().filter_map(step).collect()
}

fn begun(actions: &[Action]) -> Ticket {
    let ticket = |action: &Action| if let Action::Begin { ticket, .. } = action { Some(*ticket) } else { None };
    actions.iter().find_map(ticket).expect("a step is begun")
}

fn permit(actions: &[Action]) -> Option<&Permit> {
    actions.iter().rev().find_map(|action| if let Action::Permit { permit, .. } = action { Some(permit) } else { None })
}

#[test]
fn holder_renews_when_quorum_returns_and_counts_only_answered_renewals() {
    let mut table = Table::serving();
    assert_eq!(table.handle(200, Event::Tick), []);
    let actions = table.handle(201, Event::Reachable);
    let [Action::Renew(Renewal { nonce, grants, .. })] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!(table.holder.answered(), Some(at(0)));
    table.handle(300, Event::Answer(Answer { nonce: *nonce, grants: grants.clone() }));
    assert_eq!(table.holder.answered(), Some(at(201)));
    table.holder.set_freezes(true);
    assert_eq!(table.holder.answered(), None);
}

#[test]
fn new_holder_closes_old_connections_and_advances_before_serving() {
    let mut table = Table::new();
    let mut actions = table.handle(0, Event::Tick);
    assert!(
        matches!(actions.last(), Some(Action::Renew(renewal)) if renewal.grants == BTreeMap::from([("data".into(), 1)]))
    );
    assert_eq!(steps(&actions), [Step::Close]);
    actions = table.handle(1, Event::Done { ticket: begun(&actions) });
    assert_eq!(steps(&actions), [Step::Disk]);
    let carried = Some(BTreeMap::from([(0, 5)]));
    let actions = table.handle(2, Event::Disk { ticket: begun(&actions), carried });
    let generations = BTreeMap::from([(0, 8)]);
    let advance = Action::Advance { resource: "data".into(), generations: generations.clone() };
    assert_eq!(actions, [advance], "nothing is served before the generation is durable");
    let actions = table.handle(3, Event::Durable { resource: "data".into(), generations });
    assert_eq!(steps(&actions), [], "there is no lease yet");
    let actions = table.handle(4, Event::Answer(Answer { nonce: 1, grants: BTreeMap::from([("data".into(), 1)]) }));
    assert_eq!(permit(&actions).map(|permit| permit.ends), Some(at(1500)), "counted from the sending");
    assert_eq!(steps(&actions), [Step::Serve]);
}

#[test]
fn disk_with_an_unknown_generation_is_released_as_unfit() {
    let mut table = Table::new();
    table.apply(Entry::Bumped { claim: Claim { epoch: 1, incarnation: START, version: 1 } });
    let mut actions = table.handle(0, Event::Tick);
    actions = table.handle(1, Event::Done { ticket: begun(&actions) });
    let actions = table.handle(2, Event::Disk { ticket: begun(&actions), carried: Some(BTreeMap::from([(0, 6)])) });
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: Entry::Release { is_unfit: true, .. }, .. }]));
}

#[test]
fn lost_replica_leaves_the_permit_only_after_drop_and_a_durable_generation() {
    let mut table = Table::serving();
    let actions = table.handle(200, Event::Lost { resource: "data".into(), node: "b".into() });
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: Entry::Drop { node, .. }, .. }] if node == "b"));
    table.follow_proposal(&actions);
    let actions = table.handle(210, Event::Tick);
    let [Action::Advance { generations, .. }] = actions.as_slice() else { panic!("{actions:?}") };
    let actions = table.handle(220, Event::Durable { resource: "data".into(), generations: generations.clone() });
    assert_eq!(permit(&actions).map(|permit| permit.counted.clone()), Some(nodes(&["a"])));
    assert!(matches!(actions.last(), Some(Action::Propose { entry: Entry::Bumped { .. }, .. })));
}

#[test]
fn replica_is_required_from_its_count_proposal_until_a_later_drop() {
    let mut table = Table::serving();
    let actions = table.handle(200, Event::Lost { resource: "data".into(), node: "b".into() });
    table.follow_proposal(&actions);
    let actions = table.handle(210, Event::Tick);
    let Some(Action::Advance { generations, .. }) = actions.first() else { panic!("{actions:?}") };
    let durable = Event::Durable { resource: "data".into(), generations: generations.clone() };
    let actions = table.handle(220, durable);
    table.follow_proposal(&actions);
    let actions = table.handle(230, meets(START, false));
    assert_eq!(actions, [], "it lacks something yet");
    let actions = table.handle(240, meets(START, true));
    let [Action::Permit { permit: wide, .. }, Action::Propose { entry: late, .. }] = actions.as_slice() else {
        panic!("{actions:?}")
    };
    assert_eq!(wide.counted, nodes(&["a", "b"]));
    // The peer is lost again while its `Count` is undecided, so a `Drop` is needed.
    let actions = table.handle(250, Event::Lost { resource: "data".into(), node: "b".into() });
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: Entry::Drop { .. }, .. }]), "{actions:?}");
    table.apply(late.clone());
    let actions = table.handle(260, Event::Tick);
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: Entry::Drop { .. }, .. }]), "{actions:?}");
}

/// The data path holds back its replies until the `Drop` has committed.
#[test]
fn drop_is_proposed_again_although_the_peer_is_connected() {
    let mut table = Table::serving();
    table.handle(200, Event::Lost { resource: "data".into(), node: "b".into() });
    assert_eq!(table.handle(210, meets(START, true)), []);
    let actions = table.handle(600, Event::Tick);
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: Entry::Drop { .. }, .. }, ..]), "{actions:?}");
}

#[test]
fn a_peer_that_is_back_in_time_is_not_dropped_but_a_drop_that_commits_stands() {
    let mut table = Table::serving();
    let drop = table.handle(200, Event::Lost { resource: "data".into(), node: "b".into() });
    assert_eq!(table.handle(210, Event::Back { resource: "data".into(), node: "b".into() }), []);
    assert!(matches!(table.handle(600, Event::Tick).as_slice(), [Action::Renew(_)]));
    table.follow_proposal(&drop);
    let actions = table.handle(610, Event::Tick);
    assert!(actions.iter().any(|action| matches!(action, Action::Advance { .. })), "{actions:?}");
}

#[test]
fn restarted_peer_is_dropped_before_it_rejoins_the_in_sync_set() {
    let actions = Table::serving().handle(200, meets(Incarnation { counter: 2, random: 2 }, true));
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: Entry::Drop { .. }, .. }]), "{actions:?}");
}

#[test]
fn sessions_close_one_lease_period_after_the_lease_expires() {
    let mut table = Table::serving();
    assert_eq!(table.holder.next_deadline(), Some(at(375)));
    let actions = table.handle(375, Event::Tick);
    assert!(matches!(actions.as_slice(), [Action::Renew(_)]));
    assert!(matches!(table.handle(750, Event::Tick).as_slice(), [Action::Silence, Action::Renew(_)]));
    assert!(matches!(table.handle(1500, Event::Tick).as_slice(), [Action::Renew(_)]));
    let actions = table.handle(3000, Event::Tick);
    assert!(matches!(actions.as_slice(), [Action::Suspend { tenure: 1, .. }, Action::Renew(_)]), "{actions:?}");
    let Some(Action::Renew(Renewal { nonce, grants, .. })) = actions.last() else { panic!() };
    let actions = table.handle(3010, Event::Answer(Answer { nonce: *nonce, grants: grants.clone() }));
    assert_eq!(steps(&actions), [], "what ran before has not stopped");
    assert_eq!(steps(&table.handle(3020, Event::Stopped { resource: "data".into() })), [Step::Serve]);
}

#[test]
fn overdue_services_are_killed_and_the_watchdog_is_not_fed() {
    let mut table = Table::serving();
    table.handle(3000, Event::Tick);
    let timeout = 1500 + 20_000;
    assert!(table.holder.may_feed_watchdog(at(timeout - 1)));
    assert!(table.handle(timeout, Event::Tick).contains(&Action::Kill { resource: "data".into() }));
    assert!(!table.holder.may_feed_watchdog(at(timeout)));
    table.handle(timeout + 1, Event::Stopped { resource: "data".into() });
    assert!(table.holder.may_feed_watchdog(at(timeout + 2)));
}

#[test]
fn a_successor_ends_the_tenure() {
    let mut table = Table::serving();
    let grantee = Grantee { node: "b".into(), incarnation: START };
    let generations = BTreeMap::from([(0, 20)]);
    table.apply(Entry::Grant { grantee, after: 1, generations, judged: Some(LEADER) });
    let actions = table.handle(5000, Event::Tick);
    let resource = || "data".to_owned();
    let standing = Action::Standing { resource: resource(), is_counted: false };
    assert_eq!(actions, [standing, Action::End { resource: resource(), tenure: 1 }]);
}

#[test]
fn higher_epoch_from_the_peer_ends_the_tenure_before_the_log_does() {
    let mut table = Table::serving();
    let overtaken = |floor| Event::Overtaken { resource: "data".into(), floor };
    assert_eq!(table.handle(200, overtaken(1)), []);
    assert_eq!(table.handle(210, overtaken(2)), [Action::End { resource: "data".into(), tenure: 1 }]);
    let claim = Claim { epoch: 1, incarnation: START, version: 3 };
    table.apply(Entry::Release { claim, is_unfit: false });
    assert_eq!(table.handle(220, Event::Tick), [], "older news changes nothing");
}

#[test]
fn release_quiesces_first_and_a_direct_regrant_keeps_the_tenure() {
    let mut table = Table::serving();
    let mut actions = table.handle(200, Event::Release { resource: "data".into() });
    assert_eq!(steps(&actions), [Step::Quiesce]);
    actions = table.handle(210, Event::Done { ticket: begun(&actions) });
    assert!(matches!(actions.as_slice(), [Action::Propose { entry: Entry::Release { is_unfit: false, .. }, .. }]));
    table.follow_proposal(&actions);
    assert_eq!(table.handle(220, Event::Tick), []);
    let (grantee, generations) = (Grantee { node: "a".into(), incarnation: START }, BTreeMap::from([(0, 20)]));
    table.apply(Entry::Grant { grantee, after: 1, generations, judged: None });
    let actions = table.handle(230, Event::Tick);
    assert_eq!(steps(&actions), [Step::Close]);
    assert!(!actions.iter().any(|action| matches!(action, Action::End { .. })), "{actions:?}");
}

#[test]
fn a_restarted_daemon_resumes_nothing() {
    let mut table = Table::new();
    let restarted = Incarnation { counter: 2, random: 2 };
    table.holder = Holder::new("a".into(), restarted, Settings::default());
    let actions = table.handle(0, Event::Tick);
    assert_eq!(actions, [Action::Standing { resource: "data".into(), is_counted: true }]);
}

#[test]
fn a_failed_disk_drops_its_own_node() {
    let mut table = Table::serving();
    let actions = table.handle(200, Event::Lost { resource: "data".into(), node: "a".into() });
    table.follow_proposal(&actions);
    let actions = table.handle(210, Event::Tick);
    assert_eq!(actions.iter().find(|it| matches!(it, Action::Advance { .. })), None, "no disk here counts");
    assert_eq!(permit(&actions).map(|permit| permit.counted.clone()), Some(nodes(&["b"])));
}

#[test]
fn resynced_local_disk_rejoins_the_in_sync_set_and_survives_peer_loss() {
    let mut table = Table::serving();
    let actions = table.handle(200, lost("a"));
    table.follow_proposal(&actions);
    let interim = BTreeMap::from([(0, 10)]);
    table.handle(210, Event::Carries { resource: "data".into(), generations: interim });
    let actions = table.handle(215, meets(START, true));
    table.follow_proposal(&actions);
    let actions = table.handle(220, Event::Tick);
    assert_eq!(permit(&actions).map(|permit| permit.counted.clone()), Some(nodes(&["a", "b"])));
    table.handle(230, lost("b"));
    table.follow_proposal(&actions);
    assert!(!table.state.grants.record("data").unwrap().fits(&BTreeMap::from([(0, 8)])), "the disk as it failed");
    let actions = table.handle(240, Event::Tick);
    table.follow_proposal(&actions);
    assert!(table.state.grants.record("data").unwrap().counted.keys().eq(["a"]));
}

#[test]
fn local_disk_does_not_rejoin_the_in_sync_set_without_an_in_sync_peer() {
    let mut table = Table::serving();
    let actions = table.handle(200, lost("a"));
    table.follow_proposal(&actions);
    table.handle(210, lost("b"));
    let alone = Event::Meets { resource: "data".into(), replica: None, is_mirrored: false, is_current: Some(true) };
    assert_eq!(table.handle(220, alone), []);
}

#[test]
fn new_generation_uuids_are_deterministic() {
    let table = Table::serving();
    let claim = Claim { epoch: 1, incarnation: START, version: 0 };
    let mut names = BTreeSet::new();
    for _ in 0..3 {
        let mut holder = table.holder.clone();
        let mut actions = Vec::new();
        holder.handle(at(200), &table.state, Event::Lost { resource: "data".into(), node: "b".into() }, &mut actions);
        let Some(Action::Propose { entry: Entry::Drop { generations, claim: found, .. }, .. }) = actions.first() else {
            panic!("{actions:?}")
        };
        assert_eq!((found.epoch, found.incarnation), (claim.epoch, claim.incarnation));
        names.insert(generations[&0]);
    }
    assert_eq!(names.len(), 1, "the same history gives the same names");
}

#[test]
fn release_before_the_disk_check_writes_no_generation() {
    let mut table = Table::new();
    table.handle(0, Event::Tick);
    let actions = table.handle(1, Event::Release { resource: "data".into() });
    assert!(matches!(actions.as_slice(), [Action::Begin { step: Step::Quiesce, .. }]), "{actions:?}");
}
