//! The commands of pcs 0.9 to 0.11.

mod arguments;
mod constraint;
mod resource;

use std::collections::BTreeMap;

use super::omission::Omission;
use super::options;
use super::step::{
    ImportStep, ImportSteps, MemberDefinition, command, membership, no_equivalent, pair, pairs, unsupported,
};
use arguments::PcsArguments;

const SUBCOMMANDS: [&str; 19] = [
    "resource",
    "stonith",
    "constraint",
    "property",
    "node",
    "cluster",
    "alert",
    "tag",
    "acl",
    "quorum",
    "booth",
    "config",
    "status",
    "host",
    "pcsd",
    "client",
    "qdevice",
    "dr",
    "help",
];

/// Verbs that only print something.
const QUERIES: [&str; 8] = ["show", "list", "config", "status", "help", "describe", "get", "ref"];

/// Verbs of `pcs cluster` that do not change the configuration.
const CLUSTER_OPERATIONS: [&str; 19] = [
    "auth",
    "start",
    "stop",
    "kill",
    "enable",
    "disable",
    "sync",
    "verify",
    "report",
    "reload",
    "corosync",
    "pcsd-status",
    "certkey",
    "cib-upgrade",
    "authkey",
    "token",
    "token-nodes",
    "quorum",
    "client",
];

pub(super) fn is_subcommand(word: &str) -> bool {
    SUBCOMMANDS.contains(&word)
}

/// A file that `pcs -f` edits.
#[derive(Default)]
struct CibFile {
    /// The line of the first change that was not pushed.
    unpushed: Option<usize>,
    /// The number of live changes when the file was saved from the cluster.
    saved_after: Option<usize>,
}

/// The pcs commands of one input.
#[derive(Default)]
pub(super) struct PcsSession {
    files: BTreeMap<String, CibFile>,
    live_changes: usize,
}

impl PcsSession {
    /// Translates the arguments of one pcs command. `output` is the file that its output is redirected to.
    pub(super) fn command(&mut self, line: usize, words: &[&str], output: Option<String>) -> Vec<ImportStep> {
        let arguments = PcsArguments::parse(words);
        if ["--help", "-h", "--version", "--fullhelp", "--simulate"].iter().any(|flag| arguments.has(flag)) {
            return Vec::new();
        }
        let result = match arguments.words[..] {
            ["cluster", "cib", ref rest @ ..] => {
                let file = rest.iter().find(|word| !word.contains('=')).map(|word| (*word).to_owned()).or(output);
                file.into_iter().for_each(|file| self.file(&file).saved_after = Some(self.live_changes));
                return Vec::new();
            }
            ["cluster", "cib-push", ref rest @ ..] | ["cluster", "push", "cib", ref rest @ ..] => {
                return self.push(rest);
            }
            _ => translate(&arguments),
        };
        let mut steps = result.unwrap_or_else(|why| vec![ImportStep::from(why)]);
        if steps.iter().any(ImportStep::is_change) {
            match arguments.value("-f") {
                Some(file) => drop(self.file(file).unpushed.get_or_insert(line)),
                None => self.live_changes += 1,
            }
            let is_setup = arguments.words.get(1) == Some(&"setup");
            let unknown = arguments.unknown().filter(|_| !is_setup);
            steps.extend(unknown.map(|flag| ImportStep::LeftOut(format!("pcs has no option {flag}"))));
        }
        steps
    }

    fn file(&mut self, path: &str) -> &mut CibFile {
        self.files.entry(super::paste::program(path).to_owned()).or_default()
    }

    fn push(&mut self, words: &[&str]) -> Vec<ImportStep> {
        let Some(path) = words.iter().find(|word| !word.contains('=')) else { return Vec::new() };
        let live_changes = self.live_changes;
        let is_diff = words.iter().any(|word| word.starts_with("diff-against="));
        let is_known = self.files.contains_key(super::paste::program(path));
        let file = self.file(path);
        match (is_known, file.unpushed.take()) {
            (false, _) => vec![ImportStep::Include((*path).to_owned())],
            (true, None) => {
                vec![ImportStep::Warning(format!("changes that other programs made to {path} are not imported"))]
            }
            _ if !is_diff && file.saved_after.is_some_and(|count| count < live_changes) => {
                vec![ImportStep::Warning(format!(
                    "{path} was saved before later changes to the cluster; the changes of both are imported"
                ))]
            }
            _ => Vec::new(),
        }
    }

    /// Warns about files that were saved from the cluster and changed, but not pushed back.
    pub(super) fn finish(self) -> ImportSteps {
        let warning = |(path, file): (String, CibFile)| {
            let warning = format!("{path} is never pushed to the cluster; the changes to it are imported anyway");
            Some((file.saved_after.and(file.unpushed)?, ImportStep::Warning(warning)))
        };
        self.files.into_iter().filter_map(warning).collect()
    }
}

