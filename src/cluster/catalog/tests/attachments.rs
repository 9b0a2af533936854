//! Attachments, the rule of one writer, and mounts and addresses that are added later.

use std::time::Duration;

use super::*;
use crate::commands;
use crate::scheduler::{effective, schedule};
use crate::status::OperationRecord;
use crate::status::plan::Task;

impl Cluster {
    /// The volume `data` with so many copies, which `a` serves.
    pub(super) fn served_by_a(copies: usize) -> Self {
        let mut cluster = Self::of(&["a", "b", "c", "d"]);
        let request = NewVolume { copies: Some(copies), ..request("data") };
        cluster.plan(&request, Origin::Blank { size: 8 * MIB }).unwrap();
        cluster.settle("data");
        NODES[..copies].iter().for_each(|node| cluster.report_success(node, "start"));
        assert!(cluster.grant("data", "a"));
        cluster.report_success("a", "promote");
        cluster
    }

    pub(super) fn attached_on_a(copies: usize) -> Self {
        let mut cluster = Self::served_by_a(copies);
        let id = cluster.attach("a", Some("db")).unwrap();
        let epoch = attachable_epoch(&cluster.state, "data").unwrap();
        cluster.commit_edit(|edit| record_device(edit, "data", id, epoch, "/dev/shimai/data"));
        cluster
    }

    pub(super) fn report_success(&mut self, node: &str, operation: &str) {
        self.edits += 1;
        let call = self.edits.cast_signed();
        let operation = operation.into();
        let interval = Duration::ZERO;
        let (at, told, peer, joins, ticket, reason, took) = Default::default();
        let record =
            OperationRecord { call, operation, interval, is_answered: true, code: 0, expected: 0, at, told, peer };
        let incarnation = self.grantee(node).incarnation;
        let node = node.into();
        let service = "data".into();
        let report = Report::Operation { node, service, incarnation, joins, ticket, record, reason, took };
        assert!(self.apply(&Entry::Report(report)));
    }

    pub(super) fn attach(&mut self, node: &str, owner: Option<&str>) -> Result<u64, Error> {
        self.edit(|edit, offers| plan_attach(edit, "data", (node, owner), offers))
    }

    pub(super) fn role_changes(&self) -> Vec<String> {
        let plan =
            schedule(&effective::configuration(&self.state), &effective::status(&self.state, true), Timestamp(1));
        let changes = plan.actions.iter().filter(|it| matches!(it.task, Task::Demote | Task::Promote));
        changes.map(ToString::to_string).collect()
    }

    pub(super) fn accepts_command(&self, command: &str) -> bool {
        let after = commands::load(&effective::written(&self.state), command).unwrap().configuration;
        let mut edit = Edit::new(&self.state, Timestamp(1), 0);
        edit.replace_configuration(after, "", "");
        edit.review(promises::Consent::Forced).is_ok()
    }
}

#[test]
fn node_cannot_attach_while_the_replacement_of_its_copy_is_built() {
    let mut cluster = Cluster::served_by_a(3);
    cluster.plan_add(&copies::instead_of("a", "d")).unwrap();
    copies::assert_refused(cluster.attach("a", None), "a is being removed from data");
    cluster.attach("b", None).unwrap();
}

#[test]
fn configuration_that_would_take_the_role_is_refused_and_has_no_effect_if_it_commits() {
    for copies in [2, 3] {
        for command in [
            "node standby a",
            "resource disable data-clone",
            "resource move data-clone b --promoted",
            "constraint location data-clone avoids a",
            "resource meta data-clone target-role=Unpromoted",
            "property set stop-all-resources=true",
        ] {
            let mut cluster = Cluster::attached_on_a(copies);
            assert!(!cluster.accepts_command(command), "{command}");
            cluster.configure(command);
            assert_eq!(cluster.role_changes(), [""; 0], "{command}");
            let id = attachment(&cluster.state, "data").unwrap().id;
            cluster.commit_edit(|edit| end_attachment(edit, "data", id, None));
            assert_eq!(cluster.role_changes()[0], "demote data on a", "{command}");
        }
        let cluster = Cluster::attached_on_a(copies);
        assert!(
            cluster.accepts_command("node standby b\nconstraint location add likes data-clone b 900 role=Promoted")
        );
        assert!(!cluster.accepts_command("resource create files mount volume=data directory=/srv"));
    }
}

#[test]
fn last_running_copy_of_a_volume_that_is_attached_elsewhere_is_not_stopped() {
    let mut cluster = Cluster::served_by_a(3);
    cluster.attach("d", None).unwrap();
    cluster.report_success("a", "demote");
    assert!(cluster.grant("data", "d"));
    cluster.report_success("d", "promote");
    cluster.count("a");
    assert!(
        cluster.accepts_command("node standby a")
            && !cluster.accepts_command("node standby a b")
            && !cluster.accepts_command("node standby a b c")
    );
    cluster.configure("node standby a");
    cluster.lose("b");
    assert!(
        !cluster.accepts_command("node standby c")
            && !cluster.accepts_command("constraint location data-clone avoids c")
    );
    assert!(cluster.accepts_command("node standby b") && cluster.accepts_command("node unstandby a"));
}

