//! The language of crmsh: its levels, its commands, and the listing that `crm configure show` prints.

mod constraint;
mod resource;

use std::collections::BTreeMap;

use super::omission::Omission;
use super::step::{
    ImportStep, ImportSteps, Removal, SourceTool, at, command, no_equivalent, owned, pair, unknown_value, unsupported,
    words,
};
use super::{lines, options, shell};
pub(super) use constraint::score;
use shimai_cluster::configuration::option_value::is_name;
use shimai_cluster::configuration::score::Score;

const LEVELS: [&str; 14] = [
    "configure",
    "resource",
    "node",
    "cib",
    "cluster",
    "ra",
    "options",
    "history",
    "corosync",
    "script",
    "site",
    "maintenance",
    "cibstatus",
    "template",
];

/// The statements that `crm configure show` prints.
const OBJECTS: [&str; 21] = [
    "primitive",
    "group",
    "clone",
    "ms",
    "master",
    "location",
    "colocation",
    "collocation",
    "order",
    "property",
    "rsc_defaults",
    "op_defaults",
    "node",
    "rsc_template",
    "fencing_topology",
    "tag",
    "alert",
    "rsc_ticket",
    "bundle",
    "role",
    "acl_target",
];

/// Commands at any level that do not change the configuration.
const READ_ONLY_COMMANDS: [&str; 39] = [
    "show",
    "status",
    "list",
    "ls",
    "help",
    "?",
    "commit",
    "verify",
    "validate",
    "ptest",
    "simulate",
    "graph",
    "save",
    "refresh",
    "reprobe",
    "cleanup",
    "restart",
    "failcount",
    "scores",
    "constraints",
    "operations",
    "locate",
    "trace",
    "untrace",
    "clearstate",
    "fence",
    "server",
    "status-attr",
    "get_property",
    "get-property",
    "show-property",
    "report",
    "version",
    "upgrade",
    "schema",
    "assist",
    "mon",
    "default-timeouts",
    "validate-all",
];

/// Options of `crm` that take a value.
const WITH_VALUE: [&str; 7] = ["-f", "--file", "-c", "--cib", "-D", "--display", "-H"];

/// Whether a command of the `configure` level defines, changes or deletes something.
pub(super) fn changes_configuration(verb: &str) -> bool {
    OBJECTS.contains(&verb) || ["delete", "del", "rm", "erase", "rename", "modgroup", "monitor"].contains(&verb)
}

/// Whether the line can only be part of a crmsh configuration.
pub(super) fn is_listing(line: &str) -> bool {
    let words: Vec<&str> = line.split_whitespace().skip_while(|word| *word == "configure").collect();
    let has_mark = words.iter().any(|word| word.contains('=') || *word == "\\");
    match words[..] {
        ["primitive" | "rsc_template", id, agent, ..] => {
            is_name(id)
                && (has_mark
                    || agent.trim_end_matches(':').contains(':')
                    || words.len() == 3 && is_name(agent) && !agent.ends_with('.'))
        }
        ["property" | "rsc_defaults" | "op_defaults" | "primitive" | "ms", ..] => has_mark && is_statement(line),
        ["colocation" | "order" | "location", id, ref rest @ ..] => {
            let is_score =
                |word: &&str| word.ends_with(':') && (score(word).parse::<Score>().is_ok() || *word == "Optional:");
            is_name(id) && rest.iter().rev().skip(1).any(is_score)
        }
        _ => false,
    }
}

