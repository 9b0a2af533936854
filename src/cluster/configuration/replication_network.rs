//! The node attribute that names the preferred network for replication.

use core::net::IpAddr;

use super::Configuration;

/// The name of the attribute.
pub const ATTRIBUTE: &str = "replication-network";

/// The attribute's value: IP networks such as `10.1.0.0/24`, with commas between them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationNetwork(Vec<(IpAddr, u32)>);

impl ReplicationNetwork {
    /// Returns `None` if the text is invalid.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let network = |text: &str| {
            let (address, length) = text.trim().split_once('/')?;
            let address: IpAddr = address.parse().ok()?;
            let length: u32 = length.parse().ok()?;
            (length <= if address.is_ipv4() { 32 } else { 128 }).then_some((address, length))
        };
        text.split(',').map(network).collect::<Option<_>>().map(Self)
    }

    /// The networks that any of these nodes prefers.
    #[must_use]
    pub fn of(configuration: &Configuration, nodes: [&str; 2]) -> Self {
        let nodes = configuration.nodes.iter().filter(|node| nodes.contains(&node.name.as_str()));
        Self(nodes.filter_map(|node| Self::parse(node.attributes.get(ATTRIBUTE)?)).flat_map(|it| it.0).collect())
    }

    /// Whether one of the networks has the address.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0
            .iter()
            .any(|(network, length)| difference(*network, address).is_some_and(|it| it.leading_zeros() >= *length))
    }
}

/// The bits in which two addresses differ, with the first bit highest. `None` if their families differ.
#[must_use]
pub fn difference(one: IpAddr, other: IpAddr) -> Option<u128> {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => Some(u128::from(one.to_bits() ^ other.to_bits()) << 96),
        (IpAddr::V6(one), IpAddr::V6(other)) => Some(one.to_bits() ^ other.to_bits()),
        _ => None,
    }
}
