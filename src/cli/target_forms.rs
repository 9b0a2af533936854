//! The additional target forms of `drbdadm`. `minor-N` is the volume with that minor number on this node.
//! `RESOURCE:PEER` is a resource's connection to one peer; it means the resource if the peer name matches.
//! The daemon acts on all peers of a resource, so its commands refuse this form if there are several.

use shimai_config::{Config, ResolveError};

use super::arguments::{Common, Target};
use super::configuration;

/// Exit code: there is no such volume.
const EXIT_USAGE: u8 = 1;

/// Why a target names nothing on this node.
#[derive(Debug, thiserror::Error)]
enum TargetError {
    #[error("no volume of node {node} has the minor number {minor}")]
    NoMinor { node: String, minor: u32 },
    #[error("{name} has no peer {peer:?} on this node; it has {}", .peers.join(", "))]
    NoPeer { name: String, peer: String, peers: Vec<String> },
    #[error(transparent)]
    Resolve(#[from] ResolveError),
}

/// Converts a target to `RESOURCE[/VOLUME]`. For an unknown minor number or peer, prints an error and returns the exit
/// code.
pub(super) fn resolve_target(
    common: &Common,
    target: Target,
    is_for_daemon: bool,
) -> anyhow::Result<Result<Target, u8>> {
    let has_peer = target.resource.as_deref().is_some_and(|name| name.contains(':'));
    let minor = target.resource.as_deref().and_then(minor);
    if !has_peer && minor.is_none() {
        return Ok(Ok(target));
    }
    let node = configuration::node(common)?;
    let config = match configuration::load(common) {
        Ok(config) => config,
        Err(exit) => return Ok(Err(exit)),
    };
    let named = target.resource.as_deref().and_then(|name| name.rsplit_once(':')).filter(|_| is_for_daemon);
    if let Some((name, peer)) = named {
        // The files may still have a resource that was adopted and has gained copies since.
        let of_volume = configuration::volume_configs(common, Some(name)).pop();
        if of_volume.as_ref().unwrap_or(&config).resolve(name, &node).is_ok_and(|resource| resource.peers.len() > 1) {
            remark!(
                "{name} has several peers, and this command cannot act on {peer} alone; leave out :{peer} to act on all, or run it on {peer}"
            );
            return Ok(Err(EXIT_USAGE));
        }
    }
    let resolve = |config: &Config| match minor {
        Some(minor) => find_by_minor(config, &node, minor, &target)
            .ok_or_else(|| TargetError::NoMinor { node: node.to_string(), minor }),
        None => resolve_peer_target(config, &node, target.clone()),
    };
    // The daemon is asked only if the files do not have the target.
    let in_cluster = || configuration::volume_configs(common, None).iter().find_map(|volume| resolve(volume).ok());
    Ok(resolve(&config).or_else(|message| in_cluster().ok_or(message)).map_err(|message| {
        remark!("{message}");
        EXIT_USAGE
    }))
}

/// Resolves `RESOURCE:PEER` to the resource. A resource with exactly that name takes precedence.
fn resolve_peer_target(config: &Config, node: &str, target: Target) -> Result<Target, TargetError> {
    let Some((name, peer)) = target.resource.as_deref().and_then(|name| name.rsplit_once(':')) else {
        return Ok(target);
    };
    if target.resource.as_deref().is_some_and(|name| config.lookup(name).is_some()) {
        return Ok(target);
    }
    let resource = config.resolve(name, node)?;
    let names: Vec<&str> = resource.peers.iter().flat_map(|peer| peer.name.split(' ')).collect();
    if names.contains(&peer) {
        return Ok(Target { resource: Some(resource.name), volume: target.volume });
    }
    Err(TargetError::NoPeer {
        name: name.into(),
        peer: peer.into(),
        peers: names.into_iter().map(Into::into).collect(),
    })
}

fn minor(name: &str) -> Option<u32> {
    name.strip_prefix("minor-")?.parse().ok()
}

/// Finds the volume with this minor number on `node`. A resource literally named `minor-N` takes precedence.
fn find_by_minor(config: &Config, node: &str, minor: u32, target: &Target) -> Option<Target> {
    if target.resource.as_deref().is_some_and(|name| config.lookup(name).is_some()) {
        return Some(target.clone());
    }
    let resources = config.resources().iter().filter_map(|resource| config.resolve(&resource.name, node).ok());
    let volumes = resources.flat_map(|resource| {
        let name = resource.name.clone();
        resource.volumes.into_iter().map(move |volume| (name.clone(), volume))
    });
    let (name, volume) = volumes.into_iter().find(|(_, volume)| volume.minor == minor)?;
    Some(Target { resource: Some(name), volume: Some(volume.number.0) })
}

#[cfg(test)]
mod tests {
    use shimai_config::MemoryFiles;

    use super::*;

    fn config(name: &str) -> Config {
        let text = format!(
            "resource {name} {{
                volume 0 {{ device minor 3; disk /dev/vg/data; meta-disk internal; }}
                volume 2 {{ device minor 4; disk /dev/vg/logs; meta-disk internal; }}
                on alpha {{ node-id 0; address 10.0.0.1:7789; }} on bravo {{ node-id 1; address 10.0.0.2:7788; }} }}"
        );
        Config::load("t.res", &MemoryFiles::single("t.res", text)).unwrap_or_else(|e| panic!("{e:?}"))
    }

    #[test]
    fn a_minor_number_names_a_volume_of_this_node() {
        let case = |resource: &str, node: &str, input: &str, expected: Option<&str>| {
            let target: Target = input.parse().unwrap();
            let minor = minor(input).unwrap();
            let expected = expected.map(|text| text.parse().unwrap());
            assert_eq!(find_by_minor(&config(resource), node, minor, &target), expected, "{input}");
        };
        case("data", "alpha", "minor-4", Some("data/2"));
        case("data", "alpha", "minor-5", None);
        case("data", "zulu", "minor-4", None);
        case("minor-4", "alpha", "minor-4", Some("minor-4"));
        assert_eq!(["data", "minor-", "minor-x"].map(minor), [None; 3]);
    }
    #[test]
    fn resource_colon_peer_target_resolves_to_the_resource() {
        let case = |resource: &str, input: &str| {
            let named = resolve_peer_target(&config(resource), "alpha", input.parse().unwrap())
                .map_err(|error| error.to_string());
            named.map(|target| (target.resource.unwrap_or_default(), target.volume))
        };
        assert_eq!(case("data", "data:bravo"), Ok(("data".into(), None)));
        assert_eq!(case("data", "data:bravo/2"), Ok(("data".into(), Some(2))));
        assert_eq!(case("\"a:b\"", "a:b"), Ok(("a:b".into(), None)));
        assert_eq!(case("data", "data:carol"), Err("data has no peer \"carol\" on this node; it has bravo".into()));
        assert!(case("data", "logs:bravo").is_err());
    }
}
