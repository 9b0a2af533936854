//! Tests of which entries the grant record accepts and refuses, independently of clocks.

use super::*;

const LEADER: LeaderId = LeaderId { term: 3, member: 1 };
const OTHER: LeaderId = LeaderId { term: 4, member: 2 };

fn start(counter: u64) -> Incarnation {
    Incarnation { counter, random: counter }
}

fn nodes(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// A ledger, the latest incarnation of each node, and the next generation number.
struct Table {
    ledger: Ledger,
    starts: BTreeMap<String, Incarnation>,
    next: u64,
}

impl Table {
    /// `a` holds the grant, and `a` and `b` are in sync.
    fn new() -> Self {
        let starts = ["a", "b", "c"].map(|node| (node.to_owned(), start(1)));
        let mut table = Self { ledger: Ledger::default(), starts: starts.into(), next: 100 };
        let force = table.force("a", &[], None);
        table.apply(force).unwrap();
        let entry = Entry::Bumped { claim: table.claim() };
        table.apply(entry).unwrap();
        let entry = table.count("b");
        table.apply(entry).unwrap();
        table
    }

    fn apply_by(&mut self, by: LeaderId, entry: Entry) -> Result<(), Refusal> {
        let before = self.ledger.clone();
        let result = self.ledger.apply(by, "data", &entry, |node| self.starts.get(node).copied());
        assert!(result.is_ok() || self.ledger == before, "a refused entry has changed something: {entry:?}");
        result
    }

    fn apply(&mut self, entry: Entry) -> Result<(), Refusal> {
        self.apply_by(LEADER, entry)
    }

    fn record(&self) -> Record {
        self.ledger.record("data").cloned().unwrap_or_default()
    }

    fn claim(&self) -> Claim {
        let record = self.record();
        let incarnation = record.holder.map_or(start(1), |holder| holder.incarnation);
        Claim { epoch: record.epoch, incarnation, version: record.version }
    }

    fn generations(&mut self) -> BTreeMap<u16, u64> {
        self.next += 2;
        BTreeMap::from([(0, self.next)])
    }

    fn grantee(&self, node: &str) -> Grantee {
        Grantee { node: node.into(), incarnation: self.starts[node] }
    }

    fn grant(&mut self, node: &str, judged: Option<LeaderId>) -> Entry {
        let (grantee, after, generations) = (self.grantee(node), self.record().epoch, self.generations());
        Entry::Grant { grantee, after, generations, judged }
    }

    fn force(&mut self, node: &str, lost: &[&str], judged: Option<LeaderId>) -> Entry {
        let (grantee, version, generations) = (self.grantee(node), self.record().version, self.generations());
        Entry::Force { grantee, lost: nodes(lost), version, found: BTreeMap::from([(0, 50)]), generations, judged }
    }

    fn drop(&mut self, node: &str) -> Entry {
        Entry::Drop { claim: self.claim(), node: node.into(), generations: self.generations() }
    }

    fn count(&self, node: &str) -> Entry {
        Entry::Count { claim: self.claim(), replica: self.grantee(node) }
    }

    fn counted(&self) -> BTreeSet<String> {
        self.record().counted.into_keys().collect()
    }
}

#[test]
fn new_resource_has_no_in_sync_replica_until_forced() {
    let mut table = Table::new();
    table.ledger = Ledger::default();
    let grant = table.grant("a", None);
    assert_eq!(table.apply(grant), Err(Refusal::NotCounted("a".into())));
    let force = table.force("a", &[], None);
    table.apply(force).unwrap();
    assert_eq!((table.record().epoch, table.counted()), (1, nodes(&["a"])));
    assert_eq!(table.record().forced, [Forced { epoch: 1, node: "a".into(), lost: nodes(&[]) }]);
}

#[test]
fn a_takeover_leaves_the_successor_alone_with_a_new_generation() {
    let mut table = Table::new();
    let former = table.record().generations[&0].current;
    let grant = table.grant("b", Some(LEADER));
    table.apply(grant).unwrap();
    let record = table.record();
    assert_eq!((record.epoch, table.counted()), (2, nodes(&["b"])));
    assert_eq!(record.generations[&0], Fork { current: table.next, parents: vec![former] });
    assert!(record.fits(&BTreeMap::from([(0, former | 1)])), "the flag of a Primary says nothing about the data");
    assert!(!record.fits(&BTreeMap::from([(0, 50)])) && !record.fits(&BTreeMap::new()), "an older disk, or none");
}

#[test]
fn grant_after_a_release_keeps_the_in_sync_set() {
    let mut table = Table::new();
    let generations = table.record().generations;
    let claim = table.claim();
    table.apply(Entry::Release { claim, is_unfit: false }).unwrap();
    let grant = table.grant("b", None);
    table.apply(grant).unwrap();
    assert_eq!((table.counted(), table.record().generations), (nodes(&["a", "b"]), generations));
}

#[test]
fn takeover_is_refused_unless_the_writing_leader_saw_the_lease_expire() {
    let mut table = Table::new();
    for judged in [None, Some(OTHER)] {
        let grant = table.grant("b", judged);
        assert_eq!(table.apply(grant), Err(Refusal::Judgement));
        let force = table.force("b", &["a"], judged);
        assert_eq!(table.apply(force), Err(Refusal::Judgement));
    }
    let grant = table.grant("b", Some(OTHER));
    table.apply_by(OTHER, grant).unwrap();
}

#[test]
fn late_grant_is_refused_after_another_grant() {
    let mut table = Table::new();
    let (late, prompt) = (table.grant("b", Some(LEADER)), table.grant("a", Some(LEADER)));
    table.apply(prompt).unwrap();
    assert_eq!(table.apply(late), Err(Refusal::Epoch { expected: 1, found: 2 }));
}

#[test]
fn only_the_latest_incarnation_of_an_in_sync_node_is_granted() {
    let mut table = Table::new();
    let grant = table.grant("c", Some(LEADER));
    assert_eq!(table.apply(grant), Err(Refusal::NotCounted("c".into())));
    let grant = table.grant("b", Some(LEADER));
    table.starts.insert("b".into(), start(2));
    assert_eq!(table.apply(grant), Err(Refusal::OldStart("b".into())));
}

#[test]
fn holder_proposal_that_commits_late_is_refused() {
    let mut table = Table::new();
    let (late_drop, drop) = (table.drop("b"), table.drop("b"));
    table.apply(drop).unwrap();
    let record = table.record();
    assert_eq!(table.apply(late_drop), Err(Refusal::Version { expected: record.version - 1, found: record.version }));
    let late_count = table.count("b");
    let drop = table.drop("b");
    table.apply(drop).unwrap();
    assert!(matches!(table.apply(late_count), Err(Refusal::Version { .. })), "a drop ends an open count");
    let late_drop = table.drop("a");
    let count = table.count("b");
    table.apply(count).unwrap();
    let grant = table.grant("b", Some(LEADER));
    table.apply(grant).unwrap();
    assert_eq!(table.apply(late_drop), Err(Refusal::NotHolder), "another one holds it now");
}

#[test]
fn the_last_replica_stays() {
    let mut table = Table::new();
    let drop = table.drop("a");
    table.apply(drop).unwrap();
    let drop = table.drop("b");
    assert_eq!(table.apply(drop), Err(Refusal::LastReplica("b".into())), "the holder's own disk has failed before");
}

#[test]
fn parents_are_kept_until_the_new_generation_is_durable() {
    let mut table = Table::new();
    let first = table.record().generations[&0].current;
    let drop = table.drop("c");
    table.apply(drop).unwrap();
    let second = table.record().generations[&0].current;
    // The holder is lost before it writes that generation, and so is the next holder.
    let grant = table.grant("b", Some(LEADER));
    table.apply(grant).unwrap();
    assert_eq!(table.record().generations[&0].parents, [second, first]);
    table.starts.insert("b".into(), start(2));
    let grant = table.grant("b", Some(LEADER));
    table.apply(grant).unwrap();
    assert_eq!(table.record().generations[&0].parents, [second, first], "a lone replica needs no new one");
    let claim = table.claim();
    table.apply(Entry::Bumped { claim }).unwrap();
    assert!(table.record().generations[&0].parents.is_empty());
    let claim = table.claim();
    assert_eq!(table.apply(Entry::Bumped { claim }), Err(Refusal::Nothing));
}

#[test]
fn a_node_with_another_disk_is_not_granted_again() {
    let mut table = Table::new();
    let grant = table.grant("b", Some(LEADER));
    table.apply(grant).unwrap();
    let claim = table.claim();
    table.apply(Entry::Release { claim, is_unfit: true }).unwrap();
    let grant = table.grant("b", None);
    assert_eq!(table.apply(grant), Err(Refusal::Unfit("b".into())));
    let force = table.force("a", &[], None);
    assert_eq!(table.apply(force), Err(Refusal::NotNamed("b".into())));
    let force = table.force("a", &["b"], None);
    table.apply(force).unwrap();
    assert!(table.record().fits(&BTreeMap::from([(0, 50)])), "what the operator was shown is what counts now");
}

#[test]
fn forced_grant_accepts_any_generation_until_the_new_one_is_durable() {
    let mut table = Table::new();
    let force = table.force("b", &["a"], Some(LEADER));
    table.apply(force).unwrap();
    let other = BTreeMap::from([(0, 70)]);
    assert!(table.record().fits(&other), "the word was about the replica, not about a number");
    assert!(!table.record().fits(&BTreeMap::new()), "it has to have all volumes");
    let claim = table.claim();
    table.apply(Entry::Bumped { claim }).unwrap();
    assert!(!table.record().fits(&other));
}

#[test]
fn a_daemon_that_has_not_restarted_is_the_better_candidate() {
    let mut table = Table::new();
    table.starts.insert("a".into(), start(2));
    let latest = |node: &str| table.starts.get(node).copied();
    assert_eq!(table.record().candidates(latest), ["b", "a"]);
}

#[test]
fn forced_grant_is_undone_if_the_disk_is_unusable() {
    let mut table = Table::new();
    let before = table.record();
    let force = table.force("b", &["a"], Some(LEADER));
    table.apply(force).unwrap();
    assert_eq!(table.counted(), nodes(&["b"]));
    let claim = table.claim();
    table.apply(Entry::Release { claim, is_unfit: true }).unwrap();
    let after = table.record();
    assert_eq!((after.counted, after.generations, after.forced), (before.counted, before.generations, before.forced));
    assert!(after.unfit.contains_key("b") && after.before_force.is_none());
}
