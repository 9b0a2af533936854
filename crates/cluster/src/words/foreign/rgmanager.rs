//! cluster.conf of CMAN and rgmanager: nodes and votes, fencing methods, failover domains, services with their trees.

use super::{Step, Steps, Words, command, membership};
use crate::cib::Element;
use crate::cib::values::boolean;

type Renamed = &'static [(&'static str, &'static str)];

/// rgmanager's agent, ours, and what its parameters are called.
const AGENTS: &[(&str, &str, Renamed)] = &[
    ("fs", "mount", &[("device", "device"), ("mountpoint", "directory"), ("fstype", "fstype"), ("options", "options")]),
    ("ip", "vip", &[("address", "address"), ("prefer_interface", "interface")]),
    ("lvm", "ocf:heartbeat:LVM", &[("vg_name", "volgrpname")]),
    ("mysql", "ocf:heartbeat:mysql", &[("config_file", "config")]),
];

/// Of a service, under the same names.
const POLICIES: [&str; 6] = ["domain", "recovery", "max_restarts", "restart_expire_time", "exclusive", "autostart"];

pub(super) fn steps(root: &Element) -> Steps {
    let nodes = root.descendants("clusternode");
    let members: Vec<_> =
        nodes.iter().map(|it| (name(it), vec![name(it)], it.attribute("votes").unwrap_or("1"))).collect();
    let mut steps = membership(root.line, name(root), &members);
    nodes.iter().for_each(|node| fencing(root, node, &mut steps));
    let disk = "for the quorum disk: shimai quorum prepare DISK NODE NODE, and property set quorum-disk=DISK";
    steps.extend(root.child("quorumd").map(|it| (it.line, Step::Note(disk.into()))));
    steps.extend(root.descendants("failoverdomain").into_iter().map(|it| (it.line, domain(it))));
    let Some(manager) = root.child("rm") else { return steps };
    let shared = manager.child("resources").map_or(&[][..], |it| &it.children);
    for element in &manager.children {
        match element.name.as_str() {
            "service" => {
                steps.extend(Tree { group: name(element), shared, steps: Vec::new(), branches: Vec::new() }.of(element))
            }
            "failoverdomains" | "resources" => {}
            _ => steps.push(unknown(element)),
        }
    }
    steps
}

fn name(element: &Element) -> &str {
    element.attribute("name").or(element.attribute("address")).unwrap_or_default()
}

fn unknown(element: &Element) -> (usize, Step) {
    (
        element.line,
        Step::LeftOut(format!("<{}> has no counterpart; `shimai resource agents` lists what there is", element.name)),
    )
}

/// A method is a level. We switch all its devices off before any is switched on, so its steps `on` say nothing.
fn fencing(root: &Element, node: &Element, steps: &mut Steps) {
    let defined = root.child("fencedevices").map_or(&[][..], |it| &it.children);
    for (level, method) in (1..).zip(node.descendants("method")) {
        let mut words = vec![format!("{level}"), name(node).into()];
        for (place, used) in (1..).zip(method.children.iter().filter(|it| it.attribute("action") != Some("on"))) {
            let Some(device) = defined.iter().find(|it| name(it) == name(used)) else {
                // Half of a level would be believed, and switch nothing off.
                return steps.push((used.line, Step::LeftOut(format!("there is no fencedevice {:?}", name(used)))));
            };
            let id = format!("{}-{}-{level}-{place}", name(device), name(node));
            let said = device
                .attributes
                .iter()
                .chain(&used.attributes)
                .filter(|(it, _)| !["name", "agent", "action", "port"].contains(&it.as_str()));
            let target = match used.attribute("port").or(device.attribute("port")) {
                Some(plug) => format!("pcmk_host_map={}:{plug}", name(node)),
                None => format!("pcmk_host_list={}", name(node)),
            };
            let head = [id.clone(), device.attribute("agent").unwrap_or_default().into(), target];
            steps.push((
                used.line,
                command("stonith create", head.into_iter().chain(said.map(|(it, value)| format!("{it}={value}")))),
            ));
            words.push(id);
        }
        steps.push((method.line, command("stonith level add", words)));
    }
}

fn domain(element: &Element) -> Step {
    let is_set = |flag: &&str| element.attribute(flag).and_then(boolean) == Some(true);
    // There a service goes back unless it is told not to.
    let flags = ["failback"].into_iter().chain(["ordered", "restricted", "nofailback"].into_iter().filter(is_set));
    let member = |it: &Element| [name(it)].into_iter().chain(it.attribute("priority")).collect::<Vec<_>>().join(":");
    let head = [name(element)].into_iter().chain(flags).map(str::to_owned);
    command("domain create", head.chain(element.children.iter().map(member)))
}

struct Tree<'a> {
    group: &'a str,
    /// What `ref` may name.
    shared: &'a [Element],
    steps: Steps,
    /// As `service tree` takes them.
    branches: Words,
}

impl Tree<'_> {
    fn of(mut self, service: &Element) -> Steps {
        service.children.iter().for_each(|child| self.add(child, ""));
        let is_said = |(name, value): &(&str, &str)| *value != "0" || !name.contains("restart");
        let policies = POLICIES.iter().filter_map(|name| Some((*name, service.attribute(name)?))).filter(is_said);
        let policies: Words = policies.map(|(name, value)| format!("{name}={value}")).collect();
        for (head, words) in [("service tree", self.branches), ("service update", policies)] {
            let step = (!words.is_empty()).then(|| command(head, [self.group.to_owned()].into_iter().chain(words)));
            self.steps.extend(step.map(|step| (service.line, step)));
        }
        self.steps.extend(
            service
                .attribute("depend")
                .map(|_| (service.line, Step::LeftOut("say `depend` by `constraint order`".into()))),
        );
        self.steps
    }

    /// `parent` is empty, or ends with a slash.
    fn add(&mut self, used: &Element, parent: &str) {
        let defined = self.shared.iter().find(|it| it.name == used.name && used.attribute("ref") == Some(name(it)));
        let element = defined.unwrap_or(used);
        let id =
            format!("{}-{}", self.group, name(element).replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-"));
        let Some(agent) = self.agent(element, &id).filter(|_| element.attribute("ref").is_none()) else {
            return self.steps.push(unknown(used));
        };
        self.steps.push((
            used.line,
            command(
                "resource create",
                [id.clone()].into_iter().chain(agent).chain(["--group".into(), self.group.into()]),
            ),
        ));
        let bond = match used.attribute("__independent_subtree") {
            Some("1") => ":independent",
            Some("2") => ":non-critical",
            _ => "",
        };
        self.branches.push(format!("{parent}{id}{bond}"));
        used.children.iter().for_each(|child| self.add(child, &format!("{id}/")));
    }

    /// With its parameters.
    fn agent(&mut self, element: &Element, id: &str) -> Option<Words> {
        if element.name == "script" {
            let file = element.attribute("file")?;
            let script = file.strip_prefix("/etc/init.d/").or(file.strip_prefix("/etc/rc.d/init.d/"))?;
            return Some(vec![format!("lsb:{script}")]);
        }
        let (_, agent, renamed) = AGENTS.iter().find(|(theirs, ..)| *theirs == element.name)?;
        let mut words = vec![(*agent).to_owned()];
        for (name, value) in &element.attributes {
            match renamed.iter().find(|(theirs, _)| theirs == name) {
                Some((_, ours)) => words.push(format!("{ours}={value}")),
                None if ["name", "__independent_subtree"].contains(&name.as_str()) => {}
                None => self.steps.push((element.line, Step::Note(format!("{id} goes without its `{name}`")))),
            }
        }
        Some(words)
    }
}