/// Whether the line has the form of a statement. It is one if the same text has a line for which [`is_listing`] holds.
pub(super) fn is_statement(line: &str) -> bool {
    let words: Vec<&str> = line.split_whitespace().take_while(|word| *word != "#").collect();
    let has = |marks: &[char]| words.iter().any(|word| word.contains(marks));
    let are_names = words.iter().all(|word| is_name(word) && !word.ends_with('.'));
    match words[..] {
        [] | [_] | ["node", "{", ..] => false,
        ["configure", next, ..] => OBJECTS.contains(&next) || ["load", "delete", "modgroup"].contains(&next),
        ["node", name] => is_name(name) || name.contains(':'),
        ["node", second, ..] => has(&['=', '\\']) || second.ends_with(':') && words.len() == 3 || second == "standby",
        ["property" | "rsc_defaults" | "op_defaults", second, ..] => {
            second.contains(['=', '\\']) || second.ends_with(':')
        }
        ["location" | "colocation" | "collocation" | "order", id, ..] => {
            is_name(id) && (has(&[':', '\\', '=']) || words.contains(&"rule") || are_names && words.len() > 3)
        }
        ["tag" | "role" | "alert" | "acl_target" | "rsc_ticket" | "bundle" | "monitor", ..] => {
            has(&[':', '\\', '/', '='])
        }
        ["fencing_topology", ..] => true,
        ["xml", second, ..] => second.starts_with('<'),
        ["resource", verb, _] => ["start", "stop", "manage", "unmanage"].contains(&verb),
        ["delete", _] | ["rename", _, _] => are_names,
        [first, id, ..] if first == "modgroup" || OBJECTS.contains(&first) => {
            is_name(id) && (has(&['=', '\\', ':', '@']) || are_names && words.len() > 2)
        }
        _ => false,
    }
}

/// A sequence of crmsh commands, which remembers its level.
pub(super) struct CrmSession {
    level: String,
    origin: SourceTool,
    reads_input: bool,
}

impl CrmSession {
    pub(super) fn at(level: &str, origin: SourceTool) -> Self {
        Self { level: level.split_whitespace().next().unwrap_or_default().to_owned(), origin, reads_input: false }
    }

    /// Whether the last invocation takes further commands from standard input.
    pub(super) const fn reads_input(&self) -> bool {
        self.reads_input
    }

    /// Translates the arguments of the program `crm`.
    pub(super) fn invocation(&mut self, mut arguments: &[&str]) -> Vec<ImportStep> {
        let mut steps = Vec::new();
        while let [option, rest @ ..] = arguments
            && option.starts_with('-')
        {
            let value = rest.first().filter(|_| WITH_VALUE.contains(option));
            let file = value.filter(|file| ["-f", "--file"].contains(option) && **file != "-");
            steps.extend(file.map(|file| ImportStep::Include((*file).to_owned())));
            arguments = &rest[usize::from(value.is_some())..];
        }
        let arguments: Vec<&str> =
            arguments.iter().copied().filter(|it| !["-F", "--force", "-w", "--wait"].contains(it)).collect();
        self.reads_input = matches!(arguments[..], [] | [_] | [_, "load", _, "-" | "/dev/stdin"]);
        match arguments[..] {
            [_, "load", _, "-" | "/dev/stdin"] => self.origin = SourceTool::Listing,
            // A whole statement may be one argument.
            [text] | [_, text] if text.contains(' ') => {
                let joined = arguments.join(" ");
                steps.extend(self.text(&joined, 0).into_iter().map(|(_, step)| step));
            }
            _ => steps.extend(self.command(&arguments)),
        }
        steps
    }

    pub(super) fn text(&mut self, text: &str, first_line: usize) -> ImportSteps {
        lines::crm_statements(text)
            .into_iter()
            .flat_map(|(line, text)| at(first_line + line, self.line(&text)))
            .collect()
    }

    pub(super) fn line(&mut self, text: &str) -> Vec<ImportStep> {
        match shell::plain_words(text) {
            Ok(words) => match shell::placeholder(&words).filter(|_| words[0] != "xml") {
                Some(word) => vec![unknown_value(word)],
                None => self.command(&words.iter().map(String::as_str).collect::<Vec<_>>()),
            },
            Err(quote) => vec![ImportStep::LeftOut(format!("the quote {quote} is not closed"))],
        }
    }

