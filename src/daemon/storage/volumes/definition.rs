//! Renders a catalog volume as `.res` text, and validates its options.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use shimai_cluster::catalog::{self, CHECKSUM_DISK_OPTION, NewCopy, QUORUM_OPTIONS, Volume, VolumeCopy};
use shimai_cluster::state::ClusterState;
use shimai_config::options::{self, OptionSpec, Section, Settable};
use shimai_config::{Config, MemoryFiles, check_override};
use shimai_model::Error;
use shimai_model::advice::{Advice, StorageAction};
use shimai_model::copies::{CopyHost, CopySet};
use shimai_model::member::PLACEHOLDER_PORT;
use shimai_model::names::{AUTOMATIC_CHECKSUM_DISK, nearest};
use shimai_model::units::SECTOR_BYTES;
use shimai_watch::storage_view::SECRET_MASK;

use crate::host::volume_files::MEMBER_TLS_LINE;
use crate::settings::{digest, settings};

/// The path of a disk that its node has yet to build. No file can have it.
const UNBUILT_DISK: &str = "/dev/null/not-built-yet";

/// The sections in which a volume can have options.
const SECTIONS: [Section; 4] = [Section::Options, Section::Net, Section::Disk, Section::Handlers];

/// The options that a volume cannot have, each with the reason.
const FORBIDDEN: [(&str, &str); 5] = [
    ("size", "use `shimai volume grow` to change the size"),
    ("fencing", "the cluster's grant decides which node may write"),
    ("allow-two-primaries", "the cluster allows only one writer"),
    ("resync-after", "the resyncs of volumes cannot be ordered"),
    ("resync-controller", "a resync paces itself unless an option such as c-plan-ahead is set"),
];

/// The option of the catalog itself that `.res` files do not have.
const REBUILD_AFTER: &str = "rebuild-after";

/// The option of the catalog that lets network clients write to a volume that the cluster mounts.
pub(crate) const NETWORK_WRITES: &str = "allow-network-writes";

/// The option that turns the block checksums on or off.
pub(crate) const CHECKSUMS: &str = "checksums";

/// Returns the `.res` text of a volume that has copies.
pub(crate) fn render(state: &ClusterState, name: &str, volume: &Volume) -> String {
    let is_ipv6 = common_family(state, volume.hosts().map(|(node, copy)| (node, copy.address))) == Some(true);
    let address = |node: &String, copy: &VolumeCopy| {
        let own = member_addresses(state, node);
        match own.iter().find(|address| address.is_ipv6() == is_ipv6).or(own.first()).copied() {
            Some(mut address) => {
                address.set_port(volume.port);
                address
            }
            // The node has left the cluster or lost its address. It stays a peer, so that the other copy tracks what it lacks.
            None if volume.is_multi_copy => {
                // Two peers are told apart by their IP addresses.
                let ip = Ipv4Addr::new(127, 0, 254, copy.node_id.saturating_add(1));
                SocketAddr::new(if is_ipv6 { ip.to_ipv6_mapped().into() } else { ip.into() }, PLACEHOLDER_PORT)
            }
            None if is_ipv6 => SocketAddr::new(Ipv6Addr::LOCALHOST.into(), PLACEHOLDER_PORT),
            None => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), PLACEHOLDER_PORT),
        }
    };
    let set = catalog::copy_set(state, name).filter(|_| volume.is_multi_copy);
    let hosts = volume
        .hosts()
        .map(|(node, copy)| host(volume, node, copy, copy.address.unwrap_or_else(|| address(node, copy)), set));
    resource(name, volume, &hosts.collect::<String>(), set)
}

fn member_addresses<'a>(state: &'a ClusterState, node: &str) -> &'a [SocketAddr] {
    state
        .members
        .get(node)
        .filter(|_| !catalog::has_lost_address(state, node))
        .map_or(&[][..], |member| &member.addresses[..])
}

