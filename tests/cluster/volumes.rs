//! Volumes that `volume create` defines, through failovers, restarts, lost disks and lost nodes.

use crate::harness::cluster::peer;
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::{NAMES, Rules, VolumeLab, under_both_rules};
use shimai::model::state::DiskState;
use std::fs;

const MIB: u64 = 1 << 20;

/// Returns a cluster with the volume `data` on alpha and bravo, whose first MiB is filled with 7.
fn lab_with_volume(rules: Rules) -> VolumeLab {
    let lab = VolumeLab::under(rules);
    lab.ok(2, "volume create data --size 8M --nodes alpha,bravo");
    lab.fill("data", 7);
    lab.wait_until_idle();
    lab
}

fn created_volume_is_served_over_tls_without_a_resync_and_fails_over(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    let output = lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    assert!(output.contains("nbd+unix:///data"), "{output}");
    lab.wait_until_idle();
    let primary = lab.primary("data");
    let status = lab.status(primary, "data").unwrap();
    assert_eq!((peer(&status).path.as_ref().unwrap().has_tls, peer(&status).volumes[0].sent_kib), (true, 0));
    assert_eq!(lab.size_and_fill("data"), (8 * MIB, 0));
    lab.fill("data", 7);
    lab.kill(primary);
    assert_eq!(lab.size_and_fill("data"), (8 * MIB, 7));
    lab.fill("data", 8);
    lab.start(primary, None);
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
    (0..3).for_each(|side| lab.kill(side));
    (0..3).for_each(|side| lab.start(side, None));
    assert_eq!(lab.size_and_fill("data"), (8 * MIB, 8));
}

fn options_and_size_change_while_a_client_stays_connected(rules: Rules) {
    let lab = lab_with_volume(rules);
    let mut client = lab.open(lab.primary("data"), "data");
    lab.ok(2, "volume set data ping-int=7");
    // Only a pair has protocol B.
    if rules == Rules::Pair {
        lab.ok(2, "volume set data protocol=B");
        for side in 0..2 {
            until("the option applies", WAIT_TIMEOUT, || {
                let status = lab.status(side, "data")?;
                if peer(&status).protocol == Some('B') { Ok(()) } else { Err(format!("{status:?}")) }
            });
        }
    }
    lab.ok(2, "volume grow data --size 16M");
    client.write(0, &[7; 4096]).unwrap();
    assert_eq!(lab.size_and_fill("data"), (16 * MIB, 7));
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
    assert_eq!(lab.ok(0, "adjust --dry-run data"), "");
    assert!(lab.refused(lab.primary("data"), "resize data --size 12M").contains("volume grow data"));
}

fn create_warns_if_a_firewall_blocks_the_link(rules: Rules) {
    let lab = VolumeLab::under(rules);
    (0..2).for_each(|side| lab.network.drop_at(side, &["-p", "tcp", "--dport", "17000"]));
    let output = lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    assert!(output.contains("check that TCP port 17000 is open"), "{output}");
    lab.fill("data", 7);
    lab.network.heal();
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
}

fn errors_in_the_configuration_file_do_not_affect_a_volume(rules: Rules) {
    let mut lab = lab_with_volume(rules);
    let secondary = 1 - lab.primary("data");
    lab.kill(secondary);
    fs::write(lab.node(secondary).config(), "resource {").unwrap();
    lab.start(secondary, None);
    lab.wait_until_idle();
    assert_eq!(lab.status(secondary, "data").unwrap().volumes[0].disk, DiskState::UpToDate);
}

fn missing_disk_is_not_recreated_until_it_is_replaced(rules: Rules) {
    let mut lab = lab_with_volume(rules);
    let secondary = 1 - lab.primary("data");
    let old = lab.copies("data").remove(secondary);
    lab.kill(secondary);
    fs::remove_file(&old).unwrap();
    lab.start(secondary, None);
    lab.wait_for_output(2, "resource failcount show data", NAMES[secondary]);
    assert_eq!(lab.pool_files(secondary), Vec::<String>::new());
    lab.ok(2, &format!("volume replace-disk data {}", NAMES[secondary]));
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
    lab.kill(1 - secondary);
    assert_eq!(lab.size_and_fill("data"), (8 * MIB, 7));
}

fn replaced_node_refills_its_copy(rules: Rules) {
    let mut lab = lab_with_volume(rules);
    let lost = lab.primary("data");
    lab.kill(lost);
    lab.fill("data", 8);
    fs::remove_dir_all(lab.node(lost).dir.join("state")).unwrap();
    lab.start(lost, None);
    lab.join(lost, &lab.ok(2, &format!("cluster token {}", NAMES[lost])));
    // The cluster survives the loss of another member only when the new one has its vote.
    (0..3).for_each(|side| lab.wait_for_output(side, "quorum status", "3 of 3"));
    until("the node has a disk", WAIT_TIMEOUT, || lab.pool_files(lost).pop().ok_or("it has none"));
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
    lab.kill(1 - lost);
    assert_eq!(lab.size_and_fill("data"), (8 * MIB, 8));
}

fn disk_of_the_primary_is_replaced_after_the_other_copy_has_taken_over(rules: Rules) {
    let lab = lab_with_volume(rules);
    let primary = lab.primary("data");
    lab.ok(2, &format!("volume replace-disk data {}", NAMES[primary]));
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
    assert_eq!(lab.size_and_fill("data"), (8 * MIB, 7));
}

