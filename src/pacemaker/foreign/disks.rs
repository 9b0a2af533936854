//! Replaces DRBD's agent by the built-in `volume`, and adds the `disk` resources that create the block devices.
//!
//! Kernel DRBD has its devices wherever it runs. A shimai volume has one only where a `disk` resource runs, so each
//! volume that anything depends on gets one, before its first user.

use std::collections::{BTreeMap, BTreeSet};

use super::agents::DRBD_AGENTS;
use super::builder::{Builder, LocatedStep};
use super::step::{ImportStep, Words, command, identifier, owned, words};
use shimai_cluster::configuration::score::Score;
use shimai_cluster::configuration::tree::{all, children, constraints, for_each_primitive, root, unused_name};
use shimai_cluster::configuration::{Configuration, OrderedAction, Primitive, Role, Service, ServiceKind};
use shimai_cluster::scheduler::effective::volumes;

/// Agents that may reach a DRBD device without naming it: by volume group, label or configuration file.
const STORAGE_AGENTS: [&str; 9] =
    ["LVM", "LVM-activate", "Filesystem", "mount", "iSCSILogicalUnit", "VirtualDomain", "Xen", "Raid1", "ZFS"];

/// Maps a device path to its `RESOURCE/VOLUME`.
pub(super) type DevicePaths = BTreeMap<String, String>;

/// Finds the devices of the DRBD resources that a transcript shows.
pub(super) fn devices_in(text: &str) -> DevicePaths {
    let text = text.replace('{', " { ").replace(';', " ");
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default());
    let all: Vec<&str> = lines.flat_map(str::split_whitespace).map(|word| word.trim_matches('"')).collect();
    let mut devices = DevicePaths::new();
    let mut resource = None;
    let mut volume = "0";
    for window in all.windows(3) {
        let device = match *window {
            ["resource", name, "{"] => {
                (resource, volume) = (Some(name), "0");
                continue;
            }
            ["volume", number, "{"] => {
                volume = number;
                continue;
            }
            ["device", "minor", minor] => format!("/dev/drbd{minor}"),
            ["device", path, _] if path.starts_with("/dev/drbd") => path.to_owned(),
            _ => continue,
        };
        devices.extend(resource.map(|resource| (device, format!("{resource}/{volume}"))));
    }
    devices
}

pub(super) fn primitive(service: &Service) -> Option<&Primitive> {
    match &service.kind {
        ServiceKind::Primitive(primitive) => Some(primitive),
        _ => None,
    }
}

pub(super) fn resource_of(volume: &str) -> &str {
    volume.split('/').next().unwrap_or(volume)
}

/// Whether a path is one of those that DRBD gives its devices. `/dev/drbdpool/x` is a logical volume.
pub(super) fn is_drbd_path(path: &str) -> bool {
    path.strip_prefix("/dev/drbd").is_some_and(|rest| {
        rest.starts_with(|it: char| it.is_ascii_digit() || it == '/') || rest.starts_with('_') && !rest.contains('/')
    })
}

/// The DRBD device paths in a parameter's value.
fn paths(value: &str) -> impl Iterator<Item = &str> {
    value.split(|it: char| !it.is_ascii_alphanumeric() && !"/_-.".contains(it)).filter(|part| is_drbd_path(part))
}

/// Whether a resource creates the device that it names.
pub(super) fn provides_device(primitive: &Primitive) -> bool {
    ["disk", "ocf:shimai:export"].contains(&primitive.agent.as_str())
}

/// The primitives that use one of DRBD's device paths, each with that path.
pub(super) fn named_devices(configuration: &Configuration) -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    for service in all(&configuration.services) {
        let Some(own) = primitive(service).filter(|it| !provides_device(it)) else { continue };
        let inherited = own.template.is_some().then(|| configuration.whole(own).parameters);
        let named = inherited.as_ref().unwrap_or(&own.parameters).values().flat_map(|value| paths(value));
        found.extend(named.map(|device| (service.id.clone(), device.to_owned())));
    }
    found
}

/// The `RESOURCE/VOLUME` of a device.
pub(super) fn volume_of(devices: &DevicePaths, device: &str) -> Option<String> {
    let by_name = device.strip_prefix("/dev/drbd/by-res/");
    devices.get(device).cloned().or(by_name.map(|it| if it.contains('/') { it.to_owned() } else { format!("{it}/0") }))
}

