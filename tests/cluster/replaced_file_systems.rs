//! Mounted volumes whose data is replaced by data with a smaller file system, or with one of another type.

use crate::harness::wait::{LONG, until};
use crate::volume_file_systems::Machines;

/// Returns a cluster whose volume `data` is mounted on alpha, and has a file that names the file system.
fn mounted_on_alpha(fs: &str, options: &str) -> Machines {
    let cluster = Machines::new();
    let create = "shimai volume create data --size 300M --nodes alpha,bravo --mount /srv/data";
    cluster.sh(2, &format!("{create} --fs {fs} {options}; shimai volume move data alpha"));
    cluster.sh(0, &format!("echo {fs} >/srv/data/file; sync /srv/data/file"));
    cluster
}

/// Replaces the file system on alpha, as an operator does.
fn reformat(cluster: &Machines, fs: &str, options: &str) {
    let overwrite = if fs == "xfs" { "-f -K -s size=4096" } else { "-F -b 4096 -E nodiscard" };
    cluster.sh(
        0,
        &format!(
            "shimai resource disable data-mount --wait
            shimai attach-device data --device /dev/own
            mkfs.{fs} -q {overwrite} /dev/own
            shimai detach-device data
            shimai resource update data-mount fstype={fs} options={options}
            shimai resource enable data-mount --wait
            echo {fs} >/srv/data/file; sync /srv/data/file"
        ),
    );
}

/// A script that succeeds if `directory` has a file system of this type, with the file that names it.
fn has_file_system(directory: &str, fs: &str) -> String {
    format!("findmnt -t {fs} {directory}; grep -x {fs} {directory}/file")
}

fn stop_bravo(cluster: &Machines) {
    cluster.sh(1, "shimai shutdown");
    cluster.wait(0, "! shimai status | grep 'Online: .*bravo'");
}

/// Lets bravo connect to alpha, and then forces its copy. A failing handler must have prevented the resync.
fn force_bravo_after_a_handshake(cluster: &Machines) {
    cluster.start_daemon(1);
    cluster.wait(1, "test -e /run/connected");
    cluster.sh(2, "shimai node standby alpha --force --wait");
    cluster.sh(1, "shimai primary --force --yes data");
}

const NO_RESYNC: &str = "'before-resync-target=touch /run/connected; exit 1'";

#[test]
fn forced_copy_that_has_connected_since_a_missed_grow_grows_its_file_system() {
    let cluster = mounted_on_alpha("xfs", NO_RESYNC);
    stop_bravo(&cluster);
    cluster.sh(2, "shimai volume grow data --size 340M");
    let size = "df -m --output=size /srv/data";
    let grown = cluster.sh(0, size);
    force_bravo_after_a_handshake(&cluster);
    cluster.wait(1, &has_file_system("/srv/data", "xfs"));
    until("the file system has grown", LONG, || match cluster.sh(1, size) {
        found if found == grown => Ok(()),
        found => Err(format!("it has {found:?}, and not {grown:?}")),
    });
}

#[test]
fn forced_copy_that_has_missed_a_reformat_is_mounted_with_its_own_type() {
    let cluster = mounted_on_alpha("ext4", NO_RESYNC);
    stop_bravo(&cluster);
    reformat(&cluster, "xfs", "nouuid");
    force_bravo_after_a_handshake(&cluster);
    cluster.wait(1, &has_file_system("/srv/data", "ext4"));
}

#[test]
fn rollback_clone_and_restore_mount_the_type_that_their_data_has() {
    let cluster = mounted_on_alpha("ext4", "");
    cluster.sh(2, "shimai snapshot create data old");
    reformat(&cluster, "xfs", "noatime,logbufs=4");
    // This backup describes the present mount, and not the file system of the snapshot.
    cluster.sh(0, "mkdir /srv/backups; shimai backup data@old /srv/backups");

    cluster.sh(2, "shimai snapshot rollback data old --yes");
    let primary = cluster.mounted();
    cluster.sh(primary, &has_file_system("/srv/data", "ext4"));
    cluster.sh(primary, "findmnt -O noatime /srv/data");
    cluster.sh(2, "shimai snapshot rollback data before-rollback-1 --yes");
    cluster.sh(cluster.mounted(), &has_file_system("/srv/data", "xfs"));

    cluster.sh(2, "shimai volume clone data@old trial --mount /srv/trial --copies 1 --nodes bravo");
    cluster.sh(1, &has_file_system("/srv/trial", "ext4"));

    cluster.sh(2, "shimai volume move data alpha; shimai resource disable data-mount --wait");
    cluster.sh(0, "shimai restore --yes data /srv/backups; shimai resource enable data-mount --wait");
    cluster.sh(cluster.mounted(), &has_file_system("/srv/data", "ext4"));
}
