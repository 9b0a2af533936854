//! The requests on which the storage driver of a container orchestrator relies.

use std::path::PathBuf;

use shimai::api::action::{AttachVolume, CreateVolume, DeleteVolume, DetachVolume, SetVolume};
use shimai::api::membership::{InitCluster, JoinCluster, Readdress, RemoveNode, SetAttributes};
use shimai::api::view::{ClusterView, VolumeState, VolumeView};
use shimai::api::{
    Action, ApiError, Change, ChangeOptions, Client, ErrorKind, Membership, Reply, Request, Watch, build,
};

use crate::harness::network::{address, inside};
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_file_systems::Machines;
use crate::volume_lab::{NAMES, Rules, VolumeLab, under_both_rules};

under_both_rules!(snapshots_outlive_their_volume_and_its_nodes);

/// The admin socket in a run directory.
struct Api(PathBuf);

impl Api {
    fn call(&self, request: Request) -> Result<Reply, ApiError> {
        let client = Client::connect(&self.0.join("control.sock")).unwrap();
        Ok(client.with_timeout(Some(WAIT_TIMEOUT)).call(request, &mut drop)?)
    }

    fn change(&self, action: Action, key: Option<&str>) -> Result<Change, ApiError> {
        match self.call(Request::change(action, build!(ChangeOptions { key: key.map(str::to_owned) })))? {
            Reply::Change(change) => Ok(*change),
            other => panic!("{other:?}"),
        }
    }

    fn volume_after(&self, action: Action) -> VolumeView {
        self.change(action, None).unwrap().volume.unwrap()
    }

    /// Sends the request twice, and checks that only the first changes anything.
    fn change_members(&self, request: &Membership) {
        for expected in [true, false] {
            let reply = self.call(Request::Membership(request.clone()));
            assert!(matches!(&reply, Ok(Reply::Change(it)) if it.changed == expected), "{request:?}: {reply:?}");
        }
    }

    /// Follows the cluster until a condition holds. A watch that misses its change ends with the call's timeout.
    fn cluster_when(&self, holds: impl Fn(&ClusterView) -> bool) -> ClusterView {
        let mut last: Option<ClusterView> = None;
        loop {
            let after = last.as_ref().map(|view| view.version);
            match self.call(Request::Cluster(build!(Watch { after, wait_seconds: Some(300) }))) {
                Ok(Reply::Cluster(view)) if holds(&view) => return *view,
                Ok(Reply::Cluster(view)) if Some(view.version) != after => last = Some(*view),
                other => panic!("{other:?} after {last:?}"),
            }
        }
    }
}

fn clone_of(source: &str, name: &str) -> CreateVolume {
    build!(CreateVolume { name: name.into(), source_volume: Some(source.into()), awaits_format: true })
}

fn attach() -> Action {
    Action::AttachVolume(build!(AttachVolume { volume: "data".into(), will_format: true }))
}

#[test]
fn cluster_is_formed_readdressed_and_shrunk_by_repeatable_requests() {
    let mut lab = VolumeLab::unjoined(3, None);
    let api = [0, 1, 2].map(|side| Api(lab.node(side).run_dir()));
    assert!(!api[0].cluster_when(|_| true).is_member);
    let init = |name: &str| Membership::Init(build!(InitCluster { name: name.into(), addresses: vec![address(0)] }));
    assert_eq!(api[0].call(Request::Membership(init("--help"))).unwrap_err().kind, ErrorKind::Invalid);
    api[0].change_members(&init("lab"));
    assert!(api[0].call(Request::Membership(init("other"))).is_err());
    api[0].change_members(&Membership::SetVoters(Some(3)));
    let join = |side: usize, name: &str| {
        let Ok(Reply::JoinToken(token)) = api[0].call(Request::JoinToken(name.into())) else { panic!("no token") };
        Membership::Join(build!(JoinCluster { token, addresses: vec![address(side)] }))
    };
    assert!(api[1].call(Request::Membership(join(1, "charlie"))).is_err());
    (1..3).for_each(|side| api[side].change_members(&join(side, NAMES[side])));
    let attributes = [("zone".to_owned(), "east".to_owned())].into();
    api[1].change_members(&Membership::SetAttributes(build!(SetAttributes { node: "charlie".into(), attributes })));
    let whole = api[0].cluster_when(|it| {
        it.members[2].attributes.contains_key("zone")
            && it.members.iter().all(|it| it.is_voter && !it.is_needed_for_quorum)
    });

    let lacks_controllers = || match api[1].call(Request::Health) {
        Ok(Reply::Health(health)) => health.warnings.iter().any(|it| it.code == "controllers-stopped"),
        other => panic!("{other:?}"),
    };
    assert!(!lacks_controllers());
    let attributes = [("kubernetes-controllers".to_owned(), "lease".to_owned())].into();
    api[1].change_members(&Membership::SetAttributes(build!(SetAttributes { node: "alpha".into(), attributes })));
    until("the controllers are missed", WAIT_TIMEOUT, || lacks_controllers().then_some(()).ok_or("no warning"));
    until("a heartbeat ends the warning", WAIT_TIMEOUT, || {
        api[2].call(Request::ControllersHeartbeat).unwrap();
        (!lacks_controllers()).then_some(()).ok_or("the warning")
    });

    lab.kill(2);
    api[0].cluster_when(|it| !it.members[2].is_online && it.members[0].is_needed_for_quorum);
    let renumber = "ip address flush dev wire0 && ip address add 10.77.0.23/24 dev wire0";
    run(inside(&lab.network.namespaces[2], "sh").args(["-c", renumber]));
    lab.start(2, None);
    let stored = api[2].cluster_when(|_| true);
    assert!(stored.is_member && !stored.has_quorum && !stored.identity.is_empty(), "{stored:?}");
    assert_eq!((stored.name.as_str(), stored.identity), ("lab", whole.identity));
    let addresses = [("charlie".to_owned(), vec!["10.77.0.23".to_owned()])].into();
    api[2].change_members(&Membership::Readdress(build!(Readdress { addresses })));
    api[0].cluster_when(|it| it.members[2].is_online && it.members[2].addresses == ["10.77.0.23:7780"]);
    api[0].change_members(&Membership::Remove(build!(RemoveNode { node: "charlie".into() })));
    api[1].cluster_when(|it| it.members.len() == 2);
}