/// Makes a primitive a built-in `volume`, and returns the parameters that it loses.
pub(super) fn use_built_in_agent(primitive: &mut Primitive) -> Vec<String> {
    primitive.agent = "volume".into();
    let dropped = primitive.parameters.keys().filter(|name| !name.ends_with("resource")).cloned().collect();
    primitive.parameters.retain(|name, _| name == "drbd_resource" || name == "resource");
    dropped
}

/// The command that creates a disk.
pub(super) fn create_disk(id: &str, volume: &str, device: &str) -> Words {
    words("resource create", [id, "disk", &format!("volume={volume}"), &format!("device={device}")])
}

/// The command that keeps a resource on the node of a disk.
pub(super) fn colocation(user: &str, disk: &str) -> Words {
    words("constraint colocation add", [user, "with", disk])
}

/// The command that starts a resource after a disk.
pub(super) fn order(disk: &str, user: &str) -> Words {
    words("constraint order", [disk, "then", user])
}

pub(super) fn convert_drbd_resources(builder: &mut Builder<'_>, devices: &DevicePaths) {
    let replaced = replace_agents(builder);
    warn_about_handler_constraints(builder);
    let mut users = direct_users(builder, devices);
    let known: BTreeSet<String> = volumes(builder.configuration()).into_values().collect();
    let missing: BTreeSet<String> =
        users.keys().map(|it| resource_of(it).to_owned()).filter(|it| !known.contains(it)).collect();
    for resource in missing {
        let id = unused_name(builder.configuration(), &identifier(&resource));
        let warning = format!("no cluster resource runs the DRBD resource {resource}, so the volume {id} is added");
        let create = command("resource create", [&id, "volume", &format!("drbd_resource={resource}"), "promotable"]);
        builder.run(&[(id.clone(), create), (id, ImportStep::Warning(warning))]);
    }
    for (holder, resource) in volumes(builder.configuration()) {
        let mut own: BTreeMap<String, String> = BTreeMap::new();
        let named = devices.iter().rev().filter(|(_, volume)| resource_of(volume) == resource);
        own.extend(named.map(|(device, volume)| (volume.clone(), device.clone())));
        let used: Vec<String> = users.keys().filter(|volume| resource_of(volume) == resource).cloned().collect();
        for (volume, (device, users)) in used.iter().filter_map(|volume| users.remove_entry(volume)) {
            own.remove(&volume);
            let steps = disk_steps(builder.configuration(), &holder, &volume, &device, &users);
            builder.run(&steps);
        }
        if !replaced.contains(&holder) {
            continue;
        }
        let users = indirect_users(builder.configuration(), &holder);
        if own.is_empty() && used.is_empty() && !users.is_empty() {
            own.insert(format!("{resource}/0"), format!("/dev/drbd/by-res/{resource}/0"));
            let warning = format!(
                "the devices of {resource} are not known, so only its volume 0 gets a disk; import its .res file too"
            );
            builder.run(&[(holder.clone(), ImportStep::Warning(warning))]);
        }
        for (volume, device) in own.iter().filter(|_| !users.is_empty()) {
            let mut steps = disk_steps(builder.configuration(), &holder, volume, device, &users);
            let warning = format!(
                "{} may use {device} without naming it, so it starts after a disk for {volume}; that is a loop device, which an LVM filter must accept",
                users.join(", ")
            );
            steps.extend(
                steps.iter().any(|(_, step)| step.is_change()).then(|| (holder.clone(), ImportStep::Warning(warning))),
            );
            builder.run(&steps);
        }
        if users.is_empty() && used.is_empty() {
            let warning = format!("no resource depends on {holder}, so it gets no disk and has no block device");
            builder.run(&[(holder, ImportStep::Warning(warning))]);
        }
    }
}

/// DRBD's `fence-peer` handler adds such a constraint during an outage. Under shimai, no handler would remove it.
fn warn_about_handler_constraints(builder: &mut Builder<'_>) {
    let ids = constraints(builder.configuration()).filter(|id| id.starts_with("drbd-fence-by-handler"));
    let warning = |id: &String| {
        let text = format!(
            "this constraint of DRBD's fence-peer handler prevents a failover; when both disks are UpToDate: shimai constraint remove {id}"
        );
        (id.clone(), ImportStep::Warning(text))
    };
    let warnings: Vec<LocatedStep> = ids.map(warning).collect();
    builder.messages.extend(warnings);
}

