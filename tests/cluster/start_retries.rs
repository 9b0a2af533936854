//! A volume or mount whose start or stop has failed recovers without `resource cleanup`.

use crate::volume_file_systems::Machines;
use crate::volume_lab::VolumeLab;
use std::fs;

#[test]
fn copy_starts_when_its_pool_appears() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    let primary = lab.primary("data");
    let pool = lab.pool_directory(1 - primary);
    let away = lab.scratch().join("away");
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
fn pool_that_is_not_mounted_is_the_cause_of_its_failed_copy_and_needs_no_cleanup() {
    let cluster = Machines::new();
    cluster.sh(
        2,
        "shimai pool create fast --dir /srv/pool
        shimai volume create data --size 8M --nodes alpha,bravo --pool fast
        shimai volume move data alpha
        shimai node standby bravo --wait",
    );
    cluster.sh(1, "mv /srv/pool /srv/away; mkdir /srv/pool; shimai node unstandby bravo");
    for query in ["status", "why data"] {
        cluster.wait(
            2,
            &format!(
                "shimai {query} >/run/said && grep -e '- data: start has failed on bravo' /run/said \
                && head -2 /run/said | grep 'fast: the pool cannot be checked on bravo' && ! grep cleanup /run/said"
            ),
        );
    }
    cluster.sh(1, "rmdir /srv/pool; mv /srv/away /srv/pool");
    cluster.wait(2, "shimai status | grep 'Health: OK'");

    cluster.sh(2, "! shimai pool list | grep 'no volume' && shimai volume delete data --yes --keep-disks");
    for query in ["status", "pool list"] {
        cluster
            .wait(2, &format!("shimai {query} | grep 'bravo keeps disks that belong to no volume: /srv/pool/data-'"));
    }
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
    // Each retry of the mount has a device of its own for a moment.
    cluster.wait(primary, "shimai attach-device data --device /dev/own");
    cluster.wait(primary, "shimai status | grep 'data is attached as'");
    cluster.sh(primary, "shimai detach-device data; shimai snapshot rollback data good --yes");
    cluster.sh(cluster.mounted(), "test -e /srv/data/file");
    cluster.wait(2, "shimai status | grep 'Health: OK'");
}

/// Replaces a program on one machine by a script that runs `fault` first.
fn wrap(cluster: &Machines, side: usize, program: &str, fault: &str) {
    cluster.sh(
        side,
        &format!(
            r#"path=$(command -v {program}); mkdir -p /srv/real; cp $path /srv/real/{program}
            printf '#!/bin/sh\n%s\nexec /srv/real/{program} "$@"\n' '{fault}' >/srv/{program}
            chmod +x /srv/{program}; mount --bind /srv/{program} $path"#
        ),
    );
}

#[test]
fn stop_of_a_mount_is_repeated_after_a_killed_program_and_after_a_lasting_failure() {
    let cluster = Machines::new();
    cluster.sh(2, "shimai volume create data --size 16M --nodes alpha,bravo --mount /srv/data");
    let side = cluster.mounted();
    wrap(&cluster, side, "losetup", "! rm /run/kill || kill -KILL $$; test ! -e /run/fail || exit 1");
    wrap(&cluster, side, "mount", "test ! -e /run/fail || exit 1");
    let has_no_device = "! ls /run/shimai/agents/disks/data.0 || ! findmnt $(realpath /run/shimai/agents/disks/data.0)";

    cluster.sh(side, "touch /run/kill; shimai resource disable data-mount --wait; test ! -e /run/kill");
    cluster.sh(side, has_no_device);
    cluster.sh(side, "shimai resource enable data-mount --wait");
    assert_eq!(cluster.mounted(), side);

    cluster.sh(side, "touch /run/fail; shimai resource disable data-mount");
    cluster.wait(side, "shimai status | grep 'stop has failed'");
    cluster.sh(side, "rm /run/fail");
    cluster.wait(side, has_no_device);
    cluster.wait(side, "shimai resource enable data-mount --wait");
    cluster.mounted();
    cluster.wait(2, "shimai status | grep 'Health: OK'");
}
