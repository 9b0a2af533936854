//! `cluster rebuild`, `cluster readdress`, `pool scan` and `volume import`, with stale copies and returning members.

use crate::harness::disks::write_at;
use crate::harness::network::{address, inside};
use crate::harness::tools::run;
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::{Rules, VolumeLab, items, under_both_rules};
use serde_json::Value;

const DESTROY: &str = "cluster destroy --force --confirm lab";

/// A volume on alpha and bravo that bravo serves. It has the byte 2, and its snapshot `first` the byte 1.
fn lab_with_volume(rules: Rules) -> VolumeLab {
    let lab = VolumeLab::under(rules);
    lab.ok(0, "volume create data --size 2M --nodes alpha,bravo");
    lab.ok(0, "volume move data bravo");
    lab.fill("data", 1);
    lab.wait_until_idle();
    lab.ok(0, "snapshot create data first");
    lab.fill("data", 2);
    lab.wait_until_idle();
    lab
}

/// Waits until a scan of the pools of `sides` shows a disk of `node` in that state, and returns its row.
fn scanned(lab: &VolumeLab, sides: &[usize], node: &str, state: &str) -> Value {
    let paths: Vec<String> = sides.iter().map(|side| lab.pool_directory(*side).display().to_string()).collect();
    until(&format!("a disk of {node} is {state}"), WAIT_TIMEOUT, || {
        let rows: Value = serde_json::from_str(&lab.ok(0, &format!("pool scan --json {}", paths.join(" ")))).unwrap();
        items(&rows).find(|row| row["node"] == node && row["state"] == state).cloned().ok_or(rows.to_string())
    })
}

fn assert_has(text: &str, expected: &str) {
    assert!(text.contains(expected), "{expected:?} is not in: {text}");
}

fn assert_fails_over_with(lab: &mut VolumeLab, byte: u8) {
    lab.wait_until_idle();
    lab.kill(lab.primary("data"));
    assert_eq!(lab.size_and_fill("data").1, byte);
}

fn join_again(lab: &VolumeLab, side: usize) {
    lab.ok(side, DESTROY);
    lab.join(side, &lab.ok(0, "cluster token"));
}

fn former_majority_cannot_disturb_a_rebuilt_cluster_and_keeps_its_later_writes(rules: Rules) {
    let mut lab = lab_with_volume(rules);
    assert_has(&lab.refused(0, "cluster rebuild --confirm other"), "not \"other\"");
    assert_has(&lab.refused(0, "cluster rebuild --confirm lab"), "has quorum");
    scanned(&lab, &[0], "alpha", "in-sync");
    lab.network.unplug(0);
    lab.fill("data", 3);
    assert_eq!(scanned(&lab, &[0, 1], "alpha", "behind")["is-newest"], false);
    let later = scanned(&lab, &[0, 1], "bravo", "in-sync");
    assert_has(&lab.ok(0, "cluster rebuild --confirm lab"), "it lacks acknowledged writes if the other members");

    lab.network.heal();
    lab.wait_for_output(1, "cluster status", "is not a member of this cluster");
    lab.kill(0);
    lab.start(0, None);
    lab.wait_for_output(0, "role data", "Primary");
    assert_eq!((lab.first_byte(0, "data"), lab.first_byte(1, "data")), (2, 3));
    lab.fill("data", 4);

    [2, 1].into_iter().for_each(|side| join_again(&lab, side));
    lab.ok(1, &format!("volume import later --nodes bravo --disk {}", later["disk"].as_str().unwrap()));
    assert_eq!((lab.first_byte(1, "later"), lab.first_byte(1, "data@first")), (3, 1));
    lab.ok(0, "volume delete later --yes --force");
    assert_fails_over_with(&mut lab, 4);
}

fn rebuild_serves_a_stale_copy_only_by_force(rules: Rules) {
    let mut lab = lab_with_volume(rules);
    lab.ok(0, "node standby alpha --wait");
    lab.fill("data", 3);
    scanned(&lab, &[0], "alpha", "behind");
    [1, 2].into_iter().for_each(|side| lab.kill(side));
    assert_has(&lab.ok(0, "cluster rebuild --dry-run"), "may lack acknowledged writes");
    assert_has(&lab.ok(0, "cluster rebuild --confirm lab"), "may lack acknowledged writes");
    lab.ok(0, "node unstandby alpha --wait");
    assert_has(&lab.ok(0, "role data"), "Secondary");
    lab.ok(0, "primary --force --yes data");
    assert_eq!(lab.size_and_fill("data").1, 2);
}

