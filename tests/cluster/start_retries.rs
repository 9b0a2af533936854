//! A volume or mount whose start has failed recovers without `resource cleanup`.

use crate::volume_file_systems::Machines;
use crate::volume_lab::VolumeLab;
use std::fs;

#[test]
fn copy_starts_when_its_pool_appears() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    let primary = lab.primary("data");
    let (pool, away) = (lab.pool_directory(1 - primary), lab.scratch().join("away"));
    lab.kill(1 - primary);
    fs::rename(&pool, &away).unwrap();
    lab.start(1 - primary, None);
    lab.wait_for_output(primary, "resource failcount show data", "INFINITY");
    lab.fill("data", 7);
    fs::rename(away, pool).unwrap();
    lab.wait_for_output(primary, "dstate data", "UpToDate/UpToDate");
    lab.wait_for_output(primary, "status", "Health: OK");
    lab.assert_copies_equal("data");
}

#[test]
fn failed_mount_waits_for_a_manual_repair_and_returns_after_a_rollback() {
    let cluster = Machines::new();
    cluster.sh(2, "shimai volume create data --size 16M --nodes alpha,bravo --mount /srv/data");
    cluster.sh(
        cluster.mounted(),
        "touch /srv/data/file; shimai snapshot create data good; shimai resource disable data-mount --wait
        shimai attach-device data --device /dev/own; wipefs --all /dev/own; shimai detach-device data",
    );
    cluster.try_sh(2, "shimai resource enable data-mount --wait").expect_err("there is no file system");
    let primary = usize::from(cluster.try_sh(0, "shimai role data | grep ^Primary").is_err());
    cluster.sh(primary, "shimai attach-device data --device /dev/own");
    cluster.wait(primary, "shimai status | grep 'data is attached as'");
    cluster.sh(primary, "shimai detach-device data; shimai snapshot rollback data good --yes");
    cluster.sh(cluster.mounted(), "test -e /srv/data/file");
    cluster.wait(2, "shimai status | grep 'Health: OK'");
}
