//! The local addresses of a member that the others reach through NAT.
//!
//! The log and the definitions of volumes have only the advertised addresses. This node translates them before it binds a socket.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use shimai_config::{Address, Resource};

use super::membership::MemberFile;
use super::node::Node;

/// The local IP address for each advertised one that this machine does not have. Ports are not translated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BindAddresses(pub(crate) BTreeMap<IpAddr, IpAddr>);

impl BindAddresses {
    pub(crate) fn of(node: &Node) -> Self {
        MemberFile::read(node).map(|file| file.bind).unwrap_or_default()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The address to bind for an advertised one.
    pub(crate) fn local(&self, advertised: SocketAddr) -> SocketAddr {
        self.0.get(&advertised.ip()).map_or(advertised, |ip| SocketAddr::new(*ip, advertised.port()))
    }

    pub(crate) fn all_local(&self, advertised: &[SocketAddr]) -> Vec<SocketAddr> {
        advertised.iter().map(|address| self.local(*address)).collect()
    }

    /// Translates this node's end of each replication path. The advertised host is kept, because the two ends break ties by it.
    pub(crate) fn apply(&self, resource: &mut Resource) {
        for peer in &mut resource.peers {
            peer.advertised_host = self.translate(&mut peer.my_address);
            for (own, _) in &mut peer.more_paths {
                self.translate(own);
            }
        }
    }

    /// Replaces an advertised host with its local one, if it has one, and returns the replaced host.
    fn translate(&self, address: &mut Address) -> Option<String> {
        let local = self.0.get(&address.ip()?)?;
        Some(std::mem::replace(&mut address.host, local.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use shimai_config::{Config, MemoryFiles};

    use super::*;
    use crate::settings::{connections, peer_settings};

    #[test]
    fn address_order_behind_nat_is_that_of_the_advertised_addresses() {
        let text = "resource data {
            volume 0 { device minor 3; disk /dev/vg/data; meta-disk internal; }
            on alpha { node-id 0; address 10.0.0.1:7789; }
            on bravo { node-id 1; address 10.0.0.2:7788; }
        }";
        let files = MemoryFiles::single("t.res", text);
        let config = Config::load("t.res", &files).unwrap_or_else(|e| panic!("{e:?}"));
        let mut resource = config.resolve("data", "alpha").unwrap();
        let local = [192, 168, 0, 1].into();
        BindAddresses([([10, 0, 0, 1].into(), local)].into()).apply(&mut resource);
        assert_eq!(connections(&resource).unwrap()[0].mine.ip(), local);
        assert!(peer_settings(&resource, &resource.peers[0]).unwrap().address_is_lower);
    }

    #[test]
    fn stored_mapping_translates_only_its_addresses_and_keeps_the_ports() {
        let text = r#"{"listen":["192.0.2.1:7000","10.1.0.1:7780"],"bind":{"192.0.2.1":"10.0.0.1"}}"#;
        let file: MemberFile = serde_json::from_str(text).unwrap();
        assert_eq!(format!("{:?}", file.bind.all_local(&file.listen)), "[10.0.0.1:7000, 10.1.0.1:7780]");
    }
}
