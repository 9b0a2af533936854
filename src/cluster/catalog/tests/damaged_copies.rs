//! Operations on a volume whose disks are in the in-sync set, but incomplete, lost or unreadable.

use super::copies::{assert_refused, on};
use super::*;
use crate::state::storage::{self, StorageCondition, StorageProblem, StorageReport};

impl Cluster {
    pub(super) fn report(&mut self, node: &str, condition: StorageCondition) {
        let value = Some(StorageReport::new(condition, 0, 0, Vec::new()).encode());
        let report = Report::Attribute { node: node.into(), name: storage::attribute("data"), value };
        assert!(self.apply(&Entry::Report(report)));
    }

    fn replace(&mut self, node: &str) -> Result<u64, Error> {
        self.edit(|edit, offers| plan_replace(edit, "data", node, DEFAULT_POOL, offers))
    }

    fn roll_back(&mut self) {
        self.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)).unwrap();
    }

    fn release(&mut self, is_unfit: bool) {
        self.as_holder("data", |claim| GrantEntry::Release { claim, is_unfit });
    }

    fn fail_build(&mut self, node: &str) {
        let build = due_steps(&self.state, node, "data").remove(0);
        self.record(node, "data", &build, &StepResult::Failed { reason: "no such file".into() });
    }

    pub(super) fn remove_member(&mut self, node: &str) {
        self.lose(node);
        assert!(self.apply(&Entry::Leave { node: node.into() }) && self.apply(&Entry::Dismiss { node: node.into() }));
    }
}

#[test]
fn replace_deletes_a_disk_only_while_the_other_copy_could_serve_alone() {
    let mut healthy = Cluster::with_volume(NewVolume::default());
    healthy.report("b", StorageCondition::up(None, Vec::new()));
    let old = healthy.volume("data").copies["a"].disk.id;
    let faults: [fn(&mut Cluster); 6] = [
        |it| it.report("b", StorageCondition::up(None, vec![StorageProblem::Resync { volume: 0 }])),
        |it| it.report("b", StorageCondition::up(None, vec![StorageProblem::NoDisk { volume: 0, reason: None }])),
        |it| it.report("b", StorageCondition::default()),
        |it| it.lose("b"),
        |it| it.admit("b"),
        |it| {
            assert!(it.grant("data", "b"));
            it.release(true);
        },
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut before = healthy.clone();
        fault(&mut before);
        assert!(before.replace("a").unwrap_err().message.contains("cannot replace the disk"), "fault {number}");

        let mut during = healthy.clone();
        during.replace("a").unwrap();
        assert!(during.step("data"));
        fault(&mut during);
        during.settle("data");
        assert_eq!(
            (during.volume("data").copies["a"].disk.id, during.in_sync("data")),
            (old, vec!["a", "b"]),
            "fault {number}"
        );
        assert!(during.volume("data").failure.is_some() && during.volume("data").may_run_on("a"), "fault {number}");
    }
    healthy.replace("a").unwrap();
    healthy.settle("data");
    assert_eq!(healthy.in_sync("data"), ["b"]);
}

#[test]
fn move_to_another_node_is_undone_while_a_lost_primary_has_the_grant() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    assert!(cluster.grant("data", "b"));
    cluster.remove_member("b");
    cluster.replace("c").unwrap();
    cluster.settle("data");
    assert!(cluster.volume("data").may_run_on("a") && cluster.grant("data", "a"));
    cluster.replace("c").unwrap();
    cluster.settle("data");
    assert!(cluster.volume("data").copies.keys().eq(["a", "c"]));
}

#[test]
fn copy_that_moves_gets_another_minor_if_its_own_is_taken_there() {
    for (taken, expected) in [(vec![0], 10_000), (vec![10_000, 11_000], 11_001)] {
        let mut cluster = Cluster::with_volume(NewVolume::default());
        cluster.remove_member("b");
        cluster.offers.get_mut("c").unwrap().minors = taken;
        cluster.replace("c").unwrap();
        cluster.settle("data");
        assert_eq!(cluster.volume("data").copies["c"].minor, expected);
    }
}

#[test]
fn rollback_saves_an_in_sync_disk_although_none_could_be_attached() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    cluster.add_snapshot("data", "s", &["a", "b"]);
    for node in ["a", "b"] {
        assert!(cluster.grant("data", node));
        cluster.release(true);
    }
    let old = cluster.volume("data").copies["a"].disk.clone();
    cluster.roll_back();
    cluster.settle("data");
    assert_eq!(cluster.volume("data").snapshots["before-rollback-1"].parts["a"].disk, old);
}

