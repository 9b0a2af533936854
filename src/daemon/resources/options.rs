//! Handles `disk-options` and the other `*-options` verbs, which override a running resource's options until the next
//! `adjust` or restart.
//!
//! The overrides are applied on top of the current configuration file, from which only the verb's section is taken. So
//! the command without any option removes the earlier overrides.

use std::sync::Arc;

use shimai_config::options::Settable;
use shimai_config::{OptionOverride, Resource};
use shimai_control::refusal::ConfigurationRefusal;
use shimai_control::{Options, Request, Response, Verb};
use shimai_model::shell;
use shimai_replica::refusal::Refusal;

use super::adjust;
use super::node::Node;
use super::operate::for_each_locked;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::settings::settings;

/// Returns the group of options that the verb can set.
fn settable(verb: Verb) -> Settable {
    match verb {
        Verb::NetOptions => Settable::Net,
        Verb::ResourceOptions => Settable::Resource,
        Verb::PeerDeviceOptions => Settable::PeerDevice,
        _ => Settable::Disk,
    }
}

/// Handles one of the `*-options` verbs, for one resource or for all.
pub(crate) async fn change(node: &Arc<Node>, request: &Request, out: &Arc<ReplySink>) -> Result<(), RequestError> {
    let names = match &request.resource {
        Some(name) => vec![name.clone()],
        None => node.all()?,
    };
    let owned_request = request.clone();
    for_each_locked(node, request, names, out, move |node, name, out| {
        let request = owned_request.clone();
        async move { change_one(&node, &name, &request, &out).await }
    })
    .await
}

async fn change_one(node: &Node, name: &str, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    let running = node.require(name)?;
    running.volumes(request.volume)?;
    let of = settable(request.verb);
    let overrides = merge_overrides(running.overrides(), of, request.volume, &request.options);
    let config = node.config_of_request(request, Some(name))?;
    let config = config.with(name, &overrides).map_err(|error| RequestError::Unknown { message: error.to_string() })?;
    let now = running.resource();
    let configured = node.resolve(&config, name)?;
    let wanted = only(of, &now, &configured);
    let status = running.status().await?;
    refuse(&now, &wanted)?;
    node.refuse_resync_cycle(&config, &wanted)?;
    let target = settings(&wanted, [0; 32])?;
    let attached = adjust::attached(&status, &wanted);
    for &index in &attached {
        if now.volumes[index].options.al_extents != wanted.volumes[index].options.al_extents {
            let number = now.volumes[index].number;
            let message = format!("{name}/{number}: al-extents takes effect at the next attach");
            out.send(Response::Text(message)).await;
        }
    }
    adjust::apply_options(&running, &wanted, &target, &attached).await?;
    running.set_overrides(overrides);
    super::automatic_options::apply(node, &config, &running)?;
    running.set_checksum_options(&configured)
}

/// Merges the request's options into the earlier overrides, and returns the overrides that now apply.
fn merge_overrides(
    mut before: Vec<OptionOverride>,
    of: Settable,
    volume: Option<u16>,
    options: &Options,
) -> Vec<OptionOverride> {
    let matches =
        |overrides: &OptionOverride| overrides.of == of && volume.is_none_or(|only| overrides.volume == Some(only));
    if options.defaults || options.set.is_empty() {
        before.retain(|overrides| !matches(overrides));
    }
    if options.defaults {
        before.extend(OptionOverride::defaults(of, volume));
    }
    // Keep only the latest value of an option that is set repeatedly.
    before.retain(|overrides| !matches(overrides) || !options.set.contains_key(&overrides.name));
    let set = options.set.iter();
    before.extend(set.map(|(name, value)| OptionOverride { of, volume, name: name.clone(), value: value.clone() }));
    before
}

