//! `pcs resource` and `pcs stonith`.

use super::super::omission::Omission;
use super::super::options;
use super::super::step::{
    ImportStep, OperationDefinition, Pairs, Removal, ResourceDefinition, SourceTool, command, no_equivalent, owned,
    pair, pairs, unsupported,
};
use super::QUERIES;
use super::arguments::PcsArguments;

/// Verbs that query or operate the cluster without changing its configuration.
const OPERATIONS: [&str; 20] = [
    "standards",
    "providers",
    "agents",
    "cleanup",
    "refresh",
    "restart",
    "failcount",
    "relations",
    "relocate",
    "history",
    "fence",
    "confirm",
    "get_resource_agent_info",
    "get_fence_agent_info",
    "debug-start",
    "debug-stop",
    "debug-promote",
    "debug-demote",
    "debug-monitor",
    "wait",
];

/// Meta attributes that have an effect only on a clone.
const CLONE_OPTIONS: [&str; 12] = [
    "clone-max",
    "clone-min",
    "clone-node-max",
    "globally-unique",
    "interleave",
    "master-max",
    "master-node-max",
    "notify",
    "ordered",
    "promotable",
    "promoted-max",
    "promoted-node-max",
];

pub(super) fn steps(arguments: &PcsArguments<'_>) -> Result<Vec<ImportStep>, Omission> {
    let subcommand = arguments.words[0];
    let words = &arguments.words[1..];
    let origin = SourceTool::Pcs;
    let each = |verb: &str, ids: &[&str]| ids.iter().map(|id| command("resource", [verb, id])).collect();
    Ok(match *words {
        [verb, ..] if OPERATIONS.contains(&verb) => Vec::new(),
        // Guides name commands without arguments, and pcs only prints their usage.
        [_] => Vec::new(),
        ["create", id, agent, ref rest @ ..] => {
            let is_device = subcommand == "stonith" && !agent.starts_with("stonith:");
            create(id, if is_device { format!("stonith:{agent}") } else { agent.to_owned() }, rest, arguments)?
        }
        ["update", id, ref rest @ ..] => {
            let mut definition = ResourceDefinition { id: id.into(), origin, ..ResourceDefinition::default() };
            if sections(rest, &mut definition, false)?.is_some() {
                return Err(unsupported("pcs resource update"));
            }
            vec![ImportStep::Update(Box::new(definition))]
        }
        ["delete" | "remove", ref ids @ ..] => {
            ids.iter().map(|id| ImportStep::Remove(Removal::Id((*id).into(), origin))).collect()
        }
        ["meta", id, ref rest @ ..] => options::meta_command(Some(id), &pairs(without_meta(rest))?),
        ["defaults", ref rest @ ..] | ["rsc", "defaults", ref rest @ ..] => {
            options::meta_command(None, &defaults(rest)?)
        }
        ["op", "defaults", ref rest @ ..] => options::operation_defaults(&defaults(rest)?),
        ["op", "add", id, name, ref rest @ ..] | ["add_operation", id, name, ref rest @ ..] => {
            vec![ImportStep::AddOperation(id.into(), OperationDefinition { name: name.into(), options: pairs(rest)? })]
        }
        ["op", "remove" | "delete", id, name, ref rest @ ..] | ["remove_operation", id, name, ref rest @ ..] => {
            let interval = rest.iter().copied().filter(|word| word.starts_with("interval="));
            vec![command("resource op remove", [id, name].into_iter().chain(interval))]
        }
        ["op", "remove" | "delete", id] => {
            // pcs names an operation RESOURCE-NAME-interval-INTERVAL.
            let parts =
                id.rsplit_once("-interval-").and_then(|(rest, interval)| Some((rest.rsplit_once('-')?, interval)));
            let ((id, name), interval) = parts.ok_or_else(|| unsupported("pcs resource op remove"))?;
            vec![command("resource op remove", [id, name, &format!("interval={interval}")])]
        }
        ["group", "list"] | ["utilization", _] => Vec::new(),
        ["group", "add", id, ref members @ ..] => {
            vec![ImportStep::Group { id: id.into(), members: owned(members), position: arguments.position(), origin }]
        }
        ["group", "remove" | "delete" | "remove_resource", ref rest @ ..] | ["ungroup", ref rest @ ..] => {
            vec![command("resource group remove", rest.iter().copied())]
        }
        [verb @ ("clone" | "promotable" | "master"), first, ref rest @ ..] => {
            let second = rest.first().copied().filter(|word| !word.contains('=') && *word != "meta");
            let meta = pairs(without_meta(&rest[usize::from(second.is_some())..]))?;
            let (id, inner) = match (verb, second) {
                ("master", Some(inner)) => (Some(first.to_owned()), inner),
                ("master", None) => (Some(format!("{first}-master")), first),
                (_, id) => (id.map(str::to_owned), first),
            };
            vec![ImportStep::Clone { id, inner: inner.into(), is_promotable: verb != "clone", meta, origin }]
        }
        ["unmaster", id] => each("unclone", &[id]),
        ["safe-disable", ref ids @ ..] => each("disable", ids),
        ["manage" | "unmanage", ..] if arguments.has("--monitor") => {
            let mut steps: Vec<ImportStep> = each(words[0], &words[1..]);
            steps.push(ImportStep::Warning("--monitor is not imported: shimai has no such setting".into()));
            steps
        }
        [verb @ ("enable" | "disable" | "manage" | "unmanage" | "unclone" | "start" | "stop"), ref ids @ ..] => {
            each(verb, ids)
        }
        [verb @ ("move" | "move-with-constraint" | "ban" | "clear" | "unmove"), id, ref rest @ ..] => {
            relocation(verb, id, rest, arguments)
        }
        ["level", "verify"] => Vec::new(),
        ["utilization", ..] => vec![command("resource", words.iter().copied())],
        ["level" | "sbd", verb, ..] if QUERIES.contains(&verb) => Vec::new(),
        ["level", ..] => vec![command("stonith", words.iter().copied())],
        ["sbd", ..] => vec![ImportStep::Warning(
            "SBD is not imported: create a `watchdog` or `poison-pill` device with `shimai stonith create`".into(),
        )],
        ["bundle", ..] => return Err(no_equivalent("pcs resource bundle")),
        _ => return Err(unsupported(&format!("pcs {subcommand} {}", words[0]))),
    })
}

