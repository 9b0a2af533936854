//! Parses the parameters of the `vip` agent, under their own names or those of `ocf:heartbeat:IPaddr2`.
//!
//! One table lists each parameter with its IPaddr2 aliases and how it is handled. An unsupported IPaddr2 feature is
//! refused only if the configuration enables it.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::collections::BTreeMap;

use thiserror::Error;

/// The maximum number of addresses in one service. Each needs its own socket.
pub const ADDRESSES_MAX: usize = 64;

/// The parsed parameters of a virtual IP service, before they are matched to the host's interfaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipParameters {
    /// The addresses (at least one), each with its prefix length if one was given.
    pub addresses: Vec<(IpAddr, Option<u8>)>,
    /// The interface to use. The default is the one whose network contains the address.
    pub interface: Option<String>,
    /// The address label after the interface name, for programs that still look for `eth0:web`. IPv4 only.
    pub label: Option<String>,
    /// The broadcast address, if it is not the last one of the network. IPv4 only.
    pub broadcast: Option<Ipv4Addr>,
    /// Whether to probe for a duplicate before adding the address.
    pub checks_duplicates: bool,
    /// Whether outgoing connections may use the address as their source.
    pub is_source: bool,
    /// Whether the kernel adds a route to the address's network.
    pub has_route: bool,
}

/// Why the parameters of a virtual IP service are invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ParameterError {
    /// No address was given.
    #[error("`address` is missing: the address or addresses to hold, such as 192.0.2.10/24")]
    Missing,
    /// A parameter name is unknown.
    #[error("vip has no parameter `{name}`; its parameters are {}", known_names())]
    Unknown {
        /// The parameter name that is not known.
        name: String,
    },
    /// One parameter was set under two of its names.
    #[error("`{name}` and `{other}` are the same parameter; set only one of them")]
    Twice {
        /// One of the two names under which the parameter was set.
        name: String,
        /// The other name under which the same parameter was set.
        other: String,
    },
    /// A parameter has an invalid value.
    #[error("`{name}` cannot be `{value}`: {allowed}")]
    Value {
        /// The parameter's name, as the operator wrote it.
        name: String,
        /// The invalid value.
        value: String,
        /// A description of the allowed values.
        allowed: &'static str,
    },
}

/// How a parameter is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Handling {
    /// The value is used.
    Read,
    /// The value is ignored, because the behaviour that it tunes is automatic here.
    Ignored,
    /// Only this value, or an empty one, is accepted.
    Only(&'static str),
}

/// Each parameter's name, its IPaddr2 aliases, and how it is handled.
const PARAMETERS: &[(&str, &[&str], Handling)] = &[
    ("address", &["ip"], Handling::Read),
    ("prefix", &["cidr_netmask", "netmask"], Handling::Read),
    ("interface", &["nic"], Handling::Read),
    ("label", &["iflabel"], Handling::Read),
    ("broadcast", &[], Handling::Read),
    ("duplicate-check", &[], Handling::Read),
    ("source", &[], Handling::Read),
    ("route", &[], Handling::Read),
    ("nodad", &[], Handling::Read),
    ("preferred_lft", &[], Handling::Read),
    ("noprefixroute", &[], Handling::Read),
    ("run_arping", &[], Handling::Ignored),
    ("arp_interval", &[], Handling::Ignored),
    ("arp_count", &[], Handling::Ignored),
    ("arp_count_refresh", &[], Handling::Ignored),
    ("arp_bg", &[], Handling::Ignored),
    ("arp_mac", &[], Handling::Ignored),
    ("arp_sender", &[], Handling::Ignored),
    ("send_arp_opts", &[], Handling::Ignored),
    ("flush_routes", &[], Handling::Ignored),
    ("clusterip_hash", &[], Handling::Ignored),
    ("lvs_ipv6_addrlabel_value", &[], Handling::Ignored),
    ("lvs_support", &[], Handling::Only("false")),
    ("lvs_ipv6_addrlabel", &[], Handling::Only("false")),
    ("unique_clone_address", &[], Handling::Only("false")),
    ("mac", &[], Handling::Only("")),
    ("network_namespace", &[], Handling::Only("")),
];

