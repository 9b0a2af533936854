//! Finds volumes whose nodes were started with different NBD options, so that a move changes which clients can reach the data.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use clap::ValueEnum;
use shimai_model::finding::{Code, Finding};

use crate::host::arguments::{Arguments, TlsMode};
use crate::monitoring::node::Node;

/// The options that decide about network access to each resource that the cluster runs on one node. Members compare the texts, so
/// their spelling must stay.
pub(super) type NbdOptions = BTreeMap<String, BTreeSet<String>>;

pub(super) fn local(node: &Node) -> NbdOptions {
    let managed = node.names().into_iter().filter(|name| node.has_grants(name).is_some());
    managed.map(|name| (name.clone(), options_for(&name, node.arguments(), node.shared_port))).collect()
}

/// Leaves out what may differ between nodes: their own IP addresses, loopback ports and paths.
fn options_for(resource: &str, arguments: &Arguments, shared_port: Option<SocketAddr>) -> BTreeSet<String> {
    let port = |option: &str, address: Option<SocketAddr>| {
        address.filter(|it| !it.ip().to_canonical().is_loopback()).map(|it| format!("{option}=*:{}", it.port()))
    };
    let vsock = arguments.nbd_vsock.map(|port| format!("--nbd-vsock={port}"));
    let ports = [port("--nbd-listen", arguments.nbd_listen), port("--nbd-shared-listen", shared_port), vsock];
    let mut options: BTreeSet<String> = ports.into_iter().flatten().collect();
    if options.is_empty() || arguments.nbd_tls_certificates.is_none() {
        return options;
    }
    let mode = arguments.nbd_tls.unwrap_or(TlsMode::VerifyPeer).to_possible_value();
    options.extend(mode.map(|mode| format!("--nbd-tls={}", mode.get_name())));
    let rules: Vec<String> = arguments.nbd_allow.iter().filter_map(|rule| rule.text_for(resource)).collect();
    // A rule for another resource closes this one.
    options.extend((rules.is_empty() && !arguments.nbd_allow.is_empty()).then(|| "--nbd-allow".to_owned()));
    options.extend(rules.iter().map(|rule| format!("--nbd-allow={rule}")));
    options
}

/// Compares each node with the first one that runs the same resource. Returns at most one warning for each node.
pub(super) fn warnings(nodes: &[(String, NbdOptions)]) -> Vec<Finding> {
    let difference = |(node, own): &(String, NbdOptions)| {
        own.iter().find_map(|(resource, options)| {
            let (first, theirs) = nodes.iter().find_map(|(name, all)| Some((name, all.get(resource)?)))?;
            let differing = Vec::from_iter(options.symmetric_difference(theirs).map(String::as_str)).join(" ");
            (!differing.is_empty()).then(|| {
                Code::Configuration.finding(
                    node,
                    format!("the NBD options for {resource} differ between {first} and {node}: {differing}"),
                    "a move or a failover changes which clients can reach the volume",
                    "systemctl restart shimaid    (after making the options in /etc/default/shimai equal)",
                )
            })
        })
    };
    nodes.iter().filter_map(difference).collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn node(name: &str, line: &str) -> (String, NbdOptions) {
        let line = line.replace("TLS", "--nbd-listen=0.0.0.0:7 --nbd-tls-certificates=/tls");
        let arguments = Arguments::parse_from(["shimaid"].into_iter().chain(line.split_whitespace()));
        (name.into(), NbdOptions::from([("data".to_owned(), options_for("data", &arguments, None))]))
    }

    #[test]
    fn only_options_that_change_network_access_to_a_common_resource_count() {
        for (one, other, differs) in [
            ("--nbd-listen=192.0.2.1:7", "--nbd-listen=192.0.2.2:7", false),
            ("--nbd-listen=127.0.0.1:7 --nbd-tls-certificates=/tls", "", false),
            ("TLS", "TLS --nbd-tls=verify-peer", false),
            ("TLS --nbd-allow=data=a --nbd-allow=web=b", "TLS --nbd-allow=data=a", false),
            ("--nbd-listen=0.0.0.0:7", "", true),
            ("--nbd-listen=0.0.0.0:7", "TLS", true),
            ("TLS", "TLS --nbd-tls=require", true),
            ("TLS", "TLS --nbd-allow=web=a", true),
            ("TLS --nbd-allow=data=a", "TLS --nbd-allow=data=b", true),
        ] {
            let nodes = [("arbiter".to_owned(), NbdOptions::new()), node("a", one), node("b", other)];
            assert_eq!(warnings(&nodes).len(), usize::from(differs), "{one} and {other}");
        }
    }
}