/// Whether the hosts replicate over IPv6, because both ends of a link need the same address family. `None` if no family is
/// common to all. A host can have an address of its own, instead of the member's.
fn common_family<'a>(
    state: &ClusterState,
    hosts: impl Iterator<Item = (&'a String, Option<SocketAddr>)>,
) -> Option<bool> {
    let all = hosts.map(|(node, own)| own.map_or_else(|| member_addresses(state, node).to_vec(), |own| vec![own]));
    let all: Vec<Vec<SocketAddr>> = all.filter(|addresses| !addresses.is_empty()).collect();
    let is_common = |is_ipv6: &bool| all.iter().all(|of| of.iter().any(|it| it.is_ipv6() == *is_ipv6));
    all.iter().flatten().map(SocketAddr::is_ipv6).find(is_common)
}

/// Checks that a new host can reach all others.
pub(crate) fn check_address_family(
    state: &ClusterState,
    name: &str,
    volume: &Volume,
    request: &NewCopy,
) -> Result<(), Error> {
    let hosts = volume.hosts().map(|(node, copy)| (node, copy.address));
    let node = &request.node;
    match common_family(state, hosts.chain([(node, request.address)])) {
        Some(_) => Ok(()),
        None => Err(Error::usage(format!(
            "{node} and the hosts of {name} have no address family in common; choose an address with --address"
        ))),
    }
}

/// Checks that a node could run the volume with its options.
pub(crate) fn check(name: &str, volume: &Volume) -> Result<(), Error> {
    let invalid = |why: String| Error::usage(format!("the options of {name} are invalid: {why}"));
    let mut set = CopySet::default();
    let (nodes, set) = if volume.is_multi_copy {
        check_multi_copy_options(name, volume)?;
        let nodes = &["a", "b", "c"];
        set.hosts = nodes.iter().map(|node| ((*node).to_owned(), CopyHost::default())).collect();
        (&nodes[..], Some(&set))
    } else {
        check_pair_options(volume)?;
        (&["a", "b"][..], None)
    };
    let example = |(node_id, node): (u8, &&str)| {
        let mut copy = VolumeCopy::default();
        (copy.node_id, copy.disk.path) = (node_id, "/disk".into());
        host(volume, node, &copy, SocketAddr::new(IpAddr::from([192, 0, 2, 1 + node_id]), 7788), set)
    };
    let text = resource(name, volume, &(0..).zip(nodes).map(example).collect::<String>(), set);
    let config = Config::load("volume.res", &MemoryFiles::single("volume.res", text))
        .map_err(|errors| invalid(errors.first().map(|error| error.kind.to_string()).unwrap_or_default()))?;
    let resource = config.resolve(name, "a").map_err(|error| invalid(error.to_string()))?;
    if volume.is_multi_copy {
        resource.check_multi_copy().map_err(|error| invalid(error.to_string()))?;
    }
    settings(&resource, [0; 32])
        .and_then(|_| digest(&resource, "verify-alg", volume.options.get("net.verify-alg").map(String::as_str)))
        .map(drop)
        .map_err(|error| invalid(error.to_string()))
}

/// Checks that the definition of a volume loads with the host that `edit` has planned.
pub(crate) fn check_new_host(edit: &mut catalog::Edit<'_>, name: &str, request: &NewCopy) -> Result<(), Error> {
    let mut volume = edit.volume(name)?.clone();
    volume.is_multi_copy = volume.will_be_multi_copy();
    check_address_family(edit.state, name, &volume, request)?;
    check(name, &volume).map_err(|error| error.next(format!("volume show {name}")))
}

fn check_pair_options(volume: &Volume) -> Result<(), Error> {
    if let Some(key) = volume.options.keys().find(|key| catalog::is_multi_copy_option(key)) {
        let option = key.trim_start_matches("options.");
        return Err(Error::usage(format!(
            "a two-copy volume cannot have the option {option}: the cluster's quorum decides which node may write"
        )));
    }
    Ok(())
}

fn check_multi_copy_options(name: &str, volume: &Volume) -> Result<(), Error> {
    if volume.options.get("net.protocol").is_some_and(|it| !it.eq_ignore_ascii_case("C")) {
        let add = StorageAction::AddCopy { volume: name.into(), node: "NODE".into(), is_asynchronous: true };
        let advice = Advice::from(add).note("for an asynchronous copy");
        return Err(Error::usage("a volume with more than two hosts needs protocol C").advise(advice));
    }
    Ok(())
}