/// Returns the resources that had DRBD's own agent.
fn replace_agents(builder: &mut Builder<'_>) -> BTreeSet<String> {
    let is_drbd = |it: &Primitive| DRBD_AGENTS.contains(&it.agent.as_str());
    let services = all(&builder.configuration().services);
    let replaced =
        services.into_iter().filter(|it| primitive(it).is_some_and(is_drbd)).map(|it| it.id.clone()).collect();
    let mut dropped = BTreeSet::new();
    let mut replace = |primitive: &mut Primitive| {
        if is_drbd(primitive) || primitive.agent == "ocf:shimai:volume" {
            dropped.extend(use_built_in_agent(primitive));
        }
    };
    let configuration = builder.configuration_mut();
    for_each_primitive(&mut configuration.services, &mut replace);
    configuration.templates.iter_mut().for_each(|template| replace(&mut template.primitive));
    let warning = |name| {
        ("volume".to_owned(), ImportStep::Warning(format!("{name} is not imported: shimai has no such setting")))
    };
    builder.messages.extend(dropped.into_iter().map(warning));
    replaced
}

/// By volume: its device, and the resources whose parameters name that device.
fn direct_users(builder: &mut Builder<'_>, devices: &DevicePaths) -> BTreeMap<String, (String, Vec<String>)> {
    let mut users = BTreeMap::<_, (String, Vec<String>)>::new();
    let mut messages = Vec::new();
    let configuration = builder.configuration().written_out();
    let services = all(&configuration.services);
    let disks = services.iter().filter_map(|it| primitive(it)).filter(|it| provides_device(it));
    let provided: BTreeSet<&String> = disks.filter_map(|it| it.parameters.get("device")).collect();
    let named = named_devices(&configuration);
    // The first user in the configuration gives the disk its name and its place.
    for id in services.iter().map(|it| &it.id) {
        let own = named.range((id.clone(), String::new())..).take_while(|(user, _)| user == id);
        for device in own.map(|(_, device)| device).filter(|device| !provided.contains(device)) {
            let Some(volume) = volume_of(devices, device) else {
                let why = format!("no resource provides {device}; also pass the .res file that defines it");
                messages.push((id.clone(), ImportStep::LeftOut(why)));
                continue;
            };
            match users.entry(volume).or_insert_with(|| (device.to_owned(), Vec::new())) {
                (known, users) if known == device => users.push(id.clone()),
                (known, _) => {
                    let why =
                        format!("a disk has one path, but {device} is also named {known}; use one of them everywhere");
                    messages.push((id.clone(), ImportStep::LeftOut(why)));
                }
            }
        }
    }
    builder.messages.append(&mut messages);
    users
}

