//! Kills a daemon at every step of create, grow, rollback, replace-disk, rename and delete.
//!
//! Each test first runs its operation undisturbed, which records the crash points that each daemon passes. It then
//! repeats the operation once for each daemon and point. The steps of a file system are in `volume_file_systems`.

use crate::harness::wait::until;
use crate::lab::{WAIT_TIMEOUT, spawn_with_input};
use crate::volume_lab::{NAMES, Rules, VolumeLab, items, under_both_rules};
use std::collections::BTreeSet;
use std::fs;

const MIB: u64 = 1 << 20;
const CREATE: &str = "volume create data --size 2M --nodes alpha,bravo";

/// The node that runs the commands. It has no copy.
const CLIENT: usize = 2;

/// A file in every pool that shimai did not create, with a name like that of a disk.
const FOREIGN_FILE: &str = "data-00000000000000ff.img";

/// An operation under test.
struct Scenario<T> {
    /// The steps that every undisturbed run has.
    steps: &'static [&'static str],
    /// Prepares the cluster, and returns the command and what `is_done` needs to know.
    prepare: fn(&VolumeLab) -> (String, T),
    /// Asserts that the operation is either completed or undone as a whole, and returns whether it is completed.
    is_done: fn(&VolumeLab, &T) -> bool,
}

fn create_is_completed_or_undone_after_a_kill_at_any_step(rules: Rules) {
    kill_at_every_step(
        rules,
        &Scenario {
            steps: &["command", "build-disk", "build", "confirm-stopped"],
            prepare: |lab| {
                if lab.volume("data").is_some() {
                    lab.ok(CLIENT, "volume delete data --yes");
                }
                (CREATE.into(), ())
            },
            is_done: |lab, ()| {
                let exists = lab.volume("data").is_some();
                assert!(!exists || lab.size_and_fill("data") == (2 * MIB, 0));
                exists
            },
        },
    );
}

fn grow_is_completed_or_undone_after_a_kill_at_any_step(rules: Rules) {
    kill_at_every_step(
        rules,
        &Scenario {
            steps: &["command", "extend-disk", "resize"],
            prepare: |lab| {
                let (size, byte) = refill(lab);
                (format!("volume grow data --size {}M", size / MIB + 2), (size, byte))
            },
            is_done: |lab, &(size, byte)| {
                let found = lab.size_and_fill("data");
                assert!([(size, byte), (size + 2 * MIB, byte)].contains(&found), "{found:?}");
                found.0 > size
            },
        },
    );
}

fn rollback_is_completed_or_undone_after_a_kill_at_any_step(rules: Rules) {
    kill_at_every_step(
        rules,
        &Scenario {
            steps: &["command", "build-disk", "build", "confirm-stopped"],
            prepare: |lab| {
                if lab.volume("data").is_none() {
                    lab.ok(CLIENT, CREATE);
                    lab.fill("data", 1);
                    lab.wait_until_idle();
                    lab.ok(CLIENT, "snapshot create data first");
                }
                for name in saved_snapshots(lab) {
                    lab.ok(CLIENT, &format!("snapshot delete data {name}"));
                }
                ("snapshot rollback data first --yes".into(), refill(lab).1)
            },
            is_done: |lab, &byte| {
                let found = lab.size_and_fill("data").1;
                let saved = saved_snapshots(lab);
                assert_eq!((found, saved.len()), if found == 1 { (1, 1) } else { (byte, 0) });
                for (name, byte) in saved.into_iter().map(|name| (name, byte)).chain([("first".into(), 1)]) {
                    let volume = lab.volume("data").unwrap();
                    let snapshot = items(&volume["snapshots"]).find(|snapshot| snapshot["name"] == *name).unwrap();
                    let sides: Vec<usize> =
                        (0..2).filter(|side| items(&snapshot["nodes"]).any(|it| it == NAMES[*side])).collect();
                    assert!(!sides.is_empty(), "{snapshot}");
                    sides.into_iter().for_each(|side| assert_eq!(lab.first_byte(side, &format!("data@{name}")), byte));
                }
                found == 1
            },
        },
    );
}

fn replace_disk_is_completed_or_undone_after_a_kill_at_any_step(rules: Rules) {
    kill_at_every_step(
        rules,
        &Scenario {
            steps: &["command", "build-disk", "build", "confirm-stopped", "remove-disk"],
            prepare: |lab| {
                let byte = refill(lab).1;
                let secondary = 1 - lab.primary("data");
                (format!("volume replace-disk data {}", NAMES[secondary]), (byte, lab.copies("data")))
            },
            is_done: |lab, (byte, copies)| {
                assert_eq!(lab.size_and_fill("data").1, *byte);
                lab.copies("data") != *copies
            },
        },
    );
}

fn delete_is_completed_or_undone_after_a_kill_at_any_step(rules: Rules) {
    kill_at_every_step(
        rules,
        &Scenario {
            steps: &["command", "confirm-stopped", "remove-disk"],
            prepare: |lab| ("volume delete data --yes".into(), refill(lab)),
            is_done: |lab, before| {
                let exists = lab.volume("data").is_some();
                assert!(!exists || lab.size_and_fill("data") == *before);
                !exists
            },
        },
    );
}

fn rename_is_completed_or_undone_after_a_kill_at_any_step(rules: Rules) {
    kill_at_every_step(
        rules,
        &Scenario {
            steps: &["command", "confirm-stopped"],
            prepare: |lab| {
                if lab.volume("store").is_some() {
                    lab.ok(CLIENT, "volume rename store data");
                }
                ("volume rename data store".into(), refill(lab))
            },
            is_done: |lab, before| {
                let is_renamed = lab.volume("store").is_some();
                assert_ne!(lab.volume("data").is_some(), is_renamed);
                assert_eq!(lab.size_and_fill(if is_renamed { "store" } else { "data" }), *before);
                is_renamed
            },
        },
    );
}