fn translate(arguments: &PcsArguments<'_>) -> Result<Vec<ImportStep>, Omission> {
    let warning = |text: String| Ok(vec![ImportStep::Warning(text)]);
    let typed = |count: usize| format!("pcs {}", arguments.words[..count.min(arguments.words.len())].join(" "));
    match arguments.words[..] {
        [subcommand, ..] if !is_subcommand(subcommand) => {
            warning(format!("`{}` is not a command, and is skipped", typed(1)))
        }
        [] | [_] | ["status" | "host" | "pcsd" | "client" | "qdevice" | "dr" | "help", ..] => Ok(Vec::new()),
        [_, verb, ..] if QUERIES.contains(&verb) => Ok(Vec::new()),
        ["resource" | "stonith", ..] => resource::steps(arguments),
        ["constraint", ref rest @ ..] => constraint::steps(rest, arguments),
        ["property", "set", ref rest @ ..] => match arguments.value("--node") {
            Some(node) => Ok(vec![command("node attribute", [&[node], rest].concat())]),
            None => Ok(options::properties(&pairs(rest)?)),
        },
        ["property", "unset", ref rest @ ..] => Ok(match arguments.value("--node") {
            Some(node) => {
                rest.iter().map(|name| command("node attribute", [node.into(), format!("{name}=")])).collect()
            }
            None => options::properties(&rest.iter().map(|name| pair(name, "")).collect::<Vec<_>>()),
        }),
        ["property", "defaults"] | ["config", "backup" | "export", ..] | ["cluster", "config"] => Ok(Vec::new()),
        ["config", "checkpoint", ref rest @ ..] if rest.first() != Some(&"restore") => Ok(Vec::new()),
        ["node" | "cluster", verb @ ("standby" | "unstandby" | "maintenance" | "unmaintenance"), ref nodes @ ..] => {
            match (nodes, arguments.has("--all")) {
                (_, true) => Ok(vec![command("node", [verb, "--all"])]),
                ([], _) => warning(format!("`{}` does not name its node, and is not imported", typed(2))),
                _ => Ok(nodes.iter().map(|node| command("node", [verb, node])).collect()),
            }
        }
        ["node", "attribute" | "utilization"] | ["node", "attribute" | "utilization", _] => Ok(Vec::new()),
        ["node", "attribute" | "utilization", ..] => Ok(vec![command("node", arguments.words[1..].iter().copied())]),
        ["cluster", "setup", ref rest @ ..] => Ok(setup(rest, arguments)),
        ["cluster", "node", "add", node, ..] => {
            let name = node.split(',').next().unwrap_or(node);
            Ok(vec![command("node add", [name]), ImportStep::Note(format!("on {name}: shimai cluster join"))])
        }
        ["cluster", "node", "remove" | "delete", ref nodes @ ..] => {
            Ok(nodes.iter().map(|node| command("node remove", [*node])).collect())
        }
        ["cluster", "node", "clear", ..] | ["quorum", "unblock" | "expected-votes", ..] => Ok(Vec::new()),
        ["cluster", "destroy", ..] => Ok(vec![ImportStep::Teardown]),
        ["cluster", verb, ..] if CLUSTER_OPERATIONS.contains(&verb) => Ok(Vec::new()),
        ["cluster", "edit"] => warning(format!("the changes made in `{}` are not known, and not imported", typed(2))),
        ["quorum", "device", "add", ..] => {
            warning("for a quorum device, add a third member: shimai cluster join --arbiter".into())
        }
        ["quorum" | "acl", ..] | ["cluster", "link" | "uidgid", ..] => {
            warning(format!("{} is not imported: shimai has no such setting", typed(2)))
        }
        ["tag", "create", id, ref members @ ..] => Ok(vec![ImportStep::Tag(id.into(), super::step::owned(members))]),
        ["alert", "recipient", "add", alert, value, ref rest @ ..] => {
            // pcs 0.9 takes the value without its name.
            let first = if value.contains('=') { value.to_owned() } else { format!("value={value}") };
            let count = rest.iter().take_while(|word| word.contains('=')).count();
            let pairs = [first.as_str()].into_iter().chain(rest[..count].iter().copied());
            let add = command(
                "alert recipient add",
                [alert].into_iter().chain(pairs.filter(|word| !word.starts_with("description="))),
            );
            let options = (count < rest.len()).then(|| ImportStep::from(no_equivalent(&rest[count..].join(" "))));
            Ok([add].into_iter().chain(options).collect())
        }
        ["alert", ref rest @ ..] => {
            let rest = rest.iter().copied().filter(|word| !word.starts_with("description="));
            Ok(vec![command("alert", rest)])
        }
        ["booth", ..] | ["cluster", "node" | "remote-node", ..] => Err(no_equivalent(&typed(3))),
        _ => Err(unsupported(&typed(2))),
    }
}

/// `pcs cluster setup`: the name is the first word, or in pcs 0.9 the value of `--name`.
fn setup(words: &[&str], arguments: &PcsArguments<'_>) -> Vec<ImportStep> {
    let mut words = words.iter().copied().take_while(|word| !["transport", "totem", "quorum"].contains(word));
    let cluster = arguments.value("--name").or_else(|| words.next()).unwrap_or("NAME");
    let mut members = Vec::<MemberDefinition<'_>>::new();
    let mut has_address = false;
    for word in words {
        match (word.strip_prefix("addr="), members.last_mut()) {
            (Some(address), Some(member)) => {
                // The name is the address only of a node without `addr=`.
                if !std::mem::replace(&mut has_address, true) {
                    member.addresses.clear();
                }
                member.addresses.push(address);
            }
            _ => {
                has_address = false;
                let name = word.split(',').next().unwrap_or(word);
                members.push(MemberDefinition { addresses: word.split(',').collect(), ..MemberDefinition::new(name) });
            }
        }
    }
    let mut steps = membership(cluster, &members);
    // Its value, if it has one, was taken for a node.
    steps.extend(arguments.unknown().map(|flag| ImportStep::LeftOut(format!("pcs has no option {flag}"))));
    steps
}
