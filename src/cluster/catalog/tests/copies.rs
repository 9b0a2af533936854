//! Volumes with more than two hosts: creating them, and adding, removing and replacing their hosts.

use super::*;
use crate::grants::CopyEntry;

const ALL_NODES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

pub(super) fn on(node: &str) -> NewCopy {
    NewCopy { node: node.into(), ..NewCopy::default() }
}

pub(super) fn instead_of(old: &str, node: &str) -> NewCopy {
    NewCopy { replaces: Some(old.into()), ..on(node) }
}

#[track_caller]
pub(super) fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, expected: &str) {
    let error = result.unwrap_err();
    let printed = format!("{error}\n{}", error.next_line().unwrap_or_default());
    assert!(printed.contains(expected), "{printed}");
}

impl Cluster {
    /// Seven nodes, with the volume `data` on the first `copies` of them, served by a.
    pub(super) fn with_copies(copies: usize) -> Self {
        let mut cluster = Self::of(&ALL_NODES);
        cluster.plan(&NewVolume { copies: Some(copies), ..request("data") }, Origin::Blank { size: 8 * MIB }).unwrap();
        cluster.settle("data");
        assert!(cluster.grant("data", "a"));
        cluster
    }

    pub(super) fn plan_add(&mut self, request: &NewCopy) -> Result<u64, Error> {
        self.edit(|edit, offers| plan_add_copy(edit, "data", request, offers))
    }

    pub(super) fn add(&mut self, request: &NewCopy) {
        self.plan_add(request).unwrap();
        self.finish();
    }

    pub(super) fn remove(&mut self, node: &str) -> Result<(), Error> {
        self.edit(|edit, _| plan_remove_copy(edit, "data", node))
    }

    /// Lets the leader and the nodes do all that is due.
    pub(super) fn finish(&mut self) {
        for _ in 0..4 {
            self.advance();
            self.settle("data");
        }
        assert!(!has_due_copy_changes(&self.state));
    }

    pub(super) fn count(&mut self, node: &str) {
        let replica = self.grantee(node);
        self.as_holder("data", |claim| GrantEntry::AddInSync { claim, replica });
        self.finish();
    }

    pub(super) fn drop_copy(&mut self, node: &str) {
        self.as_holder("data", |claim| GrantEntry::Drop {
            claim,
            node: node.into(),
            generations: [(0, 0x3000)].into(),
        });
        self.finish();
    }

    /// Records that a copy has finished its first resync.
    pub(super) fn fill(&mut self, node: &str) {
        let record = self.state.grants.record("data").unwrap();
        let incarnation = record.holder.as_ref().unwrap().incarnation;
        let claim = HolderClaim { epoch: record.epoch, incarnation, version: record.version };
        let number = self.state.grants.copies("data").unwrap().number;
        let entry = CopyEntry::GenerationStored { claim, number, nodes: [node.to_owned()].into() };
        assert!(self.apply(&Entry::Copies { proposer: "a".into(), resource: "data".into(), entry }));
        self.finish();
    }

    fn set_option(&mut self, key: &str, value: &str) {
        self.edit(|edit, _| Ok(edit.volume("data")?.options.insert(key.into(), value.into()))).unwrap();
        self.finish();
    }

    /// The hosts and the minimum of the serving site. The catalog, the record and the cluster resource must agree.
    #[track_caller]
    pub(super) fn hosts_and_minimum(&self) -> (String, usize) {
        let set = copy_set(&self.state, "data").unwrap();
        let volume = self.volume("data");
        assert!(set.copies().map(|(node, _)| node).eq(volume.copies.keys()));
        assert_eq!(set.hosts.len(), volume.hosts().count());
        assert_eq!(self.state.configuration().unwrap().services[0].meta.clone_max, Some(set.hosts.len()));
        (set.hosts.keys().map(String::as_str).collect(), set.minimum(set.site))
    }