fn without_meta<'a, 'b>(words: &'a [&'b str]) -> &'a [&'b str] {
    words.strip_prefix(&["meta"][..]).unwrap_or(words)
}

/// The pairs that a `defaults` command sets; none for a query.
fn defaults(words: &[&str]) -> Result<Pairs, Omission> {
    match *words {
        [verb, ..] if QUERIES.contains(&verb) => Ok(Vec::new()),
        ["set", "create" | "update", ..] if !words.contains(&"rule") => {
            pairs(words.split(|word| *word == "meta").nth(1).unwrap_or_default())
        }
        ["set", ..] => Err(unsupported("defaults set")),
        ["update", ref rest @ ..] => pairs(rest),
        _ => pairs(words),
    }
}

fn relocation(verb: &str, id: &str, rest: &[&str], arguments: &PcsArguments<'_>) -> Vec<ImportStep> {
    let node = rest.iter().copied().find(|word| !word.contains('='));
    let is_promoted = arguments.has("--master") || arguments.has("--promoted");
    let tail = node.into_iter().chain(is_promoted.then_some("--promoted"));
    match (verb, node) {
        ("clear" | "unmove", _) if arguments.has("--expired") => Vec::new(),
        ("clear" | "unmove", _) => vec![command("resource clear", [id].into_iter().chain(node))],
        _ if rest.iter().any(|word| word.starts_with("lifetime=")) => {
            vec![ImportStep::Warning(format!("the move of {id} expires, and is not imported"))]
        }
        ("ban", _) => vec![command("resource ban", [id].into_iter().chain(tail))],
        ("move-with-constraint", Some(node)) => super::super::crm::pin(id, node, is_promoted),
        _ => vec![
            command("resource move", [id].into_iter().chain(tail)),
            ImportStep::Warning(format!(
                "the move of {id} leaves no constraint, as in pcs 0.11; older versions leave one"
            )),
        ],
    }
}

/// The clone that `resource create` puts around the resource.
struct CloneWrapper<'a> {
    keyword: &'a str,
    id: Option<&'a str>,
    meta: Pairs,
}