/// The name of an option without the section that replies put before it, such as `checksums` for `disk.checksums`.
pub(crate) fn plain_name(name: &str) -> &str {
    let is_in_section =
        |(section, option): &(&str, &str)| find_option(option).is_ok_and(|spec| spec.section.keyword() == *section);
    name.split_once('.').filter(is_in_section).map_or(name, |(_, option)| option)
}

/// Gives each option of a request its [`plain_name`].
pub(crate) fn remove_sections(options: &mut BTreeMap<String, String>) -> Result<(), Error> {
    for (name, value) in std::mem::take(options) {
        let name = plain_name(&name);
        if options.insert(name.into(), value.clone()).is_some_and(|other| other != value) {
            return Err(Error::usage(format!(
                "the option {name} is given with and without its section, and the values differ; give it once"
            )));
        }
    }
    Ok(())
}

/// Applies `OPTION=VALUE` pairs to a volume. An empty value resets the option, and the value in its view changes nothing.
pub(crate) fn apply_options(volume: &mut Volume, options: &[(String, String)]) -> Result<(), Error> {
    for (name, value) in options {
        if name == REBUILD_AFTER {
            let seconds = match value.as_str() {
                "" => Ok(None),
                "off" => Ok(Some(Volume::NO_REBUILD_SECONDS)),
                interval => catalog::parse_interval(interval).map(Some),
            };
            volume.rebuild_after_seconds = seconds.map_err(|why| Error::usage([name, why].join(": ")))?;
            continue;
        }
        if name == NETWORK_WRITES {
            if !["yes", "no", ""].contains(&value.as_str()) {
                return Err(Error::usage(format!("the option {name} must be yes or no, not {value:?}")));
            }
            volume.allows_network_writes = value == "yes";
            continue;
        }
        if name == CHECKSUMS {
            if !["on", "off", ""].contains(&value.as_str()) {
                return Err(Error::usage(format!("the option {name} must be on or off, not {value:?}")));
            }
            volume.switch_checksums(value != "off");
            continue;
        }
        let spec = find_option(name)?;
        let key = format!("{}.{}", spec.section.keyword(), spec.name);
        let is_mask = key.ends_with("secret") && value == SECRET_MASK;
        if volume.options.get(&key).is_some_and(|old| is_mask || old == value && !volume.copies.is_empty()) {
            continue;
        }
        if is_mask {
            return Err(Error::usage(format!(
                "the value of {name} is the mask that hides a secret in replies; give the secret itself"
            )));
        }
        let has_adopted_disk = volume.copies.values().any(|copy| copy.disk.pool.is_none());
        let is_place = value.starts_with('/') || value == AUTOMATIC_CHECKSUM_DISK;
        if key == CHECKSUM_DISK_OPTION && !(value.is_empty() || has_adopted_disk && is_place) {
            return Err(Error::usage(
                "checksum-disk needs an absolute path and an adopted disk; a disk of a pool holds its own checksums",
            ));
        }
        if !value.is_empty() {
            check_value(spec, value)?;
        }
        if spec.name == "tls" {
            volume.uses_member_tls = value != "no";
            volume.options.remove(&key);
            volume.options.extend((value == "no").then(|| (key, value.clone())));
        } else if value.is_empty() {
            volume.options.remove(&key);
        } else {
            volume.options.insert(key, value.clone());
        }
    }
    Ok(())
}

/// The options of a multi-copy volume that only a pair uses.
pub(crate) fn ignored_options(volume: &Volume) -> impl Iterator<Item = &'static str> {
    volume.options.iter().filter(|_| volume.will_be_multi_copy()).filter_map(|(key, value)| {
        let spec = find_option(key.split_once('.')?.1).ok()?;
        shimai_config::is_ignored_by_copies(spec, value).then_some(spec.name)
    })
}

/// The options that a backup passes on to a new volume, by the names of `volume create`.
pub(crate) fn portable_options(volume: &Volume) -> std::collections::BTreeMap<String, String> {
    let all = volume.options.iter().filter_map(|(key, value)| Some((find_option(key.split_once('.')?.1).ok()?, value)));
    let portable = all.filter(|(spec, value)| options::is_portable(spec.name) && check_value(spec, value).is_ok());
    portable.map(|(spec, value)| (spec.name.to_owned(), value.clone())).collect()
}

