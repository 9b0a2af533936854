//! Volumes whose cluster resources an operator has changed.

use super::copies::assert_refused;
use super::*;

fn has_changed_services(state: &ClusterState) -> bool {
    let mut edit = Edit::new(state, Timestamp::default(), 0);
    record_changed_services(&mut edit);
    edit.has_changes()
}

#[test]
fn frozen_volume_refuses_a_change_that_stops_it() {
    let mut cluster = Cluster::with_copies(2);
    cluster.configure("service update data-clone frozen=a");
    assert_refused(cluster.edit(|edit, _| plan_delete(edit, "data", false)), "service unfreeze data-clone");
}

#[test]
fn clone_max_stays_at_least_at_the_number_of_hosts() {
    let cluster = Cluster::with_copies(3);
    for (limit, expected, hints) in [(1, 3, 1), (3, 3, 0), (4, 4, 0)] {
        let command = format!("resource meta data-clone clone-max={limit}");
        let mut change = crate::commands::load(cluster.state.configuration().unwrap(), &command).unwrap();
        keep_hosts_running(&cluster.state.catalog, &mut change);
        assert_eq!((change.configuration.services[0].meta.clone_max, change.hints.len()), (Some(expected), hints));
    }
}

#[test]
fn mount_or_address_whose_resource_was_deleted_is_not_reported_as_set() {
    let mut cluster = Cluster::with_copies(2);
    let mount = |it: &mut Cluster| it.edit(|edit, _| plan_mount(edit, "data", ("/srv/data", None), false));
    let address = |it: &mut Cluster| it.edit(|edit, _| plan_address(edit, "data", Some("192.0.2.1/24")));
    address(&mut cluster).unwrap();
    let id = mount(&mut cluster).unwrap().unwrap();
    cluster.commit_edit(|edit| record_contents(edit, "data", id, &VolumeContents::Signature("ext4".into())));
    assert!(mount(&mut cluster).is_ok() && address(&mut cluster).is_ok());
    cluster.configure("resource delete data-mount data-ip");
    assert_refused(mount(&mut cluster), "volume set data --no-mount");
    assert_refused(address(&mut cluster), "volume set data --no-vip");
    cluster.edit(|edit, _| plan_unmount(edit, "data").and_then(|()| plan_address(edit, "data", None))).unwrap();
    assert!(address(&mut cluster).is_ok() && mount(&mut cluster).is_ok());
}

#[test]
fn record_gets_the_mount_point_and_address_of_an_updated_resource() {
    let mut cluster = Cluster::with_copies(2);
    cluster.edit(|edit, _| plan_address(edit, "data", Some("192.0.2.1/24"))).unwrap();
    let id = cluster.edit(|edit, _| plan_mount(edit, "data", ("/srv/data", None), false)).unwrap().unwrap();
    cluster.commit_edit(|edit| record_contents(edit, "data", id, &VolumeContents::Signature("ext4".into())));
    assert!(!has_changed_services(&cluster.state));
    cluster.configure("resource update data-mount directory=/srv/new/\nresource update data-ip address=192.0.2.2/24");
    assert!(has_changed_services(&cluster.state));
    cluster.commit_edit(record_changed_services);
    assert!(!has_changed_services(&cluster.state));
    let volume = &cluster.state.catalog.volumes["data"];
    assert_eq!(volume.mount.as_ref().unwrap().directory, "/srv/new");
    assert_eq!(volume.vip.as_deref(), Some("192.0.2.2/24"));
    cluster.edit(|edit, _| plan_address(edit, "data", None)).unwrap();
    let services = &cluster.state.configuration().unwrap().services;
    assert!(services.iter().all(|service| service.id != "data-ip"));
}

#[test]
fn record_gets_the_file_system_type_of_an_updated_resource() {
    let mut cluster = Cluster::with_copies(2);
    let id = cluster.edit(|edit, _| plan_mount(edit, "data", ("/srv/data", None), false)).unwrap().unwrap();
    cluster.commit_edit(|edit| record_contents(edit, "data", id, &VolumeContents::Signature("xfs".into())));
    assert!(!has_changed_services(&cluster.state));
    cluster.configure("resource update data-mount fstype=ext4 options=");
    cluster.commit_edit(record_changed_services);
    let mount = cluster.volume("data").mount.as_ref().unwrap();
    assert_eq!((mount.fs.as_str(), mount.options.as_deref()), ("ext4", None));
}

#[test]
fn update_that_makes_two_mount_points_overlap_is_refused() {
    let mut cluster = Cluster::with_copies(2);
    let wal = NewVolume { nodes: vec!["a".into(), "d".into()], ..request("wal") };
    cluster.plan(&wal, Origin::Blank { size: MIB }).unwrap();
    cluster.settle("wal");
    for (name, directory) in [("data", "/srv/data"), ("wal", "/srv/wal")] {
        let id = cluster.edit(|edit, _| plan_mount(edit, name, (directory, None), false)).unwrap().unwrap();
        cluster.commit_edit(|edit| record_contents(edit, name, id, &VolumeContents::Signature("ext4".into())));
    }
    for (directory, is_accepted) in
        [("/srv/data/wal", false), ("/srv/data/", false), ("/srv", false), ("/srv/data2", true)]
    {
        let command = format!("resource update wal-mount directory={directory}");
        assert_eq!(cluster.accepts_command(&command), is_accepted, "{directory}");
    }
    cluster.configure("resource update wal-mount directory=/srv/data/wal");
    assert!(cluster.accepts_command("node standby b"));
}

#[test]
fn constraint_on_a_former_member_blocks_no_change() {
    let mut cluster = Cluster::with_copies(2);
    cluster.configure("constraint location data-clone prefers a=5 c=10\ndomain create near a c");
    cluster.remove_member("c");
    cluster.configure("node standby b");
    let configuration = cluster.state.configuration().unwrap();
    assert_eq!(Vec::from_iter(configuration.locations.iter().map(|it| it.node.as_str())), ["a"]);
    assert_eq!(Vec::from_iter(configuration.domains[0].members.keys()), ["a"]);
}

#[test]
fn domain_goes_with_its_only_node_and_a_restricted_one_leaves_its_services_disabled() {
    let mut cluster = Cluster::with_copies(2);
    cluster.configure(
        "domain create only restricted c\nresource create bound Dummy\nservice update bound domain=only
        domain create near c\nresource create free Dummy\nservice update free domain=near",
    );
    let notes = crate::catalog::check_departure(&cluster.state, "c", true).unwrap().join("\n");
    assert!(notes.contains("service enable bound") && !notes.contains("free"), "{notes}");
    cluster.remove_member("c");
    cluster.configure("node standby b");
    let configuration = cluster.state.configuration().unwrap();
    assert!(configuration.domains.is_empty());
    let is_disabled = |service| crate::scheduler::effective::disabled(configuration, service).is_some();
    assert_eq!(["bound", "free"].map(is_disabled), [true, false]);
}
