//! The warnings about the networks between members that this one reaches.
//!
//! Every member dials every address, including those on a direct cable between two other members. So a path that is down is a
//! fault only if the dialling member expects it to work, or if no member reaches that address.

use core::net::{IpAddr, SocketAddr};
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Code, Finding};
use crate::address::interface::{Interface, is_in_network};
use crate::report::name_list;

/// What one member knows about its path to one address of another.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PathReport {
    pub is_up: bool,
    /// Whether the path has worked before, or the address is [on a network of the member](is_on_cluster_network).
    pub is_expected: bool,
}

/// One member's paths to those members that have several addresses, or that it cannot reach.
pub type PathReports = BTreeMap<String, BTreeMap<SocketAddr, PathReport>>;

/// Whether `address` is in the subnet of an address on which this member listens.
#[must_use]
pub fn is_on_cluster_network(address: IpAddr, listening: &[SocketAddr], interfaces: &[Interface]) -> bool {
    let mut networks = interfaces.iter().flat_map(|interface| &interface.networks);
    networks.any(|(own, length)| listening.iter().any(|it| it.ip() == *own) && is_in_network(address, *own, *length))
}

/// `reports` has every reachable member, and `missing` the others.
#[must_use]
pub fn of_paths(reports: &BTreeMap<String, PathReports>, missing: &[String]) -> Vec<Finding> {
    let targets = reports.values().flatten().filter(|(member, _)| reports.contains_key(*member));
    let addresses = BTreeSet::from_iter(targets.flat_map(|(member, paths)| paths.keys().map(move |it| (member, it))));
    let of_addresses =
        addresses.into_iter().filter_map(|(member, address)| of_address(reports, missing, member, address));
    reports.keys().filter_map(|member| of_partition(reports, member)).chain(of_addresses).collect()
}

/// The warning about a member that this one reaches, but to which others have no path at all.
fn of_partition(reports: &BTreeMap<String, PathReports>, member: &str) -> Option<Finding> {
    let is_cut_off = |all: &PathReports| {
        all.get(member).is_some_and(|paths| !paths.is_empty() && paths.values().all(|it| !it.is_up))
    };
    let observers: Vec<String> =
        reports.iter().filter(|(_, all)| is_cut_off(all)).map(|(name, _)| name.clone()).collect();
    let node = observers.first()?;
    let nodes = name_list(&observers);
    Some(Code::PathDown.finding(
        member,
        format!("it is unreachable from {nodes}"),
        "members that cannot connect to each other may find no majority for a failover",
        format!("shimai cluster status    (on {node})"),
    ))
}

fn of_address(
    reports: &BTreeMap<String, PathReports>,
    missing: &[String],
    member: &str,
    address: &SocketAddr,
) -> Option<Finding> {
    let mut failing = Vec::new();
    let mut expecting = Vec::new();
    for (observer, paths) in reports.iter().filter_map(|(observer, all)| Some((observer, all.get(member)?))) {
        if let Some(path) = paths.get(address).filter(|path| !path.is_up && paths.values().any(|it| it.is_up)) {
            failing.push(observer.clone());
            expecting.extend(path.is_expected.then(|| observer.clone()));
        }
    }
    let warning = |observers: &[String]| {
        let first = observers.first()?;
        let nodes = name_list(observers);
        Some(Code::PathDown.finding(
            member,
            format!("its address {address} is unreachable from {nodes}"),
            "these members depend on their remaining networks",
            format!(
                "shimai cluster status    (on {first}, for the reason; to give up an address: shimai cluster readdress)"
            ),
        ))
    };
    // A missing member may be at the other end of the cable.
    warning(&expecting)
        .or_else(|| Some(warning(&failing).filter(|_| failing.len() + 1 == reports.len())?.on_nodes(missing)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::LinkState;

    #[test]
    fn dead_path_is_a_warning_if_it_is_expected_or_no_member_reaches_the_address() {
        // The two paths to c: `+` is up, `-` is down, and `!` is down although it is expected.
        let report = |states: &str| {
            let path = |(net, state)| {
                (([10, net, 0, 3], 1).into(), PathReport { is_up: state == '+', is_expected: state == '!' })
            };
            PathReports::from([("c".into(), (0..).zip(states.chars()).map(path).collect())])
        };
        for (a, b, expected) in [
            ("++", "++", None),
            ("+-", "++", None),
            ("+-", "-+", None),
            ("+-", "", None),
            ("+!", "++", Some("a")),
            ("+-", "+!", Some("b")),
            ("+-", "+-", Some("a, b")),
        ] {
            let reports =
                [("a", report(a)), ("b", report(b)), ("c", PathReports::new())].map(|(name, it)| (name.into(), it));
            let facts = of_paths(&reports.into(), &[]).into_iter().map(|it| it.fact);
            assert!(facts.eq(expected.map(|it| format!("its address 10.1.0.3:1 is unreachable from {it}"))), "{a} {b}");
        }
    }

    #[test]
    fn member_without_any_path_from_another_gets_one_warning_unless_it_is_missing() {
        let dead = |net: u8| (SocketAddr::from(([10, net, 0, 3], 1)), PathReport { is_up: false, is_expected: true });
        let of_a = PathReports::from([("c".to_owned(), BTreeMap::from([dead(0), dead(1)]))]);
        let mut reports = BTreeMap::from([("a".to_owned(), of_a)]);
        assert!(of_paths(&reports, &["c".to_owned()]).is_empty());
        reports.insert("c".to_owned(), PathReports::new());
        assert!(of_paths(&reports, &[]).into_iter().map(|it| it.fact).eq(["it is unreachable from a"]));
    }

    #[test]
    fn only_the_subnet_of_a_member_address_is_a_cluster_network() {
        let networks = vec![([10, 1, 0, 1].into(), 30), ([10, 2, 0, 1].into(), 24)];
        let interfaces =
            [Interface { name: "eth1".into(), index: 1, hardware: None, link: LinkState::NoCarrier, networks }];
        let is_on = |ip: [u8; 4]| is_on_cluster_network(ip.into(), &[([10, 1, 0, 1], 1).into()], &interfaces);
        assert_eq!([[10, 1, 0, 2], [10, 1, 0, 5], [10, 2, 0, 2]].map(is_on), [true, false, false]);
    }
}
