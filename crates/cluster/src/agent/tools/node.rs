//! The command lines of `crm_node` and `pacemakerd --version`.

use super::options::{Row, Value, read};
use super::{Asked, MemberLine, Members, Output, Request, Style, VERSION, exit};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flag {
    OwnName,
    OwnNumber,
    All,
    Present,
    Quorum,
    NameOf,
    Nothing,
}

const NODE: &[Row<Flag>] = &[
    (Flag::OwnName, 'n', &["name"], Value::No),
    (Flag::OwnNumber, 'i', &["cluster-id"], Value::No),
    (Flag::All, 'l', &["list"], Value::No),
    (Flag::Present, 'p', &["partition"], Value::No),
    (Flag::Quorum, 'q', &["quorum"], Value::No),
    (Flag::NameOf, 'N', &["name-for-id"], Value::Yes),
    (Flag::Nothing, 'V', &["verbose"], Value::No),
    (Flag::Nothing, 'Q', &["quiet"], Value::No),
];

/// Parses a `crm_node` command line. If it has several commands, the last one wins.
pub(super) fn node(words: &[String]) -> Result<Asked, String> {
    let mut members = None;
    for (flag, value) in read(words, NODE)? {
        members = match flag {
            Flag::OwnName => Some(Members::OwnName),
            Flag::OwnNumber => Some(Members::OwnNumber),
            Flag::All => Some(Members::All),
            Flag::Present => Some(Members::Present),
            Flag::Quorum => Some(Members::Quorum),
            Flag::NameOf => {
                let number = value.as_deref().and_then(|text| text.parse().ok());
                Some(Members::NameOf(number.ok_or("--name-for-id needs a number")?))
            }
            _ => members,
        };
    }
    let members = members.ok_or("one of --name, --cluster-id, --list, --partition, --quorum is needed")?;
    Ok(Asked::Request(Request::Members, Style::Members(members)))
}

impl Members {
    pub(super) fn print(&self, own: &str, has_quorum: bool, all: &[MemberLine]) -> Output {
        let numbered = |wanted: &dyn Fn(&&MemberLine) -> bool| all.iter().find(wanted);
        match self {
            Self::OwnName => Output::text(format!("{own}\n")),
            Self::Quorum => Output::text(if has_quorum { "1\n" } else { "0\n" }),
            Self::OwnNumber => match numbered(&|line| line.name == own) {
                Some(line) => Output::text(format!("{}\n", line.number)),
                None => Output::failed(format!("{own} is not a member yet"), exit::NO_SUCH),
            },
            Self::NameOf(number) => match numbered(&|line| line.number == *number) {
                Some(line) => Output::text(format!("{}\n", line.name)),
                None => Output::failed(format!("no node has the number {number}"), exit::NO_SUCH),
            },
            Self::All => {
                let state = |line: &MemberLine| if line.is_member { "member" } else { "lost" };
                let line = |line: &MemberLine| format!("{} {} {}\n", line.number, line.name, state(line));
                Output::text(all.iter().map(line).collect::<String>())
            }
            Self::Present => {
                let present = all.iter().filter(|line| line.is_member).map(|line| line.name.as_str());
                Output::text(format!("{}\n", present.collect::<Vec<_>>().join(" ")))
            }
        }
    }
}

/// Parses a `pacemakerd` command line. Agents check the version before they call the other tools.
pub(super) fn daemon(words: &[String]) -> Result<Asked, String> {
    version(words).ok_or_else(|| "only --version is supported: the manager is a part of shimaid".into())
}

/// The reply to `--version`, which every tool accepts. Agents take the second word.
pub(super) fn version(words: &[String]) -> Option<Asked> {
    matches!(words, [word] if word == "-$" || word == "--version")
        .then(|| Asked::Text(format!("Pacemaker {VERSION} compatible tools, provided by shimai\n")))
}