    pub(super) fn failure(&self) -> &str {
        &self.volume("data").failure.as_ref().unwrap().reason
    }
}

#[test]
fn only_a_volume_with_more_than_two_copies_has_a_copy_set() {
    assert_eq!(copy_set(&Cluster::with_copies(2).state, "data"), None);
    let mut three = Cluster::of(&ALL_NODES);
    three.plan(&NewVolume { copies: Some(3), ..request("data") }, Origin::Blank { size: MIB }).unwrap();
    three.settle("data");
    assert_eq!((three.hosts_and_minimum(), three.in_sync("data")), (("abc".into(), 2), vec!["a", "b", "c"]));
}

#[test]
fn invalid_number_of_copies_is_refused() {
    for (copies, nodes, expected) in [
        (0, "", "1 to 5 copies"),
        (6, "", "1 to 5 copies"),
        (1, "a,b", "exactly one node"),
        (4, "", "4 copies need 4 nodes"),
        (3, "a,b", "needs 3 different nodes"),
        (3, "a,b,b", "needs 3 different nodes"),
    ] {
        let nodes = nodes.split_terminator(',').map(str::to_owned).collect();
        let request = NewVolume { copies: Some(copies), nodes, ..request("data") };
        assert_refused(Cluster::new().plan(&request, Origin::Blank { size: MIB }), expected);
    }
}

#[test]
fn minimum_rises_only_when_the_new_copy_is_in_sync() {
    let mut cluster = Cluster::with_copies(3);
    let epoch = cluster.state.grants.record("data").unwrap().epoch;
    cluster.drop_copy("c");
    cluster.add(&on("d"));
    cluster.fill("d");
    assert_eq!(cluster.hosts_and_minimum(), ("abcd".into(), 2));
    cluster.count("d");
    assert_eq!(cluster.hosts_and_minimum(), ("abcd".into(), 3));
    assert_eq!(cluster.state.grants.record("data").unwrap().epoch, epoch, "the volume was served throughout");
}

#[test]
fn pair_gains_a_copy_with_the_generation_of_its_stopped_disks() {
    let mut cluster = Cluster::with_copies(2);
    cluster.plan_add(&on("c")).unwrap();
    assert!(cluster.volume("data").may_run_on("a"), "the volume is served while the disk is built");
    assert!(cluster.step("data"));
    assert!(cluster.bans().contains(&"data-restarts-for-a-new-copy-on-a".into()));

    for (generation, is_clean) in [(0x7700, false), (0x8800, true)] {
        let mut cluster = cluster.clone();
        let step = due_steps(&cluster.state, "b", "data").remove(0);
        cluster.record("b", "data", &step, &StepResult::Inspected { disk: StoppedDisk { generation, is_clean } });
        cluster.finish();
        assert!(cluster.failure().contains("not equal") && !cluster.volume("data").is_multi_copy);
    }
    cluster.finish();
    assert_eq!((cluster.hosts_and_minimum(), cluster.in_sync("data")), (("abc".into(), 1), vec!["a", "b"]));
    assert_eq!(cluster.state.grants.record("data").unwrap().current()[&0], 0x7700);
}

#[test]
fn lost_copy_of_a_pair_moves_unless_it_returns() {
    let mut cluster = Cluster::with_copies(2);
    cluster.lose("b");
    cluster.drop_copy("b");
    cluster.plan_add(&instead_of("b", "c")).unwrap();

    let mut returned = cluster.clone();
    returned.start("b");
    returned.finish();
    assert_eq!(returned.failure(), "b is online again");
    cluster.finish();
    assert!(cluster.volume("data").copies.keys().eq(["a", "c"]) && !cluster.volume("data").is_multi_copy);
}