    fn command(&mut self, words: &[&str]) -> Vec<ImportStep> {
        let Some((&first, rest)) = words.split_first() else { return Vec::new() };
        let is_top = self.level.is_empty();
        let level =
            LEVELS.into_iter().find(|level| *level == first || first.len() > 2 && is_top && level.starts_with(first));
        // In a listing, `node` defines a node.
        let defines_node = first == "node"
            && (self.level == "configure" || self.origin == SourceTool::Listing && rest.first() != Some(&"standby"));
        let result = match (first, level.filter(|_| !defines_node), rest) {
            ("end" | "up" | "cd" | "back" | "quit" | "bye" | "exit", ..) => {
                self.level.clear();
                return Vec::new();
            }
            ("y" | "n" | "yes" | "no", _, []) => return Vec::new(),
            (_, Some(level), []) => {
                level.clone_into(&mut self.level);
                return Vec::new();
            }
            (_, Some(level), _) => translate(level, rest, self.origin),
            _ => translate(if is_top { "configure" } else { &self.level }, words, self.origin),
        };
        result.unwrap_or_else(|why| vec![ImportStep::from(why)])
    }
}

fn translate(level: &str, words: &[&str], origin: SourceTool) -> Result<Vec<ImportStep>, Omission> {
    let typed = format!("crm {level} {}", words[0]);
    let warning = |text: String| Ok(vec![ImportStep::Warning(text)]);
    match (level, words) {
        (_, [verb, ..]) if READ_ONLY_COMMANDS.contains(verb) => Ok(Vec::new()),
        (_, [.., "help" | "--help" | "-h"]) => Ok(Vec::new()),
        ("configure", ["edit" | "filter", ..]) => {
            warning(format!("the changes made in `{typed}` are not known, and not imported"))
        }
        ("configure", _) => configure(words, origin),
        ("resource", _) => resource::operation(words),
        ("node", [verb @ ("standby" | "online" | "maintenance" | "ready"), nodes @ ..]) => match nodes {
            [_, "reboot"] => Ok(Vec::new()),
            [] | ["reboot" | "forever"] => warning(format!("`{typed}` does not name its node, and is not imported")),
            _ => Ok(nodes.iter().filter(|it| **it != "forever").map(|node| command("node", [*verb, node])).collect()),
        },
        ("node", [kind @ ("attribute" | "utilization"), node, rest @ ..]) => {
            Ok(resource::assignment(rest)?.map(|pair| command("node", [*kind, node, &pair])).into_iter().collect())
        }
        ("node", ["delete", node]) | ("cluster", ["remove", node]) => Ok(vec![command("node remove", [*node])]),
        ("cluster", ["init" | "join" | "add", ..]) => warning(format!(
            "`{typed}` is not imported: create the cluster with `shimai cluster init` and `shimai cluster join`"
        )),
        ("maintenance", [state @ ("on" | "off")]) => Ok(options::properties(&[pair("maintenance-mode", state)])),
        ("maintenance", [state @ ("on" | "off"), id]) => {
            Ok(options::meta_command(Some(id), &[pair("maintenance", state)]))
        }
        ("cib", ["import", file, ..]) => Ok(vec![ImportStep::Include((*file).to_owned())]),
        ("node" | "site" | "maintenance" | "template", _) | ("script", ["run", ..]) => Err(unsupported(&typed)),
        _ => Ok(Vec::new()),
    }
}

fn configure(words: &[&str], origin: SourceTool) -> Result<Vec<ImportStep>, Omission> {
    Ok(match *words {
        ["location" | "colocation" | "collocation" | "order", ..] => constraint::steps(words, origin)?,
        ["delete" | "del" | "rm", ref ids @ ..] => {
            let ids = ids.iter().filter(|id| !id.starts_with('-'));
            ids.map(|id| ImportStep::Remove(Removal::Id((*id).into(), origin))).collect()
        }
        ["erase"] => vec![ImportStep::Remove(Removal::All)],
        ["rename", from, to] => vec![ImportStep::Rename(from.into(), to.into())],
        ["load", .., file] => vec![ImportStep::Include(file.into())],
        ["tag", id, ref members @ ..] => vec![ImportStep::Tag(id.trim_end_matches(':').into(), owned(members))],
        ["fencing_topology", ref rest @ ..] => topology(rest),
        ["role" | "user" | "acl_target" | "acl_group", ..] => {
            vec![ImportStep::Warning(format!(
                "{} is not imported: shimai has no such setting",
                words[..words.len().min(2)].join(" ")
            ))]
        }
        ["rsc_ticket" | "bundle", ..] => return Err(no_equivalent(words[0])),
        _ => resource::definition(words, origin)?,
    })
}

