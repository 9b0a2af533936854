//! Commands on one node, and forced second users, beside a service on a mounted volume.

use crate::doc_cluster::DocCluster;

const PAGE: &str = "
## Service

```sh
shimai volume create data --size 32M --mount /srv/data --fs ext4
shimai volume move data alpha
shimai resource update data-mount op monitor interval=1h
```
";

/// The service notes each start, and whether it had its mount. It keeps the mount busy. `kill -0` would accept a process that was not reaped.
const SERVICE: &str = "shimai resource create server exec \
    start='mountpoint -q /srv/data || touch /run/bare; cd /srv/data; sleep 999 >/dev/null 2>&1 & echo $! >/run/up; echo >>/run/starts' \
    stop='kill $(cat /run/up); rm -f /run/up' monitor='readlink /proc/$(cat /run/up)/exe' op monitor interval=1s --with data-mount --wait";

fn cluster_with_service() -> DocCluster {
    let cluster = DocCluster::build_example(PAGE, "Service");
    cluster.script(SERVICE);
    cluster
}

/// Asserts that a command on alpha fails with this text.
#[track_caller]
fn assert_fails(cluster: &DocCluster, command: &str, expected: &str) {
    let output = cluster.output_of(&format!("shimai {command} || echo has-failed"));
    assert!(output.contains("has-failed") && output.contains(expected), "{command}: {output}");
}

#[test]
fn mounted_volume_gets_no_second_writer_unless_that_is_forced() {
    const WRITE: &str = "--load write --seconds 1 --block-bytes 65536";
    let cluster = cluster_with_service();
    cluster.script("seq 100000 >/srv/data/file && sync -f /srv/data");
    for volume in ["data", "data/0", "'nbd+unix:///data?socket=/run/shimai/data.nbd'"] {
        assert_fails(&cluster, &format!("bench {volume} {WRITE}"), "in use by the cluster resource data-mount");
    }
    assert_fails(&cluster, "attach-device data", "a second device would damage its data");
    cluster.script(&format!(
        "nbdinfo --is read-only 'nbd+unix:///data?socket=/run/shimai/data.nbd'
        shimai bench data --load read --seconds 1
        shimai resource disable data-mount --wait; shimai resource enable data-mount --wait
        seq 100000 | cmp - /srv/data/file
        shimai bench data {WRITE} --force"
    ));
}

#[test]
fn debug_start_neither_runs_a_service_twice_nor_without_its_mount() {
    let cluster = cluster_with_service();
    cluster.script("shimai volume move data bravo");
    cluster.wait_for("shimai status | grep 'server.*Started bravo'");
    assert_fails(&cluster, "resource debug-start server", "server is already active on bravo");
    cluster.script("shimai resource disable server --wait");
    assert_fails(&cluster, "resource debug-start server", "server needs data-mount, which is not running on alpha");
    cluster.script("test ! -e /run/up; test ! -e /run/bare; shimai volume move data alpha");
    cluster.script("shimai resource debug-start server; test -e /run/up; shimai resource debug-stop server");
    cluster.script("shimai resource create broken exec start=false monitor=false --disabled");
    assert_fails(&cluster, "resource debug-start broken", "start of broken returned 1");
}

#[test]
fn failed_service_restarts_only_on_its_mount() {
    let cluster = cluster_with_service();
    assert_fails(&cluster, "resource debug-stop data-mount", "server runs on alpha, and needs data-mount");
    for loss in ["shimai resource debug-stop data-mount --force", "umount -l /srv/data; kill $(cat /run/up)"] {
        cluster.script(&format!("rm /run/starts; {loss}"));
        cluster.wait_for("test -e /run/starts");
        cluster.script(
            "test ! -e /run/bare; mountpoint /srv/data; shimai status | grep 'data-mount.*monitor on alpha has failed'",
        );
        cluster.script("shimai resource cleanup; shimai resource enable server --wait");
    }
}

#[test]
fn forced_second_user_of_a_volume_stops_without_disturbing_the_mount() {
    const MOUNT: &str = "mount volume=data directory=/srv/again fstype=ext4";
    const DISK: &str = "disk volume=data device=/dev/again";
    let cluster = cluster_with_service();
    for (agent, is_there) in [(MOUNT, "mountpoint /srv/again"), (DISK, "test -b /dev/again")] {
        cluster.script(&format!(
            "shimai resource create again {agent} --force --wait; {is_there}
            shimai resource delete again --wait; if {is_there}; then exit 1; fi
            mountpoint /srv/data; readlink /proc/$(cat /run/up)/exe; test $(wc -l </run/starts) = 1"
        ));
    }
    // Of three concurrent stops, the last removes the device, so that the volume can move.
    cluster.script(&format!(
        "shimai resource create again {MOUNT} --force --wait; shimai resource create raw {DISK} --force --wait
        shimai resource disable server --wait; device=$(readlink /dev/again)
        shimai resource disable again raw data-mount --wait
        test $(blockdev --getsize64 $device || echo 0) = 0"
    ));
}