#[test]
fn arbiter_with_a_former_nodes_name_keeps_no_tombstone() {
    let mut cluster = Cluster::with_copies(3);
    cluster.lose("c");
    cluster.remove("c").unwrap();
    cluster.drop_copy("c");
    cluster.commit_edit(run_leader_pass);
    assert_eq!(cluster.state.catalog.tombstones.len(), 1);
    cluster.state.members.get_mut("c").unwrap().kind = crate::state::MemberKind::Arbiter;
    assert!(needs_leader_pass(&cluster.state));
    cluster.commit_edit(run_leader_pass);
    assert!(cluster.state.catalog.tombstones.is_empty());
}

#[test]
fn arbiter_with_a_former_nodes_name_gets_no_new_disk_and_has_no_snapshot() {
    let mut cluster = Cluster::with_copies(3);
    cluster.add_snapshot("data", "s", &["a", "c"]);
    cluster.lose("c");
    cluster.drop_copy("c");
    assert!(snapshots_only_on(&cluster.state, "a").is_empty());
    cluster.state.members.get_mut("c").unwrap().number += 100;
    assert!(matches!(due_steps(&cluster.state, "c", "data")[..], [Step::CheckDisk { .. }]));

    cluster.state.members.get_mut("c").unwrap().kind = crate::state::MemberKind::Arbiter;
    assert_eq!(due_steps(&cluster.state, "c", "data"), []);
    assert_eq!(snapshots_only_on(&cluster.state, "a"), ["data@s"]);
    cluster.check_parts("a", Some(true));
    assert!(cluster.volume("data").snapshots["s"].missing.keys().eq(["c"]));
}

/// A command reports the tombstones of its own transaction, before the leader's next pass.
#[test]
fn copy_of_a_former_node_gets_no_tombstone_on_an_arbiter() {
    let mut cluster = Cluster::with_copies(3);
    let volume = cluster.volume("data").clone();
    cluster.state.members.get_mut("c").unwrap().kind = crate::state::MemberKind::Arbiter;
    let retire_copies = |edit: &mut Edit<'_>, _: &NodeOffers| {
        for node in ["b", "c"] {
            edit.retire_copy("data", &volume, node, &volume.copies[node]);
        }
        Ok(Vec::from_iter(edit.catalog.tombstones.values().map(|it| it.node.clone())))
    };
    assert_eq!(cluster.propose(retire_copies).unwrap().0, ["b"]);
}

#[test]
fn replaced_copy_stays_until_its_replacement_is_in_sync() {
    let mut cluster = Cluster::with_copies(5);
    cluster.add(&instead_of("b", "f"));
    assert_refused(cluster.plan_add(&instead_of("c", "g")), "is being replaced");
    assert_refused(cluster.plan_add(&on("g")), "the limit is 5");
    cluster.fill("f");
    assert!(!is_leaving(&cluster.state, "data", "b"));

    let mut cancelled = cluster.clone();
    cancelled.remove("f").unwrap();
    cancelled.finish();
    assert_eq!(cancelled.hosts_and_minimum(), ("abcde".into(), 3));

    cluster.count("f");
    assert_eq!(cluster.hosts_and_minimum(), ("abcdef".into(), 3), "the holder has not dropped it yet");
    cluster.drop_copy("b");
    assert_eq!(cluster.hosts_and_minimum(), ("acdef".into(), 3));
}

#[test]
fn removal_is_undone_if_the_replacement_fails_first() {
    let mut cluster = Cluster::with_copies(3);
    cluster.add(&instead_of("b", "d"));
    cluster.count("d");
    for node in ["b", "d"] {
        cluster.as_holder("data", |claim| GrantEntry::Drop { claim, node: node.into(), generations: [].into() });
        cluster.advance();
    }
    assert!(cluster.failure().contains("needed again"));
    assert_eq!(cluster.hosts_and_minimum(), ("abcd".into(), 2));
}