fn create(id: &str, agent: String, words: &[&str], arguments: &PcsArguments<'_>) -> Result<Vec<ImportStep>, Omission> {
    let origin = SourceTool::Pcs;
    let adds_only_monitors = arguments.has("--no-default-ops");
    let mut definition =
        ResourceDefinition { id: id.into(), agent, origin, adds_only_monitors, ..ResourceDefinition::default() };
    let mut wrapper = sections(words, &mut definition, arguments.has("--future"))?;
    if arguments.has("--disabled") {
        wrapper.as_mut().map_or(&mut definition.meta, |it| &mut it.meta).push(pair("target-role", "Stopped"));
    }
    let misplaced =
        definition.meta.iter().find(|(name, _)| wrapper.is_some() && CLONE_OPTIONS.contains(&name.as_str()));
    let warning = misplaced.map(|(name, _)| {
        ImportStep::Warning(format!(
            "{name} is set on {id} and not on its clone, as pcs 0.9 to 0.11 do after `meta`; for the clone, delete `meta`"
        ))
    });
    let mut steps = vec![ImportStep::Create(Box::new(definition))];
    steps.extend(warning);
    match (wrapper, arguments.value("--group")) {
        (Some(CloneWrapper { keyword, id: name, meta }), group) => {
            let name = name.map(str::to_owned).or(keyword.ends_with("master").then(|| format!("{id}-master")));
            steps.push(ImportStep::Clone {
                id: name,
                inner: id.into(),
                is_promotable: keyword != "clone",
                meta,
                origin,
            });
            steps.extend(group.map(|_| ImportStep::LeftOut(format!("{id} cannot be both cloned and in a group"))));
        }
        (None, Some(group)) => {
            steps.push(ImportStep::Group {
                id: group.into(),
                members: owned(&[id]),
                position: arguments.position(),
                origin,
            });
        }
        (None, None) => {}
    }
    Ok(steps)
}

/// Reads parameters, `op`, `meta` and the clone keywords. With `is_future`, `meta` after a clone keyword is the
/// clone's.
fn sections<'a>(
    words: &[&'a str],
    into: &mut ResourceDefinition,
    is_future: bool,
) -> Result<Option<CloneWrapper<'a>>, Omission> {
    let mut section = "";
    let mut wrapper = None::<CloneWrapper<'a>>;
    let mut is_master_flag = false;
    for &word in words {
        let found = word.split_once('=').filter(|(name, _)| !name.is_empty()).map(|(name, value)| pair(name, value));
        match (word, found, section, &mut wrapper) {
            ("--master", ..) => {
                wrapper = Some(CloneWrapper { keyword: word, id: None, meta: Vec::new() });
                is_master_flag = true;
            }
            ("clone" | "promotable" | "master", ..) => {
                wrapper = Some(CloneWrapper { keyword: word, id: None, meta: Vec::new() });
                section = "clone";
            }
            ("bundle", ..) => return Err(no_equivalent("bundle")),
            ("meta", _, "clone", _) if is_future => {}
            ("op" | "meta", ..) => section = word,
            // crmsh's keyword, which pcs 0.9 skips.
            ("params", _, "", _) => {}
            (_, Some(found), "clone", Some(wrapper)) => wrapper.meta.push(found),
            (_, Some(found), _, Some(wrapper)) if is_master_flag && CLONE_OPTIONS.contains(&found.0.as_str()) => {
                wrapper.meta.push(found);
            }
            (_, Some(found), "meta", _) => into.meta.push(found),
            (_, Some(found), "", _) => into.parameters.push(found),
            (_, Some(found), _, _) => match into.operations.last_mut() {
                Some(operation) => operation.options.push(found),
                None => return Err(Omission::NoOperation { word: word.to_string() }),
            },
            (_, None, "op", _) => into.operations.push(OperationDefinition { name: word.into(), options: Vec::new() }),
            (_, None, "clone", Some(wrapper)) if wrapper.id.is_none() && wrapper.meta.is_empty() => {
                wrapper.id = Some(word)
            }
            _ => return Err(Omission::NoAssignment { word: word.to_string() }),
        }
    }
    // With `--master`, pcs 0.9 gives all meta attributes to the master.
    if let Some(wrapper) = wrapper.as_mut().filter(|_| is_master_flag) {
        wrapper.meta.append(&mut into.meta);
    }
    Ok(wrapper)
}
