//! `volume attach`, `volume detach` and `volume move`, and mounts and addresses that are added later.

use crate::doc_cluster::{commands, section};
use crate::volume_file_systems::Machines;
use crate::volume_lab::{Rules, under_both_rules};

mod migratable;

const GUIDE: &str = include_str!("../../docs/guide/attachments.md");

const IS_DETACHED: &str = "shimai volume show data >/run/shown; ! grep ^attached /run/shown";

under_both_rules!(
    attached_volume_stays_on_its_node_and_grows_and_is_snapshotted,
    attachment_ends_with_the_lease_and_its_device_never_writes_again,
    mount_and_address_are_added_moved_and_removed_without_losing_data,
);

/// A cluster with the volume `data` on alpha and bravo.
fn with_volume(rules: Rules) -> Machines {
    let cluster = Machines::new();
    cluster
        .sh(2, &format!("shimai {}", rules.arguments("volume create data --size 32M --nodes alpha,bravo").join(" ")));
    cluster
}

fn assert_refused(cluster: &Machines, side: usize, command: &str, expected: &str) {
    let error = cluster.sh(side, &format!("! shimai {command} 2>&1"));
    assert!(error.contains(expected), "{command}: {error}");
}

/// The command that durably writes a block with `text` to a device.
fn write(device: &str, text: &str) -> String {
    format!("echo {text} | dd of={device} bs=4096 conv=sync,fsync,nocreat oflag=direct")
}

fn assert_first_line(cluster: &Machines, side: usize, expected: &str) {
    assert_eq!(cluster.sh(side, "dd if=/dev/shimai/data bs=4096 count=1 iflag=direct | head -1").trim(), expected);
}

fn attached_volume_stays_on_its_node_and_grows_and_is_snapshotted(rules: Rules) {
    let cluster = with_volume(rules);
    cluster.sh(2, "shimai volume move data alpha");
    for line in commands(section(GUIDE, "Attach and detach")) {
        cluster.sh(1, &line);
    }
    assert_eq!(cluster.sh(2, "shimai volume attach data --node bravo --owner db1"), "/dev/shimai/data\n");
    cluster.sh(2, "shimai volume detach data --from alpha --force; shimai volume show data | grep '^attached *bravo'");

    // Only the snapshot writes this to the volume.
    cluster.sh(1, "echo cached >/srv/data/file; shimai snapshot create data first");
    cluster.sh(
        0,
        "nbdcopy 'nbd+unix:///data@first?socket=/run/shimai/data.nbd' /srv/image
        debugfs -R 'cat /file' /srv/image | grep cached; ! dumpe2fs -h /srv/image | grep needs_recovery",
    );
    cluster.sh(1, "fsfreeze -f /srv/data; shimai snapshot create data second; fsfreeze -u /srv/data");
    for command in [
        "volume attach data",
        "volume move data alpha --force",
        "resource move data-clone alpha --promoted",
        "resource ban data-clone bravo",
        "node standby bravo",
        "node evacuate bravo",
        "cluster leave bravo",
        "snapshot rollback data first --yes --force",
        "volume delete data --yes --force",
        "volume set data --mount /srv/other",
    ] {
        assert_refused(&cluster, 0, command, "data is attached on bravo for db1");
    }
    assert_refused(&cluster, 1, "attach-device data", "volume detach data");
    assert_refused(&cluster, 2, "volume detach data", "a mount at /srv/data");
    cluster.sh(2, "shimai constraint location add likes data-clone alpha INFINITY role=Promoted");
    cluster.sh(2, "shimai volume grow data --size 48M");
    cluster.wait(1, "test $(blockdev --getsize64 /dev/shimai/data) = $((48 << 20))");

    cluster.sh(1, "echo last >/srv/data/file; umount /srv/data; shimai volume detach data; test ! -L /dev/shimai/data");
    cluster.wait(0, "shimai role data | grep ^Primary");
    cluster.sh(2, "debugfs -R 'cat /file' $(shimai volume attach data) | grep last; shimai volume detach data");
    cluster.wait(2, "shimai volume show data >/run/shown; ! grep charlie /run/shown");
}

fn attachment_ends_with_the_lease_and_its_device_never_writes_again(rules: Rules) {
    let cluster = with_volume(rules);
    // A process keeps the device open, so that its number is not used again.
    let attach = "ln -sf $(realpath $(shimai volume attach data)) /dev/old; exec 3</dev/old
        setsid sleep 600 >/dev/null 2>&1 & echo $! >/run/user.pid";
    cluster.sh(0, attach);
    cluster.sh(0, &write("/dev/old", "first"));
    cluster.wait(2, "shimai volume show data | grep '^state *ready'");
    cluster.network.unplug(0);
    cluster.wait(2, IS_DETACHED);
    cluster.sh(2, "shimai timeline -1 | grep 'attachment of data lost on alpha'; shimai volume attach data");
    assert_first_line(&cluster, 2, "first");
    cluster.sh(2, &write("/dev/shimai/data", "second"));

    cluster.network.heal();
    cluster.sh(2, "shimai volume detach data");
    cluster.wait(2, "shimai volume move data alpha");
    assert!(cluster.try_sh(0, &write("/dev/old", "stale")).is_err());
    assert_refused(&cluster, 0, "volume attach data", "still in use by sleep");
    cluster.sh(0, "test ! -L /dev/shimai/data; kill $(cat /run/user.pid)");
    cluster.wait(0, attach);
    assert_first_line(&cluster, 0, "second");

    cluster.sh(2, "shimai volume detach data --force");
    assert!(cluster.try_sh(0, &write("/dev/old", "forced")).is_err());
    cluster.sh(1, "shimai volume attach data");
    assert_first_line(&cluster, 1, "second");
}

