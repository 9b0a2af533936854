//! The agent `mount` and the local block devices, on real file systems and loop devices.

use crate::doc_cluster::DocCluster;

pub(crate) const PAGE: &str = "
## Node

```
resource data { device /dev/drbd0; disk /dev/vg/data; meta-disk internal;
    on alpha { address 10.0.0.1:7788; } on bravo { address 10.0.0.2:7788; } }
```

```sh
shimai cluster init own --address 10.0.0.1
shimai resource create first exec monitor=true
```
";

pub(crate) const STANDALONE_PRIMARY: &str = "shimai create-md data && shimai up data && shimai primary --force data";

#[test]
fn shut_down_file_system_fails_the_monitor_and_is_mounted_again() {
    let cluster = DocCluster::build(PAGE, "Node", &["alpha"]);
    for kind in ["ext4", "xfs"] {
        cluster.script(&format!(
            "image=/run/shimai/{kind}.img; truncate -s 320M $image; mkfs.{kind} -q $image
            shimai resource create {kind} mount device=$(losetup --find --show $image) directory=/srv/{kind} op monitor interval=1s"
        ));
        cluster.wait_started(kind);
        // This process blocks the unmount, and `stat` cannot find it on a file system that has shut down.
        cluster.script(&format!(
            "cd /srv/{kind}; echo kept >file; sync file .; sleep 999 >&- 2>&- & xfs_io -x -c shutdown ."
        ));
        cluster.wait_for(&format!("shimai timeline -1 | grep '{kind} failed on alpha'"));
        cluster.wait_for(&format!("touch /srv/{kind}/other && grep kept /srv/{kind}/file"));
    }
}

#[test]
fn full_or_frozen_file_system_is_healthy_and_a_blocked_write_probe_times_out() {
    let cluster = DocCluster::build(PAGE, "Node", &["alpha"]);
    cluster.script(
        "image=/run/shimai/image; truncate -s 8M $image; mkfs.ext4 -q $image
        shimai resource create files mount device=$(losetup --find --show $image) directory=/srv/files",
    );
    cluster.wait_started("files");
    cluster.script("cat /dev/zero >/srv/files/full || fsfreeze --freeze /srv/files");
    let frozen = cluster.output_of("shimai resource debug-monitor files");
    cluster.output_of("shimai resource op add files monitor interval=2s depth=20 timeout=2s on-fail=ignore");
    let timed_out = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        cluster.wait_for("shimai status | grep 'at /srv/files has not responded'");
    }));
    // A process that waits for a frozen file system would outlive the machine.
    cluster.script("fsfreeze --unfreeze /srv/files");
    assert!(timed_out.is_ok() && frozen.contains("0 (ok)"), "{frozen}");
}

#[test]
fn stop_spares_a_process_that_has_another_file_system_at_the_same_path() {
    let cluster = DocCluster::build(PAGE, "Node", &["alpha"]);
    cluster.script(
        "mkdir /srv/files
        unshare --mount sh -c 'mount -t tmpfs other /srv/files; cp /bin/sleep /srv/files/stranger; exec /srv/files/stranger 999' >&- 2>&- &
        until pgrep -x stranger; do sleep 0.1; done
        shimai resource create files mount device=own directory=/srv/files fstype=tmpfs",
    );
    cluster.wait_started("files");
    cluster.script(
        "cp /bin/sleep /srv/files/user; /srv/files/user 999 >&- 2>&- & until pgrep -x user; do sleep 0.1; done",
    );
    cluster.script("shimai resource disable files");
    cluster.wait_for("! findmnt /srv/files");
    cluster.script("pgrep -r S -x stranger && ! pgrep -r S -x user");
}

#[test]
fn file_system_that_was_already_on_the_directory_stays_mounted_with_its_users() {
    let cluster = DocCluster::build(PAGE, "Node", &["alpha"]);
    cluster.script(
        "mkdir -p /srv/home /srv/parent/inner && mount -t tmpfs home /srv/home && mount -t tmpfs inner /srv/parent/inner
        cp /bin/sleep /srv/home/user; /srv/home/user 999 >&- 2>&- & until pgrep -x user; do sleep 0.1; done
        shimai resource create files mount device=own directory=/srv/home fstype=tmpfs",
    );
    cluster.wait_for("shimai status | grep 'home is mounted at /srv/home'");
    cluster.script("shimai resource debug-stop files");
    cluster.script("shimai resource create parent mount device=own directory=/srv/parent --disabled");
    cluster.script("shimai resource debug-stop parent");
    cluster.script("findmnt /srv/home && findmnt /srv/parent/inner && pgrep -r S -x user");
}

#[test]
fn bind_or_loop_mount_takes_over_only_a_mount_of_its_own_source() {
    let cluster = DocCluster::build(PAGE, "Node", &["alpha"]);
    cluster.script("mkdir /srv/bind; truncate -s 8M /srv/loop; mkfs.ext4 -q /srv/loop");
    for kind in ["bind", "loop"] {
        cluster.script(&format!(
            "mkdir /srv/{kind}-own /srv/{kind}-other
            mount -o {kind} /srv/{kind} /srv/{kind}-own; mount -t tmpfs home /srv/{kind}-other
            for name in {kind}-own {kind}-other; do
                shimai resource create $name mount device=/srv/{kind} directory=/srv/$name options={kind}
            done"
        ));
        cluster.wait_started(&format!("{kind}-own"));
        cluster.wait_for(&format!("shimai status | grep 'home is mounted at /srv/{kind}-other'"));
        cluster.script(&format!("shimai resource debug-stop {kind}-other; findmnt /srv/{kind}-other"));
    }
}

