//! The command lines of `crm_node` and `pacemakerd --version`.

use super::error::UsageError;
use super::options::{TakesValue, ToolOption, parse};
use super::{Invocation, MemberInfo, NodeQuery, OutputStyle, ToolOutput, ToolRequest, VERSION, exit};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flag {
    LocalName,
    LocalId,
    All,
    Present,
    Quorum,
    NameOf,
    Ignored,
}

const NODE_OPTIONS: &[ToolOption<Flag>] = &[
    (Flag::LocalName, 'n', &["name"], TakesValue::No),
    (Flag::LocalId, 'i', &["cluster-id"], TakesValue::No),
    (Flag::All, 'l', &["list"], TakesValue::No),
    (Flag::Present, 'p', &["partition"], TakesValue::No),
    (Flag::Quorum, 'q', &["quorum"], TakesValue::No),
    (Flag::NameOf, 'N', &["name-for-id"], TakesValue::Yes),
    (Flag::Ignored, 'V', &["verbose"], TakesValue::No),
    (Flag::Ignored, 'Q', &["quiet"], TakesValue::No),
];

/// Parses a `crm_node` command line. If it has several commands, the last one wins.
pub(super) fn parse_crm_node(arguments: &[String]) -> Result<Invocation, UsageError> {
    let mut members = None;
    for (flag, value) in parse(arguments, NODE_OPTIONS)? {
        members = match flag {
            Flag::LocalName => Some(NodeQuery::OwnName),
            Flag::LocalId => Some(NodeQuery::OwnNumber),
            Flag::All => Some(NodeQuery::All),
            Flag::Present => Some(NodeQuery::Present),
            Flag::Quorum => Some(NodeQuery::Quorum),
            Flag::NameOf => {
                let number = value.as_deref().and_then(|text| text.parse().ok());
                Some(NodeQuery::NameOf(number.ok_or(UsageError::NodeIdIsNoNumber)?))
            }
            _ => members,
        };
    }
    let members = members.ok_or(UsageError::NoNodeQuery)?;
    Ok(Invocation::Request(ToolRequest::Members, OutputStyle::Members(members)))
}

impl NodeQuery {
    pub(super) fn print(&self, local: &str, has_quorum: bool, all: &[MemberInfo]) -> ToolOutput {
        let numbered = |wanted: &dyn Fn(&&MemberInfo) -> bool| all.iter().find(wanted);
        match self {
            Self::OwnName => ToolOutput::text(format!("{local}\n")),
            Self::Quorum => ToolOutput::text(if has_quorum { "1\n" } else { "0\n" }),
            Self::OwnNumber => match numbered(&|line| line.name == local) {
                Some(line) => ToolOutput::text(format!("{}\n", line.number)),
                None => ToolOutput::failed(format!("{local} is not a member yet"), exit::NOT_FOUND),
            },
            Self::NameOf(number) => match numbered(&|line| line.number == *number) {
                Some(line) => ToolOutput::text(format!("{}\n", line.name)),
                None => ToolOutput::failed(format!("no node has the number {number}"), exit::NOT_FOUND),
            },
            Self::All => {
                let state = |line: &MemberInfo| if line.is_member { "member" } else { "lost" };
                let line = |line: &MemberInfo| format!("{} {} {}\n", line.number, line.name, state(line));
                ToolOutput::text(all.iter().map(line).collect::<String>())
            }
            Self::Present => {
                let present = all.iter().filter(|line| line.is_member).map(|line| line.name.as_str());
                ToolOutput::text(format!("{}\n", present.collect::<Vec<_>>().join(" ")))
            }
        }
    }
}

/// Parses a `pacemakerd` command line. Agents check the version before they call the other tools.
pub(super) fn parse_pacemakerd(arguments: &[String]) -> Result<Invocation, UsageError> {
    version(arguments).ok_or(UsageError::OnlyVersion)
}

/// The reply to `--version`, which every tool accepts. Agents take the second word.
pub(super) fn version(arguments: &[String]) -> Option<Invocation> {
    matches!(arguments, [argument] if argument == "-$" || argument == "--version")
        .then(|| Invocation::Text(format!("Pacemaker {VERSION} compatible tools, provided by shimai\n")))
}
