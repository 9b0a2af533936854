//! A second node, a node that dies, a device that fails, and parts that hang.

use shimai_csi::names::NODE_TOPOLOGY_KEY;
use shimai_csi::proto::csi::{ControllerGetVolumeRequest, CreateVolumeRequest, Topology, TopologyRequirement};
use tonic::Code;

use crate::calls::{MIB, assert_refused, new_volume};
use crate::machines::{cluster, until};

#[tokio::test]
async fn second_node_gets_a_volume_only_after_the_first_has_died() {
    let (switch, [mut spare, mut peer, mut first]) = cluster().await;
    let preferred = vec![Topology { segments: [(NODE_TOPOLOGY_KEY.into(), first.name())].into() }];
    let accessibility_requirements = Some(TopologyRequirement { requisite: preferred.clone(), preferred });
    let request = CreateVolumeRequest { accessibility_requirements, ..new_volume("two", "", 2) };
    // Two controllers can run at once.
    let (one, other) = tokio::join!(spare.create(request.clone()), peer.create(request));
    assert_eq!(one.unwrap(), other.unwrap());
    assert_eq!(first.create(new_volume("three", "", 3)).await.unwrap().accessible_topology, []);
    let hosts = Vec::from_iter(first.view("two").await.copies.into_iter().map(|it| it.node));
    assert!(hosts.contains(&first.name()), "{hosts:?}");
    if hosts.contains(&spare.name()) {
        std::mem::swap(&mut spare, &mut peer);
    }

    spare.restart_driver("", "--attach-wait 0").await;
    for volume in ["two", "three"] {
        first.mount(volume, "").await.unwrap();
        assert_refused(spare.stage(volume, "").await, Code::FailedPrecondition, "n3");
        spare.unmount(volume).await.unwrap();
        first.sh(&format!("echo one | dd of=/srv/{volume}/file conv=fsync"));
    }
    spare.assert_released().await;

    spare.restart_driver("", "--attach-wait 90").await;
    first.power_off();
    for volume in ["two", "three"] {
        spare.mount(volume, "").await.unwrap();
        assert_eq!(spare.sh(&format!("cat /srv/{volume}/file")), "one");
        let condition = spare.statistics(volume).await.unwrap().1;
        assert!(condition.abnormal && condition.message.contains("n3 is offline"), "{condition:?}");
    }
    let reply = peer.controller().controller_get_volume(ControllerGetVolumeRequest { volume_id: "two".into() }).await;
    assert!(reply.unwrap().into_inner().status.unwrap().volume_condition.unwrap().abnormal);
    peer.create(new_volume("late", "block", 3)).await.unwrap();
    assert!(peer.snapshot("two", "first").await.unwrap().ready_to_use);
    assert_eq!(peer.expand("two", 20 * MIB).await.unwrap(), 20 * MIB);

    // The kubelet cleans up after the reboot, which must not disturb the new user.
    first.boot(&switch).await;
    first.until_online(3).await;
    for volume in ["two", "three"] {
        first.unmount(volume).await.unwrap();
        spare.sh(&format!("echo two | dd of=/srv/{volume}/file conv=fsync"));
        spare.unmount(volume).await.unwrap();
    }
    first.assert_released().await;
    spare.assert_released().await;
    until("the diskless host is removed", async || spare.view("two").await.diskless_hosts.is_empty()).await;
}

#[tokio::test]
async fn failed_device_is_reported_and_then_unstaged_or_staged_again() {
    let (_switch, [machine]) = cluster().await;
    for kind in ["ext4", "xfs"] {
        machine.create(new_volume(kind, kind, 1)).await.unwrap();
        machine.mount(kind, kind).await.unwrap();
        machine.sh(&format!("echo one | dd of=/srv/{kind}/file conv=fsync"));
    }
    // A FUSE device does not survive its daemon.
    machine.signal("daemon", "KILL");
    machine.until_exit("daemon").await;
    assert_refused(machine.stage("xfs", "btrfs").await, Code::FailedPrecondition, "not supported");
    assert_refused(machine.delete("xfs").await, Code::Unavailable, "check that shimaid runs");
    machine.start_daemon().await;
    machine.restart_driver("", "").await;
    let have_ended = async || machine.daemon().cluster().await.is_ok_and(|it| it.attachments.is_empty());
    until("the attachments have ended", have_ended).await;
    for kind in ["ext4", "xfs"] {
        assert!(!machine.succeeds(&format!("echo two | dd of=/srv/{kind}/other conv=fsync")));
        let condition = machine.statistics(kind).await.unwrap().1;
        assert!(condition.abnormal && condition.message.contains("has failed"), "{condition:?}");
        assert_refused(machine.publish(kind, kind, kind, false).await, Code::FailedPrecondition, "has failed");
    }
    machine.unmount("xfs").await.unwrap();

    // The kubelet only publishes for the next pod, and may do so before the old one has gone.
    assert_refused(machine.publish("ext4", "", "next", false).await, Code::Internal, "in use");
    machine.unpublish("ext4", "ext4").await.unwrap();
    machine.publish("ext4", "", "next", false).await.unwrap();
    assert_eq!(machine.sh("echo two | dd of=/srv/next/other conv=fsync; cat /srv/next/file"), "one");
    machine.unpublish("ext4", "next").await.unwrap();
    machine.unstage("ext4").await.unwrap();
    machine.assert_released().await;
}

