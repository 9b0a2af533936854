//! Gives each change of a running cluster what `import` gives a whole file: the built-in `volume` in place of DRBD's agent, and
//! the block devices that resources name.
//!
//! `import` sees all users of a device, and puts one `disk` into their group. Typed commands arrive one at a time, and regroup
//! resources later. So here the disk belongs to its volume, `WebData-disk` to `WebData`, and constraints tie each user to it.
//!
//! Invariant: only what a change introduces is adapted. A saved configuration therefore loads unchanged, and a constraint that an
//! operator has removed does not return.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shimai_model::shell;
use shimai_model::warning;
use thiserror::Error;

use super::agents::DRBD_AGENTS;
use super::disks::{self, DevicePaths, primitive, resource_of};
use super::result_check::cannot_run;
use super::step::{Words, identifier, words};
use shimai_cluster::commands::draft::Draft;
use shimai_cluster::commands::{CommandError, ConfigurationChange, check, table};
use shimai_cluster::configuration::tree::{all, find, find_mut, root};
use shimai_cluster::configuration::{Configuration, Primitive, ServiceKind};
use shimai_cluster::scheduler::volume_definitions::{AUTOMATIC, FIRST_PRIMARY, MANUAL};
use shimai_cluster::scheduler::{effective, volume_users};

/// What the nodes report about the resources of their `.res` files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrbdSetup {
    /// The `RESOURCE/VOLUME` of each device path.
    pub devices: BTreeMap<String, String>,
    /// The resources that are up in a daemon.
    pub running: BTreeSet<String>,
    /// The resources with more than two hosts, or with quorum. They connect only after their first grant.
    pub multi_copy: BTreeSet<String>,
    /// Whether the kernel's DRBD module is loaded.
    pub has_kernel_module: bool,
    /// By resource: a node on which the cluster cannot take it over, and why.
    pub obstacles: BTreeMap<String, (String, String)>,
}

impl DrbdSetup {
    /// Whether [`adapt`] needs the nodes' reports for this change.
    #[must_use]
    pub fn is_needed(before: &Configuration, after: &Configuration) -> bool {
        let names_new_device = !disks::named_devices(after).is_subset(&disks::named_devices(before));
        names_new_device
            || !new_drbd_agents(before, after).is_empty()
            || !new_automatic_volumes(before, after).is_empty()
    }

    /// Adds the report of another node. Where they differ, the earlier report counts.
    pub fn merge(&mut self, mut other: Self) {
        other.devices.append(&mut self.devices);
        self.devices = other.devices;
        self.running.append(&mut other.running);
        self.multi_copy.append(&mut other.multi_copy);
        self.has_kernel_module |= other.has_kernel_module;
        self.obstacles.append(&mut other.obstacles);
    }

    /// Whether the resource is left to the kernel, which has its own agent and devices.
    fn is_for_kernel(&self, resource: &str, is_forced: bool) -> bool {
        (self.has_kernel_module || is_forced) && !self.running.contains(resource)
    }
}

/// Why a change that uses DRBD cannot work.
#[derive(Debug, Error)]
pub enum AdaptationError {
    /// A resource runs in a way that the cluster cannot continue.
    #[error("the cluster cannot take over {resource} on {node}: {reason}")]
    Obstacle {
        /// The replicated resource.
        resource: String,
        /// The node that runs it.
        node: String,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// A clone names a device.
    #[error(
        "{user} needs {device} on several nodes, but only one node serves a volume; for GFS2 and OCFS2, keep Pacemaker with the agent ocf:shimai:volume"
    )]
    ClonedUser {
        /// The resource that names the device.
        user: String,
        /// The device's path.
        device: String,
    },
    /// Two resources name one volume by different paths.
    #[error("a disk has one path, but {device} is also named {known}; use one of them everywhere")]
    SecondPath {
        /// The new path.
        device: String,
        /// The path that is in use.
        known: String,
    },
    /// A command that the adaptation needs was refused.
    #[error(transparent)]
    Command(#[from] CommandError),
}