/// Creates the volume if it is missing, and fills it with a new byte above 1. Returns its size and that byte.
fn refill(lab: &VolumeLab) -> (u64, u8) {
    if lab.volume("data").is_none() {
        lab.ok(CLIENT, CREATE);
    }
    let (size, byte) = lab.size_and_fill("data");
    lab.fill("data", byte + 2);
    lab.wait_until_idle();
    (size, byte + 2)
}

/// Returns the names of the snapshots that rollbacks have made.
fn saved_snapshots(lab: &VolumeLab) -> Vec<String> {
    let volume = lab.volume("data").unwrap();
    let names = items(&volume["snapshots"]).map(|snapshot| snapshot["name"].as_str().unwrap().to_owned());
    names.filter(|name| name != "first").collect()
}

/// Returns the sides of the Primary, the Secondary and the client. A kill changes which node has which role.
fn sides_by_role(lab: &VolumeLab) -> [usize; 3] {
    let primary = lab.volume("data").map_or(0, |_| lab.primary("data"));
    [primary, 1 - primary, CLIENT]
}

fn kill_at_every_step<T>(rules: Rules, scenario: &Scenario<T>) {
    let mut lab = VolumeLab::with_crash_point(Some("trace")).with_rules(rules);
    for side in 0..3 {
        fs::create_dir_all(lab.pool_directory(side)).unwrap();
        fs::write(lab.pool_directory(side).join(FOREIGN_FILE), "foreign").unwrap();
    }
    let is_certain = |point: &str| scenario.steps.iter().any(|step| point.starts_with(&format!("{step}:")));
    let points = trace(&lab, scenario);
    for step in scenario.steps {
        assert!(points.iter().any(|(_, point)| point.starts_with(&format!("{step}:"))), "no {step} in {points:?}");
    }
    for (role, point) in points {
        let (command, before) = (scenario.prepare)(&lab);
        lab.wait_until_idle();
        let side = sides_by_role(&lab)[role];
        let trigger = lab.node(side).run_dir().join("crash-at");
        fs::write(&trigger, &point).unwrap();
        let mut client = spawn_with_input(lab.node(CLIENT), &rules.arguments(&command), "");
        until(&format!("{} dies at {point}", NAMES[side]), WAIT_TIMEOUT, || match lab.has_died(side) {
            true => Ok(()),
            false if is_certain(&point) || !trigger.exists() || client.try_wait().unwrap().is_none() => {
                Err("it still runs".to_owned())
            }
            false => lab.check_idle().and_then(|()| fs::remove_file(&trigger).map_err(|error| error.to_string())),
        });
        lab.kill(side);
        lab.start(side, Some("trace"));
        let result = client.wait_with_output().unwrap();
        println!("{} at {point}: {result:?}", NAMES[side]);
        lab.wait_for_members();
        lab.wait_until_idle();
        let is_done = (scenario.is_done)(&lab, &before);
        assert!(is_done || !result.status.success(), "the command succeeded, but its operation was undone");
        check_disks(&lab);
    }
}

/// Runs the operation undisturbed, and returns the crash points that the node with each role has passed.
fn trace<T>(lab: &VolumeLab, scenario: &Scenario<T>) -> BTreeSet<(usize, String)> {
    let (command, before) = (scenario.prepare)(lab);
    lab.wait_until_idle();
    let files = sides_by_role(lab).map(|side| lab.node(side).run_dir().join("crash-points"));
    files.iter().for_each(|file| fs::write(file, "").unwrap());
    lab.ok(CLIENT, &command);
    lab.wait_until_idle();
    let texts = files.map(|file| fs::read_to_string(file).unwrap());
    assert!((scenario.is_done)(lab, &before));
    check_disks(lab);
    let points =
        texts.iter().enumerate().flat_map(|(role, text)| text.lines().map(move |point| (role, point.to_owned())));
    // The last point of a step can be passed after the cluster is idle, so it may be missing, or left from `prepare`.
    let recorded = |(role, point): (usize, String)| {
        let last = point.strip_suffix(":after").map(|step| (role, format!("{step}:recorded")));
        [(role, point)].into_iter().chain(last)
    };
    points.filter(|(_, point)| !point.ends_with(":recorded")).flat_map(recorded).collect()
}

/// Asserts that the copies are equal, and that each pool holds exactly the catalog's disks and the foreign file.
fn check_disks(lab: &VolumeLab) {
    lab.wait_for_second_parts(&["data", "store"]);
    let volume = lab.volume("data").or_else(|| lab.volume("store")).unwrap_or_default();
    if let Some(name) = volume["name"].as_str() {
        lab.assert_copies_equal(name);
    }
    for (side, name) in NAMES.into_iter().enumerate() {
        let copies = items(&volume["copies"]).filter(|copy| copy["node"] == name).count();
        let parts = items(&volume["snapshots"]).flat_map(|it| items(&it["nodes"])).filter(|node| *node == name).count();
        let files = lab.pool_files(side);
        assert_eq!(files.len(), copies + parts + 1, "{name} has {files:?} for {volume}");
        assert_eq!(fs::read(lab.pool_directory(side).join(FOREIGN_FILE)).unwrap(), b"foreign");
    }
}

under_both_rules!(
    create_is_completed_or_undone_after_a_kill_at_any_step,
    grow_is_completed_or_undone_after_a_kill_at_any_step,
    rollback_is_completed_or_undone_after_a_kill_at_any_step,
    replace_disk_is_completed_or_undone_after_a_kill_at_any_step,
    rename_is_completed_or_undone_after_a_kill_at_any_step,
    delete_is_completed_or_undone_after_a_kill_at_any_step
);
