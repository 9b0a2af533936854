//! Parses and checks the addresses of a member, and chooses one for a first member that has no default route.

use std::net::{IpAddr, SocketAddr, TcpListener};

use crate::host::bind_addresses::BindAddresses;
use crate::host::error::RequestError;
use crate::host::membership::cluster_error;
use shimai_model::Error;

/// The default port for connections between members.
pub(crate) const PORT: u16 = 7780;

/// Parses `IP[:PORT][,bind=LOCAL-IP]`, and adds the local address to `bind`.
pub(crate) fn parse(text: &str, bind: &mut BindAddresses) -> Result<SocketAddr, RequestError> {
    let invalid = |message| RequestError::Command(Error::usage(message));
    let (first, local) = text.split_once(",bind=").map_or((text, None), |(first, local)| (first, Some(local)));
    let address = first.parse().or_else(|_| first.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORT)));
    let address = address.map_err(|_| {
        invalid(format!("invalid address {text:?}: expected a form such as 10.0.0.1 or 10.0.0.1:{PORT}"))
    })?;
    let Some(local) = local else { return Ok(address) };
    let fits = |ip: &IpAddr| ip.is_ipv4() == address.is_ipv4() && !ip.is_unspecified() && !ip.is_multicast();
    match local.parse().ok().filter(fits) {
        Some(ip) if *bind.0.entry(address.ip()).or_insert(ip) == ip => Ok(address),
        _ => Err(invalid(format!(
            "invalid address {text:?}: bind= needs one IP address of this machine, of the same family and without a port"
        ))),
    }
}

/// Fails unless this node can listen on all of these local `addresses`. It has those in `listening` open.
pub(super) fn check_can_listen(addresses: &[SocketAddr], listening: &[SocketAddr]) -> Result<(), RequestError> {
    for address in addresses {
        let mut probe = *address;
        probe.set_port(if listening.contains(address) { 0 } else { address.port() });
        if let Err(error) = TcpListener::bind(probe) {
            return Err(cluster_error(format!(
                "this node cannot listen on {address}: {error}; name an address that this machine has, with a free port, or behind NAT write PUBLIC-IP,bind=LOCAL-IP"
            )));
        }
    }
    Ok(())
}

/// Returns the only address among `all` that other machines can reach, or `None` if there is none. Fails if there are
/// several, because the wrong network would only be noticed at the first join.
pub(crate) fn only_reachable(mut all: Vec<IpAddr>) -> Result<Option<IpAddr>, RequestError> {
    all.retain(|address| match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    });
    all.sort();
    all.dedup();
    if all.len() < 2 {
        return Ok(all.pop());
    }
    let addresses = all.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    Err(RequestError::Command(
        Error::new(format!("this node has no default route and several addresses; choose one of {addresses}"))
            .next("cluster init NAME --address IP"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choice(addresses: &str) -> Result<Option<String>, String> {
        let all = addresses.split(' ').map(|address| address.parse().unwrap()).collect();
        only_reachable(all).map(|found| found.map(|it| it.to_string())).map_err(|error| error.to_string())
    }

    #[test]
    fn local_address_must_be_one_ip_address_of_the_same_family() {
        let mut bind = BindAddresses::default();
        for (text, local) in [("192.0.2.1,bind=10.0.0.1", "10.0.0.1:7780"), ("[fd00::1]:9,bind=fd01::1", "[fd01::1]:9")]
        {
            let address = parse(text, &mut bind).unwrap();
            assert_eq!(bind.local(address).to_string(), local);
        }
        for local in ["", "::1", "0.0.0.0", "10.0.0.1:7780", "name"] {
            assert!(parse(&format!("192.0.2.2,bind={local}"), &mut bind).is_err(), "{local}");
        }
        assert!(parse("192.0.2.1:9,bind=10.0.0.2", &mut bind).is_err(), "it has another local address already");
    }

    #[test]
    fn loopback_and_link_local_addresses_are_never_chosen() {
        assert_eq!(choice("127.0.0.1 ::1 fe80::1 169.254.0.9"), Ok(None));
        assert_eq!(choice("127.0.0.1 10.0.0.1 fe80::1 10.0.0.1"), Ok(Some("10.0.0.1".into())));
        assert_eq!(choice("::1 fd00::1"), Ok(Some("fd00::1".into())));
    }

    #[test]
    fn several_addresses_are_listed_in_the_refusal() {
        assert!(choice("10.1.0.1 127.0.0.1 10.0.0.1").unwrap_err().ends_with("one of 10.0.0.1, 10.1.0.1"));
    }
}