impl From<AdaptationError> for shimai_model::Error {
    fn from(error: AdaptationError) -> Self {
        Self::new(error.to_string())
    }
}

/// A `disk` resource with one of DRBD's device paths.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Disk {
    id: String,
    /// `RESOURCE/NUMBER`.
    volume: String,
    device: String,
    /// The `volume` resource to which the disk belongs. `None` for a disk that an operator has created.
    owner: Option<String>,
}

/// Adapts a change. With `is_forced`, as for the resources in `change.forced`, a resource that shimai does not run is left to the
/// kernel, and nothing is refused.
///
/// # Errors
/// The resources could never run.
pub fn adapt(
    before: &Configuration,
    change: &mut ConfigurationChange,
    setup: &DrbdSetup,
    is_forced: bool,
) -> Result<(), AdaptationError> {
    adapt_new_primitives(before, change);
    let is_unaffected =
        drbd_disks(&change.configuration).is_empty() && !DrbdSetup::is_needed(before, &change.configuration);
    if is_unaffected {
        return Ok(());
    }
    let is_forced = |id: &str| is_forced || change.forced.contains(id);
    let mut adapter =
        Adapter { before, setup, is_forced: &is_forced, draft: Draft::new(&change.configuration), hints: Vec::new() };
    let mut converted = adapter.replace_agents();
    converted.extend(adapter.add_missing_volumes()?);
    adapter.check_obstacles()?;
    adapter.remove_superseded()?;
    let added = adapter.add_disks(&converted)?;
    adapter.tie_users(&added)?;
    let Adapter { draft, hints, .. } = adapter;
    check(&draft.configuration).map_err(CommandError::from)?;
    change.configuration = draft.configuration;
    change.hints.extend(hints);
    Ok(())
}

/// Converts the `action` of new fence devices, and warns of new resources that need a lock manager.
fn adapt_new_primitives(before: &Configuration, change: &mut ConfigurationChange) {
    let known: BTreeSet<&str> = all(&before.services).into_iter().map(|it| it.id.as_str()).collect();
    let ids: Words = all(&change.configuration.services).into_iter().map(|it| it.id.clone()).collect();
    for id in ids.into_iter().filter(|id| !known.contains(id.as_str())) {
        if let Some(new) = primitive_mut(&mut change.configuration, &id) {
            super::convert_fence_action(new);
            change
                .hints
                .extend(cannot_run(new).filter(|_| !new.is_device()).map(|why| warning!(Cost, "WARNING: {id}: {why}")));
        }
    }
}

struct Adapter<'a> {
    before: &'a Configuration,
    setup: &'a DrbdSetup,
    is_forced: &'a dyn Fn(&str) -> bool,
    draft: Draft,
    hints: Vec<String>,
}

