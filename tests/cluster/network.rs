//! A switch and its nodes, made of network namespaces. Each node can be unplugged, and traffic can be dropped per
//! direction.

use crate::harness::configuration::PORT;
use crate::harness::network::{address, inside, sweep};
use crate::harness::tools::{output, run, tool};
use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};

/// The prefix of namespace names. The process id follows it.
const PREFIX: &str = "shimai-cluster-";
/// The name of each node's network interface.
const INTERFACE: &str = "wire0";

/// A counter that makes namespace names unique within the process.
static NEXT: AtomicU32 = AtomicU32::new(0);

/// The network namespaces of one test. Dropping it deletes them.
pub(crate) struct Network {
    /// The namespace of each node.
    pub(crate) namespaces: Vec<String>,
    /// The namespace of the switch and the clients.
    pub(crate) hub: String,
}

impl Network {
    /// Makes nodes with the addresses 10.77.0.1 and so on, and clients at 10.77.0.254.
    pub(crate) fn new(nodes: usize) -> Self {
        static SWEPT: Once = Once::new();
        SWEPT.call_once(|| sweep(PREFIX));
        let (process, number) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let name = |part: &str| format!("{PREFIX}{process}-{number}-{part}");
        let network = Self { namespaces: (0..nodes).map(|side| name(&side.to_string())).collect(), hub: name("hub") };
        let hub = &network.hub;
        ip(&["netns", "add", hub]);
        ip(&["-n", hub, "link", "add", "switch", "type", "bridge"]);
        ip(&["-n", hub, "addr", "add", "10.77.0.254/24", "dev", "switch"]);
        for link in ["lo", "switch"] {
            ip(&["-n", hub, "link", "set", link, "up"]);
        }
        for (side, namespace) in network.namespaces.iter().enumerate() {
            let port = port(side);
            ip(&["netns", "add", namespace]);
            ip(&["link", "add", INTERFACE, "netns", namespace, "type", "veth", "peer", "name", &port, "netns", hub]);
            ip(&["-n", hub, "link", "set", &port, "master", "switch", "up"]);
            ip(&["-n", namespace, "addr", "add", &format!("{}/24", address(side)), "dev", INTERFACE]);
            ip(&["-n", namespace, "link", "set", "lo", "up"]);
            ip(&["-n", namespace, "link", "set", INTERFACE, "up"]);
        }
        network
    }

    /// Drops all packets from node `from` to node `to`.
    pub(crate) fn drop_packets(&self, from: usize, to: usize) {
        self.drop_at(to, &["-s", &address(from)]);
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

    /// Takes a node's switch port down.
    pub(crate) fn unplug(&self, side: usize) {
        ip(&["-n", &self.hub, "link", "set", &port(side), "down"]);
    }

    /// Removes all drop rules and brings all ports up.
    pub(crate) fn heal(&self) {
        for (side, namespace) in self.namespaces.iter().enumerate() {
            run(inside(namespace, "iptables").args(["-w", "-F", "INPUT"]));
            ip(&["-n", &self.hub, "link", "set", &port(side), "up"]);
        }
    }

    /// Drops the packets that arrive at a node and match the iptables arguments `which`.
    pub(crate) fn drop_at(&self, side: usize, which: &[&str]) {
        let mut command = inside(&self.namespaces[side], "iptables");
        run(command.args(["-w", "-A", "INPUT", "-i", INTERFACE]).args(which).args(["-j", "DROP"]));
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

fn port(side: usize) -> String {
    format!("port{side}")
}

fn ip(arguments: &[&str]) {
    run(tool("ip").args(arguments));
}
