//! Tests of the client records, and of the users that undo an operation.

use super::copies::instead_of;
use super::*;
use crate::configuration::score::Score;
use crate::status::FailureCount;

fn client(host: &str, name: Option<&str>) -> VolumeClient {
    VolumeClient { host: host.into(), name: name.map(str::to_owned) }
}

/// A pair and a three-copy volume, each with a planned delete and with a planned rollback.
fn planned(needs_no_clients: bool) -> impl Iterator<Item = Cluster> {
    [(2, false), (2, true), (3, false), (3, true)].into_iter().map(move |(copies, deletes)| {
        let mut cluster = Cluster::with_volume(NewVolume { copies: Some(copies), ..NewVolume::default() });
        cluster.add_snapshot("data", "one", &["a", "b"]);
        let plan = |edit: &mut Edit<'_>, offers: &NodeOffers| {
            match deletes {
                true => _ = plan_delete(edit, "data", false)?,
                false => _ = plan_rollback(edit, "data", "one", offers)?,
            }
            edit.volume("data")?.operation.as_mut().unwrap().needs_no_clients = needs_no_clients;
            Ok(())
        };
        cluster.edit(plan).unwrap();
        cluster
    })
}

fn add_client(cluster: &mut Cluster) {
    cluster.edit(|edit, _| edit.volume("data").map(|volume| volume.clients.push(client("h", None)))).unwrap();
}

fn assert_undone(cluster: &mut Cluster, reason: &str) {
    let before = cluster.volume("data").clone();
    cluster.settle("data");
    let after = cluster.volume("data");
    assert!(after.failure.as_ref().unwrap().reason.contains(reason), "{after:?}");
    assert_eq!(*after, Volume { operation: None, failure: after.failure.clone(), ..before });
}

#[test]
fn failed_stop_undoes_a_delete_or_rollback_and_refuses_the_next() {
    for mut cluster in planned(false) {
        let service = "data".into();
        let operation = "stop".into();
        let interval = core::time::Duration::ZERO;
        let failure = FailureCount { service, operation, interval, count: Score::ALWAYS, last: None };
        cluster.state.status.nodes.get_mut("a").unwrap().failures.push(failure);
        assert_undone(&mut cluster, "the stop of data failed on a");
        let error = cluster.edit(|edit, _| plan_delete(edit, "data", false)).unwrap_err();
        assert_eq!(error.next_line().as_deref(), Some("resource cleanup data"));
    }
}

#[test]
fn client_that_arrives_after_the_check_undoes_an_unforced_delete_or_rollback() {
    for mut cluster in planned(true) {
        add_client(&mut cluster);
        assert_undone(&mut cluster, "an NBD client (h)");
    }
    for mut cluster in planned(false) {
        add_client(&mut cluster);
        cluster.settle("data");
        let volume = cluster.state.catalog.volumes.get("data");
        assert!(volume.is_none_or(|it| it.clients.is_empty() && it.contents_id.is_some()), "{volume:?}");
    }
}

#[test]
fn client_is_recognized_by_its_name_or_else_by_its_host() {
    let records = [client("h", Some("vm")), client("h", None)];
    assert_eq!(updated_clients(&records, &[(client("proxy", Some("vm")), true)], &[]), records[1..]);
    assert_eq!(updated_clients(&records, &[(client("h", None), true)], &[]), records[..1]);
    assert_eq!(updated_clients(&records, &[(client("h", None), true)], &records[1..]), records);
}

#[test]
fn full_list_of_clients_prefers_connected_ones_and_is_stable() {
    let connected: Vec<_> = (0..40).map(|host| client(&host.to_string(), None)).collect();
    let records = updated_clients(&[client("lost", None)], &[], &connected);
    assert_eq!(records, connected[..32]);
    assert_eq!(updated_clients(&records, &[], &connected), records);
}

#[test]
fn disk_of_another_volume_cannot_be_adopted() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let volume = cluster.volume("data").clone();
    let error = cluster.edit(|edit, _| record_adoption(edit, "twin", volume)).unwrap_err();
    assert!(error.message.ends_with("belongs to the volume data"), "{error}");
}

#[test]
fn stored_fields_about_users_keep_their_names() {
    let stored = r#""allows_network_writes":true,"contents_id":7,"clients":[{"host":"10.0.0.9","name":"vm"}]"#;
    let json = format!(r#"{{{stored},"operation":{{"needs_no_clients":true}}}}"#);
    let volume: Volume = serde_json::from_str(&json).unwrap();
    assert!(serde_json::to_string(&volume).unwrap().contains(stored));
    assert!(volume.operation.unwrap().needs_no_clients);
}

#[test]
fn failed_stop_on_the_primary_undoes_a_change_of_the_copies_that_waits_for_it() {
    let fail_stop = |cluster: &mut Cluster, node: &str| {
        let service = "data".into();
        let operation = "stop".into();
        let interval = core::time::Duration::ZERO;
        let failure = FailureCount { service, operation, interval, count: Score::ALWAYS, last: None };
        cluster.state.status.nodes.get_mut(node).unwrap().failures.push(failure);
    };
    let mut cluster = Cluster::with_copies(2);
    let id = cluster.plan_add(&instead_of("b", "c")).unwrap();
    assert!(cluster.step("data"), "c builds its disk");
    for fails_first in [false, true] {
        let mut cluster = cluster.clone();
        if fails_first {
            fail_stop(&mut cluster, "a");
        }
        cluster.commit_edit(|edit| stop_services_for(edit, "data", id, "a"));
        if !fails_first {
            assert!(cluster.bans().contains(&"data-restarts-for-a-new-copy-on-b".into()));
            fail_stop(&mut cluster, "a");
            cluster.advance();
        }
        assert!(cluster.failure().contains("the stop of data failed on a") && cluster.volume("data").may_run_on("b"));
    }

    let mut cluster = Cluster::with_copies(3);
    fail_stop(&mut cluster, "a");
    let replace = |node| cluster.clone().edit(|edit, offers| plan_replace(edit, "data", node, DEFAULT_POOL, offers));
    assert!(replace("b").is_ok());
    cluster.add(&instead_of("a", "d"));
    cluster.fill("d");
    cluster.count("d");
    let found = host_move(&cluster.state, "data", "a");
    assert!(matches!(&found, Some(HostMove::Blocked(it)) if it.message.contains("the stop of data")), "{found:?}");
}
