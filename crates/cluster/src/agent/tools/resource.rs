//! The command line of `crm_resource`.

use super::options::{Given, Row, Value};
use super::{Asked, Invocation, Output, Query, Request, Style};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flag {
    Resource,
    Node,
    Locate,
    Cleanup,
    Ban,
    Move,
    Clear,
    Get,
    Set,
    Delete,
    Value,
    Meta,
    Utilization,
    Operations,
    Quiet,
    Ignored,
}

const OPTIONS: &[Row<Flag>] = &[
    (Flag::Resource, 'r', &["resource"], Value::Yes),
    (Flag::Node, 'N', &["node"], Value::Yes),
    (Flag::Node, 'H', &["host-uname"], Value::Yes),
    (Flag::Locate, 'W', &["locate"], Value::No),
    (Flag::Cleanup, 'C', &["cleanup"], Value::No),
    (Flag::Cleanup, 'R', &["refresh"], Value::No),
    (Flag::Ban, 'B', &["ban"], Value::No),
    (Flag::Move, 'M', &["move"], Value::No),
    (Flag::Clear, 'U', &["clear"], Value::No),
    (Flag::Get, 'g', &["get-parameter"], Value::Yes),
    (Flag::Set, 'p', &["set-parameter"], Value::Yes),
    (Flag::Delete, 'd', &["delete-parameter"], Value::Yes),
    (Flag::Value, 'v', &["parameter-value"], Value::Yes),
    (Flag::Meta, 'm', &["meta"], Value::No),
    (Flag::Utilization, 'z', &["utilization"], Value::No),
    (Flag::Operations, 'O', &["list-operations"], Value::No),
    (Flag::Operations, 'o', &["list-all-operations"], Value::No),
    (Flag::Quiet, 'Q', &["quiet"], Value::No),
    (Flag::Ignored, 'V', &["verbose"], Value::No),
    (Flag::Ignored, 'f', &["force"], Value::No),
];

/// `instance` is the resource whose agent calls the tool. It is the default for `--resource`.
pub(super) fn parse(words: &[String], instance: Option<&str>) -> Result<Invocation, String> {
    let given = Given::read(words, OPTIONS)?;
    let (named, node) = (given.value(Flag::Resource), given.value(Flag::Node));
    let service = || named.clone().or_else(|| instance.map(str::to_owned)).ok_or("--resource is missing");
    let basic = |request, style| Ok(Invocation::Basic(Asked::Request(request, style)));
    if given.has(Flag::Locate) {
        let style = Style::Places { service: service()?, is_plain: given.has(Flag::Quiet) };
        return basic(Request::Locate { service: service()? }, style);
    }
    if given.has(Flag::Ban) {
        return basic(Request::Ban { service: service()?, node }, Style::Silent);
    }
    if given.has(Flag::Move) || given.has(Flag::Clear) {
        return Ok(command(if given.has(Flag::Move) { "move" } else { "clear" }, service()?, node));
    }
    if let Some(name) = given.value(Flag::Get) {
        return Ok(get(&given, service()?, name));
    }
    if let Some(name) = given.value(Flag::Set) {
        let value = given.value(Flag::Value).ok_or("--set-parameter needs --parameter-value")?;
        return Ok(set(&given, service()?, &name, &value));
    }
    if let Some(name) = given.value(Flag::Delete) {
        return Ok(set(&given, service()?, &name, ""));
    }
    if given.has(Flag::Operations) {
        return Ok(Invocation::Query(Query::Operations { service: named, node }, Style::Whole));
    }
    if given.has(Flag::Cleanup) {
        return basic(Request::Cleanup { service: named, node }, Style::Silent);
    }
    Err("no command was given; see shimai resource --help".into())
}

fn get(given: &Given<Flag>, service: String, name: String) -> Invocation {
    let style = |default| Style::Value { scope: None, name: name.clone(), default };
    // Pacemaker exits with 0 if the attribute is not set.
    if given.has(Flag::Utilization) {
        return Invocation::Query(Query::Utilization { service, name: name.clone() }, style(Some(String::new())));
    }
    if given.has(Flag::Meta) {
        return Invocation::Query(Query::Meta { service, name: name.clone() }, style(Some(String::new())));
    }
    Invocation::Basic(Asked::Request(Request::Parameter { service, name: name.clone() }, style(None)))
}

/// An empty value removes the attribute.
fn set(given: &Given<Flag>, service: String, name: &str, value: &str) -> Invocation {
    let verb = match (given.has(Flag::Utilization), given.has(Flag::Meta)) {
        (true, _) => "utilization",
        (false, true) => "meta",
        (false, false) => "update",
    };
    command(verb, service, Some(format!("{name}={value}")))
}

fn command(verb: &str, service: String, argument: Option<String>) -> Invocation {
    let words = ["resource".into(), verb.into(), service].into_iter().chain(argument).collect();
    Invocation::Query(Query::Command { words }, Style::Silent)
}

/// Formats the reply to `--locate`.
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
