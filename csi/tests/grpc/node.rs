//! The Node service: file systems, raw devices, growth, and the rule for formatting.

use shimai_api::build;
use shimai_csi::proto::csi::volume_capability::{AccessType, MountVolume};
use shimai_csi::proto::csi::{CreateVolumeRequest, NodeStageVolumeRequest, VolumeCapability};
use tonic::Code;

use crate::calls::{MIB, assert_refused, at_least, capability, new_clone, new_volume};
use crate::machines::{cluster, until};

#[tokio::test]
async fn ext4_is_published_once_for_each_target_with_its_flags() {
    let (_switch, [machine]) = cluster().await;
    machine.create(new_volume("data", "", 1)).await.unwrap();
    assert_refused(machine.publish("data", "", "data", false).await, Code::FailedPrecondition, "stage it first");
    machine.stage("data", "").await.unwrap();
    // The driver recognizes its mount even without the record.
    machine.sh("rm -r ~/run/csi; mkdir '/srv/two words'; ln -s 'two words' /srv/link");
    for _ in 0..2 {
        machine.mount("data", "ext4").await.unwrap();
        machine.publish("data", "", "link/reader", true).await.unwrap();
    }
    assert_eq!(
        machine.sh("findmnt -no OPTIONS -S /dev/shimai/data | cut -d, -f1,2"),
        "rw,nosuid\nrw,nosuid\nro,nosuid"
    );
    assert_eq!(machine.sh("echo one >/srv/data/file; cat /srv/link/reader/file"), "one");
    assert_refused(machine.publish("data", "", "link/reader", false).await, Code::AlreadyExists, "other settings");
    for kind in ["xfs", "block"] {
        assert_refused(machine.stage("data", kind).await, Code::AlreadyExists, "unstage it first");
    }
    assert_refused(machine.unstage("data").await, Code::FailedPrecondition, "still published");
    assert_refused(machine.delete("data").await, Code::FailedPrecondition, "attached");
    machine.unpublish("other", "data").await.unwrap();

    let (before, condition) = machine.statistics("data").await.unwrap();
    assert!(!condition.abnormal && before.available > 0, "{before:?} {condition:?}");
    machine.sh("fallocate -l 1M /srv/data/large");
    assert_eq!(machine.statistics("data").await.unwrap().0.used, before.used + MIB);

    machine.expand("data", 64 * MIB).await.unwrap();
    let grown = machine.expand_on_node("data").await;
    if machine.succeeds("setpriv --dump | grep -q sys_resource") {
        assert_eq!(grown.unwrap(), 64 * MIB);
        assert!(machine.statistics("data").await.unwrap().0.total > 48 * MIB);
    } else {
        assert_refused(grown, Code::FailedPrecondition, "CAP_SYS_RESOURCE");
    }

    for _ in 0..2 {
        machine.unpublish("data", "link/reader").await.unwrap();
        machine.unmount("data").await.unwrap();
    }
    machine.sh("test ! -e /srv/data; test ! -e /srv/link/reader");
    machine.assert_released().await;
}

#[tokio::test]
async fn xfs_grows_in_use_and_its_larger_clone_mounts_beside_it() {
    let (_switch, [machine]) = cluster().await;
    assert_eq!(machine.create(new_volume("data", "xfs", 1)).await.unwrap().capacity_bytes, 300 * MIB);
    machine.mount("data", "xfs").await.unwrap();
    machine.sh("echo one >/srv/data/file");
    let before = machine.statistics("data").await.unwrap().0.total;
    let request = CreateVolumeRequest { capacity_range: at_least(340 * MIB), ..new_clone("twin", "", "data") };
    let clone = machine.create(request.clone()).await.unwrap();
    assert_eq!(machine.create(request).await.unwrap(), clone);
    machine.mount("twin", "").await.unwrap();
    assert_eq!(machine.sh("echo two >/srv/data/file; cat /srv/twin/file"), "one");

    machine.expand("data", 340 * MIB).await.unwrap();
    for volume in ["twin", "data"] {
        if volume == "data" {
            assert_eq!(machine.expand_on_node(volume).await.unwrap(), 340 * MIB);
        }
        assert_eq!(machine.statistics(volume).await.unwrap().0.total, before + 40 * MIB);
        assert_eq!(machine.expand_on_node(volume).await.unwrap(), 340 * MIB);
        machine.unmount(volume).await.unwrap();
        machine.delete(volume).await.unwrap();
    }
    machine.until_empty().await;
}