fn rebuild_keeps_the_size_and_the_backup_that_its_log_has_missed(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    lab.ok(0, "volume create data --size 2M --nodes bravo,charlie");
    lab.kill(0);
    lab.wait_for_members();
    lab.wait_until_idle();
    lab.ok(1, "volume grow data --size 4M");
    lab.open(lab.primary("data"), "data").write(3 << 20, &[5; 4096]).unwrap();
    let backup = format!("backup --keep 1 data {}", lab.scratch().display());
    lab.ok(lab.primary("data"), &backup);
    [1, 2].into_iter().for_each(|side| lab.kill(side));
    lab.start(0, None);
    lab.ok(0, "cluster rebuild --confirm lab");
    lab.start(1, None);
    join_again(&lab, 1);
    lab.wait_for_output(1, "role data", "Secondary");
    lab.ok(1, "primary --force --yes data");
    assert!(lab.open(lab.primary("data"), "data").read(3 << 20, 4096).unwrap() == vec![5; 4096]);
    assert_has(&lab.ok(1, &backup), "gave up: 000001");
    assert!(lab.scratch().join("data/000001").exists());
}

fn empty_copy_beside_a_disk_that_is_newer_than_the_log_is_not_forced(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    lab.ok(0, "volume create data --size 2M --nodes bravo,charlie");
    lab.wait_until_idle();
    lab.ok(0, "snapshot create data first");
    lab.kill(0);
    lab.wait_for_members();
    lab.wait_until_idle();
    lab.ok(1, "snapshot rollback data first --yes");
    lab.fill("data", 6);
    scanned(&lab, &[1], "bravo", "in-sync");
    [1, 2].into_iter().for_each(|side| lab.kill(side));
    lab.start(0, None);
    lab.ok(0, "cluster rebuild --confirm lab");
    lab.start(1, None);
    join_again(&lab, 1);
    lab.wait_for_output(1, "role data", "Secondary");
    if matches!(rules, Rules::Pair) {
        lab.wait_for_output(1, "why data", "cannot reach charlie: it has no address");
    }

    for side in [0, 1] {
        for line in ["status", "why data"] {
            let text = lab.ok(side, line);
            assert_has(&text, "next: shimai volume import NAME --disk");
            for wrong in ["primary --force", "127.0.", "check the network"] {
                assert!(!text.contains(wrong), "{wrong:?} is in: {text}");
            }
        }
    }
    let refusal = lab.refused(1, "primary --force --yes data");
    let (_, advice) = refusal.split_once("next: shimai ").expect(&refusal);
    let (import, _) = advice.split_once("    (on bravo)").expect(&refusal);
    lab.ok(1, &import.replace("NAME", "later"));
    assert_eq!(lab.size_and_fill("later").1, 6);
    assert_has(&lab.refused(1, "primary --force --yes data"), "next: shimai volume delete data");
    lab.ok(1, "volume delete data --yes");
    assert_eq!(lab.size_and_fill("later").1, 6);
}

fn destroyed_cluster_is_imported_in_place_from_a_stale_copy_by_force(rules: Rules) {
    let mut lab = lab_with_volume(rules);
    lab.ok(0, "node standby alpha --wait");
    lab.fill("data", 3);
    let stale = scanned(&lab, &[0], "alpha", "behind");
    scanned(&lab, &[0], "alpha", "snapshot");
    assert_has(&lab.refused(0, &format!("volume import twin --disk {}", stale["disk"].as_str().unwrap())), "unused");
    [2, 0].into_iter().for_each(|side| drop(lab.ok(side, DESTROY)));
    lab.ok(0, &format!("cluster init lab --address {}", address(0)));
    join_again(&lab, 1);
    lab.join(2, &lab.ok(0, "cluster token"));

    assert_has(&lab.refused(0, "volume import data"), "may lack acknowledged writes");
    write_at(stale["path"].as_str().unwrap().as_ref(), 0, &[0xab]);
    lab.ok(0, "volume import data --force --nodes charlie");
    assert!(lab.open(0, "data").read(0, 4096).is_err(), "the checksums must survive the import");
    lab.open(0, "data").write(0, &[2; 4096]).unwrap();
    assert_eq!(lab.copies("data")[0].to_str(), stale["path"].as_str());
    assert_eq!(lab.first_byte(2, "data@first"), 1);
    assert_fails_over_with(&mut lab, 2);
}

fn renumber(lab: &VolumeLab, side: usize, number: usize) {
    let script = format!("ip address flush dev wire0 && ip address add 10.77.0.{number}/24 dev wire0");
    run(inside(&lab.network.namespaces[side], "sh").args(["-c", &script]));
}

