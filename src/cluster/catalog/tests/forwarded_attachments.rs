//! Migratable attachments, and those of snapshots.

use super::copies::{assert_refused, instead_of};
use super::*;
use crate::catalog::forwarded_attachments::{self as forwarded, Purpose};
use crate::catalog::forwarding_gate::{Access, Gate, OpenRequest};
use crate::state::storage::{StorageCondition, StorageProblem};

impl Cluster {
    pub(super) fn forward(&mut self, node: &str, purpose: Purpose<'_>) -> Result<u64, Error> {
        let id = self.edit(|edit, _| forwarded::plan_attach(edit, "data", (node, None), purpose))?;
        self.commit_edit(|edit| forwarded::record_device(edit, "data", id, "/dev/shimai/data", 8 * MIB));
        Ok(id)
    }

    pub(super) fn attached_nodes(&self) -> Vec<&str> {
        self.volume("data").attachments().map(|it| it.node.as_str()).collect()
    }

    fn open_request(&self, id: u64) -> OpenRequest {
        Access::of(&self.state, "data", id).unwrap().request.unwrap()
    }
}

#[test]
fn second_attachment_must_be_incoming_and_a_third_is_refused() {
    let mut cluster = Cluster::served_by_a(2);
    let source = cluster.forward("c", Purpose::Writer).unwrap();
    assert_eq!(cluster.forward("c", Purpose::Writer), Ok(source));
    assert_refused(cluster.forward("d", Purpose::Writer), "add --incoming");
    assert_refused(cluster.attach("c", None), "data is attached on c");
    let target = cluster.forward("d", Purpose::Incoming).unwrap();
    assert_eq!(cluster.forward("d", Purpose::Incoming), Ok(target));
    for node in ["a", "c"] {
        assert_refused(cluster.forward(node, Purpose::Incoming), "attached on c and on d");
    }
    assert_refused(forwarded::select(&cluster.state, "data", (None, None), None), "--from");
    for id in [source, target, source, target] {
        cluster.commit_edit(|edit| forwarded::hand_over(edit, "data", id));
    }
    assert_eq!(cluster.attached_nodes(), ["d"]);
    assert_refused(Cluster::attached_on_a(2).forward("b", Purpose::Incoming), "attached on a for db");
}

#[test]
fn attachment_outlasts_failovers_and_its_nodes_outage_until_it_is_replaced() {
    let mut cluster = Cluster::served_by_a(3);
    cluster.forward("a", Purpose::Writer).unwrap();
    cluster.lose("a");
    assert!(cluster.grant("data", "b"));
    cluster.commit_edit(advance_attachments);
    cluster.forward("c", Purpose::Incoming).unwrap();
    assert_eq!(cluster.attached_nodes(), ["a", "c"]);
    let id = cluster.forward("c", Purpose::Writer).unwrap();
    assert_eq!(cluster.attached_nodes(), ["c"]);
    cluster.start("c");
    assert!(cluster.forward("c", Purpose::Writer).unwrap_err().is_transient);
    cluster.lose("c");
    cluster.commit_edit(|edit| forwarded::plan_detach(edit, "data", id, false));
    cluster.commit_edit(advance_attachments);
    assert!(cluster.attached_nodes().is_empty());
}

#[test]
fn attachment_during_a_waiting_resize_has_the_old_size_and_grows_after_it() {
    for copies in [2, 3] {
        let mut cluster = Cluster::served_by_a(copies);
        let earlier = cluster.forward("c", Purpose::Writer).unwrap();
        cluster.commit_edit(|edit| crate::catalog::end_attachment(edit, "data", earlier, None));
        for size in [16 * MIB, 24 * MIB] {
            cluster.edit(|edit, offers| plan_grow(edit, "data", size, offers)).unwrap();
            while cluster.volume("data").size < size {
                assert!(cluster.step("data"));
            }
        }
        let ids = [("c", Purpose::Writer), ("d", Purpose::Incoming)].map(|(node, purpose)| {
            cluster.edit(|edit, _| forwarded::plan_attach(edit, "data", (node, None), purpose)).unwrap()
        });
        let sizes = |cluster: &Cluster| ids.map(|id| Access::of(&cluster.state, "data", id).unwrap().size);
        assert_eq!(sizes(&cluster), [8 * MIB; 2]);
        cluster.settle("data");
        assert_eq!(sizes(&cluster), [24 * MIB; 2]);
    }
}

