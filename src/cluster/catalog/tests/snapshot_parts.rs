//! Snapshots whose parts vanish, or have to follow a copy to another node or pool.

use super::copies::{assert_refused, instead_of, on};
use super::*;

impl Cluster {
    fn presence(&self, node: &str, is_present: Option<bool>) -> PartPresence {
        let own = self.state.catalog.disks().filter(|(it, _)| *it == node);
        own.filter_map(|(_, disk)| Some((disk.id, is_present?))).collect()
    }

    /// Commits what is due on a node that finds all its disks, finds none, or cannot reach its pool.
    pub(super) fn check_parts(&mut self, node: &str, is_present: Option<bool>) {
        let presence = self.presence(node, is_present);
        for _ in 0..4 {
            self.commit_edit(|edit| {
                change_parts(edit, "data", node, &presence);
            });
        }
        assert_eq!(due_part_changes(&self.state, "data", node, &presence), []);
    }

    pub(super) fn receive(&mut self, node: &str) {
        self.check_parts(node, None);
        let disk = self.volume("data").snapshots["s"].incoming[node].id;
        self.commit_edit(|edit| record_transfer(edit, "data", node, disk, "/pool/new"));
    }

    /// The nodes with a part, an incoming disk and a missing part of the snapshot `s`.
    fn places(&self) -> [String; 3] {
        let Snapshot { parts, incoming, missing, .. } = &self.volume("data").snapshots["s"];
        [parts.keys().cloned().collect(), incoming.keys().cloned().collect(), missing.keys().cloned().collect()]
    }

    /// Three copies with the snapshot `s` on `nodes`, after the copy on c was replaced by one on d.
    fn after_replacement(nodes: &[&str]) -> Self {
        let mut cluster = Self::with_copies(3);
        cluster.add_snapshot("data", "s", nodes);
        cluster.add(&instead_of("c", "d"));
        cluster.count("d");
        cluster.drop_copy("c");
        assert!(cluster.volume("data").copies.keys().eq(["a", "b", "d"]));
        cluster
    }
}

#[test]
fn part_of_a_removed_copy_stays_until_every_copy_has_the_snapshot_and_one_has_seen_it() {
    let mut cluster = Cluster::after_replacement(&["c"]);
    assert_eq!(snapshots_only_on(&cluster.state, "c"), ["data@s"]);
    for node in ["a", "b", "d"] {
        cluster.check_parts("a", Some(true));
        assert!(nodes_moving_snapshots(&cluster.state, "data", "c").contains(node));
        cluster.receive(node);
    }
    cluster.check_parts("c", Some(true));
    cluster.check_parts("d", None);
    assert_eq!(cluster.places(), ["abcd", "", ""]);
    cluster.check_parts("d", Some(true));
    assert_eq!(cluster.places(), ["abd", "", ""]);
    assert!(cluster.state.catalog.tombstones.values().map(|it| &it.node).eq(["c"]));
}

#[test]
fn part_that_a_clone_reads_is_neither_released_nor_deleted() {
    let mut cluster = Cluster::after_replacement(&["a", "b", "c"]);
    cluster.plan(&request("clone"), Origin::Snapshot { volume: "data", snapshot: "s" }).unwrap();
    cluster.receive("d");
    cluster.check_parts("d", Some(true));
    assert_eq!(cluster.places(), ["abcd", "", ""]);
    assert_refused(cluster.edit(|edit, _| delete_snapshot(edit, "data", "s")), "is being copied to clone");
    cluster.settle("clone");
    cluster.check_parts("d", Some(true));
    assert_eq!(cluster.places(), ["abd", "", ""]);
}

#[test]
fn missing_part_gets_no_tombstone_and_counts_again_when_it_returns() {
    let mut cluster = Cluster::with_copies(2);
    cluster.add_snapshot("data", "s", &["a", "b"]);
    cluster.check_parts("b", None);
    assert_eq!(cluster.places(), ["ab", "", ""], "an unmounted pool has lost nothing");
    cluster.check_parts("b", Some(false));
    cluster.check_parts("a", Some(false));
    assert_eq!(cluster.places(), ["", "b", "ab"]);
    assert_refused(cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)), "data@s is lost");
    assert!(cluster.state.catalog.tombstones.is_empty());

    let mut deleted = cluster.clone();
    deleted.edit(|edit, _| delete_snapshot(edit, "data", "s")).unwrap();
    assert_eq!(deleted.state.catalog.tombstones.len(), 3);

    cluster.check_parts("b", Some(true));
    cluster.receive("a");
    assert_eq!(cluster.places(), ["ab", "", ""]);
}

#[test]
fn part_of_a_removed_member_is_missing_until_that_node_joins_again() {
    let mut cluster = Cluster::after_replacement(&["c"]);
    cluster.remove_member("c");
    cluster.check_parts("a", Some(true));
    assert_eq!(cluster.places(), ["", "", "c"]);
    cluster.admit("c");
    cluster.check_parts("c", Some(true));
    assert_eq!(cluster.places(), ["c", "", ""]);
}

