//! Gives a client that runs on a member the same IP address, whichever node has the virtual IP.
//!
//! A writer is recognized by its IP address. When a program connects to a virtual IP of its own host, Linux can use that address as the
//! source too. The program would then count as another writer after a move, and the programs of two members would count as one.

use std::net::IpAddr;

use shimai_io::interfaces;

use crate::storage::node::Node;

/// The address by which the cluster knows a client that has connected from `client` to `server`.
pub(super) fn of(node: &Node, client: IpAddr, server: IpAddr) -> IpAddr {
    let Some(manager) = node.try_manager().filter(|_| client == server) else { return client };
    let state = manager.consensus().latest();
    let virtual_ips: Vec<IpAddr> = state.catalog.volumes.values().filter_map(|it| it.virtual_ip()).collect();
    permanent_address(client, &interfaces::addresses().unwrap_or_default(), &virtual_ips)
}

/// Replaces a virtual IP by the closest of the host's `own` addresses, from which it connects while another node has the virtual IP.
fn permanent_address(client: IpAddr, own: &[IpAddr], virtual_ips: &[IpAddr]) -> IpAddr {
    if !virtual_ips.contains(&client) {
        return client;
    }
    let candidates = own.iter().filter(|it| !it.is_loopback() && !virtual_ips.contains(it));
    let ranked = candidates.filter_map(|it| Some((different_bits(*it, client)?, *it)));
    ranked.min_by_key(|(bits, _)| *bits).map_or(client, |(_, address)| address)
}

/// The number of bits behind the common prefix of two addresses, if they have the same family.
fn different_bits(one: IpAddr, other: IpAddr) -> Option<u32> {
    let difference = match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => u128::from(one.to_bits() ^ other.to_bits()),
        (IpAddr::V6(one), IpAddr::V6(other)) => one.to_bits() ^ other.to_bits(),
        _ => return None,
    };
    Some(u128::BITS - difference.leading_zeros())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_with_a_virtual_ip_gets_the_closest_permanent_address_of_its_host() {
        let parse = |text: &str| text.parse::<IpAddr>().unwrap();
        let virtual_ips = ["192.0.2.100", "192.0.2.101", "2001:db8::100"].map(parse);
        let permanent = ["127.0.0.1", "198.51.100.1", "192.0.2.1", "fe80::1", "2001:db8::1"].map(parse);
        let own = [&virtual_ips[..], &permanent[..]].concat();
        for (client, expected) in
            [("192.0.2.100", "192.0.2.1"), ("2001:db8::100", "2001:db8::1"), ("198.51.100.1", "198.51.100.1")]
        {
            assert_eq!(permanent_address(parse(client), &own, &virtual_ips), parse(expected));
        }
        assert_eq!(permanent_address(virtual_ips[0], &permanent[..1], &virtual_ips), virtual_ips[0]);
    }
}