fn mount_and_address_are_added_moved_and_removed_without_losing_data(rules: Rules) {
    let cluster = with_volume(rules);
    assert_refused(&cluster, 2, "volume set data --mount /srv/data", "add --mkfs");
    cluster.sh(0, &format!("{}; shimai volume detach data", write("$(shimai volume attach data)", "raw")));
    assert_refused(&cluster, 2, "volume set data --mount /srv/data --mkfs", "it has data but no file system");
    cluster.sh(0, "dd if=/dev/zero of=$(shimai volume attach data) bs=4096 count=1; shimai volume detach data");

    cluster.sh(2, "shimai volume set data --mount /srv/data --mkfs --vip 10.77.0.100/24");
    cluster.sh(0, "echo kept >/srv/data/file");
    assert_refused(&cluster, 2, "volume attach data", "data-mount");
    assert_refused(&cluster, 2, "volume move data charlie", "has no copy");
    cluster.sh(1, "shimai volume move data bravo; grep kept /srv/data/file; ip address | grep 10.77.0.100/24");
    cluster.sh(1, "cd /srv/data; shimai volume set data --no-mount 2>&1 | grep 'in use on bravo'");
    cluster.sh(
        1,
        "shimai volume set data --no-mount --no-vip; test ! -e /srv/data/file; ! ip address | grep 10.77.0.100/24",
    );
    cluster.sh(1, "shimai volume set data --mount /srv/again --mkfs; grep kept /srv/again/file");
}

#[test]
fn address_that_another_host_uses_is_refused_and_changes_nothing() {
    let cluster = Machines::new();
    cluster.sh(2, "shimai volume create data --size 32M --nodes alpha,bravo --mount /srv/data");
    let device = cluster.sh(2, "ip -o -4 address show to 10.77.0.0/24 | awk '{ print $2; exit }'");
    let address = format!("10.77.0.100/24 dev {}", device.trim());
    cluster.sh(2, &format!("ip address add {address}"));
    let history = cluster.sh(2, "shimai config history");

    let taken = "already uses 10.77.0.100";
    assert_refused(&cluster, 2, "volume set data --vip 10.77.0.100/24", taken);
    assert_refused(&cluster, 2, "volume create new --size 8M --vip 10.77.0.100/24", taken);
    assert_refused(&cluster, 2, "volume set data --vip 10.77.0.255/24", "the broadcast address");
    assert_eq!(cluster.sh(2, "shimai config history"), history);

    cluster.sh(2, &format!("ip address delete {address}"));
    cluster.sh(2, "shimai volume set data --vip 10.77.0.100/24");
}

#[test]
fn no_device_or_attachment_is_left_after_a_kill_during_attach_or_detach() {
    let cluster = with_volume(Rules::MultiCopy).with_crash_points();
    let attach = "shimai volume attach data --node alpha";
    for (point, command) in [("attach:created", attach), ("detach:removed", "shimai volume detach data")] {
        cluster.kill_at(point, command);
        cluster.wait(2, "shimai volume detach data");
        cluster.wait(0, "test ! -L /dev/shimai/data; ! findmnt -t fuse | grep data.0");
        cluster.wait(2, attach);
        cluster.sh(0, &write("/dev/shimai/data", point));
        assert_first_line(&cluster, 0, point);
    }
}

#[test]
fn attached_fuse_device_continues_through_a_conversion_which_a_suspended_volume_refuses() {
    let cluster = with_volume(Rules::Pair);
    cluster.sh(0, "shimai volume attach data");
    cluster.sh(0, &write("/dev/shimai/data", "before"));
    cluster.sh(0, "shimai suspend-io data");
    assert_refused(&cluster, 2, "volume convert data --multi-copy", "its I/O is suspended");
    cluster.sh(0, "shimai resume-io data; shimai volume convert data --multi-copy");
    assert_first_line(&cluster, 0, "before");
    cluster.sh(0, &write("/dev/shimai/data", "after"));
    assert_first_line(&cluster, 0, "after");
}

#[test]
fn attached_pair_replaces_its_dead_peer_and_then_moves_there() {
    let mut cluster = with_volume(Rules::Pair);
    cluster.sh(0, "shimai volume attach data");
    cluster.power_off(1);
    cluster.sh(0, &write("/dev/shimai/data", "alone"));
    cluster.wait(0, "shimai volume replace-copy data bravo charlie");
    assert_first_line(&cluster, 0, "alone");
    cluster.sh(0, &write("/dev/shimai/data", "mirrored"));
    cluster.sh(0, "shimai volume detach data");
    let charlie = 1;
    cluster.sh(charlie, "shimai volume attach data; shimai verify --wait data");
    assert_first_line(&cluster, charlie, "mirrored");
}
