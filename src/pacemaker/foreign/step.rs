//! What the readers of all formats produce: changes to a configuration, and messages about the input.

use shimai_model::shell::quote;

use super::omission::Omission;

pub(super) type Words = Vec<String>;

/// Names and values, in the order of the input.
pub(super) type Pairs = Vec<(String, String)>;

/// Steps with their line numbers; 0 where the line is not known.
pub(super) type ImportSteps = Vec<(usize, ImportStep)>;

/// Where a definition comes from. The tools differ in their defaults, and in what a second definition means.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SourceTool {
    /// A pcs command. It adds the operations that the agent recommends.
    Pcs,
    /// A crmsh command.
    Crm,
    /// The output of `crm configure show`. It replaces an earlier definition with the same ID.
    Listing,
    /// A format without operations. Resources get shimai's default monitor.
    #[default]
    Other,
}

/// An operation as it is written.
#[derive(Clone, Debug, Default)]
pub(super) struct OperationDefinition {
    pub(super) name: String,
    pub(super) options: Pairs,
}

/// A primitive or a template as it is written.
#[derive(Clone, Debug, Default)]
pub(super) struct ResourceDefinition {
    pub(super) id: String,
    pub(super) agent: String,
    pub(super) parameters: Pairs,
    pub(super) operations: Vec<OperationDefinition>,
    pub(super) meta: Pairs,
    pub(super) origin: SourceTool,
    pub(super) is_template: bool,
    /// pcs's `--no-default-ops`, which still adds the monitors.
    pub(super) adds_only_monitors: bool,
}

/// What a removal applies to.
#[derive(Clone, Debug)]
pub(super) enum Removal {
    /// A resource, template, tag or constraint. crmsh keeps the members of a group or clone, and pcs does not.
    Id(String, SourceTool),
    /// The location constraints of a resource on a node.
    Locations(String, String),
    /// The colocations between two resources.
    Colocations(String, String),
    /// The orders that name a resource.
    Orders(String),
    /// Everything but the nodes and the defaults.
    All,
}

/// What one part of an input file means.
#[derive(Clone, Debug)]
pub(super) enum ImportStep {
    /// A shimai command.
    Command(Words),
    /// A command that sets a default through a property of Pacemaker 1. `rsc_defaults` and `op_defaults` override it.
    Fallback(Words),
    Create(Box<ResourceDefinition>),
    /// `pcs resource update`. The agent is empty.
    Update(Box<ResourceDefinition>),
    AddOperation(String, OperationDefinition),
    /// Adds members to a group. `position` is empty, or `--before` or `--after` with a member.
    Group {
        id: String,
        members: Words,
        position: Words,
        origin: SourceTool,
    },
    Clone {
        id: Option<String>,
        inner: String,
        is_promotable: bool,
        meta: Pairs,
        origin: SourceTool,
    },
    /// A shimai command that adds a constraint. It may name tags, templates and `regexp%PATTERN`.
    Constraint(Words, SourceTool),
    Tag(String, Words),
    Rename(String, String),
    Remove(Removal),
    /// `pcs cluster destroy`. Guides end with it, so it removes nothing.
    Teardown,
    /// The input loads this file, which must be among the imported files.
    Include(String),
    /// Something to do by hand. It becomes a comment in the output.
    Note(String),
    /// A difference that does not stop the import.
    Warning(String),
    /// A warning about a name that the other tool does not know either. It is probably misspelt, so a typed command is refused.
    Unrecognized(String),
    /// Something that cannot be imported, and why.
    LeftOut(String),
}

impl ImportStep {
    /// Whether the step is more than a message.
    pub(super) const fn is_change(&self) -> bool {
        !self.is_warning() && !matches!(self, Self::Note(_) | Self::LeftOut(_))
    }

    pub(super) const fn is_warning(&self) -> bool {
        matches!(self, Self::Warning(_) | Self::Unrecognized(_))
    }
}

/// Joins fixed words, separated by blanks, and words from the input.
pub(super) fn words<T: Into<String>>(head: &str, rest: impl IntoIterator<Item = T>) -> Words {
    head.split(' ').map(str::to_owned).chain(rest.into_iter().map(Into::into)).collect()
}

