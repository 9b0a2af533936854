//! The member numbers in the records, and the transaction that removes a member.

use std::sync::Arc;

use super::copies::assert_refused;
use super::*;
use crate::catalog::forwarded_attachments::{self as forwarded, Purpose};
use crate::catalog::promises::{Consent, ReviewOptions, review};
use crate::state::catalog::transaction::Transaction;
use crate::state::writer::StateWriter;

impl Cluster {
    /// The entry of `cluster leave NODE --force`, with the warnings of its review.
    fn forced_leave(&mut self, node: &str) -> (Entry, Vec<String>) {
        self.edits += 1;
        let mut edit = Edit::new(&self.state, Timestamp(1), self.edits << 32);
        edit.remove_member(node);
        let entry = edit.into_reviewed_entry(self.edits, "a").unwrap();
        let verdict = review(&self.state, &entry, &ReviewOptions::with(Consent::Unconditional), Timestamp(1));
        (entry, verdict.unwrap().warnings)
    }

    /// Gives c a part of the snapshot `s`, a tombstone and a migratable attachment.
    fn add_records_of_c(&mut self) {
        self.add_snapshot("data", "s", &["a", "c"]);
        self.add_snapshot("data", "old", &["c"]);
        self.edit(|edit, _| delete_snapshot(edit, "data", "old")).unwrap();
        self.forward("c", Purpose::Writer).unwrap();
    }

    /// The member numbers in the part, the tombstone and the attachment of c.
    fn numbers_of_c(&self) -> [Option<u64>; 3] {
        let volume = self.volume("data");
        let tombstone = self.state.catalog.tombstones.values().find(|it| it.node == "c").unwrap();
        [volume.snapshots["s"].parts["c"].member, tombstone.member, volume.attachment.as_ref().unwrap().member]
    }
}

#[test]
fn new_records_get_member_numbers_and_stored_ones_when_their_volume_changes() {
    let mut cluster = Cluster::served_by_a(3);
    cluster.add_records_of_c();
    assert_eq!(cluster.numbers_of_c(), [Some(3); 3]);

    let catalog = cluster.state.catalog_mut();
    catalog.tombstones.values_mut().for_each(|tombstone| tombstone.member = None);
    let volume = catalog.volumes.get_mut("data").unwrap();
    volume.attachment.as_mut().unwrap().member = None;
    volume.snapshots.get_mut("s").unwrap().parts.get_mut("c").unwrap().member = None;
    cluster.configure("property set stonith-enabled=false");
    assert_eq!(cluster.numbers_of_c(), [None; 3], "an entry sends no unchanged record");
    cluster.add_snapshot("data", "later", &["a"]);
    assert_eq!(cluster.numbers_of_c(), [Some(3), None, Some(3)]);
}

#[test]
fn part_of_a_node_that_has_joined_again_counts_only_when_the_node_has_found_it() {
    let mut cluster = Cluster::served_by_a(3);
    cluster.add_snapshot("data", "s", &["a", "c"]);
    cluster.admit("c");
    cluster.check_parts("a", Some(true));
    cluster.check_parts("c", None);
    assert_refused(check_departure(&cluster.state, "a", false), "only a has the snapshots data@s");

    let mut blank = cluster.clone();
    blank.check_parts("c", Some(false));
    assert!(blank.volume("data").snapshots["s"].missing.keys().eq(["c"]));

    let events = cluster.state.timeline.clone();
    cluster.check_parts("c", Some(true));
    assert_eq!(snapshots_only_on(&cluster.state, "a"), [""; 0]);
    assert_eq!(cluster.state.timeline, events, "nothing was lost");
}

#[test]
fn node_that_joins_again_keeps_its_tombstone_and_its_working_device() {
    let mut cluster = Cluster::served_by_a(3);
    cluster.add_records_of_c();
    cluster.admit("c");
    cluster.commit_edit(run_leader_pass);
    assert!(matches!(due_steps(&cluster.state, "c", "data")[..], [Step::RemoveDisk { .. }, Step::CheckDisk { .. }]));

    let id = cluster.volume("data").attachment.as_ref().unwrap().id;
    cluster.commit_edit(|edit| forwarded::record_device(edit, "data", id, "/dev/shimai/data", 8 * MIB));
    assert_eq!(cluster.numbers_of_c(), [Some(3), Some(3), Some(cluster.state.last_number)]);
}

