//! Gives each volume the network paths to its peers, ranked and with the cluster manager's findings.
//!
//! A volume's definition has one address for each host. A copy with an address of its
//! own gets no other path: the operator has chosen that network, perhaps for a link without TLS.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Weak;
use std::time::Duration;

use parking_lot::Mutex;
use shimai_cluster::catalog::has_lost_address;
use shimai_cluster::configuration::replication_network::{ReplicationNetwork, difference};
use shimai_cluster::state::ClusterState;
use shimai_engine::{NetworkPath, NetworkPaths, PathCondition};
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;
use shimai_manager::consensus::MeasuredPath;

use super::node::Node;
use super::running::RunningResource;
use crate::host::bind_addresses::BindAddresses;

/// The shortest interval between two updates, so that a burst of log entries causes few.
const UPDATE_INTERVAL: Duration = Duration::from_millis(20);

/// The paths of each volume that has more than its configured ones.
#[derive(Debug, Default)]
pub(crate) struct VolumePaths(Mutex<BTreeMap<String, NetworkPaths>>);

impl VolumePaths {
    /// Gives a resource that has just been listed as running its paths.
    pub(super) fn apply(&self, running: &RunningResource) {
        if let Some(paths) = self.0.lock().get(running.name()) {
            running.set_paths(paths.clone());
        }
    }

    fn replace(&self, node: &Node, new: BTreeMap<String, NetworkPaths>) {
        let mut known = self.0.lock();
        let names = new.keys().chain(known.keys().filter(|name| !new.contains_key(*name)));
        for running in names.filter(|name| known.get(*name) != new.get(*name)).filter_map(|name| node.find(name)) {
            running.set_paths(new.get(running.name()).cloned().unwrap_or_default());
        }
        *known = new;
    }
}

/// Keeps the paths of the volumes current, until the manager ends.
pub(crate) async fn keep_current(node: Weak<Node>, manager: Weak<Manager>) -> Option<()> {
    let mut listening = None;
    let mut bind = BindAddresses::default();
    loop {
        let node = node.upgrade()?;
        let manager = manager.upgrade()?;
        let mut states = manager.consensus().state();
        let mut measured = manager.consensus().measured_paths();
        let state = states.current_and_update();
        let own = addresses(&state, node.name());
        if listening.replace((own.clone(), manager.consensus().listening())) != listening {
            bind = BindAddresses::of(&node);
        }
        let paths = of_volumes(&state, node.name(), (&own, &bind), &measured.current_and_update());
        node.network_paths.replace(&node, paths);
        drop((node, manager, state));
        tokio::time::sleep(UPDATE_INTERVAL).await;
        tokio::select! {
            _ = states.changed() => {}
            _ = measured.changed() => {}
        }
    }
}

/// Both nodes rank the paths by their advertised addresses. The result has this node's local ones.
fn of_volumes(
    state: &ClusterState,
    own_name: &str,
    (own, bind): (&[IpAddr], &BindAddresses),
    measured: &BTreeMap<String, Vec<MeasuredPath>>,
) -> BTreeMap<String, NetworkPaths> {
    let local = |ip: &IpAddr| *bind.0.get(ip).unwrap_or(ip);
    let mut by_peer = BTreeMap::new();
    let peers = state.members.iter().filter(|(name, _)| *name != own_name && !has_lost_address(state, name));
    for (name, _) in peers.filter(|(_, it)| own.len() + it.addresses.len() > 2) {
        let preferred =
            state.configuration().map(|it| ReplicationNetwork::of(it, [own_name, name])).unwrap_or_default();
        let measure = |ip: IpAddr| {
            let path = measured.get(name)?.iter().find(|path| path.address.ip().to_canonical() == ip)?;
            let condition = path.failed_at.map(PathCondition::Failed).or(path.works_since.map(PathCondition::Working));
            let source = own.iter().copied().find(|ip| Some(local(ip)) == path.source);
            Some((source, condition.unwrap_or(PathCondition::Unknown)))
        };
        let mut paths = between(own, &addresses(state, name), &preferred, measure);
        paths.iter_mut().for_each(|path| path.own = local(&path.own));
        by_peer.insert(name, paths);
    }
    if by_peer.is_empty() {
        return BTreeMap::new();
    }
    let volumes = state.catalog.volumes.iter().filter_map(|(name, volume)| {
        volume.host(own_name).filter(|copy| copy.address.is_none())?;
        let peers = volume.hosts().filter(|(_, copy)| copy.address.is_none()).filter_map(|(node, _)| by_peer.get(node));
        Some((name.clone(), NetworkPaths { own: own.iter().map(local).collect(), peers: peers.cloned().collect() }))
    });
    volumes.collect()
}