#[test]
fn mount_on_a_parent_directory_fails_the_monitor() {
    let cluster = DocCluster::build(PAGE, "Node", &["alpha"]);
    cluster.script(
        "shimai resource create files mount device=own directory=/srv/app/files fstype=tmpfs op monitor interval=1h",
    );
    cluster.wait_started("files");
    cluster.script("mount -t tmpfs other /srv/app; mkdir /srv/app/files");
    let output = cluster.output_of("shimai resource debug-monitor files");
    cluster.script("umount /srv/app");
    assert!(output.contains("the mount at /srv/app hides /srv/app/files"), "{output}");
}

#[test]
fn stop_ends_a_server_whose_socket_is_on_the_file_system_and_spares_another() {
    let cluster = DocCluster::build(PAGE, "Node", &["alpha"]);
    cluster.script(
        "image=/run/shimai/image; truncate -s 8M $image; mkfs.ext4 -q $image
        shimai resource create files mount device=$(losetup --find --show $image) directory=/srv/files",
    );
    cluster.wait_started("files");
    cluster.script(
        "for path in /srv/files/socket /srv/socket; do
            python3 -c 'import signal, socket, sys; s = socket.socket(socket.AF_UNIX); s.bind(sys.argv[1]); signal.pause()' $path >&- 2>&- &
            until [ -S $path ]; do sleep 0.1; done
        done",
    );
    cluster.script("shimai resource disable files --wait && ! findmnt /srv/files && grep /srv/socket /proc/net/unix");
}

#[test]
fn other_users_cannot_reach_the_files_of_a_device() {
    let cluster = DocCluster::build(PAGE, "Node", &["alpha"]);
    cluster.script(STANDALONE_PRIMARY);
    // An earlier release has left the directory open to all. With a descriptor of the FUSE file, a user could keep it mounted.
    cluster.script(
        "cd /run/shimai; mkdir -p devices/disks; chmod 755 . devices devices/disks
        enters() { setpriv --reuid 65534 --regid 65534 --clear-groups test -x $1; }
        enters devices/disks; shimai attach-device data; enters devices
        if enters devices/disks; then exit 1; fi
        shimai detach-device data",
    );
}

/// In another mount namespace, sets up a loop device for another file with the path of ours.
const OTHER_CONTAINER: &str = r#"folder=$(realpath /run/shimai)/devices/disks; mkdir -p $folder
    unshare --mount sh -ec "mount -t tmpfs other $folder; truncate -s 1M $folder/data.0
        losetup --find --show $folder/data.0 >/run/other.new; mv /run/other.new /run/other; exec sleep 999" >&- 2>&- &
    until [ -e /run/other ]; do sleep 0.1; done"#;

#[test]
fn loop_device_of_another_container_is_left_alone() {
    let cluster = DocCluster::build(PAGE, "Node", &["alpha"]);
    cluster.script(STANDALONE_PRIMARY);
    cluster.script(OTHER_CONTAINER);
    // Without the record, as after an upgrade, device and inode decide. The record also finds the device of a dead nbdfuse.
    let forget = "rm /run/shimai/devices/disks/data.0.loop; shimai check-device data";
    let kill = "pkill -9 -x nbdfuse; while pgrep -r R,S -x nbdfuse; do sleep 0.1; done";
    for accident in [":", forget, kill] {
        cluster.script(&format!(
            "shimai attach-device data; own=$(readlink /dev/drbd0); [ $own != $(cat /run/other) ]
            number=/sys/block/${{own#/dev/}}/diskseq; before=$(cat $number)
            {accident}
            shimai detach-device data; [ $(cat $number) != $before ]
            [ $(blockdev --getsize64 $(cat /run/other)) = 1048576 ]"
        ));
    }
}

/// The sizes are odd multiples of 4 KiB, so read-ahead crosses the end of the volume.
#[test]
fn loop_device_grows_while_it_is_mounted_and_is_usable_to_its_last_sector() {
    let cluster = DocCluster::build(PAGE, "Node", &["alpha"]);
    cluster.script(STANDALONE_PRIMARY);
    cluster.script("shimai resize data --size 32776s && shimai attach-device data");
    cluster.script("mkfs.ext4 -q /dev/drbd0 && mount /dev/drbd0 /srv && echo kept >/srv/file");
    for sectors in [32776, 65544] {
        let last = sectors - 1;
        let warning = cluster.script(&format!("shimai resize data --assume-peer-has-space --size {sectors}s"));
        assert_eq!(cluster.script("blockdev --getsz /dev/drbd0").trim(), sectors.to_string(), "{warning}");
        // Some kernels refuse writes to a mounted device.
        cluster.script(&format!(
            "umount /srv
            head -c 512 /dev/urandom >/run/sector
            dd if=/run/sector of=/dev/drbd0 seek={last} oflag=direct conv=fsync
            shimai check-device data
            dd if=/dev/drbd0 bs=64k iflag=direct | tail -c 512 | cmp - /run/sector
            dd if=/dev/vg/data skip={last} count=1 | cmp - /run/sector
            mount /dev/drbd0 /srv"
        ));
    }
    let read = "data = h.pread(1024, 65543 * 512); assert data == open('/run/sector', 'rb').read() + bytes(512)";
    let uri = "nbd+unix:///data/growable?socket=/run/shimai/data.nbd";
    cluster.script(&format!(r#"/usr/bin/python3 -m nbd -u '{uri}' -c "{read}""#));
    let refusal =
        cluster.output_of(&format!("/usr/bin/python3 -m nbd -u '{uri}' -c 'h.pwrite(bytes(1024), 65543 * 512)'"));
    assert!(refusal.contains("Invalid argument"), "{refusal}");
    cluster.script("grep kept /srv/file && umount /srv && shimai detach-device data");
}
