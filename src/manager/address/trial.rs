//! Finds out whether a new virtual IP could be added on this node, without adding it.
//!
//! The leader takes a failed start for a fault of the node, and moves the volume with all its services. A command
//! therefore asks first. The probes are those of a start, because the same state machine sends them.

use std::io;
use std::net::IpAddr;

use tokio::sync::mpsc;

use super::LinkFault;
use super::neighbours::NeighbourSocket;
use super::table::AddressTable;
use shimai_cluster::address::holder::{Action, AddressHolder, Event};
use shimai_cluster::address::interface::Interface;
use shimai_cluster::address::parameters::VipParameters;
use shimai_cluster::address::{Lease, LinkState, MacAddress};
use shimai_io::clock;

/// Why a new virtual IP would not start on this node.
#[derive(Debug, thiserror::Error)]
pub enum TrialError {
    #[error(transparent)]
    Link(#[from] LinkFault),
    #[error("another host, with the MAC address {by}, already uses {address}; choose a free address")]
    Taken { address: IpAddr, by: MacAddress },
    #[error("cannot probe the network: {0}")]
    Probe(#[from] io::Error),
}

/// Fails if one of the addresses is invalid on its network, or another program or host has it. It takes 0.3 s for each.
///
/// An interface without a link is not probed. The start waits for that link, or moves to a node that has one.
pub async fn try_addresses(parameters: &VipParameters) -> Result<(), TrialError> {
    let snapshot = AddressTable::open()?.read()?;
    for (address, _) in &parameters.addresses {
        if let Some(interface) = snapshot.foreign_interface(*address) {
            return Err(LinkFault::Foreign { address: *address, interface }.into());
        }
    }
    let places = parameters.places(&snapshot.interfaces).map_err(LinkFault::from)?;
    for place in places.iter().filter(|place| place.checks_duplicates) {
        let interface = snapshot.interfaces.iter().find(|it| it.index == place.index && it.link == LinkState::Up);
        if let Some(interface) = interface
            && let Some(by) = find_user(place.address, interface).await?
        {
            return Err(TrialError::Taken { address: place.address, by });
        }
    }
    Ok(())
}

/// Runs the state machine until it would add the address. Returns the host that has replied to a probe.
async fn find_user(address: IpAddr, interface: &Interface) -> io::Result<Option<MacAddress>> {
    let Some(own_mac) = interface.hardware else { return Ok(None) };
    let (sender, mut claims) = mpsc::channel(1);
    let socket = NeighbourSocket::open(address, interface.index, own_mac, sender)?;
    let mut actions = Vec::new();
    let mut holder =
        AddressHolder::start(clock::now(), address, Lease::Permanent, LinkState::Up, (true, false), &mut actions);
    while let Some(deadline) = holder.next_deadline() {
        if std::mem::take(&mut actions).contains(&Action::Ask) {
            socket.probe()?;
        }
        match tokio::time::timeout(deadline.since(clock::now()), claims.recv()).await {
            Ok(Some((_, claim))) if claim.is_holder => return Ok(Some(claim.by)),
            // The other nodes probe for the same command.
            Ok(Some(_)) => {}
            Ok(None) => return Err(io::ErrorKind::BrokenPipe.into()),
            Err(_) => {}
        }
        holder.handle(clock::now(), Event::Timer, &mut actions);
    }
    Ok(None)
}
