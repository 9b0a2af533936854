//! Tests a pair under real Pacemaker, configured with the commands from DRBD guides.

use crate::harness::cluster::is_connected;
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::read_at;
use crate::harness::load::{BLOCK, Ledger, Load};
use crate::harness::pacemaker::Manager;
use crate::harness::wait::until;
use crate::harness::{Cluster, LONG, Node, Options};
use shimai::model::state::Role;

/// The guide's commands, with shimai's provider and type, and an added monitor without which the promoted instance
/// would go unchecked. Devices are off because both nodes share one /dev. The service is a virtual IP that follows the
/// data.
const GUIDE: &str = "
pcs resource create VirtualIP ocf:heartbeat:IPaddr2 ip=10.77.0.100 cidr_netmask=24 op monitor interval=30s
pcs resource create WebData ocf:shimai:volume drbd_resource=data devices=false op monitor interval=30s op monitor interval=5s role=Promoted promotable promoted-max=1 promoted-node-max=1 clone-max=2 clone-node-max=1 notify=true
pcs resource group add WebGroup VirtualIP
pcs constraint colocation add WebGroup with WebData-clone INFINITY with-rsc-role=Promoted
pcs constraint order promote WebData-clone then start WebGroup
";

/// Repeats the agent's monitor on `node` until the cluster has `score`. An empty string means no score.
fn assert_score(node: &Node, manager: &Manager, score: &str) {
    until(&format!("{} has the score {score:?}", node.name), LONG, || {
        manager.output_of(&["crm_resource", "--force-check", "--resource", "WebData"]);
        let query = ["crm_attribute", "--promotion=WebData", "--node", node.name, "--query", "--quiet"];
        let found = manager.output_of(&query);
        if found.trim() == score { Ok(()) } else { Err(found) }
    });
}

/// Waits until the daemons and Pacemaker agree on the promoted node, and returns the pair with that node first.
fn promoted_first(mut pair: [(&mut Node, Manager); 2]) -> [(&mut Node, Manager); 2] {
    let is_swapped = until("one of the nodes is promoted", LONG, || {
        let roles = [0, 1].map(|side: usize| pair[side].0.try_status().ok().filter(is_connected).map(|it| it.role));
        match roles {
            [Some(Role::Primary), Some(Role::Secondary)] => Ok(false),
            [Some(Role::Secondary), Some(Role::Primary)] => Ok(true),
            roles => Err(format!("{roles:?}")),
        }
    });
    if is_swapped {
        pair.swap(0, 1);
    }
    let [(promoted, _), (other, manager)] = &pair;
    manager.wait_for(&[&promotion(promoted), &format!("Unpromoted: [ {} ]", other.name), &service(promoted)]);
    pair
}

fn promotion(node: &Node) -> String {
    format!(" Promoted: [ {} ]", node.name)
}

fn service(node: &Node) -> String {
    format!("Started {}", node.name)
}

fn load(node: &Node, ledger: Ledger) -> Load {
    let load = Load::start(&node.nbd_socket(), RESOURCE, (0..400).collect(), 1, ledger);
    load.wait_for(1000);
    load
}

fn check_disk(node: &Node, ledger: &Ledger) {
    ledger.check(&format!("{}'s disk", node.name), |block| read_at(&node.disks[0], block * BLOCK, BLOCK as usize));
}

#[test]
fn pacemaker_promotes_after_a_crash_and_nothing_acknowledged_is_lost() {
    let mut cluster = Cluster::ready(Options::default());
    for node in cluster.nodes() {
        node.ok(&["down", RESOURCE]);
    }
    let [manager_a, manager_b] = cluster.nodes().map(Manager::start);
    manager_a.wait_for(&["Online: [ alpha bravo ]"]);
    for line in GUIDE.lines().filter(|line| !line.is_empty()) {
        manager_a.run_line(line);
    }
    let Cluster { a, b, network, .. } = &mut cluster;
    let pair = promoted_first([(a, manager_a), (b, manager_b)]);

    let [(first, first_manager), (second, second_manager)] = &pair;
    assert_score(first, first_manager, "10000");
    assert_score(second, second_manager, "10000");
    second.ok(&["detach", RESOURCE]);
    assert_score(second, second_manager, "10");
    second.ok(&["attach", RESOURCE]);
    second.ok(&["wait-sync", RESOURCE]);
    second.ok(&["disconnect", RESOURCE]);
    assert_score(second, second_manager, "1000");
    second.ok(&["outdate", RESOURCE]);
    assert_score(second, second_manager, "");
    second.ok(&["connect", RESOURCE]);
    second.wait("the peer has reconnected", LONG, is_connected);
    second.ok(&["wait-sync", RESOURCE]);
    assert_score(second, second_manager, "10000");

    // The daemon crashes and its service restarts it. Pacemaker must bring the resource up again.
    let [(first, first_manager), second] = pair;
    let load_before = load(first, Ledger::default());
    first.kill9();
    let ledger = load_before.wait_for_failure();
    first.start();
    let [(first, first_manager), (second, second_manager)] = promoted_first([(first, first_manager), second]);
    second.ok(&["wait-sync", RESOURCE]);
    check_disk(first, &ledger);

    // Simulate a power loss of the node.
    let load_before = load(first, ledger);
    network.cut();
    drop(first_manager);
    first.kill9();
    let ledger = load_before.wait_for_failure();
    second_manager.wait_for(&[&promotion(second), &service(second)]);
    assert_eq!(second.status().role, Role::Primary);
    check_disk(second, &ledger);
}