impl Adapter<'_> {
    const fn configuration(&self) -> &Configuration {
        &self.draft.configuration
    }

    fn run(&mut self, command: &[String]) -> Result<(), CommandError> {
        table::run_command(&mut self.draft, command).map(drop)
    }

    /// Returns the resources and templates that had DRBD's agent.
    fn replace_agents(&mut self) -> Words {
        let mut converted = Vec::new();
        for (id, resource) in new_drbd_agents(self.before, self.configuration()) {
            if self.setup.is_for_kernel(&resource, (self.is_forced)(&id)) {
                self.hints.push(format!(
                    "{id} keeps DRBD's agent, which needs kernel DRBD; for shimai to run {resource}, create {id} after `drbdadm up {resource}`", resource = shell::quote(&resource)
                ));
                continue;
            }
            let heirs: Words = self.configuration().heirs(&id).into_iter().map(str::to_owned).collect();
            for id in [id].into_iter().chain(heirs) {
                let Some(drbd) = primitive_mut(&mut self.draft.configuration, &id) else { continue };
                self.hints.push(format!("{id} uses the built-in agent `volume` in place of {}", drbd.agent));
                let dropped = disks::use_built_in_agent(drbd);
                if self.setup.multi_copy.contains(&resource) {
                    self.hints.push(first_primary_hint(&resource));
                } else {
                    drbd.parameters.insert(FIRST_PRIMARY.into(), AUTOMATIC.into());
                }
                self.hints.extend(dropped.iter().map(|name| format!("{id} does not use the parameter {name}")));
                if root(&self.configuration().services, &id).is_some_and(|it| it.meta.is_promotable != Some(true)) {
                    self.hints.push(format!("{id} starts once it is promotable: `shimai resource promotable {id}`"));
                }
                converted.push(id);
            }
        }
        converted
    }

    /// The resources that name a device for the first time, and that no disk serves. Each has the device and its volume.
    fn unserved_users(&self) -> Vec<(String, String, Option<String>)> {
        let known = disks::named_devices(self.before);
        let served = |configuration| BTreeSet::from_iter(drbd_disks(configuration).into_iter().map(|disk| disk.device));
        let served_before = served(self.before);
        let served = served(self.configuration());
        let is_new = |named: &(String, String)| !known.contains(named) || served_before.contains(&named.1);
        let with_volume = |(user, device): (String, String)| {
            let volume = disks::volume_of(&self.devices(), &device);
            (user, device, volume)
        };
        let named = disks::named_devices(self.configuration()).into_iter().filter(is_new);
        named.filter(|(_, device)| !served.contains(device)).map(with_volume).collect()
    }

    /// The nodes' devices, and those of the disks before the change, for which the nodes were not asked.
    fn devices(&self) -> DevicePaths {
        let known = drbd_disks(self.before).into_iter().map(|disk| (disk.device, disk.volume));
        known.chain(self.setup.devices.clone()).collect()
    }

    /// Adds a volume for a device that only DRBD's auto-promote would provide. Returns the new volumes.
    fn add_missing_volumes(&mut self) -> Result<Words, AdaptationError> {
        let known = disks::named_devices(self.before);
        let mut added = Vec::new();
        for (user, device, volume) in self.unserved_users() {
            if known.contains(&(user.clone(), device.clone())) {
                continue;
            }
            let Some(resource) = volume.as_deref().map(resource_of) else {
                self.hints.push(format!("{user} names {device}, which no .res file of the nodes defines"));
                continue;
            };
            if self.setup.is_for_kernel(resource, (self.is_forced)(&user))
                || has_provider(self.configuration(), resource)
            {
                continue;
            }
            let id = self.draft.unused(&added_volume_id(resource));
            let is_multi_copy = self.setup.multi_copy.contains(resource);
            let first_primary = if is_multi_copy { MANUAL } else { AUTOMATIC };
            let parameters = [format!("drbd_resource={resource}"), format!("{FIRST_PRIMARY}={first_primary}")];
            self.run(&words("resource create", [&id, "volume", &parameters[0], &parameters[1], "promotable"]))?;
            self.hints.extend(is_multi_copy.then(|| first_primary_hint(resource)));
            self.hints
                .push(format!("no cluster resource runs the DRBD resource {resource}, so the volume {id} is added"));
            added.push(id);
        }
        Ok(added)
    }

    fn check_obstacles(&self) -> Result<(), AdaptationError> {
        for (id, resource) in new_automatic_volumes(self.before, self.configuration()) {
            if let Some((node, reason)) =
                self.setup.obstacles.get(&resource).cloned().filter(|_| !(self.is_forced)(&id))
            {
                return Err(AdaptationError::Obstacle { resource, node, reason });
            }
        }
        Ok(())
    }

    /// Removes an added volume or disk when the operator creates their own, and a disk whose volume is gone.
    fn remove_superseded(&mut self) -> Result<(), AdaptationError> {
        let known = effective::volumes(self.before);
        let volumes = effective::volumes(self.configuration());
        for (id, resource) in
            volumes.iter().filter(|(id, resource)| known.contains_key(*id) && **id == added_volume_id(resource))
        {
            if volumes.iter().any(|(other, same)| other != id && same == resource) {
                self.remove(id)?;
            }
        }
        let volumes = effective::volumes(self.configuration());
        let known_uses = volume_users::uses(self.before);
        let new_uses: Vec<_> = volume_users::uses(self.configuration()).difference(&known_uses).cloned().collect();
        let named: BTreeSet<String> =
            disks::named_devices(self.configuration()).into_iter().map(|(_, device)| device).collect();
        let present = drbd_disks(self.configuration());
        for disk in drbd_disks(self.before).iter().filter(|disk| present.iter().any(|it| it.id == disk.id)) {
            let Some(owner) = &disk.owner else { continue };
            let has_volume = volumes.get(owner).is_some_and(|resource| resource == resource_of(&disk.volume));
            let has_twin = present.iter().any(|it| it.id != disk.id && it.device == disk.device);
            let has_successor = new_uses.iter().any(|it| {
                it.user != disk.id && disk.volume == format!("{}/{}", it.resource, it.number.as_deref().unwrap_or("0"))
            });
            if !has_volume || has_successor && (has_twin || !named.contains(&disk.device)) {
                self.remove(&disk.id)?;
            }
        }
        Ok(())
    }

    fn remove(&mut self, id: &str) -> Result<(), CommandError> {
        self.hints.push(format!("{id} is no longer needed, and was removed"));
        self.run(&words("resource delete", [id]))
    }

    /// Adds a disk for each device that a resource names, and for each volume of a `converted` resource. Returns the new disks.
    fn add_disks(&mut self, converted: &[String]) -> Result<Words, AdaptationError> {
        let mut wanted =
            Vec::from_iter(self.unserved_users().into_iter().filter_map(|(_, device, volume)| Some((device, volume?))));
        let holders: BTreeMap<String, String> =
            effective::volumes(self.configuration()).into_iter().map(|(id, resource)| (resource, id)).collect();
        let is_converted = |volume: &String| holders.get(resource_of(volume)).is_some_and(|id| converted.contains(id));
        let used = volume_users::uses(self.configuration());
        let is_used = |volume: &String| {
            used.iter().any(|it| *volume == format!("{}/{}", it.resource, it.number.as_deref().unwrap_or("0")))
        };
        // A resource that was typed before its volume has no disk yet either.
        let named = disks::named_devices(self.configuration()).into_iter().map(|(_, device)| device);
        let of_nodes = named.chain(self.setup.devices.keys().cloned());
        for (device, volume) in
            of_nodes.filter_map(|device| Some((device.clone(), disks::volume_of(&self.devices(), &device)?)))
        {
            if is_converted(&volume) && !is_used(&volume) && wanted.iter().all(|(_, known)| *known != volume) {
                wanted.push((device, volume));
            }
        }
        let mut added = Vec::new();
        for (device, volume) in wanted {
            let Some(holder) = holders.get(resource_of(&volume)) else { continue };
            match drbd_disks(self.configuration()).into_iter().find(|disk| disk.volume == volume) {
                Some(disk) if disk.device == device => {}
                Some(disk) => self.rename_device(disk, device)?,
                None if self.is_deleted_by_change(&device) => {}
                // A second resource would share the device, and could not stop while the first one uses it.
                None if is_used(&volume) => self.hints.push(warning!(Cost, "WARNING: nothing creates {device}, because another resource has the device of {volume}; use its path, or replace it by a `disk` with device={device}"
                )),
                None => {
                    let id = self.draft.unused(&own_disk_id(holder, &volume));
                    self.run(&disks::create_disk(&id, &volume, &device))?;
                    self.hints.push(format!("{id} was added: it creates {device} where {holder} is promoted"));
                    added.push(id);
                }
            }
        }
        Ok(added)
    }

    /// Whether the operator removes a device's disk and keeps its volume. The review then refuses that for the device's users.
    fn is_deleted_by_change(&self, device: &str) -> bool {
        let known = effective::volumes(self.before);
        let volumes = effective::volumes(self.configuration());
        let is_kept = |resource: &str| known.iter().any(|(id, it)| it == resource && volumes.get(id) == Some(it));
        drbd_disks(self.before).iter().any(|disk| disk.device == device && is_kept(resource_of(&disk.volume)))
    }

    /// Gives a volume's own disk the path that its first user names.
    fn rename_device(&mut self, disk: Disk, device: String) -> Result<(), AdaptationError> {
        let is_named = disks::named_devices(self.configuration()).iter().any(|(_, named)| *named == disk.device);
        if disk.owner.is_none() || is_named {
            let is_forced = direct_users(self.configuration(), &device).iter().all(|(user, _)| (self.is_forced)(user));
            return if is_forced { Ok(()) } else { Err(AdaptationError::SecondPath { device, known: disk.device }) };
        }
        self.hints.push(format!("{} now creates {device} in place of {}", disk.id, disk.device));
        Ok(self.run(&words("resource update", [disk.id, format!("device={device}")]))?)
    }

    /// Adds the constraints between the disks and their new or regrouped users.
    fn tie_users(&mut self, added: &[String]) -> Result<(), AdaptationError> {
        let known = drbd_disks(self.before);
        for disk in drbd_disks(self.configuration()) {
            let earlier = known.iter().find(|it| it.id == disk.id);
            let has_superseded =
                known.iter().any(|it| it.owner.is_some() && it.id != disk.id && it.device == disk.device);
            if !(added.contains(&disk.id) || has_superseded || disk.owner.is_some() && earlier.is_some()) {
                continue;
            }
            let tied = earlier.map(|earlier| direct_users(self.before, &earlier.device)).unwrap_or_default();
            for (user, top) in direct_users(self.configuration(), &disk.device).difference(&tied) {
                self.tie_direct_user(&disk, user, top)?;
            }
            let Some(owner) = &disk.owner else { continue };
            let ordered = earlier.map(|_| dependents(self.before, owner)).unwrap_or_default();
            for top in dependents(self.configuration(), owner).difference(&ordered) {
                // It may reach the device through LVM or a label. Its own constraints say where it runs.
                if !self.is_ordered(&disk.id, top) {
                    self.run(&disks::order(&disk.id, top))?;
                    self.hints.push(format!("{top} may use {}, so it starts after {}", disk.device, disk.id));
                }
            }
        }
        Ok(())
    }

    /// Ties `top`, which is `user` or its group, to the disk.
    fn tie_direct_user(&mut self, disk: &Disk, user: &str, top: &str) -> Result<(), AdaptationError> {
        let services = &self.configuration().services;
        if root(services, &disk.id).is_some_and(|it| it.id == top) {
            return Ok(());
        }
        if find(services, top).is_some_and(|it| matches!(it.kind, ServiceKind::Clone(_))) {
            let error = AdaptationError::ClonedUser { user: user.into(), device: disk.device.clone() };
            return if (self.is_forced)(user) { Ok(()) } else { Err(error) };
        }
        let configuration = &mut self.draft.configuration;
        if user != top {
            // A group is placed as a whole, so it takes over the constraints of its member.
            configuration.colocations.retain(|it| !(it.dependent == user && it.primary == disk.id));
            configuration.orders.retain(|it| !(it.first == disk.id && it.then == user));
        }
        if !configuration.colocations.iter().any(|it| it.dependent == top && it.primary == disk.id) {
            self.run(&disks::colocation(top, &disk.id))?;
            self.hints.push(format!("{top} uses {}, so it runs with {} and starts after it", disk.device, disk.id));
        }
        if !self.is_ordered(&disk.id, top) {
            self.run(&disks::order(&disk.id, top))?;
        }
        Ok(())
    }

    fn is_ordered(&self, first: &str, then: &str) -> bool {
        self.configuration().orders.iter().any(|it| it.first == first && it.then == then)
    }
}

