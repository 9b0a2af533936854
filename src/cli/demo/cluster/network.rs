//! A virtual network of namespaces: one switch that connects three nodes and the clients. It can unplug a node, or drop
//! packets in one direction.
//!
//! The thread that creates it moves into the clients' namespace. The namespaces are anonymous, so they disappear with
//! their processes.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use anyhow::Context;
use shimai_io::namespace::Namespace;
use shimai_io::netlink::{Address, Netlink};
use shimai_io::veth::NewInterface;

use super::nodes::NODES;

/// Nodes have the addresses 10.77.0.1 to 10.77.0.3.
const NET: [u8; 3] = [10, 77, 0];
/// The last octet of the clients' address.
const CLIENTS: u8 = 254;
/// The index of the loopback interface in every namespace.
const LOOPBACK: u32 = 1;
/// The first of our interface indexes. It is high because the kernel may add its own interfaces to a new namespace.
const SWITCH: u32 = 100;
const VETH: u32 = 101;
const FIRST_PORT: u32 = 102;

/// The network namespaces of the nodes and clients, and the switch between them.
pub(super) struct Network {
    clients: Namespace,
    switch: Netlink,
    nodes: Vec<(Namespace, Netlink)>,
}

/// Returns the address in the demo network whose last octet is `host`.
pub(super) fn address(host: u8) -> Ipv4Addr {
    let [a, b, c] = NET;
    Ipv4Addr::new(a, b, c, host)
}

/// Returns the address of the node with this index.
pub(super) fn address_of(node: usize) -> Ipv4Addr {
    address(u8::try_from(node + 1).unwrap_or(u8::MAX))
}

fn port(node: usize) -> u32 {
    FIRST_PORT + u32::try_from(node).unwrap_or_default()
}

impl Network {
    /// Creates the network, and moves the calling thread into the clients' namespace.
    pub(super) fn new() -> anyhow::Result<Self> {
        let original = Namespace::current()?;
        // After a partial failure, the thread must not stay in a namespace without interfaces.
        let result = Self::create().or_else(|error| original.enter().and(Err(error)));
        result.context("cannot create network namespaces")
    }

    fn create() -> io::Result<Self> {
        let node = |_| -> io::Result<_> { Ok((Namespace::begin()?, Netlink::open()?)) };
        let nodes = (0..NODES.len()).map(node).collect::<io::Result<Vec<_>>>()?;
        let mut network = Self { clients: Namespace::begin()?, switch: Netlink::open()?, nodes };
        network.switch.add_switch(NewInterface { index: SWITCH, name: "switch" })?;
        network.switch.put(&interface_address(SWITCH, address(CLIENTS)), true)?;
        network.switch.turn(LOOPBACK, true)?;
        network.switch.turn(SWITCH, true)?;
        for (node, (namespace, netlink)) in network.nodes.iter_mut().enumerate() {
            let name = format!("port{node}");
            let [near, far] =
                [NewInterface { index: port(node), name: &name }, NewInterface { index: VETH, name: "wire0" }];
            network.switch.add_cable(near, far, namespace)?;
            network.switch.plug(port(node), SWITCH)?;
            network.switch.turn(port(node), true)?;
            netlink.put(&interface_address(VETH, address_of(node)), true)?;
            netlink.turn(LOOPBACK, true)?;
            netlink.turn(VETH, true)?;
        }
        Ok(network)
    }

    /// Runs `work` in a node's namespace. Processes that it starts stay there.
    pub(super) fn on_node<T>(&self, node: usize, work: impl FnOnce() -> T) -> io::Result<T> {
        if let Some((namespace, _)) = self.nodes.get(node) {
            namespace.enter()?;
        }
        let done = work();
        self.clients.enter()?;
        Ok(done)
    }

    /// Adds a permanent address to a node.
    pub(super) fn add_address(&mut self, node: usize, more: Ipv4Addr) -> io::Result<()> {
        self.nodes.get_mut(node).map_or(Ok(()), |(_, link)| link.put(&interface_address(VETH, more), true))
    }

    /// Unplugs a node by taking its switch port down.
    pub(super) fn unplug(&mut self, node: usize) -> io::Result<()> {
        self.switch.turn(port(node), false)
    }

    /// Drops all further packets from node `from` to node `to`.
    pub(super) fn drop_packets(&mut self, from: usize, to: usize) -> io::Result<()> {
        self.nodes.get_mut(from).map_or(Ok(()), |(_, link)| link.misdirect(VETH, address_of(to)))
    }

    /// Restores all links.
    pub(super) fn restore_links(&mut self) -> io::Result<()> {
        for (from, (_, link)) in self.nodes.iter_mut().enumerate() {
            self.switch.turn(port(from), true)?;
            for to in (0..NODES.len()).filter(|to| *to != from) {
                link.redirect(VETH, address_of(to))?;
            }
        }
        Ok(())
    }
}

fn interface_address(index: u32, address: Ipv4Addr) -> Address {
    Address::lasting(IpAddr::V4(address), 24, index)
}