#[test]
fn grant_that_may_lose_flushed_writes_ends_both_attachments() {
    let mut forced = Cluster::served_by_a(2);
    forced.forward("c", Purpose::Writer).unwrap();
    forced.forward("d", Purpose::Incoming).unwrap();
    let mut lagging = forced.clone();
    forced.force_grant("b");
    lagging.commit_edit(|edit| drop(edit.volume("data").unwrap().options.insert("net.protocol".into(), "A".into())));
    assert!(lagging.grant("data", "b"));
    assert!(forced.attached_nodes().is_empty() && lagging.attached_nodes().is_empty());
    assert_refused(lagging.forward("c", Purpose::Writer), "needs protocol C");
}

#[test]
fn primary_follows_the_writer_until_an_operator_moves_it() {
    for copies in [2, 3] {
        let mut cluster = Cluster::served_by_a(copies);
        let id = cluster.forward("b", Purpose::Writer).unwrap();
        assert_eq!(cluster.role_changes(), [""; 0]);
        cluster.commit_edit(|edit| forwarded::attract_primary(edit, "data", id));
        assert_eq!(cluster.role_changes(), ["demote data on a", "promote data on b"]);
        assert!(cluster.accepts_command("node standby b") && !cluster.accepts_command("resource disable data-clone"));
        cluster.edit(|edit, _| plan_move(edit, "data", "a", false)).unwrap();
        cluster.commit_edit(|edit| forwarded::attract_primary(edit, "data", id));
        assert_eq!(cluster.role_changes(), [""; 0]);
    }
}

#[test]
fn gate_refuses_another_node_and_an_incoming_attachment_that_claims_to_write() {
    let mut cluster = Cluster::served_by_a(2);
    cluster.forward("c", Purpose::Writer).unwrap();
    let id = cluster.forward("d", Purpose::Incoming).unwrap();
    let admits = |server, from, may_write| {
        let own = (server, cluster.grantee(server).incarnation);
        let request = OpenRequest { may_write, ..cluster.open_request(id) };
        Gate::default().admit(&cluster.state, own, from, request).is_some()
    };
    assert!(admits("a", "d", false));
    assert!(!admits("a", "d", true) && !admits("a", "c", false) && !admits("b", "d", false));
}

#[test]
fn attached_snapshot_is_kept_and_is_read_from_any_node_that_has_it() {
    let mut cluster = Cluster::served_by_a(2);
    cluster.add_snapshot("data", "first", &["a", "b"]);
    let [local, remote] = ["b", "c"].map(|node| cluster.forward(node, Purpose::Snapshot("first")).unwrap());
    assert_eq!([local, remote].map(|id| cluster.open_request(id).route.node), ["b", "a"]);
    assert_refused(cluster.edit(|edit, _| delete_snapshot(edit, "data", "first")), "data@first is attached on b");
    assert_refused(cluster.edit(|edit, _| plan_delete(edit, "data", false)), "data@first is attached on b");
    cluster.lose("a");
    assert_eq!(cluster.open_request(remote).route.node, "b");
    cluster.lose("b");
    assert_refused(cluster.forward("d", Purpose::Snapshot("first")), "no node that runs the volume has it");
}

#[test]
fn stored_forwarded_attachments_are_read_and_written_unchanged() {
    let fixture = include_str!("../../../../tests/compat/fixtures/forwarded-attachments.json");
    let written = serde_json::to_value(serde_json::from_str::<Volume>(fixture).unwrap()).unwrap();
    for (key, value) in serde_json::from_str::<serde_json::Map<_, _>>(fixture).unwrap() {
        assert_eq!(written[&key], value);
    }
}

#[test]
fn protocol_must_stay_c_only_under_a_migratable_attachment() {
    let accepts = |cluster: &Cluster, protocol: &str| {
        let mut volume = cluster.volume("data").clone();
        volume.options.insert("net.protocol".into(), protocol.into());
        forwarded::check_options("data", &volume).is_ok()
    };
    let mut cluster = Cluster::served_by_a(2);
    cluster.forward("c", Purpose::Writer).unwrap();
    assert_eq!(["A", "B", "C"].map(|protocol| accepts(&cluster, protocol)), [false, false, true]);
    assert!(accepts(&Cluster::attached_on_a(2), "A"));
}

#[test]
fn last_node_that_serves_a_snapshot_or_an_incoming_device_cannot_be_stopped() {
    for copies in [2, 3] {
        let mut cluster = Cluster::served_by_a(copies);
        cluster.add_snapshot("data", "first", &["b"]);
        cluster.forward("d", Purpose::Snapshot("first")).unwrap();
        let commands = ["node standby a", "node standby b", "resource disable data-clone"];
        assert_eq!(commands.map(|command| cluster.accepts_command(command)), [true, false, false]);
    }
    let mut cluster = Cluster::served_by_a(2);
    cluster.forward("c", Purpose::Writer).unwrap();
    cluster.forward("d", Purpose::Incoming).unwrap();
    cluster.lose("c");
    assert!(!cluster.accepts_command("resource disable data-clone"));
}