#[tokio::test]
async fn calls_return_while_a_mount_or_the_daemon_hangs() {
    let (_switch, [machine]) = cluster().await;
    machine.create(new_volume("data", "", 1)).await.unwrap();
    machine.create(new_volume("other", "block", 1)).await.unwrap();
    machine.mount("data", "").await.unwrap();
    machine.unpublish("data", "data").await.unwrap();
    machine.restart_driver("", "--timeout 1").await;

    let server = machine.sh("grep -lx nbdfuse /proc/[0-9]*/comm | cut -d/ -f3");
    machine.sh("echo unsynced >/srv/data.staged/file");
    machine.freeze(&server).await;
    assert_refused(machine.unstage("data").await, Code::DeadlineExceeded, "continues");
    assert_refused(machine.stage("data", "").await, Code::Aborted, "still running");
    until("another volume is published", async || machine.mount("other", "block").await.is_ok()).await;
    machine.sh(&format!("kill -CONT {server}"));
    until("the volume is published again", async || machine.mount("data", "").await.is_ok()).await;
    assert_eq!(machine.sh("cat /srv/data/file"), "unsynced");

    machine.freeze(&machine.sh("cat ~/daemon.pid")).await;
    let request = ControllerGetVolumeRequest { volume_id: "data".into() };
    let mut controller = machine.controller();
    let (query, change) =
        tokio::join!(controller.controller_get_volume(request), machine.create(new_volume("new", "", 1)));
    assert_refused(query, Code::Unavailable, "no reply from shimaid");
    assert_refused(change, Code::DeadlineExceeded, "continues");
    until("the volume is unpublished", async || machine.unpublish("data", "data").await.is_ok()).await;
    machine.signal("daemon", "CONT");
    until("the volume is created", async || machine.create(new_volume("new", "", 1)).await.is_ok()).await;
}

#[tokio::test]
async fn node_whose_disk_has_failed_stages_the_volume_and_stays_its_only_writer() {
    let (_switch, [mut first, second, _third]) = cluster().await;
    first.create(new_volume("data", "", 3)).await.unwrap();
    first.mount("data", "").await.unwrap();
    first.sh("echo one | dd of=/srv/data/file conv=fsync");
    let disk = first.view("data").await.copies.remove(0).path;
    first.sh(&format!("truncate -s 0 {disk}; dd if=/dev/shimai/data of=/dev/null iflag=direct bs=1M"));
    until("the copy is out of sync", async || !first.view("data").await.copies[0].is_in_sync).await;
    first.unmount("data").await.unwrap();

    first.restart_driver("stage:attached", "").await;
    first.stage("data", "").await.unwrap_err();
    first.until_exit("driver").await;
    first.start_driver("", "").await;
    first.mount("data", "").await.unwrap();
    first.sh("echo two >>/srv/data/file; sync /srv/data/file");
    second.restart_driver("", "--attach-wait 0").await;
    assert_refused(second.stage("data", "").await, Code::FailedPrecondition, "n1");

    second.restart_driver("", "--attach-wait 90").await;
    first.power_off();
    second.mount("data", "").await.unwrap();
    assert_eq!(second.sh("cat /srv/data/file"), "one\ntwo");
    assert!(!second.view("data").await.attachment.unwrap().migratable);
}

#[tokio::test]
async fn aborted_file_system_is_mounted_again_for_the_next_user() {
    let (_switch, [machine]) = cluster().await;
    for (kind, abort) in [("ext4", "mount -o remount,abort"), ("xfs", "xfs_io -xc shutdown")] {
        machine.create(new_volume(kind, kind, 1)).await.unwrap();
        machine.mount(kind, kind).await.unwrap();
        machine.sh(&format!("echo one | dd of=/srv/{kind}/file conv=fsync; {abort} /srv/{kind}.staged || :"));
        until("the error is reported", async || machine.statistics(kind).await.unwrap().1.abnormal).await;
        assert_refused(
            machine.publish(kind, kind, "next", false).await,
            Code::FailedPrecondition,
            "stop all its users",
        );
        machine.unpublish(kind, kind).await.unwrap();
        // A restarted kubelet does this before it calls the driver.
        machine.sh(&format!("mkdir -p /srv/{kind}.staged"));
        machine.publish(kind, kind, "next", false).await.unwrap();
        assert_eq!(machine.sh("echo two >>/srv/next/file; cat /srv/next/file"), "one\ntwo");
        machine.unpublish(kind, "next").await.unwrap();
    }
}
