//! crmsh's definitions of resources, nodes and defaults, and the commands of its `resource` level.

use super::super::omission::Omission;
use super::super::options;
use super::super::step::{
    ImportStep, OperationDefinition, Pairs, ResourceDefinition, SourceTool, Words, command, joined, no_equivalent,
    owned, pair, unsupported,
};
use super::constraint::condition;
use super::pin;
use shimai_cluster::configuration::options::{META, find};

const SECTIONS: [&str; 8] = ["params", "meta", "utilization", "attributes", "op", "operations", "op_params", "op_meta"];

/// A list of attributes, such as `params 2: rule #uname eq a port=80`.
#[derive(Default)]
struct AttributeSection<'a> {
    keyword: &'a str,
    /// The name of an operation.
    name: &'a str,
    score: i64,
    rule: Option<Words>,
    pairs: Pairs,
}

/// Splits words into sections. Pairs before the first keyword belong to `implicit`.
fn sections<'a>(
    words: &[&'a str],
    implicit: &'a str,
    messages: &mut Vec<ImportStep>,
) -> Result<Vec<AttributeSection<'a>>, Omission> {
    let mut found = Vec::new();
    let mut current = AttributeSection { keyword: implicit, ..AttributeSection::default() };
    let mut rest = words;
    while let Some((&word, after)) = rest.split_first() {
        rest = after;
        match (word, word.split_once('='), rest) {
            ("op_params" | "op_meta", ..) => {}
            _ if SECTIONS.contains(&word) => {
                found.push(std::mem::replace(
                    &mut current,
                    AttributeSection { keyword: word, ..AttributeSection::default() },
                ));
            }
            ("rule", ..) => {
                let start = rest.iter().take_while(|word| word.starts_with('$') || word.ends_with(':')).count();
                let (rule, length) = condition(&rest[start..])?;
                (current.rule, rest) = (Some(rule), &rest[start + length..]);
            }
            (_, Some(("$id", _)), _) => {}
            (_, Some(("description", _)), _) if found.is_empty() => {}
            _ if word.starts_with('@') || word.starts_with("$id-ref=") => {
                messages.push(ImportStep::from(unsupported(word)))
            }
            // crmsh allows blanks around `=`.
            (_, None, ["=", value, after @ ..]) => {
                current.pairs.push(pair(word, value));
                rest = after;
            }
            (_, Some((name, value)), _) if !name.is_empty() => {
                // `$ID:NAME=VALUE` gives the pair an ID.
                current
                    .pairs
                    .push(pair(name.split_once(':').filter(|_| name.starts_with('$')).map_or(name, |it| it.1), value));
            }
            _ if current.keyword == "op" && current.name.is_empty() => current.name = word,
            _ if word.ends_with(':') => current.score = word.trim_end_matches(':').parse().unwrap_or_default(),
            // `crm configure show` prints an attribute without a value as its name.
            _ if current.keyword != "op" && !found.is_empty() && super::is_name(word) => {
                messages.push(ImportStep::Warning(format!("{word} has no value, and is not imported")));
            }
            _ => return Err(Omission::NoAssignment { word: word.to_string() }),
        }
    }
    found.push(current);
    // The highest score wins, and among equal scores the first section.
    found.sort_by_key(|section| std::cmp::Reverse(section.score));
    Ok(found)
}

