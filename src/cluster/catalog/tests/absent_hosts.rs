//! Operations while a host is offline, and what that host does when it returns.

use super::copies::{assert_refused, on};
use super::*;
use crate::state::storage::{StorageCondition, StorageProblem};

impl Cluster {
    /// `data` with a snapshot on all copies, served by a. The node b is offline, and still in the in-sync set.
    fn without_b(copies: usize) -> Self {
        let mut cluster = Self::with_copies(copies);
        cluster.add_snapshot("data", "s", &NODES[..copies]);
        cluster.lose("b");
        cluster
    }

    /// `data` with a snapshot on `parts`, served by a. The node b is online, and has lost its disk.
    fn with_failed_disk_on_b(copies: usize, parts: &[&str]) -> Self {
        let mut cluster = Self::with_copies(copies);
        cluster.add_snapshot("data", "s", parts);
        cluster.report("b", StorageCondition::up(None, vec![StorageProblem::NoDisk { volume: 0, reason: None }]));
        cluster.drop_copy("b");
        cluster
    }

    /// Does the steps of the running operation, none of which may need the pool on b.
    fn commit_without_pool_on_b(&mut self) {
        assert!(self.volume("data").operation.as_ref().unwrap().nodes["b"].new_disk.is_none());
        while self.volume("data").operation.is_some() {
            assert!(self.step("data"));
        }
        assert!(self.volume("data").failure.is_none());
    }

    fn try_rollback(&mut self) -> Result<(), Error> {
        self.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)).map(drop)
    }

    fn disk_on_b(&self) -> Disk {
        self.volume("data").copies["b"].disk.clone()
    }
}

#[test]
fn create_needs_its_minimum_and_keeps_it_until_the_late_copy_is_filled() {
    let mut cluster = Cluster::new();
    let three = NewVolume { copies: Some(3), ..request("data") };
    let blank = Origin::Blank { size: MIB };
    cluster.lose("b");
    cluster.lose("c");
    assert_refused(cluster.plan(&three, blank), "b is offline\nc is offline");
    cluster.start("c");
    cluster.plan(&three, blank).unwrap();
    cluster.finish();
    assert_eq!((cluster.hosts_and_minimum(), cluster.in_sync("data")), (("abc".into(), 2), vec!["a", "c"]));
    assert_eq!(cluster.bans(), ["data-has-an-unprepared-disk-on-b"]);
    cluster.start("b");
    cluster.finish();
    assert_eq!((cluster.hosts_and_minimum().1, cluster.bans().len(), cluster.in_sync("data").len()), (2, 0, 2));
}

#[test]
fn grow_waits_until_the_absent_copy_is_dropped_or_takes_part() {
    for copies in [2, 3] {
        let mut cluster = Cluster::without_b(copies);
        cluster.edit(|edit, offers| plan_grow(edit, "data", 16 * MIB, offers)).unwrap();
        cluster.finish();
        assert_eq!(cluster.volume("data").size, 8 * MIB);
        let mut returned = cluster.clone();
        returned.start("b");
        returned.advance();
        assert!(matches!(due_steps(&returned.state, "b", "data")[..], [Step::ExtendDisk { .. }]));
        cluster.drop_copy("b");
        let expected = Step::PrepareHost { disk: Some(cluster.disk_on_b()), size: 16 * MIB };
        assert_eq!(due_steps(&cluster.state, "b", "data"), [expected]);
    }
}

#[test]
fn rollback_needs_the_minimum_a_current_copy_and_the_holder() {
    let mut three = Cluster::without_b(3);
    three.lose("c");
    assert_refused(three.try_rollback(), "needs 2 copies");
    for (is_dropped, expected) in [(false, "has lost its Primary"), (true, "no copy that is online and in sync")] {
        let mut pair = Cluster::without_b(2);
        if is_dropped {
            pair.drop_copy("b");
        }
        pair.lose("a");
        pair.start("b");
        assert_refused(pair.try_rollback(), expected);
    }
}

#[test]
fn disk_that_missed_a_rollback_stays_until_a_good_copy_is_online() {
    let mut cluster = Cluster::without_b(2);
    let old = cluster.disk_on_b();
    cluster.try_rollback().unwrap();
    cluster.finish();
    assert!(cluster.volume("data").snapshots["before-rollback-1"].parts.keys().eq(["a"]));
    cluster.lose("a");
    cluster.start("b");
    assert!(cluster.step("data") && cluster.disk_on_b() == old);
    assert!(!cluster.volume("data").may_run_on("b") && !cluster.grant("data", "b"));
    cluster.start("a");
    cluster.finish();
    assert!(cluster.volume("data").may_run_on("b") && cluster.disk_on_b() != old);
}

#[test]
fn failed_copy_only_stops_when_the_data_is_replaced_and_never_runs_on_its_old_disk() {
    for (copies, is_delete) in [(2, false), (3, false), (2, true), (3, true)] {
        let mut cluster = Cluster::with_failed_disk_on_b(copies, &NODES[..copies]);
        let old = cluster.disk_on_b();
        if is_delete {
            cluster.edit(|edit, offers| plan_delete_data(edit, "data", offers)).unwrap();
        } else {
            cluster.try_rollback().unwrap();
            cluster.commit_without_pool_on_b();
            // The stopped copy reports no problem, but is still unprepared.
            cluster.report("b", StorageCondition::default());
            cluster.try_rollback().unwrap();
        }
        cluster.commit_without_pool_on_b();
        assert!(!cluster.volume("data").may_run_on("b") && !cluster.grant("data", "b"));
        assert_eq!(due_steps(&cluster.state, "b", "data"), [Step::DiscardOldDisk { disk: old.clone() }]);
        cluster.finish();
        assert!(cluster.volume("data").may_run_on("b") && cluster.disk_on_b() != old);
    }
}

#[test]
fn failed_copy_takes_part_in_a_rollback_with_the_only_snapshot_part() {
    let mut cluster = Cluster::with_failed_disk_on_b(2, &["b"]);
    cluster.try_rollback().unwrap();
    assert!(matches!(due_steps(&cluster.state, "b", "data")[..], [Step::BuildDisk { .. }]));
}

#[test]
fn pair_gains_a_host_without_one_copy_which_keeps_its_disk() {
    let mut cluster = Cluster::without_b(2);
    let disk = cluster.disk_on_b();
    cluster.plan_add(&NewCopy { is_diskless: true, ..on("c") }).unwrap();
    let mut returned = cluster.clone();
    returned.start("b");
    returned.finish();
    assert_eq!(returned.failure(), "b is online again");
    cluster.finish();
    assert_eq!((cluster.hosts_and_minimum(), cluster.in_sync("data")), (("abc".into(), 1), vec!["a"]));
    cluster.start("b");
    assert!(cluster.step("data"));
    assert_eq!(due_steps(&cluster.state, "b", "data"), [Step::InvalidateCopy { disk }]);
}

#[test]
fn single_copy_can_give_up_an_unfilled_one_and_is_no_pair_with_a_diskless_host() {
    let mut cluster = Cluster::with_copies(1);
    cluster.add(&on("b"));
    assert_refused(cluster.remove("a"), "at least two copies");
    cluster.remove("b").unwrap();
    cluster.finish();
    cluster.add(&NewCopy { is_diskless: true, ..on("c") });
    assert_eq!(cluster.hosts_and_minimum(), ("ac".into(), 1));
    assert_refused(cluster.edit(|edit, _| plan_convert(edit, "data")), "two synchronous copies");
}