#[test]
fn operation_that_would_take_the_role_is_refused() {
    let mut cluster = Cluster::attached_on_a(3);
    cluster.add_snapshot("data", "old", &NODES);
    let replacement = NewCopy { node: "d".into(), replaces: Some("a".into()), ..NewCopy::default() };
    for result in [
        cluster.edit(|edit, _| plan_delete(edit, "data", false).map(drop)),
        cluster.edit(|edit, offers| plan_delete_data(edit, "data", offers).map(drop)),
        cluster.edit(|edit, offers| plan_rollback(edit, "data", "old", offers).map(drop)),
        cluster.edit(|edit, offers| plan_add_copy(edit, "data", &replacement, offers).map(drop)),
        cluster.edit(|edit, _| plan_remove_copy(edit, "data", "a")),
        cluster.edit(|edit, _| begin_restore(edit, "data", "alpha", "").map(drop)),
        cluster.edit(|edit, _| plan_move(edit, "data", "b", true)),
        cluster.edit(|edit, _| plan_mount(edit, "data", ("/srv", None), false).map(drop)),
        cluster.attach("b", Some("db")).map(drop),
        cluster.attach("a", None).map(drop),
    ] {
        assert_eq!(result.unwrap_err().message, "data is attached on a for db; detach it first");
    }
    assert_eq!(cluster.attach("a", Some("db")), Ok(attachment(&cluster.state, "data").unwrap().id));
    for other in [(Some("b"), None), (None, Some("web"))] {
        assert_eq!(cluster.edit(|edit, _| plan_detach(edit, "data", other, true)), Ok(None));
    }
}

#[test]
fn new_attachment_moves_the_role_but_not_to_a_restarted_copy() {
    for copies in [2, 3] {
        let mut cluster = Cluster::served_by_a(copies);
        cluster.attach("b", None).unwrap();
        assert_eq!(cluster.role_changes(), ["demote data on a", "promote data on b"]);
        cluster.start("b");
        cluster.report_success("b", "start");
        assert_eq!(cluster.role_changes(), [""; 0]);
    }
}

#[test]
fn grant_to_another_node_ends_the_attachment_and_voids_earlier_proposals() {
    for copies in [2, 3] {
        let mut cluster = Cluster::attached_on_a(copies);
        let (_, late) = cluster.propose(|edit, _| plan_detach(edit, "data", (None, None), false)).unwrap();
        cluster.lose("a");
        assert!(cluster.attach("b", None).unwrap_err().is_transient);
        assert_eq!(cluster.role_changes(), ["promote data on b"]);
        assert!(cluster.grant("data", "b") && !cluster.apply(&late.unwrap()));
        assert_eq!(attachment(&cluster.state, "data"), None);
    }
}

#[test]
fn only_the_diskless_host_of_an_attachment_is_removed_with_it() {
    for is_permanent in [false, true] {
        let mut cluster = Cluster::served_by_a(3);
        if is_permanent {
            let host = NewCopy { node: "d".into(), is_diskless: true, ..NewCopy::default() };
            cluster.edit(|edit, offers| plan_add_copy(edit, "data", &host, offers)).unwrap();
        }
        cluster.attach("d", None).unwrap();
        cluster.advance();
        assert!(cluster.volume("data").host("d").is_some() && !is_leaving(&cluster.state, "data", "d"));
        cluster.lose("d");
        cluster.commit_edit(advance_attachments);
        (0..3).for_each(|_| cluster.advance());
        let volume = cluster.volume("data");
        assert!(volume.attachment.is_none() && volume.temporary_hosts.is_empty());
        assert_eq!(volume.host("d").is_some(), is_permanent);
    }
}

#[test]
fn later_mount_formats_only_a_blank_volume_and_only_on_request() {
    let signature = |name: &str| VolumeContents::Signature(name.into());
    for (fs, may_format, contents, expected) in [
        (None, true, VolumeContents::Blank, Some(("ext4", MountState::Unformatted))),
        (None, false, VolumeContents::Blank, None),
        (None, true, VolumeContents::Unknown, None),
        (None, true, signature("gpt"), None),
        (None, true, signature("xfs"), Some(("xfs", MountState::Ready))),
        (Some("ext4"), true, signature("xfs"), None),
    ] {
        let mut cluster = Cluster::served_by_a(2);
        let id = cluster.edit(|edit, _| plan_mount(edit, "data", ("/srv/data", fs), may_format)).unwrap().unwrap();
        cluster.commit_edit(|edit| record_contents(edit, "data", id + 1, &VolumeContents::Blank));
        assert!(cluster.edit(|edit, _| begin_format(edit, "a", "data")).is_err());
        cluster.commit_edit(|edit| record_contents(edit, "data", id, &contents));
        assert_eq!(cluster.volume("data").mount.as_ref().map(|it| (it.fs.as_str(), it.state)), expected);
        assert_eq!(cluster.attach("a", None).is_ok(), expected.is_none());
    }
}

