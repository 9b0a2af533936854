//! Finds replication links that authenticate nobody, for the log and for `lint`.

use super::value::{Peer, Resource};

impl Resource {
    /// A warning with its fix for each peer that is reached with neither a shared secret nor TLS. If the cluster
    /// `has_grants` for the resource, a link without the option `tls` uses TLS.
    pub fn link_warnings(&self, has_grants: bool) -> Vec<String> {
        let has_tls = |peer: &Peer| peer.net.tls || has_grants && !peer.net.is_tls_set;
        // A secret without an algorithm is ignored, as in DRBD.
        let is_open =
            |peer: &&Peer| !has_tls(peer) && (peer.net.cram_hmac_alg.is_none() || peer.net.shared_secret.is_none());
        let warning = |peer: &Peer| {
            format!(
                "LINK-NO-AUTH: the replication link of {} to {} has neither a shared secret nor TLS, so a host that takes \
                 the peer's address can read and overwrite the data; set cram-hmac-alg and shared-secret, or tls yes, in the \
                 net section on both nodes",
                self.name, peer.name
            )
        };
        self.peers.iter().filter(is_open).map(warning).collect()
    }
}

#[cfg(test)]
mod tests {
    use crate::{Config, MemoryFiles};

    #[test]
    fn link_is_reported_unless_it_has_tls_or_a_secret_with_an_algorithm() {
        for (net, count) in
            [("", 1), ("shared-secret s;", 1), ("cram-hmac-alg sha256; shared-secret s;", 0), ("tls yes;", 0)]
        {
            let text = format!(
                "common {{ net {{ {net} }} }} resource r {{ device minor 0; disk /d; meta-disk internal;
                 on a {{ address 192.0.2.1:7789; }} on b {{ address 192.0.2.2:7789; }} }}"
            );
            let config = Config::load("t.res", &MemoryFiles::single("t.res", text)).unwrap();
            assert_eq!(config.resolve("r", "a").unwrap().link_warnings(false).len(), count, "{net}");
            assert!(config.resolve("r", "a").unwrap().link_warnings(true).is_empty(), "{net}");
        }
    }
}
