//! A switch with three nodes and the clients at it, made of network namespaces. Cables can be pulled, and words be lost in one direction.
//!
//! The thread that makes it is where the clients are from then on. The namespaces have no names, so they end with those who are in them.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use anyhow::Context;

use super::trio::NODES;
use crate::io::namespace::Namespace;
use crate::io::netlink::{Address, Netlink};
use crate::io::wires::End;

/// Nodes have the addresses 10.77.0.1 to 10.77.0.3.
const NET: [u8; 3] = [10, 77, 0];
/// Where the clients are.
const CLIENTS: u8 = 254;
/// Loopback has this number in each namespace.
const LOOPBACK: u32 = 1;
/// A new namespace may have some interfaces of the kernel's own; ours come after them.
const SWITCH: u32 = 100;
const WIRE: u32 = 101;
const FIRST_PORT: u32 = 102;

/// The cables of the nodes.
pub(super) struct Network {
    clients: Namespace,
    switch: Netlink,
    nodes: Vec<(Namespace, Netlink)>,
}

/// The address of a node, or of the clients.
pub(super) fn address(host: u8) -> Ipv4Addr {
    let [a, b, c] = NET;
    Ipv4Addr::new(a, b, c, host)
}

/// Of a node, by its place.
pub(super) fn address_of(node: usize) -> Ipv4Addr {
    address(u8::try_from(node + 1).unwrap_or(u8::MAX))
}

fn port(node: usize) -> u32 {
    FIRST_PORT + u32::try_from(node).unwrap_or_default()
}

impl Network {
    /// Makes it.
    pub(super) fn new() -> anyhow::Result<Self> {
        let home = Namespace::current()?;
        // Where only some of it can be made, the thread must not stay in a network without any interface.
        let made = Self::made().or_else(|error| home.enter().and(Err(error)));
        made.context("cannot create network namespaces")
    }

    fn made() -> io::Result<Self> {
        let node = |_| -> io::Result<_> { Ok((Namespace::begin()?, Netlink::open()?)) };
        let nodes = (0..NODES.len()).map(node).collect::<io::Result<Vec<_>>>()?;
        let mut network = Self { clients: Namespace::begin()?, switch: Netlink::open()?, nodes };
        network.switch.add_switch(End { index: SWITCH, name: "switch" })?;
        network.switch.put(&on(SWITCH, address(CLIENTS)), true)?;
        network.switch.turn(LOOPBACK, true)?;
        network.switch.turn(SWITCH, true)?;
        for (node, (namespace, there)) in network.nodes.iter_mut().enumerate() {
            let name = format!("port{node}");
            let [near, far] = [End { index: port(node), name: &name }, End { index: WIRE, name: "wire0" }];
            network.switch.add_cable(near, far, namespace)?;
            network.switch.plug(port(node), SWITCH)?;
            network.switch.turn(port(node), true)?;
            there.put(&on(WIRE, address_of(node)), true)?;
            there.turn(LOOPBACK, true)?;
            there.turn(WIRE, true)?;
        }
        Ok(network)
    }

    /// Does something on a node. What is started there stays there.
    pub(super) fn on_node<T>(&self, node: usize, work: impl FnOnce() -> T) -> io::Result<T> {
        if let Some((namespace, _)) = self.nodes.get(node) {
            namespace.enter()?;
        }
        let done = work();
        self.clients.enter()?;
        Ok(done)
    }

    /// Gives a node one more address, for good.
    pub(super) fn give(&mut self, node: usize, more: Ipv4Addr) -> io::Result<()> {
        self.nodes.get_mut(node).map_or(Ok(()), |(_, link)| link.put(&on(WIRE, more), true))
    }

    /// Pulls a node's cable.
    pub(super) fn unplug(&mut self, node: usize) -> io::Result<()> {
        self.switch.turn(port(node), false)
    }

    /// What a node sends to another one is lost from now on.
    pub(super) fn lose(&mut self, from: usize, to: usize) -> io::Result<()> {
        self.nodes.get_mut(from).map_or(Ok(()), |(_, link)| link.misdirect(WIRE, address_of(to)))
    }

    /// Everything passes again.
    pub(super) fn heal(&mut self) -> io::Result<()> {
        for (from, (_, link)) in self.nodes.iter_mut().enumerate() {
            self.switch.turn(port(from), true)?;
            for to in (0..NODES.len()).filter(|to| *to != from) {
                link.redirect(WIRE, address_of(to))?;
            }
        }
        Ok(())
    }
}

fn on(index: u32, address: Ipv4Addr) -> Address {
    Address::lasting(IpAddr::V4(address), 24, index)
}