#[test]
fn rollback_after_a_crash_saves_the_disk_that_has_no_problem() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    cluster.add_snapshot("data", "s", &["a", "b"]);
    assert!(cluster.grant("data", "a"));
    cluster.admit("a");
    cluster.start("b");
    cluster.roll_back();
    cluster.settle("data");
    assert!(cluster.volume("data").snapshots["before-rollback-1"].parts.keys().eq(["b"]));
}

#[test]
fn rollback_needs_only_one_readable_part_of_the_snapshot() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    cluster.add_snapshot("data", "s", &["a", "b"]);
    cluster.roll_back();
    cluster.fail_build("a");
    let mut unreadable = cluster.clone();
    unreadable.fail_build("b");
    assert_eq!(unreadable.volume("data").failure.as_ref().unwrap().reason, "b: no such file");
    cluster.settle("data");
    assert!(cluster.in_sync("data") == ["b"] && cluster.volume("data").failure.is_none());
}

#[test]
fn copy_with_a_removed_file_can_fill_a_disk_but_is_not_converted_or_relied_on() {
    let [mut pair, mut three] = [2, 3].map(|copies| {
        let mut cluster = Cluster::with_copies(copies);
        cluster.report("a", StorageCondition::up(None, vec![StorageProblem::FileLost { reason: String::new() }]));
        cluster
    });
    assert_refused(pair.plan_add(&on("c")), "the disk file of data on a was removed");
    pair.replace("b").unwrap();
    assert_refused(three.remove("c"), "the disk file of data on a was removed");
    three.remove("a").unwrap();
}

#[test]
fn removed_files_of_secondaries_are_replaced_one_at_a_time() {
    let mut cluster = Cluster::served_by_a(3);
    let due = |it: &Cluster| {
        let volume = it.volume("data");
        let found =
            volume.secondary_without_file(&it.state, "data").filter(|_| volume.may_lose_a_copy(&it.state, "data"));
        found.map(|(node, _)| node.to_owned())
    };
    for (node, expected) in [("a", None), ("c", Some("c"))] {
        cluster.report(node, StorageCondition::up(None, vec![StorageProblem::FileLost { reason: String::new() }]));
        assert_eq!(due(&cluster).as_deref(), expected);
    }
    cluster.drop_copy("b");
    assert_eq!(due(&cluster), None, "b is still being filled");
}

#[test]
fn standby_and_rollback_do_not_close_the_last_removed_files() {
    for nodes in [&["a"][..], &["a", "b"], &["a", "b", "c"]] {
        let mut cluster = Cluster::served_by_a(nodes.len());
        cluster.add_snapshot("data", "s", nodes);
        for node in nodes {
            assert!(cluster.accepts_command("node standby a"));
            cluster.report(node, StorageCondition::up(None, vec![StorageProblem::FileLost { reason: String::new() }]));
        }
        assert!(!cluster.accepts_command("node standby a") && !cluster.accepts_command("resource disable data-clone"));
        assert!(cluster.accepts_command("node standby d"));
        assert_refused(cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)), "was removed");
    }
}

#[test]
fn new_copy_is_reported_as_blocked_while_it_has_no_disk() {
    let mut cluster = Cluster::with_copies(3);
    cluster.plan_add(&on("d")).unwrap();
    cluster.finish();
    for (problems, is_blocked) in
        [(vec![StorageProblem::NoDisk { volume: 0, reason: None }], true), (Vec::new(), false)]
    {
        cluster.report("d", StorageCondition::up(None, problems));
        let activity = Activity::of_new_host(&cluster.state, "data", cluster.volume("data"), "d");
        assert_eq!((activity.is_blocked, activity.text.ends_with("has failed")), (is_blocked, is_blocked));
    }
}

#[test]
fn in_sync_copy_replicates_unless_its_link_to_the_primary_is_down() {
    for (node, peer, expected) in [("b", "a", false), ("b", "c", true), ("a", "b", true)] {
        let mut cluster = Cluster::with_copies(3);
        cluster.report(node, StorageCondition::up(Some(peer.into()), vec![StorageProblem::Disconnected]));
        assert!(is_in_sync(&cluster.state, "data", node));
        assert_eq!(is_replicating(&cluster.state, "data", node), expected, "{node} without {peer}");
    }
}
