//! Renders a catalog volume as `.res` text, and validates its options.

use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::cluster::catalog::{CatalogError, Volume, VolumeCopy};
use crate::cluster::state::ClusterState;
use crate::config::options::{self, OptionSpec, Section, Settable};
use crate::config::{Config, MemoryFiles, check_override};
use crate::daemon::settings::{digest, extended_settings};
use crate::model::names::nearest;
use crate::model::units::SECTOR_BYTES;

/// The comment line that marks a definition whose link uses the members' certificates. The daemon reads it from the
/// file, because it must also be able to start the volume while no cluster manager runs.
pub(super) const MEMBER_TLS_LINE: &str = "    # The link uses the certificates of the cluster members.";

/// The sections in which a volume can have options.
const SECTIONS: [Section; 4] = [Section::Options, Section::Net, Section::Disk, Section::Handlers];

/// The options that a volume cannot have, each with the reason.
const FORBIDDEN: [(&str, &str); 5] = [
    ("size", "use `shimai volume grow` to change the size"),
    ("quorum", "the cluster's quorum decides which node may write"),
    ("fencing", "the cluster's grant decides which node may write"),
    ("allow-two-primaries", "the cluster allows only one writer"),
    ("resync-after", "the resyncs of volumes cannot be ordered"),
];

/// Returns the `.res` text of a volume that has copies.
pub(in crate::daemon) fn render(state: &ClusterState, name: &str, volume: &Volume) -> String {
    let member_addresses = |node: &String| state.members.get(node).map_or(&[][..], |member| &member.addresses[..]);
    let all: Vec<&[SocketAddr]> = volume.copies.keys().map(member_addresses).filter(|it| !it.is_empty()).collect();
    // Both ends of a link need the same address family.
    let is_common = |address: &&SocketAddr| all.iter().all(|of| of.iter().any(|it| it.is_ipv6() == address.is_ipv6()));
    let is_ipv6 = all.iter().copied().flatten().find(is_common).is_some_and(SocketAddr::is_ipv6);
    let address = |node: &String| {
        let own = member_addresses(node);
        match own.iter().find(|address| address.is_ipv6() == is_ipv6).or(own.first()).copied() {
            Some(mut address) => {
                address.set_port(volume.port);
                address
            }
            // The node has left the cluster. It stays a peer, so that the other copy tracks what it lacks.
            None if is_ipv6 => SocketAddr::new(Ipv6Addr::LOCALHOST.into(), 1),
            None => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 1),
        }
    };
    let hosts =
        volume.copies.iter().map(|(node, copy)| host(node, copy, copy.address.unwrap_or_else(|| address(node))));
    resource(name, volume, &hosts.collect::<String>())
}

/// Checks that a node could run the volume with its options.
pub(in crate::daemon) fn check(name: &str, volume: &Volume) -> Result<(), CatalogError> {
    let example = |node: &str, node_id: u8| {
        let mut copy = VolumeCopy::default();
        (copy.node_id, copy.disk.path) = (node_id, "/disk".into());
        host(node, &copy, SocketAddr::new(IpAddr::from([192, 0, 2, 1 + node_id]), 7788))
    };
    let text = resource(name, volume, &(example("a", 0) + &example("b", 1)));
    let invalid = |why: String| CatalogError::usage(format!("the options of {name} are invalid: {why}"));
    let config = Config::load("volume.res", &MemoryFiles::single("volume.res", text))
        .map_err(|errors| invalid(errors.first().map(|error| error.kind.to_string()).unwrap_or_default()))?;
    let resource = config.resolve(name, "a").map_err(|error| invalid(error.to_string()))?;
    extended_settings(&resource, [0; 32])
        .and_then(|_| digest(&resource, "verify-alg", volume.options.get("net.verify-alg").map(String::as_str)))
        .map(drop)
        .map_err(|error| invalid(error.to_string()))
}

