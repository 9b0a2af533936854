//! Tests of the mounts of a volume whose data is replaced.

use super::*;
use crate::configuration::{ServiceKind, tree};

/// A cluster whose volume `data` has 8 MiB, is served by `a`, and has a mount of ext4.
fn mounted() -> Cluster {
    let request = NewVolume { mount: Some("/srv/data".into()), ..NewVolume::default() };
    let mut cluster = Cluster::with_volume(request);
    assert!(cluster.grant("data", "a"));
    cluster.settle("data");
    cluster
}

/// The parameters `fstype` and `options` of a resource.
fn parameters<'a>(cluster: &'a Cluster, id: &str) -> [&'a str; 2] {
    let service = tree::find(&cluster.state.configuration().unwrap().services, id).unwrap();
    let ServiceKind::Primitive(primitive) = &service.kind else { panic!("{id} is no primitive") };
    ["fstype", "options"].map(|name| primitive.parameters.get(name).map_or("", String::as_str))
}

fn record(cluster: &Cluster) -> &Mount {
    cluster.volume("data").mount.as_ref().unwrap()
}

/// Forces the copy on `b` after the loss of `a`, and returns what that node has to examine.
fn force(cluster: &mut Cluster) -> KeptCopy {
    assert_eq!(unexamined_copy(&cluster.state, "a", "data"), None);
    cluster.lose("a");
    cluster.force_grant("b");
    assert_eq!(unexamined_copy(&cluster.state, "a", "data"), None);
    unexamined_copy(&cluster.state, "b", "data").unwrap()
}

fn examine(cluster: &mut Cluster, copy: &KeptCopy, found: Option<FoundFileSystem>) {
    cluster.commit_edit(|edit| record_kept_file_system(edit, "b", "data", copy, found).unwrap());
}

#[test]
fn forced_copy_is_examined_once_and_grows_only_a_smaller_file_system() {
    let cases = [
        (Some(FoundFileSystem::ext4(8 * MIB)), "ext4", MountState::Ready),
        (Some(FoundFileSystem::ext4(4 * MIB)), "ext4", MountState::NeedsGrow),
        (Some(FoundFileSystem::xfs(4 * MIB)), "xfs", MountState::NeedsGrow),
        (None, "ext4", MountState::Ready),
    ];
    for (found, fs, state) in cases {
        let mut cluster = mounted();
        let copy = force(&mut cluster);
        examine(&mut cluster, &copy, found);
        assert_eq!((record(&cluster).fs.as_str(), record(&cluster).state), (fs, state));
        assert_eq!(parameters(&cluster, "data-mount")[0], fs);
        cluster.settle("data");
        assert_eq!(unexamined_copy(&cluster.state, "b", "data"), None);
        examine(&mut cluster, &copy, Some(FoundFileSystem::xfs(MIB)));
        assert_eq!((record(&cluster).fs.as_str(), record(&cluster).state), (fs, MountState::Ready));
    }
}

#[test]
fn rollback_changes_the_type_of_every_mount_only_with_its_commit() {
    let mut cluster = mounted();
    cluster.configure("resource update data-mount options=noatime,data=journal,nosuid");
    cluster.configure("resource create files mount volume=data/0 directory=/srv/b fstype=ext4 --disabled");
    cluster.configure("resource create any mount volume=data directory=/srv/c --disabled");
    cluster.add_snapshot("data", "old", &["a", "b"]);
    let (id, _) = cluster.edit(|edit, offers| plan_rollback(edit, "data", "old", offers)).unwrap();
    cluster.commit_edit(|edit| record_built_file_system(edit, "data", id, FoundFileSystem::xfs(8 * MIB)));
    while cluster.volume("data").operation.is_some() {
        assert_eq!(parameters(&cluster, "data-mount")[0], "ext4");
        assert!(cluster.step("data"));
    }
    assert_eq!(parameters(&cluster, "data-mount"), ["xfs", "noatime,nosuid,nouuid"]);
    assert_eq!(parameters(&cluster, "files"), ["xfs", "nouuid"]);
    assert_eq!(parameters(&cluster, "any"), ["", ""]);
    assert_eq!(record(&cluster).fs, "xfs");
    assert_eq!(record(&cluster).options.as_deref(), Some("noatime,nosuid,nouuid"));
}

#[test]
fn restore_keeps_the_type_of_a_mount_unless_it_has_found_the_other_one() {
    let mut cluster = mounted();
    let cases = [(None, ["ext4", ""]), (Some("xfs"), ["xfs", "nouuid"]), (Some("btrfs"), ["xfs", "nouuid"])];
    for (fs, expected) in cases.into_iter().chain([(Some("ext4"), ["ext4", ""])]) {
        cluster.edit(|edit, _| adapt_mount_to_backup(edit, "data", fs)).unwrap();
        assert_eq!(parameters(&cluster, "data-mount"), expected);
        assert_eq!(record(&cluster).fs, expected[0]);
    }
}

#[test]
fn stored_findings_about_a_file_system_are_written_as_they_were_read() {
    let stored = include_str!("../../../../tests/compat/fixtures/examined-file-system.json");
    samples::assert_survives::<Volume>("examined-file-system.json", stored.as_bytes());
}