#[test]
fn removal_keeps_the_redundancy_that_is_left() {
    let mut cluster = Cluster::with_copies(3);
    assert_refused(cluster.remove("d"), "has no copy");
    cluster.add_snapshot("data", "only", &["b"]);
    assert_refused(cluster.remove("b"), "data@only is only on b");

    let mut strict = cluster.clone();
    strict.set_option("options.quorum", "3");
    assert_refused(strict.remove("c"), "need 3 copies");

    cluster.lose("c");
    assert_refused(cluster.remove("a"), "2 other copies must be online and in sync");
    assert_refused(cluster.edit(|edit, offers| plan_replace(edit, "data", "b", DEFAULT_POOL, offers)), "the minimum");
    cluster.remove("c").unwrap();
    cluster.drop_copy("c");
    assert_eq!(cluster.hosts_and_minimum(), ("ab".into(), 1));
    assert_eq!(cluster.state.catalog.tombstones.len(), 1, "c deletes its disk when it returns");
    assert_refused(cluster.remove("a"), "at least two copies");
    assert_refused(Cluster::with_copies(2).remove("a"), "at least two copies");
}

#[test]
fn rollback_is_refused_while_a_copy_is_being_replaced() {
    let mut cluster = Cluster::with_copies(5);
    cluster.add_snapshot("data", "s", &["b", "c"]);
    cluster.add(&instead_of("b", "f"));
    assert_refused(cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)), "is being removed");
}

#[test]
fn blank_copy_does_not_count_as_the_second_one() {
    let mut cluster = Cluster::with_copies(2);
    cluster.add(&NewCopy { is_asynchronous: true, ..on("c") });
    assert!(cluster.grant("data", "a"));
    assert_refused(cluster.remove("b"), "at least two copies");
    cluster.fill("c");
    cluster.remove("b").unwrap();
}

#[test]
fn primary_of_a_pair_stops_for_a_new_peer_only_if_its_node_cannot_change_the_peer() {
    for can_change_peer in [false, true] {
        let mut cluster = Cluster::with_copies(2);
        cluster.lose("b");
        cluster.drop_copy("b");
        let planned = cluster.edit(|edit, offers| {
            let mut offers = offers.clone();
            offers.values_mut().for_each(|offer| offer.can_change_peer = can_change_peer);
            plan_add_copy(edit, "data", &instead_of("b", "c"), &offers)
        });
        planned.unwrap();
        assert_eq!(cluster.volume("data").operation.as_ref().unwrap().nodes.contains_key("a"), !can_change_peer);

        let mut without_source = cluster.clone();
        without_source.lose("a");
        without_source.finish();
        assert_eq!(without_source.failure(), "a went offline");
        cluster.finish();
        assert!(cluster.volume("data").copies.keys().eq(["a", "c"]));
    }
}

#[test]
fn move_of_an_outdated_copy_of_a_pair_is_undone_if_that_catches_up() {
    let mut cluster = Cluster::with_copies(2);
    cluster.drop_copy("b");
    cluster.plan_add(&instead_of("b", "c")).unwrap();
    cluster.count("b");
    assert!(cluster.volume("data").copies.keys().eq(["a", "b"]));
}

#[test]
fn holder_is_removed_only_after_it_has_released_the_grant() {
    let mut cluster = Cluster::with_copies(3);
    cluster.remove("a").unwrap();
    cluster.finish();
    assert_eq!(cluster.hosts_and_minimum(), ("abc".into(), 1));
    cluster.as_holder("data", |claim| GrantEntry::Release { claim, is_unfit: false });
    cluster.finish();
    assert_eq!((cluster.hosts_and_minimum(), cluster.in_sync("data")), (("bc".into(), 1), vec!["b", "c"]));

    cluster.set_option("options.quorum", "off");
    cluster.edit(|edit, _| plan_convert(edit, "data")).unwrap();
    // Disks that have not run since the removal still have an earlier generation.
    let mut stopped = cluster.clone();
    let disk = StoppedDisk { generation: stopped.state.grants.record("data").unwrap().current()[&0], is_clean: true };
    for node in ["b", "c"] {
        let step = due_steps(&stopped.state, node, "data").remove(0);
        stopped.record(node, "data", &step, &StepResult::Inspected { disk });
    }
    stopped.finish();
    assert!(stopped.failure().contains("let the volume run") && stopped.volume("data").is_multi_copy);

    cluster.finish();
    assert!(copy_set(&cluster.state, "data").is_none() && cluster.volume("data").options.is_empty());
    assert_eq!(cluster.in_sync("data"), ["b", "c"]);
}

