//! keepalived.conf(5). Each VRRP instance becomes a group of addresses and routes; a sync group becomes one group.

use std::collections::BTreeMap;

use super::blocks::ConfigBlock;
use super::omission::Omission;
use super::step::{
    ImportStep, ImportSteps, Pairs, ResourceDefinition, SourceTool, at, identifier, no_equivalent, pair,
};
use shimai_cluster::address::parameters::VipParameters;

pub(super) fn steps(file: &ConfigBlock<'_>) -> ImportSteps {
    let mut steps = ImportSteps::new();
    let mut sync_groups = BTreeMap::new();
    for group in file.all("vrrp_sync_group") {
        let members = group.all("group").flat_map(|list| &list.children).flat_map(|line| &line.words);
        sync_groups.extend(members.map(|member| (*member, group.argument().unwrap_or_default())));
    }
    for block in &file.children {
        let name = block.argument().unwrap_or_default();
        match block.name() {
            "vrrp_instance" => instance(block, &identifier(sync_groups.get(name).unwrap_or(&name)), &mut steps),
            "vrrp_sync_group" => steps.extend(at(block.line, scripts(block, &identifier(name)))),
            "virtual_server" => {
                steps.push((
                    block.line,
                    ImportStep::Note("keep keepalived for load balancing; its HTTP_GET check can use /health".into()),
                ));
            }
            "include" => steps.push((block.line, ImportStep::Include(name.into()))),
            name @ ("static_ipaddress" | "static_routes" | "static_rules") if !block.children.is_empty() => {
                steps.push((
                    block.line,
                    ImportStep::Warning(format!("{name} is not imported: shimai has no such setting")),
                ));
            }
            _ => {}
        }
    }
    steps
}

fn instance(block: &ConfigBlock<'_>, group: &str, steps: &mut ImportSteps) {
    let name = identifier(block.argument().unwrap_or_default());
    let entries = |prefix: &'static str| {
        block.children.iter().filter(move |it| it.name().starts_with(prefix)).flat_map(|it| &it.children)
    };
    let addresses = entries("virtual_ipaddress").map(|entry| (entry.line, "vip", address(entry, block)));
    let routes = entries("virtual_routes").map(|entry| (entry.line, "ocf:heartbeat:Route", route(entry)));
    for (number, (line, agent, parameters)) in (1..).zip(addresses.chain(routes)) {
        let id = format!("{name}-{number}");
        match parameters {
            Ok(parameters) => {
                let definition = ResourceDefinition {
                    id: id.clone(),
                    agent: agent.into(),
                    parameters,
                    ..ResourceDefinition::default()
                };
                let join = ImportStep::Group {
                    id: group.into(),
                    members: vec![id],
                    position: Vec::new(),
                    origin: SourceTool::Other,
                };
                steps.extend(at(line, [ImportStep::Create(Box::new(definition)), join]));
            }
            Err(why) => steps.push((line, ImportStep::from(why))),
        }
    }
    for inner in &block.children {
        let step = match inner.name() {
            "virtual_rules" => ImportStep::from(no_equivalent("virtual_rules")),
            "include" => ImportStep::from(no_equivalent("include")),
            "use_vmac" | "use_ipvlan" => {
                ImportStep::Warning(format!("{} is not imported: shimai has no such setting", inner.name()))
            }
            _ => continue,
        };
        steps.push((inner.line, step));
    }
    let priorities = format!("for the priorities of {group}: shimai constraint location {group} prefers NODE=100");
    steps.extend(at(block.line, scripts(block, group).into_iter().chain([ImportStep::Note(priorities)])));
}

/// Scripts run on every node, whichever has the address, so no resource has the same meaning.
fn scripts(block: &ConfigBlock<'_>, group: &str) -> Option<ImportStep> {
    let mut names: Vec<&str> = block.children.iter().map(ConfigBlock::name).collect();
    names.retain(|name| name.starts_with("notify") || name.starts_with("track_"));
    (!names.is_empty()).then(|| {
        ImportStep::Warning(format!(
            "{} of {group} is not imported; add what the scripts start and check: shimai resource create ID AGENT --group {group}",
            names.join(", ")
        ))
    })
}

fn after<'a>(entry: &ConfigBlock<'a>, names: &[&str]) -> Option<&'a str> {
    entry.words.iter().copied().skip_while(|word| !names.contains(word)).nth(1)
}

fn present(values: [(&str, Option<&str>); 4]) -> Pairs {
    values.into_iter().filter_map(|(name, value)| Some(pair(name, value?))).collect()
}

fn address(entry: &ConfigBlock<'_>, instance: &ConfigBlock<'_>) -> Result<Pairs, Omission> {
    let parameters = present([
        ("address", Some(entry.words[0])),
        ("interface", after(entry, &["dev"]).or(instance.value("interface"))),
        ("label", after(entry, &["label"]).and_then(|label| label.rsplit(':').next())),
        ("broadcast", after(entry, &["brd", "broadcast"])),
    ]);
    if let Some(second) = entry.words.get(1).filter(|word| word.starts_with(|it: char| it.is_ascii_digit())) {
        return Err(Omission::SecondAddress { second: second.to_string() });
    }
    VipParameters::parse(&parameters.iter().cloned().collect())?;
    Ok(parameters)
}

/// Translates a keepalived route: `[src ADDRESS] [to] NETWORK [via GATEWAY] [dev INTERFACE] [table TABLE]`.
fn route(entry: &ConfigBlock<'_>) -> Result<Pairs, Omission> {
    let names = [
        ("src", "source"),
        ("to", "destination"),
        ("via", "gateway"),
        ("gw", "gateway"),
        ("dev", "device"),
        ("table", "table"),
    ];
    let mut parameters = Pairs::new();
    let mut words = entry.words.iter();
    while let Some(word) = words.next() {
        match names.iter().find(|(keyword, _)| keyword == word).and_then(|(_, name)| Some((name, words.next()?))) {
            Some((name, value)) => parameters.push(pair(name, value)),
            None if *word == "default" || word.contains(['.', ':']) => parameters.push(pair("destination", word)),
            None => return Err(no_equivalent(&format!("virtual_routes {word}"))),
        }
    }
    Ok(parameters)
}
