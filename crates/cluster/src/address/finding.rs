//! Turns the host's current addresses into an OCF status for a virtual IP service.

use core::net::IpAddr;

use super::Link;
use super::parameters::ParameterError;
use super::place::{Place, PlaceError};
use crate::status::code;

/// `OCF_ERR_GENERIC`: the exit code for any failure without a more specific code.
const FAILED: u8 = 1;

/// The result of a virtual IP operation, in the form that an OCF agent would return.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The OCF exit code: 0 for success or running, 7 for not running.
    pub code: u8,
    /// An explanation for the operator, or empty.
    pub words: String,
}

impl Report {
    /// A report of success, or that the service is running.
    #[must_use]
    pub const fn good() -> Self {
        Self { code: code::OK, words: String::new() }
    }

    /// A report that the service is cleanly stopped.
    #[must_use]
    pub fn stopped(words: impl Into<String>) -> Self {
        Self { code: code::NOT_RUNNING, words: words.into() }
    }

    /// A report that the operation or the running service failed. Another node may succeed.
    #[must_use]
    pub fn failed(words: impl Into<String>) -> Self {
        Self { code: FAILED, words: words.into() }
    }

    /// Whether the operation succeeded or the service is running.
    #[must_use]
    pub const fn is_good(&self) -> bool {
        self.code == code::OK
    }

    /// Whether the service is cleanly stopped.
    #[must_use]
    pub const fn is_stopped(&self) -> bool {
        self.code == code::NOT_RUNNING
    }
}

impl From<&ParameterError> for Report {
    fn from(error: &ParameterError) -> Self {
        Self { code: code::NOT_CONFIGURED, words: error.to_string() }
    }
}

impl From<&PlaceError> for Report {
    fn from(error: &PlaceError) -> Self {
        let code = match error {
            PlaceError::NoInterface { .. } | PlaceError::NoNetwork { .. } => code::NOT_INSTALLED,
            PlaceError::NoHost { .. } | PlaceError::Label { .. } => code::BAD_ARGUMENTS,
        };
        Self { code, words: error.to_string() }
    }
}

/// An address that the host has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Present {
    /// The IP address.
    pub address: IpAddr,
    /// The interface's name.
    pub interface: String,
    /// Whether shimai added the address, in this run of the daemon or an earlier one.
    pub is_ours: bool,
}

/// Reports whether a virtual IP service is running, stopped or failed. For each address, `places` has its placement,
/// the link state there, and whether it is claimed (held, or waiting for its link to return).
#[must_use]
pub fn judge(places: &[(Place, Link, bool)], present: &[Present]) -> Report {
    let found = places.iter().map(|(place, link, is_claimed)| find(place, *link, *is_claimed, present));
    let faults: Vec<Fault> = found.flatten().collect();
    let words = faults.iter().map(|fault| fault.words.as_str()).collect::<Vec<_>>().join("; ");
    if faults.is_empty() {
        Report::good()
    } else if faults.len() == places.len() && faults.iter().all(|fault| fault.is_absent) {
        Report::stopped(words)
    } else {
        Report::failed(words)
    }
}

struct Fault {
    is_absent: bool,
    words: String,
}

fn find(place: &Place, link: Link, is_claimed: bool, present: &[Present]) -> Option<Fault> {
    let Place { address, interface, .. } = place;
    let fault = |is_absent, words| Some(Fault { is_absent, words });
    let own = present.iter().find(|present| present.is_ours && present.address == *address);
    match own {
        Some(own) if own.interface != *interface => {
            fault(false, format!("{address} is on interface {} instead of {interface}", own.interface))
        }
        // An IPv6 address disappears with its link and returns with it, which is not a clean stop.
        None if !is_claimed || link == Link::Up => match present.iter().find(|present| present.address == *address) {
            Some(other) => {
                fault(true, format!("{address} is on interface {}, where another program added it", other.interface))
            }
            None => fault(true, format!("{address} is not assigned on this node")),
        },
        _ => match link {
            Link::Up => None,
            Link::NoCarrier => fault(false, format!("{address} cannot be reached: {interface} has no carrier")),
            Link::Down => fault(false, format!("{address} cannot be reached: {interface} is down")),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(address: &str) -> Place {
        Place {
            address: address.parse().unwrap(),
            prefix: 24,
            interface: "eth0".into(),
            index: 2,
            label: None,
            broadcast: None,
            checks_duplicates: true,
            is_source: true,
            has_route: true,
        }
    }

    #[test]
    fn running_failed_and_cleanly_stopped_are_told_apart() {
        let ours = |address: &str, interface: &str| Present {
            address: address.parse().unwrap(),
            interface: interface.into(),
            is_ours: true,
        };
        let theirs = |address: &str| Present { is_ours: false, ..ours(address, "eth0") };
        let check = |link, is_claimed, present: &[Present], code: u8, words: &str| {
            let places = ["192.0.2.1", "192.0.2.2"].map(|address| (place(address), link, is_claimed));
            let report = judge(&places, present);
            assert_eq!(report.code, code, "{report:?}");
            assert!(report.words.contains(words), "{report:?}");
        };
        let both = [ours("192.0.2.1", "eth0"), ours("192.0.2.2", "eth0")];
        check(Link::Up, true, &both, 0, "");
        check(Link::Up, false, &both, 0, "");
        check(Link::NoCarrier, true, &both, 1, "eth0 has no carrier");
        check(Link::Down, true, &[], 1, "eth0 is down");
        check(Link::Down, false, &[], 7, "not assigned");
        check(Link::Up, true, &[], 7, "not assigned");
        check(Link::Up, true, &both[..1], 1, "192.0.2.2 is not assigned");
        check(Link::Up, true, &[theirs("192.0.2.1")], 7, "another program");
        check(Link::Up, true, &[ours("192.0.2.1", "eth1"), both[1].clone()], 1, "on interface eth1 instead of eth0");
    }
}
