//! Tests of `volume rename`.

use super::*;
use crate::configuration::tree;

fn rename(cluster: &mut Cluster, old: &str, new: &str) -> Result<u64, Error> {
    cluster.edit(|edit, offers| plan_rename(edit, old, new, offers))
}

fn release(cluster: &mut Cluster, name: &str) {
    cluster.as_holder(name, |claim| GrantEntry::Release { claim, is_unfit: false });
    cluster.advance();
}

fn json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).unwrap()
}

#[test]
fn rename_keeps_the_disks_the_in_sync_set_and_the_history_and_leaves_no_reference() {
    for copies in [2, 3] {
        let request = NewVolume { copies: Some(copies), vip: Some("192.0.2.7/24".into()), ..NewVolume::default() };
        let mut cluster = Cluster::with_volume(request);
        cluster.add_snapshot("data", "one", &["a", "b"]);
        cluster.configure("constraint location data prefers a\nresource meta data resource-stickiness=7");
        cluster.force_grant("a");
        let history = history_id(&cluster.state, "data");
        let disks = cluster.state.catalog.disk_ids();
        let before = cluster.state.grants.record("data").unwrap().clone();

        rename(&mut cluster, "data", "store").unwrap();
        cluster.settle("data");
        assert!(cluster.volume("data").operation.is_some(), "the commit waits for the release of the grant");
        release(&mut cluster, "data");

        let record = cluster.state.grants.record("store").unwrap();
        assert_eq!((&record.counted, &record.generations), (&before.counted, &before.generations));
        assert!(record.epoch > before.epoch && record.version > before.version);
        assert_eq!(cluster.state.grants.copies("store").is_some(), copies == 3);
        assert_eq!(history_id(&cluster.state, "store"), history);
        assert_eq!(cluster.state.catalog.disk_ids(), disks);
        assert!(cluster.state.catalog.disks().all(|(_, disk)| disk.volume == "store" && disk.file_label() == "data"));
        assert!(cluster.state.grants.record("data").is_none() && cluster.state.grants.copies("data").is_none());
        let configuration = cluster.state.configuration().unwrap();
        assert!(!json(configuration).contains("data"), "{configuration:?}");
        assert!(tree::find(&configuration.services, "store-ip").is_some() && configuration.locations.len() == 1);
        assert!(cluster.grant("store", "a"));
    }
}

#[test]
fn rename_back_restores_the_names_of_the_disks() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let before = cluster.volume("data").clone();
    for (old, new) in [("data", "store"), ("store", "data")] {
        rename(&mut cluster, old, new).unwrap();
        cluster.settle(old);
    }
    assert_eq!(*cluster.volume("data"), Volume { former_names: vec!["store".into()], ..before });
}

#[test]
fn rename_is_undone_if_its_name_is_taken_or_a_host_is_lost_before_the_commit() {
    let take_name: fn(&mut Cluster) =
        |cluster| _ = cluster.plan(&request("store"), Origin::Blank { size: MIB }).unwrap();
    for (disturb, reason) in [(take_name, "store exists already"), (|cluster| cluster.lose("b"), "b went offline")] {
        let mut cluster = Cluster::with_volume(NewVolume::default());
        let before = cluster.volume("data").clone();
        rename(&mut cluster, "data", "store").unwrap();
        disturb(&mut cluster);
        cluster.settle("data");
        let after = cluster.volume("data");
        assert!(after.failure.as_ref().unwrap().reason.contains(reason), "{after:?}");
        assert_eq!(*after, Volume { failure: after.failure.clone(), ..before });
    }
}

#[test]
fn rename_is_refused_for_a_taken_name_and_for_a_volume_that_others_know_by_name() {
    let refusal = |change: &dyn Fn(&mut Cluster)| {
        let mut cluster = Cluster::with_volume(NewVolume::default());
        change(&mut cluster);
        rename(&mut cluster, "data", "store").unwrap_err().message
    };
    assert!(refusal(&|it| it.configure("resource create store-clone ocf:heartbeat:Dummy")).contains("store-clone"));
    assert!(refusal(&|it| it.configure("resource create db ocf:heartbeat:Dummy --with data")).contains("resources db"));
    assert!(refusal(&|it| it.lose("b")).contains("b has a copy of data and is offline"));
    assert!(refusal(&|it| it.offers.get_mut("c").unwrap().is_in_files = true).contains("a .res file on c"));
    let label =
        |edit: &mut Edit<'_>| _ = edit.volume("data").unwrap().labels.insert("csi.shimai/name".into(), "pvc".into());
    assert!(refusal(&|it| it.commit_edit(label)).contains("Kubernetes"));
}
