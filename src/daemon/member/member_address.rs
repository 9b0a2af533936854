//! Chooses the cluster address of a first member that has no default route.

use std::net::IpAddr;

use crate::host::error::RequestError;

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
    Err(RequestError::Cluster {
        message: format!("this node has no default route and several addresses; choose one of {addresses}"),
        is_usage: false,
        next: Some("cluster init NAME --address IP".into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choice(addresses: &str) -> Result<Option<String>, String> {
        let all = addresses.split(' ').map(|address| address.parse().unwrap()).collect();
        only_reachable(all).map(|found| found.map(|it| it.to_string())).map_err(|error| error.to_string())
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