/// A member's addresses, without link-local ones, which need the interface that only a definition can name.
fn addresses(state: &ClusterState, node: &str) -> Vec<IpAddr> {
    let all = state.members.get(node).into_iter().flat_map(|member| &member.addresses).map(|it| it.ip().to_canonical());
    all.filter(|ip| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())).collect()
}

/// One path to each address of a peer, in an order on which both nodes agree. It starts at the address that the kernel has chosen
/// for the pings, or else at the most similar one.
fn between(
    own: &[IpAddr],
    theirs: &[IpAddr],
    preferred: &ReplicationNetwork,
    measure: impl Fn(IpAddr) -> Option<(Option<IpAddr>, PathCondition)>,
) -> Vec<NetworkPath> {
    let paths = theirs.iter().copied().enumerate().filter_map(|(their_place, peer)| {
        let (source, condition) = measure(peer).unwrap_or((None, PathCondition::Unknown));
        let candidates = own.iter().copied().enumerate().filter(|(_, ip)| ip.is_ipv4() == peer.is_ipv4());
        let (place, own) = candidates.min_by_key(|(_, ip)| (Some(*ip) != source, difference(*ip, peer)))?;
        let outside = [own, peer].into_iter().filter(|ip| !preferred.contains(*ip)).count();
        Some(((outside, place + their_place, own.min(peer), own.max(peer)), NetworkPath { own, peer, condition }))
    });
    paths.collect::<BTreeMap<_, _>>().into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(own: &str, theirs: &str, preferred: &str, source: &str) -> Vec<String> {
        let [own, theirs] = [own, theirs].map(|all| all.split(' ').map(|ip| ip.parse().unwrap()).collect::<Vec<_>>());
        let preferred = ReplicationNetwork::parse(preferred).unwrap_or_default();
        let paths = between(&own, &theirs, &preferred, |_| Some((source.parse().ok(), PathCondition::Unknown)));
        paths.iter().map(|path| format!("{} {}", path.own, path.peer)).collect()
    }

    #[test]
    fn both_nodes_rank_the_preferred_network_first_and_agree_on_the_rest() {
        let alpha = "10.0.0.1 10.1.0.1 fd00::1";
        let bravo = "10.1.0.2 10.0.0.2 fd00::2";
        assert_eq!(paths(alpha, bravo, "", ""), ["10.0.0.1 10.0.0.2", "10.1.0.1 10.1.0.2", "fd00::1 fd00::2"]);
        assert_eq!(paths(bravo, alpha, "", ""), ["10.0.0.2 10.0.0.1", "10.1.0.2 10.1.0.1", "fd00::2 fd00::1"]);
        assert_eq!(paths(alpha, bravo, "10.9.0.0/16, 10.1.0.0/24", "")[0], "10.1.0.1 10.1.0.2");
        assert_eq!(paths(alpha, bravo, "fd00::/64", "")[0], "fd00::1 fd00::2");
    }

    #[test]
    fn path_starts_at_the_routed_address_or_else_at_the_most_similar_one() {
        assert_eq!(paths("10.9.0.1 10.9.0.5", "10.9.0.6 fd00::3", "", "192.0.2.1"), ["10.9.0.5 10.9.0.6"]);
        assert_eq!(paths("10.9.0.1 10.9.0.5", "10.9.0.6", "", "10.9.0.1"), ["10.9.0.1 10.9.0.6"]);
    }

    #[test]
    fn preferred_network_needs_an_address_and_a_length() {
        for text in ["eth1", "10.1.0.0", "10.1.0.0/33", "10.1.0.0/24,", "10.1/16"] {
            assert_eq!(ReplicationNetwork::parse(text), None, "{text}");
        }
    }
}
