//! cluster.conf of CMAN and rgmanager: nodes and votes, fencing methods, failover domains, and services with their
//! trees.

use std::collections::BTreeSet;

use super::agents::ParameterRenames;
use super::step::{
    ImportStep, ImportSteps, MemberDefinition, OperationDefinition, Pairs, ResourceDefinition, SourceTool, Words, at,
    command, identifier, joined, membership, pair,
};
use shimai_cluster::configuration::values::boolean;
use shimai_cluster::xml::Element;
use shimai_model::shell::quote;

const MOUNT: ParameterRenames =
    &[("device", "device"), ("mountpoint", "directory"), ("fstype", "fstype"), ("options", "options")];

/// rgmanager's agent, the agent that replaces it, and their parameters.
const AGENTS: &[(&str, &str, ParameterRenames)] = &[
    ("fs", "mount", MOUNT),
    ("clusterfs", "mount", MOUNT),
    ("netfs", "mount", MOUNT),
    ("ip", "vip", &[("address", "address"), ("prefer_interface", "interface")]),
    ("lvm", "ocf:heartbeat:LVM", &[("vg_name", "volgrpname")]),
    ("mysql", "ocf:heartbeat:mysql", &[("config_file", "config"), ("mysqld_options", "additional_parameters")]),
    (
        "apache",
        "ocf:heartbeat:apache",
        &[("config_file", "configfile"), ("httpd", "httpd"), ("httpd_options", "options")],
    ),
    (
        "postgres-8",
        "ocf:heartbeat:pgsql",
        &[("config_file", "config"), ("postmaster_user", "pgdba"), ("postmaster_options", "start_opt")],
    ),
    ("named", "ocf:heartbeat:named", &[("config_file", "named_config"), ("named_options", "named_options")]),
    (
        "openldap",
        "ocf:heartbeat:slapd",
        &[("config_file", "config"), ("url_list", "services"), ("slapd_options", "parameters")],
    ),
    ("nfsserver", "ocf:heartbeat:nfsserver", &[]),
    (
        "nfsclient",
        "ocf:heartbeat:exportfs",
        &[("target", "clientspec"), ("path", "directory"), ("options", "options"), ("fsid", "fsid")],
    ),
    ("vm", "ocf:heartbeat:VirtualDomain", &[("xmlfile", "config"), ("hypervisor_uri", "hypervisor")]),
    ("oracledb", "ocf:heartbeat:oracle", &[("name", "sid"), ("user", "user"), ("home", "home")]),
    ("orainstance", "ocf:heartbeat:oracle", &[("name", "sid"), ("user", "user"), ("home", "home")]),
    ("oralistener", "ocf:heartbeat:oralsnr", &[("name", "listener"), ("user", "user"), ("home", "home")]),
    ("samba", "service:smb", &[]),
    ("smb", "service:smb", &[]),
    ("tomcat-6", "service:tomcat6", &[]),
    ("tomcat-5", "service:tomcat5", &[]),
];

/// Attributes of a service that shimai has under the same names.
const POLICIES: [&str; 4] = ["domain", "recovery", "exclusive", "autostart"];

/// Attributes of a resource that this module reads in other places.
const STRUCTURAL: [&str; 9] =
    ["name", "ref", "file", "host", "export", "exportpath", "server_root", "__independent_subtree", "migrate"];

/// rgmanager lets an operation take any time. shimai needs a limit, and its default is too short for many scripts.
const TIMEOUT: &str = "5min";