#[tokio::test]
async fn raw_device_grows_and_keeps_its_number_after_a_failure() {
    let (_switch, [machine]) = cluster().await;
    machine.create(new_volume("data", "block", 1)).await.unwrap();
    for _ in 0..2 {
        machine.mount("data", "block").await.unwrap();
    }
    assert_refused(machine.publish("data", "block", "reader", true).await, Code::FailedPrecondition, "read-only");
    machine.expand("data", 2 * MIB).await.unwrap();
    until("the device has grown", async || machine.statistics("data").await.unwrap().0.total == 2 * MIB).await;
    machine.sh("test -b /srv/data; echo one | dd of=/srv/data bs=1M seek=1 conv=fsync");

    machine.restart_driver("", "").await;
    let is_open = "ls -l /proc/$(<~/driver.pid)/fd | grep -q /srv/data";
    until("the new driver has opened the device", async || machine.succeeds(is_open)).await;
    machine.sh("shimai volume detach data --force");
    machine.create(new_volume("next", "block", 1)).await.unwrap();
    machine.mount("next", "block").await.unwrap();
    assert!(!machine.succeeds("dd if=/srv/data of=/dev/null bs=4k count=1 iflag=direct"));

    machine.unmount("data").await.unwrap();
    machine.mount("data", "block").await.unwrap();
    assert_eq!(machine.sh("dd if=/srv/data bs=1 skip=1M count=3"), "one");
    for volume in ["data", "next"] {
        machine.unmount(volume).await.unwrap();
    }
    machine.assert_released().await;
}