/// Lists the parameter names for an error message.
pub(crate) fn known_names() -> String {
    let canonical = PARAMETERS.iter().take_while(|(name, ..)| *name != "nodad").map(|(name, ..)| *name);
    format!("{}, and those of ocf:heartbeat:IPaddr2", canonical.collect::<Vec<_>>().join(", "))
}

impl VipParameters {
    /// Parses the configured name-value pairs.
    ///
    /// # Errors
    /// The first invalid parameter, with its name and the allowed values.
    pub fn parse(given: &BTreeMap<String, String>) -> Result<Self, ParameterError> {
        let given = RawParameters::canonicalize(given)?;
        let prefix = given.read("prefix", "expected a prefix length: 1 to 32, or 1 to 128 for IPv6", length)?;
        let (interface, label) = given.interface()?;
        let parameters = Self {
            addresses: given.addresses(prefix)?,
            interface,
            label,
            broadcast: given
                .read("broadcast", "expected an IPv4 address, or + for the last address of the network", broadcast)?
                .flatten(),
            checks_duplicates: given.flag("duplicate-check")?.unwrap_or(!given.flag("nodad")?.unwrap_or(false)),
            is_source: given.flag("source")?.unwrap_or(
                given
                    .read(
                        "preferred_lft",
                        "expected `forever`, or 0 so that outgoing connections do not use the address",
                        is_preferred,
                    )?
                    .unwrap_or(true),
            ),
            has_route: given.flag("route")?.unwrap_or(!given.flag("noprefixroute")?.unwrap_or(false)),
        };
        let is_link_local = |address: &IpAddr| matches!(address, IpAddr::V6(six) if six.is_unicast_link_local());
        match parameters.addresses.iter().find(|(address, _)| is_link_local(address)) {
            Some((address, _)) if parameters.interface.is_none() => {
                Err(given.invalid_value("address", &address.to_string(), "a link-local address needs `interface`"))
            }
            _ => Ok(parameters),
        }
    }
}

/// Maps each canonical parameter name to the name that the operator used and its value.
struct RawParameters<'a>(BTreeMap<&'static str, (&'a str, &'a str)>);

impl<'a> RawParameters<'a> {
    fn canonicalize(given: &'a BTreeMap<String, String>) -> Result<Self, ParameterError> {
        let mut sorted = BTreeMap::new();
        for (name, value) in given {
            let row =
                PARAMETERS.iter().find(|(canonical, aliases, _)| canonical == name || aliases.contains(&name.as_str()));
            let Some((canonical, _, what)) = row else { return Err(ParameterError::Unknown { name: name.clone() }) };
            let value = value.trim();
            let is_off = value.is_empty() || flag(value) == Some(false);
            match what {
                // An empty value means that the parameter is unset.
                Handling::Read if value.is_empty() => {}
                Handling::Read => {
                    if let Some((other, _)) = sorted.insert(*canonical, (name.as_str(), value)) {
                        return Err(ParameterError::Twice { name: other.to_owned(), other: name.clone() });
                    }
                }
                Handling::Only("false") if !is_off => {
                    return Err(invalid_value_error(name, value, "only `false` is supported"));
                }
                Handling::Only("") if !value.is_empty() => {
                    return Err(invalid_value_error(name, value, "this parameter is not supported and must be empty"));
                }
                Handling::Ignored | Handling::Only(_) => {}
            }
        }
        Ok(Self(sorted))
    }

    /// Builds an invalid-value error, with the parameter name that the operator used.
    fn invalid_value(&self, canonical: &'static str, value: &str, allowed: &'static str) -> ParameterError {
        invalid_value_error(self.0.get(canonical).map_or(canonical, |(name, _)| name), value, allowed)
    }

    fn read<T>(
        &self,
        canonical: &'static str,
        allowed: &'static str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, ParameterError> {
        let Some((name, value)) = self.0.get(canonical) else { return Ok(None) };
        parse(value).map(Some).ok_or_else(|| invalid_value_error(name, value, allowed))
    }

    fn flag(&self, canonical: &'static str) -> Result<Option<bool>, ParameterError> {
        self.read(canonical, "expected `yes` or `no`", flag)
    }