/// Returns the running definition `now`, with only the options of group `of` taken from `wanted`.
fn only(of: Settable, now: &Resource, wanted: &Resource) -> Resource {
    let mut target = now.clone();
    if of == Settable::Resource {
        target.options = wanted.options.clone();
    }
    for peer in &mut target.peers {
        let Some(wanted) = wanted.peers.iter().find(|wanted| wanted.node_id == peer.node_id) else { continue };
        match of {
            Settable::Net => peer.net = wanted.net.clone(),
            Settable::Disk | Settable::PeerDevice => {
                for volume in &mut peer.volumes {
                    let found = wanted.volumes.iter().find(|wanted| wanted.number == volume.number);
                    volume.options = found.map_or_else(|| volume.options.clone(), |wanted| wanted.options.clone());
                }
                if of == Settable::Disk {
                    // `fencing` may be written in the `disk` section.
                    peer.net.fencing = wanted.net.fencing;
                }
            }
            Settable::Resource => {}
        }
    }
    for volume in target.volumes.iter_mut().filter(|_| of == Settable::Disk) {
        let Some(wanted) = wanted.volumes.iter().find(|wanted| wanted.number == volume.number) else { continue };
        let size_sectors = volume.options.size_sectors;
        volume.options = wanted.options.clone();
        volume.options.size_sectors = size_sectors;
    }
    target
}

/// Refuses a change that needs a restart or a reconnect. Such changes must go through `adjust`, which uses the
/// configuration files of both nodes.
fn refuse(now: &Resource, wanted: &Resource) -> Result<(), RequestError> {
    let moved = adjust::have_addresses_changed(now, wanted).then_some("an address");
    // The protocols define the sites, and the quorum options the minimum. The cluster has recorded both.
    let layout = |it: &Resource| {
        let protocols: Vec<_> = it.peers.iter().map(|peer| peer.net.protocol).collect();
        (protocols, it.options.quorum, it.options.quorum_minimum_redundancy)
    };
    let moved =
        moved.or((now.is_multi_copy() && layout(now) != layout(wanted)).then_some("the protocol or the quorum"));
    let Some(what) = adjust::needs_restart(now, wanted).or(moved) else { return Ok(()) };
    let name = &now.name;
    let message = format!("{what} cannot change while {name} is up; nothing was changed");
    let next = format!("adjust {name}    (after adding it to the configuration)", name = shell::quote(name));
    Err(RequestError::Refused(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message).next(next)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn options(set: &[(&str, &str)], defaults: bool) -> Options {
        let set: BTreeMap<String, String> =
            set.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        Options { set, defaults, ..Options::default() }
    }

    fn option_texts(overrides: &[OptionOverride]) -> Vec<String> {
        let volume = |overrides: &OptionOverride| overrides.volume.map_or(String::new(), |volume| format!("/{volume}"));
        overrides
            .iter()
            .map(|overrides| format!("{}{} {}", overrides.name, volume(overrides), overrides.value))
            .collect()
    }

    #[test]
    fn overrides_persist_until_replaced_or_reset() {
        let disk = |before, volume, set: &[(&str, &str)]| {
            merge_overrides(before, Settable::Disk, volume, &options(set, false))
        };
        let one = disk(vec![], None, &[("c-max-rate", "4M")]);
        let two = disk(one, Some(1), &[("c-max-rate", "5M")]);
        let three = disk(two, None, &[("disk-timeout", "9")]);
        assert_eq!(option_texts(&three), ["c-max-rate 4M", "c-max-rate/1 5M", "disk-timeout 9"]);
        let net = merge_overrides(three, Settable::Net, None, &options(&[("ping-int", "3")], false));
        assert_eq!(option_texts(&disk(net.clone(), Some(1), &[])), ["c-max-rate 4M", "disk-timeout 9", "ping-int 3"]);
        assert_eq!(
            option_texts(&disk(net.clone(), None, &[("c-max-rate", "6M")])),
            ["disk-timeout 9", "ping-int 3", "c-max-rate 6M"]
        );
        assert_eq!(option_texts(&disk(net.clone(), None, &[])), ["ping-int 3"]);
        let all = merge_overrides(net, Settable::Net, None, &options(&[("ping-int", "4")], true));
        assert!(
            option_texts(&all).contains(&"ping-int 4".to_owned())
                && option_texts(&all).contains(&"timeout 60".to_owned())
        );
        assert_eq!(all.iter().filter(|overrides| overrides.name == "ping-int").count(), 1);
    }
}
