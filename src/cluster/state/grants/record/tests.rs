//! Tests of which entries the grant record accepts and refuses, independently of clocks.

use super::*;

const LEADER: LeaderId = LeaderId { term: 3, member: 1 };
const OTHER: LeaderId = LeaderId { term: 4, member: 2 };

fn incarnation_of(counter: u64) -> Incarnation {
    Incarnation { counter, random: counter }
}

fn nodes(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// A ledger, the latest incarnation of each node, and the next generation number.
struct Fixture {
    ledger: GrantLedger,
    incarnations: BTreeMap<String, Incarnation>,
    next: u64,
}

impl Fixture {
    /// `a` holds the grant, and `a` and `b` are in sync.
    fn new() -> Self {
        let incarnations = ["a", "b", "c"].map(|node| (node.to_owned(), incarnation_of(1)));
        let mut fixture = Self { ledger: GrantLedger::default(), incarnations: incarnations.into(), next: 100 };
        let force = fixture.force("a", &[], None);
        fixture.apply(force).unwrap();
        let entry = GrantEntry::GenerationStored { claim: fixture.claim() };
        fixture.apply(entry).unwrap();
        let entry = fixture.count("b");
        fixture.apply(entry).unwrap();
        fixture
    }

    fn apply_by(&mut self, by: LeaderId, entry: GrantEntry) -> Result<(), GrantRefusal> {
        let before = self.ledger.clone();
        let result = self.ledger.apply(by, "data", &entry, 0, |node| self.incarnations.get(node).copied());
        assert!(result.is_ok() || self.ledger == before, "a refused entry has changed something: {entry:?}");
        result
    }

    fn apply(&mut self, entry: GrantEntry) -> Result<(), GrantRefusal> {
        self.apply_by(LEADER, entry)
    }

    fn record(&self) -> Record {
        self.ledger.record("data").cloned().unwrap_or_default()
    }

    fn claim(&self) -> HolderClaim {
        let record = self.record();
        let incarnation = record.holder.map_or(incarnation_of(1), |holder| holder.incarnation);
        HolderClaim { epoch: record.epoch, incarnation, version: record.version }
    }

    fn generations(&mut self) -> BTreeMap<u16, u64> {
        self.next += 2;
        BTreeMap::from([(0, self.next)])
    }

    fn grantee(&self, node: &str) -> Grantee {
        Grantee { node: node.into(), incarnation: self.incarnations[node] }
    }

    fn grant(&mut self, node: &str, expiry_checked_by: Option<LeaderId>) -> GrantEntry {
        let grantee = self.grantee(node);
        let after = self.record().epoch;
        let generations = self.generations();
        GrantEntry::Grant { grantee, after, generations, expiry_checked_by }
    }

    fn force(&mut self, node: &str, lost: &[&str], expiry_checked_by: Option<LeaderId>) -> GrantEntry {
        let grantee = self.grantee(node);
        let version = self.record().version;
        let generations = self.generations();
        GrantEntry::Force {
            grantee,
            lost: nodes(lost),
            version,
            found: BTreeMap::from([(0, 50)]),
            generations,
            expiry_checked_by,
        }
    }

    fn drop(&mut self, node: &str) -> GrantEntry {
        GrantEntry::Drop { claim: self.claim(), node: node.into(), generations: self.generations() }
    }

    fn count(&self, node: &str) -> GrantEntry {
        GrantEntry::AddInSync { claim: self.claim(), replica: self.grantee(node) }
    }

    fn in_sync(&self) -> BTreeSet<String> {
        self.record().counted.into_keys().collect()
    }
}

#[test]
fn new_resource_has_no_in_sync_replica_until_forced() {
    let mut fixture = Fixture::new();
    fixture.ledger = GrantLedger::default();
    let grant = fixture.grant("a", None);
    assert_eq!(fixture.apply(grant), Err(GrantRefusal::NotCounted("a".into())));
    let force = fixture.force("a", &[], None);
    fixture.apply(force).unwrap();
    assert_eq!((fixture.record().epoch, fixture.in_sync()), (1, nodes(&["a"])));
    assert_eq!(fixture.record().forced, [ForcedGrant { epoch: 1, node: "a".into(), lost: nodes(&[]) }]);
}

#[test]
fn a_takeover_leaves_the_successor_alone_with_a_new_generation() {
    let mut fixture = Fixture::new();
    let former = fixture.record().generations[&0].current;
    let grant = fixture.grant("b", Some(LEADER));
    fixture.apply(grant).unwrap();
    let record = fixture.record();
    assert_eq!((record.epoch, fixture.in_sync()), (2, nodes(&["b"])));
    assert_eq!(record.generations[&0], GenerationChain { current: fixture.next, parents: vec![former] });
    assert!(record.fits(&BTreeMap::from([(0, former | 1)])), "the Primary flag is ignored in the comparison");
    assert!(
        !record.fits(&BTreeMap::from([(0, 50)])) && !record.fits(&BTreeMap::new()),
        "an older or missing disk does not match"
    );
}

#[test]
fn grant_after_a_release_keeps_the_in_sync_set() {
    let mut fixture = Fixture::new();
    let generations = fixture.record().generations;
    let claim = fixture.claim();
    fixture.apply(GrantEntry::Release { claim, is_unfit: false }).unwrap();
    let grant = fixture.grant("b", None);
    fixture.apply(grant).unwrap();
    assert_eq!((fixture.in_sync(), fixture.record().generations), (nodes(&["a", "b"]), generations));
}

#[test]
fn takeover_is_refused_unless_the_writing_leader_saw_the_lease_expire() {
    let mut fixture = Fixture::new();
    for expiry_checked_by in [None, Some(OTHER)] {
        let grant = fixture.grant("b", expiry_checked_by);
        assert_eq!(fixture.apply(grant), Err(GrantRefusal::Judgement));
        let force = fixture.force("b", &["a"], expiry_checked_by);
        assert_eq!(fixture.apply(force), Err(GrantRefusal::Judgement));
    }
    let grant = fixture.grant("b", Some(OTHER));
    fixture.apply_by(OTHER, grant).unwrap();
}

#[test]
fn late_grant_is_refused_after_another_grant() {
    let mut fixture = Fixture::new();
    let late = fixture.grant("b", Some(LEADER));
    let prompt = fixture.grant("a", Some(LEADER));
    fixture.apply(prompt).unwrap();
    assert_eq!(fixture.apply(late), Err(GrantRefusal::Epoch { expected: 1, found: 2 }));
}

#[test]
fn only_the_latest_incarnation_of_an_in_sync_node_is_granted() {
    let mut fixture = Fixture::new();
    let grant = fixture.grant("c", Some(LEADER));
    assert_eq!(fixture.apply(grant), Err(GrantRefusal::NotCounted("c".into())));
    let grant = fixture.grant("b", Some(LEADER));
    fixture.incarnations.insert("b".into(), incarnation_of(2));
    assert_eq!(fixture.apply(grant), Err(GrantRefusal::OldStart("b".into())));
}

#[test]
fn holder_proposal_that_commits_late_is_refused() {
    let mut fixture = Fixture::new();
    let late_drop = fixture.drop("b");
    let drop = fixture.drop("b");
    fixture.apply(drop).unwrap();
    let record = fixture.record();
    assert_eq!(
        fixture.apply(late_drop),
        Err(GrantRefusal::Version { expected: record.version - 1, found: record.version })
    );
    let late_count = fixture.count("b");
    let drop = fixture.drop("b");
    fixture.apply(drop).unwrap();
    assert!(
        matches!(fixture.apply(late_count), Err(GrantRefusal::Version { .. })),
        "a drop invalidates a pending addition to the in-sync set"
    );
    let late_drop = fixture.drop("a");
    let count = fixture.count("b");
    fixture.apply(count).unwrap();
    let grant = fixture.grant("b", Some(LEADER));
    fixture.apply(grant).unwrap();
    assert_eq!(fixture.apply(late_drop), Err(GrantRefusal::NotHolder), "another node holds the grant now");
}

#[test]
fn the_last_replica_stays() {
    let mut fixture = Fixture::new();
    let drop = fixture.drop("a");
    fixture.apply(drop).unwrap();
    let drop = fixture.drop("b");
    assert_eq!(
        fixture.apply(drop),
        Err(GrantRefusal::LastReplica("b".into())),
        "the holder's own disk has failed before"
    );
}

#[test]
fn parents_are_kept_until_the_new_generation_is_durable() {
    let mut fixture = Fixture::new();
    let first = fixture.record().generations[&0].current;
    let drop = fixture.drop("c");
    fixture.apply(drop).unwrap();
    let second = fixture.record().generations[&0].current;
    // The holder is lost before it writes that generation, and so is the next holder.
    let grant = fixture.grant("b", Some(LEADER));
    fixture.apply(grant).unwrap();
    assert_eq!(fixture.record().generations[&0].parents, [second, first]);
    fixture.incarnations.insert("b".into(), incarnation_of(2));
    let grant = fixture.grant("b", Some(LEADER));
    fixture.apply(grant).unwrap();
    assert_eq!(fixture.record().generations[&0].parents, [second, first], "a lone replica needs no new generation");
    let claim = fixture.claim();
    fixture.apply(GrantEntry::GenerationStored { claim }).unwrap();
    assert!(fixture.record().generations[&0].parents.is_empty());
    let claim = fixture.claim();
    assert_eq!(fixture.apply(GrantEntry::GenerationStored { claim }), Err(GrantRefusal::Nothing));
}

#[test]
fn a_node_with_another_disk_is_not_granted_again() {
    let mut fixture = Fixture::new();
    let grant = fixture.grant("b", Some(LEADER));
    fixture.apply(grant).unwrap();
    let claim = fixture.claim();
    fixture.apply(GrantEntry::Release { claim, is_unfit: true }).unwrap();
    let grant = fixture.grant("b", None);
    assert_eq!(fixture.apply(grant), Err(GrantRefusal::Unfit("b".into())));
    let force = fixture.force("a", &[], None);
    assert_eq!(fixture.apply(force), Err(GrantRefusal::NotNamed("b".into())));
    let force = fixture.force("a", &["b"], None);
    fixture.apply(force).unwrap();
    assert!(
        fixture.record().fits(&BTreeMap::from([(0, 50)])),
        "the generation shown to the operator is now the recorded one"
    );
}

#[test]
fn forced_grant_accepts_any_generation_until_the_new_one_is_durable() {
    let mut fixture = Fixture::new();
    let force = fixture.force("b", &["a"], Some(LEADER));
    fixture.apply(force).unwrap();
    let other = BTreeMap::from([(0, 70)]);
    assert!(fixture.record().fits(&other), "the operator's override applies to the replica, whatever its generation");
    assert!(!fixture.record().fits(&BTreeMap::new()), "the replica must have all volumes");
    let claim = fixture.claim();
    fixture.apply(GrantEntry::GenerationStored { claim }).unwrap();
    assert!(!fixture.record().fits(&other));
}

#[test]
fn a_daemon_that_has_not_restarted_is_the_better_candidate() {
    let mut fixture = Fixture::new();
    fixture.incarnations.insert("a".into(), incarnation_of(2));
    let latest = |node: &str| fixture.incarnations.get(node).copied();
    assert_eq!(fixture.record().candidates(latest), ["b", "a"]);
}

#[test]
fn forced_grant_is_undone_if_the_disk_is_unusable() {
    let mut fixture = Fixture::new();
    let before = fixture.record();
    let force = fixture.force("b", &["a"], Some(LEADER));
    fixture.apply(force).unwrap();
    assert_eq!(fixture.in_sync(), nodes(&["b"]));
    let claim = fixture.claim();
    fixture.apply(GrantEntry::Release { claim, is_unfit: true }).unwrap();
    let after = fixture.record();
    assert_eq!((after.counted, after.generations, after.forced), (before.counted, before.generations, before.forced));
    assert!(after.unfit.contains_key("b") && after.before_force.is_none());
}
