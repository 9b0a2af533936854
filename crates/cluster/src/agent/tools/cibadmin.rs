//! The command line of `cibadmin`. Only queries are supported.

use super::options::{Given, Row, Value};
use super::{Asked, Invocation, Request, Style};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flag {
    Query,
    XPath,
    Scope,
    NoChildren,
    Ignored,
}

const OPTIONS: &[Row<Flag>] = &[
    (Flag::Query, 'Q', &["query"], Value::No),
    (Flag::XPath, 'A', &["xpath"], Value::Yes),
    (Flag::Scope, 'o', &["scope", "obj_type"], Value::Yes),
    (Flag::NoChildren, 'n', &["no-children"], Value::No),
    (Flag::Ignored, 'l', &["local"], Value::No),
    (Flag::Ignored, 't', &["timeout"], Value::Yes),
    (Flag::Ignored, 'V', &["verbose"], Value::No),
];

/// The scopes that are children of `<configuration>`.
const SECTIONS: &[&str] = &[
    "acls",
    "alerts",
    "constraints",
    "crm_config",
    "fencing-topology",
    "nodes",
    "op_defaults",
    "resources",
    "rsc_defaults",
    "tags",
];

/// The elements of the CIB that `cibadmin --query` prints.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CibSelection {
    /// An XPath 1.0 expression.
    pub xpath: String,
    /// Whether the children of the selected elements are printed too.
    pub has_children: bool,
}

pub(super) fn parse(words: &[String]) -> Result<Invocation, String> {
    let given = Given::read(words, OPTIONS)?;
    if !given.has(Flag::Query) {
        return Err("only --query is supported; see shimai resource and shimai config".into());
    }
    let has_children = !given.has(Flag::NoChildren);
    let xpath = match (given.value(Flag::XPath), given.value(Flag::Scope).as_deref()) {
        (Some(xpath), _) => xpath,
        (None, None) if has_children => return Ok(Invocation::Basic(Asked::Request(Request::Cib, Style::Whole))),
        (None, None) => "/cib".into(),
        (None, Some(scope @ ("configuration" | "status"))) => format!("/cib/{scope}"),
        (None, Some(scope)) if SECTIONS.contains(&scope) => format!("/cib/configuration/{scope}"),
        (None, Some(scope)) => {
            return Err(format!("--scope is configuration, status or one of {}, not {scope:?}", SECTIONS.join(", ")));
        }
    };
    Ok(Invocation::CibSelection(CibSelection { xpath, has_children }))
}