/// The resources that must run with the promoted volume or after it. Where some of them are storage, only those.
pub(super) fn indirect_users(configuration: &Configuration, holder: &str) -> Vec<String> {
    let top_level = |id: &str| root(&configuration.services, id).map(|it| it.id.as_str());
    let own = top_level(holder);
    // Each pair: a resource, and one that depends on it.
    let mut edges: Vec<(&str, &str)> = Vec::new();
    let together = configuration
        .colocations
        .iter()
        .filter(|it| it.score == Score::ALWAYS && it.primary_role != Some(Role::Unpromoted));
    edges.extend(
        together.flat_map(|it| {
            [(it.primary.as_str(), it.dependent.as_str()), (it.dependent.as_str(), it.primary.as_str())]
        }),
    );
    let is_start = |action| matches!(action, OrderedAction::Start | OrderedAction::Promote);
    let orders = configuration.orders.iter().filter(|it| is_start(it.first_action) && is_start(it.then_action));
    let mut ordered: Vec<(&str, &str)> = orders.map(|it| (it.first.as_str(), it.then.as_str())).collect();
    for order in &configuration.order_sets {
        let members: Vec<&String> =
            order.sets.iter().filter(|it| is_start(it.action)).flat_map(|it| &it.set.services).collect();
        ordered.extend(members.windows(2).map(|pair| (pair[0].as_str(), pair[1].as_str())));
    }
    for colocation in configuration.colocation_sets.iter().filter(|it| it.score == Score::ALWAYS) {
        let members: Vec<&String> = colocation.sets.iter().flat_map(|(set, _)| &set.services).collect();
        edges.extend(
            members.windows(2).flat_map(|it| [(it[0].as_str(), it[1].as_str()), (it[1].as_str(), it[0].as_str())]),
        );
    }
    let reachable = |edges: &mut dyn Iterator<Item = (&str, &str)>| {
        let mut next = BTreeMap::<_, Vec<_>>::new();
        edges.for_each(|(from, to)| next.entry(top_level(from)).or_default().push(top_level(to)));
        let mut found = BTreeSet::new();
        let mut left = vec![own];
        while let Some(id) = left.pop() {
            left.extend(next.get(&id).into_iter().flatten().filter(|it| found.insert(**it)));
        }
        found
    };
    // What starts before the volume cannot use it.
    let before = reachable(&mut ordered.iter().map(|(first, then)| (*then, *first)));
    let after = reachable(&mut edges.iter().chain(&ordered).copied());
    let is_user = |it: &&Service| {
        Some(it.id.as_str()) != own && after.contains(&Some(it.id.as_str())) && !before.contains(&Some(it.id.as_str()))
    };
    let members = configuration.services.iter().filter(is_user).flat_map(|it| all(std::slice::from_ref(it)));
    let members: Vec<(&String, &Primitive)> = members.filter_map(|it| Some((&it.id, primitive(it)?))).collect();
    let is_other = |it: &Primitive| ["volume", "disk"].contains(&it.agent.as_str()) || it.is_device();
    let names_device = |it: &Primitive| it.parameters.values().any(|value| paths(value).next().is_some());
    let is_storage =
        |it: &Primitive| STORAGE_AGENTS.contains(&it.agent.rsplit(':').next().unwrap_or_default()) && !names_device(it);
    let has_storage = members.iter().any(|(_, it)| is_storage(it));
    members
        .into_iter()
        .filter(|(_, it)| if has_storage { is_storage(it) } else { !is_other(it) })
        .map(|(id, _)| id.clone())
        .collect()
}

/// The steps that add a disk before `users`: in their group if they share one, and otherwise with constraints.
fn disk_steps(
    configuration: &Configuration,
    holder: &str,
    volume: &str,
    device: &str,
    users: &[String],
) -> Vec<LocatedStep> {
    let mut roots: Vec<&Service> = users.iter().filter_map(|user| root(&configuration.services, user)).collect();
    roots.dedup_by_key(|it| &it.id);
    let Some(first) = users.first() else { return Vec::new() };
    let id = unused_name(configuration, &format!("{first}-disk"));
    let create = |place: &[&str]| ImportStep::Command([create_disk(&id, volume, device), owned(place)].concat());
    let is_clone = |it: &&Service| matches!(it.kind, ServiceKind::Clone(_));
    let steps = match roots[..] {
        _ if roots.iter().any(is_clone) => {
            vec![ImportStep::LeftOut(format!(
                "cannot provide {device} on several nodes: only one node serves a volume"
            ))]
        }
        [group] if !children(group).is_empty() => {
            let mut steps = vec![create(&["--group", &group.id, "--before", first])];
            let outer = root(&configuration.services, holder).map_or(holder, |it| &it.id);
            // With DRBD's auto-promote, nothing ties the group to the volume yet.
            let in_set =
                configuration.colocation_sets.iter().flat_map(|it| &it.sets).flat_map(|(set, _)| &set.services);
            let mut colocated =
                configuration.colocations.iter().flat_map(|it| [&it.primary, &it.dependent]).chain(in_set);
            if outer != holder && !colocated.any(|it| it == outer || it == holder) {
                steps.push(ImportStep::Warning(format!(
                    "{} uses {device}, so constraints are added that start it where {outer} is promoted",
                    group.id
                )));
                steps.push(command("constraint colocation add", [&group.id, "with", "Promoted", outer]));
                steps.push(command("constraint order promote", [outer, "then", "start", &group.id]));
            }
            steps
        }
        _ => {
            let colocate = |it: &&Service| [colocation(&it.id, &id), order(&id, &it.id)].map(ImportStep::Command);
            [create(&["--with", holder])].into_iter().chain(roots.iter().flat_map(colocate)).collect()
        }
    };
    steps.into_iter().map(|step| (first.clone(), step)).collect()
}
