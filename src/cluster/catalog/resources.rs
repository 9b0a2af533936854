//! The cluster resources of a volume: the promotable volume itself, its mount and its virtual IP.
//!
//! They are ordinary resources, so operators can constrain them, group them and change their settings.

use std::collections::BTreeSet;

use super::{Catalog, Mount, Volume};
use crate::commands::ConfigurationChange;
use crate::configuration::{Configuration, Primitive, Service, ServiceKind, tree};
use crate::scheduler::{effective, volume_users};
use shimai_model::advice::Advice;
use shimai_model::shell;

/// The id of the cluster resource that mounts a volume.
#[must_use]
pub fn mount_service(volume: &str) -> String {
    format!("{volume}-mount")
}

/// The id of the cluster resource that holds a volume's virtual IP.
#[must_use]
pub fn address_service(volume: &str) -> String {
    format!("{volume}-ip")
}

/// The id of the primitive that runs a volume. It is the volume's name unless the volume was adopted.
#[must_use]
pub fn volume_service(configuration: &Configuration, volume: &str) -> Option<String> {
    effective::service_of(configuration, volume)
}

/// Raises each `clone-max` that would stop a host of a volume. A saved configuration or an old revision lacks the hosts
/// that were added later.
pub fn keep_hosts_running(catalog: &Catalog, change: &mut ConfigurationChange) {
    let volumes = effective::granted_volumes(&change.configuration);
    for clone in &mut change.configuration.services {
        let ServiceKind::Clone(inner) = &clone.kind else { continue };
        let Some((name, volume)) = volumes.get(&inner.id).and_then(|name| catalog.volumes.get_key_value(name)) else {
            continue;
        };
        let id = &clone.id;
        let hosts = volume.hosts().count();
        if clone.meta.clone_max.is_some_and(|limit| limit < hosts) {
            clone.meta.clone_max = Some(hosts);
            change.hints.push(format!("{id} keeps clone-max={hosts}, one for each host; to remove a host, run `shimai volume remove-copy {name} NODE`"));
        }
    }
}

/// The advice to delete cluster resources.
pub(super) fn delete_advice(ids: &[String]) -> Advice {
    let ids = ids.iter().map(String::as_str);
    Advice::cluster(&Vec::from_iter(["resource", "delete"].into_iter().chain(ids)))
}

/// The commands that create the volume's resource and its virtual IP.
pub(super) fn create_commands(name: &str, volume: &Volume, copies: usize) -> String {
    let mut lines = vec![format!("resource create {name} volume promotable clone-max={copies}")];
    lines.extend(volume.vip.as_ref().map(|vip| address_command(name, name, vip)));
    lines.join("\n")
}

/// The command that creates the virtual IP of the volume `name`, which the primitive `service` runs.
pub(super) fn address_command(name: &str, service: &str, vip: &str) -> String {
    format!("resource create {} vip address={} --with {service}", address_service(name), shell::quote(vip))
}

/// The command that sets the number of the volume's instances. `None` if they are not limited, or the limit is that already.
pub(super) fn clone_max_command(configuration: &Configuration, name: &str, hosts: usize) -> Option<String> {
    let clone = tree::root(&configuration.services, &volume_service(configuration, name)?)?;
    (clone.meta.clone_max? != hosts).then(|| format!("resource meta {} clone-max={hosts}", clone.id))
}

/// The command that creates the mount resource. It never formats: the file system exists when this is committed.
pub(super) fn mount_command(name: &str, mount: &Mount) -> String {
    let options =
        mount.options.as_ref().map(|options| format!(" options={}", shell::quote(options))).unwrap_or_default();
    let id = mount_service(name);
    let directory = shell::quote(&mount.directory);
    format!("resource create {id} mount volume={name} directory={directory} fstype={}{options}", mount.fs)
}

/// The existing primitives that were created with the volume, and are deleted with it.
pub(super) fn own_services(configuration: &Configuration, name: &str, volume: &Volume) -> Vec<String> {
    let has = |id: &str, parameter: &str, value: &str| {
        let found = tree::find(&configuration.services, id).and_then(primitive);
        found.is_some_and(|it| it.parameters.get(parameter).is_some_and(|it| it == value))
    };
    let mount = Some(mount_service(name)).filter(|id| volume.mount.is_some() && has(id, "volume", name));
    let address =
        Some(address_service(name)).filter(|id| volume.vip.as_ref().is_some_and(|vip| has(id, "address", vip)));
    mount.into_iter().chain(address).chain(volume_service(configuration, name)).collect()
}

/// The primitives that need a volume, other than its own.
pub(super) fn foreign_users(configuration: &Configuration, name: &str, volume: &Volume) -> Vec<String> {
    let own = own_services(configuration, name, volume);
    let compiled = effective::compiled(configuration);
    let is_own = |id: &str| effective::primitives(&compiled, id).iter().any(|it| own.contains(it));
    let ordered = compiled.orders.iter().filter(|order| is_own(&order.first));
    let mut users: BTreeSet<String> = ordered.flat_map(|order| effective::primitives(&compiled, &order.then)).collect();
    users.extend(effective::dependents(&compiled).remove(name).unwrap_or_default());
    users.extend(volume_users::uses(&compiled).into_iter().filter(|it| it.resource == name).map(|it| it.user));
    users.into_iter().filter(|user| !own.contains(user)).collect()
}

/// The primitive whose parameter has a value that `matches` accepts.
pub(super) fn service_with(
    configuration: &Configuration,
    parameter: &str,
    matches: impl Fn(&str) -> bool,
) -> Option<String> {
    let has = |service: &&Service| {
        primitive(service).and_then(|it| it.parameters.get(parameter)).is_some_and(|it| matches(it))
    };
    tree::all(&configuration.services).into_iter().find(has).map(|service| service.id.clone())
}

/// Whether the scheduler may stop a volume. It may not in maintenance, or if the resource is unmanaged or frozen.
pub(super) fn is_managed(configuration: &Configuration, name: &str, volume: &Volume) -> bool {
    let mut metas = vec![configuration.defaults.clone()];
    for id in own_services(configuration, name, volume) {
        if tree::frozen_root(configuration, &id).is_some() {
            return false;
        }
        let services = [tree::find(&configuration.services, &id), tree::root(&configuration.services, &id)];
        metas.extend(services.into_iter().flatten().map(|service| service.meta.clone()));
    }
    let nodes = configuration.nodes.iter().filter(|node| volume.host(&node.name).is_some());
    !configuration.options.is_maintained
        && metas.iter().all(|meta| meta.is_managed != Some(false) && meta.is_maintained != Some(true))
        && nodes.map(|node| &node.name).all(|node| !has_flag(configuration, node, "maintenance"))
}

/// Whether a permanent node attribute such as `standby` is on.
pub(super) fn has_flag(configuration: &Configuration, node: &str, attribute: &str) -> bool {
    let value = configuration.nodes.iter().find(|it| it.name == node).and_then(|it| it.attributes.get(attribute));
    value.is_some_and(|value| ["true", "on", "yes", "y", "1"].iter().any(|on| value.eq_ignore_ascii_case(on)))
}

fn primitive(service: &Service) -> Option<&Primitive> {
    match &service.kind {
        ServiceKind::Primitive(primitive) => Some(primitive),
        ServiceKind::Group(_) | ServiceKind::Clone(_) => None,
    }
}
