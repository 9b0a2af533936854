//! One or more switches and their nodes, made of network namespaces. Each node can be unplugged, and traffic can be dropped per
//! direction.

use crate::harness::configuration::PORT;
use crate::harness::network::{inside, sweep};
use crate::harness::tools::{output, run, tool};
use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};

/// The prefix of namespace names. The process id follows it.
const PREFIX: &str = "shimai-cluster-";
/// The iptables pattern for all network interfaces of a node.
const INTERFACES: &str = "wire+";

/// A counter that makes namespace names unique within the process.
static NEXT: AtomicU32 = AtomicU32::new(0);

/// The network namespaces of one test. Dropping it deletes them.
pub(crate) struct Network {
    /// The namespace of each node.
    pub(crate) namespaces: Vec<String>,
    /// The namespace of the switch and the clients.
    pub(crate) hub: String,
    /// The number of networks. Every node has one interface in each.
    pub(crate) count: usize,
}

impl Network {
    /// Makes nodes with the addresses 10.77.0.1 and so on, and clients at 10.77.0.254.
    pub(crate) fn new(nodes: usize) -> Self {
        Self::with_networks(nodes, 1)
    }

    /// Like `new`, with a switch for each network. Network 1 is 10.78.0.0/24.
    pub(crate) fn with_networks(nodes: usize, count: usize) -> Self {
        static SWEPT: Once = Once::new();
        SWEPT.call_once(|| sweep(PREFIX));
        let process = std::process::id();
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = |part: &str| format!("{PREFIX}{process}-{number}-{part}");
        let network =
            Self { namespaces: (0..nodes).map(|side| name(&side.to_string())).collect(), hub: name("hub"), count };
        let hub = &network.hub;
        ip(&["netns", "add", hub]);
        ip(&["-n", hub, "link", "set", "lo", "up"]);
        for namespace in &network.namespaces {
            ip(&["netns", "add", namespace]);
            ip(&["-n", namespace, "link", "set", "lo", "up"]);
        }
        (0..count).for_each(|net| network.add_switch(net));
        network
    }

    fn add_switch(&self, net: usize) {
        let hub = &self.hub;
        let switch = switch(net);
        let interface = interface(net);
        ip(&["-n", hub, "link", "add", &switch, "type", "bridge"]);
        ip(&["-n", hub, "addr", "add", &format!("{}/24", address_in(net, 253)), "dev", &switch]);
        ip(&["-n", hub, "link", "set", &switch, "up"]);
        for (side, namespace) in self.namespaces.iter().enumerate() {
            let port = port(net, side);
            ip(&["link", "add", &interface, "netns", namespace, "type", "veth", "peer", "name", &port, "netns", hub]);
            self.heal_path(net, side);
            self.add_address(net, side);
            ip(&["-n", namespace, "link", "set", &interface, "up"]);
        }
    }

    /// Returns the `--address` options with which a node joins a cluster, one for each network.
    pub(crate) fn address_options(&self, side: usize) -> String {
        (0..self.count).map(|net| format!("--address {}", address_in(net, side))).collect::<Vec<_>>().join(" ")
    }

    /// Silently drops all packets of one network to and from a node. The node keeps its carrier.
    pub(crate) fn cut_path(&self, net: usize, side: usize) {
        ip(&["-n", &self.hub, "link", "set", &port(net, side), "nomaster"]);
    }

    /// Takes a node's port on one switch down, so that the node loses that carrier.
    pub(crate) fn unplug_path(&self, net: usize, side: usize) {
        ip(&["-n", &self.hub, "link", "set", &port(net, side), "down"]);
    }

    /// Undoes `cut_path` and `unplug_path`.
    pub(crate) fn heal_path(&self, net: usize, side: usize) {
        ip(&["-n", &self.hub, "link", "set", &port(net, side), "master", &switch(net), "up"]);
    }

    /// Removes a node's address in one network. The node must have it.
    pub(crate) fn remove_address(&self, net: usize, side: usize) {
        self.change_address("del", net, side);
    }

    /// Gives a node its address in one network, unless it has it.
    pub(crate) fn add_address(&self, net: usize, side: usize) {
        self.change_address("replace", net, side);
    }

    fn change_address(&self, verb: &str, net: usize, side: usize) {
        let address = format!("{}/24", address_in(net, side));
        ip(&["-n", &self.namespaces[side], "addr", verb, &address, "dev", &interface(net)]);
    }

    /// Drops all packets from node `from` to node `to`.
    pub(crate) fn drop_packets(&self, from: usize, to: usize) {
        (0..self.count).for_each(|net| self.drop_at(to, &["-s", &address_in(net, from)]));
    }

    /// Drops all packets between two nodes, in both directions.
    pub(crate) fn partition(&self, one: usize, other: usize) {
        self.drop_packets(one, other);
        self.drop_packets(other, one);
    }

    /// Drops only the replication traffic between the two data nodes.
    pub(crate) fn drop_replication(&self) {
        let port = PORT.to_string();
        for side in 0..2 {
            self.drop_at(side, &["-p", "tcp", "--dport", &port]);
            self.drop_at(side, &["-p", "tcp", "--sport", &port]);
        }
    }

    /// Takes a node's switch ports down.
    pub(crate) fn unplug(&self, side: usize) {
        (0..self.count).for_each(|net| self.unplug_path(net, side));
    }

    /// Removes all drop rules and heals all paths. Removed addresses stay removed.
    pub(crate) fn heal(&self) {
        for (side, namespace) in self.namespaces.iter().enumerate() {
            run(inside(namespace, "iptables").args(["-w", "-F", "INPUT"]));
            (0..self.count).for_each(|net| self.heal_path(net, side));
        }
    }

    /// Drops the packets that arrive at a node and match the iptables arguments `which`.
    pub(crate) fn drop_at(&self, side: usize, which: &[&str]) {
        let mut command = inside(&self.namespaces[side], "iptables");
        run(command.args(["-w", "-A", "INPUT", "-i", INTERFACES]).args(which).args(["-j", "DROP"]));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for namespace in self.namespaces.iter().chain([&self.hub]) {
            // Setup may have failed before creating this namespace.
            let _ = output(tool("ip").args(["netns", "del", namespace]));
        }
    }
}

/// Returns the IP address of a node in a network.
pub(crate) fn address_in(net: usize, side: usize) -> String {
    format!("10.{}.0.{}", 77 + net, side + 1)
}

fn interface(net: usize) -> String {
    format!("wire{net}")
}

fn switch(net: usize) -> String {
    if net == 0 { "switch".into() } else { format!("switch{net}") }
}

fn port(net: usize, side: usize) -> String {
    if net == 0 { format!("port{side}") } else { format!("port{side}-{net}") }
}

fn ip(arguments: &[&str]) {
    run(tool("ip").args(arguments));
}
