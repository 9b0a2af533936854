//! Checks whether this node has the link for a virtual IP, and retries a failed start when that link returns.
//!
//! The leader's timed retries are up to two minutes apart, and never move the volume.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Weak;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::table::AddressTable;
use crate::Manager;
use crate::panics::or_empty;
use crate::status::now;
use shimai_cluster::address::LinkState;
use shimai_cluster::address::interface::{AssignError, Interface};
use shimai_cluster::address::parameters::VipParameters;
use shimai_cluster::execution::{failed_addresses, retry_after_link_return};
use shimai_cluster::state::{ClusterState, Entry};
use shimai_io::task::spawn_blocking;

/// How often the links are read while a start has failed here.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long after a link's return a refused retry is considered again. It covers the wait for the Primary's link.
const RETRY_PERIOD: Duration = Duration::from_secs(15);

/// Why clients could not reach a virtual IP on this node.
#[derive(Debug, thiserror::Error)]
pub enum LinkFault {
    #[error(transparent)]
    Assign(#[from] AssignError),
    #[error("{address} cannot be reached: {interface} has no carrier")]
    NoCarrier { address: IpAddr, interface: String },
    #[error("{address} cannot be reached: {interface} is down")]
    Down { address: IpAddr, interface: String },
    #[error("{address} is already on {interface}, where another program added it")]
    Foreign { address: IpAddr, interface: String },
}

/// This node's interfaces at one moment.
#[derive(Debug, Default)]
pub struct Links(pub Vec<Interface>);

impl Links {
    pub fn read() -> io::Result<Self> {
        Ok(Self(AddressTable::open()?.read()?.interfaces))
    }

    /// Fails unless each address has an interface with a carrier, and no other program has added it on this node.
    pub fn check(&self, parameters: &VipParameters) -> Result<(), LinkFault> {
        parameters.places(&self.0)?.into_iter().try_for_each(|place| {
            let address = place.address;
            let interface = place.interface;
            if let Some(other) = self.0.iter().find(|it| it.networks.iter().any(|(own, _)| *own == address)) {
                return Err(LinkFault::Foreign { address, interface: other.name.clone() });
            }
            match self.0.iter().find(|it| it.index == place.index).map(|it| it.link) {
                Some(LinkState::Up) => Ok(()),
                Some(LinkState::NoCarrier) => Err(LinkFault::NoCarrier { address, interface }),
                Some(LinkState::Down) | None => Err(LinkFault::Down { address, interface }),
            }
        })
    }
}

/// Runs until the manager ends. It proposes at most one retry for each return of a link.
pub async fn retry_when_links_return(manager: Weak<Manager>) {
    let watched = manager.upgrade().map(|it| (it.consensus().state(), it.consensus().node().to_owned()));
    let Some((mut states, node)) = watched else { return };
    // The services whose link was seen down, each with the time of its return.
    let mut outages = BTreeMap::<String, Option<Instant>>::new();
    let has_failure = |state: &ClusterState| !failed_addresses(state, &node, now()).is_empty();
    while states.wait_for(|state| has_failure(state)).await.is_ok() {
        let Some(manager) = manager.upgrade() else { return };
        let links = Links::read().unwrap_or_default();
        for (service, parameters) in failed_addresses(&manager.consensus().latest(), &node, now()) {
            if links.check(&parameters).is_err() {
                outages.insert(service, None);
            } else if manager.current_state().is_some()
                && let Some(returned_at) = outages.get_mut(&service)
            {
                let age = returned_at.get_or_insert_with(Instant::now).elapsed();
                if retry(&manager, service.clone(), age).await || age >= RETRY_PERIOD {
                    outages.remove(&service);
                }
            }
        }
        drop(manager);
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether the failure was cleared.
async fn retry(manager: &Manager, service: String, link_age: Duration) -> bool {
    let state = manager.consensus().latest();
    let node = manager.consensus().node().to_owned();
    let decide = move || or_empty(|| retry_after_link_return(&state, (&service, &node), link_age, now()));
    let Ok(Some(report)) = spawn_blocking(decide).await else { return false };
    tracing::info!("the link of a virtual IP has returned, so its failed start is cleared");
    manager.consensus().propose(Entry::Report(report)).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_fails_if_another_program_has_added_the_address() {
        let interface = |name: &str, index, address: [u8; 4], length| Interface {
            name: name.into(),
            index,
            hardware: None,
            link: LinkState::Up,
            networks: vec![(IpAddr::from(address), length)],
        };
        let parameters = VipParameters::parse(&[("ip".to_owned(), "192.0.2.100".to_owned())].into()).unwrap();
        let mut links = Links(vec![interface("eth0", 2, [192, 0, 2, 1], 24)]);
        links.check(&parameters).unwrap();
        links.0.push(interface("lo", 1, [192, 0, 2, 100], 32));
        assert!(matches!(links.check(&parameters), Err(LinkFault::Foreign { interface, .. }) if interface == "lo"));
    }
}