/// Whether the value of an option is a command.
pub(crate) fn is_handler(name: &str) -> bool {
    find_option(name).is_ok_and(|spec| spec.section.keyword() == "handlers")
}

fn find_option(name: &str) -> Result<&'static OptionSpec, Error> {
    SECTIONS.into_iter().find_map(|section| options::find(section, name)).ok_or_else(|| {
        let known = SECTIONS.into_iter().flat_map(options::section).filter(|spec| spec.effect).map(|spec| spec.name);
        Error::usage(match nearest(name, known.chain([REBUILD_AFTER, NETWORK_WRITES])) {
            _ if name == "copies" => {
                "there is no volume option \"copies\"; use volume create --copies, volume add-copy or volume remove-copy".to_owned()
            }
            _ if name == "minimum" => "there is no volume option \"minimum\"; the option quorum sets the minimum".to_owned(),
            Some(nearest) => format!("there is no volume option {name:?}; did you mean {nearest}?"),
            None => format!("there is no volume option {name:?}"),
        })
    })
}

fn check_value(spec: &OptionSpec, value: &str) -> Result<(), Error> {
    let name = spec.name;
    // An adopted volume may have such an option, so resetting it is allowed.
    if let Some((_, why)) = FORBIDDEN.iter().find(|(forbidden, _)| *forbidden == name) {
        return Err(Error::usage(format!("a volume cannot have the option {name}: {why}")));
    }
    if !spec.effect {
        return Err(Error::usage(format!("the option {name} has no effect in shimai")));
    }
    if value.chars().any(char::is_control) {
        return Err(Error::usage(format!("the value of {name} contains a control character")));
    }
    // `check` validates text. Its errors do not quote a secret.
    let is_text = matches!(spec.kind, options::Kind::Text(_) | options::Kind::Interval);
    match Settable::ALL.into_iter().find(|group| group.section() == spec.section).filter(|_| !is_text) {
        Some(group) => check_override(group, name, value).map_err(|error| Error::usage(error.to_string())),
        None => Ok(()),
    }
}

