//! `crm_node`, `crm_resource`, `crm_mon`, `cibadmin`, and the version of `pacemakerd`.

use super::options::{Row, Value, read};
use super::{Asked, MemberLine, Members, Output, Request, Style, exit};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flag {
    OwnName,
    OwnNumber,
    All,
    Present,
    Quorum,
    NameOf,
    Service,
    Node,
    Locate,
    Cleanup,
    Ban,
    Parameter,
    Quiet,
    Xml,
    Format,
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

const RESOURCE: &[Row<Flag>] = &[
    (Flag::Service, 'r', &["resource"], Value::Yes),
    (Flag::Node, 'N', &["node"], Value::Yes),
    (Flag::Locate, 'W', &["locate"], Value::No),
    (Flag::Cleanup, 'C', &["cleanup"], Value::No),
    (Flag::Cleanup, 'R', &["refresh"], Value::No),
    (Flag::Ban, 'B', &["ban"], Value::No),
    (Flag::Parameter, 'g', &["get-parameter"], Value::Yes),
    (Flag::Quiet, 'Q', &["quiet"], Value::No),
    (Flag::Nothing, 'V', &["verbose"], Value::No),
    (Flag::Nothing, 'f', &["force"], Value::No),
];

const MONITOR: &[Row<Flag>] = &[
    (Flag::Xml, 'X', &["as-xml"], Value::No),
    (Flag::Format, '-', &["output-as"], Value::Yes),
    // Once is all there is; the other ones say what is shown besides, and agents look for something in it.
    (Flag::Nothing, '1', &["one-shot"], Value::No),
    (Flag::Nothing, 'r', &["inactive"], Value::No),
    (Flag::Nothing, 'n', &["group-by-node"], Value::No),
    (Flag::Nothing, 'A', &["show-node-attributes"], Value::No),
    (Flag::Nothing, 'f', &["failcounts"], Value::No),
    (Flag::Nothing, 'V', &["verbose"], Value::No),
];

const CIB: &[Row<Flag>] = &[
    (Flag::All, 'Q', &["query"], Value::No),
    (Flag::Nothing, 'l', &["local"], Value::No),
    (Flag::Nothing, 'V', &["verbose"], Value::No),
];

/// `crm_mon`, as agents call it: once.
pub(super) fn monitor(words: &[String]) -> Result<Asked, String> {
    let mut is_xml = false;
    for (flag, value) in read(words, MONITOR)? {
        is_xml = match (flag, value.as_deref()) {
            (Flag::Xml, _) | (Flag::Format, Some("xml")) => true,
            (Flag::Format, Some("text")) => false,
            (Flag::Format, other) => return Err(format!("--output-as is text or xml, not {other:?}")),
            _ => is_xml,
        };
    }
    Ok(Asked::Request(Request::Status { is_xml }, Style::Whole))
}

/// `cibadmin`: questions only, since the configuration is changed by other words here.
pub(super) fn cib(words: &[String]) -> Result<Asked, String> {
    match read(words, CIB)?.iter().any(|(flag, _)| *flag == Flag::All) {
        true => Ok(Asked::Request(Request::Cib, Style::Whole)),
        false => Err("only --query is supported; see shimai resource and shimai config".into()),
    }
}

/// `crm_node`. The last command counts.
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
                None => Output::failed(format!("{own} is no member yet"), exit::NO_SUCH),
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

/// `crm_resource`, as far as agents need it.
pub(super) fn resource(words: &[String], instance: Option<&str>) -> Result<Asked, String> {
    let given = read(words, RESOURCE)?;
    let has = |flag| given.iter().any(|(given, _)| *given == flag);
    let value = |flag| given.iter().rev().find(|(given, _)| *given == flag).and_then(|(_, value)| value.clone());
    let named = value(Flag::Service);
    let service = || named.clone().or_else(|| instance.map(str::to_owned)).ok_or("--resource is missing");
    if has(Flag::Locate) {
        let (service, is_plain) = (service()?, has(Flag::Quiet));
        return Ok(Asked::Request(Request::Locate { service: service.clone() }, Style::Places { service, is_plain }));
    }
    if has(Flag::Ban) {
        return Ok(Asked::Request(Request::Ban { service: service()?, node: value(Flag::Node) }, Style::Silent));
    }
    if let Some(name) = value(Flag::Parameter) {
        let style = Style::Value { scope: None, name: name.clone(), default: None };
        return Ok(Asked::Request(Request::Parameter { service: service()?, name }, style));
    }
    if has(Flag::Cleanup) {
        return Ok(Asked::Request(Request::Cleanup { service: named, node: value(Flag::Node) }, Style::Silent));
    }
    Err("only --locate, --ban, --cleanup, --refresh and --get-parameter are supported; see shimai resource".into())
}

pub(super) fn places(service: &str, is_plain: bool, places: &[(String, bool)]) -> Output {
    if places.is_empty() && !is_plain {
        return Output::text(format!("resource {service} is NOT running\n"));
    }
    let line = |(node, is_promoted): &(String, bool)| match (is_plain, is_promoted) {
        (true, _) => format!("{node}\n"),
        (false, true) => format!("resource {service} is running on: {node} Promoted\n"),
        (false, false) => format!("resource {service} is running on: {node}\n"),
    };
    Output::text(places.iter().map(line).collect::<String>())
}

/// Agents want to know whose rules hold before they call the others.
pub(super) fn daemon(words: &[String]) -> Result<Asked, String> {
    match words {
        [word] if word == "-$" || word == "--version" => {
            Ok(Asked::Text("Pacemaker 2.1.5 is what agents find here; the manager is shimai\n".into()))
        }
        _ => Err("only --version is supported: the manager is a part of shimaid".into()),
    }
}
