//! Tests with seeded random faults, one or two at a time.

use crate::crash_rig::env_number;
use crate::harness::load::Rng;
use crate::harness::network::inside;
use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, WAIT_TIMEOUT, spawn_with_input};
use crate::services::LoggedService;
use crate::store_faults::{StateDirectories, damage_store, exhaust_reserve, wait_for_votes};
use crate::tiebreakers::start_with_disk;
use crate::two_node::start_pair;
use std::process::Child;
use std::time::Duration;

/// The longest duration of a fault, in milliseconds.
const FAULT_MS_MAX: u64 = 6000;

const ADDRESS: &str = "10.77.0.100/24";

/// Injects one random fault. A frozen node is added to `frozen`, to be resumed at the end of the round.
fn inject_fault(lab: &mut Lab, rng: &mut Rng, frozen: &mut Vec<usize>) {
    let side = rng.below(3) as usize;
    let other = 1 + rng.below(2) as usize;
    let other = (side + other) % 3;
    match rng.below(8) {
        0 | 1 if lab.is_running(side) => lab.kill(side),
        2 if lab.is_running(side) => {
            lab.set_frozen(side, true);
            frozen.push(side);
        }
        3 => {
            println!("{side} is unplugged");
            lab.network.unplug(side);
        }
        4 => {
            println!("nothing arrives from {side} at {other}");
            lab.network.drop_packets(side, other);
        }
        5 => {
            println!("{side} and {other} are partitioned");
            lab.network.partition(side, other);
        }
        6 if side != ARBITER && lab.is_running(side) => {
            println!("{side} loses its disk");
            lab.nodes[side].shimai(&["detach", "--force", "data"]);
        }
        _ => {
            println!("replication is lost");
            lab.network.drop_replication();
        }
    }
}

/// Sometimes starts an admin command, so that the fault interrupts it. The command may be refused or never get a reply.
fn maybe_start_command(lab: &Lab, rng: &mut Rng) -> Option<Child> {
    let lines =
        ["resource move data alpha --promoted", "resource move data bravo --promoted", "service freeze data-clone"];
    let line = lines.get(rng.below(9) as usize)?;
    println!("operator command: {line}");
    let admin_command = spawn_with_input(&lab.nodes[rng.below(2) as usize], &line.split(' ').collect::<Vec<_>>(), "");
    crate::pause(Duration::from_millis(rng.below(150)));
    Some(admin_command)
}

/// Waits until the service and the virtual IP run only on the Primary, without any `resource cleanup`.
fn wait_for_services(lab: &mut Lab, service: &LoggedService) {
    until("all services run on the Primary", WAIT_TIMEOUT, || {
        lab.restart_stopped();
        let has_address = |side: usize| {
            let listed = inside(&lab.nodes[side].namespace, "ip").args(["-brief", "address"]).output();
            String::from_utf8_lossy(&listed.expect("iproute2 is installed").stdout).contains(ADDRESS)
        };
        let found = [0, 1].map(|side| [lab.is_primary(side), service.is_running(side), has_address(side)]);
        match found.contains(&[true; 3]) && found.contains(&[false; 3]) {
            true => Ok(()),
            false => Err(format!("volume, service, address: {found:?}\n{}", lab.nodes[0].shimai(&["status"]).out)),
        }
    });
}

/// Fills or damages the state directory of one member.
fn inject_store_fault(lab: &mut Lab, directories: &StateDirectories, members: usize, rng: &mut Rng) {
    wait_for_votes(lab, members);
    let side = rng.below(members as u64) as usize;
    match rng.below(3) {
        0 => {
            directories.fill(side);
            exhaust_reserve(lab, (side + 1) % members);
            crate::pause(Duration::from_millis(rng.below(FAULT_MS_MAX)));
            directories.free(side);
        }
        kind => damage_store(lab, side, kind == 1, rng),
    }
}

/// Goes on for `SHIMAI_CLUSTER_ROUNDS` rounds, each with so many faults that overlap. One round in three has a fault of a state
/// directory instead. Of a pair only its two members suffer.
fn run_with_faults(begin: fn(Lab) -> Lab, scenario_number: u64, fault_count: u64) {
    let lab = Lab::unstarted();
    let directories = StateDirectories::mount(&lab);
    let mut lab = begin(lab);
    let members = if lab.is_running(ARBITER) { 3 } else { 2 };
    let seed = env_number("SHIMAI_CLUSTER_SEED", 50) + scenario_number;
    let mut rng = Rng::new(seed);
    let service = LoggedService::create(&lab);
    lab.run(0, &format!("resource create address vip address={ADDRESS} --with data"));
    wait_for_services(&mut lab, &service);
    let writer = lab.writer(seed);
    let observers = lab.observers();
    for round in 0..env_number("SHIMAI_CLUSTER_ROUNDS", 3) {
        println!("round {round}");
        let mut frozen = Vec::new();
        let admin_command = maybe_start_command(&lab, &mut rng);
        let is_of_store = (round + scenario_number) % 3 == 2;
        if is_of_store {
            inject_store_fault(&mut lab, &directories, members, &mut rng);
        }
        for _ in 0..if is_of_store { 0 } else { fault_count } {
            inject_fault(&mut lab, &mut rng, &mut frozen);
            crate::pause(Duration::from_millis(rng.below(FAULT_MS_MAX)));
        }
        // Sometimes restart the arbiter first, to vary the order in which members return.
        if rng.below(2) == 0 && !lab.is_running(ARBITER) && !frozen.contains(&ARBITER) {
            lab.start(ARBITER);
        }
        frozen.into_iter().for_each(|side| lab.set_frozen(side, false));
        if let Some(mut admin_command) = admin_command {
            lab.network.heal();
            lab.restart_stopped();
            admin_command.wait().expect("it is our child");
            until("nothing is frozen", WAIT_TIMEOUT, || {
                lab.restart_stopped();
                // After a node has changed the configuration, it has applied all earlier changes.
                let is_current =
                    lab.nodes[0].shimai(&["node", "attribute", "alpha", &format!("round={round}")]).exit == Some(0);
                let result = lab.nodes[0].shimai(&["service", "unfreeze", "data-clone", "--force"]);
                if is_current && (result.exit == Some(0) || result.err.contains("cannot unfreeze")) {
                    Ok(())
                } else {
                    Err(result.err)
                }
            });
        }
        lab.recover(&writer);
        wait_for_services(&mut lab, &service);
        wait_for_votes(&mut lab, members);
    }
    println!("{} writes were answered", writer.acknowledged());
    lab.finish(writer, observers);
}

/// Defines random tests, each with its own seed. Parallel clusters cover more faults per hour than one.
macro_rules! scenarios {
    ($($name:ident: $lab:expr, $number:literal, $fault_count:literal;)*) => {
        $(#[test]
        fn $name() {
            run_with_faults($lab, $number, $fault_count);
        })*
    };
}

scenarios! {
    invariants_hold_under_random_faults: Lab::started, 0, 1;
    invariants_hold_under_random_faults_in_a_second_cluster: Lab::started, 1, 1;
    invariants_hold_under_random_faults_in_a_third_cluster: Lab::started, 2, 1;
    invariants_hold_under_random_faults_in_a_fourth_cluster: Lab::started, 3, 1;
    invariants_hold_under_random_faults_in_a_fifth_cluster: Lab::started, 4, 1;
    invariants_hold_under_simultaneous_faults: Lab::started, 5, 2;
    invariants_hold_in_a_fenced_pair: start_pair, 6, 1;
    invariants_hold_in_a_pair_with_a_quorum_disk: start_with_disk, 7, 1;
}