#[test]
fn site_serves_only_when_its_copies_are_filled() {
    let mut cluster = Cluster::with_copies(3);
    let move_to_d = |cluster: &mut Cluster| cluster.edit(|edit, _| plan_move_site(edit, "data", "d"));
    assert_refused(move_to_d(&mut cluster), "only one site");
    cluster.add(&NewCopy { is_asynchronous: true, ..on("d") });
    cluster.add(&NewCopy { is_diskless: true, site_of: Some("d".into()), ..on("e") });
    assert_eq!(cluster.hosts_and_minimum(), ("abcde".into(), 2));
    assert_refused(move_to_d(&mut cluster), "online and filled");
    assert_refused(cluster.remove("d"), "the diskless host e needs it");
    assert_refused(cluster.edit(|edit, offers| choose_replacement(edit, "data", "b", offers)), "several sites");
    assert_refused(cluster.edit(|edit, _| plan_convert(edit, "data")), "two synchronous copies");
    cluster.fill("d");
    for ban in
        ["rule data-clone score=-INFINITY role=Promoted id=home '#uname' ne a", "add home data-clone d -INFINITY"]
    {
        let mut pinned = cluster.clone();
        pinned.configure(&format!("constraint location {ban}\nconstraint location data-clone avoids e"));
        assert_refused(move_to_d(&mut pinned), "the constraint home forbids");
    }
    cluster.configure("constraint location add home data-clone a INFINITY role=Promoted");
    move_to_d(&mut cluster).unwrap();
    assert_eq!(cluster.hosts_and_minimum(), ("abcde".into(), 1));
    assert_refused(cluster.remove("d"), "the last one in the serving site");
}

#[test]
fn rollback_stops_the_diskless_hosts_and_keeps_the_sites() {
    let mut cluster = Cluster::with_copies(3);
    cluster.add(&NewCopy { is_asynchronous: true, ..on("d") });
    cluster.add(&NewCopy { is_diskless: true, ..on("e") });
    cluster.add_snapshot("data", "s", &["a", "b", "c"]);
    cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)).unwrap();
    assert!(cluster.volume("data").operation.as_ref().unwrap().nodes.contains_key("e"));
    cluster.finish();
    assert_eq!((cluster.hosts_and_minimum(), cluster.in_sync("data")), (("abcde".into(), 2), vec!["a", "b", "c"]));
    assert!(is_asynchronous(&cluster.state, "data", "d") && !is_filled(&cluster.state, "data", "d"));
}

#[test]
fn snapshot_before_a_resync_is_a_transient_obstacle_that_names_its_node() {
    let mut cluster = Cluster::with_copies(3);
    cluster.add(&NewCopy { is_asynchronous: true, ..on("d") });
    let mut of_operator = cluster.clone();
    of_operator.edit(|edit, _| request_snapshot(edit, "data", "s", false)).unwrap();
    let error = of_operator.remove("c").unwrap_err();
    assert!(!error.is_transient && error.message.contains("busy with `shimai snapshot create`"), "{error}");

    let begin = |edit: &mut Edit<'_>, _: &NodeOffers| {
        let disk = edit.new_disk("data", DEFAULT_POOL);
        begin_resync_snapshot(edit, "data", "d", &disk).map(|_| disk.id)
    };
    let disk = cluster.edit(begin).unwrap();
    let snapshot = cluster.edit(|edit, _| request_snapshot(edit, "data", "s", false));
    for error in [snapshot.unwrap_err(), cluster.remove("c").unwrap_err()] {
        assert!(error.is_transient, "{error}");
        assert!(error.message.contains("d is still taking the snapshot data@before-resync-d"), "{error}");
    }
    let finish = |edit: &mut Edit<'_>, _: &NodeOffers| {
        record_part(edit, "data", disk, &Ok("/part".into()));
        Ok(())
    };
    cluster.edit(finish).unwrap();
    cluster.remove("c").unwrap();
}