#[test]
fn volume_is_formatted_once_cloned_in_use_and_taken_over_by_a_node_without_a_copy() {
    let cluster = Machines::new();
    let api = [0, 1, 2].map(|side| Api(cluster.run_dir(side)));
    let name = "data".into();
    let size = Some(16 << 20);
    let nodes = vec!["alpha".into(), "bravo".into()];
    api[2].volume_after(Action::CreateVolume(build!(CreateVolume {
        name,
        size,
        nodes,
        multi_copy: true,
        awaits_format: true
    })));
    // The driver would format the volume over these writes.
    cluster.sh(2, "shimai volume move data alpha");
    cluster.sh(0, "nbdinfo --is read-only 'nbd+unix:///data?socket=/run/shimai/data.nbd'");
    cluster.sh(0, "(shimai attach-device data --force 2>&1 || true) | grep 'awaits its format'");
    cluster.sh(2, "shimai snapshot create data blank");
    let attached = api[0].volume_after(attach());
    assert!(attached.awaits_format);
    let id = attached.attachment.unwrap().id;
    let formatted = Action::SetVolume(build!(SetVolume { volume: "data".into(), formatted_by: Some(id) }));
    cluster.sh(0, "mkfs.ext4 -q /dev/shimai/data");
    assert!(!api[0].volume_after(formatted.clone()).awaits_format);

    // Only a container has the mount, and only the clone's snapshot writes the file to the volume.
    let container = "mount /dev/shimai/data /mnt && echo cached >/mnt/file && touch /run/written && exec sleep 600";
    cluster.sh(0, &format!("setsid unshare --mount sh -c '{container}' >/dev/null 2>&1 &"));
    cluster.wait(0, "test -e /run/written");
    for (preferred, is_new) in [("charlie", true), ("alpha", false)] {
        let mut request = clone_of("data", "twin");
        (request.preferred_node, request.copies) = (Some(preferred.into()), Some(1));
        let change = api[1].change(Action::CreateVolume(request), Some("twin")).unwrap();
        let twin = change.volume.unwrap();
        assert_eq!((change.changed, twin.awaits_format, twin.copies[0].node.as_str()), (is_new, false, "charlie"));
    }
    cluster.sh(
        2,
        "nbdcopy 'nbd+unix:///twin?socket=/run/shimai/twin.nbd' /srv/image
        debugfs -R 'cat /file' /srv/image | grep cached; ! dumpe2fs -h /srv/image | grep needs_recovery",
    );
    assert!(!cluster.sh(1, "shimai snapshot list data").contains("clone-"));

    api[2].cluster_when(|it| it.members[..2].iter().all(|it| it.needed_by.is_empty()));
    cluster.network.unplug(0);
    let view = api[2].cluster_when(|it| !it.lost_attachments.is_empty() && it.members[0].out_of_sync == ["data"]);
    assert!(view.attachments.is_empty() && view.lost_attachments[0].attachment.id == id, "{view:?}");
    api[2].cluster_when(|it| it.members[1].needed_by == ["data"]);
    assert!(!api[2].volume_after(attach()).awaits_format);
    assert_eq!(api[2].change(formatted, None).unwrap_err().kind, ErrorKind::Refused);
    cluster.sh(2, "debugfs -R 'cat /file' /dev/shimai/data | grep cached");
    for node in ["alpha", "charlie"] {
        api[2].volume_after(Action::DetachVolume(build!(DetachVolume {
            volume: "data".into(),
            node: Some(node.into())
        })));
    }
    api[2].cluster_when(|it| it.lost_attachments.is_empty() && it.members[2].volumes == ["twin"]);
    assert_eq!(cluster.sh(2, "ls /run/shimai/devices/disks"), "");
    for (snapshot, expected) in [("blank", true), ("before-rollback-1", false)] {
        let reply = cluster.sh(2, &format!("shimai snapshot rollback data {snapshot} --yes --json"));
        assert_eq!(reply.contains("awaits-format"), expected, "{reply}");
    }
}

