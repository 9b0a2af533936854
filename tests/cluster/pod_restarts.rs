//! `shimaid --pod-mode` as the first process of its own PID and mount namespaces. These machines have only FUSE devices;
//! `ecosystem::local_devices` tests those that outlive the daemon.

use crate::volume_file_systems::Machines;

/// Prints the id of the pod's first process on the machine.
const FIRST_PROCESS: &str = "pgrep -P $(pgrep -r R,S,D -x unshare)";

/// A cluster whose node alpha runs in a pod.
fn with_pod(machines: usize) -> Machines {
    let cluster = Machines::with_count(machines);
    cluster.sh(0, "mount --make-shared /srv; shimai shutdown");
    cluster.wait(0, "! pgrep -r R,S,D -x shimaid");
    start_pod(&cluster);
    cluster
}

fn start_pod(cluster: &Machines) {
    spawn_pod(cluster);
    cluster.wait(0, "shimai status | grep 'Online: . alpha'");
}

fn spawn_pod(cluster: &Machines) {
    cluster.sh(
        0,
        "cd -P /run/shimai/..; rm -f /run/exit
        (set +e; unshare --pid --fork --mount-proc --propagation slave shimaid --pod-mode --state-dir $PWD/state
        echo $? >/run/exit) >>shimaid.log 2>&1 &",
    );
}

fn stop_pod(cluster: &Machines) {
    cluster.sh(0, &format!("kill $({FIRST_PROCESS})"));
    wait_for_announced_exit(cluster);
}

fn wait_for_announced_exit(cluster: &Machines) {
    cluster.wait(0, "test -s /run/exit");
    cluster.sh(0, "grep -x 0 /run/exit; test -e /run/shimai/replacement.json; ! shimai ready");
}

/// The ids of alpha's promotions, on which its devices depend.
fn promotions(cluster: &Machines, volumes: &str) -> String {
    cluster.sh(0, &format!("cd /run/shimai/resume; grep -o '\"promotion\":[0-9]*' {volumes}"))
}

#[test]
fn promotions_continue_with_and_without_a_local_copy_while_a_member_is_offline() {
    let mut cluster = with_pod(5);
    cluster.sh(
        0,
        "shimai volume create single --size 4M --multi-copy --copies 1 --nodes alpha
        shimai volume create behind --size 4M --multi-copy --nodes alpha,bravo
        shimai volume create remote --size 4M --multi-copy --nodes bravo,charlie
        shimai volume add-copy remote alpha --diskless",
    );
    cluster.wait(0, "shimai volume move behind alpha; shimai volume move remote alpha");
    cluster.power_off(4);
    cluster.wait(0, "shimai status | grep 'Online: . alpha bravo charlie delta .$'");
    cluster.sh(
        0,
        "shimai detach behind --force; head -c 4M /dev/urandom >/run/written
        nbdcopy /run/written 'nbd+unix:///behind?socket=/run/shimai/behind.nbd'",
    );
    let before = promotions(&cluster, "single behind remote");
    stop_pod(&cluster);
    start_pod(&cluster);
    cluster.sh(0, "shimai wait-resume");
    cluster.wait(0, "shimai ready");
    assert_eq!(promotions(&cluster, "single behind remote"), before);
    cluster.sh(0, "cmp -n 4M /run/written /run/shimai/../state/pools/default/behind*.img");
}