#[test]
fn copy_keeps_a_snapshot_during_an_asynchronous_resync_and_after_a_force() {
    let mut cluster = Cluster::with_copies(3);
    cluster.add(&NewCopy { is_asynchronous: true, ..on("d") });
    let due = |cluster: &Cluster, node| due_resync_snapshot(&cluster.state, "data", node);
    let take = |cluster: &mut Cluster, node| {
        let take = |edit: &mut Edit<'_>, _: &NodeOffers| {
            let disk = edit.new_disk("data", DEFAULT_POOL);
            assert!(begin_resync_snapshot(edit, "data", node, &disk)?);
            record_part(edit, "data", disk.id, &Ok("/part".into()));
            Ok(())
        };
        cluster.edit(take).unwrap();
    };
    let finish_as_of = |cluster: &mut Cluster, ended: &ClusterState, node: &str| {
        assert!(has_resync_to_finish(ended, "data", node));
        let finish = |edit: &mut Edit<'_>, _: &NodeOffers| {
            finish_resync(edit, ended, "data", node);
            Ok(())
        };
        cluster.edit(finish).unwrap();
    };
    let finish = |cluster: &mut Cluster, node: &str| {
        let ended = cluster.state.clone();
        finish_as_of(cluster, &ended, node);
    };
    assert_eq!((due(&cluster, "b"), due(&cluster, "d")), (None, Some("before-resync-d".into())));
    take(&mut cluster, "d");
    let earlier = cluster.state.clone();
    take(&mut cluster, "d");
    finish_as_of(&mut cluster, &earlier, "d");
    assert_eq!(cluster.volume("data").snapshots.len(), 1, "the end of the earlier resync is recorded late");
    assert_eq!(cluster.state.catalog.tombstones.len(), 1, "the newer image replaces the older one");
    finish(&mut cluster, "d");
    assert!(cluster.volume("data").snapshots.is_empty());

    let force = |cluster: &mut Cluster, node| {
        let record = cluster.state.grants.record("data").unwrap();
        let entry = GrantEntry::Force {
            grantee: cluster.grantee(node),
            lost: record.counted.keys().cloned().collect(),
            version: record.version,
            found: [(0, 0)].into(),
            generations: [(0, 0x4000)].into(),
            expiry_checked_by: Some(LeaderId::default()),
        };
        assert!(cluster.apply(&Entry::Grant { resource: "data".into(), entry }));
    };
    force(&mut cluster, "b");
    take(&mut cluster, "a");
    // The resync of a does not finish. It is forced, serves, and is discarded again.
    force(&mut cluster, "a");
    force(&mut cluster, "b");
    take(&mut cluster, "a");
    finish(&mut cluster, "a");
    assert!(cluster.volume("data").snapshots.keys().eq(["before-force-3-a", "before-force-5-a"]));
    cluster.edit(|edit, _| delete_snapshot(edit, "data", "before-force-5-a")).unwrap();
    assert_eq!(due(&cluster, "a"), None, "the discarded data is gone");
}

#[test]
fn replacement_of_the_only_copy_can_be_removed_when_it_is_lost_after_its_resync() {
    let mut cluster = Cluster::with_copies(1);
    cluster.add(&instead_of("a", "b"));
    cluster.fill("b");
    cluster.lose("b");
    assert_refused(cluster.plan_add(&instead_of("b", "c")), "volume remove-copy data b");
    cluster.remove("b").unwrap();
    cluster.finish();
    assert_eq!(cluster.hosts_and_minimum(), ("a".into(), 1));
}