#[test]
fn address_that_another_resource_needs_is_not_removed() {
    let mut cluster = Cluster::served_by_a(2);
    cluster.edit(|edit, _| plan_address(edit, "data", Some("192.0.2.1/24"))).unwrap();
    cluster.configure("resource create web Dummy --with data-ip");
    let error = cluster.edit(|edit, _| plan_address(edit, "data", None)).unwrap_err();
    assert_eq!(error.message, "cannot remove data-ip: the cluster resource web depends on it");
    cluster.configure("resource delete web");
    cluster.edit(|edit, _| plan_address(edit, "data", None)).unwrap();
    assert!(effective::primitives(&effective::written(&cluster.state), "data-ip").is_empty());
}

#[test]
fn stored_attachment_and_contents_check_are_read_and_written_unchanged() {
    let fixture = include_str!("../../../../tests/compat/fixtures/attachment.json");
    let written = serde_json::to_value(serde_json::from_str::<Volume>(fixture).unwrap()).unwrap();
    for (key, value) in serde_json::from_str::<serde_json::Map<_, _>>(fixture).unwrap() {
        assert_eq!(written[&key], value);
    }
}

#[test]
fn node_without_a_copy_attaches_while_a_snapshot_is_being_copied() {
    let mut cluster = Cluster::served_by_a(3);
    let id = cluster.edit(|edit, _| request_snapshot(edit, "data", "slow", false)).unwrap();
    let (_, epoch) = cluster.edit(|edit, _| begin_snapshot(edit, "data", id, "a")).unwrap();
    assert!(cluster.attach("d", None).unwrap_err().is_transient);
    cluster.commit_edit(|edit| record_capture(edit, "data", id, "a", &Ok(Capture { epoch, ..Capture::default() })));
    cluster.attach("d", None).unwrap();
    assert!(cluster.volume("data").diskless_hosts.contains_key("d"));
}

#[test]
fn failed_device_stays_recorded_until_its_node_detaches_or_has_a_new_one() {
    let mut cluster = Cluster::attached_on_a(3);
    let id = attachment(&cluster.state, "data").unwrap().id;
    cluster.commit_edit(|edit| end_attachment(edit, "data", id, Some("it has failed")));
    for (only, left) in
        [((None, None), 1), ((Some("b"), None), 1), ((Some("a"), Some("web")), 1), ((Some("a"), None), 0)]
    {
        let mut cluster = cluster.clone();
        cluster.edit(|edit, _| plan_detach(edit, "data", only, false)).unwrap();
        assert_eq!(cluster.volume("data").lost_attachments.len(), left, "{only:?}");
    }
    let next = cluster.attach("a", None).unwrap();
    let epoch = attachable_epoch(&cluster.state, "data").unwrap();
    assert_eq!(cluster.volume("data").lost_attachments["a"].attachment.id, id);
    cluster.commit_edit(|edit| record_device(edit, "data", next, epoch, "/dev/shimai/data"));
    assert!(cluster.volume("data").lost_attachments.is_empty());
}

#[test]
fn snapshot_for_a_clone_is_deleted_when_its_daemon_is_gone() {
    for end in [Cluster::lose, Cluster::start] {
        let mut cluster = Cluster::served_by_a(3);
        cluster.edit(|edit, _| request_clone_snapshot(edit, "data", "twin", "d")).unwrap();
        cluster.commit_edit(delete_spent_clone_snapshots);
        assert!(cluster.edit(|edit, _| request_clone_snapshot(edit, "data", "twin", "a")).unwrap_err().is_transient);
        end(&mut cluster, "d");
        cluster.commit_edit(delete_spent_clone_snapshots);
        assert_eq!((cluster.volume("data").snapshots.len(), cluster.state.catalog.tombstones.len()), (0, 3));
    }
}

#[test]
fn address_of_a_member_is_refused_as_a_virtual_ip() {
    let mut cluster = Cluster::served_by_a(2);
    cluster.state.members.get_mut("c").unwrap().addresses = vec!["198.51.100.3:7780".parse().unwrap()];
    assert!(!cluster.accepts_command("resource create web vip address=198.51.100.9,198.51.100.3/24"));
    assert!(!cluster.accepts_command("resource create web IPaddr2 ip=198.51.100.3"));
    assert!(cluster.accepts_command("resource create web vip address=198.51.100.30/24"));
    assert!(cluster.accepts_command("resource create web portblock ip=198.51.100.3"));
}