#[test]
fn promotions_continue_although_the_pod_is_stopped_while_the_cluster_has_no_leader() {
    let cluster = with_pod(3);
    cluster.sh(0, "shimai volume create own --size 4M --copies 3; shimai volume create other --size 4M --copies 3");
    cluster.wait(0, "shimai volume move own alpha; shimai volume move other bravo");
    let before = promotions(&cluster, "own");
    let signal_others = |signal| [1, 2].map(|side| cluster.sh(side, &format!("kill -{signal} $(pgrep -x shimaid)")));
    let log = "/run/shimai/../shimaid.log";
    let earlier_lines = cluster.sh(0, &format!("wc -l <{log}"));
    signal_others("STOP");
    // A member loses its leader sooner than it reports a path.
    cluster.wait(0, &format!("tail -n +{} {log} | grep 'path: down (no reply'", earlier_lines.trim()));
    cluster.sh(0, &format!("kill $({FIRST_PROCESS})"));
    cluster.wait(0, &format!("test -s /run/exit || grep 'waiting for quorum, to announce' {log}"));
    signal_others("CONT");
    wait_for_announced_exit(&cluster);
    start_pod(&cluster);
    cluster.sh(0, "shimai wait-resume");
    assert_eq!(promotions(&cluster, "own"), before);
}

#[test]
fn promotions_continue_although_the_next_daemon_lacks_quorum_until_its_self_stop() {
    let cluster = with_pod(3);
    cluster.sh(
        0,
        "shimai volume create pair --size 4M --nodes alpha,bravo; shimai volume create three --size 4M --copies 3",
    );
    cluster.wait(0, "shimai volume move pair alpha; shimai volume move three alpha");
    let before = promotions(&cluster, "pair three");
    let earlier_events = cluster.sh(1, "shimai timeline -1").len();
    stop_pod(&cluster);
    cluster.network.unplug(0);
    spawn_pod(&cluster);
    cluster.wait(0, "grep 'this node has no quorum: demote' /run/shimai/../shimaid.log");
    cluster.network.heal();
    cluster.sh(0, "shimai wait-resume");
    cluster.wait(0, "shimai ready");
    // The daemon reports its self-stop half a lease period after quorum has returned.
    let timeline = cluster.sh(1, "sleep 3; shimai timeline -1");
    assert!(!timeline[earlier_events..].contains("alpha has left"), "{timeline}");
    assert_eq!(promotions(&cluster, "pair three"), before);
}

#[test]
fn only_the_volume_that_a_stopped_pod_has_served_waits_for_it() {
    let cluster = with_pod(3);
    cluster.sh(0, "shimai volume create own --size 4M --copies 3; shimai volume create other --size 4M --copies 3");
    cluster.wait(0, "shimai volume move own alpha");
    cluster.wait(1, "shimai volume attach other");
    let before = promotions(&cluster, "own");
    stop_pod(&cluster);
    cluster.wait(1, "shimai volume detach other");
    cluster.wait(2, "dd if=/dev/urandom of=\"$(shimai volume attach other)\" bs=4k count=1 conv=fsync");
    // This promotion would have ended if the other volume had waited for the loss of alpha.
    start_pod(&cluster);
    cluster.sh(0, "shimai wait-resume");
    assert_eq!(promotions(&cluster, "own"), before);
}

#[test]
fn fuse_device_is_flushed_and_the_next_daemon_ends_its_attachment() {
    let cluster = with_pod(3);
    cluster.sh(
        0,
        "shimai replace-daemon 2>&1 | grep 'restart its pod'
        shimai volume create data --size 16M --multi-copy --nodes alpha,bravo; mkfs.ext4 -q $(shimai volume attach data)
        mkdir /srv/data; mount /dev/shimai/data /srv/data; echo cached >/srv/data/file",
    );
    stop_pod(&cluster);
    start_pod(&cluster);
    cluster.wait(1, "shimai timeline -1 | grep 'attachment of data lost on alpha'");
    cluster.sh(0, "test ! -L /dev/shimai/data; umount /srv/data");
    cluster.wait(0, "shimai volume attach data");
    cluster.sh(0, "mount /dev/shimai/data /srv/data; grep cached /srv/data/file; umount /srv/data");

    // nbdfuse is an orphan, and exits with the attachment.
    let orphan = format!("pgrep -x nbdfuse -P $({FIRST_PROCESS})");
    cluster.sh(0, &format!("{orphan}; shimai volume detach data"));
    cluster.wait(0, &format!("! {orphan}"));
}
