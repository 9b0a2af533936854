//! Finds NBD ports that other hosts can use without a client certificate, for the log and for `lint`.

use std::net::SocketAddr;

use super::node::Node;
use crate::host::arguments::TlsMode;

/// A warning with its fix for each such port of this daemon.
pub(crate) fn warnings(node: &Node) -> Vec<String> {
    let arguments = node.arguments();
    let ports = arguments.nbd_listen.into_iter().chain(node.shared_port).chain(node.activated_tcp_ports());
    let tls = arguments.nbd_tls_certificates.as_ref().map(|_| arguments.nbd_tls.unwrap_or(TlsMode::VerifyPeer));
    ports.filter_map(|address| warning(address, tls)).collect()
}

fn warning(address: SocketAddr, tls: Option<TlsMode>) -> Option<String> {
    let fix = match tls {
        _ if address.ip().to_canonical().is_loopback() => return None,
        None => "start shimaid with --nbd-tls-certificates DIR, or listen on a loopback address",
        Some(TlsMode::On) => "start shimaid with --nbd-tls verify-peer",
        Some(TlsMode::Require) => {
            return Some(format!(
                "NBD-ANY-CLIENT: the NBD port {address} asks for no client certificate, so any host that reaches it can read and \
                 write the volumes; start shimaid with --nbd-tls verify-peer"
            ));
        }
        Some(TlsMode::VerifyPeer) => return None,
    };
    Some(format!(
        "NBD-NO-TLS: the NBD port {address} accepts clients without TLS, so any host that reaches it can read and write the \
         volumes; {fix}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_reported_unless_it_is_on_loopback_or_requires_a_certificate() {
        for (address, tls, is_reported) in [
            ("0.0.0.0:10809", None, true),
            ("[::]:10809", None, true),
            ("192.0.2.1:10809", Some(TlsMode::On), true),
            ("192.0.2.1:10809", Some(TlsMode::VerifyPeer), false),
            ("192.0.2.1:10809", Some(TlsMode::Require), true),
            ("127.0.0.2:10809", None, false),
            ("[::1]:10809", Some(TlsMode::On), false),
            ("[::ffff:127.0.0.1]:10809", None, false),
        ] {
            assert_eq!(warning(address.parse().unwrap(), tls).is_some(), is_reported, "{address} {tls:?}");
        }
    }
}
