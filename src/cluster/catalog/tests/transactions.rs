//! How transactions travel in the log and apply.

use super::*;

fn add_pool(edit: &mut Edit<'_>, name: &str) {
    edit.catalog.pools.insert(name.into(), Pool::default());
}

fn proposal(cluster: &mut Cluster, change: impl FnOnce(&mut Edit<'_>)) -> Entry {
    cluster.propose_step(change).unwrap()
}

#[test]
fn unused_catalog_is_not_stored_and_an_empty_edit_has_no_entry() {
    let state = ClusterState::default();
    assert!(!serde_json::to_string(&state).unwrap().contains("catalog"));
    assert_eq!(Edit::new(&state, Timestamp(0), 1).into_entry(1, "a"), None);
}

#[test]
fn transaction_applies_once_and_leaves_no_trace_of_its_carrier() {
    for configures in [false, true] {
        let mut cluster = Cluster::new();
        let entry = proposal(&mut cluster, |edit| {
            add_pool(edit, "fast");
            if configures {
                edit.configure("resource create web Dummy", "two\nlines").unwrap();
            }
        });
        assert_eq!(matches!(entry, Entry::Transaction { revision: Some(_), .. }), configures);
        assert!(can_apply(&cluster.state, &entry) && cluster.apply(&entry));
        let applied = cluster.state.clone();
        assert!(!can_apply(&applied, &entry) && !cluster.apply(&entry));
        assert_eq!(cluster.state, applied);
        assert!(applied.catalog.has_applied(cluster.edits) && applied.catalog.pools.contains_key("fast"));
        let json = serde_json::to_string(&applied).unwrap();
        assert!(!json.contains("#catalog"), "{json}");
        assert_eq!(serde_json::from_str::<ClusterState>(&json).unwrap(), applied);
    }
}

#[test]
fn transaction_is_void_as_a_whole_if_anything_that_it_changes_has_changed() {
    let rivals: [fn(&mut Cluster); 3] = [
        |cluster| cluster.add_snapshot("data", "s", &["a"]),
        |cluster| assert!(cluster.grant("data", "a")),
        |cluster| {
            let revision = cluster.state.revisions[0].as_ref().clone();
            assert!(cluster.apply(&Entry::Configure { from: cluster.state.revision(), revision }));
        },
    ];
    for rival in rivals {
        let mut cluster = Cluster::with_volume(NewVolume::default());
        let entry = proposal(&mut cluster, |edit| {
            add_pool(edit, "fast");
            edit.change_grant("data", GrantChange::Clear);
            edit.configure("resource create web Dummy", "test").unwrap();
        });
        rival(&mut cluster);
        let before = cluster.state.clone();
        assert!(!can_apply(&before, &entry) && !cluster.apply(&entry));
        assert_eq!(cluster.state, before);
    }
}

#[test]
fn only_changes_of_placement_interrupt_the_scheduler() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let before = cluster.state.catalog.placement_version;
    cluster.add_snapshot("data", "s", &["a", "b"]);
    cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)).unwrap();
    cluster.step("data");
    assert_eq!(cluster.state.catalog.placement_version, before);
    cluster.step("data");
    assert_eq!(cluster.state.catalog.placement_version, before + 1);
}

#[test]
fn configuration_change_cannot_remove_the_resource_of_a_volume() {
    let cluster = Cluster::with_volume(NewVolume { vip: Some("192.0.2.9".into()), ..NewVolume::default() });
    for (command, is_allowed) in [
        ("resource delete data-ip", true),
        ("resource disable data", true),
        ("resource delete data", false),
        ("resource delete data-clone", false),
        ("resource unclone data-clone", false),
        ("resource meta data-clone promotable=false", false),
        ("resource unclone data-clone\nresource promotable data", true),
        ("resource update data resource=other", false),
        ("resource update data peer-kind=kernel", false),
    ] {
        assert_eq!(cluster.accepts_command(command), is_allowed, "{command}");
    }
}

#[test]
fn higher_level_is_a_change_only_once_and_every_transaction_requires_the_minimum() {
    let mut state = ClusterState::default();
    for is_change in [true, false] {
        let mut edit = Edit::new(&state, Timestamp(0), 1);
        edit.raise_level();
        let entry = edit.into_entry(1, "a");
        assert_eq!(entry.is_some(), is_change);
        assert!(entry.is_none_or(|entry| state.apply(LeaderId::default(), &entry).is_ok()));
        assert_eq!(state.required_level(), MINIMUM_LEVEL);
    }
    assert_eq!(Cluster::new().state.required_level(), MINIMUM_LEVEL);
}

#[test]
fn entry_has_only_the_changed_resources() {
    let mut cluster = Cluster::new();
    cluster.configure("resource create one Dummy\nresource create two Dummy");
    let entry = proposal(&mut cluster, |edit| edit.configure("resource create web Dummy", "test").unwrap());
    assert!(matches!(&entry, Entry::Transaction { revision: Some(it), .. } if it.1.configuration.services.len() == 1));
    assert!(cluster.apply(&entry));
    let services = &cluster.state.configuration().unwrap().services;
    assert_eq!(services.iter().map(|it| it.id.as_str()).collect::<Vec<_>>(), ["one", "two", "web"]);
}

/// The samples have every field and every variant of catalog level 3.
#[test]
fn transactions_and_stored_records_of_level_3_keep_every_field() {
    type Sample =
        (crate::state::catalog::transaction::Transaction, crate::state::stored::snapshot::StoredGrants<'static>);
    samples::assert_samples_survive::<Sample>("members/catalog");
}

#[test]
fn released_transactions_keep_every_field() {
    samples::assert_samples_survive::<crate::state::catalog::transaction::Transaction>("members/transaction");
}
