//! Heartbeat's haresources. Each line is a preferred node and the resources that start on it, from left to right.

use super::step::{
    ImportStep, ImportSteps, Pairs, ResourceDefinition, SourceTool, Words, at, command, identifier, no_equivalent, pair,
};
use shimai_cluster::configuration::option_value::is_name;

/// Heartbeat's scripts, the agents that replace them, and the parameters that their arguments become.
const SCRIPTS: [(&str, &str, &[&str]); 5] = [
    ("Filesystem", "ocf:heartbeat:Filesystem", &["device", "directory", "fstype", "options"]),
    ("LVM", "ocf:heartbeat:LVM", &["volgrpname"]),
    ("MailTo", "ocf:heartbeat:MailTo", &["email", "subject"]),
    ("Delay", "ocf:heartbeat:Delay", &["startdelay", "stopdelay", "mondelay"]),
    ("portblock", "ocf:heartbeat:portblock", &["protocol", "portno", "action"]),
];

fn lines(text: &str) -> Vec<(usize, Vec<&str>)> {
    let mut found = Vec::<(usize, Vec<&str>)>::new();
    let mut is_continued = false;
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.split('#').next().unwrap_or_default().trim_end();
        let words = line.trim_end_matches('\\').split_whitespace();
        match found.last_mut().filter(|_| is_continued) {
            Some((_, last)) => last.extend(words),
            None => found.push((number, words.collect())),
        }
        is_continued = line.ends_with('\\');
    }
    found.retain(|(_, words)| !words.is_empty());
    found
}

fn is_address(word: &str) -> bool {
    word.split('/').next().is_some_and(|address| address.parse::<core::net::Ipv4Addr>().is_ok())
}

pub(super) fn is_haresources(text: &str) -> bool {
    let is_resource = |word: &&str| {
        is_address(word) || word.split_once("::").is_some_and(|(script, _)| is_name(script) && script != "ocf")
    };
    let is_line =
        |words: &[&str]| is_name(words[0]) && words.get(1).is_some_and(|it| is_resource(it) || *it == "drbddisk");
    let lines = lines(text);
    !lines.is_empty() && lines.iter().all(|(_, words)| is_line(words))
}

pub(super) fn steps(text: &str) -> ImportSteps {
    let mut steps = ImportSteps::new();
    for (number, (line, words)) in (1..).zip(lines(text)) {
        let group = format!("group-{number}");
        let mut found = Vec::new();
        let mut members = Words::new();
        let mut volumes = Words::new();
        for (place, word) in (1..).zip(&words[1..]) {
            let mut parts: Vec<&str> = word.split("::").collect();
            let script = if is_address(parts[0]) { "IPaddr" } else { parts.remove(0) };
            let id = format!("{}-{number}-{place}", identifier(script));
            match (script, &parts[..], agent(script, &parts)) {
                ("drbddisk", [resource], _) => {
                    found.push(super::rgmanager::volume(&id, resource));
                    volumes.push(id);
                }
                (.., Some((agent, parameters))) => {
                    found.push(ImportStep::Create(Box::new(ResourceDefinition {
                        id: id.clone(),
                        agent,
                        parameters,
                        ..ResourceDefinition::default()
                    })));
                    members.push(id);
                }
                _ => found.push(ImportStep::from(no_equivalent(word))),
            }
        }
        if !members.is_empty() {
            found.push(ImportStep::Group {
                id: group.clone(),
                members,
                position: Vec::new(),
                origin: SourceTool::Other,
            });
            found.extend(volumes.iter().flat_map(|volume| super::rgmanager::on_volume(&group, volume)));
            found.push(command("constraint location", [&group, "prefers", &format!("{}=100", words[0])]));
            found.push(ImportStep::Warning(format!(
                "{group} returns to its preferred node; for `auto_failback off`: shimai resource meta {group} resource-stickiness=INFINITY"
            )));
        }
        steps.extend(at(line, found));
    }
    steps
}

fn agent(script: &str, arguments: &[&str]) -> Option<(String, Pairs)> {
    let named = |names: &[&str], values: &[&str]| {
        (values.len() <= names.len()).then(|| names.iter().zip(values).map(|(name, value)| pair(name, value)).collect())
    };
    match (script, arguments, SCRIPTS.iter().find(|(name, ..)| *name == script)) {
        ("IPaddr" | "IPaddr2", [address], _) => {
            // After the address, each of prefix, interface and broadcast address may be missing.
            let name = |(place, part): (usize, &str)| match part {
                _ if place == 0 => pair("ip", part),
                _ if place == 1 && part.starts_with(|it: char| it.is_ascii_digit()) => pair("cidr_netmask", part),
                _ => pair(if is_address(part) { "broadcast" } else { "nic" }, part),
            };
            Some(("ocf:heartbeat:IPaddr2".into(), address.split('/').enumerate().map(name).collect()))
        }
        (_, _, Some((_, agent, names))) => Some(((*agent).to_owned(), named(names, arguments)?)),
        (_, [], None) if script != "drbddisk" => Some((format!("lsb:{script}"), Pairs::new())),
        _ => None,
    }
}