    fn addresses(&self, prefix: Option<u8>) -> Result<Vec<(IpAddr, Option<u8>)>, ParameterError> {
        const ALLOWED: &str =
            "expected IPv4 or IPv6 host addresses, each with an optional /PREFIX, separated by commas or spaces";
        let (_, text) = self.0.get("address").ok_or(ParameterError::Missing)?;
        let mut addresses: Vec<(IpAddr, Option<u8>)> = Vec::new();
        for item in text.split([',', ' ']).filter(|item| !item.is_empty()) {
            let fault = |allowed| self.invalid_value("address", item, allowed);
            let (address, own) = item.split_once('/').map_or((item, None), |(address, own)| (address, Some(own)));
            let address: IpAddr = address.parse().ok().filter(is_single_host).ok_or_else(|| fault(ALLOWED))?;
            let own = own.map(|own| length(own).ok_or_else(|| fault(ALLOWED))).transpose()?;
            let length = own.or(prefix);
            if address.is_ipv4() && length > Some(32) {
                return Err(fault("the prefix of an IPv4 address is 1 to 32 bits long"));
            }
            if addresses.iter().any(|(other, _)| *other == address) {
                return Err(fault("it is named twice"));
            }
            addresses.push((address, length));
        }
        match addresses.len() {
            0 => Err(ParameterError::Missing),
            1..=ADDRESSES_MAX => Ok(addresses),
            _ => Err(self.invalid_value("address", text, "a service has at most 64 addresses")),
        }
    }

    /// Returns the interface name and label. Also accepts IPaddr2's old form `eth0:web`, which old configurations still
    /// use.
    fn interface(&self) -> Result<(Option<String>, Option<String>), ParameterError> {
        const INTERFACE: &str = "the name of an interface has 1 to 15 characters, no `/` and no space";
        const LABEL: &str = "a label has 1 to 13 characters, no `:` and no space";
        let written = self.0.get("interface").map(|(_, value)| value.split_once(':').unwrap_or((value, "")));
        let (name, inner) = written.map_or((None, None), |(name, label)| (Some(name), Some(label)));
        let label = inner.filter(|label| !label.is_empty()).or(self.0.get("label").map(|(_, value)| *value));
        let is_valid_name = |text: &str, length_max: usize| {
            (1..=length_max).contains(&text.len()) && text.chars().all(|c| c.is_ascii_graphic())
        };
        if let Some(name) =
            name.filter(|name| !is_valid_name(name, 15) || name.contains('/') || [".", ".."].contains(name))
        {
            return Err(self.invalid_value("interface", name, INTERFACE));
        }
        if let Some(label) = label.filter(|label| !is_valid_name(label, 13) || label.contains(':')) {
            return Err(self.invalid_value("label", label, LABEL));
        }
        Ok((name.map(str::to_owned), label.map(str::to_owned)))
    }
}

fn invalid_value_error(name: &str, value: &str, allowed: &'static str) -> ParameterError {
    ParameterError::Value { name: name.to_owned(), value: value.to_owned(), allowed }
}

fn is_single_host(address: &IpAddr) -> bool {
    let is_for_all = match address {
        IpAddr::V4(four) => four.is_broadcast() || four.octets()[0] == 0,
        IpAddr::V6(six) => six.to_ipv4_mapped().is_some() || *six == Ipv6Addr::LOCALHOST,
    };
    !(is_for_all || address.is_multicast() || address.is_unspecified())
}

/// The length of a prefix, as a number or as a mask like 255.255.255.0.
fn length(text: &str) -> Option<u8> {
    if let Ok(mask) = text.parse::<Ipv4Addr>() {
        let ones = mask.to_bits().leading_ones();
        return u8::try_from(ones).ok().filter(|ones| *ones > 0 && mask.to_bits().count_ones() == u32::from(*ones));
    }
    text.parse().ok().filter(|length| (1..=128).contains(length))
}

fn broadcast(text: &str) -> Option<Option<Ipv4Addr>> {
    if text == "+" { Some(None) } else { text.parse().ok().map(Some) }
}

fn is_preferred(text: &str) -> Option<bool> {
    match text {
        "forever" => Some(true),
        "0" | "0sec" => Some(false),
        _ => None,
    }
}