pub(super) fn command<T: Into<String>>(head: &str, rest: impl IntoIterator<Item = T>) -> ImportStep {
    ImportStep::Command(words(head, rest))
}

pub(super) fn owned(words: &[&str]) -> Words {
    words.iter().map(|word| (*word).to_owned()).collect()
}

pub(super) fn pair(name: &str, value: &str) -> (String, String) {
    (name.to_owned(), value.to_owned())
}

/// Splits each `NAME=VALUE`. The error names the first other word.
pub(super) fn pairs(words: &[&str]) -> Result<Pairs, Omission> {
    let split = |word: &&str| match word.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok(pair(name, value)),
        _ => Err(Omission::NoAssignment { word: word.to_string() }),
    };
    words.iter().map(split).collect()
}

pub(super) fn joined(pairs: &[(String, String)]) -> impl Iterator<Item = String> + '_ {
    pairs.iter().map(|(name, value)| format!("{name}={value}"))
}

/// The error for a command or form that the readers do not know.
pub(super) fn unsupported(form: &str) -> Omission {
    Omission::Unsupported { form: form.into() }
}

/// The error for a feature that shimai does not have.
pub(super) fn no_equivalent(feature: &str) -> Omission {
    Omission::NoEquivalent { feature: feature.into() }
}

/// The step for a variable or placeholder in a command that changes something.
pub(super) fn unknown_value(part: &str) -> ImportStep {
    let part = part.replace(super::shell::UNKNOWN, "$");
    ImportStep::LeftOut(format!(
        "the value of {part} is not known, because no shell is run; write the value in its place"
    ))
}

/// Turns any name into a valid resource ID.
pub(super) fn identifier(name: &str) -> String {
    let id = name.replace(|it: char| !it.is_ascii_alphanumeric() && it != '_', "-");
    if id.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_') { id } else { format!("_{id}") }
}

/// A cluster member.
pub(super) struct MemberDefinition<'a> {
    pub(super) name: &'a str,
    pub(super) addresses: Vec<&'a str>,
    pub(super) votes: &'a str,
}

impl<'a> MemberDefinition<'a> {
    pub(super) fn new(name: &'a str) -> Self {
        Self { name, addresses: vec![name], votes: "1" }
    }
}

/// Declares the nodes. A configuration cannot add members, so notes give the commands to run on each machine.
pub(super) fn membership(cluster: &str, members: &[MemberDefinition<'_>]) -> Vec<ImportStep> {
    let mut steps = Vec::new();
    for (place, MemberDefinition { name, addresses, votes }) in members.iter().enumerate() {
        let verb = if place == 0 { format!("init {cluster}", cluster = quote(cluster)) } else { "join".into() };
        let (kept, dropped): (Vec<&str>, Vec<&str>) =
            addresses.iter().partition(|it| it.parse::<core::net::IpAddr>().is_ok());
        // Without `--address`, a member finds one address by itself.
        steps.extend(dropped.iter().filter(|_| addresses.len() > 1).map(|address| {
            ImportStep::Warning(format!(
                "the ring address {address:?} of {name} is dropped, because it is not an IP address; add --address IP for that network"
            ))
        }));
        let addresses: String = kept.into_iter().flat_map(|address| [" --address ", address]).collect();
        steps.extend([
            command("node add", [*name]),
            ImportStep::Note(format!("on {name}: shimai cluster {verb}{addresses}")),
        ]);
        steps.extend((*votes != "1").then(|| {
            ImportStep::Note(format!(
                "then: shimai quorum votes {name} {votes}",
                name = quote(name),
                votes = quote(votes)
            ))
        }));
    }
    let third = "a two-node cluster fails over only with power fencing or a third vote: shimai cluster join --arbiter";
    steps.extend((members.len() == 2).then(|| ImportStep::Note(third.into())));
    steps
}

/// Gives all steps the same line number.
pub(super) fn at(
    line: usize,
    steps: impl IntoIterator<Item = ImportStep>,
) -> impl Iterator<Item = (usize, ImportStep)> {
    steps.into_iter().map(move |step| (line, step))
}