#[test]
fn refusal_during_a_migration_names_the_node_to_detach() {
    let mut cluster = Cluster::served_by_a(2);
    cluster.forward("c", Purpose::Writer).unwrap();
    cluster.forward("d", Purpose::Incoming).unwrap();
    for node in ["c", "d"] {
        let next = crate::catalog::check_departure(&cluster.state, node, false).unwrap_err().next_line().unwrap();
        assert!(next.ends_with(&format!("volume detach data --from {node}")), "{next}");
    }
}

#[test]
fn standby_cannot_take_an_attached_volume_below_its_minimum() {
    let mut migratable = Cluster::served_by_a(3);
    migratable.forward("d", Purpose::Writer).unwrap();
    for mut cluster in [migratable, Cluster::attached_on_a(3)] {
        assert!(cluster.accepts_command("node standby b"));
        assert!(!cluster.accepts_command("node standby b\nnode standby c"));
        cluster.lose("c");
        assert!(!cluster.accepts_command("node standby b"));
    }
}

#[test]
fn cluster_cannot_be_stopped_under_an_attached_snapshot() {
    let mut cluster = Cluster::served_by_a(2);
    cluster.add_snapshot("data", "first", &["b"]);
    cluster.forward("d", Purpose::Snapshot("first")).unwrap();
    let stop = cluster.edit(|edit, _| crate::catalog::cluster_stop::set_cluster_stopped(edit, true));
    assert_refused(stop, "data@first is attached on d");
}

#[test]
fn replaced_copy_stays_while_it_is_the_only_source_of_an_attached_snapshot() {
    let mut cluster = Cluster::served_by_a(3);
    cluster.add_snapshot("data", "s", &["c"]);
    let id = cluster.forward("d", Purpose::Snapshot("s")).unwrap();
    cluster.add(&instead_of("c", "d"));
    cluster.count("d");
    cluster.drop_copy("c");
    assert_eq!((cluster.hosts_and_minimum().0.as_str(), cluster.open_request(id).route.node.as_str()), ("abcd", "c"));
    assert!(Activity::of_removal(&cluster.state, "data", "c").is_transfer);

    let [mut detached, mut offline] = [cluster.clone(), cluster.clone()];
    detached.commit_edit(|edit| crate::catalog::end_attachment(edit, "data", id, None));
    offline.lose("c");
    cluster.receive("b");
    for mut cluster in [cluster, detached, offline] {
        cluster.finish();
        assert_eq!(cluster.hosts_and_minimum().0, "abd");
    }
}

#[test]
fn gate_of_each_node_that_exports_a_snapshot_admits_its_reader() {
    let mut cluster = Cluster::served_by_a(3);
    cluster.add_snapshot("data", "first", &["b", "c"]);
    let ids = [Purpose::Snapshot("first"), Purpose::Writer].map(|purpose| cluster.forward("d", purpose).unwrap());
    let [reader, writer] = ids.map(|id| Access::of(&cluster.state, "data", id).unwrap());
    assert!(reader.requests().map(|it| &it.route.node).eq(["b", "c"]) && writer.alternatives.is_empty());
    for request in reader.requests() {
        let own = (request.route.node.as_str(), request.route.incarnation);
        let admits = |from| Gate::default().admit(&cluster.state, own, from, request.clone()).is_some();
        assert!(admits("d") && !admits("a"));
    }
}

#[test]
fn pair_keeps_a_copy_that_is_behind_while_it_is_the_only_source_of_an_attached_snapshot() {
    let mut cluster = Cluster::served_by_a(2);
    cluster.add_snapshot("data", "s", &["b"]);
    let id = cluster.forward("d", Purpose::Snapshot("s")).unwrap();
    cluster.drop_copy("b");
    assert_refused(cluster.plan_add(&instead_of("b", "c")), "only b has the attached snapshot s");

    let [mut detached, mut offline, mut failed] = [cluster.clone(), cluster.clone(), cluster];
    detached.commit_edit(|edit| crate::catalog::end_attachment(edit, "data", id, None));
    offline.lose("b");
    failed.report("b", StorageCondition::up(None, vec![StorageProblem::NoDisk { volume: 0, reason: None }]));
    for mut cluster in [detached, offline, failed] {
        cluster.plan_add(&instead_of("b", "c")).unwrap();
    }
}