fn node_that_lost_only_its_log_waits_for_an_unmounted_pool(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    let [pool, away] = ["pool", "away"].map(|name| lab.scratch().join(name));
    lab.ok(2, &format!("pool create files --dir {}", pool.display()));
    lab.ok(2, "volume create data --size 8M --pool files --nodes alpha,bravo");
    lab.wait_until_idle();
    let copies = lab.copies("data");
    let secondary = 1 - lab.primary("data");
    lab.kill(secondary);
    fs::rename(&pool, &away).unwrap();
    fs::remove_file(lab.node(secondary).dir.join("state/cluster/log")).unwrap();
    lab.start(secondary, None);
    lab.wait_for_output(2, "why data", "mount the pool's file system");
    assert!(!pool.exists());
    fs::rename(&away, &pool).unwrap();
    lab.wait_until_idle();
    assert_eq!(lab.copies("data"), copies);
}

fn another_node_takes_over_the_copy_of_a_node_that_has_left(rules: Rules) {
    let mut lab = lab_with_volume(rules);
    lab.kill(1);
    lab.wait_for_members();
    lab.fill("data", 8);
    lab.ok(2, "cluster leave bravo --force");
    match rules {
        Rules::Pair => lab.ok(2, "volume replace-disk data charlie"),
        Rules::MultiCopy => lab.ok(2, "volume replace-copy data bravo charlie"),
    };
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
    assert_eq!(lab.size_and_fill("data"), (8 * MIB, 8));
}

fn node_that_was_down_during_a_delete_removes_its_copy_later(rules: Rules) {
    let mut lab = lab_with_volume(rules);
    lab.kill(1);
    lab.wait_for_members();
    lab.ok(2, "volume delete data --yes");
    lab.ok(2, "volume create data --size 4M");
    assert_eq!(lab.pool_files(1).len(), 1);
    lab.start(1, None);
    lab.wait_until_idle();
    assert_eq!([0, 1, 2].map(|side| lab.pool_files(side).len()), [1, 0, 1]);
    assert_eq!(fs::read_dir(lab.node(1).dir.join("state/volumes")).unwrap().count(), 0);
    assert_eq!(lab.size_and_fill("data"), (4 * MIB, 0));
}

fn volume_can_be_promoted_alone_without_quorum(rules: Rules) {
    let mut lab = lab_with_volume(rules);
    (1..3).for_each(|side| lab.kill(side));
    lab.wait_for_output(0, "cluster promote data --alone bravo charlie", "outside the cluster");
    assert_eq!(lab.size_and_fill("data"), (8 * MIB, 7));
    // No manager runs after this restart, so the certificates come from the state directory.
    lab.kill(0);
    lab.start(0, None);
    lab.ok(0, "cluster promote data --alone bravo charlie");
    assert_eq!(lab.size_and_fill("data"), (8 * MIB, 7));
}

fn node_that_missed_the_end_of_a_rollback_warns_when_it_is_promoted_alone(rules: Rules) {
    let mut lab = VolumeLab::with_crash_point(Some("trace")).with_rules(rules);
    lab.ok(2, "volume create data --size 8M --nodes alpha,bravo");
    lab.ok(2, "snapshot create data empty");
    lab.fill("data", 7);
    fs::write(lab.node(0).run_dir().join("crash-at"), "confirm-stopped:after").unwrap();
    // The rollback is undone here, but alpha cannot tell that from one that has counted its confirmation.
    lab.refused(2, "snapshot rollback data empty --yes");
    (0..3).for_each(|side| lab.kill(side));
    lab.start(0, None);
    let warning = "data from before a `shimai snapshot rollback`";
    lab.wait_for_output(0, "cluster promote data --alone bravo charlie", warning);
    assert!(lab.ok(0, "status").contains(warning));
    assert_eq!(lab.size_and_fill("data"), (8 * MIB, 7));

    lab.ok(0, "cluster resume");
    (1..3).for_each(|side| lab.start(side, None));
    let marker = lab.node(0).dir.join("state/volumes/data.stopped");
    until("alpha learns the outcome", WAIT_TIMEOUT, || if marker.exists() { Err("it has not") } else { Ok(()) });
}

fn disk_that_a_rollback_has_made_a_snapshot_is_not_promoted_alone(rules: Rules) {
    let mut lab = lab_with_volume(rules);
    let definition = lab.node(0).dir.join("state/volumes/data.res");
    let old = fs::read(&definition).unwrap();
    lab.ok(2, "snapshot create data one");
    lab.ok(2, "snapshot rollback data one --yes");
    lab.wait_until_idle();
    (1..3).for_each(|side| lab.kill(side));
    lab.wait_for_output(0, "status", "NO QUORUM");
    // This is the state of a node that has lost its quorum between the commit and the update of the file.
    fs::write(&definition, old).unwrap();
    lab.wait_for_output(0, "cluster promote data --alone bravo charlie", "has old data");
}

under_both_rules!(
    created_volume_is_served_over_tls_without_a_resync_and_fails_over,
    options_and_size_change_while_a_client_stays_connected,
    create_warns_if_a_firewall_blocks_the_link,
    errors_in_the_configuration_file_do_not_affect_a_volume,
    missing_disk_is_not_recreated_until_it_is_replaced,
    replaced_node_refills_its_copy,
    disk_of_the_primary_is_replaced_after_the_other_copy_has_taken_over,
    node_that_lost_only_its_log_waits_for_an_unmounted_pool,
    another_node_takes_over_the_copy_of_a_node_that_has_left,
    node_that_was_down_during_a_delete_removes_its_copy_later,
    volume_can_be_promoted_alone_without_quorum,
    node_that_missed_the_end_of_a_rollback_warns_when_it_is_promoted_alone,
    disk_that_a_rollback_has_made_a_snapshot_is_not_promoted_alone
);