fn snapshots_outlive_their_volume_and_its_nodes(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    let api = Api(lab.node(2).run_dir());
    let delete = |name: &str| {
        Action::DeleteVolume(build!(DeleteVolume { volume: name.into(), keep_snapshots: true, force: true }))
    };
    lab.ok(2, "volume create data --size 8M --nodes alpha,bravo");
    lab.fill("data", 1);
    lab.ok(2, "snapshot create data first");
    lab.fill("data", 2);
    let disks = lab.copies("data");
    lab.kill(0);
    api.cluster_when(|it| !it.members[0].is_online && it.members[0].out_of_sync == ["data"]);
    assert_eq!(api.volume_after(delete("data")).state, VolumeState::SnapshotsOnly);
    assert!(!api.change(delete("data"), None).unwrap().changed);
    lab.start(0, None);
    api.cluster_when(|it| it.members.iter().all(|it| it.out_of_sync.is_empty() && it.needed_by.is_empty()));
    until("the data is deleted", WAIT_TIMEOUT, || {
        disks.iter().find(|it| it.exists()).map_or(Ok(()), |_| Err("it is not"))
    });

    assert!(!tool("nbdinfo").arg(lab.uri(lab.primary("data"), "data")).output().unwrap().status.success());
    for command in
        ["volume attach data", "volume grow data --size 9M", "snapshot create data s", "volume create data --size 1M"]
    {
        assert!(lab.refused(2, command).contains("only its snapshots are left"), "{command}");
    }
    assert_eq!(api.change(Action::CreateVolume(clone_of("data", "twin")), None).unwrap_err().kind, ErrorKind::NotFound);
    lab.ok(2, "node evacuate alpha");
    assert_eq!(lab.first_byte(2, "data@first"), 1);
    lab.ok(2, "volume clone data@first twin");
    assert_eq!(lab.size_and_fill("twin"), (8 << 20, 1));

    lab.ok(2, "snapshot delete data first");
    assert_eq!(api.change(delete("twin"), None).unwrap().volume, None);
    lab.wait_until_idle();
    assert_eq!([0, 1, 2].map(|side| lab.pool_files(side)).concat(), [""; 0]);
    let status: serde_json::Value = serde_json::from_str(&lab.ok(2, "cluster status --json")).unwrap();
    assert_eq!(status["volumes"], serde_json::json!([]));
    for name in ["data", "twin"] {
        lab.ok(2, &format!("volume create {name} --size 1M"));
        lab.fill(name, 3);
    }
}

#[test]
fn daemon_with_no_programs_runs_none_that_another_member_has_configured() {
    let mut lab = VolumeLab::with_nodes(2);
    lab.kill(1);
    lab.nodes[1].daemon_arguments.push("--no-programs".into());
    lab.start(1, None);
    lab.wait_for_members();
    let marker = lab.scratch().join("ran");
    let touch = format!("touch {}", marker.display());
    for setting in ["--mount /srv/data", "split-brain=true"] {
        let error = lab.refused(1, &format!("volume create data --size 1M {setting}"));
        assert!(error.contains("--no-programs"), "{error}");
    }
    lab.ok(1, "volume create data --size 1M --nodes alpha --copies 1");
    lab.node(0).ok(&["volume", "set", "data", &format!("after-resync-target={touch}")]);
    lab.ok(0, "volume add-copy data bravo");
    until("the handler is refused", WAIT_TIMEOUT, || {
        let log = std::fs::read_to_string(lab.node(1).log()).unwrap();
        log.contains("after-resync-target: shimaid runs no").then_some(()).ok_or("it is not")
    });
    lab.ok(0, "node standby alpha");
    lab.node(0).ok(&["resource", "create", "job", "exec", &format!("start={touch}"), "stop=true", "monitor=false"]);
    lab.wait_for_output(1, "status --full", "--no-programs");
    assert!(!marker.exists());
}