pub(super) fn steps(root: &Element) -> ImportSteps {
    let nodes = root.descendants("clusternode");
    let members = nodes.iter().map(|it| MemberDefinition {
        votes: it.attribute("votes").unwrap_or("1"),
        name: name(it),
        addresses: [*it].into_iter().chain(it.descendants("altname")).map(name).collect(),
    });
    let mut steps: ImportSteps = at(root.line, membership(name(root), &members.collect::<Vec<_>>())).collect();
    nodes.iter().for_each(|node| fencing(root, node, &mut steps));
    let disk = "for the quorum disk: shimai quorum prepare DISK NODE NODE, and property set quorum-disk=DISK";
    steps.extend(root.child("quorumd").map(|it| (it.line, ImportStep::Note(disk.into()))));
    for heuristic in root.descendants("heuristic") {
        let program = heuristic.attribute("program").unwrap_or_default();
        let warning = format!("the heuristic {program:?} is not imported; set the property quorum-exec or quorum-ping");
        steps.push((heuristic.line, ImportStep::Warning(warning)));
    }
    let Some(manager) = root.child("rm") else { return steps };
    let is_service = |element: &&Element| ["service", "vm"].contains(&element.name.as_str());
    let services: Vec<&Element> = manager.children.iter().filter(is_service).collect();
    let taken: BTreeSet<String> = services.iter().map(|it| identifier(name(it))).collect();
    // Domains and services share one namespace in shimai.
    let domain_id = |name: &str| identifier(name) + if taken.contains(&identifier(name)) { "-domain" } else { "" };
    let domains: Vec<&Element> =
        manager.descendants("failoverdomain").into_iter().filter(|it| !it.children.is_empty()).collect();
    steps.extend(domains.iter().map(|it| (it.line, domain(&domain_id(name(it)), it))));
    let shared = manager.child("resources").map_or(&[][..], |it| &it.children);
    let mut dependencies = ImportSteps::new();
    for service in &services {
        let group = identifier(name(service));
        let mut tree = ServiceTree { group: &group, shared, ..ServiceTree::default() };
        if !tree.build(service, &mut steps) {
            continue;
        }
        let domain = service.attribute("domain").filter(|it| domains.iter().any(|domain| name(domain) == *it));
        steps.extend(at(service.line, policies(&group, service, domain.map(domain_id))));
        if let Some(needed) = service.attribute("depend").map(|it| identifier(it.rsplit(':').next().unwrap_or(it))) {
            let symmetrical = format!("symmetrical={}", service.attribute("depend_mode") != Some("soft"));
            dependencies.push((service.line, command("constraint order", [&needed, "then", &group, &symmetrical])));
        }
    }
    steps.append(&mut dependencies);
    let is_other = |it: &&Element| !is_service(it) && !["failoverdomains", "resources"].contains(&it.name.as_str());
    steps.extend(
        manager
            .children
            .iter()
            .filter(is_other)
            .filter(|it| it.name != "events" || !it.children.is_empty())
            .map(unknown),
    );
    steps
}

fn name(element: &Element) -> &str {
    element.attribute("name").or(element.attribute("address")).unwrap_or_default()
}

fn unknown(element: &Element) -> (usize, ImportStep) {
    (
        element.line,
        ImportStep::LeftOut(format!(
            "<{}> has no equivalent; `shimai resource agents` lists the available agents",
            element.name
        )),
    )
}

/// The step that defines the promotable clone `ID-clone` for a DRBD resource.
pub(super) fn volume(id: &str, resource: &str) -> ImportStep {
    command("resource create", [id, "ocf:linbit:drbd", &format!("drbd_resource={resource}"), "promotable"])
}

/// The constraints that start a group where such a volume is promoted.
pub(super) fn on_volume(group: &str, id: &str) -> [ImportStep; 2] {
    [
        command("constraint colocation add", [group, "with", "Promoted", id]),
        command("constraint order promote", [id, "then", "start", group]),
    ]
}