/// Applies `OPTION=VALUE` pairs to a volume. An empty value resets the option.
pub(in crate::daemon) fn apply_options(volume: &mut Volume, options: &[(String, String)]) -> Result<(), CatalogError> {
    for (name, value) in options {
        let spec = find_option(name)?;
        let key = format!("{}.{}", spec.section.keyword(), spec.name);
        if !value.is_empty() {
            check_value(spec, value)?;
        }
        if spec.name == "tls" {
            if !volume.copies.is_empty() {
                return Err(CatalogError::usage("tls can only be chosen when a volume is created"));
            }
            volume.uses_member_tls = value != "no";
        } else if value.is_empty() {
            volume.options.remove(&key);
        } else {
            volume.options.insert(key, value.clone());
        }
    }
    Ok(())
}

fn find_option(name: &str) -> Result<&'static OptionSpec, CatalogError> {
    let Some(spec) = SECTIONS.into_iter().find_map(|section| options::find(section, name)) else {
        let known = SECTIONS.into_iter().flat_map(options::section).filter(|spec| spec.effect).map(|spec| spec.name);
        return Err(CatalogError::usage(match nearest(name, known) {
            Some(nearest) => format!("there is no volume option {name:?}; did you mean {nearest}?"),
            None => format!("there is no volume option {name:?}"),
        }));
    };
    match FORBIDDEN.iter().find(|(forbidden, _)| *forbidden == spec.name) {
        Some((_, why)) => Err(CatalogError::usage(format!("a volume cannot have the option {name}: {why}"))),
        None => Ok(spec),
    }
}

fn check_value(spec: &OptionSpec, value: &str) -> Result<(), CatalogError> {
    let name = spec.name;
    if !spec.effect {
        return Err(CatalogError::usage(format!("the option {name} has no effect in shimai")));
    }
    if value.chars().any(char::is_control) {
        return Err(CatalogError::usage(format!("the value of {name} contains a control character")));
    }
    // `check` validates text. Its errors do not quote a secret.
    let is_text = matches!(spec.kind, options::Kind::Text(_));
    match Settable::ALL.into_iter().find(|group| group.section() == spec.section).filter(|_| !is_text) {
        Some(group) => check_override(group, name, value).map_err(|error| CatalogError::usage(error.to_string())),
        None => Ok(()),
    }
}

fn resource(name: &str, volume: &Volume, hosts: &str) -> String {
    let mut options = volume.options.clone();
    options.insert("disk.size".into(), format!("{}s", volume.size / SECTOR_BYTES));
    let mut text = format!("resource {} {{\n", quoted(name));
    if volume.uses_member_tls {
        options.insert("net.tls".into(), "yes".into());
        let _ = writeln!(text, "{MEMBER_TLS_LINE}");
    }
    for section in Section::ALL.iter().map(|section| section.keyword()) {
        let mut lines = String::new();
        for (key, value) in &options {
            if let Some(option) = key.strip_prefix(section).and_then(|rest| rest.strip_prefix('.')) {
                let _ = writeln!(lines, "        {option} {};", quoted(value));
            }
        }
        if !lines.is_empty() {
            let _ = write!(text, "    {section} {{\n{lines}    }}\n");
        }
    }
    text + hosts + "}\n"
}

fn host(node: &str, copy: &VolumeCopy, address: SocketAddr) -> String {
    let family = if address.is_ipv6() { "ipv6" } else { "ipv4" };
    let lines = [
        format!("node-id {}", copy.node_id),
        format!("address {family} {address}"),
        format!("device minor {}", copy.minor),
        format!("disk {}", quoted(&copy.disk.path)),
        format!("meta-disk {}", copy.disk.meta_disk.as_deref().unwrap_or("internal")),
    ];
    let node = if node.bytes().all(|byte| byte.is_ascii_digit()) { format!("\"{node}\"") } else { quoted(node) };
    format!("    on {node} {{\n        {};\n    }}\n", lines.join(";\n        "))
}