#[tokio::test]
async fn volume_that_may_have_data_is_never_formatted() {
    let (_switch, [machine]) = cluster().await;
    for volume in ["damaged", "raw", "filled", "exported"] {
        machine.create(new_volume(volume, "ext4", 1)).await.unwrap();
    }
    machine.mount("damaged", "ext4").await.unwrap();
    machine.sh("echo precious >/srv/damaged/file");
    machine.unmount("damaged").await.unwrap();
    assert_refused(machine.stage("damaged", "xfs").await, Code::FailedPrecondition, "contains ext4, not xfs");
    machine.mount("raw", "block").await.unwrap();
    machine.unmount("raw").await.unwrap();
    machine.sh("shimai volume create manual --size 16M --copies 1; shimai volume attach damaged
         dd if=/dev/shimai/damaged of=/srv/image bs=64k conv=sparse,fsync; wipefs -a /dev/shimai/damaged
         shimai volume detach damaged");
    machine.sh("echo precious | dd of=$(shimai volume attach filled) conv=fsync; shimai volume detach filled
         cd /srv; shimai volume export exported --client vm; shimai volume unexport exported --client vm");
    for volume in ["damaged", "raw", "manual", "filled", "exported"] {
        assert_refused(machine.stage(volume, "ext4").await, Code::FailedPrecondition, "may have data");
    }
    machine.assert_released().await;

    // An operator restores the image into a new volume of the same name.
    machine.delete("damaged").await.unwrap();
    machine.create(new_volume("damaged", "ext4", 1)).await.unwrap();
    machine.sh("shimai volume attach damaged; dd if=/srv/image of=/dev/shimai/damaged bs=64k conv=sparse,fsync");
    machine.sh("shimai volume detach damaged");
    machine.mount("damaged", "ext4").await.unwrap();
    assert_eq!(machine.sh("cat /srv/damaged/file"), "precious");
}

#[tokio::test]
async fn zfs_labels_in_a_file_do_not_prevent_the_mount_of_the_drivers_file_system() {
    let (_switch, [machine]) = cluster().await;
    machine.create(new_volume("data", "xfs", 1)).await.unwrap();
    machine.mount("data", "xfs").await.unwrap();
    // The first file of an XFS lies where blkid looks for ZFS uberblocks.
    machine.sh(r"printf '\x0c\xb1\xba\0\0\0\0\0%1016s' $(seq 512) >/srv/data/disk.img");
    machine.unmount("data").await.unwrap();
    machine.mount("data", "xfs").await.unwrap();
    assert_eq!(machine.sh("stat -c %s /srv/data/disk.img"), "524288");

    machine.unmount("data").await.unwrap();
    machine.sh("xfs_db -x -c 'label other' $(shimai volume attach data); shimai volume detach data");
    assert_refused(machine.stage("data", "xfs").await, Code::Internal, "ambivalent");
    machine.assert_released().await;
}

#[tokio::test]
async fn wrong_mount_option_is_refused_with_the_place_to_correct_it() {
    let (_switch, [machine]) = cluster().await;
    machine.create(new_volume("data", "", 1)).await.unwrap();
    let mount = MountVolume { fs_type: String::new(), mount_flags: vec!["nouuid".into()] };
    let request = build!(NodeStageVolumeRequest {
        volume_id: "data".into(),
        staging_target_path: "/srv/data.staged".into(),
        volume_capability: Some(VolumeCapability { access_type: Some(AccessType::Mount(mount)), ..capability("") }),
    });
    assert_refused(machine.node().node_stage_volume(request).await, Code::Internal, "mountOptions");
    machine.mount("data", "").await.unwrap();
}

#[tokio::test]
async fn damaged_xfs_is_refused_with_the_command_for_its_repair() {
    let (_switch, [machine]) = cluster().await;
    machine.create(new_volume("data", "xfs", 1)).await.unwrap();
    machine.mount("data", "xfs").await.unwrap();
    machine.unmount("data").await.unwrap();
    machine.sh("xfs_db -x -c 'sb 0' -c 'addr rootino' -c 'write -d core.magic 0' $(shimai volume attach data)");
    machine.sh("shimai volume detach data");
    assert_refused(machine.stage("data", "xfs").await, Code::Internal, "shimai volume attach data");
    machine.assert_released().await;
}

#[tokio::test]
async fn ext4_error_is_reported_and_cleared_by_the_next_staging() {
    let (_switch, [machine]) = cluster().await;
    machine.create(new_volume("data", "", 1)).await.unwrap();
    machine.mount("data", "").await.unwrap();
    machine.sh("echo one | dd of=/srv/data/file conv=fsync; mount -o remount,abort /srv/data.staged || :");
    until("the error is reported", async || machine.statistics("data").await.unwrap().1.abnormal).await;
    machine.unmount("data").await.unwrap();
    machine.mount("data", "").await.unwrap();
    assert!(!machine.statistics("data").await.unwrap().1.abnormal);
    assert_eq!(machine.sh("echo two >>/srv/data/file; cat /srv/data/file"), "one\ntwo");
}

#[tokio::test]
async fn volume_is_unstaged_although_a_container_has_a_private_copy_of_its_mounts() {
    let (_switch, [machine]) = cluster().await;
    machine.create(new_volume("data", "", 1)).await.unwrap();
    machine.mount("data", "").await.unwrap();
    machine.sh("echo unsynced >/srv/data/file; unshare --mount setsid --fork sleep infinity >/dev/null 2>&1");
    machine.unmount("data").await.unwrap();
    assert!(machine.view("data").await.attachment.is_none());
    machine.sh("test -d /srv/data.staged");
    machine.mount("data", "").await.unwrap();
    assert_eq!(machine.sh("cat /srv/data/file"), "unsynced");
}

#[tokio::test]
async fn file_system_that_an_open_file_keeps_is_staged_again_unless_it_has_aborted() {
    let (_switch, [machine]) = cluster().await;
    for (kind, abort) in [("ext4", "mount -o remount,abort"), ("xfs", "xfs_io -xc shutdown")] {
        machine.create(new_volume(kind, kind, 1)).await.unwrap();
        machine.mount(kind, kind).await.unwrap();
        machine.sh(&format!("echo one | dd of=/srv/{kind}/file conv=fsync"));
        let agent = format!("echo $$ >~/agent.pid; exec sleep infinity </srv/{kind}/file");
        machine.sh(&format!("unshare --mount setsid --fork sh -c '{agent}' >/dev/null 2>&1"));
        until("the file is open", async || machine.succeeds("grep -qx sleep /proc/$(cat ~/agent.pid)/comm")).await;
        machine.unmount(kind).await.unwrap_err();
        machine.mount(kind, kind).await.unwrap();
        assert_eq!(
            machine.sh(&format!("echo two >>/srv/{kind}/file; sync /srv/{kind}/file; cat /srv/{kind}/file")),
            "one\ntwo"
        );

        machine.sh(&format!("{abort} /srv/{kind}.staged || :"));
        machine.unmount(kind).await.unwrap_err();
        assert_refused(machine.stage(kind, kind).await, Code::Aborted, "still in use");
        machine.sh("kill $(cat ~/agent.pid); rm ~/agent.pid");
        until("the volume is published again", async || machine.mount(kind, kind).await.is_ok()).await;
        assert_eq!(machine.sh(&format!("echo three >/srv/{kind}/other; cat /srv/{kind}/file")), "one\ntwo");
        machine.unmount(kind).await.unwrap();
    }
    machine.assert_released().await;
}

#[tokio::test]
async fn file_system_that_its_user_left_frozen_is_unstaged() {
    let (_switch, [machine]) = cluster().await;
    machine.create(new_volume("data", "", 1)).await.unwrap();
    machine.mount("data", "").await.unwrap();
    machine.sh("fsfreeze --freeze /srv/data");
    machine.unmount("data").await.unwrap();
    machine.assert_released().await;
}
