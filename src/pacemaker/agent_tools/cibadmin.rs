//! The command line of `cibadmin`. Only queries are supported.

use super::error::UsageError;
use super::options::{ParsedOptions, TakesValue, ToolOption};
use super::{Invocation, OutputStyle, ToolRequest};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flag {
    Query,
    XPath,
    Scope,
    NoChildren,
    Ignored,
}

const OPTIONS: &[ToolOption<Flag>] = &[
    (Flag::Query, 'Q', &["query"], TakesValue::No),
    (Flag::XPath, 'A', &["xpath"], TakesValue::Yes),
    (Flag::Scope, 'o', &["scope", "obj_type"], TakesValue::Yes),
    (Flag::NoChildren, 'n', &["no-children"], TakesValue::No),
    (Flag::Ignored, 'l', &["local"], TakesValue::No),
    (Flag::Ignored, 't', &["timeout"], TakesValue::Yes),
    (Flag::Ignored, 'V', &["verbose"], TakesValue::No),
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
pub struct CibSelection {
    /// An XPath 1.0 expression.
    pub xpath: String,
    /// Whether the children of the selected elements are printed too.
    pub has_children: bool,
}

pub(super) fn parse(arguments: &[String]) -> Result<Invocation, UsageError> {
    let options = ParsedOptions::parse(arguments, OPTIONS)?;
    if !options.has(Flag::Query) {
        return Err(UsageError::OnlyQuery);
    }
    let has_children = !options.has(Flag::NoChildren);
    let xpath = match (options.value(Flag::XPath), options.value(Flag::Scope).as_deref()) {
        (Some(xpath), _) => xpath,
        (None, None) if has_children => {
            return Ok(Invocation::Request(ToolRequest::Cib, OutputStyle::Whole));
        }
        (None, None) => "/cib".into(),
        (None, Some(scope @ ("configuration" | "status"))) => format!("/cib/{scope}"),
        (None, Some(scope)) if SECTIONS.contains(&scope) => format!("/cib/configuration/{scope}"),
        (None, Some(scope)) => {
            return Err(UsageError::Scope { scope: scope.to_owned(), sections: SECTIONS });
        }
    };
    Ok(Invocation::CibSelection(CibSelection { xpath, has_children }))
}
