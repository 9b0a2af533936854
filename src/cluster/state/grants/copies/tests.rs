//! The effect of each entry on the records of a multi-copy resource.

use super::*;
use crate::catalog::Edit;
use crate::sample::Sample;
use crate::state::catalog::GrantChange;
use crate::state::history::Report;
use crate::state::stored::StoredEntry;
use crate::state::{ClusterState, Entry, Refusal};
use crate::status::Timestamp;
use shimai_model::copies::{CopyHost, DiskMatch};

fn names(text: &str) -> BTreeSet<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn held_by_a(hosts: &str, minimum: u8, in_sync: &str) -> Sample {
    let mut sample = Sample::with_copies(hosts, minimum, in_sync);
    sample.grant_to("a").unwrap();
    sample
}

fn copy_entry(resource: &str, entry: CopyEntry) -> Entry {
    Entry::Copies { proposer: "a".into(), resource: resource.into(), entry }
}

fn store(sample: &mut Sample, number: u64, nodes: &str) -> Result<(), Refusal> {
    let entry = CopyEntry::GenerationStored { claim: sample.claim(), number, nodes: names(nodes) };
    sample.apply(&copy_entry("data", entry))
}

fn refused(refusal: GrantRefusal) -> Result<(), Refusal> {
    Err(refusal.into())
}