#[test]
fn node_that_joins_again_gets_no_device_that_its_predecessor_was_asked_for() {
    for is_forwarded in [false, true] {
        let mut cluster = Cluster::served_by_a(3);
        let attach = |edit: &mut Edit<'_>, offers: &NodeOffers| match is_forwarded {
            true => forwarded::plan_attach(edit, "data", ("c", None), Purpose::Writer),
            false => plan_attach(edit, "data", ("c", None), offers),
        };
        cluster.edit(attach).unwrap();
        assert!(!has_due_attachment_changes(&cluster.state));
        cluster.admit("c");
        cluster.commit_edit(run_leader_pass);
        assert_eq!(cluster.attached_nodes(), [""; 0]);
    }
}

#[test]
fn removal_ends_forwarded_attachments_only_by_force_and_keeps_every_disk() {
    let mut cluster = Cluster::served_by_a(3);
    cluster.add_records_of_c();
    let remove = |edit: &mut Edit<'_>, _: &NodeOffers| {
        edit.remove_member("c");
        Ok(())
    };
    assert_refused(cluster.edit(remove), "data is attached on c");

    let disks = cluster.state.catalog.disk_ids();
    let (entry, warnings) = cluster.forced_leave("c");
    assert!(warnings.iter().any(|it| it.contains("data is attached on c")), "{warnings:?}");
    assert!(cluster.apply(&entry));
    assert_eq!(cluster.attached_nodes(), [""; 0]);
    assert!(cluster.volume("data").lost_attachments.is_empty());
    assert_eq!(cluster.state.catalog.disk_ids(), disks);
}

#[test]
fn removal_keeps_an_attachment_whose_node_may_have_a_lease() {
    let mut cluster = Cluster::attached_on_a(3);
    let (entry, _) = cluster.forced_leave("a");
    assert!(cluster.apply(&entry));
    assert_eq!(cluster.attached_nodes(), ["a"]);
}

#[test]
fn removal_drops_the_record_of_a_member_unless_it_has_a_copy() {
    let mut cluster = Cluster::served_by_a(3);
    for node in ["c", "d"] {
        cluster.lose(node);
        cluster.commit_edit(|edit| set_member_state(edit, node, MemberState::Gone).unwrap());
        let (entry, _) = cluster.forced_leave(node);
        assert!(cluster.apply(&entry));
    }
    assert!(cluster.state.catalog.members.keys().eq(["c"]));
}

#[test]
fn repeated_removal_is_void_once_the_member_is_dismissed() {
    let mut cluster = Cluster::new();
    let (first, _) = cluster.forced_leave("c");
    assert!(cluster.apply(&first));
    let (second, _) = cluster.forced_leave("c");
    assert!(cluster.apply(&Entry::Dismiss { node: "c".into() }));
    assert!(!can_apply(&cluster.state, &second) && !cluster.apply(&second));
}

#[test]
fn every_published_state_has_the_removal_of_a_transaction() {
    let mut cluster = Cluster::new();
    let (entry, _) = cluster.forced_leave("c");
    let mut writer = StateWriter::default();
    let mut state = writer.begin(Arc::new(cluster.state));
    writer.apply(&mut state, LeaderId::default(), &entry).unwrap();
    // This state is the first one again, after it has repeated the entry.
    let next = writer.begin(Arc::new(state.clone()));
    assert!(next.leaving.contains("c") && next == state);
}

#[test]
fn stored_transaction_of_level_5_keeps_every_field_and_its_effect() {
    let stored = include_str!("../../../../tests/compat/fixtures/reviewed-transaction.json");
    samples::assert_survives::<Transaction>("reviewed-transaction.json", stored.as_bytes());
    let carrier = Report::Attribute { node: "a".into(), name: "#catalog".into(), value: Some(stored.into()) };
    let mut cluster = Cluster::new();
    assert!(cluster.apply(&Entry::Report(carrier)));
    assert_eq!(cluster.state.required_level(), MINIMUM_LEVEL);
    assert!(cluster.state.leaving.iter().eq(["b"]));
    assert_eq!(cluster.numbers_of_c(), [Some(3); 3]);
}