/// A method is a level. shimai switches all its devices off before it switches any on, so the `on` actions are not
/// needed.
fn fencing(root: &Element, node: &Element, steps: &mut ImportSteps) {
    let defined = root.child("fencedevices").map_or(&[][..], |it| &it.children);
    let mut level = 0;
    for method in node.descendants("method") {
        let mut ids = Words::new();
        let is_off = |it: &&Element| it.attribute("action").or(it.attribute("option")) != Some("on");
        for (place, used) in (1..).zip(method.children.iter().filter(is_off)) {
            let Some(device) = defined.iter().find(|it| name(it) == name(used)) else {
                // Half of a level would report success without switching the node off.
                return steps
                    .push((used.line, ImportStep::LeftOut(format!("there is no fencedevice {:?}", name(used)))));
            };
            let agent = super::paste::program(device.attribute("agent").unwrap_or_default());
            if ["fence_manual", "fence_ack_manual", "fence_pcmk"].contains(&agent) {
                let warning = format!(
                    "{agent} is not imported; to confirm that the node is off: shimai stonith confirm {}",
                    quote(name(node))
                );
                steps.push((used.line, ImportStep::Warning(warning)));
                continue;
            }
            let id = identifier(&format!("{}-{}-{}-{place}", name(device), name(node), level + 1));
            let plugs = ["port", "plug", "domain", "vmname", "blade"];
            let plug = [used, device].into_iter().find_map(|it| plugs.iter().find_map(|name| it.attribute(name)));
            let target = match plug {
                Some(plug) => pair("pcmk_host_map", &format!("{}:{plug}", name(node))),
                None => pair("pcmk_host_list", name(node)),
            };
            let is_parameter = |name: &str| {
                !["name", "agent", "action", "option", "nodename"].contains(&name) && !plugs.contains(&name)
            };
            let own = device.attributes.iter().chain(&used.attributes).filter(|(name, _)| is_parameter(name));
            let mut parameters: Pairs =
                [target].into_iter().chain(own.map(|(name, value)| pair(name, value))).collect();
            let is_unfenced =
                node.child("unfence").is_some_and(|it| it.children.iter().any(|it| name(it) == name(used)));
            parameters.extend(is_unfenced.then(|| pair("provides", "unfencing")));
            let stays_off = used.attribute("action") == Some("off") && method.children.iter().all(|it| is_off(&it));
            parameters.extend(stays_off.then(|| pair("pcmk_reboot_action", "off")));
            steps.push((
                used.line,
                command("stonith create", [id.clone(), agent.into()].into_iter().chain(joined(&parameters))),
            ));
            ids.push(id);
        }
        if !ids.is_empty() {
            level += 1;
            steps.push((
                method.line,
                command("stonith level add", [level.to_string(), name(node).into()].into_iter().chain(ids)),
            ));
        }
    }
}

fn domain(id: &str, element: &Element) -> ImportStep {
    let is_set = |flag: &&str| element.attribute(flag).and_then(boolean) == Some(true);
    // In rgmanager, failback is the default.
    let flags = ["failback"].into_iter().chain(["ordered", "restricted", "nofailback"].into_iter().filter(is_set));
    let member = |it: &Element| match it.attribute("priority").and_then(|it| it.parse::<u32>().ok()) {
        Some(priority) => format!("{}:{}", name(it), priority.clamp(1, 100)),
        None => name(it).to_owned(),
    };
    let head = [id].into_iter().chain(flags).map(str::to_owned);
    command("domain create", head.chain(element.children.iter().map(member)))
}

/// One command for each policy, so that an invalid one does not drop the others.
fn policies(group: &str, service: &Element, domain: Option<String>) -> Vec<ImportStep> {
    let mut steps = Vec::new();
    let update = |pairs: &[String]| command("service update", [&[group.to_owned()], pairs].concat());
    let dropped = |name: &str| ImportStep::Warning(format!("{name} of {group} is not imported"));
    for (name, value) in service.attributes.iter().filter(|(_, value)| !value.is_empty()) {
        match (name.as_str(), &domain) {
            ("domain", Some(domain)) => steps.push(update(&[format!("domain={domain}")])),
            // rgmanager ignores a domain that is not defined.
            ("domain", None) => steps.push(dropped(&format!("domain={value}"))),
            (name, _) if POLICIES.contains(&name) => {
                steps.push(update(&[format!("{name}={}", value.to_ascii_lowercase())]))
            }
            ("name" | "depend" | "depend_mode" | "max_restarts" | "restart_expire_time", _) => {}
            (name, _) => steps.extend((service.name != "vm" && value != "0").then(|| dropped(name))),
        }
    }
    let limit = |name| service.attribute(name).filter(|value| !["", "0"].contains(value));
    let restarts = service.attribute("recovery").is_none_or(|it| it.eq_ignore_ascii_case("restart"));
    match (limit("max_restarts"), limit("restart_expire_time")) {
        (Some(count), Some(time)) if restarts => {
            steps.push(update(&[format!("max_restarts={count}"), format!("per={time}")]))
        }
        (Some(count), None) if restarts => steps.push(command(
            "resource meta",
            [
                group.to_owned(),
                format!("migration-threshold={}", count.parse::<u16>().map_or(1, |it| u32::from(it) + 1)),
            ],
        )),
        (Some(_), _) if service.attribute("recovery") == Some("restart-disable") => steps.push(dropped("max_restarts")),
        _ => {}
    }
    steps
}