#[test]
fn cluster_without_multi_copy_volumes_stores_no_new_key() {
    let mut state = ClusterState::default();
    assert_eq!(serde_json::to_value(&state).unwrap()["grants"].to_string(), r#"{"records":{}}"#);
    assert_eq!(state.required_level(), 0);
    let mut edit = Edit::new(&state, Timestamp(0), 1);
    edit.change_grant("data", GrantChange::Seed { nodes: names("a b"), generation: 8 });
    let entry = edit.into_entry(1, "a").unwrap();
    state.apply(LeaderId::default(), &entry).unwrap();
    let json = serde_json::to_string(&(StoredEntry::from(entry), &state)).unwrap();
    assert!(!json.contains("copies"), "{json}");
}

#[test]
fn seed_returns_to_the_two_copy_rules() {
    let mut sample = Sample::with_copies("a b c", 2, "a b");
    assert_eq!((sample.copies().number, &sample.copies().unsynced), (0, &names("c")));
    sample.change_grant([GrantChange::Seed { nodes: names("a b"), generation: 8 }]);
    assert_eq!(sample.state.grants.copies("data"), None);
}

#[test]
fn from_level_3_only_the_last_holder_is_granted_outside_the_in_sync_set() {
    let not_counted = |node: &str| refused(GrantRefusal::NotCounted(node.into()));
    let drop_holder = |sample: &mut Sample| {
        let entry = GrantEntry::Drop { claim: sample.claim(), node: "a".into(), generations: BTreeMap::new() };
        sample.apply_grant(entry).unwrap();
        sample.restart("a");
    };
    let mut sample = held_by_a("a b c", 1, "a b");
    sample.state.level = 2;
    drop_holder(&mut sample);
    assert_eq!(sample.grant_to("a"), not_counted("a"), "an old log is applied as it was");

    let mut sample = held_by_a("a b c", 1, "a b");
    drop_holder(&mut sample);
    assert_eq!(serde_json::to_value(sample.copies()).unwrap()["holder_behind"], "a");
    assert_eq!(sample.grant_to("c"), not_counted("c"));
    assert_eq!((sample.grant_to("a"), sample.in_sync().as_str()), (Ok(()), "b"));
    sample.grant_to("b").unwrap();
    assert_eq!(sample.grant_to("a"), not_counted("a"));
}

#[test]
fn rules_do_not_change_under_a_holder() {
    let mut sample = Sample::with_copies("a b c", 2, "a b");
    let set = sample.copies().set.clone();
    sample.change_grant([GrantChange::Seed { nodes: names("a b"), generation: 8 }]);
    sample.grant_to("a").unwrap();
    sample.change_grant([GrantChange::SetCopies { set }]);
    assert_eq!((sample.state.grants.copies("data"), sample.in_sync().as_str()), (None, "a b"));
}

#[test]
fn takeover_keeps_the_in_sync_set_and_the_base_and_begins_a_generation() {
    let mut sample = held_by_a("a b c d", 2, "a b c");
    assert_eq!(sample.grant_to("d"), refused(GrantRefusal::NotCounted("d".into())));
    sample.restart("b");
    sample.grant_to("b").unwrap();
    assert_eq!((sample.in_sync().as_str(), sample.record().counted["b"]), ("a b c", sample.grantee("b").incarnation));
    assert_eq!(sample.copies().generations(sample.record()).current(0).0, Sample::BASE + 4);
    assert_eq!(sample.record().generations[&0], GenerationChain { current: Sample::BASE, parents: Vec::new() });
    let grantee = sample.grantee("c");
    let after = sample.record().epoch;
    let unchecked = GrantEntry::Grant { grantee, after, generations: BTreeMap::new(), expiry_checked_by: None };
    assert_eq!(sample.apply_grant(unchecked), refused(GrantRefusal::Judgement));
}

#[test]
fn diskless_host_is_granted_only_in_a_site_with_an_in_sync_copy_and_never_counted() {
    let mut sample = Sample::with_copies("a b x | c xc", 1, "a b");
    assert_eq!(sample.grant_to("xc"), refused(GrantRefusal::NotCounted("xc".into())));
    assert_eq!(sample.force_to("x"), refused(GrantRefusal::Unfit("x".into())));
    sample.grant_to("x").unwrap();
    assert_eq!(sample.count_copy("x"), refused(GrantRefusal::NotCounted("x".into())));
    assert_eq!(sample.in_sync(), "a b");
}

#[test]
fn unfit_holder_is_not_granted_again_until_it_is_counted() {
    let mut sample = held_by_a("a b c", 2, "a b c");
    sample.apply_grant(GrantEntry::Release { claim: sample.claim(), is_unfit: true }).unwrap();
    assert_eq!(sample.grant_to("a"), refused(GrantRefusal::Unfit("a".into())));
    sample.grant_to("b").unwrap();
    sample.count_copy("a").unwrap();
    assert_eq!(sample.grant_to("a"), Ok(()));
}

#[test]
fn drop_begins_a_generation_voids_a_count_and_keeps_the_last_copy() {
    let mut sample = held_by_a("a b c", 2, "a b");
    let count = GrantEntry::AddInSync { claim: sample.claim(), replica: sample.grantee("c") };
    sample.drop_copy("c").unwrap();
    assert!(matches!(sample.apply_grant(count), Err(Refusal::Grant(GrantRefusal::Version { .. }))));
    sample.drop_copy("a").unwrap();
    assert_eq!(sample.drop_copy("b"), refused(GrantRefusal::LastReplica("b".into())));
    assert_eq!((sample.in_sync().as_str(), sample.copies().number), ("b", 3));
}

#[test]
fn entries_of_the_two_copy_rules_are_refused() {
    let mut sample = held_by_a("a b c", 2, "a b c");
    let claim = sample.claim();
    for entry in [GrantEntry::GenerationStored { claim }, GrantEntry::Adopt { claim, generations: [(0, 8)].into() }] {
        assert_eq!(sample.apply_grant(entry), refused(GrantRefusal::Nothing));
    }
}

#[test]
fn force_keeps_the_base_and_moves_the_site() {
    let mut sample = held_by_a("a b | c", 2, "a b");
    sample.force_to("c").unwrap();
    assert_eq!(sample.copies().merge_number, sample.copies().number, "every copy merges its slots");
    let record = sample.record();
    let copies = sample.copies();
    assert_eq!((sample.in_sync().as_str(), copies.set.site, copies.number), ("c", 1, 2));
    assert_eq!(
        (record.current()[&0], &record.forced[0].lost, &record.before_force),
        (Sample::BASE, &names("a b"), &None)
    );
    assert!(copies.unsynced.is_empty());
}

#[test]
fn first_force_sets_the_base_and_waives_the_minimum_until_it_is_reached() {
    let mut sample = Sample::with_copies("a b c", 2, "a b c");
    let set = sample.copies().set.clone();
    sample.change_grant([GrantChange::Clear, GrantChange::SetCopies { set }]);
    sample.force_to("b").unwrap();
    assert_eq!((sample.record().current()[&0], sample.copies().minimum(0)), (0x9000, 1));
    sample.count_copy("c").unwrap();
    sample.drop_copy("c").unwrap();
    assert_eq!((sample.copies().minimum(0), &sample.copies().unsynced), (2, &names("a")));
    assert_eq!(Sample::with_copies("a b c", 2, "a").copies().minimum(0), 1);
}

#[test]
fn slot_merge_begins_a_generation_once_and_is_not_stored_as_an_attribute() {
    let mut sample = held_by_a("a b c", 2, "a b c");
    let entry = copy_entry("data", CopyEntry::MergeSlots { claim: sample.claim() });
    sample.apply(&entry).unwrap();
    assert!(sample.apply(&entry).is_err());
    let copies = sample.copies();
    assert_eq!((copies.number, copies.merge_number, copies.merge_epoch), (2, 2, sample.record().epoch));
    assert_eq!(sample.state.attribute("a", "#copies"), None);
    let other = copy_entry("other", CopyEntry::MergeSlots { claim: sample.claim() });
    assert_eq!(sample.apply(&other), refused(GrantRefusal::NotHolder));
}

#[test]
fn hour_of_generations_keeps_the_state_small_and_an_absent_copy_current() {
    let mut sample = held_by_a("a b c", 2, "a b");
    store(&mut sample, 1, "a b c").unwrap();
    let size = |sample: &Sample| serde_json::to_string(&sample.state).unwrap().len();
    let before = size(&sample);
    let first = sample.copies().generations(sample.record()).current(0);
    for number in 2..400 {
        let entry = copy_entry("data", CopyEntry::Advance { claim: sample.claim() });
        sample.apply(&entry).unwrap();
        store(&mut sample, number, "a b").unwrap();
    }
    assert!(size(&sample) < before + 20, "only numbers grow");
    let generations = sample.copies().generations(sample.record());
    assert_eq!(["b", "c"].map(|node| generations.classify(0, node, first)), [DiskMatch::Old, DiskMatch::Current(1)]);
}

#[test]
fn stored_generation_only_raises_the_oldest_of_copies() {
    let mut sample = held_by_a("a b x | c", 1, "a b");
    assert_eq!(store(&mut sample, 2, "a"), refused(GrantRefusal::Nothing));
    store(&mut sample, 1, "a c x").unwrap();
    assert_eq!(store(&mut sample, 0, "a c"), refused(GrantRefusal::Nothing));
    assert_eq!(sample.copies().oldest, [("a".to_owned(), 1), ("c".to_owned(), 1)].into());
    assert!(sample.copies().unsynced.is_empty());
}

#[test]
fn copy_that_is_removed_and_added_again_needs_a_full_resync() {
    let mut sample = held_by_a("a b c", 2, "a b c");
    store(&mut sample, 1, "a b c").unwrap();
    sample.drop_copy("c").unwrap();
    let host: CopyHost = sample.copies().set.hosts["c"].clone();
    sample.change_set(|set| _ = set.hosts.remove("c"));
    assert!(!sample.copies().oldest.contains_key("c"));
    sample.change_set(|set| _ = set.hosts.insert("c".into(), host));
    assert_eq!((sample.copies().oldest["c"], sample.copies().number, &sample.copies().unsynced), (4, 4, &names("c")));
}

#[test]
fn copy_set_keeps_the_holder_and_every_in_sync_copy() {
    let changes: [fn(&mut CopySet); 4] = [
        |set| _ = set.hosts.remove("x"),
        |set| _ = set.hosts.remove("b"),
        |set| set.hosts.get_mut("b").unwrap().is_diskless = true,
        |set| set.hosts.get_mut("b").unwrap().node_id = 9,
    ];
    for change in changes {
        let mut sample = Sample::with_copies("a b c x", 2, "a b");
        sample.grant_to("x").unwrap();
        let before = sample.copies().clone();
        sample.change_set(change);
        assert_eq!(*sample.copies(), before);
    }
}

#[test]
fn replaced_copy_leaves_only_when_its_replacement_is_ready() {
    let mut sample = held_by_a("a b c | d e", 1, "a b");
    let leaving = |sample: &Sample| ["b", "d"].map(|node| sample.copies().is_leaving(sample.record(), node));
    sample.change_host("b", |host| host.replaced_by = Some("c".into()));
    sample.change_host("d", |host| host.replaced_by = Some("e".into()));
    assert_eq!(leaving(&sample), [false, false]);
    store(&mut sample, 3, "c e").unwrap();
    assert_eq!(leaving(&sample), [false, true]);
    sample.count_copy("c").unwrap();
    assert_eq!(leaving(&sample), [true, true]);
}

#[test]
fn advance_keeps_its_stored_form() {
    let stored = r#"{"advance":{"claim":{"epoch":2,"incarnation":{"counter":1,"random":1},"version":3}}}"#;
    let entry: CopyEntry = serde_json::from_str(stored).unwrap();
    assert!(matches!(entry, CopyEntry::Advance { .. }));
    assert_eq!(serde_json::to_string(&entry).unwrap(), stored);
}

#[test]
fn stored_entries_apply_and_give_the_stored_record() {
    use serde_json::{Value, json};
    let fixture = include_str!("../../../../../tests/compat/fixtures/multi-copy-record.json");
    let mut fixture: Value = serde_json::from_str(fixture).unwrap();
    let carrier = |name: &str, value: &Value| {
        let value = Some(value.to_string());
        StoredEntry::from(Entry::Report(Report::Attribute { node: "alpha".into(), name: name.into(), value }))
    };
    let mut state = ClusterState::default();
    let by = LeaderId::default();
    let incarnation = Incarnation { counter: 1, random: 1 };
    carrier("#catalog", &fixture["transaction"]).apply_to(&mut state, by).unwrap().unwrap();
    let grantee = Grantee { node: "alpha".into(), incarnation };
    let grant = GrantEntry::Grant { grantee, after: 1, generations: BTreeMap::new(), expiry_checked_by: None };
    state.grants.apply(by, "data", &grant, state.level, |_| Some(incarnation)).unwrap();
    for entry in fixture["entries"].as_array().unwrap() {
        carrier("#copies", entry).apply_to(&mut state, by).unwrap().unwrap();
    }
    fixture["record"]["set"] = fixture["transaction"]["grants"][1][2]["set-copies"]["set"].clone();
    let stored = serde_json::to_value(&state).unwrap();
    assert_eq!((&stored["grants"]["copies"]["data"], &stored["grants"]["level"]), (&fixture["record"], &json!(2)));
    assert_eq!(serde_json::from_value::<ClusterState>(stored).unwrap(), state);
}