/// The pairs of the sections without a rule. Where a name repeats, the section with precedence has the last word.
fn unconditional(sections: &[AttributeSection<'_>], keyword: &str) -> Pairs {
    let matching = sections.iter().rev().filter(|it| it.keyword == keyword && it.rule.is_none());
    matching.flat_map(|it| it.pairs.clone()).collect()
}

/// One command with `when` for each section that has a rule.
fn conditional(sections: &[AttributeSection<'_>], id: Option<&str>, steps: &mut Vec<ImportStep>) {
    for (index, section) in sections.iter().enumerate() {
        let Some(rule) = &section.rule else { continue };
        let earlier = unconditional(&sections[..index], section.keyword);
        let mut pairs = section.pairs.clone();
        pairs.retain(|(name, _)| earlier.iter().all(|(known, _)| known != name));
        let (head, pairs) = match (section.keyword, id) {
            ("params", Some(_)) => ("resource update", pairs),
            ("meta", Some(_)) => ("resource meta", options::meta(&pairs, steps)),
            ("meta", None) => ("resource defaults", options::meta(&pairs, steps)),
            (keyword, _) => {
                steps.push(ImportStep::from(no_equivalent(&format!("{keyword} rule"))));
                continue;
            }
        };
        let rest = id.map(str::to_owned).into_iter().chain(joined(&pairs)).chain(["when".into()]).chain(rule.clone());
        steps.extend((!pairs.is_empty()).then(|| command(head, rest)));
    }
}

/// A statement of the `configure` level that defines something other than a constraint.
pub(super) fn definition(words: &[&str], origin: SourceTool) -> Result<Vec<ImportStep>, Omission> {
    let mut messages = Vec::new();
    let mut steps = match *words {
        [keyword @ ("primitive" | "rsc_template"), id, agent, ref rest @ ..] => {
            let is_template = keyword == "rsc_template";
            let definition = ResourceDefinition {
                id: id.into(),
                agent: agent.into(),
                origin,
                is_template,
                ..ResourceDefinition::default()
            };
            primitive(definition, &sections(rest, "params", &mut messages)?)
        }
        ["group", id, ref rest @ ..] => {
            let count = rest.iter().take_while(|word| !SECTIONS.contains(word) && !word.contains('=')).count();
            let sections = sections(&rest[count..], "params", &mut messages)?;
            let meta = container_meta(id, &sections, &mut messages);
            let mut steps =
                vec![ImportStep::Group { id: id.into(), members: owned(&rest[..count]), position: Vec::new(), origin }];
            steps.extend(options::meta_command(Some(id), &meta));
            conditional(&sections, Some(id), &mut steps);
            steps
        }
        [keyword @ ("clone" | "ms" | "master"), id, inner, ref rest @ ..] => {
            let sections = sections(rest, "params", &mut messages)?;
            let meta = container_meta(id, &sections, &mut messages);
            let is_promotable = keyword != "clone";
            let mut steps =
                vec![ImportStep::Clone { id: Some(id.into()), inner: inner.into(), is_promotable, meta, origin }];
            conditional(&sections, Some(id), &mut steps);
            steps
        }
        ["modgroup", id, "add", member, ref position @ ..] => {
            let position =
                position.iter().enumerate().map(|(at, word)| format!("{}{word}", if at == 0 { "--" } else { "" }));
            // Adding a member redirects no constraints, as in pcs.
            vec![ImportStep::Group {
                id: id.into(),
                members: owned(&[member]),
                position: position.collect(),
                origin: SourceTool::Other,
            }]
        }
        ["modgroup", id, "remove", member] => vec![command("resource group remove", [id, member])],
        ["monitor", target, times] => {
            let (id, role) = target.split_once(':').unwrap_or((target, ""));
            let (interval, timeout) = times.split_once(':').unwrap_or((times, ""));
            let options = vec![pair("interval", interval), pair("timeout", timeout), pair("role", role)];
            vec![ImportStep::AddOperation(id.into(), OperationDefinition { name: "monitor".into(), options })]
        }
        [keyword @ ("property" | "op_defaults"), ref rest @ ..] => {
            let sections = sections(rest, keyword, &mut messages)?;
            conditional(&sections, None, &mut messages);
            let pairs = unconditional(&sections, keyword);
            if keyword == "property" { options::properties(&pairs) } else { options::operation_defaults(&pairs) }
        }
        ["rsc_defaults", ref rest @ ..] => {
            let sections = sections(rest, "meta", &mut messages)?;
            let mut steps = options::meta_command(None, &unconditional(&sections, "meta"));
            conditional(&sections, None, &mut steps);
            steps
        }
        ["node", ref rest @ ..] => node(rest, &mut messages)?,
        ["alert", id, path, ref rest @ ..] => alert(id, path, rest)?,
        _ => return Err(unsupported(words[0])),
    };
    steps.append(&mut messages);
    Ok(steps)
}

fn primitive(mut definition: ResourceDefinition, sections: &[AttributeSection<'_>]) -> Vec<ImportStep> {
    let id = definition.id.clone();
    definition.parameters = unconditional(sections, "params");
    definition.meta = unconditional(sections, "meta");
    let operations = sections.iter().filter(|it| it.keyword == "op");
    definition.operations =
        operations.map(|it| OperationDefinition { name: it.name.into(), options: it.pairs.clone() }).collect();
    let mut steps = vec![ImportStep::Create(Box::new(definition))];
    let amounts = unconditional(sections, "utilization");
    steps.extend(joined(&amounts).map(|amount| command("resource utilization", [&id, &amount])));
    conditional(sections, Some(&id), &mut steps);
    steps
}

/// The meta attributes of a group or clone. Old guides write them as parameters.
fn container_meta(id: &str, sections: &[AttributeSection<'_>], messages: &mut Vec<ImportStep>) -> Pairs {
    let (mut meta, others): (Pairs, Pairs) =
        unconditional(sections, "params").into_iter().partition(|(name, _)| find(META, name).is_some());
    let misplaced = |(name, _): &(String, String)| {
        ImportStep::Warning(format!("{name} of {id} is written as a parameter, and imported as a meta attribute"))
    };
    messages.extend(meta.iter().map(misplaced));
    let inherited = |(name, _): &(String, String)| {
        ImportStep::LeftOut(format!(
            "a group or clone has no parameters in shimai; set {name} on the resources in {id}"
        ))
    };
    messages.extend(others.iter().map(inherited));
    meta.extend(unconditional(sections, "meta"));
    meta
}

/// Translates crmsh's `node [$id=ID | ID:] NAME[:TYPE] [attributes ...] [utilization ...]`.
fn node(words: &[&str], messages: &mut Vec<ImportStep>) -> Result<Vec<ImportStep>, Omission> {
    let at =
        words.iter().position(|word| !word.ends_with(':') && !word.contains('=')).ok_or_else(|| unsupported("node"))?;
    let (name, kind) = words[at].split_once(':').unwrap_or((words[at], "member"));
    if !["member", "normal"].contains(&kind) {
        return Err(no_equivalent(&format!("node {}", words[at])));
    }
    let sections = sections(&words[at + 1..], "attributes", messages)?;
    conditional(&sections, None, messages);
    let mut steps = vec![command("node add", [name])];
    for (keyword, head) in [("attributes", "node attribute"), ("utilization", "node utilization")] {
        steps.extend(joined(&unconditional(&sections, keyword)).map(|pair| command(head, [name, &pair])));
    }
    Ok(steps)
}

/// Translates crmsh's `alert ID PATH [attributes ...] [meta ...] [select KIND...] [to RECIPIENT]...`.
fn alert(id: &str, path: &str, words: &[&str]) -> Result<Vec<ImportStep>, Omission> {
    let mut parts = words.split(|word| *word == "to");
    let mut halves = parts.next().unwrap_or_default().split(|word| *word == "select");
    let own = halves.next().unwrap_or_default().iter().map(|word| if *word == "attributes" { "options" } else { word });
    let kinds = halves.flat_map(|kinds| ["meta".to_owned(), format!("kinds={}", kinds.join(","))]);
    let head = [format!("path={path}"), format!("id={id}")];
    let mut steps = vec![command("alert create", head.into_iter().chain(own.map(str::to_owned)).chain(kinds))];
    for recipient in parts {
        let ([value] | ["{", value, "}"]) = recipient else { return Err(unsupported("alert")) };
        steps.push(command("alert recipient add", [id.to_owned(), format!("value={value}")]));
    }
    Ok(steps)
}

/// `set NAME VALUE` or `delete NAME` as `NAME=VALUE`; `None` for `show NAME`.
pub(super) fn assignment(words: &[&str]) -> Result<Option<String>, Omission> {
    match *words {
        ["set", name, value] => Ok(Some(format!("{name}={value}"))),
        ["delete", name] => Ok(Some(format!("{name}="))),
        ["show", ..] => Ok(None),
        _ => Err(unsupported(&words.join(" "))),
    }
}

/// A command of the `resource` level.
pub(super) fn operation(words: &[&str]) -> Result<Vec<ImportStep>, Omission> {
    let set = |id: &str, name: &str, value: &str| command("resource meta", [id, &format!("{name}={value}")]);
    Ok(match *words {
        ["start", ref ids @ ..] => {
            ids.iter().flat_map(|id| [command("resource enable", [*id]), set(id, "target-role", "Started")]).collect()
        }
        ["stop", ref ids @ ..] => ids.iter().map(|id| set(id, "target-role", "Stopped")).collect(),
        ["promote", id] => vec![set(id, "target-role", "Promoted")],
        ["demote", id] => vec![set(id, "target-role", "Unpromoted")],
        ["manage", id] => vec![command("resource manage", [id]), set(id, "is-managed", "true")],
        ["unmanage", id] => vec![set(id, "is-managed", "false")],
        ["maintenance", id, ref state @ ..] => vec![set(id, "maintenance", state.first().unwrap_or(&"true"))],
        [verb @ ("move" | "migrate" | "ban"), id, ref rest @ ..] => {
            let rest: Vec<&str> = rest.iter().copied().filter(|word| *word != "force").collect();
            match (verb, &rest[..]) {
                ("ban", [node]) => vec![command("resource ban", [id, node])],
                (_, [node]) => pin(id, node, false),
                (_, []) => vec![command("resource ban", [id])],
                _ => vec![ImportStep::Warning(format!("the move of {id} expires, and is not imported"))],
            }
        }
        ["unmove" | "unmigrate" | "unban" | "clear", id] => vec![command("resource clear", [id])],
        [kind @ ("param" | "meta" | "utilization"), id, ref rest @ ..] => match (kind, assignment(rest)?) {
            (_, None) => Vec::new(),
            ("meta", Some(pair)) => options::meta_command(Some(id), &super::super::step::pairs(&[&pair])?),
            (_, Some(pair)) => vec![command("resource", [if kind == "param" { "update" } else { kind }, id, &pair])],
        },
        _ => return Err(unsupported(&format!("crm resource {}", words[0]))),
    })
}