#[derive(Default)]
struct ServiceTree<'a> {
    group: &'a str,
    /// The resources that `ref` may name.
    shared: &'a [Element],
    steps: ImportSteps,
    members: Words,
    /// The arguments of `service tree`.
    branches: Words,
    volumes: Words,
}

impl ServiceTree<'_> {
    /// Returns whether the service has any resource.
    fn build(&mut self, service: &Element, steps: &mut ImportSteps) -> bool {
        match service.name.as_str() {
            "vm" => self.add(service, "", None),
            _ => service.children.iter().for_each(|child| self.add(child, "", None)),
        }
        steps.append(&mut self.steps);
        if self.members.is_empty() {
            steps.push((
                service.line,
                ImportStep::Warning(format!("the service {} has no resources, and is not imported", self.group)),
            ));
            return false;
        }
        let group = ImportStep::Group {
            id: self.group.into(),
            members: self.members.clone(),
            position: Vec::new(),
            origin: SourceTool::Other,
        };
        let tree = command("service tree", [&[self.group.to_owned()], &self.branches[..]].concat());
        let volumes = self.volumes.iter().flat_map(|volume| on_volume(self.group, volume));
        steps.extend(at(service.line, [group, tree].into_iter().chain(volumes)));
        true
    }

    /// `parent` is empty, or ends with a slash. `mount` is the file system that the resource is below.
    fn add(&mut self, used: &Element, parent: &str, mount: Option<&Element>) {
        let reference = used.attribute("ref");
        let matches = |it: &&Element| {
            it.name == used.name && reference.is_some_and(|to| to == name(it) || Some(to) == name(it).split('/').next())
        };
        let element = self.shared.iter().find(matches).unwrap_or(used);
        let base = format!(
            "{}-{}",
            self.group,
            name(element).replace(|it: char| !it.is_ascii_alphanumeric() && it != '_', "-")
        );
        let candidates = [base.clone()].into_iter().chain((2..).map(|number| format!("{base}-{number}")));
        let id = candidates
            .take(self.members.len() + 1)
            .find(|id| !self.members.contains(id))
            .unwrap_or_else(|| base.clone());
        let mut parent = parent.to_owned();
        match (element.name.as_str(), element.attribute("ref"), element.attribute("resource")) {
            ("action", ..) => return,
            (_, Some(missing), _) => {
                self.steps.push((
                    used.line,
                    ImportStep::LeftOut(format!("<resources> has no <{}> named {missing:?}", used.name)),
                ));
            }
            ("drbd", _, Some(resource)) => {
                let id = format!("{id}-volume");
                self.steps.push((used.line, volume(&id, resource)));
                self.volumes.push(id);
            }
            // It only holds the clients of an export.
            ("nfsexport", ..) => {}
            _ => match self.definition(element, &id, mount) {
                None => self.steps.push(unknown(used)),
                Some(mut definition) => {
                    definition.operations = operations(used, element);
                    self.steps.push((used.line, ImportStep::Create(Box::new(definition))));
                    let failure_policy = match used.attribute("__independent_subtree") {
                        Some("1") => ":independent",
                        Some("2") => ":non-critical",
                        _ => "",
                    };
                    self.branches.push(format!("{parent}{id}{failure_policy}"));
                    parent = format!("{id}/");
                    self.members.push(id);
                }
            },
        }
        let mount = element.attribute("mountpoint").map(|_| element).or(mount);
        used.children.iter().for_each(|child| self.add(child, &parent, mount));
    }

    fn definition(&mut self, element: &Element, id: &str, mount: Option<&Element>) -> Option<ResourceDefinition> {
        let mut definition = ResourceDefinition { id: id.into(), ..ResourceDefinition::default() };
        let (agent, renamed): (String, ParameterRenames) = match (element.name.as_str(), element.attribute("file")) {
            ("script", Some(file)) => {
                match file.strip_prefix("/etc/init.d/").or(file.strip_prefix("/etc/rc.d/init.d/")) {
                    Some(script) => (format!("lsb:{script}"), &[]),
                    None => {
                        // rgmanager takes any failure of `status` for a stopped service.
                        let verbs = [("start", "start"), ("stop", "stop"), ("monitor", "status || exit 7")];
                        definition
                            .parameters
                            .extend(verbs.map(|(name, verb)| pair(name, &format!("{} {verb}", quote(file)))));
                        ("exec".into(), &[])
                    }
                }
            }
            (kind, _) => {
                AGENTS.iter().find(|(rgmanager_name, ..)| *rgmanager_name == kind).map(|it| (it.1.to_owned(), it.2))?
            }
        };
        definition.parameters.extend(implied(element, mount, self.steps.len()));
        definition.meta.extend((element.name == "vm").then(|| pair("allow-migrate", "true")));
        let mut dropped = Vec::new();
        for (name, value) in element.attributes.iter().filter(|(_, value)| !value.is_empty()) {
            let is_policy = element.name == "vm" && (POLICIES.contains(&name.as_str()) || name.contains("restart"));
            match renamed.iter().find(|(rgmanager_name, _)| rgmanager_name == name) {
                Some(("config_file", shimai_name)) if element.name == "apache" && !value.starts_with('/') => {
                    let root = element.attribute("server_root").unwrap_or("/etc/httpd");
                    definition.parameters.push(pair(shimai_name, &format!("{root}/{value}")));
                }
                Some((_, shimai_name)) => definition.parameters.push(pair(shimai_name, value)),
                None if STRUCTURAL.contains(&name.as_str()) || is_policy => {}
                None => dropped.push(name.as_str()),
            }
        }
        let warning = format!("{} of {id} is not imported", dropped.join(", "));
        self.steps.extend((!dropped.is_empty()).then_some((element.line, ImportStep::Warning(warning))));
        // rgmanager's own agents rewrite the server's configuration to listen on the service's addresses.
        if agent.contains(':') && !["script", "lvm", "nfsclient"].contains(&element.name.as_str()) {
            let warning = format!("<{}> is replaced by {agent}; check the parameters of {id}", element.name);
            self.steps.push((element.line, ImportStep::Warning(warning)));
        }
        Some(ResourceDefinition { agent, ..definition })
    }
}

