//! Tests with seeded random faults, one or two at a time.

use crate::harness::load::Dice;
use crate::harness::network::inside;
use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, PATIENCE, telling};
use crate::pairs::begin_pair;
use crate::rack::variable;
use crate::services::Diary;
use crate::store_faults::{StateDirectories, damage_store, exhaust_reserve, wait_for_votes};
use crate::tiebreakers::begin_with_disk;
use std::process::Child;
use std::time::Duration;

/// The longest duration of a fault, in milliseconds.
const TROUBLE_MS: u64 = 6000;

const ADDRESS: &str = "10.77.0.100/24";

/// Injects one random fault. A frozen node is added to `still`, to be resumed at the end of the round.
fn strike(lab: &mut Lab, dice: &mut Dice, still: &mut Vec<usize>) {
    let (side, other) = (dice.below(3) as usize, 1 + dice.below(2) as usize);
    let other = (side + other) % 3;
    match dice.below(8) {
        0 | 1 if lab.is_running(side) => lab.kill(side),
        2 if lab.is_running(side) => {
            lab.stand_still(side, true);
            still.push(side);
        }
        3 => {
            println!("{side} is unplugged");
            lab.network.unplug(side);
        }
        4 => {
            println!("nothing arrives from {side} at {other}");
            lab.network.lose(side, other);
        }
        5 => {
            println!("{side} and {other} are parted");
            lab.network.part(side, other);
        }
        6 if side != ARBITER && lab.is_running(side) => {
            println!("{side} loses its disk");
            lab.nodes[side].shimai(&["detach", "--force", "data"]);
        }
        _ => {
            println!("replication is lost");
            lab.network.lose_replication();
        }
    }
}

/// Sometimes starts an admin command, so that the fault interrupts it. The command may be refused or never get a reply.
fn operate(lab: &Lab, dice: &mut Dice) -> Option<Child> {
    let lines =
        ["resource move data alpha --promoted", "resource move data bravo --promoted", "service freeze data-clone"];
    let line = lines.get(dice.below(9) as usize)?;
    println!("somebody types: {line}");
    let typed = telling(&lab.nodes[dice.below(2) as usize], &line.split(' ').collect::<Vec<_>>(), "");
    crate::pause(Duration::from_millis(dice.below(150)));
    Some(typed)
}

/// Waits until the service and the virtual IP run only on the Primary, without any `resource cleanup`.
fn wait_for_services(lab: &mut Lab, service: &Diary) {
    until("all runs on the node that serves", PATIENCE, || {
        lab.revive();
        let has_address = |side: usize| {
            let listed = inside(&lab.nodes[side].namespace, "ip").args(["-brief", "address"]).output();
            String::from_utf8_lossy(&listed.expect("there is iproute2").stdout).contains(ADDRESS)
        };
        let found = [0, 1].map(|side| [lab.is_primary(side), service.runs(side), has_address(side)]);
        match found.contains(&[true; 3]) && found.contains(&[false; 3]) {
            true => Ok(()),
            false => Err(format!("volume, service, address: {found:?}\n{}", lab.nodes[0].shimai(&["status"]).out)),
        }
    });
}

/// Fills or damages the state directory of one member.
fn strike_store(lab: &mut Lab, directories: &StateDirectories, members: usize, dice: &mut Dice) {
    wait_for_votes(lab, members);
    let side = dice.below(members as u64) as usize;
    match dice.below(3) {
        0 => {
            directories.fill(side);
            exhaust_reserve(lab, (side + 1) % members);
            crate::pause(Duration::from_millis(dice.below(TROUBLE_MS)));
            directories.free(side);
        }
        kind => damage_store(lab, side, kind == 1, dice),
    }
}

/// Goes on for `SHIMAI_CLUSTER_ROUNDS` rounds, each with so many faults that overlap. One round in three has a fault of a state
/// directory instead. Of a pair only its two members suffer.
fn suffer(begin: fn(Lab) -> Lab, story: u64, misfortunes: u64) {
    let lab = Lab::apart();
    let directories = StateDirectories::mount(&lab);
    let mut lab = begin(lab);
    let members = if lab.is_running(ARBITER) { 3 } else { 2 };
    let seed = variable("SHIMAI_CLUSTER_SEED", 50) + story;
    let mut dice = Dice::new(seed);
    let service = Diary::begin(&lab);
    lab.types(0, &format!("resource create address vip address={ADDRESS} --with data"));
    wait_for_services(&mut lab, &service);
    let (writer, witnesses) = (lab.writer(seed), lab.witnesses());
    for round in 0..variable("SHIMAI_CLUSTER_ROUNDS", 3) {
        println!("round {round}");
        let (mut still, typed) = (Vec::new(), operate(&lab, &mut dice));
        let is_of_store = (round + story) % 3 == 2;
        if is_of_store {
            strike_store(&mut lab, &directories, members, &mut dice);
        }
        for _ in 0..if is_of_store { 0 } else { misfortunes } {
            strike(&mut lab, &mut dice, &mut still);
            crate::pause(Duration::from_millis(dice.below(TROUBLE_MS)));
        }
        // Sometimes restart the arbiter first, to vary the order in which members return.
        if dice.below(2) == 0 && !lab.is_running(ARBITER) && !still.contains(&ARBITER) {
            lab.start(ARBITER);
        }
        still.into_iter().for_each(|side| lab.stand_still(side, false));
        if let Some(mut typed) = typed {
            lab.network.heal();
            lab.revive();
            typed.wait().expect("it is our child");
            until("nothing is frozen", PATIENCE, || {
                lab.revive();
                // After a node has changed the configuration, it has applied all earlier changes.
                let is_current =
                    lab.nodes[0].shimai(&["node", "attribute", "alpha", &format!("round={round}")]).exit == Some(0);
                let answer = lab.nodes[0].shimai(&["service", "unfreeze", "data-clone", "--force"]);
                if is_current && (answer.exit == Some(0) || answer.err.contains("cannot unfreeze")) {
                    Ok(())
                } else {
                    Err(answer.err)
                }
            });
        }
        lab.recover(&writer);
        wait_for_services(&mut lab, &service);
        wait_for_votes(&mut lab, members);
    }
    println!("{} writes were answered", writer.acknowledged());
    lab.end(writer, witnesses);
}

/// Defines random tests, each with its own seed. Parallel clusters cover more faults per hour than one.
macro_rules! stories {
    ($($name:ident: $lab:expr, $story:literal, $misfortunes:literal;)*) => {
        $(#[test]
        fn $name() {
            suffer($lab, $story, $misfortunes);
        })*
    };
}

stories! {
    invariants_hold_under_random_faults: Lab::begun, 0, 1;
    invariants_hold_under_random_faults_in_a_second_cluster: Lab::begun, 1, 1;
    invariants_hold_under_random_faults_in_a_third_cluster: Lab::begun, 2, 1;
    invariants_hold_under_random_faults_in_a_fourth_cluster: Lab::begun, 3, 1;
    invariants_hold_under_random_faults_in_a_fifth_cluster: Lab::begun, 4, 1;
    invariants_hold_under_simultaneous_faults: Lab::begun, 5, 2;
    invariants_hold_in_a_fenced_pair: begin_pair, 6, 1;
    invariants_hold_in_a_pair_with_a_quorum_disk: begin_with_disk, 7, 1;
}
