//! Converts the addresses and socket options of the connections.

use std::net::{IpAddr, SocketAddr, SocketAddrV6};

use shimai_config::{Address, Family, NetOptions, Peer, Resource};
use shimai_engine::PeerAddresses;
use shimai_io::interfaces;
use shimai_io::tcp::StreamOptions;

use super::SettingsError;

/// Returns the addresses and socket options of the connection to each peer.
pub(crate) fn connections(resource: &Resource) -> Result<Vec<PeerAddresses>, SettingsError> {
    let addresses = |peer: &Peer| {
        Ok(PeerAddresses {
            mine: own_address(resource, peer)?,
            peer: peer_address(resource, peer)?,
            stream: stream_options(&peer.net),
            tls_name: peer.net.tls.then(|| peer.name.clone()),
            member_name: (!peer.net.is_tls_set).then(|| peer.name.clone()),
        })
    };
    resource.peers.iter().map(addresses).collect()
}

/// Returns the peer's socket address. A `%INTERFACE` in it names an interface of the peer, so the scope of the local
/// address is used instead.
pub(super) fn peer_address(resource: &Resource, peer: &Peer) -> Result<SocketAddr, SettingsError> {
    let scope = match own_address(resource, peer)? {
        SocketAddr::V6(own) if own.scope_id() != 0 => own.scope_id(),
        _ => return socket_address(resource, &peer.address),
    };
    let host = peer.address.host.split('%').next().unwrap_or_default().to_owned();
    let mut address = socket_address(resource, &Address { host, ..peer.address.clone() })?;
    if let SocketAddr::V6(address) = &mut address {
        address.set_scope_id(scope);
    }
    Ok(address)
}

/// Our end of the connection. A link-local address without `%INTERFACE` means the one interface that has it.
pub(super) fn own_address(resource: &Resource, peer: &Peer) -> Result<SocketAddr, SettingsError> {
    let mut address = socket_address(resource, &peer.my_address)?;
    if let SocketAddr::V6(address) = &mut address
        && address.ip().is_unicast_link_local()
        && address.scope_id() == 0
    {
        address.set_scope_id(interfaces::only_index_with(*address.ip()).unwrap_or(0));
    }
    Ok(address)
}

/// Our end of the connection as the peer knows it.
pub(super) fn advertised_address(resource: &Resource, peer: &Peer) -> Result<SocketAddr, SettingsError> {
    match &peer.advertised_host {
        Some(host) => socket_address(resource, &Address { host: host.clone(), ..peer.my_address.clone() }),
        None => own_address(resource, peer),
    }
}

fn socket_address(resource: &Resource, address: &Address) -> Result<SocketAddr, SettingsError> {
    let resource = || resource.name.clone();
    match address.family {
        Family::Ipv4 | Family::Ipv6 => {}
        family => return Err(SettingsError::Family { resource: resource(), family }),
    }
    let wrong = || SettingsError::Address { resource: resource(), address: address.host.clone() };
    let Some((host, interface)) = address.host.split_once('%') else {
        let ip: IpAddr = address.ip().ok_or_else(wrong)?;
        // IPv6 sockets are IPv6-only here, so a mapped address (::ffff:10.0.0.1) is used as IPv4.
        return Ok(SocketAddr::new(ip.to_canonical(), address.port));
    };
    // A link-local address needs its interface's index as the scope id.
    let ip = host.parse().map_err(|_| wrong())?;
    let index = interfaces::index_of(interface).or_else(|error| interface.parse().map_err(|_| error));
    let scope = index.map_err(|_| SettingsError::Interface {
        resource: resource(),
        address: address.host.clone(),
        interface: interface.to_owned(),
    })?;
    Ok(SocketAddrV6::new(ip, address.port, 0, scope).into())
}

pub(crate) fn stream_options(net: &NetOptions) -> StreamOptions {
    let size = |bytes: u64| usize::try_from(bytes).ok().filter(|&bytes| bytes > 0);
    StreamOptions {
        send_buffer: size(net.sndbuf_size),
        receive_buffer: size(net.rcvbuf_size),
        // DRBD's own pings detect a dead connection.
        ..StreamOptions::default()
    }
}