fn first_primary_hint(resource: &str) -> String {
    format!(
        "run `shimai primary --force {resource}` once, on the node that has the data",
        resource = shell::quote(resource)
    )
}

/// The name of a volume that was added for a device.
fn added_volume_id(resource: &str) -> String {
    format!("{}-volume", identifier(resource))
}

/// The name by which a disk belongs to the `volume` resource `holder`.
fn own_disk_id(holder: &str, volume: &str) -> String {
    match volume.split_once('/') {
        Some((_, number)) if number != "0" => format!("{holder}-disk{number}"),
        _ => format!("{holder}-disk"),
    }
}

fn primitive_mut<'a>(configuration: &'a mut Configuration, id: &str) -> Option<&'a mut Primitive> {
    if let Some(template) = configuration.templates.iter_mut().find(|it| it.id == id) {
        return Some(&mut template.primitive);
    }
    match &mut find_mut(&mut configuration.services, id)?.kind {
        ServiceKind::Primitive(primitive) => Some(primitive),
        ServiceKind::Group(_) | ServiceKind::Clone(_) => None,
    }
}

/// The primitives of a configuration, with their names.
fn primitives(configuration: &Configuration) -> impl Iterator<Item = (&String, &Primitive)> {
    all(&configuration.services).into_iter().filter_map(|it| Some((&it.id, primitive(it)?)))
}