/// Puts a value in quotes unless it is a short plain word.
fn quoted(value: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte);
    if (1..=64).contains(&value.len()) && value.bytes().all(is_plain) {
        return value.to_owned();
    }
    format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use proptest::test_runner::{Config as ProptestConfig, RngSeed};

    use super::*;
    use crate::cluster::state::{Member, MemberKind};
    use crate::config::Resource;

    fn volume(options: &[(&str, &str)]) -> Result<Volume, String> {
        let mut volume = Volume::default();
        (volume.size, volume.port, volume.uses_member_tls) = (8 << 20, 17_000, true);
        let options: Vec<_> = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        apply_options(&mut volume, &options).and_then(|()| check("data", &volume)).map_err(|error| error.message)?;
        for (node, node_id) in [("alpha", 0), ("bravo", 1)] {
            let mut copy = VolumeCopy::default();
            (copy.node_id, copy.minor, copy.disk.path) = (node_id, 10_000, format!("/my pool/{node}.img"));
            volume.copies.insert(node.into(), copy);
        }
        Ok(volume)
    }

    fn resolved(volume: &Volume, members: &[(&str, &[&str])]) -> Resource {
        let mut state = ClusterState::default();
        for (number, (node, addresses)) in (1..).zip(members) {
            let addresses = addresses.iter().map(|address| address.parse().unwrap()).collect();
            let member =
                Member { number, kind: MemberKind::Node, addresses, fingerprint: String::new(), incarnation: None };
            state.members.insert((*node).into(), member);
        }
        let text = render(&state, "data", volume);
        let config = Config::load("t.res", &MemoryFiles::single("t.res", text.clone()));
        config.unwrap_or_else(|errors| panic!("{text}{errors:?}")).resolve("data", "alpha").unwrap()
    }

    const PAIR: &[(&str, &[&str])] = &[("alpha", &["10.0.0.1:7780"]), ("bravo", &["10.0.0.2:7780"])];

    #[test]
    fn definition_has_the_size_disks_and_options_of_the_volume() {
        let resource = resolved(&volume(&[("ping-int", "7"), ("rate", "9M"), ("rate", "")]).unwrap(), PAIR);
        let (disk, peer) = (&resource.volumes[0], &resource.peers[0]);
        assert_eq!((disk.options.size_sectors, disk.minor), (16_384, 10_000));
        assert_eq!(disk.disk.as_deref(), Some("/my pool/alpha.img"));
        assert_eq!((peer.address.host.as_str(), peer.address.port), ("10.0.0.2", 17_000));
        assert_eq!((peer.net.tls, peer.net.ping_int.as_secs()), (true, 7));
        assert!(!resolved(&volume(&[("tls", "no")]).unwrap(), PAIR).peers[0].net.tls);
    }

    #[test]
    fn link_uses_an_address_family_that_both_members_have() {
        let members: &[(&str, &[&str])] =
            &[("alpha", &["10.0.0.1:7780", "[fd00::1]:7780"]), ("bravo", &["[fd00::2]:7780"])];
        assert_eq!(resolved(&volume(&[]).unwrap(), members).peers[0].my_address.host, "fd00::1");
    }

    #[test]
    fn node_that_has_left_the_cluster_stays_a_peer() {
        assert_eq!(resolved(&volume(&[]).unwrap(), &PAIR[..1]).peers[0].name, "bravo");
    }

    #[test]
    fn invalid_options_are_refused_with_the_cause() {
        for (name, value, expected) in [
            ("pingint", "7", "did you mean ping-int"),
            ("ping-int", "500", "500"),
            ("size", "1G", "volume grow"),
            ("allow-two-primaries", "yes", "only one writer"),
            ("tcp-cork", "no", "no effect"),
            ("tls", "maybe", "maybe"),
            ("verify-alg", "rot13", "rot13"),
            ("on-congestion", "pull-ahead", "protocol A"),
            ("split-brain", "a\nb", "control character"),
        ] {
            let error = volume(&[(name, value)]).unwrap_err();
            assert!(error.contains(expected), "{name}={value}: {error}");
        }
    }

    proptest::proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_handler_text_is_read_back_unchanged(command in "[ -~]{1,100}") {
            let resource = resolved(&volume(&[("split-brain", &command)]).unwrap(), PAIR);
            proptest::prop_assert_eq!(resource.handlers.values().collect::<Vec<_>>(), [&command]);
        }
    }
}