fn members_move_to_new_addresses_alone_and_all_at_once(rules: Rules) {
    let mut lab = lab_with_volume(rules);
    assert_has(&lab.refused(0, "cluster readdress alpha=10.77.0.21"), "cannot listen");
    assert_has(&lab.refused(0, "cluster readdress bravo=10.77.0.3"), "belongs to charlie");
    assert_has(&lab.refused(0, "cluster readdress delta=10.77.0.4"), "there is no node \"delta\"");
    renumber(&lab, 0, 21);
    lab.ok(0, "cluster readdress alpha=10.77.0.21");
    lab.fill("data", 3);
    lab.wait_until_idle();

    (0..3).for_each(|side| lab.kill(side));
    for side in 0..3 {
        renumber(&lab, side, 11 + side);
        lab.start(side, None);
        lab.wait_for_output(side, if side == 0 { "why data" } else { "status" }, "shimai cluster readdress");
        lab.ok(side, "cluster readdress alpha=10.77.0.11 bravo=10.77.0.12 charlie=10.77.0.13");
    }
    lab.wait_for_members();
    assert_fails_over_with(&mut lab, 3);
}

fn member_takes_the_address_of_a_dead_one_that_returns_with_another(rules: Rules) {
    let mut lab = lab_with_volume(rules);
    (0..3).for_each(|side| lab.kill(side));
    renumber(&lab, 2, 13);
    renumber(&lab, 1, 3);
    (0..2).for_each(|side| lab.start(side, None));
    lab.wait_for_output(1, "status", "shimai cluster readdress");
    for side in 0..2 {
        lab.ok(side, "cluster readdress bravo=10.77.0.3");
    }
    lab.wait_for_members();
    assert_eq!(lab.size_and_fill("data").1, 2);
    lab.fill("data", 3);

    lab.start(2, None);
    lab.wait_for_output(2, "status", "shimai cluster readdress");
    lab.ok(2, "cluster readdress bravo=10.77.0.3 charlie=10.77.0.13");
    lab.wait_for_members();
    assert_fails_over_with(&mut lab, 3);
}

under_both_rules!(
    former_majority_cannot_disturb_a_rebuilt_cluster_and_keeps_its_later_writes,
    rebuild_serves_a_stale_copy_only_by_force,
    rebuild_keeps_the_size_and_the_backup_that_its_log_has_missed,
    empty_copy_beside_a_disk_that_is_newer_than_the_log_is_not_forced,
    destroyed_cluster_is_imported_in_place_from_a_stale_copy_by_force,
    members_move_to_new_addresses_alone_and_all_at_once,
    member_takes_the_address_of_a_dead_one_that_returns_with_another,
);

#[test]
fn destroy_ends_the_last_primary_and_the_saved_commands_create_its_volume_again() {
    let lab = lab_with_volume(Rules::Pair);
    lab.ok(0, "schedule create data snapshot --name daily --every 1d --at 02:30 --keep 3");
    let file = lab.scratch().join("saved");
    let save = || {
        lab.ok(0, &format!("config save {}", file.display()));
        std::fs::read_to_string(&file).unwrap()
    };
    let saved = save();
    [2, 0, 1].into_iter().for_each(|side| drop(lab.ok(side, DESTROY)));
    assert!(lab.status(1, "data").is_err());

    lab.ok(0, &format!("cluster init lab --address {}", address(0)));
    (1..3).for_each(|side| lab.join(side, &lab.ok(0, "cluster token")));
    saved.lines().filter_map(|line| line.strip_prefix("# shimai ")).for_each(|line| drop(lab.ok(0, line)));
    lab.ok(0, &format!("config load {} --replace", file.display()));
    assert_has(&lab.ok(0, "schedule list"), "02:30");
    assert_eq!(save(), saved);
}

#[test]
fn volume_takes_over_its_loaded_address_and_its_exports_are_saved() {
    let lab = VolumeLab::new();
    let [credentials, file] = ["vm1", "saved"].map(|name| lab.scratch().join(name).display().to_string());
    lab.ok(0, "volume create data --size 4M");
    lab.ok(0, "resource create other vip address=10.77.0.101/24");
    assert!(lab.refused(0, "volume set data --vip 10.77.0.101/24").contains("belongs to other"));
    lab.ok(0, "resource create data-ip vip address=10.77.0.100/24 --with data");
    lab.ok(0, "volume set data --vip 10.77.0.100/24");
    let settings = lab.ok(0, &format!("volume export data --client vm1 --read-only --credentials {credentials}"));
    assert!(settings.contains("nbds://10.77.0.100:"), "{settings}");

    lab.ok(0, &format!("config save {file}"));
    let saved = std::fs::read_to_string(file).unwrap();
    assert!(saved.contains("# shimai volume export data --client vm1 --port 10808 --read-only\n"), "{saved}");
}