/// The templates and the primitives without one that a change gives DRBD's agent, each with its replicated resource.
fn new_drbd_agents(before: &Configuration, after: &Configuration) -> BTreeMap<String, String> {
    let with_agent = |configuration: &Configuration| -> BTreeMap<String, String> {
        let templates = configuration.templates.iter().map(|it| (&it.id, &it.primitive));
        let own = primitives(configuration).filter(|(_, it)| it.template.is_none());
        let drbd = templates.chain(own).filter(|(_, it)| DRBD_AGENTS.contains(&it.agent.as_str()));
        drbd.map(|(id, it)| (id.clone(), effective::resource_of(id, &it.parameters))).collect()
    };
    let known = with_agent(before);
    with_agent(after).into_iter().filter(|(id, _)| !known.contains_key(id)).collect()
}

/// The volumes with `first-primary=auto` whose resource the cluster did not run before, each with that resource.
fn new_automatic_volumes(before: &Configuration, after: &Configuration) -> BTreeMap<String, String> {
    let mut found = effective::volumes_with_automatic_primary(after);
    if !found.is_empty() {
        let known: BTreeSet<String> = effective::volumes(before).into_values().collect();
        found.retain(|_, resource| !known.contains(resource));
    }
    found
}

/// Whether a cluster resource runs the replicated resource, with any agent.
fn has_provider(configuration: &Configuration, resource: &str) -> bool {
    volume_users::providers(configuration).contains_key(resource)
        || primitives(configuration).any(|(id, it)| {
            DRBD_AGENTS.contains(&it.agent.as_str())
                && effective::resource_of(id, &configuration.whole(it).parameters) == resource
        })
}