fn resource(name: &str, volume: &Volume, hosts: &str, set: Option<&CopySet>) -> String {
    let mut options = volume.options.clone();
    options.remove(CHECKSUM_DISK_OPTION);
    if let Some(set) = set {
        // The option also keeps a resource with only two hosts under the multi-copy rules.
        let [by_quorum, by_redundancy] = QUORUM_OPTIONS;
        options.remove(by_redundancy);
        if set.copies().count() == 1 {
            // A resource with one host needs both options for that.
            options.insert(by_redundancy.into(), "1".into());
        }
        options.insert(by_quorum.into(), quorum(set, set.site).to_string());
    }
    options.insert("disk.size".into(), format!("{}s", volume.size / SECTOR_BYTES));
    let mut text = format!("resource {} {{\n", quoted(name));
    if volume.uses_member_tls {
        options.insert("net.tls".into(), "yes".into());
        let _ = writeln!(text, "{MEMBER_TLS_LINE}");
    } else if volume.hosts().all(|(_, copy)| copy.address.is_none()) {
        // Release 0.5.0 stores no option for `volume create tls=no`. An adopted volume has its own addresses.
        options.entry("net.tls".into()).or_insert_with(|| "no".into());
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
    text + hosts + &set.map(connections).unwrap_or_default() + "}\n"
}

/// The value of the option `quorum` that gives a site its minimum. DRBD counts diskless hosts in it.
fn quorum(set: &CopySet, site: u8) -> usize {
    set.minimum(site) + set.hosts.values().filter(|host| host.site == site && host.is_diskless).count()
}

/// A mesh for each site, and a connection with protocol A for each two hosts of different sites.
fn connections(set: &CopySet) -> String {
    let mut sites: BTreeMap<u8, Vec<String>> = BTreeMap::new();
    for (node, host) in &set.hosts {
        sites.entry(host.site).or_default().push(host_name(node));
    }
    let mut text = String::new();
    for (site, hosts) in &sites {
        if hosts.len() > 1 {
            let _ = writeln!(text, "    connection-mesh {{ hosts {}; }}", hosts.join(" "));
        }
        let others = sites.iter().filter(|(other, _)| *other > site).flat_map(|(_, hosts)| hosts);
        for (one, other) in others.flat_map(|other| hosts.iter().map(move |one| (one, other))) {
            let _ = writeln!(text, "    connection {{ host {one}; host {other}; net {{ protocol A; }} }}");
        }
    }
    text
}

fn host(volume: &Volume, node: &str, copy: &VolumeCopy, address: SocketAddr, set: Option<&CopySet>) -> String {
    let family = if address.is_ipv6() { "ipv6" } else { "ipv4" };
    let own = set.and_then(|set| Some((set, set.hosts.get(node)?)));
    let mut lines = vec![
        format!("node-id {}", copy.node_id),
        format!("address {family} {address}"),
        format!("device minor {}", copy.minor),
    ];
    if own.is_some_and(|(_, host)| host.is_diskless) {
        lines.push("disk none".into());
    } else {
        let path = if copy.disk.is_unbuilt() { UNBUILT_DISK } else { &copy.disk.path };
        lines.push(format!("disk {}", quoted(path)));
        lines.push(format!("meta-disk {}", copy.disk.meta_disk.as_deref().unwrap_or("internal")));
    }
    let mut text = format!("    on {} {{\n        {};\n", host_name(node), lines.join(";\n        "));
    let is_adopted = copy.disk.pool.is_none() && !copy.disk.path.is_empty();
    if let Some(path) = volume.options.get(CHECKSUM_DISK_OPTION).filter(|_| is_adopted) {
        let _ = writeln!(text, "        disk {{ checksum-disk {}; }}", quoted(path));
    }
    if let Some((set, host)) = own.filter(|(set, host)| host.site != set.site) {
        let _ = writeln!(text, "        options {{ quorum {}; }}", quorum(set, host.site));
    }
    text + "    }\n"
}

fn host_name(node: &str) -> String {
    if node.bytes().all(|byte| byte.is_ascii_digit()) { format!("\"{node}\"") } else { quoted(node) }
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
    use shimai_cluster::state::{Member, MemberKind};
    use shimai_config::Resource;

    use super::*;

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

    #[test]
    fn adopted_option_that_needs_a_pair_keeps_it_from_gaining_a_copy() {
        let mut volume = volume(&[]).unwrap();
        volume.is_multi_copy = true;
        check("data", &volume).unwrap();
        volume.options.insert("net.fencing".into(), "resource-only".into());
        assert!(check("data", &volume).unwrap_err().message.contains("fencing"));
    }

    #[test]
    fn new_host_needs_the_address_family_of_the_others() {
        let mut volume = volume(&[]).unwrap();
        volume.copies.values_mut().for_each(|copy| copy.address = "192.0.2.1:7789".parse().ok());
        for (address, is_accepted) in [("192.0.2.3:7789", true), ("[2001:db8::3]:7789", false)] {
            let request = NewCopy { node: "charlie".into(), address: address.parse().ok(), ..NewCopy::default() };
            assert_eq!(check_address_family(&ClusterState::default(), "data", &volume, &request).is_ok(), is_accepted);
        }
    }

    #[test]
    fn checksum_disk_applies_only_to_adopted_copies() {
        let mut volume = volume(&[]).unwrap();
        for value in ["on", "off", "on"] {
            apply_options(&mut volume, &[("checksums".into(), value.into())]).unwrap();
            assert_eq!(volume.has_automatic_checksum_disk(), value == "on");
        }
        apply_options(&mut volume, &[("checksum-disk".into(), "/sums".into())]).unwrap();
        volume.copies.get_mut("bravo").unwrap().disk.pool = Some("default".into());
        volume.copies.values_mut().for_each(|copy| copy.address = Some(([192, 0, 2, 1 + copy.node_id], 7788).into()));
        let files = MemoryFiles::single("t.res", render(&ClusterState::default(), "data", &volume));
        let config = Config::load("t.res", &files).unwrap();
        let disk = |node| config.resolve("data", node).unwrap().volumes.remove(0).options.checksums.disk;
        assert_eq!(["alpha", "bravo"].map(disk), [Some("/sums".to_owned()), None]);
    }

    #[test]
    fn options_of_a_view_are_accepted_and_change_nothing() {
        let own =
            [("checksums", "on"), ("cram-hmac-alg", "sha256"), ("shared-secret", "hush"), ("scrub-interval", "7d")];
        let mut before = volume(&own).unwrap();
        // Only an adopted volume has these.
        before.options.extend([("net.tls".into(), "yes".into()), ("net.fencing".into(), "resource-only".into())]);
        let mut options = shimai_watch::storage_view::volume_view(&ClusterState::default(), "data", &before).options;
        remove_sections(&mut options).unwrap();
        let mut after = before.clone();
        apply_options(&mut after, &Vec::from_iter(options.clone())).unwrap();
        assert_eq!(after, before);
        options.insert("disk.checksums".into(), "off".into());
        assert!(remove_sections(&mut options).is_err());
        assert_eq!(["net.checksums", "net.net.tls"].map(plain_name), ["net.checksums", "net.net.tls"]);
    }

    const PAIR: &[(&str, &[&str])] = &[("alpha", &["10.0.0.1:7780"]), ("bravo", &["10.0.0.2:7780"])];

    #[test]
    fn definition_has_the_size_disks_and_options_of_the_volume() {
        let resource = resolved(&volume(&[("ping-int", "7"), ("rate", "9M"), ("rate", "")]).unwrap(), PAIR);
        let disk = &resource.volumes[0];
        let peer = &resource.peers[0];
        assert_eq!((disk.options.size_sectors, disk.minor), (16_384, 10_000));
        assert_eq!(disk.disk.as_deref(), Some("/my pool/alpha.img"));
        assert_eq!((peer.address.host.as_str(), peer.address.port), ("10.0.0.2", 17_000));
        assert_eq!((peer.net.tls, peer.net.ping_int.as_secs()), (true, 7));
        assert!(!resolved(&volume(&[("tls", "no")]).unwrap(), PAIR).peers[0].net.tls);
    }

    #[test]
    fn only_an_adopted_volume_without_the_option_leaves_tls_to_the_members() {
        let setting = |volume: &Volume| {
            let net = &resolved(volume, PAIR).peers[0].net;
            net.is_tls_set.then_some(net.tls)
        };
        let mut volume = volume(&[]).unwrap();
        volume.uses_member_tls = false;
        assert_eq!(setting(&volume), Some(false));
        volume.copies.values_mut().for_each(|copy| copy.address = Some(([192, 0, 2, 1 + copy.node_id], 7788).into()));
        assert_eq!(setting(&volume), None);
        for (value, expected) in [("no", false), ("", true), ("no", false), ("yes", true)] {
            apply_options(&mut volume, &[("tls".into(), value.into())]).unwrap();
            assert_eq!(setting(&volume), Some(expected), "{value}");
        }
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
    fn offline_member_gives_its_address_up_to_a_later_one() {
        let resource = resolved(&volume(&[]).unwrap(), &[("bravo", &["10.0.0.1:7780"]), PAIR[0]]);
        let peer = &resource.peers[0];
        assert_eq!([&peer.my_address.host, &peer.address.host], ["10.0.0.1", "127.0.0.1"]);
    }

    #[test]
    fn invalid_options_are_refused_with_the_cause() {
        for (name, value, expected) in [
            ("pingint", "7", "did you mean ping-int"),
            ("copies", "3", "volume add-copy"),
            ("minimum", "1", "the option quorum"),
            ("ping-int", "500", "500"),
            ("size", "1G", "volume grow"),
            ("allow-two-primaries", "yes", "only one writer"),
            ("quorum", "majority", "a two-copy volume cannot"),
            ("rebuild-after", "10", "with the unit"),
            ("allow-network-writes", "maybe", "yes or no"),
            ("checksums", "maybe", "on or off"),
            ("checksum-disk", "/dev/vg/sums", "an adopted disk"),
            ("scrub-interval", "30", "such as 12h"),
            ("tcp-cork", "no", "no effect"),
            ("tls", "maybe", "maybe"),
            ("shared-secret", "****", "the mask"),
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
