//! The review of commands that act on one node.

use super::copies::assert_refused;
use super::*;
use crate::catalog::promises::{Consent, LocalChange, Verdict, review_local};
use shimai_model::advice::ReplicaVerb;

fn verb(name: &str) -> LocalChange {
    LocalChange::Verb { resource: "data".into(), verb: ReplicaVerb::named(name).unwrap() }
}

fn debug(action: &str, service: &str) -> LocalChange {
    LocalChange::AgentAction { service: service.into(), action: action.into() }
}

fn load(resource: &str, number: u16) -> LocalChange {
    LocalChange::WriteLoad { resource: resource.into(), number }
}

impl Cluster {
    fn review_on(&self, node: &str, change: &LocalChange, consent: Consent) -> Result<Verdict, Error> {
        review_local(&self.state, node, change, consent, Timestamp(1))
    }

    #[track_caller]
    fn assert_accepts(&self, node: &str, change: &LocalChange) {
        assert_eq!(self.review_on(node, change, Consent::Plain), Ok(Verdict::default()), "{change:?} on {node}");
    }

    #[track_caller]
    fn assert_needs_force(&self, node: &str, change: &LocalChange, reason: &str) {
        assert_refused(self.review_on(node, change, Consent::Plain), reason);
        assert!(!self.review_on(node, change, Consent::Forced).unwrap().warnings.is_empty(), "{change:?} on {node}");
    }
}

#[test]
fn verbs_of_the_cluster_manager_are_refused_only_for_its_resources() {
    let cluster = Cluster::with_service();
    for name in ["up", "down", "primary", "secondary"] {
        assert_refused(cluster.review_on("b", &verb(name), Consent::Plain), "data is managed by the cluster");
        assert_eq!(cluster.review_on("b", &verb(name), Consent::Forced).is_ok(), name == "primary");
        cluster.assert_accepts(
            "b",
            &LocalChange::Verb { resource: "other".into(), verb: ReplicaVerb::named(name).unwrap() },
        );
    }
}

#[test]
fn last_in_sync_copy_of_a_pair_is_invalidated_only_by_force() {
    let mut cluster = Cluster::served_by_a(2);
    cluster.assert_accepts("a", &verb("invalidate"));
    cluster.force_grant("a");
    assert_eq!(cluster.in_sync("data"), ["a"]);
    cluster.assert_needs_force("a", &verb("invalidate"), "a has the only copy that is in sync");
    cluster.assert_accepts("b", &verb("invalidate"));
    for name in ["detach", "disconnect", "outdate"] {
        cluster.assert_accepts("a", &verb(name));
    }
}

#[test]
fn copy_that_an_attached_device_needs_is_taken_out_of_use_only_by_force() {
    const BELOW_MINIMUM: &str = "fewer than 2 in-sync copies";
    let mut cluster = Cluster::attached_on_a(3);
    cluster.assert_accepts("b", &verb("detach"));
    cluster.assert_needs_force("a", &verb("disconnect"), BELOW_MINIMUM);
    cluster.drop_copy("c");
    for name in ["detach", "disconnect", "invalidate"] {
        cluster.assert_needs_force("b", &verb(name), BELOW_MINIMUM);
        cluster.assert_accepts("c", &verb(name));
    }
    // The device already waits.
    cluster.lose("b");
    cluster.assert_accepts("a", &verb("disconnect"));

    let mut unattached = Cluster::served_by_a(3);
    unattached.drop_copy("c");
    unattached.assert_accepts("b", &verb("detach"));
}

#[test]
fn write_load_is_a_writer_of_its_volume() {
    Cluster::served_by_a(2).assert_accepts("a", &load("data", 0));
    Cluster::attached_on_a(2).assert_needs_force("a", &load("data", 0), "data is attached on a");
    let mut cluster = Cluster::with_service();
    cluster.assert_needs_force("a", &load("data", 0), "in use by the cluster resource data-mount");
    cluster
        .configure("resource create r0 volume promotable\nresource create files mount volume=r0/1 directory=/srv/r0");
    cluster.assert_needs_force("a", &load("r0", 1), "in use by the cluster resource files");
    cluster.assert_accepts("a", &load("r0", 0));
}

#[test]
fn manual_device_is_a_writer_beside_an_attachment_or_a_writable_export() {
    let device = LocalChange::Device { resource: "data".into() };
    Cluster::with_service().assert_accepts("a", &device);
    Cluster::attached_on_a(2).assert_needs_force("a", &device, "data is attached on a");
    let mut cluster = Cluster::served_by_a(2);
    let export = NewExport { client: "vm".into(), fingerprint: Some("of vm".into()), ..NewExport::default() };
    cluster.edit(|edit, _| export_volume(edit, "data", &export)).unwrap();
    cluster.assert_needs_force("a", &device, "data is exported to vm");
}

#[test]
fn volume_that_awaits_its_format_gets_no_manual_device_even_by_force() {
    let device = LocalChange::Device { resource: "data".into() };
    let mut cluster = Cluster::served_by_a(2);
    cluster
        .edit(|edit, _| {
            edit.volume("data")?.awaits_format = true;
            Ok(())
        })
        .unwrap();
    for consent in [Consent::Plain, Consent::Forced] {
        assert_refused(cluster.review_on("a", &device, consent), "data awaits its format");
    }
}

#[test]
fn manual_action_neither_doubles_a_service_nor_takes_its_storage() {
    let cluster = Cluster::with_service();
    for (node, action, service, reason) in [
        ("b", "start", "db", "db is already active on a"),
        ("b", "start", "data-ip", "data-ip is already active on a"),
        ("b", "promote", "data", "data is already active on a"),
        ("a", "stop", "data-mount", "db runs on a, and needs data-mount"),
        ("a", "demote", "data", "runs on a, and needs data"),
        ("a", "stop", "data", "runs on a, and needs data"),
    ] {
        cluster.assert_needs_force(node, &debug(action, service), reason);
    }
    for (node, action, service) in [
        ("a", "start", "db"),
        ("a", "stop", "db"),
        ("b", "monitor", "db"),
        ("b", "start", "data"),
        ("b", "stop", "data"),
    ] {
        cluster.assert_accepts(node, &debug(action, service));
    }
    Cluster::attached_on_a(2).assert_needs_force("a", &debug("demote", "data"), "data is attached on a");
}

#[test]
fn stopped_service_is_started_manually_only_on_its_mount() {
    let mut cluster = Cluster::with_service();
    cluster.configure("resource disable db");
    cluster.carry_out_plan();
    cluster.assert_accepts("a", &debug("start", "db"));
    cluster.assert_accepts("a", &debug("stop", "data-mount"));
    cluster.assert_needs_force("b", &debug("start", "db"), "db needs data-mount, which is not running on b");
    cluster.configure("resource create again mount volume=data directory=/srv/again --disabled");
    cluster.assert_needs_force("a", &debug("start", "again"), "in use by the cluster resource data-mount");
}