#[test]
fn cancelled_replacement_leaves_the_snapshot_on_the_old_copy() {
    let mut cluster = Cluster::with_copies(3);
    cluster.add_snapshot("data", "s", &["c"]);
    cluster.add(&instead_of("c", "d"));
    cluster.receive("d");
    cluster.remove("d").unwrap();
    cluster.finish();
    cluster.receive("a");
    cluster.receive("b");
    cluster.check_parts("c", Some(true));
    assert_eq!(cluster.places(), ["abc", "", ""]);
}

#[test]
fn only_part_is_sent_to_the_other_copies_and_reported_until_a_second_node_has_it() {
    let mut cluster = Cluster::with_copies(3);
    cluster.add_snapshot("data", "s", &["a"]);
    let is_reported = |it: &Cluster| it.volume("data").snapshots["s"].awaits_second_part(&it.state, "data", "s");
    cluster.check_parts("b", Some(true));
    assert_eq!((cluster.places(), is_reported(&cluster)), (["a", "b", ""].map(String::from), true));
    cluster.receive("b");
    cluster.check_parts("c", Some(true));
    assert_eq!((cluster.places(), is_reported(&cluster)), (["ab", "", ""].map(String::from), false));
}

#[test]
fn only_part_of_a_scheduled_snapshot_is_sent_where_it_leaves_room_for_a_rollback() {
    let mut cluster = Cluster::with_copies(2);
    cluster.add_snapshot("data", "s", &["a"]);
    cluster.check_parts("b", Some(true));
    let disk = cluster.volume("data").snapshots["s"].incoming["b"].clone();
    let size = cluster.volume("data").size;
    let room = crate::catalog::create::room_for_disk(cluster.volume("data").stored_bytes(size));
    let takes_room = |it: &Cluster, free: u64, is_written: bool| {
        let usage = PoolUsage { total: 100 * room, free, ..PoolUsage::default() };
        takes_room_of_schedule(&it.state, "b", &disk, &usage, is_written)
    };
    assert!(!takes_room(&cluster, room, false), "only a schedule keeps room");

    cluster
        .edit(|edit, _| edit.volume("data").map(|it| it.snapshots.get_mut("s").unwrap().is_scheduled = true))
        .unwrap();
    cluster.check_parts("b", Some(true));
    assert_eq!(cluster.places(), ["a", "b", ""]);
    assert!(cluster.volume("data").snapshots["s"].awaits_second_part(&cluster.state, "data", "s"));
    assert!(Activity::of_awaited_snapshots(&cluster.state, "data").is_none(), "a move would wait for the room");
    assert!(takes_room(&cluster, 2 * room - 1, false) && !takes_room(&cluster, 2 * room, false));
    assert!(takes_room(&cluster, room - 1, true) && !takes_room(&cluster, room, true));
    for (used_percent, expected) in [(79, false), (80, true)] {
        let usage = PoolUsage { is_thin: true, used_percent, ..PoolUsage::default() };
        assert_eq!(takes_room_of_schedule(&cluster.state, "b", &disk, &usage, false), expected);
    }
    cluster.receive("b");
    assert_eq!(cluster.places(), ["ab", "", ""]);
}

#[test]
fn snapshot_is_not_sent_to_another_site() {
    let mut cluster = Cluster::after_replacement(&["a", "b", "c"]);
    cluster.add(&NewCopy { is_asynchronous: true, ..on("e") });
    cluster.fill("e");
    assert!(nodes_moving_snapshots(&cluster.state, "data", "c").iter().eq(["d"]));
}

#[test]
fn pair_cannot_take_a_snapshot_that_a_later_resync_would_delete() {
    let mut cluster = Cluster::with_copies(2);
    assert_refused(cluster.edit(|edit, _| request_snapshot(edit, "data", "before-resync-b", false)), "invalid");
    cluster.edit(|edit, _| request_snapshot(edit, "data", "before-resync-test", false)).unwrap();
}

#[test]
fn stored_snapshot_keeps_its_incoming_and_missing_disks() {
    let fixture = include_str!("../../../../tests/compat/fixtures/snapshot-parts.json");
    let snapshot: Snapshot = serde_json::from_str(fixture).unwrap();
    assert!(snapshot.disks().map(|(node, disk)| (node, disk.id.0)).eq([("alpha", 3), ("bravo", 4), ("bravo", 5)]));
}

#[test]
fn stored_snapshot_for_a_backup_keeps_its_checkpoint() {
    let fixture = include_str!("../../../../tests/compat/fixtures/snapshot-for-backup.json");
    let snapshot: Snapshot = serde_json::from_str(fixture).unwrap();
    assert!(snapshot.is_for_backup && snapshot.has_checkpoint);
}
