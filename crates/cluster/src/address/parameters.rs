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
pub struct Parameters {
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
    #[error("vip has no parameter `{name}`; its parameters are {}", known())]
    Unknown {
        /// The unknown name.
        name: String,
    },
    /// One parameter was set under two of its names.
    #[error("`{name}` and `{other}` are the same parameter; set only one of them")]
    Twice {
        /// The first name.
        name: String,
        /// The second name.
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
enum Use {
    /// The value is used.
    Read,
    /// The value is ignored, because the behaviour that it tunes is automatic here.
    Idle,
    /// Only this value, or an empty one, is accepted.
    Only(&'static str),
}

/// Each parameter's name, its IPaddr2 aliases, and how it is handled.
const WORDS: &[(&str, &[&str], Use)] = &[
    ("address", &["ip"], Use::Read),
    ("prefix", &["cidr_netmask", "netmask"], Use::Read),
    ("interface", &["nic"], Use::Read),
    ("label", &["iflabel"], Use::Read),
    ("broadcast", &[], Use::Read),
    ("duplicate-check", &[], Use::Read),
    ("source", &[], Use::Read),
    ("route", &[], Use::Read),
    ("nodad", &[], Use::Read),
    ("preferred_lft", &[], Use::Read),
    ("noprefixroute", &[], Use::Read),
    ("run_arping", &[], Use::Idle),
    ("arp_interval", &[], Use::Idle),
    ("arp_count", &[], Use::Idle),
    ("arp_count_refresh", &[], Use::Idle),
    ("arp_bg", &[], Use::Idle),
    ("arp_mac", &[], Use::Idle),
    ("arp_sender", &[], Use::Idle),
    ("send_arp_opts", &[], Use::Idle),
    ("flush_routes", &[], Use::Idle),
    ("clusterip_hash", &[], Use::Idle),
    ("lvs_ipv6_addrlabel_value", &[], Use::Idle),
    ("lvs_support", &[], Use::Only("false")),
    ("lvs_ipv6_addrlabel", &[], Use::Only("false")),
    ("unique_clone_address", &[], Use::Only("false")),
    ("mac", &[], Use::Only("")),
    ("network_namespace", &[], Use::Only("")),
];

/// Lists the parameter names for an error message.
pub(crate) fn known() -> String {
    let ours = WORDS.iter().take_while(|(name, ..)| *name != "nodad").map(|(name, ..)| *name);
    format!("{}, and those of ocf:heartbeat:IPaddr2", ours.collect::<Vec<_>>().join(", "))
}

impl Parameters {
    /// Parses the configured name-value pairs.
    ///
    /// # Errors
    /// The first invalid parameter, with its name and the allowed values.
    pub fn parse(said: &BTreeMap<String, String>) -> Result<Self, ParameterError> {
        let said = Said::sort(said)?;
        let prefix = said.read("prefix", "expected a prefix length: 1 to 32, or 1 to 128 for IPv6", length)?;
        let (interface, label) = said.interface()?;
        let parameters = Self {
            addresses: said.addresses(prefix)?,
            interface,
            label,
            broadcast: said
                .read("broadcast", "expected an IPv4 address, or + for the last address of the network", broadcast)?
                .flatten(),
            checks_duplicates: said.flag("duplicate-check")?.unwrap_or(!said.flag("nodad")?.unwrap_or(false)),
            is_source: said.flag("source")?.unwrap_or(
                said.read(
                    "preferred_lft",
                    "expected `forever`, or 0 so that outgoing connections do not use the address",
                    is_preferred,
                )?
                .unwrap_or(true),
            ),
            has_route: said.flag("route")?.unwrap_or(!said.flag("noprefixroute")?.unwrap_or(false)),
        };
        let is_link_local = |address: &IpAddr| matches!(address, IpAddr::V6(six) if six.is_unicast_link_local());
        match parameters.addresses.iter().find(|(address, _)| is_link_local(address)) {
            Some((address, _)) if parameters.interface.is_none() => {
                Err(said.fault("address", &address.to_string(), "a link-local address needs `interface`"))
            }
            _ => Ok(parameters),
        }
    }
}

/// Maps each canonical parameter name to the name that the operator used and its value.
struct Said<'a>(BTreeMap<&'static str, (&'a str, &'a str)>);

impl<'a> Said<'a> {
    fn sort(said: &'a BTreeMap<String, String>) -> Result<Self, ParameterError> {
        let mut sorted = BTreeMap::new();
        for (name, value) in said {
            let row = WORDS.iter().find(|(ours, theirs, _)| ours == name || theirs.contains(&name.as_str()));
            let Some((ours, _, what)) = row else { return Err(ParameterError::Unknown { name: name.clone() }) };
            let value = value.trim();
            let is_off = value.is_empty() || flag(value) == Some(false);
            match what {
                // An empty value means that the parameter is unset.
                Use::Read if value.is_empty() => {}
                Use::Read => {
                    if let Some((other, _)) = sorted.insert(*ours, (name.as_str(), value)) {
                        return Err(ParameterError::Twice { name: other.to_owned(), other: name.clone() });
                    }
                }
                Use::Only("false") if !is_off => return Err(refused(name, value, "only `false` is supported")),
                Use::Only("") if !value.is_empty() => {
                    return Err(refused(name, value, "this parameter is not supported and must be empty"));
                }
                Use::Idle | Use::Only(_) => {}
            }
        }
        Ok(Self(sorted))
    }

    /// Builds an invalid-value error, with the parameter name that the operator used.
    fn fault(&self, ours: &'static str, value: &str, allowed: &'static str) -> ParameterError {
        refused(self.0.get(ours).map_or(ours, |(name, _)| name), value, allowed)
    }

    fn read<T>(
        &self,
        ours: &'static str,
        allowed: &'static str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, ParameterError> {
        let Some((name, value)) = self.0.get(ours) else { return Ok(None) };
        parse(value).map(Some).ok_or_else(|| refused(name, value, allowed))
    }

    fn flag(&self, ours: &'static str) -> Result<Option<bool>, ParameterError> {
        self.read(ours, "expected `yes` or `no`", flag)
    }

    fn addresses(&self, prefix: Option<u8>) -> Result<Vec<(IpAddr, Option<u8>)>, ParameterError> {
        const ALLOWED: &str =
            "expected IPv4 or IPv6 host addresses, each with an optional /PREFIX, separated by commas or spaces";
        let (_, text) = self.0.get("address").ok_or(ParameterError::Missing)?;
        let mut addresses: Vec<(IpAddr, Option<u8>)> = Vec::new();
        for word in text.split([',', ' ']).filter(|word| !word.is_empty()) {
            let fault = |allowed| self.fault("address", word, allowed);
            let (address, own) = word.split_once('/').map_or((word, None), |(address, own)| (address, Some(own)));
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
            _ => Err(self.fault("address", text, "a service has at most 64 addresses")),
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
        let is_word =
            |text: &str, most: usize| (1..=most).contains(&text.len()) && text.chars().all(|c| c.is_ascii_graphic());
        if let Some(name) = name.filter(|name| !is_word(name, 15) || name.contains('/') || [".", ".."].contains(name)) {
            return Err(self.fault("interface", name, INTERFACE));
        }
        if let Some(label) = label.filter(|label| !is_word(label, 13) || label.contains(':')) {
            return Err(self.fault("label", label, LABEL));
        }
        Ok((name.map(str::to_owned), label.map(str::to_owned)))
    }
}

fn refused(name: &str, value: &str, allowed: &'static str) -> ParameterError {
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

    fn parse(said: &[(&str, &str)]) -> Result<Parameters, String> {
        let said = said.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Parameters::parse(&said).map_err(|error| error.to_string())
    }

    #[test]
    fn native_and_ipaddr2_parameters_parse_the_same() {
        let ours = [("address", "192.0.2.10/24"), ("interface", "eth0"), ("label", "web"), ("duplicate-check", "no")];
        let theirs =
            [("ip", "192.0.2.10"), ("cidr_netmask", "24"), ("nic", "eth0"), ("iflabel", "web"), ("nodad", "true")];
        let old = [("ip", "192.0.2.10"), ("netmask", "255.255.255.0"), ("nic", "eth0:web"), ("nodad", "1")];
        let expected = Parameters {
            addresses: vec![("192.0.2.10".parse().unwrap(), Some(24))],
            interface: Some("eth0".into()),
            label: Some("web".into()),
            broadcast: None,
            checks_duplicates: false,
            is_source: true,
            has_route: true,
        };
        for said in [&ours[..], &theirs, &old] {
            assert_eq!(parse(said).as_ref(), Ok(&expected), "{said:?}");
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
        for idle in [("lvs_support", "false"), ("arp_count", "5"), ("mac", ""), ("unique_clone_address", "no")] {
            assert!(parse(&[address, idle]).is_ok(), "{idle:?}");
        }
        for asked in [("lvs_support", "true"), ("mac", "02:00:00:00:00:01"), ("unique_clone_address", "yes")] {
            let error = parse(&[address, asked]).unwrap_err();
            assert!(error.contains(asked.0) && error.contains("supported"), "{error}");
        }
    }

    #[test]
    fn an_error_names_the_parameter_as_it_was_written_and_what_is_allowed() {
        let address = ("ip", "192.0.2.10");
        let check = |said: &[(&str, &str)], words: &[&str]| {
            let error = parse(said).unwrap_err();
            assert!(words.iter().all(|word| error.contains(word)), "{said:?}: {error}");
        };
        check(&[], &["`address` is missing"]);
        check(&[("ip", " , ")], &["`address` is missing"]);
        check(&[address, ("colour", "red")], &["`colour`", "interface", "IPaddr2"]);
        check(&[address, ("address", "192.0.2.11")], &["`address`", "`ip`", "only one"]);
        check(&[("ip", "192.0.2")], &["`ip` cannot be `192.0.2`", "IPv4 or IPv6"]);
        for nobody in ["0.0.0.0", "255.255.255.255", "224.0.0.1", "::", "ff02::1", "::1", "::ffff:192.0.2.1"] {
            check(&[("ip", nobody)], &[nobody, "host addresses"]);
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