fn flag(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "yes" | "true" | "on" | "1" | "y" => Some(true),
        "no" | "false" | "off" | "0" | "n" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(given: &[(&str, &str)]) -> Result<VipParameters, String> {
        let given = given.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        VipParameters::parse(&given).map_err(|error| error.to_string())
    }

    #[test]
    fn native_and_ipaddr2_parameters_parse_the_same() {
        let canonical =
            [("address", "192.0.2.10/24"), ("interface", "eth0"), ("label", "web"), ("duplicate-check", "no")];
        let aliases =
            [("ip", "192.0.2.10"), ("cidr_netmask", "24"), ("nic", "eth0"), ("iflabel", "web"), ("nodad", "true")];
        let old = [("ip", "192.0.2.10"), ("netmask", "255.255.255.0"), ("nic", "eth0:web"), ("nodad", "1")];
        let expected = VipParameters {
            addresses: vec![("192.0.2.10".parse().unwrap(), Some(24))],
            interface: Some("eth0".into()),
            label: Some("web".into()),
            broadcast: None,
            checks_duplicates: false,
            is_source: true,
            has_route: true,
        };
        for given in [&canonical[..], &aliases, &old] {
            assert_eq!(parse(given).as_ref(), Ok(&expected), "{given:?}");
        }
    }

    #[test]
    fn a_service_has_several_addresses_of_both_families() {
        let parsed = parse(&[("address", "192.0.2.10, 2001:db8::10/64 192.0.2.11/32"), ("prefix", "28")]).unwrap();
        let lengths: Vec<_> = parsed.addresses.iter().map(|(address, length)| (address.to_string(), *length)).collect();
        let expected = [("192.0.2.10", 28), ("2001:db8::10", 64), ("192.0.2.11", 32)];
        assert_eq!(lengths, expected.map(|(address, length)| (address.to_owned(), Some(length))));
        assert!(parsed.checks_duplicates && parsed.is_source && parsed.has_route && parsed.interface.is_none());
    }

    #[test]
    fn unsupported_ipaddr2_features_are_refused_only_when_enabled() {
        let address = ("ip", "192.0.2.10");
        for ignored in [("lvs_support", "false"), ("arp_count", "5"), ("mac", ""), ("unique_clone_address", "no")] {
            assert!(parse(&[address, ignored]).is_ok(), "{ignored:?}");
        }
        for unsupported in [("lvs_support", "true"), ("mac", "02:00:00:00:00:01"), ("unique_clone_address", "yes")] {
            let error = parse(&[address, unsupported]).unwrap_err();
            assert!(error.contains(unsupported.0) && error.contains("supported"), "{error}");
        }
    }

    #[test]
    fn an_error_names_the_parameter_as_it_was_written_and_what_is_allowed() {
        let address = ("ip", "192.0.2.10");
        let check = |given: &[(&str, &str)], fragments: &[&str]| {
            let error = parse(given).unwrap_err();
            assert!(fragments.iter().all(|item| error.contains(item)), "{given:?}: {error}");
        };
        check(&[], &["`address` is missing"]);
        check(&[("ip", " , ")], &["`address` is missing"]);
        check(&[address, ("colour", "red")], &["`colour`", "interface", "IPaddr2"]);
        check(&[address, ("address", "192.0.2.11")], &["`address`", "`ip`", "only one"]);
        check(&[("ip", "192.0.2")], &["`ip` cannot be `192.0.2`", "IPv4 or IPv6"]);
        for unusable in ["0.0.0.0", "255.255.255.255", "224.0.0.1", "::", "ff02::1", "::1", "::ffff:192.0.2.1"] {
            check(&[("ip", unusable)], &[unusable, "host addresses"]);
        }
        check(&[("ip", "192.0.2.10/33")], &["192.0.2.10/33", "1 to 32"]);
        check(&[address, ("cidr_netmask", "0")], &["`cidr_netmask` cannot be `0`", "1 to 32"]);
        check(&[address, ("cidr_netmask", "255.0.255.0")], &["`cidr_netmask`"]);
        check(&[("ip", "192.0.2.10 192.0.2.10/24")], &["twice"]);
        check(&[address, ("nic", "a/b")], &["`nic` cannot be `a/b`", "15 characters"]);
        check(&[address, ("nic", "much-too-long-a-name")], &["`nic`", "15 characters"]);
        check(&[address, ("iflabel", "a:b")], &["`iflabel` cannot be `a:b`", "13 characters"]);
        check(&[address, ("duplicate-check", "perhaps")], &["`duplicate-check`", "`yes` or `no`"]);
        check(&[address, ("preferred_lft", "300")], &["`preferred_lft`", "forever"]);
        check(&[("ip", "fe80::10")], &["link-local", "interface"]);
    }
}