/// `fencing_topology [TARGET:] DEVICE[,DEVICE]...`: each word is one level. Without a target, it applies to all nodes.
fn topology(words: &[&str]) -> Vec<ImportStep> {
    let mut steps = vec![command("stonith level clear", [""; 0])];
    let mut target = "regexp%.*".to_owned();
    let mut level = 0;
    for word in words.iter().filter(|word| !word.starts_with("$id=")) {
        let pattern = word.strip_prefix("pattern:").map(|pattern| format!("regexp%{pattern}"));
        let attribute = word.strip_prefix("attr:").map(|pair| format!("attrib%{pair}"));
        match pattern.or(attribute).or(word.strip_suffix(':').map(str::to_owned)) {
            Some(next) => (target, level) = (next, 0),
            None => {
                level += 1;
                steps.push(command("stonith level add", [&level.to_string(), &target, *word]));
            }
        }
    }
    steps
}

/// The lasting constraint that `crm resource move` and `crm_resource --move` create.
pub(super) fn pin(id: &str, node: &str, is_promoted: bool) -> Vec<ImportStep> {
    let name = format!("cli-prefer-{id}");
    let rest = [&name, id, node, "INFINITY"].into_iter().chain(is_promoted.then_some("role=Promoted"));
    vec![
        command("resource clear", [id, node]),
        ImportStep::Constraint(words("constraint location add", rest), SourceTool::Listing),
    ]
}

/// Moves each crmsh definition before the first step that names it, because a listing may have any order.
pub(super) fn definitions_first(steps: ImportSteps) -> ImportSteps {
    /// A constraint names a tag, a clone, a group, a primitive and a template, at most.
    const DEPTH_MAX: usize = 6;

    fn emit(
        index: usize,
        depth: usize,
        waiting: &mut [Option<(usize, ImportStep)>],
        first: &BTreeMap<String, usize>,
        into: &mut ImportSteps,
    ) {
        let Some((line, step)) = waiting[index].take() else { return };
        let named: Vec<&str> = match &step {
            ImportStep::Create(definition) => definition.agent.strip_prefix('@').into_iter().collect(),
            ImportStep::Group { members: names, origin: SourceTool::Crm | SourceTool::Listing, .. }
            | ImportStep::Constraint(names, SourceTool::Crm | SourceTool::Listing)
            | ImportStep::Tag(_, names) => names.iter().map(String::as_str).collect(),
            ImportStep::Clone { inner, origin: SourceTool::Crm | SourceTool::Listing, .. } => vec![inner],
            ImportStep::Command(words) if words.get(1).is_some_and(|word| word == "level") => {
                words.iter().flat_map(|word| word.split(',')).collect()
            }
            _ => Vec::new(),
        };
        for defined in named.into_iter().filter_map(|name| first.get(name)).filter(|_| depth < DEPTH_MAX) {
            emit(*defined, depth + 1, waiting, first, into);
        }
        into.push((line, step));
    }

    let mut first = BTreeMap::new();
    for (index, (_, step)) in steps.iter().enumerate().rev() {
        let id = match step {
            ImportStep::Create(definition) => &definition.id,
            ImportStep::Group { id, .. } | ImportStep::Clone { id: Some(id), .. } | ImportStep::Tag(id, _) => id,
            _ => continue,
        };
        first.insert(id.clone(), index);
    }
    let mut waiting = steps.into_iter().map(Some).collect::<Vec<_>>();
    let mut sorted = Vec::new();
    (0..waiting.len()).for_each(|index| emit(index, 0, &mut waiting, &first, &mut sorted));
    sorted
}