fn drbd_disks(configuration: &Configuration) -> Vec<Disk> {
    let of = |(id, own): (&String, &Primitive)| {
        let mut parameters = configuration.whole(own).parameters;
        let device = parameters.remove("device").filter(|path| disks::is_drbd_path(path))?;
        let named = parameters.remove("volume")?;
        let volume = if named.contains('/') { named } else { format!("{named}/0") };
        let is_alone = configuration.services.iter().any(|it| it.id == *id);
        let owner = effective::service_of(configuration, resource_of(&volume));
        let owner = owner.filter(|owner| is_alone && *id == own_disk_id(owner, &volume));
        Some(Disk { id: id.clone(), volume, device, owner })
    };
    primitives(configuration).filter(|(_, it)| disks::provides_device(it)).filter_map(of).collect()
}

/// The resources that name a device, each with its outermost group or clone, or itself.
fn direct_users(configuration: &Configuration, device: &str) -> BTreeSet<(String, String)> {
    let users = disks::named_devices(configuration).into_iter().filter(|(_, named)| named == device);
    users.filter_map(|(user, _)| Some((user.clone(), root(&configuration.services, &user)?.id.clone()))).collect()
}

/// The outermost resources that may use a volume without naming its device.
fn dependents(configuration: &Configuration, holder: &str) -> BTreeSet<String> {
    let users = disks::indirect_users(configuration, holder);
    users.iter().filter_map(|user| Some(root(&configuration.services, user)?.id.clone())).collect()
}

#[cfg(test)]
mod tests;