/// The parameters that rgmanager derives from other attributes, or inherits from the file system above.
fn implied(element: &Element, mount: Option<&Element>, number: usize) -> Pairs {
    let own = |name| element.attribute(name).unwrap_or_default();
    let inherited = |name| mount.and_then(|mount| mount.attribute(name));
    match (element.name.as_str(), inherited("mountpoint")) {
        ("netfs", _) => {
            let path = element.attribute("export").unwrap_or(own("exportpath"));
            let is_cifs = own("fstype") == "cifs";
            let device = if is_cifs {
                format!("//{}/{}", own("host"), path.trim_start_matches('/'))
            } else {
                format!("{}:{path}", own("host"))
            };
            vec![pair("device", &device), pair("fstype", "nfs")]
        }
        ("nfsclient", directory) => {
            let fsid = inherited("fsid").map_or_else(|| (number + 1).to_string(), str::to_owned);
            directory.map(|it| pair("directory", it)).into_iter().chain([pair("fsid", &fsid)]).collect()
        }
        ("nfsserver", Some(directory)) => vec![pair("nfs_shared_infodir", &format!("{directory}/.clumanager/nfs"))],
        ("vm", _) => {
            let directory = element.attribute("path").unwrap_or("/etc/libvirt/qemu").trim_end_matches('/');
            vec![pair("config", &format!("{directory}/{}.xml", name(element)))]
        }
        _ => Pairs::new(),
    }
}

/// `<action name="status">` sets the monitor. Addresses and mounts keep shimai's timeouts.
fn operations(used: &Element, defined: &Element) -> Vec<OperationDefinition> {
    let actions = || used.children.iter().chain(&defined.children).filter(|it| it.name == "action");
    let value =
        |names: &[&str], option| actions().filter(|it| names.contains(&name(it))).find_map(|it| it.attribute(option));
    let is_slow = !["ip", "fs", "clusterfs", "netfs", "nfsclient"].contains(&defined.name.as_str());
    let limited = ["start", "stop"].into_iter().filter_map(|name| {
        let timeout = value(&[name], "timeout").or(is_slow.then_some(TIMEOUT))?;
        Some(OperationDefinition { name: name.into(), options: vec![pair("timeout", timeout)] })
    });
    let monitor = value(&["status", "monitor"], "interval");
    limited
        .chain(monitor.map(|it| OperationDefinition { name: "monitor".into(), options: vec![pair("interval", it)] }))
        .collect()
}
